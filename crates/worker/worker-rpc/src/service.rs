//! The gRPC service for Python processes.
//!
//! The token of a call identifies its task. Handlers that may block run on their own threads.

use raftgrid_proto::limits::RESULT_BYTES_MAX;
use std::path::Path;
use std::sync::Arc;

use futures::executor::block_on;
use futures::{FutureExt, SinkExt};
use grpcio::{
    ClientStreamingSink, DuplexSink, Environment, MetadataBuilder, RequestStream, RpcContext,
    RpcStatus, RpcStatusCode, Server, WriteFlags,
};
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::v1::*;
use raftgrid_rpc::chunk::chunk_buffer;
use raftgrid_rpc::methods::*;
use raftgrid_rpc::request::{answer_single, read_single};
use raftgrid_rpc::serve::{Handlers, ListenError, listen};
use raftgrid_rpc::status::{invalid, status};
use raftgrid_worker::files::model_cache::{self, CachedModel, Models};
use raftgrid_worker::{ControlPlane, LeaseId, TaskContext, TaskTable, control_plane_of};
use slog::{Logger, warn};

use crate::acks::Acks;
use crate::calls::Calls;
use crate::limits::{OFFERED_BYTES_MIN, PLACE_BYTES_MAX, SHARD_WAIT_MS_MAX, TOKEN_BYTES_MAX};
use crate::retry::{Caller, retry_until_fenced, stale};
use crate::slice_port::SliceServer;
use crate::slices::TOKEN_KEY;
use crate::spool::Spools;
use crate::state_service::StateService;
use crate::upload::{Body, Received, UploadChunk, receive_file, receive_stream};

/// The metadata key for sealed files, which replace the bytes of a stream (see
/// `raftgrid_worker::files::sealed`). In a request for a model, it says that the process can open
/// such a file, and the response may name one. With a gradient, it names the file that contains the
/// gradient.
const FILE_KEY: &str = "raftgrid-file";

type StateCall<Req, Resp> =
    fn(&StateService, &Arc<TaskContext>, &mut RequestStream<Req>) -> Result<Resp, RpcStatus>;

/// What the task API needs from the worker.
#[derive(Clone)]
pub struct Parts {
    pub control_plane: Arc<dyn ControlPlane>,
    /// The running tasks and their tokens.
    pub table: Arc<TaskTable>,
    /// The models that this worker has.
    pub models: Arc<Models>,
    pub slices: Arc<SliceServer>,
    pub logger: Logger,
}

#[derive(Clone)]
struct TaskApi {
    parts: Parts,
    acks: Arc<Acks>,
    spools: Spools,
    calls: Calls,
    states: Arc<StateService>,
}

/// The running task API. Dropping it ends all calls.
pub struct TaskApiServer {
    _server: Server,
    port: u16,
}

impl TaskApiServer {
    /// Listens on a free loopback port. Creates `spool` and `acks.jsonl` in `folder`.
    pub fn start(env: &Arc<Environment>, folder: &Path, parts: Parts) -> Result<Self, ListenError> {
        let io_error = |cause: std::io::Error| ListenError {
            address: folder.display().to_string(),
            cause: cause.to_string(),
        };
        let states = Arc::new(StateService {
            control_plane: parts.control_plane.clone(),
            table: parts.table.clone(),
            port: parts.slices.clone(),
            others: Default::default(),
            folder: folder.join("spool"),
            logger: parts.logger.clone(),
        });
        let api = TaskApi {
            states,
            parts,
            acks: Arc::new(Acks::open(folder).map_err(io_error)?),
            spools: Spools::new(folder.join("spool")).map_err(io_error)?,
            calls: Calls::default(),
        };
        let (server, port) = listen(env, "127.0.0.1:0", vec![api.service()])?;
        Ok(Self { _server: server, port })
    }

    /// Returns host:port, which tasks get as RAFTGRID_TASK_API.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }
}

