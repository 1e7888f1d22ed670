//! MLWorkerService: sends models, receives gradients and assigns shards.

use raftgrid_proto::limits::{
    METRICS_BYTES_MAX, PLATFORM_FINGERPRINT_BYTES_MAX, SKETCH_BYTES_MAX, SLICE_PORT_BYTES_MAX,
    SYNC_MESSAGE_BYTES_MAX,
};
use std::sync::Arc;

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
        .unary_adjusted(
            &methods::NEXT_SHARDS,
            |request| request.wait_ms = request.wait_ms.min(limits::FORWARDED_POLL_WAIT_MS_MAX),
            next_shards,
        )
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
        check_gradient_head(self)?;
        let weight = self.get_weight();
        if !weight.is_finite() || weight < 0.0 {
            return Err(invalid("weight", "must be a finite number and not negative"));
        }
        // Legacy clients send neither lease nor offset nor checksum.
        let checked = self.get_lease_epoch() != 0 || self.get_crc32c() != 0;
        let weight = match weight {
            _ if self.get_no_data() => 0.0,
            0.0 => 1.0,
            weight => weight,
        };
        let description = GradientDescription {
            weight_bits: weight.to_bits(),
            metrics_json: String::from_utf8(self.take_metrics_json())
                .map_err(|why| invalid("metrics_json", why))?,
            shard_state_artifact: self.take_shard_state_artifact(),
            platform_fingerprint: self.take_platform_fingerprint(),
            // Without its unknown fields, which would stay in the ledger.
            rows: self
                .rows
                .take()
                .map(|span| RowSpan { unknown_fields: Default::default(), ..span })
                .into(),
            replayed_rounds: self.replayed_rounds,
            compute_ms: self.compute_ms,
            repeated_ms: self.repeated_ms,
            state_holder: self.state_holder.take().into(),
            state_blake3: self.take_state_blake3(),
            is_final_state: self.is_final_state,
            batches: self.batches.take().into(),
            needs_main: self.needs_main,
            delay: self.delay,
            sync_message: self.take_sync_message(),
            sketch: self.take_sketch(),
            skipped: self.skipped,
            model_blake3: self.take_model_blake3(),
            ..GradientDescription::default()
        };
        let meta = GradientMeta {
            job_id: self.take_job_id(),
            worker_id: or_metadata(self.take_worker_id(), &context.node_id),
            round: self.get_round(),
            shard: self.get_shard(),
            task_id: or_metadata(self.take_task_id(), &context.task_id),
            lease_epoch: self.get_lease_epoch(),
            description,
            blake3: optional_digest("blake3", &self.blake3)?,
            offered_digest: optional_digest("offered_digest", &self.offered_digest)?,
            holder: self.holder.take(),
        };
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

/// Checks the names and sizes in the first chunk of a gradient.
fn check_gradient_head(chunk: &GradientChunk) -> Answer<()> {
    validate::optional_name("job_id", chunk.get_job_id())?;
    validate::optional_name("worker_id", chunk.get_worker_id())?;
    validate::optional_name("task_id", chunk.get_task_id())?;
    validate::json("metrics_json", chunk.get_metrics_json(), METRICS_BYTES_MAX)?;
    validate::size(
        "platform_fingerprint",
        chunk.get_platform_fingerprint().len(),
        PLATFORM_FINGERPRINT_BYTES_MAX,
    )?;
    validate::size("holder", chunk.get_holder().compute_size() as usize, SLICE_PORT_BYTES_MAX)?;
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
        Received::Stored(Uploaded::Artifact { .. } | Uploaded::Value { .. }) => Err(Failure::from(
            CallError::Internal("the replica stored a gradient as something else".to_owned()),
        )),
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

async fn next_shards(
    core: Arc<Core>,
    context: Context,
    mut request: NextShardsRequest,
) -> Answer<NextShardsResponse> {
    let task_id = or_metadata(request.take_task_id(), &context.task_id);
    validate::name("task_id", &task_id)?;
    let epoch = request.lease_epoch;
    let mut commands = Vec::new();
    if let Some(problem) = request.problem.take() {
        validate::size(
            "problem",
            problem.compute_size() as usize,
            limits::SCRIPT_PROBLEM_BYTES_MAX,
        )?;
        let problem = Some(problem).into();
        let report =
            ReportProblem { task_id: task_id.clone(), epoch, problem, ..Default::default() };
        commands.push(Command_oneof_kind::report_problem(report));
    }
    if request.stop {
        let stop = StopJob { task_id: task_id.clone(), epoch, ..StopJob::default() };
        commands.push(Command_oneof_kind::stop_job(stop));
    }
    for command in commands {
        let reply = propose(&core, &context, "", command).await?;
        read_at(&core, reply.position).await?;
    }
    request.set_task_id(task_id);
    ask(|done| core.ports.leader.next_shards(request, done)).await
}
