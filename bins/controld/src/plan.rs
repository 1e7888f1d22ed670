//! Turns the settings into a plan: the replica's identity, how it starts, its limits and its
//! timing. Reads nothing but the settings and the environment.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use raftgrid_config::{bootstrap, Settings, SettingsError};
use raftgrid_peer_rpc::limits::SNAPSHOT_BYTES_PER_SECOND_MIN;
use raftgrid_proto::v1::MemberRow;
use raftgrid_raft_driver::NodeId;
use raftgrid_replica::ArtifactSettings;
use raftgrid_state_machine::CLUSTER_VERSION;
use raftgrid_store::limits::{LOW_WATER_BYTES, MEMBERS_MAX};
use raftgrid_store::BootMode;

use crate::access::{self, AccessPlan};
use crate::addresses::{addresses, advertised_client, items, reachable, with_port, Addresses, CLIENT_PORT, RAFT_PORT};
use crate::gossip;
use crate::http::{self, HttpPlan};
use crate::lease;
use crate::mirror::{self, MirrorPlan};
use crate::tls::{self, TlsPlan};

/// Longest time that sending one snapshot may take.
pub(crate) const SNAPSHOT_TIMEOUT_MS: u64 = 3_600_000;
/// Additional time after which Raft assumes that a snapshot failed if no outcome was reported.
const SNAPSHOT_REPORT_SLACK_MS: u64 = 60_000;

/// Everything that `start` needs.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The number of this replica.
    pub node: NodeId,
    /// Whether to bootstrap a cluster or to join one.
    pub boot: BootMode,
    /// The cluster id in `boot` is not the real one. The data directory has it, or gossip finds it.
    pub lacks_cluster_id: bool,
    /// `None`: gossip is off.
    pub gossip: Option<raftgrid_gossip::Config>,
    /// Directory for the replica's data.
    pub data_dir: PathBuf,
    /// Address on which to listen for clients.
    pub client_addr: String,
    /// Address on which to listen for replicas.
    pub raft_addr: String,
    /// Certificates, or `None` for no TLS.
    pub tls: Option<TlsPlan>,
    pub access: AccessPlan,
    pub http: HttpPlan,
    /// Address that clients are given.
    pub advertised_client: String,
    /// Address that other replicas are given.
    pub advertised_raft: String,
    /// The addresses of this replica that were configured for others: its entry in `peers`, or
    /// `advertise_address`. Without gossip, they are "" if it only knows where it listens.
    pub own_addresses: MemberRow,
    /// How long a bootstrap member waits for the others before it creates the cluster without them.
    pub bootstrap_wait: Duration,
    /// The other entries of `peers`, with their Raft addresses. This replica asks them before it
    /// creates a cluster, also with `--bootstrap`.
    pub peers_to_ask: Vec<(NodeId, String)>,
    /// Most concurrent streams per client connection. `None`: the server's default.
    pub streams_max: Option<i32>,
    /// How often an idle watch of the etcd API reports its progress, if it asks for that.
    pub progress_interval: Duration,
    /// Members with addresses that are known at the start.
    pub members: Vec<MemberRow>,
    /// Rate limit of each outgoing snapshot in bytes per second; 0 means no limit.
    pub snapshot_bytes_per_second: u64,
    /// Newest cluster version that this replica reports as supported.
    pub cluster_version: u64,
    /// Storage and limits of artifacts.
    pub artifacts: ArtifactSettings,
    /// With fewer free bytes on its disk, this replica accepts no new data.
    pub low_water_bytes: u64,
    /// Size of the cache for blocks of the log and the state, if it isn't the default.
    pub cache_bytes: Option<u64>,
    /// Where to copy committed artifacts, if anywhere.
    pub mirror: Option<MirrorPlan>,
    /// Settings of the Raft driver.
    pub driver: raftgrid_raft_driver::Config,
    /// Settings of the leader's control loops.
    pub control: raftgrid_controllers::Config,
}

