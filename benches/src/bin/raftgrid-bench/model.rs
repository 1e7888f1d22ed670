//! `raftgrid-bench model` and `sum`: the cost of rounds whose trainers compute nothing. Every
//! gradient is durable on the replicas before it is acknowledged, and a round ends when the next
//! model is durable.

use std::path::{Path, PathBuf};

use raftgrid_local_cluster::launch;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use serde_json::{Value, json};

use crate::cli::{ModelArgs, SumArgs};
use crate::flower::{Flower, FlowerRound};
use crate::limits::{MIB_MAX, PARALLEL_MAX};
use crate::setup::{Context, load_average, numbers};
use crate::spread::Spread;
use crate::training::{Shape, TrainedRound, Training};

/// Rounds that run below strace.
const TRACED_ROUNDS: u64 = 2;

/// Modules that the trainers import.
const MODULES: [&str; 2] = ["raftgrid", "numpy"];

fn python(given: Option<&Path>) -> Result<PathBuf> {
    let python = launch::python(given)?;
    let missing = launch::missing_modules(&python, &MODULES)?;
    if missing.is_empty() {
        return Ok(python);
    }
    let cause = format!("{} does not have {}", python.display(), missing.join(" and "));
    Err(Failure::new(cause, "--python FILE, or make deps"))
}

fn check(mib: u64, rounds: u64) -> Result<()> {
    if !(1..=MIB_MAX).contains(&mib) || rounds == 0 {
        let cause = format!("can't measure {mib} MiB in {rounds} rounds");
        return Err(Failure::usage(cause, format!("--mib 1 to {MIB_MAX}, --rounds 1 or more")));
    }
    Ok(())
}

/// Alternates rounds of raftgrid and of Flower.
pub(crate) fn model(context: &Context, args: &ModelArgs) -> Result<()> {
    check(args.mib, args.rounds)?;
    if !(1..=PARALLEL_MAX).contains(&args.trainers) {
        return Err(Failure::usage(
            format!("can't start {} trainers", args.trainers),
            format!("--trainers 1 to {PARALLEL_MAX}"),
        ));
    }
    let interrupt = Interrupt::install()?;
    let python = python(args.python.as_deref())?;
    let folder = context.folder()?;
    let shape =
        Shape { mib: args.mib, shards: args.trainers, rounds: args.rounds + 1, loads: true };
    let mut training =
        Training::start(&folder.path().join("raftgrid"), &python, shape, false, &interrupt)?;
    let begin = |python: &PathBuf| {
        Flower::start(python, folder.path(), args.mib, args.rounds + 1, args.trainers)
    };
    let mut flower = args.flower.as_ref().map(begin).transpose()?;
    context.output.note(format_args!(
        "{} MiB, {} trainers, {} rounds in turn; load {}",
        args.mib,
        args.trainers,
        args.rounds,
        load_average()
    ));
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for at in 0..=args.rounds {
        let round = training.round(&interrupt)?;
        let other = flower.as_mut().map(Flower::round).transpose()?;
        if at == 0 {
            // The first round makes connections and files.
            training.forget_peaks();
            flower.iter().for_each(Flower::forget_peaks);
            continue;
        }
        ours.push(round);
        theirs.extend(other);
    }
    let memory = (training.peak_bytes(), flower.as_ref().map_or(0, Flower::peak_bytes));
    let version = training.version.clone();
    let other = flower.as_ref().map(|flower| flower.version.clone());
    drop((training, flower));
    let fsyncs = match args.fsyncs {
        true => Some(fsyncs(&folder.path().join("traced"), &python, shape, &interrupt)?),
        false => None,
    };
    let shown = Shown { shape, version, other, memory, fsyncs };
    show_model(context, &shown, &ours, &theirs);
    Ok(())
}

/// Counts the fsyncs of three replicas in a round.
fn fsyncs(folder: &Path, python: &Path, shape: Shape, interrupt: &Interrupt) -> Result<f64> {
    let mut training = Training::start(folder, python, shape, true, interrupt)?;
    training.round(interrupt)?;
    let before = training.fsyncs();
    for _ in 0..TRACED_ROUNDS.min(shape.rounds) {
        training.round(interrupt)?;
    }
    Ok((training.fsyncs() - before) as f64 / TRACED_ROUNDS.min(shape.rounds) as f64)
}

struct Shown {
    shape: Shape,
    version: String,
    /// Flower's version.
    other: Option<String>,
    memory: (u64, u64),
    fsyncs: Option<f64>,
}

fn seconds(rounds: &[TrainedRound]) -> Spread {
    Spread::from_figures(rounds.iter().map(|round| round.took.as_secs_f64()))
}

/// The time of the slowest trainer in each round.
fn slowest(rounds: &[TrainedRound], of: impl Fn(&crate::gate::Spent) -> f64) -> Spread {
    Spread::from_figures(rounds.iter().map(|round| round.spent.iter().map(&of).fold(0.0, f64::max)))
}

