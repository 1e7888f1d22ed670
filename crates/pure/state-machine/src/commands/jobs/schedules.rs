//! PutSchedule, DeleteSchedule, PauseSchedule and FireSchedule. Owns the table `Schedule`.
//!
//! Each tick takes effect once: FireSchedule is refused unless its tick is later than the last one.
//!
//! Only the leader evaluates cron lines and time zones, because their meaning changes between
//! releases. FireSchedule names the generation of the schedule that the leader used. If the
//! schedule was changed since, the command is refused.

use std::collections::BTreeSet;

use protobuf::SingularPtrField;
use raftgrid_base::mutant;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::{ID_BYTES_MAX, TASK_DATA_BYTES_MAX};
use raftgrid_proto::v1::{
    CommandReply, DeleteSchedule, FireSchedule, JobPhase, JobSpec, Outcome, Overlap, PauseSchedule,
    PutSchedule, Schedule, ScheduleRow, SubmitJob, SubmitTask,
};

use super::{job_end, job_spec, submission};
use crate::commands::access::{group_quotas, groups};
use crate::commands::artifacts::artifact_use;
use crate::commands::tasks::{launch, lifecycle};
use crate::error::{Fault, Handled};
use crate::limits::{
    CRON_BYTES_MAX, EARLIER_RUNS_MAX, SCHEDULE_ID_BYTES_MAX, SCHEDULES_MAX, TICK_AHEAD_MS_MAX,
};
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, not_found, precondition, refuse};
use crate::rows::{Rows as _, Table};
use crate::tables::{GroupTable, Reference, is_over};
use crate::text_limits::{check_bytes, check_name, check_spec, cut, parse_number};

fn get(machine: &Machine<'_>, id: &str) -> Result<ScheduleRow, Fault> {
    read::schedule(&machine.rows, id)?.ok_or_else(|| not_found("schedule", id))
}

fn write(machine: &mut Machine<'_>, mut row: ScheduleRow) {
    row.mut_schedule().revision = machine.position.get();
    let key = row.get_schedule().schedule_id.clone().into_bytes();
    machine.put(Table::Schedule, key, &row);
}

/// What a tick starts, with the name of the run.
enum Run {
    Job(Box<JobSpec>),
    Task(SubmitTask),
}

fn job_of(schedule: &Schedule, suffix: &str) -> JobSpec {
    let mut spec = schedule.get_job().clone();
    spec.name = format!("sched.{}.{suffix}", schedule.schedule_id);
    spec
}

fn run_of(schedule: &Schedule, job_suffix: &str, task_suffix: &str) -> Run {
    let Some(task) = schedule.task.as_ref() else {
        return Run::Job(Box::new(job_of(schedule, job_suffix)));
    };
    Run::Task(SubmitTask {
        task_id: format!("sched/{}/{task_suffix}", schedule.schedule_id),
        task_type: task.task_type.clone(),
        task_data: task.task_data.clone(),
        spec: task.spec.clone(),
        ..SubmitTask::default()
    })
}

pub(crate) fn put(machine: &mut Machine<'_>, command: &PutSchedule) -> Handled {
    let asked = command.get_schedule();
    let id = &asked.schedule_id;
    check_name("schedule_id", id, SCHEDULE_ID_BYTES_MAX, b"")?;
    if asked.cron.is_empty() {
        return Err(invalid("cron", "must not be empty"));
    }
    check_bytes("cron", asked.cron.len(), CRON_BYTES_MAX)?;
    check_bytes("time_zone", asked.time_zone.len(), CRON_BYTES_MAX)?;
    groups::check_schedule(machine, group_of(machine.principal), id)?;
    check_run(machine, asked)?;
    let old = read::schedule(&machine.rows, id)?;
    if old.is_none() && is_full(machine)? {
        return Err(refuse(
            Outcome::EXHAUSTED,
            format!("there are {SCHEDULES_MAX} schedules, and no more are allowed; delete some"),
        ));
    }
    let before = old.as_ref().map(ScheduleRow::get_schedule);
    let schedule = Schedule {
        last_tick_ms: machine.now_ms().max(before.map_or(0, |old| old.last_tick_ms)),
        last_run: before.map(|old| old.last_run.clone()).unwrap_or_default(),
        fired: before.map_or(0, |old| old.fired),
        skipped: before.map_or(0, |old| old.skipped),
        last_skip: String::new(),
        principal: machine.principal.to_owned(),
        created_at_ms: before.map_or(machine.now_ms(), |old| old.created_at_ms),
        next_tick_ms: 0,
        ..asked.clone()
    };
    let generation = machine.position.get();
    // First those of the new version, so that an artifact that both name stays.
    for artifact in artifact_use::named_by_schedule(asked) {
        artifact_use::begin(machine, artifact, Reference::Schedule(id))?;
    }
    let mut named = artifact_use::inputs_of_job(asked.get_job());
    named.extend(artifact_use::inputs_of_task(
        &asked.get_task().task_type,
        &asked.get_task().task_data,
    ));
    let inputs = artifact_use::begin_inputs(machine, &named, Reference::Schedule(id))?;
    if let Some(old) = &old {
        end_uses(machine, old, &used_artifacts(asked, &inputs))?;
    }
    let earlier_runs = old.as_ref().map(|old| old.earlier_runs.clone()).unwrap_or_default();
    let schedule = SingularPtrField::some(schedule);
    let row = ScheduleRow { schedule, generation, earlier_runs, inputs, ..ScheduleRow::default() };
    GroupTable::count(&mut machine.rows, old.as_ref(), Some(&row))?;
    write(machine, row);
    Ok(CommandReply { id: id.clone(), ..machine.ok() })
}

