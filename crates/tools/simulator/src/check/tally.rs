//! Counts how tasks, jobs and rounds ended, so that a reader can see that a run covered every case.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{JobPhase, Phase, TaskRow, TaskStatus};
use raftgrid_state_machine::{Rows, RowsError, views};

use crate::check::ticks;

/// Returns the counts by name.
pub fn tally(rows: &dyn Rows) -> Result<BTreeMap<&'static str, u64>, RowsError> {
    let mut counts: BTreeMap<&'static str, u64> = BTreeMap::new();
    let mut add = |what, by| *counts.entry(what).or_default() += by;
    for status in [TaskStatus::COMPLETED, TaskStatus::FAILED] {
        views::task_rows(rows, status, |row| {
            count_task(&row, &mut add);
            true
        })?;
    }
    let mut jobs = Vec::new();
    views::job_rows(rows, |row| {
        add("job", 1);
        add("job done", u64::from(row.get_job().phase == JobPhase::JOB_COMPLETED));
        if row.get_job().get_spec().field_type == "train" {
            add("train job", 1);
            add("job with sites", u64::from(row.get_job().get_spec().get_train().sites.len() > 1));
            add("job with pinned shards", u64::from(row.get_job().pins_shards));
            add("round with absent shards", row.get_job().rounds_by_absence);
            add("job with a moved shard", u64::from(!row.get_job().roles.is_empty()));
            add("train job done", u64::from(row.get_job().phase == JobPhase::JOB_COMPLETED));
            add("round committed", row.get_job().rounds_committed);
            add("gradient accepted", row.get_job().accepted);
            add("gradient compared", row.get_job().compared);
            add("gradient stale", row.get_job().stale);
            add("gradient again", row.get_job().duplicates);
            add("gradient refused", row.get_job().mismatches + row.get_job().rejected);
            for event in ["resumed", "returned", "branched"] {
                add(
                    event,
                    row.get_job().lineage.iter().filter(|line| line.contains(event)).count() as u64,
                );
            }
            add("train job of a pipeline", u64::from(row.parent_sequence != 0));
            add("output fixed", row.get_job().outputs.len() as u64);
            add("job with a quota", u64::from(!row.get_job().principal.is_empty()));
            jobs.push(row.clone());
        }
        add("gang placed", u64::from(row.get_job().gang_generation > 0));
        true
    })?;
    for job in &jobs {
        for round in job.get_job().first_round..job.get_job().rounds_committed {
            let ledger = views::contributions(rows, &job.get_job().job_id, round)?;
            let refused = ledger.iter().flat_map(|row| &row.refused);
            add(
                "gradient withdrawn",
                refused.filter(|one| one.outcome == "WITHDRAWN").count() as u64,
            );
            let unstored = ledger.iter().filter(|row| row.get_description().replayed_rounds > 0);
            add("gradient with an older state", unstored.count() as u64);
        }
    }
    add("tick fired", ticks::fired(rows)?);
    Ok(counts)
}

fn count_task(row: &TaskRow, add: &mut impl FnMut(&'static str, u64)) {
    let task = row.get_task();
    add("task", 1);
    add("attempt", u64::from(task.attempt));
    match task.phase {
        Phase::PHASE_COMPLETED => add("task completed", 1),
        Phase::PHASE_CANCELLED => add("task cancelled", 1),
        Phase::PHASE_DEPENDENCY_FAILED => add("task without its dependency", 1),
        _ => add("task failed", 1),
    }
}
