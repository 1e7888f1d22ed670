//! Prepares an attempt before its process starts: its folder, code, inputs, arguments and
//! environment.
//!
//! Each attempt gets a folder and a copy of the bundle of its own, so that it never sees files that
//! another attempt wrote.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::aggregators;
use raftgrid_proto::exit_code;
use raftgrid_proto::groups::{group_of, key_prefix};
use raftgrid_proto::v1::{GangPlace, Job, Label, Task};

use super::attempt::Control;
use super::environment::{Variables, add_element, add_python, add_task_variables, add_training};
use super::gang::{self, Place};
use super::island;
use super::task_data::{MODEL_FILE, PythonWorkload, SetupError, Workload, os_error, plan, script_path};
use crate::control_plane::{ControlPlane, ControlPlaneError, control_plane_of};
use crate::executor::LeaseId;
use crate::files::folders;
use crate::files::venvs::{self, Run, Venv, VenvRequest};
use crate::holder::Holder;
use crate::host::Shared;
use crate::limits::INPUT_MISSING_MS;
use crate::machine::task_user::TaskUser;
use crate::table::{TaskContext, TaskFacts};

/// Folder in the attempt's folder with its copy of the bundle.
pub(crate) const CODE_FOLDER: &str = "code";

/// Folder in the attempt's folder with its input artifacts.
pub(crate) const INPUTS_FOLDER: &str = "inputs";

/// File in the attempt's home with its token.
const ACCESS_FILE: &str = "access.json";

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
    /// Whether the last line of stdout is the result, as JSON.
    pub(crate) result_is_stdout: bool,
    /// Whether the program is Python code that needs the package raftgrid.
    pub(crate) is_python: bool,
    /// Keeps the virtual environment from being removed.
    _venv: Option<Venv>,
}

