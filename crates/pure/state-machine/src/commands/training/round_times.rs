//! Splits the time of a round into computing, sending, waiting, summing and storing.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{ContributionRow, Job, RoundRow, RoundTimes};

/// Records the times of a committed round. The leader's sum took `sum_ms`.
pub(super) fn record(
    job: &mut Job,
    round: &RoundRow,
    contributions: &[ContributionRow],
    sum_ms: u64,
) {
    let times = split(round, contributions, sum_ms);
    let total = job.mut_total_round_times();
    total.computing_ms += times.computing_ms;
    total.sending_ms += times.sending_ms;
    total.waiting_ms += times.waiting_ms;
    total.summing_ms += times.summing_ms;
    total.storing_ms += times.storing_ms;
    job.set_last_round_times(times);
}

fn split(round: &RoundRow, contributions: &[ContributionRow], sum_ms: u64) -> RoundTimes {
    let open_ms = round.sealed_at_ms.saturating_sub(round.opened_at_ms);
    let closing_ms = round.committed_at_ms.saturating_sub(round.opened_at_ms + open_ms);
    // For each trainer: the time of its steps, and the time until its last gradient.
    let mut trainers: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for row in contributions.iter().filter(|row| !row.digest.is_empty()) {
        let (computing_ms, busy_ms) = trainers.entry(&row.task_id).or_default();
        *computing_ms += u64::from(row.get_description().compute_ms);
        *busy_ms = row.accepted_at_ms.saturating_sub(round.opened_at_ms).clamp(*busy_ms, open_ms);
    }
    let count = trainers.len().max(1) as u64;
    let busy_ms = trainers.values().map(|(_, busy_ms)| busy_ms).sum::<u64>() / count;
    let computing_ms =
        trainers.values().map(|(computing_ms, busy_ms)| computing_ms.min(busy_ms)).sum::<u64>()
            / count;
    // The sum may begin before the round is sealed.
    let summing_ms = sum_ms.min(closing_ms);
    RoundTimes {
        computing_ms,
        sending_ms: busy_ms - computing_ms,
        waiting_ms: open_ms - busy_ms,
        summing_ms,
        storing_ms: closing_ms - summing_ms,
        ..RoundTimes::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gradient(task_id: &str, compute_ms: u32, accepted_at_ms: u64) -> ContributionRow {
        let mut row = ContributionRow {
            task_id: task_id.to_owned(),
            accepted_at_ms,
            ..ContributionRow::default()
        };
        row.digest = vec![1];
        row.mut_description().compute_ms = compute_ms;
        row
    }

    #[test]
    fn the_parts_add_up_to_the_round_whatever_trainers_report() {
        let round = RoundRow {
            opened_at_ms: 1_000,
            sealed_at_ms: 2_000,
            committed_at_ms: 2_500,
            ..Default::default()
        };
        let parts = |contributions: &[ContributionRow], sum_ms| {
            let it = split(&round, contributions, sum_ms);
            [it.computing_ms, it.sending_ms, it.waiting_ms, it.summing_ms, it.storing_ms]
        };
        let usual =
            [gradient("a", 200, 1_300), gradient("b", 800, 2_000), gradient("a", 200, 1_600)];
        assert_eq!(parts(&usual, 300), [600, 200, 200, 300, 200]);
        assert_eq!(parts(&[gradient("a", u32::MAX, 2_000)], u64::MAX), [1_000, 0, 0, 500, 0]);
    }
}
