//! The rounds from which a job can begin (decision 0073). Each has a model, the states of the
//! optimizer and the shards, and the position in the data.
//!
//! Each commit adds one. A large state of a shard is stored later or never, so a round may be
//! incomplete for a while. The older the rounds, the fewer of them are kept.

use std::collections::BTreeSet;

use protobuf::Message;
use raftgrid_proto::limits::REPLAYED_ROUNDS_MAX;
use raftgrid_proto::v1::{
    ArtifactState, Comparisons, ContributionRow, JobRow, KeptRoundRow, KeptShard,
};

use crate::commands::artifacts::artifact_deletion::end_reference;
use crate::commands::artifacts::derived_artifacts::lineage_inputs;
use crate::error::Fault;
use crate::limits::{KEPT_ROUNDS_MAX, KEPT_STATES_MAX};
use crate::machine::Machine;
use crate::rows::{Rows, RowsError, Table};
use crate::tables::{ArtifactReferences, Reference};
use crate::text_limits::parse_number;
use crate::{keys, read, views};

/// Keeps the round that follows a commit. `contributions` are those of the committed one. The
/// caller writes the job.
pub(super) fn add(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    contributions: &[ContributionRow],
) -> Result<(), Fault> {
    add_states(machine, job_row, contributions)?;
    add_returned_shards(machine, job_row, contributions)?;
    let job = job_row.get_job();
    let mut row = KeptRoundRow {
        round: job.rounds_committed,
        model_artifact: parse_number(&job.model_artifact).unwrap_or_default(),
        optimizer_state_artifact: parse_number(&job.optimizer_state_artifact).unwrap_or_default(),
        optimizer: job.optimizer.clone(),
        ledger_hash: job.ledger_hash.clone(),
        row_total: job_row.row_total,
        row_cursors: job_row.row_cursors.clone(),
        comparisons: Some(views::comparisons(&machine.rows, job_row)?).into(),
        ..KeptRoundRow::default()
    };
    for shard in 0..job.get_spec().get_train().shards {
        row.shards.push(match of_shard(contributions, shard) {
            Some(last) => kept_shard(last),
            None => {
                let last = views::previous_contribution(&machine.rows, job_row, row.round, shard)?;
                if job.is_elastic() { absent_shard(&last) } else { kept_shard(&last) }
            }
        });
    }
    put(machine, job_row, &row);
    Ok(())
}

fn kept_shard(last: &ContributionRow) -> KeptShard {
    let state = newest_state(last).filter(|(after_round, _)| *after_round == last.round);
    KeptShard {
        state_artifact: state.unwrap_or_default().1.to_owned(),
        is_missing: state.is_none(),
        after_round: last.round,
        ..KeptShard::default()
    }
}

fn absent_shard(last: &ContributionRow) -> KeptShard {
    let state_artifact = last.newest_state().artifact.to_owned();
    KeptShard { state_artifact, is_absent: true, ..KeptShard::default() }
}

/// Gives the committed round the states with which shards have returned to it, so that their steps
/// can be replayed. The caller writes the job.
fn add_returned_shards(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    contributions: &[ContributionRow],
) -> Result<(), Fault> {
    let job = job_row.get_job();
    let round = job.rounds_committed - 1;
    // The origin of a job never changes.
    if !job.is_elastic() || round == job.first_round {
        return Ok(());
    }
    let Some(mut row) = read::kept_round(&machine.rows, job_row.sequence, round)? else {
        return Ok(());
    };
    forget(job_row, &row);
    let reference = Reference::KeptRound(job_row.sequence, round);
    for (shard, kept) in (0..).zip(row.shards.iter_mut()).filter(|(_, kept)| kept.is_absent) {
        let state = of_shard(contributions, shard).map(ContributionRow::first_state);
        if let Some(state) = state.filter(|state| state.age == 1 && !state.is_outdated) {
            end_reference(machine, &kept.state_artifact, reference)?;
            state.artifact.clone_into(&mut kept.state_artifact);
            kept.is_absent = false;
        }
    }
    put(machine, job_row, &row);
    Ok(())
}

