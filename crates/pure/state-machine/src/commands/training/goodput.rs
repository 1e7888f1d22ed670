//! Adds up how the trainers of a job spend their time on nodes.
//!
//! Each commit of a round accounts for the time since the commit before. The rows say how long each
//! attempt had its node. So the parts add up to that time, whatever a trainer reports.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{AttemptEnd, AttemptRecord, ContributionRow, Goodput, JobRow, RoundRow};

use super::advice::{self, Circumstances};
use crate::read;
use crate::round_policy::is_opening;
use crate::rows::{Rows, RowsError};

/// The steps of one attempt that count in a round.
#[derive(Clone, Copy, Default)]
struct Work {
    computing_ms: u64,
    repeated_ms: u64,
    /// When the ledger got the last of them.
    accepted_at_ms: u64,
}

/// Accounts for the time up to the commit of this round. The caller writes the job.
pub(super) fn record(
    rows: &dyn Rows,
    job_row: &mut JobRow,
    round: &RoundRow,
    contributions: &[ContributionRow],
) -> Result<(), RowsError> {
    let job = job_row.get_job();
    // After a return to an earlier round, the tasks have attempts of the job before.
    let from_ms = job_row.goodput_until_ms.max(job.created_at_ms as u64);
    let weighs_by_updates = job.pins_shards && job.get_spec().get_train().shards > 1;
    let mut goodput = job.get_goodput().clone();
    let mut by_attempt: BTreeMap<(&str, u32), Work> = BTreeMap::new();
    for row in contributions.iter().filter(|row| !row.digest.is_empty()) {
        let description = row.get_description();
        let work = by_attempt.entry((&row.task_id, row.attempt)).or_default();
        work.computing_ms += u64::from(description.compute_ms);
        work.repeated_ms += u64::from(description.repeated_ms);
        work.accepted_at_ms = work.accepted_at_ms.max(row.accepted_at_ms);
        goodput.steps += 1;
        if weighs_by_updates {
            let updates = f64::from_bits(description.weight_bits) as u64;
            goodput.updates = goodput.updates.saturating_add(updates);
        }
    }
    let mut has_lost_a_node = false;
    let waited_ms = goodput.waiting_ms;
    for trainer in read::tasks_of_job(rows, job_row.sequence)? {
        for attempt in trainer.get_attempts() {
            has_lost_a_node |= attempt.end == AttemptEnd::ATTEMPT_LOST;
            let work = by_attempt.get(&(trainer.get_task().get_task_id(), attempt.attempt));
            add_attempt(&mut goodput, attempt, work.copied().unwrap_or_default(), from_ms, round);
        }
    }
    if job.pins_shards && is_opening(job_row, round.round) {
        // The trainers wait for each other's start, which no setting for waiting would shorten.
        let starts_ms = std::mem::replace(&mut goodput.waiting_ms, waited_ms) - waited_ms;
        goodput.starting_ms = goodput.starting_ms.saturating_add(starts_ms);
    }
    let delay = contributions.iter().map(|row| row.get_description().delay).max().unwrap_or(0);
    goodput.advice =
        advice::for_job(job, &goodput, Circumstances { has_lost_a_node, delay }).into();
    job_row.goodput_until_ms = round.committed_at_ms;
    job_row.mut_job().set_goodput(goodput);
    Ok(())
}

/// Adds the attempt's time from `from_ms` to the commit of the round.
fn add_attempt(
    goodput: &mut Goodput,
    attempt: &AttemptRecord,
    work: Work,
    from_ms: u64,
    round: &RoundRow,
) {
    let is_open = attempt.end == AttemptEnd::ATTEMPT_OPEN;
    let begin_ms = attempt.assigned_ms.max(from_ms);
    let end_ms = if is_open { round.committed_at_ms } else { attempt.ended_ms };
    let ready_ms = if attempt.ready_ms == 0 { end_ms } else { attempt.ready_ms.max(begin_ms) };
    let mut left_ms = end_ms.saturating_sub(begin_ms);
    let mut spend = |part_ms: &mut u64, wanted_ms: u64| {
        let spent_ms = wanted_ms.min(left_ms);
        left_ms -= spent_ms;
        *part_ms = part_ms.saturating_add(spent_ms);
    };
    spend(&mut goodput.starting_ms, ready_ms.saturating_sub(begin_ms));
    spend(&mut goodput.computing_ms, work.computing_ms);
    spend(&mut goodput.repeating_ms, work.repeated_ms);
    let has_lost_its_step =
        !is_open && attempt.end != AttemptEnd::ATTEMPT_COMPLETED && work.accepted_at_ms == 0;
    if has_lost_its_step {
        spend(&mut goodput.repeating_ms, u64::MAX);
    }
    let busy_ms = work.accepted_at_ms.saturating_sub(ready_ms);
    let sending_ms = busy_ms.saturating_sub(work.computing_ms + work.repeated_ms);
    let closing_ms = end_ms.saturating_sub(round.sealed_at_ms);
    // Before its first step, a script also downloads the model, and may prepare its data.
    let is_first_step = attempt.ready_ms >= from_ms;
    spend(
        if is_first_step { &mut goodput.starting_ms } else { &mut goodput.syncing_ms },
        sending_ms,
    );
    spend(&mut goodput.syncing_ms, closing_ms);
    spend(&mut goodput.waiting_ms, u64::MAX);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns computing, starting, waiting, syncing and repeating, for a round that is open from
    /// 1,000 to 2,000, and is committed at 2,100.
    fn parts(attempt: &AttemptRecord, work: Work) -> Vec<u64> {
        let round = RoundRow { sealed_at_ms: 2_000, committed_at_ms: 2_100, ..RoundRow::default() };
        let mut goodput = Goodput::default();
        add_attempt(&mut goodput, attempt, work, 1_000, &round);
        goodput.parts().map(|(_, ms)| ms).collect()
    }

    fn attempt(assigned_ms: u64, ready_ms: u64) -> AttemptRecord {
        AttemptRecord { assigned_ms, ready_ms, ..AttemptRecord::default() }
    }

    #[test]
    fn each_loss_has_its_cause() {
        let step = Work { computing_ms: 300, repeated_ms: 0, accepted_at_ms: 1_350 };
        assert_eq!(parts(&attempt(1, 2), step), [300, 0, 650, 150, 0]);
        let after_replay = Work { repeated_ms: 250, accepted_at_ms: 2_000, ..step };
        assert_eq!(parts(&attempt(1_200, 1_400), after_replay), [300, 250, 0, 100, 250]);
        assert_eq!(parts(&attempt(1_200, 0), Work::default()), [0, 900, 0, 0, 0]);
        assert_eq!(parts(&attempt(1, 2), Work::default()), [0, 0, 1_000, 100, 0]);
    }

    #[test]
    fn an_attempt_counts_only_until_its_end() {
        let failed_at =
            |ended_ms| AttemptRecord { ended_ms, end: AttemptEnd::ATTEMPT_FAILED, ..attempt(1, 2) };
        assert_eq!(parts(&failed_at(1_200), Work::default()), [0, 0, 0, 0, 200]);
        assert_eq!(parts(&failed_at(900), Work::default()), [0; 5]);
    }

    #[test]
    fn a_trainer_cannot_report_more_time_than_it_had() {
        let boast = Work { computing_ms: 9_000, repeated_ms: 9_000, accepted_at_ms: 1_350 };
        assert_eq!(parts(&attempt(1, 2), boast), [1_100, 0, 0, 0, 0]);
    }
}
