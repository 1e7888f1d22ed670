//! Responses to ranges that their clients don't read.

use std::time::{Duration, Instant};

use futures::executor::block_on;
use grpcio::{ChannelBuilder, Client};
use raftgrid_proto::etcd::RangeRequest;
use raftgrid_rpc::answer::ask;
use raftgrid_rpc::methods::ETCD_RANGE;

use crate::users::apply;
use raftgrid_fake_replica::{option, start_with};
use raftgrid_state_machine::KvWrite;

#[test]
fn a_client_that_does_not_read_loses_its_permit() {
    let node = start_with(1, 1, Duration::from_millis(200));
    for at in 0..300 {
        let put = KvWrite::put(format!("k{at}"), vec![0; 120_000]);
        apply(&node, "", put.into_kind());
    }
    let channel =
        ChannelBuilder::new(node.env.clone()).max_receive_message_len(-1).http2_bdp_probe(false);
    let client =
        Client::new(channel.enable_http_proxy(false).connect(&format!("127.0.0.1:{}", node.port)));
    let all =
        RangeRequest { key: b"k".to_vec(), range_end: b"l".to_vec(), ..RangeRequest::default() };

    // There is room for one response of this size.
    let unread = [(); 2]
        .map(|()| ask(&client, &ETCD_RANGE.method, &all, option()).expect("the call starts"));
    let started = Instant::now();
    while !node.metrics.exposition().contains("Range\",code=\"OK\"} 2\n") {
        assert!(started.elapsed() < Duration::from_secs(60), "the second call was never served");
        std::thread::park_timeout(Duration::from_millis(20));
    }
    assert!(
        unread.map(block_on).iter().any(Result::is_err),
        "the first call still has its response"
    );
}
