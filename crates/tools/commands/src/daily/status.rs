//! `gridctl status`: the cluster on one screen.

use raftgrid_client::Client;
use raftgrid_proto::v1::{Job, Member, Node, NodeStatus};
use raftgrid_terminal::failure::Result;
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::line;
use serde_json::{Value, json};
use structopt::StructOpt;

use super::dashboard;
use crate::cluster::member::member_json;
use crate::cluster::node;
use crate::context::Context;
use crate::job::{self, job_json, list};

/// Jobs that have not ended, and jobs that have.
const OPEN_JOBS_SHOWN: usize = 20;
const ENDED_JOBS_SHOWN: usize = 5;

#[derive(Debug, StructOpt)]
pub struct Status {
    /// Show this job instead
    #[structopt(value_name = "JOB")]
    pub job: Option<String>,
}

pub fn run(context: &Context, args: Status) -> Result<()> {
    if let Some(name) = args.job {
        return job::run(context, job::Job::Describe(job::Name { name }));
    }
    exit_on_interrupt();
    let client = context.client()?;
    let members = client.members()?;
    let nodes = client.list_nodes()?;
    let (jobs, has_more) = recent_jobs(&client)?;
    let url = dashboard::url(&members);
    let json = json!({
        "replicas": Value::from_iter(members.iter().map(member_json)),
        "nodes": Value::from_iter(nodes.iter().map(node::node_json)),
        "jobs": Value::from_iter(jobs.iter().map(job_json)),
        "dashboard": url,
    });
    let pairs = vec![
        ("replicas", replicas_text(&members)),
        ("nodes", nodes_text(&nodes)),
        ("jobs", if jobs.is_empty() { "none".to_owned() } else { String::new() }),
        ("dashboard", url.unwrap_or_default()),
    ];
    context.output.show_one(pairs, &json);
    if !context.output.is_json() && !jobs.is_empty() {
        line("");
        list::show(context, &jobs);
    }
    if has_more {
        context.output.note("there are more jobs; try: gridctl ls");
    }
    Ok(())
}

/// Returns the jobs to show, the open ones first, and whether there are more.
fn recent_jobs(client: &Client) -> Result<(Vec<Job>, bool)> {
    let (open, has_more_open) = list::find(client, OPEN_JOBS_SHOWN, |job| !job.phase.is_over())?;
    let (ended, has_more_ended) = list::find(client, ENDED_JOBS_SHOWN, |job| job.phase.is_over())?;
    Ok(([open, ended].concat(), has_more_open || has_more_ended))
}

fn replicas_text(members: &[Member]) -> String {
    let up = members.iter().filter(|it| it.leader || it.recently_active).count();
    let leader = members.iter().find(|it| it.leader);
    let leads = leader.map(|it| format!(", and replica {} leads", it.node_id)).unwrap_or_default();
    format!("{up} of {} up{leads}", members.len())
}

fn nodes_text(nodes: &[Node]) -> String {
    let healthy = || nodes.iter().filter(|node| node.status == NodeStatus::HEALTHY);
    let sum = |part: fn(&Node) -> u32| healthy().map(|node| u64::from(part(node))).sum::<u64>();
    let used_slots = sum(|node| node.get_allocated().slots);
    let slots = sum(|node| node.get_capacity().slots);
    let used_gpus = sum(|node| node.get_allocated().gpus);
    let gpus = match sum(|node| node.get_capacity().gpus) {
        0 => String::new(),
        gpus => format!(" and {used_gpus} of {gpus} GPUs"),
    };
    let count = healthy().count();
    format!("{count} of {} healthy, with {used_slots} of {slots} slots{gpus} in use", nodes.len())
}
