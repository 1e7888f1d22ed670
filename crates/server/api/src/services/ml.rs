//! MLWorkerService: sends models, receives gradients and assigns shards.

use raftgrid_proto::limits::{
    METRICS_BYTES_MAX, PLATFORM_FINGERPRINT_BYTES_MAX, SKETCH_BYTES_MAX, SLICE_PORT_BYTES_MAX,
    SYNC_MESSAGE_BYTES_MAX,
};
use std::sync::Arc;

use futures::channel::oneshot;
use protobuf::Message;
use raftgrid_proto::v1::*;
use raftgrid_replica::ports::{
    CallError, GradientMeta, InitModelMeta, ModelQuery, OpenedModel, Purpose, Uploaded,
};
use raftgrid_rpc::methods;

use crate::calls::{ask, propose, read_at};
use crate::context::Context;
use crate::failure::{Answer, Failure, invalid};
use crate::limits;
use crate::resources::resumable_uploads::Progress;
use crate::serving::router::Router;
use crate::serving::streams::{Incoming, Outgoing};
use crate::shared::Core;
use crate::transfers::chunks::{
    DownloadChunk, Received, UploadChunk, UploadHead, digests_of, optional_digest, receive, send,
};
use crate::validation::validate;

pub(crate) fn register(router: Router) -> Router {
    router
        .server_streaming(&methods::GET_MODEL, get_model)
        .client_streaming(&methods::SEND_GRADIENTS, send_gradients)
        .client_streaming(&methods::INIT_MODEL, init_model)
        .local(&methods::OFFER_GRADIENT, offer_gradient)
        .local(&methods::COMPARE_GRADIENT, compare_gradient)
        .local(&methods::COMMIT_STATE, commit_state)
        .unary_adjusted(&methods::NEXT_SHARDS, |it| shorten(&mut it.wait_ms), next_shards)
        .unary_adjusted(&methods::REJECT_STATE, |it| shorten(&mut it.wait_ms), reject_state)
        .unary_adjusted(&methods::AWAIT_PACE, |it| shorten(&mut it.wait_ms), await_pace)
        .unary(&methods::STOP_TRAINING, stop_training)
        .unary(&methods::REPORT_PROBLEM, report_problem)
}

/// Limits the wait of a poll that is forwarded.
fn shorten(wait_ms: &mut u32) {
    *wait_ms = (*wait_ms).min(limits::FORWARDED_POLL_WAIT_MS_MAX);
}

/// The answer to a request with a `moved` field. The worker retries, so its training loses nothing.
fn outdated_worker() -> Failure {
    let why = "upgrade this worker: it is older than the replicas, and its training waits";
    Failure::Unavailable(why.to_owned())
}

/// Returns the field of the request, or the metadata if the field is empty.
fn or_metadata(field: String, metadata: &str) -> String {
    if field.is_empty() { metadata.to_owned() } else { field }
}

async fn get_model(
    core: Arc<Core>,
    context: Context,
    mut request: ModelRequest,
    mut sink: Outgoing<ModelChunk>,
) -> (Outgoing<ModelChunk>, Answer<()>) {
    // For a caller without a lease, the replica records the model that it got.
    if request.part != ModelPart::PART_MODEL && (request.lease_epoch == 0 || !request.version_given)
    {
        return (sink, Err(invalid("part", "needs `lease_epoch` and `version`")));
    }
    let query = ModelQuery {
        group: context.group().map(str::to_owned),
        may_train: matches!(context.identity.role, AccessRole::ROLE_TASK | AccessRole::ROLE_ADMIN),
        job_id: request.take_job_id(),
        task_id: or_metadata(request.take_task_id(), &context.task_id),
        node_id: context.node_id,
        lease_epoch: request.get_lease_epoch(),
        version: request.get_version_given().then_some(request.get_version()),
        part: request.part,
    };
    let bytes = core.ports.bytes.clone();
    let open = move || {
        let OpenedModel { head, download } = bytes.open_model(&query)?;
        let (digest, blake3) = digests_of(download.as_ref());
        let head = ModelChunk { total_bytes: download.total_bytes(), digest, blake3, ..head };
        Ok((download, head))
    };
    let mut numbers = 0..=i32::MAX;
    let fill = |chunk, DownloadChunk { offset, data, crc32c }| ModelChunk {
        chunk_id: numbers.next().unwrap_or(i32::MAX),
        offset,
        data,
        crc32c,
        ..chunk
    };
    let answer = send(&core, &mut sink, request.offset, open, fill).await;
    (sink, answer)
}

