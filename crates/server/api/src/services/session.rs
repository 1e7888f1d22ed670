//! Session: a stream of batches of calls.
//!
//! The commands of a batch are proposed together, so its calls share a message, a log entry and an
//! fsync. The gets run after the commands, and share one view. Each call has its own answer. A
//! follower forwards the whole proposal to the leader, so no call is made twice.

use raftgrid_proto::limits::{COMMAND_BYTES_MAX, SESSION_CALLS_MAX, SESSION_VALUE_BYTES_MAX};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::poll_fn;
use grpcio::{DuplexSink, RequestStream};
use protobuf::Message;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods;

use super::{kv, task};
use crate::access::{Grant, Method, Targeted, authorize};
use crate::calls::{ask, read};
use crate::context::Context;
use crate::failure::{Answer, Failure, accepted, invalid};
use crate::limits;
use crate::serving::pipeline::Pipeline;
use crate::serving::router::Router;
use crate::serving::streams::Outgoing;
use crate::shared::Core;

pub(crate) fn register(router: Router) -> Router {
    router.conversation(&methods::SESSION, session)
}

type Batches = RequestStream<SessionBatch>;
type Sink = Outgoing<SessionAnswers, DuplexSink<SessionAnswers>>;

async fn session(
    core: Arc<Core>,
    context: Context,
    mut batches: Batches,
    mut sink: Sink,
) -> (Batches, Sink, Answer<()>) {
    let answer = answer_batches(&core, &context, &mut batches, &mut sink).await;
    (batches, sink, answer)
}

async fn answer_batches(
    core: &Arc<Core>,
    context: &Context,
    batches: &mut Batches,
    sink: &mut Sink,
) -> Answer<()> {
    let _permit = core.sessions.admit()?;
    let mut pipeline =
        Pipeline::<SessionAnswers>::new(core.session_bytes.of(context.limited_group()));
    let start = |batch: SessionBatch| {
        let values =
            batch.calls.iter().filter(|call| call.has_get()).count() * SESSION_VALUE_BYTES_MAX;
        let bytes = batch.compute_size() as usize
            + batch.calls.len() * limits::SESSION_CALL_OVERHEAD_BYTES
            + values;
        (bytes, serve(core.clone(), context.clone(), batch).boxed())
    };
    loop {
        // The batch counts until its answers are sent.
        let Some((answers, _charge)) =
            poll_fn(|cx| pipeline.poll_answer(cx, &mut *batches, &start)).await?
        else {
            return Ok(());
        };
        sink.feed(answers).await?;
        sink.flush().await?;
    }
}

type Response = SessionAnswer_oneof_answer;

/// Builds the response of a call from the reply to its command.
type ToResponse = fn(&CommandReply) -> Response;

/// A command that hasn't been proposed yet.
struct Pending {
    /// Index of its call in the batch.
    index: usize,
    command: Command,
    to_response: ToResponse,
}

async fn serve(core: Arc<Core>, context: Context, mut batch: SessionBatch) -> SessionAnswers {
    let calls = batch.take_calls().into_vec();
    let mut answers: Vec<Answer<Response>> = Vec::with_capacity(calls.len());
    let mut pending = Vec::new();
    let mut gets = Vec::new();
    let mut grants = Vec::new();
    let too_many = calls.len() > SESSION_CALLS_MAX;
    for (index, call) in calls.into_iter().enumerate() {
        // This answer remains if the replica doesn't reply to the command.
        answers.push(Err(Failure::Unavailable("the replica did not reply; try again".to_owned())));
        let prepared = if too_many {
            Err(invalid("calls", format!("must be at most {} in a batch", SESSION_CALLS_MAX)))
        } else {
            async {
                grants.push((index, authorize_call(&core, &context, &call).await?));
                prepare(&core, &context, call).await
            }
            .await
        };
        match prepared {
            Ok(Prepared::Write(command, to_response)) => {
                pending.push(Pending { index, command, to_response })
            }
            Ok(Prepared::Get(request)) => gets.push((index, request)),
            Err(failure) => answers[index] = Err(failure),
        }
    }
    write(&core, pending, &mut answers).await;
    get(&core, gets, &mut answers).await;
    for (index, grant) in grants {
        let outcome = answers[index].as_ref().map(drop).map_err(Failure::clone);
        if let Err(failure) = grant.finish(&core, &context, outcome).await {
            answers[index] = Err(failure);
        }
    }
    let mut response = SessionAnswers { batch_id: batch.batch_id, ..SessionAnswers::default() };
    response
        .set_answers(answers.into_iter().map(|answer| to_session_answer(&core, answer)).collect());
    response
}

