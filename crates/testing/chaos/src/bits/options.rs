//! What all runs of a campaign share.

use std::path::PathBuf;

/// Name of the job in every run.
pub(super) const JOB: &str = "bits";
/// Number of shards, independent of the number of workers.
pub(super) const SHARDS: u64 = 6;
/// Number of spares of a loop.
pub(super) const SPARES: u64 = 1;

/// The programs and the script that all runs use.
pub struct Tools {
    pub controld: PathBuf,
    pub workerd: PathBuf,
    pub gridctl: PathBuf,
    /// Python interpreter for the tasks.
    pub python: PathBuf,
    /// Directory of the Python package raftgrid.
    pub python_path: PathBuf,
    /// The training script.
    pub script: PathBuf,
    /// The script is a loop with `raftgrid.Run`. Its job has a trainer for each shard, and spares.
    pub is_loop: bool,
    /// Number of rounds of the job.
    pub rounds: u64,
}

/// The size of a campaign.
pub struct Campaign {
    pub seed: u64,
    /// Number of runs with faults.
    pub runs: u64,
    /// The runs are few and short, so they have other crash points per run.
    pub short: bool,
    /// Ranks of each trainer. The script of an island has a large state, which is replayed.
    pub processes: u32,
    /// Runs only the run with this number, for example to repeat a failure. Skips the checks that
    /// need a whole campaign.
    pub only: Option<u64>,
}
