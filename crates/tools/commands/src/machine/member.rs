//! Makes this machine a further replica of a running cluster.

use raftgrid_client::{AccessFile, Client, ClientError, request_id};
use raftgrid_proto::v1::{ChangeMemberRequest, ChangeMemberResponse, Member};
use raftgrid_rpc::methods::{
    CLUSTER_ADD_LEARNER, CLUSTER_FILL_REPLICA, CLUSTER_REMOVE_SERVER, CLUSTER_REPLACE_SERVER, Rpc,
};
use raftgrid_terminal::failure::{Failure, Result};

use super::daemon::Daemon;
use super::home::{ACCESS, CERTIFICATES, REPLICA_DATA, REPLICA_SETTINGS, SECRETS_KEY};
use super::record::{Machine, Program, Stage};
use super::replica_invitation::{self, Permit};
use super::{network, replica, settings};
use crate::access::issue::cluster_file;
use crate::limits::{CATCH_UP_TIMEOUT, MACHINE_READY_TIMEOUT, MEMBER_CHANGE_ATTEMPT};

const FILES: [&str; 5] = [ACCESS, CERTIFICATES, REPLICA_DATA, REPLICA_SETTINGS, SECRETS_KEY];

/// Fails if a port is taken here, or those of the other replicas are blocked.
pub(super) fn check_network(machine: &Machine, client: &Client) -> Result<()> {
    network::check_ports_are_free(machine)?;
    let addresses = Vec::from_iter(client.members()?.into_iter().map(|it| it.raft_address));
    network::check_any_is_open(&addresses)
}

/// Returns the member at this machine's address. It is lost, if that port is free.
pub(super) fn predecessor(machine: &Machine, members: &[Member]) -> Option<u64> {
    let address = machine.endpoint(machine.ports.raft);
    members.iter().find(|member| member.raft_address == address).map(|member| member.node_id)
}

/// Writes the keys and settings of the replica, and adds the user of its machine. `former` is the
/// id that the machine had before.
pub(super) fn prepare(daemon: &mut Daemon<'_>, permit: &Permit, former: Option<u64>) -> Result<()> {
    let client = &permit.client;
    check_network(&daemon.machine, client)?;
    let shared = permit.open()?;
    let members = client.members()?;
    let replaces = former.or_else(|| predecessor(&daemon.machine, &members));
    let highest = members.iter().map(|member| member.node_id).max().unwrap_or(0);
    daemon.machine.replica_id = Some(replica_invitation::take_replica_id(client, highest)?);
    replica::write_files(daemon.home, &daemon.machine, &shared)?;
    let mut membership = replica::membership(client)?;
    membership.peers.retain(|peer| replaces.is_none_or(|id| !peer.starts_with(&format!("{id}="))));
    settings::set_membership(daemon.home, membership)?;
    replica::add_user(daemon.home, client)?;
    daemon.machine.stage = Stage::Joining { invitation_id: permit.id(), replaces };
    Ok(())
}

/// Makes the started replica a member, and waits until it has its share of the data. Each step can
/// be repeated after a crash.
pub(super) fn complete(
    daemon: &Daemon<'_>,
    invitation_id: &str,
    replaces: Option<u64>,
) -> Result<()> {
    let client = replica::user_client(daemon.home)?;
    let members = client.members()?;
    match members.iter().find(|member| Some(member.node_id) == replaces) {
        Some(old) if is_voter(old) => replace(daemon, &client, old.node_id)?,
        Some(old) => {
            remove(&client, old.node_id)?;
            add(daemon, &client)?;
        }
        None => add(daemon, &client)?,
    }
    let mut access = AccessFile::read(&daemon.home.path(ACCESS))?;
    access.endpoints = cluster_file(&client)?.endpoints;
    daemon.home.write(ACCESS, &access.to_json())?;
    replica_invitation::close(&client, invitation_id)
}

fn add(daemon: &Daemon<'_>, client: &Client) -> Result<()> {
    let request = addition(&daemon.machine);
    if own_row(client, &daemon.machine)?.is_none() {
        client.call(&CLUSTER_ADD_LEARNER, &request, client.config().timeout)?;
    }
    check_is_reached(daemon)?;
    match wait_for_change(daemon, client, &CLUSTER_FILL_REPLICA, &request)? {
        // During an upgrade, the leader may lack the call.
        Ok(()) | Err(ClientError::Unimplemented(_)) => {}
        Err(error) => return Err(error.into()),
    }
    // The second of two replicas doesn't vote, and neither does a third while the second is away.
    let is_settled = || {
        client.members().is_ok_and(|members| {
            let up = members.iter().filter(|it| it.leader || it.recently_active).count();
            up < 3 || members.iter().any(|it| it.node_id == request.node_id && is_voter(it))
        })
    };
    daemon.wait_until(Program::Replica, MACHINE_READY_TIMEOUT, is_settled).map(drop)
}

