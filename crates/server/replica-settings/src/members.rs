//! Derives who this replica is, which others it knows, and whether it bootstraps or joins a
//! cluster.

use raftgrid_config::{SettingsError, bootstrap, origin};
use raftgrid_proto::v1::MemberRow;
use raftgrid_raft_driver::NodeId;
use raftgrid_store::BootMode;
use raftgrid_store::limits::MEMBERS_MAX;

use crate::addresses::{Addresses, reachable};
use crate::settings::Settings;
use crate::values::{CLIENT_PORT, Peer};

/// This replica and the others, as far as the settings know them.
#[derive(Debug)]
pub struct Membership {
    /// The number of this replica.
    pub node: NodeId,
    /// Whether to bootstrap a cluster or to join one.
    pub boot: BootMode,
    /// The cluster id in `boot` is not the real one. The data directory has it, or gossip finds it.
    pub lacks_cluster_id: bool,
    /// Members with addresses that are known at the start.
    pub members: Vec<MemberRow>,
    /// The other entries of `peers`, with their Raft addresses. This replica asks them before it
    /// creates a cluster, also with `--bootstrap`.
    pub peers_to_ask: Vec<(NodeId, String)>,
    /// Address that clients are given.
    pub advertised_client: String,
    /// Address that other replicas are given.
    pub advertised_raft: String,
    /// The addresses of this replica that were configured for others: its entry in `peers`, or
    /// `advertise_address`. Without gossip, they are "" if it only knows where it listens.
    pub own_addresses: MemberRow,
}

impl Membership {
    pub(crate) fn new(settings: &Settings, addresses: &Addresses) -> Result<Self, SettingsError> {
        let node = node_id(settings, addresses)?;
        let mut members = configured_members(settings)?;
        let listed = members.iter_mut().find(|row| row.node_id == node);
        let gossips = settings.gossip.is_on();
        let gossiped = gossips
            .then(|| gossiped_addresses(settings, node, addresses, listed.as_deref()))
            .transpose()?;
        if let (Some(listed), Some(gossiped)) = (listed, &gossiped) {
            listed.clone_from(gossiped);
        }
        let advertised_client =
            addresses.for_clients(members.iter().find(|row| row.node_id == node));
        let others = members.iter().filter(|row| row.node_id != node);
        let peers_to_ask = others.map(|row| (row.node_id, row.raft_address.clone())).collect();
        if bootstraps_alone(settings) {
            members = vec![member(node, &addresses.advertised_raft, &advertised_client)];
        }
        let own = gossiped.as_ref().or_else(|| members.iter().find(|row| row.node_id == node));
        let advertised_raft =
            own.map_or_else(|| addresses.advertised_raft.clone(), |row| row.raft_address.clone());
        let own_addresses = match own {
            Some(row) => member(node, reachable(&row.raft_address), reachable(&row.client_address)),
            None if addresses.advertised_client.is_some() => {
                member(node, &advertised_raft, &advertised_client)
            }
            None => member(node, "", ""),
        };
        Ok(Self {
            node,
            boot: boot(settings, node, &members)?,
            lacks_cluster_id: settings.join
                && settings.peers.is_empty()
                && settings.cluster_id.is_none(),
            members,
            peers_to_ask,
            advertised_client,
            advertised_raft,
            own_addresses,
        })
    }
}

/// Whether this replica is the only bootstrap member, by `--bootstrap` or its equivalent.
pub(crate) fn bootstraps_alone(settings: &Settings) -> bool {
    settings.bootstrap || (settings.peers.is_empty() && settings.bootstrap_expect == Some(1))
}

/// Returns the replica's number. A name without a number gets the position of this replica's
/// address among unnumbered peers, and a given number must match that position.
fn node_id(settings: &Settings, addresses: &Addresses) -> Result<NodeId, SettingsError> {
    let own = [&addresses.advertised_raft, &addresses.raft];
    let is_own =
        |peer: &Peer| matches!(peer, Peer::Unnumbered(raft) if own.contains(&&raft.to_string()));
    let position = settings.peers.iter().position(is_own).map(|index| index as NodeId + 1);
    match (settings.node_id.0, position) {
        (Some(number), Some(position)) if number != position => Err(origin!(settings.node_id)
            .invalid(format!(
                "its address is number {position} in peers, and peers without a number are \
                 numbered by position"
            ))),
        (Some(number), _) | (None, Some(number)) => Ok(number),
        (None, None) => Err(origin!(settings.node_id).invalid(
            "it has no number; end it with one, or list advertise_address (or bind_address) \
             in peers",
        )),
    }
}

