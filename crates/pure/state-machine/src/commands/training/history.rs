//! The optional history of train jobs: gradients to compute rounds again, older models, and kept
//! rounds.
//!
//! It has one budget, the job's `keep_bytes`. It also gives way when a quota is nearly full, so a
//! job pauses only if its next round needs the space.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{ArtifactRow, ArtifactState, JobRow, UsageRow};

use super::{kept_rounds, round_retention};
use crate::commands::access::group_quotas;
use crate::commands::artifacts::artifact_deletion::SHARD_STATE_KIND;
use crate::commands::artifacts::holds;
use crate::error::Fault;
use crate::limits::{
    CHAIN_CHECKPOINT_SIZES, FREE_SHARE_OF_QUOTA, HISTORY_RELEASES_PER_COMMIT,
    HISTORY_RELEASES_PER_UPLOAD, KEEP_BYTES_DEFAULT, MODELS_KEPT_MIN, RECENT_SHARE_OF_HISTORY,
    SHRUNK_JOBS_MAX, UNCLAIMED_UPLOADS_MAX,
};
use crate::machine::Machine;
use crate::rows::{Rows as _, Table};
use crate::tables::JobTable;
use crate::{keys, read, views};

/// Whether more history must go than one command may delete.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trimming {
    Finished,
    Unfinished,
}

/// Deletes what exceeds the budget or the quotas after a commit. The sizes are those of the new
/// model, and of the states of the optimizer and the shards. The caller writes the job.
pub(super) fn trim(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    model_bytes: u64,
    state_bytes: u64,
    principal_bytes_max: u64,
) -> Result<Trimming, Fault> {
    let budget = match job_row.get_job().get_spec().get_train().keep_bytes {
        0 => KEEP_BYTES_DEFAULT,
        bytes => bytes,
    };
    // The newest gradients get one share, and the newest models another.
    let share = budget / RECENT_SHARE_OF_HISTORY;
    let round_bytes = round_retention::gradient_bytes(job_row) + model_bytes + state_bytes;
    kept_rounds::thin_out(machine, job_row, budget - 2 * share)?;
    round_retention::after_commit(
        machine,
        job_row,
        share / round_bytes.max(1),
        share / model_bytes.max(1),
    )?;
    if raftgrid_base::mutant::on("history_ignores_quota") {
        return Ok(Trimming::Finished);
    }
    make_room(machine, job_row, round_bytes, principal_bytes_max)
}

/// A job's own history leaves room for other uploads too. That of other jobs in its group goes only
/// if its next round doesn't fit.
fn make_room(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    round_bytes: u64,
    principal_bytes_max: u64,
) -> Result<Trimming, Fault> {
    let group = group_of(&job_row.get_job().principal).to_owned();
    for _ in 0..HISTORY_RELEASES_PER_COMMIT {
        let quotas = quotas(machine, job_row, principal_bytes_max)?;
        let free = |(used, quota): &(u64, u64)| quota.saturating_sub(*used);
        let is_full = quotas.iter().any(|it| free(it) < round_bytes);
        let is_tight = quotas.iter().any(|it| free(it) < round_bytes + it.1 / FREE_SHARE_OF_QUOTA);
        // A third computation needs the inputs of its round.
        let must_shrink = is_full || (is_tight && !job_row.has_dispute());
        let has_shrunk = (must_shrink && shrink(machine, job_row)?)
            || (is_full && shrink_any(machine, &group, Some(job_row.sequence))?);
        if !has_shrunk {
            return Ok(Trimming::Finished);
        }
    }
    Ok(Trimming::Unfinished)
}

/// Returns by how much a job may exceed its group's quota. These bytes go by themselves, and a user
/// can't delete them: the updates since the last checkpoint, the models that a replay needs, and
/// uploads that no gradient has claimed. `model` and `state` are the newest ones.
pub(super) fn transient_bytes(
    machine: &Machine<'_>,
    job_row: &JobRow,
    model: &ArtifactRow,
    state: &ArtifactRow,
) -> Result<u64, Fault> {
    let usage = group_quotas::artifact_bytes(machine, group_of(&job_row.get_job().principal))?;
    if usage.is_none_or(|(used, quota)| used <= quota) {
        return Ok(0);
    }
    let replayed =
        round_retention::models_of_replays(machine, job_row)?.saturating_sub(MODELS_KEPT_MIN);
    let round_bytes = model.total_bytes + state.total_bytes;
    Ok((CHAIN_CHECKPOINT_SIZES + replayed) * round_bytes + unclaimed_bytes(machine, job_row)?)
}

