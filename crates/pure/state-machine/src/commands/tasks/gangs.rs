//! Gangs: tasks of a job that run at the same time. Their ids are `<job>/member-<index>`.
//!
//! One Assign places at least `min_members` of them, and only while no member has an open lease. If
//! a member leaves its node before it has ended, `lifecycle` stops the others and queues them
//! again. This counts as one failure of the gang, and not as failures of the other members. A
//! member that has completed doesn't run again. The job completes when no member is open.
//!
//! When a node is lost, the members on other nodes fail first, because their connections break. The
//! lease of the lost node ends later. So the failure of a member gets its cause only when all
//! leases of the gang have ended: each other node has then reported, or was lost.

use std::collections::BTreeMap;

use protobuf::SingularPtrField;
use raftgrid_proto::outputs;
use raftgrid_proto::v1::{Assign, GangFailure, GangPlace, JobRow, Phase, TaskRow, TaskStatus};

use crate::commands::jobs::job_phase::{JobEnd, is_halted};
use crate::commands::lookup;
use crate::error::Fault;
use crate::machine::Machine;
use crate::read;
use crate::reply::precondition;
use crate::tables::{self, JobTable};
use crate::text_limits::cut;
use crate::versions::QUICK_RESTARTS;

/// The places of the gang members that a command assigns, by the sequence of their tasks.
pub(crate) type GangPlaces = BTreeMap<u64, GangPlace>;

/// Checks that the command places each gang completely, and starts a new generation of each.
pub(crate) fn place_gangs(
    machine: &mut Machine<'_>,
    command: &Assign,
) -> Result<GangPlaces, Fault> {
    let mut gangs: BTreeMap<u64, Vec<(u32, u64, String)>> = BTreeMap::new();
    for assignment in command.get_assignments() {
        let id = &assignment.task_id;
        let row = lookup::task(machine, id)?;
        if let Some(member) = row.gang.as_ref() {
            let list = gangs.entry(row.job_sequence).or_default();
            list.push((member.index, row.sequence, assignment.node_id.clone()));
        }
    }
    let mut places = GangPlaces::new();
    for (job_sequence, mut members) in gangs {
        members.sort();
        members.dedup_by_key(|(_, sequence, _)| *sequence);
        let mut job_row = JobTable::get(machine, job_sequence)?;
        check_complete(machine, &job_row, members.len())?;
        let job = job_row.mut_job();
        job.gang_generation += 1;
        let generation = job.gang_generation;
        JobTable::put(machine, job_row);
        let master_node_id =
            members.first().map(|(_, _, node_id)| node_id.clone()).unwrap_or_default();
        let master = lookup::node(machine, &master_node_id)?;
        let world_size = members.len() as u32;
        for (rank, (_, sequence, _)) in members.into_iter().enumerate() {
            let place = GangPlace {
                rank: rank as u32,
                world_size,
                master_node_id: master_node_id.clone(),
                master_address: master.get_node().host().to_owned(),
                generation,
                ..GangPlace::default()
            };
            places.insert(sequence, place);
        }
    }
    Ok(places)
}

fn check_complete(machine: &Machine<'_>, job_row: &JobRow, placed: usize) -> Result<(), Fault> {
    let job = job_row.get_job();
    let min = job.get_spec().get_gang().min_members as usize;
    if placed < min {
        let why = format!(
            "gang {} must be placed whole: the command has {placed} members, at least {min} are \
             needed",
            job.job_id
        );
        return Err(precondition(why));
    }
    let open = open_members(machine, job_row.sequence)?.len();
    if open > 0 {
        return Err(precondition(format!(
            "{open} members of gang {} are still on nodes",
            job.job_id
        )));
    }
    Ok(())
}

/// Returns the members with an open lease.
pub(crate) fn open_members(
    machine: &Machine<'_>,
    job_sequence: u64,
) -> Result<Vec<TaskRow>, Fault> {
    let mut rows = read::tasks_of_job(&machine.rows, job_sequence)?;
    rows.retain(|row| row.open_epoch != 0);
    Ok(rows)
}

