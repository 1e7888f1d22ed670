//! The ends of jobs. It also decides whether a job ends with one of its tasks.

use raftgrid_proto::trainers::{MAIN_SHARD, Role};
use raftgrid_proto::v1::{JobPhase, JobRow, Phase, RoundPhase, Task, TaskRow, TaskStatus};
use raftgrid_proto::{outputs, trainers};

use super::job_phase::{JobEnd, is_halted, phase_name};
use super::job_types::TRAIN;
use super::outputs::{Outputs, is_trusted};
use super::{arrays, dag, script_ends};
use crate::commands::artifacts::derived_artifacts::has_files;
use crate::commands::kv::writes;
use crate::commands::tasks::{gangs, lifecycle};
use crate::error::Fault;
use crate::machine::{Machine, TrainingEvent};
use crate::read;
use crate::round_policy::RoundPolicy;
use crate::tables::{self, JobTable};
use crate::text_limits::{cut, parse_number};
use crate::versions::WHOLE_RESULTS;

/// Ends a job that hasn't ended, and cancels its open tasks. Tasks that may have a process are
/// STOPPING until a worker confirms their end.
pub(crate) fn end_job(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    phase: JobPhase,
    reason: &str,
) -> Result<(), Fault> {
    let mut row = JobTable::get(machine, job_sequence)?;
    assert!(!row.get_job().phase.is_over(), "a job that has ended does not end again");
    let now = machine.now_ms() as i64;
    let job = row.mut_job();
    job.phase = phase;
    job.reason = cut(reason);
    job.finished_at_ms = now;
    let why = format!("job {} is {}: {reason}", job.job_id, phase_name(phase));
    JobTable::put_and_count(machine, row)?;
    writes::delete_keys_of_job(machine, job_sequence)?;
    stop_tasks(machine, job_sequence, &why, true)
}

/// Stops all tasks of a job that can't go on without its user, which frees their machines. The
/// job pauses if it can, and fails otherwise.
pub(crate) fn halt(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    reason: &str,
) -> Result<(), Fault> {
    let mut row = JobTable::get(machine, job_sequence)?;
    if !may_pause(&row) && !has_snapshot(machine, &row)? {
        return end_job(machine, job_sequence, JobPhase::JOB_FAILED, reason);
    }
    row.mut_job().phase = JobPhase::JOB_PAUSED;
    row.mut_job().reason = cut(reason);
    JobTable::put(machine, row);
    stop_tasks(machine, job_sequence, "the job is paused", true)
}

/// Makes the files of a job's tasks its outputs. The caller writes the job.
pub(crate) fn name_outputs(machine: &mut Machine<'_>, row: &mut JobRow) -> Result<(), Fault> {
    Outputs::of_job(&machine.rows, row)?.fix(machine, row.mut_job())
}

fn has_snapshot(machine: &Machine<'_>, row: &JobRow) -> Result<bool, Fault> {
    let checkpoints = read::checkpoints_of_job(&machine.rows, row)?;
    Ok(checkpoints.is_some_and(|row| row.get_status().version > 0))
}

/// A pipeline or sweep would wait for a paused job without a word.
fn may_pause(row: &JobRow) -> bool {
    let job = row.get_job();
    job.rounds_committed > 0 && !has_final_model(job.phase) && row.parent_sequence == 0
}

/// Ends a job that has done its work. A training first waits for its scripts, its outputs and its
/// last model.
pub(crate) fn done(machine: &mut Machine<'_>, mut row: JobRow) -> Result<(), Fault> {
    let spec = row.get_job().get_spec();
    let trains = spec.field_type == TRAIN;
    let has_outputs =
        (trains || spec.has_gang()) && outputs::declared(spec.get_task()).next().is_some();
    let awaits_scripts = trains && script_ends::are_awaited(machine, &row)?;
    if !has_outputs && !row.get_job().pins_shards && !awaits_scripts {
        return complete(machine, row, Outputs::default());
    }
    if trains && row.open_tasks > 0 {
        row.mut_job().phase = JobPhase::JOB_STORING;
        row.restarts_trainers = true;
        let row = JobTable::put_and_count(machine, row)?;
        if awaits_scripts && !has_outputs {
            return stop_waiting_trainers(machine, &row, |_| true);
        }
        return stop_idle_tasks(machine, &row);
    }
    let outputs = Outputs::of_job(&machine.rows, &row)?;
    complete_or_fail(machine, row, outputs)
}

