//! The calls that a worker makes to the control plane. The crate `worker-rpc` implements them over
//! gRPC.

use std::io::{Read, Seek};
use std::sync::Arc;
use std::time::Duration;

use raftgrid_proto::v1::*;
use raftgrid_trees::{NoStore, Store, TransferError};

use crate::executor::LeaseId;

/// A body that can be sent again from its start.
pub trait ReadSeek: Read + Seek {}
impl<T: Read + Seek> ReadSeek for T {}

/// Why a call failed.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum ControlPlaneError {
    /// No replica responded, or there is no leader. Retry.
    #[error("failed to reach the control plane: {0}")]
    Unavailable(String),
    /// A disk or a limit of the cluster is used up. Retry, and tell the user.
    #[error("{0}")]
    Full(String),
    /// Another attempt has the lease. Stop.
    #[error("failed: the lease was lost: {0}")]
    StaleLease(String),
    /// The current state doesn't allow the call. For a heartbeat: the node has a newer incarnation.
    #[error("failed: {0}")]
    Precondition(String),
    #[error("failed to find it: {0}")]
    NotFound(String),
    /// Access control refuses the call. For a heartbeat: the worker must end.
    #[error("not allowed: {0}")]
    Denied(String),
    /// The request is invalid. Don't retry.
    #[error("failed: {0}")]
    Invalid(String),
    /// The server doesn't support the call.
    #[error("failed: not implemented: {0}")]
    Unimplemented(String),
    /// An internal error of the worker or the server.
    #[error("failed: {0}")]
    Internal(String),
}

impl ControlPlaneError {
    /// Whether the same call may succeed later.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Unavailable(_) | Self::Full(_) => true,
            Self::StaleLease(_)
            | Self::Precondition(_)
            | Self::NotFound(_)
            | Self::Denied(_)
            | Self::Invalid(_)
            | Self::Unimplemented(_)
            | Self::Internal(_) => false,
        }
    }
}

impl From<TransferError> for ControlPlaneError {
    fn from(error: TransferError) -> Self {
        match error {
            // Chunks that have gone are stored again by the next try.
            TransferError::Unavailable(why) | TransferError::NotFound(why) => {
                Self::Unavailable(why)
            }
            TransferError::Full(why) => Self::Full(why),
            TransferError::StaleLease(why) => Self::StaleLease(why),
            TransferError::Denied(why) => Self::Precondition(why),
            TransferError::Invalid(_) | TransferError::Tree(_) => Self::Invalid(error.to_string()),
            TransferError::Damaged(_) | TransferError::Cancelled | TransferError::File { .. } => {
                Self::Internal(error.to_string())
            }
        }
    }
}

/// What the receiver of a stream wants next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fetch {
    /// The next chunk.
    Continue,
    /// Nothing more: the receiver has the model already.
    Enough,
}

/// Receives the chunks of a model.
pub type ModelSink<'a> = &'a mut dyn FnMut(&ModelChunk) -> Result<Fetch, ControlPlaneError>;

/// Returns the plane for the calls of an attempt.
pub fn control_plane_of(worker: &Arc<dyn ControlPlane>, lease: &LeaseId) -> Arc<dyn ControlPlane> {
    worker.for_attempt(lease).unwrap_or_else(|| worker.clone())
}

/// The control plane as a worker sees it.
///
/// Every call blocks. Heartbeats, other small calls and bulk data use separate connections, so that
/// none delays another.
///
/// The worker makes the calls up to `secrets` in its own name. Those after it belong to an
/// attempt, and need the plane that `plane_of` returns.
pub trait ControlPlane: Send + Sync {
    /// Returns the addresses of the replicas for a new task, or `None` if it gets the configured
    /// ones.
    fn endpoints(&self) -> Option<Vec<String>> {
        None
    }

