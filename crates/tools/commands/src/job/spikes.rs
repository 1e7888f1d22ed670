//! `gridctl job spikes`: the steps at which the loss of a shard rose most.

use std::collections::{BTreeMap, VecDeque};

use raftgrid_client::{Client, ClientError};
use raftgrid_proto::v1::{JobReplayRequest, LedgerRound};
use raftgrid_rpc::methods::JOB_REPLAY;
use raftgrid_terminal::failure::{Failure, Result};
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::context::Context;

/// The usual loss of a shard is the median of so many steps before.
const USUAL_STEPS: usize = 15;

#[derive(Clone, Debug, StructOpt)]
pub struct Spikes {
    /// Name of the job
    #[structopt(value_name = "NAME")]
    pub name: String,
    /// Steps to list
    #[structopt(long, value_name = "N", default_value = "5")]
    pub top: u16,
}

struct Spike {
    /// The job that has trained the round. Before the origin of a branch, that is another one.
    job: String,
    round: u64,
    shard: u32,
    loss: f64,
    usual_loss: f64,
}

impl Spike {
    fn rise(&self) -> f64 {
        self.loss - self.usual_loss
    }

    /// Returns `None` if the step isn't kept.
    fn replay_command(&self, client: &Client) -> Result<Option<String>> {
        let request = JobReplayRequest {
            job_id: self.job.clone(),
            round: self.round,
            shard: self.shard,
            ..JobReplayRequest::default()
        };
        let is_kept = match client.call(&JOB_REPLAY, &request, client.config().timeout) {
            Ok(answer) => !answer.steps.is_empty(),
            Err(ClientError::NotFound(_) | ClientError::Denied(_)) => false,
            Err(error) => return Err(error.into()),
        };
        let Self { job, round, shard, .. } = self;
        Ok(is_kept.then(|| format!("gridctl job replay {job} --round {round} --shard {shard}")))
    }
}

/// Reads the rounds of a ledger in order.
#[derive(Default)]
struct Search {
    spikes_max: usize,
    /// The largest first.
    spikes: Vec<Spike>,
    losses_by_shard: BTreeMap<u32, VecDeque<f64>>,
}

impl Search {
    fn add(&mut self, round: &LedgerRound) {
        for entry in round.get_entries() {
            let Ok(loss) = entry.loss.parse::<f64>() else { continue };
            let losses = self.losses_by_shard.entry(entry.shard).or_default();
            let usual_loss = median(losses).unwrap_or(loss);
            losses.push_front(loss);
            losses.truncate(USUAL_STEPS);
            if loss > usual_loss {
                let job = round.job_id.clone();
                self.keep(Spike { job, round: round.round, shard: entry.shard, loss, usual_loss });
            }
        }
    }

    fn keep(&mut self, spike: Spike) {
        let at = self.spikes.partition_point(|other| other.rise() >= spike.rise());
        self.spikes.insert(at, spike);
        self.spikes.truncate(self.spikes_max);
    }
}

fn median(losses: &VecDeque<f64>) -> Option<f64> {
    let mut sorted: Vec<f64> = losses.iter().copied().collect();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied()
}

pub fn run(context: &Context, args: &Spikes) -> Result<()> {
    let client = context.client()?;
    let name = &args.name;
    let rounds = client.get_job(name)?.get_job().rounds_committed;
    let mut search = Search { spikes_max: usize::from(args.top), ..Search::default() };
    client.job_ledger(name, 0..rounds, |round| search.add(&round))?;
    if search.losses_by_shard.is_empty() {
        return Err(Failure::new(
            format!("no step of job {name} has reported a loss"),
            "run.record(loss=loss), or the metric loss in step.push",
        ));
    }
    let mut rows = Vec::new();
    let mut items = Vec::new();
    for spike in &search.spikes {
        let command = spike.replay_command(&client)?;
        items.push(json!({
            "job": spike.job,
            "round": spike.round,
            "shard": spike.shard,
            "loss": spike.loss,
            "usual_loss": spike.usual_loss,
            "replay": command,
        }));
        rows.push(vec![
            spike.round.to_string(),
            spike.shard.to_string(),
            format!("{:.4}", spike.loss),
            format!("{:.4}", spike.usual_loss),
            command.unwrap_or_else(|| "not kept".to_owned()),
        ]);
    }
    context.output.show(&["round", "shard", "loss", "usual", "replay"], rows, &Value::Array(items));
    if search.spikes.is_empty() {
        context.output.note("no loss was above the usual one of its shard");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::LedgerEntry;

    use super::*;

    #[test]
    fn a_spike_is_a_rise_above_the_shard_s_own_losses() {
        let losses = [["9", "5"], ["3", "5"], ["2", ""], ["2", "6"], ["7", "5"], ["1", "5.5"]];
        let mut search = Search { spikes_max: 2, ..Search::default() };
        for (number, of_shards) in (0_u64..).zip(losses) {
            let mut round = LedgerRound { round: number, ..LedgerRound::default() };
            for (shard, loss) in (0_u32..).zip(of_shards) {
                let loss = loss.to_owned();
                round.entries.push(LedgerEntry { shard, loss, ..LedgerEntry::default() });
            }
            search.add(&round);
        }
        let found: Vec<(u64, u32)> = search.spikes.iter().map(|it| (it.round, it.shard)).collect();
        assert_eq!(found, [(4, 0), (3, 1)]);
    }
}