/// Makes the plan, or returns an error that names the wrong setting.
pub(crate) fn plan(settings: &Settings) -> Result<Plan, SettingsError> {
    let addresses = addresses(settings)?;
    let node = node_id(settings, &addresses)?;
    let cluster_name: String = settings.need("cluster_name", "cluster-name")?;
    let data_dir: PathBuf = settings.need::<String>("data_dir", "data-dir")?.into();
    let mut members = peers(settings)?;
    let join: bool = settings.parse("join")?.unwrap_or(false);
    let single_member = members.is_empty() && settings.parse("bootstrap_expect")? == Some(1_usize);
    let bootstrap = settings.parse("bootstrap")?.unwrap_or(false) || single_member;
    if join && bootstrap {
        return Err(settings.bad("join", "a replica can bootstrap a cluster or join one, not both"));
    }
    let gossip = gossip::plan(settings, &addresses.raft, &cluster_name);
    if join && members.is_empty() && gossip.is_none() {
        return Err(settings.bad("join", "peers must name the bootstrap members of the cluster, or set --gossip-seeds"));
    }
    let lacks_cluster_id = join && members.is_empty() && settings.get("cluster_id").is_none_or(str::is_empty);
    if gossip.is_some() && members.is_empty() && !join && !bootstrap {
        members = expected_members(settings)?;
    }
    if members.is_empty() && !join && !bootstrap {
        return Err(SettingsError::Missing {
            key: "peers".to_owned(),
            flag: "peers (or --bootstrap, or --join)".to_owned(),
        });
    }
    let listed = members.iter_mut().find(|row| row.node_id == node);
    let gossiped =
        gossip.as_ref().map(|_| gossiped_addresses(settings, node, &addresses, listed.as_deref())).transpose()?;
    if let (Some(listed), Some(gossiped)) = (listed, &gossiped) {
        listed.clone_from(gossiped);
    }
    let advertised_client = advertised_client(&addresses, members.iter().find(|row| row.node_id == node));
    let peers_to_ask: Vec<(NodeId, String)> =
        members.iter().filter(|row| row.node_id != node).map(|row| (row.node_id, row.raft_address.clone())).collect();
    if bootstrap {
        members = vec![member(node, &addresses.advertised_raft, &advertised_client)];
    }
    if !join && !members.iter().any(|row| row.node_id == node) {
        return Err(settings.bad("peers", format!("replica {node} itself is not on the list")));
    }
    if let Some(expected) = settings.parse::<usize>("bootstrap_expect")? {
        if !join && expected != members.len() {
            return Err(settings.bad("bootstrap_expect", format!("peers has {} entries", members.len())));
        }
    }
    let own = gossiped.as_ref().or_else(|| members.iter().find(|row| row.node_id == node));
    let advertised_raft = own.map_or_else(|| addresses.advertised_raft.clone(), |row| row.raft_address.clone());
    let own_addresses = match own {
        Some(row) => member(node, reachable(&row.raft_address), reachable(&row.client_address)),
        None if addresses.advertised_client.is_some() => member(node, &advertised_raft, &advertised_client),
        None => member(node, "", ""),
    };
    let boot = boot(settings, node, join, &cluster_name, &members)?;
    let (driver, control) = timing(settings, node)?;
    let snapshot_bytes_per_second = snapshot_rate(settings)?;
    Ok(Plan {
        access: access::plan(settings, &addresses)?,
        snapshot_bytes_per_second,
        cluster_version: cluster_version(settings)?,
        artifacts: ArtifactSettings {
            bytes_max: settings.bytes("artifacts.bytes_max")?.unwrap_or(0),
            principal_bytes_max: settings.bytes("artifacts.principal_bytes_max")?.unwrap_or(0),
            coded: settings.parse("artifacts.coded")?.unwrap_or(true),
            inline: settings.parse("artifacts.inline")?.unwrap_or(true),
        },
        low_water_bytes: settings.bytes("disk.low_water_bytes")?.unwrap_or(LOW_WATER_BYTES),
        cache_bytes: settings.bytes("disk.cache_bytes")?,
        mirror: mirror::plan(settings, &|name| std::env::var(name).ok())?,
        node,
        boot,
        lacks_cluster_id,
        gossip,
        data_dir,
        client_addr: addresses.client,
        raft_addr: addresses.raft,
        tls: tls::plan(settings, node, &cluster_name, addresses.client_tls)?,
        http: http::plan(settings, addresses.client_tls)?,
        advertised_client,
        advertised_raft,
        own_addresses,
        bootstrap_wait: bootstrap_wait(settings, bootstrap, peers_to_ask.len(), driver.election_timeout_ms)?,
        peers_to_ask,
        streams_max: streams_max(settings)?,
        progress_interval: progress_interval(settings)?,
        members,
        driver,
        control,
    })
}

