//! `gridctl torchrun`: runs a script for torchrun on several machines, without a changed line.

use std::path::{Path, PathBuf};

use raftgrid_job_files::{JobFile, folder_of};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use serde_json::json;
use structopt::StructOpt;
use structopt::clap::AppSettings;

use super::submit::{reserve_gpus, submit_spec};
use super::upload::upload;
use super::waiting::WaitingReasons;
use super::{logs, train};
use crate::context::Context;
use crate::task::checkpoints::CheckpointFlags;
use crate::task::placement;
use crate::task::spec_flags::SpecFlags;

#[derive(Clone, Debug, StructOpt)]
#[structopt(setting = AppSettings::TrailingVarArg)]
pub struct Torchrun {
    /// Nodes of torchrun, each on the idlest machine; MIN:MAX allows fewer
    #[structopt(long, default_value = "1", value_name = "N")]
    pub nnodes: String,
    /// Processes on each; each gets a GPU if the cluster has or had any
    #[structopt(long, default_value = "1", value_name = "N")]
    pub nproc_per_node: u32,
    #[structopt(flatten)]
    pub checkpoints: CheckpointFlags,
    /// Name of the job [default: that of the script]
    #[structopt(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Folder that the tasks get and start in [default: the script's]
    #[structopt(long, parse(from_os_str), value_name = "DIR")]
    pub folder: Option<PathBuf>,
    /// Put an artifact or a local ./PATH at this path of the working folder; repeatable
    #[structopt(long = "input", value_name = "PATH=SOURCE", number_of_values = 1)]
    pub inputs: Vec<String>,
    #[structopt(flatten)]
    pub task: SpecFlags,
    /// Set a key of a job file, such as task.env.A=b; repeatable
    #[structopt(long = "set", value_name = "KEY=VALUE", number_of_values = 1)]
    pub settings: Vec<String>,
    /// Do not wait for the job, and do not print its output
    #[structopt(short, long)]
    pub detach: bool,
    /// Python script, which is uploaded with its folder, and its arguments
    #[structopt(required = true, value_name = "SCRIPT")]
    pub words: Vec<String>,
}

pub fn run(context: &Context, args: &Torchrun) -> Result<()> {
    exit_on_interrupt();
    // Check the flags before connecting.
    let mut file = args.job_file()?;
    let client = context.client()?;
    let bundle = upload(&client, &mut file, context.output)?;
    reserve_gpus(&client, &mut file.spec, context.output)?;
    if !file.spec.get_task().has_checkpoints() {
        context.output.note("warning: without --checkpoints PATH, a restart begins from zero");
    }
    let fail_fast = args.task.placement.fail_fast;
    let answer = submit_spec(&client, file.spec, bundle.as_ref(), fail_fast, context.output)?;
    let name = answer.get_job_id();
    if args.detach {
        let json = json!({"job": name, "existing": answer.existing});
        context.output.done(format!("job {name} submitted"), &json);
        context.output.note(format_args!("follow it with: gridctl job logs {name} --follow"));
        return Ok(());
    }
    context.output.note(format_args!("job {name} submitted; it goes on if you press Ctrl-C"));
    let reasons = WaitingReasons::start(client.clone(), name.to_owned(), context.output);
    logs::run(context, &client, name, true, logs::Choice::default())?;
    drop(reasons);
    super::wait(context, &client, name)
}

impl Torchrun {
    /// Turns the flags into a job file, so that `--set` has the same keys.
    fn job_file(&self) -> Result<JobFile> {
        let (script, args) = self.words.split_first().expect("the script is required");
        let folder = self.folder.as_deref().unwrap_or_else(|| folder_of(Path::new(script)));
        let of_script = || Path::new(script).file_stem().unwrap_or_default().display().to_string();
        let file = json!({
            "name": self.name.clone().unwrap_or_else(of_script),
            "type": "torchrun",
            "folder": folder.display().to_string(),
            "torchrun": {
                "script": script,
                "args": args,
                "nproc_per_node": self.nproc_per_node,
                "inputs": train::inputs(&self.inputs)?,
            },
        });
        let text = toml::to_string(&file).map_err(|error| Failure::usage(error.to_string(), ""))?;
        let mut file = raftgrid_job_files::parse(&text, Path::new(""), &self.settings)?;
        file.spec.set_gang(placement::gang("--nnodes", &self.nnodes)?);
        let mut task = self.task.put(file.spec.take_task(), Some(folder))?;
        self.checkpoints.put(&mut task)?;
        file.spec.set_task(task);
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_after_the_script_are_its_own() {
        let words = [
            "torchrun",
            "--nnodes",
            "2",
            "--checkpoints",
            "out",
            "--resume-args",
            "--from '{checkpoint}'",
            "src/lib.rs",
            "--name",
            "x",
            "--lr=1",
        ];
        let args = Torchrun::from_iter_safe(words).expect("it is well formed");
        let spec = args.job_file().expect("it is complete").spec;
        assert_eq!((spec.name.as_str(), spec.get_gang().min_members), ("lib", 2));
        assert_eq!(spec.get_task().get_checkpoints().get_resume_args(), ["--from", "{checkpoint}"]);
        let data: serde_json::Value = serde_json::from_slice(&spec.task_data).expect("JSON");
        assert_eq!(data["args"], json!(["--name", "x", "--lr=1"]));
    }
}
