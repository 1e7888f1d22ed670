//! Tells of the failures of a train job while a command follows it. The dashboard has the same.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use indicatif::ProgressBar;
use raftgrid_client::Client;
use raftgrid_proto::v1::{JobFailure, JobFailuresRequest};
use raftgrid_rpc::methods::JOB_FAILURES;
use raftgrid_terminal::output::Output;

/// Time between two looks. A job that has lost a node may not change for long.
const INTERVAL: Duration = Duration::from_secs(2);

/// Prints each failure once, in the background. When it is dropped, it looks a last time.
pub(super) struct FailureNotes {
    stop: Sender<()>,
    /// Without the thread, the command only lacks these notes.
    thread: Option<JoinHandle<()>>,
}

impl FailureNotes {
    /// The notes appear above `curves`.
    pub(super) fn start(client: Client, job: &str, output: Output, curves: ProgressBar) -> Self {
        let request = JobFailuresRequest { job_id: job.to_owned(), ..Default::default() };
        let mut told = BTreeSet::new();
        let mut look = move || {
            // If the call fails, a later one brings the failures.
            let answer = client.call(&JOB_FAILURES, &request, INTERVAL).unwrap_or_default();
            for failure in &answer.failures {
                if told.insert((failure.at_ms, failure.task_id.clone())) {
                    curves.suspend(|| output.note(text(failure)));
                }
            }
        };
        let (stop, stopped) = mpsc::channel();
        let watch = move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                look();
            }
            look();
        };
        Self { stop, thread: thread::Builder::new().name("failures".to_owned()).spawn(watch).ok() }
    }
}

impl Drop for FailureNotes {
    fn drop(&mut self) {
        let _sent = self.stop.send(());
        let _ended = self.thread.take().map(JoinHandle::join);
    }
}

fn text(failure: &JobFailure) -> String {
    let JobFailure { task_id, node_id, reason, .. } = failure;
    let what = match failure.what.as_str() {
        "election" => return "  ! the cluster elected a leader".to_owned(),
        "lost" => format!("{task_id} lost its node {node_id}"),
        "given back" => format!("{task_id} had to leave {node_id}"),
        _ => format!("{task_id} failed on {node_id}"),
    };
    if reason.is_empty() { format!("  ! {what}") } else { format!("  ! {what}: {reason}") }
}