/// Returns the replicas 1 to `bootstrap_expect`, without addresses. Gossip finds those, but it never
/// decides who the bootstrap members are: two groups could then each create a cluster.
fn expected_members(settings: &Settings) -> Result<Vec<MemberRow>, SettingsError> {
    let count: usize = settings.parse("bootstrap_expect")?.unwrap_or(0);
    if count > MEMBERS_MAX {
        return Err(settings.bad("bootstrap_expect", format!("a cluster has at most {MEMBERS_MAX} replicas")));
    }
    Ok((1..=count as NodeId).map(|node| member(node, "", "")).collect())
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
    let client = advertised_client(addresses, listed);
    if reachable(raft).is_empty() || reachable(&client).is_empty() {
        let key = if reachable(raft).is_empty() { "raft_addr" } else { "client_addr" };
        return Err(settings.bad(key, "gossip needs an address that others can reach; set advertise_address"));
    }
    Ok(member(node, raft, &client))
}

/// Time in which another replica connects again to a port that was closed.
const RECONNECT_MS: u64 = 2_000;

/// Returns `Duration::MAX` for a wait without a limit. `bootstrap`: whether `--bootstrap` is set.
fn bootstrap_wait(
    settings: &Settings,
    bootstrap: bool,
    peers_to_ask: usize,
    election_timeout_ms: u64,
) -> Result<Duration, SettingsError> {
    if let Some(given) = settings.duration_ms("raft.bootstrap_wait")? {
        return Ok(Duration::from_millis(given));
    }
    let local = settings.get("preset") == Some("local");
    Ok(match peers_to_ask {
        // A development cluster of one replica.
        0 if local && !bootstrap => Duration::ZERO,
        // A replica without a leader asks for votes within two election timeouts.
        0 => Duration::from_millis(election_timeout_ms.saturating_mul(2).saturating_add(RECONNECT_MS)),
        // Processes on one machine start at the same time.
        _ if local => Duration::from_secs(5),
        _ => Duration::MAX,
    })
}

fn progress_interval(settings: &Settings) -> Result<Duration, SettingsError> {
    let key = "kv.progress_interval";
    match settings.duration_ms(key)? {
        Some(ms @ 1_000..) => Ok(Duration::from_millis(ms)),
        _ => Err(settings.bad(key, "must be at least 1s")),
    }
}

fn snapshot_rate(settings: &Settings) -> Result<u64, SettingsError> {
    let rate = settings.bytes("raft.snapshot_bytes_per_second")?.unwrap_or(0);
    if (1..SNAPSHOT_BYTES_PER_SECOND_MIN).contains(&rate) {
        let cause = format!("the slowest rate is {SNAPSHOT_BYTES_PER_SECOND_MIN}, and 0 means no limit");
        return Err(settings.bad("raft.snapshot_bytes_per_second", cause));
    }
    Ok(rate)
}

/// Returns the newest cluster version to report. A lower maximum keeps the whole cluster at that
/// version, so that the older program can still be started again.
fn cluster_version(settings: &Settings) -> Result<u64, SettingsError> {
    match settings.parse("raft.cluster_version_max")? {
        None => Ok(CLUSTER_VERSION),
        Some(version) if (1..=CLUSTER_VERSION).contains(&version) => Ok(version),
        Some(_) => {
            Err(settings
                .bad("raft.cluster_version_max", format!("this program supports versions 1 to {CLUSTER_VERSION}")))
        }
    }
}

