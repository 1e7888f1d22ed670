//! Acts on round deadlines. When a deadline passes, this controller proposes SealRound if the round
//! has enough contributions, and ExtendRound otherwise. The state machine decides whether the
//! proposal still applies and what happens after the last extension.

use raftgrid_proto::v1::{Command_oneof_kind, ExtendRound, JobPhase, SealRound};
use raftgrid_state_machine::RoundPolicy;

use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::types::Millis;
use crate::view::{JobView, RoundView};

/// Runs one step. Returns when the next deadline is due.
pub(crate) fn step(context: &StepContext<'_>, outbox: &mut Outbox) -> Option<Millis> {
    let mut wake: Option<Millis> = None;
    for (sequence, job) in context.view.driven_jobs() {
        if job.row.get_job().phase != JobPhase::JOB_RUNNING {
            continue;
        }
        let Some(head) = job.head() else { continue };
        let policy = RoundPolicy::from_job(&job.row);
        let Some(deadline) = policy.deadline(&head.row) else { continue };
        let elapsed_ms = context.elapsed_ms(deadline.saturating_sub(policy.deadline_ms));
        if elapsed_ms < policy.deadline_ms {
            let at = context.now + policy.deadline_ms - elapsed_ms;
            wake = Some(wake.map_or(at, |wake| wake.min(at)));
            continue;
        }
        let subject = Subject::Job(sequence);
        if outbox.is_free(&subject) {
            outbox.put(subject, command(job, &policy, head));
        }
    }
    wake
}

fn command(job: &JobView, policy: &RoundPolicy, head: &RoundView) -> Command_oneof_kind {
    let job_id = job.row.get_job().job_id.clone();
    let round = head.row.round;
    let extension = head.row.extensions;
    if policy.counted(&head.row) >= policy.minimum {
        Command_oneof_kind::seal_round(SealRound {
            job_id,
            round,
            extension,
            ..SealRound::default()
        })
    } else {
        Command_oneof_kind::extend_round(ExtendRound {
            job_id,
            round,
            extension,
            ..ExtendRound::default()
        })
    }
}