/// Returns the ids of everything that a schedule keeps. `inputs` are those of its row.
fn used_artifacts(schedule: &Schedule, inputs: &[u64]) -> BTreeSet<u64> {
    let named = artifact_use::named_by_schedule(schedule).into_iter().filter_map(parse_number);
    named.chain(inputs.iter().copied()).collect()
}

/// Releases the artifacts that the old version of a schedule uses, except those in `kept`.
fn end_uses(
    machine: &mut Machine<'_>,
    old: &ScheduleRow,
    kept: &BTreeSet<u64>,
) -> Result<(), Fault> {
    let unused: Vec<u64> =
        used_artifacts(old.get_schedule(), &old.inputs).difference(kept).copied().collect();
    artifact_use::end_inputs(machine, &unused, Reference::Schedule(&old.get_schedule().schedule_id))
}

fn is_full(machine: &Machine<'_>) -> Result<bool, Fault> {
    let mut count = 0;
    machine.rows.scan(Table::Schedule, &[], &[], &mut |_, _| {
        count += 1;
        count < SCHEDULES_MAX
    })?;
    Ok(count >= SCHEDULES_MAX)
}

fn check_run(machine: &Machine<'_>, asked: &Schedule) -> Result<(), Fault> {
    match (asked.job.as_ref(), asked.task.as_ref()) {
        (Some(job), None) => {
            if !job.name.is_empty() {
                return Err(invalid("job.name", "must be empty: each run gets its own name"));
            }
            // No run ever has this name.
            job_spec::checked(machine, &job_of(asked, "hand-0"))?;
            Ok(())
        }
        (None, Some(task)) => {
            check_name("task.task_type", &task.task_type, ID_BYTES_MAX, b"/:")?;
            check_bytes("task.task_data", task.task_data.len(), TASK_DATA_BYTES_MAX)?;
            if !task.get_spec().depends_on.is_empty() {
                return Err(invalid(
                    "task.spec.depends_on",
                    "must be empty: a run waits only for its tick",
                ));
            }
            check_spec("task.spec", task.get_spec())?;
            let group = group_of(machine.principal);
            groups::check_task_spec(
                machine,
                group,
                &task.task_type,
                &task.task_data,
                task.get_spec(),
            )
        }
        (Some(_), Some(_)) | (None, None) => {
            Err(invalid("job", "either a job or a task must be given"))
        }
    }
}

pub(crate) fn delete(machine: &mut Machine<'_>, command: &DeleteSchedule) -> Handled {
    let row = get(machine, &command.schedule_id)?;
    end_uses(machine, &row, &BTreeSet::new())?;
    GroupTable::count(&mut machine.rows, Some(&row), None)?;
    machine.delete(Table::Schedule, command.schedule_id.clone().into_bytes());
    Ok(CommandReply { id: command.schedule_id.clone(), ..machine.ok() })
}

pub(crate) fn pause(machine: &mut Machine<'_>, command: &PauseSchedule) -> Handled {
    let mut row = get(machine, &command.schedule_id)?;
    if row.get_schedule().paused == command.paused {
        let revision = row.get_schedule().revision;
        return Ok(CommandReply { id: command.schedule_id.clone(), ..machine.existing(revision) });
    }
    let now = machine.now_ms();
    row.generation = machine.position.get();
    let schedule = row.mut_schedule();
    schedule.paused = command.paused;
    if !command.paused {
        schedule.last_tick_ms = schedule.last_tick_ms.max(now);
    }
    write(machine, row);
    Ok(CommandReply { id: command.schedule_id.clone(), ..machine.ok() })
}

