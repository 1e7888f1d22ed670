//! Watches of tasks and jobs. Each reads the local rows, sends what is new, waits for a change of
//! these rows and reads again.
//!
//! The rows are the only source, so a watch gets every round once and in order, even if it
//! continues on another replica. Positions rise from message to message, and a client resumes with
//! the last one.
//!
//! Another group can take the id of a deleted task or job. So each read checks the owner.

use std::sync::Arc;

use raftgrid_proto::v1::*;
use raftgrid_replica::ports::ReadView;
use raftgrid_state_machine::watched::{self, Watched};

use crate::calls::{find, sleep, wait_for_change};
use crate::context::Context;
use crate::failure::{Answer, not_found};
use crate::serving::encoded::{self, WATCH_TASK_RESPONSE_TASK};
use crate::serving::streams::Outgoing;
use crate::shared::Core;
use crate::validation::validate;
use crate::views::is_task_finished;
use crate::{limits, views};

/// TaskService/WatchTask.
pub(crate) async fn task(
    core: Arc<Core>,
    context: Context,
    request: WatchTaskRequest,
    mut sink: Outgoing<WatchTaskResponse>,
) -> (Outgoing<WatchTaskResponse>, Answer<()>) {
    let answer = watch_task(&core, &context, &request, &mut sink).await;
    (sink, answer)
}

async fn watch_task(
    core: &Arc<Core>,
    context: &Context,
    request: &WatchTaskRequest,
    sink: &mut Outgoing<WatchTaskResponse>,
) -> Answer<()> {
    let task_id = request.get_task_id();
    validate::name("task_id", task_id)?;
    let _permit = core.watches.admit()?;
    let mut sent = request.get_from_position();
    let look = |view: &ReadView| {
        Ok(views::encoded_task(&*view.rows, task_id)?
            .filter(|(_, task)| context.sees(&task.principal)))
    };
    loop {
        let (view, (sequence, task)) =
            find(core, look).await?.ok_or_else(|| not_found("task", task_id))?;
        let finished = is_task_finished(task.status);
        if task.revision > sent || sent == 0 {
            sent = task.revision;
            let mut message = WatchTaskResponse { position: sent, ..Default::default() };
            encoded::push(&mut message, WATCH_TASK_RESPONSE_TASK, task.bytes);
            sink.send(message).await?;
        }
        if finished {
            return Ok(());
        }
        wait(core, &view, watched::task(task_id, Some(sequence)), sink).await?;
    }
}

/// JobService/Watch.
pub(crate) async fn job(
    core: Arc<Core>,
    context: Context,
    request: WatchJobRequest,
    mut sink: Outgoing<WatchJobResponse>,
) -> (Outgoing<WatchJobResponse>, Answer<()>) {
    let answer = watch_job(&core, &context, &request, &mut sink).await;
    (sink, answer)
}

async fn watch_job(
    core: &Arc<Core>,
    context: &Context,
    request: &WatchJobRequest,
    sink: &mut Outgoing<WatchJobResponse>,
) -> Answer<()> {
    let job_id = request.get_job_id();
    validate::name("job_id", job_id)?;
    let _permit = core.watches.admit()?;
    let mut sent = request.get_from_position();
    let mut next_round = None;
    let mut last_position = None;
    let look = |view: &ReadView| {
        Ok(views::job_row(&*view.rows, job_id)?
            .filter(|row| context.sees(&row.get_job().principal)))
    };
    loop {
        let (view, row) = find(core, look).await?.ok_or_else(|| not_found("job", job_id))?;
        if last_position.replace(view.position) == Some(view.position) && is_full_follower(core) {
            // The client continues on another replica.
            return Ok(());
        }
        let first = match next_round {
            Some(round) => Some(round),
            None => views::first_round_after(&*view.rows, &row, sent)?,
        };
        let rounds = match first {
            Some(first) => {
                views::committed_rounds(&*view.rows, &row, first, limits::WATCH_ROUNDS_MAX)?
                    .map(|it| (first, it))
            }
            None => None,
        };
        let Some((first, rounds)) = rounds else {
            let message = WatchJobResponse {
                compacted: true,
                position: row.get_job().get_revision(),
                ..Default::default()
            };
            return sink.send(message).await;
        };
        next_round = Some(first + rounds.len() as u64);
        let more = rounds.len() == limits::WATCH_ROUNDS_MAX;
        let messages = messages(row.get_job(), &rounds, sent, more);
        for message in messages {
            sent = message.get_position();
            sink.send(message).await?;
        }
        if more {
            continue;
        }
        if row.get_job().get_phase().is_over() {
            return Ok(());
        }
        sleep(core, limits::WATCH_JOB_PAUSE).await;
        wait(core, &view, watched::job(job_id, Some(row.sequence)), sink).await?;
    }
}

