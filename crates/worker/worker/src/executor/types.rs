//! Inputs and outputs of the executor.

use raftgrid_base::hex;
use raftgrid_proto::v1::{HeartbeatResponse, Lease, Task, TaskStatus};
use sha2::{Digest as _, Sha256};

/// Milliseconds of CLOCK_BOOTTIME, or of the simulator.
pub type Millis = u64;

/// Identifies one attempt of one task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseId {
    pub task_id: String,
    /// The lease epoch. It differs between the attempts of one task. The members of a gang share
    /// theirs.
    pub epoch: u64,
}

impl LeaseId {
    /// Returns a file name for the attempt. It contains the epoch and a hash of the task id:
    /// members of a gang share an epoch, and text from users must never become part of a path.
    pub fn file_name(&self) -> String {
        let digest = Sha256::digest(self.task_id.as_bytes());
        format!("{}-{}", self.epoch, hex::encode(&digest[..6]))
    }
}

impl LeaseId {
    /// Converts the protobuf message.
    pub fn from_message(lease: &Lease) -> Self {
        Self { task_id: lease.get_task_id().to_owned(), epoch: lease.get_epoch() }
    }

    /// Returns the protobuf message.
    pub fn message(&self) -> Lease {
        Lease { task_id: self.task_id.clone(), epoch: self.epoch, ..Default::default() }
    }
}

/// Settings that never change while a worker runs.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Tasks at once.
    pub slots: u32,
    /// Time between SIGTERM and SIGKILL.
    pub stop_grace_ms: u64,
    /// Lease TTL until the leader announces one.
    pub lease_ttl_ms: u64,
    /// The worker finishes after so long without a task; `None`: never.
    pub idle_exit_ms: Option<u64>,
}

/// How a process, or the attempt to start it, ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exit {
    /// 0 means success; 128 + n means killed by signal n.
    pub code: i32,
    /// One line; empty on success.
    pub reason: String,
    /// The error of its own program, also if it was stopped. It is empty if there was none, or if
    /// the failure of another machine explains it.
    pub own_error: String,
    /// JSON; may be empty.
    pub result_data: String,
    /// The failure is this machine's, for example a missing program. Another node may be able to
    /// run the task.
    pub node_failed: bool,
    /// Artifact id of the attempt's log, if the cluster took no write. Otherwise it is empty.
    pub log_artifact: String,
    /// Ids of the outputs that this attempt has stored.
    pub output_artifacts: Vec<String>,
    /// The folder of this machine with files that the attempt has written, or "".
    pub kept_folder: String,
    /// The process ended by itself. A later stop makes the result incomplete only if it prevents an
    /// output from being stored.
    pub complete: bool,
}

/// Result of an attempt, as sent to the control plane.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// COMPLETED or FAILED.
    pub status: TaskStatus,
    /// See `Exit`. With 75 and without `node_failed`, this worker returns the task to the
    /// scheduler, which always retries it.
    pub exit_code: i32,
    /// One line; empty on success.
    pub reason: String,
    /// See `Exit`.
    pub own_error: String,
    /// JSON; may be empty.
    pub result_data: String,
    /// The failure doesn't use up a retry, but only a few times. It is this machine's, or the
    /// program asked for another attempt with exit code 75.
    pub node_failed: bool,
    /// Artifact id of the attempt's log; empty if none was stored.
    pub log_artifact: String,
    /// See `Exit`.
    pub output_artifacts: Vec<String>,
    /// The folder of this machine with files that the attempt has written, or "".
    pub kept_folder: String,
}

/// Why a process is stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// No renewal was acknowledged for ⅔ TTL, and the process can't stay frozen.
    Fenced,
    /// Another attempt has the lease.
    Revoked,
    /// A user cancelled the task.
    Cancelled,
    /// The worker is draining.
    Drained,
    /// The task ran longer than its run_timeout_ms, which is given.
    TimedOut(u64),
}

