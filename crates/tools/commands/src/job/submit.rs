//! `gridctl job submit`: submits a job or sets a schedule, and uploads its scripts.

use std::path::{Path, PathBuf};

use raftgrid_client::{Client, ClientError};
use raftgrid_proto::v1::{JobSpec, SubmitJobRequest, SubmitJobResponse};
use raftgrid_rpc::methods::SUBMIT_JOB;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::Output;
use serde_json::json;
use structopt::StructOpt;

use super::upload::{show_files, upload};
use super::{name_conflict, schedule};
use crate::context::Context;
use crate::packing::bundle::Bundle;
use raftgrid_job_files::JobFile;

#[derive(Clone, Debug, StructOpt)]
pub struct Submit {
    /// Job file (docs/reference/job-files.md), or - for standard input
    #[structopt(parse(from_os_str), value_name = "FILE")]
    pub path: Option<PathBuf>,
    /// Name of the job or schedule, instead of the one in the file
    #[structopt(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Set a key of the file, such as matmul.n=256 or task.env.A=b; repeatable
    #[structopt(long = "set", value_name = "KEY=VALUE", number_of_values = 1)]
    pub settings: Vec<String>,
    /// Without a file: type of the job
    #[structopt(long = "type", possible_values = &["command", "python"], value_name = "TYPE")]
    pub job_type: Option<String>,
    /// Folder that the tasks get, and in which scripts start [default: the script's]
    #[structopt(long, parse(from_os_str), value_name = "DIR")]
    pub folder: Option<PathBuf>,
    /// Run it N times
    #[structopt(long, value_name = "N")]
    pub array: Option<u32>,
    /// Wait until the job ends; fail if it fails
    #[structopt(long)]
    pub wait: bool,
    /// Succeed even if the same job has ended or is paused
    #[structopt(long)]
    pub exist_ok: bool,
    /// Only list the files of its folder that the tasks would get
    #[structopt(long)]
    pub dry_run: bool,
    /// Without a file: program (command) or script (python), and its arguments
    #[structopt(last = true, value_name = "COMMAND")]
    pub words: Vec<String>,
}

pub fn run(context: &Context, args: &Submit) -> Result<()> {
    // Check the file before connecting.
    let mut file = read(args)?;
    if args.dry_run {
        return show_files(&file, context.output);
    }
    match file.schedule.take() {
        Some(_) if args.wait => Err(Failure::usage(
            "--wait and a section [schedule] exclude each other",
            "the same command without --wait",
        )),
        Some(times) => schedule::put(context, times, file),
        None => submit(context, file, args),
    }
}

fn submit(context: &Context, mut file: JobFile, args: &Submit) -> Result<()> {
    let client = context.client()?;
    let bundle = upload(&client, &mut file, context.output)?;
    let mut spec = file.spec;
    reserve_gpus(&client, &mut spec, context.output)?;
    let answer = submit_or_explain(&client, spec, bundle.as_ref(), false, context.output)?;
    if answer.get_existing() && !args.exist_ok {
        name_conflict::check_runs(&client, answer.get_job_id())?;
    }
    let name = answer.get_job_id().to_owned();
    let known = if answer.get_existing() { " (it exists already)" } else { "" };
    if args.wait {
        context.output.note(format_args!("job {name} submitted{known}"));
        return super::wait(context, &client, &name);
    }
    let json =
        json!({"job": name, "existing": answer.get_existing(), "position": answer.get_position()});
    context.output.done(format!("job {name} submitted{known}"), &json);
    Ok(())
}

/// Submits a job. Fails if a job with its name has ended, is paused, or has other settings or
/// files. `bundle` has the files of the new one.
pub(crate) fn submit_spec(
    client: &Client,
    spec: JobSpec,
    bundle: Option<&Bundle>,
    fail_fast: bool,
    output: Output,
) -> Result<SubmitJobResponse> {
    let answer = submit_or_explain(client, spec, bundle, fail_fast, output)?;
    if answer.get_existing() {
        name_conflict::check_runs(client, answer.get_job_id())?;
    }
    Ok(answer)
}

/// Submits a job. If another one has its name, the error says how they differ.
fn submit_or_explain(
    client: &Client,
    spec: JobSpec,
    bundle: Option<&Bundle>,
    fail_fast: bool,
    output: Output,
) -> Result<SubmitJobResponse> {
    match send(client, &spec, fail_fast, output) {
        Ok(answer) => Ok(answer),
        Err(error @ ClientError::AlreadyExists(_)) => match client.get_job(spec.get_name()) {
            Ok(old) => Err(name_conflict::other_spec(client, old.get_job(), &spec, bundle)?),
            // The name of one of its tasks is taken.
            Err(_) => Err(error.into()),
        },
        Err(error) => Err(error.into()),
    }
}