fn show_model(context: &Context, shown: &Shown, ours: &[TrainedRound], theirs: &[FlowerRound]) {
    let took = seconds(ours);
    let cpu = Spread::from_figures(ours.iter().map(|round| round.cpu_seconds));
    let times = |round: (&TrainedRound, &FlowerRound)| {
        round.1.took.as_secs_f64() / round.0.took.as_secs_f64()
    };
    let ratio = Spread::from_figures(ours.iter().zip(theirs).map(times));
    let load = slowest(ours, |spent| spent.load);
    let push = slowest(ours, |spent| spent.push);
    let mut rows = vec![vec![
        shown.version.clone(),
        took.digits(3),
        if theirs.is_empty() { String::new() } else { ratio.digits(1) },
        cpu.digits(2),
        (shown.memory.0 >> 20).to_string(),
        shown.fsyncs.map(|count| format!("{count:.0}")).unwrap_or_default(),
        format!("{}, {}", load.digits(3), push.digits(3)),
    ]];
    let mut json = json!({
        "mib": shown.shape.mib,
        "trainers": shown.shape.shards,
        "version": shown.version,
        "seconds": took.json(),
        "cpu_seconds": cpu.json(), "peak_bytes": shown.memory.0, "fsyncs": shown.fsyncs,
        "load_seconds": load.json(), "push_seconds": push.json(), "load_average": load_average(),
    });
    if let Some(version) = &shown.other {
        let took = Spread::from_figures(theirs.iter().map(|round| round.took.as_secs_f64()));
        let cpu = Spread::from_figures(theirs.iter().map(|round| round.cpu_seconds));
        let memory = (shown.memory.1 >> 20).to_string();
        let words =
            [version.clone(), took.digits(3), String::new(), cpu.digits(2), memory, "0".to_owned()];
        rows.push(words.into_iter().chain([String::new()]).collect());
        json["flower"] = json!({
            "version": version,
            "seconds": took.json(),
            "cpu_seconds": cpu.json(),
            "peak_bytes": shown.memory.1,
        });
        json["times_flower"] = ratio.json();
    }
    let headers = [
        "side",
        "s a round",
        "× as fast as Flower, same round",
        "CPU s a round",
        "peak MiB, all processes",
        "fsyncs a round",
        "slowest trainer: load, push, s",
    ];
    context.output.show(&headers, rows, &json);
}

/// Sums N gradients, each from another trainer, for each N on a new cluster.
pub(crate) fn sum(context: &Context, args: &SumArgs) -> Result<()> {
    check(args.mib, args.rounds)?;
    let counts = numbers(&args.gradients, PARALLEL_MAX, "--gradients 2,4,8")?;
    let interrupt = Interrupt::install()?;
    let python = python(args.python.as_deref())?;
    let folder = context.folder()?;
    context.output.note(format_args!(
        "{} MiB a gradient, {} rounds of each number, the first not counted; load {}",
        args.mib,
        args.rounds,
        load_average()
    ));
    let mut rows = Vec::new();
    let mut json = Vec::new();
    for count in counts {
        let shape = Shape { mib: args.mib, shards: count, rounds: args.rounds + 1, loads: false };
        let directory = folder.path().join(format!("sum-{count}"));
        let mut training = Training::start(&directory, &python, shape, false, &interrupt)?;
        training.round(&interrupt)?;
        training.forget_peaks();
        let rounds =
            (0..args.rounds).map(|_| training.round(&interrupt)).collect::<Result<Vec<_>>>()?;
        let peaks: Vec<u64> =
            training.replica_peaks().into_iter().map(|bytes| bytes >> 20).collect();
        let version = training.version.clone();
        drop(training);
        // Frees the disk for the next number.
        let _kept_until_the_end = std::fs::remove_dir_all(&directory);
        let bytes = (args.mib << 20) as f64 * count as f64;
        let speed =
            Spread::from_figures(rounds.iter().map(|round| bytes / 1e9 / round.took.as_secs_f64()));
        let pushed = Spread::from_figures(rounds.iter().map(|round| {
            bytes
                / 1e9
                / round.spent.iter().map(|spent| spent.push).fold(f64::MIN_POSITIVE, f64::max)
        }));
        let cpu =
            Spread::from_figures(rounds.iter().map(|round| round.cpu_seconds / (bytes / 1e9)));
        let shown: Vec<String> = peaks.iter().map(u64::to_string).collect();
        rows.push(vec![
            version.clone(),
            count.to_string(),
            speed.digits(2),
            pushed.digits(2),
            cpu.digits(1),
            shown.join(", "),
        ]);
        json.push(json!({
            "version": version, "gradients": count, "mib": args.mib, "gb_per_second": speed.json(),
            "acknowledged_gb_per_second": pushed.json(),
            "cpu_seconds_per_gb": cpu.json(),
            "replica_peak_mib": peaks,
        }));
    }
    let headers = [
        "side",
        "gradients",
        "GB/s, pushed to summed",
        "GB/s, pushed to acknowledged",
        "CPU s per GB, trainers too",
        "peak MiB of each replica",
    ];
    context.output.show(&headers, rows, &Value::Array(json));
    Ok(())
}
