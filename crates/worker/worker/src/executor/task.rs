//! One task that the worker holds, from its assignment to its report.

use raftgrid_proto::exit_code;
use raftgrid_proto::limits::STORING_MS_MAX;
use raftgrid_proto::v1::{Task, TaskStatus};

use super::{Exit, LeaseId, Millis, Output, Report, StopReason, StopSignal};
use crate::limits::{CALL_BACKOFF, FROZEN_MS_MAX};

/// State of a call that is retried until it succeeds.
#[derive(Debug)]
pub(super) struct Call {
    under_way: bool,
    next_at: Millis,
    failures: u32,
}

impl Call {
    fn new() -> Self {
        Self { under_way: false, next_at: 0, failures: 0 }
    }
}

#[derive(Debug)]
pub(super) enum State {
    /// The start isn't confirmed yet.
    Starting {
        call: Call,
    },
    Running {
        since: Millis,
    },
    /// Another attempt may have the lease. A renewal shows that it hasn't.
    Frozen {
        since: Millis,
    },
    /// SIGTERM was sent.
    Stopping {
        kill_at: Millis,
        why: StopReason,
    },
    /// SIGKILL was sent.
    Killing {
        why: StopReason,
    },
    /// The process has ended; the result is being reported.
    Reporting {
        report: Report,
        call: Call,
    },
}

#[derive(Debug)]
pub(super) struct HeldTask {
    task: Task,
    /// When the heartbeat that last renewed the lease was sent; at first, when the task arrived.
    pub(super) renewed_at: Millis,
    pub(super) state: State,
    /// Only the outputs are left. They are the only copy, so the time limits for processes don't
    /// apply.
    is_storing: bool,
    is_aborted: bool,
}

impl HeldTask {
    pub(super) fn new(task: Task, now: Millis) -> Self {
        Self {
            task,
            renewed_at: now,
            state: State::Starting { call: Call::new() },
            is_storing: false,
            is_aborted: false,
        }
    }

    pub(super) fn begin_storing(&mut self) {
        self.is_storing = true;
    }

    /// Whether a worker that drains waits for it beyond the grace period.
    pub(super) fn delays_drain(&self) -> bool {
        self.is_storing && matches!(self.state, State::Stopping { .. })
    }

    /// Whether its processes are in their grace period, because the worker leaves.
    pub(super) fn is_returning(&self) -> bool {
        matches!(self.state, State::Stopping { why: StopReason::Drained, .. })
    }

    /// Whether the task has or may have a process.
    pub(super) fn has_process(&self) -> bool {
        match self.state {
            State::Starting { .. } | State::Reporting { .. } => false,
            State::Running { .. }
            | State::Frozen { .. }
            | State::Stopping { .. }
            | State::Killing { .. } => true,
        }
    }

    /// Does everything that is due. Returns when the next action is due.
    pub(super) fn advance(
        &mut self,
        lease: &LeaseId,
        now: Millis,
        fence_after_ms: u64,
        stop_grace_ms: u64,
        out: &mut Vec<Output>,
    ) -> Millis {
        let fence_at = self.fence_at(fence_after_ms);
        let give_up_at = fence_at.saturating_add(FROZEN_MS_MAX);
        match (&self.state, now >= fence_at) {
            (&State::Running { since }, true) => {
                out.push(Output::Freeze { lease: lease.clone(), is_frozen: true });
                self.state = State::Frozen { since };
            }
            (&State::Frozen { since }, false) => {
                out.push(Output::Freeze { lease: lease.clone(), is_frozen: false });
                self.state = State::Running { since };
            }
            (State::Frozen { .. }, true) if now < give_up_at => {}
            (_, true) => self.kill(lease, StopReason::Fenced, out),
            (_, false) => {}
        }
        let timeout_ms =
            if self.is_storing { 0 } else { self.task.get_spec().get_run_timeout_ms() };
        if let State::Running { since } = self.state
            && timeout_ms != 0
            && now >= since.saturating_add(timeout_ms)
        {
            self.stop(lease, now, stop_grace_ms, StopReason::TimedOut(timeout_ms), out);
        }
        match &mut self.state {
            State::Starting { call } => {
                advance_call(call, now, || Output::ConfirmStart { lease: lease.clone() }, out)
            }
            State::Reporting { call, report } => advance_call(
                call,
                now,
                || Output::Report { lease: lease.clone(), report: report.clone() },
                out,
            ),
            State::Running { since } if timeout_ms != 0 => {
                fence_at.min(since.saturating_add(timeout_ms))
            }
            State::Running { .. } => fence_at,
            State::Frozen { .. } => give_up_at,
            State::Stopping { kill_at, why } => {
                let kill_at = *kill_at + if self.is_storing { STORING_MS_MAX } else { 0 };
                if now >= kill_at {
                    let why = why.clone();
                    self.kill(lease, why, out);
                    return Millis::MAX;
                }
                fence_at.min(kill_at)
            }
            State::Killing { .. } => Millis::MAX,
        }
    }

