//! The files of this machine's replica, and the founding of a cluster.

use raftgrid_client::{AccessFile, Client};
use raftgrid_proto::v1::{AccessRole, Member};
use raftgrid_store::Store;
use raftgrid_store_rocks::RocksDisk;
use raftgrid_terminal::failure::Result;

use super::daemon::Daemon;
use super::home::{ACCESS, CERTIFICATES, Home, REPLICA_DATA, SECRETS_KEY};
use super::record::{Machine, Program, Stage};
use super::replica_invitation::SharedSettings;
use super::settings::{self, Membership};
use crate::access::issue::cluster_file;
use crate::cluster::authority::{Authority, CA, CA_KEY, DAYS_MAX, certificate_file, key_file};
use crate::cluster::certs::hosts;
use crate::limits::MACHINE_READY_TIMEOUT;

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
    write_files(daemon.home, &daemon.machine, &shared)?;
    daemon.machine.stage = Stage::Founding;
    Ok(())
}

/// Does what the first replica needs after its start. It can be repeated after a crash.
pub(super) fn complete_founder(daemon: &Daemon<'_>) -> Result<()> {
    if !wait_for_leader(daemon)? {
        return Err(daemon.failure(Program::Replica, "doesn't get ready"));
    }
    let client = local_client(daemon.home)?;
    add_user(daemon.home, &client)?;
    settings::set_membership(daemon.home, membership(&client)?)
}

/// The authority's key is beside the certificate, so a short validity would protect nothing.
pub(super) fn write_files(home: &Home, machine: &Machine, shared: &SharedSettings) -> Result<()> {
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
    settings::write_replica(home, machine, &shared.preset)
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

pub(super) fn membership(client: &Client) -> Result<Membership> {
    let peer = |it: &Member| format!("{}={}/{}", it.node_id, it.raft_address, it.client_address);
    let peers = client.members()?.iter().map(peer).collect();
    let cluster_id = client.cluster_state(&client.preferred())?.take_cluster_id();
    Ok(Membership { cluster_id, peers })
}

/// Returns a membership that names no others. The data directory has their addresses.
fn alone(machine: &Machine, cluster_id: String) -> Membership {
    let id = machine.replica_id.expect("the machine is a replica");
    let [raft, client] = [machine.ports.raft, machine.ports.client].map(|it| machine.endpoint(it));
    Membership { cluster_id, peers: vec![format!("{id}={raft}/{client}")] }
}

/// Makes this machine's user an admin. That user can read the replica's files anyway.
pub(super) fn add_user(home: &Home, client: &Client) -> Result<()> {
    let cluster = cluster_file(client)?;
    let (token, _) = client.add_user(&settings::own_principal(), AccessRole::ROLE_ADMIN, 0)?;
    home.write(ACCESS, &AccessFile { token: Some(token), ..cluster }.to_json())
}

/// Returns a client with the token of this machine's user.
pub(super) fn user_client(home: &Home) -> Result<Client> {
    Ok(Client::new(AccessFile::read(&home.path(ACCESS))?.client_config()?)?)
}

/// Returns a client of only this replica. Its token works without a quorum.
pub(super) fn local_client(home: &Home) -> Result<Client> {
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
    daemon
        .wait_until(Program::Replica, MACHINE_READY_TIMEOUT, || leader().is_some_and(|id| id != 0))
}

/// Returns false if the replica has run, and its data directory is missing or empty now.
pub(super) fn has_data(daemon: &Daemon<'_>) -> bool {
    let entries = std::fs::read_dir(daemon.home.path(REPLICA_DATA));
    daemon.machine.stage != Stage::Ready || entries.is_ok_and(|mut it| it.next().is_some())
}

/// Puts the id of the cluster into the settings, if a recovery or a restore has made the data
/// directory.
pub(super) fn follow_new_cluster(daemon: &Daemon<'_>) -> Result<()> {
    // The replica reports a directory that can't be read.
    let identity = Store::identity(&RocksDisk::new(), &daemon.home.path(REPLICA_DATA));
    match identity.ok().flatten().filter(|identity| identity.bootstrap_id.is_some()) {
        Some(new) if settings::read_cluster_id(daemon.home)?.as_ref() != Some(&new.cluster_id) => {
            settings::set_membership(daemon.home, alone(&daemon.machine, new.cluster_id))
        }
        _ => Ok(()),
    }
}
