//! Reads job files (TOML) into the messages of the API.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use raftgrid_config::{text_file, toml_text};
use raftgrid_proto::limits::{DAG_TASKS_MAX, TASK_DATA_BYTES_MAX};
use raftgrid_proto::task_types::TRAINING;
use raftgrid_proto::v1::{
    ArraySpec, CheckpointSpec, DagEdge, DagTask, Dependency, GangSpec, JobSpec, Label, Schedule,
    SweepParameter, TaskSpec, TrainSpec,
};
use serde::Serialize;
use serde_json::{Map, Value as Json, json};

use crate::default_gpus;
use crate::error::{Error, Result};
use crate::files::{Files, LocalFiles, folder_of};
use crate::{constraints, inputs, keys, overrides, requirements};

/// Bytes of a job file.
const JOB_FILE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bytes of a path. Each step of a dag copies some paths.
const PATH_BYTES_MAX: usize = 4_096;
const HINT: &str = "the tables in docs/reference/job-files.md";

/// A job, before its scripts are packed. Its JSON has the names that the scripts have in their
/// folder.
#[derive(Debug, Default)]
pub struct JobFile {
    pub spec: JobSpec,
    /// Paths of the scripts of all tasks.
    pub scripts: Vec<PathBuf>,
    /// The folder that the tasks get, if any.
    pub folder: Option<PathBuf>,
    /// The section `[schedule]`.
    pub schedule: Option<Schedule>,
}

impl JobFile {
    /// Returns the specs of all tasks.
    pub fn tasks(&self) -> impl Iterator<Item = &TaskSpec> {
        self.spec.dag.iter().filter_map(|step| step.spec.as_ref()).chain(self.spec.task.as_ref())
    }

    /// Returns the paths of the files without which no task can start.
    pub fn needed_files(&self) -> Vec<PathBuf> {
        if self.folder.is_none() {
            return Vec::new();
        }
        let files = self.scripts.iter().cloned().chain(self.package_files());
        Vec::from_iter(BTreeSet::from_iter(files))
    }

    /// Fails if a task would get a file of packages that is out of date, or that uv can't use.
    pub fn check_packages(&self, files: &dyn Files) -> Result<()> {
        self.package_files().try_for_each(|path| requirements::check(files, &path))
    }

    fn package_files(&self) -> impl Iterator<Item = PathBuf> {
        let names: BTreeSet<&str> = self.tasks().map(TaskSpec::get_requirements_file).collect();
        let names = names.into_iter().filter(|name| !name.is_empty());
        names.filter_map(|name| Some(self.folder.as_ref()?.join(name)))
    }
}

/// Reads a file, or standard input if `path` is `-`. `settings` are KEY=VALUE and replace values of
/// the file.
pub fn read(path: &Path, settings: &[String]) -> Result<JobFile> {
    let unreadable = |cause: String| {
        Error::new(
            format!("failed to read job file {}: {cause}", path.display()),
            "gridctl job submit FILE.toml",
        )
    };
    let is_stdin = path == Path::new("-");
    let text = if is_stdin {
        text_file::read_from(std::io::stdin(), JOB_FILE_BYTES_MAX)
    } else {
        text_file::read(path, JOB_FILE_BYTES_MAX)
    };
    let text = text.map_err(|error| unreadable(error.to_string()))?;
    parse(&text, folder_of(path), settings).map_err(|error| match is_stdin {
        true => error,
        false => Error { cause: format!("{}: {}", path.display(), error.cause), ..error },
    })
}

/// `folder` is where the scripts are.
pub fn parse(text: &str, folder: &Path, settings: &[String]) -> Result<JobFile> {
    parse_with(&LocalFiles, text, folder, settings)
}

