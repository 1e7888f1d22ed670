//! The checkers of a run. They see only log entries, table rows, messages and answers, and don't
//! use the code that they check.

pub mod acknowledged;
pub mod cancels;
pub mod kv;
pub mod log;
pub mod promise;
pub mod state;
pub mod tally;
pub mod ticks;
pub mod training;
pub mod violation;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_raft_driver::{NodeId, Role, Status, Term};
use raftgrid_state_machine::RowsError;

use crate::linearizability::{History, TaskEvent, check_positions, check_tasks, search};

/// Turns rows that can't be read into a violation.
pub fn violations_or_error(result: Result<Vec<String>, RowsError>) -> Vec<String> {
    result.unwrap_or_else(|error| vec![error.to_string()])
}

/// What has been recorded of a run, and the violations that were found.
#[derive(Default)]
pub struct Checks {
    /// The leader of each term.
    leaders: BTreeMap<Term, NodeId>,
    pub logs: log::Logs,
    pub promises: promise::Promises,
    pub states: state::States,
    /// The operations of all clients.
    pub history: History,
    /// Jobs, schedules, dependent tasks and artifacts that were acknowledged.
    pub taken: Vec<acknowledged::Accepted>,
    /// Ids of the tasks that a client tried to cancel.
    pub cancel_requests: BTreeSet<String>,
    pub training: training::Training,
    /// What clients and workers learned about tasks.
    pub task_events: Vec<TaskEvent>,
    violations: Vec<String>,
}

impl Checks {
    /// Records a violation.
    pub fn add_violation(&mut self, what: impl ToString) {
        if self.violations.len() < crate::limits::VIOLATIONS_MAX {
            self.violations.push(what.to_string());
        }
    }

    pub fn violations(&self) -> &[String] {
        &self.violations
    }

    /// Checks and forgets what clients have seen, because a restore ends their cluster.
    pub fn end_cluster(&mut self) {
        self.check_history();
        let old = std::mem::take(self);
        self.training = old.training;
        self.cancel_requests = old.cancel_requests;
        self.violations = old.violations;
    }

    /// Checks election safety: each term has at most one leader.
    pub fn check_status(&mut self, status: &Status) {
        if status.role != Role::Leader {
            return;
        }
        let first = *self.leaders.entry(status.term).or_insert(status.node);
        if first != status.node {
            self.add_violation(format!(
                "term {} has two leaders: {first} and {}",
                status.term, status.node
            ));
        }
    }

    /// Checks the whole history of the clients' operations.
    pub fn check_history(&mut self) {
        let mut found: Vec<String> = Vec::new();
        // After a resumption, a trainer's id stands for several tasks. Each of them may succeed.
        for event in &mut self.task_events {
            if let TaskEvent::Reported { task, epoch, .. } = event
                && task
                    .rsplit_once('/')
                    .is_some_and(|(job, _)| self.training.interrupted.contains(job))
            {
                *task = format!("{task} under lease {epoch}");
            }
        }
        found.extend(
            check_positions(&self.history).iter().map(|violation| format!("history: {violation}")),
        );
        found.extend(
            check_tasks(&self.task_events).iter().map(|violation| format!("tasks: {violation}")),
        );
        let searched = search(&self.history);
        found.extend(searched.violations.iter().map(|violation| format!("history: {violation}")));
        found.extend(
            searched
                .undecided
                .iter()
                .map(|key| format!("history of {key}: the search was given up")),
        );
        found.into_iter().for_each(|violation| self.add_violation(violation));
    }
}
