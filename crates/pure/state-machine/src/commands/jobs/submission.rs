//! SubmitJob, CancelJob and FailJob. The command that submits a job also makes its
//! tasks, except for arrays.

use protobuf::{RepeatedField, SingularPtrField};
use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::JOB_NAME_BYTES_MAX;
use raftgrid_proto::v1::{
    ArtifactRow, CancelJob, CommandReply, Condition, DagTask, Dependency, FailJob, GangMember, Job,
    JobPhase, JobRow, JobSpec, Outcome, SubmitJob,
};

use super::job_end::end_job;
use super::job_phase::phase_name;
use super::job_spec::{check_ids_unused, checked, trainer_data};
use super::job_types::TRAIN;
use super::{arrays, dag, job_end, lineage, step_inputs};
use crate::commands::access::group_quotas;
use crate::commands::artifacts::artifact_use;
use crate::commands::lookup;
use crate::commands::tasks::launch::{self, NewTask, create_member};
use crate::commands::tasks::stand_ins;
use crate::commands::training::origins::Origin;
use crate::commands::training::{archive, modes, rounds, sites};
use crate::error::{Fault, Handled};
use crate::keys;
use crate::machine::Machine;
use crate::quota_usage::{Resource, row_bytes};
use crate::read;
use crate::reply::{invalid, precondition, refuse};
use crate::rows::Table;
use crate::tables::{JobTable, Reference};
use crate::text_limits::{check_name, cut, encode, hash_parts};

pub(crate) fn submit(machine: &mut Machine<'_>, command: &SubmitJob) -> Handled {
    let asked = command.get_spec();
    check_name("spec.name", &asked.name, JOB_NAME_BYTES_MAX, b"")?;
    match read::job_of_name(&machine.rows, &asked.name)? {
        Some(row) if row.deleting => {
            return Err(precondition(format!(
                "job {} is being deleted; try again in a moment",
                asked.name
            )));
        }
        Some(row) => return submitted_before(machine, asked, &row),
        None => {}
    }
    let row = create(machine, asked, 0)?;
    Ok(CommandReply { id: asked.name.clone(), number: row.sequence, ..machine.ok() })
}

/// Makes a job with a new name, and returns its row. `parent_sequence` is that of the row.
pub(super) fn create(
    machine: &mut Machine<'_>,
    asked: &JobSpec,
    parent_sequence: u64,
) -> Result<JobRow, Fault> {
    let mut spec = checked(machine, asked)?;
    if let Some(train) = spec.train.as_mut() {
        modes::infer(machine, train)?;
    }
    let origin = Origin::of_spec(machine, spec.get_train())?;
    if let Some(origin) = &origin {
        inherit_seed(&mut spec, origin.job_row.get_job());
    }
    let ids = task_ids(&spec);
    check_ids_unused(machine, ids.iter().cloned())?;
    if arrays::is_array(&spec) {
        // Its elements wait for the quota. They would wait forever if their records can't fit.
        let group = group_of(machine.principal);
        let each = row_bytes(spec.get_task()) + spec.task_data.len() as u64;
        group_quotas::check(
            machine,
            group,
            Resource::OpenTasks,
            arrays::tasks_of_element(&spec).into(),
        )?;
        group_quotas::check(
            machine,
            group,
            Resource::RecordBytes,
            each * u64::from(arrays::element_count(&spec)),
        )?;
    }
    // These refusals come before the tasks are made, because making them can take a tenth of a
    // second.
    check_room_for_tasks(machine, &spec, ids.len())?;
    let first_model = &spec.get_train().initial_model;
    let first_model = (!first_model.is_empty())
        .then(|| lookup::committed_artifact(machine, "spec.train.initial_model", first_model))
        .transpose()?;
    let row = make_job(machine, &spec, (machine.principal, parent_sequence), origin.as_ref())?;
    if dag::is_graph(&spec) {
        make_dag_tasks(machine, &spec, row.sequence)?;
    } else {
        make_tasks(machine, &spec, row.sequence, ids)?;
    }
    if let Some(model) = first_model {
        start_from_model(machine, row.sequence, &spec, &model)?;
    }
    JobTable::get(machine, row.sequence)
}

/// A position in the data means other rows with another seed. So a branch has its origin's by
/// default.
fn inherit_seed(spec: &mut JobSpec, other: &Job) {
    if !spec.get_train().origin.is_empty() && spec.get_train().seed == 0 {
        spec.mut_train().seed = other.get_spec().get_train().seed;
    }
}

/// Refuses a job if the least that its tasks need exceeds the quota. `listed` is the number of
/// `task_ids`.
fn check_room_for_tasks(machine: &Machine<'_>, spec: &JobSpec, listed: usize) -> Result<(), Fault> {
    let common = row_bytes(spec.get_task());
    let of_dag = spec.dag.iter().map(|task| {
        task.task_data.len() as u64 + task.spec.as_ref().map_or(common, |own| row_bytes(own))
    });
    let bytes = listed as u64 * (common + spec.task_data.len() as u64) + of_dag.sum::<u64>();
    let count = (listed + spec.dag.len()) as u64;
    for (resource, wanted) in
        [(Resource::OpenTasks, count), (Resource::SpecBytes, bytes), (Resource::RecordBytes, bytes)]
    {
        group_quotas::check(machine, group_of(machine.principal), resource, wanted)?;
    }
    Ok(())
}

