//! SubmitTask, Assign and Start: a task is created, gets a lease on a node, and runs.

use protobuf::{RepeatedField, SingularPtrField};
use raftgrid_base::mutant;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::{ID_BYTES_MAX, TASK_DATA_BYTES_MAX};
use raftgrid_proto::v1::{
    Assign, Assignment, AttemptRecord, CommandReply, GangMember, GangPlace, Outcome, Phase, Start,
    SubmitTask, Task, TaskRow, TaskSpec, TaskStatus,
};

use super::placement_spec::check_placement;
use super::{checkpoint_folders, dependencies, gangs};
use crate::attempts;
use crate::commands::access::groups;
use crate::commands::artifacts::{artifact_use, pinned_inputs};
use crate::commands::jobs::arrays::Element;
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::gpus;
use crate::keys;
use crate::limits::ASSIGNMENTS_MAX;
use crate::machine::Machine;
use crate::predicates::{has_room, is_assignable, supports_type};
use crate::quota::within_quota;
use crate::read;
use crate::reply::{invalid, precondition, refuse};
use crate::requests;
use crate::rows::{Rows as _, Table};
use crate::tables::{Reference, TaskTable, demand};
use crate::text_limits::{
    check_bytes, check_id, check_name, check_spec, cut, encode, hash_parts, short_hex,
};
use crate::versions::QUICK_RESTARTS;

/// A task to be created.
pub(crate) struct NewTask {
    pub(crate) task_id: String,
    pub(crate) task_type: String,
    pub(crate) task_data: Vec<u8>,
    pub(crate) spec: SingularPtrField<TaskSpec>,
    pub(crate) parent_task_id: String,
    /// That of its job or parent, which may not be the sender of the command.
    pub(crate) principal: String,
    /// The id and sequence of its job; empty and 0 for a task without a job.
    pub(crate) job: (String, u64),
    /// Set for elements of an array or a sweep.
    pub(crate) element: Option<Element>,
    /// Set if its job is resumed.
    pub(crate) predecessor: Option<Predecessor>,
}

/// What a new task takes over from the ended one that had its id.
#[derive(Default)]
pub(crate) struct Predecessor {
    pub(crate) log_sequence: u64,
    pub(crate) attempt: u32,
    pub(crate) attempts: Vec<AttemptRecord>,
    pub(crate) dependents: u32,
}

/// Creates a task. The caller has checked that the id is unused, and that the tasks in `depends_on`
/// exist.
pub(crate) fn create(machine: &mut Machine<'_>, new: NewTask) -> Result<TaskRow, Fault> {
    create_member(machine, new, None)
}

/// Creates a task that may be a member of a gang.
pub(crate) fn create_member(
    machine: &mut Machine<'_>,
    mut new: NewTask,
    gang: Option<GangMember>,
) -> Result<TaskRow, Fault> {
    let spec_digest = spec_digest(&new.task_type, &new.task_data, new.spec.as_ref());
    let queue = match new.spec.as_mut() {
        Some(spec) => {
            check_placement(machine, spec)?;
            default_priority(machine, spec)?;
            spec.queue.clone()
        }
        None => String::new(),
    };
    let Predecessor { log_sequence, attempt, attempts, dependents } =
        new.predecessor.unwrap_or_default();
    let mut task = Task {
        attempt,
        task_id: new.task_id,
        task_type: new.task_type,
        task_data: new.task_data,
        spec: new.spec,
        parent_task_id: new.parent_task_id,
        job_id: new.job.0,
        created_at: machine.now_s(),
        principal: new.principal,
        queue,
        status: TaskStatus::PENDING,
        phase: Phase::PHASE_QUEUED,
        ..Task::default()
    };
    if let Some(element) = new.element {
        task.array_index = element.index;
        task.array_count = element.count;
        task.parameters = RepeatedField::from_vec(element.parameters);
    }
    let mut row = TaskRow {
        sequence: machine.meta.next_task_sequence,
        job_sequence: new.job.1,
        submitted_at_ms: machine.now_ms(),
        spec_digest,
        gang: gang.into(),
        attempts: attempts.into(),
        log_sequence,
        dependents,
        task: SingularPtrField::some(task),
        ..TaskRow::default()
    };
    machine.rows.note_absent(Table::Task, &keys::number(row.sequence));
    machine
        .rows
        .note_absent(Table::TaskByStatus, &keys::task_by_status(TaskStatus::PENDING, row.sequence));
    machine.meta.next_task_sequence += 1;
    reference_artifacts(machine, &mut row)?;
    checkpoint_folders::attach(machine, &row)?;
    dependencies::block(machine, &mut row)?;
    if row.unmet == 0 {
        pinned_inputs::pin(machine, &mut row)?;
    }
    TaskTable::put(machine, row)
}

