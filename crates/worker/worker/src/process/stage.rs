//! Prepares an attempt before its process starts: its folder, code, inputs, arguments and
//! environment.
//!
//! Each attempt gets a folder and a copy of the bundle of its own, so that it never sees files that
//! another attempt wrote.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgrid_proto::aggregators;
use raftgrid_proto::exit_code;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::inputs::PLACEHOLDER;
use raftgrid_proto::v1::{GangPlace, Job, Task};

use super::container::{self, Container, Mount};
use super::control::Control;
use super::environment::{self, Variables, add_python, add_task_variables, add_threads};
use super::gang::{NCCL_SETTINGS, Place};
use super::helper::{Pin, Run};
use super::island;
use super::rank_files::RankFiles;
use super::task_data::{PythonWorkload, SetupError, Workload, os_error, plan, script_path};
use super::task_inputs::{self, INPUTS_FOLDER, ResolvedInput, WorkingLinks};
use crate::checkpoints::attempt::CheckpointAttempt;
use crate::checkpoints::folder::CheckpointFolder;
use crate::checkpoints::member::Member;
use crate::control_plane::{ControlPlane, control_plane_of};
use crate::executor::LeaseId;
use crate::files::home::Home;
use crate::files::input_request::InputRequest;
use crate::files::inputs::Input;
use crate::files::logs::AttemptLog;
use crate::files::packages::{self, Project};
use crate::files::venvs::Venv;
use crate::holder::Holder;
use crate::machine::engine::Engine;
use crate::machine::task_user::TaskUser;
use crate::machine::{offer, policy};
use crate::sandbox::Sandbox;
use crate::sandbox::plan::Plan;
use crate::shared::Shared;
use crate::table::{TaskContext, TaskFacts};

/// Folder in the attempt's folder with its copy of the bundle.
pub(crate) const CODE_FOLDER: &str = "code";

/// What the shim runs.
pub(crate) enum Program {
    Exec(Vec<String>),
    Matmul { n: usize, seed: u64 },
}

/// Everything that is needed to start the process.
pub(crate) struct Staged {
    pub(crate) program: Program,
    pub(crate) variables: Variables,
    /// The process's working directory.
    pub(crate) folder: PathBuf,
    pub(crate) stdin: Option<String>,
    pub(crate) context: Arc<TaskContext>,
    /// Whether the program needs the packages of the worker's Python.
    pub(crate) is_python: bool,
    /// Whether its files must stay here: the worker is at a site, or the job is private.
    pub(crate) stays_at_site: bool,
    /// The cache keeps them while this exists.
    pub(crate) inputs: Vec<Arc<Input>>,
    pub(crate) input_links: WorkingLinks,
    pub(crate) container: Option<Container>,
    /// What the task sees. An engine of containers doesn't enter it, and hides more by itself.
    pub(crate) sandbox: Option<Sandbox>,
    /// `None` unless it is a script for torchrun, or Python in a gang.
    pub(super) rank_files: Option<RankFiles>,
    /// Keeps the virtual environment from being removed.
    _venv: Option<Venv>,
}

impl Staged {
    /// Whether the process changes its user by itself.
    pub(crate) fn is_privileged(&self) -> bool {
        self.container.as_ref().is_some_and(|container| container.engine == Engine::Podman)
    }
}

/// An attempt that is being prepared.
pub(crate) struct Stage<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) lease: &'a LeaseId,
    pub(crate) task: &'a Task,
    pub(crate) control: &'a Control,
    pub(crate) folder: &'a Path,
    pub(crate) home: &'a Home,
    pub(crate) log: &'a AttemptLog,
    pub(crate) user: Option<&'a TaskUser>,
    /// Values by name.
    pub(crate) secrets: &'a Variables,
}

/// The code of a task on this machine.
struct Code<'a> {
    /// The interpreter.
    python: String,
    /// The folder with the job's files, if it has any.
    bundle: Option<&'a Path>,
    rank_files: Option<&'a RankFiles>,
}

