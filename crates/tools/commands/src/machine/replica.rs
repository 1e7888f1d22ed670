//! Makes this machine a replica: the first one of a new cluster, or a further one.

use raftgrid_client::{AccessFile, Client, ClientError, request_id};
use raftgrid_proto::groups::{SHARED, check_principal};
use raftgrid_proto::v1::{AccessRole, ChangeMemberRequest, Member, NodeStatus};
use raftgrid_rpc::methods::{CLUSTER_ADD_LEARNER, CLUSTER_REMOVE_SERVER};
use raftgrid_rpc::token::Token;
use raftgrid_terminal::failure::{Failure, Result};

use super::daemon::Daemon;
use super::home::{ACCESS, CERTIFICATES, Home, REPLICA_DATA, REPLICA_SETTINGS, SECRETS_KEY};
use super::record::{Machine, Stage};
use super::replica_invitation::{self, SharedSettings};
use super::settings::{self, Membership};
use crate::access::issue::cluster_file;
use crate::cluster::authority::{Authority, CA, CA_KEY, DAYS_MAX, certificate_file, key_file};
use crate::cluster::certs::hosts;
use crate::limits::{CATCH_UP_TIMEOUT, MACHINE_READY_TIMEOUT};

/// Writes the keys and settings of the first replica.
pub(super) fn prepare_founder(daemon: &mut Daemon<'_>, preset: &str) -> Result<()> {
    let authority = Authority::generate(&daemon.machine.cluster)?;
    let shared = SharedSettings {
        authority_certificate: authority.certificate,
        authority_key: authority.key,
        secrets_key: raftgrid_rpc::secrets_key::generate(),
        preset: preset.to_owned(),
    };
    daemon.machine.replica_id = Some(1);
    write_files(daemon.home, &daemon.machine, &shared, Membership::Founder)?;
    daemon.machine.stage = Stage::Founding;
    Ok(())
}

/// Writes the keys and settings of a further replica, and adds the user of its machine. `client`
/// has the `invitation`.
pub(super) fn prepare_member(
    daemon: &mut Daemon<'_>,
    client: &Client,
    invitation: &Token,
) -> Result<()> {
    let shared = replica_invitation::open(client, invitation)?;
    let members = client.members()?;
    let raft_addresses = Vec::from_iter(members.iter().map(|it| it.raft_address.clone()));
    super::network::check_any_is_open(&raft_addresses)?;
    let highest = members.iter().map(|member| member.node_id).max().unwrap_or(0);
    daemon.machine.replica_id = Some(replica_invitation::take_replica_id(client, highest)?);
    write_files(daemon.home, &daemon.machine, &shared, membership(client)?)?;
    add_user(daemon.home, client)?;
    daemon.machine.stage = Stage::Joining { invitation_id: invitation.id() };
    Ok(())
}

/// The authority's key is beside the certificate, so a short validity would protect nothing.
fn write_files(
    home: &Home,
    machine: &Machine,
    shared: &SharedSettings,
    membership: Membership,
) -> Result<()> {
    let id = machine.replica_id.expect("the machine is a replica");
    let cluster = &machine.cluster;
    let names = hosts(&format!("{},localhost", machine.address), cluster, "--address")?;
    let authority = Authority::new(cluster, &shared.authority_certificate, &shared.authority_key);
    let signed = authority.sign(id, &names, DAYS_MAX)?;
    for (name, text) in [
        (CA, &shared.authority_certificate),
        (CA_KEY, &shared.authority_key),
        (&certificate_file(id), &signed.certificate),
        (&key_file(id), &signed.key),
    ] {
        home.write(&format!("{CERTIFICATES}/{name}"), text)?;
    }
    home.write(SECRETS_KEY, &shared.secrets_key)?;
    settings::write_replica(home, machine, &shared.preset, membership)
}

/// Reads what `write_files` has written.
pub(super) fn read_shared_settings(home: &Home) -> Result<SharedSettings> {
    Ok(SharedSettings {
        authority_certificate: home.read(&format!("{CERTIFICATES}/{CA}"))?,
        authority_key: home.read(&format!("{CERTIFICATES}/{CA_KEY}"))?,
        secrets_key: home.read(SECRETS_KEY)?,
        preset: settings::read_preset(home)?,
    })
}

fn membership(client: &Client) -> Result<Membership> {
    let peer = |it: &Member| format!("{}={}/{}", it.node_id, it.raft_address, it.client_address);
    let peers = client.members()?.iter().map(peer).collect();
    let cluster_id = client.cluster_state(&client.preferred())?.take_cluster_id();
    Ok(Membership::Member { cluster_id, peers })
}

/// Makes this machine's user an admin. That user can read the replica's files anyway.
fn add_user(home: &Home, client: &Client) -> Result<()> {
    let named = std::env::var("USER").ok().map(|user| format!("{SHARED}/{user}"));
    let principal = named.filter(|it| check_principal(it).is_ok());
    let principal = principal.unwrap_or_else(|| format!("{SHARED}/admin"));
    let cluster = cluster_file(client)?;
    let (token, _) = client.add_user(&principal, AccessRole::ROLE_ADMIN, 0)?;
    home.write(ACCESS, &AccessFile { token: Some(token), ..cluster }.to_json())
}

