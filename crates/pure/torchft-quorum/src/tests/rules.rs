//! Each rule in one example.

use raftgrid_proto::v1::{FormedQuorum, PollQuorumRequest, PollQuorumResponse, QuorumRequest};

use super::{HEARTBEAT_TIMEOUT_MS, empty_poll, request};
use crate::limits::{MEMBER_BYTES_MAX, MEMBERS_MAX};
use crate::{Full, Lighthouse, Membership, Session, check_poll};

const JOIN_TIMEOUT_MS: u64 = 1_000;

/// A lighthouse that needs two members. Its methods return a new quorum as `NUMBER: ID ID…`, or "".
struct Leader {
    lighthouse: Lighthouse,
    revision: u64,
    now_ms: u64,
}

impl Leader {
    /// `stored` are the lines of the key, which has revision 7.
    fn new(term: u64, stored: &str) -> Self {
        Self {
            lighthouse: Lighthouse::new(0, term, Membership::from_key(7, stored.as_bytes())),
            revision: 7,
            now_ms: 0,
        }
    }

    fn poll(&mut self, fill: impl FnOnce(&mut PollQuorumRequest)) -> String {
        let mut poll = empty_poll(2, JOIN_TIMEOUT_MS);
        let now_us = self.now_ms * 1_000;
        fill(&mut poll);
        assert_eq!(self.lighthouse.receive(now_us, &poll), Ok(()));
        let Some(draft) = self.lighthouse.begin(now_us) else { return String::new() };
        self.revision += u64::from(draft.number.is_none());
        let number = draft.number.unwrap_or(self.revision);
        let ids = String::from_utf8(draft.value()).expect("text").replace('\n', " ");
        self.lighthouse.finish(now_us, 0, draft, number);
        format!("{number}: {ids}")
    }

    fn send(&mut self, request: QuorumRequest) -> String {
        self.poll(|poll| poll.set_request(request))
    }

    /// Each letter is the id of a member.
    fn ask(&mut self, ids: &str, sequence: u64) -> String {
        ids.chars().map(|id| self.send(request(&id.to_string(), sequence))).collect()
    }

    fn beat(&mut self, now_ms: u64, ids: &str) -> String {
        self.now_ms = now_ms;
        self.poll(|poll| poll.heartbeats = ids.chars().map(String::from).collect())
    }
}

#[test]
fn the_number_changes_with_the_members_and_after_a_failed_commit() {
    let mut leader = Leader::new(1, "");
    assert_eq!(leader.ask("ba", 1), "8: a b");
    assert_eq!(leader.ask("ab", 2), "8: a b");
    assert_eq!(leader.ask("cab", 3), "9: a b c");
    let mut failed = request("a", 4);
    failed.mut_member().commit_failures = 1;
    assert_eq!(leader.send(failed), "");
    assert_eq!(leader.ask("bc", 4), "10: a b c");
}

#[test]
fn a_quorum_waits_for_a_majority_and_then_for_the_join_timeout() {
    let mut leader = Leader::new(1, "");
    leader.beat(0, "abcd");
    assert_eq!(leader.ask("abc", 1), "");
    assert_eq!(leader.beat(JOIN_TIMEOUT_MS - 1, "abcd"), "");
    assert_eq!(leader.beat(JOIN_TIMEOUT_MS, "abcd"), "8: a b c");
    assert_eq!(leader.ask("abc", 2), "8: a b c", "the last members don't wait for others");
    assert_eq!(leader.ask("ab", 3), "");
    assert_eq!(leader.beat(3 * JOIN_TIMEOUT_MS, "abcd"), "", "half is no majority");
}

#[test]
fn shrink_only_keeps_a_new_member_waiting() {
    let mut leader = Leader::new(1, "a\nb");
    let mut shrinking = request("a", 1);
    shrinking.mut_member().shrink_only = true;
    assert_eq!(leader.send(shrinking), "");
    assert_eq!(leader.ask("cb", 1), "7: a b");
    assert_eq!(leader.ask("ab", 2), "8: a b c");
}

