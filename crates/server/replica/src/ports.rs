//! The boundary between a replica and the network.
//!
//! | trait | implemented by | for |
//! |---|---|---|
//! | [`Commands`], [`Reads`] | `Replica` | writing and reading the replicated state |
//! | [`Leader`] | `Replica` | heartbeats and polls of workers |
//! | [`DataPlane`] | `Replica` | uploads, downloads and fragments |
//! | [`Cluster`] | `ReplicaCluster` | membership, snapshots, status |
//! | [`Peers`] | the crate `peer-rpc` | calling other replicas |
//! | [`SliceClient`] | the crate `rpc` | calling the workers that hold gradients |
//!
//! The crates `api` and `peer-rpc` call the first five. The replica calls the last two.
//!
//! A method with a [`Callback`] doesn't block, unless its comment says so. It calls the callback
//! exactly once, on any thread and possibly before it returns. The callback must not block. Methods
//! that block on the disk or on other replicas say so; never call them on a gRPC thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

pub use raftgrid_aggregation::slices::SliceClient;
pub use raftgrid_controllers::KvLeaseTime;
use raftgrid_fragments::FragmentError;
pub use raftgrid_fragments::file_number;
pub use raftgrid_os::digest::Algorithm;
use raftgrid_proto::v1::{
    Ack, AwaitPaceRequest, AwaitPaceResponse, BeginChunkRequest, BeginChunkResponse, ChunkUse,
    Combine, Command, Command_oneof_kind, CommandBatch, CommandProof, CommandReply,
    ExplainTaskResponse, ForwardRequest, ForwardResponse, GradientDescription, HeartbeatRequest,
    HeartbeatResponse, LeaderResponse, MembersResponse, ModelChunk, NextShardsRequest,
    NextShardsResponse, Optimizer, PollTaskRequest, PollTaskResponse, Receipt,
    RecomputeRoundResponse, SlicePort, StateResponse, StatsResponse,
};
use raftgrid_state_machine::watched::Watched;
use raftgrid_state_machine::{Rows, RowsError};

/// Gets the outcome of a call. It is called exactly once and must not block.
pub type Callback<T> = Box<dyn FnOnce(Result<T, CallError>) + Send>;

/// The client that makes a call.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Caller {
    /// The user that the client acts for, or "".
    pub principal: String,
    /// What must still be valid when a command of the client is applied.
    pub proof: Option<CommandProof>,
    /// Whether the client may only change objects of its own group.
    pub confined: bool,
}

impl Caller {
    /// Returns a command of this client. `request_id` is a UUIDv7 or "".
    pub fn command(&self, request_id: &str, kind: Command_oneof_kind) -> Command {
        Command {
            proof: self.proof.clone().into(),
            confined: self.confined,
            ..raftgrid_state_machine::command_for(&self.principal, request_id, kind)
        }
    }
}

/// Explains why a call failed. The crate `api` maps each variant to a gRPC status.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum CallError {
    /// Only the leader serves this call. `api` then forwards it to the leader, once.
    #[error("failed to serve the call: this replica does not lead")]
    NotLeader {
        /// The leader that this replica knows, or 0.
        leader: u64,
    },
    /// The call had no effect, and a retry may succeed: there is no leader or no quorum, or this
    /// replica is behind or shutting down.
    #[error("failed to serve the call: {0}; try again")]
    Unavailable(String),
    /// The call had no effect, because a queue or a pool is full for the moment.
    #[error("failed to accept the call: {0}; try again later")]
    Busy(String),
    /// The call had no effect, because a disk, a budget or a limit is used up.
    #[error("failed to accept the call: {0}; try again later")]
    Full(String),
    /// The call may have taken effect. A retry with the same request id returns the outcome.
    #[error("failed to learn the outcome; try again with the same request id")]
    Unknown,
    /// The request is wrong in itself.
    #[error("{0}")]
    Invalid(String),
    /// The current state doesn't allow the call.
    #[error("{0}")]
    Precondition(String),
    /// The caller's lease was closed. The caller must stop its work.
    #[error("{0}")]
    StaleLease(String),
    /// A learner lags too far behind to become a voter.
    #[error("{0}")]
    NotCaughtUp(String),
    /// The name belongs to something else.
    #[error("{0}")]
    AlreadyExists(String),
    #[error("{0}")]
    NotFound(String),
    /// The call names something of another group.
    #[error("{0}")]
    OtherGroup(String),
    /// The caller's token was revoked or has expired.
    #[error("{0}")]
    TokenInvalid(String),
    /// Data is corrupt, or the program has a bug. An operator must look.
    #[error("{0}")]
    Internal(String),
}

