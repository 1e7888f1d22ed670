//! `gridctl job audit`: prints the audit of a train job or a Flower run.

use std::path::PathBuf;

use raftgrid_base::hex;
use raftgrid_client::Client;
use raftgrid_proto::v1::Contribution;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Output, line};
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::audit::{FlowerReport, Recomputed, Report};
use crate::context::Context;

#[derive(Clone, Debug, StructOpt)]
pub struct Audit {
    /// Name of the job
    #[structopt(value_name = "NAME")]
    pub name: String,
    /// Also list every contribution
    #[structopt(long)]
    pub contributions: bool,
    /// Also let each replica compute the kept rounds again, and compare the SHA-256
    #[structopt(long)]
    pub recompute: bool,
    /// Also check that the ledger has every gradient of a worker's acks.jsonl; repeatable
    #[structopt(long, parse(from_os_str), value_name = "FILE", number_of_values = 1)]
    pub acks: Vec<PathBuf>,
}

pub fn run(context: &Context, client: &Client, args: &Audit) -> Result<()> {
    if let Some(report) = FlowerReport::get(client, &args.name)? {
        context.output.show_one(report.pairs(), report.json());
        return Ok(());
    }
    let report = Report::get(client, &args.name, &args.acks, args.contributions)?;
    let contributions = report.answer.get_contributions();
    let mut json = report.json();
    if args.contributions {
        json["contributions"] = Value::Array(contributions.iter().map(contribution_json).collect());
    }
    let recomputed = if args.recompute {
        recompute(context, client, report.answer.get_job_id())?
    } else {
        Vec::new()
    };
    if args.recompute {
        json["recomputed"] = Value::Array(recomputed.iter().map(Recomputed::json).collect());
    }
    context.output.show_one(report.pairs(), &json);
    if context.output == Output::Table {
        recomputed.iter().for_each(line);
    }
    if args.contributions && context.output == Output::Table {
        if !report.answer.get_shard_rounds().is_empty() {
            line("");
            let shards = report.answer.get_shard_rounds().iter().zip(report.shares()).enumerate();
            let rows = shards
                .map(|(shard, (rounds, share))| vec![shard.to_string(), rounds.to_string(), share])
                .collect();
            context.output.show(&["shard", "rounds", "share"], rows, &Value::Null);
        }
        line("");
        let headers =
            ["round", "shard", "node", "attempt", "outcome", "weight", "digest", "reason"];
        let row = |one: &Contribution| {
            vec![
                one.get_round().to_string(),
                one.get_shard().to_string(),
                one.get_node_id().to_owned(),
                one.get_attempt().to_string(),
                one.get_outcome().to_owned(),
                one.get_weight().to_string(),
                hex::encode(one.get_digest()).chars().take(16).collect(),
                one.get_reason().to_owned(),
            ]
        };
        context.output.show(&headers, contributions.iter().map(row).collect(), &Value::Null);
    }
    match report.broken() {
        None => Recomputed::check(&args.name, &recomputed),
        Some(broken) => Err(Failure::new(
            format!("job {}: {broken}", args.name),
            format!(
                "gridctl job audit {} --contributions, and keep the data directories",
                args.name
            ),
        )),
    }
}

/// Asks every replica, one after another, since each of them needs all of its cores.
fn recompute(context: &Context, cluster: &Client, job: &str) -> Result<Vec<Recomputed>> {
    let on = |endpoint: String| {
        Ok(Recomputed::get(cluster, &context.client_at(&endpoint)?, endpoint, job))
    };
    context.endpoints()?.into_iter().map(on).collect()
}

fn contribution_json(one: &Contribution) -> Value {
    json!({
        "round": one.get_round(),
        "shard": one.get_shard(),
        "node": one.get_node_id(),
        "task": one.get_task_id(),
        "attempt": one.get_attempt(),
        "sha256": hex::encode(one.get_digest()),
        "weight": one.get_weight(),
        "outcome": one.get_outcome(), "reason": one.get_reason(),
        "platform_fingerprint": String::from_utf8_lossy(one.get_platform_fingerprint()),
    })
}