/// Works like [`parse`], but reads the job's folder from `files` instead of the disk.
pub fn parse_with(
    files: &dyn Files,
    text: &str,
    folder: &Path,
    settings: &[String],
) -> Result<JobFile> {
    let file = read_keys(text, settings)?;
    check_steps(&file)?;
    let root = file.folder.map(|root| join(folder, &root)).transpose()?;
    let project_file = OnceCell::new();
    let mut scripts = Scripts { files, folder, root, paths: Vec::new(), project_file };
    let mut spec = JobSpec {
        name: file.name.unwrap_or_default(),
        field_type: file.job_type,
        array: file.array.map(array).into(),
        gang: file.gang.map(gang).into(),
        sweep: file.sweep.into_iter().flatten().map(sweep_parameter).collect(),
        ..JobSpec::default()
    };
    let sections = [
        ("command", section(&file.command)),
        ("python", section(&file.python)),
        ("torchrun", section(&file.torchrun)),
        ("matmul", section(&file.matmul)),
        ("train", file.train.as_ref().map_or(Json::Null, trainer_data)),
        ("dag", file.dag.as_ref().map_or(Json::Null, |_| json!({}))),
    ];
    let work = scripts.work("", &spec.field_type, sections)?;
    spec.train = file.train.map(train).into();
    if spec.has_train() && (spec.has_array() || !spec.sweep.is_empty()) {
        TRAINING.clone_into(&mut spec.field_type);
        spec.mut_array().train = spec.train.take().into();
    }
    let mut own_sections = Vec::new();
    match file.dag {
        Some(dag) => {
            for (name, mut task) in dag {
                own_sections.push(task.task.take());
                spec.dag.push(dag_task(name, task, &mut scripts)?);
            }
        }
        None => spec.task_data = task_data(work, "the job's data")?,
    }
    // The scripts decide the folder, which may have the requirements.
    for (step, task) in spec.dag.iter_mut().zip(own_sections) {
        step.spec = task.map(|task| task_spec(task, &mut scripts)).transpose()?.into();
    }
    let task = file.task.or_else(|| scripts.project_file().map(|_| keys::Task::default()));
    spec.task = task.map(|task| task_spec(task, &mut scripts)).transpose()?.into();
    default_gpus::apply(&mut spec, files, scripts.travelling());
    inputs::keep_within_run(&mut spec);
    inputs::anchor(&mut spec, folder)
        .map_err(|error| Error::new(format!("failed to find the inputs: {error}"), HINT))?;
    let schedule = file.schedule.map(schedule);
    Ok(JobFile {
        spec,
        folder: scripts.travelling().map(Path::to_owned),
        scripts: scripts.paths,
        schedule,
    })
}

/// The cluster checks this, too, but only after the steps have cost time and memory here.
fn check_steps(file: &keys::File) -> Result<()> {
    match file.dag.as_ref().map_or(0, |dag| dag.len()) {
        ..=DAG_TASKS_MAX => Ok(()),
        count => Err(Error::new(
            format!("the dag has {count} tasks, more than {DAG_TASKS_MAX}"),
            "an array, or several jobs",
        )),
    }
}

fn join(folder: &Path, name: &str) -> Result<PathBuf> {
    let path = folder.join(name);
    if path.as_os_str().len() > PATH_BYTES_MAX {
        return Err(Error::new(format!("a path has more than {PATH_BYTES_MAX} bytes"), HINT));
    }
    Ok(path)
}

/// Parses the text, and overrides its keys with `settings`.
fn read_keys(text: &str, settings: &[String]) -> Result<keys::File> {
    let mut table = toml_text::parse(text, &keys::is_text)
        .map_err(|error| Error::new(error.to_string(), HINT))?;
    for setting in settings {
        overrides::set(&mut table, setting)?;
    }
    table.try_into().map_err(|error: toml::de::Error| {
        Error::new(error.to_string().split_whitespace().collect::<Vec<_>>().join(" "), HINT)
    })
}

/// Returns null if the section isn't given.
fn section(section: &Option<impl Serialize>) -> Json {
    serde_json::to_value(section).expect("sections have text keys only")
}

fn task_data(work: Map<String, Json>, what: &str) -> Result<Vec<u8>> {
    let data = Json::Object(work).to_string().into_bytes();
    if data.len() <= TASK_DATA_BYTES_MAX {
        return Ok(data);
    }
    let cause = format!(
        "{what} has {} bytes of JSON, more than {} KiB",
        data.len(),
        TASK_DATA_BYTES_MAX >> 10
    );
    Err(Error::new(cause, "gridctl artifact push FILE, and name the artifact in `inputs`"))
}

struct Scripts<'a> {
    files: &'a dyn Files,
    /// That of the job file.
    folder: &'a Path,
    /// The key `folder`.
    root: Option<PathBuf>,
    paths: Vec<PathBuf>,
    /// That of the folder that travels, which never changes once there is one.
    project_file: OnceCell<Option<&'static str>>,
}