impl From<RowsError> for CallError {
    fn from(error: RowsError) -> Self {
        Self::Internal(error.to_string())
    }
}

impl From<FragmentError> for CallError {
    fn from(error: FragmentError) -> Self {
        match error {
            FragmentError::Io { ref cause, .. }
                if cause.kind() == std::io::ErrorKind::StorageFull =>
            {
                Self::Full(error.to_string())
            }
            // Another replica's disk may be able to serve the call.
            FragmentError::Io { .. } => Self::Unavailable(error.to_string()),
            FragmentError::Corrupt { .. } => Self::Internal(error.to_string()),
            FragmentError::NotFound { .. } => Self::NotFound(error.to_string()),
            FragmentError::Refused(reason) => Self::Invalid(reason),
        }
    }
}

/// Writes to the replicated state.
pub trait Commands: Send + Sync {
    /// Proposes the commands as one batch, and returns one reply for each once they are applied. A
    /// follower forwards the batch to the leader, once. A command that the state machine refuses is
    /// not an error: its reply says so.
    ///
    /// Fails with `Invalid` if the batch is too large, and with `Precondition` if a command needs a
    /// newer cluster version.
    fn propose(&self, commands: Vec<Command>, done: Callback<Vec<CommandReply>>);
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The rows contain everything that was acknowledged before the read began. The leader asks a
    /// quorum; a follower asks the leader for a read index. Fails with `NotLeader` if the follower
    /// cannot reach the leader or is far behind.
    Linearizable,
    /// As fresh as `Linearizable`, but the leader doesn't ask a quorum while its read lease is
    /// valid. Fails with `NotLeader` on a follower, and with `Precondition` if read leases are off.
    Lease,
    /// The rows contain what this replica has applied. Never fails.
    Local,
}

/// The replicated rows at one moment.
#[derive(Clone)]
pub struct ReadView {
    pub rows: Arc<dyn Rows + Send + Sync>,
    /// The rows contain at least every change up to this position.
    pub position: u64,
    /// For local reads: milliseconds since this replica heard from the leader, or as the leader
    /// from a quorum. Otherwise 0.
    pub age_ms: u64,
}

/// What a caller learns when its wait for a change ends.
#[derive(Clone, Copy, Debug, Default)]
pub struct Woken {
    /// The watched rows did not change up to this revision of the keys. 0: not known.
    pub unchanged_revision: u64,
}

/// Called once when a wait ends. It must not block.
pub type WakeCallback = Box<dyn FnOnce(Woken) + Send>;

/// Ends a wait early and frees its memory. Its callback is then dropped without a call.
pub type CancelWait = Box<dyn FnOnce() + Send>;

/// Reads the replicated state.
pub trait Reads: Send + Sync {
    fn read(&self, freshness: Freshness, done: Callback<ReadView>);
    /// Calls `done` once this replica has applied a change after `position` to one of the rows
    /// `watched` (`None`: to any row), or after `timeout`.
    ///
    /// To follow some rows, read them, wait with the position of the read, then read again.
    fn wait_for_change(
        &self,
        position: u64,
        watched: Option<Watched>,
        timeout: Duration,
        done: WakeCallback,
    ) -> CancelWait;
}

