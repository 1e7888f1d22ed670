//! `gridctl cluster certs`: makes a certificate authority for one cluster and a certificate for
//! each replica. Other replicas and clients verify it.
//!
//! Needs no cluster. No file is ever overwritten. If the directory has an authority already, that
//! one signs. To renew certificates, copy the two files of the authority into a new directory. Each
//! certificate is checked as controld checks it.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use raftgrid_rpc::tls::{can_be_certified, node_name};
use raftgrid_terminal::failure::{Failure, Result};
use serde_json::json;
use structopt::StructOpt;

use super::authority::{Authority, CA, CA_KEY, DAYS_MAX, certificate_file, key_file};
use crate::context::Context;

const NODES_MAX: usize = 1_000;

#[derive(Debug, StructOpt)]
pub struct Certs {
    /// Ids of the replicas, such as 1,2,3
    #[structopt(long, value_name = "LIST")]
    pub nodes: String,
    /// Name of the cluster, as controld has it
    #[structopt(long, default_value = "raftgrid", value_name = "NAME")]
    pub cluster_name: String,
    /// Days until the certificates expire
    #[structopt(long, default_value = "365", value_name = "N")]
    pub days: u32,
    /// DNS names and IP addresses for browsers and etcd clients, such as a,10.0.0.1
    #[structopt(long, value_name = "LIST")]
    pub hosts: Option<String>,
}

pub fn run(context: &Context, command: &Certs) -> Result<()> {
    check_name_and_days(command)?;
    let name = &command.cluster_name;
    let nodes = nodes(&command.nodes)?;
    let hosts =
        command.hosts.as_deref().map_or(Ok(Vec::new()), |list| hosts(list, name, "--hosts"))?;
    let dir = context.global.dir.clone();
    let dir = dir.ok_or_else(|| {
        Failure::usage("--dir is not given", "--dir DIR, the directory for the files")
    })?;
    let taken = nodes.iter().flat_map(|node| [certificate(&dir, *node), key(&dir, *node)]);
    if let Some(path) = taken.into_iter().find(|path| path.exists()) {
        let cause = format!("{} exists already, and keys are never overwritten", path.display());
        return Err(Failure::new(
            cause,
            format!("another --dir; copy {CA} and {CA_KEY} into it to keep the authority"),
        ));
    }
    fs::create_dir_all(&dir).map_err(|error| failed(&dir, error))?;
    let (authority, made) = authority(&dir, name)?;
    let signed = nodes.iter().map(|node| authority.sign(*node, &hosts, command.days));
    for (node, signed) in nodes.iter().zip(signed.collect::<Result<Vec<_>>>()?) {
        write(&key(&dir, *node), &signed.key, 0o600)?;
        write(&certificate(&dir, *node), &signed.certificate, 0o644)?;
    }
    if made {
        context.output.note(format!(
            "{} can sign certificates for any replica: keep it off the replicas, which only \
             need {CA}",
            dir.join(CA_KEY).display()
        ));
    }
    let first = nodes.iter().next().copied().unwrap_or_default();
    context.output.note(format!(
        "on replica {first}: controld … --cluster-name {name} --tls-cert {} --tls-key {} \
         --tls-ca {}",
        certificate(&dir, first).display(),
        key(&dir, first).display(),
        dir.join(CA).display()
    ));
    let what = if made { "an authority and certificates" } else { "certificates" };
    let list = nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let sentence = format!("{what} for replicas {list} of {name} are in {}", dir.display());
    let json = json!({
        "dir": dir,
        "cluster_name": name,
        "nodes": nodes,
        "authority_made": made,
        "days": command.days,
        "hosts": hosts,
    });
    context.output.done(sentence, &json);
    Ok(())
}