/// Why an attempt of a gang failed.
#[derive(Clone, Copy)]
pub(crate) enum FailureCause {
    /// The task failed by itself.
    User,
    /// The task lost its node, or was given back.
    Infrastructure,
}

/// Counts a failure of the member's gang. Returns how many failures with this cause the gang has
/// had, or `None` if the task isn't in a gang.
pub(crate) fn count_failure(
    machine: &mut Machine<'_>,
    member: &TaskRow,
    cause: FailureCause,
) -> Result<Option<u32>, Fault> {
    if member.gang.is_none() {
        return Ok(None);
    }
    let mut job_row = JobTable::get(machine, member.job_sequence)?;
    let job = job_row.mut_job();
    let counter = match cause {
        FailureCause::User => &mut job.gang_user_failures,
        FailureCause::Infrastructure => &mut job.gang_infrastructure_failures,
    };
    *counter = counter.saturating_add(1);
    let count = *counter;
    JobTable::put(machine, job_row);
    Ok(Some(count))
}

/// Keeps the failure of a member until its cause is known. Returns false if it is known already:
/// no other member has a lease.
pub(crate) fn keep_failure(
    machine: &mut Machine<'_>,
    member: &TaskRow,
    reason: &str,
    retryable: bool,
) -> Result<bool, Fault> {
    if member.gang.is_none() {
        return Ok(false);
    }
    let mut job_row = JobTable::get(machine, member.job_sequence)?;
    let open = open_members(machine, member.job_sequence)?;
    if job_row.get_job().phase.is_over() || !open.iter().any(|row| row.sequence != member.sequence)
    {
        return Ok(false);
    }
    job_row.gang_failure = SingularPtrField::some(GangFailure {
        task_sequence: member.sequence,
        reason: cut(reason),
        retryable,
        is_consequence: machine.has_version(QUICK_RESTARTS),
        ..GangFailure::default()
    });
    JobTable::put(machine, job_row);
    Ok(true)
}

/// Records the error of a member's own program. The first such error replaces a kept failure that
/// may only follow from it, such as a closed connection. Returns whether this is that error.
pub(crate) fn note_own_error(
    machine: &mut Machine<'_>,
    member: &TaskRow,
    error: &str,
) -> Result<bool, Fault> {
    if member.gang.is_none() || error.is_empty() {
        return Ok(false);
    }
    let mut job_row = JobTable::get(machine, member.job_sequence)?;
    let Some(failure) = job_row.gang_failure.as_mut().filter(|it| it.is_consequence) else {
        return Ok(false);
    };
    failure.task_sequence = member.sequence;
    failure.reason = cut(error);
    failure.is_consequence = false;
    JobTable::put(machine, job_row);
    Ok(true)
}

/// Records that the member's node was lost or gave the member back. This explains an earlier
/// failure of another member. Returns whether there was one.
pub(crate) fn explain_failure(machine: &mut Machine<'_>, member: &TaskRow) -> Result<bool, Fault> {
    if member.gang.is_none() {
        return Ok(false);
    }
    let mut job_row = JobTable::get(machine, member.job_sequence)?;
    let has_failure = job_row.gang_failure.take().is_some();
    if has_failure {
        JobTable::put(machine, job_row);
        count_failure(machine, member, FailureCause::Infrastructure)?;
    }
    Ok(has_failure)
}

/// Takes the kept failure once no member has a lease. No node was lost then, so the member failed
/// by itself.
pub(crate) fn take_failure(
    machine: &mut Machine<'_>,
    member: &TaskRow,
) -> Result<Option<GangFailure>, Fault> {
    if member.gang.is_none() {
        return Ok(None);
    }
    let mut job_row = JobTable::get(machine, member.job_sequence)?;
    let waits = job_row.gang_failure.is_some() && !job_row.get_job().phase.is_over();
    if !waits || !open_members(machine, member.job_sequence)?.is_empty() {
        return Ok(None);
    }
    let failure = job_row.gang_failure.take();
    JobTable::put(machine, job_row);
    Ok(failure)
}

