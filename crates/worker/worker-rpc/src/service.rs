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
use raftgrid_aggregation::Source;
use raftgrid_proto::v1::*;
use raftgrid_rpc::chunk::chunk_buffer;
use raftgrid_rpc::methods::*;
use raftgrid_rpc::request::{answer_single, read_single};
use raftgrid_rpc::serve::{Handlers, ListenError, listen};
use raftgrid_rpc::status::{invalid, status};
use raftgrid_worker::files::model_cache::CachedModel;
use raftgrid_worker::{LeaseId, TaskContext};
use slog::warn;

use crate::acks::Acks;
use crate::calls::Calls;
use crate::gradient_service::GradientService;
use crate::limits::{PLACE_BYTES_MAX, TOKEN_BYTES_MAX};
use crate::parts::Parts;
use crate::retry::{Caller, retry_until_fenced, stale};
use crate::slices::TOKEN_KEY;
use crate::source_reader::SourceReader;
use crate::spool::Spools;
use crate::state_service::StateService;
use crate::trainer_calls::TrainerCalls;
use crate::upload::{Received, compare, open_file_of, receive_buffer, receive_stream, sha256_of};

/// The metadata key for files that replace the bytes of a stream (see
/// `raftgrid_worker::files::sealed`). In a request for a model, it says that the process can open
/// such a file, and the response may name one. With a gradient, it names the buffer that has its
/// raw values.
const FILE_KEY: &str = "raftgrid-file";

type StateCall<Req, Resp> =
    fn(&StateService, &Arc<TaskContext>, &mut RequestStream<Req>) -> Result<Resp, RpcStatus>;

#[derive(Clone)]
struct TaskApi {
    parts: Parts,
    gradients: Arc<GradientService>,
    spools: Spools,
    calls: Calls,
    states: Arc<StateService>,
    trainers: Arc<TrainerCalls>,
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
        let acks = Acks::open(folder).map_err(io_error)?;
        let gradients = GradientService { parts: parts.clone(), acks, states: states.clone() };
        let api = TaskApi {
            trainers: Arc::new(TrainerCalls { parts: parts.clone(), states: states.clone() }),
            states,
            parts,
            gradients: Arc::new(gradients),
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
            .client_streaming(&NEXT_SHARDS, api().for_trainer(TrainerCalls::next_shards))
            .client_streaming(&REJECT_STATE, api().for_trainer(TrainerCalls::reject_state))
            .client_streaming(&AWAIT_PACE, api().for_trainer(TrainerCalls::await_pace))
            .client_streaming(&COMPARE_GRADIENT, api().for_trainer(TrainerCalls::compare_gradient))
            .client_streaming(&COMMIT_STATE, api().for_trainer(TrainerCalls::commit_state))
            .client_streaming(&STOP_TRAINING, api().for_trainer(TrainerCalls::stop_training))
            .client_streaming(&REPORT_PROBLEM, api().for_trainer(TrainerCalls::report_problem))
            .duplex(&GET_MODEL, move |ctx, stream, sink| model.get_model(ctx, stream, sink))
            .client_streaming(&SEND_GRADIENTS, move |ctx, stream, sink| {
                let location = Self::file_location(&ctx);
                gradients.answer_on_thread(ctx, (stream, sink), move |api, caller, stream| {
                    api.send_gradient(caller, stream, location)
                })
            })
            .client_streaming(&INIT_MODEL, move |ctx, stream, sink| {
                init.answer_on_thread(ctx, (stream, sink), Self::send_first_model)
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
        move |ctx, stream, sink| {
            self.answer_on_thread(ctx, (stream, sink), move |api, caller, stream| {
                answer(&api.states, &caller.task, stream)
            });
        }
    }

    /// Like `for_states`, for a call with one request.
    fn for_trainer<Req: Send + 'static, Resp: Send + 'static>(
        self,
        answer: fn(&TrainerCalls, &Caller, Req) -> Result<Resp, RpcStatus>,
    ) -> impl FnMut(RpcContext<'_>, RequestStream<Req>, ClientStreamingSink<Resp>) + Clone {
        move |ctx, stream, sink| {
            self.answer_on_thread(ctx, (stream, sink), move |api, caller, stream| {
                answer(&api.trainers, caller, block_on(read_single(stream))?)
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

    /// Returns the value of `FILE_KEY`.
    fn file_location(ctx: &RpcContext<'_>) -> Option<String> {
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

    fn get_model(
        &self,
        ctx: RpcContext<'_>,
        mut stream: RequestStream<ModelRequest>,
        sink: DuplexSink<ModelChunk>,
    ) {
        let api = self.clone();
        let caller = self.live_caller(&ctx);
        let opens_files = Self::file_location(&ctx).is_some();
        self.calls.spawn(lease_of(&caller), move || {
            let model = caller.and_then(|caller| {
                let request = block_on(read_single(&mut stream))?;
                let version = request.get_version_given().then_some(request.get_version());
                let model = api.parts.model(&caller, version)?;
                caller.task.note_served_model(model.version, model.blake3, Arc::new(model.clone()));
                api.states.note_model(&caller.task);
                Ok((model, request.get_offset()))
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

    /// Runs `answer` on a thread of its own.
    fn answer_on_thread<Req: Send + 'static, Resp: Send + 'static>(
        &self,
        ctx: RpcContext<'_>,
        (mut stream, sink): (RequestStream<Req>, ClientStreamingSink<Resp>),
        answer: impl FnOnce(&Self, &Caller, &mut RequestStream<Req>) -> Result<Resp, RpcStatus>
        + Send
        + 'static,
    ) {
        let api = self.clone();
        let caller = self.live_caller(&ctx);
        self.calls.spawn(lease_of(&caller), move || {
            // Dropping the stream before the answer would cancel the call.
            let sent = match caller.and_then(|caller| answer(&api, &caller, &mut stream)) {
                Ok(response) => sink.success(response),
                Err(status) => sink.fail(status),
            };
            // This fails only if the caller has ended the call. Each call is safe to repeat.
            let _ = block_on(sent);
        });
    }

    fn send_first_model(
        &self,
        caller: &Caller,
        stream: &mut RequestStream<InitModelChunk>,
    ) -> Result<Ack, RpcStatus> {
        let Received { mut head, body } = receive_stream(stream, &caller.task, &self.spools)?;
        head.digest = compare(&head.digest, sha256_of(&body))?;
        let control_plane = self.parts.control_plane_of(&caller.task);
        let ack = retry_until_fenced(caller, &self.parts.table, || {
            control_plane.init_model(&head, &mut SourceReader::new(&body))
        })?;
        // A success with a reason means that the model was not compared with the job's.
        if ack.success
            && ack.reason.is_empty()
            && let Err(error) = self.parts.models.keep_first(&caller.task, &head.digest, &body)
        {
            warn!(self.parts.logger, "first model not cached; it will be downloaded";
                "error" => %error);
        }
        Ok(ack)
    }

    /// `location` is that of the trainer's buffer, unless the stream has the bytes.
    fn send_gradient(
        &self,
        caller: &Caller,
        stream: &mut RequestStream<GradientChunk>,
        location: Option<String>,
    ) -> Result<Ack, RpcStatus> {
        let task = &caller.task;
        let received = match location {
            Some(at) => receive_buffer(stream, task, open_file_of(task, &self.parts.table, &at)?)?,
            None => receive_stream(stream, task, &self.spools)?,
        };
        self.gradients.send(caller, received)
    }
}

fn lease_of(caller: &Result<Caller, RpcStatus>) -> Option<LeaseId> {
    caller.as_ref().ok().map(|caller| caller.task.lease())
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