/// Gives the incomplete rounds the states that these contributions name, and deletes those that
/// will never get theirs. The caller writes the job.
pub(super) fn add_states(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    contributions: &[ContributionRow],
) -> Result<(), Fault> {
    for round in job_row.incomplete_rounds.clone() {
        let old = get(machine, job_row, round)?;
        let mut is_lost =
            round + u64::from(REPLAYED_ROUNDS_MAX) < job_row.get_job().rounds_committed;
        let mut new = old.clone();
        for (shard, kept) in (0..).zip(new.shards.iter_mut()).filter(|(_, kept)| kept.is_missing) {
            match of_shard(contributions, shard).and_then(newest_state) {
                Some((after_round, state)) if after_round == kept.after_round => {
                    kept.state_artifact = state.to_owned();
                    kept.is_missing = false;
                }
                Some((after_round, _)) => is_lost |= after_round > kept.after_round,
                None => {}
            }
        }
        if is_lost {
            delete(machine, job_row, &old)?;
        } else if new != old {
            forget(job_row, &old);
            put(machine, job_row, &new);
        }
    }
    Ok(())
}

/// `contributions` are sorted by shard.
fn of_shard(contributions: &[ContributionRow], shard: u32) -> Option<&ContributionRow> {
    let at = contributions.binary_search_by_key(&shard, |row| row.shard).ok()?;
    Some(&contributions[at]).filter(|row| !row.digest.is_empty())
}

/// Returns the newest stored state that a contribution names, and the round of the step that made
/// it.
fn newest_state(row: &ContributionRow) -> Option<(u64, &str)> {
    let state = Some(row.state_for_other_program()).filter(|state| !state.is_outdated)?;
    Some((row.round.checked_sub(state.age.into())?, state.artifact))
}

/// Counts a second computation for a committed round in the kept rounds after it. The caller
/// writes the job, and counts its size.
pub(super) fn count_comparison(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    round: u64,
    count: fn(&mut Comparisons),
) -> Result<(), Fault> {
    let kept = job_row.get_job().kept_rounds.iter().chain(&job_row.incomplete_rounds);
    let later: Vec<u64> = kept.copied().filter(|kept| *kept > round).collect();
    for kept in later {
        let mut row = get(machine, job_row, kept)?;
        forget(job_row, &row);
        count(row.mut_comparisons());
        put(machine, job_row, &row);
    }
    Ok(())
}

pub(crate) fn is_complete(row: &KeptRoundRow) -> bool {
    row.shards.iter().all(|shard| !shard.is_missing)
}

fn artifacts(row: &KeptRoundRow) -> impl Iterator<Item = u64> {
    let states = row.shards.iter().map(|shard| shard.state_artifact.as_str());
    let states = states.filter_map(parse_number);
    [row.model_artifact, row.optimizer_state_artifact].into_iter().chain(states)
}

