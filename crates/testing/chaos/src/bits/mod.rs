//! Checks that a train job's model doesn't depend on faults or on the number of workers, bit for
//! bit.
//!
//! The same job runs once without faults and then many times with 1, 2, 3 and 5 workers, while
//! replicas, workers and Python processes are killed: at random, and at named crash points (crate
//! `crashpoint`). Each run must end with the same model, the same ledger and an audit without
//! errors. Over all runs, each armed crash point must be reached at least once, and each kind of
//! kill must happen.

mod account;
mod options;
mod plan;
pub(crate) mod processes;
pub(crate) mod python;
pub(crate) mod run;
mod table;
mod tally;

use std::path::Path;

use anyhow::{Context, Result, bail};

pub use options::{Campaign, Tools};
use python::PythonPoint;
use tally::Tally;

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
