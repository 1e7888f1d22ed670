//! What the process of a pinned shard can't do.

use raftgrid_proto::v1::NextShardsResponse;

use super::Trainer;
use crate::check::Checks;

impl Trainer {
    /// Whether the process ends with its current step, because it only verifies that.
    pub(super) fn verifies(&self) -> bool {
        self.steps.front().is_some_and(|step| !step.gradient_digest.is_empty())
    }

    /// A loop can neither change its shard nor jump over a round.
    pub(super) fn check_runs_forward(&mut self, answer: &NextShardsResponse, checks: &mut Checks) {
        let step = answer.steps.first().or(answer.step_after_end.as_ref());
        let Some(step) = step.filter(|_| self.scenario.pins_shards) else { return };
        let (round, shard) = self.last_step.unwrap_or((step.round, step.shard));
        if step.shard != shard || step.round > round + 1 {
            checks.add_violation(format!(
                "a process of {} got round {} shard {} after round {round} shard {shard}",
                self.lease.task_id, step.round, step.shard
            ));
        }
        self.last_step = Some((step.round.max(round), shard));
    }
}