/// People may delete the artifacts of a job that has ended.
pub(crate) fn has_artifacts(rows: &dyn Rows, row: &KeptRoundRow) -> Result<bool, RowsError> {
    for id in artifacts(row) {
        if read::artifact(rows, id)?
            .is_none_or(|artifact| artifact.state != ArtifactState::ARTIFACT_COMMITTED)
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The job must list the round.
pub(super) fn get(
    machine: &Machine<'_>,
    job_row: &JobRow,
    round: u64,
) -> Result<KeptRoundRow, RowsError> {
    let row = read::kept_round(&machine.rows, job_row.sequence, round)?;
    row.ok_or_else(|| {
        RowsError(format!(
            "job {} lists the kept round {round}, which has no row",
            job_row.sequence
        ))
    })
}

/// Writes a round that the job doesn't list. The caller writes the job.
pub(super) fn put(machine: &mut Machine<'_>, job_row: &mut JobRow, row: &KeptRoundRow) {
    artifacts(row).for_each(|id| {
        ArtifactReferences::add(machine, id, Reference::KeptRound(job_row.sequence, row.round))
    });
    machine.put(Table::KeptRound, keys::pair(job_row.sequence, row.round), row);
    job_row.ledger_bytes += u64::from(row.compute_size());
    let list = if is_complete(row) {
        &mut job_row.mut_job().kept_rounds
    } else {
        &mut job_row.incomplete_rounds
    };
    list.insert(list.partition_point(|other| *other < row.round), row.round);
}

fn forget(job_row: &mut JobRow, row: &KeptRoundRow) {
    job_row.ledger_bytes = job_row.ledger_bytes.saturating_sub(row.compute_size().into());
    job_row.incomplete_rounds.retain(|round| *round != row.round);
    job_row.mut_job().kept_rounds.retain(|round| *round != row.round);
}

fn delete(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    row: &KeptRoundRow,
) -> Result<(), Fault> {
    forget(job_row, row);
    machine.delete(Table::KeptRound, keys::pair(job_row.sequence, row.round));
    let reference = Reference::KeptRound(job_row.sequence, row.round);
    artifacts(row).try_for_each(|id| end_reference(machine, &id.to_string(), reference))
}

/// Deletes the rounds that need one of these artifacts. The job's origin stays, because the ledger
/// begins there. The caller writes the job.
pub(crate) fn delete_those_with(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    artifact_ids: &BTreeSet<u64>,
) -> Result<(), Fault> {
    for round in [without_origin(job_row), job_row.incomplete_rounds.clone()].concat() {
        let row = get(machine, job_row, round)?;
        if artifacts(&row).any(|id| artifact_ids.contains(&id)) {
            delete(machine, job_row, &row)?;
        }
    }
    Ok(())
}

/// Deletes rounds of a job until they had `left` artifacts. Returns whether all are gone.
pub(crate) fn remove(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    left: &mut usize,
) -> Result<bool, Fault> {
    while let Some(round) =
        job_row.get_job().kept_rounds.iter().chain(&job_row.incomplete_rounds).next().copied()
    {
        if *left == 0 {
            return Ok(false);
        }
        let row = get(machine, job_row, round)?;
        *left = left.saturating_sub(artifacts(&row).count());
        delete(machine, job_row, &row)?;
    }
    Ok(true)
}

/// Deletes complete rounds until they fit their number and their budget. The newest one stays, and
/// so does the job's origin.
pub(super) fn thin_out(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    budget: u64,
) -> Result<(), Fault> {
    let shards = job_row.get_job().get_spec().get_train().shards;
    let rounds_max = KEPT_ROUNDS_MAX.min(KEPT_STATES_MAX / shards.max(1) as usize);
    loop {
        let kept = without_origin(job_row);
        let Some(round) = least_useful(&kept) else { return Ok(()) };
        let bytes_of = |rounds| stored_bytes(machine, job_row, rounds);
        // Small rounds follow each other fast, so only the newest one is measured.
        let are_small = || {
            Ok::<_, RowsError>(
                bytes_of(&kept[kept.len() - 1..])? <= budget / KEPT_ROUNDS_MAX as u64,
            )
        };
        if kept.len() <= rounds_max && (are_small()? || bytes_of(&kept)? <= budget) {
            return Ok(());
        }
        let row = get(machine, job_row, round)?;
        delete(machine, job_row, &row)?;
    }
}

/// Returns false if only the newest complete round and the job's origin are left.
pub(super) fn delete_least_useful(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
) -> Result<bool, Fault> {
    let Some(round) = least_useful(&without_origin(job_row)) else { return Ok(false) };
    let row = get(machine, job_row, round)?;
    delete(machine, job_row, &row)?;
    Ok(true)
}

fn without_origin(job_row: &JobRow) -> Vec<u64> {
    let job = job_row.get_job();
    job.kept_rounds.iter().copied().filter(|round| *round != job.first_round).collect()
}

/// Returns the round whose deletion leaves the smallest gap, relative to its age. Never the newest.
fn least_useful(kept: &[u64]) -> Option<u64> {
    let newest = *kept.last()?;
    let gap =
        |at: usize| u128::from(kept[at + 1] - at.checked_sub(1).map_or(0, |before| kept[before]));
    let age = |at: usize| u128::from(newest - kept[at]);
    (0..kept.len() - 1)
        .min_by(|a, b| (gap(*a) * age(*b)).cmp(&(gap(*b) * age(*a))))
        .map(|at| kept[at])
}

/// Returns the size of the artifacts that these rounds need. A derived one counts with its inputs.
fn stored_bytes(machine: &Machine<'_>, job_row: &JobRow, rounds: &[u64]) -> Result<u64, RowsError> {
    let mut open = Vec::new();
    let mut seen = BTreeSet::new();
    let mut bytes = 0_u64;
    for round in rounds {
        open.extend(artifacts(&get(machine, job_row, *round)?));
    }
    while let Some(id) = open.pop() {
        match seen.insert(id).then(|| read::artifact(&machine.rows, id)).transpose()?.flatten() {
            Some(row) if row.has_lineage() => open.extend(lineage_inputs(row.get_lineage())),
            Some(row) => bytes = bytes.saturating_add(row.content_bytes()),
            None => {}
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_round_is_near_each_round_relative_to_its_age() {
        let mut kept = Vec::new();
        let newest = 100_000;
        for round in 1..=newest {
            kept.push(round);
            let deleted = least_useful(&kept).filter(|_| kept.len() > KEPT_ROUNDS_MAX);
            kept.retain(|round| Some(*round) != deleted);
        }
        assert_eq!(kept[KEPT_ROUNDS_MAX - 4..], [newest - 3, newest - 2, newest - 1, newest]);
        for pair in kept.windows(2) {
            assert!(pair[1] - pair[0] <= 1 + (newest - pair[1]) / 2, "{kept:?}");
        }
    }
}
