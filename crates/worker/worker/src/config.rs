//! Configuration of a worker.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use raftgrid_proto::limits::SLOTS_MAX;
use raftgrid_proto::v1::Label;

use crate::machine::engine::Engine;
use crate::machine::gpu_device::Gpu;
use crate::machine::offer;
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
    /// Time between SIGTERM and SIGKILL for cancelled and drained tasks, in milliseconds.
    pub stop_grace_ms: u64,
    /// The version that this worker reports to the cluster.
    pub version: String,
    /// Addresses (host:port) of the replicas that tasks get as RAFTGRID_ENDPOINTS.
    pub endpoints: Vec<String>,
    /// GPUs for tasks, as of the start. Each is used by one attempt at a time.
    pub gpus: Vec<Gpu>,
    /// They aren't simulated, so health checks ask the driver.
    pub gpus_are_real: bool,
    /// The machine had NVML at the start.
    pub has_gpu_library: bool,
    /// The machine has GPUs, but their driver failed at the start.
    pub has_broken_gpus: bool,
    /// Numbers or UUIDs of the GPUs that the worker may use. `None`: what its environment says.
    pub allowed_gpus: Option<Vec<String>>,
    /// The most that the worker offers, in thousandths of a core. `None`: all that it was given.
    pub cpu_milli: Option<u64>,
    /// The same for memory.
    pub memory_bytes: Option<u64>,
    /// Bytes of the cached inputs that no task uses.
    pub cache_bytes: u64,
    /// IP address or host name at which the other members of a gang reach this machine.
    pub address: String,
    /// The worker ends after so long without a task, in milliseconds.
    pub idle_exit_ms: Option<u64>,
    /// Set by a signal that drains the worker at once. Slurm sends it to the tasks, too, so they
    /// may end before the drain begins.
    pub is_signalled: Arc<AtomicBool>,
    /// The machine will end once this file exists.
    pub notice_file: Option<PathBuf>,
    /// The metadata service of `cloud_provider`. It isn't asked if this is empty or `off`.
    pub metadata_url: String,
    /// [`watch_notices`](crate::watch_notices) sets them.
    pub notices: crate::Notices,
    /// Runs the tasks that have an image.
    pub engine: Option<Engine>,
    /// Folders that tasks with an image see, too.
    pub mounts: Vec<String>,
    /// The folder of the Python package raftgrid, for tasks with an image.
    pub package_folder: Option<PathBuf>,
    /// It runs only the tasks of these groups. Empty: all.
    pub accepted_groups: Vec<String>,
    /// File with the digests of the code that it runs. `None`: it runs any code.
    pub accepted_code: Option<PathBuf>,
    /// It refuses a task if the submitter knows the task's seed.
    pub requires_privacy: bool,
    /// Credentials in this worker's environment that tasks inherit, although others don't.
    pub pass_env: Vec<String>,
    /// The principal of the machine's user. `None`: tasks aren't confined.
    pub owner: Option<String>,
    /// Folders beside `dir` that confined tasks don't see.
    pub private_dirs: Vec<PathBuf>,
    /// Folder of the jobs' virtual environments, which all workers of a machine may share. `None`
    /// means a folder below `dir`.
    pub venvs: Option<PathBuf>,
    /// Has the working folders of tasks with checkpoints. Its real path is the same on all workers.
    pub checkpoint_dir: PathBuf,
    /// `None`: tasks run as the worker's user.
    pub task_user: Option<TaskUser>,
}

impl WorkerConfig {
    /// Such a worker lets only what a task has declared leave its machine.
    pub(crate) fn is_at_site(&self) -> bool {
        let has_label = self.labels.iter().any(|label| label.key == raftgrid_proto::sites::LABEL);
        has_label || self.accepted_code.is_some() || self.requires_privacy
    }

    /// Returns the defaults of the `lan` preset.
    pub fn new(
        node_id: impl Into<String>,
        dir: impl Into<PathBuf>,
        shim: impl Into<PathBuf>,
    ) -> Self {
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
            version: env!("CARGO_PKG_VERSION").to_owned(),
            endpoints: Vec::new(),
            gpus: Vec::new(),
            gpus_are_real: false,
            has_gpu_library: false,
            has_broken_gpus: false,
            allowed_gpus: None,
            cpu_milli: None,
            memory_bytes: None,
            cache_bytes: 100 << 30,
            address: String::new(),
            idle_exit_ms: None,
            is_signalled: Arc::default(),
            notice_file: None,
            metadata_url: String::new(),
            notices: crate::Notices::default(),
            engine: None,
            mounts: Vec::new(),
            package_folder: None,
            accepted_groups: Vec::new(),
            accepted_code: None,
            requires_privacy: false,
            pass_env: Vec::new(),
            owner: None,
            private_dirs: Vec::new(),
            venvs: None,
            checkpoint_dir: "/var/tmp".into(),
            task_user: None,
        }
    }

    /// Returns the number of slots, with 0 replaced by the number of cores.
    pub fn slots_or_cores(&self) -> u32 {
        let cores = u32::try_from(offer::cpu_milli(self.cpu_milli) / 1_000).unwrap_or(1).max(1);
        let slots = if self.slots == 0 { cores } else { self.slots };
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
        self.mounts =
            self.mounts.iter().map(|folder| absolute(folder)).collect::<io::Result<_>>()?;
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
        config.python = ".venv/bin/python".to_owned();
        config.python_path = "src:/lib".to_owned();
        config.make_paths_absolute().expect("there is a current folder");
        assert_eq!(config.python, format!("{folder}/.venv/bin/python"));
        assert_eq!(config.python_path, format!("{folder}/src:/lib"));
    }
}
