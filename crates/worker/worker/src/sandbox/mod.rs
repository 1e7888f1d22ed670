//! Confines tasks that run as the worker's own user (decision 0091).
//!
//! The worker plans a [`View`] of the files for each attempt. The shim then gives it to the process
//! with a mount namespace, or else with Landlock.

mod capabilities;
mod landlock;
mod mounts;
mod own_home;
pub(crate) mod plan;
mod view;

use std::io;
use std::path::Path;
use std::process::Command;

use crate::limits::USER_PROBE_MS;
use crate::machine::probe;

pub use view::{Access, View};

/// How the kernel keeps a task from files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Hidden files don't exist for the task.
    Mounts,
    /// It can't open them. For systems that give ordinary users no namespaces.
    Landlock,
}

/// Why each method has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("its system has no way to confine tasks ({})", .0.join("; "))]
pub(crate) struct NoMethod(Vec<String>);

/// What the shim applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sandbox {
    pub method: Method,
    /// Whether the task belongs to another user than the machine's owner.
    pub is_guest: bool,
    pub view: View,
}

const METHODS: [(&str, Method); 2] = [("mounts", Method::Mounts), ("landlock", Method::Landlock)];
const ACCESSES: [(&str, Access); 3] =
    [("--hide", Access::None), ("--read", Access::Read), ("--write", Access::Write)];

fn word_of<T: PartialEq>(words: &[(&str, T)], value: &T) -> String {
    let found = words.iter().find(|(_, it)| it == value);
    found.map(|(word, _)| (*word).to_owned()).unwrap_or_default()
}

fn value_of<T: Copy>(words: &[(&str, T)], word: &str) -> Option<T> {
    words.iter().find(|(it, _)| *it == word).map(|(_, value)| *value)
}

impl Sandbox {
    /// Returns the arguments for the shim's command line.
    pub(crate) fn words(&self) -> Vec<String> {
        let role = if self.is_guest { "guest" } else { "owner" };
        let mut words = vec!["--sandbox".to_owned(), word_of(&METHODS, &self.method), role.into()];
        for (path, access) in self.view.rules() {
            words.extend([word_of(&ACCESSES, &access), path.to_string_lossy().into_owned()]);
        }
        words
    }

    /// Parses these arguments at the start of `words`, and returns the rest.
    pub(crate) fn parse<'a>(words: &'a [&'a str]) -> Option<(Self, &'a [&'a str])> {
        let ["--sandbox", method, role, rest @ ..] = words else { return None };
        let mut view = View::default();
        let mut rest = rest;
        while let [flag, path, later @ ..] = rest
            && let Some(access) = value_of(&ACCESSES, flag)
        {
            view.set(path.into(), access);
            rest = later;
        }
        Some((Self { method: value_of(&METHODS, method)?, is_guest: *role == "guest", view }, rest))
    }

    /// Confines this process and its children. Runs in the shim, which has only one thread.
    pub(crate) fn enter(&self) -> io::Result<()> {
        let is_root = rustix::process::geteuid().is_root();
        match self.method {
            Method::Mounts => mounts::enter(&self.view, !is_root || self.is_guest)?,
            Method::Landlock => landlock::enter(&self.view)?,
        }
        capabilities::give_up(is_root && !self.is_guest)
    }
}

/// Returns the first method that hides `dir` from a process here, or else why none does.
pub(crate) fn find_method(shim: &Path, dir: &Path) -> Result<Method, NoMethod> {
    let mut causes = Vec::new();
    for (name, method) in METHODS {
        let mut view = View::default();
        view.set(dir.to_owned(), Access::None);
        let mut command = Command::new(shim);
        command.args(["run-task", "--parent", &std::process::id().to_string(), "--tag", "1"]);
        command.args(Sandbox { method, is_guest: true, view }.words()).current_dir("/");
        command.args(["exec", "--", "/bin/sh", "-c", r#"! (: < "$0") 2> /dev/null"#]);
        command.arg(dir.join("lock"));
        match probe::output_of(command, USER_PROBE_MS) {
            Ok(_) => return Ok(method),
            Err(error) => causes.push(format!("{name}: {error}")),
        }
    }
    Err(NoMethod(causes))
}
