use std::path::Path;

use raftgrid_store::BootMode;

use super::*;
use crate::members::member;

fn load(file: Option<&Path>, given: &[(&str, &str)]) -> Result<StartupConfig, String> {
    Settings::load(file, given)
        .and_then(|settings| StartupConfig::new(&settings))
        .map_err(|error| error.to_string())
}

fn configured(given: &[(&str, &str)]) -> Result<StartupConfig, String> {
    load(None, given)
}

const PEERS: &str = "1=127.0.0.1:1/127.0.0.1:2,2=127.0.0.1:3/127.0.0.1:4";

#[test]
fn the_cluster_id_depends_on_the_name_and_the_bootstrap_members() {
    let one = configured(&[("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS)]).unwrap();
    let two = configured(&[("node_id", "2"), ("data_dir", "/e"), ("peers", PEERS)]).unwrap();
    let other = configured(&[
        ("node_id", "1"),
        ("data_dir", "/d"),
        ("peers", PEERS),
        ("cluster_name", "x"),
    ])
    .unwrap();
    let alone = configured(&[("node_id", "1"), ("data_dir", "/d"), ("bootstrap", "true")]).unwrap();
    let id = |config: &StartupConfig| match &config.membership.boot {
        BootMode::Bootstrap { cluster_id, .. } | BootMode::Join { cluster_id, .. } => {
            cluster_id.clone()
        }
    };
    assert_eq!(id(&one), id(&two));
    assert_ne!(id(&one), id(&other));
    assert_ne!(id(&one), id(&alone));
    let joins = [("node_id", "9"), ("data_dir", "/d"), ("peers", PEERS), ("join", "true")];
    assert_eq!(id(&configured(&joins).unwrap()), id(&one));
    let named = configured(&[&joins[..], &[("cluster_id", "a+b")]].concat()).unwrap();
    assert_eq!(id(&named), "a+b", "a recovered cluster keeps its own id");
}

#[test]
fn gossip_replaces_the_addresses_in_peers_but_not_the_bootstrap_members() {
    let with = |flags: &[(&'static str, &str)]| {
        configured(
            &[&[("node_id", "1"), ("data_dir", "/d"), ("gossip_seeds", "127.0.0.1:3")], flags]
                .concat(),
        )
    };
    let listed = with(&[("peers", PEERS)]).unwrap();
    let counted = with(&[("bootstrap_expect", "2")]).unwrap();
    assert_eq!(listed.membership.own_addresses, member(1, "127.0.0.1:50051", "127.0.0.1:40051"));
    assert_eq!(
        (&counted.membership.boot, &counted.membership.own_addresses),
        (&listed.membership.boot, &listed.membership.own_addresses)
    );
    assert_eq!(counted.membership.peers_to_ask, [(2, String::new())]);
    assert!(with(&[]).unwrap_err().contains("--peers"));
    assert!(
        with(&[("join", "true")]).unwrap().membership.lacks_cluster_id
            && !counted.membership.lacks_cluster_id
    );
    let everywhere = [("join", "true"), ("insecure", "true"), ("raft_addr", "0.0.0.0:1")];
    assert!(with(&everywhere).unwrap_err().contains("advertise_address"));
}

#[test]
fn a_replica_reports_only_addresses_that_were_configured_for_others() {
    let own = |flags: &[(&'static str, &str)]| {
        let config = configured(
            &[&[("node_id", "1"), ("data_dir", "/d"), ("insecure", "true")], flags].concat(),
        )
        .unwrap();
        (
            config.membership.own_addresses.raft_address,
            config.membership.own_addresses.client_address,
        )
    };
    let pair = |raft: &str, client: &str| (raft.to_owned(), client.to_owned());
    assert_eq!(
        own(&[("peers", PEERS), ("raft_addr", "0.0.0.0:9")]),
        pair("127.0.0.1:1", "127.0.0.1:2")
    );
    let joins =
        [("peers", "2=10.0.0.2:3/10.0.0.2:4"), ("join", "true"), ("raft_addr", "10.0.0.1:9")];
    assert_eq!(own(&joins), pair("", ""), "it may be behind a proxy");
    let advertised = [&joins[..], &[("advertise_address", "10.0.0.7")]].concat();
    assert_eq!(own(&advertised), pair("10.0.0.7:9", "10.0.0.7:40051"));
    assert_eq!(
        own(&[("bootstrap", "true"), ("raft_addr", "0.0.0.0:9")]),
        pair("", "127.0.0.1:40051")
    );
}

#[test]
fn the_limits_of_retention_reach_the_controllers() {
    let flags = [
        ("node_id", "1"),
        ("data_dir", "/d"),
        ("peers", PEERS),
        ("retention.age", "2h"),
        ("retention.max", "7"),
    ];
    let control = configured(&flags).unwrap().control;
    assert_eq!((control.retention_ms, control.retention_max), (7_200_000, 7));
}

#[test]
fn each_wrong_setting_is_named_with_its_value() {
    let valid_with =
        |setting| vec![("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS), setting];
    for (flags, expected) in [
        (vec![("data_dir", "/d"), ("peers", PEERS)], "`node_id` is not set"),
        (
            vec![("node_id", "3"), ("data_dir", "/d"), ("peers", PEERS)],
            "replica 3 itself is not on the list",
        ),
        (vec![("node_id", "1"), ("peers", PEERS)], "`data_dir` is not set"),
        (vec![("node_id", "1"), ("data_dir", "/d")], "`peers` is not set"),
        (
            vec![("node_id", "1"), ("data_dir", "/d"), ("peers", "1=a")],
            "ID=RAFT_HOST:PORT/CLIENT_HOST:PORT",
        ),
        (valid_with(("preset", "fast")), "presets are"),
        (valid_with(("client_addr", "0.0.0.0:1")), "--insecure"),
        (valid_with(("raft_addr", "here")), "HOST:PORT"),
        (
            vec![("node_id", "1"), ("data_dir", "/d"), ("join", "true")],
            "peers must name the bootstrap members",
        ),
        (
            vec![("node_id", "1"), ("data_dir", "/d"), ("join", "true"), ("bootstrap", "true")],
            "not both",
        ),
        (vec![("node_id", "0"), ("data_dir", "/d"), ("peers", PEERS)], "1 or more"),
        (
            vec![("node_id", "1"), ("data_dir", "/d"), ("peers", "1=a:1/a:2,1=b:1/b:2")],
            "its own number",
        ),
        (valid_with(("mirror.bytes_per_second", "10B")), "the slowest rate is"),
        (valid_with(("raft.snapshot_bytes_per_second", "10B")), "the slowest rate is"),
    ] {
        let error = configured(&flags).unwrap_err();
        assert!(error.contains(expected), "{flags:?}: {error}");
    }
}

/// The configuration for a JSON node file as existing clusters have them.
fn from_file(text: &str) -> Result<StartupConfig, String> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.json");
    std::fs::write(&path, text).unwrap();
    load(Some(&path), &[("insecure", "true"), ("data_dir", "/d")])
}

const NODE: &str = r#""bind_address": "0.0.0.0", "bootstrap_expect": 3,
    "cloud_provider": "aws", "region": "eu-1",
    "peers": ["10.0.0.1:50051", "10.0.0.2:50051", "10.0.0.3"],
    "raft": {"heartbeat_timeout": "1s", "election_timeout": "2s", "commit_timeout": "50ms",
             "snapshot_interval": "2m", "snapshot_threshold": 100},
    "grpc": {"port": 40099, "max_concurrent_streams": 250}"#;

#[test]
fn a_node_file_of_an_existing_cluster_is_used_key_by_key() {
    let text =
        format!(r#"{{"node_id": "aws-node-b", "advertise_address": "10.0.0.2:50051", {NODE}}}"#);
    let config = from_file(&text).unwrap();
    assert_eq!(
        config.membership.node, 2,
        "a name without a number gets the position of its address"
    );
    assert_eq!(
        (config.raft_addr.as_str(), config.client_addr.as_str()),
        ("0.0.0.0:50051", "0.0.0.0:40099")
    );
    assert_eq!(config.membership.advertised_client, "10.0.0.2:40099");
    assert_eq!(config.streams_max, 250);
    assert_eq!(config.driver.election_timeout_ms, 2_000);
    assert_eq!(config.driver.commit_timeout_ms, 50);
    let third = &config.membership.members[2];
    assert_eq!(
        (third.raft_address.as_str(), third.client_address.as_str()),
        ("10.0.0.3:50051", "10.0.0.3:40099")
    );
    // The advertised address needs no port, and a name may end with the number.
    let config =
        from_file(&format!(r#"{{"node_id": "node-3", "advertise_address": "10.0.0.3", {NODE}}}"#))
            .unwrap();
    assert_eq!(
        (config.membership.node, config.membership.advertised_client.as_str()),
        (3, "10.0.0.3:40099")
    );
    let config = from_file(&format!(r#"{{"node_id": "eu-1-node-3", {NODE}}}"#)).unwrap();
    assert_eq!(
        (config.membership.node, config.membership.advertised_client.as_str()),
        (3, "10.0.0.3:40099"),
        "the address is taken from the list"
    );
}

#[test]
fn an_error_in_a_node_file_names_the_key() {
    for (keys, expected) in [
        (r#""node_id": "aws-node-b""#, "`node_id` = `aws-node-b`"),
        (
            r#""node_id": "node-1", "advertise_address": "10.0.0.2:50051""#,
            "its address is number 2 in peers",
        ),
        (r#""node_id": "node-0""#, "1 or more"),
        (
            r#""node_id": "node-1", "advertise_address": "10.0.0.1:x""#,
            "`advertise_address` = `10.0.0.1:x`",
        ),
    ] {
        let error = from_file(&format!("{{{keys}, {NODE}}}")).unwrap_err();
        assert!(error.contains(expected), "{keys}: {error}");
    }
    let bad = |from: &str, to: &str| {
        from_file(&format!("{{\"node_id\": 1, {}}}", NODE.replace(from, to))).unwrap_err()
    };
    assert!(bad("50ms", "soon").contains("`raft.commit_timeout` = `soon`"));
    assert!(bad("250", "0").contains("`grpc.max_concurrent_streams` = `0`"));
    assert!(bad("\"0.0.0.0\"", "\"here\"").contains("`bind_address` = `here`"));
}

#[test]
fn only_a_joining_replica_accepts_a_cluster_id() {
    let joiner = [
        ("node_id", "4"),
        ("data_dir", "/d"),
        ("peers", PEERS),
        ("cluster_id", "prod-0011223344556677"),
    ];
    let config = configured(&[&joiner[..], &[("join", "true")]].concat()).unwrap();
    assert!(matches!(
        config.membership.boot,
        BootMode::Join { cluster_id, node_id: 4 } if cluster_id == "prod-0011223344556677"
    ));
    assert!(configured(&joiner).unwrap_err().contains("replica 4 itself is not on the list"));
    let bootstrap_member =
        [("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS), ("cluster_id", "x")];
    assert!(configured(&bootstrap_member).unwrap_err().contains("only valid with --join"));
}

#[test]
fn certificates_allow_other_addresses_and_must_be_complete() {
    let tls = [("tls.cert", "/c"), ("tls.key", "/k"), ("tls.ca", "/a")];
    let peers = [("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS)];
    let with = |more: &[(&'static str, &'static str)]| configured(&[&peers[..], more].concat());
    assert!(with(&[]).unwrap().tls.is_none());
    let open = ("raft_addr", "0.0.0.0:1");
    assert!(with(&[open]).unwrap_err().contains("tls.cert, tls.key and tls.ca"));
    assert!(with(&[&tls[..], &[open]].concat()).unwrap().tls.is_some());
    let client_tls =
        |more: &[_]| with(&[&tls[..], more].concat()).map(|config| config.access.client_tls);
    let everywhere = ("client_addr", "0.0.0.0:1");
    let insecure = ("insecure", "true");
    let forced = ("client_tls", "true");
    assert_eq!([client_tls(&[]), client_tls(&[everywhere, insecure])], [Ok(false), Ok(false)]);
    assert_eq!(
        [client_tls(&[everywhere]), client_tls(&[everywhere, insecure, forced])],
        [Ok(true), Ok(true)]
    );
    assert!(
        client_tls(&[everywhere, ("plain_addr", "0.0.0.0:2")]).unwrap_err().contains("--insecure")
    );
    assert!(
        client_tls(&[everywhere, insecure, ("anonymous", "same-user")])
            .unwrap_err()
            .contains("loopback")
    );
    assert!(with(&[forced]).unwrap_err().contains("it needs tls.cert"));
    for missing in 0..3 {
        let some: Vec<_> =
            tls.iter().enumerate().filter(|(at, _)| *at != missing).map(|(_, it)| *it).collect();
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
        configured(&flags).unwrap().bootstrap_wait
    };
    assert_eq!(wait(&[("peers", PEERS)]), Duration::MAX);
    assert_eq!(wait(&[("peers", PEERS), ("bootstrap", "true")]), Duration::MAX);
    assert_eq!(wait(&[("peers", PEERS), ("preset", "local")]), Duration::from_secs(5));
    assert_eq!(wait(&[("peers", PEERS), ("raft.bootstrap_wait", "9s")]), Duration::from_secs(9));
    assert_eq!(wait(&[("bootstrap", "true"), ("preset", "wan")]), Duration::from_secs(12));
}

/// The simulator and programs that embed the crates get their defaults from the libraries.
#[test]
fn the_defaults_are_those_of_the_libraries() {
    let config = configured(&[("node_id", "1"), ("data_dir", "/d"), ("peers", PEERS)]).unwrap();
    let driver = |it: &raftgrid_raft_driver::Config| {
        [
            it.commit_timeout_ms,
            it.snapshot_interval_ms,
            it.snapshot_threshold_entries,
            it.log_tail_entries,
        ]
    };
    assert_eq!(driver(&config.driver), driver(&raftgrid_raft_driver::Config::new(1)));
    let control =
        |it: &raftgrid_controllers::Config| (it.retention_ms, it.retention_max, it.kv_history_ms);
    assert_eq!(control(&config.control), control(&raftgrid_controllers::Config::lan()));
    assert_eq!(config.low_water_bytes, raftgrid_store::limits::LOW_WATER_BYTES);
    assert_eq!(config.streams_max, raftgrid_rpc::serve::STREAMS_PER_CONNECTION_MAX);
}