/// Returns a client with the token of this machine's user.
pub(super) fn user_client(home: &Home) -> Result<Client> {
    Ok(Client::new(AccessFile::read(&home.path(ACCESS))?.client_config()?)?)
}

/// Returns a client of only this replica. Its token works without a quorum.
fn local_client(home: &Home) -> Result<Client> {
    let file = AccessFile::read(&home.path(REPLICA_DATA).join("admin.json"))?;
    Ok(Client::new(file.client_config()?)?)
}

/// Returns whether the replica knows a leader.
pub(super) fn wait_for_leader(daemon: &Daemon<'_>) -> Result<bool> {
    // Each start of the replica writes another token.
    let leader = || {
        let client = local_client(daemon.home).ok()?;
        Some(client.cluster_state(&client.preferred()).ok()?.leader_id)
    };
    daemon.wait_until(MACHINE_READY_TIMEOUT, || leader().is_some_and(|id| id != 0))
}

/// Starts a replica whose files are written, and does what its stage still needs. Each step can be
/// repeated after a crash.
pub(super) fn complete(daemon: &mut Daemon<'_>) -> Result<()> {
    daemon.start()?;
    match daemon.machine.stage.clone() {
        Stage::Founding => complete_founder(daemon)?,
        Stage::Joining { invitation_id } => complete_member(daemon, &invitation_id)?,
        Stage::Preparing | Stage::Ready => return Ok(()),
    }
    daemon.machine.stage = Stage::Ready;
    daemon.home.save(&daemon.machine)
}

fn complete_founder(daemon: &Daemon<'_>) -> Result<()> {
    if !wait_for_leader(daemon)? {
        return Err(daemon.failure("doesn't get ready"));
    }
    let client = local_client(daemon.home)?;
    add_user(daemon.home, &client)?;
    // From now on, it can't found a second cluster if its data are missing.
    let preset = settings::read_preset(daemon.home)?;
    settings::write_replica(daemon.home, &daemon.machine, &preset, membership(&client)?)
}

fn complete_member(daemon: &Daemon<'_>, invitation_id: &str) -> Result<()> {
    let client = user_client(daemon.home)?;
    let machine = &daemon.machine;
    let raft_address = machine.endpoint(machine.ports.raft);
    if own_row(&client, machine)?.is_none() {
        client.call(&CLUSTER_ADD_LEARNER, &change(machine), client.config().timeout)?;
    }
    if !wait_for_leader(daemon)? {
        let port = machine.ports.raft;
        return Err(Failure::new(
            format!("the leader doesn't reach this machine at {raft_address}"),
            format!("open TCP port {port} in its firewall, or give its public --address"),
        ));
    }
    let votes = || own_row(&client, machine).is_ok_and(|row| row.is_some_and(|it| is_voter(&it)));
    if !daemon.wait_until(CATCH_UP_TIMEOUT, votes)? {
        return Err(daemon.failure("doesn't catch up"));
    }
    let mut access = AccessFile::read(&daemon.home.path(ACCESS))?;
    access.endpoints = cluster_file(&client)?.endpoints;
    daemon.home.write(ACCESS, &access.to_json())?;
    replica_invitation::close(&client, invitation_id)
}

/// Returns whether the cluster lists the replica's worker as healthy.
pub(super) fn wait_for_worker(daemon: &Daemon<'_>) -> Result<bool> {
    let client = local_client(daemon.home)?;
    let is_healthy = || {
        let nodes = client.list_nodes().unwrap_or_default();
        nodes.iter().any(|it| it.node_id == daemon.machine.name && it.status == NodeStatus::HEALTHY)
    };
    daemon.wait_until(MACHINE_READY_TIMEOUT, is_healthy)
}

/// Undoes `prepare_member` and `complete`. If it fails, the replica may be a voter, so its data
/// must stay.
pub(super) fn withdraw(daemon: &mut Daemon<'_>) -> Result<()> {
    if matches!(daemon.machine.stage, Stage::Joining { .. }) {
        let client = user_client(daemon.home)?;
        if own_row(&client, &daemon.machine)?.is_some() {
            client.call(
                &CLUSTER_REMOVE_SERVER,
                &change(&daemon.machine),
                client.config().timeout,
            )?;
        }
        if let Some(token) = &client.config().token {
            // If this fails, nobody has the token anyway.
            let _revoked = client.revoke_token(&token.id());
        }
    }
    daemon.stop()?;
    let files = [ACCESS, CERTIFICATES, REPLICA_DATA, REPLICA_SETTINGS, SECRETS_KEY];
    files.iter().try_for_each(|name| daemon.home.remove(name))
}

pub(super) fn is_voter(member: &Member) -> bool {
    member.role == "voter"
}

fn own_row(client: &Client, machine: &Machine) -> std::result::Result<Option<Member>, ClientError> {
    Ok(client.members()?.into_iter().find(|member| Some(member.node_id) == machine.replica_id))
}

fn change(machine: &Machine) -> ChangeMemberRequest {
    ChangeMemberRequest {
        node_id: machine.replica_id.unwrap_or_default(),
        raft_address: machine.endpoint(machine.ports.raft),
        client_address: machine.endpoint(machine.ports.client),
        request_id: request_id(),
        ..ChangeMemberRequest::default()
    }
}