fn check_name_and_days(command: &Certs) -> Result<()> {
    let name = &command.cluster_name;
    if !can_be_certified(name) {
        let cause = format!("a certificate can't contain the cluster name {name:?}");
        return Err(Failure::usage(
            cause,
            "at most 63 letters, digits, `-` and `_`, with a letter or digit at both ends",
        ));
    }
    if command.days == 0 || command.days > DAYS_MAX {
        let cause = format!("a certificate can't be valid for {} days", command.days);
        return Err(Failure::usage(cause, format!("--days 1 to {DAYS_MAX}")));
    }
    Ok(())
}

fn certificate(dir: &Path, node: u64) -> PathBuf {
    dir.join(certificate_file(node))
}

fn key(dir: &Path, node: u64) -> PathBuf {
    dir.join(key_file(node))
}

fn nodes(list: &str) -> Result<BTreeSet<u64>> {
    let bad = |what: &str| Failure::usage(format!("--nodes {list}: {what}"), "--nodes 1,2,3");
    let mut nodes = BTreeSet::new();
    for item in list.split(',').map(str::trim) {
        let node = item.parse().ok().filter(|node| *node > 0);
        let node = node.ok_or_else(|| {
            bad(&format!("`{item}` is not a replica id, which is a number from 1 on"))
        })?;
        if !nodes.insert(node) {
            return Err(bad(&format!("{node} is listed twice")));
        }
    }
    if nodes.len() > NODES_MAX {
        return Err(bad(&format!("there are more than {NODES_MAX} ids")));
    }
    Ok(nodes)
}

/// Every certificate gets these names. So none may match the name of a replica, or each replica
/// could act as that one.
pub(crate) fn hosts(list: &str, cluster_name: &str, flag: &str) -> Result<Vec<String>> {
    let check = |host: &str| {
        let host = host.trim().to_ascii_lowercase();
        let id =
            host.strip_prefix("node-").and_then(|rest| rest.split('.').next()?.parse::<u64>().ok());
        let why = if id.is_some_and(|id| host.eq_ignore_ascii_case(&node_name(cluster_name, id))) {
            "is the name by which a replica proves its identity"
        } else if host.parse::<IpAddr>().is_err() && !host.split('.').all(can_be_certified) {
            "is not a DNS name or an IP address"
        } else {
            return Ok(host);
        };
        Err(Failure::usage(
            format!("{flag}: `{host}` {why}"),
            "a name such as grid.example.org or 10.0.0.1, without a port",
        ))
    };
    list.split(',').map(check).collect()
}

/// Reads the authority of the directory, or makes one. Returns true if it is new.
fn authority(dir: &Path, cluster_name: &str) -> Result<(Authority, bool)> {
    let certificate_path = dir.join(CA);
    let key_path = dir.join(CA_KEY);
    match (certificate_path.exists(), key_path.exists()) {
        (true, true) => {
            let read = |path: &Path| fs::read_to_string(path).map_err(|error| failed(path, error));
            Ok((Authority::new(cluster_name, &read(&certificate_path)?, &read(&key_path)?), false))
        }
        (false, false) => {
            let authority = Authority::generate(cluster_name)?;
            write(&key_path, &authority.key, 0o600)?;
            write(&certificate_path, &authority.certificate, 0o644)?;
            Ok((authority, true))
        }
        (there, _) => {
            let missing = if there { &key_path } else { &certificate_path };
            let cause = format!(
                "the authority in {} is incomplete: {} is missing",
                dir.display(),
                missing.display()
            );
            Err(Failure::new(cause, "put the missing file there, or another --dir"))
        }
    }
}

/// Creates a file. Fails if it exists.
fn write(path: &Path, text: &str, mode: u32) -> Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let written =
        file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.map_err(|error| failed(path, error))
}

fn failed(path: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::new(
        format!("failed to use {}: {error}", path.display()),
        "another --dir, or other permissions",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_numbers_from_one_each_once() {
        assert_eq!(
            nodes("3, 1,2").expect("they are numbers").into_iter().collect::<Vec<_>>(),
            [1, 2, 3]
        );
        for bad in ["", "0", "1,1", "1,,2", "a", "-1"] {
            assert!(nodes(bad).is_err(), "{bad}");
        }
    }
}
