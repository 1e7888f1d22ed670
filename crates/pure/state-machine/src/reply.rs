//! Creates replies to commands.

use raftgrid_proto::v1::{CommandReply, FailureReason, Outcome};

use crate::error::Fault;
use crate::position::Position;

pub(crate) fn reply(outcome: Outcome, position: Position) -> CommandReply {
    CommandReply { outcome, position: position.get(), ..CommandReply::default() }
}

/// Refuses the command.
pub(crate) fn refuse(outcome: Outcome, message: impl Into<String>) -> Fault {
    Fault::refused(CommandReply { outcome, message: message.into(), ..CommandReply::default() })
}

/// Refuses an invalid field.
pub(crate) fn invalid(field: &str, why: impl std::fmt::Display) -> Fault {
    refuse(Outcome::INVALID, format!("{field}: {why}"))
}

pub(crate) fn not_found(noun: &str, id: &str) -> Fault {
    refuse(Outcome::NOT_FOUND, format!("{noun} {id} does not exist"))
}

pub(crate) fn precondition(why: impl Into<String>) -> Fault {
    refuse(Outcome::PRECONDITION, why)
}

pub(crate) fn stale_lease(task_id: &str, epoch: u64) -> Fault {
    refuse(Outcome::STALE_LEASE, format!("lease {epoch} of task {task_id} is not open"))
}

/// Refuses to delete what `needed_by`, such as `job a`, needs.
pub(crate) fn in_use(needed_by: String, message: String) -> Fault {
    let outcome = Outcome::PRECONDITION;
    let reason = FailureReason::REASON_IN_USE;
    Fault::refused(CommandReply {
        outcome,
        reason,
        message,
        id: needed_by,
        ..CommandReply::default()
    })
}

/// Refuses a name that stands for several objects.
pub(crate) fn ambiguous(message: String) -> Fault {
    let outcome = Outcome::PRECONDITION;
    let reason = FailureReason::REASON_AMBIGUOUS;
    Fault::refused(CommandReply { outcome, reason, message, ..CommandReply::default() })
}
