//! ResumeJob: continues a paused job, a training that has ended, a job with a checkpoint folder, or
//! a pipeline at its failed or outdated steps.
//!
//! A task that has ended never changes. So a new task takes its place, with its id and the records
//! of its attempts. Then the names of its outputs stay the same.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::TASK_DATA_BYTES_MAX;
use raftgrid_proto::outputs;
use raftgrid_proto::trainers::{self, Role};
use raftgrid_proto::v1::{
    CommandReply, Job, JobChanges, JobPhase, JobRow, JobSpec, Phase, ResumeJob, TaskRow, TaskStatus,
};

use super::job_phase::{has_checkpoint_folder, is_halted, phase_name};
use super::job_spec::{fill_bundle_digest, trainer_data};
use super::job_types::TRAIN;
use super::{dag, job_end, job_spec, lineage, removal, stale_steps, submission};
use crate::commands::access::groups;
use crate::commands::artifacts::artifact_deletion::end_reference;
use crate::commands::artifacts::{artifact_use, pinned_inputs};
use crate::commands::lookup;
use crate::commands::tasks::dependents;
use crate::commands::tasks::launch::{NewTask, Predecessor, create_member};
use crate::commands::tasks::logs;
use crate::commands::tasks::stand_ins;
use crate::commands::training::origins::{self, Origin};
use crate::commands::training::{
    deadlines, program_changes, quarantine, round_settings, rounds, sites,
};
use crate::error::{Fault, Handled};
use crate::keys;
use crate::machine::Machine;
use crate::read;
use crate::reply::{in_use, invalid, precondition};
use crate::tables::{self, ArtifactReferences, JobTable, Reference, TaskTable};
use crate::text_limits::{check_bytes, check_spec};
use crate::versions::WHOLE_LOGS;
use crate::versions::WHOLE_RESULTS;

pub(crate) fn resume(machine: &mut Machine<'_>, command: &ResumeJob) -> Handled {
    let row = lookup::job(machine, &command.job_id)?;
    let changes = command.get_changes();
    let old = row.get_job().clone();
    if changes.from_round > 0 {
        return rewind(machine, &row, changes);
    }
    let has_changes = *changes != JobChanges::default();
    let is_under_way = !old.phase.is_over() && old.phase != JobPhase::JOB_PAUSED;
    if is_under_way && !has_changes {
        return Ok(CommandReply { id: old.job_id, ..machine.existing(old.revision) });
    }
    let same_limit =
        JobChanges { rounds: old.get_spec().get_train().rounds, ..JobChanges::default() };
    let changes_nothing = !has_changes || *changes == same_limit;
    if row.awaits_model && !row.has_diverged && changes_nothing {
        return resume_storing(machine, row);
    }
    if dag::is_graph(old.get_spec()) && old.phase.is_over() && machine.has_version(WHOLE_RESULTS) {
        return resume_pipeline(machine, row, changes);
    }
    continue_job(machine, row, changes)
}

fn continue_job(machine: &mut Machine<'_>, mut row: JobRow, changes: &JobChanges) -> Handled {
    let old = row.get_job().clone();
    let has_changes = *changes != JobChanges::default();
    let trains = old.get_spec().field_type == TRAIN;
    let has_ended = old.phase.is_over() || has_checkpoint_folder(&old);
    check_has_halted(machine, &row)?;
    if has_ended || has_changes {
        check_may_restart(&row)?;
        change_spec(machine, &mut row, changes)?;
        if trains {
            program_changes::apply(machine, &mut row, old.get_spec())?;
        }
    }
    let phase =
        if trains { phase_of_resumed_training(machine, &row)? } else { JobPhase::JOB_RUNNING };
    row.restarts_trainers = phase == JobPhase::JOB_STORING;
    row.awaits_model = false;
    row.resumed_round = old.rounds_committed;
    reopen(row.mut_job(), phase);
    if has_ended {
        forget_failures(&mut row);
    }
    let is_recorded = trains || (has_changes && machine.has_version(WHOLE_RESULTS));
    if is_recorded && (has_ended || has_changes) {
        lineage::add_resume(machine, row.mut_job(), &old);
    }
    let row = JobTable::put_and_count(machine, row)?;
    if trains && phase == JobPhase::JOB_RUNNING {
        if has_ended || has_changes {
            rounds::reopen(machine, &row)?;
        }
        deadlines::resumed(machine, &row)?;
        program_changes::withdraw_offers(machine, &row)?;
    }
    if trains || has_ended {
        restart_tasks(machine, &row, &old.get_spec().get_task().bundle_artifact)?;
    }
    Ok(CommandReply { id: old.job_id, ..machine.ok() })
}

