//! `gridctl flower`: submits a Flower app as a job of type `dag`. Its tasks are Python code, in
//! ml-code/src/raftgrid/flower.

use std::path::{Path, PathBuf};

use raftgrid_client::Client;
use raftgrid_proto::sites;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::Output;
use serde_json::json;
use structopt::StructOpt;

use super::logs::print_log;
use super::submit::submit_spec;
use super::upload::upload;
use super::waiting::WaitingReasons;
use super::{job_json, rounds};
use crate::audit::SERVER_TASK;
use crate::context::Context;
use raftgrid_job_files::{JobFile, requirements};
use raftgrid_proto::v1::{Constraint, Operator, Preference};

/// A dag has at most 1,024 tasks.
const SUPERNODES_MAX: u32 = 1_000;
/// Only processes that are killed or crash use up retries. An exception ends the run at once.
const RETRIES: u32 = 100;
const CODE: &str = "from raftgrid.flower import main; main()";
/// The output with the final arrays.
const ARRAYS_FILE: &str = "arrays.safetensors";
const EXPOSED: &str = "warning: with --reproducible, the cluster knows the random numbers, \
                       state and output of the ClientApps, so differential privacy and secure \
                       aggregation protect nothing";

#[derive(Debug, StructOpt)]
pub enum Flower {
    /// Run an app, print the output of its ServerApp, and fail if it fails
    Run(Run),
}

#[derive(Clone, Debug, StructOpt)]
pub struct Run {
    /// Folder of the app, with its pyproject.toml
    #[structopt(parse(from_os_str), value_name = "APP")]
    pub app: PathBuf,
    /// Name of the job [default: flower-SECONDS]
    #[structopt(long, value_name = "NAME")]
    pub name: Option<String>,
    /// SuperNodes, which run the ClientApp
    #[structopt(long, default_value = "2", value_name = "N")]
    pub nodes: u32,
    /// Keep SuperNode i at the i-th of these sites, such as north,south
    #[structopt(long, value_name = "SITES", require_delimiter = true)]
    pub sites: Vec<String>,
    /// Go on without absent SuperNodes, while so many are there
    #[structopt(long, value_name = "N", conflicts_with = "reproducible")]
    pub min_nodes: Option<u32>,
    /// Values for the run config, such as 'rounds=3 lr=0.1'; repeatable
    #[structopt(long, value_name = "VALUES", number_of_values = 1)]
    pub run_config: Vec<String>,
    /// Values for the node config of each SuperNode; repeatable
    #[structopt(long, value_name = "VALUES", number_of_values = 1)]
    pub node_config: Vec<String>,
    /// Same bits after a crash; exposes the clients' noise, keys, state and output
    #[structopt(long)]
    pub reproducible: bool,
    /// Seed of random, NumPy and PyTorch; needs --reproducible [default: 0]
    #[structopt(long, value_name = "N")]
    pub seed: Option<u32>,
    /// Store this file or folder of the ServerApp; repeatable
    #[structopt(long, value_name = "PATH", number_of_values = 1)]
    pub outputs: Vec<String>,
    /// Set a key of a job file, such as task.gpus=1; repeatable
    #[structopt(long = "set", value_name = "KEY=VALUE", number_of_values = 1)]
    pub settings: Vec<String>,
    /// Return when the job is submitted
    #[structopt(short, long)]
    pub detach: bool,
}

pub fn run(context: &Context, command: Flower) -> Result<()> {
    exit_on_interrupt();
    let Flower::Run(args) = command;
    if !args.app.join("pyproject.toml").is_file() {
        let cause = format!("{} has no pyproject.toml", args.app.display());
        return Err(Failure::usage(cause, "the folder of a Flower app"));
    }
    let mut file = job_file(&args)?;
    let client = context.client()?;
    let output = context.output;
    let bundle = upload(&client, &mut file, output)?;
    let answer = submit_spec(&client, file.spec, bundle.as_ref(), false, context.output)?;
    let name = answer.get_job_id();
    if args.reproducible {
        output.note(EXPOSED);
    }
    if args.detach {
        output.done(
            format!("job {name} submitted"),
            &json!({"job": name, "existing": answer.get_existing()}),
        );
        return Ok(());
    }
    output.note(format_args!(
        "job {name} submitted; the logs of its SuperNodes: gridctl job logs {name}"
    ));
    if output == Output::Table {
        let task = format!("{name}/{SERVER_TASK}");
        let _reasons = WaitingReasons::for_task(client.clone(), task.clone(), output);
        follow_log(&client, &task, output);
    }
    let job = rounds::follow(context, &client, name, false)?;
    let verdict = rounds::verdict(&job);
    // The error says how the job ended.
    if verdict.is_ok() || output.is_json() {
        output.done(format!("job {name} completed"), &job_json(&job));
    }
    verdict
}

