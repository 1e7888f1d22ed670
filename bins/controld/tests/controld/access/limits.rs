//! One caller floods a replica, and others are still served.

use std::io::{Cursor, Write};
use std::net::TcpStream;

use raftgrid_client::Upload;
use raftgrid_proto::etcd;
use raftgrid_proto::v1::*;
use raftgrid_rpc::grpcio::RpcStatusCode;
use raftgrid_rpc::methods::{
    ETCD_PUT, ETCD_TXN, ETCD_WATCH, HEARTBEAT, PUT_ARTIFACT, SESSION, WHOAMI,
};
use raftgrid_rpc::status::{reason, retry_after_ms};

use super::caller::{Caller, OK};
use super::secured::{Secured, batch, put};
use crate::harness::trainer::{NodeProcess, heartbeat_request};
use crate::harness::{Cluster, wait_for};

/// All uploads that a replica serves at once.
const UPLOADS: usize = 64;

fn heartbeat() -> HeartbeatRequest {
    heartbeat_request("a", &NodeProcess { nonce: 1, ..NodeProcess::default() })
}

#[test]
fn a_user_above_the_rate_learns_when_to_retry_and_others_are_served() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.env.push(("RAFTGRID_ACCESS_CALLS_PER_SECOND".to_owned(), "1".to_owned()));
    let secured = Secured::start(cluster);
    let other = secured.submitter("a/bob");
    let worker = secured.worker("a");
    let greedy = secured.caller(&secured.submitter("a/anna"));

    let refused = wait_for("the limit", || greedy.call(&WHOAMI.method, WhoamiRequest::new()).err());
    assert_eq!(refused.code(), RpcStatusCode::RESOURCE_EXHAUSTED);
    assert_eq!(reason(&refused), FailureReason::REASON_RATE_LIMITED);
    assert!(retry_after_ms(&refused).is_some_and(|wait| (1..=1_001).contains(&wait)), "{refused}");
    let in_session = wait_for("the limit in a session", || {
        let calls = batch((0..10).map(|_| SessionCall_oneof_call::put(put("groups/a/k"))));
        let answers = greedy.call(&SESSION.method, calls).ok()??.answers.into_vec();
        answers.into_iter().find(|answer| answer.reason == FailureReason::REASON_RATE_LIMITED)
    });
    assert!((1..=1_001).contains(&in_session.retry_after_ms), "{in_session:?}");
    assert_eq!(greedy.with(&other).whoami(), OK);
    for _ in 0..10 {
        assert_ne!(
            greedy.with(&worker).code(&HEARTBEAT, heartbeat()),
            RpcStatusCode::RESOURCE_EXHAUSTED
        );
    }
    wait_for("the end of the limit", || (greedy.whoami() == OK).then_some(()));
}

#[test]
fn clients_of_etcd_wait_for_their_rate() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.env.push(("RAFTGRID_ACCESS_CALLS_PER_SECOND".to_owned(), "20".to_owned()));
    let secured = Secured::start(cluster);
    let anna = secured.caller(&secured.submitter("shared/anna"));
    let mut watches = anna.open(&ETCD_WATCH.method);
    for _ in 0..40 {
        assert_eq!(anna.code(&ETCD_PUT, message!(etcd::PutRequest { key: "k" })), OK);
        let mut request = etcd::WatchRequest::new();
        request.mut_create_request().key = b"other".to_vec();
        watches.send(request);
        assert!(
            watches
                .receive()
                .expect("the stream is open")
                .is_some_and(|response| !response.canceled)
        );
    }
}

#[test]
fn stalled_uploads_and_a_port_scanner_leave_room_for_others() {
    let secured = Secured::single();
    let other = secured.submitter("b/bob");
    let worker = secured.worker("a");
    let greedy = ["a/anna", "a/alex"].map(|user| secured.caller(&secured.submitter(user)));
    let stall = |at: usize| {
        let mut call = greedy[at % 2].open(&PUT_ARTIFACT.method);
        let mut chunk = message!(PutArtifactChunk {
            total_bytes: 1_000_u64,
            digest: vec![1_u8; 32],
            data: "a"
        });
        chunk.set_crc32c(crc32c::crc32c(b"a"));
        call.send(chunk);
        call
    };
    let _uploads: Vec<_> = (0..UPLOADS).map(stall).collect();
    wait_for("the refusal of half of the uploads", || {
        let refusals = secured.audit("refusals.jsonl");
        (refusals.iter().filter(|record| record["reason"] == "rate").count() >= UPLOADS / 2)
            .then_some(())
    });

    let probes: [&[u8]; 4] =
        [b"", b"GET / HTTP/1.0\r\n\r\n", b"\x16\x03\x01\x3f\xff\x01", &[0xff; 999]];
    let scan = |probe: &&[u8]| {
        let mut stream =
            TcpStream::connect(&secured.cluster.replicas[0].client).expect("the replica listens");
        let _ = stream.write_all(probe);
        stream
    };
    let _connections: Vec<_> = probes.iter().cycle().take(200).map(scan).collect();

    let worker = secured.caller(&worker);
    wait_for("a heartbeat", || (worker.code(&HEARTBEAT, heartbeat()) == OK).then_some(()));
    let stored = secured.client(&other).put_artifact(
        &Upload::default(),
        &mut Cursor::new(b"bytes"),
        &mut |_, _| (),
    );
    stored.expect("half of the permits are free");
}

#[test]
fn the_requests_of_a_watch_leave_nothing_behind() {
    let cluster = Cluster::start(1, &[]);
    let caller = Caller::connect(&cluster.replicas[0].client, None);
    let mut watches = caller.open(&ETCD_WATCH.method);
    let mut is_refused = |key: Vec<u8>, empty_requests: usize| {
        assert!((0..empty_requests).all(|_| watches.send(etcd::WatchRequest::new())));
        let mut request = etcd::WatchRequest::new();
        request.mut_create_request().key = key;
        watches.send(request);
        watches.receive().expect("the stream is open").expect("it answers").canceled
    };
    assert!(!is_refused(vec![b'k'; 4 << 10], 0));
    assert!(is_refused(vec![b'k'; 5 << 10], 1_000), "no key is that long");
    let waiters = cluster.metrics(0).value(r#"raftgrid_queue_depth_count{queue="waiters"}"#);
    assert!(waiters < 20.0, "{waiters}");
}

#[test]
fn a_request_with_huge_lists_is_refused_before_it_is_parsed() {
    let secured = Secured::single();
    let anna = secured.caller(&secured.submitter("shared/anna"));
    let mut inner = etcd::RequestOp::new();
    inner.mut_request_txn().compare = vec![etcd::Compare::new(); 1_000].into();
    let request = message!(etcd::TxnRequest { success: vec![inner; 100] });
    let refusal = anna.call(&ETCD_TXN.method, request).expect_err("it has 100,000 entries");
    assert!(refusal.message().contains("more than 65536 entries"), "{refusal}");
}