/// Calls of workers, about nodes and about leases. Only the leader serves them; a follower fails
/// with `NotLeader`.
pub trait Leader: Send + Sync {
    /// Renews the leases of a node. The answer comes after a quorum has confirmed the leader, so a
    /// deposed leader renews nothing.
    fn heartbeat(&self, request: HeartbeatRequest, done: Callback<HeartbeatResponse>);
    /// Returns the tasks assigned to a node. If there are none, waits for one up to
    /// `request.wait_ms`, then returns an empty list.
    fn poll_task(&self, request: PollTaskRequest, done: Callback<PollTaskResponse>);
    /// Returns the (round, shard) pairs assigned to a trainer. If there are none, waits for one up
    /// to `request.wait_ms`. Fails with `StaleLease` if the trainer's lease was closed.
    fn next_shards(&self, request: NextShardsRequest, done: Callback<NextShardsResponse>);
    /// Like `next_shards`, but each step begins at an older state than the newest one.
    fn reject_state(&self, request: NextShardsRequest, done: Callback<NextShardsResponse>);
    /// Waits up to `request.wait_ms` until a round has its pace, or is over. Fails like
    /// `next_shards`.
    fn await_pace(&self, request: AwaitPaceRequest, done: Callback<AwaitPaceResponse>);
    /// Returns the time of a lease of the etcd API, after renewing it if `renew`, or `None` if it
    /// has ended. A deposed leader answers, too: read a linearizable index afterwards, and then
    /// answer the client.
    fn kv_lease(&self, lease: i64, renew: bool, done: Callback<Option<KvLeaseTime>>);
    /// Explains why a task is not placed on a node. Returns `None` if the task doesn't wait for a
    /// node.
    fn explain(&self, task_id: String, done: Callback<Option<ExplainTaskResponse>>);
}

/// What an upload is for.
#[derive(Clone, Debug)]
pub enum Purpose {
    /// A gradient. `finish` enters it into the ledger.
    Gradient(Box<GradientMeta>),
    /// Model 0 of a job. `finish` commits it, or compares it with the committed one.
    InitModel(InitModelMeta),
    /// An artifact. `finish` commits it.
    Artifact(ArtifactMeta),
    /// An out-of-line value. `finish` makes it durable; the command that sets the key commits it.
    Value,
    /// This replica's fragment of a begun chunk. `finish` proposes its receipt.
    Fragment { chunk: u64 },
}

#[derive(Clone, Debug, Default)]
pub struct ArtifactMeta {
    /// The job with which it is deleted. May be empty.
    pub job_id: String,
    /// "": the artifact has no name.
    pub name: String,
    /// bundle, model, checkpoint or file.
    pub kind: String,
    /// Whether other bytes under a known name become its next version. Otherwise they are refused.
    pub versioned: bool,
    /// How many versions of the name to keep, if `versioned`. 0: all.
    pub keep: u32,
    /// A UUIDv7, or "". A retry with the same id gets the first answer.
    pub request_id: String,
    /// The hash that the bytes must have, if the artifact has a BLAKE3 instead of a SHA-256.
    pub blake3: Option<[u8; 32]>,
    /// Set for a chunk of a tree that its writer relays through this replica.
    pub chunk: Option<ChunkUse>,
}

/// Says where a gradient belongs. If `lease_epoch` is 0, the client has no leases: job, round,
/// shard and task are then derived from the worker's only trainer task and the model that it got.
#[derive(Clone, Debug, Default)]
pub struct GradientMeta {
    /// "" if `lease_epoch` is 0.
    pub job_id: String,
    /// The node that sends the gradient.
    pub worker_id: String,
    pub round: u64,
    pub shard: u32,
    /// The trainer's task.
    pub task_id: String,
    /// The epoch of the trainer's lease, or 0.
    pub lease_epoch: u64,
    pub description: GradientDescription,
    /// The hash that the bytes must have, if the sender has announced it.
    pub blake3: Option<[u8; 32]>,
    /// The BLAKE3 of a gradient that the trainer doesn't send.
    pub offered_digest: Option<[u8; 32]>,
    /// The worker that keeps this gradient. `None`: the ledger must have it already.
    pub holder: Option<SlicePort>,
}

