//! Runs tasks on this machine: the trait `Host` that the runtime uses, and its implementation with
//! real processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crossbeam::channel::{Sender, bounded};
use raftgrid_os::clock::unix_ms;
use raftgrid_proto::exit_code;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{Limits, Task};
use rustix::fs::{FlockOperation, flock};
use slog::{Logger, info, warn};

use crate::config::WorkerConfig;
use crate::control_plane::ControlPlane;
use crate::executor::{Exit, LeaseId, StopReason, StopSignal};
use crate::files::bundle::Bundles;
use crate::files::folders;
use crate::files::logs::LogShipper;
use crate::files::venvs::Venvs;
use crate::generation;
use crate::limits::TASK_DIRS_KEPT;
use crate::machine::cgroup::{self, Cgroup, Cgroups};
use crate::machine::gpus::GpuPool;
use crate::machine::group_users::GroupUsers;
use crate::machine::task_user::{self, TaskUser};
use crate::process::attempt::{self, Control};
use crate::process::environment::{Variables, inherited};
use crate::process::guard::Guard;
use crate::process::orphans;
use crate::process::task_data::{SetupError, os_error};
use crate::table::TaskTable;

/// Runs tasks. Every `launch` is followed by exactly one `Exited`.
pub trait Host: Send {
    /// Starts a task. Doesn't block.
    fn launch(&mut self, lease: &LeaseId, task: Task);
    /// Signals the task's process group, now or as soon as it exists.
    fn stop(&mut self, lease: &LeaseId, signal: StopSignal, why: &StopReason);
    /// Frees what belongs to an attempt that is over.
    fn forget(&mut self, lease: &LeaseId);
}

/// An attempt's process group has ended.
#[derive(Debug)]
pub struct Exited {
    pub lease: LeaseId,
    pub exit: Exit,
}

/// Why a worker cannot start.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("failed to take the directory {0}: another worker uses it; give each worker a --dir of its own")]
    Busy(PathBuf),
    /// The disk failed, or a process of an earlier worker can't be killed.
    #[error("failed to prepare the directory {dir}: {cause}")]
    Io { dir: PathBuf, cause: std::io::Error },
}

/// State that all attempts share.
pub(crate) struct Shared {
    pub(crate) config: WorkerConfig,
    pub(crate) task_api_address: String,
    pub(crate) control_plane: Arc<dyn ControlPlane>,
    pub(crate) table: Arc<TaskTable>,
    pub(crate) bundles: Bundles,
    pub(crate) shipper: LogShipper,
    pub(crate) gpus: GpuPool,
    pub(crate) venvs: Venvs,
    pub(crate) logger: Logger,
    pub(crate) notes_folder: PathBuf,
    /// As in `WorkerDir`.
    pub(crate) generation: u64,
    /// Process id of the guard; 0 if there is none.
    guard: u32,
    cgroups: OnceLock<Option<Cgroups>>,
    /// `None` if tasks have the worker's user.
    users: Option<GroupUsers>,
    tasks_folder: PathBuf,
    homes_folder: PathBuf,
}

impl Shared {
    /// Returns the attempt's own folder.
    pub(crate) fn attempt_folder(&self, lease: &LeaseId) -> PathBuf {
        self.tasks_folder.join(lease.file_name())
    }

    /// Returns the folder with the attempt's access file, which is also its HOME if tasks have their own
    /// user. It is outside the attempt's folder, so that it is never part of an output.
    pub(crate) fn home(&self, lease: &LeaseId) -> PathBuf {
        self.homes_folder.join(lease.file_name())
    }

    /// Returns the variables that all processes of the attempt start from.
    pub(crate) fn variables(&self, lease: &LeaseId, user: Option<&TaskUser>) -> Variables {
        let mut variables = inherited(&self.config.pass_env);
        if let Some(user) = user {
            user.add_variables(&mut variables, &self.home(lease));
        }
        variables
    }

    /// Returns the user of a task, if that isn't the worker's.
    pub(crate) fn user_of(&self, task: &Task) -> Result<Option<TaskUser>, SetupError> {
        let user = self.users.as_ref().map(|users| users.of(group_of(task.get_principal())));
        user.transpose().map_err(os_error("choose a user for the task's group"))
    }