/// Keeps the bundle and the inputs of a new task from deletion.
fn reference_artifacts(machine: &mut Machine<'_>, row: &mut TaskRow) -> Result<(), Fault> {
    let reference = match row.job_sequence {
        0 => Reference::Task(row.sequence),
        job => Reference::Job(job),
    };
    artifact_use::begin(machine, &row.get_task().get_spec().bundle_artifact, reference)?;
    if row.job_sequence == 0 {
        let inputs =
            artifact_use::inputs_of_task(&row.get_task().task_type, &row.get_task().task_data);
        row.inputs = artifact_use::begin_inputs(machine, &inputs, reference)?;
    }
    Ok(())
}

fn spec_digest(task_type: &str, task_data: &[u8], spec: Option<&TaskSpec>) -> Vec<u8> {
    let spec = spec.map(encode).unwrap_or_default();
    hash_parts(&[task_type.as_bytes(), task_data, &spec])
}

/// Returns an id for a task that was submitted without one.
///
/// It is derived from the principal and the request id, so a repeated request finds the task.
/// Without a request id, it has the task's sequence. Both kinds rise with time, so new entries of
/// the index are close together.
fn derived_id(machine: &Machine<'_>) -> Result<String, Fault> {
    if let Some(created) = requests::created_ms(machine.request_id) {
        let tail = hash_parts(&[machine.principal.as_bytes(), machine.request_id.as_bytes()]);
        return Ok(format!("task-{created:012x}-{}", short_hex(&tail)));
    }
    let id = format!("task-{:012}", machine.meta.next_task_sequence);
    let taken = read::task_by_id(&machine.rows, &id)?.is_some();
    Ok(if taken { format!("{id}-{:x}", machine.position.get()) } else { id })
}

pub(crate) fn submit(machine: &mut Machine<'_>, command: &SubmitTask) -> Handled {
    check_name("task_type", &command.task_type, ID_BYTES_MAX, b"/:")?;
    check_bytes("task_data", command.task_data.len(), TASK_DATA_BYTES_MAX)?;
    check_spec("spec", command.get_spec())?;
    dependencies::check(machine, "spec.depends_on", command.get_spec())?;
    let bundle = &command.get_spec().bundle_artifact;
    if !bundle.is_empty() {
        lookup::committed_artifact(machine, "spec.bundle_artifact", bundle)?;
    }
    let task_id = if command.task_id.is_empty() {
        derived_id(machine)?
    } else {
        check_id("task_id", &command.task_id)?;
        command.task_id.clone()
    };
    if let Some(row) = read::task_by_id(&machine.rows, &task_id)? {
        let same = row.spec_digest
            == spec_digest(&command.task_type, &command.task_data, command.spec.as_ref());
        if !same || row.get_task().principal != machine.principal || row.job_sequence != 0 {
            return Err(refuse(
                Outcome::ALREADY_EXISTS,
                format!("task {task_id} exists with another spec; choose another id"),
            ));
        }
        return Ok(CommandReply { id: task_id, ..machine.existing(row.get_task().revision) });
    }
    let group = group_of(machine.principal);
    if !machine.is_trusted() {
        // An id that derives from the request's id is random, so no existing name has it as a
        // prefix.
        let is_random = command.task_id.is_empty() && !machine.request_id.is_empty();
        let check = if is_random { groups::check_not_reserved } else { groups::check_new_id };
        check(machine, group, &task_id)?;
    }
    groups::check_task_spec(
        machine,
        group,
        &command.task_type,
        &command.task_data,
        command.get_spec(),
    )?;
    let new = NewTask {
        task_id: task_id.clone(),
        task_type: command.task_type.clone(),
        task_data: command.task_data.clone(),
        spec: command.spec.clone(),
        parent_task_id: String::new(),
        principal: machine.principal.to_owned(),
        job: (String::new(), 0),
        element: None,
        predecessor: None,
    };
    let row = create(machine, new)?;
    Ok(CommandReply { id: task_id, number: row.sequence, ..machine.ok() })
}

/// Gives a task without a priority the one of its queue.
fn default_priority(machine: &Machine<'_>, spec: &mut TaskSpec) -> Result<(), Fault> {
    if spec.priority == 0 && !spec.queue.is_empty() {
        spec.priority = read::queue(&machine.rows, &spec.queue)?
            .map_or(0, |row| row.get_queue().default_priority);
    }
    Ok(())
}