fn stop_waiting_trainers(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    is_needless: impl Fn(&TaskRow) -> bool,
) -> Result<(), Fault> {
    for listed in read::tasks_of_job(&machine.rows, job_row.sequence)? {
        // The end of one trainer may have stopped the next.
        let row = read::task(&machine.rows, listed.sequence)?.unwrap_or(listed);
        if row.get_task().status == TaskStatus::PENDING && is_needless(&row) {
            lifecycle::stop(machine, row, "the job has its final model")?;
        }
    }
    Ok(())
}

/// With pinned shards, stops the spares and the trainers that haven't joined an elastic job.
fn stop_idle_tasks(machine: &mut Machine<'_>, job_row: &JobRow) -> Result<(), Fault> {
    let job = job_row.get_job();
    if !job.pins_shards {
        return Ok(());
    }
    for row in read::tasks_of_job(&machine.rows, job_row.sequence)? {
        let is_first_verifier = row.has_verification() && job.comparisons() == 0;
        let is_essential = trainers::is_essential(job, &row.get_task().task_id);
        if !(row.has_step || is_first_verifier || is_essential) {
            lifecycle::stop(machine, row, "the job has its final model")?;
        }
    }
    Ok(())
}

/// Completes the job if it has its required outputs.
fn complete_or_fail(machine: &mut Machine<'_>, row: JobRow, outputs: Outputs) -> Result<(), Fault> {
    let Some(missing) = outputs.missing(row.get_job()) else {
        return complete(machine, row, outputs);
    };
    let reason = match row.get_job().get_reason() {
        "" => missing,
        cause => format!("{missing}; {cause}"),
    };
    let row = JobTable::put_and_count(machine, row)?;
    end_job(machine, row.sequence, JobPhase::JOB_FAILED, &reason)
}

/// Fixes the outputs, and completes the job as soon as its last model has files. That model
/// outlives its job and this release, so it must depend on no arithmetic.
pub(super) fn complete(
    machine: &mut Machine<'_>,
    mut row: JobRow,
    outputs: Outputs,
) -> Result<(), Fault> {
    outputs.fix(machine, row.mut_job())?;
    let model = parse_number(&row.get_job().model_artifact).unwrap_or(0);
    let Some(model) = read::artifact(&machine.rows, model)? else {
        return mark_completed(machine, row);
    };
    if has_files(&model) {
        // The replica that has stored them may have failed before its ConfirmModel.
        row.mut_job().model_digest = model.digest;
        return mark_completed(machine, row);
    }
    row.mut_job().phase = JobPhase::JOB_STORING;
    row.awaits_model = true;
    row.restarts_trainers = false;
    let row = JobTable::put_and_count(machine, row)?;
    stop_tasks(machine, row.sequence, "the job completed before this trainer was placed", false)
}

/// Running trainers may finish by themselves. Tasks that wait for a node are cancelled.
pub(crate) fn mark_completed(machine: &mut Machine<'_>, mut row: JobRow) -> Result<(), Fault> {
    row.awaits_model = false;
    let job = row.mut_job();
    job.phase = JobPhase::JOB_COMPLETED;
    job.finished_at_ms = machine.now_ms() as i64;
    let row = JobTable::put_and_count(machine, row)?;
    writes::delete_keys_of_job(machine, row.sequence)?;
    stop_tasks(machine, row.sequence, "the job completed before this trainer was placed", false)
}

pub(super) fn has_final_model(phase: JobPhase) -> bool {
    matches!(phase, JobPhase::JOB_STORING | JobPhase::JOB_COMPLETED)
}

pub(super) fn stop_tasks(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    reason: &str,
    also_running: bool,
) -> Result<(), Fault> {
    let job_row = JobTable::get(machine, job_sequence)?;
    note_for_parent(machine, &job_row);
    let rows = if arrays::is_array(job_row.get_job().get_spec()) {
        read::open_elements(&machine.rows, job_sequence)?
    } else {
        read::tasks_of_job(&machine.rows, job_sequence)?
    };
    for row in rows {
        let waiting = row.get_task().status == TaskStatus::PENDING;
        if !tables::is_over(row.get_task()) && (waiting || also_running) {
            lifecycle::stop(machine, row, reason)?;
        }
    }
    Ok(())
}

