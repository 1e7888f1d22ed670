//! The flags that describe the environment, the outputs and the placement of a task.

use std::path::{Path, PathBuf};

use raftgrid_config::text_file;
use raftgrid_job_files::{Files, LocalFiles, requirements};
use raftgrid_proto::limits::REQUIREMENTS_BYTES_MAX;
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
        if let Some(path) = &self.requirements {
            put_requirements(&mut spec, path, folder)?;
        }
        spec.secrets.extend(self.secrets.iter().cloned());
        spec.outputs.extend(self.outputs.iter().cloned());
        spec.optional_outputs.extend(self.optional_outputs.iter().cloned());
        Ok(spec)
    }
}

/// A file in the task's folder travels with it, so that uv finds the files that it names. Of
/// another file, only the text travels.
fn put_requirements(spec: &mut TaskSpec, path: &Path, folder: Option<&Path>) -> Result<()> {
    let needs_folder = || {
        Failure::usage(
            format!("{} needs the files around it, but the task doesn't get them", path.display()),
            "--folder DIR or a job file, with the script and this file in one folder",
        )
    };
    let inside = folder.and_then(|folder| LocalFiles.place(path, folder).ok());
    if let Some(inside) = inside.filter(|_| path.is_file()) {
        spec.clear_requirements();
        spec.set_requirements_file(inside);
        return Ok(());
    }
    if requirements::is_project_file(path) && path.is_file() {
        return Err(needs_folder());
    }
    let text = text_file::read(path, REQUIREMENTS_BYTES_MAX).map_err(|error| {
        let cause = format!("failed to read {}: {error}", path.display());
        Failure::usage(cause, "--requirements FILE, as pip takes it, in the folder of the script")
    })?;
    if text.lines().any(includes_relative_file) {
        return Err(needs_folder());
    }
    spec.set_requirements(text);
    Ok(())
}

/// The worker would look for that file in the task's folder, and might find another one.
fn includes_relative_file(line: &str) -> bool {
    let options = ["--requirement", "--constraint", "-r", "-c"];
    let file = options.iter().find_map(|option| line.trim().strip_prefix(option));
    let file = file.map(|file| file.trim_start_matches([' ', '\t', '=']));
    file.is_some_and(|file| !file.starts_with('/') && !file.contains("://"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_packages_keeps_its_place_among_the_files_that_it_names() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("deps/gpu.txt");
        std::fs::create_dir(folder.path().join("deps")).expect("writable");
        std::fs::write(&path, "-r base.txt\n").expect("writable");
        let put = |path: &Path, folder| {
            let flags = SpecFlags { requirements: Some(path.into()), ..SpecFlags::default() };
            flags.put(TaskSpec::new(), folder).map_err(|failure| failure.to_string())
        };
        let spec = put(&path, Some(folder.path())).expect("it is inside");
        assert_eq!((spec.get_requirements_file(), spec.get_requirements()), ("deps/gpu.txt", ""));
        assert!(put(&path, None).is_err_and(|error| error.contains("needs the files around it")));
        assert!(put("/dev/zero".as_ref(), None).is_err_and(|error| error.contains("16 KiB")));
    }
}
