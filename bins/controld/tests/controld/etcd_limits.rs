//! Limits of the etcd API: large responses, bursts, large values and the age of the history.

use std::time::Duration;

use futures::executor::block_on;
use futures::future::join_all;
use futures::{SinkExt, TryStreamExt};
use raftgrid_proto::etcd::*;
use raftgrid_rpc::answer::{ask, ask_now};
use raftgrid_rpc::grpcio::{
    CallOption, ChannelBuilder, Client as Stub, Error, RpcStatusCode, WriteFlags,
};
use raftgrid_rpc::methods::{ETCD_DELETE_RANGE, ETCD_PUT, ETCD_RANGE, ETCD_TXN, ETCD_WATCH, Rpc};
use raftgrid_rpc::sink::OpenStream;

use crate::etcd::{call, put, retried};
use crate::harness::{Cluster, WAIT_TIMEOUT, wait_for};

fn option() -> CallOption {
    CallOption::default().timeout(WAIT_TIMEOUT)
}

/// The client accepts any size, like those of etcd. Its windows don't grow.
fn unlimited_client(cluster: &Cluster, at: usize) -> Stub {
    let channel =
        ChannelBuilder::new(raftgrid_rpc::environment("ranges")).max_receive_message_len(-1);
    Stub::new(
        channel
            .http2_bdp_probe(false)
            .enable_http_proxy(false)
            .connect(&cluster.replicas[at].client),
    )
}

fn prefix(name: &str) -> RangeRequest {
    RangeRequest {
        key: format!("{name}/").into(),
        range_end: format!("{name}0").into(),
        ..RangeRequest::default()
    }
}

/// Starts all calls at once. Each one must succeed.
fn burst<Req, Resp: Send + 'static>(
    client: &Stub,
    rpc: &Rpc<Req, Resp>,
    requests: impl Iterator<Item = Req>,
) -> Vec<Resp> {
    let calls = requests
        .map(|request| ask(client, &rpc.method, &request, option()).expect("the call starts"));
    block_on(join_all(calls))
        .into_iter()
        .map(|answer| answer.expect("the call waits for its turn"))
        .collect()
}

#[test]
fn unread_ranges_delay_only_others_of_their_size() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let clients = cluster.stubs();
    let value = "x".repeat(120_000);
    retried(&clients, &ETCD_PUT, &put("small", "x", 0));
    for at in 0..300 {
        retried(&clients, &ETCD_PUT, &put(&format!("large/{at}"), &value, 0));
    }
    let client = unlimited_client(&cluster, 0);
    let huge = prefix("large");
    let large = RangeRequest { limit: 256, ..prefix("large") };
    let served = |count: usize| {
        let series = "raftgrid_calls_total{method=\"/etcdserverpb.KV/Range\",code=\"OK\"}";
        let line = format!("{series} {count}\n");
        wait_for("the responses", || cluster.metrics(0).0.contains(&line).then_some(()));
    };
    let unread =
        |request| ask(&client, &ETCD_RANGE.method, request, option()).expect("the call starts");
    // However slow the machine is, a range that doesn't fit gets no response.
    let waits = |request| {
        let answer =
            ask_now(&client, &ETCD_RANGE.method, request, option().timeout(Duration::from_secs(1)));
        matches!(
            answer,
            Err(Error::RpcFailure(status)) if status.code() == RpcStatusCode::DEADLINE_EXCEEDED
        )
    };

    // One huge response fits, and eight large ones beside it.
    let mut held = vec![unread(&huge)];
    served(1);
    held.extend((0..8).map(|_| unread(&large)));
    served(9);
    assert!(waits(&huge) && waits(&large));
    let small = RangeRequest { key: b"small".to_vec(), ..RangeRequest::default() };
    assert_eq!(retried(&clients, &ETCD_RANGE, &small).count, 1);

    let waiting = [unread(&huge), unread(&large)];
    drop(held);
    assert_eq!(
        waiting.map(|answer| block_on(answer).expect("it has room now").kvs.len()),
        [300, 256]
    );
}

