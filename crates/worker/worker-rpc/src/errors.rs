//! Converts between the errors of the client and those of the worker.

use raftgrid_client::ClientError;
use raftgrid_worker::ControlPlaneError;

/// Like `control_plane_error`, for a call without which the worker can't work.
pub(crate) fn admission_error(error: ClientError) -> ControlPlaneError {
    match error {
        ClientError::Denied(why) => ControlPlaneError::Denied(format!(
            "{why}; a worker needs --join with a file from `gridctl node invite --out`"
        )),
        other => control_plane_error(other),
    }
}

/// Like `control_plane_error`, for a trainer's call. It waits for the upgrade of an older replica.
pub(crate) fn training_error(error: ClientError) -> ControlPlaneError {
    match error {
        ClientError::Unimplemented(why) => ControlPlaneError::Unavailable(format!(
            "upgrade the replicas: they are older than this worker ({why})"
        )),
        other => control_plane_error(other),
    }
}

pub(crate) fn control_plane_error(error: ClientError) -> ControlPlaneError {
    let text = error.to_string();
    match error {
        ClientError::Unavailable { cause, .. } => ControlPlaneError::Unavailable(cause),
        ClientError::Deadline(_)
        | ClientError::Busy(_)
        | ClientError::RateLimited { .. }
        | ClientError::Bytes(_) => ControlPlaneError::Unavailable(text),
        ClientError::Full(_) => ControlPlaneError::Full(text),
        ClientError::StaleLease(message) => ControlPlaneError::StaleLease(message),
        ClientError::Precondition(message)
        | ClientError::InUse { cause: message, .. }
        | ClientError::Ambiguous(message)
        | ClientError::AlreadyExists(message)
        | ClientError::OutcomeUnknown(message) => ControlPlaneError::Precondition(message),
        ClientError::NotFound(message) => ControlPlaneError::NotFound(message),
        ClientError::Denied(message) => ControlPlaneError::Denied(message),
        ClientError::Invalid(message) => ControlPlaneError::Invalid(message),
        ClientError::Unimplemented(message) => ControlPlaneError::Unimplemented(message),
        ClientError::Endpoints(_)
        | ClientError::Internal(_)
        | ClientError::Io(_)
        | ClientError::Compacted => ControlPlaneError::Internal(text),
    }
}

pub(crate) fn client_error(error: ControlPlaneError) -> ClientError {
    ClientError::Internal(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_training_waits_for_a_replica_that_lacks_its_call() {
        assert!(training_error(ClientError::Unimplemented("CommitState".to_owned())).retryable());
        assert!(!training_error(ClientError::Invalid("shard".to_owned())).retryable());
    }
}