/// Sends a job to the cluster.
pub(crate) fn send(
    client: &Client,
    spec: &JobSpec,
    fail_fast: bool,
    output: Output,
) -> std::result::Result<SubmitJobResponse, ClientError> {
    warn_if_unplaceable(fail_fast, output, SubmitJobResponse::get_existing, |fail_fast| {
        let spec = Some(spec.clone()).into();
        let request_id = raftgrid_client::request_id();
        let request =
            SubmitJobRequest { spec, request_id, fail_fast, ..SubmitJobRequest::default() };
        client.call(&SUBMIT_JOB, &request, client.config().timeout)
    })
}

/// Calls `submit` with `fail_fast` first. Unless the user has chosen that, its refusal is only a
/// warning.
pub(crate) fn warn_if_unplaceable<T>(
    fail_fast: bool,
    output: Output,
    is_existing: fn(&T) -> bool,
    submit: impl Fn(bool) -> std::result::Result<T, ClientError>,
) -> std::result::Result<T, ClientError> {
    match submit(true) {
        Err(ClientError::Precondition(why)) if !fail_fast => {
            let answer = submit(false)?;
            if !is_existing(&answer) {
                output.note(format_args!("warning: it waits for another node: {why}"));
            }
            Ok(answer)
        }
        answer => answer,
    }
}

/// Asks for the GPUs that a job takes if there are any, if the cluster has some now. The cluster
/// then says at once if no node has enough. Otherwise it decides when it gets its first GPUs.
pub(crate) fn reserve_gpus(client: &Client, spec: &mut JobSpec, output: Output) -> Result<()> {
    let count = spec.get_task().gpus_if_any;
    if count > 0 && client.list_nodes()?.iter().any(|node| node.get_capacity().gpus > 0) {
        spec.mut_task().mut_resources().gpus = count;
        output.note("each process gets a GPU; for none, use --gpus 0, or gpus = 0 in [task]");
    }
    Ok(())
}

fn read(args: &Submit) -> Result<JobFile> {
    let mut file = match (&args.path, &args.job_type) {
        (Some(_), Some(_)) => {
            return Err(Failure::usage(
                "a job file and --type exclude each other",
                "gridctl job submit FILE.toml",
            ));
        }
        (Some(_), None) if !args.words.is_empty() => {
            return Err(Failure::usage(
                "a job file and words after -- exclude each other",
                "--set command.argv='[\"program\"]'",
            ));
        }
        (Some(_), None) if args.folder.is_some() => {
            return Err(Failure::usage(
                "a job file and --folder exclude each other",
                "folder = \"DIR\" in the file",
            ));
        }
        (Some(path), None) if path.extension().is_some_and(|ending| ending == "py") => {
            let script = path.display();
            return Err(Failure::usage(
                format!("{script} is a script, and job submit takes a job file"),
                format!("gridctl train {script}, or gridctl task run python {script}"),
            ));
        }
        (Some(path), None) => raftgrid_job_files::read(path, &args.settings)?,
        (None, Some(job_type)) => {
            by_flags(job_type, &args.words, args.folder.as_deref(), &args.settings)?
        }
        (None, None) => {
            let hint = "gridctl job submit FILE.toml, or --name N --type command -- PROGRAM";
            return Err(Failure::usage("no job file and no --type is given", hint));
        }
    };
    if let Some(name) = &args.name {
        file.spec.name.clone_from(name);
    }
    if file.spec.name.is_empty() {
        let hint = "--name NAME, or name = \"NAME\" in the file";
        return Err(Failure::usage("the job has no name", hint));
    }
    if let Some(count) = args.array {
        file.spec.mut_array().count = count;
    }
    Ok(file)
}

/// Turns the flags into the text of a job file, so that both are checked in the same way.
fn by_flags(
    job_type: &str,
    words: &[String],
    folder: Option<&Path>,
    settings: &[String],
) -> Result<JobFile> {
    let Some((first, rest)) = words.split_first() else {
        return Err(Failure::usage(
            format!("a job of type {job_type} needs words after --"),
            "-- PROGRAM ARGUMENTS",
        ));
    };
    let mut table = toml::Table::new();
    table.insert("type".to_owned(), job_type.into());
    if let Some(folder) = folder {
        table.insert("folder".to_owned(), folder.display().to_string().into());
    }
    let mut section = toml::Table::new();
    if job_type == "command" {
        section.insert("argv".to_owned(), words.to_vec().into());
    } else {
        section.insert("script".to_owned(), first.clone().into());
        section.insert("args".to_owned(), rest.to_vec().into());
    }
    table.insert(job_type.to_owned(), section.into());
    Ok(raftgrid_job_files::parse(&table.to_string(), Path::new("."), settings)?)
}