fn unclaimed_bytes(machine: &Machine<'_>, job_row: &JobRow) -> Result<u64, Fault> {
    let from = keys::number(job_row.sequence);
    let mut newest = Vec::new();
    machine.rows.scan_back(
        Table::ArtifactByJob,
        &from,
        &keys::after_prefix(&from),
        &mut |key, _| {
            newest.extend(keys::last_number(key));
            newest.len() < UNCLAIMED_UPLOADS_MAX
        },
    )?;
    let mut bytes = 0;
    for artifact_id in newest {
        let row = read::artifact(&machine.rows, artifact_id)?.unwrap_or_default();
        let is_unnamed_state =
            row.kind == SHARD_STATE_KIND && row.expires_ms != 0 && row.names.is_empty();
        let is_begun = row.state == ArtifactState::ARTIFACT_BEGUN && !row.has_lineage();
        if is_unnamed_state || is_begun {
            bytes += row.content_bytes();
        }
    }
    for task_id in &job_row.get_job().task_ids {
        bytes += holds::state_bytes(machine, task_id)?;
    }
    Ok(bytes)
}

/// Returns the used and allowed bytes of the job's group, its owner and each replica, if limited.
fn quotas(
    machine: &Machine<'_>,
    job_row: &JobRow,
    principal_bytes_max: u64,
) -> Result<Vec<(u64, u64)>, Fault> {
    let group = group_of(&job_row.get_job().principal);
    let mut found = Vec::from_iter(group_quotas::artifact_bytes(machine, group)?);
    if principal_bytes_max > 0 {
        let used = views::principal_bytes(&machine.rows, &job_row.get_job().principal)?;
        found.push((used, principal_bytes_max));
    }
    let from = keys::usage_of_node(0);
    let to = keys::usage_of_node(u64::MAX);
    read::each(&machine.rows, Table::Usage, &from, &to, |replica: UsageRow| {
        found.extend((replica.bytes_max > 0).then_some((replica.bytes, replica.bytes_max)));
        true
    })?;
    Ok(found)
}

/// Deletes the least useful piece of a job's history. Returns false if it has none.
fn shrink(machine: &mut Machine<'_>, job_row: &mut JobRow) -> Result<bool, Fault> {
    Ok(round_retention::release_oldest(machine, job_row)?
        || kept_rounds::delete_least_useful(machine, job_row)?)
}

/// Deletes history of the sender's group until an upload of so many bytes fits its quota. If the
/// upload is refused after all, the history stays.
pub(crate) fn make_room_for_upload(machine: &mut Machine<'_>, bytes: u64) -> Result<(), Fault> {
    let group = group_of(machine.principal);
    for _ in 0..HISTORY_RELEASES_PER_UPLOAD {
        let Some((used, quota)) = group_quotas::artifact_bytes(machine, group)? else { break };
        let needs_room = bytes <= quota && used > quota - bytes;
        if !needs_room || !shrink_any(machine, group, None)? {
            break;
        }
    }
    Ok(())
}

/// Shrinks a training of the group, the oldest first. `except` is the sequence of a job.
fn shrink_any(machine: &mut Machine<'_>, group: &str, except: Option<u64>) -> Result<bool, Fault> {
    let mut newest = Vec::new();
    machine.rows.scan_back(Table::Archive, &[], &[], &mut |key, _| {
        newest.extend(keys::first_number(key));
        newest.len() < SHRUNK_JOBS_MAX
    })?;
    for sequence in newest.into_iter().rev().filter(|sequence| Some(*sequence) != except) {
        let Some(mut other) = read::job(&machine.rows, sequence)? else { continue };
        let job = other.get_job();
        let may_shrink = group_of(&job.principal) == group && job.has_model && !other.deleting;
        if may_shrink && shrink(machine, &mut other)? {
            JobTable::put_and_count(machine, other)?;
            return Ok(true);
        }
    }
    Ok(false)
}