/// Decides whether this replica bootstraps a cluster or joins one, and determines the cluster's id.
fn boot(
    settings: &Settings,
    node: NodeId,
    join: bool,
    cluster_name: &str,
    members: &[MemberRow],
) -> Result<BootMode, SettingsError> {
    let bootstrap_members: Vec<NodeId> = members.iter().map(|row| row.node_id).collect();
    let derived = bootstrap::cluster_id(cluster_name, &bootstrap_members);
    let given = settings.get("cluster_id").filter(|id| !id.is_empty());
    match (join, given) {
        (true, given) => Ok(BootMode::Join { cluster_id: given.map_or(derived, str::to_owned), node_id: node }),
        (false, Some(_)) => Err(settings
            .bad("cluster_id", "only valid with --join; bootstrap members derive the id from cluster_name and peers")),
        (false, None) => Ok(BootMode::Bootstrap { cluster_id: derived, node_id: node, bootstrap_members }),
    }
}

fn streams_max(settings: &Settings) -> Result<Option<i32>, SettingsError> {
    match settings.parse::<i32>("grpc.max_concurrent_streams")? {
        Some(streams) if streams < 1 => Err(settings.bad("grpc.max_concurrent_streams", "must be at least 1")),
        streams => Ok(streams),
    }
}

/// Reads the replica's number. The JSON files of existing clusters have a name instead, which may
/// end in the number. Peers without a number are numbered by position. So a name without a number
/// gets the position of this replica's address, and a given number must match that position.
fn node_id(settings: &Settings, addresses: &Addresses) -> Result<NodeId, SettingsError> {
    let text: String = settings.need("node_id", "node-id")?;
    let digits = &text[text.trim_end_matches(|c: char| c.is_ascii_digit()).len()..];
    let number: Option<NodeId> = match (digits, digits.parse()) {
        ("", _) => None,
        (_, Ok(number)) if number > 0 => Some(number),
        (_, _) => return Err(settings.bad("node_id", "a replica's number must be 1 or more")),
    };
    let own = [&addresses.advertised_raft, &addresses.raft];
    let place = items(settings.get("peers").unwrap_or_default())
        .position(|item| own.iter().any(|own| *own == &with_port(item, RAFT_PORT)))
        .map(|place| place as NodeId + 1);
    match (number, place) {
        (Some(number), Some(place)) if number != place => {
            let cause =
                format!("its address is number {place} in peers, and peers without a number are numbered by position");
            Err(settings.bad("node_id", cause))
        }
        (Some(number), _) => Ok(number),
        (None, Some(place)) => Ok(place),
        (None, None) => {
            let cause = "it has no number; end it with one, or list advertise_address (or bind_address) in peers";
            Err(settings.bad("node_id", cause))
        }
    }
}

/// Parses `ID=RAFT/CLIENT`, or `HOST:PORT` as in the JSON files of existing clusters. The latter
/// are numbered by position, and their clients use the client port on the same host.
fn peers(settings: &Settings) -> Result<Vec<MemberRow>, SettingsError> {
    let Some(list) = settings.get("peers").filter(|list| !list.is_empty()) else { return Ok(Vec::new()) };
    let mut members: Vec<MemberRow> = Vec::new();
    let client_port = settings.parse::<u16>("grpc.port")?.unwrap_or(CLIENT_PORT);
    for (place, item) in items(list).enumerate() {
        let bad = |cause: &str| settings.bad("peers", format!("`{item}`: {cause}"));
        let row = match item.split_once('=') {
            Some((id, addresses)) => {
                let id: NodeId = id.parse().map_err(|_| bad("the part before `=` must be the replica's number"))?;
                let (raft, client) =
                    addresses.split_once('/').ok_or_else(|| bad("write ID=RAFT_HOST:PORT/CLIENT_HOST:PORT"))?;
                member(id, raft, client)
            }
            None => {
                let raft = with_port(item, RAFT_PORT);
                let (host, _) = raft.rsplit_once(':').ok_or_else(|| bad("write ID=RAFT_HOST:PORT/CLIENT_HOST:PORT"))?;
                member(place as NodeId + 1, &raft, &format!("{host}:{client_port}"))
            }
        };
        if row.node_id == 0 || members.iter().any(|other| other.node_id == row.node_id) {
            return Err(bad("every replica needs its own number, from 1"));
        }
        members.push(row);
    }
    members.sort_by_key(|row| row.node_id);
    Ok(members)
}