fn note_for_parent(machine: &mut Machine<'_>, row: &JobRow) {
    machine
        .training_events
        .extend((row.parent_sequence != 0).then_some(TrainingEvent::JobChanged(row.sequence)));
}

/// Ends the job as its task has decided. The job's row must be written before.
pub(crate) fn end_by_task(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    end: Option<JobEnd>,
) -> Result<(), Fault> {
    match end {
        None => Ok(()),
        Some(JobEnd::Done) => {
            let row = JobTable::get(machine, job_sequence)?;
            done(machine, row)
        }
        Some(JobEnd::Failed(reason)) => {
            // An ended job is deleted after a while, and its snapshots with it.
            if has_snapshot(machine, &JobTable::get(machine, job_sequence)?)? {
                return halt(machine, job_sequence, &reason);
            }
            end_job(machine, job_sequence, JobPhase::JOB_FAILED, &reason)
        }
        Some(JobEnd::Cancelled(reason)) => {
            end_job(machine, job_sequence, JobPhase::JOB_CANCELLED, &reason)
        }
    }
}

/// Ends the job if the end of this task means that.
pub(crate) fn task_ended(machine: &mut Machine<'_>, task_row: &TaskRow) -> Result<(), Fault> {
    let job_row = JobTable::get(machine, task_row.job_sequence)?;
    note_for_parent(machine, &job_row);
    if !task_row.get_task().train.is_empty() {
        machine.training_events.push(TrainingEvent::TaskEnded(task_row.sequence));
    }
    if job_row.get_job().pins_shards {
        return pinned_trainer_ended(machine, task_row, job_row);
    }
    let spec = job_row.get_job().get_spec();
    let end = if spec.field_type == TRAIN {
        trainer_ended(machine, task_row, job_row)?
    } else if job_row.get_job().phase.is_over() || is_halted(job_row.get_job()) {
        None
    } else if task_row.gang.is_some() {
        gangs::member_ended(machine, task_row, job_row)?
    } else if dag::is_graph(spec) {
        dag::task_ended(machine, task_row, job_row)?
    } else if arrays::is_array(spec) {
        arrays::element_ended(machine, task_row, job_row)?
    } else {
        Some(single_task_ended(machine, task_row, job_row))
    };
    end_by_task(machine, task_row.job_sequence, end)
}

/// The end of a job's only task is the end of the job.
fn single_task_ended(machine: &mut Machine<'_>, task_row: &TaskRow, mut job_row: JobRow) -> JobEnd {
    let task = task_row.get_task();
    match (task.status, task.phase) {
        (TaskStatus::COMPLETED, _) => {
            job_row.mut_job().result_json = task.result_data.clone();
            JobTable::put(machine, job_row);
            JobEnd::Done
        }
        (_, Phase::PHASE_CANCELLED) => JobEnd::Cancelled(task.failure_reason.clone()),
        _ => JobEnd::Failed(task.failure_reason.clone()),
    }
}

