//! cgroups (v2) that enforce the limits of attempts.
//!
//! The worker can create them only if a cgroup was delegated to it (a systemd unit with
//! `Delegate=yes`, or a container) and no other process is in that cgroup. It finds out by trying,
//! once, when the first task with limits starts.
//!
//! A cgroup that passes controllers to its children can't contain processes itself. So the worker
//! moves into a child of its cgroup.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raftgrid_proto::v1::Limits;

/// Mount point of cgroup v2.
pub(crate) const ROOT: &str = "/sys/fs/cgroup";
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
/// Period of cpu.max, in microseconds.
const CPU_PERIOD_US: u64 = 100_000;
const REMOVALS: u32 = 100;

/// The worker's cgroup, which contains those of the attempts.
#[derive(Debug)]
pub(crate) struct Cgroups {
    base: PathBuf,
}

impl Cgroups {
    /// Prepares the worker's cgroup, which also contains the process `reaper`. `own` is the content
    /// of /proc/self/cgroup. Fails with the reason in one line if cgroups can't be used.
    pub(crate) fn open(root: &Path, own: &str, reaper: u32) -> io::Result<Self> {
        let path = own
            .lines()
            .find_map(|line| line.strip_prefix("0::"))
            .ok_or_else(|| io::Error::other("this worker is in no cgroup v2"))?;
        let base = root.join(path.trim_start_matches('/'));
        let has = fs::read_to_string(base.join("cgroup.controllers"))
            .map_err(|error| io::Error::other(format!("no cgroup v2: {error}")))?;
        let missing =
            CONTROLLERS.iter().find(|name| !has.split_whitespace().any(|word| word == **name));
        if let Some(missing) = missing {
            return Err(io::Error::other(format!(
                "the cgroup of this worker has no controller `{missing}`"
            )));
        }
        let leaf = base.join("worker");
        let step = |what: &str| {
            let what = what.to_owned();
            move |error: io::Error| io::Error::other(format!("failed to {what}: {error}"))
        };
        fs::create_dir_all(&leaf).map_err(step("make a cgroup"))?;
        // 0 means the writing process. The reaper may have ended.
        let _ = fs::write(leaf.join("cgroup.procs"), reaper.to_string());
        fs::write(leaf.join("cgroup.procs"), "0").map_err(step("enter a cgroup of its own"))?;
        if let Err(error) = fs::write(base.join("cgroup.subtree_control"), "+cpu +memory +pids") {
            // Move back. If that fails, only an unused folder remains.
            let _ = fs::write(base.join("cgroup.procs"), reaper.to_string());
            let _ = fs::write(base.join("cgroup.procs"), "0");
            let _ = fs::remove_dir(&leaf);
            return Err(io::Error::other(format!(
                "failed to give controllers to cgroups of tasks: {error}"
            )));
        }
        for entry in fs::read_dir(&base).into_iter().flatten().flatten() {
            // Left by an earlier worker. Its processes are dead.
            if entry.file_name().to_string_lossy().starts_with("task-") {
                let _ = fs::remove_dir(entry.path());
            }
        }
        Ok(Self { base })
    }

    /// Creates the cgroup `task-<name>` with these limits.
    pub(crate) fn make(&self, name: &str, limits: &Limits) -> io::Result<Cgroup> {
        let folder = self.base.join(format!("task-{name}"));
        fs::create_dir_all(&folder)?;
        let cgroup = Cgroup { folder };
        if limits.get_memory_bytes() > 0 {
            cgroup.set_limit("memory.max", &limits.get_memory_bytes().to_string())?;
            // A process that exceeds the limit ends the whole group. Without swap there is no
            // memory.swap.max.
            cgroup.set_limit("memory.oom.group", "1")?;
            let _ = cgroup.set_limit("memory.swap.max", "0");
        }
        if limits.get_processes() > 0 {
            cgroup.set_limit("pids.max", &limits.get_processes().to_string())?;
        }
        if limits.get_cpu_milli() > 0 {
            let quota_us = limits.get_cpu_milli().saturating_mul(CPU_PERIOD_US / 1_000);
            cgroup.set_limit("cpu.max", &format!("{quota_us} {CPU_PERIOD_US}"))?;
        }
        Ok(cgroup)
    }
}

