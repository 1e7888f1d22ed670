//! Checks what the worker's Python can run. This happens once, before the worker registers, so that
//! a wrong interpreter fails at the start and not in every task.

use std::io::Read;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use slog::{Logger, warn};

use super::probe::{self, ProbeError};
use super::task_user;
use crate::config::WorkerConfig;
use crate::limits::INTERPRETER_PROBE_MS;
use crate::process::output::one_line;

/// Modules that `train` tasks need: the package raftgrid and its dependencies.
pub(crate) const PACKAGES: [&str; 7] =
    ["raftgrid", "numpy", "grpc", "google.protobuf", "safetensors", "google_crc32c", "blake3"];

/// Searches the modules without importing them, because importing takes a second.
const SCRIPT: &str = "\
import importlib.util as u, sys
def there(name):
    try:
        return u.find_spec(name) is not None
    except (ImportError, ValueError):
        return False
print('missing', *[name for name in sys.argv[1:] if not there(name)])
";

/// What an interpreter can run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Interpreter {
    /// `python` and `train` tasks.
    Ready,
    /// `python` tasks. These modules for `train` tasks are missing.
    Lacks(Vec<String>),
    /// Nothing, for this reason (one line).
    Unusable(String),
}

impl Interpreter {
    /// Checks `python` (a path, or a name to look up in PATH) with the `python_path` that tasks
    /// get.
    pub fn probe(python: &str, python_path: &str) -> Self {
        Self::probe_with(Command::new(python), python_path)
    }

    fn probe_with(python: Command, python_path: &str) -> Self {
        match ask(python, python_path) {
            Ok(missing) if missing.is_empty() => Self::Ready,
            Ok(missing) => Self::Lacks(missing),
            Err(cause) => Self::Unusable(one_line(&cause.to_string())),
        }
    }

    /// Task types that a worker with this interpreter can't run.
    pub fn unable(&self) -> Vec<String> {
        let types: &[&str] = match self {
            Self::Ready => &[],
            Self::Lacks(_) => &["train"],
            Self::Unusable(_) => &["python", "train"],
        };
        types.iter().map(|name| (*name).to_owned()).collect()
    }
}

/// The interpreter that the user chose can't run tasks.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnusablePython(String);

/// Checks the configured interpreter and stores which task types it can't run. Fails only if the
/// user chose the interpreter and it can't be used; `chosen` is that flag or key. Without a
/// usable default interpreter, the worker starts and accepts only tasks that don't need Python.
pub fn look_at_python(
    config: &mut WorkerConfig,
    chosen: Option<&str>,
    logger: &Logger,
) -> Result<(), UnusablePython> {
    let command = task_user::command(config.task_user.as_ref(), &config.python);
    let found = Interpreter::probe_with(command, &config.python_path);
    config.unable = found.unable();
    if config.engine.is_some() && found == Interpreter::Ready {
        config.package_folder = package_folder(config);
    }
    let python = &config.python;
    match (found, chosen) {
        (Interpreter::Ready, _) => {}
        (Interpreter::Unusable(cause), Some(flag)) => {
            return Err(UnusablePython(format!(
                "failed to use the interpreter {python}: {cause}; try: {flag} FILE, a Python \
                 with the package raftgrid"
            )));
        }
        (Interpreter::Unusable(cause), None) => {
            warn!(
                logger,
                "no usable python; this node accepts no python or train tasks";
                "python" => python,
                "cause" => cause
            );
        }
        (Interpreter::Lacks(missing), _) => {
            warn!(logger, "python packages are missing; this node accepts no train tasks";
                "python" => python, "missing" => missing.join(", "),
                "try" => "pip install ./ml-code");
        }
    }
    Ok(())
}

/// Returns where the package raftgrid is.
fn package_folder(config: &WorkerConfig) -> Option<PathBuf> {
    let script = "import importlib.util as u, sys; sys.path[0:1] = sys.argv[1].split(':') if \
                  sys.argv[1] else []; \
                  print(*u.find_spec('raftgrid').submodule_search_locations)";
    let mut command = task_user::command(config.task_user.as_ref(), &config.python);
    command.args(["-B", "-c", script, &config.python_path]);
    std::path::absolute(probe::output_of(command, INTERPRETER_PROBE_MS).ok()?.trim()).ok()
}

/// Whether a Python program failed because one of `PACKAGES` is missing. Then the node is at fault,
/// not the script.
pub(crate) fn lacks_package(reason: &str) -> bool {
    let Some((_, rest)) = reason.split_once("ModuleNotFoundError: No module named '") else {
        return false;
    };
    let Some((module, _)) = rest.split_once('\'') else { return false };
    PACKAGES.iter().any(|package| {
        let top = package.split('.').next().unwrap_or(package);
        module == *package || module == top || module.starts_with(&format!("{package}."))
    })
}