fn replace(daemon: &Daemon<'_>, client: &Client, old: u64) -> Result<()> {
    let request = ChangeMemberRequest { replaces: old, ..addition(&daemon.machine) };
    // This only starts the change, so that a blocked port shows before the long wait.
    match client.call(&CLUSTER_REPLACE_SERVER, &request, MEMBER_CHANGE_ATTEMPT) {
        Err(error) if !error.retryable() => return Err(error.into()),
        _ => check_is_reached(daemon)?,
    }
    Ok(wait_for_change(daemon, client, &CLUSTER_REPLACE_SERVER, &request)??)
}

fn remove(client: &Client, node_id: u64) -> Result<()> {
    let request = ChangeMemberRequest { node_id, request_id: request_id(), ..Default::default() };
    client.call(&CLUSTER_REMOVE_SERVER, &request, client.config().timeout)?;
    Ok(())
}

fn check_is_reached(daemon: &Daemon<'_>) -> Result<()> {
    if replica::wait_for_leader(daemon)? {
        return Ok(());
    }
    let port = daemon.machine.ports.raft;
    Err(Failure::new(
        format!("the leader doesn't reach this machine at {}", daemon.machine.endpoint(port)),
        format!(
            "open TCP port {port} in its firewall, or give its public --address; a line from \
             gridctl node invite makes only a worker"
        ),
    ))
}

/// Repeats a call that can take long, and returns its last answer. The change goes on in between.
fn wait_for_change(
    daemon: &Daemon<'_>,
    client: &Client,
    rpc: &Rpc<ChangeMemberRequest, ChangeMemberResponse>,
    request: &ChangeMemberRequest,
) -> Result<std::result::Result<(), ClientError>> {
    let mut answer = Ok(());
    daemon.wait_until(Program::Replica, CATCH_UP_TIMEOUT, || {
        answer = client.call(rpc, request, MEMBER_CHANGE_ATTEMPT).map(drop);
        !answer.as_ref().is_err_and(ClientError::retryable)
    })?;
    Ok(answer)
}

/// Undoes `prepare` and `complete`. If it fails, the replica may be a voter, so its data must stay.
pub(super) fn withdraw(daemon: &mut Daemon<'_>) -> Result<()> {
    if matches!(daemon.machine.stage, Stage::Joining { .. }) {
        let client = replica::user_client(daemon.home)?;
        if let Some(own) = own_row(&client, &daemon.machine)? {
            remove(&client, own.node_id)?;
        }
        if let Some(token) = &client.config().token {
            // A failure does no harm, because only this process has the token.
            let _revoked = client.revoke_token(&token.id());
        }
        daemon.machine.stage = Stage::Ready;
    }
    daemon.stop(Program::Replica)?;
    daemon.machine.replica_id = None;
    daemon.home.save(&daemon.machine)?;
    FILES.iter().try_for_each(|name| daemon.home.remove(name))
}

/// Ends a replica that can't take part any more. Its data may have what a recovery has lost, so
/// they are only moved. Returns their folder.
pub(super) fn retire(daemon: &mut Daemon<'_>) -> Result<std::path::PathBuf> {
    daemon.stop(Program::Replica)?;
    let aside = daemon.home.set_aside(&FILES)?;
    daemon.machine.replica_id = None;
    daemon.home.save(&daemon.machine)?;
    Ok(aside)
}

pub(super) fn is_voter(member: &Member) -> bool {
    member.role == "voter"
}

fn own_row(client: &Client, machine: &Machine) -> Result<Option<Member>> {
    Ok(client.members()?.into_iter().find(|member| Some(member.node_id) == machine.replica_id))
}

fn addition(machine: &Machine) -> ChangeMemberRequest {
    ChangeMemberRequest {
        node_id: machine.replica_id.unwrap_or_default(),
        raft_address: machine.endpoint(machine.ports.raft),
        client_address: machine.endpoint(machine.ports.client),
        request_id: request_id(),
        ..ChangeMemberRequest::default()
    }
}