#[derive(Clone, Debug, Default)]
pub struct InitModelMeta {
    pub job_id: String,
    /// The trainer's task.
    pub task_id: String,
    /// The epoch of the trainer's lease.
    pub lease_epoch: u64,
    /// Applied to the combined gradients of each round.
    pub optimizer: Optimizer,
    /// How the gradients of a round are combined. `None`: as the job's spec says.
    pub combine: Option<Combine>,
    /// Whether trainer i computes only shard i.
    pub pins_shards: bool,
    /// The SHA-256 of a model that the trainer doesn't send, but only wants to compare.
    pub offered_digest: Option<[u8; 32]>,
    /// Opaque.
    pub platform_fingerprint: Vec<u8>,
}

/// The result of a finished upload.
#[derive(Clone, Debug)]
pub enum Uploaded {
    /// The answer to a gradient or model 0. A refusal is an acknowledgement, not an error.
    Ack(Ack),
    Artifact {
        artifact_id: u64,
        /// SHA-256, or BLAKE3 if the sender has announced one.
        digest: [u8; 32],
        /// The version of the artifact's name, or 0.
        version: u64,
        /// Whether the name had these bytes already.
        existing: bool,
    },
    Fragment {
        is_chunk_stored: bool,
    },
    /// An out-of-line value was stored. The command that sets the key needs all fields.
    Value {
        artifact_id: u64,
        /// The receipt of each fragment.
        receipts: Vec<Receipt>,
        /// SHA-256.
        digest: [u8; 32],
    },
}

/// A running upload. Dropping it discards the bytes.
pub trait Upload: Send {
    /// Appends bytes that the caller has checked against their chunk's checksum. Blocks on the
    /// disk.
    fn write(&mut self, data: &[u8]) -> Result<(), CallError>;
    /// Checks the size and the digest (`digest`, or the one announced to `begin_upload`), makes the
    /// bytes durable on enough replicas and commits them. Blocks on the disk; the rest happens in
    /// the background.
    fn finish(self: Box<Self>, digest: Option<Vec<u8>>, done: Callback<Uploaded>);
}

/// The source of a download.
pub trait Download: Send {
    fn total_bytes(&self) -> u64;
    /// The hash of all bytes, except for an update in several parts.
    fn digest(&self) -> [u8; 32];
    /// The tar form of a tree has none.
    fn has_digest(&self) -> bool {
        true
    }
    /// Says which hash `digest` is.
    fn algorithm(&self) -> Algorithm {
        Algorithm::Sha256
    }
    fn artifact_id(&self) -> u64;
    /// Reads verified bytes from `offset` into `buffer` and returns their number, which is smaller
    /// than the buffer only at the end. Blocks on the disk and on other replicas.
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError>;
}

/// Selects a model. The job is `job_id`, or else the job of `task_id`, or else the only train job
/// that is running.
#[derive(Clone, Debug, Default)]
pub struct ModelQuery {
    /// "": not known.
    pub job_id: String,
    /// The caller's task, or "".
    pub task_id: String,
    /// The caller's node if the caller has no leases, or "".
    pub node_id: String,
    /// The epoch of the caller's lease, or 0. A replica that has not applied this position fails
    /// with `Unavailable`.
    pub lease_epoch: u64,
    /// `None`: the newest.
    pub version: Option<u64>,
    pub part: raftgrid_proto::v1::ModelPart,
    /// The only group that the caller sees. `None`: it sees all.
    pub group: Option<String>,
    /// Whether the caller may send gradients. Only then, the log records which model a caller
    /// without a lease got.
    pub may_train: bool,
}