#[test]
fn bursts_wait_and_large_values_are_read_and_deleted_together() {
    let cluster = Cluster::start_steady(3, &[]);
    let client = unlimited_client(&cluster, (cluster.leader() + 1) % 3);
    let value = |at: usize| format!("{at:04}").repeat(50_000);
    burst(&client, &ETCD_PUT, (0..200).map(|at| put(&format!("large/{at:04}"), &value(at), 0)));

    let one = RangeRequest { key: b"large/0007".to_vec(), ..RangeRequest::default() };
    let gets = burst(&client, &ETCD_RANGE, std::iter::repeat_n(one, 500));
    assert!(gets.iter().all(|get| get.kvs[0].value == value(7).as_bytes()));

    let creations = (0..3_000).map(|at| {
        let key = format!("new/{at}");
        let mut request = TxnRequest::new();
        request.mut_compare().push_default().key = key.clone().into();
        request.mut_success().push_default().set_request_put(put(&key, "x", 0));
        request.mut_failure().push_default().mut_request_range().key = key.into();
        request
    });
    assert!(
        burst(&client, &ETCD_TXN, creations).iter().all(|txn| txn.succeeded),
        "each one runs once"
    );

    let all = call(&client, &ETCD_RANGE, &prefix("large")).expect("a range may have 40 MB");
    assert!(all.kvs.into_iter().map(|kv| kv.value).eq((0..200).map(|at| value(at).into_bytes())));
    let RangeRequest { key, range_end, .. } = prefix("large");
    let (mut requests, mut responses) =
        client.open_duplex(&ETCD_WATCH.method, option()).expect("it opens");
    let mut watch = WatchRequest::new();
    let mut next = || block_on(responses.try_next()).expect("open").expect("open");
    let create = watch.mut_create_request();
    create.key = key.clone();
    create.range_end = range_end.clone();
    create.prev_kv = true;
    block_on(requests.send((watch, WriteFlags::default()))).expect("it is sent");
    assert!(next().created);
    let deleted = call(
        &client,
        &ETCD_DELETE_RANGE,
        &DeleteRangeRequest { key, range_end, ..Default::default() },
    );
    assert_eq!(deleted.expect("a deletion reads no large value").deleted, 200);
    let parts = [next(), next()].map(|part| (part.fragment, part.events.len()));
    assert_eq!(parts, [(true, 168), (false, 32)], "a response is cut after 32 MiB");
}

#[test]
fn each_page_counts_the_keys_that_were_left_at_its_revision() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let clients = cluster.stubs();
    retried(&clients, &ETCD_PUT, &put("other", "x", 0));
    burst(&clients[0], &ETCD_PUT, (0..50).map(|at| put(&format!("k/{at:02}"), "x", 0)));
    // The second list must not use the counts of the first, during which five keys were added.
    for (total, added) in [(50, "a"), (55, "b")] {
        let mut request = RangeRequest { limit: 10, ..prefix("k") };
        for left in (1..=total).rev().step_by(10) {
            let page = retried(&clients, &ETCD_RANGE, &request);
            assert_eq!(
                (page.count, page.kvs.len() as i64, page.more),
                (left, left.min(10), left > 10)
            );
            if request.revision == 0 {
                request.revision = page.get_header().revision;
            }
            request.key = [page.kvs[page.kvs.len() - 1].get_key(), &[0]].concat();
            retried(&clients, &ETCD_PUT, &put(&format!("k/{added}{left}"), "x", 0));
        }
    }
}

#[test]
fn a_value_has_at_most_one_and_a_half_mib() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let clients = cluster.stubs();
    let value = "x".repeat(1_536 << 10);
    retried(&clients, &ETCD_PUT, &put("k", &value, 0));
    let refused =
        ask_now(&clients[0], &ETCD_PUT.method, &put("k", &format!("{value}x"), 0), option());
    let Err(Error::RpcFailure(status)) = refused else {
        panic!("the larger value was not refused")
    };
    assert_eq!(
        (status.code(), status.message()),
        (RpcStatusCode::INVALID_ARGUMENT, "etcdserver: request is too large")
    );
    let range = RangeRequest { key: b"k".to_vec(), ..RangeRequest::default() };
    assert!(retried(&clients, &ETCD_RANGE, &range).kvs[0].value == value.as_bytes());
}

#[test]
fn the_leader_compacts_the_history_after_the_configured_time() {
    let mut cluster = Cluster::prepare(1, &["--bootstrap"]);
    cluster.env.push(("RAFTGRID_KV_HISTORY".to_owned(), "1s".to_owned()));
    cluster.start_all();
    let clients = cluster.stubs();
    retried(&clients, &ETCD_PUT, &put("k", "x", 0));
    let first = RangeRequest { key: b"k".to_vec(), revision: 1, ..RangeRequest::default() };
    let message = wait_for("a compaction", || {
        match ask_now(&clients[0], &ETCD_RANGE.method, &first, option()) {
            Err(Error::RpcFailure(status)) if status.code() == RpcStatusCode::OUT_OF_RANGE => {
                Some(status.message().to_owned())
            }
            _ => None,
        }
    });
    assert_eq!(message, "etcdserver: mvcc: required revision has been compacted");
    assert_eq!(retried(&clients, &ETCD_RANGE, &RangeRequest { revision: 0, ..first }).count, 1);
}
