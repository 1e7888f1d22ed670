//! Decides what a worker does next. A pure state machine: time, responses and process exits go in;
//! calls, launches, signals and reports come out.
//!
//! It tracks the leases that the worker holds and how long each is valid without an acknowledged
//! renewal, takes each task from assignment to report, and decides when to send heartbeats, poll
//! and drain. `runtime` runs it on one thread; the simulator runs it too.
//!
//! Invariants:
//! - A renewal counts from the time its heartbeat was *sent*.
//! - Only a heartbeat that named a lease renews it, and only if the response neither revoked nor
//!   skipped it.
//! - A process runs only while its lease is certainly valid. Otherwise it is frozen.
//! - A fenced or revoked attempt is never reported as a success.

mod heartbeat;
mod task;
#[cfg(test)]
mod tests;
mod types;

use std::collections::BTreeMap;

use raftgrid_proto::v1::{HeartbeatResponse, Task};

use crate::limits::{DRAIN_EXTRA_MS, POLL_PAUSE_MS, POLL_PROMPT_MS};
use heartbeat::HeartbeatTimer;
use task::{HeldTask, State};
pub use types::{
    Answer, Exit, Input, LeaseId, Millis, Output, Report, Settings, StopReason, StopSignal,
};

/// What to do if another worker has this node id.
const NAME_IN_USE: &str = "choose another --node-id, or stop the other worker";

/// The state machine.
pub struct Executor {
    settings: Settings,
    heartbeats: HeartbeatTimer,
    held: BTreeMap<LeaseId, HeldTask>,
    /// When the open poll was sent, and when its wait ends.
    poll: Option<(Millis, Millis)>,
    poll_not_before: Millis,
    /// Set while leaving: the worker accepts no tasks, and running tasks may continue until this
    /// time.
    leave_at: Option<Millis>,
    drain_until: Option<Millis>,
    /// Since when the worker has held no task.
    idle_since: Option<Millis>,
    /// A gang waits for more workers like this one, so it isn't idle.
    is_awaited: bool,
    has_notice: bool,
    superseded: Option<String>,
    finished: bool,
}

impl Executor {
    /// Returns the state of a worker that holds no tasks and isn't registered.
    pub fn new(settings: Settings) -> Self {
        let heartbeats = HeartbeatTimer::new(settings.lease_ttl_ms);
        Self {
            settings,
            heartbeats,
            held: BTreeMap::new(),
            poll: None,
            poll_not_before: 0,
            leave_at: None,
            drain_until: None,
            idle_since: None,
            is_awaited: false,
            has_notice: false,
            superseded: None,
            finished: false,
        }
    }

    /// Number of tasks the worker holds, in any state.
    pub fn held_count(&self) -> usize {
        self.held.len()
    }

    /// Processes one input. `now` must never decrease.
    pub fn step(&mut self, now: Millis, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        if self.finished {
            return out;
        }
        if self.held.values().any(HeldTask::delays_drain) {
            self.drain_until = self.drain_until.map(|until| until.max(now + DRAIN_EXTRA_MS));
        }
        match input {
            Input::Tick => {}
            Input::Notice { is_due } => self.notice(now, is_due, &mut out),
            Input::HeartbeatAnswered { number, answer } => {
                self.heartbeat_answered(now, number, &answer, &mut out)
            }
            Input::HeartbeatFailed { number, refused } => {
                self.heartbeats.failed(now, number);
                self.is_awaited = false;
                if let Some(reason) = refused {
                    self.refused(reason, &mut out);
                }
            }
            Input::Polled { tasks } => self.polled(now, tasks, &mut out),
            Input::StartAnswered { lease, answer } => {
                self.start_answered(now, &lease, answer, &mut out)
            }
            Input::Storing { lease } => {
                self.held.get_mut(&lease).into_iter().for_each(HeldTask::begin_storing)
            }
            Input::Exited { lease, exit } => self.exited(now, &lease, exit, &mut out),
            Input::ReportAnswered { lease, answer } => {
                self.report_answered(now, &lease, answer, &mut out)
            }
            Input::Stale { lease } => self.revoke(&lease, &mut out),
            Input::Drain => self.drain(now, &mut out),
            Input::Leave { wait_ms } => self.leave(now, wait_ms),
        }
        self.advance(now, &mut out);
        out
    }

