//! The settings files of this machine's programs. After the first start, they belong to the user.

use std::path::Path;

use raftgrid_proto::groups::{SHARED, check_principal};
use raftgrid_terminal::failure::{Failure, Result};
use toml::{Table, toml};

use super::flags::{MachineFlags, set_up_otherwise};
use super::home::{
    CERTIFICATES, Home, REPLICA_DATA, REPLICA_SETTINGS, SECRETS_KEY, WORKER_DATA, WORKER_SETTINGS,
};
use super::record::Machine;
use crate::access::lookup::config_folder;
use crate::cluster::authority::{CA, certificate_file, key_file};

const HEAD: &str = "# After a change, run `gridctl down` and `gridctl up`.\n";

/// How a replica finds its cluster.
pub(super) struct Membership {
    pub(super) cluster_id: String,
    /// Entries of the setting of that name.
    pub(super) peers: Vec<String>,
}

/// Returns the principal of this machine's user.
pub(super) fn own_principal() -> String {
    let named = std::env::var("USER").ok().map(|user| format!("{SHARED}/{user}"));
    named.filter(|it| check_principal(it).is_ok()).unwrap_or_else(|| format!("{SHARED}/admin"))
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

/// Returns the flags of the worker. With them, its tasks are confined, also if its file is from a
/// release that didn't do that.
pub(super) fn worker_flags(home: &Home, machine: &Machine) -> Result<Vec<String>> {
    let file = read(home, WORKER_SETTINGS)?;
    let mut private_dirs = list(&file, "private_dirs");
    private_dirs.push(text_of(home.folder()));
    private_dirs.extend(config_folder().map(|folder| text_of(&folder.join("raftgrid"))));
    if let Some(folder) = private_dirs.iter().find(|folder| folder.contains(',')) {
        return Err(Failure::new(format!("the path {folder} has a comma"), "another --dir"));
    }
    let mut flags = vec![
        format!("--http-addr={}", machine.health_address()),
        format!("--private-dirs={}", private_dirs.join(",")),
    ];
    if !file.contains_key("owner") {
        flags.push(format!("--owner={}", own_principal()));
    }
    if machine.replica_id.is_some() && !file.contains_key("preset") {
        flags.push(format!("--preset={}", read_preset(home)?));
    }
    Ok(flags)
}

/// Returns the worker's setting `pass_env`.
pub(super) fn passed_variables(home: &Home) -> Result<Vec<String>> {
    Ok(list(&read(home, WORKER_SETTINGS)?, "pass_env"))
}

/// A list is an array, or a text with commas.
fn list(table: &Table, key: &str) -> Vec<String> {
    let items = match table.get(key) {
        Some(toml::Value::Array(items)) => items.as_slice(),
        other => other.map(std::slice::from_ref).unwrap_or_default(),
    };
    let texts = items.iter().filter_map(toml::Value::as_str);
    texts.flat_map(|text| text.split(',')).map(|item| item.trim().to_owned()).collect()
}

/// Writes the settings of a replica that founds a cluster, unless `set_membership` follows.
pub(super) fn write_replica(home: &Home, machine: &Machine, preset: &str) -> Result<()> {
    let id = machine.replica_id.expect("the machine is a replica");
    let path = |name: &str| text_of(&home.path(name));
    let certificates = |name: &str| text_of(&home.path(CERTIFICATES).join(name));
    let table = toml! {
        node_id = (id.cast_signed())
        cluster_name = (machine.cluster.as_str())
        preset = preset
        data_dir = (path(REPLICA_DATA))
        secrets_key_file = (path(SECRETS_KEY))
        advertise_address = (machine.host())
        client_addr = (machine.listen_address(machine.ports.client))
        raft_addr = (machine.listen_address(machine.ports.raft))
        http_addr = (machine.listen_address(machine.ports.http))
        client_tls = true
        bootstrap = true

        // The name of the cluster is new, so there are no earlier replicas to listen for.
        [raft]
        bootstrap_wait = "0s"

        [tls]
        ca = (certificates(CA))
        cert = (certificates(&certificate_file(id)))
        key = (certificates(&key_file(id)))
    };
    home.write(REPLICA_SETTINGS, &format!("{HEAD}{table}"))
}

/// From now on, the replica can't found a second cluster if its data are missing.
pub(super) fn set_membership(home: &Home, membership: Membership) -> Result<()> {
    let Membership { cluster_id, peers } = membership;
    change(home, REPLICA_SETTINGS, |table| {
        table.remove("bootstrap");
        if let Some(toml::Value::Table(raft)) = table.get_mut("raft") {
            raft.remove("bootstrap_wait");
        }
        table.extend(toml! {
            join = true
            cluster_id = cluster_id
            peers = peers
        });
    })
}

/// Changes the settings of format 1, with which the replica runs the worker. Does nothing twice.
pub(super) fn separate_worker(home: &Home) -> Result<()> {
    let text = home.read(REPLICA_SETTINGS)?;
    let kept =
        text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("worker_config"));
    home.write(REPLICA_SETTINGS, &String::from_iter(kept))
}

pub(super) fn set_worker_address(home: &Home, address: &str) -> Result<()> {
    change(home, WORKER_SETTINGS, |table| {
        table.insert("advertise_addr".to_owned(), address.into());
    })
}

fn change(home: &Home, name: &str, edit: impl FnOnce(&mut Table)) -> Result<()> {
    let mut table = read(home, name)?;
    edit(&mut table);
    home.write(name, &format!("{HEAD}{table}"))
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

pub(super) fn read_cluster_id(home: &Home) -> Result<Option<String>> {
    let table = read(home, REPLICA_SETTINGS)?;
    Ok(table.get("cluster_id").and_then(toml::Value::as_str).map(str::to_owned))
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
