//! JobService.

use std::sync::Arc;

use raftgrid_proto::v1::*;
use raftgrid_rpc::methods;

use super::{job_file, watch};
use crate::calls::{propose, read, read_at};
use crate::context::Context;
use crate::failure::{Answer, not_found};
use crate::serving::router::Router;
use crate::shared::Core;
use crate::validation::{fail_fast, inputs, validate};
use crate::{executors, views};

pub(crate) fn register(router: Router) -> Router {
    router
        .unary(&methods::SUBMIT_JOB, submit)
        .unary(&methods::READ_JOB_FILE, job_file::read_file)
        .unary(&methods::GET_JOB, get)
        .unary(&methods::LIST_JOBS, list)
        .unary(&methods::CANCEL_JOB, cancel)
        .unary(&methods::RETRY_ELEMENTS, retry_elements)
        .unary(&methods::JOB_CURVES, curves)
        .unary(&methods::JOB_LEDGER, ledger)
        .unary(&methods::JOB_REPLAY, replay)
        .unary(&methods::JOB_FAILURES, failures)
        .unary(&methods::RESUME_JOB, resume)
        .unary(&methods::STOP_JOB, stop)
        .unary(&methods::SCALE_JOB, scale)
        .unary(&methods::REMOVE_JOB, remove)
        .unary(&methods::AUDIT_JOB, audit)
        .unary(&methods::RECOMPUTE_ROUND, recompute_round)
        .server_streaming(&methods::WATCH_JOB, watch::job)
}

async fn submit(
    core: Arc<Core>,
    context: Context,
    mut request: SubmitJobRequest,
) -> Answer<SubmitJobResponse> {
    validate::job(request.get_spec())?;
    validate::optional_name("request_id", request.get_request_id())?;
    inputs::check_job(&core, request.get_spec()).await?;
    let steps = request.get_spec().dag.iter().map(|step| step.get_spec());
    super::secret::check_exist(
        &core,
        &context,
        Vec::from_iter(steps.chain([request.get_spec().get_task()])),
    )
    .await?;
    if request.get_fail_fast() {
        fail_fast::job(&core, &context, request.get_spec()).await?;
    }
    let request_id = request.take_request_id();
    let name = request.get_spec().get_name().to_owned();
    let kind = Command_oneof_kind::submit_job(SubmitJob {
        spec: request.spec.take().into(),
        ..SubmitJob::default()
    });
    let reply = propose(&core, &context, &request_id, kind).await?;
    let mut response = SubmitJobResponse::new();
    response.set_job_id(if reply.get_id().is_empty() { name } else { reply.get_id().to_owned() });
    response.set_position(reply.get_position());
    response.set_existing(reply.get_outcome() != Outcome::OK);
    Ok(response)
}

async fn get(core: Arc<Core>, _: Context, request: GetJobRequest) -> Answer<GetJobResponse> {
    validate::name("job_id", request.get_job_id())?;
    let view = read(&core, request.get_consistency()).await?;
    let mut response = GetJobResponse::new();
    if let Some(row) = views::job_row(&*view.rows, request.get_job_id())? {
        response.set_tasks(views::shown_tasks(&*view.rows, &row)?.into());
        let elements = views::element_counts(&*view.rows, &row)?;
        response.round = views::open_round(&*view.rows, &row)?.into();
        response.checkpoints = views::job_checkpoints(&*view.rows, &row)?.into();
        let waiting_task = views::waiting_task(&*view.rows, &row)?;
        response.job = row.job;
        views::set_waiting(response.mut_job(), waiting_task);
        response.mut_job().elements = elements.into();
        executors::add_calls(&*view.rows, response.mut_job())?;
        response.set_found(true);
    }
    response.set_read_position(view.position);
    response.set_age_ms(view.age_ms);
    Ok(response)
}

async fn list(
    core: Arc<Core>,
    context: Context,
    request: ListJobsRequest,
) -> Answer<ListJobsResponse> {
    let view = read(&core, request.get_consistency()).await?;
    let rows = view.rows.clone();
    let group = context.group().map(str::to_owned);
    let page = move || -> Answer<_> {
        let limit = validate::page(request.get_limit());
        let (jobs, next) = views::jobs(&*rows, group.as_deref(), limit, &request)?;
        Ok((executors::one_job_each(&*rows, jobs)?, next))
    };
    let (jobs, next) = core.data_pool.run(page).await??;
    let mut response = ListJobsResponse::new();
    response.set_jobs(jobs.into());
    response.set_next_page_token(next);
    response.set_read_position(view.position);
    response.set_age_ms(view.age_ms);
    Ok(response)
}

async fn cancel(
    core: Arc<Core>,
    context: Context,
    request: CancelJobRequest,
) -> Answer<CancelJobResponse> {
    let job_id = request.job_id.clone();
    let reason = "cancelled by request".to_owned();
    let kind = Command_oneof_kind::cancel_job(CancelJob { job_id, reason, ..CancelJob::default() });
    let job = change(&core, &context, &request.job_id, &request.request_id, kind).await?;
    Ok(CancelJobResponse { job: Some(job).into(), ..Default::default() })
}

async fn stop(
    core: Arc<Core>,
    context: Context,
    request: StopJobRequest,
) -> Answer<StopJobResponse> {
    let kind = Command_oneof_kind::stop_job(StopJob {
        job_id: request.job_id.clone(),
        ..StopJob::default()
    });
    let job = change(&core, &context, &request.job_id, &request.request_id, kind).await?;
    Ok(StopJobResponse { job: Some(job).into(), ..Default::default() })
}