/// Turns the flags into a job file, so that `--set` works as for other jobs.
fn job_file(args: &Run) -> Result<JobFile> {
    check_flags(args)?;
    let text = job_text(args);
    let mut file = raftgrid_job_files::parse(&text, Path::new("."), &args.settings)?;
    file.spec.name = args
        .name
        .clone()
        .unwrap_or_else(|| format!("flower-{}", raftgrid_os::clock::unix_time().as_secs()));
    file.folder = Some(args.app.clone());
    let shared = file.spec.mut_task();
    shared.auxiliary = args.min_nodes.is_some() || hides_absent(args);
    // Each app has a pyproject.toml, so that alone doesn't ask for an environment.
    let has_packages =
        args.settings.iter().any(|it| it.contains("requirements")) || !shared.image.is_empty();
    if !has_packages && args.app.join(requirements::LOCK).is_file() {
        shared.requirements_file = requirements::LOCK.to_owned();
    }
    let shared = shared.clone();
    if !args.sites.is_empty() {
        file.spec.min_at_sites = args.min_nodes.unwrap_or(args.nodes);
        // Earlier steps are placed first.
        file.spec.dag.sort_by_key(|step| step.name == SERVER_TASK);
    }
    for task in file.spec.dag.iter_mut() {
        let node =
            task.name.strip_prefix("supernode-").and_then(|number| number.parse::<usize>().ok());
        let site = node.and_then(|node| args.sites.get(node.checked_rem(args.sites.len())?));
        if node.is_some() && site.is_none() {
            continue;
        }
        let mut spec = task.spec.take().unwrap_or_else(|| shared.clone());
        if let Some(site) = site {
            spec.constraints.push(sites::constraint(site));
        } else if task.name == SERVER_TASK {
            spec.auxiliary = false;
            // A site may have room only for its SuperNode.
            if !args.sites.is_empty() {
                let wanted = Constraint {
                    key: sites::LABEL.to_owned(),
                    operator: Operator::OP_NOT_EXISTS,
                    ..Constraint::default()
                };
                spec.preferences.push(Preference {
                    wanted: Some(wanted).into(),
                    weight: 100,
                    ..Preference::default()
                });
            }
            // A ServerApp may end without arrays.
            spec.optional_outputs.push(ARRAYS_FILE.to_owned());
            spec.outputs.extend(args.outputs.iter().cloned());
        }
        task.set_spec(spec);
    }
    Ok(file)
}

fn check_flags(args: &Run) -> Result<()> {
    if !(1..=SUPERNODES_MAX).contains(&args.nodes) {
        return Err(Failure::usage(format!("--nodes must be 1 to {SUPERNODES_MAX}"), "--nodes 2"));
    }
    if args.sites.len() > args.nodes as usize {
        return Err(Failure::usage(
            "each site needs a SuperNode",
            format!("--nodes {}", args.sites.len()),
        ));
    }
    if args.min_nodes.is_some_and(|count| !(1..=args.nodes).contains(&count)) {
        return Err(Failure::usage(
            format!("--min-nodes must be 1 to {}", args.nodes),
            "--min-nodes 1",
        ));
    }
    if args.seed.is_some() && !args.reproducible {
        let cause =
            "--seed needs --reproducible, because a private run has only secret random numbers";
        return Err(Failure::usage(
            cause,
            "without --seed, or with --reproducible if the data need no privacy",
        ));
    }
    Ok(())
}

/// Whether the strategy decides about absent SuperNodes. Without sites, another worker takes over.
fn hides_absent(args: &Run) -> bool {
    !args.sites.is_empty() && !args.reproducible && args.min_nodes.is_none()
}

