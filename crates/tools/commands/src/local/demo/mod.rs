//! `gridctl demo`: trains the same model three times, once while processes are killed, once
//! undisturbed, and once with fewer workers. The models must be equal.
//!
//! The cluster is always stopped at the end. The demo prints every condition, and fails if one does
//! not hold.

mod kills;
mod run;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use raftgrid_client::ClientConfig;
use raftgrid_local_cluster::launch;
use raftgrid_local_cluster::process::family;
use raftgrid_local_cluster::state::absolute;
use raftgrid_local_cluster::state::{DevState, Node};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use raftgrid_terminal::output::{Output, line, thousands};
use structopt::StructOpt;

use self::kills::steps;
use self::run::{Record, Stage, run as train_once};
use super::dev::{self, Up};
use crate::context::{Context, connect};
use crate::global_options::Global;
use crate::job::round_rules::RoundRules;
use crate::job::train::Train;
use crate::limits::DEMO_DIRECTORY;

#[derive(Clone, Debug, StructOpt)]
pub struct Demo {
    /// Rounds of each training
    #[structopt(long, default_value = "60", value_name = "N")]
    pub rounds: u64,
    /// Python of the workers [default: that of the virtual environment, else python3]
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub python: Option<PathBuf>,
}

/// Part of the program, so that the demo needs no checkout.
const SCRIPT: &str = include_str!("../../../../../../ml-code/examples/digits_mlp.py");
const SHARDS: u32 = 6;
const WORKERS: u32 = 3;
const ACCURACY_MIN: f64 = 0.95;
/// Longest time between two rounds, including a change of the leader, with the preset `local`.
const PAUSE_MS_MAX: u128 = 8_000;
/// From the submission to the first committed round.
const FIRST_ROUND_MS_MAX: u128 = 10_000;

pub fn run(context: &Context, args: &Demo) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let begin = Instant::now();
    let directory = absolute(context.global.dir.as_deref().unwrap_or(Path::new(DEMO_DIRECTORY)))?;
    let python = launch::python(args.python.as_deref())?;
    let missing =
        launch::missing_modules(&python, &["raftgrid", "numpy", "grpc", "safetensors", "sklearn"])?;
    if !missing.is_empty() {
        let cause = format!("{} does not find {}", python.display(), missing.join(", "));
        return Err(Failure::new(
            cause,
            "pip install scikit-learn beside raftgrid, or --python FILE",
        ));
    }
    clear(&directory)?;
    let outcome = act(&context.global, args, &directory, &interrupt);
    let taken_down = dev::down(&directory);
    let records = outcome?;
    let left = family(&directory, &[]).len();
    line(format_args!("\ndev down: {} processes ended, {left} left", taken_down?));
    conclude(&records, args.rounds, begin)
}

/// Removes the files of the last demo. Refuses a directory with other files.
fn clear(directory: &Path) -> Result<()> {
    if let Some(state) = DevState::load(directory)? {
        if state.nodes.iter().any(Node::alive) {
            let cause = format!("a demo runs in {} already", directory.display());
            return Err(Failure::new(
                cause,
                format!("gridctl dev down --dir {}", directory.display()),
            ));
        }
        // Printed, since it may take a while.
        line(format_args!("removing the last demo in {}", directory.display()));
        fs::remove_dir_all(directory).map_err(|error| {
            Failure::new(
                format!("failed to remove the last demo in {}: {error}", directory.display()),
                "another --dir",
            )
        })?;
    } else if fs::read_dir(directory)
        .is_ok_and(|mut entries| entries.any(|e| e.is_ok_and(|e| e.file_name() != "lock")))
    {
        let cause = format!("{} is not empty and no demo made it", directory.display());
        return Err(Failure::new(cause, "another --dir"));
    }
    Ok(())
}

/// Starts the cluster and trains three times.
fn act(
    global: &Global,
    args: &Demo,
    directory: &Path,
    interrupt: &Interrupt,
) -> Result<Vec<Record>> {
    let up = Up {
        replicas: Some(3),
        workers: Some(WORKERS),
        detach: true,
        python: args.python.clone(),
        slots: 2,
    };
    line(format_args!(
        "$ gridctl dev up --replicas 3 --workers {WORKERS} --detach --dir {}",
        directory.display()
    ));
    let started = dev::start(directory, &up, interrupt)?;
    let ready = dev::ready(&started, interrupt)?;
    dev::show(Output::Table, &started.0, &ready);
    let client = connect(ClientConfig::new(started.0.endpoints()), global)?;
    let stage = Stage { directory, client: &client, interrupt };
    let script = write_script(directory)?;
    let mut records = Vec::new();
    for (name, workers, troubled) in
        [("digits", WORKERS, true), ("digits-calm", WORKERS, false), ("digits-two", 2, false)]
    {
        let train = training(&script, args.rounds, name, workers);
        let steps = if troubled { steps(args.rounds) } else { Vec::new() };
        line(format_args!(
            "\n$ gridctl train {} --name {name} --shards {SHARDS} --trainers {workers} --rounds \
             {} --watch{}",
            script.display(),
            args.rounds,
            if troubled { "   # the leader is killed twice, a worker once" } else { "" }
        ));
        let record = train_once(&stage, &train, steps)?;
        line(format_args!("job {name} completed after {} ms", thousands(record.all_ms)));
        records.push(record);
    }
    Ok(records)
}

