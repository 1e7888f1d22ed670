//! Says on standard error what a job or task waits for, while a command waits for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use raftgrid_client::Client;
use raftgrid_proto::v1::{
    GetJobResponse, JobPhase, NodeStatus, OpenRound, StateResponse, Task, TaskStatus,
};
use raftgrid_terminal::output::{Output, ago, word};

use super::round_count::with_limit;

/// Time between two looks. Most jobs start earlier than the first.
const INTERVAL: Duration = Duration::from_secs(4);

/// Looks in the background until it is dropped.
pub(crate) struct WaitingReasons {
    stop: Arc<AtomicBool>,
}

impl WaitingReasons {
    pub(crate) fn start(client: Client, job: String, output: Output) -> Self {
        let mut told = String::new();
        let mut rounds = RoundWatch::default();
        Self::repeat(move || {
            let Ok(answer) = client.get_job(&job) else { return };
            let reason = if is_running(&answer) && held_up(&answer).is_none() {
                let stuck = answer.round.as_ref().is_some_and(|round| rounds.is_stuck(round));
                stuck.then(|| round_reason(&client, &answer)).flatten()
            } else {
                if_new(&mut told, reason(&client, &answer))
            };
            if let Some(reason) = reason {
                output.note(format_args!("job {job}: {reason}"));
            }
        })
    }

    pub(crate) fn for_task(client: Client, id: String, output: Output) -> Self {
        let mut told = String::new();
        Self::repeat(move || {
            if client
                .get_task(&id)
                .is_ok_and(|task| task.get_status() == TaskStatus::PENDING || is_held_up(&task))
                && let Some(reason) = if_new(&mut told, task_reason(&client, &id))
            {
                output.note(reason);
            }
        })
    }

    fn repeat(mut look_once: impl FnMut() + Send + 'static) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let look = move || loop {
            thread::sleep(INTERVAL);
            if stopped.load(Ordering::Relaxed) {
                return;
            }
            look_once();
        };
        // Without the thread, the command only waits in silence.
        let _thread = thread::Builder::new().name("waiting".to_owned()).spawn(look);
        Self { stop }
    }
}

