//! SealRound, ExtendRound and resumed jobs: what happens when the deadline of a round has passed.
//!
//! Both commands name the extension whose deadline they are for, and are refused before that
//! deadline in cluster time. So a command that is in the log twice, or that a former leader sent,
//! has no effect.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{ExtendRound, JobPhase, JobRow, Outcome, RoundPhase, RoundRow, SealRound};

use super::rounds::{self, train_job};
use super::{assignments, pinned_shards};
use crate::commands::jobs::job_end::{end_job, halt};
use crate::commands::jobs::job_phase::require_running;
use crate::error::{Fault, Handled};
use crate::limits::MISSING_SHARDS_NAMED;
use crate::machine::Machine;
use crate::read;
use crate::reply::{precondition, refuse};
use crate::round_policy::{BY_ABSENCE, BY_DEADLINE, RoundPolicy};
use crate::tables::JobTable;
use crate::text_limits::cut;

/// Seals a round with at least its minimum of contributions. A job without a deadline or sites
/// needs its quorum, unless it is elastic.
pub(crate) fn seal(machine: &mut Machine<'_>, command: &SealRound) -> Handled {
    let job_row = train_job(machine, &command.job_id)?;
    let mut round = find_round(machine, &job_row, command.round)?;
    match round.phase {
        RoundPhase::ROUND_SEALED | RoundPhase::ROUND_COMMITTED => {
            return Ok(machine.existing(job_row.get_job().revision));
        }
        RoundPhase::ROUND_OPEN => require_running(job_row.get_job().phase, &command.job_id)?,
    }
    let policy = RoundPolicy::from_job(&job_row);
    let has_sites = !job_row.get_job().get_spec().get_train().sites.is_empty();
    let is_absence = command.trainers_are_away && (has_sites || policy.is_elastic);
    let needed =
        if policy.deadline_ms == 0 && !is_absence { policy.quorum } else { policy.minimum };
    if policy.deadline_ms > 0 && !is_absence {
        check_due(machine, &policy, &round, command.extension)?;
    }
    let counted = policy.counted(&round);
    if counted < needed {
        let why = format!("round {} has {counted} of {needed} contributions", round.round);
        return Err(precondition(why));
    }
    rounds::seal(&mut round, if is_absence { BY_ABSENCE } else { BY_DEADLINE }, machine.now_ms());
    rounds::put(machine, job_row.sequence, &round);
    if let Some(why) = pinned_shards::beyond_limit(&job_row, &round) {
        halt(machine, job_row.sequence, &why)?;
    }
    Ok(machine.ok())
}

/// Gives a round below its minimum another deadline, and frees its missing shards for other
/// trainers. After the last extension, the job fails or is paused.
pub(crate) fn extend(machine: &mut Machine<'_>, command: &ExtendRound) -> Handled {
    let job_row = train_job(machine, &command.job_id)?;
    let mut round = find_round(machine, &job_row, command.round)?;
    match round.phase {
        RoundPhase::ROUND_SEALED | RoundPhase::ROUND_COMMITTED => {
            return Err(refuse(Outcome::STALE, format!("round {} is sealed", command.round)));
        }
        RoundPhase::ROUND_OPEN => require_running(job_row.get_job().phase, &command.job_id)?,
    }
    let policy = RoundPolicy::from_job(&job_row);
    check_due(machine, &policy, &round, command.extension)?;
    if policy.counted(&round) >= policy.minimum {
        let why = format!(
            "round {} has its minimum of {} contributions, so it must be sealed",
            round.round, policy.minimum
        );
        return Err(precondition(why));
    }
    let contributed = contributed_shards(machine, &job_row, &round)?;
    if policy.may_extend(&round) {
        start_extension(machine, job_row.sequence, &mut round, &contributed)?;
        rounds::put(machine, job_row.sequence, &round);
        return Ok(machine.ok());
    }
    fail_or_pause(machine, job_row, &policy, &shortfall(&policy, &round, &contributed))?;
    Ok(machine.ok())
}