/// Applies the rule of the method that the call stands for.
async fn authorize_call(core: &Core, context: &Context, call: &SessionCall) -> Answer<Grant> {
    let (method, request): (Method, &dyn Targeted) = match &call.call {
        Some(SessionCall_oneof_call::submit(request)) => ((&methods::SUBMIT_TASK).into(), request),
        Some(SessionCall_oneof_call::put(request)) => ((&methods::KV_ADD).into(), request),
        Some(SessionCall_oneof_call::get(request)) => ((&methods::KV_GET).into(), request),
        None => return Err(unknown_call()),
    };
    authorize(core, context, method, request).await
}

fn unknown_call() -> Failure {
    invalid("call", "must be set to a kind of call that this replica knows")
}

#[allow(clippy::large_enum_variant, reason = "there is one at a time, for a moment")]
enum Prepared {
    Write(Command, ToResponse),
    Get(GetRequest),
}

async fn prepare(core: &Arc<Core>, context: &Context, call: SessionCall) -> Answer<Prepared> {
    let (request_id, kind, to_response): (String, Command_oneof_kind, ToResponse) = match call.call
    {
        Some(SessionCall_oneof_call::submit(request)) => {
            let (request_id, kind) = task::submit_command(core, context, request).await?;
            (request_id, kind, |reply| Response::submit(task::submit_response(reply)))
        }
        Some(SessionCall_oneof_call::put(request)) => {
            let (request_id, put) = kv::put_command(request)?;
            (request_id, put.into_kind(), |reply| Response::put(kv::put_response(reply)))
        }
        Some(SessionCall_oneof_call::get(request)) => {
            return kv::check_key(request.get_key()).map(|()| Prepared::Get(request));
        }
        None => return Err(unknown_call()),
    };
    let command = context.caller.command(&request_id, kind);
    if command.compute_size() as usize > COMMAND_BYTES_MAX {
        return Err(invalid("call", format!("must have at most {} bytes", COMMAND_BYTES_MAX)));
    }
    Ok(Prepared::Write(command, to_response))
}

/// Proposes the commands in order, in as few proposals as their size allows.
async fn write(core: &Arc<Core>, pending: Vec<Pending>, answers: &mut [Answer<Response>]) {
    let mut rest = pending.into_iter().peekable();
    while rest.peek().is_some() {
        let mut calls = Vec::new();
        let mut commands = Vec::new();
        let mut bytes = 0;
        // A command that is larger than a proposal should be gets a proposal of its own.
        while let Some(next) = rest.next_if(|next| {
            bytes == 0
                || bytes + next.command.get_cached_size() as usize <= limits::PROPOSAL_BYTES_MAX
        }) {
            bytes += next.command.get_cached_size() as usize + limits::COMMAND_FRAME_BYTES;
            calls.push((next.index, next.to_response));
            commands.push(next.command);
        }
        match ask(|done| core.ports.commands.propose(commands, done)).await {
            Ok(replies) => {
                for ((index, to_response), reply) in calls.into_iter().zip(replies) {
                    answers[index] = accepted(reply).map(|reply| to_response(&reply));
                }
            }
            Err(failure) => {
                let status = core.status_of(failure);
                for (index, _) in calls {
                    answers[index] = Err(Failure::Status(status.clone()));
                }
            }
        }
    }
}

async fn get(core: &Arc<Core>, gets: Vec<(usize, GetRequest)>, answers: &mut [Answer<Response>]) {
    if gets.is_empty() {
        return;
    }
    // A follower may not have applied the writes of the batch yet.
    let is_local =
        gets.len() == answers.len() && !gets.iter().any(|(_, request)| request.linearizable);
    let view =
        read(core, if is_local { Consistency::LOCAL } else { Consistency::LINEARIZABLE }).await;
    for (index, request) in gets {
        let view = view.as_ref().map_err(Failure::clone);
        answers[index] = view.and_then(|view| kv::get_small(view, &request)).map(Response::get);
    }
}

fn to_session_answer(core: &Core, answer: Answer<Response>) -> SessionAnswer {
    match answer {
        Ok(answer) => SessionAnswer { answer: Some(answer), ..SessionAnswer::default() },
        Err(failure) => {
            let status = core.status_of(failure);
            SessionAnswer {
                status: status.code().into(),
                message: status.message().to_owned(),
                reason: raftgrid_rpc::status::reason(&status),
                leader: raftgrid_rpc::status::leader(&status).unwrap_or_default(),
                retry_after_ms: raftgrid_rpc::status::retry_after_ms(&status).unwrap_or_default(),
                ..SessionAnswer::default()
            }
        }
    }
}
