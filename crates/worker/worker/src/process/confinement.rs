//! Resource limits of a task's processes, and the messages for tasks that exceed one.
//!
//! The memory limit applies to what all processes of an attempt have in use together. Its cgroup
//! enforces it, or else `supervisor`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use raftgrid_proto::v1::Limits;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};

use super::output::one_line;
use crate::machine::task_user::{self, TaskUser};

/// Seconds between the soft CPU limit (SIGXCPU, which a process may handle) and the hard one
/// (SIGKILL).
const CPU_GRACE_S: u64 = 2;

/// Limits that the shim sets before it becomes the program. 0 means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Confinement {
    /// The attempt's cgroup, if it has one.
    pub cgroup: Option<PathBuf>,
    /// CPU time of each process.
    pub cpu_seconds: u64,
    /// Open files of each process.
    pub open_files: u64,
    /// Size of each file that a process writes.
    pub file_bytes: u64,
    /// (user, group) of the processes, if they aren't the worker's.
    pub user: Option<(u32, u32)>,
}

impl Confinement {
    /// Selects the limits that the shim sets.
    pub(crate) fn from_limits(limits: &Limits, cgroup: Option<&Path>) -> Self {
        Self {
            cgroup: cgroup.map(Path::to_owned),
            cpu_seconds: limits.get_cpu_seconds(),
            open_files: limits.get_open_files(),
            file_bytes: limits.get_file_bytes(),
            user: None,
        }
    }

    pub(crate) fn with_user(self, user: Option<&TaskUser>) -> Self {
        Self { user: user.map(|user| (user.uid, user.gid)), ..self }
    }

    /// Returns the arguments for the shim's command line.
    pub(crate) fn words(&self) -> Vec<String> {
        let mut words = Vec::new();
        if let Some(cgroup) = &self.cgroup {
            words.extend(["--cgroup".to_owned(), cgroup.to_string_lossy().into_owned()]);
        }
        let numbers = [self.cpu_seconds, self.open_files, self.file_bytes];
        if numbers.iter().any(|number| *number > 0) {
            words.push("--limits".to_owned());
            words.push(numbers.map(|number| number.to_string()).join(","));
        }
        if let Some((uid, gid)) = self.user {
            words.extend(["--user".to_owned(), format!("{uid}:{gid}")]);
        }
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
        if let ["--limits", numbers, rest @ ..] = words {
            let numbers: Vec<u64> =
                numbers.split(',').map(str::parse).collect::<Result<_, _>>().ok()?;
            let [cpu_seconds, open_files, file_bytes] = numbers.try_into().ok()?;
            confinement = Self { cpu_seconds, open_files, file_bytes, ..confinement };
            words = rest;
        }
        if let ["--user", ids, rest @ ..] = words {
            let (uid, gid) = ids.split_once(':')?;
            confinement.user = Some((uid.parse().ok()?, gid.parse().ok()?));
            words = rest;
        }
        Some((confinement, words))
    }

    /// Sets the limits and then the user of this process and its children. Errors are one line.
    pub(crate) fn apply(&self) -> io::Result<()> {
        if let Some(cgroup) = &self.cgroup {
            // 0 means the writing process.
            fs::write(cgroup.join("cgroup.procs"), "0").map_err(|error| {
                io::Error::other(format!("failed to enter the cgroup: {error}"))
            })?;
        }
        let limits = [
            (Resource::Cpu, self.cpu_seconds, CPU_GRACE_S),
            (Resource::Nofile, self.open_files, 0),
            (Resource::Fsize, self.file_bytes, 0),
        ];
        for (resource, most, grace) in limits.into_iter().filter(|(_, most, _)| *most > 0) {
            // An unprivileged process can't exceed the existing hard limit.
            let ceiling = getrlimit(resource).maximum.unwrap_or(u64::MAX);
            let soft = most.min(ceiling);
            let hard = most.saturating_add(grace).min(ceiling);
            setrlimit(resource, Rlimit { current: Some(soft), maximum: Some(hard) }).map_err(
                |error| io::Error::other(format!("failed to set the limit {resource:?}: {error}")),
            )?;
        }
        if let Some((uid, gid)) = self.user {
            task_user::switch_to(uid, gid).map_err(|error| {
                io::Error::other(format!("failed to become user {uid}: {error}"))
            })?;
        }
        Ok(())
    }
}

/// Returns the reason for a failed task if it exceeded one of its limits. `said` is the reason that
/// its process gave.
pub(crate) fn exceeded_limit(
    limits: &Limits,
    oom_kills: u64,
    signal: Option<i32>,
    said: &str,
) -> Option<String> {
    let memory = limits.get_memory_bytes();
    if oom_kills > 0 {
        return Some(format!(
            "over its memory limit of {memory} bytes: the kernel ended {oom_kills} of its processes"
        ));
    }
    if limits.get_cpu_seconds() > 0 && signal == Some(Signal::XCPU.as_raw()) {
        return Some(format!("over its limit of {} s of processor time", limits.get_cpu_seconds()));
    }
    if limits.get_file_bytes() > 0 && signal == Some(Signal::XFSZ.as_raw()) {
        return Some(format!("over its limit of {} bytes of a file", limits.get_file_bytes()));
    }
    let any = |words: &[&str]| words.iter().any(|word| said.to_ascii_lowercase().contains(word));
    if limits.get_file_bytes() > 0 && any(&["file too large"]) {
        return Some(one_line(&format!(
            "over its limit of {} bytes of a file: {said}",
            limits.get_file_bytes()
        )));
    }
    if limits.get_open_files() > 0 && any(&["too many open files"]) {
        return Some(one_line(&format!(
            "over its limit of {} open files: {said}",
            limits.get_open_files()
        )));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_for_the_shim_parse_to_the_same_limits() {
        let all = Confinement {
            cgroup: Some(PathBuf::from("/sys/fs/cgroup/x")),
            cpu_seconds: 2,
            open_files: 3,
            file_bytes: 4,
            user: Some((5, 6)),
        };
        for confinement in
            [Confinement::default(), all.clone(), Confinement { cgroup: None, ..all }]
        {
            let mut words = confinement.words();
            words.push("exec".to_owned());
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            assert_eq!(Confinement::parse(&words), Some((confinement, &["exec"][..])));
        }
        assert_eq!(Confinement::parse(&["--limits", "1,2", "exec"]), None);
        assert_eq!(Confinement::parse(&["--limits", "1,2,x"]), None);
    }

    #[test]
    fn a_reason_names_a_limit_only_if_it_was_set_and_exceeded() {
        let mut limits = Limits::new();
        assert_eq!(exceeded_limit(&limits, 0, Some(24), "MemoryError"), None);
        limits.set_memory_bytes(100);
        limits.set_cpu_seconds(3);
        let said =
            |oom, signal, said| exceeded_limit(&limits, oom, signal, said).unwrap_or_default();
        assert!(said(1, Some(9), "").starts_with("over its memory limit of 100 bytes"));
        assert_eq!(said(0, None, "torch.OutOfMemoryError: CUDA out of memory."), "");
        assert_eq!(said(0, Some(24), ""), "over its limit of 3 s of processor time");
        assert_eq!(said(0, None, "ValueError: bad"), "");
        assert_eq!(said(0, Some(25), "OSError: [Errno 27] File too large"), "");
    }
}