    /// Creates a cgroup if `limits` need one. Returns `None` if they don't, or if this machine has
    /// no usable cgroups.
    pub(crate) fn cgroup(&self, lease: &LeaseId, limits: &Limits) -> Option<Cgroup> {
        let (memory, processes, cpu) = (limits.get_memory_bytes(), limits.get_processes(), limits.get_cpu_milli());
        if memory == 0 && processes == 0 && cpu == 0 {
            return None;
        }
        let cgroups = self.cgroups.get_or_init(|| {
            let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
            let found = Cgroups::open(Path::new(cgroup::ROOT), &own, self.guard);
            match &found {
                Ok(_) => info!(self.logger, "task limits are enforced by cgroups"),
                Err(why) => info!(self.logger, "no cgroups: memory limits apply to each process by itself, \
                    process and CPU limits are not enforced"; "why" => %why),
            }
            found.ok()
        });
        match cgroups.as_ref()?.make(&lease.file_name(), limits) {
            Ok(cgroup) => Some(cgroup),
            Err(error) => {
                warn!(self.logger, "failed to create a cgroup, the task runs without one"; "epoch" => lease.epoch, "error" => %error);
                None
            }
        }
    }
}

/// Starts the thread that deletes folders of earlier attempts. Deleting a folder with a million
/// files must not delay the executor, which renews the leases of all tasks. The thread ends when
/// the sender is dropped.
fn start_folder_gc(tasks_folder: PathBuf) -> std::io::Result<Sender<BTreeSet<u64>>> {
    // One waiting request is enough: it covers everything that finished while a folder was being
    // deleted.
    let (orders, inbox) = bounded::<BTreeSet<u64>>(1);
    std::thread::Builder::new().name("cleanup".to_owned()).spawn(move || {
        for running in inbox {
            prune(&tasks_folder, &running);
        }
    })?;
    Ok(orders)
}

/// Deletes the folders of the oldest attempts that have ended. Folders are named by
/// [`LeaseId::file_name`], which begins with the epoch.
fn prune(tasks_folder: &Path, running: &BTreeSet<u64>) {
    let entries = fs::read_dir(tasks_folder).into_iter().flatten().flatten();
    let mut folders: Vec<(u64, PathBuf)> = entries
        .filter_map(|entry| Some((entry.file_name().to_str()?.split('-').next()?.parse().ok()?, entry.path())))
        .filter(|(epoch, _)| !running.contains(epoch))
        .collect();
    folders.sort_unstable();
    for (_, folder) in folders.iter().take(folders.len().saturating_sub(TASK_DIRS_KEPT)) {
        // A folder that can't be deleted now is tried again after the next task.
        let _ = folders::remove(folder);
    }
}

/// Exclusive use of a worker's directory. No other worker uses it, and all processes of earlier
/// workers are dead.
pub struct WorkerDir {
    path: PathBuf,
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
        let generation = generation::next(&path.join("generation"), unix_ms()).map_err(failed)?;
        Ok(Self { path, generation, _lock: lock })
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
    exits: Sender<Exited>,
    folder_gc: Sender<BTreeSet<u64>>,
    logger: Logger,
    // Dropped before the directory is free for the next worker.
    _guard: Option<Guard>,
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
        exits: Sender<Exited>,
        logger: &Logger,
    ) -> Result<Self, HostError> {
        let failed = |cause| HostError::Io { dir: config.dir.clone(), cause };
        let (notes_folder, tasks_folder) = (dir.join("run"), dir.join("tasks"));
        let bundles = Bundles::new(dir.join("bundles")).map_err(failed)?;
        let (homes_folder, venvs) = (dir.join("homes"), config.venvs.clone().unwrap_or_else(|| dir.join("venvs")));
        folders::make_empty(&homes_folder).map_err(failed)?;
        let mut users = None;
        if let Some(user) = &config.task_user {
            let entrances = vec![dir.path.clone(), tasks_folder.clone(), homes_folder.clone(), venvs.clone()];
            // A worker that was killed has left the folders of its attempts open.
            for entry in fs::read_dir(&tasks_folder).map_err(failed)?.flatten() {
                task_user::close(&entry.path()).map_err(failed)?;
            }
            entrances.iter().try_for_each(|folder| task_user::let_all_through(folder)).map_err(failed)?;
            users = Some(GroupUsers::new(user.clone(), dir.join("users"), entrances).map_err(failed)?);
        } else if rustix::process::geteuid().is_root() {
            warn!(
                logger,
                "tasks run as root and can do anything on this machine; \
                set --task-user, or --worker-task-user for controld"
            );
        }
        let shipper = LogShipper::start(control_plane.clone(), logger).map_err(failed)?;
        let folder_gc = start_folder_gc(tasks_folder.clone()).map_err(failed)?;
        let guard = Guard::start(&config.shim, &notes_folder, dir.generation());
        let guard = guard.map_err(|error| {
            warn!(logger, "failed to start the guard: if this worker is killed, processes that its tasks started may \
                continue until it starts again"; "error" => %error);
        });
        let guard = guard.ok();
        let shared = Shared {
            gpus: GpuPool::new(&config.gpus),
            venvs: Venvs::new(venvs, config.python.clone()),
            logger: logger.clone(),
            cgroups: OnceLock::new(),
            config,
            task_api_address,
            control_plane,
            table,
            bundles,
            shipper,
            notes_folder,
            generation: dir.generation(),
            guard: guard.as_ref().map_or(0, Guard::pid),
            users,
            tasks_folder,
            homes_folder,
        };
        let logger = logger.clone();
        Ok(Self {
            shared: Arc::new(shared),
            running: BTreeMap::new(),
            exits,
            folder_gc,
            logger,
            _guard: guard,
            _dir: dir,
        })
    }
}