impl UploadChunk for GradientChunk {
    fn head(&mut self, context: &Context) -> Answer<UploadHead> {
        // Legacy clients send neither lease nor offset nor checksum.
        let checked = self.get_lease_epoch() != 0 || self.get_crc32c() != 0;
        let meta = gradient_meta(self, context)?;
        Ok(UploadHead {
            purpose: Purpose::Gradient(Box::new(meta)),
            total_bytes: (self.get_total_bytes() > 0).then_some(self.get_total_bytes()),
            digest: self.take_digest(),
            checked,
        })
    }
    fn identity(&self) -> Option<Vec<u8>> {
        let mut head = self.clone();
        head.clear_data();
        head.set_offset(0);
        head.set_crc32c(0);
        head.write_to_bytes().ok()
    }
    fn offset(&self) -> u64 {
        self.get_offset()
    }
    fn checksum(&self) -> u32 {
        self.get_crc32c()
    }
    fn take(&mut self) -> Vec<u8> {
        self.take_data()
    }
}

/// Takes the description out of the first chunk of a gradient.
fn gradient_meta(chunk: &mut GradientChunk, context: &Context) -> Answer<GradientMeta> {
    check_gradient_head(chunk)?;
    let weight = chunk.get_weight();
    if !weight.is_finite() || weight < 0.0 {
        return Err(invalid("weight", "must be a finite number and not negative"));
    }
    let weight = match weight {
        _ if chunk.get_no_data() => 0.0,
        0.0 => 1.0,
        weight => weight,
    };
    let description = GradientDescription {
        weight_bits: weight.to_bits(),
        metrics_json: String::from_utf8(chunk.take_metrics_json())
            .map_err(|why| invalid("metrics_json", why))?,
        shard_state_artifact: chunk.take_shard_state_artifact(),
        platform_fingerprint: chunk.take_platform_fingerprint(),
        // Without its unknown fields, which would stay in the ledger.
        rows: chunk
            .rows
            .take()
            .map(|span| RowSpan { unknown_fields: Default::default(), ..span })
            .into(),
        replayed_rounds: chunk.replayed_rounds,
        compute_ms: chunk.compute_ms,
        repeated_ms: chunk.repeated_ms,
        state_holder: chunk.state_holder.take().into(),
        state_blake3: chunk.take_state_blake3(),
        batches: chunk.batches.take().into(),
        needs_main: chunk.needs_main,
        delay: chunk.delay,
        sync_message: chunk.take_sync_message(),
        sketch: chunk.take_sketch(),
        skipped: chunk.skipped,
        model_blake3: chunk.take_model_blake3(),
        ..GradientDescription::default()
    };
    Ok(GradientMeta {
        job_id: chunk.take_job_id(),
        worker_id: or_metadata(chunk.take_worker_id(), &context.node_id),
        round: chunk.get_round(),
        shard: chunk.get_shard(),
        task_id: or_metadata(chunk.take_task_id(), &context.task_id),
        lease_epoch: chunk.get_lease_epoch(),
        description,
        blake3: optional_digest("blake3", &chunk.blake3)?,
        offered_digest: None,
        holder: None,
    })
}

/// Checks the names and sizes in the first chunk of a gradient.
fn check_gradient_head(chunk: &GradientChunk) -> Answer<()> {
    if chunk.moved.is_some() {
        return Err(outdated_worker());
    }
    validate::optional_name("job_id", chunk.get_job_id())?;
    validate::optional_name("worker_id", chunk.get_worker_id())?;
    validate::optional_name("task_id", chunk.get_task_id())?;
    validate::json("metrics_json", chunk.get_metrics_json(), METRICS_BYTES_MAX)?;
    validate::size(
        "platform_fingerprint",
        chunk.get_platform_fingerprint().len(),
        PLATFORM_FINGERPRINT_BYTES_MAX,
    )?;
    validate::size("sync_message", chunk.sync_message.len(), SYNC_MESSAGE_BYTES_MAX)?;
    validate::size("sketch", chunk.get_sketch().len(), SKETCH_BYTES_MAX)?;
    optional_digest("model_blake3", &chunk.model_blake3)?;
    if chunk.has_raw() {
        return Err(invalid("raw", "must be unset, because only workerd encodes gradients"));
    }
    Ok(())
}

