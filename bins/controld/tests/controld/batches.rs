//! Threads that share a client. Their calls go in batches, and mean the same as single calls.

use std::sync::Barrier;
use std::thread;

use raftgrid_client::ClientError;
use raftgrid_proto::limits::SESSION_VALUE_BYTES_MAX;

use crate::harness::Cluster;

const THREADS: usize = 64;
const PUTS: usize = 40;

#[test]
fn concurrent_calls_get_their_own_answers_and_count_once_while_the_leader_is_killed() {
    let cluster = Cluster::start(3, &[]);
    let client = cluster.client();
    let leader = cluster.leader();
    let start = Barrier::new(THREADS);
    let large = vec![7; SESSION_VALUE_BYTES_MAX + 1];
    let first = client.kv_put("large", &large, "").expect("a majority runs");
    let caller = |number: usize| {
        let key = format!("key-{number}");
        let mut revisions = Vec::new();
        start.wait();
        for put in 0..PUTS {
            if (number, put) == (0, PUTS / 2) {
                cluster.kill(leader);
            }
            let value = format!("{number} {put}").into_bytes();
            let revision = client.kv_put(&key, &value, "").expect("a majority runs");
            assert_eq!(client.kv_get(&key).expect("a majority runs"), Some((value, revision)));
            revisions.push(revision);
        }
        assert_eq!(client.kv_get("large").expect("a majority runs"), Some((large.clone(), first)));
        assert!(matches!(client.kv_put("", b"", ""), Err(ClientError::Invalid(_))));
        revisions
    };
    let mut revisions: Vec<u64> = thread::scope(|scope| {
        let callers: Vec<_> =
            (0..THREADS).map(|number| scope.spawn(move || caller(number))).collect();
        callers.into_iter().flat_map(|caller| caller.join().expect("no panic")).collect()
    });
    revisions.sort_unstable();
    assert_eq!(revisions, Vec::from_iter(first + 1..=first + (THREADS * PUTS) as u64));
}

#[test]
fn concurrent_puts_share_messages() {
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                (0..PUTS).for_each(|_| assert!(client.kv_put("key", b"value", "").is_ok()))
            });
        }
    });
    let single =
        cluster.metrics(0).value("raftgrid_calls_total{method=\"KvService/Add\",code=\"OK\"}");
    assert!(
        0.0 < single && single < (THREADS * PUTS) as f64,
        "{single} puts had a message of their own"
    );
}
