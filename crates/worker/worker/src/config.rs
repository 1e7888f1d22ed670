//! Configuration of a worker.

use std::io;
use std::path::PathBuf;

use raftgrid_proto::limits::SLOTS_MAX;
use raftgrid_proto::v1::Label;

use crate::machine::gpus::Gpu;
use crate::machine::task_user::TaskUser;

#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// Unique in the cluster.
    pub node_id: String,
    /// Folder of the worker's files. Each worker needs its own.
    pub dir: PathBuf,
    /// Tasks at once; 0 means one per core.
    pub slots: u32,
    /// The Python interpreter: a path, or a name to look up in PATH.
    pub python: String,
    /// Task types that this machine can't run. The scheduler doesn't assign them here.
    pub unable: Vec<String>,
    /// Added to the PYTHONPATH of tasks, after the bundle; may be empty.
    pub python_path: String,
    /// Where the slice port listens. An unspecified IP: the one that leads to the replicas.
    pub slice_address: std::net::SocketAddr,
    /// The binary with the subcommand `run-task`, which is workerd.
    pub shim: PathBuf,
    /// Matched by placement constraints.
    pub cloud_provider: String,
    /// Matched by placement constraints.
    pub region: String,
    /// Matched by placement constraints.
    pub labels: Vec<Label>,
    /// Time between SIGTERM and SIGKILL for cancelled and drained tasks, in milliseconds. Must be
    /// shorter than the leader's own grace period.
    pub stop_grace_ms: u64,
    /// How long a poll waits for a task, in milliseconds.
    pub poll_wait_ms: u64,
    /// The version that this worker reports to the cluster.
    pub version: String,
    /// Addresses (host:port) of the replicas that tasks get as RAFTGRID_ENDPOINTS.
    pub endpoints: Vec<String>,
    /// GPUs for tasks. Each is used by one attempt at a time.
    pub gpus: Vec<Gpu>,
    /// nvidia-smi found the GPUs, so health checks look for them again.
    pub gpus_are_real: bool,
    /// Credentials in this worker's environment that tasks inherit, although others don't.
    pub pass_env: Vec<String>,
    /// Folder of the jobs' virtual environments, which all workers of a machine may share. `None`
    /// means a folder below `dir`.
    pub venvs: Option<PathBuf>,
    /// `None`: tasks run as the worker's user.
    pub task_user: Option<TaskUser>,
}

impl WorkerConfig {
    /// Returns the defaults of the `lan` preset.
    pub fn new(node_id: impl Into<String>, dir: impl Into<PathBuf>, shim: impl Into<PathBuf>) -> Self {
        Self {
            node_id: node_id.into(),
            dir: dir.into(),
            slots: 0,
            python: "python3".to_owned(),
            unable: Vec::new(),
            python_path: String::new(),
            slice_address: ([0, 0, 0, 0], 0).into(),
            shim: shim.into(),
            cloud_provider: String::new(),
            region: String::new(),
            labels: Vec::new(),
            stop_grace_ms: 15_000,
            poll_wait_ms: 10_000,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            endpoints: Vec::new(),
            gpus: Vec::new(),
            gpus_are_real: false,
            pass_env: Vec::new(),
            venvs: None,
            task_user: None,
        }
    }

    /// Returns the number of slots, with 0 replaced by the number of cores.
    pub fn slots_or_cores(&self) -> u32 {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
        let slots = if self.slots == 0 { u32::try_from(cores).unwrap_or(1) } else { self.slots };
        slots.min(SLOTS_MAX)
    }

    /// Makes relative paths absolute, because tasks run in other folders. A name without `/` is
    /// looked up in PATH and stays as it is.
    pub(crate) fn make_paths_absolute(&mut self) -> io::Result<()> {
        let absolute = |path: &str| Ok(std::path::absolute(path)?.to_string_lossy().into_owned());
        if self.python.contains('/') {
            self.python = absolute(&self.python)?;
        }
        let folders = self.python_path.split(':').filter(|folder| !folder.is_empty()).map(absolute);
        self.python_path = folders.collect::<io::Result<Vec<_>>>()?.join(":");
        if let Some(venvs) = &mut self.venvs {
            *venvs = std::path::absolute(&*venvs)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_become_absolute_and_names_stay() {
        let folder = std::env::current_dir().expect("a folder").display().to_string();
        let mut config = WorkerConfig::new("w", "d", "s");
        config.make_paths_absolute().expect("there is a current folder");
        assert_eq!((config.python.as_str(), config.python_path.as_str()), ("python3", ""));
        (config.python, config.python_path) = (".venv/bin/python".to_owned(), "src:/lib".to_owned());
        config.make_paths_absolute().expect("there is a current folder");
        assert_eq!(config.python, format!("{folder}/.venv/bin/python"));
        assert_eq!(config.python_path, format!("{folder}/src:/lib"));
    }
}