/// The cgroup of one attempt. Dropping it kills all its processes.
#[derive(Debug)]
pub(crate) struct Cgroup {
    folder: PathBuf,
}

impl Cgroup {
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    fn write(&self, name: &str, value: &str) -> io::Result<()> {
        fs::write(self.folder.join(name), value)
    }

    /// Writes a limit and makes its file read-only. This stops only accidents if the task has the
    /// worker's user, because it can then change the mode.
    fn set_limit(&self, name: &str, value: &str) -> io::Result<()> {
        self.write(name, value)?;
        // The limit applies even if this fails.
        let _ = fs::set_permissions(self.folder.join(name), fs::Permissions::from_mode(0o444));
        Ok(())
    }

    /// Number of processes that the kernel killed because of the memory limit.
    pub(crate) fn oom_kills(&self) -> u64 {
        let events = fs::read_to_string(self.folder.join("memory.events")).unwrap_or_default();
        events
            .lines()
            .find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
            .unwrap_or(0)
    }

    /// Sends SIGKILL to all processes in the cgroup, including those being forked.
    pub(crate) fn kill(&self) {
        // The file exists since Linux 5.14. On older kernels, the process group and the attempt's
        // tag find the processes.
        let _ = self.write("cgroup.kill", "1");
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        self.kill();
        for _ in 0..REMOVALS {
            match fs::remove_dir(&self.folder) {
                Ok(()) => return,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return,
                // A process in the cgroup is still ending.
                Err(_) => std::thread::sleep(Duration::from_millis(2)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(controllers: &str) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a folder");
        let base = root.path().join("unit");
        fs::create_dir_all(base.join("task-4")).expect("writable");
        fs::write(base.join("cgroup.controllers"), controllers).expect("writable");
        root
    }

    #[test]
    fn limits_are_written_in_the_format_of_the_kernel() {
        let root = tree("cpuset cpu io memory pids\n");
        let cgroups =
            Cgroups::open(root.path(), "1:name=systemd:/x\n0::/unit\n", 0).expect("delegated");
        let base = root.path().join("unit");
        assert!(!base.join("task-4").exists(), "what a predecessor left is gone");
        let text = |name: &str| fs::read_to_string(base.join(name)).expect("written");
        assert_eq!(text("worker/cgroup.procs"), "0");
        assert_eq!(text("cgroup.subtree_control"), "+cpu +memory +pids");
        let limits =
            Limits { memory_bytes: 4_096, processes: 7, cpu_milli: 1_500, ..Default::default() };
        let cgroup = cgroups.make("9", &limits).expect("made");
        assert_eq!(
            (text("task-9/memory.max"), text("task-9/pids.max")),
            ("4096".to_owned(), "7".to_owned())
        );
        assert_eq!(text("task-9/cpu.max"), "150000 100000");
        assert_eq!(cgroup.oom_kills(), 0);
        fs::write(cgroup.folder().join("memory.events"), "low 0\noom 3\noom_kill 2\n")
            .expect("writable");
        assert_eq!(cgroup.oom_kills(), 2);
        cgroup.kill();
        assert_eq!(text("task-9/cgroup.kill"), "1");
        std::mem::forget(cgroup);
    }

    #[test]
    fn the_files_of_limits_are_read_only() {
        let root = tree("cpu memory pids\n");
        let cgroups = Cgroups::open(root.path(), "0::/unit\n", 0).expect("delegated");
        let limits =
            Limits { memory_bytes: 4_096, processes: 7, cpu_milli: 500, ..Limits::default() };
        let cgroup = cgroups.make("9", &limits).expect("made");
        for name in ["memory.max", "memory.oom.group", "memory.swap.max", "pids.max", "cpu.max"] {
            assert!(
                fs::metadata(cgroup.folder().join(name)).expect("written").permissions().readonly(),
                "{name}"
            );
        }
    }

    #[test]
    fn the_error_says_why_cgroups_cannot_be_used() {
        let root = tree("cpu pids\n");
        let why = |own: &str| {
            Cgroups::open(root.path(), own, 0).expect_err("no memory controller").to_string()
        };
        assert!(why("0::/unit\n").contains("`memory`"));
        assert!(why("0::/nowhere\n").contains("no cgroup v2"));
        assert!(why("4:memory:/unit\n").contains("no cgroup v2"));
    }
}
