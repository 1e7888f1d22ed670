//! `gridctl node`: the worker machines of the cluster.

use std::time::Duration;

use indicatif::HumanBytes;
use raftgrid_client::Client;
use raftgrid_config::duration;
use raftgrid_proto::v1::{
    Eligibility, Gpu, ListTasksRequest, Node as NodeMessage, NodeStatus, TaskStatus,
};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::{Output, ago, line, word};
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::access::issue::{self, Invite};
use crate::context::Context;
use crate::task::resources::cores;
use crate::task::task_table;

#[derive(Debug, StructOpt)]
pub enum Node {
    /// List the nodes
    Ls {
        /// Also those that are gone; the cluster forgets them after ten minutes
        #[structopt(short, long)]
        all: bool,
    },
    /// Show a node and the tasks that it runs
    Describe(Id),
    /// Give a node no new tasks, and move its running ones to other nodes
    Drain {
        #[structopt(flatten)]
        node: Id,
        /// Let it take tasks again after this time, such as 2h [default: after uncordon]
        #[structopt(long = "for", value_name = "TIME", parse(try_from_str = duration::parse))]
        period: Option<Duration>,
    },
    /// Give a node no new tasks; running ones continue
    Cordon(Id),
    /// Let a node take tasks again, after drain or cordon
    Uncordon(Id),
    /// Forget the faults of a node's GPUs, after their reset or repair
    Clear(Id),
    /// Print a line that makes another machine a worker
    Invite(Invite),
}

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, StructOpt)]
pub struct Id {
    /// Id of the node
    #[structopt(value_name = "NODE")]
    pub id: String,
}

impl Node {
    /// Returns the node that the command is about. None if it takes none or several.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Describe(node)
            | Self::Drain { node, .. }
            | Self::Cordon(node)
            | Self::Clear(node)
            | Self::Uncordon(node) => Some(&node.id),
            Self::Ls { .. } | Self::Invite(_) => None,
        }
    }
}

pub fn run(context: &Context, command: Node) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    let node = match command {
        Node::Ls { all } => {
            let (shown, gone): (Vec<_>, Vec<_>) =
                client.list_nodes()?.into_iter().partition(|it| all || !is_gone(it));
            list(context, &shown);
            if !gone.is_empty() {
                context
                    .output
                    .note(format_args!("{} more gone; try: gridctl node ls --all", gone.len()));
            }
            return Ok(());
        }
        Node::Invite(args) => return issue::invite(context, &args),
        Node::Describe(node) => return describe(context, &client, &node.id),
        Node::Clear(node) => {
            let node = client.clear_gpu_faults(&node.id)?;
            let sentence = format!(
                "cleared the GPU faults of node {}; one that its driver still reports comes back",
                node.node_id
            );
            context.output.done(sentence, &node_json(&node));
            return Ok(());
        }
        Node::Drain { node, period: Some(period) } => {
            client.set_maintenance(&node.id, period.as_millis() as u64, false)?
        }
        Node::Drain { node, period: None } => {
            client.set_node_eligibility(&node.id, Eligibility::DRAINING)?
        }
        Node::Cordon(node) => client.set_node_eligibility(&node.id, Eligibility::CORDONED)?,
        Node::Uncordon(node) => client.set_node_eligibility(&node.id, Eligibility::ELIGIBLE)?,
    };
    let sentence = format!("node {} is {}", node.get_node_id(), word(node.get_eligibility(), ""));
    context.output.done(sentence, &node_json(&node));
    Ok(())
}

fn list(context: &Context, nodes: &[NodeMessage]) {
    let json = Value::Array(nodes.iter().map(node_json).collect());
    let headers = [
        "node",
        "status",
        "eligibility",
        "tasks",
        "slots",
        "cpu %",
        "memory %",
        "address",
        "region",
        "gpus",
        "cannot run",
        "problem",
        "heartbeat",
    ];
    context.output.show(&headers, nodes.iter().map(row).collect(), &json);
}

fn describe(context: &Context, client: &Client, id: &str) -> Result<()> {
    let nodes = client.list_nodes()?;
    let Some(node) = nodes.iter().find(|node| node.get_node_id() == id) else {
        return Err(Failure::new(format!("node {id} does not exist"), "gridctl node ls"));
    };
    let mut request = ListTasksRequest::new();
    request.set_status_filter(TaskStatus::RUNNING);
    let (mut tasks, _) = task_table::list(client, request, usize::MAX)?;
    tasks.retain(|task| task.get_assigned_node_id() == id);
    let mut json = node_json(node);
    json["tasks"] = Value::Array(tasks.iter().map(task_table::json).collect());
    context.output.show_one(node_pairs(node), &json);
    if context.output == Output::Table && !tasks.is_empty() {
        line("");
        context.output.show(
            task_table::HEADERS,
            tasks.iter().map(task_table::row).collect(),
            &Value::Null,
        );
    }
    Ok(())
}

