//! Computes the delay before a failed task is tried again. The delay is random, so the replica that
//! gets the report writes it into the command. Applying the command must give the same result on
//! every replica.

use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_controllers::{Config, Jitter};
use raftgrid_proto::exit_code;
use raftgrid_proto::v1::{Command, Command_oneof_kind, TaskStatus};
use raftgrid_state_machine::limits::NODE_FAILURES_FREE;
use raftgrid_state_machine::views;

use crate::log::views::Views;

pub(crate) struct TaskBackoffs {
    config: Config,
    jitter: Mutex<Jitter>,
    views: Arc<dyn Views>,
}

impl TaskBackoffs {
    pub(crate) fn new(config: Config, views: Arc<dyn Views>) -> Self {
        Self { jitter: Mutex::new(Jitter::new(config.jitter_seed)), config, views }
    }

    /// Sets the backoff of each report of a failure that has none. A trainer that has asked for
    /// work gets none for its first failure since its last gradient, because the job waits for it.
    pub(crate) fn set_backoffs(&self, commands: &mut [Command]) {
        for command in commands {
            let Some(Command_oneof_kind::report_result(report)) = &mut command.kind else {
                continue;
            };
            if report.final_status != TaskStatus::FAILED || report.backoff_ms != 0 {
                continue;
            }
            let (rows, _) = self.views.view();
            // An unknown task gets the shortest backoff. The state machine checks the report
            // anyway.
            let row = views::task_row(rows.as_ref(), &report.task_id).ok().flatten();
            if row.as_ref().is_some_and(|row| {
                row.ready && row.user_failures == 0 && row.infrastructure_failures == 0
            }) {
                continue;
            }
            let (user, interrupted, node_faults) = row.map_or((0, 0, 0), |row| {
                (row.user_failures, row.infrastructure_failures, row.node_faults)
            });
            // If the node was at fault, another node can try soon.
            let node_failed = report.infrastructure && report.exit_code != exit_code::TRY_AGAIN;
            let failures = match (node_failed, node_faults < NODE_FAILURES_FREE) {
                (true, true) => 0,
                (true, false) => user,
                (false, _) => user.max(interrupted),
            };
            let mut jitter = self.jitter.lock();
            report.set_backoff_ms(jitter.backoff(&self.config, failures));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protobuf::Message;
    use raftgrid_proto::v1::{ReportResult, TaskRow};
    use raftgrid_state_machine::{Change, MemRows, Rows, Table};

    struct Empty;

    impl Views for Empty {
        fn view(&self) -> (Arc<dyn Rows + Send + Sync>, u64) {
            (Arc::new(MemRows::default()), 0)
        }
    }

    #[test]
    fn only_failures_without_a_backoff_get_one() {
        let report = |status, backoff_ms| {
            let report =
                ReportResult { final_status: status, backoff_ms, ..ReportResult::default() };
            Command { kind: Some(Command_oneof_kind::report_result(report)), ..Command::default() }
        };
        let mut commands = [
            report(TaskStatus::FAILED, 0),
            report(TaskStatus::FAILED, 7),
            report(TaskStatus::COMPLETED, 0),
        ];
        let before = commands.clone();
        TaskBackoffs::new(Config::local(), Arc::new(Empty)).set_backoffs(&mut commands);
        let Some(Command_oneof_kind::report_result(first)) = &commands[0].kind else {
            panic!("still a report")
        };
        assert!((125..=250).contains(&first.backoff_ms), "{}", first.backoff_ms);
        assert_eq!(commands[1..], before[1..]);
    }

    /// A view with this row as task-1.
    struct OneTask(TaskRow);

    impl Views for OneTask {
        fn view(&self) -> (Arc<dyn Rows + Send + Sync>, u64) {
            let mut rows = MemRows::default();
            let mut row = TaskRow { sequence: 1, ..self.0.clone() };
            row.mut_task().task_id = "task-1".to_owned();
            let value = Some(row.write_to_bytes().expect("rows encode"));
            rows.write(&[
                Change { table: Table::Task, key: 1u64.to_be_bytes().to_vec(), value },
                Change {
                    table: Table::TaskById,
                    key: b"task-1".to_vec(),
                    value: Some(1u64.to_be_bytes().to_vec()),
                },
            ]);
            (Arc::new(rows), 0)
        }
    }

    #[test]
    fn a_failure_of_the_node_is_retried_soon_and_exit_code_75_is_not() {
        let pause_after = |interrupted: u32, exit_code: i32| {
            let report = ReportResult {
                task_id: "task-1".to_owned(),
                final_status: TaskStatus::FAILED,
                infrastructure: true,
                exit_code,
                ..ReportResult::default()
            };
            let mut commands = [Command {
                kind: Some(Command_oneof_kind::report_result(report)),
                ..Command::default()
            }];
            let row = TaskRow { infrastructure_failures: interrupted, ..TaskRow::default() };
            TaskBackoffs::new(Config::local(), Arc::new(OneTask(row))).set_backoffs(&mut commands);
            match commands[0].kind.clone() {
                Some(Command_oneof_kind::report_result(report)) => report.backoff_ms,
                _ => panic!("still a report"),
            }
        };
        for interrupted in 0..=NODE_FAILURES_FREE {
            let pause = pause_after(interrupted, exit_code::CANNOT_RUN);
            assert!((125..=250).contains(&pause), "{interrupted}: {pause}");
        }
        let pause = pause_after(3, exit_code::TRY_AGAIN);
        assert!(pause >= 1_000, "{pause}");
    }

    #[test]
    fn only_the_first_failure_of_a_working_trainer_has_no_backoff() {
        let has_backoff = |ready: bool, user_failures: u32, infrastructure_failures: u32| {
            let task_id = "task-1".to_owned();
            let report = ReportResult {
                task_id,
                final_status: TaskStatus::FAILED,
                ..ReportResult::default()
            };
            let mut commands = [Command {
                kind: Some(Command_oneof_kind::report_result(report)),
                ..Command::default()
            }];
            let row =
                TaskRow { ready, user_failures, infrastructure_failures, ..TaskRow::default() };
            TaskBackoffs::new(Config::local(), Arc::new(OneTask(row))).set_backoffs(&mut commands);
            commands[0].get_report_result().backoff_ms > 0
        };
        assert!(!has_backoff(true, 0, 0));
        assert!(has_backoff(false, 0, 0) && has_backoff(true, 1, 0) && has_backoff(true, 0, 1));
    }
}
