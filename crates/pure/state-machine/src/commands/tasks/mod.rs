//! Commands for tasks, and for the queues in which they wait.

mod barred_nodes;
mod black_holes;
pub(crate) mod checkpoint_folders;
pub(crate) mod checkpoint_updates;
pub(crate) mod dependencies;
pub(crate) mod dependents;
pub(crate) mod gangs;
pub(crate) mod hangs;
pub(crate) mod launch;
pub(crate) mod lifecycle;
pub(crate) mod logs;
pub(crate) mod peers;
pub(crate) mod pins;
pub(crate) mod placement_spec;
pub(crate) mod preemption;
pub(crate) mod queues;
mod restart_costs;
mod retries;
pub(crate) mod stand_ins;
pub(crate) mod standbys;
pub(crate) mod task_holds;
pub(crate) mod task_outputs;
pub(crate) mod task_results;
pub(crate) mod task_stops;
