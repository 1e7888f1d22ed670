//! `gridctl job audit`: prints the audit of a train job or a Flower run.

use std::path::PathBuf;

use raftgrid_base::hex;
use raftgrid_client::Client;
use raftgrid_proto::v1::{Contribution, LedgerEntry, LedgerRound};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Output, line};
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::audit::{FlowerReport, Recomputed, Report, gaps};
use crate::context::Context;

#[derive(Clone, Debug, StructOpt)]
pub struct Audit {
    /// Name of the job
    #[structopt(value_name = "NAME")]
    pub name: String,
    /// Show only the gradients of this round; rounds count from 0
    #[structopt(long, value_name = "ROUND")]
    #[structopt(conflicts_with_all = &["contributions", "recompute", "acks"])]
    pub round: Option<u64>,
    /// Also list the contributions to the newest 100 rounds
    #[structopt(long)]
    pub contributions: bool,
    /// Also let each replica compute the kept rounds again, and compare the results
    #[structopt(long)]
    pub recompute: bool,
    /// Also check that the ledger has every gradient of a worker's acks.jsonl; repeatable
    #[structopt(long, parse(from_os_str), value_name = "FILE", number_of_values = 1)]
    pub acks: Vec<PathBuf>,
}

pub fn run(context: &Context, client: &Client, args: &Audit) -> Result<()> {
    if let Some(report) = FlowerReport::get(client, &args.name)? {
        return show_flower(context, args, &report);
    }
    if let Some(round) = args.round {
        let committed = client.get_job(&args.name)?.get_job().rounds_committed;
        if round >= committed {
            let cause = format!("job {} has committed only {committed} rounds", args.name);
            return Err(Failure::new(cause, "a lower --round; rounds count from 0"));
        }
        let rounds = round..round + 1;
        return Ok(client.job_ledger(&args.name, rounds, |round| show_round(context, &round))?);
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
    report.check_ledger()?;
    Recomputed::check(&args.name, &recomputed)?;
    report.check_mismatches()
}

fn show_flower(context: &Context, args: &Audit, report: &FlowerReport) -> Result<()> {
    let name = &args.name;
    if args.round.is_some() || args.recompute || args.contributions || !args.acks.is_empty() {
        let cause = format!("job {name} is not checked: a Flower run has no ledger of gradients");
        return Err(Failure::new(cause, format!("gridctl job audit {name}")));
    }
    context.output.show_one(report.pairs(), report.json());
    report.check_mismatches(name)
}

fn show_round(context: &Context, round: &LedgerRound) {
    let row = |entry: &LedgerEntry| {
        let rows = entry.rows.as_ref().map(|span| format!("{} from {}", span.count, span.first));
        let batches = entry.batches.as_ref().map(|span| {
            gaps::describe(&span.loop_name, &(span.first..span.first.saturating_add(span.used)))
        });
        vec![
            entry.shard.to_string(),
            entry.node_id.clone(),
            rows.or(batches).unwrap_or_default(),
            entry.loss.clone(),
            format!("{:.4e}", entry.norm),
            hex::encode(&entry.digest),
        ]
    };
    let json = json!({
        "round": round.round,
        "job": round.job_id,
        "model_blake3": hex::encode(&round.model_blake3),
        "update_digest": hex::encode(&round.update_digest),
        "ledger_sha256": hex::encode(&round.chain_hash),
        "shards": round.entries.iter().map(entry_json).collect::<Value>(),
    });
    let headers = ["shard", "node", "rows", "loss", "norm", "digest"];
    context.output.show(&headers, round.entries.iter().map(row).collect(), &json);
}

fn entry_json(entry: &LedgerEntry) -> Value {
    json!({
        "shard": entry.shard,
        "node": entry.node_id,
        "rows": entry.rows.as_ref().map(|span| json!({"first": span.first, "count": span.count})),
        "loss": entry.loss.parse::<f64>().ok(),
        "norm": entry.norm,
        "weight": f64::from_bits(entry.weight_bits),
        "blake3": hex::encode(&entry.digest),
    })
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
        "blake3": hex::encode(one.get_digest()),
        "weight": one.get_weight(),
        "outcome": one.get_outcome(), "reason": one.get_reason(),
        "platform_fingerprint": String::from_utf8_lossy(one.get_platform_fingerprint()),
    })
}