    /// Returns a plane that sends the token of this attempt, or `None` if the worker has no token.
    fn for_attempt(&self, _lease: &LeaseId) -> Option<Arc<dyn ControlPlane>> {
        None
    }
    /// Returns the content of an access file with that token, for the attempt's process.
    fn access_file(&self, _lease: &LeaseId) -> Option<String> {
        None
    }
    /// Makes one attempt at one replica. After a failure, the next call goes to the next replica.
    fn heartbeat(
        &self,
        request: &HeartbeatRequest,
        timeout: Duration,
    ) -> Result<HeartbeatResponse, ControlPlaneError>;
    /// Makes one attempt. It waits up to `wait_ms` for a task. It fails early if a heartbeat fails,
    /// or finds another leader.
    fn poll(&self, request: &PollTaskRequest) -> Result<PollTaskResponse, ControlPlaneError>;
    /// Tells the control plane that the task is about to run.
    fn start_task(
        &self,
        request: &StartTaskRequest,
        timeout: Duration,
    ) -> Result<StartTaskResponse, ControlPlaneError>;
    /// Reports the result of an attempt.
    fn report(
        &self,
        request: &ReportTaskResultRequest,
        timeout: Duration,
    ) -> Result<ReportTaskResultResponse, ControlPlaneError>;
    /// Adds to the log of an attempt, with one try.
    fn write_log(&self, lease: &LeaseId, write: &LogWrite) -> Result<LogExtent, ControlPlaneError>;
    /// Removes this worker's registration.
    fn deregister(
        &self,
        request: &DeregisterRequest,
        timeout: Duration,
    ) -> Result<(), ControlPlaneError>;
    /// Gives a key its value for the attempt's job, unless it has one or `value` is empty. Returns
    /// the value that counts.
    fn pin(&self, _lease: &LeaseId, _key: &str, value: &str) -> Result<String, ControlPlaneError> {
        Ok(value.to_owned())
    }
    /// Begins an attempt with a checkpoint folder, commits a snapshot, or says what is wrong.
    fn update_checkpoints(
        &self,
        _lease: &LeaseId,
        _update: CheckpointUpdate_oneof_kind,
    ) -> Result<UpdateCheckpointsResponse, ControlPlaneError> {
        Err(no_checkpoints())
    }
    /// Returns the ports of the attempt's gang, after it has named its `own`.
    fn meet_peers(
        &self,
        _lease: &LeaseId,
        _own: Option<SlicePort>,
    ) -> Result<Vec<Peer>, ControlPlaneError> {
        Err(no_checkpoints())
    }

