use grpcio::RpcStatusCode;
use raftgrid_api::limits::{
    FORWARD_THREADS, FORWARDED_POLLS_PER_WORKER_MAX, HEARTBEATS_PER_WORKER_MAX,
};
use raftgrid_proto::etcd::MemberPromoteRequest;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods;

use crate::users::User;
use raftgrid_fake_replica::*;

#[test]
fn a_follower_forwards_a_call_once() {
    let leader = start(1, 1);
    let follower = start(2, 1);
    follower.replica.state().others.insert(1, leader.services.forwarded());
    let submitted = follower
        .call(&methods::SUBMIT_TASK, &submission(b"{\"n\":1}"))
        .expect("through the leader");
    let get = GetTaskRequest { task_id: submitted.get_task_id().to_owned(), ..Default::default() };
    let found = leader.call(&methods::GET_TASK, &get).expect("found");
    assert_eq!(found.get_task().get_task_data(), b"{\"n\":1}");
    let forwarded = follower.replica.state().forwarded.clone();
    assert_eq!(forwarded, [(1, "/raftgrid.v1.TaskService/SubmitTask".to_owned())]);
}

#[test]
fn the_leaders_refusal_reaches_the_client_unchanged() {
    let leader = start(1, 1);
    let follower = start(2, 1);
    follower.replica.state().others.insert(1, leader.services.forwarded());
    let mut named = submission(b"{\"n\":1}");
    named.set_task_id("mine".to_owned());
    leader.call(&methods::SUBMIT_TASK, &named).expect("new");
    named.set_task_data(b"{\"n\":2}".to_vec());
    let direct = leader.call(&methods::SUBMIT_TASK, &named).expect_err("another spec");
    let through = follower.call(&methods::SUBMIT_TASK, &named).expect_err("another spec");
    assert_eq!(direct.code(), RpcStatusCode::ALREADY_EXISTS);
    assert_eq!((through.code(), through.message()), (direct.code(), direct.message()));
}

#[test]
fn a_forwarded_call_that_meets_a_follower_is_not_forwarded_again() {
    let first = start(1, 2);
    let second = start(2, 1);
    first.replica.state().others.insert(2, second.services.forwarded());
    second.replica.state().others.insert(1, first.services.forwarded());
    let refused =
        first.call(&methods::SUBMIT_TASK, &submission(b"{}")).expect_err("there is no leader");
    assert_eq!(refused.code(), RpcStatusCode::UNAVAILABLE);
    assert_eq!(first.replica.state().forwarded.len(), 1);
    assert_eq!(second.replica.state().forwarded.len(), 0);
}

#[test]
fn an_unavailable_status_names_the_leader_if_there_is_one() {
    let leaderless = start(1, 0);
    let refused =
        leaderless.call(&methods::SUBMIT_TASK, &submission(b"{}")).expect_err("no leader");
    assert_eq!(refused.code(), RpcStatusCode::UNAVAILABLE);
    assert_eq!(reason(&refused), FailureReason::REASON_NO_LEADER);
    assert_eq!(leader(&refused), None);
    assert_eq!(leaderless.replica.state().forwarded.len(), 0);
    let cut_off = start(2, 9);
    let refused =
        cut_off.call(&methods::SUBMIT_TASK, &submission(b"{}")).expect_err("out of reach");
    assert_eq!(refused.code(), RpcStatusCode::UNAVAILABLE);
    assert_eq!(leader(&refused).as_deref(), Some("127.0.0.1:9"));
}

#[test]
fn a_follower_serves_local_reads() {
    let follower = start(2, 1);
    let get = GetTaskRequest {
        task_id: "t".to_owned(),
        consistency: Consistency::LOCAL,
        ..Default::default()
    };
    let answer = follower.call(&methods::GET_TASK, &get).expect("served here");
    assert!(!answer.get_found() && answer.get_read_position() != 0);
    assert_eq!(follower.replica.state().forwarded.len(), 0);
}

#[test]
fn a_replica_catches_up_before_it_answers_with_the_changed_task() {
    let node = start(2, 2);
    let submitted = node.call(&methods::SUBMIT_TASK, &submission(b"{}")).expect("accepted");
    // The replica must wait for more changes than a limited number of wake-ups would allow.
    node.replica.state().behind = 60;
    let cancel =
        CancelTaskRequest { task_id: submitted.get_task_id().to_owned(), ..Default::default() };
    let cancelled = node.call(&methods::CANCEL_TASK, &cancel).expect("cancelled");
    assert_eq!(cancelled.get_task().get_status(), TaskStatus::FAILED);
    assert_eq!(cancelled.get_task().get_phase(), Phase::PHASE_CANCELLED);
}

