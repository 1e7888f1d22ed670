//! `gridctl train`: packs a script with its folder and submits a job that trains a model in rounds.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Instant;

use raftgrid_base::hex;
use raftgrid_client::Client;
use raftgrid_proto::limits::{JOB_NAME_BYTES_MAX, ROUNDS_MAX};
use raftgrid_proto::platforms;
use raftgrid_proto::v1::TrainSpec;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::Output;
use serde_json::json;
use structopt::StructOpt;

use super::round_rules::{ELASTIC, RoundRules, put_rules};
use super::rounds;
use super::submit::{reserve_gpus, submit_spec};
use super::upload::upload;
use crate::context::Context;
use crate::packing::bundle::Bundle;
use raftgrid_job_files::{JobFile, folder_of};

use crate::task::spec_flags::SpecFlags;

#[derive(Clone, Debug, StructOpt)]
pub struct Train {
    /// Python script; its whole folder is uploaded
    #[structopt(parse(from_os_str), value_name = "SCRIPT")]
    pub script: PathBuf,
    /// Folder that the tasks get and start in [default: the script's]
    #[structopt(long, parse(from_os_str), value_name = "DIR")]
    pub folder: Option<PathBuf>,
    /// Name of the job [default: that of the script]
    #[structopt(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Parts of the data
    #[structopt(long, default_value = "1", value_name = "N")]
    pub shards: u32,
    /// Trainers, which are processes on the nodes [default: one for each shard]
    #[structopt(long, value_name = "N")]
    pub trainers: Option<u32>,
    /// Further slots, which verify steps and replace lost trainers
    #[structopt(long, default_value = "0", value_name = "N")]
    pub spares: u32,
    /// Wait only for live trainers; the bits then depend on the faults
    #[structopt(long)]
    pub elastic: bool,
    /// Rounds of job.rounds(); a limit for raftgrid.Run [default: none]
    #[structopt(long, value_name = "N")]
    pub rounds: Option<u64>,
    /// Begin at a kept round of another job, with all its states
    #[structopt(long, value_name = "JOB@ROUND")]
    pub from: Option<String>,
    /// Gradients that close a round [default: all shards]
    #[structopt(long, value_name = "K")]
    pub quorum: Option<u32>,
    #[structopt(flatten)]
    pub rules: RoundRules,
    /// Seed of job.seed, of job.rounds(), and of the loop of a Run
    #[structopt(long, default_value = "0", value_name = "N")]
    pub seed: u64,
    /// Share of the steps to compute twice, 0 to 1 [default: only idle trainers do]
    #[structopt(long, value_name = "SHARE")]
    pub verify: Option<f64>,
    /// Relative distance up to which two gradients agree
    #[structopt(long, default_value = "0", value_name = "DISTANCE")]
    pub tolerance: f64,
    /// Use secret random numbers, as differential privacy needs; turns --verify off
    #[structopt(long)]
    pub private: bool,
    /// Which machines [default: mixed]
    #[structopt(
        long,
        value_name = "KIND",
        possible_values = &[platforms::MIXED, platforms::SAME, platforms::PORTABLE, platforms::ANY]
    )]
    pub platform: Option<String>,
    /// Processes of each trainer, for DDP or FSDP2 on one machine [default: 1]
    #[structopt(long, value_name = "N")]
    pub processes: Option<u32>,
    /// Keep shard i at the i-th of these sites, such as north,south
    #[structopt(long, value_name = "SITES", require_delimiter = true)]
    pub sites: Vec<String>,
    /// Put an artifact or a local ./PATH at this path of the working folder; repeatable
    #[structopt(long = "input", value_name = "PATH=SOURCE", number_of_values = 1)]
    pub inputs: Vec<String>,
    /// How often to run a trainer again if it fails without progress [default: 3]
    #[structopt(long, value_name = "N")]
    pub max_retries: Option<u32>,
    #[structopt(flatten)]
    pub task: SpecFlags,
    /// Set a key of a job file, such as train.config.lr=0.1 or task.env.A=b; repeatable
    #[structopt(long = "set", value_name = "KEY=VALUE", number_of_values = 1)]
    pub settings: Vec<String>,
    /// Print a line for each round until the job ends
    #[structopt(long)]
    pub watch: bool,
    /// Arguments of the script
    #[structopt(last = true, value_name = "ARGUMENTS")]
    pub args: Vec<String>,
}

impl Train {
    pub(crate) fn job_name(&self) -> String {
        let of_script = || self.script.file_stem().unwrap_or_default().display().to_string();
        self.name.clone().unwrap_or_else(of_script)
    }
}

