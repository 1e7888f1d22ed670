//! The orders of the executor for one attempt, whether or not it has a process yet.

use std::process::{Child, Command};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use raftgrid_proto::exit_code;
use rustix::process::{Pid, Signal, kill_process_group};

use super::task_data::{SetupError, os_error};
use crate::control_plane::ControlPlaneError;
use crate::executor::StopSignal;

/// Pause before a call is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Kills and freezes the process group at once. `supervisor` does the rest, which needs a scan of
/// /proc.
#[derive(Default)]
pub(crate) struct Control {
    state: Mutex<Orders>,
    changed: Condvar,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Orders {
    /// Set until the group's leader is reaped. After that, the kernel may give its id to another
    /// group.
    pub(super) group: Option<Pid>,
    pub(super) leader_has_ended: bool,
    pub(super) stop: Option<StopSignal>,
    pub(super) is_frozen: bool,
    /// Another attempt may have the lease for good.
    is_lost: bool,
    is_hurried: bool,
}

impl Control {
    fn change(&self, signal: Option<Signal>, change: impl FnOnce(&mut Orders)) {
        let mut state = self.state.lock();
        change(&mut state);
        if let (Some(group), Some(signal)) = (state.group, signal) {
            // Fails if the group has ended. Then its exit is already being handled.
            let _ = kill_process_group(group, signal);
        }
        self.changed.notify_all();
    }

    pub(crate) fn stop(&self, signal: StopSignal) {
        self.change((signal != StopSignal::Terminate).then_some(Signal::KILL), |state| {
            state.stop = Some(signal)
        });
    }

    pub(crate) fn freeze(&self, is_frozen: bool) {
        self.change(Some(if is_frozen { Signal::STOP } else { Signal::CONT }), |state| {
            state.is_frozen = is_frozen
        });
    }

    /// Marks the lease as lost. Nothing more of this attempt is sent.
    pub(crate) fn lose(&self) {
        self.change(None, |state| state.is_lost = true);
    }

    pub(super) fn note_end_of_leader(&self) {
        self.change(None, |state| state.leader_has_ended = true);
    }

    /// Kills the process group for the last time. Its leader must not be reaped yet.
    pub(super) fn close_group(&self) {
        self.change(Some(Signal::KILL), |_| ());
        self.change(None, |state| {
            state.group = None;
            state.leader_has_ended = false;
        });
    }

    pub(crate) fn stopped(&self) -> bool {
        self.state.lock().stop.is_some()
    }

    /// Notes that its gang has lost a member, and that the next attempt waits for its end.
    pub(crate) fn hurry(&self) {
        self.change(None, |state| state.is_hurried = true);
    }

    pub(crate) fn is_hurried(&self) -> bool {
        let state = self.state.lock();
        state.is_hurried || state.stop == Some(StopSignal::Abort)
    }

    /// Whether the time to stop is over. The lease then ends in a moment.
    pub(crate) fn is_killed(&self) -> bool {
        self.state.lock().stop == Some(StopSignal::Kill)
    }

    /// Waits while the attempt is frozen. Returns whether it has its lease.
    pub(crate) fn has_lease(&self) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.is_frozen && state.stop.is_none());
        !state.is_lost && !state.is_frozen
    }

    /// Returns the orders when they differ from `seen`, or after `timeout`.
    pub(super) fn next(&self, seen: Orders, timeout: Duration) -> Orders {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| *state == seen, timeout);
        *state
    }

    /// Sleeps. Returns false at once if the attempt is stopped.
    pub(crate) fn pause(&self, time: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| state.stop.is_none(), time);
        state.stop.is_none()
    }

    /// Like `pause`, for work that goes on after SIGTERM.
    pub(crate) fn pause_unless_killed(&self, time: Duration) -> bool {
        let mut state = self.state.lock();
        let seen = state.stop;
        self.changed.wait_while_for(
            &mut state,
            |state| state.stop == seen && seen != Some(StopSignal::Kill),
            time,
        );
        state.stop != Some(StopSignal::Kill)
    }

    /// Repeats a call until it gets a response or the attempt is stopped.
    pub(crate) fn retry<T>(
        &self,
        mut ask: impl FnMut() -> Result<T, ControlPlaneError>,
    ) -> Result<T, SetupError> {
        loop {
            match ask() {
                Ok(value) => return Ok(value),
                Err(error) if error.retryable() && self.pause(RETRY_PAUSE) => {}
                Err(error) => return Err(SetupError::new(exit_code::TRY_AGAIN, error.to_string())),
            }
        }
    }

    /// Starts a process in a group of its own, unless the attempt was stopped.
    pub(super) fn start(&self, command: Command) -> Result<Child, SetupError> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.is_frozen && state.stop.is_none());
        if state.stop.is_some() {
            return Err(SetupError::new(exit_code::CANCELLED, "stopped before it was started"));
        }
        let child = super::spawner::spawn(command).map_err(os_error("start the process"))?;
        state.group = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        Ok(child)
    }
}