    /// When the worker must assume that the lease has expired.
    pub(super) fn fence_at(&self, fence_after_ms: u64) -> Millis {
        if self.task.get_spec().get_on_disconnect() == "continue" {
            Millis::MAX
        } else {
            self.renewed_at.saturating_add(fence_after_ms)
        }
    }

    /// Starts the process after the control plane confirmed the start.
    pub(super) fn launch(&mut self, lease: &LeaseId, now: Millis, out: &mut Vec<Output>) {
        if let State::Starting { .. } = self.state {
            self.state = State::Running { since: now };
            out.push(Output::Launch { lease: lease.clone(), task: Box::new(self.task.clone()) });
        }
    }

    /// Sends SIGTERM, and SIGKILL after the grace period. A task without a process is returned to
    /// the scheduler.
    pub(super) fn stop(
        &mut self,
        lease: &LeaseId,
        now: Millis,
        grace_ms: u64,
        why: StopReason,
        out: &mut Vec<Output>,
    ) {
        match self.state {
            State::Starting { .. } => self.return_unstarted(why),
            State::Running { .. } => {
                out.push(Output::Stop {
                    lease: lease.clone(),
                    signal: StopSignal::Terminate,
                    why: why.clone(),
                });
                self.state = State::Stopping { kill_at: now + grace_ms, why };
            }
            State::Frozen { .. } if why == StopReason::Drained => self.kill(lease, why, out),
            // The next heartbeat repeats a cancellation. Then the task can use its grace period.
            State::Frozen { .. } => {}
            // A cancellation replaces the reason of a drain, so that the task isn't retried.
            State::Stopping { why: ref mut present, .. } if why == StopReason::Cancelled => {
                *present = why
            }
            State::Stopping { .. } | State::Killing { .. } | State::Reporting { .. } => {}
        }
    }

    /// Ends the grace period of a task that stops, but not the time in which it may store.
    pub(super) fn abort(&mut self, lease: &LeaseId, out: &mut Vec<Output>) {
        if let State::Stopping { why, .. } = &self.state
            && !std::mem::replace(&mut self.is_aborted, true)
        {
            let signal = StopSignal::Abort;
            out.push(Output::Stop { lease: lease.clone(), signal, why: why.clone() });
        }
    }

    pub(super) fn kill(&mut self, lease: &LeaseId, why: StopReason, out: &mut Vec<Output>) {
        match &mut self.state {
            // Revocation replaces any other reason, because then nothing may be reported.
            State::Killing { why: present } => {
                if why == StopReason::Revoked {
                    *present = why;
                }
            }
            State::Running { .. } | State::Frozen { .. } | State::Stopping { .. } => {
                out.push(Output::Stop {
                    lease: lease.clone(),
                    signal: StopSignal::Kill,
                    why: why.clone(),
                });
                self.state = State::Killing { why };
            }
            State::Starting { .. } | State::Reporting { .. } => {}
        }
    }

    /// Returns a task that never started to the scheduler.
    pub(super) fn return_unstarted(&mut self, why: StopReason) {
        if let Some(report) = report_of_stopped(&why, &Exit::default()) {
            self.state = State::Reporting { report, call: Call::new() };
        }
    }

