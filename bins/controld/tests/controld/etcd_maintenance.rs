//! What operators do with `etcdctl`: snapshots, hashes and changes of members.

use std::process::Command;

use raftgrid_proto::etcd::*;
use raftgrid_rpc::methods::{
    ETCD_HASH, ETCD_HASH_KV, ETCD_LEASE_GRANT, ETCD_PUT, ETCD_RANGE, ETCD_TXN,
};

use crate::etcd::{put, retried};
use crate::harness::{Cluster, wait_for};

/// Returns what etcdctl prints, as an error if it fails.
fn etcdctl(cluster: &Cluster, at: usize, args: &[&str]) -> Result<String, String> {
    let mut command = Command::new("etcdctl");
    command
        .args([
            "--dial-timeout",
            "60s",
            "--command-timeout",
            "60s",
            "--endpoints",
            &cluster.replicas[at].client,
        ])
        .args(args);
    let output = command.output().expect("etcdctl is installed");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    match output.status.success() {
        true => Ok(text),
        false => Err(text),
    }
}

fn all_keys(cluster: &Cluster) -> Vec<(Vec<u8>, Vec<u8>)> {
    let all = RangeRequest { key: vec![0], range_end: vec![0], ..RangeRequest::default() };
    retried(&cluster.stubs(), &ETCD_RANGE, &all)
        .kvs
        .into_iter()
        .map(|kv| (kv.key, kv.value))
        .collect()
}

#[test]
#[ignore = "needs etcd, which `make test` installs"]
fn a_snapshot_brings_the_keys_into_another_cluster() {
    let old = Cluster::start_steady(3, &[]);
    let new = Cluster::start(1, &["--bootstrap"]);
    let clients = old.stubs();
    // More than a page. The last transaction is larger than a command.
    for (number, (puts, bytes)) in
        [[(128, 10); 9].as_slice(), &[(8, 50_000)]].concat().into_iter().enumerate()
    {
        let mut txn = TxnRequest::new();
        for at in 0..puts {
            let put = PutRequest {
                key: vec![255, number as u8, at],
                value: vec![at; bytes],
                ..PutRequest::default()
            };
            txn.success.push_default().set_request_put(put);
        }
        retried(&clients, &ETCD_TXN, &txn);
    }
    old.client().kv_put("large", &vec![7; 2 << 20], "").expect("a majority runs");
    let wanted = all_keys(&old);
    assert_eq!(wanted.len(), 9 * 128 + 8 + 1);
    let lease = retried(
        &clients,
        &ETCD_LEASE_GRANT,
        &LeaseGrantRequest { TTL: 3_600, ..Default::default() },
    )
    .ID;
    retried(&clients, &ETCD_PUT, &put("lock", "", lease));

    let [file, damaged] =
        ["keys", "damaged"].map(|name| old.dir.path().join(name).display().to_string());
    // A snapshot is a local read.
    old.wait_caught_up(0);
    etcdctl(&old, 0, &["snapshot", "save", &file]).expect("the replica runs");
    let mut bytes = std::fs::read(&file).expect("it was saved");
    bytes[1 << 20] ^= 1;
    std::fs::write(&damaged, bytes).expect("the directory is writable");
    assert_eq!((new.gridctl(&["kv", "import", &damaged]).0, all_keys(&new).len()), (1, 0));
    let (code, _, errors) = new.gridctl(&["kv", "import", &file]);
    assert_eq!(code, 0, "{errors}");
    assert!(all_keys(&new) == wanted);
}

#[test]
fn all_replicas_have_one_hash_for_a_revision() {
    let cluster = Cluster::start_steady(3, &[]);
    let clients = cluster.stubs();
    let hash = |at: usize, revision| {
        retried(
            &clients[at..=at],
            &ETCD_HASH_KV,
            &HashKVRequest { revision, ..HashKVRequest::default() },
        )
        .hash
    };
    let first = retried(&clients, &ETCD_PUT, &put("k", "1", 0)).get_header().revision;
    let wanted = hash(0, first);
    let second = retried(&clients, &ETCD_PUT, &put("k", "2", 0)).get_header().revision;
    for at in 0..3 {
        assert_ne!(hash(at, second), wanted);
        assert_eq!(hash(at, first), wanted);
        let newest = retried(&clients[at..=at], &ETCD_HASH, &HashRequest::new());
        assert_eq!(newest.hash, hash(at, newest.get_header().revision));
    }
}

#[test]
#[ignore = "needs etcd, which `make test` installs"]
fn etcdctl_adds_updates_and_removes_members() {
    let mut cluster = Cluster::start_steady(3, &[]);
    let joiner = cluster.add_joiner();
    let add = |url: &str| etcdctl(&cluster, 0, &["member", "add", "new", "--peer-urls", url]);
    let url = |at: usize| format!("http://{}", cluster.replicas[at].raft);
    assert!(add("unix://host:1").expect_err("it is not TCP").contains("URLs are invalid"));
    add("http://127.0.0.1:1").expect("a majority runs");
    assert!(add(&url(1)).expect_err("replica 2 has it").contains("already exists"));
    etcdctl(&cluster, 1, &["member", "update", "4", "--peer-urls", &url(joiner)])
        .expect("a majority runs");
    cluster.env.push(("RAFTGRID_ADVERTISE_ADDRESS".to_owned(), "127.0.0.1".to_owned()));
    cluster.start_replica(joiner);
    cluster.wait_for_voters(&[1, 2, 3, 4]);
    wait_for("its client address", || {
        etcdctl(&cluster, 0, &["member", "list"])
            .ok()
            .filter(|list| list.contains(&cluster.replicas[joiner].client))
    });
    let leader = cluster.leader();
    let node = cluster.replicas[leader].node;
    etcdctl(&cluster, (leader + 1) % 4, &["member", "remove", &node.to_string()])
        .expect("another replica takes over");
    cluster.kill(leader);
    cluster.wait_for_voters(&(1..=4).filter(|other| *other != node).collect::<Vec<_>>());
}