/// Whether all remaining rounds have all their contributions. Then the leader can finish the job
/// without any trainer.
fn has_all_contributions(machine: &Machine<'_>, job_row: &JobRow) -> Result<bool, Fault> {
    let policy = RoundPolicy::from_job(job_row);
    for number in job_row.get_job().rounds_committed..policy.rounds {
        let complete =
            read::round(&machine.rows, job_row.sequence, number)?.is_some_and(|round| match round
                .phase
            {
                RoundPhase::ROUND_SEALED | RoundPhase::ROUND_COMMITTED => true,
                RoundPhase::ROUND_OPEN => policy.counted(&round) >= policy.quorum,
            });
        if !complete {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether the sites that still have a trainer can't close a round.
fn lacks_sites(machine: &Machine<'_>, job_row: &JobRow) -> Result<bool, Fault> {
    let train = job_row.get_job().get_spec().get_train();
    if train.sites.is_empty() {
        return Ok(false);
    }
    let mut trainers = read::tasks_of_job(&machine.rows, job_row.sequence)?;
    trainers.retain(|row| !tables::is_over(row.get_task()));
    let job = job_row.get_job();
    let has_trainer =
        |shard: &u32| trainers.iter().any(|row| trainers::may_compute(job, row.get_task(), *shard));
    Ok((0..train.shards).filter(has_trainer).count()
        < RoundPolicy::from_job(job_row).minimum as usize)
}

/// Records the end of a trainer after the last round. The model is final.
fn trainer_ended_late(
    machine: &mut Machine<'_>,
    task_row: &TaskRow,
    mut job_row: JobRow,
) -> Result<(), Fault> {
    let task = task_row.get_task();
    let old = job_row.clone();
    let job = job_row.mut_job();
    let may_give_result = is_trusted(job, task_row) || old.open_tasks == 0;
    if task.status == TaskStatus::COMPLETED && job.result_json.is_empty() && may_give_result {
        job.result_json.clone_from(&task.result_data);
    }
    if job.phase == JobPhase::JOB_STORING && !old.awaits_model && machine.has_version(WHOLE_RESULTS)
    {
        return await_scripts(machine, task_row, job_row);
    }
    if matches!(task.phase, Phase::PHASE_ERROR | Phase::PHASE_DEADLINE) && job.reason.is_empty() {
        job.reason =
            cut(&format!("{} failed after the last round: {}", task.task_id, task.failure_reason));
    }
    if job.phase == JobPhase::JOB_STORING && !old.awaits_model {
        return collect_outputs(machine, task_row, job_row);
    }
    if job_row != old {
        JobTable::put_and_count(machine, job_row)?;
    }
    Ok(())
}

/// Ends a training with its last script. If one has failed, so does the job. It keeps its model.
fn await_scripts(
    machine: &mut Machine<'_>,
    trainer: &TaskRow,
    mut job_row: JobRow,
) -> Result<(), Fault> {
    let outputs = Outputs::of_job(&machine.rows, &job_row)?;
    let has_outputs = outputs.missing(job_row.get_job()).is_none();
    script_ends::note(trainer, &mut job_row, has_outputs);
    if job_row.open_tasks > 0 {
        let job_row = JobTable::put_and_count(machine, job_row)?;
        return stop_waiting_trainers(machine, &job_row, |row| {
            script_ends::is_needless(&job_row, row)
        });
    }
    take_any_result(machine, &mut job_row)?;
    if job_row.failed_tasks == 0 {
        return complete_or_fail(machine, job_row, outputs);
    }
    outputs.fix(machine, job_row.mut_job())?;
    let job_row = JobTable::put_and_count(machine, job_row)?;
    end_job(machine, job_row.sequence, JobPhase::JOB_FAILED, &job_row.first_failure)
}

/// Before `WHOLE_RESULTS`: ends a training if this trainer has all its outputs, or was the last.
fn collect_outputs(
    machine: &mut Machine<'_>,
    trainer: &TaskRow,
    mut job_row: JobRow,
) -> Result<(), Fault> {
    let own = Outputs::of_task(&machine.rows, trainer)?;
    if own.are_all(job_row.get_job()) && is_trusted(job_row.get_job(), trainer) {
        return complete(machine, job_row, own);
    }
    let outputs = Outputs::of_job(&machine.rows, &job_row)?;
    if job_row.open_tasks == 0 {
        take_any_result(machine, &mut job_row)?;
        return complete_or_fail(machine, job_row, outputs);
    }
    // Perhaps only one trainer writes a file. But none is started only for an optional one.
    let has_completed = trainer.get_task().status == TaskStatus::COMPLETED;
    if has_completed && outputs.missing(job_row.get_job()).is_none() {
        job_row.restarts_trainers = false;
    }
    JobTable::put_and_count(machine, job_row)?;
    Ok(())
}

/// Like its outputs, a job takes the result of a faulty node if no other trainer has one.
fn take_any_result(machine: &Machine<'_>, job_row: &mut JobRow) -> Result<(), Fault> {
    let trainers = read::tasks_of_job(&machine.rows, job_row.sequence)?;
    let completed = trainers.iter().filter(|row| row.get_task().status == TaskStatus::COMPLETED);
    let job = job_row.mut_job();
    if let Some(last) = completed.max_by_key(|row| row.get_task().revision)
        && job.result_json.is_empty()
    {
        job.result_json.clone_from(&last.get_task().result_data);
    }
    Ok(())
}

/// The first script that ends makes the model final, and the last one completes the job. A trainer
/// that has used up its retries pauses the job.
fn pinned_trainer_ended(
    machine: &mut Machine<'_>,
    task_row: &TaskRow,
    mut job_row: JobRow,
) -> Result<(), Fault> {
    let task = task_row.get_task();
    let awaits_model = job_row.awaits_model;
    let job = job_row.mut_job();
    if job.phase.is_over() || job.phase == JobPhase::JOB_PAUSED || awaits_model {
        return Ok(());
    }
    let role = trainers::role(job, &task.task_id);
    let was_dismissed =
        task.phase == Phase::PHASE_CANCELLED && !trainers::is_essential(job, &task.task_id);
    if was_dismissed || !matches!(role, Role::Trainer(_)) {
        let was_last = job.stopped && job_row.open_tasks == 0;
        return if was_last { done(machine, job_row) } else { Ok(()) };
    }
    if task.status != TaskStatus::COMPLETED {
        let reason = format!("{} failed: {}", task.task_id, task.failure_reason);
        return halt(machine, job_row.sequence, &reason);
    }
    if job.rounds_committed == 0 && !job.stopped {
        let reason = format!(
            "{} ended before its first sync; loop over run.batches, or call run.sync",
            task.task_id
        );
        return halt(machine, job_row.sequence, &reason);
    }
    if role == Role::Trainer(MAIN_SHARD) {
        job.result_json.clone_from(&task.result_data);
    }
    job.stopped = true;
    done(machine, job_row)
}

/// Fails the job if the init task ended without an error and without a model, because the script
/// makes none. If the other trainers can't give the missing contributions, it pauses the job, or
/// fails one that has trained nothing. Otherwise they take over: the shards, and the first model
/// too.
fn trainer_ended(
    machine: &mut Machine<'_>,
    task_row: &TaskRow,
    mut job_row: JobRow,
) -> Result<Option<JobEnd>, Fault> {
    let task = task_row.get_task();
    let job = job_row.get_job();
    let completed = task.status == TaskStatus::COMPLETED;
    if has_final_model(job.phase) {
        return trainer_ended_late(machine, task_row, job_row).map(|()| None);
    }
    // A refusal has paused the job, and stops its trainers. Its reason must stay.
    let is_halted = job.phase == JobPhase::JOB_PAUSED
        && task.phase == Phase::PHASE_CANCELLED
        && machine.has_version(WHOLE_RESULTS);
    if job.phase.is_over() || is_halted {
        return Ok(None);
    }
    let id = &task.task_id;
    let rounds = job.get_spec().get_train().rounds;
    let ended = if completed {
        "ended without error".to_owned()
    } else {
        format!("failed: {}", task.failure_reason)
    };
    let reason =
        if !job.has_model && job_row.init_task == *id && (completed || job_row.open_tasks == 0) {
            lacks_first_model(task, completed)
        } else if job_row.open_tasks == 0 && !has_all_contributions(machine, &job_row)? {
            format!(
                "no trainer is left after {} of {rounds} rounds; the last, {id}, {ended}",
                job.rounds_committed
            )
        } else if job.phase != JobPhase::JOB_PAUSED
            && lacks_sites(machine, &job_row)?
            && !has_all_contributions(machine, &job_row)?
        {
            format!(
                "too few sites are left after {} of {rounds} rounds; {id} {ended}",
                job.rounds_committed
            )
        } else {
            return Ok(None);
        };
    let was_stopped = matches!(task.phase, Phase::PHASE_CANCELLED | Phase::PHASE_DEADLINE);
    if was_stopped || !may_pause(&job_row) {
        return Ok(Some(JobEnd::Failed(reason)));
    }
    job_row.mut_job().phase = JobPhase::JOB_PAUSED;
    job_row.mut_job().reason = cut(&reason);
    JobTable::put(machine, job_row);
    Ok(None)
}

/// Says why a job fails whose trainer has ended without a first model.
fn lacks_first_model(trainer: &Task, completed: bool) -> String {
    let id = &trainer.task_id;
    if completed {
        format!(
            "{id} ended before its first round: the script must use raftgrid.Run, or \
             raftgrid.init() and job.init_model()"
        )
    } else {
        format!("{id} failed before its first round: {}", trainer.failure_reason)
    }
}