fn member(node: NodeId, raft: &str, client: &str) -> MemberRow {
    let mut row = MemberRow::new();
    row.set_node_id(node);
    row.set_raft_address(raft.to_owned());
    row.set_client_address(client.to_owned());
    row
}

/// Returns the timing of Raft and of the leader's control loops.
fn timing(
    settings: &Settings,
    node: NodeId,
) -> Result<(raftgrid_raft_driver::Config, raftgrid_controllers::Config), SettingsError> {
    let mut driver = raftgrid_raft_driver::Config::new(node);
    let mut control = raftgrid_controllers::Config::lan();
    match settings.get("preset").unwrap_or("lan") {
        "local" => {
            driver.tick_ms = 10;
            driver.election_timeout_ms = 200;
            control = raftgrid_controllers::Config::local();
        }
        "lan" => {}
        "wan" => {
            driver.tick_ms = 100;
            driver.election_timeout_ms = 5_000;
            control.lease_ttl_ms *= 2;
            control.election_grace_ms *= 2;
        }
        _ => return Err(settings.bad("preset", "presets are local, lan and wan")),
    }
    // Existing files use either name. If both are set, the larger value counts.
    let given = settings.duration_ms("raft.heartbeat_timeout")?.max(settings.duration_ms("raft.election_timeout")?);
    if let Some(timeout) = given {
        if timeout < 50 {
            return Err(settings.bad("raft.election_timeout", "must be at least 50ms; with less, elections never end"));
        }
        driver.election_timeout_ms = timeout;
        driver.tick_ms = (timeout / 20).clamp(5, 100);
    }
    if let Some(timeout) = settings.duration_ms("raft.commit_timeout")? {
        driver.commit_timeout_ms = timeout;
    }
    driver.lease_ms = lease::lease_ms(settings, &driver)?;
    if let Some(interval) = settings.duration_ms("raft.snapshot_interval")? {
        driver.snapshot_interval_ms = interval;
    }
    if let Some(threshold) = settings.parse("raft.snapshot_threshold")? {
        driver.snapshot_threshold_entries = threshold;
    }
    if let Some(tail) = settings.parse("raft.log_tail_entries")? {
        driver.log_tail_entries = tail;
    }
    // Raft must not assume that a snapshot failed while it is still being sent.
    driver.snapshot_report_ms = SNAPSHOT_TIMEOUT_MS + SNAPSHOT_REPORT_SLACK_MS;
    // Each replica needs its own seed, so that they do not all campaign at the same time.
    driver.timeout_seed = node.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    control.jitter_seed = driver.timeout_seed;
    if let Some(age) = settings.duration_ms("retention.age")? {
        control.retention_ms = age;
    }
    if let Some(age) = settings.duration_ms("kv.history")? {
        control.kv_history_ms = age;
    }
    if let Some(max) = settings.parse("retention.max")? {
        control.retention_max = max;
    }
    Ok((driver, control))
}