/// A model, or another part of its version.
pub struct OpenedModel {
    /// The first chunk of its stream, without data, size and hashes of the file.
    pub head: ModelChunk,
    pub download: Box<dyn Download>,
}

/// Uploads and downloads of models, gradients and artifacts, and their fragments on this replica.
/// All methods block on the disk and on other replicas.
pub trait DataPlane: Send + Sync {
    /// Starts an upload. Pass the size and the SHA-256 if the client announced them. Fails with
    /// `Full` if the disk is almost full or the caller's budget is used up.
    fn begin_upload(
        &self,
        caller: &Caller,
        purpose: Purpose,
        total_bytes: Option<u64>,
        digest: Option<Vec<u8>>,
    ) -> Result<Box<dyn Upload>, CallError>;
    /// Opens a model and returns its version with it. For a caller without leases, the replica also
    /// records which model it got, because its gradient doesn't say so.
    fn open_model(&self, query: &ModelQuery) -> Result<OpenedModel, CallError>;
    /// Opens an artifact by its id or name (`JOB/model@latest`, `JOB/model@7`).
    fn open_artifact(&self, artifact: &str) -> Result<Box<dyn Download>, CallError>;
    /// Like `open_artifact`, but a tree reads as a tar file, or as the file that it is.
    fn open_content(&self, artifact: &str) -> Result<Box<dyn Download>, CallError> {
        self.open_artifact(artifact)
    }
    /// Finds a chunk of a tree, or begins it. The writer then sends the missing fragments.
    fn begin_chunk(
        &self,
        _caller: &Caller,
        _request: &BeginChunkRequest,
    ) -> Result<BeginChunkResponse, CallError> {
        Err(CallError::Invalid("this replica stores no trees".to_owned()))
    }
    /// Discards an uploaded value that no key will refer to. If this fails, the value expires
    /// later.
    fn discard_upload(&self, artifact_id: u64) {
        let _ = artifact_id;
    }

    /// Computes a committed round again from the gradients that the job kept.
    fn recompute(&self, job_id: &str, round: u64) -> Result<RecomputeRoundResponse, CallError>;
    /// Begins to derive and store a model of a job, unless it stores another one of that job. It
    /// doesn't block. Called by `peer-rpc`.
    fn start_checkpoint(&self, job_id: &str, model_artifact: u64) {
        let _ = (job_id, model_artifact);
    }

    /// Receives a fragment from another replica. `digest` is its hash, if the sender knows it.
    /// Called by `peer-rpc`.
    fn fragment_sink(
        &self,
        artifact_id: u64,
        fragment: u64,
        total_bytes: u64,
        digest: Option<[u8; 32]>,
    ) -> Result<Box<dyn FragmentSink>, CallError>;
    /// Opens a fragment that this replica stores. Called by `peer-rpc`.
    fn open_fragment(
        &self,
        artifact_id: u64,
        fragment: u64,
    ) -> Result<Box<dyn Download>, CallError>;
}

/// Receives a fragment. Dropping it discards the file.
pub trait FragmentSink: Send {
    fn write(&mut self, data: &[u8]) -> Result<(), CallError>;
    /// Checks size and digest, and returns the SHA-256. The fragment is durable when this returns.
    fn finish(self: Box<Self>) -> Result<[u8; 32], CallError>;
}

/// A fragment that is sent to another replica.
pub trait FragmentSource {
    fn total_bytes(&self) -> u64;
    /// SHA-256 of all bytes. It is unknown for a new fragment, which is encoded while it is sent.
    fn digest(&self) -> Option<[u8; 32]>;
    /// Whether a slow peer is better than a new beginning.
    fn is_patient(&self) -> bool {
        false
    }
    /// Like `Download::read_at`.
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError>;
}

/// Counts the steps of an attempt, which tells a slow peer from an unresponsive one.
#[derive(Debug, Default)]
pub struct AttemptProgress {
    steps: AtomicU64,
    cancelled: AtomicBool,
}

