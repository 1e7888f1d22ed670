//! Gives waiting shards to trainers that have joined during a round (decision 0058).
//!
//! The next round would move these shards anyway, so their states travel no more often. But the
//! open round ends up to several steps earlier.

use std::collections::BTreeMap;

use raftgrid_proto::limits::MOVED_STEP_MS_MIN;
use raftgrid_proto::v1::ShardAssignment;

use crate::trainers::Trainer;
use crate::view::{JobView, RoundView};

/// Returns the new assignments of the shards that should move. The trainers' unfinished work is
/// already counted, and `live` are the assignments that they work on, the oldest first.
pub(crate) fn plan_moves(
    job: &JobView,
    head: &RoundView,
    live: &[&ShardAssignment],
    trainers: &mut [Trainer<'_>],
) -> Vec<ShardAssignment> {
    let mut newcomers: Vec<_> = trainers.iter_mut().filter(|it| is_newcomer(head, it)).collect();
    let mut moves = Vec::new();
    // The shard that would begin last moves first.
    for (shard, steps_before) in waiting_shards(live).into_iter().rev() {
        if !has_long_steps(job, shard) || head.submitted.contains_key(&shard) {
            continue;
        }
        let ends_earlier = |it: &Trainer<'_>| it.may_compute(shard) && it.unfinished < steps_before;
        let able = newcomers.iter_mut().filter(|it| ends_earlier(it));
        if let Some(trainer) = able.min_by_key(|it| (it.unfinished, it.sequence)) {
            moves.push(trainer.take(shard, false));
        }
    }
    moves
}

/// A trainer that has only finished early takes nothing. The others are about to finish too, and
/// the shard would move again in each round.
fn is_newcomer(head: &RoundView, trainer: &Trainer<'_>) -> bool {
    let is_idle = trainer.unfinished == 0 && !trainer.may_hang;
    is_idle && head.assignments.values().all(|it| it.get_assignment().task_id != trainer.task_id)
}

/// Returns the shards that no trainer has begun, each with the number of steps that its trainer
/// makes before it. They are sorted by that number.
fn waiting_shards(live: &[&ShardAssignment]) -> Vec<(u32, usize)> {
    let mut steps_of: BTreeMap<&str, usize> = BTreeMap::new();
    let mut waiting = Vec::new();
    for assignment in live {
        let steps = steps_of.entry(&assignment.task_id).or_default();
        if *steps > 0 && !assignment.verify {
            waiting.push((assignment.shard, *steps));
        }
        *steps += 1;
    }
    waiting.sort_by_key(|(_, steps_before)| *steps_before);
    waiting
}

fn has_long_steps(job: &JobView, shard: u32) -> bool {
    let last = job.before.submitted.get(&shard);
    last.is_some_and(|row| u64::from(row.get_description().compute_ms) >= MOVED_STEP_MS_MIN)
}
