//! Questions to the controllers, which answer them in the same step.

use std::collections::BTreeMap;
use std::mem::take;

use raftgrid_controllers::{Explanation, Input, KvLeaseTime};
use raftgrid_proto::v1::ExplainTaskResponse;

use crate::leader::explain;
use crate::ports::{CallError, Callback};

pub(crate) enum Question {
    /// Why this task waits.
    Explain(String, Callback<Option<ExplainTaskResponse>>),
    /// The time of a lease of the etcd API, after renewing it if `renew`.
    KvLease { lease: i64, renew: bool, done: Callback<Option<KvLeaseTime>> },
}

impl Question {
    pub(crate) fn fail(self, error: CallError) {
        match self {
            Self::Explain(_, done) => done(Err(error)),
            Self::KvLease { done, .. } => done(Err(error)),
        }
    }
}

/// The questions of a turn, by ticket.
#[derive(Default)]
pub(crate) struct Questions {
    open: BTreeMap<u64, Question>,
}

impl Questions {
    /// Returns the input that asks the controllers.
    pub(crate) fn ask(&mut self, ticket: u64, question: Question) -> Input {
        let input = match &question {
            Question::Explain(task_id, _) => Input::Explain { ticket, task_id: task_id.clone() },
            Question::KvLease { lease, renew, .. } => {
                Input::KvLease { ticket, lease: *lease, renew: *renew }
            }
        };
        self.open.insert(ticket, question);
        input
    }

    pub(crate) fn explained(&mut self, ticket: u64, explanation: Option<Box<Explanation>>) {
        if let Some(Question::Explain(task_id, done)) = self.open.remove(&ticket) {
            done(Ok(explanation.map(|explanation| explain::to_response(task_id, *explanation))));
        }
    }

    pub(crate) fn lease_time(&mut self, ticket: u64, time: Option<KvLeaseTime>) {
        if let Some(Question::KvLease { done, .. }) = self.open.remove(&ticket) {
            done(Ok(time));
        }
    }

    /// Fails the questions that this turn did not answer. That happens only while a new leader
    /// loads its state.
    pub(crate) fn refuse(&mut self) {
        for (_, question) in take(&mut self.open) {
            question.fail(CallError::Unavailable("a new leader is taking over".to_owned()));
        }
    }
}