pub(crate) fn fire(machine: &mut Machine<'_>, command: &FireSchedule) -> Handled {
    let mut row = get(machine, &command.schedule_id)?;
    if command.manual {
        return fire_now(machine, row);
    }
    let schedule = row.get_schedule();
    if command.generation != row.generation {
        return Err(refuse(
            Outcome::STALE,
            format!("schedule {} was changed since this tick was computed", command.schedule_id),
        ));
    }
    if schedule.paused {
        return Err(precondition(format!("schedule {} is paused", command.schedule_id)));
    }
    let already = command.tick_ms <= schedule.last_tick_ms && !mutant::on("tick_again");
    if already {
        return Ok(CommandReply {
            id: schedule.last_run.clone(),
            ..machine.existing(schedule.revision)
        });
    }
    if command.tick_ms > machine.now_ms().saturating_add(TICK_AHEAD_MS_MAX) {
        return Err(invalid(
            "tick_ms",
            format!("must not be in the future, is {}", command.tick_ms),
        ));
    }
    row.mut_schedule().last_tick_ms = command.tick_ms;
    row.mut_schedule().skipped = row.get_schedule().skipped.saturating_add(command.passed);
    if command.skip {
        return Ok(skip_run(machine, row, "no leader started it in time"));
    }
    let open = open_runs(machine, &row)?;
    match (row.get_schedule().overlap, open.last()) {
        (Overlap::OVERLAP_ALLOW, _) | (_, None) => {}
        (Overlap::OVERLAP_FORBID, Some(run)) => {
            return Ok(skip_run(machine, row, &format!("{run} was not over")));
        }
        (Overlap::OVERLAP_REPLACE, Some(_)) => {
            let reason = format!(
                "schedule {} starts the run of tick {}",
                command.schedule_id, command.tick_ms
            );
            open.iter().try_for_each(|run| cancel_run(machine, run, &reason))?;
        }
    }
    let job_suffix = (command.tick_ms / 1_000).to_string();
    let task_suffix = command.tick_ms.to_string();
    let run = run_of(row.get_schedule(), &job_suffix, &task_suffix);
    Ok(match start(machine, &row, run)? {
        Ok(reply) => record_run(machine, row, reply.id)?,
        // The tick is used up: the same run would be refused again.
        Err(refusal) => {
            skip_run(machine, row, &format!("the run was refused: {}", refusal.message))
        }
    })
}

/// Starts a run now, as a user asked.
fn fire_now(machine: &mut Machine<'_>, row: ScheduleRow) -> Handled {
    let suffix = format!("hand-{}", machine.position.get());
    let run = run_of(row.get_schedule(), &suffix, &suffix);
    match start(machine, &row, run)? {
        Ok(reply) => record_run(machine, row, reply.id),
        Err(refusal) => Err(Fault::refused(refusal)),
    }
}

fn record_run(machine: &mut Machine<'_>, mut row: ScheduleRow, run_id: String) -> Handled {
    let mut open = open_runs(machine, &row)?;
    let excess = open.len().saturating_sub(EARLIER_RUNS_MAX);
    open.drain(..excess);
    row.earlier_runs = open.into();
    let schedule = row.mut_schedule();
    schedule.fired += 1;
    schedule.last_run = run_id.clone();
    write(machine, row);
    Ok(CommandReply { id: run_id, ..machine.ok() })
}

/// Records that a tick started no run.
fn skip_run(machine: &mut Machine<'_>, mut row: ScheduleRow, why: &str) -> CommandReply {
    let schedule = row.mut_schedule();
    schedule.skipped = schedule.skipped.saturating_add(1);
    schedule.last_skip = cut(why);
    write(machine, row);
    machine.ok()
}

/// Returns the runs that haven't ended, oldest first.
fn open_runs(machine: &Machine<'_>, row: &ScheduleRow) -> Result<Vec<String>, Fault> {
    let mut open = Vec::new();
    for run in row.earlier_runs.iter().chain([&row.get_schedule().last_run]) {
        let is_open = if run.contains('/') {
            read::task_by_id(&machine.rows, run)?.is_some_and(|row| !is_over(row.get_task()))
        } else {
            read::job_by_id(&machine.rows, run)?.is_some_and(|row| !row.get_job().phase.is_over())
        };
        if is_open {
            open.push(run.clone());
        }
    }
    Ok(open)
}

/// Cancels a run that hasn't ended.
fn cancel_run(machine: &mut Machine<'_>, run: &str, reason: &str) -> Result<(), Fault> {
    if let Some(row) = read::job_by_id(&machine.rows, run)? {
        return job_end::end_job(machine, row.sequence, JobPhase::JOB_CANCELLED, reason);
    }
    if let Some(row) = read::task_by_id(&machine.rows, run)? {
        lifecycle::stop(machine, row, reason)?;
    }
    Ok(())
}

/// Submits the run as the principal that put the schedule. If it is refused, its changes are
/// dropped, and the inner result has the refusal.
fn start(
    machine: &mut Machine<'_>,
    row: &ScheduleRow,
    run: Run,
) -> Result<Result<CommandReply, CommandReply>, Fault> {
    machine.try_as(&row.get_schedule().principal, |inner| {
        group_quotas::enforce(inner, |inner| match run {
            Run::Job(spec) => submission::submit(
                inner,
                &SubmitJob { spec: Some(*spec).into(), ..SubmitJob::default() },
            ),
            Run::Task(task) => launch::submit(inner, &task),
        })
    })
}