impl<'a> Stage<'a> {
    /// Prepares the attempt. `run` executes helper programs. An attempt with a checkpoint folder
    /// also gets the member that follows it.
    pub(crate) fn prepare(&self, run: Run<'_>) -> Result<(Staged, Option<Member<'a>>), SetupError> {
        let Self { shared, lease, task, control, folder, .. } = *self;
        let plan = plan(task.get_task_type(), task.get_task_data())?;
        let control_plane = control_plane_of(&shared.control_plane, lease);
        let job = matches!(plan, Workload::Train(_))
            .then(|| control.retry(|| control_plane.job(task.get_job_id())))
            .transpose()?;
        let code = folder.join(CODE_FOLDER);
        let digest = self.fetch_bundle(control_plane.as_ref(), &code)?;
        let resolved =
            task_inputs::resolve(shared, task, &plan, self.user, &*control_plane, control)?;
        self.check_policy(&plan, job.as_ref(), &digest, &resolved)?;
        let bundle = (!digest.is_empty()).then_some(code.as_path());
        let pin =
            |key: &str, value: &str| control.retry(|| shared.control_plane.pin(lease, key, value));
        let venv = self.venv(bundle, &digest, &pin, run)?;
        let inputs =
            task_inputs::fetch(shared, lease, task, &resolved, &folder.join(INPUTS_FOLDER))?;
        let mut container = self.container(&plan, &inputs, &pin, run)?;
        let member = self.join_checkpoints(&plan, control_plane.as_ref())?;
        let workspace = member.as_ref().map(|member| member.folder.working_folder());
        if let (Some(container), Some(workspace)) = (&mut container, &workspace) {
            container.mounts.push(Mount::same(workspace, true));
        }
        let bundle = bundle.map(|own| workspace.as_deref().unwrap_or(own));

        let (mut variables, python) = self.environment(container.is_some(), venv.as_ref());
        let rank_files = self.rank_files(&plan)?;
        let code = Code { python, bundle, rank_files: rank_files.as_ref() };
        let (mut program, stdin) =
            self.program(&plan, job.as_ref(), &code, member.as_ref(), &mut variables)?;
        if venv.is_some() {
            environment::activate(&mut variables, Path::new(&code.python));
        }
        let context = Arc::new(context(shared, lease, task, job.as_ref(), &plan));
        let token = crate::random::random_token();
        self.add_variables(&mut variables, &plan, job.as_ref(), container.as_ref());
        self.add_own_variables(&mut variables, &context, &token, digest);
        member.iter().for_each(|member| self.add_resume(member, &mut program, &mut variables));
        let folder = workspace.as_deref().or(bundle).unwrap_or(folder).to_owned();
        let input_links = WorkingLinks::create(task, &resolved, &inputs, &folder)?;
        self.name_inputs_folder(&plan, &mut program);
        if let (Some(container), Program::Exec(argv)) = (&container, &mut program) {
            self.enter_container(container, &folder, argv, &mut variables)?;
        }
        shared.table.insert(token, context.clone());
        let staged = Staged {
            sandbox: self.sandbox(&folder, &inputs, venv.as_ref()),
            program,
            variables,
            folder,
            stdin,
            context,
            is_python: plan.python().is_some() && container.is_none(),
            stays_at_site: self.stays_at_site(job.as_ref()),
            inputs,
            input_links,
            container,
            rank_files,
            _venv: venv,
        };
        Ok((staged, member))
    }

    /// Fetches only what outlives the attempt: its code, inputs, packages and image.
    pub(super) fn fetch_ahead(&self, pin: Pin<'_>, run: Run<'_>) -> Result<(), SetupError> {
        let Self { shared, lease, task, control, folder, user, .. } = *self;
        let plan = plan(task.get_task_type(), task.get_task_data())?;
        let control_plane = control_plane_of(&shared.control_plane, lease);
        let code = folder.join(CODE_FOLDER);
        let digest = self.fetch_bundle(control_plane.as_ref(), &code)?;
        let resolved = task_inputs::resolve(shared, task, &plan, user, &*control_plane, control)?;
        self.check_policy(&plan, None, &digest, &resolved)?;
        // Without the secrets of its index, an installation could find other packages.
        if task.get_spec().secrets.is_empty() {
            self.venv((!digest.is_empty()).then_some(code.as_path()), &digest, pin, run)?;
        }
        self.container(&plan, &[], pin, run)?;
        task_inputs::fetch(shared, lease, task, &resolved, &folder.join(INPUTS_FOLDER)).map(drop)
    }

    fn stays_at_site(&self, job: Option<&Job>) -> bool {
        self.shared.config.is_at_site() || job.is_some_and(|job| job.get_spec().get_train().private)
    }

    fn rank_files(&self, plan: &Workload) -> Result<Option<RankFiles>, SetupError> {
        let processes = match plan {
            Workload::Torchrun(torchrun) => torchrun.nproc_per_node,
            Workload::Python(_) if self.task.has_gang_place() => 1,
            _ => return Ok(None),
        };
        let files = RankFiles::create(&self.home.folder, processes, self.user);
        files.map(Some).map_err(os_error("write the launcher"))
    }