pub(crate) struct Submitted {
    pub(crate) job_id: String,
    pub(crate) at: Instant,
    pub(crate) bundle: Bundle,
    pub(crate) existing: bool,
}

pub fn run(context: &Context, args: &Train) -> Result<()> {
    exit_on_interrupt();
    check(args)?;
    let client = context.client()?;
    let submitted = submit(&client, args, context.output)?;
    let name = submitted.job_id.as_str();
    let known = if submitted.existing { " (it exists already)" } else { "" };
    let sentence = format!(
        "job {name} submitted{known}: {} files, {} bytes, bundle {}",
        submitted.bundle.files.len(),
        submitted.bundle.tar.len(),
        &hex::encode(&submitted.bundle.digest)[..16],
    );
    let json = json!({
        "job": name,
        "existing": submitted.existing,
        "bundle_sha256": hex::encode(&submitted.bundle.digest),
        "bundle_bytes": submitted.bundle.tar.len(),
        "bundle_files": submitted.bundle.files.len(),
    });
    context.output.done(sentence, &json);
    let shards = args.shards;
    if shards > 1 && args.rounds.is_none() {
        context.output.note(format_args!(
            "each shard gets 1/{shards} of the data, so an epoch has 1/{shards} of its steps, as \
             with DDP; a fixed count of steps uses {shards} times the data"
        ));
    }
    if args.elastic {
        context.output.note(format_args!("{ELASTIC}"));
    }
    if !args.watch {
        context.output.note(format_args!("follow it with: gridctl job watch {name}"));
        return Ok(());
    }
    rounds::verdict(&rounds::follow(context, &client, name, true)?)
}

/// Checks the flags, which needs no cluster.
pub(crate) fn check(args: &Train) -> Result<()> {
    let wrong = |what: &str, hint: &str| Err(Failure::usage(what.to_owned(), hint.to_owned()));
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let name = args.job_name();
    if name.is_empty() || name.len() > JOB_NAME_BYTES_MAX || !name.chars().all(plain) {
        let rule = format!(
            "the name of a job has 1 to {JOB_NAME_BYTES_MAX} of the characters a-z, A-Z, 0-9, \
             `-`, `_` and `.`"
        );
        return wrong(&rule, "--name digits-1");
    }
    if args.shards == 0 || args.trainers == Some(0) || args.rounds == Some(0) {
        return wrong(
            "--shards, --trainers and --rounds must be at least 1",
            "--shards 6 --trainers 3 --rounds 60",
        );
    }
    if args.quorum.is_some_and(|quorum| quorum == 0 || quorum > args.shards) {
        return wrong(
            "--quorum must be between 1 and the number of shards",
            "without --quorum, which means all shards",
        );
    }
    let mut train = TrainSpec {
        sites: args.sites.clone().into(),
        elastic: args.elastic,
        ..TrainSpec::default()
    };
    put_rules(&args.rules, args.quorum.unwrap_or(args.shards), &mut train)?;
    if args.verify.is_some_and(|share| !(0.0..=1.0).contains(&share)) {
        return wrong("--verify is a share between 0 and 1", "--verify 0.01");
    }
    Ok(())
}

/// Uploads the bundle and submits the job.
pub(crate) fn submit(client: &Client, args: &Train, output: Output) -> Result<Submitted> {
    let mut file = job_file(args)?;
    let bundle = upload(client, &mut file, output)?.expect("a job with a script has a folder");
    let mut spec = file.spec;
    reserve_gpus(client, &mut spec, output)?;
    let at = Instant::now();
    let answer = submit_spec(client, spec, Some(&bundle), args.task.placement.fail_fast, output)?;
    Ok(Submitted {
        job_id: answer.get_job_id().to_owned(),
        at,
        bundle,
        existing: answer.get_existing(),
    })
}

/// Returns the artifacts of `--input` by their file names.
pub(crate) fn inputs(flags: &[String]) -> Result<BTreeMap<&str, &str>> {
    let hint = "--input data/tokens.bin=tokens, once for each path";
    let invalid = |why: String| Failure::usage(format!("invalid --input: {why}"), hint);
    let mut pairs = Vec::new();
    for text in flags {
        pairs.push(text.split_once('=').ok_or_else(|| invalid(format!("\"{text}\" has no `=`")))?);
    }
    let paths = pairs.iter().map(|(path, _)| *path);
    raftgrid_proto::inputs::check_paths(paths).map_err(|why| invalid(why.to_string()))?;
    Ok(pairs.into_iter().collect())
}

