//! Asks the leader to move the new rounds of each train job's archive into an artifact.

use std::collections::BTreeMap;

use raftgrid_state_machine::limits::ARCHIVE_EVERY_ROUNDS;

use crate::types::Action;
use crate::view::View;

#[derive(Debug, Default)]
pub(crate) struct Archives {
    /// By job: how many rounds it had when this leader last asked.
    asked_at_round: BTreeMap<u64, u64>,
}

impl Archives {
    pub(crate) fn step(&mut self, view: &View, actions: &mut Vec<Action>) {
        self.asked_at_round.retain(|job, _| view.jobs.contains_key(job));
        for (job_sequence, job) in view.driven_jobs() {
            let job = job.row.get_job();
            let since = self.asked_at_round.get(&job_sequence).unwrap_or(&job.first_round);
            if job.rounds_committed >= since + ARCHIVE_EVERY_ROUNDS {
                self.asked_at_round.insert(job_sequence, job.rounds_committed);
                actions.push(Action::Archive { job_sequence });
            }
        }
    }
}