impl TaskApi {
    fn service(&self) -> grpcio::Service {
        let api = || self.clone();
        let hello = api();
        let result = api();
        let stop = api();
        let shards = api();
        let model = api();
        let gradients = api();
        let init = api();
        Handlers::new()
            .client_streaming(&HELLO, move |ctx, stream, sink| {
                hello.answer_now(ctx, stream, sink, describe_task)
            })
            .client_streaming(&SET_RESULT, move |ctx, stream, sink| {
                result.answer_now(ctx, stream, sink, set_result)
            })
            .client_streaming(&SHOULD_STOP, move |ctx, stream, sink| {
                stop.answer_now(ctx, stream, sink, should_stop)
            })
            .client_streaming(&NEXT_SHARDS, move |ctx, stream, sink| {
                shards.next_shards(ctx, stream, sink)
            })
            .duplex(&GET_MODEL, move |ctx, stream, sink| model.get_model(ctx, stream, sink))
            .client_streaming(&SEND_GRADIENTS, move |ctx, stream, sink| {
                gradients.receive_upload(ctx, stream, sink, Self::send_gradient)
            })
            .client_streaming(&INIT_MODEL, move |ctx, stream, sink| {
                init.receive_upload(ctx, stream, sink, Self::send_first_model)
            })
            .client_streaming(&KEEP_STATE, api().for_states(StateService::keep))
            .client_streaming(&AWAIT_STATE, api().for_states(StateService::await_upload))
            .client_streaming(&GET_STATE, api().for_states(StateService::get))
            .build()
    }

    /// Returns a handler that runs `answer` on a thread of its own.
    fn for_states<Req: Send + 'static, Resp: Send + 'static>(
        self,
        answer: StateCall<Req, Resp>,
    ) -> impl FnMut(RpcContext<'_>, RequestStream<Req>, ClientStreamingSink<Resp>) + Clone {
        move |ctx, mut stream, sink| {
            let caller = self.live_caller(&ctx);
            let states = self.states.clone();
            self.calls.spawn(lease_of(&caller), move || {
                // Dropping the stream before the answer would cancel the call.
                let response = caller.and_then(|it| answer(&states, &it.task, &mut stream));
                let sent = match response {
                    Ok(response) => sink.success(response),
                    Err(status) => sink.fail(status),
                };
                // This fails only if the caller has ended the call.
                let _ = block_on(sent);
            });
        }
    }

    /// Returns the caller that the call's token identifies.
    fn caller(&self, ctx: &RpcContext<'_>) -> Result<Caller, RpcStatus> {
        let refused =
            |why: &str| status(RpcStatusCode::UNAUTHENTICATED, format!("{TOKEN_KEY}: {why}"));
        let token =
            ctx.request_headers().iter().find(|(key, _)| *key == TOKEN_KEY).map(|(_, value)| value);
        let token = token.ok_or_else(|| {
            refused("missing; send the value of the environment variable RAFTGRID_TOKEN")
        })?;
        let known = match std::str::from_utf8(token) {
            Ok(token) if token.len() <= TOKEN_BYTES_MAX => self.parts.table.by_token(token),
            _ => None,
        };
        let task =
            known.ok_or_else(|| refused("does not belong to a running task of this worker"))?;
        Ok(Caller { task, deadline: ctx.deadline() })
    }

    /// Like `caller`, but fails if the task has lost its lease.
    fn live_caller(&self, ctx: &RpcContext<'_>) -> Result<Caller, RpcStatus> {
        let caller = self.caller(ctx)?;
        if caller.task.is_fenced() {
            return Err(stale(&caller.task, "another attempt may have the task"));
        }
        Ok(caller)
    }

    fn control_plane(&self, task: &TaskContext) -> Arc<dyn ControlPlane> {
        control_plane_of(&self.parts.control_plane, &task.lease())
    }

    fn keep_first_model(&self, task: &TaskContext, sha256: &[u8], body: &Body) {
        if let Err(error) = self.parts.models.keep_first(task, sha256, body) {
            warn!(
                self.parts.logger,
                "first model not cached; it will be downloaded";
                "error" => %error
            );
        }
    }

    /// Returns the value of `FILE_KEY`.
    fn sealed_file(ctx: &RpcContext<'_>) -> Option<String> {
        let value = ctx
            .request_headers()
            .iter()
            .find(|(key, _)| *key == FILE_KEY)
            .map(|(_, value)| value)?;
        std::str::from_utf8(value)
            .ok()
            .filter(|text| text.len() <= PLACE_BYTES_MAX)
            .map(str::to_owned)
    }