impl UploadChunk for InitModelChunk {
    fn head(&mut self, context: &Context) -> Answer<UploadHead> {
        validate::optional_name("job_id", self.get_job_id())?;
        validate::optional_name("task_id", self.get_task_id())?;
        validate::size(
            "platform_fingerprint",
            self.get_platform_fingerprint().len(),
            PLATFORM_FINGERPRINT_BYTES_MAX,
        )?;
        let meta = InitModelMeta {
            job_id: self.take_job_id(),
            task_id: or_metadata(self.take_task_id(), &context.task_id),
            lease_epoch: self.get_lease_epoch(),
            optimizer: self.take_optimizer(),
            combine: self.combine.take(),
            pins_shards: self.pins_shards,
            offered_digest: optional_digest("offered_digest", &self.offered_digest)?,
            platform_fingerprint: self.take_platform_fingerprint(),
        };
        Ok(UploadHead {
            purpose: Purpose::InitModel(meta),
            total_bytes: (self.get_total_bytes() > 0).then_some(self.get_total_bytes()),
            digest: self.take_digest(),
            checked: true,
        })
    }
    fn identity(&self) -> Option<Vec<u8>> {
        let mut head = self.clone();
        head.clear_data();
        head.set_offset(0);
        head.set_crc32c(0);
        head.write_to_bytes().ok()
    }
    fn offset(&self) -> u64 {
        self.get_offset()
    }
    fn checksum(&self) -> u32 {
        self.get_crc32c()
    }
    fn take(&mut self) -> Vec<u8> {
        self.take_data()
    }
}

fn to_ack(received: Received) -> Answer<Ack> {
    match received {
        Received::Stored(Uploaded::Ack(ack)) => Ok(ack),
        Received::Progress(progress) => {
            let mut ack = Ack { outcome: AckOutcome::ACK_STALE, ..Default::default() };
            match progress {
                Progress::Partial(bytes) => {
                    ack.set_failure(FailureReason::REASON_UPLOAD_INCOMPLETE);
                    ack.set_reason(format!("{bytes} bytes of the upload were received"));
                    ack.set_resume_offset(bytes);
                }
                Progress::Nothing => {
                    ack.set_failure(FailureReason::REASON_UPLOAD_INCOMPLETE);
                    ack.set_reason("nothing of the upload was received".to_owned());
                }
                // The sender knows that the stream broke before this replica does.
                Progress::Running => {
                    ack.set_failure(FailureReason::REASON_UPLOAD_RUNNING);
                    ack.set_reason(
                        "the previous stream of the upload has not ended yet".to_owned(),
                    );
                }
            }
            Ok(ack)
        }
        Received::Stored(_) => Err(Failure::from(CallError::Internal(
            "the replica stored a gradient as something else".to_owned(),
        ))),
    }
}

async fn send_gradients(
    core: Arc<Core>,
    context: Context,
    mut stream: Incoming<GradientChunk>,
) -> (Incoming<GradientChunk>, Answer<Ack>) {
    let answer = receive(&core, &context, &mut stream).await.and_then(to_ack);
    (stream, answer)
}

async fn init_model(
    core: Arc<Core>,
    context: Context,
    mut stream: Incoming<InitModelChunk>,
) -> (Incoming<InitModelChunk>, Answer<Ack>) {
    let answer = receive(&core, &context, &mut stream).await.and_then(to_ack);
    (stream, answer)
}

async fn offer_gradient(
    core: Arc<Core>,
    context: Context,
    mut request: OfferGradientRequest,
) -> Answer<Ack> {
    let holder = request.holder.take().ok_or_else(|| invalid("holder", "must be set"))?;
    validate::size("holder", holder.compute_size() as usize, SLICE_PORT_BYTES_MAX)?;
    let meta = gradient_meta(request.mut_gradient(), &context)?;
    enter_digest(&core, context, GradientMeta { holder: Some(holder), ..meta }).await
}

async fn compare_gradient(
    core: Arc<Core>,
    context: Context,
    request: CompareGradientRequest,
) -> Answer<Ack> {
    let mut result = GradientChunk {
        job_id: request.job_id,
        task_id: request.task_id,
        lease_epoch: request.lease_epoch,
        round: request.round,
        shard: request.shard,
        blake3: request.blake3,
        sketch: request.sketch,
        platform_fingerprint: request.platform_fingerprint,
        ..GradientChunk::default()
    };
    let meta = gradient_meta(&mut result, &context)?;
    enter_digest(&core, context, meta).await
}

