//! Trains with many trainers while they are killed, stalled and partitioned, and the leader dies
//! again and again.
//!
//! Every shard must count in every round, and the model must be that of a calm run. Each kind of
//! fault must happen. Times are printed beside their targets, but they don't decide the verdict.

mod faults;
mod ledger;
mod options;
mod report;
mod run;
mod schedule;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use raftgrid_base::hex;

use crate::bits::Tools;
use crate::delivery::OUTPUT;
use crate::limits::{STORM_TRAINERS_MAX, VIOLATIONS_SHOWN};
use crate::netns::Net;
use faults::Faults;
use options::JOB;
pub use options::Storm;
use run::{StormOptions, run};

/// The model doesn't depend on the number of trainers, and few of them start faster.
const CALM_TRAINERS: usize = 2;

/// Runs the job without faults and then in a storm, with all files in `dir`. Returns what is wrong.
pub fn storm(tools: &Tools, storm: &Storm, dir: &Path) -> Result<Vec<String>> {
    ensure!(
        (2..=STORM_TRAINERS_MAX).contains(&storm.trainers),
        "--trainers must be from 2 to {STORM_TRAINERS_MAX}"
    );
    ensure!(storm.faults_per_hour > 0, "--faults-per-hour must be at least 1");
    let started = Instant::now();
    let job = write_job(tools, storm, Duration::ZERO, &dir.join("calm.toml"))?;
    let plan = StormOptions { tools, job: &job, workers: CALM_TRAINERS, net: None };
    let calm = run(&plan, &dir.join("calm"), None).context("the calm run")?;
    let expected = hex::encode(&calm.ledger.audit.model_digest);
    println!("calm, {CALM_TRAINERS} trainers, {} s: model {expected}", started.elapsed().as_secs());

    let net = Net::new(storm.trainers)
        .inspect_err(|error| println!("skipped: partitions ({error:#})"))
        .ok();
    let job = write_job(tools, storm, storm.step, &dir.join("storm.toml"))?;
    let plan = StormOptions { tools, job: &job, workers: storm.trainers, net: net.as_ref() };
    let mut faults = Faults::new(storm, net.as_ref());
    let outcome = run(&plan, &dir.join("storm"), Some(&mut faults))?;
    let model = hex::encode(&outcome.ledger.audit.model_digest);
    println!("storm, {} trainers: model {model}", storm.trainers);
    println!("{}", report::table(storm, &faults.tally, &outcome));
    report::longest_pauses(&faults.tally, &outcome.rounds)
        .iter()
        .for_each(|line| println!("{line}"));

    let mut wrong = outcome.ledger.check(tools.rounds, storm.trainers as u64, &outcome.acks);
    if model != expected {
        wrong.push(format!("the model is {model}, but {expected} in the calm run"));
    }
    if outcome.delivery != calm.delivery {
        wrong.push(format!("it gives {:?}, and not {:?}", outcome.delivery, calm.delivery));
    }
    let missing = faults.tally.faults.iter().filter(|(_, count)| **count == 0);
    wrong.extend(missing.map(|(kind, _)| format!("there were no {kind}; try more --rounds")));
    wrong.iter().take(VIOLATIONS_SHOWN).for_each(|what| println!("WRONG {what}"));
    Ok(wrong)
}

/// Writes a job file. The job has the default number of retries, and its bundle is the script's
/// whole directory.
fn write_job(tools: &Tools, storm: &Storm, step: Duration, file: &Path) -> Result<PathBuf> {
    let script = tools
        .script
        .canonicalize()
        .with_context(|| format!("failed to find {}", tools.script.display()))?;
    let text = format!(
        "name = \"{JOB}\"\ntype = \"train\"\n\n[train]\nscript = {script:?}\nshards = {}\n\
         trainers = 1\nrounds = {}\nseed = {}\n\n[task]\noptional_outputs = [\"{OUTPUT}\"]\n\
         [task.env]\nSTEP_SECONDS = \"{:.3}\"\n",
        storm.trainers,
        tools.rounds,
        storm.seed,
        step.as_secs_f64(),
    );
    let written = file
        .parent()
        .map_or(Ok(()), std::fs::create_dir_all)
        .and_then(|()| std::fs::write(file, text));
    written.with_context(|| format!("failed to write {}", file.display()))?;
    Ok(file.to_owned())
}