    /// Answers a call that doesn't block, on the completion thread.
    fn answer_now<Req: Send + 'static, Resp: Send + 'static>(
        &self,
        ctx: RpcContext<'_>,
        stream: RequestStream<Req>,
        sink: ClientStreamingSink<Resp>,
        answer: fn(&TaskContext, Req) -> Result<Resp, RpcStatus>,
    ) {
        let serve = move |caller: Caller, request| async move { answer(&caller.task, request) };
        ctx.spawn(answer_single(self.live_caller(&ctx), (stream, sink), serve).map(drop));
    }

    fn next_shards(
        &self,
        ctx: RpcContext<'_>,
        mut stream: RequestStream<NextShardsRequest>,
        sink: ClientStreamingSink<NextShardsResponse>,
    ) {
        let api = self.clone();
        let caller = self.live_caller(&ctx);
        self.calls.spawn(lease_of(&caller), move || {
            let answer = caller.and_then(|caller| {
                let mut request = block_on(read_single(&mut stream))?;
                request.set_job_id(caller.task.job_id.clone());
                request.set_task_id(caller.task.task_id.clone());
                request.set_lease_epoch(caller.task.epoch);
                request.set_wait_ms(request.get_wait_ms().min(SHARD_WAIT_MS_MAX));
                let control_plane = api.control_plane(&caller.task);
                let response = retry_until_fenced(&caller, &api.parts.table, || {
                    control_plane.next_shards(&request)
                })?;
                if !request.awaits_pace {
                    note_steps(&caller.task, &response);
                    api.states.note_steps(&caller.task, &response);
                }
                Ok(response)
            });
            let sent = match answer {
                Ok(response) => sink.success(response),
                Err(status) => sink.fail(status),
            };
            // This fails only if the caller has ended the call.
            let _ = block_on(sent);
        });
    }

    fn get_model(
        &self,
        ctx: RpcContext<'_>,
        mut stream: RequestStream<ModelRequest>,
        sink: DuplexSink<ModelChunk>,
    ) {
        let api = self.clone();
        let caller = self.live_caller(&ctx);
        let opens_files = Self::sealed_file(&ctx).is_some();
        self.calls.spawn(lease_of(&caller), move || {
            let model = caller.and_then(|caller| {
                let request = block_on(read_single(&mut stream))?;
                let version = request.get_version_given().then_some(request.get_version());
                let parts = &api.parts;
                let control_plane = api.control_plane(&caller.task);
                retry_until_fenced(&caller, &parts.table, || {
                    let id = model_cache::resolve(&caller.task, version, control_plane.as_ref())?;
                    parts.models.get(&caller.task, &id, control_plane.as_ref())
                })
                .inspect(|model| {
                    caller.task.note_served_model(model.version, model.blake3);
                    api.states.note_model(&caller.task);
                })
                .map(|model| (model, request.get_offset()))
            });
            // This fails only if the caller has ended the call.
            let _ = match model {
                Ok((model, offset)) => match model.location().filter(|_| opens_files) {
                    Some(location) => send_model_location(&model, &location, sink),
                    None => send_model(&model, offset, sink),
                },
                Err(status) => block_on(sink.fail(status)),
            };
        });
    }

    fn receive_upload<Chunk: UploadChunk>(
        &self,
        ctx: RpcContext<'_>,
        mut stream: RequestStream<Chunk>,
        sink: ClientStreamingSink<Ack>,
        send: fn(&Self, &Caller, Received<Chunk>) -> Result<Ack, RpcStatus>,
    ) {
        let api = self.clone();
        let caller = self.live_caller(&ctx);
        let file = Self::sealed_file(&ctx);
        self.calls.spawn(lease_of(&caller), move || {
            let answer = caller.and_then(|caller| {
                let received = match file {
                    Some(location) => receive_file(&mut stream, &caller.task, &location)?,
                    None => receive_stream(&mut stream, &caller.task, &api.spools)?,
                };
                send(&api, &caller, received)
            });
            let sent = match answer {
                Ok(ack) => sink.success(ack),
                Err(status) => sink.fail(status),
            };
            // This fails only if the caller has ended the call. It then sends the gradient again,
            // and the ledger recognises the digest.
            let _ = block_on(sent);
        });
    }