fn resume_pipeline(machine: &mut Machine<'_>, mut row: JobRow, changes: &JobChanges) -> Handled {
    let old = row.get_job().clone();
    check_has_no_tasks(&row)?;
    change_spec(machine, &mut row, changes)?;
    let spec = row.get_job().get_spec().clone();
    row.earlier_bundles.push(old.get_spec().get_task().bundle_artifact.clone());
    row.earlier_bundles.retain(|it| *it != spec.get_task().bundle_artifact);
    let due = stale_steps::prepare(machine, &row, changes)?;
    if due.is_empty() {
        let id = old.job_id;
        return Err(precondition(format!("job {id} has no step that has failed or is outdated")));
    }
    let earlier = row.take_earlier_bundles().into_vec();
    let mut kept = read::tasks_of_job(&machine.rows, row.sequence)?;
    kept.retain(|it| due.iter().all(|step| step.sequence != it.sequence));
    for bundle in &earlier {
        if kept.iter().any(|it| it.get_task().get_spec().bundle_artifact == *bundle) {
            row.earlier_bundles.push(bundle.clone());
        } else {
            end_reference(machine, bundle, Reference::Job(row.sequence))?;
        }
    }
    reopen(row.mut_job(), JobPhase::JOB_RUNNING);
    forget_failures(&mut row);
    lineage::add_resume(machine, row.mut_job(), &old);
    JobTable::put_and_count(machine, row)?;
    replace_tasks(machine, &spec, &earlier, due)?;
    Ok(CommandReply { id: old.job_id, ..machine.ok() })
}

fn reopen(job: &mut Job, phase: JobPhase) {
    job.phase = phase;
    job.finished_at_ms = 0;
    job.stopped = false;
    job.reason.clear();
    job.result_json.clear();
}

/// Continues a job that was cancelled when it lacked only the files of its last model. It keeps its
/// outputs and its result, and needs no trainer.
fn resume_storing(machine: &mut Machine<'_>, mut row: JobRow) -> Handled {
    let job = row.mut_job();
    job.phase = JobPhase::JOB_STORING;
    job.finished_at_ms = 0;
    job.reason.clear();
    let id = job.job_id.clone();
    JobTable::put_and_count(machine, row)?;
    Ok(CommandReply { id, ..machine.ok() })
}

fn forget_failures(row: &mut JobRow) {
    row.failed_tasks = 0;
    row.has_finished_trainer = false;
    row.first_failure = String::new();
    row.gang_failure.clear();
    row.mut_job().gang_user_failures = 0;
}

/// A trainer that is still stopping wouldn't be replaced, and a pinned shard has no other.
pub(super) fn check_has_halted(machine: &Machine<'_>, row: &JobRow) -> Result<(), Fault> {
    let job = row.get_job();
    let is_stopping = |row: &TaskRow| row.get_task().phase == Phase::PHASE_STOPPING;
    let stops_trainers = job.get_spec().has_train() && machine.has_version(WHOLE_RESULTS);
    let is_paused = (job.pins_shards || stops_trainers) && job.phase == JobPhase::JOB_PAUSED;
    if is_paused && read::tasks_of_job(&machine.rows, row.sequence)?.iter().any(is_stopping) {
        let id = &job.job_id;
        return Err(precondition(format!(
            "tasks of job {id} are still stopping; try again in a moment"
        )));
    }
    Ok(())
}