    /// Returns the secrets that the attempt's task names.
    fn secrets(&self, _lease: &LeaseId) -> Result<Vec<Label>, ControlPlaneError> {
        Err(ControlPlaneError::Unimplemented("this control plane has no secrets".to_owned()))
    }
    /// Stores a piece of a log, and returns its artifact id.
    fn put_log(&self, _body: &mut dyn ReadSeek) -> Result<u64, ControlPlaneError> {
        Err(ControlPlaneError::Unimplemented("this control plane does not store logs".to_owned()))
    }
    /// Says which of the jobs and tasks that have left files on this node still exist.
    fn find_owners(
        &self,
        _request: &FindOwnersRequest,
    ) -> Result<FindOwnersResponse, ControlPlaneError> {
        Err(ControlPlaneError::Unimplemented("this control plane deletes no jobs".to_owned()))
    }
    /// Returns a job. Trainers get settings from it.
    fn job(&self, job_id: &str) -> Result<Job, ControlPlaneError>;
    /// Makes one attempt. It waits up to `wait_ms` for an assignment (round, shard).
    fn next_shards(
        &self,
        request: &NextShardsRequest,
    ) -> Result<NextShardsResponse, ControlPlaneError>;
    /// Like `next_shards`, but each step begins at an older state than the newest one.
    fn reject_state(&self, _: &NextShardsRequest) -> Result<NextShardsResponse, ControlPlaneError> {
        Err(no_training())
    }
    /// Makes one attempt. It waits up to `wait_ms` for the pace of a round.
    fn await_pace(&self, _: &AwaitPaceRequest) -> Result<AwaitPaceResponse, ControlPlaneError> {
        Err(no_training())
    }
    /// Enters a gradient that this worker keeps into the ledger. Makes one attempt.
    fn offer_gradient(&self, _: &OfferGradientRequest) -> Result<Ack, ControlPlaneError> {
        Err(no_training())
    }
    /// Compares the result of a repeated step with the ledger. Makes one attempt.
    fn compare_gradient(&self, _: &CompareGradientRequest) -> Result<Ack, ControlPlaneError> {
        Err(no_training())
    }
    /// Adds a stored state to the gradient that it follows. Makes one attempt.
    fn commit_state(&self, _: &CommitStateRequest) -> Result<Ack, ControlPlaneError> {
        Err(no_training())
    }
    /// Completes the trainer's job with its newest model. Makes one attempt.
    fn stop_training(
        &self,
        _: &StopTrainingRequest,
    ) -> Result<StopTrainingResponse, ControlPlaneError> {
        Err(no_training())
    }
    /// Records what a trainer has found out about its script. Makes one attempt.
    fn report_problem(
        &self,
        _: &ReportProblemRequest,
    ) -> Result<ReportProblemResponse, ControlPlaneError> {
        Err(no_training())
    }
    /// Streams a part of a model from `request.offset` and verifies each chunk. Makes one attempt.
    fn fetch_model(
        &self,
        request: &ModelRequest,
        sink: ModelSink<'_>,
    ) -> Result<(), ControlPlaneError>;
    /// Sends a gradient. `head` has every field but the data; `body` has `head.total_bytes` bytes.
    /// Makes one attempt.
    fn send_gradients(
        &self,
        head: &GradientChunk,
        body: &mut dyn ReadSeek,
    ) -> Result<Ack, ControlPlaneError>;
    /// Sends model 0 in the same way.
    fn init_model(
        &self,
        head: &InitModelChunk,
        body: &mut dyn ReadSeek,
    ) -> Result<Ack, ControlPlaneError>;
    /// Describes an artifact.
    fn stat_artifact(&self, artifact: &str) -> Result<ArtifactInfo, ControlPlaneError> {
        Err(ControlPlaneError::NotFound(artifact.to_owned()))
    }
    /// Writes an artifact into `target` and verifies it. Returns its SHA-256.
    fn get_artifact(
        &self,
        artifact: &str,
        target: &mut dyn std::io::Write,
    ) -> Result<Vec<u8>, ControlPlaneError>;
    /// Stores `body` under `name`, instead of what had this name. Returns the artifact id once the
    /// data is durable. Storing the same bytes under the same name again returns the same artifact.
    fn put_artifact(
        &self,
        name: &str,
        _body: &mut dyn ReadSeek,
    ) -> Result<String, ControlPlaneError> {
        Err(ControlPlaneError::Unimplemented(format!(
            "failed to store artifact {name}: this control plane does not store artifacts"
        )))
    }
    /// Returns the calls that store and fetch trees.
    fn store(&self) -> &dyn Store {
        &NoStore
    }
    /// Sets a replicated key.
    fn put_key(&self, _request: AddRequest) -> Result<(), ControlPlaneError> {
        Err(no_checkpoints())
    }
    /// Returns the current value of a replicated key, or `None` if it doesn't exist.
    fn get_key(&self, _key: &str) -> Result<Option<Vec<u8>>, ControlPlaneError> {
        Err(no_checkpoints())
    }
    /// Returns the keys with this prefix and their revisions, without their values.
    fn list_keys(&self, _prefix: &str) -> Result<Vec<KeyValue>, ControlPlaneError> {
        Err(no_checkpoints())
    }
    /// Waits up to `time` until a key with this prefix is newer than `revision`. Returns the newest
    /// revision among them.
    fn watch_keys(
        &self,
        _prefix: &str,
        _revision: u64,
        _time: Duration,
    ) -> Result<u64, ControlPlaneError> {
        Err(no_checkpoints())
    }
    /// Returns the tasks of a gang.
    fn members(&self, _job_id: &str) -> Result<Vec<Task>, ControlPlaneError> {
        Err(no_checkpoints())
    }
}

fn no_training() -> ControlPlaneError {
    ControlPlaneError::Unimplemented("this control plane runs no trainings".to_owned())
}

fn no_checkpoints() -> ControlPlaneError {
    ControlPlaneError::Unimplemented("this control plane has no checkpoint folders".to_owned())
}