    /// Replaces `{inputs}` in the arguments of a task that has inputs.
    fn name_inputs_folder(&self, plan: &Workload, program: &mut Program) {
        let Program::Exec(argv) = program else { return };
        if plan.inputs().next().is_some() {
            let folder = self.folder.join(INPUTS_FOLDER).display().to_string();
            argv.iter_mut().for_each(|word| *word = word.replace(PLACEHOLDER, &folder));
        }
    }

    /// Tells the program of the checkpoint from which it resumes.
    fn add_resume(&self, member: &Member<'_>, program: &mut Program, variables: &mut Variables) {
        let Program::Exec(argv) = program else { return };
        argv.extend(member.folder.resume_args(&self.task.get_spec().get_checkpoints().resume_args));
        let checkpoint = member.folder.checkpoint().unwrap_or_default();
        variables.insert("RAFTGRID_CHECKPOINT".to_owned(), checkpoint);
    }

    /// `folder` is the working folder.
    fn sandbox(
        &self,
        folder: &Path,
        inputs: &[Arc<Input>],
        venv: Option<&Venv>,
    ) -> Option<Sandbox> {
        let python = venv.map(|venv| PathBuf::from(venv.python()));
        let venv = python.as_deref().and_then(|python| python.parent()?.parent());
        let readable = Vec::from_iter(inputs.iter().map(|input| input.path.as_path()).chain(venv));
        let writable = [self.folder, folder, &self.home.folder, &self.home.cache];
        Some(self.home.plan.as_ref()?.with(&writable, &readable))
    }

    /// Returns the variables that the task starts from, and its interpreter.
    fn environment(&self, has_image: bool, venv: Option<&Venv>) -> (Variables, String) {
        let of_worker = self.shared.variables(self.home, self.user);
        if has_image {
            return (self.variables_in_container(of_worker), "python3".to_owned());
        }
        (of_worker, venv.map_or_else(|| self.shared.config.python.clone(), Venv::python))
    }

    /// Replaces the command and the variables with those of the engine.
    fn enter_container(
        &self,
        container: &Container,
        folder: &Path,
        argv: &mut Vec<String>,
        variables: &mut Variables,
    ) -> Result<(), SetupError> {
        let file = self.home.variables_file();
        container::write_variables(&file, variables, self.user)
            .map_err(os_error("write the task's variables"))?;
        *argv = container.argv(std::mem::take(argv), folder, &file, self.user);
        *variables = match container.engine {
            Engine::Podman => environment::for_podman(),
            Engine::Apptainer => self.shared.variables(self.home, self.user),
        };
        Ok(())
    }