impl Scripts<'_> {
    /// The folder that the tasks get.
    fn travelling(&self) -> Option<&Path> {
        self.root.as_deref().or_else(|| self.paths.first().map(|script| folder_of(script)))
    }

    fn project_file(&self) -> Option<&'static str> {
        let folder = self.travelling()?;
        *self.project_file.get_or_init(|| requirements::find(self.files, folder))
    }

    /// Returns the place of a requirements file in the bundle. A job without scripts gets the
    /// file's folder.
    fn add_requirements(&mut self, file: &str) -> Result<String> {
        let path = join(self.folder, file)?;
        let root = self.travelling().unwrap_or_else(|| folder_of(&path)).to_owned();
        self.files.place(&path, self.root.insert(root))
    }

    /// Returns the section of the job's type. The others must be null. `place` is "" or
    /// `dag.NAME.`.
    fn work<const N: usize>(
        &mut self,
        place: &str,
        job_type: &str,
        sections: [(&str, Json); N],
    ) -> Result<Map<String, Json>> {
        if !sections.iter().any(|(name, _)| *name == job_type) {
            let hint = format!("one of {}", sections.map(|(name, _)| name).join(", "));
            return Err(Error::new(format!("{place}type is `{job_type}`"), hint));
        }
        let mut work = Map::new();
        for (name, section) in sections {
            match section {
                Json::Object(section) if name == job_type => work = section,
                Json::Null if name != job_type => {}
                Json::Null => {
                    return Err(Error::new(
                        format!("{place}{name} is missing"),
                        format!("a section [{place}{name}]"),
                    ));
                }
                _ => {
                    let cause = format!("{place}{name} is not for a job of type {job_type}");
                    return Err(Error::new(cause, format!("[{place}{job_type}]")));
                }
            }
        }
        work.retain(|_, value| !value.is_null());
        if job_type == "python" && work.contains_key("script") == work.contains_key("code") {
            let cause = format!("{place}{job_type} needs either script or code");
            return Err(Error::new(cause, "script = \"a.py\""));
        }
        if work.get("argv") == Some(&json!([])) {
            return Err(Error::new(
                format!("{place}{job_type}.argv is empty"),
                "argv = [\"program\", \"argument\"]",
            ));
        }
        if let Some(script) = work.get_mut("script") {
            *script = self
                .add(script.as_str().unwrap_or_default(), &format!("{place}{job_type}.script"))?
                .into();
        }
        Ok(work)
    }

    /// Returns the script's path in the bundle.
    fn add(&mut self, script: &str, place: &str) -> Result<String> {
        let path = join(self.folder, script)?;
        if let Some(root) = &self.root {
            let inside = self.files.place(&path, root)?;
            self.paths.push(path);
            return Ok(inside);
        }
        let name = Path::new(script).file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if self.paths.first().is_some_and(|first| first.parent() != path.parent()) {
            let cause = format!(
                "{place} is in another folder than the scripts before it: one folder travels \
                 with a job"
            );
            return Err(Error::new(cause, "folder = \"DIR\", with all of them below it"));
        }
        self.paths.push(path);
        Ok(name.to_owned())
    }
}

fn task_spec(task: keys::Task, scripts: &mut Scripts<'_>) -> Result<TaskSpec> {
    let mut spec = TaskSpec {
        checkpoints: checkpoints(&task)?.into(),
        priority: task.priority,
        max_retries: task.max_retries.unwrap_or_default(),
        retries_given: task.max_retries.is_some(),
        start_timeout_ms: task.start_timeout.0,
        run_timeout_ms: task.run_timeout.0,
        queue_ttl_ms: task.queue_ttl.0,
        deadline_unix_ms: task.deadline_unix_ms,
        on_disconnect: task.on_disconnect,
        preferred_nodes: task.preferred_nodes.into(),
        queue: task.queue,
        preemptible: task.preemptible,
        spread_over: task.spread_over,
        secrets: task.secrets.into(),
        image: task.image,
        gpus_if_any: if task.gpus.is_none() { default_gpus::NOT_GIVEN } else { 0 },
        outputs: task.outputs.into(),
        optional_outputs: task.optional_outputs.into(),
        ..TaskSpec::default()
    };
    match task.requirements {
        Some(keys::Requirements::Lines(lines)) => spec.requirements = lines.join("\n"),
        Some(keys::Requirements::File(file)) => {
            spec.requirements_file = scripts.add_requirements(&file)?
        }
        None if spec.image.is_empty() => {
            scripts.project_file().unwrap_or_default().clone_into(&mut spec.requirements_file)
        }
        None => {}
    }
    let resources = spec.mut_resources();
    resources.cpu_milli = task.cpus.0;
    resources.memory_bytes = task.memory.0;
    resources.gpus = task.gpus.unwrap_or_default();
    resources.slots = task.slots;
    let memory_limit = task.memory_limit.unwrap_or(task.memory).0;
    if memory_limit > 0 {
        spec.mut_limits().memory_bytes = memory_limit;
    }
    let of_table = task.constraints.iter().map(|(key, value)| constraints::of_table(key, &value.0));
    let required = task.require.iter().map(|text| constraints::parse("require", text));
    for constraints in of_table.chain(required) {
        spec.constraints.extend(constraints?);
    }
    for text in &task.prefer {
        spec.preferences.extend(constraints::preferences("prefer", text)?);
    }
    let label = |(key, keys::Text(value))| Label { key, value, ..Label::default() };
    spec.env = task.env.into_iter().map(label).collect();
    spec.labels = task.labels.into_iter().map(label).collect();
    let dependency =
        |(task_id, condition)| Dependency { task_id, condition, ..Dependency::default() };
    spec.depends_on =
        task.depends_on.into_iter().map(keys::Dependency::into_parts).map(dependency).collect();
    Ok(spec)
}

