use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use grpcio::WriteFlags;
use raftgrid_proto::etcd::LeaseKeepAliveRequest;
use raftgrid_rpc::methods;
use raftgrid_rpc::sink::OpenStream;

use raftgrid_fake_replica::*;

#[test]
fn a_stream_that_renews_leases_needs_no_permit_of_a_watch() {
    let node = start(1, 1);
    let method = &methods::ETCD_LEASE_KEEP_ALIVE.method;
    let (mut sink, mut stream) = node.client.open_duplex(method, option()).expect("started");
    let request = LeaseKeepAliveRequest { ID: 7, ..LeaseKeepAliveRequest::default() };
    block_on(sink.send((request, WriteFlags::default()))).expect("sent");
    assert_eq!(block_on(stream.try_next()).expect("answered").map(|response| response.ID), Some(7));
    node.services.sample();
    let text = node.metrics.exposition();
    for expected in ["{kind=\"watch\"} 0", "{kind=\"keep_alive\"} 1"] {
        assert!(text.contains(expected), "{expected} is not in {text}");
    }
}
