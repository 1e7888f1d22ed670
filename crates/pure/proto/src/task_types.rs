//! Types of tasks that the protocol defines. Agents can serve others.

/// A trainer of a job.
pub const TRAIN: &str = "train";
/// A task that no worker runs. It stands for a train job, in a pipeline or a sweep.
pub const TRAINING: &str = "training";
/// A node of a script for torchrun.
pub const TORCHRUN: &str = "torchrun";
/// The types that `workerd` runs.
pub const TASK_TYPES: [&str; 5] = ["command", "python", "matmul", TRAIN, TORCHRUN];