/// Returns the replicas of `peers`, or else those that gossip must find, in the order of their
/// numbers.
fn configured_members(settings: &Settings) -> Result<Vec<MemberRow>, SettingsError> {
    let join = settings.join;
    let alone = bootstraps_alone(settings);
    let gossips = settings.gossip.is_on();
    let mut members = peers(settings)?;
    if join && alone {
        return Err(origin!(settings.join)
            .invalid("a replica can bootstrap a cluster or join one, not both"));
    }
    if join && members.is_empty() && !gossips {
        let cause = "peers must name the bootstrap members of the cluster, or set --gossip-seeds";
        return Err(origin!(settings.join).invalid(cause));
    }
    if members.is_empty() && !join && !alone {
        let Some(count @ 1..) = settings.bootstrap_expect.filter(|_| gossips) else {
            let flag = "--peers (or --bootstrap, or --join)".to_owned();
            return Err(SettingsError::Missing { key: "peers".to_owned(), flag });
        };
        if count > MEMBERS_MAX {
            return Err(origin!(settings.bootstrap_expect)
                .invalid(format!("a cluster has at most {MEMBERS_MAX} replicas")));
        }
        // Gossip finds their addresses, but it never decides who the bootstrap members are: two
        // groups could then each create a cluster.
        members = (1..=count as NodeId).map(|node| member(node, "", "")).collect();
    }
    Ok(members)
}

fn peers(settings: &Settings) -> Result<Vec<MemberRow>, SettingsError> {
    let client_port = settings.grpc_port.unwrap_or(CLIENT_PORT);
    let rows = settings.peers.iter().zip(1..).map(|(peer, position)| match peer {
        Peer::Numbered { node, raft, client } => member(*node, raft, client),
        Peer::Unnumbered(raft) => {
            member(position, &raft.to_string(), &format!("{}:{client_port}", raft.host))
        }
    });
    let mut members: Vec<MemberRow> = rows.collect();
    members.sort_by_key(|row| row.node_id);
    if members.iter().any(|row| row.node_id == 0)
        || members.windows(2).any(|two| two[0].node_id == two[1].node_id)
    {
        return Err(origin!(settings.peers).invalid("every replica needs its own number, from 1"));
    }
    Ok(members)
}

/// Returns the addresses of a replica that gossips. It may have moved since `peers` was written, so
/// its entry there counts only for a port on all interfaces.
fn gossiped_addresses(
    settings: &Settings,
    node: NodeId,
    addresses: &Addresses,
    listed: Option<&MemberRow>,
) -> Result<MemberRow, SettingsError> {
    let raft = match reachable(&addresses.advertised_raft) {
        "" => listed.map_or("", |row| row.raft_address.as_str()),
        address => address,
    };
    let client = addresses.for_clients(listed);
    for (address, origin) in
        [(raft, origin!(settings.raft_addr)), (&client, origin!(settings.client_addr))]
    {
        if reachable(address).is_empty() {
            return Err(origin
                .invalid("gossip needs an address that others can reach; set advertise_address"));
        }
    }
    Ok(member(node, raft, &client))
}

/// Decides whether this replica bootstraps a cluster or joins one, and determines the cluster's id.
fn boot(
    settings: &Settings,
    node: NodeId,
    members: &[MemberRow],
) -> Result<BootMode, SettingsError> {
    let bootstrap_members: Vec<NodeId> = members.iter().map(|row| row.node_id).collect();
    let derived = bootstrap::cluster_id(&settings.cluster_name, &bootstrap_members);
    if settings.join {
        return Ok(BootMode::Join {
            cluster_id: settings.cluster_id.clone().unwrap_or(derived),
            node_id: node,
        });
    }
    if !bootstrap_members.contains(&node) {
        return Err(
            origin!(settings.peers).invalid(format!("replica {node} itself is not on the list"))
        );
    }
    if settings.bootstrap_expect.is_some_and(|expected| expected != members.len()) {
        return Err(origin!(settings.bootstrap_expect)
            .invalid(format!("peers has {} entries", members.len())));
    }
    if settings.cluster_id.is_some() {
        let cause =
            "only valid with --join; bootstrap members derive the id from cluster_name and peers";
        return Err(origin!(settings.cluster_id).invalid(cause));
    }
    Ok(BootMode::Bootstrap { cluster_id: derived, node_id: node, bootstrap_members })
}

pub(crate) fn member(node: NodeId, raft: &str, client: &str) -> MemberRow {
    MemberRow {
        node_id: node,
        raft_address: raft.to_owned(),
        client_address: client.to_owned(),
        ..MemberRow::default()
    }
}