/// A training with all its rounds can be resumed only if its script hasn't ended well.
fn phase_of_resumed_training(machine: &Machine<'_>, row: &JobRow) -> Result<JobPhase, Fault> {
    let job = row.get_job();
    let spec = job.get_spec();
    let rounds = spec.get_train().rounds;
    if rounds > job.rounds_committed.max(job.first_round) {
        return Ok(if job.has_model { JobPhase::JOB_RUNNING } else { JobPhase::JOB_INIT });
    }
    let lacks_outputs =
        job.phase != JobPhase::JOB_COMPLETED && outputs::declared(spec.get_task()).next().is_some();
    if job.pins_shards && job.stopped {
        // Its scripts have ended within the limit.
        return Ok(JobPhase::JOB_RUNNING);
    }
    let was_cancelled_in_script = job.phase == JobPhase::JOB_CANCELLED
        && row.restarts_trainers
        && machine.has_version(WHOLE_RESULTS);
    let is_unfinished = lacks_outputs || row.failed_tasks > 0 || was_cancelled_in_script;
    if is_unfinished && !job.pins_shards && job.has_model && rounds == job.rounds_committed {
        return Ok(JobPhase::JOB_STORING);
    }
    Err(precondition(format!(
        "job {} has trained {} rounds; resume it with more",
        job.job_id, job.rounds_committed
    )))
}

/// Refuses a job whose tasks can't all be replaced now.
fn check_may_restart(row: &JobRow) -> Result<(), Fault> {
    let job = row.get_job();
    let id = &job.job_id;
    let phase = phase_name(job.phase);
    let spec = job.get_spec();
    let why = if row.has_trainings && !dag::is_graph(spec) {
        format!(
            "job {id} is a sweep; resume each of its trainings, such as {id}/0, or retry the \
             failed ones"
        )
    } else if spec.field_type != TRAIN && !dag::is_graph(spec) && !has_checkpoint_folder(job) {
        format!(
            "job {id} is {phase}, and only trainings, pipelines and jobs with checkpoints can \
             begin in the middle; run it again"
        )
    } else if dag::is_graph(spec) && job.phase == JobPhase::JOB_COMPLETED {
        format!("job {id} is {phase}, so it has no failed step")
    } else if !job.phase.is_over() && !is_halted(job) && (row.open_tasks > 0 || dag::is_graph(spec))
    {
        format!("job {id} is {phase}; to change it, cancel it first")
    } else {
        return check_has_no_tasks(row);
    };
    Err(precondition(why))
}

fn check_has_no_tasks(row: &JobRow) -> Result<(), Fault> {
    let id = &row.get_job().job_id;
    match row.open_tasks {
        0 => Ok(()),
        open => Err(precondition(format!(
            "{open} tasks of job {id} are still stopping; try again in a moment"
        ))),
    }
}

/// Applies the changes to the job's spec. The caller writes the row.
fn change_spec(
    machine: &mut Machine<'_>,
    row: &mut JobRow,
    changes: &JobChanges,
) -> Result<(), Fault> {
    let old = row.get_job().get_spec();
    let mut spec = old.clone();
    check_bytes("changes.task_data", changes.task_data.len(), TASK_DATA_BYTES_MAX)?;
    if let Some(task) = changes.task.as_ref() {
        check_spec("changes.task", task)?;
        dag::check_task_defaults(task)?;
        spec.set_task(task.clone());
        spec.bundle_digest.clear();
        fill_bundle_digest(machine, &mut spec)?;
    }
    if spec.field_type == TRAIN {
        if !changes.task_data.is_empty() {
            spec.task_data.clone_from(&changes.task_data);
        }
        if changes.rounds > 0 {
            job_spec::check_rounds(changes.rounds)?;
            spec.mut_train().rounds = changes.rounds;
        }
        if !changes.platform.is_empty() {
            spec.mut_train().platform.clone_from(&changes.platform);
            round_settings::check(spec.get_train())?;
        }
        trainer_data(&spec)?;
    } else if has_checkpoint_folder(row.get_job()) {
        check_same_folder(old, &spec, changes)?;
        if !changes.task_data.is_empty() {
            spec.task_data.clone_from(&changes.task_data);
        }
    } else if changes.rounds > 0 || !changes.task_data.is_empty() || !changes.platform.is_empty() {
        return Err(invalid("changes", "a pipeline can get only new code"));
    }
    let group = group_of(&row.get_job().principal);
    let reference = Reference::Job(row.sequence);
    groups::check_task_spec(machine, group, &spec.field_type, &spec.task_data, spec.get_task())?;
    artifact_use::begin(machine, &spec.get_task().bundle_artifact, reference)?;
    if spec.task_data != old.task_data
        || spec.get_task() != old.get_task()
        || !changes.platform.is_empty()
    {
        let inputs =
            artifact_use::begin_inputs(machine, &artifact_use::inputs_of_job(&spec), reference)?;
        row.inputs.extend(inputs);
        row.inputs.sort_unstable();
        row.inputs.dedup();
        // The code and the packages are a part of the fingerprint.
        row.platform_fingerprint.clear();
        quarantine::clear(row);
    }
    row.mut_job().set_spec(spec);
    Ok(())
}

