//! The cgroup, the user and the sandbox of a task's processes.
//!
//! The memory limit applies to what all processes of an attempt have in use together. Its cgroup
//! enforces it, or else `supervisor`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::machine::task_user::{self, TaskUser};
use crate::sandbox::Sandbox;

/// The shim applies this before it becomes the program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Confinement {
    /// The attempt's cgroup, if it has one.
    pub cgroup: Option<PathBuf>,
    /// (user, group) of the processes, if they aren't the worker's.
    pub user: Option<(u32, u32)>,
    /// `None` if the processes see all that their user sees.
    pub sandbox: Option<Sandbox>,
}

impl Confinement {
    pub(crate) fn new(
        cgroup: Option<&Path>,
        user: Option<&TaskUser>,
        sandbox: Option<Sandbox>,
    ) -> Self {
        let user = user.map(|user| (user.uid, user.gid));
        Self { cgroup: cgroup.map(Path::to_owned), user, sandbox }
    }

    /// Returns the arguments for the shim's command line.
    pub(crate) fn words(&self) -> Vec<String> {
        let mut words = Vec::new();
        if let Some(cgroup) = &self.cgroup {
            words.extend(["--cgroup".to_owned(), cgroup.to_string_lossy().into_owned()]);
        }
        if let Some((uid, gid)) = self.user {
            words.extend(["--user".to_owned(), format!("{uid}:{gid}")]);
        }
        words.extend(self.sandbox.iter().flat_map(Sandbox::words));
        words
    }

    /// Parses these arguments at the start of `words` and returns the rest. Returns `None` if they
    /// are malformed.
    pub fn parse<'a>(words: &'a [&'a str]) -> Option<(Self, &'a [&'a str])> {
        let mut confinement = Self::default();
        let mut words = words;
        if let ["--cgroup", folder, rest @ ..] = words {
            confinement.cgroup = Some(PathBuf::from(folder));
            words = rest;
        }
        if let ["--user", ids, rest @ ..] = words {
            let (uid, gid) = ids.split_once(':')?;
            confinement.user = Some((uid.parse().ok()?, gid.parse().ok()?));
            words = rest;
        }
        if let Some((sandbox, rest)) = Sandbox::parse(words) {
            confinement.sandbox = Some(sandbox);
            words = rest;
        }
        Some((confinement, words))
    }

    /// Applies it to this process and its children. Errors are one line.
    pub(crate) fn apply(&self) -> io::Result<()> {
        if let Some(cgroup) = &self.cgroup {
            // 0 means the writing process.
            fs::write(cgroup.join("cgroup.procs"), "0").map_err(|error| {
                io::Error::other(format!("failed to enter the cgroup: {error}"))
            })?;
        }
        if let Some((uid, gid)) = self.user {
            task_user::switch_to(uid, gid).map_err(|error| {
                io::Error::other(format!("failed to become user {uid}: {error}"))
            })?;
        }
        let entered = self.sandbox.as_ref().map_or(Ok(()), Sandbox::enter);
        entered.map_err(|error| io::Error::other(format!("failed to confine the task: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_for_the_shim_parse_to_the_same_confinement() {
        let words = ["--sandbox", "mounts", "guest", "--hide", "/a", "--write", "/a/b"];
        let sandbox = Sandbox::parse(&words).map(|(sandbox, _)| sandbox);
        assert_eq!(sandbox.as_ref().map(Sandbox::words), Some(words.map(String::from).into()));
        let cgroup = Some(PathBuf::from("/sys/fs/cgroup/x"));
        let all = Confinement { cgroup, user: Some((5, 6)), sandbox };
        for confinement in
            [Confinement::default(), all.clone(), Confinement { cgroup: None, ..all }]
        {
            let mut words = confinement.words();
            words.push("exec".to_owned());
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            assert_eq!(Confinement::parse(&words), Some((confinement, &["exec"][..])));
        }
        assert_eq!(Confinement::parse(&["--user", "1", "exec"]), None);
        assert_eq!(Confinement::parse(&["--user", "1:x"]), None);
    }
}