    /// Does everything that is due at `now`.
    fn advance(&mut self, now: Millis, out: &mut Vec<Output>) {
        if self.leave_at.is_some_and(|at| now >= at || self.held.is_empty()) {
            self.leave_at = None;
            self.drain(now, out);
        }
        let is_idle = self.held.is_empty() && !self.is_awaited && !self.has_notice;
        self.idle_since = is_idle.then(|| self.idle_since.unwrap_or(now));
        let idle_exit_at = self
            .idle_since
            .zip(self.settings.idle_exit_ms)
            .map(|(since, ms)| since.saturating_add(ms));
        if idle_exit_at.is_some_and(|at| now >= at) {
            self.drain(now, out);
        }
        let fence_after_ms = self.fence_after_ms();
        let stop_grace_ms = self.settings.stop_grace_ms;
        let mut wake = Millis::MAX;
        for (lease, held) in &mut self.held {
            wake = wake.min(held.advance(lease, now, fence_after_ms, stop_grace_ms, out));
        }
        if self.may_finish(now) {
            self.finished = true;
            let incarnation = self.heartbeats.incarnation;
            out.push(Output::Finished { error: self.superseded.clone(), incarnation });
            return;
        }
        if self.superseded.is_none() {
            wake = wake.min(self.heartbeats.advance(now, &self.held, out));
            wake = wake.min(self.advance_poll(now, out));
        }
        for at in [self.leave_at, self.drain_until, idle_exit_at].into_iter().flatten() {
            wake = wake.min(at);
        }
        if wake != Millis::MAX {
            out.push(Output::WakeAt(wake.max(now + 1)));
        }
    }

    /// How long after its last renewal was sent a task is frozen.
    fn fence_after_ms(&self) -> u64 {
        self.heartbeats.lease_ttl_ms * 2 / 3
    }

    fn may_finish(&self, now: Millis) -> bool {
        let leaving = self.drain_until.is_some() || self.superseded.is_some();
        leaving && (self.held.is_empty() || self.drain_until.is_some_and(|until| now >= until))
    }

    fn advance_poll(&mut self, now: Millis, out: &mut Vec<Output>) -> Millis {
        // Until the start is confirmed, the leader would return the same task again at once.
        let starting = self.held.values().any(|held| matches!(held.state, State::Starting { .. }));
        let free = u32::try_from(self.held.len())
            .map_or(0, |held| self.settings.slots.saturating_sub(held));
        let idle = self.heartbeats.registered && !self.is_leaving() && !starting && free > 0;
        if !idle || self.poll.is_some() {
            return Millis::MAX;
        }
        if now < self.poll_not_before {
            return self.poll_not_before;
        }
        let wait_ms = self.heartbeats.poll_wait_ms();
        self.poll = Some((now, now + wait_ms));
        out.push(Output::Poll {
            max_tasks: free,
            incarnation: self.heartbeats.incarnation,
            wait_ms,
        });
        Millis::MAX
    }

    fn polled(&mut self, now: Millis, tasks: Option<Vec<Task>>, out: &mut Vec<Output>) {
        let (sent_at, ends_at) = self.poll.take().unwrap_or((now, now));
        // A follower cuts the wait short.
        if tasks.as_ref().is_none_or(|tasks| tasks.is_empty() && now < ends_at) {
            self.heartbeats.look_for_leader();
        }
        let prompt = now.saturating_sub(sent_at) < POLL_PROMPT_MS;
        let mut new = 0;
        for task in tasks.into_iter().flatten() {
            let lease =
                LeaseId { task_id: task.get_task_id().to_owned(), epoch: task.get_lease_epoch() };
            if self.held.contains_key(&lease) || self.superseded.is_some() {
                continue;
            }
            new += 1;
            // A frozen attempt of this task may still have its files and ports.
            let is_older = |old: &&LeaseId| old.task_id == lease.task_id && old.epoch < lease.epoch;
            for old in self.held.keys().filter(is_older).cloned().collect::<Vec<_>>() {
                self.revoke(&old, out);
            }
            let mut held = HeldTask::new(task, now);
            if self.is_leaving() || self.has_notice {
                held.return_unstarted(StopReason::Drained);
            }
            self.held.insert(lease, held);
        }
        if new > 0 {
            // The lease runs since the assignment, which may be long ago. Renew it at once.
            self.heartbeats.due_at(now);
        } else if prompt {
            self.poll_not_before = now + POLL_PAUSE_MS;
        }
    }

    fn heartbeat_answered(
        &mut self,
        now: Millis,
        number: u64,
        answer: &HeartbeatResponse,
        out: &mut Vec<Output>,
    ) {
        let known = self.heartbeats.incarnation;
        let Some(sent) = self.heartbeats.answered(now, number, answer) else { return };
        if known != 0 && answer.get_incarnation() != known {
            // Polling with the new incarnation would take the tasks of the worker that owns it.
            let other = answer.get_incarnation();
            let reason = format!(
                "another worker has registered under this node id (incarnation {other}, ours \
                 was {known})"
            );
            self.supersede(format!("{reason}; {NAME_IN_USE}"), out);
            return;
        }
        self.is_awaited = answer.get_is_awaited();
        for lease in answer.get_revoked() {
            self.revoke(&LeaseId::from_message(lease), out);
        }
        let not_renewed: Vec<LeaseId> =
            answer.get_not_renewed().iter().map(LeaseId::from_message).collect();
        for lease in sent.held.iter().filter(|lease| !not_renewed.contains(lease)) {
            if let Some(held) = self.held.get_mut(lease) {
                held.renewed_at = held.renewed_at.max(sent.at);
            }
        }
        let stop_grace_ms = self.settings.stop_grace_ms;
        for lease in answer.get_stopping().iter().map(LeaseId::from_message) {
            if let Some(held) = self.held.get_mut(&lease) {
                held.stop(&lease, now, stop_grace_ms, StopReason::Cancelled, out);
            }
        }
        for lease in answer.get_aborting().iter().map(LeaseId::from_message) {
            self.held.get_mut(&lease).into_iter().for_each(|held| held.abort(&lease, out));
        }
    }

