//! `gridctl group`: what groups of users use, and their quotas.

use indicatif::HumanBytes;
use raftgrid_config::size;
use raftgrid_proto::v1::{GroupInfo, GroupResources};
use raftgrid_terminal::failure::Result;
use raftgrid_terminal::interrupt::exit_on_interrupt;
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::context::Context;
use crate::task::queue::used;

const HEADERS: &[&str] = &[
    "group",
    "open tasks",
    "key bytes",
    "artifact bytes",
    "spec bytes",
    "record bytes",
    "schedules",
    "leases",
];

#[derive(Debug, StructOpt)]
pub enum Group {
    /// List the groups, with what they use and may use
    Ls,
    /// Change limits of a group; 0 is the default, and limits that are not given stay
    Quota(Quota),
}

#[derive(Debug, StructOpt)]
pub struct Quota {
    /// Name of the group
    #[structopt(value_name = "GROUP")]
    pub group: String,
    /// Tasks that haven't ended
    #[structopt(long, value_name = "N")]
    pub open_tasks: Option<u64>,
    /// Size of its keys and their values, such as 64MiB
    #[structopt(long, value_name = "SIZE", parse(try_from_str = size::parse))]
    pub key_bytes: Option<u64>,
    /// Size of its artifacts, such as 100GiB
    #[structopt(long, value_name = "SIZE", parse(try_from_str = size::parse))]
    pub artifact_bytes: Option<u64>,
    /// Size of its schedules, and of its tasks and jobs that haven't ended
    #[structopt(long, value_name = "SIZE", parse(try_from_str = size::parse))]
    pub spec_bytes: Option<u64>,
    /// Size of the records of all its tasks, jobs, schedules and artifacts
    #[structopt(long, value_name = "SIZE", parse(try_from_str = size::parse))]
    pub record_bytes: Option<u64>,
    /// Its schedules
    #[structopt(long, value_name = "N")]
    pub schedules: Option<u64>,
    /// Its leases of keys
    #[structopt(long, value_name = "N")]
    pub leases: Option<u64>,
}

pub fn run(context: &Context, command: Group) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    let groups = client.list_groups()?;
    match command {
        Group::Ls => {
            let json = Value::Array(groups.iter().map(group_json).collect());
            context.output.show(HEADERS, groups.iter().map(row).collect(), &json);
        }
        Group::Quota(args) => {
            let mut quota = groups
                .into_iter()
                .find(|it| it.group == args.group)
                .unwrap_or_default()
                .take_quota();
            quota.open_tasks = args.open_tasks.unwrap_or(quota.open_tasks);
            quota.key_bytes = args.key_bytes.unwrap_or(quota.key_bytes);
            quota.artifact_bytes = args.artifact_bytes.unwrap_or(quota.artifact_bytes);
            quota.spec_bytes = args.spec_bytes.unwrap_or(quota.spec_bytes);
            quota.record_bytes = args.record_bytes.unwrap_or(quota.record_bytes);
            quota.schedules = args.schedules.unwrap_or(quota.schedules);
            quota.leases = args.leases.unwrap_or(quota.leases);
            let group = client.set_quota(&args.group, quota)?;
            context.output.show(HEADERS, vec![row(&group)], &group_json(&group));
        }
    }
    Ok(())
}

fn row(group: &GroupInfo) -> Vec<String> {
    let usage = group.get_usage();
    let quota = group.get_limits();
    vec![
        group.group.clone(),
        used(usage.open_tasks, quota.open_tasks, |number| number),
        used(usage.key_bytes, quota.key_bytes, HumanBytes),
        used(usage.artifact_bytes, quota.artifact_bytes, HumanBytes),
        used(usage.spec_bytes, quota.spec_bytes, HumanBytes),
        used(usage.record_bytes, quota.record_bytes, HumanBytes),
        used(usage.schedules, quota.schedules, |number| number),
        used(usage.leases, quota.leases, |number| number),
    ]
}

fn group_json(group: &GroupInfo) -> Value {
    let usage = resources_json(group.get_usage());
    let quota = resources_json(group.get_quota());
    json!({
        "group": group.group,
        "usage": usage,
        "quota": quota,
        "limits": resources_json(group.get_limits()),
    })
}

fn resources_json(it: &GroupResources) -> Value {
    json!({
        "open_tasks": it.open_tasks, "key_bytes": it.key_bytes, "artifact_bytes": it.artifact_bytes,
        "spec_bytes": it.spec_bytes,
        "record_bytes": it.record_bytes,
        "schedules": it.schedules,
        "leases": it.leases,
    })
}