impl Host for ProcessHost {
    fn launch(&mut self, lease: &LeaseId, task: Task) {
        let control = Arc::new(Control::default());
        self.running.insert(lease.clone(), control.clone());
        let (shared, exits, lease) = (self.shared.clone(), self.exits.clone(), lease.clone());
        let id = lease.clone();
        let started = std::thread::Builder::new().name(format!("task-{}", lease.epoch)).spawn(move || {
            // An attempt that panics must end like any other. Otherwise its slot and its lease stay
            // taken.
            let run = catch_unwind(AssertUnwindSafe(|| attempt::run(&shared, &lease, &task, &control)));
            let exit = run.unwrap_or_else(|_| {
                SetupError::new(exit_code::OS, "the worker failed to run the task; see its log for the panic").exit()
            });
            let (folder, home) = (shared.attempt_folder(&lease), shared.home(&lease));
            // Fails if the worker is ending.
            let _ = exits.send(Exited { lease, exit });
            attempt::clean(&folder, &home);
        });
        if let Err(error) = started {
            let reason = format!("failed to start a thread for the task: {error}");
            let exit = Exit { code: exit_code::TRY_AGAIN, reason, ..Exit::default() };
            let _ = self.exits.send(Exited { lease: id, exit });
        }
    }

    fn stop(&mut self, lease: &LeaseId, signal: StopSignal, why: &StopReason) {
        info!(self.logger, "stopping task"; "task_id" => &lease.task_id, "epoch" => lease.epoch,
            "signal" => ?signal, "why" => %why);
        let context = self.shared.table.find(lease);
        match (why, context) {
            (StopReason::Fenced | StopReason::Revoked, Some(context)) => context.fence(),
            (StopReason::Cancelled | StopReason::Drained | StopReason::TimedOut(_), Some(context)) => {
                context.ask_to_stop(&why.to_string())
            }
            (_, None) => {}
        }
        if let Some(control) = self.running.get(lease) {
            if matches!(why, StopReason::Fenced | StopReason::Revoked) {
                control.lose();
            }
            control.stop(signal);
        }
    }

    fn forget(&mut self, lease: &LeaseId) {
        self.shared.table.remove(lease);
        self.running.remove(lease);
        // If the queue is full, the waiting request covers this attempt too.
        let _ = self.folder_gc.try_send(self.running.keys().map(|lease| lease.epoch).collect());
    }
}

impl Drop for ProcessHost {
    fn drop(&mut self) {
        for control in self.running.values() {
            control.stop(StopSignal::Kill);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_folders_and_those_of_running_attempts_are_kept() {
        let folder = tempfile::tempdir().expect("a folder");
        let lease = |epoch| LeaseId { task_id: format!("task {epoch}"), epoch };
        let last = TASK_DIRS_KEPT as u64 + 10;
        (1..=last).for_each(|epoch| fs::create_dir(folder.path().join(lease(epoch).file_name())).expect("writable"));
        prune(folder.path(), &BTreeSet::from([3]));
        let exists = |epoch: &u64| folder.path().join(lease(*epoch).file_name()).exists();
        let kept: Vec<u64> = (1..=last).filter(exists).collect();
        let expected: Vec<u64> = [3].into_iter().chain(11..=last).collect();
        assert_eq!(kept, expected);
    }
}
