//! Chooses the interpreter of this machine's worker.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use raftgrid_local_cluster::launch::{self, missing_modules};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::Output;

use super::home::{Home, PYTHON};

/// Returns the absolute path of the interpreter that the user has named.
pub(super) fn given(python: &Path) -> Result<PathBuf> {
    launch::python(Some(python))
}

/// Prefers the environment into which the wheel was installed. After the installation of the Debian
/// packages, it makes an environment with their wheel.
pub(super) fn choose(home: &Home, named: Option<&Path>, output: Output) -> Result<PathBuf> {
    if let Some(python) = named {
        return given(python);
    }
    let program = std::env::current_exe().unwrap_or_default();
    if let Some(environment) = launch::environment_of(&program) {
        return Ok(environment.join("bin/python"));
    }
    let python = launch::python(None)?;
    if missing_modules(&python, &["raftgrid"])?.is_empty() {
        return Ok(python);
    }
    let Some(wheel) = packaged_wheel(&program) else {
        output.note(format_args!(
            "warning: {} has no package raftgrid, so this machine can't train; try: --python FILE",
            python.display()
        ));
        return Ok(python);
    };
    let environment = home.path(PYTHON);
    output.note(format_args!("installing the Python package into {}", environment.display()));
    run(Command::new(python).args(["-m", "venv", "--system-site-packages"]).arg(&environment))?;
    install(home, &wheel)?;
    Ok(own_python(home))
}

/// If `choose` has made an environment, this gives it the package of the installed release. pip
/// does nothing if it has that version.
pub(super) fn upgrade(home: &Home) -> Result<()> {
    let program = std::env::current_exe().unwrap_or_default();
    match packaged_wheel(&program) {
        Some(wheel) if own_python(home).exists() => install(home, &wheel),
        _ => Ok(()),
    }
}

fn own_python(home: &Home) -> PathBuf {
    home.path(PYTHON).join("bin/python")
}

fn install(home: &Home, wheel: &Path) -> Result<()> {
    run(Command::new(own_python(home)).args(["-m", "pip", "install", "--quiet"]).arg(wheel))
}

fn packaged_wheel(program: &Path) -> Option<PathBuf> {
    let folder = program.parent()?.with_file_name("share/raftgrid");
    let mut files = fs::read_dir(folder).ok()?.flatten().map(|entry| entry.path());
    files.find(|file| file.extension().is_some_and(|ending| ending == "whl"))
}

fn run(command: &mut Command) -> Result<()> {
    let failed = |cause: &str| {
        Failure::new(
            format!("failed to install the Python package: {cause}"),
            "check pip's access to a package index, or --python FILE with the package raftgrid",
        )
    };
    let output = command.stdin(Stdio::null()).output().map_err(|it| failed(&it.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Err(failed(printed.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default()))
}