    fn send_first_model(
        &self,
        caller: &Caller,
        received: Received<InitModelChunk>,
    ) -> Result<Ack, RpcStatus> {
        let Received { head, body } = received;
        let control_plane = self.control_plane(&caller.task);
        let ack = retry_until_fenced(caller, &self.parts.table, || {
            control_plane.init_model(&head, &mut body.reader())
        })?;
        // A success with a reason means that the model was not compared with the job's.
        if ack.success && ack.reason.is_empty() {
            self.keep_first_model(&caller.task, &head.digest, &body);
        }
        Ok(ack)
    }

    fn send_gradient(
        &self,
        caller: &Caller,
        received: Received<GradientChunk>,
    ) -> Result<Ack, RpcStatus> {
        let Received { mut head, body } = received;
        let control_plane = self.control_plane(&caller.task);
        let file = Arc::new(body);
        let send = |head: &GradientChunk| {
            retry_until_fenced(caller, &self.parts.table, || {
                control_plane.send_gradients(head, &mut file.reader())
            })
        };
        if !head.offered_digest.is_empty() {
            // The process adds the state of its shard to an earlier gradient, or has replayed one.
            head.clear_blake3();
            return send(&head);
        }
        head.model_blake3 = caller.task.served_model(head.round).map(Vec::from).unwrap_or_default();
        self.states.note_gradient(&caller.task, &mut head);
        let mut ack = match self.offer(caller, &head, &file)? {
            Some(ack) => ack,
            None => send(&head)?,
        };
        reach(Point::GradientAcked);
        self.acks.append(&head, &ack).map_err(|error| {
            warn!(self.parts.logger, "acknowledgement not written"; "error" => %error);
            status(
                RpcStatusCode::UNAVAILABLE,
                format!("failed to write the acknowledgement to a file: {error}"),
            )
        })?;
        reach(Point::GradientNoted);
        ack.digest = head.take_blake3();
        Ok(ack)
    }

    /// Keeps a gradient at the slice port, and enters it into the ledger. Returns `None` if the
    /// replicas must get its bytes. Blocks.
    fn offer(
        &self,
        caller: &Caller,
        head: &GradientChunk,
        file: &Arc<Body>,
    ) -> Result<Option<Ack>, RpcStatus> {
        let task = &caller.task;
        let parts = &self.parts;
        let control_plane = self.control_plane(&caller.task);
        let is_large = head.total_bytes >= OFFERED_BYTES_MIN;
        let Some(holder) =
            task.holder.as_ref().filter(|holder| is_large && holder.should_offer(head.round))
        else {
            return Ok(None);
        };
        let layout = model_cache::resolve(task, Some(head.round), control_plane.as_ref())
            .and_then(|id| parts.models.get(task, &id, control_plane.as_ref()))
            .ok()
            .and_then(|it| it.layout());
        if layout.is_none_or(|layout| {
            holder.hold(head.round, &head.blake3, layout, file.clone()).is_err()
        }) {
            return Ok(None);
        }
        reach(Point::GradientHeld);
        let cause = match parts.slices.port_with(&holder.token) {
            Ok(port) => {
                let mut offer =
                    GradientChunk { holder: Some(port).into(), total_bytes: 0, ..head.clone() };
                offer.offered_digest = offer.take_blake3();
                let send = || control_plane.send_gradients(&offer, &mut std::io::empty());
                let ack = retry_until_fenced(caller, &parts.table, send)?;
                if ack.failure != FailureReason::REASON_UPLOAD_INCOMPLETE {
                    holder.note_offer(head.round, true);
                    return Ok(Some(ack));
                }
                ack.reason
            }
            Err(error) => error.to_string(),
        };
        holder.note_offer(head.round, false);
        warn!(parts.logger, "the replicas store this gradient, which is slower; see --slice-addr";
            "job" => &task.job_id, "cause" => cause);
        Ok(None)
    }
}

fn lease_of(caller: &Result<Caller, RpcStatus>) -> Option<LeaseId> {
    caller.as_ref().ok().map(|caller| caller.task.lease())
}