/// Whether the member was part of this placement of its gang.
fn was_placed(row: &TaskRow, generation: u64) -> bool {
    row.get_task().get_gang_place().generation == generation && generation != 0
}

/// Decides whether the job ends with this member.
pub(crate) fn member_ended(
    machine: &mut Machine<'_>,
    member: &TaskRow,
    mut job_row: JobRow,
) -> Result<Option<JobEnd>, Fault> {
    let task = member.get_task();
    match (task.status, task.phase) {
        (TaskStatus::COMPLETED, _) => {
            let first = task.get_gang_place().rank == 0 || job_row.get_job().result_json.is_empty();
            if first && !task.result_data.is_empty() {
                job_row.mut_job().result_json = task.result_data.clone();
                job_row = JobTable::put(machine, job_row);
            }
            decide_end(machine, &job_row)
        }
        (_, Phase::PHASE_CANCELLED) => {
            Ok(Some(JobEnd::Cancelled(format!("{}: {}", task.task_id, task.failure_reason))))
        }
        _ => Ok(Some(JobEnd::Failed(format!("{} failed: {}", task.task_id, task.failure_reason)))),
    }
}

/// Decides whether the job ends when no member is open: it completes if no member was interrupted,
/// and has failed if too few members are left to run again.
fn decide_end(machine: &Machine<'_>, job_row: &JobRow) -> Result<Option<JobEnd>, Fault> {
    let rows = read::tasks_of_job(&machine.rows, job_row.sequence)?;
    if rows.iter().any(|row| row.open_epoch != 0) {
        return Ok(None);
    }
    let job = job_row.get_job();
    let unfinished = |row: &&TaskRow| !tables::is_over(row.get_task());
    let interrupted =
        rows.iter().filter(unfinished).any(|row| was_placed(row, job.gang_generation));
    if !interrupted || has_stored_result(machine, job_row, &rows)? {
        return Ok(Some(JobEnd::Done));
    }
    let left = rows.iter().filter(unfinished).count();
    let min = job.get_spec().get_gang().min_members as usize;
    if left < min {
        let reason = format!(
            "some members had completed when the others were interrupted: {left} are left, \
             {min} are needed"
        );
        return Ok(Some(JobEnd::Failed(reason)));
    }
    Ok(None)
}

/// Whether the last snapshot proves that all programs have succeeded. It has all their results,
/// unless the job has outputs.
fn has_stored_result(
    machine: &Machine<'_>,
    job_row: &JobRow,
    members: &[TaskRow],
) -> Result<bool, Fault> {
    let Some(folder) = read::checkpoints_of_job(&machine.rows, job_row)? else { return Ok(false) };
    let has_outputs = outputs::declared(job_row.get_job().get_spec().get_task()).next().is_some();
    let is_of_result = |row: &TaskRow| row.get_task().lease_epoch == folder.final_epoch;
    Ok(folder.final_epoch != 0 && !has_outputs && members.iter().any(is_of_result))
}

/// Decides whether the job ends because a member left its node before it had ended. It can't
/// continue if other members have completed and too few are left.
pub(crate) fn member_left(
    machine: &Machine<'_>,
    member: &TaskRow,
) -> Result<Option<JobEnd>, Fault> {
    let job_row = JobTable::get(machine, member.job_sequence)?;
    if job_row.get_job().phase.is_over() || is_halted(job_row.get_job()) {
        return Ok(None);
    }
    let rows = read::tasks_of_job(&machine.rows, job_row.sequence)?;
    let completed = rows.iter().any(|row| row.get_task().status == TaskStatus::COMPLETED);
    if completed { decide_end(machine, &job_row) } else { Ok(None) }
}
