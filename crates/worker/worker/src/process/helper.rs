//! Programs that prepare an attempt, such as uv and podman. They stop with the attempt, and their
//! stderr goes into its log.

use std::path::Path;

use super::environment::Variables;
use super::task_data::SetupError;

pub(crate) struct Helper<'a> {
    pub(crate) argv: Vec<String>,
    pub(crate) folder: &'a Path,
    /// Defaults for variables that the worker doesn't have.
    pub(crate) variables: Variables,
    /// It runs as the worker's user, also if tasks have another one.
    pub(crate) is_privileged: bool,
    /// It runs no code of the task outside a container, and can't work in a sandbox.
    pub(crate) is_engine: bool,
}

impl<'a> Helper<'a> {
    pub(crate) fn new(folder: &'a Path, words: &[&str]) -> Self {
        let argv = words.iter().map(|word| (*word).to_owned()).collect();
        Self { argv, folder, variables: Variables::new(), is_privileged: false, is_engine: false }
    }
}

/// How a helper failed.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) code: i32,
    /// One line.
    pub(crate) reason: String,
}

/// Runs a helper, and returns its stdout. The outer error means that it couldn't start.
pub(crate) type Run<'a> =
    &'a mut dyn FnMut(Helper<'_>) -> Result<Result<String, Failed>, SetupError>;

/// Gives a key its value for the whole job, unless it has one or the value is empty. Returns the
/// value that counts.
pub(crate) type Pin<'a> = &'a dyn Fn(&str, &str) -> Result<String, SetupError>;
