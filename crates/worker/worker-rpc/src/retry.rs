//! Retries calls while the control plane is unavailable.

use std::sync::Arc;

use grpcio::{Deadline, RpcStatus, RpcStatusCode};
use raftgrid_proto::v1::FailureReason;
use raftgrid_rpc::status::{failure, status};
use raftgrid_worker::{ControlPlaneError, TaskContext, TaskTable};

use crate::limits::RETRY;

/// The task that makes a call, and how long it waits.
pub(crate) struct Caller {
    pub(crate) task: Arc<TaskContext>,
    pub(crate) deadline: Deadline,
}

fn stale_lease(message: String) -> RpcStatus {
    failure(RpcStatusCode::FAILED_PRECONDITION, FailureReason::REASON_STALE_LEASE, message)
}

/// Returns the status for a task that has lost its lease.
pub(crate) fn stale(task: &TaskContext, why: &str) -> RpcStatus {
    stale_lease(format!("task {} has lost its lease {}: {why}", task.task_id, task.epoch))
}

/// Calls `attempt` until it succeeds or fails for good, the caller's deadline has passed, or the
/// task has lost its lease.
pub(crate) fn retry_until_fenced<T>(
    caller: &Caller,
    table: &TaskTable,
    mut attempt: impl FnMut() -> Result<T, ControlPlaneError>,
) -> Result<T, RpcStatus> {
    let mut failures = 0;
    loop {
        if caller.task.is_fenced() {
            return Err(stale(&caller.task, "another attempt may have the task"));
        }
        let error = match attempt() {
            // The lease may have been lost during the call, so the answer must not reach the
            // process.
            Ok(_) if caller.task.is_fenced() => {
                return Err(stale(&caller.task, "another attempt may have the task"));
            }
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        if let ControlPlaneError::StaleLease(message) = &error {
            table.stale(&caller.task);
            return Err(stale(&caller.task, message));
        }
        if !error.retryable() || caller.deadline.exceeded() {
            return Err(control_plane_status(&error));
        }
        std::thread::sleep(RETRY.delay(failures));
        failures = failures.saturating_add(1);
    }
}

/// Converts an error of the control plane for the process.
pub(crate) fn control_plane_status(error: &ControlPlaneError) -> RpcStatus {
    let (code, message) = match error {
        ControlPlaneError::Unavailable(message) | ControlPlaneError::Full(message) => {
            (RpcStatusCode::UNAVAILABLE, message)
        }
        ControlPlaneError::StaleLease(message) => {
            return stale_lease(message.clone());
        }
        ControlPlaneError::Precondition(message) => (RpcStatusCode::FAILED_PRECONDITION, message),
        ControlPlaneError::NotFound(message) => (RpcStatusCode::NOT_FOUND, message),
        ControlPlaneError::Denied(message) => (RpcStatusCode::PERMISSION_DENIED, message),
        ControlPlaneError::Invalid(message) => (RpcStatusCode::INVALID_ARGUMENT, message),
        ControlPlaneError::Unimplemented(message) => (RpcStatusCode::UNIMPLEMENTED, message),
        ControlPlaneError::Internal(message) => (RpcStatusCode::INTERNAL, message),
    };
    status(code, message.clone())
}