fn checkpoints(task: &keys::Task) -> Result<Option<CheckpointSpec>> {
    let rules = CheckpointSpec {
        resume_args: task.resume_args.iter().map(|word| word.0.clone()).collect(),
        marker: task.checkpoint_marker.clone(),
        pattern: task.checkpoint_pattern.clone(),
        quiet_ms: task.checkpoint_quiet.0,
        keep_every: task.checkpoint_keep_every,
        resizable: task.resizable,
        ..CheckpointSpec::default()
    };
    match &task.checkpoints {
        Some(path) => Ok(Some(CheckpointSpec { path: path.clone(), ..rules })),
        None if rules == CheckpointSpec::default() => Ok(None),
        None => Err(Error::new("task.checkpoints is missing", "checkpoints = \"out\"")),
    }
}

fn trainer_data(train: &keys::Train) -> Json {
    json!({
        "script": train.script,
        "args": train.args,
        "config": train.config,
        "inputs": train.inputs,
    })
}

fn train(train: keys::Train) -> TrainSpec {
    TrainSpec {
        shards: train.shards,
        trainers: train.trainers.unwrap_or(train.shards),
        spares: train.spares,
        elastic: train.elastic,
        rounds: train.rounds.unwrap_or(raftgrid_proto::limits::ROUNDS_MAX),
        seed: train.seed,
        verify: train.verify.unwrap_or(0.01),
        verifies_when_idle: train.verify.is_none(),
        norm_limit: train.norm_limit,
        retain_rounds: train.retain_rounds,
        quorum: train.quorum,
        round_deadline_ms: train.round_deadline.0,
        min_contributions: train.min_contributions,
        extensions_max: train.extensions_max,
        on_shortfall: train.on_shortfall,
        platform: train.platform,
        openblas_coretype: train.openblas_coretype,
        private: train.private,
        processes: train.processes,
        origin: train.from,
        keep_bytes: train.keep_bytes.0,
        tolerance: train.tolerance,
        sites: train.sites.into_iter().map(|site| site.0).collect(),
        ..TrainSpec::default()
    }
}

fn dag_task(name: String, task: keys::DagTask, scripts: &mut Scripts<'_>) -> Result<DagTask> {
    let place = format!("dag.{name}");
    let sections = [
        ("command", section(&task.command)),
        ("python", section(&task.python)),
        ("matmul", section(&task.matmul)),
        ("train", task.train.as_ref().map_or(Json::Null, trainer_data)),
    ];
    let work = scripts.work(&format!("{place}."), &task.job_type, sections)?;
    let edge = |(name, condition)| DagEdge { name, condition, ..DagEdge::default() };
    Ok(DagTask {
        name,
        field_type: if task.train.is_some() { TRAINING.to_owned() } else { task.job_type },
        train: task.train.map(train).into(),
        task_data: task_data(work, &place)?,
        depends_on: task
            .depends_on
            .into_iter()
            .map(keys::Dependency::into_parts)
            .map(edge)
            .collect(),
        ..DagTask::default()
    })
}

fn array(array: keys::Array) -> ArraySpec {
    ArraySpec { count: array.count, max_parallel: array.max_parallel, ..ArraySpec::default() }
}

fn gang(gang: keys::Gang) -> GangSpec {
    GangSpec {
        min_members: gang.min,
        max_members: gang.max.unwrap_or(gang.min),
        ..GangSpec::default()
    }
}

fn sweep_parameter((name, values): (String, Vec<keys::AnyValue>)) -> SweepParameter {
    let values = values.into_iter().map(|value| value.0.to_string()).collect();
    SweepParameter { name, values, ..SweepParameter::default() }
}

fn schedule(schedule: keys::Schedule) -> Schedule {
    Schedule {
        cron: schedule.cron,
        time_zone: schedule.time_zone,
        overlap: schedule.overlap.into(),
        catch_up: schedule.catch_up.into(),
        paused: schedule.paused,
        ..Schedule::default()
    }
}

#[cfg(test)]
mod tests;