#[test]
fn a_forwarded_heartbeat_does_not_wait_for_forwarded_polls() {
    let leader = start(1, 1);
    let follower = start(2, 1);
    follower.replica.state().others.insert(1, leader.services.forwarded());
    follower.replica.state().holds_polls = true;
    let poll = PollTaskRequest { node_id: "busy".to_owned(), ..Default::default() };
    let polls: Vec<_> = (0..FORWARD_THREADS + 1)
        .map(|_| {
            follower
                .client
                .unary_call_async(&methods::POLL_TASK.method, &poll, option())
                .expect("sent")
        })
        .collect();
    follower.replica.wait_until(|state| state.forwarded.len() == FORWARD_THREADS);
    let heartbeat = HeartbeatRequest { node_id: "w".to_owned(), ..Default::default() };
    let answer = follower.call(&methods::HEARTBEAT, &heartbeat).expect("its lease must be renewed");
    assert!(answer.get_acknowledged());
    follower.replica.release_polls();
    for poll in polls {
        futures::executor::block_on(poll).expect("served");
    }
}

/// Asserts that a follower refuses one of `max + 1` calls of the worker `w` while the others wait.
fn assert_limit<Req, Resp: Unpin>(rpc: &methods::Rpc<Req, Resp>, request: &Req, max: usize) {
    let follower = start(2, 1);
    let worker = User::worker(&follower, "w");
    follower.replica.state().holds_polls = true;
    follower.replica.state().holds_heartbeats_too = true;
    let calls = (0..=max).map(|_| {
        worker.client.unary_call_async(&rpc.method, request, worker.option()).expect("sent")
    });
    let (first, ..) = futures::executor::block_on(futures::future::select_all(calls));
    follower.replica.release_polls();
    let Err(error) = first else { panic!("the call was not held") };
    assert_eq!(raftgrid_rpc::status::reason(&status_of(error)), FailureReason::REASON_RATE_LIMITED);
}

#[test]
fn a_worker_has_a_limit_for_its_open_heartbeats_and_forwarded_polls() {
    let heartbeat = HeartbeatRequest { node_id: "w".to_owned(), ..HeartbeatRequest::default() };
    assert_limit(&methods::HEARTBEAT, &heartbeat, HEARTBEATS_PER_WORKER_MAX);
    let poll = PollTaskRequest { node_id: "w".to_owned(), ..PollTaskRequest::default() };
    assert_limit(&methods::POLL_TASK, &poll, FORWARDED_POLLS_PER_WORKER_MAX);
}

#[test]
fn the_leader_serves_a_forwarded_call_for_its_principal() {
    use protobuf::Message as _;

    let leader = start(1, 1);
    let mut request = submission(b"{}");
    request.set_request_id(raftgrid_client::request_id());
    let submit = |principal: &str| {
        let forwarded = ForwardRequest {
            method: methods::SUBMIT_TASK.method.name.to_owned(),
            identity: Some(CallerIdentity {
                principal: principal.to_owned(),
                role: AccessRole::ROLE_SUBMITTER,
                ..CallerIdentity::default()
            })
            .into(),
            request: request.write_to_bytes().expect("it encodes"),
            ..ForwardRequest::default()
        };
        let answer = futures::executor::block_on(leader.services.forwarded().call(forwarded));
        SubmitTaskResponse::parse_from_bytes(answer.get_response()).expect("a response").task_id
    };
    let first = submit("ann");
    assert_eq!(submit("ann"), first);
    assert_ne!(submit("bob"), first, "each principal has its own request ids");
}

#[test]
fn a_lagging_learner_is_recognized_by_a_reason_code_through_a_follower() {
    let leader = start(1, 1);
    let follower = start(2, 1);
    follower.replica.state().others.insert(1, leader.services.forwarded());
    leader.replica.state().others.insert(2, follower.services.forwarded());
    leader.replica.state().lagging_learner = 2;

    let add_voter = ChangeMemberRequest { node_id: 2, ..ChangeMemberRequest::default() };
    let refused = follower.call(&methods::CLUSTER_ADD_VOTER, &add_voter).expect_err("it lags");
    assert_eq!((reason(&refused), refused.message()), (FailureReason::REASON_NOT_CAUGHT_UP, "x"));

    let promote = MemberPromoteRequest { ID: 2, ..MemberPromoteRequest::default() };
    let refused = follower.call(&methods::ETCD_MEMBER_PROMOTE, &promote).expect_err("it lags");
    assert_eq!(
        refused.message(),
        "etcdserver: can only promote a learner member which is in sync with leader"
    );
}
