use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use grpcio::{RpcStatusCode, WriteFlags};
use raftgrid_client::{CallStreams, ClientConfig, ClientError};
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{QUORUM_POLL, QUORUM_POLL_STREAM};
use raftgrid_rpc::sink::OpenStream;

use raftgrid_fake_replica::*;
use raftgrid_state_machine::KvWrite;

fn empty_poll() -> PollQuorumRequest {
    let settings = QuorumSettings {
        min_members: 1,
        heartbeat_timeout_ms: 3_600_000,
        ..QuorumSettings::default()
    };
    PollQuorumRequest {
        lighthouse: "job".to_owned(),
        settings: Some(settings).into(),
        ..PollQuorumRequest::default()
    }
}

/// Returns a call of the only member.
fn request(sequence: u64) -> PollQuorumRequest {
    let mut poll = empty_poll();
    poll.mut_request().set_sequence(sequence);
    poll.mut_request().mut_member().set_replica_id("a".to_owned());
    poll
}

/// Returns the number of the quorum, and how often the replica asked a majority for it.
fn form(node: &TestServer, poll: &PollQuorumRequest) -> (u64, usize) {
    let response = node.call(&QUORUM_POLL, poll).expect("it leads");
    (response.get_quorum().number, std::mem::take(&mut node.replica.state().verifications))
}

#[test]
fn only_an_unchanged_quorum_relies_on_the_read_lease() {
    let node = start(1, 1);
    node.replica.state().has_read_lease = true;
    let (first, verifications) = form(&node, &request(1));
    assert!(first > 0 && verifications == 1, "a new membership: {first}, {verifications}");
    assert_eq!(form(&node, &request(2)), (first, 0));
    assert_eq!(
        form(&node, &PollQuorumRequest { term: 7, ..request(3) }),
        (0, 1),
        "it only returns its term"
    );

    let mut put = Command::new();
    put.kind = Some(KvWrite::put("lighthouses/job", "b").into_kind());
    node.replica.apply(put);
    let (second, verifications) = form(&node, &request(3));
    assert!(second > first && verifications == 1, "a changed key: {second}, {verifications}");

    node.replica.state().has_read_lease = false;
    assert_eq!(form(&node, &request(4)), (second, 1));
    node.replica.state().is_deposed = true;
    let refused =
        node.call(&QUORUM_POLL, &request(5)).expect_err("a deposed leader must not answer");
    assert_eq!(refused.code(), RpcStatusCode::UNAVAILABLE);
    assert_eq!(std::mem::take(&mut node.replica.state().verifications), 1);
    node.replica.state().is_deposed = false;
    assert_eq!(
        form(&node, &request(5)),
        (second, 1),
        "the failed draft doesn't block the next one"
    );
}

#[test]
fn heartbeats_keep_the_read_lease() {
    let node = start(1, 1);
    assert_eq!(form(&node, &empty_poll()), (0, 0));
    assert_eq!(node.replica.state().lease_checks, 1);
}

#[test]
fn each_poll_of_a_stream_gets_one_response_even_without_a_quorum() {
    let node = start(1, 1);
    let (mut sink, mut stream) =
        node.client.open_duplex(&QUORUM_POLL_STREAM.method, option()).expect("started");
    let mut ask = |sequence, min_members| {
        let mut poll = request(sequence);
        poll.mut_settings().set_min_members(min_members);
        block_on(sink.send((poll, WriteFlags::default()))).expect("sent");
        let response =
            block_on(stream.try_next()).expect("it leads").expect("the stream stays open");
        response.get_quorum().requests.first().map(|request| request.sequence)
    };
    assert_eq!([ask(1, 2), ask(1, 2), ask(1, 1), ask(2, 1)], [None, None, Some(1), Some(2)]);
}

#[test]
fn calls_on_streams_follow_the_leader() {
    let old = start(1, 1);
    let new = start(2, 2);
    let address = |node: &TestServer| format!("127.0.0.1:{}", node.port);
    let client = raftgrid_client::Client::new(ClientConfig::new([address(&old)]))
        .expect("the endpoint is valid");
    let streams = CallStreams::new(client, &QUORUM_POLL_STREAM);
    let ask = |sequence| {
        block_on(streams.call_once(request(sequence))).map(|response| response.has_quorum())
    };
    assert!(ask(1).expect("it leads") && ask(2).expect("it leads"));
    old.replica.state().leader = 2;
    old.replica.state().leader_address = Some(address(&new));
    assert!(matches!(ask(3), Err(ClientError::Unavailable { .. })));
    assert!(ask(3).expect("the status has named the leader"));
}