async fn scale(
    core: Arc<Core>,
    context: Context,
    request: ScaleJobRequest,
) -> Answer<ScaleJobResponse> {
    let kind = Command_oneof_kind::scale_job(ScaleJob {
        job_id: request.job_id.clone(),
        trainers: request.trainers,
        ..ScaleJob::default()
    });
    let job = change(&core, &context, &request.job_id, &request.request_id, kind).await?;
    Ok(ScaleJobResponse { job: Some(job).into(), ..Default::default() })
}

async fn resume(
    core: Arc<Core>,
    context: Context,
    request: ResumeJobRequest,
) -> Answer<ResumeJobResponse> {
    validate::changes(request.get_changes())?;
    let resume = ResumeJob {
        job_id: request.job_id.clone(),
        changes: request.changes,
        ..ResumeJob::default()
    };
    let kind = Command_oneof_kind::resume_job(resume);
    let job = change(&core, &context, &request.job_id, &request.request_id, kind).await?;
    Ok(ResumeJobResponse { job: Some(job).into(), ..Default::default() })
}

/// Proposes a command, and returns the job after it.
async fn change(
    core: &Arc<Core>,
    context: &Context,
    job_id: &str,
    request_id: &str,
    kind: Command_oneof_kind,
) -> Answer<Job> {
    validate::name("job_id", job_id)?;
    validate::optional_name("request_id", request_id)?;
    let reply = propose(core, context, request_id, kind).await?;
    let view = read_at(core, reply.get_position()).await?;
    Ok(views::job_row(&*view.rows, job_id)?.ok_or_else(|| not_found("job", job_id))?.take_job())
}

async fn remove(
    core: Arc<Core>,
    context: Context,
    request: RemoveJobRequest,
) -> Answer<RemoveJobResponse> {
    validate::name("job_id", request.get_job_id())?;
    validate::optional_name("request_id", request.get_request_id())?;
    let remove = RemoveJob { job_id: request.get_job_id().to_owned(), ..RemoveJob::default() };
    propose(&core, &context, request.get_request_id(), Command_oneof_kind::remove_job(remove))
        .await?;
    Ok(RemoveJobResponse::new())
}

async fn retry_elements(
    core: Arc<Core>,
    context: Context,
    request: RetryElementsRequest,
) -> Answer<RetryElementsResponse> {
    validate::name("job_id", request.get_job_id())?;
    validate::optional_name("request_id", request.get_request_id())?;
    let retry =
        RetryElements { job_id: request.get_job_id().to_owned(), ..RetryElements::default() };
    let kind = Command_oneof_kind::retry_elements(retry);
    let reply = propose(&core, &context, request.get_request_id(), kind).await?;
    let view = read_at(&core, reply.get_position()).await?;
    let row = views::job_row(&*view.rows, request.get_job_id())?
        .ok_or_else(|| not_found("job", request.get_job_id()))?;
    let elements = views::element_counts(&*view.rows, &row)?;
    let mut response = RetryElementsResponse::new();
    response.job = row.job;
    response.mut_job().elements = elements.into();
    Ok(response)
}

async fn curves(
    core: Arc<Core>,
    _: Context,
    request: JobCurvesRequest,
) -> Answer<JobCurvesResponse> {
    validate::name("job_id", request.get_job_id())?;
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let job_id = request.get_job_id();
    let from = request.get_from_round();
    views::job_curves(&*view.rows, job_id, from, validate::page(request.get_limit()))?
        .ok_or_else(|| not_found("job", job_id))
}

async fn failures(
    core: Arc<Core>,
    _: Context,
    request: JobFailuresRequest,
) -> Answer<JobFailuresResponse> {
    validate::name("job_id", &request.job_id)?;
    let rows = read(&core, Consistency::LINEARIZABLE).await?.rows;
    let job_id = request.job_id.clone();
    let found = core.data_pool.run(move || views::job_failures(&*rows, &job_id)).await??;
    found.ok_or_else(|| not_found("job", &request.job_id))
}

async fn ledger(
    core: Arc<Core>,
    _: Context,
    request: JobLedgerRequest,
) -> Answer<JobLedgerResponse> {
    validate::name("job_id", &request.job_id)?;
    let rows = read(&core, Consistency::LINEARIZABLE).await?.rows;
    let job_id = request.job_id.clone();
    let round = request.from_round;
    let found = core.data_pool.run(move || views::job_ledger(&*rows, &job_id, round)).await??;
    found.ok_or_else(|| not_found("round", &format!("{round} of job {}", request.job_id)))
}

async fn replay(
    core: Arc<Core>,
    _: Context,
    request: JobReplayRequest,
) -> Answer<JobReplayResponse> {
    validate::name("job_id", &request.job_id)?;
    let rows = read(&core, Consistency::LINEARIZABLE).await?.rows;
    let job_id = request.job_id.clone();
    let found = core.data_pool.run(move || views::job_replay(&*rows, &request)).await??;
    found.ok_or_else(|| not_found("job", &job_id))
}

async fn audit(core: Arc<Core>, _: Context, request: AuditJobRequest) -> Answer<AuditJobResponse> {
    validate::name("job_id", request.get_job_id())?;
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    views::audit(&*view.rows, request.get_job_id(), request.get_with_contributions())?
        .ok_or_else(|| not_found("job", request.get_job_id()))
}

/// Served by the replica that is called: every replica computes the same bytes.
async fn recompute_round(
    core: Arc<Core>,
    _: Context,
    request: RecomputeRoundRequest,
) -> Answer<RecomputeRoundResponse> {
    validate::name("job_id", request.get_job_id())?;
    // Another replica may have told the caller about the round, so catch up first.
    read(&core, Consistency::LINEARIZABLE).await?;
    let bytes = core.ports.bytes.clone();
    let job_id = request.get_job_id().to_owned();
    let round = request.get_round();
    Ok(core.data_pool.run(move || bytes.recompute(&job_id, round)).await??)
}