    /// Restores the checkpoint folder, if the task has one, and waits for the other members. It
    /// comes after all other preparations, so that their programs start at the same time.
    fn join_checkpoints(
        &self,
        plan: &Workload,
        control_plane: &dyn ControlPlane,
    ) -> Result<Option<Member<'a>>, SetupError> {
        let Self { shared, lease, task, control, log, user, .. } = *self;
        if !task.get_spec().has_checkpoints() {
            return Ok(None);
        }
        let nodes = place_of(task).map_or(1, |place| place.world_size);
        let ranks = match plan {
            Workload::Torchrun(torchrun) => Some(torchrun.nproc_per_node.saturating_mul(nodes)),
            _ => None,
        };
        let view = self.home.plan.as_ref().map(Plan::view);
        let attempt = CheckpointAttempt { shared, lease, task, control, log, user, view };
        let copy_code = |target: &Path| self.fetch_bundle(control_plane, target).map(drop);
        let folder = CheckpointFolder::prepare(attempt, ranks, &copy_code)?;
        Member::join(attempt, folder).map(Some)
    }

    /// Copies the task's code into the folder `code`. Returns its digest, or "" if it has none.
    fn fetch_bundle(
        &self,
        control_plane: &dyn ControlPlane,
        code: &Path,
    ) -> Result<String, SetupError> {
        let artifact = self.task.get_spec().get_bundle_artifact();
        if artifact.is_empty() {
            return Ok(String::new());
        }
        let request = InputRequest {
            name: "bundle",
            artifact,
            group: group_of(self.task.get_principal()),
            user: self.user,
            control_plane,
            control: self.control,
        };
        self.shared.bundles.copy_to(&request.resolve()?, control_plane, code)
    }

    /// Returns `None` if the task uses the machine's Python.
    fn venv(
        &self,
        bundle: Option<&Path>,
        bundle_digest: &str,
        pin: Pin<'_>,
        run: Run<'_>,
    ) -> Result<Option<Venv>, SetupError> {
        let project = Project {
            task: self.task,
            attempt_folder: self.folder,
            bundle,
            bundle_digest,
            user: self.user,
            trusts_pins: self.shared.config.accepted_code.is_none(),
        };
        packages::prepare(&self.shared.venvs, &project, &|| self.control.stopped(), pin, run)
    }

    /// Returns the program and its standard input. Adds the variables that the task has chosen.
    fn program(
        &self,
        plan: &Workload,
        job: Option<&Job>,
        code: &Code<'_>,
        member: Option<&Member<'_>>,
        variables: &mut Variables,
    ) -> Result<(Program, Option<String>), SetupError> {
        let bundle = code.bundle;
        let config = &self.shared.config;
        let spec = self.task.get_spec();
        let processes = match plan {
            Workload::Torchrun(torchrun) => torchrun.nproc_per_node,
            _ => job.map_or(1, |job| job.get_spec().get_train().processes),
        };
        let offered = Some(offer::cpu_milli(config.cpu_milli))
            .filter(|milli| *milli < offer::affinity() * 1_000);
        add_threads(variables, spec, processes, offered);
        let script = match plan {
            Workload::Matmul(matmul) => {
                return Ok((Program::Matmul { n: matmul.n, seed: matmul.seed }, None));
            }
            Workload::Command(command) => {
                add_task_variables(variables, spec, &command.env);
                return Ok((Program::Exec(command.argv.clone()), command.stdin.clone()));
            }
            Workload::Python(script) | Workload::Train(script) => script,
            Workload::Torchrun(torchrun) => &torchrun.python,
        };
        add_task_variables(variables, spec, &script.env);
        let python_path = if spec.image.is_empty() { config.python_path.as_str() } else { "" };
        add_python(variables, bundle.map(Path::to_string_lossy).as_deref(), python_path);
        code.rank_files.inspect(|files| files.add_hook(variables));
        let argv = python_argv(code.python.clone(), script, bundle, self.folder)?;
        let argv = match plan {
            Workload::Torchrun(torchrun) => {
                let mut torchrun = torchrun.clone();
                if torchrun.local_addr.is_empty() {
                    torchrun.local_addr.clone_from(&config.address);
                }
                self.add_interface(variables, &torchrun.local_addr);
                let place = place_of(self.task).unwrap_or_else(Place::alone);
                match member.zip(code.rank_files) {
                    Some((member, files)) => torchrun.argv_with_fixed_ranks(
                        argv,
                        &files.launcher(),
                        &place,
                        member.port(),
                    ),
                    None => torchrun.argv(argv, place.world_size, &rendezvous_id(self.task)),
                }
            }
            _ => island::prepare(argv, variables, processes),
        };
        Ok((Program::Exec(argv), script.stdin.clone()))
    }

    /// Call it before any code of the task runs. An installation of packages is such code.
    fn check_policy(
        &self,
        workload: &Workload,
        job: Option<&Job>,
        bundle_digest: &str,
        inputs: &[ResolvedInput<'_>],
    ) -> Result<(), SetupError> {
        let content = |(request, info): &ResolvedInput<'_>| policy::InputContent {
            name: request.name.to_owned(),
            digest: info.digest.clone(),
            is_folder: request.is_folder(info),
        };
        let candidate = policy::Candidate {
            group: group_of(self.task.get_principal()),
            workload,
            spec: self.task.get_spec(),
            bundle_digest,
            inputs: inputs.iter().map(content).collect(),
            train: job.unwrap_or_default().get_spec().get_train(),
        };
        policy::check(&self.shared.config, &candidate)
    }

    /// Returns `None` if the task has no image.
    fn container(
        &self,
        plan: &Workload,
        inputs: &[Arc<Input>],
        pin: Pin<'_>,
        run: Run<'_>,
    ) -> Result<Option<Container>, SetupError> {
        let config = &self.shared.config;
        let image = self.task.get_spec().get_image();
        if image.is_empty() || matches!(plan, Workload::Matmul(_)) {
            return Ok(None);
        }
        let no_engine = || {
            SetupError::new(exit_code::TRY_AGAIN, "this worker has neither podman nor apptainer")
        };
        let engine = config.engine.ok_or_else(no_engine)?;
        let image = container::pull(engine, image, Path::new("/"), pin, run)?;
        let own = [self.folder, &self.home.folder, &self.home.cache]
            .map(|folder| Mount::same(folder, true));
        let mut mounts = Vec::from(own);
        mounts.extend(config.mounts.iter().map(|folder| Mount::same(folder, true)));
        mounts.extend(inputs.iter().map(|input| Mount::same(&input.path, false)));
        // The task's user could replace a folder inside it by a link, which root's podman would
        // follow.
        mounts
            .push(Mount { target: container::HOME.into(), ..Mount::same(&self.home.folder, true) });
        let package = config.package_folder.iter().map(|folder| Mount::same(folder, false));
        mounts.extend(package.map(|mount| Mount { target: container::PACKAGE.into(), ..mount }));
        mounts
            .extend(Path::new(NCCL_SETTINGS).is_file().then(|| Mount::same(NCCL_SETTINGS, false)));
        let name = format!("raftgrid-{}-{}", self.lease.file_name(), self.shared.generation);
        let gpu_ids = self.task.gpu_ids.to_vec();
        let limits = self.task.get_spec().get_limits().clone();
        Ok(Some(Container { engine, image, name, mounts, gpu_ids, limits }))
    }
}

