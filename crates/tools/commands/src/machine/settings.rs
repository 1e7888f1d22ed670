//! The settings files of this machine's process. After the first start, they belong to the user.

use std::path::Path;

use raftgrid_terminal::failure::{Failure, Result};
use toml::{Table, toml};

use super::flags::{MachineFlags, set_up_otherwise};
use super::home::{
    CERTIFICATES, Home, REPLICA_DATA, REPLICA_SETTINGS, SECRETS_KEY, WORKER_DATA, WORKER_SETTINGS,
};
use super::record::Machine;
use crate::cluster::authority::{CA, certificate_file, key_file};

const HEAD: &str = "# After a change, run `gridctl down` and `gridctl up`.\n";

/// How a replica finds its cluster.
pub(super) enum Membership {
    Founder,
    /// `peers` are entries of the setting of that name.
    Member {
        cluster_id: String,
        peers: Vec<String>,
    },
}

pub(super) fn write_worker(
    home: &Home,
    machine: &Machine,
    flags: &MachineFlags,
    python: &Path,
) -> Result<()> {
    let given = [
        ("dir", Some(text_of(&home.path(WORKER_DATA)))),
        ("node_id", Some(machine.name.clone())),
        ("python", Some(text_of(python))),
        ("advertise_addr", flags.given_address()),
        ("cloud_provider", flags.cloud_provider.clone()),
        ("region", flags.region.clone()),
    ];
    let entry = |(key, value): (&str, Option<String>)| Some((key.to_owned(), value?.into()));
    let table: Table = given.into_iter().filter_map(entry).collect();
    home.write(WORKER_SETTINGS, &format!("{HEAD}{table}"))
}

pub(super) fn write_replica(
    home: &Home,
    machine: &Machine,
    preset: &str,
    membership: Membership,
) -> Result<()> {
    let id = machine.replica_id.expect("the machine is a replica");
    let path = |name: &str| text_of(&home.path(name));
    let certificates = |name: &str| text_of(&home.path(CERTIFICATES).join(name));
    let mut table = toml! {
        node_id = (id.cast_signed())
        cluster_name = (machine.cluster.as_str())
        preset = preset
        data_dir = (path(REPLICA_DATA))
        worker_config = (path(WORKER_SETTINGS))
        secrets_key_file = (path(SECRETS_KEY))
        advertise_address = (machine.host())
        client_addr = (machine.listen_address(machine.ports.client))
        raft_addr = (machine.listen_address(machine.ports.raft))
        http_addr = (machine.listen_address(machine.ports.http))
        client_tls = true

        [tls]
        ca = (certificates(CA))
        cert = (certificates(&certificate_file(id)))
        key = (certificates(&key_file(id)))
    };
    table.extend(match membership {
        // The name of the cluster is new, so there are no earlier replicas to listen for.
        Membership::Founder => toml! {
            bootstrap = true
            raft.bootstrap_wait = "0s"
        },
        Membership::Member { cluster_id, peers } => toml! {
            join = true
            cluster_id = cluster_id
            peers = peers
        },
    });
    home.write(REPLICA_SETTINGS, &format!("{HEAD}{table}"))
}

/// Fails if a flag would change a machine that is set up, because it would have no effect.
pub(super) fn check_same(home: &Home, machine: &Machine, flags: &MachineFlags) -> Result<()> {
    let worker = read(home, WORKER_SETTINGS)?;
    let differs = |key: &str, given: Option<&str>| {
        given.is_some() && given != worker.get(key).and_then(toml::Value::as_str)
    };
    let python = flags.python.as_deref().map(super::python::given).transpose()?;
    let changes = [
        ("--address", flags.given_address().is_some_and(|it| it != machine.address)),
        ("--ports", flags.ports.is_some_and(|it| it != machine.ports)),
        ("--name", differs("node_id", flags.name.as_deref())),
        ("--python", differs("python", python.as_deref().and_then(|it| it.to_str()))),
        ("--cloud-provider", differs("cloud_provider", flags.cloud_provider.as_deref())),
        ("--region", differs("region", flags.region.as_deref())),
    ];
    match changes.iter().find(|(_, is_changed)| *is_changed) {
        Some((flag, _)) => Err(set_up_otherwise(home, flag)),
        None => Ok(()),
    }
}

/// Returns the timing of this machine's replica.
pub(super) fn read_preset(home: &Home) -> Result<String> {
    let table = read(home, REPLICA_SETTINGS)?;
    Ok(table.get("preset").and_then(toml::Value::as_str).unwrap_or("lan").to_owned())
}

fn read(home: &Home, name: &str) -> Result<Table> {
    home.read(name)?.parse().map_err(|error: toml::de::Error| {
        let cause = format!("{} is not TOML: {}", home.path(name).display(), error.message());
        Failure::new(cause, "correct that file")
    })
}

fn text_of(path: &Path) -> String {
    path.display().to_string()
}
