//! The polls of a large fleet wait for ten minutes, unless something ends them.

use std::thread;
use std::time::Duration;

use raftgrid_proto::v1::{PollTaskRequest, PollTaskResponse};
use raftgrid_rpc::answer::ask_now;
use raftgrid_rpc::grpcio::{self, CallOption, RpcStatusCode};
use raftgrid_rpc::methods::POLL_TASK;

use crate::harness::{Cluster, wait_for};

/// Only ends a test that hangs.
const CALL: Duration = Duration::from_secs(120);

fn poll(cluster: &Cluster, at: usize, wait_ms: u32) -> grpcio::Result<PollTaskResponse> {
    let request =
        PollTaskRequest { node_id: "w".to_owned(), incarnation: 1, wait_ms, ..Default::default() };
    ask_now(&cluster.stub(at), &POLL_TASK.method, &request, CallOption::default().timeout(CALL))
}

#[test]
fn a_newer_poll_of_a_node_ends_the_older_one() {
    let cluster = Cluster::start(1, &[]);
    thread::scope(|scope| {
        let older = scope.spawn(|| poll(&cluster, 0, 600_000));
        wait_for("the end of the older poll", || {
            assert!(poll(&cluster, 0, 0).is_ok());
            older.is_finished().then_some(())
        });
        assert!(!older.join().expect("no panic").expect("it is answered").has_task);
    });
}

#[test]
fn a_leader_that_loses_its_quorum_ends_its_polls() {
    let cluster = Cluster::start_steady(3, &[]);
    let leader = cluster.leader();
    thread::scope(|scope| {
        let poll = scope.spawn(|| poll(&cluster, leader, 600_000));
        (0..3).filter(|at| *at != leader).for_each(|at| cluster.kill(at));
        let ended = poll.join().expect("no panic");
        assert!(matches!(
            ended,
            Err(grpcio::Error::RpcFailure(it)) if it.code() == RpcStatusCode::UNAVAILABLE
        ));
    });
}