/// Prepares the attempt. `run` executes helper programs.
pub(crate) fn stage(
    shared: &Shared,
    lease: &LeaseId,
    task: &Task,
    control: &Control,
    folder: &Path,
    visible_gpus: Option<String>,
    run: Run<'_>,
) -> Result<(Staged, Arc<TaskContext>), SetupError> {
    let plan = plan(task.get_task_type(), task.get_task_data())?;
    let (control_plane, group) = (control_plane_of(&shared.control_plane, lease), group_of(task.get_principal()));
    let user = shared.user_of(task)?;
    let access_file = make_home(shared, lease, user.as_ref()).map_err(os_error("make a home folder"))?;
    let job = match &plan {
        Workload::Train(_) => Some(retry_until_stopped(control, || control_plane.job(task.get_job_id()))?),
        Workload::Command(_) | Workload::Python(_) | Workload::Matmul(_) | Workload::Torchrun(_) => None,
    };
    let code = folder.join(CODE_FOLDER);
    let digest = match task.get_spec().get_bundle_artifact() {
        "" => None,
        artifact => Some(shared.bundles.copy_to(group, artifact, control_plane.as_ref(), &code)?),
    };
    let bundle = digest.is_some().then_some(code);
    let digest = digest.unwrap_or_default();
    let venv = prepare_venv(shared, task, bundle.as_deref(), &digest, folder, control, run)?;
    let python_program = venv.as_ref().map_or_else(|| shared.config.python.clone(), Venv::python);
    let context = Arc::new(context(shared, lease, task, job.as_ref(), &plan, user.as_ref()));
    let mut variables = shared.variables(lease, user.as_ref());
    if let Some(file) = access_file {
        variables.insert("RAFTGRID_ACCESS".to_owned(), file.to_string_lossy().into_owned());
        variables.insert("RAFTGRID_KEY_PREFIX".to_owned(), key_prefix(group));
    }
    let token = crate::random::random_token();
    let (program, stdin) = match &plan {
        Workload::Command(command) => {
            add_task_variables(&mut variables, task.get_spec(), &command.env);
            (Program::Exec(command.argv.clone()), command.stdin.clone())
        }
        Workload::Python(python) | Workload::Train(python) => {
            add_task_variables(&mut variables, task.get_spec(), &python.env);
            let bundle_text = bundle.as_ref().map(|path| path.to_string_lossy().into_owned());
            add_python(&mut variables, bundle_text.as_deref(), &shared.config.python_path);
            let argv = python_argv(python_program, python, bundle.as_deref(), folder)?;
            let processes = job.as_ref().map_or(0, |job| job.get_spec().get_train().processes);
            let argv = island::prepare(argv, &mut variables, processes, shared.config.stop_grace_ms);
            (Program::Exec(argv), python.stdin.clone())
        }
        Workload::Torchrun(torchrun) => {
            let python = &torchrun.python;
            add_task_variables(&mut variables, task.get_spec(), &python.env);
            let bundle_text = bundle.as_ref().map(|path| path.to_string_lossy().into_owned());
            add_python(&mut variables, bundle_text.as_deref(), &shared.config.python_path);
            let argv = python_argv(python_program, python, bundle.as_deref(), folder)?;
            let place = place_of(task);
            let nodes = place.as_ref().map_or(1, |place| place.world_size);
            (Program::Exec(torchrun.argv(argv, nodes, &rendezvous_id(task))), python.stdin.clone())
        }
        Workload::Matmul(matmul) => (Program::Matmul { n: matmul.n, seed: matmul.seed }, None),
    };
    if let Workload::Python(python) | Workload::Train(python) = &plan
        && !python.inputs.is_empty()
    {
        let inputs = folder.join(INPUTS_FOLDER);
        fetch_inputs(control_plane.as_ref(), control, &inputs, &python.inputs, &task.pinned_inputs)?;
        variables.insert("RAFTGRID_INPUTS".to_owned(), inputs.to_string_lossy().into_owned());
        if !python.model.is_empty() {
            let model = inputs.join(MODEL_FILE).to_string_lossy().into_owned();
            variables.insert("RAFTGRID_MODEL".to_owned(), model);
        }
    }
    add_element(&mut variables, task);
    if let Some(train) = job.as_ref().map(|job| job.get_spec().get_train()) {
        add_training(&mut variables, train, task.get_spec());
        if train.get_private() {
            variables.insert("RAFTGRID_PRIVATE".to_owned(), "1".to_owned());
        }
        if train.get_tolerance() > 0.0 {
            variables.insert("RAFTGRID_TOLERANCE".to_owned(), train.get_tolerance().to_string());
        }
    }
    if let Some(venv) = &venv {
        add_venv(&mut variables, venv);
    }
    if let Some(place) = place_of(task).filter(|_| !matches!(plan, Workload::Torchrun(_))) {
        gang::add(&mut variables, &place);
    }
    if let Some(visible) = visible_gpus {
        // Empty if the task asked for none, so that it can't use the GPUs of others.
        variables.insert("CUDA_VISIBLE_DEVICES".to_owned(), visible);
    }
    add_raftgrid_variables(&mut variables, shared, &context, &token, digest, folder);
    shared.table.insert(token, context.clone());
    let result_is_stdout = matches!(plan, Workload::Matmul(_));
    let is_python = matches!(plan, Workload::Python(_) | Workload::Train(_) | Workload::Torchrun(_));
    let folder = bundle.unwrap_or_else(|| folder.to_owned());
    Ok((Staged { program, variables, folder, stdin, result_is_stdout, is_python, _venv: venv }, context))
}

/// Creates the attempt's home if it needs one. Returns the path of its access file, if it has a token.
fn make_home(shared: &Shared, lease: &LeaseId, user: Option<&TaskUser>) -> io::Result<Option<PathBuf>> {
    let (home, access) = (shared.home(lease), shared.control_plane.access_file(lease));
    if access.is_none() && user.is_none() {
        return Ok(None);
    }
    folders::make_empty(&home)?;
    let path = home.join(ACCESS_FILE);
    if let Some(access) = &access {
        fs::File::options().write(true).create_new(true).mode(0o600).open(&path)?.write_all(access.as_bytes())?;
    }
    if let Some(user) = user {
        user.give_privately(&home)?;
    }
    Ok(access.is_some().then_some(path))
}