/// Whether an address can be resolved now.
pub(crate) fn resolves(address: &str) -> bool {
    use std::net::ToSocketAddrs;
    address.parse::<SocketAddr>().is_ok() || address.to_socket_addrs().is_ok_and(|mut found| found.next().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::KEYS;

    fn planned(flags: &[(&'static str, &str)]) -> Result<Plan, String> {
        let flags: Vec<_> = flags.iter().map(|(key, value)| (*key, Some((*value).to_owned()))).collect();
        let settings =
            Settings::load(KEYS, None, "NONE_", std::iter::empty(), &flags).map_err(|error| error.to_string())?;
        plan(&settings).map_err(|error| error.to_string())
    }

    const PEERS: &str = "1=127.0.0.1:1/127.0.0.1:2,2=127.0.0.1:3/127.0.0.1:4";

    #[test]
    fn the_cluster_id_depends_on_the_name_and_the_bootstrap_members() {
        let one = planned(&[("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS)]).unwrap();
        let two = planned(&[("node_id", "2"), ("data_dir", "/e"), ("peers", PEERS)]).unwrap();
        let other = planned(&[("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS), ("cluster_name", "x")]).unwrap();
        let alone = planned(&[("node_id", "1"), ("data_dir", "/d"), ("bootstrap", "true")]).unwrap();
        let id = |plan: &Plan| match &plan.boot {
            BootMode::Bootstrap { cluster_id, .. } | BootMode::Join { cluster_id, .. } => cluster_id.clone(),
        };
        assert_eq!(id(&one), id(&two));
        assert_ne!(id(&one), id(&other));
        assert_ne!(id(&one), id(&alone));
        let joins = [("node_id", "9"), ("data_dir", "/d"), ("peers", PEERS), ("join", "true")];
        assert_eq!(id(&planned(&joins).unwrap()), id(&one));
        let named = planned(&[&joins[..], &[("cluster_id", "a+b")]].concat()).unwrap();
        assert_eq!(id(&named), "a+b", "a recovered cluster keeps its own id");
    }

    #[test]
    fn gossip_replaces_the_addresses_in_peers_but_not_the_bootstrap_members() {
        let with = |flags: &[(&'static str, &str)]| {
            planned(&[&[("node_id", "1"), ("data_dir", "/d"), ("gossip_seeds", "127.0.0.1:3")], flags].concat())
        };
        let (listed, counted) = (with(&[("peers", PEERS)]).unwrap(), with(&[("bootstrap_expect", "2")]).unwrap());
        assert_eq!(listed.own_addresses, member(1, "127.0.0.1:50051", "127.0.0.1:40051"));
        assert_eq!((&counted.boot, &counted.own_addresses), (&listed.boot, &listed.own_addresses));
        assert_eq!(counted.peers_to_ask, [(2, String::new())]);
        assert!(with(&[]).unwrap_err().contains("--peers"));
        assert!(with(&[("join", "true")]).unwrap().lacks_cluster_id && !counted.lacks_cluster_id);
        let everywhere = [("join", "true"), ("insecure", "true"), ("raft_addr", "0.0.0.0:1")];
        assert!(with(&everywhere).unwrap_err().contains("advertise_address"));
    }

    #[test]
    fn a_replica_reports_only_addresses_that_were_configured_for_others() {
        let own = |flags: &[(&'static str, &str)]| {
            let plan =
                planned(&[&[("node_id", "1"), ("data_dir", "/d"), ("insecure", "true")], flags].concat()).unwrap();
            (plan.own_addresses.raft_address, plan.own_addresses.client_address)
        };
        let pair = |raft: &str, client: &str| (raft.to_owned(), client.to_owned());
        assert_eq!(own(&[("peers", PEERS), ("raft_addr", "0.0.0.0:9")]), pair("127.0.0.1:1", "127.0.0.1:2"));
        let joins = [("peers", "2=10.0.0.2:3/10.0.0.2:4"), ("join", "true"), ("raft_addr", "10.0.0.1:9")];
        assert_eq!(own(&joins), pair("", ""), "it may be behind a proxy");
        let advertised = [&joins[..], &[("advertise_address", "10.0.0.7")]].concat();
        assert_eq!(own(&advertised), pair("10.0.0.7:9", "10.0.0.7:40051"));
        assert_eq!(own(&[("bootstrap", "true"), ("raft_addr", "0.0.0.0:9")]), pair("", "127.0.0.1:40051"));
    }

    #[test]
    fn the_limits_of_retention_reach_the_controllers() {
        let flags =
            [("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS), ("retention.age", "2h"), ("retention.max", "7")];
        let control = planned(&flags).unwrap().control;
        assert_eq!((control.retention_ms, control.retention_max), (7_200_000, 7));
    }

    #[test]
    fn each_wrong_setting_is_named_with_its_value() {
        for (flags, expected) in [
            (vec![("data_dir", "/d"), ("peers", PEERS)], "`node_id` is not set"),
            (vec![("node_id", "3"), ("data_dir", "/d"), ("peers", PEERS)], "replica 3 itself is not on the list"),
            (vec![("node_id", "1"), ("peers", PEERS)], "`data_dir` is not set"),
            (vec![("node_id", "1"), ("data_dir", "/d")], "`peers` is not set"),
            (vec![("node_id", "1"), ("data_dir", "/d"), ("peers", "1=a")], "ID=RAFT_HOST:PORT/CLIENT_HOST:PORT"),
            (vec![("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS), ("preset", "fast")], "presets are"),
            (vec![("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS), ("client_addr", "0.0.0.0:1")], "--insecure"),
            (vec![("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS), ("raft_addr", "here")], "HOST:PORT"),
            (vec![("node_id", "1"), ("data_dir", "/d"), ("join", "true")], "peers must name the bootstrap members"),
            (vec![("node_id", "1"), ("data_dir", "/d"), ("join", "true"), ("bootstrap", "true")], "not both"),
            (vec![("node_id", "0"), ("data_dir", "/d"), ("peers", PEERS)], "1 or more"),
            (
                vec![("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS), ("raft.snapshot_bytes_per_second", "10")],
                "the slowest rate is",
            ),
        ] {
            let error = planned(&flags).unwrap_err();
            assert!(error.contains(expected), "{flags:?}: {error}");
        }
    }

    /// The plan for a JSON node file as existing clusters have them.
    fn from_file(text: &str) -> Result<Plan, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.json");
        std::fs::write(&path, text).unwrap();
        let flags = [("insecure", Some("true".to_owned())), ("data_dir", Some("/d".to_owned()))];
        let settings = Settings::load(KEYS, Some(&path), "NONE_", std::iter::empty(), &flags);
        plan(&settings.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
    }

    const NODE: &str = r#""bind_address": "0.0.0.0", "bootstrap_expect": 3, "cloud_provider": "aws", "region": "eu-1",
        "peers": ["10.0.0.1:50051", "10.0.0.2:50051", "10.0.0.3"],
        "raft": {"heartbeat_timeout": "1s", "election_timeout": "2s", "commit_timeout": "50ms", "snapshot_interval": "2m",
                 "snapshot_threshold": 100},
        "grpc": {"port": 40099, "max_concurrent_streams": 250}"#;

    #[test]
    fn a_node_file_of_an_existing_cluster_is_used_key_by_key() {
        let text = format!(r#"{{"node_id": "aws-node-b", "advertise_address": "10.0.0.2:50051", {NODE}}}"#);
        let plan = from_file(&text).unwrap();
        assert_eq!(plan.node, 2, "a name without a number gets the position of its address");
        assert_eq!((plan.raft_addr.as_str(), plan.client_addr.as_str()), ("0.0.0.0:50051", "0.0.0.0:40099"));
        assert_eq!(plan.advertised_client, "10.0.0.2:40099");
        assert_eq!(plan.streams_max, Some(250));
        assert_eq!(plan.driver.election_timeout_ms, 2_000);
        assert_eq!(plan.driver.commit_timeout_ms, 50);
        let third = &plan.members[2];
        assert_eq!((third.raft_address.as_str(), third.client_address.as_str()), ("10.0.0.3:50051", "10.0.0.3:40099"));
        // The advertised address needs no port, and a name may end with the number.
        let plan = from_file(&format!(r#"{{"node_id": "node-3", "advertise_address": "10.0.0.3", {NODE}}}"#)).unwrap();
        assert_eq!((plan.node, plan.advertised_client.as_str()), (3, "10.0.0.3:40099"));
        let plan = from_file(&format!(r#"{{"node_id": "eu-1-node-3", {NODE}}}"#)).unwrap();
        assert_eq!(
            (plan.node, plan.advertised_client.as_str()),
            (3, "10.0.0.3:40099"),
            "the address is taken from the list"
        );
    }

    #[test]
    fn an_error_in_a_node_file_names_the_key() {
        for (keys, expected) in [
            (r#""node_id": "aws-node-b""#, "`node_id` = `aws-node-b`"),
            (r#""node_id": "node-1", "advertise_address": "10.0.0.2:50051""#, "its address is number 2 in peers"),
            (r#""node_id": "node-0""#, "1 or more"),
            (r#""node_id": "node-1", "advertise_address": "10.0.0.1:x""#, "`advertise_address` = `10.0.0.1:x`"),
        ] {
            let error = from_file(&format!("{{{keys}, {NODE}}}")).unwrap_err();
            assert!(error.contains(expected), "{keys}: {error}");
        }
        let bad =
            |from: &str, to: &str| from_file(&format!("{{\"node_id\": 1, {}}}", NODE.replace(from, to))).unwrap_err();
        assert!(bad("50ms", "soon").contains("`raft.commit_timeout` = `soon`"));
        assert!(bad("250", "0").contains("`grpc.max_concurrent_streams` = `0`"));
        assert!(bad("\"0.0.0.0\"", "\"here\"").contains("`bind_address` = `here`"));
    }

    #[test]
    fn only_a_joining_replica_accepts_a_cluster_id() {
        let joiner = [("node_id", "4"), ("data_dir", "/d"), ("peers", PEERS), ("cluster_id", "prod-0011223344556677")];
        let plan = planned(&[&joiner[..], &[("join", "true")]].concat()).unwrap();
        assert!(
            matches!(plan.boot, BootMode::Join { cluster_id, node_id: 4 } if cluster_id == "prod-0011223344556677")
        );
        assert!(planned(&joiner).unwrap_err().contains("replica 4 itself is not on the list"));
        let bootstrap_member = [("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS), ("cluster_id", "x")];
        assert!(planned(&bootstrap_member).unwrap_err().contains("only valid with --join"));
    }

    #[test]
    fn certificates_allow_other_addresses_and_must_be_complete() {
        let tls = [("tls.cert", "/c"), ("tls.key", "/k"), ("tls.ca", "/a")];
        let peers = [("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS)];
        let with = |more: &[(&'static str, &'static str)]| planned(&[&peers[..], more].concat());
        assert!(with(&[]).unwrap().tls.is_none());
        let open = ("raft_addr", "0.0.0.0:1");
        assert!(with(&[open]).unwrap_err().contains("tls.cert, tls.key and tls.ca"));
        assert!(with(&[&tls[..], &[open]].concat()).unwrap().tls.is_some());
        let client_tls = |more: &[_]| with(&[&tls[..], more].concat()).map(|plan| plan.access.client_tls);
        let (everywhere, insecure, forced) =
            (("client_addr", "0.0.0.0:1"), ("insecure", "true"), ("client_tls", "true"));
        assert_eq!([client_tls(&[]), client_tls(&[everywhere, insecure])], [Ok(false), Ok(false)]);
        assert_eq!([client_tls(&[everywhere]), client_tls(&[everywhere, insecure, forced])], [Ok(true), Ok(true)]);
        assert!(client_tls(&[everywhere, ("plain_addr", "0.0.0.0:2")]).unwrap_err().contains("--insecure"));
        assert!(client_tls(&[everywhere, insecure, ("anonymous", "same-user")]).unwrap_err().contains("loopback"));
        assert!(with(&[forced]).unwrap_err().contains("it needs tls.cert"));
        for missing in 0..3 {
            let some: Vec<_> = tls.iter().enumerate().filter(|(at, _)| *at != missing).map(|(_, it)| *it).collect();
            let error = with(&some).unwrap_err();
            let wanted = format!("it needs `{}`, too", tls[missing].0);
            assert!(error.contains(&wanted) && error.contains(some[0].1), "{error}");
        }
        let error = with(&[&tls[..], &[("cluster_name", "two words")]].concat()).unwrap_err();
        assert!(error.contains("`cluster_name` = `two words`"), "{error}");
    }

    #[test]
    fn by_default_a_new_cluster_waits_for_all_bootstrap_members() {
        let wait = |more: &[(&'static str, &'static str)]| {
            let mut flags = vec![("node_id", "1"), ("data_dir", "/d")];
            flags.extend_from_slice(more);
            planned(&flags).unwrap().bootstrap_wait
        };
        assert_eq!(wait(&[("peers", PEERS)]), Duration::MAX);
        assert_eq!(wait(&[("peers", PEERS), ("bootstrap", "true")]), Duration::MAX);
        assert_eq!(wait(&[("peers", PEERS), ("preset", "local")]), Duration::from_secs(5));
        assert_eq!(wait(&[("peers", PEERS), ("raft.bootstrap_wait", "9s")]), Duration::from_secs(9));
        assert_eq!(wait(&[("bootstrap", "true"), ("preset", "wan")]), Duration::from_secs(12));
    }
}
