//! `gridctl schedule`: jobs that start at the times of a cron expression.

use raftgrid_proto::v1::Schedule as ScheduleMessage;
use raftgrid_terminal::failure::Result;
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::{ago, word};
use serde_json::{Value, json};
use structopt::StructOpt;

use super::upload::upload;
use crate::context::Context;
use raftgrid_job_files::JobFile;

#[derive(Debug, StructOpt)]
pub enum Schedule {
    /// List all schedules
    Ls,
    /// Show a schedule with its last and next run
    Describe(Id),
    /// Start no jobs until the schedule is resumed
    Pause(Id),
    /// Start jobs again; runs that were missed are not made up for
    Resume(Id),
    /// Start the job now
    Trigger(Id),
    /// Delete schedules; jobs that they have started continue
    Rm {
        /// Ids of schedules
        #[structopt(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
}

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, StructOpt)]
pub struct Id {
    /// Id of the schedule
    #[structopt(value_name = "ID")]
    pub id: String,
}

impl Schedule {
    /// Returns the schedule that the command is about. None if it takes none or several.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Describe(it) | Self::Pause(it) | Self::Resume(it) | Self::Trigger(it) => {
                Some(&it.id)
            }
            Self::Ls | Self::Rm { .. } => None,
        }
    }
}

pub fn run(context: &Context, command: Schedule) -> Result<()> {
    exit_on_interrupt();
    match command {
        Schedule::Ls => {
            let list = context.client()?.list_schedules()?;
            let json = Value::Array(list.iter().map(schedule_json).collect());
            context.output.show(HEADERS, list.iter().map(row).collect(), &json);
        }
        Schedule::Describe(Id { id }) => show(context, &context.client()?.get_schedule(&id)?),
        Schedule::Pause(Id { id }) => {
            done(context, "is paused", &context.client()?.pause_schedule(&id, true)?)
        }
        Schedule::Resume(Id { id }) => {
            let schedule = context.client()?.pause_schedule(&id, false)?;
            done(context, &format!("is active; next run: {}", next(&schedule)), &schedule);
        }
        Schedule::Trigger(Id { id }) => {
            let run = context.client()?.trigger_schedule(&id)?;
            context
                .output
                .done(format!("schedule {id} runs as {run}"), &json!({"schedule": id, "run": run}));
        }
        Schedule::Rm { ids } => {
            let client = context.client()?;
            for id in ids {
                client.delete_schedule(&id)?;
                context.output.done(format!("schedule {id} is deleted"), &json!({"schedule": id}));
            }
        }
    }
    Ok(())
}

/// Creates or changes the schedule of a job file. Its id is the name in the file.
pub(crate) fn put(
    context: &Context,
    mut schedule: ScheduleMessage,
    mut file: JobFile,
) -> Result<()> {
    schedule.schedule_id = std::mem::take(&mut file.spec.name);
    let client = context.client()?;
    upload(&client, &mut file, context.output)?;
    schedule.set_job(file.spec);
    let schedule = client.put_schedule(schedule)?;
    done(context, &format!("is set; next run: {}", next(&schedule)), &schedule);
    Ok(())
}

fn done(context: &Context, what: &str, schedule: &ScheduleMessage) {
    context
        .output
        .done(format!("schedule {} {what}", schedule.get_schedule_id()), &schedule_json(schedule));
}

/// Formats a time in UTC as RFC 3339 does.
fn utc(unix_ms: u64) -> String {
    let seconds = i64::try_from(unix_ms / 1_000).unwrap_or(i64::MAX);
    match time::OffsetDateTime::from_unix_timestamp(seconds) {
        Ok(at) => {
            let date = at.date();
            let clock = at.time();
            let month = u8::from(date.month());
            format!(
                "{:04}-{month:02}-{:02}T{:02}:{:02}:{:02}Z",
                date.year(),
                date.day(),
                clock.hour(),
                clock.minute(),
                clock.second()
            )
        }
        Err(_) => seconds.to_string(),
    }
}

fn next(schedule: &ScheduleMessage) -> String {
    match schedule.get_next_tick_ms() {
        0 => "none".to_owned(),
        at => utc(at),
    }
}

fn state(schedule: &ScheduleMessage) -> &'static str {
    if schedule.get_paused() { "paused" } else { "active" }
}

const HEADERS: &[&str] =
    &["schedule", "cron", "zone", "state", "next run", "fired", "skipped", "last run"];

fn row(schedule: &ScheduleMessage) -> Vec<String> {
    vec![
        schedule.get_schedule_id().to_owned(),
        schedule.get_cron().to_owned(),
        zone(schedule).to_owned(),
        state(schedule).to_owned(),
        next(schedule),
        schedule.get_fired().to_string(),
        schedule.get_skipped().to_string(),
        schedule.get_last_run().to_owned(),
    ]
}

fn zone(schedule: &ScheduleMessage) -> &str {
    match schedule.get_time_zone() {
        "" => "UTC",
        zone => zone,
    }
}

fn schedule_json(schedule: &ScheduleMessage) -> Value {
    json!({
        "schedule": schedule.get_schedule_id(),
        "cron": schedule.get_cron(),
        "time_zone": zone(schedule),
        "overlap": word(schedule.get_overlap(), "OVERLAP_"),
        "catch_up": word(schedule.get_catch_up(), "CATCH_UP_"),
        "paused": schedule.get_paused(),
        "type": schedule.get_job().get_field_type(),
        "last_tick_ms": schedule.get_last_tick_ms(),
        "next_tick_ms": schedule.get_next_tick_ms(),
        "last_run": schedule.get_last_run(),
        "fired": schedule.get_fired(),
        "skipped": schedule.get_skipped(),
        "last_skip": schedule.get_last_skip(),
        "created_at_ms": schedule.get_created_at_ms(),
    })
}

fn show(context: &Context, schedule: &ScheduleMessage) {
    let pairs = vec![
        ("schedule", schedule.get_schedule_id().to_owned()),
        ("cron", schedule.get_cron().to_owned()),
        ("zone", zone(schedule).to_owned()),
        ("state", state(schedule).to_owned()),
        ("overlap", word(schedule.get_overlap(), "OVERLAP_")),
        ("catch up", word(schedule.get_catch_up(), "CATCH_UP_")),
        ("created", ago(i64::try_from(schedule.get_created_at_ms() / 1_000).unwrap_or(0))),
        ("next run", next(schedule)),
        ("runs", format!("{} fired, {} skipped", schedule.get_fired(), schedule.get_skipped())),
        ("last run", schedule.get_last_run().to_owned()),
        ("last skip", schedule.get_last_skip().to_owned()),
    ];
    context.output.show_one(pairs, &schedule_json(schedule));
}