/// Fetches artifacts into `folder`. Each is verified against its digest.
fn fetch_inputs(
    control_plane: &dyn ControlPlane,
    control: &Control,
    folder: &Path,
    inputs: &BTreeMap<String, String>,
    pinned: &[Label],
) -> Result<(), SetupError> {
    fs::create_dir_all(folder).map_err(os_error("make a folder"))?;
    for (name, artifact) in inputs {
        let artifact = pinned.iter().find(|it| it.key == *artifact).map_or(artifact, |it| &it.value);
        let begun_ms = boottime_ms();
        loop {
            let mut file = fs::File::create(folder.join(name)).map_err(os_error("store an input"))?;
            match control_plane.get_artifact(artifact, &mut file) {
                Ok(_) => break,
                // The replica may lag behind the one that assigned the task.
                Err(ControlPlaneError::NotFound(_))
                    if boottime_ms() - begun_ms < INPUT_MISSING_MS && !control.stopped() => {}
                Err(ControlPlaneError::NotFound(cause)) => {
                    let reason = format!("input `{name}`: there is no artifact `{artifact}` ({cause})");
                    return Err(SetupError::new(exit_code::NO_INPUT, reason));
                }
                Err(ControlPlaneError::Denied(why)) => {
                    return Err(SetupError::new(exit_code::NO_INPUT, format!("input `{name}`: {why}")));
                }
                Err(error) if error.retryable() && !control.stopped() => {}
                Err(error) => return Err(SetupError::new(exit_code::TRY_AGAIN, format!("input `{name}`: {error}"))),
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    Ok(())
}

/// Repeats a call until it gets a response or the attempt is stopped.
pub(crate) fn retry_until_stopped<T>(
    control: &Control,
    mut ask: impl FnMut() -> Result<T, ControlPlaneError>,
) -> Result<T, SetupError> {
    loop {
        match ask() {
            Ok(value) => return Ok(value),
            Err(error) if error.retryable() && !control.stopped() => std::thread::sleep(Duration::from_millis(50)),
            Err(error) => return Err(SetupError::new(exit_code::TRY_AGAIN, error.to_string())),
        }
    }
}

fn context(
    shared: &Shared,
    lease: &LeaseId,
    task: &Task,
    job: Option<&Job>,
    plan: &Workload,
    user: Option<&TaskUser>,
) -> TaskContext {
    let train = job.map(|job| job.get_spec().get_train());
    let (config, init) = match plan {
        Workload::Python(python) | Workload::Train(python) => (python.config.clone(), python.init),
        Workload::Torchrun(torchrun) => (torchrun.python.config.clone(), false),
        Workload::Command(_) | Workload::Matmul(_) => (None, false),
    };
    // The first trainer creates model 0, unless the job was submitted with one.
    let first = job.is_some_and(|job| job.get_task_ids().first().is_some_and(|first| *first == lease.task_id));
    let given = train.is_some_and(|train| !train.get_initial_model().is_empty());
    let facts = TaskFacts {
        node_id: shared.config.node_id.clone(),
        group: group_of(task.get_principal()).to_owned(),
        uid: user.map(|user| user.uid),
        job_id: task.get_job_id().to_owned(),
        job_created_at_ms: job.map_or(0, Job::get_created_at_ms),
        task_id: lease.task_id.clone(),
        epoch: lease.epoch,
        attempt: task.get_attempt(),
        num_shards: train.map_or(0, |train| train.get_shards()),
        rounds: train.map_or(0, |train| train.get_rounds()),
        seed: train.map_or(0, |train| train.get_seed()),
        config_json: config.map_or_else(|| "{}".to_owned(), |config| config.to_string()),
        optimizer: job.and_then(|job| job.optimizer.clone().into_option()),
        outputs: task.get_spec().outputs.to_vec(),
        init_task: init || (first && !given),
        holder: train
            .filter(|train| train.aggregators == aggregators::WORKERS)
            .map(|train| Arc::new(Holder::new(crate::random::random_token(), shared.config.dir.clone(), train))),
    };
    TaskContext::from(facts)
}

/// Prepares the virtual environment that the task asks for. Returns `None` if it asks for none;
/// then the machine's Python is used as it is.
fn prepare_venv(
    shared: &Shared,
    task: &Task,
    bundle: Option<&Path>,
    digest: &str,
    folder: &Path,
    control: &Control,
    run: Run<'_>,
) -> Result<Option<Venv>, SetupError> {
    let spec = task.get_spec();
    let requirements = match (spec.get_requirements(), spec.get_requirements_file()) {
        ("", "") => return Ok(None),
        ("", file) => venvs::read_requirements_file(file, bundle)?,
        (text, _) => text.to_owned(),
    };
    let user = shared.user_of(task)?;
    if let (Some(user), Some(bundle)) = (&user, bundle) {
        // pip writes into the folders of the packages that it builds.
        user.give(bundle).map_err(os_error("give the task its code"))?;
    }
    let (folder, group) = (bundle.unwrap_or(folder), group_of(task.get_principal()));
    let wanted = VenvRequest {
        requirements: &requirements,
        folder,
        bundle: digest,
        job: task.get_job_id(),
        group,
        user: user.as_ref(),
    };
    shared.venvs.get(&wanted, &|| control.stopped(), run).map(Some)
}

/// Makes the environment's programs, such as `python`, the first in PATH.
fn add_venv(variables: &mut Variables, venv: &Venv) {
    let folder = venv.folder().to_string_lossy().into_owned();
    let path = variables.get("PATH").cloned().unwrap_or_default();
    variables.insert("PATH".to_owned(), format!("{folder}/bin:{path}"));
    variables.insert("VIRTUAL_ENV".to_owned(), folder);
    variables.remove("PYTHONHOME");
}

/// Returns the task's place in its gang, or `None` if it is not in a gang.
fn place_of(task: &Task) -> Option<Place> {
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
    let placement = task.gang_place.as_ref().map_or(u64::from(task.get_attempt()), GangPlace::get_generation);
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

fn add_raftgrid_variables(
    variables: &mut Variables,
    shared: &Shared,
    context: &TaskContext,
    token: &str,
    bundle: String,
    folder: &Path,
) {
    let endpoints = shared.control_plane.endpoints().unwrap_or_else(|| shared.config.endpoints.clone());
    let own = [
        ("RAFTGRID_TASK_API", shared.task_api_address.clone()),
        ("RAFTGRID_TOKEN", token.to_owned()),
        ("RAFTGRID_JOB", context.job_id.clone()),
        ("RAFTGRID_TASK", context.task_id.clone()),
        ("RAFTGRID_ATTEMPT", context.attempt.to_string()),
        ("RAFTGRID_NUM_SHARDS", context.num_shards.to_string()),
        ("RAFTGRID_CONFIG", context.config_json.clone()),
        // The digest, not the path: it is part of the platform fingerprint, which must not differ
        // between workers.
        ("RAFTGRID_BUNDLE", bundle),
        ("RAFTGRID_NODE", context.node_id.clone()),
        ("RAFTGRID_DIR", folder.to_string_lossy().into_owned()),
        ("RAFTGRID_LEASE_EPOCH", context.epoch.to_string()),
        ("RAFTGRID_ENDPOINTS", endpoints.join(",")),
    ];
    variables.extend(own.map(|(key, value)| (key.to_owned(), value)));
}
