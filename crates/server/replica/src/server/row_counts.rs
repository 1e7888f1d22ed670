//! Counts tasks, nodes and jobs by state, for the metrics. The same pass finds the train jobs.
//!
//! Tasks are counted by the keys of an index, without decoding rows. The result is kept for a while
//! that grows with the cost of counting. So counting takes at most a hundredth of the time, however
//! many rows there are.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use protobuf::ProtobufEnum;
use raftgrid_os::clock::Clock;
use raftgrid_proto::v1::{JobPhase, NodeStatus, TaskStatus};
use raftgrid_state_machine::{Rows, RowsError, views};
use raftgrid_telemetry::Registry;

use crate::limits::ROW_COUNTS_INTERVAL_MS;
use crate::log::views::Views;
use crate::server::train_metrics::TrainMetrics;

#[derive(Debug, Default)]
pub(crate) struct RowCounts {
    next_ms: Mutex<u64>,
}

impl RowCounts {
    /// Counts the rows if the last count is too old. Concurrent callers wait for one count.
    pub(crate) fn sample(&self, registry: &Registry, views: &dyn Views, clock: &dyn Clock) {
        let mut next_ms = self.next_ms.lock();
        let started = clock.monotonic_ms();
        if started < *next_ms {
            return;
        }
        let (rows, _) = views.view();
        if let Ok(counts) = CountsByState::from_rows(rows.as_ref()) {
            counts.export(registry);
        }
        let now = clock.monotonic_ms();
        *next_ms = now + ROW_COUNTS_INTERVAL_MS.max(100 * (now - started));
    }
}

#[derive(Debug, Default)]
pub(super) struct CountsByState {
    tasks: BTreeMap<&'static str, u64>,
    nodes: BTreeMap<&'static str, u64>,
    jobs: BTreeMap<&'static str, u64>,
    demand: BTreeMap<views::Shape, u64>,
    training: TrainMetrics,
}

impl CountsByState {
    pub(super) fn from_rows(rows: &dyn Rows) -> Result<Self, RowsError> {
        let mut counts = Self { demand: views::demand(rows)?, ..Self::default() };
        for status in TaskStatus::values() {
            counts.tasks.insert(task_state(*status), views::count_tasks(rows, *status)?);
        }
        for status in NodeStatus::values() {
            counts.nodes.insert(node_state(*status), 0);
        }
        for row in views::node_rows(rows)? {
            *counts.nodes.entry(node_state(row.get_node().get_status())).or_default() += 1;
        }
        for phase in JobPhase::values() {
            counts.jobs.insert(job_phase(*phase), 0);
        }
        views::job_rows(rows, |row| {
            *counts.jobs.entry(job_phase(row.get_job().get_phase())).or_default() += 1;
            counts.training.add(&row);
            true
        })?;
        counts.training.read_rounds(rows)?;
        Ok(counts)
    }

    pub(super) fn export(&self, registry: &Registry) {
        self.training.export(registry);
        self.export_demand(registry);
        let families = [
            ("raftgrid_tasks_count", "tasks by status", &self.tasks),
            ("raftgrid_workers_count", "registered workers by status", &self.nodes),
            ("raftgrid_jobs_count", "jobs by phase", &self.jobs),
        ];
        for (name, help, counts) in families {
            let labels: Vec<[(&str, &str); 1]> =
                counts.keys().map(|state| [("state", *state)]).collect();
            let values: Vec<(&[(&str, &str)], f64)> = labels
                .iter()
                .zip(counts.values())
                .map(|(labels, count)| (labels.as_slice(), *count as f64))
                .collect();
            registry.sampled(name, help, &values);
        }
    }

    fn export_demand(&self, registry: &Registry) {
        let names = ["queue", "cpu_milli", "memory_bytes", "gpus", "constraints"];
        let texts = |it: &views::Shape| {
            let numbers =
                [it.cpu_milli, it.memory_bytes, it.gpus.into()].map(|number| number.to_string());
            [&[it.queue.clone()][..], &numbers, std::slice::from_ref(&it.constraints)].concat()
        };
        let texts: Vec<Vec<String>> = self.demand.keys().map(texts).collect();
        let labels: Vec<Vec<(&str, &str)>> = texts
            .iter()
            .map(|texts| names.into_iter().zip(texts.iter().map(String::as_str)).collect())
            .collect();
        let values: Vec<(&[(&str, &str)], f64)> = labels
            .iter()
            .zip(self.demand.values())
            .map(|(labels, count)| (labels.as_slice(), *count as f64))
            .collect();
        registry.sampled(
            "raftgrid_demand_tasks_count",
            "tasks that wait for a node, by what they need",
            &values,
        );
    }
}

fn task_state(status: TaskStatus) -> &'static str {
    match status {
        TaskStatus::PENDING => "pending",
        TaskStatus::ASSIGNED => "assigned",
        TaskStatus::RUNNING => "running",
        TaskStatus::COMPLETED => "completed",
        TaskStatus::FAILED => "failed",
    }
}

fn node_state(status: NodeStatus) -> &'static str {
    match status {
        NodeStatus::HEALTHY => "healthy",
        NodeStatus::UNHEALTHY => "unhealthy",
        NodeStatus::UNKNOWN => "unknown",
    }
}

fn job_phase(phase: JobPhase) -> &'static str {
    match phase {
        JobPhase::JOB_INIT => "init",
        JobPhase::JOB_RUNNING => "running",
        JobPhase::JOB_PAUSED => "paused",
        JobPhase::JOB_STORING => "storing",
        JobPhase::JOB_COMPLETED => "completed",
        JobPhase::JOB_FAILED => "failed",
        JobPhase::JOB_CANCELLED => "cancelled",
        JobPhase::JOB_REJECTED => "rejected",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgrid_proto::v1::{CancelTask, Command, Command_oneof_kind, SubmitTask};
    use raftgrid_state_machine::{MemRows, apply, encode_batch};

    #[test]
    fn tasks_are_counted_in_the_state_they_are_in() {
        let mut rows = MemRows::default();
        let mut index = 1;
        let mut run = |kind: Command_oneof_kind| {
            index += 1;
            let command = Command { kind: Some(kind), ..Command::default() };
            let applied =
                apply(&rows, index, &[encode_batch(1_000, vec![command])]).expect("it applies");
            assert_eq!(
                applied.replies[0][0].get_outcome(),
                raftgrid_proto::v1::Outcome::OK,
                "{:?}",
                applied.replies
            );
            rows.write(&applied.changes);
        };
        for name in ["a", "b", "c"] {
            let mut submit = SubmitTask::new();
            submit.set_task_id(name.to_owned());
            submit.set_task_type("command".to_owned());
            submit.set_task_data(br#"{"argv":["true"]}"#.to_vec());
            run(Command_oneof_kind::submit_task(submit));
        }
        let cancel = CancelTask { task_id: "b".to_owned(), ..Default::default() };
        run(Command_oneof_kind::cancel_task(cancel));
        let counts = CountsByState::from_rows(&rows).expect("rows in memory");
        assert_eq!(
            (counts.tasks["pending"], counts.tasks["failed"], counts.tasks["running"]),
            (2, 1, 0)
        );
        let registry = Registry::new();
        counts.export(&registry);
        assert!(registry.exposition().contains("raftgrid_tasks_count{state=\"pending\"} 2.0\n"));
        let text = registry.exposition();
        let demand = text
            .lines()
            .find(|line| line.starts_with("raftgrid_demand_tasks_count{"))
            .expect("two wait");
        assert!(demand.contains("gpus=\"0\"") && demand.ends_with("} 2.0"), "{demand}");
    }
}
