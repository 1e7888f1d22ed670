//! Answers to uploads of gradients and initial models.

use raftgrid_proto::v1::{Ack, AckOutcome, CommandReply, FailureReason, Outcome};

use crate::ports::CallError;

/// Not accepted, and why.
pub(crate) fn refusal(outcome: AckOutcome, reason: String) -> Ack {
    Ack { outcome, reason, ..Default::default() }
}

/// The answer to a digest, if the job needs the bytes.
pub(crate) fn needs_bytes(reason: String) -> Ack {
    Ack {
        failure: FailureReason::REASON_UPLOAD_INCOMPLETE,
        ..refusal(AckOutcome::ACK_STALE, reason)
    }
}

/// The state machine's reply as an answer.
///
/// A command that the state machine calls invalid is an error: the ledger doesn't record it, so a
/// sender that only saw a rejection would compute the same shard again forever.
pub(crate) fn ack_of(reply: CommandReply) -> Result<Ack, CallError> {
    let (success, outcome) = match reply.outcome {
        Outcome::OK => (true, AckOutcome::ACK_ACCEPTED),
        Outcome::DUPLICATE | Outcome::EXISTING => (true, AckOutcome::ACK_DUPLICATE),
        Outcome::OFFERED => (false, AckOutcome::ACK_OFFERED),
        Outcome::MISMATCH => (false, AckOutcome::ACK_MISMATCH),
        Outcome::REJECTED => (false, AckOutcome::ACK_REJECTED),
        Outcome::INVALID => return Err(CallError::Invalid(reply.message)),
        Outcome::EXHAUSTED => return Err(CallError::Full(reply.message)),
        Outcome::OTHER_GROUP => return Err(CallError::OtherGroup(reply.message)),
        Outcome::TOKEN_INVALID => return Err(CallError::TokenInvalid(reply.message)),
        Outcome::STALE
        | Outcome::STALE_LEASE
        | Outcome::PRECONDITION
        | Outcome::NOT_FOUND
        | Outcome::ALREADY_EXISTS
        | Outcome::OUTCOME_UNKNOWN => (false, AckOutcome::ACK_STALE),
    };
    let mut ack = Ack { success, outcome, position: reply.position, ..Default::default() };
    if reply.outcome == Outcome::STALE_LEASE {
        ack.set_failure(FailureReason::REASON_STALE_LEASE);
    }
    ack.ledger_head = reply.ledger_head;
    ack.is_repetition = reply.is_repetition;
    ack.set_reason(reply.message);
    Ok(ack)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_command_is_an_error_and_a_late_one_is_an_answer() {
        let ack = |outcome| {
            ack_of(CommandReply { outcome, message: "why".to_owned(), ..CommandReply::default() })
        };
        assert!(matches!(ack(Outcome::INVALID), Err(CallError::Invalid(why)) if why == "why"));
        assert!(matches!(ack(Outcome::EXHAUSTED), Err(CallError::Full(_))), "it may be sent again");
        assert!(matches!(ack(Outcome::OTHER_GROUP), Err(CallError::OtherGroup(_))));
        assert!(matches!(ack(Outcome::TOKEN_INVALID), Err(CallError::TokenInvalid(_))));
        let late = ack(Outcome::STALE).expect("an answer");
        assert_eq!((late.success, late.outcome), (false, AckOutcome::ACK_STALE));
    }
}