/// Assigns all tasks of the command, or none: the first refusal refuses the whole command.
pub(crate) fn assign(machine: &mut Machine<'_>, command: &Assign) -> Handled {
    let count = command.assignments.len();
    if count == 0 || count > ASSIGNMENTS_MAX {
        return Err(invalid("assignments", format!("must be 1 to {ASSIGNMENTS_MAX}, is {count}")));
    }
    machine.meta.lacks_leases = false;
    let mut places = gangs::place_gangs(machine, command)?;
    for assignment in command.get_assignments() {
        let placed = assign_one(machine, assignment, &mut places);
        if !mutant::on("gang_in_part") {
            placed?;
        }
    }
    Ok(CommandReply { number: machine.position.get(), ..machine.ok() })
}

fn assign_one(
    machine: &mut Machine<'_>,
    assignment: &Assignment,
    places: &mut gangs::GangPlaces,
) -> Result<(), Fault> {
    let task_id = &assignment.task_id;
    let node_id = &assignment.node_id;
    let mut row = lookup::task(machine, task_id)?;
    let task = row.get_task();
    let placeable = match task.phase {
        Phase::PHASE_QUEUED => true,
        Phase::PHASE_BACKOFF => row.not_before_ms <= machine.now_ms(),
        _ => false,
    };
    if task.status != TaskStatus::PENDING || !placeable {
        return Err(precondition(format!(
            "task {task_id} is {:?} {:?}, and does not wait for a node",
            task.status, task.phase
        )));
    }
    let node = lookup::node(machine, node_id)?;
    is_assignable(task, node.get_node())
        .and_then(|()| supports_type(task, node.get_node()))
        .and_then(|()| has_room(task, node.get_node()))
        .map_err(|why| precondition(format!("node {node_id} cannot take task {task_id}: {why}")))?;
    check_quota(machine, task)?;

    if !task.get_spec().depends_on.is_empty() {
        pinned_inputs::pin(machine, &mut row)?;
    }
    row.open_epoch = machine.position.get();
    row.not_before_ms = 0;
    row.standby_node_id.clear();
    let place: Option<GangPlace> = places.remove(&row.sequence);
    let task = row.mut_task();
    task.gang_place = place.into();
    task.gpu_ids = gpus::choose(task, node.get_node(), machine.has_version(QUICK_RESTARTS)).into();
    task.status = TaskStatus::ASSIGNED;
    task.phase = Phase::PHASE_LEASED;
    task.assigned_node_id = node_id.clone();
    task.lease_epoch = machine.position.get();
    task.attempt += 1;
    task.pending_reason.clear();
    for displaced in attempts::opened(machine, &mut row) {
        crate::commands::artifacts::artifact_deletion::release_log(
            machine,
            &displaced.log_artifact,
        )?;
        if row.get_task().log_artifact == displaced.log_artifact {
            row.mut_task().log_artifact.clear();
        }
    }
    TaskTable::put(machine, row)?;
    Ok(())
}

/// Refuses a task that would exceed the quota of its queue.
fn check_quota(machine: &Machine<'_>, task: &Task) -> Result<(), Fault> {
    if task.queue.is_empty() {
        return Ok(());
    }
    let row = lookup::queue(machine, &task.queue)?;
    let queue = row.get_queue();
    within_quota(queue, queue.get_usage(), u64::from(queue.running_tasks), &demand(task), 1)
        .map_err(|over| precondition(format!("task {} has to wait: {over}", task.task_id)))
}

pub(crate) fn start(machine: &mut Machine<'_>, command: &Start) -> Handled {
    let mut row = lookup::leased_task(machine, &command.task_id, command.epoch)?;
    if row.get_task().status == TaskStatus::RUNNING {
        let reason = cut(&command.pending_reason);
        if reason.is_empty() || reason == row.get_task().pending_reason {
            return Ok(machine.existing(row.get_task().revision));
        }
        row.mut_task().pending_reason = reason;
        TaskTable::put(machine, row)?;
        return Ok(machine.ok());
    }
    let now = machine.now_s();
    let task = row.mut_task();
    task.status = TaskStatus::RUNNING;
    task.phase = Phase::PHASE_ACTIVE;
    task.started_at = now;
    attempts::started(machine, &mut row);
    TaskTable::put(machine, row)?;
    Ok(machine.ok())
}
