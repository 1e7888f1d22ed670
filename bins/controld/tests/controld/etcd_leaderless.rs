//! Calls of the etcd API at a replica that has lost the others.

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use raftgrid_proto::etcd::*;
use raftgrid_rpc::answer::ask_now;
use raftgrid_rpc::grpcio::{
    self, CallOption, Client as Stub, ClientDuplexReceiver, Error, MetadataBuilder, RpcStatusCode,
    WriteFlags,
};
use raftgrid_rpc::methods::{ETCD_LEASE_KEEP_ALIVE, ETCD_PUT, ETCD_RANGE, ETCD_WATCH, Rpc};
use raftgrid_rpc::sink::{OpenStream, RequestSink};

use crate::etcd::{put, retried};
use crate::harness::{Cluster, WAIT_TIMEOUT};

const NO_LEADER: &str = "etcdserver: no leader";

fn option(requires_leader: bool) -> CallOption {
    let mut headers = MetadataBuilder::new();
    if requires_leader {
        headers.add_str("hasleader", "true").expect("it is ASCII");
    }
    CallOption::default().timeout(WAIT_TIMEOUT).headers(headers.build())
}

/// A stream with one request. Dropping `_requests` would cancel it.
struct Stream<Req, Resp> {
    _requests: RequestSink<Req>,
    responses: ClientDuplexReceiver<Resp>,
}

impl<Req, Resp> Stream<Req, Resp> {
    fn open(client: &Stub, rpc: &Rpc<Req, Resp>, request: Req, requires_leader: bool) -> Self {
        let (mut requests, responses) =
            client.open_duplex(&rpc.method, option(requires_leader)).expect("open");
        // If the call has ended, the responses say why.
        let _ = block_on(requests.send((request, WriteFlags::default())));
        Self { _requests: requests, responses }
    }

    fn next(&mut self) -> grpcio::Result<Option<Resp>> {
        block_on(self.responses.try_next())
    }
}

fn watch(client: &Stub, key: &str, requires_leader: bool) -> Stream<WatchRequest, WatchResponse> {
    let mut request = WatchRequest::new();
    let create = request.mut_create_request();
    create.key = key.into();
    create.start_revision = 1;
    Stream::open(client, &ETCD_WATCH, request, requires_leader)
}

#[track_caller]
fn unavailable<T>(answer: grpcio::Result<T>) -> String {
    match answer.map(drop) {
        Err(Error::RpcFailure(status)) if status.code() == RpcStatusCode::UNAVAILABLE => {
            status.message().to_owned()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_calls_that_require_a_leader_hear_that_there_is_none() {
    let cluster = Cluster::start(3, &[]);
    // The last replica has only a fragment of this value.
    retried(&[cluster.stub(0)], &ETCD_PUT, &put("large", &"x".repeat(1_500_000), 0));
    cluster.wait_applied(2);
    let client = cluster.stub(2);
    let mut strict = watch(&client, "k", true);
    let mut patient = watch(&client, "k", false);
    let mut renewals =
        Stream::open(&client, &ETCD_LEASE_KEEP_ALIVE, LeaseKeepAliveRequest::new(), true);
    assert!(strict.next().is_ok() && patient.next().is_ok() && renewals.next().is_ok());

    cluster.kill(0);
    cluster.kill(1);
    assert_eq!(unavailable(strict.next()), NO_LEADER);
    let mut large = watch(&client, "large", false);
    let failed = std::iter::repeat_with(|| large.next()).take(2).find(Result::is_err);
    assert_ne!(
        unavailable(failed.expect("the value can't be read")),
        NO_LEADER,
        "clients would not try again"
    );

    assert_eq!(unavailable(watch(&client, "k", true).next()), NO_LEADER);
    let local = RangeRequest { key: b"k".to_vec(), serializable: true, ..RangeRequest::default() };
    assert_eq!(unavailable(ask_now(&client, &ETCD_RANGE.method, &local, option(true))), NO_LEADER);
    assert!(ask_now(&client, &ETCD_RANGE.method, &local, option(false)).is_ok());
    assert_eq!(unavailable(renewals.next()), NO_LEADER);

    cluster.start_replica(0);
    retried(&cluster.stubs(), &ETCD_PUT, &put("k", "x", 0));
    assert!(!patient.next().expect("it has waited").expect("a response").events.is_empty());
}