fn check_same_folder(old: &JobSpec, new: &JobSpec, changes: &JobChanges) -> Result<(), Fault> {
    if changes.rounds > 0 || changes.from_round > 0 || !changes.platform.is_empty() {
        return Err(invalid("changes", "only a training has rounds and a platform"));
    }
    if old.get_task().get_checkpoints().path != new.get_task().get_checkpoints().path {
        return Err(invalid("changes.task.checkpoints.path", "must stay the same"));
    }
    Ok(())
}

/// Replaces a job by a new one with its name and its tasks, which begins at a kept round. So
/// nothing of the later rounds is left in any cache. The leader deletes their rows, like those of
/// any job.
fn rewind(machine: &mut Machine<'_>, old: &JobRow, changes: &JobChanges) -> Handled {
    let job = old.get_job();
    let mut changed = old.clone();
    check_may_restart(old)?;
    change_spec(machine, &mut changed, changes)?;
    let mut origin = Origin::of_own_past(machine, &changed, changes.from_round)?;
    origin.job_row.mut_job().set_spec(job.get_spec().clone());
    if let Some(reference) =
        ArtifactReferences::find_live(&machine.rows, ArtifactReferences::models_of(old.sequence))?
    {
        return Err(in_use(
            reference.clone(),
            format!("{reference} needs a model of job {}; cancel it first", job.job_id),
        ));
    }
    let spec = changed.get_job().get_spec().clone();
    JobTable::put_and_count(machine, changed)?;
    if !job.phase.is_over() {
        job_end::end_job(machine, old.sequence, JobPhase::JOB_CANCELLED, "")?;
    }
    let mut replaced = JobTable::get(machine, old.sequence)?;
    let outputs = replaced.mut_job().take_outputs();
    removal::hide(machine, replaced);
    let mut new =
        submission::make_job(machine, &spec, (&job.principal, old.parent_sequence), Some(&origin))?;
    old.pinned_inputs
        .iter()
        .for_each(|pinned| pinned_inputs::add(machine, &mut new, pinned.clone()));
    new.mut_job().pins = job.pins.clone();
    new.mut_job().outputs = outputs;
    let new = JobTable::put(machine, new);
    if !spec.get_train().initial_model.is_empty() {
        // Its spec names the optimizer, and its script may offer no model.
        let mut row = new.clone();
        row.mut_job().optimizer = job.optimizer.clone();
        origins::begin_training(machine, row, &origin.row)?;
    }
    for task in read::tasks_of_job(&machine.rows, old.sequence)? {
        check_is_resolved(machine, &task)?;
        TaskTable::delete(machine, &task)?;
        if is_retired(new.get_job(), &task) {
            removal::remove_all_outputs(machine, &task)?;
            logs::remove(machine, &task, &mut { usize::MAX })?;
        } else {
            restart(machine, &spec, &[], TaskRow { job_sequence: new.sequence, ..task })?;
        }
    }
    end_reference(
        machine,
        &job.get_spec().get_task().bundle_artifact,
        Reference::Job(old.sequence),
    )?;
    Ok(CommandReply { id: job.job_id.clone(), ..machine.ok() })
}

fn is_retired(job: &Job, row: &TaskRow) -> bool {
    job.get_spec().has_train() && trainers::role(job, &row.get_task().task_id) == Role::Retired
}