impl Drop for WaitingReasons {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Returns the reason unless it repeats the last one. Ignores numbers, such as the time that is
/// left.
fn if_new(told: &mut String, reason: Option<String>) -> Option<String> {
    let words =
        reason.as_deref().unwrap_or_default().replace(|letter: char| letter.is_ascii_digit(), "");
    let is_new = words != *told;
    *told = words;
    reason.filter(|_| is_new)
}

/// Decides when a round without progress is worth a line: after one look, then after 2, 4, … looks.
/// This keeps the output short if a gradient takes minutes.
#[derive(Debug)]
struct RoundWatch {
    progress: Option<(u64, u32)>,
    looks: u32,
    interval: u32,
}

impl Default for RoundWatch {
    fn default() -> Self {
        Self { progress: None, looks: 0, interval: 1 }
    }
}

impl RoundWatch {
    fn is_stuck(&mut self, round: &OpenRound) -> bool {
        let progress = Some((round.get_round(), round.get_accepted()));
        if self.progress != progress {
            self.progress = progress;
            self.looks = 0;
            return false;
        }
        self.looks += 1;
        if self.looks < self.interval {
            return false;
        }
        self.looks = 0;
        self.interval = self.interval.saturating_mul(2);
        true
    }
}

fn is_running(answer: &GetJobResponse) -> bool {
    answer
        .get_tasks()
        .iter()
        .any(|task| matches!(task.get_status(), TaskStatus::ASSIGNED | TaskStatus::RUNNING))
        && answer.get_job().get_phase() != JobPhase::JOB_PAUSED
}

/// Whether the program of a task has ended, but its outputs aren't stored yet.
pub(super) fn is_held_up(task: &Task) -> bool {
    task.get_status() == TaskStatus::RUNNING && !task.pending_reason.is_empty()
}

fn held_up(answer: &GetJobResponse) -> Option<&Task> {
    answer.get_tasks().iter().find(|task| is_held_up(task))
}

/// Returns what the job waits for, or `None` if its tasks run and it doesn't train.
pub(crate) fn reason(client: &Client, answer: &GetJobResponse) -> Option<String> {
    let job = answer.get_job().get_job_id();
    let message = answer.get_job();
    if message.get_phase() == JobPhase::JOB_PAUSED {
        return Some(format!(
            "paused ({}); continue with: gridctl job resume {job}",
            message.get_reason()
        ));
    }
    if !message.waiting_task.is_empty() {
        return task_reason(client, &message.waiting_task);
    }
    if let Some(task) = held_up(answer) {
        return task_reason(client, task.get_task_id());
    }
    if is_running(answer) {
        return round_reason(client, answer).or_else(|| script_reason(answer));
    }
    task_reason(client, longest_waiting(answer)?.get_task_id())
}

/// A script that hangs looks like one that tests the model, so only the user can end it.
fn script_reason(answer: &GetJobResponse) -> Option<String> {
    let job = answer.get_job();
    let with = |status| answer.get_tasks().iter().find(move |task| task.get_status() == status);
    let running = with(TaskStatus::RUNNING).filter(|_| job.phase == JobPhase::JOB_STORING)?;
    let advice = match with(TaskStatus::COMPLETED).filter(|_| !job.pins_shards) {
        Some(_) => format!("; to go without it: gridctl job stop {}", job.job_id),
        None => String::new(),
    };
    Some(format!("the model is final, and {} still runs its script{advice}", running.task_id))
}

/// A task that has had no node yet is more likely the cause than one that waits for its next
/// attempt.
fn longest_waiting(answer: &GetJobResponse) -> Option<&Task> {
    answer
        .get_tasks()
        .iter()
        .filter(|task| task.get_status() == TaskStatus::PENDING)
        .min_by_key(|task| task.attempt)
}

fn task_reason(client: &Client, id: &str) -> Option<String> {
    let why = client.explain_task(id).ok()?;
    let reasons = why.get_reasons().iter().map(String::as_str);
    let all: Vec<&str> =
        std::iter::once(why.get_summary()).chain(reasons).filter(|text| !text.is_empty()).collect();
    Some(format!("task {id}: {}{}", all.join("; "), disk_reason(client)))
}

/// Returns a clause to append if a replica refuses new data. Otherwise it is empty.
fn disk_reason(client: &Client) -> String {
    let mut states: Vec<_> =
        client.cluster_states().into_iter().filter_map(|(_, state)| state.ok()).collect();
    // Only the leader knows about the other disks, and the endpoints may not include it.
    if !states.iter().any(is_leader) {
        let address = states
            .iter()
            .map(StateResponse::get_leader_address)
            .find(|address| !address.is_empty());
        let leader = address.and_then(|address| client.cluster_state(address).ok());
        states.extend(leader);
    }
    disk_text(&states)
}

fn is_leader(state: &StateResponse) -> bool {
    state.get_role() == "leader"
}

/// The leader answers for the cluster, and any other replica for its own disk.
fn disk_text(states: &[StateResponse]) -> String {
    let full = || states.iter().filter(|state| state.get_lacks_disk_space());
    if full().any(is_leader) {
        return "; disks of the replicas are almost full: free space there, or delete jobs and \
                artifacts"
            .to_owned();
    }
    let ids: BTreeSet<u64> = full().map(StateResponse::get_node_id).collect();
    let clauses: Vec<_> =
        ids.iter().map(|id| format!("; the disk of replica {id} is almost full")).collect();
    clauses.concat()
}

/// Returns what the open round waits for, or `None` if the job has none.
pub(crate) fn round_reason(client: &Client, answer: &GetJobResponse) -> Option<String> {
    let round = answer.round.as_ref()?;
    let at_sites = !answer.get_job().get_spec().get_train().sites.is_empty();
    if let Some(task) = longest_waiting(answer).filter(|_| at_sites) {
        return task_reason(client, task.get_task_id());
    }
    let running = answer.get_tasks().iter().find(|task| task.get_status() == TaskStatus::RUNNING);
    let awaited =
        round.get_missing().iter().map(|missing| missing.get_task_id()).find(|id| !id.is_empty());
    let trainer = if round.get_missing().is_empty() {
        running.map(|task| task.get_task_id())
    } else {
        awaited
    };
    let why = trainer.and_then(|id| client.explain_task(id).ok()).unwrap_or_default();
    Some(round_text(answer, round, why.get_round_problem()) + &disk_reason(client))
}

/// Names the round, and the trainers with its missing shards.
fn round_text(answer: &GetJobResponse, round: &OpenRound, problem: &str) -> String {
    let began = ago(i64::try_from(round.get_since_ms() / 1_000).unwrap_or(i64::MAX));
    let mut by_trainer: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for missing in round.get_missing() {
        let status = match missing.get_node_status() {
            NodeStatus::HEALTHY => String::new(),
            status => format!(", which is {}", word(status, "")),
        };
        let trainer = match missing.get_task_id() {
            "" if !missing.refusal.is_empty() => {
                format!("another trainer, after a refusal {}", missing.refusal)
            }
            "" if answer.get_job().pins_shards => "its trainer, which isn't ready".to_owned(),
            "" => "a trainer that is free".to_owned(),
            task_id => format!("{task_id} on node {}{status}", missing.get_node_id()),
        };
        by_trainer.entry(trainer).or_default().push(missing.get_shard().to_string());
    }
    if round.get_first_model() {
        let trainer = by_trainer.into_keys().next().unwrap_or_default();
        return format!("submitted {began}, waits for the first model from {trainer}");
    }
    let rounds = answer.get_job().get_spec().get_train().get_rounds();
    let accepted = round.get_accepted();
    let quorum = round.get_quorum();
    let head = format!(
        "round {} began {began} and has {accepted} of {quorum} gradients; it waits for",
        with_limit(round.get_round() + 1, "/", rounds)
    );
    if !problem.is_empty() && !by_trainer.is_empty() {
        return format!("{head} space for the missing ones: {problem}");
    }
    if !problem.is_empty() {
        return format!(
            "{head} the leader, which failed to commit the model and tries again: {problem}"
        );
    }
    if by_trainer.is_empty() {
        return format!("{head} the leader, which computes the model");
    }
    let shards = by_trainer.into_iter().map(|(trainer, shards)| {
        let noun = if shards.len() == 1 { "shard" } else { "shards" };
        format!("{noun} {} from {trainer}", shards.join(", "))
    });
    format!("{head} {}", shards.collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::MissingShard;

    use super::*;

    fn round(round: u64, accepted: u32) -> OpenRound {
        OpenRound { round, accepted, quorum: 4, ..OpenRound::default() }
    }

    #[test]
    fn a_round_without_progress_is_reported_less_and_less_often() {
        let mut watch = RoundWatch::default();
        let mut looks =
            |round: OpenRound, times: u32| (0..times).filter(|_| watch.is_stuck(&round)).count();
        assert_eq!(looks(round(0, 1), 1), 0, "the first look");
        assert_eq!(looks(round(0, 1), 1), 1);
        assert_eq!(looks(round(0, 2), 2), 0, "it goes on");
        assert_eq!(looks(round(0, 2), 1), 1);
        assert_eq!(looks(round(0, 2), 4), 1);
        assert_eq!(looks(round(1, 0), 8), 0, "its rounds are as slow as that");
    }

    #[test]
    fn the_disks_of_all_replicas_count() {
        let text = |full: [bool; 3]| {
            let state = |(node_id, lacks_disk_space): (u64, bool)| StateResponse {
                node_id,
                role: if node_id == 3 { "leader" } else { "follower" }.to_owned(),
                lacks_disk_space,
                ..StateResponse::default()
            };
            disk_text(&(1..).zip(full).map(state).collect::<Vec<_>>())
        };
        assert_eq!(text([false, false, false]), "");
        assert_eq!(text([false, true, false]), "; the disk of replica 2 is almost full");
        assert!(text([false, true, true]).starts_with("; disks of the replicas are almost full"));
    }

    #[test]
    fn a_job_names_the_script_that_it_waits_for() {
        let mut answer = GetJobResponse::new();
        answer.mut_job().job_id = "d".to_owned();
        for (id, status) in [("d/0", TaskStatus::COMPLETED), ("d/1", TaskStatus::RUNNING)] {
            answer.tasks.push(Task { task_id: id.to_owned(), status, ..Task::default() });
        }
        assert_eq!(script_reason(&answer), None);
        answer.mut_job().phase = JobPhase::JOB_STORING;
        let text = script_reason(&answer).expect("it waits");
        assert!(text.contains("d/1 still runs") && text.ends_with("job stop d"), "{text}");
    }

    #[test]
    fn a_round_names_the_trainers_that_it_waits_for() {
        let mut answer = GetJobResponse::new();
        answer.mut_job().mut_spec().mut_train().set_rounds(60);
        let missing = |shard, task_id: &str, node_status| MissingShard {
            shard,
            task_id: task_id.to_owned(),
            node_id: if task_id.is_empty() { String::new() } else { "b".to_owned() },
            node_status,
            ..MissingShard::default()
        };
        let mut open = round(7, 1);
        let text = round_text(&answer, &open, "");
        assert!(
            text.starts_with("round 8/60 began")
                && text.ends_with("waits for the leader, which computes the model")
        );
        assert!(
            round_text(&answer, &open, "the disks are full")
                .ends_with("tries again: the disks are full")
        );
        open.missing = vec![
            missing(0, "d/trainer-1", NodeStatus::UNKNOWN),
            missing(2, "", NodeStatus::HEALTHY),
            missing(3, "d/trainer-1", NodeStatus::UNKNOWN),
        ]
        .into();
        let text = round_text(&answer, &open, "");
        let end = "has 1 of 4 gradients; it waits for shard 2 from a trainer that is free; \
                   shards 0, 3 from d/trainer-1 on node b, which is unknown";
        assert!(text.ends_with(end), "{text}");
        open.missing[1].refusal = "on node b (not finite)".to_owned();
        let text = round_text(&answer, &open, "");
        assert!(
            text.contains("shard 2 from another trainer, after a refusal on node b (not finite)"),
            "{text}"
        );
    }
}
