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
        let first = answer.steps.first().or(answer.step_after_end.as_ref());
        let Some(first) = first.filter(|_| self.scenario.pins_shards) else { return };
        let (mut round, shard) = self.last_step.unwrap_or((first.round, first.shard));
        self.last_step = Some((first.round.max(round), shard));
        for step in std::iter::once(first).chain(answer.steps.iter().skip(1)) {
            if step.shard != shard || step.round > round + 1 {
                checks.add_violation(format!(
                    "a process of {} got round {} shard {} after round {round} shard {shard}",
                    self.lease.task_id, step.round, step.shard
                ));
            }
            round = round.max(step.round);
        }
    }

    /// Notes that the process begins a later step of the same answer.
    pub(super) fn note_next_step(&mut self) {
        if let (Some((round, _)), Some(step)) = (&mut self.last_step, self.steps.front()) {
            *round = step.round.max(*round);
        }
    }
}