fn check_is_resolved(machine: &Machine<'_>, row: &TaskRow) -> Result<(), Fault> {
    let is_stopping = |job: JobRow| job.get_job().phase.is_over() && job.open_tasks > 0;
    if dependents::are_unresolved(machine, row.sequence)?
        || stand_ins::job_of(machine, row)?.is_some_and(is_stopping)
    {
        let job_id = &row.get_task().job_id;
        return Err(precondition(format!(
            "tasks of job {job_id} are still stopping; try again in a moment"
        )));
    }
    Ok(())
}

/// Replaces the tasks that have ended. Of a pipeline, it replaces only the steps that have failed.
pub(super) fn restart_tasks(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    old_bundle: &str,
) -> Result<(), Fault> {
    let spec = job_row.get_job().get_spec();
    let is_due = |row: &TaskRow| match dag::is_graph(spec) {
        true => row.get_task().status == TaskStatus::FAILED && !row.unneeded,
        false => tables::is_over(row.get_task()) && !is_retired(job_row.get_job(), row),
    };
    // The oldest come first, so each step comes after those that it depends on.
    let (due, kept): (Vec<_>, Vec<_>) =
        read::tasks_of_job(&machine.rows, job_row.sequence)?.into_iter().partition(is_due);
    if due.is_empty() && kept.iter().all(|row| tables::is_over(row.get_task())) {
        return Err(precondition(format!("job {} has no failed step", spec.name)));
    }
    replace_tasks(machine, spec, &[old_bundle.to_owned()], due)?;
    let is_used = kept.iter().any(|row| row.get_task().get_spec().bundle_artifact == old_bundle);
    if old_bundle != spec.get_task().bundle_artifact && !is_used {
        end_reference(machine, old_bundle, Reference::Job(job_row.sequence))?;
    }
    Ok(())
}

/// The tasks that have one of the `old_bundles` get the job's.
fn replace_tasks(
    machine: &mut Machine<'_>,
    job: &JobSpec,
    old_bundles: &[String],
    due: Vec<TaskRow>,
) -> Result<(), Fault> {
    for row in &due {
        check_is_resolved(machine, row)?;
        dependents::stop_waiting(machine, row)?;
    }
    for row in due {
        TaskTable::delete(machine, &row)?;
        restart(machine, job, old_bundles, row)?;
    }
    Ok(())
}

/// Creates the successor of a task that was deleted.
fn restart(
    machine: &mut Machine<'_>,
    job: &JobSpec,
    old_bundles: &[String],
    mut old: TaskRow,
) -> Result<(), Fault> {
    let mut task = old.take_task();
    let earlier_gpus = task.get_spec().get_resources().gpus;
    let (mut spec, task_data) = if job.field_type == TRAIN {
        (sites::spec_of_trainer(job, &task.task_id), trainer_data(job)?)
    } else if dag::is_graph(job) {
        (task.take_spec(), task.task_data)
    } else {
        (job.get_task().clone(), job.task_data.clone())
    };
    if job.field_type != TRAIN && old_bundles.contains(&spec.bundle_artifact) {
        spec.bundle_artifact.clone_from(&job.get_task().bundle_artifact);
    }
    if spec.gpus_if_any > 0 && spec.get_resources().gpus == 0 && earlier_gpus > 0 {
        // The job's own spec doesn't show that the cluster has had GPUs.
        spec.mut_resources().gpus = spec.gpus_if_any;
    }
    if spec.deadline_unix_ms <= machine.now_ms() {
        spec.deadline_unix_ms = 0;
    }
    let new = NewTask {
        task_id: task.task_id,
        task_type: task.task_type,
        task_data,
        spec: Some(spec).into(),
        parent_task_id: String::new(),
        principal: task.principal,
        job: (task.job_id, old.job_sequence),
        element: None,
        predecessor: Some(Predecessor {
            log_sequence: if machine.has_version(WHOLE_LOGS) {
                keys::log_sequence(&old)
            } else {
                0
            },
            attempt: task.attempt,
            attempts: old.attempts.into_vec(),
            dependents: old.dependents,
        }),
    };
    let row = create_member(machine, new, old.gang.into_option())?;
    stand_ins::attach(machine, row, task.train)
}