/// Handles a name that exists. The same spec from the same principal is the same job.
fn submitted_before(machine: &Machine<'_>, asked: &JobSpec, row: &JobRow) -> Handled {
    let job = row.get_job();
    let mut asked = asked.clone();
    inherit_seed(&mut asked, job);
    modes::inherit(&mut asked, job.get_spec());
    step_inputs::resolve(&mut asked)?;
    if asked.bundle_digest.is_empty() {
        asked.bundle_digest = job.get_spec().bundle_digest.clone();
    }
    if !asked.bundle_digest.is_empty() && asked.bundle_digest == job.get_spec().bundle_digest {
        // The same bundle may have been uploaded again under another artifact id. Only its content
        // matters.
        asked.mut_task().bundle_artifact = job.get_spec().get_task().bundle_artifact.clone();
    }
    let same = if row.spec_digest.is_empty() {
        asked == *job.get_spec()
    } else {
        digest(&asked) == row.spec_digest
    };
    if !same || job.principal != machine.principal {
        return Err(refuse(
            Outcome::ALREADY_EXISTS,
            format!("job {} exists with another spec; choose another name", job.job_id),
        ));
    }
    Ok(CommandReply {
        id: job.job_id.clone(),
        number: row.sequence,
        ..machine.existing(job.revision)
    })
}

/// Returns a digest of the spec. It is for jobs that don't keep their whole spec in the row.
fn digest(spec: &JobSpec) -> Vec<u8> {
    hash_parts(&[&encode(spec)])
}

/// Returns the ids of the tasks that the job's row lists. A dag may have too many, and an array has
/// none at first. Their tasks are found with the index `TaskByJob`.
pub(super) fn task_ids(spec: &JobSpec) -> Vec<String> {
    if dag::is_graph(spec) || arrays::is_array(spec) {
        Vec::new()
    } else if spec.field_type == TRAIN {
        (0..spec.get_train().tasks()).map(|i| format!("{}/trainer-{i}", spec.name)).collect()
    } else if let Some(gang) = spec.gang.as_ref() {
        (0..gang.max_members).map(|i| format!("{}/member-{i}", spec.name)).collect()
    } else {
        vec![spec.name.clone()]
    }
}

/// Writes the row of a job without tasks, and keeps the artifacts that it needs.
pub(super) fn make_job(
    machine: &mut Machine<'_>,
    spec: &JobSpec,
    (principal, parent_sequence): (&str, u64),
    origin: Option<&Origin>,
) -> Result<JobRow, Fault> {
    let train = spec.field_type == TRAIN;
    let ids = task_ids(spec);
    let sequence = machine.meta.next_job_sequence;
    machine.meta.next_job_sequence += 1;
    let inputs = artifact_use::begin_inputs(
        machine,
        &artifact_use::inputs_of_job(spec),
        Reference::Job(sequence),
    )?;
    for artifact in artifact_use::named_by_job(spec) {
        artifact_use::begin(machine, artifact, Reference::Job(sequence))?;
    }
    let mut kept = spec.clone();
    let spec_digest = if spec.dag.is_empty() { Vec::new() } else { digest(spec) };
    kept.dag.clear();
    let job = Job {
        job_id: spec.name.clone(),
        spec: SingularPtrField::some(kept),
        phase: if train { JobPhase::JOB_INIT } else { JobPhase::JOB_RUNNING },
        created_at_ms: machine.now_ms() as i64,
        task_ids: RepeatedField::from_vec(ids.to_vec()),
        principal: principal.to_owned(),
        combine: spec.get_train().combine.clone(),
        ..Job::default()
    };
    let init_task = if train && spec.get_train().initial_model.is_empty() {
        ids[0].clone()
    } else {
        String::new()
    };
    let job = SingularPtrField::some(job);
    let mut row = JobRow {
        sequence,
        init_task,
        spec_digest,
        job,
        inputs,
        parent_sequence,
        ..JobRow::default()
    };
    if let Some(origin) = origin {
        let start = origin.hand_over(machine, &mut row)?;
        lineage::add(row.mut_job(), start, origin.job_row.get_job().get_spec());
    }
    if train {
        archive::create(machine, &mut row, origin.map(|origin| &origin.job_row))?;
    }
    machine.put_bytes(Table::JobById, spec.name.clone().into_bytes(), keys::number(sequence));
    Ok(JobTable::put_and_count(machine, row)?)
}

