//! Heartbeats: at most one is in flight. It is remembered with the time it was sent and its leases.

use std::collections::BTreeMap;

use raftgrid_base::Backoff;
use raftgrid_proto::limits::{HEARTBEAT_DEFAULT_MS, HEARTBEAT_MAX_MS, HEARTBEATS_PER_POLL};
use raftgrid_proto::v1::HeartbeatResponse;

use super::task::HeldTask;
use super::{LeaseId, Millis, Output};
use crate::limits::{
    HEARTBEAT_AFTER_POLL_MS, HEARTBEAT_RETRY_FIRST_MS, HEARTBEAT_RETRY_MAX_MS,
    HEARTBEAT_TIMEOUT_MS_MAX, HEARTBEAT_TIMEOUT_MS_MIN,
};

/// The heartbeat in flight.
pub(super) struct Sent {
    number: u64,
    pub(super) at: Millis,
    /// Leases that it renews.
    pub(super) held: Vec<LeaseId>,
}

/// Decides when to send heartbeats and keeps what the leader announced.
pub(super) struct HeartbeatTimer {
    /// The worker's registration (a log position); 0 until the leader has responded.
    pub(super) incarnation: u64,
    /// Whether the leader has registered this worker.
    pub(super) registered: bool,
    /// As announced by the leader.
    pub(super) lease_ttl_ms: u64,
    interval_ms: u64,
    last_sent_at: Option<Millis>,
    /// A lease must be renewed by then, before the next regular heartbeat.
    due_at: Option<Millis>,
    /// Set after a failure: when to retry.
    retry_at: Option<Millis>,
    /// Failures since the last acknowledged heartbeat.
    failures: u32,
    next_number: u64,
    sent: Option<Sent>,
}

impl HeartbeatTimer {
    pub(super) fn new(lease_ttl_ms: u64) -> Self {
        Self {
            incarnation: 0,
            registered: false,
            lease_ttl_ms,
            interval_ms: HEARTBEAT_DEFAULT_MS,
            last_sent_at: None,
            due_at: None,
            retry_at: None,
            failures: 0,
            next_number: 1,
            sent: None,
        }
    }

    /// Schedules the next heartbeat for `at` or earlier.
    pub(super) fn due_at(&mut self, at: Millis) {
        self.due_at = Some(self.due_at.map_or(at, |due| due.min(at)));
    }

    /// Schedules a heartbeat soon, because the leader may have changed. A new one gives no tasks to
    /// a node that it hasn't heard from.
    pub(super) fn look_for_leader(&mut self) {
        self.due_at(self.last_sent_at.map_or(0, |at| at.saturating_add(HEARTBEAT_AFTER_POLL_MS)));
    }

    pub(super) fn poll_wait_ms(&self) -> u64 {
        self.interval_ms * HEARTBEATS_PER_POLL
    }

    /// Sends a heartbeat if one is due. Returns when to call it again.
    pub(super) fn advance(
        &mut self,
        now: Millis,
        held: &BTreeMap<LeaseId, HeldTask>,
        out: &mut Vec<Output>,
    ) -> Millis {
        if self.sent.is_some() {
            return Millis::MAX;
        }
        let regular_at = self.last_sent_at.map_or(0, |at| at.saturating_add(self.interval_ms));
        let next_at = self
            .retry_at
            .unwrap_or_else(|| self.due_at.map_or(regular_at, |due| due.min(regular_at)));
        if now < next_at {
            return next_at;
        }
        let leases: Vec<LeaseId> = held.keys().cloned().collect();
        let number = self.next_number;
        self.next_number += 1;
        out.push(Output::Heartbeat {
            number,
            held: leases.clone(),
            returning: leases.iter().filter(|it| held[it].is_returning()).cloned().collect(),
            incarnation: self.incarnation,
            describe: !self.registered,
            timeout_ms: (self.lease_ttl_ms / 6)
                .clamp(HEARTBEAT_TIMEOUT_MS_MIN, HEARTBEAT_TIMEOUT_MS_MAX),
        });
        self.last_sent_at = Some(now);
        self.due_at = None;
        self.retry_at = None;
        self.sent = Some(Sent { number, at: now, held: leases });
        Millis::MAX
    }

    /// Handles a response. Returns the heartbeat if its leases are renewed, and `None` if it wasn't
    /// in flight or wasn't acknowledged.
    pub(super) fn answered(
        &mut self,
        now: Millis,
        number: u64,
        answer: &HeartbeatResponse,
    ) -> Option<Sent> {
        let sent = self.sent.take_if(|sent| sent.number == number)?;
        if !answer.get_acknowledged() {
            self.pause(now);
            return None;
        }
        self.registered = true;
        self.incarnation = answer.get_incarnation();
        self.failures = 0;
        if answer.get_lease_ttl_ms() != 0 {
            self.lease_ttl_ms = u64::from(answer.get_lease_ttl_ms());
        }
        if answer.get_next_heartbeat_ms() != 0 {
            self.interval_ms = u64::from(answer.get_next_heartbeat_ms()).min(HEARTBEAT_MAX_MS);
        }
        Some(sent)
    }

    /// Schedules a retry soon. The next replica gets it.
    pub(super) fn failed(&mut self, now: Millis, number: u64) {
        if self.sent.take_if(|sent| sent.number == number).is_some() {
            self.pause(now);
        }
    }

    fn pause(&mut self, now: Millis) {
        let max_ms = self.interval_ms.clamp(HEARTBEAT_RETRY_FIRST_MS, HEARTBEAT_RETRY_MAX_MS);
        let backoff = Backoff { first_ms: HEARTBEAT_RETRY_FIRST_MS, max_ms };
        self.retry_at = Some(now + backoff.delay_ms(self.failures));
        self.failures = self.failures.saturating_add(1);
    }
}