/// Turns the flags into a job file, so that `--set` has the same keys.
fn job_file(args: &Train) -> Result<JobFile> {
    let folder = args.folder.as_deref().unwrap_or_else(|| folder_of(&args.script));
    let inputs = inputs(&args.inputs)?;
    let mut file = json!({"type": "train", "folder": folder.display().to_string(), "train": {
        "script": args.script.display().to_string(), "args": args.args, "shards": args.shards,
        "rounds": args.rounds.unwrap_or(ROUNDS_MAX),
        "quorum": args.quorum.unwrap_or(0),
        "private": args.private,
        "spares": args.spares,
        "elastic": args.elastic,
        "processes": args.processes.unwrap_or(0),
        "platform": args.platform.clone().unwrap_or_default(),
        "from": args.from.clone().unwrap_or_default(),
        "tolerance": args.tolerance,
        "sites": args.sites,
    }});
    if let Some(trainers) = args.trainers {
        file["train"]["trainers"] = json!(trainers);
    }
    if let Some(share) = args.verify {
        file["train"]["verify"] = json!(share);
    }
    if !inputs.is_empty() {
        file["train"]["inputs"] = json!(inputs);
    }
    let text = toml::to_string(&file)
        .map_err(|error| Failure::usage(error.to_string(), "smaller numbers"))?;
    let mut file = raftgrid_job_files::parse(&text, Path::new(""), &args.settings)?;
    let spec = &mut file.spec;
    spec.set_name(args.job_name());
    let train = if spec.has_train() { spec.mut_train() } else { spec.mut_array().mut_train() };
    // TOML has no numbers above 2^63.
    if args.seed != 0 {
        train.set_seed(args.seed);
    }
    if args.rules.round_deadline.is_some() || args.rules.min_contributions.is_some() {
        put_rules(&args.rules, args.quorum.unwrap_or(args.shards), train)?;
    }
    let mut task = args.task.put(spec.take_task(), Some(folder))?;
    if let Some(retries) = args.max_retries {
        task.max_retries = retries;
        task.retries_given = true;
    }
    spec.set_task(task);
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(more: &str) -> Train {
        let line = format!("train a.py {more}");
        Train::from_iter_safe(line.split_whitespace()).expect("it is well formed")
    }

    #[test]
    fn trainers_get_the_flags_of_a_task_and_the_keys_of_a_job_file() {
        let line = "train src/lib.rs --name a --shards 2 --trainers 2 --rounds 3 --gpus 1 \
                    --require zone=a --max-retries 0 --input data.bin=tokens --set task.cpus=2 \
                    --set train.config.lr=0.5 -- --fast";
        let args = Train::from_iter_safe(line.split_whitespace()).expect("it is well formed");
        let spec = job_file(&args).expect("it is complete").spec;
        let task = spec.get_task();
        assert_eq!((task.get_resources().gpus, task.get_resources().cpu_milli), (1, 2_000));
        assert_eq!((task.constraints[0].get_value(), task.retries_given), ("a", true));
        let data = json!({
            "script": "lib.rs",
            "args": ["--fast"],
            "config": {"lr": 0.5},
            "inputs": {"data.bin": "tokens"},
        });
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&spec.task_data).ok(), Some(data));
    }

    #[test]
    fn impossible_numbers_are_wrong_usage() {
        let good = "--name digits --shards 6 --trainers 3 --rounds 60";
        assert!(check(&args(good)).is_ok());
        for (wrong, named) in [
            ("--name digits --shards 0 --trainers 3 --rounds 60", "--shards"),
            ("--name digits --shards 6 --trainers 3 --rounds 60 --quorum 7", "--quorum"),
            ("--name digits --shards 6 --trainers 3 --rounds 60 --verify 1.5", "--verify"),
            (
                "--name digits --shards 6 --trainers 3 --rounds 60 --min-contributions 7 \
                 --round-deadline 10s",
                "--min-contributions",
            ),
            (
                "--name digits --shards 6 --trainers 3 --rounds 60 --min-contributions 4",
                "--round-deadline",
            ),
            (
                "--name digits --shards 6 --trainers 3 --rounds 60 --round-deadline 0",
                "--round-deadline",
            ),
            ("--name a/b --shards 6 --trainers 3 --rounds 60", "name"),
            (
                &format!(
                    "--name {} --shards 6 --trainers 3 --rounds 60",
                    "a".repeat(JOB_NAME_BYTES_MAX + 1)
                ),
                "1 to 64",
            ),
        ] {
            let failure = check(&args(wrong)).unwrap_err();
            assert_eq!(failure.status(), 2, "{wrong}");
            assert!(failure.to_string().contains(named), "{failure}");
        }
    }
}