/// Writes the script into a folder of its own, because the workers get that folder. Returns its
/// path.
fn write_script(directory: &Path) -> Result<PathBuf> {
    let folder = directory.join("script");
    let script = folder.join("digits_mlp.py");
    fs::create_dir_all(folder).and_then(|()| fs::write(&script, SCRIPT)).map_err(|error| {
        Failure::new(format!("failed to write {}: {error}", script.display()), "another --dir")
    })?;
    Ok(script)
}

fn training(script: &Path, rounds: u64, name: &str, workers: u32) -> Train {
    Train {
        from: None,
        tolerance: 0.0,
        script: script.to_owned(),
        folder: None,
        name: Some(name.to_owned()),
        shards: SHARDS,
        trainers: Some(workers),
        rounds: Some(rounds),
        spares: 0,
        elastic: false,
        quorum: None,
        rules: RoundRules::default(),
        seed: 0,
        verify: None,
        private: false,
        platform: None,
        processes: None,
        sites: Vec::new(),
        inputs: Vec::new(),
        max_retries: None,
        task: Default::default(),
        settings: Vec::new(),
        watch: true,
        args: Vec::new(),
    }
}

/// A condition of the demo, with the measured values.
struct Check {
    sentence: String,
    holds: bool,
}

fn checks(records: &[Record], rounds: u64) -> Vec<Check> {
    let mut checks: Vec<Check> =
        records.iter().flat_map(|record| checks_of_run(record, rounds)).collect();
    let mut check = |sentence: String, holds: bool| checks.push(Check { sentence, holds });
    let leaders = records.first().map_or(0, |record| record.leaderless_ms().len());
    check(format!("the leader was killed {leaders} times, and another one led"), leaders == 2);
    let digests: Vec<String> = records.iter().map(Record::model_sha256).collect();
    let equal = records.len() == 3
        && digests.iter().all(|digest| digest.len() == 64 && *digest == digests[0]);
    let sentence = match equal {
        true => format!("the final model is equal in all runs: SHA-256 {}", digests[0]),
        false => format!("the final models DIFFER: {}", digests.join(", ")),
    };
    check(sentence, equal);
    checks
}

fn checks_of_run(record: &Record, rounds: u64) -> Vec<Check> {
    let wanted = rounds * u64::from(SHARDS);
    let mut checks = Vec::new();
    let mut check = |sentence: String, holds: bool| checks.push(Check { sentence, holds });
    let name = record.name.as_str();
    let answer = &record.report.answer;
    let accuracy = record.test_accuracy;
    let shown =
        accuracy.map_or("unknown".to_owned(), |accuracy| format!("{:.1} %", accuracy * 100.0));
    check(
        format!("{name}: test accuracy {shown} (at least {:.0} %)", ACCURACY_MIN * 100.0),
        accuracy.is_some_and(|accuracy| accuracy >= ACCURACY_MIN),
    );
    let accepted = answer.get_accepted();
    let lost = answer.get_lost();
    let twice = answer.get_duplicated();
    check(
        format!("{name}: {accepted} gradients accepted, {lost} lost, {twice} counted twice"),
        accepted == wanted && answer.get_expected() == wanted && lost == 0 && twice == 0,
    );
    let acks = record.report.acks.clone().unwrap_or_default();
    check(
        format!(
            "{name}: {} of {} acknowledgements of the workers are in the ledger",
            acks.in_ledger, acks.acknowledged
        ),
        // A trainer that was killed may not have written down its last acknowledgement.
        acks.missing.is_empty() && acks.acknowledged > 0,
    );
    check(
        format!(
            "{name}: ledger {}",
            if record.report.is_verified() { "verified" } else { "NOT verified" }
        ),
        record.report.is_verified(),
    );
    let because = answer.get_reproducible_reason();
    let because = if because.is_empty() { String::new() } else { format!(" ({because})") };
    check(
        format!("{name}: reproducible: {}{because}", answer.get_reproducible()),
        answer.get_reproducible() == "yes",
    );
    check(
        format!("{name}: first round after {} ms", thousands(record.first_round_ms)),
        (1..=FIRST_ROUND_MS_MAX).contains(&record.first_round_ms),
    );
    let pause = thousands(record.longest_pause_ms);
    check(
        format!("{name}: longest pause between rounds {pause} ms"),
        record.longest_pause_ms <= PAUSE_MS_MAX,
    );
    checks
}

