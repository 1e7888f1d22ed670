//! `gridctl usage`: the processor and GPU hours of each group.

use raftgrid_proto::v1::GroupUsage;
use raftgrid_terminal::failure::{Failure, Result};
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::context::Context;

const HOUR_MS: f64 = 3_600_000.0;

// No doc comment; see `Global`.
#[derive(Debug, StructOpt)]
pub struct Usage {
    /// Days in UTC to add up, with today; at most 400
    #[structopt(long, default_value = "30", value_name = "N")]
    pub days: u32,
}

fn hours(usage: &GroupUsage) -> [f64; 4] {
    [usage.task_ms, usage.cpu_reserved_ms, usage.cpu_used_ms, usage.gpu_ms]
        .map(|ms| ms as f64 / HOUR_MS)
}

pub fn run(context: &Context, args: &Usage) -> Result<()> {
    if args.days == 0 {
        return Err(Failure::usage("--days must be at least 1", "--days 1, for today"));
    }
    let groups = context.client()?.usage(args.days)?.groups;
    let row = |usage: &GroupUsage| {
        std::iter::once(usage.group.clone())
            .chain(hours(usage).map(|hours| format!("{hours:.3}")))
            .collect()
    };
    let object = |usage: &GroupUsage| {
        let [task, reserved, used, gpu] = hours(usage);
        json!({
            "group": usage.group,
            "task_hours": task,
            "core_hours_reserved": reserved,
            "core_hours_used": used,
            "gpu_hours": gpu,
        })
    };
    let headers = ["group", "task hours", "core hours reserved", "core hours used", "gpu hours"];
    context.output.show(
        &headers,
        groups.iter().map(row).collect(),
        &Value::Array(groups.iter().map(object).collect()),
    );
    Ok(())
}
