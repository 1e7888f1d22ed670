//! A Raft group, a network and a clock that do what the test says.

use std::sync::atomic::{AtomicU64, Ordering};

use raftgrid_proto::v1::{CommandBatch, CommandReply, ForwardRequest, ForwardResponse};
use raftgrid_state_machine::{MemRows, Rows};
use raftgrid_telemetry::Registry;

use super::*;
use crate::ports::FragmentSource;
use crate::timer::Timer;

#[derive(Default)]
struct SteppedGroup {
    now_ms: AtomicU64,
    status: Mutex<Status>,
    applied: AtomicU64,
    /// Quorum reads that are not confirmed yet.
    quorum_reads: Mutex<Vec<ReadCallback>>,
    /// Requests for a read index that are not answered yet, with the replica that was asked.
    index_requests: Mutex<Vec<(u64, Callback<u64>)>>,
}

impl Clock for SteppedGroup {
    fn monotonic_ms(&self) -> u64 {
        self.now_ms.load(Ordering::SeqCst)
    }
    fn wall_ms(&self) -> u64 {
        0
    }
}

impl RaftGroup for SteppedGroup {
    fn status(&self) -> Arc<Status> {
        Arc::new(self.status.lock().clone())
    }
    fn read(&self, callback: ReadCallback) {
        self.quorum_reads.lock().push(callback);
    }
}

impl Views for SteppedGroup {
    fn view(&self) -> (Arc<dyn Rows + Send + Sync>, u64) {
        (Arc::new(MemRows::default()), end_of_entry(self.applied.load(Ordering::SeqCst)))
    }
}

impl Peers for SteppedGroup {
    fn put_fragment(
        &self,
        _: u64,
        _: u64,
        _: u64,
        _: &mut dyn FragmentSource,
    ) -> Result<[u8; 32], CallError> {
        unreachable!("reads move no bytes")
    }
    fn get_fragment(
        &self,
        _: u64,
        _: u64,
        _: u64,
        _: &mut dyn FnMut(&[u8]) -> Result<(), CallError>,
    ) -> Result<(), CallError> {
        unreachable!("reads move no bytes")
    }
    fn propose(&self, _: u64, _: CommandBatch, _: Duration, _: Callback<Vec<CommandReply>>) {
        unreachable!("reads propose nothing")
    }
    fn forward(
        &self,
        _: u64,
        _: ForwardRequest,
        _: Duration,
    ) -> Result<ForwardResponse, CallError> {
        unreachable!("reads forward nothing")
    }
    fn read_index(&self, node: u64, _: Duration, done: Callback<u64>) {
        self.index_requests.lock().push((node, done));
    }
}

