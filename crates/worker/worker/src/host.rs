//! Runs tasks on this machine: the trait `Host` that the runtime uses, and its implementation with
//! real processes.

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use crossbeam::channel::Sender;
use parking_lot::Mutex;
use raftgrid_os::clock::unix_ms;
use raftgrid_proto::exit_code;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::node_labels::{ONLY_BECAUSE, ONLY_FOR};
use raftgrid_proto::v1::{Label, Task};
use rustix::fs::{FlockOperation, flock};
use slog::{Logger, info, warn};

use crate::config::WorkerConfig;
use crate::control_plane::ControlPlane;
use crate::executor::{Exit, Input, LeaseId, StopReason, StopSignal};
use crate::files::bundle::Bundles;
use crate::files::home::Home;
use crate::files::inputs::Inputs;
use crate::files::left_files::LeftFiles;
use crate::files::venvs::Venvs;
use crate::files::{disk, folders};
use crate::generation;
use crate::limits::{CLEANUP_EVERY_MS, FIND_OWNERS_EVERY_MS, LABEL_VALUE_CHARS};
use crate::machine::group_users::GroupUsers;
use crate::machine::task_user;
use crate::process::attempt;
use crate::process::control::Control;
use crate::process::orphans;
use crate::process::reaper::Reaper;
use crate::process::standby::{Standby, own_name};
use crate::process::task_data::SetupError;
use crate::sandbox::{self, Method, NoMethod};
use crate::shared::Shared;
use crate::table::TaskTable;

/// Runs tasks. Every `launch` is followed by exactly one `Input::Exited`.
pub trait Host: Send {
    /// Starts a task. Doesn't block.
    fn launch(&mut self, lease: &LeaseId, task: Task);
    /// Signals the task's processes, now or as soon as they exist.
    fn stop(&mut self, lease: &LeaseId, signal: StopSignal, why: &StopReason);
    /// Stops the task's processes with SIGSTOP, or lets them continue.
    fn freeze(&mut self, lease: &LeaseId, is_frozen: bool);
    /// Frees what belongs to an attempt that is over.
    fn forget(&mut self, lease: &LeaseId);
    /// Fetches what this attempt on another node needs, and stops that work for any other one.
    fn stand_by(&mut self, lease: Option<LeaseId>);
}

/// Why a worker cannot start.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error(
        "failed to take the directory {0}: another worker uses it; give each worker a --dir of \
         its own"
    )]
    Busy(PathBuf),
    /// The disk failed, or a process of an earlier worker can't be killed.
    #[error("failed to prepare the directory {dir}: {cause}")]
    Io { dir: PathBuf, cause: std::io::Error },
}

/// Starts the thread that frees the disk. Deleting a folder with a million files must not delay the
/// executor, which renews the leases of all tasks. The thread ends with the host and its attempts.
fn start_cleanup(shared: Weak<Shared>) -> std::io::Result<()> {
    let asker = shared.clone();
    repeat("cleanup", CLEANUP_EVERY_MS, move || shared.upgrade().map(|it| it.free_space(0, None)))?;
    // A call can take long, and the disk must not fill up in that time.
    repeat("left-files", FIND_OWNERS_EVERY_MS, move || {
        let shared = asker.upgrade()?;
        shared.left_files.remove_orphans(&*shared.control_plane, &shared.config.node_id);
        Some(())
    })
}