#[test]
fn a_new_leader_waits_one_heartbeat_timeout_for_a_stored_member() {
    let mut leader = Leader::new(2, "a\nb\nc");
    assert_eq!(leader.ask("ab", 1), "");
    assert_eq!(
        leader.beat(HEARTBEAT_TIMEOUT_MS - 1, "ab"),
        "",
        "although the join timeout has passed"
    );
    assert_eq!(leader.ask("ab", 1), "");
    assert_eq!(leader.beat(HEARTBEAT_TIMEOUT_MS, "ab"), "8: a b");
}

#[test]
fn a_request_that_is_not_repeated_expires() {
    let mut leader = Leader::new(1, "");
    leader.ask("a", 1);
    leader.beat(HEARTBEAT_TIMEOUT_MS - 1, "a");
    leader.beat(HEARTBEAT_TIMEOUT_MS, "a");
    assert_eq!(leader.ask("b", 1), "");
    assert_eq!(leader.ask("a", 2), "8: a b");
}

#[test]
fn an_answered_request_joins_no_second_quorum_at_this_leader_or_the_next() {
    let mut old = Leader::new(1, "a\nb");
    assert_eq!(old.ask("ab", 2), "7: a b");
    let quorum = old.lighthouse.answer(&request("a", 2)).expect("formed");
    assert_eq!(old.ask("ab", 2) + old.ask("ab", 1).as_str(), "");

    let mut new = Leader::new(2, "a\nb");
    assert_eq!(new.ask("b", 2), "");
    let next_call = |poll: &mut PollQuorumRequest| {
        poll.set_delivered(FormedQuorum::clone(&quorum));
        poll.set_request(request("a", 3));
    };
    assert_eq!(new.poll(next_call), "");
    assert_eq!(new.lighthouse.answer(&request("b", 2)), Some(quorum));
    assert_eq!(new.lighthouse.answer(&request("a", 3)), None);
    assert_eq!(new.ask("b", 3), "7: a b");
}

#[test]
fn an_endpoint_takes_no_quorum_from_a_leader_that_it_has_left() {
    let response = |term: u64| {
        let quorum = Some(FormedQuorum { term, ..FormedQuorum::default() }).into();
        PollQuorumResponse { term, quorum, ..PollQuorumResponse::default() }
    };
    let prepared = |session: &Session| {
        let mut poll = empty_poll(1, 0);
        session.prepare(&mut poll);
        poll
    };
    let mut session = Session::default();
    assert_eq!(session.accept(&prepared(&session), response(1)), None);
    let early = prepared(&session);
    assert!(session.accept(&early, response(1)).is_some());
    assert!(!prepared(&session).has_delivered());
    assert_eq!(session.accept(&early, response(2)), None);
    assert_eq!(session.accept(&early, response(1)), None);
    assert!(prepared(&session).has_delivered());
}

#[test]
fn members_and_their_sizes_have_limits() {
    let mut poll = empty_poll(1, 0);
    poll.heartbeats = (0..MEMBERS_MAX).map(|id| id.to_string()).collect();
    poll.set_request(request("one more", 1));
    assert_eq!(check_poll(&poll), Ok(()));
    assert_eq!(Lighthouse::new(0, 1, Membership::default()).receive(0, &poll), Err(Full));
    poll.mut_request().mut_member().data = "x".repeat(MEMBER_BYTES_MAX);
    assert!(check_poll(&poll).is_err());
    poll.set_request(request("two\nlines", 1));
    assert!(check_poll(&poll).is_err());
    poll.set_request(request("padded", 1));
    poll.mut_request().unknown_fields.add_length_delimited(99, vec![0; 2 * MEMBER_BYTES_MAX]);
    assert!(check_poll(&poll).is_err());
}
