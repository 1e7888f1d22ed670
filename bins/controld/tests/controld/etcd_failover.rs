//! `etcdctl` knows all replicas, and continues by itself when leaders are killed.

use std::path::PathBuf;
use std::process::Command;

use raftgrid_proto::etcd::{DeleteRangeRequest, KeyValue, LeaseGrantRequest, RangeRequest};
use raftgrid_rpc::methods::{ETCD_DELETE_RANGE, ETCD_LEASE_GRANT, ETCD_PUT, ETCD_RANGE};

use crate::etcd::{put, retried};
use crate::etcd_admin::move_leader;
use crate::harness::{Child, Cluster, spawn, wait_for};

/// A command that doesn't end by itself.
struct Etcdctl {
    process: Child,
    log: PathBuf,
}

impl Etcdctl {
    fn start(cluster: &Cluster, name: &str, args: &[&str]) -> Self {
        let log = cluster.dir.path().join(format!("etcdctl-{name}.log"));
        std::fs::write(&log, "").expect("the directory is writable");
        let mut command = Command::new("etcdctl");
        command
            .args(["--dial-timeout", "60s", "--endpoints", &cluster.endpoints().join(",")])
            .args(args);
        Self { process: spawn(&mut command, &log), log }
    }

    /// Returns the printed lines that begin with `prefix`.
    fn lines(&self, prefix: &str) -> Vec<String> {
        let text = std::fs::read_to_string(&self.log).expect("the log exists");
        text.lines().filter(|line| line.starts_with(prefix)).map(str::to_owned).collect()
    }

    fn has_ended(&mut self) -> bool {
        self.process.exit_status().is_some()
    }
}

/// Returns the keys below `name`, the oldest one first.
fn keys(cluster: &Cluster, name: &str) -> Vec<KeyValue> {
    let key = format!("{name}/").into_bytes();
    let range_end = format!("{name}0").into_bytes();
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    let mut found = retried(&cluster.stubs(), &ETCD_RANGE, &range).kvs.into_vec();
    found.sort_by_key(|kv| kv.create_revision);
    found
}

/// Counts the streams for watches and renewals on all replicas.
fn open_streams(cluster: &Cluster) -> f64 {
    let of_replica = |at| {
        let metrics = cluster.metrics(at);
        ["watch", "keep_alive"]
            .map(|kind| metrics.value(&format!("raftgrid_streams_open_count{{kind=\"{kind}\"}}")))
    };
    (0..3).flat_map(of_replica).sum()
}

/// A lock or an election with a winner and a waiter. Each prints its key when it wins.
struct Queue {
    name: String,
    members: Vec<Etcdctl>,
    keys: Vec<KeyValue>,
}

impl Queue {
    /// etcdctl doesn't repeat a write that a change of leader interrupts. Then this starts a new
    /// queue.
    fn start(cluster: &Cluster, verb: &str, argument: &str) -> Self {
        let others = open_streams(cluster);
        let mut attempt = 0;
        wait_for("a queue", || {
            attempt += 1;
            let name = format!("{verb}-{attempt}");
            let mut members = Vec::new();
            for place in 1..=2 {
                let mut member =
                    Etcdctl::start(cluster, &format!("{name}-{place}"), &[verb, &name, argument]);
                wait_for("a place in the queue", || {
                    // A waiter prints nothing. It has got the answer to its write when it watches.
                    // That is the third stream, after one for each lease.
                    let joined = if place == 1 {
                        !member.lines(&name).is_empty()
                    } else {
                        open_streams(cluster) >= others + 3.0 && keys(cluster, &name).len() == 2
                    };
                    (joined || member.has_ended()).then_some(())
                });
                if member.has_ended() {
                    return None;
                }
                members.push(member);
            }
            Some(Self { keys: keys(cluster, &name), name, members })
        })
    }

    fn check_and_pass_on(mut self, cluster: &Cluster) {
        assert_eq!(keys(cluster, &self.name), self.keys, "both keep their places");
        assert!(!self.members.iter_mut().any(Etcdctl::has_ended), "{}", self.name);
        assert!(self.members[1].lines(&self.name).is_empty(), "{} has two winners", self.name);
        let release =
            DeleteRangeRequest { key: self.keys[0].key.clone(), ..DeleteRangeRequest::default() };
        retried(&cluster.stubs(), &ETCD_DELETE_RANGE, &release);
        let next = String::from_utf8_lossy(&self.keys[1].key).into_owned();
        wait_for("the next winner", || self.members[1].lines(&next).pop());
    }
}

/// Kills each replica while it leads, so every stream breaks. Calls `while_down` after each kill.
fn kill_each_leader(cluster: &mut Cluster, mut while_down: impl FnMut(&Cluster, usize)) {
    for at in 0..3 {
        move_leader(cluster, at);
        cluster.kill(at);
        cluster.leader();
        while_down(cluster, at);
        cluster.start_replica(at);
        cluster.wait_caught_up(at);
    }
}

#[test]
#[ignore = "needs etcd, which `make test` installs"]
fn etcdctl_keeps_a_lease_a_lock_and_an_election_while_leaders_are_killed() {
    let mut cluster = Cluster::start(3, &[]);
    let queues =
        [Queue::start(&cluster, "lock", "--ttl=3600"), Queue::start(&cluster, "elect", "value")];
    // etcdctl renews a lease after a third of its time, and this test waits for that.
    let grant = LeaseGrantRequest { TTL: 60, ..LeaseGrantRequest::default() };
    let lease = retried(&cluster.stubs(), &ETCD_LEASE_GRANT, &grant).ID;
    retried(&cluster.stubs(), &ETCD_PUT, &put("leased/k", "x", lease));
    let keeper = Etcdctl::start(&cluster, "lease", &["lease", "keep-alive", &format!("{lease:x}")]);
    let renewals = || keeper.lines(&format!("lease {lease:016x} keepalived with TTL(60)")).len();
    wait_for("the first renewal", || (renewals() > 0).then_some(()));
    kill_each_leader(&mut cluster, |_, _| ());
    let before = renewals();
    wait_for("a renewal after the kills", || (renewals() > before).then_some(()));
    assert_eq!(keys(&cluster, "leased").len(), 1);
    for queue in queues {
        queue.check_and_pass_on(&cluster);
    }
}

#[test]
#[ignore = "needs etcd, which `make test` installs"]
fn etcdctl_watches_each_change_once_while_leaders_are_killed() {
    let mut cluster = Cluster::start(3, &[]);
    let start = |cluster: &Cluster| {
        Etcdctl::start(cluster, "watch", &["watch", "k", "--rev=1", "--write-out=fields"])
    };
    let mut watch = start(&cluster);
    let mut change = |cluster: &Cluster, value: usize| {
        let newest = retried(&cluster.stubs(), &ETCD_PUT, &put("k", &value.to_string(), 0))
            .get_header()
            .revision;
        // All revisions change this key.
        let wanted: Vec<String> =
            (2..=newest).map(|revision| format!("\"ModRevision\" : {revision}")).collect();
        let seen = wait_for("the change", || {
            if watch.has_ended() {
                // As with etcd, etcdctl gives up if its replica knows no leader for some seconds.
                assert!(watch.lines("").concat().contains("etcdserver: no leader"));
                watch = start(cluster);
            }
            Some(watch.lines("\"ModRevision\""))
                .filter(|seen| seen.contains(&wanted[wanted.len() - 1]))
        });
        assert!(seen.starts_with(&wanted), "{seen:?}");
    };
    change(&cluster, 0);
    kill_each_leader(&mut cluster, change);
}
