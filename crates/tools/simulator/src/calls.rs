//! Calls of clients and workers to a replica, and the replica's answers.

use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_proto::v1::{
    Ack, BeginChunkRequest, BeginChunkResponse, Command, CommandReply, HeartbeatRequest,
    HeartbeatResponse, NextShardsRequest, NextShardsResponse, PollTaskRequest, PollTaskResponse,
    TaskRow,
};
use raftgrid_replica::ports::{CallError, ModelQuery, Purpose};

use crate::kv::answer::KvAnswer;
use crate::kv::queries::KvQuery;

const ADDRESS_PREFIX: &str = "node-";

/// Returns the address at which a replica serves clients.
pub fn address_of(node: u64) -> String {
    format!("{ADDRESS_PREFIX}{node}")
}

/// Undoes `address_of`.
pub fn node_at(address: &str) -> Option<u64> {
    address.strip_prefix(ADDRESS_PREFIX)?.parse().ok()
}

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
    /// Uploads model 0, a gradient or another artifact: its purpose and its bytes.
    Upload(Box<(Purpose, Vec<u8>)>),
    BeginChunk(Box<BeginChunkRequest>),
    /// Uploads a fragment of a chunk. Only this replica takes it.
    Fragment {
        node: u64,
        chunk: u64,
        bytes: Vec<u8>,
    },
    /// Downloads the artifact with this id.
    Download(String),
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
            Self::Download(_) => 9,
            Self::BeginChunk(_) => 10,
            Self::Fragment { .. } => 11,
        }
    }
}

/// The answer to a `Request`.
#[derive(Clone, Debug)]
pub enum Response {
    Command(Result<Box<CommandReply>, CallError>),
    /// The task's row, if the task exists, and the log position at which it was read.
    Read(Result<(Option<Box<TaskRow>>, u64), CallError>),
    Heartbeat(Result<Box<HeartbeatResponse>, CallError>),
    Poll(Result<PollTaskResponse, CallError>),
    NextShards(Result<Box<NextShardsResponse>, CallError>),
    /// The version, and the bytes of the part that was asked for.
    Model(Result<(u64, Vec<u8>), CallError>),
    Upload(Result<Box<Ack>, CallError>),
    /// The id of an uploaded artifact that is neither a model nor a gradient.
    Stored(u64),
    ChunkBegun(Result<Box<BeginChunkResponse>, CallError>),
    /// Whether the chunk has all its fragments now.
    FragmentStored(bool),
    Download(Result<Vec<u8>, CallError>),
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
            Self::Stored(artifact_id) => *artifact_id,
            Self::ChunkBegun(Ok(chunk)) => chunk.artifact_id << 8 | u64::from(chunk.is_stored),
            Self::ChunkBegun(result) => error_code(result.as_ref().err()),
            Self::FragmentStored(is_chunk_stored) => u64::from(*is_chunk_stored),
            Self::Download(result) => error_code(result.as_ref().err()),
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
            Self::Stored(_) | Self::FragmentStored(_) => None,
            Self::ChunkBegun(result) => result.as_ref().err(),
            Self::Download(result) => result.as_ref().err(),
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