/// Runs `step` on a thread of its own, until it returns `None`.
fn repeat(
    name: &str,
    pause_ms: u64,
    step: impl Fn() -> Option<()> + Send + 'static,
) -> std::io::Result<()> {
    let run = move || {
        while step().is_some() {
            std::thread::sleep(Duration::from_millis(pause_ms));
        }
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// Exclusive use of a worker's directory. No other worker uses it, and all processes of earlier
/// workers are dead.
pub struct WorkerDir {
    path: PathBuf,
    /// As in `Shared`.
    sandbox: Option<Result<Method, NoMethod>>,
    /// Increases with each worker that uses the directory.
    generation: u64,
    /// Locked while the directory is in use.
    _lock: fs::File,
}

impl WorkerDir {
    /// Locks the directory, creates it if necessary, and kills the processes that an earlier worker
    /// left.
    pub fn take(dir: &Path, logger: &Logger) -> Result<Self, HostError> {
        let failed = |cause| HostError::Io { dir: dir.to_owned(), cause };
        folders::make_private(dir).map_err(failed)?;
        // Tasks run in other folders, so the paths they get must be absolute.
        let path = dir.canonicalize().map_err(failed)?;
        let lock = fs::File::create(path.join("lock")).map_err(failed)?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(HostError::Busy(dir.to_owned()));
        }
        // Only with the lock, because the tasks of a running worker may need to pass through.
        raftgrid_os::durable::restrict_to_owner(dir, logger);
        for folder in ["run", "tasks"] {
            folders::make_private(&path.join(folder)).map_err(failed)?;
        }
        let killed = orphans::kill_all(&path.join("run")).map_err(failed)?;
        if killed > 0 {
            warn!(logger, "killed processes of an earlier worker"; "count" => killed);
        }
        // The worker must be able to start on a disk that its tasks have filled.
        for home in fs::read_dir(path.join("homes")).into_iter().flatten().flatten() {
            Home::remove(&home.path());
        }
        disk::remove_ended(&path.join("tasks"), 0, &|_| false);
        let generation = generation::next(&path.join("generation"), unix_ms()).map_err(failed)?;
        Ok(Self { path, generation, sandbox: None, _lock: lock })
    }

    /// Finds out how to keep tasks from this directory. If nothing does, the node gets labels that
    /// reserve it for its owner.
    pub(crate) fn choose_sandbox(&mut self, config: &mut WorkerConfig, logger: &Logger) {
        // A user of their own keeps tasks from all that belongs to the worker's user.
        let Some(owner) = config.owner.clone().filter(|_| config.task_user.is_none()) else {
            return;
        };
        match self.sandbox.insert(sandbox::find_method(&config.shim, &self.path)) {
            Ok(method) => info!(logger, "tasks are confined"; "method" => ?method),
            Err(why) => {
                warn!(logger, "this node runs only the tasks of {owner}: {why}");
                let why = why.to_string().chars().take(LABEL_VALUE_CHARS).collect();
                let label = |(key, value): (&str, String)| Label {
                    key: key.to_owned(),
                    value,
                    ..Label::default()
                };
                config.labels.extend([(ONLY_FOR, owner), (ONLY_BECAUSE, why)].map(label));
            }
        }
    }

    /// The generation of this worker: greater than that of every earlier worker in this directory.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the path of a folder or file in the directory.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

/// Runs tasks as processes, with their files below the worker's directory.
pub struct ProcessHost {
    shared: Arc<Shared>,
    running: BTreeMap<LeaseId, Arc<Control>>,
    standby: Option<Standby>,
    logger: Logger,
    // Dropped before the directory is free for the next worker.
    _reaper: Option<Reaper>,
    _dir: WorkerDir,
}

impl ProcessHost {
    /// Creates a host. Tasks get `task_api_address` as RAFTGRID_TASK_API.
    pub fn new(
        config: WorkerConfig,
        dir: WorkerDir,
        task_api_address: String,
        control_plane: Arc<dyn ControlPlane>,
        table: Arc<TaskTable>,
        exits: Sender<Input>,
        logger: &Logger,
    ) -> Result<Self, HostError> {
        let failed = |cause| HostError::Io { dir: config.dir.clone(), cause };
        let notes_folder = dir.join("run");
        let tasks_folder = dir.join("tasks");
        let bundles = Bundles::new(dir.join("bundles")).map_err(failed)?;
        let homes_folder = dir.join("homes");
        let venvs = config.venvs.clone().unwrap_or_else(|| dir.join("venvs"));
        folders::make_empty(&homes_folder).map_err(failed)?;
        let inputs_folder = dir.join("inputs");
        let caches_folder = dir.join("caches");
        let inputs = Inputs::open(inputs_folder.clone(), config.cache_bytes).map_err(failed)?;
        let mut users = None;
        if let Some(user) = &config.task_user {
            let entrances =
                [&dir.path, &tasks_folder, &homes_folder, &venvs, &inputs_folder, &caches_folder];
            let entrances = Vec::from(entrances.map(PathBuf::clone));
            reset_permissions(&tasks_folder, &entrances).map_err(failed)?;
            users =
                Some(GroupUsers::new(user.clone(), dir.join("users"), entrances).map_err(failed)?);
        } else if rustix::process::geteuid().is_root() && dir.sandbox.is_none() {
            warn!(
                logger,
                "tasks run as root and can do anything on this machine; \
                set --task-user, or task_user in the file of --worker-config"
            );
        }
        let reaper = start_reaper(&config, &notes_folder, dir.generation(), logger);
        let shared = Arc::new(Shared {
            inputs,
            caches_folder,
            running: Mutex::default(),
            exits,
            sandbox: dir.sandbox.clone(),
            left_files: LeftFiles::open(dir.join("kept")).map_err(failed)?,
            venvs_folder: venvs.clone(),
            venvs: Venvs::new(venvs, config.python.clone()),
            logger: logger.clone(),
            cgroups: OnceLock::new(),
            config,
            task_api_address,
            control_plane,
            table,
            bundles,
            notes_folder,
            generation: dir.generation(),
            reaper: reaper.as_ref().map_or(0, Reaper::pid),
            users,
            tasks_folder,
            homes_folder,
        });
        start_cleanup(Arc::downgrade(&shared))
            .map_err(|cause| HostError::Io { dir: dir.path.clone(), cause })?;
        let logger = logger.clone();
        Ok(Self {
            shared,
            running: BTreeMap::new(),
            standby: None,
            logger,
            _reaper: reaper,
            _dir: dir,
        })
    }
}

/// Lets the users of tasks pass through the `entrances`, but not into the folders of old attempts.
fn reset_permissions(tasks_folder: &Path, entrances: &[PathBuf]) -> std::io::Result<()> {
    // A worker that was killed has left the folders of its attempts open.
    for entry in fs::read_dir(tasks_folder)?.flatten() {
        task_user::close(&entry.path())?;
    }
    entrances.iter().try_for_each(|folder| task_user::let_all_through(folder))
}

fn start_reaper(
    config: &WorkerConfig,
    notes: &Path,
    generation: u64,
    logger: &Logger,
) -> Option<Reaper> {
    let reaper = Reaper::start(&config.shim, notes, generation);
    if let Err(error) = &reaper {
        warn!(logger, "failed to start the reaper: if this worker is killed, processes that \
                       its tasks started may continue until it starts again"; "error" => %error);
    }
    reaper.ok()
}

impl Host for ProcessHost {
    fn launch(&mut self, lease: &LeaseId, task: Task) {
        let control = Arc::new(Control::default());
        self.running.insert(lease.clone(), control.clone());
        let shared = self.shared.clone();
        let lease = lease.clone();
        let id = lease.clone();
        shared.running.lock().insert(lease.file_name(), shared.cache(group_of(&task.principal)));
        let started =
            std::thread::Builder::new().name(format!("task-{}", lease.epoch)).spawn(move || {
                // An attempt that panics must end like any other. Otherwise its slot and its lease
                // stay taken.
                let run = catch_unwind(AssertUnwindSafe(|| {
                    attempt::run(&shared, &lease, &task, &control)
                }));
                let exit = run.unwrap_or_else(|_| {
                    SetupError::new(
                        exit_code::OS,
                        "the worker failed to run the task; see its log for the panic",
                    )
                    .exit()
                });
                let folder = shared.attempt_folder(&lease);
                let home = shared.home(&lease);
                // Fails if the worker is ending.
                let _ = shared.exits.send(Input::Exited { lease: lease.clone(), exit });
                attempt::clean(&folder, &home);
                shared.running.lock().remove(&lease.file_name());
            });
        if let Err(error) = started {
            self.shared.running.lock().remove(&id.file_name());
            let reason = format!("failed to start a thread for the task: {error}");
            let exit = Exit { code: exit_code::TRY_AGAIN, reason, ..Exit::default() };
            let _ = self.shared.exits.send(Input::Exited { lease: id, exit });
        }
    }

    fn stop(&mut self, lease: &LeaseId, signal: StopSignal, why: &StopReason) {
        info!(self.logger, "stopping task"; "task_id" => &lease.task_id, "epoch" => lease.epoch,
            "signal" => ?signal, "why" => %why);
        let context = self.shared.table.find(lease);
        match (why, context) {
            (StopReason::Fenced | StopReason::Revoked, Some(context)) => context.fence(),
            (
                StopReason::Cancelled | StopReason::Drained | StopReason::TimedOut(_),
                Some(context),
            ) => context.ask_to_stop(&why.to_string()),
            (_, None) => {}
        }
        if let Some(control) = self.running.get(lease) {
            if matches!(why, StopReason::Fenced | StopReason::Revoked) {
                control.lose();
            }
            control.stop(signal);
        }
    }

    fn freeze(&mut self, lease: &LeaseId, is_frozen: bool) {
        let what = if is_frozen {
            "freezing task: its lease was not renewed"
        } else {
            "task continues: it has its lease"
        };
        warn!(self.logger, "{}", what; "task_id" => &lease.task_id, "epoch" => lease.epoch);
        if let Some(control) = self.running.get(lease) {
            control.freeze(is_frozen);
        }
    }

    fn forget(&mut self, lease: &LeaseId) {
        self.shared.table.remove(lease);
        self.running.remove(lease);
    }

    fn stand_by(&mut self, lease: Option<LeaseId>) {
        if self.standby.as_ref().map(|standby| &standby.lease) != lease.as_ref() {
            self.standby = None;
            // An earlier try may still use the folder. The next heartbeat repeats the lease.
            let is_free =
                |it: &LeaseId| !self.shared.running.lock().contains_key(&own_name(it).file_name());
            self.standby = lease.filter(is_free).map(|it| Standby::start(self.shared.clone(), it));
        }
    }
}

impl Drop for ProcessHost {
    fn drop(&mut self) {
        for control in self.running.values() {
            control.stop(StopSignal::Kill);
        }
        // This machine may get no worker again, as after a batch job.
        self.shared.left_files.remove_workspaces();
    }
}