fn node_pairs(node: &NodeMessage) -> Vec<(&'static str, String)> {
    let labels: Vec<String> = node
        .get_labels()
        .iter()
        .map(|label| format!("{}={}", label.get_key(), label.get_value()))
        .collect();
    let capacity = node.get_capacity();
    let allocated = node.get_allocated();
    vec![
        ("node", node.get_node_id().to_owned()),
        ("status", status(node)),
        ("problem", problem(node)),
        ("eligibility", word(node.get_eligibility(), "")),
        ("heartbeat", ago(node.get_last_heartbeat())),
        ("address", node.get_address().to_owned()),
        ("provider", node.get_cloud_provider().to_owned()),
        ("region", node.get_region().to_owned()),
        ("system", format!("{} {}", node.get_os(), node.get_arch()).trim().to_owned()),
        ("version", node.get_version().to_owned()),
        ("slots", format!("{} of {} in use", allocated.get_slots(), capacity.get_slots())),
        (
            "cores",
            format!(
                "{} of {} in use",
                cores(allocated.get_cpu_milli()),
                cores(capacity.get_cpu_milli())
            ),
        ),
        (
            "memory",
            format!(
                "{} of {} in use",
                HumanBytes(allocated.get_memory_bytes()),
                HumanBytes(capacity.get_memory_bytes())
            ),
        ),
        ("gpus", gpus(node)),
        ("engine", node.container_engine.clone()),
        ("task types", node.get_task_types().join(", ")),
        ("cannot run", node.get_unable().join(", ")),
        ("labels", labels.join(", ")),
    ]
}

fn row(node: &NodeMessage) -> Vec<String> {
    vec![
        node.get_node_id().to_owned(),
        status(node),
        word(node.get_eligibility(), ""),
        node.get_active_tasks().to_string(),
        node.get_capacity().get_slots().to_string(),
        format!("{:.0}", node.get_cpu_usage() * 100.0),
        format!("{:.0}", node.get_memory_usage() * 100.0),
        node.get_address().to_owned(),
        node.get_region().to_owned(),
        gpus(node),
        node.get_unable().join(", "),
        problem(node),
        ago(node.get_last_heartbeat()),
    ]
}

/// An unhealthy node without a problem sends no heartbeats.
pub(crate) fn is_gone(node: &NodeMessage) -> bool {
    node.status == NodeStatus::UNHEALTHY && node.problem.is_empty()
}

fn status(node: &NodeMessage) -> String {
    if is_gone(node) { "gone".to_owned() } else { word(node.status, "") }
}

fn problem(node: &NodeMessage) -> String {
    let own = match node.suspicious_failures {
        failures @ 2.. if node.problem.is_empty() => {
            Some(format!("{failures} tasks in a row failed here, but not elsewhere"))
        }
        _ => Some(node.problem.clone()).filter(|it| !it.is_empty()),
    };
    let of_gpus =
        node.gpus.iter().filter_map(|it| Some(format!("{}: {}", name(it), it.problem()?)));
    Vec::from_iter(own.into_iter().chain(of_gpus)).join("; ")
}

fn name(gpu: &Gpu) -> String {
    if gpu.id.starts_with("GPU-") { gpu.id.clone() } else { format!("GPU {}", gpu.id) }
}

/// Counts the GPUs of each model, and those that a task can get, such as `4×H100, 1 free`.
fn gpus(node: &NodeMessage) -> String {
    let mut models: Vec<(&str, usize)> = Vec::new();
    for gpu in node.get_gpus() {
        match models.iter_mut().find(|(model, _)| *model == gpu.get_model()) {
            Some((_, count)) => *count += 1,
            None => models.push((gpu.get_model(), 1)),
        }
    }
    let free = node.gpus.iter().filter(|gpu| !gpu.is_taken && gpu.problem().is_none()).count();
    let free = (!models.is_empty()).then(|| format!("{free} free"));
    models
        .iter()
        .map(|(model, count)| format!("{count}×{model}"))
        .chain(free)
        .collect::<Vec<_>>()
        .join(", ")
}

pub(crate) fn node_json(node: &NodeMessage) -> Value {
    json!({
        "node": node.get_node_id(),
        "status": status(node),
        "eligibility": word(node.get_eligibility(), ""),
        "active_tasks": node.get_active_tasks(),
        "slots": node.get_capacity().get_slots(),
        "cpu_usage": node.get_cpu_usage(),
        "memory_usage": node.get_memory_usage(),
        "address": node.get_address(),
        "cloud_provider": node.get_cloud_provider(),
        "region": node.get_region(),
        "last_heartbeat": node.get_last_heartbeat(),
        "incarnation": node.get_incarnation(),
        "maintenance_until_ms": node.get_maintenance_until_ms(),
        "version": node.get_version(),
        "task_types": node.get_task_types().to_vec(),
        "groups": node.get_groups().to_vec(),
        "unable": node.get_unable().to_vec(),
        "problem": node.get_problem(),
        "gpus": node.get_gpus().iter().map(|gpu| json!({
            "id": gpu.id,
            "model": gpu.model,
            "memory_bytes": gpu.memory_bytes,
            "is_taken": gpu.is_taken,
            "fault": gpu.fault,
            "obstacle": gpu.obstacle,
        })).collect::<Vec<_>>(),
        "cpu_milli": node.get_capacity().cpu_milli,
        "memory_bytes": node.get_capacity().memory_bytes,
        "engine": node.container_engine,
        "suspicious_failures": node.suspicious_failures,
        "labels": node.get_labels().iter()
            .map(|it| (it.get_key().to_owned(), json!(it.get_value())))
            .collect::<serde_json::Map<_, _>>(),
    })
}
