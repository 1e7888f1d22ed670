//! Watches under load: many events, reconnects, and a client that doesn't read.

use std::ops::Range;
use std::time::Duration;

use futures::executor::block_on;
use futures::future::join;
use futures::{SinkExt, TryStreamExt};
use raftgrid_controllers::limits::KV_SWEEP_DELAY_MS;
use raftgrid_proto::etcd::*;
use raftgrid_rpc::answer::ask;
use raftgrid_rpc::grpcio::{
    self, CallOption, Client as Stub, ClientDuplexReceiver, RpcStatusCode, WriteFlags,
};
use raftgrid_rpc::methods::{
    ETCD_COMPACT, ETCD_DELETE_RANGE, ETCD_PUT, ETCD_RANGE, ETCD_TXN, ETCD_WATCH,
};
use raftgrid_rpc::sink::{OpenStream, RequestSink};

use crate::etcd::{call, put, restart_leader, retried};
use crate::harness::{Cluster, WAIT_TIMEOUT, number_from_env, wait_for};

const PUTS_PER_TXN: usize = 128;
/// Each round has one compaction and one kill.
const TXNS_PER_ROUND: i64 = 70;
/// With this, a million events take more than 1,000 streams.
const TXNS_PER_STREAM: i64 = 7;
/// The revision of the first write to an empty store.
const FIRST: i64 = 2;

fn key(at: usize) -> String {
    format!("events/{at:03}")
}

/// Makes each of these revisions with one transaction. Its values are the revision, padded to
/// `width` bytes.
fn write(clients: &[Stub], revisions: Range<i64>, width: usize) {
    for revision in revisions {
        let mut txn = TxnRequest::new();
        // A retry must not write again.
        txn.compare.push(Compare {
            key: key(0).into_bytes(),
            target: Compare_CompareTarget::VERSION,
            target_union: Some(Compare_oneof_target_union::version(revision - FIRST)),
            ..Compare::default()
        });
        for at in 0..PUTS_PER_TXN {
            let mut operation = RequestOp::new();
            operation.set_request_put(put(&key(at), &format!("{revision:width$}"), 0));
            txn.success.push(operation);
        }
        assert_eq!(retried(clients, &ETCD_TXN, &txn).get_header().revision, revision);
    }
}

fn compact(clients: &[Stub], revision: i64) {
    let request = CompactionRequest { revision, ..CompactionRequest::default() };
    // A retry is refused if the first attempt took effect. So a watch checks the outcome.
    wait_for("the compaction", || {
        call(&clients[0], &ETCD_COMPACT, &request);
        let response = Watch::open(&clients[0], revision - 1).ok()?.receive().ok()?;
        (response.canceled && response.compact_revision == revision).then_some(())
    });
}

struct Watch {
    /// Dropping it cancels the call.
    requests: RequestSink<WatchRequest>,
    responses: ClientDuplexReceiver<WatchResponse>,
}

impl Watch {
    fn open(client: &Stub, start_revision: i64) -> grpcio::Result<Self> {
        let option = CallOption::default().timeout(WAIT_TIMEOUT * 5);
        let (mut requests, responses) = client.open_duplex(&ETCD_WATCH.method, option)?;
        let key = b"events/".to_vec();
        let range_end = b"events0".to_vec();
        let mut request = WatchRequest::new();
        request.set_create_request(WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..Default::default()
        });
        block_on(requests.send((request, WriteFlags::default())))?;
        let mut watch = Self { requests, responses };
        assert!(watch.receive()?.created);
        Ok(watch)
    }

    fn receive(&mut self) -> grpcio::Result<WatchResponse> {
        block_on(self.responses.try_next())?.ok_or(grpcio::Error::RemoteStopped)
    }

    /// Checks that exactly the events of the `missing` revisions come next. Removes those that
    /// came.
    fn check(&mut self, missing: &mut Range<i64>) -> grpcio::Result<()> {
        while !missing.is_empty() {
            let response = self.receive()?;
            assert!(!response.canceled, "{response:?}");
            for (events, revision) in response.get_events().chunks(PUTS_PER_TXN).zip(&mut *missing)
            {
                assert_eq!(events.len(), PUTS_PER_TXN, "revision {revision} is not whole");
                for (at, kv) in events.iter().map(Event::get_kv).enumerate() {
                    assert_eq!((kv.mod_revision, kv.get_key()), (revision, key(at).as_bytes()));
                    assert_eq!(kv.get_value().trim_ascii(), revision.to_string().as_bytes());
                }
            }
        }
        Ok(())
    }
}

/// Checks the events of these revisions. Goes to the next replica after `per_stream` of them, and
/// when a stream breaks. Returns the number of streams.
fn follow(clients: &[Stub], revisions: Range<i64>, per_stream: i64) -> i64 {
    let mut replicas = clients.iter().cycle();
    let mut streams = 0;
    for first in revisions.clone().step_by(per_stream as usize) {
        let mut missing = first..revisions.end.min(first + per_stream);
        wait_for("the next events", || {
            let mut watch = Watch::open(replicas.next()?, missing.start).ok()?;
            streams += 1;
            watch.check(&mut missing).ok()
        });
    }
    streams
}