fn context(
    shared: &Shared,
    lease: &LeaseId,
    task: &Task,
    job: Option<&Job>,
    plan: &Workload,
) -> TaskContext {
    let train = job.map(|job| job.get_spec().get_train());
    let (config, init) =
        plan.python().map_or((None, false), |python| (python.config.clone(), python.init));
    // The first trainer creates model 0, unless the job was submitted with one.
    let first = job
        .is_some_and(|job| job.get_task_ids().first().is_some_and(|first| *first == lease.task_id));
    let given = train.is_some_and(|train| !train.get_initial_model().is_empty());
    let facts = TaskFacts {
        node_id: shared.config.node_id.clone(),
        group: group_of(task.get_principal()).to_owned(),
        job_id: task.get_job_id().to_owned(),
        job_created_at_ms: job.map_or(0, Job::get_created_at_ms),
        task_id: lease.task_id.clone(),
        epoch: lease.epoch,
        attempt: task.get_attempt(),
        num_shards: train.map_or(0, |train| train.get_shards()),
        rounds: train.map_or(0, |train| train.get_rounds()),
        seed: train.map_or(0, |train| train.get_seed()),
        config_json: config.map_or_else(|| "{}".to_owned(), |config| config.to_string()),
        optimizer: job
            .filter(|job| job.get_spec().get_train().initial_model.is_empty())
            .and_then(|job| job.optimizer.clone().into_option()),
        outputs: [task.get_spec().get_outputs(), task.get_spec().get_optional_outputs()].concat(),
        init_task: init || (first && !given),
        gpu_ids: task.gpu_ids.to_vec(),
        holder: train
            .filter(|_| job.is_some_and(aggregators::may_be_workers))
            .map(|train| Arc::new(Holder::new(crate::random::random_token(), train.shards))),
    };
    TaskContext::from(facts)
}

/// Returns the task's place in its gang, or `None` if it is not in a gang.
pub(super) fn place_of(task: &Task) -> Option<Place> {
    let place = task.gang_place.as_ref()?;
    Some(Place {
        rank: place.get_rank(),
        world_size: place.get_world_size(),
        master_address: place.get_master_address().to_owned(),
        generation: place.get_generation(),
    })
}

/// Returns the rendezvous id of a torchrun job. It changes with each placement, because the
/// previous rendezvous may be closed.
fn rendezvous_id(task: &Task) -> String {
    let placement =
        task.gang_place.as_ref().map_or(u64::from(task.get_attempt()), GangPlace::get_generation);
    let name = if task.get_job_id().is_empty() { task.get_task_id() } else { task.get_job_id() };
    format!("{name}.{placement}")
}

fn python_argv(
    program: String,
    python: &PythonWorkload,
    bundle: Option<&Path>,
    folder: &Path,
) -> Result<Vec<String>, SetupError> {
    let path = if python.code.is_empty() {
        script_path(&python.script, bundle)?
    } else {
        let path = folder.join("code.py");
        fs::write(&path, &python.code).map_err(os_error("write the code"))?;
        path
    };
    let mut argv = vec![program, path.to_string_lossy().into_owned()];
    argv.extend(python.args.iter().cloned());
    Ok(argv)
}
