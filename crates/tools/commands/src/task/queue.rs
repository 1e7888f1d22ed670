//! `gridctl queue`: queues of tasks, with weights and quotas.

use std::fmt::Display;

use indicatif::HumanBytes;
use raftgrid_proto::v1::Queue as QueueMessage;
use raftgrid_terminal::failure::{Failure, Refusal, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use serde_json::{Value, json};
use structopt::StructOpt;

use super::resources::{Resources, cores};
use crate::context::Context;

#[derive(Debug, StructOpt)]
pub enum Queue {
    /// Create or replace a queue; a limit that is not given is removed
    Put(Put),
    /// List all queues
    Ls,
    /// Show a queue with its limits and what its tasks use
    Describe {
        /// Name of the queue
        #[structopt(value_name = "NAME")]
        name: String,
    },
    /// Delete queues whose tasks have all ended
    Rm {
        /// Names of queues
        #[structopt(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

#[derive(Clone, Debug, StructOpt)]
pub struct Put {
    /// Name of the queue
    #[structopt(value_name = "NAME")]
    pub name: String,
    /// Share of the cluster compared with other queues, 1 to 1000
    #[structopt(long, default_value = "1", value_name = "N")]
    pub weight: u32,
    /// Tasks that run at once [default: no limit]
    #[structopt(long, default_value = "0", hide_default_value = true, value_name = "N")]
    pub max_running: u32,
    #[structopt(flatten)]
    pub quota: Resources,
    /// Priority of tasks that name none, 0 to 100
    #[structopt(long, default_value = "0", value_name = "N")]
    pub default_priority: i32,
}

impl Queue {
    /// Returns the queue that the command is about. None if it takes none or several.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Put(Put { name, .. }) | Self::Describe { name } => Some(name),
            Self::Ls | Self::Rm { .. } => None,
        }
    }
}

pub fn run(context: &Context, command: Queue) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    match command {
        Queue::Put(args) => {
            let queue = client.put_queue(message(args))?;
            let text = format!("queue {} has weight {}", queue.get_name(), queue.get_weight());
            context.output.done(text, &queue_json(&queue));
        }
        Queue::Ls => {
            let queues = client.list_queues()?;
            let json = Value::Array(queues.iter().map(queue_json).collect());
            context.output.show(HEADERS, queues.iter().map(row).collect(), &json);
        }
        Queue::Describe { name } => {
            let queues = client.list_queues()?;
            let Some(queue) = queues.iter().find(|queue| queue.get_name() == name) else {
                return Err(Failure::new(
                    format!("queue {name} does not exist"),
                    "gridctl queue ls",
                ));
            };
            context
                .output
                .show_one(HEADERS.iter().copied().zip(row(queue)).collect(), &queue_json(queue));
        }
        Queue::Rm { names } => {
            for name in names {
                let hint = format!("gridctl task ls --queue {name}");
                client.delete_queue(&name).map_err(|error| {
                    Failure::from(error).with_hint_for(Refusal::Precondition, hint)
                })?;
                context.output.done(format!("queue {name} is deleted"), &json!({"queue": name}));
            }
        }
    }
    Ok(())
}

fn message(args: Put) -> QueueMessage {
    let mut queue = QueueMessage::new();
    queue.set_name(args.name);
    queue.set_weight(args.weight);
    queue.set_max_running(args.max_running);
    queue.set_default_priority(args.default_priority);
    queue.set_quota(args.quota.message().unwrap_or_default());
    queue
}

const HEADERS: &[&str] =
    &["queue", "weight", "tasks", "running", "cpus", "memory", "gpus", "slots", "priority"];

/// Returns `USED/QUOTA`, or only `USED` if there is no quota.
pub(crate) fn used<T: Display>(used: u64, quota: u64, shown: impl Fn(u64) -> T) -> String {
    match quota {
        0 => shown(used).to_string(),
        quota => format!("{}/{}", shown(used), shown(quota)),
    }
}

fn row(queue: &QueueMessage) -> Vec<String> {
    let usage = queue.get_usage();
    let quota = queue.get_quota();
    let number = |number: u64| number;
    vec![
        queue.get_name().to_owned(),
        queue.get_weight().to_string(),
        queue.get_open_tasks().to_string(),
        used(queue.get_running_tasks().into(), queue.get_max_running().into(), number),
        used(usage.get_cpu_milli(), quota.get_cpu_milli(), cores),
        used(usage.get_memory_bytes(), quota.get_memory_bytes(), HumanBytes),
        used(usage.get_gpus().into(), quota.get_gpus().into(), number),
        used(usage.get_slots().into(), quota.get_slots().into(), number),
        queue.get_default_priority().to_string(),
    ]
}

fn queue_json(queue: &QueueMessage) -> Value {
    let resources = |resources: &raftgrid_proto::v1::Resources| {
        json!({
            "cpu_milli": resources.get_cpu_milli(),
            "memory_bytes": resources.get_memory_bytes(),
            "gpus": resources.get_gpus(),
            "slots": resources.get_slots(),
        })
    };
    json!({
        "queue": queue.get_name(),
        "weight": queue.get_weight(),
        "quota": resources(queue.get_quota()),
        "usage": resources(queue.get_usage()),
        "max_running": queue.get_max_running(),
        "running": queue.get_running_tasks(),
        "tasks": queue.get_open_tasks(),
        "default_priority": queue.get_default_priority(),
    })
}