fn conclude(records: &[Record], rounds: u64, begin: Instant) -> Result<()> {
    let rows = records.iter().map(|record| {
        let answer = &record.report.answer;
        let leaderless: Vec<String> =
            record.leaderless_ms().iter().map(|ms| thousands(*ms)).collect();
        vec![
            record.name.clone(),
            record.workers.to_string(),
            record.kills.len().to_string(),
            leaderless.join(" and "),
            answer.get_rounds_committed().to_string(),
            record
                .test_accuracy
                .map(|accuracy| format!("{:.1} %", accuracy * 100.0))
                .unwrap_or_default(),
            answer.get_accepted().to_string(),
            thousands(record.all_ms),
            record.model_sha256().chars().take(16).collect(),
        ]
    });
    let headers = [
        "job",
        "workers",
        "kills",
        "ms without leader",
        "rounds",
        "test accuracy",
        "gradients",
        "ms",
        "model sha-256",
    ];
    line("");
    Output::Table.show(&headers, rows.collect(), &serde_json::Value::Null);
    line("");
    let checks = checks(records, rounds);
    for check in &checks {
        line(format_args!("{} {}", if check.holds { "ok  " } else { "FAIL" }, check.sentence));
    }
    let failed: Vec<&str> =
        checks.iter().filter(|check| !check.holds).map(|check| check.sentence.as_str()).collect();
    line(format_args!("\nall of it took {} ms", thousands(begin.elapsed().as_millis())));
    match failed.first() {
        None => Ok(()),
        Some(first) => Err(Failure::new(
            format!(
                "{} of {} conditions of the demo do not hold, the first: {first}",
                failed.len(),
                checks.len()
            ),
            "the logs in its directory",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::kills::Kill;
    use super::*;
    use crate::audit::{Acks, Report};
    use raftgrid_proto::v1::AuditJobResponse;

    fn good(name: &str, kills: usize) -> Record {
        let mut answer = AuditJobResponse::new();
        answer.set_rounds_committed(60);
        answer.set_expected(360);
        answer.set_accepted(360);
        answer.set_reproducible("yes".to_owned());
        answer.set_ledger_hash_verified(true);
        answer.set_model_digest(vec![7; 32]);
        Record {
            name: name.to_owned(),
            workers: 3,
            kills: vec![Kill { leaderless_ms: Some(400) }; kills],
            all_ms: 9_000,
            first_round_ms: 900,
            longest_pause_ms: 700,
            test_accuracy: Some(0.97),
            report: Report {
                answer,
                acks: Some(Acks {
                    inherited: 0,
                    offered: 0,
                    acknowledged: 360,
                    in_ledger: 360,
                    missing: Vec::new(),
                }),
                ..Report::default()
            },
        }
    }

    fn failing(spoil: impl Fn(&mut Vec<Record>)) -> Vec<String> {
        let mut records = vec![good("digits", 2), good("digits-calm", 0), good("digits-two", 0)];
        spoil(&mut records);
        checks(&records, 60)
            .into_iter()
            .filter(|check| !check.holds)
            .map(|check| check.sentence)
            .collect()
    }

    #[test]
    fn three_good_runs_pass_and_each_defect_fails_by_itself() {
        assert_eq!(failing(|_| {}), Vec::<String>::new());
        let one = |spoil: fn(&mut Record), word: &str| {
            let failed = failing(|records| spoil(&mut records[1]));
            assert_eq!(failed.len(), 1, "{failed:?}");
            assert!(failed[0].contains(word), "{failed:?}");
        };
        one(|r| r.test_accuracy = Some(0.94), "94.0 %");
        one(|r| r.test_accuracy = None, "unknown");
        one(|r| r.report.answer.set_accepted(359), "359 gradients accepted");
        one(|r| r.report.answer.set_lost(1), "1 lost");
        one(|r| r.report.answer.set_duplicated(1), "1 counted twice");
        one(
            |r| r.report.answer.set_reproducible("unverified".to_owned()),
            "reproducible: unverified",
        );
        one(|r| r.report.answer.set_ledger_hash_verified(false), "NOT verified");
        one(|r| r.report.acks = None, "0 of 0 acknowledgements");
        one(|r| r.longest_pause_ms = 8_001, "longest pause");
        one(|r| r.first_round_ms = 10_001, "first round");
        one(|r| r.report.answer.set_model_digest(vec![8; 32]), "DIFFER");
    }

    #[test]
    fn a_run_without_its_kills_or_without_a_model_fails() {
        assert!(failing(|records| records[0].kills.truncate(1))[0].contains("killed 1 times"));
        let failed = failing(|records| {
            records.iter_mut().for_each(|r| r.report.answer.set_model_digest(Vec::new()))
        });
        assert!(failed[0].contains("DIFFER"), "{failed:?}");
    }

    #[test]
    fn a_directory_that_is_not_a_demos_is_never_removed() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        clear(folder.path()).expect("an empty one may be used");
        fs::write(folder.path().join("thesis.tex"), "x").expect("written");
        let line = clear(folder.path()).unwrap_err().to_string();
        assert!(line.contains("no demo made it"), "{line}");
        assert!(folder.path().join("thesis.tex").exists());
    }
}