pub(super) fn make_tasks(
    machine: &mut Machine<'_>,
    spec: &JobSpec,
    sequence: u64,
    ids: Vec<String>,
) -> Result<(), Fault> {
    let task_data =
        if spec.field_type == TRAIN { trainer_data(spec)? } else { spec.task_data.clone() };
    let principal = JobTable::get(machine, sequence)?.take_job().principal;
    for (index, task_id) in ids.into_iter().enumerate() {
        let member = spec.gang.as_ref().map(|gang| GangMember {
            index: index as u32,
            min_members: gang.min_members,
            max_members: gang.max_members,
            ..GangMember::default()
        });
        let mut own = spec.task.clone();
        if !spec.get_train().sites.is_empty() {
            own = Some(sites::spec_of_trainer(spec, &task_id)).into();
        }
        let new = NewTask {
            task_id,
            task_type: spec.field_type.clone(),
            task_data: task_data.clone(),
            spec: own,
            parent_task_id: String::new(),
            principal: principal.clone(),
            job: (spec.name.clone(), sequence),
            element: None,
            predecessor: None,
        };
        create_member(machine, new, member)?;
    }
    Ok(())
}

fn make_dag_tasks(machine: &mut Machine<'_>, spec: &JobSpec, sequence: u64) -> Result<(), Fault> {
    for at in dag::order(&spec.dag)? {
        let task = &spec.dag[at];
        let mut own =
            if task.spec.is_some() { task.get_spec().clone() } else { spec.get_task().clone() };
        if own.bundle_artifact.is_empty() {
            own.bundle_artifact = spec.get_task().bundle_artifact.clone();
        }
        own.depends_on = RepeatedField::from_vec(depends_on(spec, task));
        let new = NewTask {
            task_id: dag::task_id(spec, &task.name),
            task_type: task.field_type.clone(),
            task_data: task.task_data.clone(),
            spec: Some(own).into(),
            parent_task_id: String::new(),
            principal: machine.principal.to_owned(),
            job: (spec.name.clone(), sequence),
            element: None,
            predecessor: None,
        };
        let row = launch::create(machine, new)?;
        stand_ins::attach(machine, row, task.train.as_ref().map(encode).unwrap_or_default())?;
    }
    Ok(())
}

fn depends_on(spec: &JobSpec, task: &DagTask) -> Vec<Dependency> {
    let dependency = |name: &str, condition: Condition| Dependency {
        task_id: dag::task_id(spec, name),
        condition,
        ..Dependency::default()
    };
    task.get_depends_on().iter().map(|edge| dependency(&edge.name, edge.condition)).collect()
}

/// Starts training from an existing model. The job needs no init task, and round 0 opens at once.
fn start_from_model(
    machine: &mut Machine<'_>,
    sequence: u64,
    spec: &JobSpec,
    model: &ArtifactRow,
) -> Result<(), Fault> {
    let mut row = JobTable::get(machine, sequence)?;
    row.mut_job().optimizer = spec.get_train().optimizer.clone();
    rounds::begin_training(machine, row, model);
    Ok(())
}

pub(crate) fn cancel(machine: &mut Machine<'_>, command: &CancelJob) -> Handled {
    let row = lookup::job(machine, &command.job_id)?;
    let job = row.get_job();
    if job.phase == JobPhase::JOB_CANCELLED {
        return Ok(CommandReply { id: job.job_id.clone(), ..machine.existing(job.revision) });
    }
    let reason = if command.reason.is_empty() { "cancelled" } else { &command.reason };
    if job.phase.is_over() {
        return Err(precondition(format!(
            "job {} has ended already: it is {}",
            job.job_id,
            phase_name(job.phase)
        )));
    }
    end_job(machine, row.sequence, JobPhase::JOB_CANCELLED, reason)?;
    Ok(CommandReply { id: command.job_id.clone(), ..machine.ok() })
}

/// Ends a job that the leader gives up (FAILED, REJECTED), or pauses it. A paused job keeps its
/// tasks, but gets no assignments and no models.
pub(crate) fn fail(machine: &mut Machine<'_>, command: &FailJob) -> Handled {
    let mut row = lookup::job(machine, &command.job_id)?;
    // A pipeline or sweep would wait for a paused job without a word.
    let can_pause = row.parent_sequence == 0 && row.get_job().phase.has_work_left();
    let must_end = command.phase == JobPhase::JOB_PAUSED && !can_pause;
    let phase = if must_end { JobPhase::JOB_FAILED } else { command.phase };
    let job = row.get_job();
    if phase == job.phase {
        return Ok(CommandReply { id: job.job_id.clone(), ..machine.existing(job.revision) });
    }
    if job.phase.is_over() {
        return Err(precondition(format!(
            "job {} has ended already: it is {}",
            job.job_id,
            phase_name(job.phase)
        )));
    }
    match phase {
        JobPhase::JOB_FAILED | JobPhase::JOB_REJECTED => {
            job_end::end_job(machine, row.sequence, phase, &command.reason)?;
        }
        JobPhase::JOB_PAUSED => {
            row.mut_job().phase = phase;
            row.mut_job().reason = cut(&command.reason);
            JobTable::put(machine, row);
        }
        JobPhase::JOB_INIT
        | JobPhase::JOB_RUNNING
        | JobPhase::JOB_STORING
        | JobPhase::JOB_COMPLETED
        | JobPhase::JOB_CANCELLED => {
            return Err(invalid(
                "phase",
                format!("must be FAILED, PAUSED or REJECTED, is {}", phase_name(phase)),
            ));
        }
    }
    Ok(CommandReply { id: command.job_id.clone(), ..machine.ok() })
}