fn ask(mut command: Command, python_path: &str) -> Result<Vec<String>, ProbeError> {
    command
        .args(["-c", SCRIPT])
        .args(PACKAGES)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    // `--check-config` must not write files.
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    let inherited = std::env::var("PYTHONPATH").unwrap_or_default();
    let path: Vec<&str> =
        [python_path, &inherited].into_iter().filter(|part| !part.is_empty()).collect();
    if !path.is_empty() {
        command.env("PYTHONPATH", path.join(":"));
    }
    let mut child = command.spawn().map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => ProbeError::Absent,
        _ => ProbeError::Failed(error.to_string()),
    })?;
    let status = probe::wait(&mut child, INTERPRETER_PROBE_MS)?;
    // Both outputs are short and fit into the pipes, so the process didn't block on them.
    let mut stdout = String::new();
    let mut stderr = Vec::new();
    child.stdout.take().map(|mut pipe| pipe.read_to_string(&mut stdout));
    child.stderr.take().map(|mut pipe| pipe.read_to_end(&mut stderr));
    if !status.success() {
        let words = String::from_utf8_lossy(&stderr).into_owned();
        let last = words.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("no output");
        return Err(ProbeError::Failed(format!("{status}: {last}")));
    }
    let answer = stdout.lines().find_map(|line| line.strip_prefix("missing"));
    let answer = answer.ok_or_else(|| ProbeError::Failed("not a Python interpreter".to_owned()))?;
    Ok(answer.split_whitespace().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn program(folder: &tempfile::TempDir, text: &str) -> String {
        let path = folder.path().join("python");
        std::fs::write(&path, text).expect("writable");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("ours");
        path.display().to_string()
    }

    #[test]
    fn an_unusable_interpreter_runs_no_python_tasks() {
        let folder = tempfile::tempdir().expect("a folder");
        let cases = [
            ("/nowhere/python".to_owned(), "it does not exist"),
            (program(&folder, "#!/bin/sh\necho broken >&2\nexit 3\n"), "broken"),
        ];
        for (python, why) in cases {
            let found = Interpreter::probe(&python, "");
            assert!(
                matches!(&found, Interpreter::Unusable(cause) if cause.contains(why)),
                "{found:?}"
            );
            assert_eq!(found.unable(), ["python", "train"]);
        }
        let found = Interpreter::probe(&program(&folder, "#!/bin/sh\necho hello\n"), "");
        assert!(
            matches!(&found, Interpreter::Unusable(cause) if cause.contains("not a Python")),
            "{found:?}"
        );
    }

    #[test]
    fn missing_packages_are_named_and_rule_out_train_tasks() {
        let folder = tempfile::tempdir().expect("a folder");
        let found =
            Interpreter::probe(&program(&folder, "#!/bin/sh\necho missing raftgrid numpy\n"), "");
        assert_eq!(found, Interpreter::Lacks(vec!["raftgrid".to_owned(), "numpy".to_owned()]));
        assert_eq!(found.unable(), ["train"]);
        assert_eq!(
            Interpreter::probe(&program(&folder, "#!/bin/sh\necho missing\n"), ""),
            Interpreter::Ready
        );
    }

    #[test]
    fn modules_on_the_tasks_path_are_found() {
        // The packages of the Python that runs this test don't matter.
        let folder = tempfile::tempdir().expect("a folder");
        for package in PACKAGES {
            let path = folder.path().join(package.replace('.', "/"));
            std::fs::create_dir_all(&path).expect("writable");
            std::fs::write(path.join("__init__.py"), "").expect("writable");
        }
        std::fs::write(folder.path().join("google/__init__.py"), "").expect("writable");
        assert_eq!(
            Interpreter::probe("python3", &folder.path().display().to_string()),
            Interpreter::Ready
        );
    }

    #[test]
    fn only_the_packages_that_every_worker_must_have_are_the_node_s_fault() {
        assert!(lacks_package("ModuleNotFoundError: No module named 'raftgrid'"));
        assert!(lacks_package("ModuleNotFoundError: No module named 'google'"));
        assert!(lacks_package("ModuleNotFoundError: No module named 'numpy.linalg'"));
        assert!(!lacks_package("ModuleNotFoundError: No module named 'my_helper'"));
        assert!(!lacks_package("ModuleNotFoundError: No module named 'raftgrid_extras'"));
        assert!(!lacks_package("ValueError: No module named 'raftgrid'"));
    }
}