/// The campaign `scale` runs the long form.
#[test]
fn events_come_once_and_in_order_across_reconnects_kills_and_compactions() {
    let wanted = number_from_env("RAFTGRID_WATCH_EVENTS", 15_000) as i64;
    let mut cluster = Cluster::start(3, &[]);
    let clients = cluster.stubs();
    let read = RangeRequest { key: key(0).into_bytes(), ..RangeRequest::default() };
    let mut first = FIRST;
    let mut events = 0;
    let mut streams = 0;
    while events < wanted {
        let end = first + TXNS_PER_ROUND;
        streams += std::thread::scope(|scope| {
            scope.spawn(|| write(&clients, first..end, 0));
            // These stay at their replicas, so the kill breaks one of their streams.
            for at in 0..clients.len() {
                let mut clients = clients.clone();
                clients.rotate_left(at);
                scope.spawn(move || follow(&clients, first..end, TXNS_PER_ROUND));
            }
            let reconnecting = scope.spawn(|| follow(&clients, first..end, TXNS_PER_STREAM));
            wait_for("the first writes of the round", || {
                (retried(&clients, &ETCD_RANGE, &read).get_header().revision
                    > first + TXNS_PER_STREAM)
                    .then_some(())
            });
            compact(&clients, first);
            restart_leader(&mut cluster);
            reconnecting.join().expect("no panic")
        });
        (0..clients.len()).for_each(|at| cluster.wait_caught_up(at));
        // A leader deletes compacted history only after a delay. Let every eighth one live that
        // long.
        if (end - FIRST) / TXNS_PER_ROUND % 8 == 0 {
            std::thread::sleep(Duration::from_millis(KV_SWEEP_DELAY_MS));
        }
        first = end;
        events += TXNS_PER_ROUND * PUTS_PER_TXN as i64;
    }
    println!("{events} events on {streams} streams");
    assert!(streams > wanted / 1_000);
}

/// Calls that arrive together share a log entry. So some entries create the key and delete it
/// again.
#[test]
fn a_live_watch_gets_every_event_of_a_busy_key() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let clients = cluster.stubs();
    let mut watch = Watch::open(&clients[0], FIRST).expect("the replica runs");
    let delete = DeleteRangeRequest { key: key(0).into_bytes(), ..DeleteRangeRequest::default() };
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut next = FIRST;
            loop {
                for event in watch.receive().expect("the stream is open").get_events() {
                    assert_eq!(event.get_kv().mod_revision, next, "each revision changes the key");
                    next += 1;
                    if event.get_kv().value == b"last" {
                        return;
                    }
                }
            }
        });
        for _ in 0..200 {
            let option = || CallOption::default().timeout(WAIT_TIMEOUT);
            let put =
                ask(&clients[0], &ETCD_PUT.method, &put(&key(0), "", 0), option()).expect("a call");
            let deletion =
                ask(&clients[0], &ETCD_DELETE_RANGE.method, &delete, option()).expect("a call");
            let (put, deletion) = block_on(join(put, deletion));
            assert!(put.is_ok() && deletion.is_ok(), "{put:?} {deletion:?}");
        }
        retried(&clients, &ETCD_PUT, &put(&key(0), "last", 0));
        reader.join().expect("the watch got every event");
    });
}

#[test]
fn a_watcher_that_never_reads_is_dropped_and_holds_up_no_write() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let clients = cluster.stubs();
    let wait_for_watches = |count: f64| {
        wait_for("the number of open watches", || {
            (cluster.metrics(0).value("raftgrid_streams_open_count{kind=\"watch\"}") == count)
                .then_some(())
        });
    };
    let own_connection = cluster.stub(0);
    let mut stalled = Watch::open(&own_connection, FIRST).expect("the replica runs");
    wait_for_watches(1.0);
    // 32 MiB, which is four times the window of the stream.
    let mut missing = FIRST..FIRST + 256;
    write(&clients, missing.clone(), 1_024);
    follow(&clients, missing.clone(), 256);
    wait_for("the end of the watch", || {
        std::fs::read_to_string(cluster.log(0))
            .ok()?
            .contains("ended the watches of a client")
            .then_some(())
    });
    match stalled.check(&mut missing) {
        // Clients of etcd open their watches again after this status.
        Err(grpcio::Error::RpcFailure(status)) => {
            assert_eq!(status.code(), RpcStatusCode::UNAVAILABLE, "{status:?}")
        }
        other => panic!("the watch ended with {other:?}"),
    }
    follow(&clients, missing, 256);
    wait_for_watches(0.0);
}

#[test]
fn a_watch_goes_on_after_the_last_request_of_its_client() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let clients = cluster.stubs();
    let mut watch = Watch::open(&clients[0], FIRST).expect("the replica runs");
    block_on(watch.requests.close()).expect("the replica runs");
    write(&clients, FIRST..FIRST + 3, 0);
    watch.check(&mut (FIRST..FIRST + 3)).expect("the stream is open");
}
