//! Checks that a train job's model doesn't depend on faults or on the number of workers, bit for
//! bit.
//!
//! The same job runs once without faults and then many times with 1, 2, 3 and 5 workers, while
//! replicas, workers and Python processes are killed: at random, and at named crash points (crate
//! `crashpoint`). Each run must end with the same model, the same ledger and an audit without
//! errors. Over all runs, each armed crash point must be reached at least once, and each kind of
//! kill must happen.

mod account;
mod plan;
pub(crate) mod processes;
pub(crate) mod python;
pub(crate) mod run;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use raftgrid_crashpoint::{POINTS, Point};

use plan::Kind;
use python::PythonPoint;
use run::Outcome;

/// Name of the job in every run.
const JOB: &str = "bits";
/// Number of shards, independent of the number of workers.
const SHARDS: u64 = 6;
/// The thresholds are low so that snapshots and log compaction happen all the time.
const SETTINGS: &str =
    "[raft]\nlog_tail_entries = 20\nsnapshot_threshold = 40\nsnapshot_interval = '200ms'\n";

/// The programs and the script that all runs use.
pub struct Tools {
    pub controld: PathBuf,
    pub workerd: PathBuf,
    pub gridctl: PathBuf,
    /// Python interpreter for the tasks.
    pub python: PathBuf,
    /// Directory of the Python package raftgrid.
    pub python_path: PathBuf,
    /// The training script.
    pub script: PathBuf,
    /// Number of rounds of the job.
    pub rounds: u64,
}

/// The size of a campaign.
pub struct Campaign {
    pub seed: u64,
    /// Number of runs with faults.
    pub runs: u64,
    /// The runs are few and short, so they have other crash points per run.
    pub short: bool,
    /// Ranks of each trainer. The script of an island has a large state, which is replayed.
    pub processes: u32,
    /// Runs only the run with this number, for example to repeat a failure. Skips the checks that
    /// need a whole campaign.
    pub only: Option<u64>,
}

/// Runs a campaign, with all files in `dir`. Returns a line for each failed run, and for the
/// crash points and kinds of kills that never occurred. Only the files of failed runs are kept.
pub fn prove(tools: &Tools, campaign: &Campaign, dir: &Path) -> Result<Vec<String>> {
    let job = processes::lay_out_job(&dir.join("job"), &tools.script, tools.rounds, campaign)?;
    let first = dir.join("undisturbed");
    let undisturbed =
        run::undisturbed(tools, &first, &job, campaign.seed).context("the run without faults")?;
    remove_dir(&first)?;
    println!(
        "without faults, 1 worker, {} s: model {}",
        undisturbed.seconds, undisturbed.account.model
    );
    let mut tally = Tally::default();
    let mut rows = Vec::new();
    for mut plan in plan::campaign(campaign.seed, campaign.runs, tools.rounds, campaign.short) {
        if campaign.only.is_some_and(|only| only != plan.number) {
            continue;
        }
        if campaign.processes > 1 {
            plan.python.extend(PythonPoint::OF_STATES.map(|point| (1, point)));
        }
        let folder = dir.join(format!("run-{}", plan.number));
        let outcome = run::run(tools, &plan, &folder, &job).and_then(|outcome| {
            tally.add(&outcome);
            match outcome.account.differs(&undisturbed.account) {
                None => Ok(outcome),
                Some(what) => bail!("{what}"),
            }
        });
        match &outcome {
            Ok(_) => remove_dir(&folder)?,
            Err(error) => {
                tally.wrong.push(format!("run {}: {}", plan.number, crate::report::causes(error)));
                println!(
                    "WRONG run {} (files kept in {}): {error:#}\nplan: {plan:?}",
                    plan.number,
                    folder.display()
                );
            }
        }
        println!("{}", table::line(&plan, outcome.as_ref().ok()));
        rows.push((plan, outcome.ok()));
    }
    println!("{}", table::runs(&rows));
    println!("{}", table::points(&tally));
    if campaign.only.is_some() {
        return Ok(tally.wrong);
    }
    let missing = tally.missing();
    missing.iter().for_each(|missing| println!("WRONG {missing}"));
    Ok([tally.wrong, missing].concat())
}

fn remove_dir(dir: &Path) -> Result<()> {
    std::fs::remove_dir_all(dir).with_context(|| format!("failed to remove {}", dir.display()))
}

/// Totals of all runs.
#[derive(Default)]
struct Tally {
    wrong: Vec<String>,
    kills: BTreeMap<Kind, u64>,
    armed: BTreeSet<Point>,
    hits: BTreeMap<Point, u64>,
    python: BTreeMap<PythonPoint, (bool, u64)>,
}

impl Tally {
    fn add(&mut self, outcome: &Outcome) {
        outcome
            .kills
            .iter()
            .for_each(|(kind, count)| *self.kills.entry(*kind).or_default() += count);
        outcome
            .hits
            .iter()
            .for_each(|(point, count)| *self.hits.entry(*point).or_default() += count);
        self.armed.extend(&outcome.armed);
        for (point, (ordered, count)) in &outcome.python {
            let all = self.python.entry(*point).or_default();
            *all = (all.0 || *ordered, all.1 + count);
        }
    }

    /// Returns what was planned but never happened. The campaign would prove nothing about it.
    fn missing(&self) -> Vec<String> {
        let hits = |point: &Point| self.hits.get(point).copied().unwrap_or(0);
        let points = POINTS
            .iter()
            .filter(|place| self.armed.contains(&place.point) && hits(&place.point) == 0);
        let mut missing: Vec<String> = points
            .map(|place| format!("the crash point {} was armed but never reached", place.name))
            .collect();
        let python =
            PythonPoint::ALL.iter().filter(|point| self.python.get(point) == Some(&(true, 0)));
        missing.extend(python.map(|point| {
            format!("no Python process reached {point}, although a kill was requested there")
        }));
        let kinds = Kind::ALL.iter().filter(|kind| self.kills.get(kind).copied().unwrap_or(0) == 0);
        missing.extend(kinds.map(|kind| format!("no kill of this kind happened: {kind}")));
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn armed_points_that_were_never_reached_are_missing() {
        let mut tally = Tally::default();
        tally.kills.extend(Kind::ALL.map(|kind| (kind, 1)));
        assert_eq!(tally.missing(), Vec::<String>::new());
        tally.armed.extend([Point::LogSynced, Point::RoundPlaced]);
        tally.hits.insert(Point::LogSynced, 2);
        tally.python.insert(PythonPoint::Uploading, (true, 0));
        tally.python.insert(PythonPoint::Loaded, (false, 0));
        tally.kills.remove(&Kind::Python);
        let missing = tally.missing();
        assert_eq!(missing.len(), 3, "{missing:?}");
        for (message, what) in missing.iter().zip(["round.placed", "python.uploading", "python"]) {
            assert!(message.contains(what), "{message}");
        }
    }
}