impl std::fmt::Display for StopReason {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Fenced => {
                out.write_str("fenced: no acknowledged renewal for two thirds of the lease")
            }
            Self::Revoked => out.write_str("the lease was given to another attempt"),
            Self::Cancelled => out.write_str("cancelled"),
            Self::Drained => out.write_str("drained"),
            Self::TimedOut(ms) => write!(out, "ran longer than run_timeout_ms = {ms}"),
        }
    }
}

/// Signal for all processes of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    /// SIGTERM.
    Terminate,
    /// SIGKILL, because they can save nothing any more. The attempt still stores what it has.
    Abort,
    /// SIGKILL.
    Kill,
}

/// Result of a start or report call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The control plane accepted it, now or earlier.
    Done,
    /// The lease is closed.
    Stale,
    /// The control plane will never accept it, for this reason.
    Refused(String),
    /// No response.
    Unavailable,
}

/// Input of one step.
#[derive(Clone, Debug)]
pub enum Input {
    /// Only time has passed.
    Tick,
    /// While a notice is due, the worker returns all tasks. It stays, because the notice may pass.
    Notice { is_due: bool },
    /// Response to the `Output::Heartbeat` with this number.
    HeartbeatAnswered { number: u64, answer: Box<HeartbeatResponse> },
    /// The heartbeat with this number failed.
    HeartbeatFailed {
        number: u64,
        /// Why the leader refused it, if it did: the node was deleted or has a newer incarnation
        /// elsewhere, or the worker's token is not valid.
        refused: Option<String>,
    },
    /// Response to `Output::Poll`.
    Polled {
        /// Tasks assigned to this node; `None` if the poll failed.
        tasks: Option<Vec<Task>>,
    },
    /// Response to `Output::ConfirmStart`.
    StartAnswered { lease: LeaseId, answer: Answer },
    /// The attempt's processes have ended, and it stores its outputs. `Exited` follows.
    Storing { lease: LeaseId },
    /// The attempt is over, or was never started.
    Exited { lease: LeaseId, exit: Exit },
    /// Response to `Output::Report`.
    ReportAnswered { lease: LeaseId, answer: Answer },
    /// Another call was refused with STALE_LEASE, for example a gradient upload.
    Stale { lease: LeaseId },
    /// Stop all tasks, return them to the scheduler and finish.
    Drain,
    /// Take no new tasks, and drain once no task runs or the time is over.
    Leave {
        /// How long tasks may continue, in milliseconds.
        wait_ms: u64,
    },
}

/// Action that a step requests from the runtime.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send a heartbeat now. It counts as sent at the time of this step.
    Heartbeat {
        /// Number to return with the response.
        number: u64,
        /// Leases to renew.
        held: Vec<LeaseId>,
        /// Those of `held` that it stops, because it leaves.
        returning: Vec<LeaseId>,
        /// The worker's registration; 0 before the first response.
        incarnation: u64,
        /// Include the description of the node.
        describe: bool,
        /// Timeout in milliseconds.
        timeout_ms: u64,
    },
    /// Ask for tasks; the response is `Input::Polled`.
    Poll {
        /// Free slots.
        max_tasks: u32,
        incarnation: u64,
        /// How long the leader may wait for a task, in milliseconds.
        wait_ms: u64,
    },
    /// Tell the control plane that the task is about to run; the response is
    /// `Input::StartAnswered`.
    ConfirmStart { lease: LeaseId },
    /// Start the task's process; `Input::Exited` follows when its process group has ended.
    Launch { lease: LeaseId, task: Box<Task> },
    /// Signal the process group. If the reason is `Fenced` or `Revoked`, also refuse all further
    /// calls of the process.
    Stop { lease: LeaseId, signal: StopSignal, why: StopReason },
    /// Stop the task's processes with SIGSTOP, or let them continue.
    Freeze { lease: LeaseId, is_frozen: bool },
    /// Send the result; the response is `Input::ReportAnswered`.
    Report { lease: LeaseId, report: Report },
    /// The attempt is over. Free its resources.
    Forget { lease: LeaseId },
    /// The worker is finished. Deregister if `error` is `None`, then end.
    Finished {
        /// Why the worker can't continue.
        error: Option<String>,
        /// The registration to remove.
        incarnation: u64,
    },
    /// Run the next step at this time at the latest.
    WakeAt(Millis),
}