/// In the log, a state is a part of its gradient's description.
async fn commit_state(
    core: Arc<Core>,
    context: Context,
    mut request: CommitStateRequest,
) -> Answer<Ack> {
    validate::name("artifact", &request.artifact)?;
    let id = request.take_id();
    let round = id.next_round.checked_sub(1).ok_or_else(|| invalid("id", "must follow a step"))?;
    let mut gradient = GradientChunk {
        job_id: request.job_id,
        task_id: request.task_id,
        lease_epoch: request.lease_epoch,
        round,
        shard: id.shard,
        blake3: id.digest,
        shard_state_artifact: request.artifact,
        ..GradientChunk::default()
    };
    let mut meta = gradient_meta(&mut gradient, &context)?;
    meta.description.is_final_state = request.is_final;
    enter_digest(&core, context, meta).await
}

/// Enters a gradient into the ledger without its bytes.
async fn enter_digest(core: &Core, context: Context, mut meta: GradientMeta) -> Answer<Ack> {
    if meta.lease_epoch == 0 {
        return Err(invalid("lease_epoch", "must be set"));
    }
    meta.offered_digest = Some(meta.blake3.take().ok_or_else(|| invalid("blake3", "must be set"))?);
    let _permit = core.uploads.admit()?;
    let bytes = core.ports.bytes.clone();
    let (sender, entered) = oneshot::channel();
    let enter = move || {
        let purpose = Purpose::Gradient(Box::new(meta));
        let upload = bytes.begin_upload(&context.caller, purpose, None, None);
        upload.map(|upload| upload.finish(None, Box::new(|outcome| drop(sender.send(outcome)))))
    };
    core.data_pool.run(enter).await??;
    to_ack(Received::Stored(entered.await.unwrap_or(Err(CallError::Unknown))?))
}

/// Returns the id of the calling trainer's task.
fn trainer_of(task_id: String, context: &Context) -> Answer<String> {
    let task_id = or_metadata(task_id, &context.task_id);
    validate::name("task_id", &task_id)?;
    Ok(task_id)
}

fn checked_poll(request: NextShardsRequest, context: &Context) -> Answer<NextShardsRequest> {
    if request.moved.is_some() {
        return Err(outdated_worker());
    }
    Ok(NextShardsRequest { task_id: trainer_of(request.task_id, context)?, ..request })
}

async fn next_shards(
    core: Arc<Core>,
    context: Context,
    request: NextShardsRequest,
) -> Answer<NextShardsResponse> {
    let request = checked_poll(request, &context)?;
    ask(|done| core.ports.leader.next_shards(request, done)).await
}

async fn reject_state(
    core: Arc<Core>,
    context: Context,
    request: NextShardsRequest,
) -> Answer<NextShardsResponse> {
    let request = checked_poll(request, &context)?;
    ask(|done| core.ports.leader.reject_state(request, done)).await
}

async fn await_pace(
    core: Arc<Core>,
    context: Context,
    request: AwaitPaceRequest,
) -> Answer<AwaitPaceResponse> {
    let request = AwaitPaceRequest { task_id: trainer_of(request.task_id, &context)?, ..request };
    ask(|done| core.ports.leader.await_pace(request, done)).await
}

async fn stop_training(
    core: Arc<Core>,
    context: Context,
    request: StopTrainingRequest,
) -> Answer<StopTrainingResponse> {
    let task_id = trainer_of(request.task_id, &context)?;
    let stop = StopJob { task_id, epoch: request.lease_epoch, ..StopJob::default() };
    apply(&core, &context, Command_oneof_kind::stop_job(stop)).await?;
    Ok(StopTrainingResponse::new())
}

async fn report_problem(
    core: Arc<Core>,
    context: Context,
    request: ReportProblemRequest,
) -> Answer<ReportProblemResponse> {
    let problem_bytes = request.get_problem().compute_size() as usize;
    validate::size("problem", problem_bytes, limits::SCRIPT_PROBLEM_BYTES_MAX)?;
    let report = ReportProblem {
        task_id: trainer_of(request.task_id, &context)?,
        epoch: request.lease_epoch,
        problem: request.problem,
        ..ReportProblem::default()
    };
    apply(&core, &context, Command_oneof_kind::report_problem(report)).await?;
    Ok(ReportProblemResponse::new())
}

/// Returns when this replica has applied the command, so that the trainer's next poll sees it.
async fn apply(core: &Core, context: &Context, command: Command_oneof_kind) -> Answer<()> {
    let reply = propose(core, context, "", command).await?;
    read_at(core, reply.position).await.map(drop)
}