/// Starts the deadline of the open round again, with all its extensions, because its job was
/// resumed.
pub(crate) fn resumed(machine: &mut Machine<'_>, job_row: &JobRow) -> Result<(), Fault> {
    let policy = RoundPolicy::from_job(job_row);
    let Some(mut round) =
        read::round(&machine.rows, job_row.sequence, job_row.get_job().rounds_committed)?
    else {
        return Ok(());
    };
    if policy.deadline(&round).is_none() {
        return Ok(());
    }
    let contributed = contributed_shards(machine, job_row, &round)?;
    start_extension(machine, job_row.sequence, &mut round, &contributed)?;
    round.extensions_before = round.extensions;
    rounds::put(machine, job_row.sequence, &round);
    Ok(())
}

fn find_round(machine: &Machine<'_>, job_row: &JobRow, number: u64) -> Result<RoundRow, Fault> {
    match read::round(&machine.rows, job_row.sequence, number)? {
        Some(round) => Ok(round),
        None if number < job_row.get_job().rounds_committed => {
            Err(refuse(Outcome::STALE, format!("round {number} is committed")))
        }
        None => Err(precondition(format!("round {number} is not open yet"))),
    }
}

fn check_due(
    machine: &Machine<'_>,
    policy: &RoundPolicy,
    round: &RoundRow,
    extension: u32,
) -> Result<(), Fault> {
    let number = round.round;
    let Some(deadline) = policy.deadline(round) else {
        return Err(precondition(format!("round {number} has no deadline")));
    };
    if extension != round.extensions {
        let why = format!(
            "the command is for extension {extension} of round {number}, which is at extension {}",
            round.extensions
        );
        return Err(precondition(why));
    }
    let now = machine.now_ms();
    if now < deadline {
        return Err(precondition(format!(
            "round {number} is open for another {} ms",
            deadline - now
        )));
    }
    Ok(())
}

fn contributed_shards(
    machine: &Machine<'_>,
    job_row: &JobRow,
    round: &RoundRow,
) -> Result<BTreeSet<u32>, Fault> {
    let rows = read::contributions(&machine.rows, job_row.sequence, round.round)?;
    Ok(rows.iter().filter(|row| !row.digest.is_empty()).map(|row| row.shard).collect())
}

/// Starts another deadline, and frees the missing shards that trainers are working on.
fn start_extension(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    round: &mut RoundRow,
    contributed: &BTreeSet<u32>,
) -> Result<(), Fault> {
    round.extensions += 1;
    round.deadline_from_ms = machine.now_ms();
    // Assignments that an earlier extension took away are dropped, which keeps the list short.
    let all = assignments::take(machine, job_sequence, round)?;
    for mut held in all.into_iter().filter(|held| held.answered || !held.taken) {
        held.taken = !held.answered && !contributed.contains(&held.get_assignment().shard);
        assignments::add(machine, job_sequence, round, held);
    }
    Ok(())
}

fn shortfall(policy: &RoundPolicy, round: &RoundRow, contributed: &BTreeSet<u32>) -> String {
    let missing: Vec<u32> =
        (0..policy.shards).filter(|shard| !contributed.contains(shard)).collect();
    let named: Vec<String> =
        missing.iter().take(MISSING_SHARDS_NAMED).map(u32::to_string).collect();
    let more = if missing.len() > named.len() { ", …" } else { "" };
    format!(
        "round {} has {} of at least {} gradients after {} extensions; missing: shards {}{more}",
        round.round + 1,
        round.accepted,
        policy.minimum,
        round.extensions - round.extensions_before,
        named.join(", "),
    )
}

fn fail_or_pause(
    machine: &mut Machine<'_>,
    mut job_row: JobRow,
    policy: &RoundPolicy,
    reason: &str,
) -> Result<(), Fault> {
    if policy.fails {
        return end_job(machine, job_row.sequence, JobPhase::JOB_FAILED, reason);
    }
    let job = job_row.mut_job();
    job.phase = JobPhase::JOB_PAUSED;
    job.reason = cut(reason);
    JobTable::put(machine, job_row);
    Ok(())
}
