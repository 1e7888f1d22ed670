//! Renewals of leases while the replica is busy with other work.

use std::sync::Arc;

use bytes::Bytes;
use crossbeam::channel::bounded;
use raftgrid_controllers::Config;
use raftgrid_proto::v1::{
    Assign, Assignment, Command_oneof_kind as Kind, HeartbeatRequest, Lease, Node, RegisterNode,
    SubmitTask,
};
use raftgrid_raft_driver::testing::{MemoryDisk, MemoryLog, MemoryMachine};
use raftgrid_raft_driver::{RaftHandle, Role, SteppedRunner};

use crate::leader::control_loop::{ControlLoop, LeaderContext};
use crate::leader::inbox::{LeaderInbox, inbox};
use crate::log::change_feed::ChangeFeed;
use crate::pool::Executor;
use crate::test_fixture::{FixedRows, NoGroup, TestFixture, logger, proposals};
use crate::timer::Timer;
use crate::training::aggregate::{RoundAggregator, SumPools};
use crate::training::archiver::Archiver;
use crate::training::checkpoints::Checkpoints;
use crate::training::models::Models;

const CLIENT_INBOX: usize = 8;

type Group = SteppedRunner<MemoryLog, MemoryMachine, NoGroup, NoGroup>;

/// Returns rows in which node w runs task t, and a heartbeat that renews the lease.
fn running_task() -> (FixedRows, HeartbeatRequest) {
    let mut rows = FixedRows::default();
    let mut register = RegisterNode { boot_nonce: 7, ..RegisterNode::default() };
    register.set_node(Node { node_id: "w".into(), ..Node::default() });
    let incarnation = rows.run(1, Kind::register_node(register));
    let submit =
        SubmitTask { task_id: "t".into(), task_type: "command".into(), ..SubmitTask::default() };
    rows.run(2, Kind::submit_task(submit));
    let assignment =
        Assignment { task_id: "t".into(), node_id: "w".into(), ..Assignment::default() };
    let assign = Assign { assignments: vec![assignment].into(), ..Assign::default() };
    let lease =
        Lease { task_id: "t".into(), epoch: rows.run(3, Kind::assign(assign)), ..Lease::default() };
    let held = vec![lease].into();
    let heartbeat = HeartbeatRequest {
        node_id: "w".into(),
        boot_nonce: 7,
        incarnation,
        held,
        ..Default::default()
    };
    (rows, heartbeat)
}

fn settle(group: &mut Group) {
    for _ in 0..10 {
        group.turn().expect("memory does not fail");
        group.begin_sync();
        group.end_sync().expect("memory does not fail");
        while group.has_job() {
            group.apply().expect("memory does not fail");
        }
    }
}

/// Starts a group of one replica, which leads.
fn lead() -> (RaftHandle, Group) {
    let (log, machine) = MemoryDisk::bootstrapped(&[1]).open();
    let mut config = raftgrid_raft_driver::Config::new(1);
    config.client_inbox_max = CLIENT_INBOX;
    let (handle, mut group) =
        SteppedRunner::start(&config, log, machine, NoGroup, NoGroup, &logger()).expect("valid");
    while handle.status().role != Role::Leader {
        group.tick();
        settle(&mut group);
    }
    (handle, group)
}

fn control_loop(handle: &RaftHandle, rows: FixedRows) -> (LeaderInbox, ControlLoop) {
    let fixture = TestFixture::new(1);
    let artifacts = fixture.nodes[&1].clone();
    let clock = fixture.clock.clone();
    let proposals = proposals(handle, artifacts.peers.clone(), clock.clone());
    let pool = Executor::Stepped(Vec::new()).blocking_pool("aggregate", 1, 1);
    let models = Arc::new(Models::new(artifacts.clone()));
    let context = LeaderContext {
        config: Config::local(),
        members: Vec::new(),
        handle: handle.clone(),
        views: Arc::new(rows),
        change_feed: ChangeFeed::new(0, Timer::new(clock.clone())),
        versions: proposals.versions.clone(),
        proposals,
        archiver: Archiver { artifacts: artifacts.clone(), pool: pool.clone() },
        aggregator: Arc::new(RoundAggregator::new(
            artifacts.clone(),
            models,
            Arc::new(crate::test_fixture::NoWorkers),
            SumPools { stored: pool.clone(), updates: pool.clone(), sliced: pool.clone() },
            Checkpoints::new(artifacts, pool),
            logger(),
        )),
        clock,
        cluster_version_max: 1,
        logger: logger(),
    };
    let (inbox, queue) =
        inbox(crate::timer::Timer::new(Arc::new(raftgrid_os::clock::ManualClock::default())));
    (inbox.clone(), ControlLoop::new(context, inbox, queue))
}

#[test]
fn a_lease_is_renewed_while_the_queue_for_proposals_is_full() {
    let (rows, heartbeat) = running_task();
    let (handle, mut group) = lead();
    let (inbox, mut leader) = control_loop(&handle, rows);
    for _ in 0..5 {
        leader.turn(None);
        settle(&mut group);
    }

    (0..CLIENT_INBOX).for_each(|_| handle.propose(Bytes::from_static(b"work"), Box::new(|_| ())));
    assert_eq!(handle.queued().0, CLIENT_INBOX);
    let (sender, answer) = bounded(1);
    inbox
        .heartbeat(heartbeat, Box::new(move |answer| sender.send(answer).expect("the test waits")));
    leader.turn(None);
    group.turn().expect("memory does not fail");
    leader.turn(None);
    let answer = answer
        .try_recv()
        .expect("the heartbeat waits for nothing else")
        .expect("this replica leads");
    assert!(answer.get_revoked().is_empty() && answer.get_not_renewed().is_empty(), "{answer:?}");
}
