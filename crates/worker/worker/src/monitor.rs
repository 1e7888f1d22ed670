//! Metrics, health and readiness of a worker.
//!
//! The `worker` thread records what it sees. Readers never wait for that thread, so they can report
//! that it is stuck. Times are those of [`raftgrid_os::clock::boottime_ms`].

use parking_lot::Mutex;
use raftgrid_base::Unhealthy;
use raftgrid_telemetry::{Counter, Gauge, Registry};

use crate::executor::Input;
use crate::limits::STUCK_AFTER_MS;

/// What a running worker reports about itself.
pub struct Monitor {
    registry: Registry,
    state: Mutex<State>,
    tasks: Gauge,
    started: Counter,
    completed: Counter,
    failed: Counter,
    node_failed: Counter,
    heartbeats_ok: Counter,
    heartbeats_failed: Counter,
}

#[derive(Clone, Default)]
struct State {
    step_ms: u64,
    /// Time of the last acknowledged heartbeat, or of the start.
    contact_ms: u64,
    /// The last heartbeat was acknowledged.
    connected: bool,
    /// Why the worker accepts no tasks, as of the last heartbeat. Empty: it does.
    problem: String,
}

impl Monitor {
    pub(crate) fn new(slots: f64, now_ms: u64) -> Self {
        let registry = Registry::new();
        registry
            .gauge("raftgrid_worker_slots_count", "tasks that the worker can run at once", &[])
            .set(slots);
        let by_outcome = |name: &str, help: &str, outcome: &str| {
            registry.counter(name, help, &[("outcome", outcome)])
        };
        let ended = |outcome: &str| {
            by_outcome("raftgrid_worker_attempts_ended_total", "attempts that ended", outcome)
        };
        let heartbeats =
            |outcome: &str| by_outcome("raftgrid_worker_heartbeats_total", "heartbeats", outcome);
        Self {
            state: Mutex::new(State { step_ms: now_ms, contact_ms: now_ms, ..State::default() }),
            tasks: registry.gauge(
                "raftgrid_worker_tasks_count",
                "tasks that the worker holds",
                &[],
            ),
            started: registry.counter(
                "raftgrid_worker_attempts_started_total",
                "attempts that started",
                &[],
            ),
            completed: ended("completed"),
            failed: ended("failed"),
            node_failed: ended("node_failed"),
            heartbeats_ok: heartbeats("ok"),
            heartbeats_failed: heartbeats("failed"),
            registry: registry.clone(),
        }
    }

    /// Records the input of the executor's next step.
    pub(crate) fn on_input(&self, now_ms: u64, input: &Input) {
        let mut state = self.state.lock();
        state.step_ms = now_ms;
        match input {
            Input::HeartbeatAnswered { answer, .. } if answer.get_acknowledged() => {
                state.connected = true;
                state.contact_ms = now_ms;
                self.heartbeats_ok.inc();
            }
            Input::HeartbeatAnswered { .. } | Input::HeartbeatFailed { .. } => {
                state.connected = false;
                self.heartbeats_failed.inc();
            }
            Input::Exited { exit, .. } if exit.node_failed => _ = self.node_failed.inc(),
            Input::Exited { exit, .. } if exit.code == 0 => _ = self.completed.inc(),
            Input::Exited { .. } => _ = self.failed.inc(),
            _ => {}
        }
    }

    pub(crate) fn on_launch(&self) {
        self.started.inc();
    }

    pub(crate) fn set_tasks(&self, count: usize) {
        self.tasks.set(count as f64);
    }

    pub(crate) fn set_problem(&self, problem: &str) {
        problem.clone_into(&mut self.state.lock().problem);
    }

    /// Returns the metrics as `Registry::exposition` does. All names begin with `raftgrid_worker_`.
    pub fn metrics(&self, now_ms: u64) -> String {
        let state = self.state.lock().clone();
        let gauge =
            |name: &str, help: &str, value: f64| self.registry.gauge(name, help, &[]).set(value);
        let age = now_ms.saturating_sub(state.contact_ms) as f64 / 1000.0;
        gauge(
            "raftgrid_worker_contact_age_seconds",
            "time since a heartbeat was acknowledged",
            age,
        );
        let ready = f64::from(u8::from(self.ready().is_ok()));
        gauge("raftgrid_worker_ready_state", "1: the worker is connected and accepts tasks", ready);
        self.registry.exposition()
    }

    /// Fails if the process should be restarted. A restart ends all tasks,
    /// so a lost connection is no such reason.
    pub fn healthy(&self, now_ms: u64) -> Result<(), Unhealthy> {
        let idle_ms = now_ms.saturating_sub(self.state.lock().step_ms);
        if idle_ms >= STUCK_AFTER_MS {
            return Err(Unhealthy(format!(
                "the worker thread has made no step for {} s",
                idle_ms / 1000
            )));
        }
        Ok(())
    }

    /// Fails if the worker can't get tasks. A busy worker is ready.
    pub fn ready(&self) -> Result<(), Unhealthy> {
        let state = self.state.lock();
        if !state.problem.is_empty() {
            return Err(Unhealthy(format!("the worker accepts no tasks: {}", state.problem)));
        }
        if !state.connected {
            return Err(Unhealthy(
                "no replica answers the worker's heartbeats; check --endpoints and the replicas"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::HeartbeatResponse;

    use super::*;

    fn answered(acknowledged: bool) -> Input {
        let answer = HeartbeatResponse { acknowledged, ..Default::default() };
        Input::HeartbeatAnswered { number: 1, answer: Box::new(answer) }
    }

    #[test]
    fn a_worker_is_ready_while_it_is_connected_and_has_no_problem() {
        let monitor = Monitor::new(2.0, 0);
        assert!(monitor.ready().unwrap_err().0.contains("--endpoints"));
        monitor.on_input(1_000, &answered(true));
        assert_eq!(monitor.ready(), Ok(()));
        monitor.set_problem("it is draining");
        assert!(monitor.ready().unwrap_err().0.contains("draining"));
        monitor.set_problem("");
        monitor.on_input(2_000, &answered(false));
        let text = monitor.metrics(3_500);
        assert!(text.contains("raftgrid_worker_ready_state 0.0\n"), "{text}");
        assert!(text.contains("raftgrid_worker_contact_age_seconds 2.5\n"), "{text}");
    }

    #[test]
    fn only_a_stuck_thread_makes_a_worker_unhealthy() {
        let monitor = Monitor::new(2.0, 0);
        monitor.on_input(STUCK_AFTER_MS, &Input::HeartbeatFailed { number: 1, refused: None });
        assert_eq!(monitor.healthy(2 * STUCK_AFTER_MS - 1), Ok(()));
        assert!(monitor.healthy(2 * STUCK_AFTER_MS).unwrap_err().0.contains("no step"));
    }
}
