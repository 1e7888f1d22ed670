//! Ties the trainers of a job to the sites that have its data.

use raftgrid_proto::limits::ID_BYTES_MAX;
use raftgrid_proto::v1::{JobSpec, TaskSpec, TrainSpec};
use raftgrid_proto::{sites, trainers};

use crate::error::Fault;
use crate::reply::invalid;
use crate::text_limits::check_name;

/// Refuses a job in which a site would get no shard or no trainer.
pub(crate) fn check(train: &TrainSpec) -> Result<(), Fault> {
    let count = train.sites.len();
    if count > train.shards.min(train.trainers) as usize {
        let why = format!(
            "has {count} entries, so the job needs at least {count} shards and {count} trainers"
        );
        return Err(invalid("spec.train.sites", why));
    }
    train.sites.iter().try_for_each(|site| check_name("spec.train.sites", site, ID_BYTES_MAX, b""))
}

/// Returns the spec of the trainer `JOB/trainer-N`.
pub(crate) fn spec_of_trainer(job: &JobSpec, task_id: &str) -> TaskSpec {
    let number = trainers::number(task_id);
    let mut spec = job.get_task().clone();
    spec.constraints.extend(sites::of_index(job.get_train(), number).map(sites::constraint));
    spec
}