    fn start_answered(
        &mut self,
        now: Millis,
        lease: &LeaseId,
        answer: Answer,
        out: &mut Vec<Output>,
    ) {
        match answer {
            Answer::Stale => self.revoke(lease, out),
            Answer::Done => {
                let fence_after_ms = self.fence_after_ms();
                match self.held.get_mut(lease) {
                    // The response took so long that another attempt may have the lease by now.
                    // Don't start a process that would be killed at once.
                    Some(held) if now >= held.fence_at(fence_after_ms) => {
                        self.heartbeats.due_at(now);
                        held.retry_call(now);
                    }
                    Some(held) => held.launch(lease, now, out),
                    None => {}
                }
            }
            Answer::Unavailable => {
                if let Some(held) = self.held.get_mut(lease) {
                    held.retry_call(now);
                }
            }
            // A task that is being cancelled can't be started. The next heartbeat says what to do
            // with it.
            Answer::Refused(_) => {
                self.heartbeats.due_at(now);
                if let Some(held) = self.held.get_mut(lease) {
                    held.retry_call(now);
                }
            }
        }
    }

    fn exited(&mut self, now: Millis, lease: &LeaseId, exit: Exit, out: &mut Vec<Output>) {
        let Some(held) = self.held.get_mut(lease) else { return };
        if !held.exited(now, exit) {
            self.forget(lease, out);
        }
    }

    fn report_answered(
        &mut self,
        now: Millis,
        lease: &LeaseId,
        answer: Answer,
        out: &mut Vec<Output>,
    ) {
        match answer {
            Answer::Done | Answer::Stale => self.forget(lease, out),
            Answer::Unavailable => {
                if let Some(held) = self.held.get_mut(lease) {
                    held.retry_call(now);
                }
            }
            // The control plane can't record this result. Report a failure instead.
            Answer::Refused(reason) => {
                if !self.held.get_mut(lease).is_some_and(|held| held.report_refusal(&reason)) {
                    self.forget(lease, out);
                }
            }
        }
    }

    /// Another attempt has the lease: kills the process and reports nothing.
    fn revoke(&mut self, lease: &LeaseId, out: &mut Vec<Output>) {
        let Some(held) = self.held.get_mut(lease) else { return };
        if held.has_process() {
            held.kill(lease, StopReason::Revoked, out);
        } else {
            self.forget(lease, out);
        }
    }

    fn forget(&mut self, lease: &LeaseId, out: &mut Vec<Output>) {
        if self.held.remove(lease).is_some() {
            out.push(Output::Forget { lease: lease.clone() });
        }
    }

    /// The leader deletes a node that was silent for long. So a worker that was registered tries
    /// once more.
    fn refused(&mut self, reason: String, out: &mut Vec<Output>) {
        if !self.heartbeats.registered || self.is_leaving() {
            return self.supersede(reason, out);
        }
        self.heartbeats.registered = false;
        self.heartbeats.incarnation = 0;
        self.revoke_all(out);
    }

    fn supersede(&mut self, reason: String, out: &mut Vec<Output>) {
        self.superseded = Some(reason);
        self.revoke_all(out);
    }

    fn revoke_all(&mut self, out: &mut Vec<Output>) {
        for lease in self.held.keys().cloned().collect::<Vec<_>>() {
            self.revoke(&lease, out);
        }
    }

    fn is_leaving(&self) -> bool {
        self.leave_at.is_some() || self.drain_until.is_some()
    }

    fn leave(&mut self, now: Millis, wait_ms: u64) {
        if self.is_leaving() {
            return;
        }
        self.leave_at = Some(now.saturating_add(wait_ms));
        self.announce_leaving(now);
        for held in self.held.values_mut() {
            if matches!(held.state, State::Starting { .. }) {
                held.return_unstarted(StopReason::Drained);
            }
        }
    }

    fn drain(&mut self, now: Millis, out: &mut Vec<Output>) {
        if self.drain_until.is_some() {
            return;
        }
        self.drain_until = Some(now + self.settings.stop_grace_ms + DRAIN_EXTRA_MS);
        self.return_all(now, out);
    }

    fn notice(&mut self, now: Millis, is_due: bool, out: &mut Vec<Output>) {
        self.has_notice = is_due;
        if is_due {
            self.return_all(now, out);
        }
    }

    fn return_all(&mut self, now: Millis, out: &mut Vec<Output>) {
        self.announce_leaving(now);
        for (lease, held) in &mut self.held {
            held.stop(lease, now, self.settings.stop_grace_ms, StopReason::Drained, out);
        }
    }

    /// The leader learns it from a heartbeat. Until then, it fills each slot that becomes free.
    fn announce_leaving(&mut self, now: Millis) {
        self.heartbeats.due_at(now);
    }
}
