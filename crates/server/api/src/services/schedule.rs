//! ScheduleService.
//!
//! Cron expressions and time zones are checked here, before anything is proposed. The state machine
//! doesn't interpret them, because their meaning may change between releases.

use raftgrid_proto::limits::TASK_DATA_BYTES_MAX;
use std::sync::Arc;

use raftgrid_proto::v1::*;
use raftgrid_replica::Cron;
use raftgrid_replica::ports::CallError;
use raftgrid_rpc::methods;

use crate::calls::{propose, read, read_at};
use crate::context::Context;
use crate::failure::{Answer, not_found};
use crate::serving::router::Router;
use crate::shared::Core;
use crate::validation::validate;
use crate::views;

pub(crate) fn register(router: Router) -> Router {
    router
        .unary(&methods::PUT_SCHEDULE, put)
        .unary(&methods::GET_SCHEDULE, get)
        .unary(&methods::LIST_SCHEDULES, list)
        .unary(&methods::PAUSE_SCHEDULE, pause)
        .unary(&methods::DELETE_SCHEDULE, delete)
        .unary(&methods::TRIGGER_SCHEDULE, trigger)
}

/// Fills in the next tick, which is in the past if the schedule is due now.
fn with_next_tick(mut schedule: Schedule) -> Schedule {
    let cron = Cron::parse(&schedule.cron, &schedule.time_zone, schedule.last_tick_ms).ok();
    let next = cron.filter(|_| !schedule.paused).and_then(|cron| cron.next(schedule.last_tick_ms));
    schedule.next_tick_ms = next.unwrap_or(0);
    schedule
}

async fn read_schedule(core: &Core, position: u64, id: &str) -> Answer<Schedule> {
    let view = read_at(core, position).await?;
    let row = views::schedule_row(&*view.rows, id)?.ok_or_else(|| not_found("schedule", id))?;
    Ok(with_next_tick(row.schedule.unwrap_or_default()))
}

async fn put(
    core: Arc<Core>,
    context: Context,
    mut request: PutScheduleRequest,
) -> Answer<PutScheduleResponse> {
    let schedule = request.take_schedule();
    let id = schedule.get_schedule_id().to_owned();
    validate::name("schedule_id", &id)?;
    validate::optional_name("request_id", request.get_request_id())?;
    if schedule.has_job() {
        let data = schedule.get_job().get_task_data();
        validate::json("job.task_data", data, TASK_DATA_BYTES_MAX)?;
        validate::outputs("job.task.outputs", schedule.get_job().get_task())?;
        validate::dag("job.dag", schedule.get_job())?;
    }
    validate::outputs("task.spec.outputs", schedule.get_task().get_spec())?;
    validate::json("task.task_data", schedule.get_task().get_task_data(), TASK_DATA_BYTES_MAX)?;
    let steps = schedule.get_job().dag.iter().map(|step| step.get_spec());
    let specs =
        steps.chain([schedule.get_job().get_task(), schedule.get_task().get_spec()]).collect();
    super::secret::check_exist(&core, &context, specs).await?;
    let view = read(&core, Consistency::LOCAL).await?;
    let now_ms = views::cluster_time_ms(&*view.rows)?;
    // The message begins with the name of the field.
    Cron::parse(schedule.get_cron(), schedule.get_time_zone(), now_ms)
        .map_err(|error| CallError::Invalid(error.to_string()))?;
    let kind = Command_oneof_kind::put_schedule(PutSchedule {
        schedule: Some(schedule).into(),
        ..PutSchedule::default()
    });
    let reply = propose(&core, &context, request.get_request_id(), kind).await?;
    let mut response = PutScheduleResponse::new();
    response.set_schedule(read_schedule(&core, reply.get_position(), &id).await?);
    Ok(response)
}

async fn get(
    core: Arc<Core>,
    _: Context,
    request: GetScheduleRequest,
) -> Answer<GetScheduleResponse> {
    validate::name("schedule_id", request.get_schedule_id())?;
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let mut response = GetScheduleResponse::new();
    if let Some(row) = views::schedule_row(&*view.rows, request.get_schedule_id())? {
        response.set_schedule(with_next_tick(row.schedule.unwrap_or_default()));
        response.set_found(true);
    }
    Ok(response)
}

async fn list(
    core: Arc<Core>,
    context: Context,
    request: ListSchedulesRequest,
) -> Answer<ListSchedulesResponse> {
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let (list, next) = views::schedules(
        &*view.rows,
        context.group(),
        validate::page(request.get_limit()),
        request.get_page_token(),
    )?;
    let mut response = ListSchedulesResponse::new();
    response.set_schedules(list.into_iter().map(with_next_tick).collect());
    response.set_next_page_token(next);
    Ok(response)
}

async fn pause(
    core: Arc<Core>,
    context: Context,
    request: PauseScheduleRequest,
) -> Answer<PauseScheduleResponse> {
    let id = request.get_schedule_id();
    validate::name("schedule_id", id)?;
    validate::optional_name("request_id", request.get_request_id())?;
    let paused = request.get_paused();
    let pause = PauseSchedule { schedule_id: id.to_owned(), paused, ..PauseSchedule::default() };
    let kind = Command_oneof_kind::pause_schedule(pause);
    let reply = propose(&core, &context, request.get_request_id(), kind).await?;
    let mut response = PauseScheduleResponse::new();
    response.set_schedule(read_schedule(&core, reply.get_position(), id).await?);
    Ok(response)
}

async fn delete(
    core: Arc<Core>,
    context: Context,
    request: DeleteScheduleRequest,
) -> Answer<DeleteScheduleResponse> {
    validate::name("schedule_id", request.get_schedule_id())?;
    validate::optional_name("request_id", request.get_request_id())?;
    let schedule_id = request.get_schedule_id().to_owned();
    let kind = Command_oneof_kind::delete_schedule(DeleteSchedule {
        schedule_id,
        ..DeleteSchedule::default()
    });
    propose(&core, &context, request.get_request_id(), kind).await?;
    Ok(DeleteScheduleResponse::new())
}

/// Starts a run now, independently of the ticks.
async fn trigger(
    core: Arc<Core>,
    context: Context,
    request: TriggerScheduleRequest,
) -> Answer<TriggerScheduleResponse> {
    let id = request.get_schedule_id();
    validate::name("schedule_id", id)?;
    validate::optional_name("request_id", request.get_request_id())?;
    let kind = Command_oneof_kind::fire_schedule(FireSchedule {
        schedule_id: id.to_owned(),
        manual: true,
        ..FireSchedule::default()
    });
    let reply = propose(&core, &context, request.get_request_id(), kind).await?;
    let mut response = TriggerScheduleResponse::new();
    response.set_run_id(reply.get_id().to_owned());
    response.set_schedule(read_schedule(&core, reply.get_position(), id).await?);
    Ok(response)
}
