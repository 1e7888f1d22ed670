//! The events of a simulation.

use raftgrid_raft_driver::Message;
use raftgrid_replica::Decision;
use raftgrid_replica::ports::CallError;
use raftgrid_store::SnapshotReader;

use crate::calls::{Caller, Request, Response};
use crate::disk::SimDisk;
use crate::plan::{MeanIntervalMs, RunSpec};
use crate::ports::{PeerRequest, PeerResponse};

/// A turn of one of a replica's loops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Tick,
    Raft,
    Apply,
    SyncBegin,
    SyncEnd,
    PowerLoss,
    Leader,
    LeaderDue(u64),
    Timer(u64),
    Pool,
    /// Resumes a blocking job: its number, and how often it has waited.
    Job(u64, u64),
    Gc,
    Flushed,
    DiskSpace,
}

impl Turn {
    /// Returns the thread that runs this turn, as an index into `ReplicaMachine::stalled_until_us`.
    /// A power loss waits for no thread.
    pub(super) fn thread(self) -> Option<usize> {
        match self {
            Self::Tick | Self::Raft => Some(0),
            Self::Apply | Self::Flushed => Some(1),
            Self::SyncBegin | Self::SyncEnd => Some(2),
            Self::Leader | Self::LeaderDue(_) => Some(3),
            Self::Timer(_) => Some(4),
            Self::Pool | Self::Job(..) | Self::Gc | Self::DiskSpace => Some(5),
            Self::PowerLoss => None,
        }
    }
}

/// A snapshot that is being sent.
pub(super) struct Transfer {
    pub(super) from: u64,
    pub(super) from_generation: u64,
    pub(super) to: u64,
    pub(super) store: [u8; 16],
    pub(super) message: Message,
    pub(super) reader: SnapshotReader<SimDisk>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Partition,
    Crash,
    CrashAll,
    Pause,
    Stall,
    ClockJump,
    FullDisk,
    LowDisk,
    FailedSync,
    LostDisk,
    CorruptSnapshot,
    Change,
    Transfer,
    Snapshot,
    WorkerDeath,
    WorkerPause,
    WorkerLeave,
    Interruption,
    Restore,
}

impl Fault {
    pub(super) const ALL: [Self; 19] = [
        Self::Partition,
        Self::Crash,
        Self::CrashAll,
        Self::Pause,
        Self::Stall,
        Self::ClockJump,
        Self::FullDisk,
        Self::LowDisk,
        Self::FailedSync,
        Self::LostDisk,
        Self::CorruptSnapshot,
        Self::Change,
        Self::Transfer,
        Self::Snapshot,
        Self::WorkerDeath,
        Self::WorkerPause,
        Self::WorkerLeave,
        Self::Interruption,
        Self::Restore,
    ];

    pub(super) fn interval_ms(self, plan: &RunSpec) -> MeanIntervalMs {
        match self {
            Self::Partition => plan.partition,
            Self::Crash => plan.crash,
            Self::CrashAll => plan.crash_all,
            Self::Pause => plan.pause,
            Self::Stall => plan.stall,
            Self::ClockJump => plan.clock_jump,
            Self::FullDisk => plan.full_disk,
            Self::LowDisk => plan.low_disk,
            Self::FailedSync => plan.failed_sync,
            Self::LostDisk => plan.lost_disk,
            Self::CorruptSnapshot => plan.corrupt_snapshot,
            Self::Change => plan.change,
            Self::Transfer => plan.transfer,
            Self::Snapshot => plan.snapshot,
            Self::WorkerDeath => plan.worker_death,
            Self::WorkerPause => plan.worker_pause,
            Self::WorkerLeave => plan.worker_leave,
            Self::Interruption => plan.interruption,
            Self::Restore => plan.restore,
        }
    }

    /// Returns the fault's name for the counts.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Partition => "partition",
            Self::Crash => "crash",
            Self::CrashAll => "crash-all",
            Self::Pause => "pause",
            Self::Stall => "stall",
            Self::ClockJump => "clock-jump",
            Self::FullDisk => "full-disk",
            Self::LowDisk => "low-disk",
            Self::FailedSync => "failed-sync",
            Self::LostDisk => "lost-disk",
            Self::CorruptSnapshot => "rotten-snapshot",
            Self::Change => "change",
            Self::Transfer => "transfer",
            Self::Snapshot => "snapshot",
            Self::WorkerDeath => "worker-death",
            Self::WorkerPause => "worker-pause",
            Self::WorkerLeave => "worker-leave",
            Self::Interruption => "interruption",
            Self::Restore => "backup or restore",
        }
    }
}

pub(super) enum Event {
    Start { node: u64 },
    Turn { node: u64, generation: u64, turn: Turn },
    Decision { node: u64, generation: u64, decision: Decision },
    Message { to: u64, from: u64, store: [u8; 16], message: Message },
    Snapshot(Box<Transfer>),
    SnapshotReport { node: u64, generation: u64, to: u64, ok: bool },
    PeerCall { to: u64, from: u64, generation: u64, number: u64, request: PeerRequest },
    PeerReply { to: u64, generation: u64, number: u64, answer: Result<PeerResponse, CallError> },
    Call { node: u64, caller: Caller, number: u64, request: Request },
    Answer { caller: Caller, number: u64, response: Response },
    Wake(Caller),
    WorkerAway { worker: usize, until_us: u64 },
    Fault(Fault),
    EndPartition,
    Repair { node: u64 },
    Retire { node: u64 },
    Heal,
    CheckConvergence,
}

impl Event {
    /// Returns the replica that the event happens to. If the event belongs to one process of the
    /// replica, also returns that process's generation.
    pub(super) fn node(&self) -> Option<(u64, Option<u64>)> {
        match self {
            Self::Turn { node, generation, .. }
            | Self::Decision { node, generation, .. }
            | Self::SnapshotReport { node, generation, .. } => Some((*node, Some(*generation))),
            Self::PeerReply { to, generation, .. } => Some((*to, Some(*generation))),
            Self::PeerCall { to: crate::network::OUTSIDE, .. } => None,
            Self::Message { to, .. } | Self::PeerCall { to, .. } => Some((*to, None)),
            Self::Snapshot(transfer) => Some((transfer.to, None)),
            Self::Start { node } | Self::Call { node, .. } => Some((*node, None)),
            Self::Answer { .. }
            | Self::Wake(_)
            | Self::WorkerAway { .. }
            | Self::Fault(_)
            | Self::EndPartition
            | Self::Repair { .. }
            | Self::Retire { .. }
            | Self::Heal
            | Self::CheckConvergence => None,
        }
    }
}