/// Returns a job file with a step for the ServerApp and one for each SuperNode.
fn job_text(args: &Run) -> String {
    // A run without a seed is private.
    let seed = if args.reproducible {
        format!("seed = {}, ", args.seed.unwrap_or(0))
    } else {
        String::new()
    };
    let absence = match args.min_nodes {
        Some(count) => format!("min_nodes = {count}, "),
        None if hides_absent(args) => "hides_absent = true, ".to_owned(),
        None => String::new(),
    };
    let config = format!(
        "nodes = {}, {seed}{absence}run_config = {}, node_config = {}",
        args.nodes,
        toml::Value::from(args.run_config.clone()),
        toml::Value::from(args.node_config.clone()),
    );
    let section = |name: &str, more: &str| {
        format!(
            "[dag.{name}]\ntype = 'python'\npython.code = '{CODE}'\npython.config = {{ \
             {config}{more} }}\n"
        )
    };
    // Without PYTHONHASHSEED, sets of texts have another order in each process.
    let mut text =
        format!("type = 'dag'\n[task]\nmax_retries = {RETRIES}\nenv.PYTHONHASHSEED = '0'\n");
    // Only a task that is spread returns to a worker where it died twice while the others are full.
    // They may be full of this job's tasks, which wait for it.
    text.push_str("spread_over = 'node'\n");
    text.push_str(&section(SERVER_TASK, ""));
    for node in 0..args.nodes {
        text.push_str(&section(&format!("supernode-{node}"), &format!(", node = {node}")));
    }
    text
}

/// Prints the log of each attempt until the task ends. The run continues if that fails.
fn follow_log(client: &Client, task: &str, output: Output) {
    if let Err(error) = print_log(client, task, None, true) {
        output.note(format_args!("failed to read the log of task {task}: {error}"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn job(flags: &[&str]) -> Result<JobFile> {
        job_file(
            &Run::from_iter_safe([["run", "."].as_slice(), flags].concat())
                .expect("it is well formed"),
        )
    }

    #[test]
    fn an_app_becomes_a_server_and_its_supernodes() {
        let values = "name=\"it's\"\npath='a\\b'";
        let flags = [
            "--nodes",
            "3",
            "--run-config",
            values,
            "--set",
            "task.gpus=1",
            "--outputs",
            "model.pt",
        ];
        let spec = job(&flags).expect("valid").spec;
        let names: Vec<&str> = spec.get_dag().iter().map(|task| task.get_name()).collect();
        assert_eq!(names, ["serverapp", "supernode-0", "supernode-1", "supernode-2"]);

        let data: Value = serde_json::from_slice(spec.get_dag()[3].get_task_data()).expect("JSON");
        let config = json!({"nodes": 3, "run_config": [values], "node_config": [], "node": 2});
        assert_eq!(data["config"], config);

        let server = spec.get_dag()[0].get_spec();
        assert_eq!((server.get_max_retries(), server.get_resources().get_gpus()), (RETRIES, 1));
        assert_eq!(
            [&server.optional_outputs[0], &server.outputs[0]],
            ["arrays.safetensors", "model.pt"]
        );
        assert!(spec.get_task().get_outputs().is_empty() && !spec.get_dag()[1].has_spec());
    }

    #[test]
    fn each_supernode_stays_at_its_site() {
        let spec = job(&["--nodes", "3", "--sites", "north,south"]).expect("valid").spec;
        let constraints = spec
            .dag
            .iter()
            .map(|task| task.get_spec().constraints.first().map(|it| it.get_value()));
        assert_eq!(
            constraints.collect::<Vec<_>>(),
            [Some("north"), Some("south"), Some("north"), None]
        );
    }

    #[test]
    fn only_a_reproducible_run_has_a_seed() {
        let seed = |flags: &[&str]| {
            let spec = job(flags).expect("valid").spec;
            let data: Value =
                serde_json::from_slice(spec.get_dag()[1].get_task_data()).expect("JSON");
            data["config"]["seed"].as_u64()
        };
        assert_eq!(seed(&[]), None);
        assert_eq!(seed(&["--reproducible"]), Some(0));
        assert_eq!(seed(&["--reproducible", "--seed", "7"]), Some(7));
        assert_eq!(job(&["--seed", "7"]).unwrap_err().status(), 2);
    }

    #[test]
    fn a_run_needs_a_supernode() {
        assert_eq!(job(&["--nodes", "0"]).unwrap_err().status(), 2);
    }
}