impl AttemptProgress {
    /// Counts a step. Fails if the attempt was cancelled and should end.
    pub fn advance(&self) -> Result<(), CallError> {
        self.steps.fetch_add(1, Ordering::Relaxed);
        if self.cancelled.load(Ordering::Relaxed) {
            return Err(CallError::Unavailable("another replica was faster".to_owned()));
        }
        Ok(())
    }

    pub fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    /// Makes the next `advance` fail.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }
}

/// An operation that can be tried at different replicas. Gets the replica's id. Blocks.
pub type Attempt = Arc<dyn Fn(u64, &AttemptProgress) -> Result<(), CallError> + Send + Sync>;

/// A replica's id, and the outcome of the attempt at it.
pub type AttemptOutcome = (u64, Result<(), CallError>);

/// Calls other replicas. The replica calls it on its pools, never on the raft or apply thread. All
/// methods block except `read_index`. Each fails with `Unavailable` if the replica cannot be
/// reached.
pub trait Peers: Send + Sync {
    /// Sends a fragment to `node`, and returns its SHA-256 when it is durable there.
    fn put_fragment(
        &self,
        node: u64,
        artifact_id: u64,
        fragment: u64,
        data: &mut dyn FragmentSource,
    ) -> Result<[u8; 32], CallError>;
    /// Fetches a fragment from `node` and passes it to `sink` in order. Each chunk's checksum has
    /// been verified. The caller must check the SHA-256 of the whole fragment.
    fn get_fragment(
        &self,
        node: u64,
        artifact_id: u64,
        fragment: u64,
        sink: &mut dyn FnMut(&[u8]) -> Result<(), CallError>,
    ) -> Result<(), CallError>;
    /// Lets `node` begin a checkpoint. See [`DataPlane::start_checkpoint`].
    fn start_checkpoint(
        &self,
        node: u64,
        job_id: &str,
        model_artifact: u64,
    ) -> Result<(), CallError> {
        let _ = (job_id, model_artifact);
        Err(CallError::Unavailable(format!("replica {node} makes no checkpoints")))
    }

    /// Runs the attempt at `nodes` in this order until it has succeeded at `wanted` of them, and
    /// returns the outcome of each attempt that was started.
    ///
    /// This implementation runs one attempt after the other. A real transport hedges: it starts the
    /// next attempt in parallel if one makes no step for `hedge_after`. It doesn't wait for
    /// attempts that are no longer needed; their outcome is `Unavailable`.
    fn run_hedged(
        &self,
        nodes: &[u64],
        wanted: usize,
        hedge_after: Duration,
        attempt: Attempt,
    ) -> Vec<AttemptOutcome> {
        let _ = hedge_after;
        let mut outcomes = Vec::new();
        let mut succeeded = 0;
        for node in nodes {
            if succeeded == wanted {
                break;
            }
            let outcome = attempt(*node, &AttemptProgress::default());
            succeeded += usize::from(outcome.is_ok());
            outcomes.push((*node, outcome));
        }
        outcomes
    }
    /// Proposes a batch at `node`, the leader, and returns one reply for each command. May block
    /// until the replies arrive. Fails with `Unknown` if the batch was sent and no reply came
    /// within `timeout`.
    fn propose(
        &self,
        node: u64,
        batch: CommandBatch,
        timeout: Duration,
        done: Callback<Vec<CommandReply>>,
    );
    /// Asks `node`, the leader, for a read index. Doesn't block. Calls `done` after `timeout` at
    /// the latest. Without this method, linearizable reads of a follower fail with `NotLeader`.
    fn read_index(&self, node: u64, timeout: Duration, done: Callback<u64>) {
        let _ = timeout;
        done(Err(CallError::NotLeader { leader: node }));
    }
    /// Forwards a unary call of a client to `node`. The transport fills in `request.hello`.
    fn forward(
        &self,
        node: u64,
        request: ForwardRequest,
        timeout: Duration,
    ) -> Result<ForwardResponse, CallError>;
}

