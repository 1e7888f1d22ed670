//! What the attempts of a worker share: settings, connections, folders and caches.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crossbeam::channel::Sender;
use parking_lot::Mutex;
use raftgrid_base::hex;
use raftgrid_proto::exit_code;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{Limits, Task};
use sha2::{Digest, Sha256};
use slog::{Logger, info, warn};

use crate::config::WorkerConfig;
use crate::control_plane::ControlPlane;
use crate::executor::{Input, LeaseId};
use crate::files::bundle::Bundles;
use crate::files::disk;
use crate::files::home::Home;
use crate::files::inputs::Inputs;
use crate::files::left_files::LeftFiles;
use crate::files::venvs::Venvs;
use crate::files::workspace;
use crate::machine::cgroup::{self, Cgroup, Cgroups};
use crate::machine::group_users::GroupUsers;
use crate::machine::task_user::TaskUser;
use crate::process::environment::{Variables, activate, inherited};
use crate::process::task_data::{SetupError, os_error};
use crate::sandbox::plan::Plan;
use crate::sandbox::{Method, NoMethod};
use crate::table::TaskTable;

pub(crate) struct Shared {
    pub(crate) config: WorkerConfig,
    pub(crate) task_api_address: String,
    pub(crate) control_plane: Arc<dyn ControlPlane>,
    pub(crate) table: Arc<TaskTable>,
    pub(crate) bundles: Bundles,
    pub(crate) venvs: Venvs,
    pub(crate) inputs: Inputs,
    pub(crate) logger: Logger,
    pub(crate) notes_folder: PathBuf,
    /// As in `WorkerDir`.
    pub(crate) generation: u64,
    /// Process id of the reaper; 0 if there is none.
    pub(crate) reaper: u32,
    pub(crate) cgroups: OnceLock<Option<Cgroups>>,
    /// `None` if tasks have the worker's user.
    pub(crate) users: Option<GroupUsers>,
    /// How tasks are confined, or why they can't be. `None` if they needn't be.
    pub(crate) sandbox: Option<Result<Method, NoMethod>>,
    pub(crate) left_files: LeftFiles,
    pub(crate) venvs_folder: PathBuf,
    pub(crate) tasks_folder: PathBuf,
    pub(crate) homes_folder: PathBuf,
    pub(crate) caches_folder: PathBuf,
    /// The attempts that need their folders, by `LeaseId::file_name`, with their caches.
    pub(crate) running: Mutex<BTreeMap<String, PathBuf>>,
    /// Tells the executor about the ends of attempts.
    pub(crate) exits: Sender<Input>,
}

impl Shared {
    /// Returns the attempt's own folder.
    pub(crate) fn attempt_folder(&self, lease: &LeaseId) -> PathBuf {
        self.tasks_folder.join(lease.file_name())
    }

    /// Returns the folder of the attempt's `Home`.
    pub(crate) fn home(&self, lease: &LeaseId) -> PathBuf {
        self.homes_folder.join(lease.file_name())
    }

    /// Returns the folder that outlives the attempts of a group. Text from users is never part of a
    /// path.
    pub(crate) fn cache(&self, group: &str) -> PathBuf {
        self.caches_folder.join(hex::encode(&Sha256::digest(group)[..8]))
    }

    /// Returns the variables that all processes of an attempt start from.
    pub(crate) fn variables(&self, home: &Home, user: Option<&TaskUser>) -> Variables {
        let mut variables = inherited(&self.config.pass_env);
        if let Some(user) = user {
            user.add_variables(&mut variables, &home.folder);
            variables.insert("XDG_CACHE_HOME".to_owned(), home.cache.display().to_string());
            variables.insert(
                "APPTAINER_CACHEDIR".to_owned(),
                home.cache.join("apptainer").display().to_string(),
            );
        }
        if let Some(plan) = &home.plan {
            plan.add_variables(&mut variables);
        }
        variables.insert("TMPDIR".to_owned(), home.tmpdir.display().to_string());
        activate(&mut variables, Path::new(&self.config.python));
        variables
    }