/// Whether this replica follows and its disk is almost full. It then applies nothing after the
/// first large entry.
fn is_full_follower(core: &Core) -> bool {
    let state = core.ports.cluster.state();
    state.lacks_disk_space && state.leader_id != state.node_id
}

/// Builds the messages for new rounds, and one for the job's state if it changed after the last
/// round. Clients stop when a message says that the job has finished, so only the last message may.
fn messages(job: &Job, rounds: &[RoundRow], sent: u64, more: bool) -> Vec<WatchJobResponse> {
    let mut messages = Vec::new();
    let mut position = sent;
    for round in rounds {
        position = round.get_committed_position().max(position + 1);
        let mut message = WatchJobResponse { position, ..Default::default() };
        let summary = message.mut_round();
        summary.set_round(round.get_round());
        summary.set_contributions(round.get_accepted());
        summary.set_sealed_by(round.get_sealed_by().to_owned());
        summary.set_extensions(round.get_extensions());
        summary.set_metrics_json(round.get_metrics_json().to_owned());
        summary.set_committed_at_ms(i64::try_from(round.get_committed_at_ms()).unwrap_or(i64::MAX));
        messages.push(message);
    }
    let is_first_read = sent == 0 && messages.is_empty();
    if !more && (job.get_revision() > position || is_first_read) {
        let message = WatchJobResponse { position: job.get_revision(), ..Default::default() };
        messages.push(message);
    }
    let last = messages.len().wrapping_sub(1);
    for (number, message) in messages.iter_mut().enumerate() {
        let mut state = job.clone();
        if state.get_phase().is_over() && (number != last || more) {
            state.set_phase(JobPhase::JOB_RUNNING);
        }
        message.set_job(state);
    }
    messages
}

/// Waits until one of the rows changes, for `WATCH_IDLE` at most. Fails if the client has ended the
/// call.
async fn wait<T>(
    core: &Core,
    view: &ReadView,
    watched: Watched,
    sink: &mut Outgoing<T>,
) -> Answer<()> {
    wait_for_change(core, view.position, Some(watched), limits::WATCH_IDLE).await;
    sink.check_open().await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(number: u64, position: u64) -> RoundRow {
        RoundRow {
            round: number,
            committed_position: position,
            phase: RoundPhase::ROUND_COMMITTED,
            ..RoundRow::default()
        }
    }

    fn job(phase: JobPhase, revision: u64) -> Job {
        Job { phase, revision, ..Job::default() }
    }

    fn facts(messages: &[WatchJobResponse]) -> Vec<(u64, Option<u64>, JobPhase)> {
        let round = |message: &WatchJobResponse| message.round.as_ref().map(|round| round.round);
        messages
            .iter()
            .map(|message| (message.position, round(message), message.get_job().phase))
            .collect()
    }

    #[test]
    fn only_the_last_message_of_a_finished_job_says_so() {
        let done = job(JobPhase::JOB_COMPLETED, 30);
        let all = messages(&done, &[round(0, 10), round(1, 20), round(2, 30)], 5, false);
        let running = JobPhase::JOB_RUNNING;
        assert_eq!(
            facts(&all),
            [
                (10, Some(0), running),
                (20, Some(1), running),
                (30, Some(2), JobPhase::JOB_COMPLETED)
            ]
        );
        let later = job(JobPhase::JOB_COMPLETED, 40);
        let all = messages(&later, &[round(2, 30)], 20, false);
        assert_eq!(facts(&all), [(30, Some(2), running), (40, None, JobPhase::JOB_COMPLETED)]);
    }

    #[test]
    fn positions_rise_and_an_unchanged_job_sends_nothing() {
        let running = job(JobPhase::JOB_RUNNING, 20);
        assert_eq!(facts(&messages(&running, &[], 20, false)), []);
        assert_eq!(facts(&messages(&running, &[], 0, false)), [(20, None, JobPhase::JOB_RUNNING)]);
        assert_eq!(facts(&messages(&running, &[], 19, false)), [(20, None, JobPhase::JOB_RUNNING)]);
    }

    #[test]
    fn a_page_of_rounds_that_is_not_the_last_never_ends_the_watch() {
        let done = job(JobPhase::JOB_COMPLETED, 90);
        let all = messages(&done, &[round(0, 10), round(1, 20)], 0, true);
        assert!(
            facts(&all)
                .iter()
                .all(|(_, round, phase)| round.is_some() && *phase == JobPhase::JOB_RUNNING)
        );
    }
}