/// Call it before the process gets these steps.
fn note_steps(task: &TaskContext, response: &NextShardsResponse) {
    let steps = response.steps.iter().chain(response.step_after_end.as_ref());
    for step in
        steps.flat_map(|step| step.get_donor().replay.iter().chain(&step.replay).chain([step]))
    {
        task.note_step(step);
    }
    if let Some(holder) = &task.holder {
        holder.note_steps(response);
    }
    if !response.get_steps().is_empty() {
        reach(Point::ShardsTaken);
    }
}

fn describe_task(task: &TaskContext, _: HelloRequest) -> Result<HelloResponse, RpcStatus> {
    let mut response = HelloResponse::new();
    response.set_job_id(task.job_id.clone());
    response.set_task_id(task.task_id.clone());
    response.set_attempt(task.attempt);
    response.set_num_shards(task.num_shards);
    response.set_rounds(task.rounds);
    response.set_seed(task.seed);
    response.set_config_json(task.config_json.clone());
    response.set_init_task(task.init_task);
    response.set_node_id(task.node_id.clone());
    response.set_opens_files(true);
    response.optimizer = task.optimizer.clone().into();
    response.set_outputs(task.outputs.clone().into());
    Ok(response)
}

fn set_result(
    task: &TaskContext,
    mut request: SetResultRequest,
) -> Result<SetResultResponse, RpcStatus> {
    let json = request.take_result_json();
    if json.len() > RESULT_BYTES_MAX {
        return Err(invalid(
            "result_json",
            format!(
                "has {} bytes; the limit is {RESULT_BYTES_MAX}, use an artifact for more",
                json.len()
            ),
        ));
    }
    if let Err(error) = serde_json::from_str::<serde_json::Value>(&json) {
        return Err(invalid("result_json", format!("is not JSON: {error}")));
    }
    task.set_result(json);
    Ok(SetResultResponse::new())
}

fn should_stop(task: &TaskContext, _: ShouldStopRequest) -> Result<ShouldStopResponse, RpcStatus> {
    let mut response = ShouldStopResponse::new();
    if let Some(reason) = task.stop_reason() {
        response.set_stop(true);
        response.set_reason(reason);
    }
    Ok(response)
}

/// Sends the location of the model's sealed file in the metadata, and one chunk with version, size
/// and digest.
fn send_model_location(
    model: &CachedModel,
    location: &str,
    mut sink: DuplexSink<ModelChunk>,
) -> grpcio::Result<()> {
    let mut metadata = MetadataBuilder::with_capacity(1);
    metadata.add_str(FILE_KEY, location)?;
    sink.set_headers(metadata.build());
    block_on(sink.send((model_head(model), WriteFlags::default())))?;
    block_on(sink.close())
}

fn model_head(model: &CachedModel) -> ModelChunk {
    let mut chunk = ModelChunk::new();
    chunk.set_version(model.version);
    chunk.set_total_bytes(model.total_bytes());
    chunk.set_model_id(model.id.clone());
    chunk.set_model_blake3(model.blake3.to_vec());
    chunk
}

/// Streams a model from byte `offset` on. The first chunk also has version, size and digest, and is
/// sent even if no bytes are left.
fn send_model(
    model: &CachedModel,
    offset: u64,
    mut sink: DuplexSink<ModelChunk>,
) -> grpcio::Result<()> {
    let mut offset = offset.min(model.total_bytes());
    let mut number = 0;
    loop {
        let left = usize::try_from(model.total_bytes() - offset).unwrap_or(usize::MAX);
        let mut data = chunk_buffer(left);
        if let Err(error) = model.read_at(offset, &mut data) {
            return block_on(sink.fail(status(RpcStatusCode::UNAVAILABLE, error.to_string())));
        }
        let length = data.len() as u64;
        let mut chunk = if number == 0 { model_head(model) } else { ModelChunk::new() };
        chunk.set_chunk_id(number);
        chunk.set_offset(offset);
        chunk.set_crc32c(crc32c::crc32c(&data));
        chunk.set_data(data);
        block_on(sink.send((chunk, WriteFlags::default())))?;
        offset += length;
        number = number.saturating_add(1);
        if offset >= model.total_bytes() {
            return block_on(sink.close());
        }
    }
}
