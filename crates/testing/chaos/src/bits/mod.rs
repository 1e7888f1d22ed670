//! Checks that a train job's model doesn't depend on faults or on the number of workers, bit for
//! bit.
//!
//! The same job runs once without faults and then many times with 1, 2, 3 and 5 workers, while
//! replicas, workers and Python processes are killed: at random, and at named crash points (crate
//! `crashpoint`). Each run must end with the same model, the same ledger and an audit without
//! errors. Over all runs, each armed crash point must be reached at least once, and each kind of
//! kill must happen. Points that the planned runs miss get extra runs.

mod account;
mod options;
mod plan;
pub(crate) mod processes;
pub(crate) mod python;
pub(crate) mod run;
mod table;
mod tally;

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use crate::limits::EXTRA_RUNS_MAX;
pub use options::{Campaign, Tools};
pub(crate) use plan::Aggregators;
use plan::CrashSchedule;
pub use plan::RUNS_FOR_ALL_POINTS;
use python::PythonPoint;
use tally::Tally;

/// Runs a campaign, with all files in `dir`. Returns a line for each failed run, and for the
/// crash points and kinds of kills that never occurred. Only the files of failed runs are kept.
pub fn prove(tools: &Tools, campaign: &Campaign, dir: &Path) -> Result<Vec<String>> {
    ensure!(
        campaign.only.is_none_or(|only| (1..=campaign.runs).contains(&only)),
        "--run must be from 1 to {}; to repeat an extra run, repeat the campaign",
        campaign.runs
    );
    let job = processes::lay_out_job(&dir.join("job"), tools, campaign)?;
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
    let mut planned = plans(campaign, tools.rounds).into_iter();
    while let Some(plan) = planned.next().or_else(|| extra_run(campaign, &tally, rows.len())) {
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
                tally.wrong.push(format!(
                    "run {}: {}",
                    plan.number,
                    crate::failures::causes(error)
                ));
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
    let mut missing = tally.missing();
    if tools.is_loop && !tally.has_takeover {
        missing.push("no spare has taken over a shard".to_owned());
    }
    missing.iter().for_each(|missing| println!("WRONG {missing}"));
    Ok([tally.wrong, missing].concat())
}

fn plans(campaign: &Campaign, rounds: u64) -> Vec<CrashSchedule> {
    let mut plans = plan::campaign(campaign.seed, campaign.runs, rounds, campaign.short);
    plans.retain(|plan| campaign.only.is_none_or(|only| only == plan.number));
    if campaign.processes > 1 {
        for plan in &mut plans {
            plan.python.extend(PythonPoint::OF_STATES.map(|point| (1, point)));
        }
    }
    plans
}

/// Plans one more run, if the `finished` ones have passed but missed a point.
fn extra_run(campaign: &Campaign, tally: &Tally, finished: usize) -> Option<CrashSchedule> {
    let number = finished as u64 + 1;
    let points = tally.missed_points();
    let python = tally.missed_python_points();
    let has_missed = !points.is_empty() || !python.is_empty();
    let may_continue = campaign.only.is_none()
        && tally.wrong.is_empty()
        && number <= campaign.runs + EXTRA_RUNS_MAX;
    (has_missed && may_continue).then(|| plan::extra_run(campaign.seed, number, &points, &python))
}

fn remove_dir(dir: &Path) -> Result<()> {
    std::fs::remove_dir_all(dir).with_context(|| format!("failed to remove {}", dir.display()))
}
