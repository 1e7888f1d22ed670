//! Limits of the etcd API: large responses, large values and the age of the history.

use raftgrid_proto::etcd::*;
use raftgrid_rpc::answer::{ask, ask_now};
use raftgrid_rpc::grpcio::{CallOption, ChannelBuilder, Client as Stub, Error, RpcStatusCode};
use raftgrid_rpc::methods::{ETCD_PUT, ETCD_RANGE};

use crate::etcd::{call, put, retried};
use crate::harness::{wait_for, Cluster, PATIENCE};

fn option() -> CallOption {
    CallOption::default().timeout(PATIENCE)
}

#[test]
fn unread_ranges_have_a_limit_that_spares_small_ones() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let (clients, value) = (cluster.stubs(), "x".repeat(120_000));
    retried(&clients, &ETCD_PUT, &put("small", "x", 0));
    for at in 0..256 {
        retried(&clients, &ETCD_PUT, &put(&format!("large/{at}"), &value, 0));
    }
    // It accepts any size, like clients of etcd. Its windows don't grow.
    let channel = ChannelBuilder::new(raftgrid_rpc::environment("ranges")).max_receive_message_len(-1);
    let client =
        Stub::new(channel.http2_bdp_probe(false).enable_http_proxy(false).connect(&cluster.replicas[0].client));
    let large = RangeRequest { key: b"large/".to_vec(), range_end: b"large0".to_vec(), ..RangeRequest::default() };

    // Eight responses fit.
    let mut unread = Vec::new();
    let refusal = loop {
        assert!(unread.len() < 20, "no range was refused");
        unread.push(ask(&client, &ETCD_RANGE.method, &large, option()).expect("the call starts"));
        if let Err(Error::RpcFailure(status)) = ask_now(&client, &ETCD_RANGE.method, &large, option()) {
            break status;
        }
    };
    assert_eq!(refusal.code(), RpcStatusCode::RESOURCE_EXHAUSTED, "{refusal:?}");
    assert!(refusal.message().contains("responses to ranges"), "{refusal:?}");
    let small = RangeRequest { key: b"small".to_vec(), ..RangeRequest::default() };
    assert_eq!(retried(&clients, &ETCD_RANGE, &small).count, 1);

    drop(unread);
    assert_eq!(wait_for("a large range", || call(&client, &ETCD_RANGE, &large)).kvs.len(), 256);
}

#[test]
fn a_value_has_at_most_one_and_a_half_mib() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let (clients, value) = (cluster.stubs(), "x".repeat(1_536 << 10));
    retried(&clients, &ETCD_PUT, &put("k", &value, 0));
    let refused = ask_now(&clients[0], &ETCD_PUT.method, &put("k", &format!("{value}x"), 0), option());
    let Err(Error::RpcFailure(status)) = refused else { panic!("the larger value was not refused") };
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
    let message = wait_for("a compaction", || match ask_now(&clients[0], &ETCD_RANGE.method, &first, option()) {
        Err(Error::RpcFailure(status)) if status.code() == RpcStatusCode::OUT_OF_RANGE => {
            Some(status.message().to_owned())
        }
        _ => None,
    });
    assert_eq!(message, "etcdserver: mvcc: required revision has been compacted");
    assert_eq!(retried(&clients, &ETCD_RANGE, &RangeRequest { revision: 0, ..first }).count, 1);
}
