//! Calls of clients and workers to a replica, and the replica's answers.

use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_proto::v1::{
    Ack, Command, CommandReply, HeartbeatRequest, HeartbeatResponse, NextShardsRequest,
    NextShardsResponse, PollTaskRequest, PollTaskResponse, TaskRow,
};
use raftgrid_replica::Replica;
use raftgrid_replica::ports::{
    self, CallError, Commands, DataPlane, Freshness, Leader, ModelQuery, Purpose, Reads, Uploaded,
};
use raftgrid_state_machine::views;

use crate::digest::sha256;
use crate::executor::Work;
use crate::kv::queries::{self, KvAnswer, KvQuery};
use crate::node::LiveProcess;
use crate::ports::download_all;

/// Chunk size of an upload. It is small so that the few bytes uploaded here take several chunks.
const CHUNK_BYTES: usize = 64;

/// The client or worker that made a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caller {
    /// A client, by its index.
    Client(usize),
    /// A worker, by its index.
    Worker(usize),
    /// A client of keys, by its index.
    Kv(usize),
    /// The client of tokens.
    Token,
}

impl Caller {
    /// Returns the number that stands for the caller in the trace.
    pub fn number(self) -> u64 {
        match self {
            Self::Client(number) => number as u64,
            Self::Worker(number) => 1_000 + number as u64,
            Self::Kv(number) => 2_000 + number as u64,
            Self::Token => 3_000,
        }
    }
}

#[derive(Clone, Debug)]
pub enum Request {
    Command(Box<Command>),
    /// A linearizable read of the task with this id.
    Read(String),
    Heartbeat(Box<HeartbeatRequest>),
    /// A worker's poll for tasks.
    Poll(PollTaskRequest),
    /// A trainer's poll for shards.
    NextShards(NextShardsRequest),
    /// Downloads a model.
    Model(Box<ModelQuery>),
    /// Uploads model 0 or a gradient: its purpose and its bytes.
    Upload(Box<(Purpose, Vec<u8>)>),
    Kv(KvQuery),
}

impl Request {
    /// Returns the number that stands for the request in the trace.
    pub fn code(&self) -> u64 {
        match self {
            Self::Command(_) => 1,
            Self::Read(_) => 2,
            Self::Heartbeat(_) => 3,
            Self::Poll(_) => 4,
            Self::NextShards(_) => 5,
            Self::Model(_) => 6,
            Self::Upload(_) => 7,
            Self::Kv(_) => 8,
        }
    }
}

/// The answer to a `Request`, with one variant for each of its variants.
#[derive(Clone, Debug)]
pub enum Response {
    Command(Result<Box<CommandReply>, CallError>),
    /// The task's row, if the task exists, and the log position at which it was read.
    Read(Result<(Option<Box<TaskRow>>, u64), CallError>),
    Heartbeat(Result<Box<HeartbeatResponse>, CallError>),
    Poll(Result<PollTaskResponse, CallError>),
    NextShards(Result<Box<NextShardsResponse>, CallError>),
    /// The model's version and bytes.
    /// The version, and the bytes of the part that was asked for.
    Model(Result<(u64, Vec<u8>), CallError>),
    Upload(Result<Box<Ack>, CallError>),
    Kv(Result<KvAnswer, CallError>),
}

impl Response {
    /// Returns the number that stands for the answer in the trace.
    pub fn code(&self) -> u64 {
        let error_code = |error: Option<&CallError>| match error {
            None => 0,
            Some(CallError::NotLeader { .. }) => 1,
            Some(CallError::Unavailable(_)) => 2,
            Some(CallError::Busy(_) | CallError::Full(_)) => 3,
            Some(CallError::Unknown) => 4,
            Some(CallError::Invalid(_)) => 5,
            Some(CallError::Precondition(_) | CallError::NotCaughtUp(_)) => 6,
            Some(CallError::NotFound(_)) => 7,
            Some(CallError::Internal(_)) => 8,
            Some(CallError::StaleLease(_)) => 9,
            Some(CallError::AlreadyExists(_)) => 10,
            Some(CallError::OtherGroup(_) | CallError::TokenInvalid(_)) => 11,
        };
        match self {
            Self::Command(Ok(reply)) => reply.position << 8 | reply.outcome as u64,
            Self::Read(Ok((row, position))) => position << 8 | u64::from(row.is_some()),
            Self::Command(result) => error_code(result.as_ref().err()),
            Self::Read(result) => error_code(result.as_ref().err()),
            Self::Heartbeat(result) => error_code(result.as_ref().err()),
            Self::Poll(result) => error_code(result.as_ref().err()),
            Self::NextShards(result) => error_code(result.as_ref().err()),
            Self::Model(result) => error_code(result.as_ref().err()),
            Self::Upload(Ok(ack)) => ack.position << 8 | ack.outcome as u64,
            Self::Upload(result) => error_code(result.as_ref().err()),
            Self::Kv(result) => error_code(result.as_ref().err()),
        }
    }