/// The name of a read, and the index that its rows contain.
type Answered = (&'static str, Result<u64, CallError>);

struct Fixture {
    group: Arc<SteppedGroup>,
    timer: Timer,
    reads: Arc<Reads>,
    answers: Arc<Mutex<Vec<Answered>>>,
}

const LEASE_MS: u64 = 100;

/// Creates node 1, which follows node 2 and has applied 10 entries.
fn fixture(lease_ms: u64) -> Fixture {
    let group = Arc::new(SteppedGroup::default());
    group.applied.store(10, Ordering::SeqCst);
    group.now_ms.store(1_000, Ordering::SeqCst);
    let timer = Timer::new(group.clone());
    let reads = Arc::new(Reads {
        node: 1,
        handle: group.clone(),
        peers: group.clone(),
        views: group.clone(),
        change_feed: ChangeFeed::new(end_of_entry(10), timer.clone()),
        clock: group.clone(),
        staleness: Staleness::new(1_000, 0),
        lease_ms,
        lease: Mutex::new(None),
        is_renewing: AtomicBool::new(false),
        follower_reads: Mutex::new(FollowerReads::default()),
        metrics: Metrics::new(&Registry::new()),
    });
    let fixture = Fixture { group, timer, reads, answers: Arc::default() };
    fixture.led_by(2);
    fixture
}

impl Fixture {
    fn led_by(&self, leader: u64) {
        let mut status = self.group.status.lock();
        status.term += 1;
        status.leader = leader;
        status.lease_max_ms = LEASE_MS;
        status.role = if leader == 1 { Role::Leader } else { Role::Follower };
    }

    fn read(&self, name: &'static str, freshness: Freshness) {
        let answers = self.answers.clone();
        let answered = move |view: Result<ReadView, CallError>| {
            answers.lock().push((name, view.map(|view| view.position >> 16)));
        };
        self.reads.read(freshness, Box::new(answered));
    }

    /// Returns the replicas that were asked by the open requests, oldest first.
    fn requests_to(&self) -> Vec<u64> {
        self.group.index_requests.lock().iter().map(|(node, _)| *node).collect()
    }

    /// Answers the oldest open request.
    fn answer_request(&self, index: Result<u64, CallError>) {
        let (_, done) = self.group.index_requests.lock().remove(0);
        done(index);
    }

    /// Confirms the oldest open quorum read.
    fn confirm_quorum_read(&self) {
        let done = self.group.quorum_reads.lock().remove(0);
        done(Ok(self.group.applied.load(Ordering::SeqCst)));
    }

    fn apply(&self, index: u64) {
        self.group.applied.store(index, Ordering::SeqCst);
        self.reads.change_feed.publish(end_of_entry(index), Vec::new());
    }

    fn advance(&self, ms: u64) {
        self.group.now_ms.fetch_add(ms, Ordering::SeqCst);
        self.timer.run_due();
    }

    fn answered(&self) -> Vec<Answered> {
        std::mem::take(&mut self.answers.lock())
    }
}

#[test]
fn an_index_request_serves_only_earlier_reads() {
    let fixture = fixture(0);
    for name in ["a", "b", "c", "d"] {
        fixture.read(name, Freshness::Linearizable);
    }
    assert_eq!(fixture.requests_to(), [2, 2], "two requests are in flight, and later reads wait");
    fixture.answer_request(Ok(10));
    assert_eq!(fixture.answered(), [("a", Ok(10))], "b, c and d began after the request was sent");
    assert_eq!(fixture.requests_to(), [2, 2], "c and d share a request");
    fixture.answer_request(Ok(10));
    assert_eq!(fixture.answered(), [("b", Ok(10))]);
    fixture.answer_request(Ok(10));
    assert_eq!(fixture.answered(), [("c", Ok(10)), ("d", Ok(10))]);
    assert_eq!(fixture.requests_to(), [0; 0]);
}

#[test]
fn a_read_waits_until_its_index_is_applied_here() {
    let fixture = fixture(0);
    fixture.read("a", Freshness::Linearizable);
    fixture.answer_request(Ok(12));
    assert_eq!(fixture.answered(), []);
    fixture.apply(11);
    assert_eq!(fixture.answered(), [], "one entry is missing");
    fixture.apply(12);
    assert_eq!(fixture.answered(), [("a", Ok(12))]);
}

#[test]
fn a_replica_that_is_far_behind_sends_the_caller_to_the_leader() {
    let fixture = fixture(0);
    fixture.read("a", Freshness::Linearizable);
    fixture.answer_request(Ok(1_000));
    fixture.advance(READ_APPLY_WAIT_MS - 1);
    fixture.apply(11);
    assert_eq!(fixture.answered(), []);
    fixture.advance(1);
    assert_eq!(fixture.answered(), [("a", Err(CallError::NotLeader { leader: 2 }))]);
}

#[test]
fn an_unresponsive_leader_does_not_delay_requests_to_the_next_one() {
    let fixture = fixture(0);
    fixture.read("a", Freshness::Linearizable);
    fixture.read("b", Freshness::Linearizable);
    fixture.led_by(3);
    fixture.read("c", Freshness::Linearizable);
    assert_eq!(fixture.requests_to(), [2, 2, 3]);
    fixture.answer_request(Err(CallError::Unknown));
    assert_eq!(fixture.requests_to(), [2, 3, 3], "the read is retried with the new leader");
    fixture.answer_request(Err(CallError::Unknown));
    fixture.answer_request(Ok(10));
    fixture.answer_request(Ok(10));
    assert_eq!(fixture.answered(), [("c", Ok(10)), ("a", Ok(10))]);
    fixture.answer_request(Ok(10));
    assert_eq!(fixture.answered(), [("b", Ok(10))]);
}

#[test]
fn without_an_answer_or_another_leader_the_read_fails() {
    let fixture = fixture(0);
    for (error, answered) in [
        (
            CallError::Unknown,
            CallError::Unavailable("the leader did not answer in time".to_owned()),
        ),
        (CallError::NotLeader { leader: 3 }, CallError::NotLeader { leader: 2 }),
        (
            CallError::Precondition("another store".to_owned()),
            CallError::Unavailable("another store".to_owned()),
        ),
    ] {
        fixture.read("a", Freshness::Linearizable);
        fixture.answer_request(Err(error));
        assert_eq!(fixture.answered(), [("a", Err(answered))]);
    }
    fixture.led_by(0);
    fixture.read("b", Freshness::Linearizable);
    assert_eq!(
        fixture.answered(),
        [("b", Err(CallError::NotLeader { leader: 0 }))],
        "there is no leader to ask"
    );
    fixture.led_by(2);
    fixture.read("c", Freshness::Linearizable);
    fixture.led_by(1);
    fixture.answer_request(Err(CallError::NotLeader { leader: 1 }));
    fixture.confirm_quorum_read();
    assert_eq!(fixture.answered(), [("c", Ok(10))], "this replica leads now");
}

#[test]
fn the_leader_asks_a_quorum_for_each_linearizable_read() {
    let fixture = fixture(LEASE_MS);
    fixture.led_by(1);
    fixture.read("a", Freshness::Linearizable);
    fixture.confirm_quorum_read();
    fixture.read("b", Freshness::Linearizable);
    assert_eq!(fixture.answered(), [("a", Ok(10))], "a linearizable read does not use the lease");
    fixture.confirm_quorum_read();
    assert_eq!(fixture.answered(), [("b", Ok(10))]);
}

#[test]
fn a_lease_serves_reads_without_a_quorum_until_it_expires() {
    let fixture = fixture(LEASE_MS);
    fixture.led_by(1);
    fixture.read("a", Freshness::Lease);
    assert_eq!(fixture.answered(), [], "there is no lease yet");
    fixture.advance(30);
    fixture.confirm_quorum_read();
    fixture.read("b", Freshness::Lease);
    assert_eq!(fixture.answered(), [("a", Ok(10)), ("b", Ok(10))]);
    fixture.advance(LEASE_MS - 31);
    fixture.read("c", Freshness::Lease);
    assert_eq!(fixture.answered(), [("c", Ok(10))]);
    fixture.advance(1);
    fixture.read("d", Freshness::Lease);
    assert_eq!(fixture.answered(), [], "the lease began before the quorum was asked");
    fixture.confirm_quorum_read();
    assert_eq!(fixture.answered(), [("d", Ok(10))]);
}

#[test]
fn a_lease_is_not_longer_than_the_election_timeout_of_any_voter_allows() {
    let fixture = fixture(LEASE_MS);
    fixture.led_by(1);
    fixture.group.status.lock().lease_max_ms = 40;
    fixture.read("a", Freshness::Lease);
    fixture.confirm_quorum_read();
    fixture.advance(39);
    fixture.read("b", Freshness::Lease);
    assert_eq!(fixture.answered(), [("a", Ok(10)), ("b", Ok(10))]);
    fixture.advance(1);
    fixture.read("c", Freshness::Lease);
    assert_eq!(fixture.answered(), [], "a voter may vote for another leader now");
}

#[test]
fn a_lease_read_needs_a_leader_with_a_valid_lease() {
    let off = fixture(0);
    off.led_by(1);
    off.read("a", Freshness::Lease);
    assert!(matches!(off.answered()[..], [("a", Err(CallError::Precondition(_)))]));
    let fixture = fixture(LEASE_MS);
    fixture.read("a", Freshness::Lease);
    assert_eq!(fixture.answered(), [("a", Err(CallError::NotLeader { leader: 2 }))]);
    fixture.led_by(1);
    fixture.read("b", Freshness::Lease);
    fixture.confirm_quorum_read();
    assert_eq!(fixture.answered(), [("b", Ok(10))]);
    fixture.group.status.lock().transferred = true;
    fixture.read("c", Freshness::Lease);
    assert_eq!(
        fixture.answered(),
        [],
        "leadership is being transferred, so a quorum must confirm the read"
    );
}

#[test]
fn a_kept_lease_is_renewed_before_it_expires_although_lease_reads_are_off() {
    let fixture = fixture(0);
    fixture.led_by(1);
    let term = fixture.group.status.lock().term;
    // Returns whether the lease is valid, and the number of open quorum reads.
    let keep = || {
        let is_valid = fixture.reads.keep_lease(term);
        (is_valid, fixture.group.quorum_reads.lock().len())
    };
    assert_eq!([keep(), keep()], [(false, 1); 2], "one renewal runs at a time");
    fixture.confirm_quorum_read();
    fixture.advance(LEASE_MS / 2 - 1);
    assert_eq!(keep(), (true, 0));
    fixture.read("a", Freshness::Lease);
    assert!(matches!(fixture.answered()[..], [("a", Err(CallError::Precondition(_)))]));
    fixture.advance(1);
    assert_eq!(keep(), (true, 1));
    fixture.advance(LEASE_MS / 2);
    assert_eq!(keep(), (false, 1), "it has expired, and no quorum has answered");
    fixture.confirm_quorum_read();
    assert_eq!(keep(), (true, 1), "the new lease began before the quorum was asked");
}

#[test]
fn a_kept_lease_counts_only_for_its_term_and_until_a_transfer() {
    let fixture = fixture(0);
    fixture.led_by(1);
    let term = fixture.group.status.lock().term;
    assert!(!fixture.reads.keep_lease(term));
    fixture.confirm_quorum_read();
    assert!(fixture.reads.keep_lease(term) && !fixture.reads.keep_lease(term - 1));
    fixture.led_by(1);
    assert!(!fixture.reads.keep_lease(term) && !fixture.reads.keep_lease(term + 1));
    fixture.confirm_quorum_read();
    assert!(fixture.reads.keep_lease(term + 1));
    fixture.group.status.lock().transferred = true;
    assert!(!fixture.reads.keep_lease(term + 1));
}

#[test]
fn a_local_read_returns_its_age() {
    let fixture = fixture(0);
    fixture.advance(700);
    let (sender, answered) = std::sync::mpsc::channel();
    fixture
        .reads
        .read(Freshness::Local, Box::new(move |view| sender.send(view.unwrap().age_ms).unwrap()));
    assert_eq!(answered.recv().unwrap(), 700);
}