    /// The process group has ended. Returns false if there is nothing to report.
    pub(super) fn exited(&mut self, now: Millis, exit: Exit) -> bool {
        let report = match &self.state {
            State::Running { .. } | State::Frozen { .. } => Some(report_of_finished(exit)),
            State::Stopping { why, .. } | State::Killing { why }
                if exit.complete && *why != StopReason::Revoked =>
            {
                Some(report_of_finished(exit))
            }
            State::Stopping { why, .. } | State::Killing { why } => report_of_stopped(why, &exit),
            State::Starting { .. } | State::Reporting { .. } => return true,
        };
        let Some(report) = report else { return false };
        self.state = State::Reporting { report, call: Call { next_at: now, ..Call::new() } };
        true
    }

    /// The control plane refused the content of the report: reports a failure instead, once.
    /// Returns false if that was refused too.
    pub(super) fn report_refusal(&mut self, why: &str) -> bool {
        match &mut self.state {
            State::Reporting { report, call } if report.exit_code != exit_code::DATA => {
                let reason = crate::process::output::one_line(&format!(
                    "the control plane refused the result: {why}"
                ));
                let log_artifact = std::mem::take(&mut report.log_artifact);
                *report = report_of_finished(Exit {
                    code: exit_code::DATA,
                    reason,
                    log_artifact,
                    ..Exit::default()
                });
                *call = Call::new();
                true
            }
            State::Reporting { .. }
            | State::Starting { .. }
            | State::Running { .. }
            | State::Frozen { .. }
            | State::Stopping { .. }
            | State::Killing { .. } => false,
        }
    }

    /// Schedules the next attempt of a failed call.
    pub(super) fn retry_call(&mut self, now: Millis) {
        match &mut self.state {
            State::Starting { call } | State::Reporting { call, .. } => {
                call.under_way = false;
                call.next_at = now + CALL_BACKOFF.delay_ms(call.failures);
                call.failures = call.failures.saturating_add(1);
            }
            State::Running { .. }
            | State::Frozen { .. }
            | State::Stopping { .. }
            | State::Killing { .. } => {}
        }
    }
}

fn advance_call(
    call: &mut Call,
    now: Millis,
    make: impl FnOnce() -> Output,
    out: &mut Vec<Output>,
) -> Millis {
    if call.under_way {
        return Millis::MAX;
    }
    if now < call.next_at {
        return call.next_at;
    }
    call.under_way = true;
    out.push(make());
    Millis::MAX
}

/// Report of a process that ended by itself.
fn report_of_finished(exit: Exit) -> Report {
    let status = if exit.code == 0 { TaskStatus::COMPLETED } else { TaskStatus::FAILED };
    let Exit {
        code: exit_code,
        reason,
        own_error,
        result_data,
        node_failed,
        log_artifact,
        output_artifacts,
        kept_folder,
        complete: _,
    } = exit;
    Report {
        status,
        exit_code,
        reason,
        own_error,
        result_data,
        node_failed,
        log_artifact,
        output_artifacts,
        kept_folder,
    }
}

/// Report of a process that the worker stopped. It is a failure even if the exit code is 0, because
/// the work may be incomplete. `None` if another attempt has the lease.
fn report_of_stopped(why: &StopReason, exit: &Exit) -> Option<Report> {
    let exit_code = match why {
        StopReason::Revoked => return None,
        StopReason::Fenced | StopReason::Drained => exit_code::TRY_AGAIN,
        StopReason::Cancelled => exit_code::CANCELLED,
        StopReason::TimedOut(_) => exit_code::TIMED_OUT,
    };
    let result_data = match why {
        StopReason::Cancelled | StopReason::TimedOut(_) => exit.result_data.clone(),
        StopReason::Fenced | StopReason::Drained | StopReason::Revoked => String::new(),
    };
    let reason = why.to_string();
    let log_artifact = exit.log_artifact.clone();
    let has_own_error = *why == StopReason::Cancelled && !exit.own_error.is_empty();
    Some(report_of_finished(Exit {
        code: exit_code,
        reason,
        own_error: if has_own_error { exit.own_error.clone() } else { String::new() },
        node_failed: has_own_error && exit.node_failed,
        result_data,
        log_artifact,
        ..Exit::default()
    }))
}