    pub fn error(&self) -> Option<&CallError> {
        match self {
            Self::Command(result) => result.as_ref().err(),
            Self::Read(result) => result.as_ref().err(),
            Self::Heartbeat(result) => result.as_ref().err(),
            Self::Poll(result) => result.as_ref().err(),
            Self::NextShards(result) => result.as_ref().err(),
            Self::Model(result) => result.as_ref().err(),
            Self::Upload(result) => result.as_ref().err(),
            Self::Kv(result) => result.as_ref().err(),
        }
    }

    /// Returns the leader that the replica named. `Some(0)`: the replica knows no leader.
    pub fn leader(&self) -> Option<u64> {
        match self.error() {
            Some(CallError::NotLeader { leader }) => Some(*leader),
            _ => None,
        }
    }
}

/// Answers that a replica's process has sent and the network hasn't collected yet, in order.
pub type Answers = Arc<Mutex<Vec<(Caller, u64, Response)>>>;

fn push_answer(answers: &Answers, caller: Caller, number: u64, response: Response) {
    answers.lock().push((caller, number, response));
}

/// Serves a call on a replica. The answer appears in its `answers` later, or never. If this returns
/// work, the work blocks on other replicas, and the caller must run it as a job.
pub fn serve(live: &LiveProcess, caller: Caller, number: u64, request: Request) -> Option<Work> {
    let replica = &live.stepped.replica;
    let answers = Arc::clone(&live.answers);
    match request {
        Request::Command(command) => replica.propose(
            vec![*command],
            Box::new(move |replies| {
                let reply = replies.and_then(only_reply);
                push_answer(&answers, caller, number, Response::Command(reply));
            }),
        ),
        Request::Read(task) => replica.read(
            Freshness::Linearizable,
            Box::new(move |view| {
                let read = view.and_then(|view| {
                    let row = views::task_row(view.rows.as_ref(), &task);
                    let row = row.map_err(|error| CallError::Internal(error.to_string()))?;
                    Ok((row.map(Box::new), view.position))
                });
                push_answer(&answers, caller, number, Response::Read(read));
            }),
        ),
        Request::Heartbeat(request) => replica.heartbeat(
            *request,
            Box::new(move |answer| {
                push_answer(&answers, caller, number, Response::Heartbeat(answer.map(Box::new)))
            }),
        ),
        Request::Poll(request) => replica.poll_task(
            request,
            Box::new(move |answer| push_answer(&answers, caller, number, Response::Poll(answer))),
        ),
        Request::NextShards(request) => {
            let done = move |answer: Result<_, _>| {
                push_answer(&answers, caller, number, Response::NextShards(answer.map(Box::new)));
            };
            replica.next_shards(request, Box::new(done));
        }
        Request::Kv(query) => {
            let done = move |answer| push_answer(&answers, caller, number, Response::Kv(answer));
            queries::serve(replica, &live.recent_events, query, Box::new(done));
        }
        Request::Model(query) => {
            let replica = Arc::clone(replica);
            return Some(Box::new(move || {
                let model = replica.open_model(&query).and_then(|mut opened| {
                    Ok((opened.version, download_all(opened.download.as_mut())?))
                });
                push_answer(&answers, caller, number, Response::Model(model));
            }));
        }
        Request::Upload(upload) => {
            let (purpose, bytes) = *upload;
            let done = move |uploaded: Result<Uploaded, CallError>| {
                let ack = uploaded.and_then(ack_of);
                push_answer(&answers, caller, number, Response::Upload(ack));
            };
            upload_in_chunks(replica, purpose, &bytes, Box::new(done));
        }
    }
    None
}

fn only_reply(mut replies: Vec<CommandReply>) -> Result<Box<CommandReply>, CallError> {
    replies.pop().map(Box::new).ok_or_else(|| CallError::Internal("no reply".to_owned()))
}

fn ack_of(uploaded: Uploaded) -> Result<Box<Ack>, CallError> {
    match uploaded {
        Uploaded::Ack(ack) => Ok(Box::new(ack)),
        Uploaded::Artifact { .. } | Uploaded::Value { .. } => {
            Err(CallError::Internal("not a tensor".to_owned()))
        }
    }
}

/// Uploads in chunks, as the `api` crate does. The part after the last chunk runs in a thread pool.
fn upload_in_chunks(
    replica: &Replica,
    purpose: Purpose,
    bytes: &[u8],
    done: ports::Callback<Uploaded>,
) {
    let total = bytes.len() as u64;
    let digest = sha256(bytes).to_vec();
    let begun = replica.begin_upload(&ports::Caller::default(), purpose, Some(total), Some(digest));
    let written = begun.and_then(|mut upload| {
        bytes.chunks(CHUNK_BYTES).try_for_each(|chunk| upload.write(chunk))?;
        Ok(upload)
    });
    match written {
        Ok(upload) => upload.finish(None, done),
        Err(error) => done(Err(error)),
    }
}
