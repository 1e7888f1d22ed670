//! The flags that describe the environment, the outputs and the placement of a task.

use std::fs;
use std::path::{Path, PathBuf};

use raftgrid_job_files::{Files, LocalFiles, requirements};
use raftgrid_proto::v1::TaskSpec;
use raftgrid_terminal::failure::{Failure, Result};
use structopt::StructOpt;

use super::placement::Placement;

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, Default, StructOpt)]
pub struct SpecFlags {
    /// Packages [default: the folder's uv.lock, pyproject.toml or requirements.txt]
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub requirements: Option<PathBuf>,
    /// Run in this container image, with the node's podman or apptainer
    #[structopt(long, value_name = "IMAGE", conflicts_with = "requirements")]
    pub image: Option<String>,
    /// Give the task this secret as a variable; repeatable
    #[structopt(long = "secret", value_name = "NAME", number_of_values = 1)]
    pub secrets: Vec<String>,
    /// Store this file or folder of the task when it ends; repeatable
    #[structopt(long, value_name = "PATH", number_of_values = 1)]
    pub outputs: Vec<String>,
    /// Like --outputs, but the task succeeds without it; repeatable
    #[structopt(long, value_name = "PATH", number_of_values = 1)]
    pub optional_outputs: Vec<String>,
    #[structopt(flatten)]
    pub placement: Placement,
}

impl SpecFlags {
    /// Adds the flags that were given to a spec. The task gets `folder`.
    pub(crate) fn put(&self, spec: TaskSpec, folder: Option<&Path>) -> Result<TaskSpec> {
        let mut spec = self.placement.put(spec)?;
        if self.image.is_some() || self.requirements.is_some() {
            spec.clear_requirements_file();
        }
        spec.image = self.image.clone().unwrap_or(spec.image);
        match &self.requirements {
            Some(path) if requirements::is_project_file(path) => {
                let no_folder = || {
                    Failure::usage(
                        format!("{} needs a folder", path.display()),
                        "python SCRIPT, or a job file",
                    )
                };
                spec.set_requirements_file(LocalFiles.place(path, folder.ok_or_else(no_folder)?)?);
            }
            Some(path) => spec.set_requirements(fs::read_to_string(path).map_err(|error| {
                let cause = format!("failed to read {}: {error}", path.display());
                Failure::usage(cause, "--requirements FILE, as pip takes it")
            })?),
            None => {}
        }
        spec.secrets.extend(self.secrets.iter().cloned());
        spec.outputs.extend(self.outputs.iter().cloned());
        spec.optional_outputs.extend(self.optional_outputs.iter().cloned());
        Ok(spec)
    }
}
