//! One training of the demo, from the submission to the audit.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use raftgrid_base::hex;
use raftgrid_client::Client;
use raftgrid_proto::v1::{Job, WatchJobResponse};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use raftgrid_terminal::output::{Output, line};
use serde_json::Value;

use super::kills::{self, Kill, Step};
use crate::audit::Report;
use crate::job::rounds::{LeaderView, Rounds, round_line, settled, verdict};
use crate::job::train::{self, Train};

/// A training that takes longer is stuck.
const TRAINING_TIMEOUT: Duration = Duration::from_secs(180);
/// Time between two checks for an interrupt.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Stage<'a> {
    pub(crate) directory: &'a Path,
    pub(crate) client: &'a Client,
    pub(crate) interrupt: &'a Interrupt,
}

/// The results of a training.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) name: String,
    pub(crate) workers: u32,
    pub(crate) kills: Vec<Kill>,
    pub(crate) all_ms: u128,
    pub(crate) first_round_ms: u128,
    pub(crate) longest_pause_ms: u128,
    pub(crate) test_accuracy: Option<f64>,
    pub(crate) report: Report,
}

impl Record {
    pub(crate) fn model_sha256(&self) -> String {
        hex::encode(self.report.answer.get_model_digest())
    }

    pub(crate) fn leaderless_ms(&self) -> Vec<u128> {
        self.kills.iter().filter_map(|kill| kill.leaderless_ms).collect()
    }
}

/// Trains a model, with the kills of `steps`, and audits the job.
pub(crate) fn run(stage: &Stage<'_>, args: &Train, steps: Vec<Step>) -> Result<Record> {
    let submitted = train::submit(stage.client, args, Output::Table)?;
    if submitted.existing {
        return Err(Failure::new(
            format!("job {} exists already", args.job_name()),
            "gridctl demo in another --dir",
        ));
    }
    let committed = Arc::new(AtomicU64::new(0));
    let killer = match steps.is_empty() {
        true => None,
        false => Some(kills::start(
            stage.directory.to_owned(),
            steps,
            committed.clone(),
            stage.interrupt.clone(),
        )?),
    };
    let changes = watch(stage.client, &submitted.job_id)?;
    let progress = follow(stage, &changes, &committed, submitted.at)?;
    verdict(&progress.job)?;
    let kills = match killer.map(|thread| thread.join()) {
        None => Vec::new(),
        Some(Ok(kills)) => kills?,
        Some(Err(_)) => {
            return Err(Failure::new(
                "the thread that kills processes panicked",
                "the same command again, and report it",
            ));
        }
    };
    let report = Report::get(stage.client, &args.job_name(), &acks_files(stage.directory), false)?;
    Ok(Record {
        name: args.job_name(),
        workers: args.trainers.unwrap_or(args.shards),
        kills,
        all_ms: progress.all_ms,
        first_round_ms: progress.first_round_ms,
        longest_pause_ms: progress.longest_pause_ms,
        test_accuracy: test_accuracy(progress.job.get_result_json()),
        report,
    })
}

/// Watches the job in a thread. The watch blocks while there is no leader, and Ctrl-C must not wait
/// for that.
fn watch(client: &Client, job: &str) -> Result<Receiver<Result<WatchJobResponse>>> {
    let (sender, receiver) = mpsc::channel();
    let client = client.clone();
    let job = job.to_owned();
    let body = move || {
        for change in client.watch_job(&job, 0) {
            // If the receiver is gone, the demo is over or was interrupted.
            if sender.send(change.map_err(Failure::from)).is_err() {
                return;
            }
        }
    };
    thread::Builder::new().name("watch".to_owned()).spawn(body).map(|_detached| receiver).map_err(
        |error| {
            Failure::new(format!("failed to start a thread: {error}"), "again with more memory")
        },
    )
}

/// What the rounds of a training showed.
struct Progress {
    job: Job,
    all_ms: u128,
    first_round_ms: u128,
    longest_pause_ms: u128,
}

fn follow(
    stage: &Stage<'_>,
    changes: &Receiver<Result<WatchJobResponse>>,
    committed: &AtomicU64,
    submitted: Instant,
) -> Result<Progress> {
    let leader = LeaderView::start(stage.client.clone());
    let mut rounds = Rounds::since(submitted);
    let mut progress =
        Progress { job: Job::new(), all_ms: 0, first_round_ms: 0, longest_pause_ms: 0 };
    loop {
        stage.interrupt.check()?;
        if submitted.elapsed() > TRAINING_TIMEOUT {
            let cause = format!("the training is not over after {} s", TRAINING_TIMEOUT.as_secs());
            return Err(Failure::new(cause, format!("the logs in {}", stage.directory.display())));
        }
        let mut change = match changes.recv_timeout(CHECK_INTERVAL) {
            Ok(change) => change?,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => break,
        };
        if let Some(round) = rounds.next(&change) {
            line(round_line(&round, &leader.name()));
            let pause_ms = round.took.as_millis();
            if committed.load(Ordering::SeqCst) == 0 {
                progress.first_round_ms = pause_ms;
            } else {
                progress.longest_pause_ms = progress.longest_pause_ms.max(pause_ms);
            }
            committed.store(round.number, Ordering::SeqCst);
        }
        progress.job = change.take_job();
    }
    progress.job = settled(stage.client, &progress.job)?;
    progress.all_ms = submitted.elapsed().as_millis();
    Ok(progress)
}

/// Reads `test_accuracy` from the result of a job.
fn test_accuracy(result_json: &str) -> Option<f64> {
    serde_json::from_str::<Value>(result_json).ok()?.get("test_accuracy")?.as_f64()
}

/// Finds the files `acks.jsonl` of all workers.
fn acks_files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut open: Vec<(PathBuf, u32)> = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| {
            entry.file_name().to_string_lossy().starts_with("worker-") && entry.path().is_dir()
        })
        .map(|entry| (entry.path(), 0))
        .collect();
    while let Some((folder, depth)) = open.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            if entry.file_name() == "acks.jsonl" {
                found.push(entry.path());
            } else if depth < 2 && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                open.push((entry.path(), depth + 1));
            }
        }
    }
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accuracy_is_read_from_the_result_and_nothing_else() {
        assert_eq!(test_accuracy("{\"test_accuracy\": 0.97, \"loss\": 0.1}"), Some(0.97));
        assert_eq!(test_accuracy("{\"accuracy\": 0.97}"), None);
        assert_eq!(test_accuracy("not json"), None);
    }

    #[test]
    fn acks_of_all_workers_are_found() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        for path in [
            "worker-1/acks.jsonl",
            "worker-2/state/acks.jsonl",
            "controld-1/acks.jsonl",
            "acks.jsonl",
        ] {
            let path = folder.path().join(path);
            fs::create_dir_all(path.parent().expect("it has one")).expect("made");
            fs::write(path, "").expect("written");
        }
        let found = acks_files(folder.path());
        assert_eq!(
            found,
            [
                folder.path().join("worker-1/acks.jsonl"),
                folder.path().join("worker-2/state/acks.jsonl")
            ]
        );
    }
}