    /// Deletes what no attempt needs, until `needed` bytes fit on the disk. What is cheapest to
    /// lose goes first. The attempt `caller` has no process yet, so it needs no cache.
    pub(crate) fn free_space(&self, needed: u64, caller: Option<&LeaseId>) {
        let remove_ended = || {
            disk::remove_ended(&self.tasks_folder, needed, &|it| {
                self.running.lock().contains_key(it)
            })
        };
        remove_ended();
        workspace::prune(&self.config.checkpoint_dir, 0);
        let is_short = || disk::is_short_of(&self.tasks_folder, needed);
        self.inputs.prune(&is_short);
        if is_short() {
            self.venvs.prune(&is_short);
        }
        if is_short() {
            self.give_up_caches(caller);
            remove_ended();
        }
    }

    /// Moves the content of unused caches among the folders of ended attempts, while no task can
    /// start.
    fn give_up_caches(&self, caller: Option<&LeaseId>) {
        let running = self.running.lock();
        let caller = caller.map(LeaseId::file_name);
        let is_unused = |cache: &PathBuf| {
            running.iter().all(|(name, it)| it != cache || Some(name) == caller.as_ref())
        };
        let list = |folder: &Path| {
            fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
        };
        for entry in list(&self.caches_folder).filter(is_unused).flat_map(|cache| list(&cache)) {
            let aside = self.tasks_folder.join(format!("0-{}", crate::random::random_token()));
            // What can't be moved now is tried again later.
            let _ = if entry.is_dir() && !entry.is_symlink() {
                fs::rename(&entry, aside)
            } else {
                fs::remove_file(&entry)
            };
        }
    }

    /// Returns the confinement of a task, if it needs one. Returns the task to the scheduler if it
    /// can't have it.
    pub(crate) fn plan_of(&self, task: &Task, home: &Home) -> Result<Option<Plan>, SetupError> {
        let owner = self.config.owner.as_deref().unwrap_or_default();
        // A task without a principal comes from the admin of a replica's machine.
        let is_guest = ![owner, ""].contains(&task.get_principal());
        match &self.sandbox {
            Some(Ok(method)) => Plan::new(&self.config, *method, is_guest, &home.folder)
                .map(Some)
                .map_err(os_error("make a home folder")),
            Some(Err(why)) if is_guest => {
                let node = &self.config.node_id;
                let why = format!("node {node} runs only the tasks of {owner}: {why}");
                Err(SetupError::new(exit_code::TRY_AGAIN, why))
            }
            Some(Err(_)) | None => Ok(None),
        }
    }

    /// Returns the user of a task, if that isn't the worker's.
    pub(crate) fn user_of(&self, task: &Task) -> Result<Option<TaskUser>, SetupError> {
        let user = self.users.as_ref().map(|users| users.of(group_of(task.get_principal())));
        user.transpose().map_err(os_error("choose a user for the task's group"))
    }

    /// Creates a cgroup if `limits` need one. Returns `None` if they don't, or if this machine has
    /// no usable cgroups.
    pub(crate) fn cgroup(&self, lease: &LeaseId, limits: &Limits) -> Option<Cgroup> {
        let memory = limits.get_memory_bytes();
        let processes = limits.get_processes();
        let cpu = limits.get_cpu_milli();
        if memory == 0 && processes == 0 && cpu == 0 {
            return None;
        }
        let cgroups = self.cgroups.get_or_init(|| {
            let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
            let found = Cgroups::open(Path::new(cgroup::ROOT), &own, self.reaper);
            match &found {
                Ok(_) => info!(self.logger, "task limits are enforced by cgroups"),
                Err(why) => {
                    info!(self.logger, "no cgroups: the worker measures memory itself, and \
                    process and CPU limits are not enforced"; "why" => %why)
                }
            }
            found.ok()
        });
        match cgroups.as_ref()?.make(&lease.file_name(), limits) {
            Ok(cgroup) => Some(cgroup),
            Err(error) => {
                warn!(
                    self.logger,
                    "failed to create a cgroup, the task runs without one";
                    "epoch" => lease.epoch,
                    "error" => %error
                );
                None
            }
        }
    }
}