/// An open snapshot. Its files are kept until this is dropped.
pub trait SnapshotDownload: Send {
    /// Index and term of the last entry that the snapshot contains.
    fn index_and_term(&self) -> (u64, u64);
    /// Name and size in bytes of each file, in the order in which they are sent.
    fn files(&self) -> Vec<(String, u64)>;
    /// Reads `length` bytes of `file` from `offset`, or fewer at its end. Blocks on the disk.
    fn read(&mut self, file: &str, offset: u64, length: usize) -> Result<Vec<u8>, CallError>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberVerb {
    /// Adds a replica as a learner. The leader promotes it once it has caught up.
    AddLearner,
    /// Waits until a new replica has caught up, and has its copies of the artifacts.
    Fill,
    /// Makes a member a voter, or adds a voter.
    AddVoter,
    /// Makes a voter a learner.
    Demote,
    /// Removes a member, after its artifacts are copied to other replicas.
    Remove,
    /// Replaces a voter with a new replica.
    Replace,
}

/// A change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberChange {
    pub verb: MemberVerb,
    /// The replica to change. With `Replace`, the new one. Never 0.
    pub node_id: u64,
    /// host:port of its Raft port, or "" if it is a member already.
    pub raft_address: String,
    /// host:port of its client port, or "" if it is a member already.
    pub client_address: String,
    /// Makes a retry safe.
    pub request_id: String,
    /// With `Replace`, the replica that leaves. Otherwise 0.
    pub replaces: u64,
    /// Removes the replica without copying its artifacts first. Data can be lost.
    pub force: bool,
}

/// Calls about the Raft group and this replica. No method blocks except `stats` and
/// `open_snapshot`. On a follower, the methods "of the leader" fail with `NotLeader`.
pub trait Cluster: Send + Sync {
    /// Returns the state of this replica.
    fn state(&self) -> StateResponse;
    /// Returns the metrics of this replica, and its wall clock.
    fn stats(&self) -> StatsResponse;
    /// Returns the members that this replica knows. Only the leader fills in `match_index`.
    fn members(&self) -> MembersResponse;
    /// Returns the leader that this replica knows. `node_id` 0: none.
    fn leader(&self) -> LeaderResponse;
    /// Like `leader`, but returns only the id and the term, and reads no rows.
    fn leader_and_term(&self) -> (u64, u64);
    /// Makes a snapshot of this replica and returns its index.
    fn snapshot(&self, done: Callback<u64>);
    /// Opens this replica's newest snapshot. Fails with `NotFound` if its index is below
    /// `min_index`. Blocks on the disk.
    fn open_snapshot(&self, min_index: u64) -> Result<Box<dyn SnapshotDownload>, CallError> {
        Err(CallError::NotFound(format!(
            "this replica has no snapshot at index {min_index} or above"
        )))
    }
    /// Leader only: changes the membership and returns the index at which the change was applied.
    /// Removing a replica can take long, because its artifacts are copied first.
    fn change_member(&self, change: MemberChange, done: Callback<u64>);
    /// Leader only: transfers leadership to `to`. 0: to the voter that is most up to date.
    fn transfer(&self, to: u64, done: Callback<()>);
    /// Leader only: confirms leadership with a quorum and returns the read index.
    fn verify_leader(&self, done: Callback<u64>);
    /// Returns whether this replica leads in `term` with a valid read lease, even if lease reads
    /// are off. If less than half of the lease is left, starts to renew it and doesn't wait.
    fn keep_read_lease(&self, term: u64) -> bool;
    /// Leader only: waits until everything acknowledged before this call is applied here, and
    /// returns the index.
    fn barrier(&self, done: Callback<u64>);
    /// Leader only: moves cluster time forward to `unix_ms` (0: to its wall clock). Returns the
    /// times before and after, in milliseconds. Fails with `Precondition` if `unix_ms` has passed.
    fn set_time(&self, unix_ms: u64, done: Callback<(u64, u64)>);
}
