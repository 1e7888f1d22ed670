//! `gridctl job scale`, and the roles of a training's tasks.

use raftgrid_proto::trainers::{self, Role};
use raftgrid_proto::v1::Job;
use raftgrid_terminal::failure::Result;
use serde_json::json;
use structopt::StructOpt;

use crate::context::Context;

#[derive(Clone, Debug, StructOpt)]
pub struct Scale {
    /// Name of the job
    #[structopt(value_name = "NAME")]
    pub name: String,
    /// From 1 to the number of shards
    #[structopt(long, value_name = "N")]
    pub trainers: u32,
}

pub fn run(context: &Context, Scale { name, trainers }: &Scale) -> Result<()> {
    let job = context.client()?.scale_job(name, *trainers)?;
    let shards = job.get_spec().get_train().shards;
    let text = format!("job {name} has trainers for {trainers} of {shards} shards at a time");
    context.output.done(text, &json!({"job": name, "trainers": trainers, "shards": shards}));
    if job.is_elastic() && *trainers < shards {
        context.output.note(format_args!("the rows of the shards from {trainers} on are left out"));
    }
    Ok(())
}

/// Names the tasks that don't compute the pinned shard with their number.
pub(super) fn roles(job: &Job) -> String {
    let describe = |task_id: &String| {
        let number = trainers::number(task_id);
        match trainers::role(job, task_id) {
            Role::Trainer(shard) if shard != number => {
                Some(format!("trainer-{number} has shard {shard}"))
            }
            Role::Spare if job.pins_shards => Some(format!("trainer-{number} is a spare")),
            _ => None,
        }
    };
    Vec::from_iter(job.task_ids.iter().filter_map(describe)).join(", ")
}
