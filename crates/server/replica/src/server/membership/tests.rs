use bytes::Bytes;
use crossbeam::channel::Receiver;
use raftgrid_base::BoxError;
use raftgrid_proto::v1::CommandReply;
use raftgrid_raft_driver::testing::{MemoryDisk, MemoryMachine};
use raftgrid_raft_driver::{
    Committed, ConfState, Config, Index, Runner, Snapshot, StateMachine, Term,
};

use super::*;
use crate::limits::{MEMBER_CHANGE_THREADS, MEMBER_CHANGES_WAITING_MAX};
use crate::log::proposals::encode_replies;
use crate::test_fixture::{FixedRows, NoGroup, TestFixture, artifacts, logger};

/// Ends a test that hangs. No result depends on it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Accepts every command.
struct Accepting(MemoryMachine);

impl StateMachine for Accepting {
    fn apply(&mut self, entries: &[Committed]) -> Vec<Vec<Bytes>> {
        let accepted = Bytes::from(encode_replies(&[CommandReply::default()]));
        let replies = self.0.apply(entries);
        replies
            .into_iter()
            .map(|replies| replies.into_iter().map(|_| accepted.clone()).collect())
            .collect()
    }
    fn apply_membership(&mut self, index: Index, term: Term, conf: &ConfState, context: &Bytes) {
        self.0.apply_membership(index, term, conf, context);
    }
    fn applied(&self) -> (Index, Term) {
        self.0.applied()
    }
    fn flushed(&self) -> Index {
        self.0.flushed()
    }
    fn request_flush(&mut self) {
        self.0.request_flush();
    }
    fn restore(&mut self, snapshot: &Snapshot) {
        self.0.restore(snapshot);
    }
    fn build_snapshot(&mut self, done: Box<dyn FnOnce(Result<Snapshot, BoxError>) + Send>) {
        self.0.build_snapshot(done);
    }
}

/// Starts a change. Returns where its outcome arrives.
fn start(
    membership: &Arc<Membership>,
    verb: MemberVerb,
    node_id: u64,
    replaces: u64,
) -> Receiver<Result<u64, CallError>> {
    let (sender, outcome) = bounded(1);
    let change = MemberChange {
        verb,
        node_id,
        raft_address: String::new(),
        client_address: String::new(),
        request_id: String::new(),
        replaces,
        force: false,
    };
    membership.change(
        change,
        Box::new(move |it| {
            let _ = sender.send(it);
        }),
    );
    outcome
}

#[test]
fn a_dead_replica_is_removed_while_a_replacement_waits_for_its_new_one() {
    let (log, machine) = MemoryDisk::bootstrapped(&[1]).open();
    let mut config = Config::new(1);
    config.tick_ms = 10;
    config.election_timeout_ms = 100;
    let (handle, _runner) =
        Runner::start(config, log, Accepting(machine), NoGroup, NoGroup, logger())
            .expect("the disk is valid");
    let mut rows = FixedRows::default();
    for node in 2..=3 {
        let removed = PutMember { node_id: node, removed: true, ..Default::default() };
        rows.run(node, Command_oneof_kind::put_member(removed));
    }
    let fixture = TestFixture::new(1);
    let own = &fixture.nodes[&1];
    let files = own.files.clone();
    let peers = own.peers.clone();
    let artifacts = artifacts(1, files, &handle, Arc::new(rows), peers, fixture.clock.clone());
    let membership = Arc::new(Membership {
        node: 1,
        handle: handle.clone(),
        rereplication: Rereplication { artifacts, logger: logger() },
        pool: Pool::start("members", MEMBER_CHANGE_THREADS, MEMBER_CHANGES_WAITING_MAX),
        removal_lock: Mutex::default(),
        running: Mutex::default(),
        logger: logger(),
    });
    while handle.status().role != Role::Leader {
        std::thread::yield_now();
    }
    for node in [2, 3] {
        let added = start(&membership, MemberVerb::AddLearner, node, 0);
        added.recv_timeout(WAIT_TIMEOUT).expect("answered").expect("nothing forbids it");
    }

    // Replica 4 does not exist, so it never catches up.
    let replaced = start(&membership, MemberVerb::Replace, 4, 2);
    while !handle.status().conf.contains(4) {
        std::thread::yield_now();
    }
    let removed = start(&membership, MemberVerb::Remove, 3, 0);
    removed
        .recv_timeout(WAIT_TIMEOUT)
        .expect("it does not wait")
        .expect("the replica can be removed");
    assert!(!handle.status().conf.contains(3));
    assert!(replaced.try_recv().is_err(), "the replacement still waits");
}
