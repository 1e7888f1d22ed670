//! The processes of a run: replicas and workers, the crash points with which they are armed, and
//! how they ended.

use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Instant;

use anyhow::{Context, Result};
use raftgrid_crashpoint::{Point, VARIABLE, last_words};

use super::options::{Campaign, JOB, SHARDS, SPARES, Tools};
use super::python;
use crate::cluster::Cluster;
use crate::delivery::OUTPUT;
use raftgrid_local_cluster::child::{Child, wrapped};
use raftgrid_local_cluster::spec::{PRESET, worker_arguments};

const SIGKILL: i32 = 9;

/// A replica or a worker, by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Replica(usize),
    Worker(usize),
}

/// A crash point, and the visit at which the process crashes there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArmedPoint {
    pub point: Point,
    /// The number of the visit, from 1.
    pub count: u64,
}

impl ArmedPoint {
    fn words(self) -> String {
        format!("{}:{}", self.point.name(), self.count)
    }
}

/// How a process ended.
#[derive(Clone, Copy, Debug)]
pub enum ExitCause {
    /// It crashed at the point with which it was armed.
    AtPoint(Point),
    /// The harness killed it.
    Killed,
    /// It ended in another way, which is a bug.
    Other(ExitStatus),
}

/// The state of a replica or worker across its restarts.
#[derive(Debug, Default)]
struct ProcessState {
    armed: Option<ArmedPoint>,
    log: PathBuf,
    /// Where the output of the current process begins in the log.
    log_start: u64,
    /// When the next process must start.
    due: Option<Instant>,
}

impl ProcessState {
    fn start_new(&mut self, arm: Option<ArmedPoint>) {
        self.armed = arm;
        self.log_start = std::fs::metadata(&self.log).map_or(0, |it| it.len());
        self.due = None;
    }

    /// Returns the crash point at which the process ended, according to its log.
    fn reached_point(&self) -> Option<Point> {
        let point = self.armed?.point;
        let mut file = std::fs::File::open(&self.log).ok()?;
        file.seek(SeekFrom::Start(self.log_start)).ok()?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).ok()?;
        let words = last_words(point);
        String::from_utf8_lossy(&bytes).lines().any(|line| line == words).then_some(point)
    }
}

struct WorkerInstance {
    name: String,
    slots: u32,
    /// Prefix of the command line. It must keep the process id.
    wrap: Vec<String>,
    process: Option<Child>,
}

/// All processes of a run. They are killed when this value is dropped.
pub struct Processes<'a> {
    tools: &'a Tools,
    cluster: &'a Cluster,
    dir: PathBuf,
    python_path: String,
    replicas: Vec<ProcessState>,
    workers: Vec<ProcessState>,
    instances: Vec<WorkerInstance>,
}

impl<'a> Processes<'a> {
    /// Prepares the processes without starting them.
    pub fn new(
        tools: &'a Tools,
        cluster: &'a Cluster,
        dir: &Path,
        workers: usize,
        python_path: String,
    ) -> Self {
        let replicas = cluster
            .replicas
            .iter()
            .map(|instance| ProcessState { log: instance.log.clone(), ..ProcessState::default() })
            .collect();
        let names: Vec<String> = (1..=workers).map(|number| format!("worker-{number}")).collect();
        let state = |name: &String| ProcessState {
            log: dir.join(format!("{name}.log")),
            ..ProcessState::default()
        };
        let slots = if tools.is_loop { (SHARDS + SPARES).div_ceil(workers as u64) } else { 2 };
        let instance = |name: &String| WorkerInstance {
            name: name.clone(),
            slots: slots as u32,
            wrap: Vec::new(),
            process: None,
        };
        Self {
            tools,
            cluster,
            dir: dir.to_owned(),
            python_path,
            replicas,
            workers: names.iter().map(state).collect(),
            instances: names.iter().map(instance).collect(),
        }
    }

    /// Sets the slots of a worker and the prefix of its command line, from its next start on.
    pub fn configure_worker(&mut self, at: usize, slots: u32, wrap: Vec<String>) {
        self.instances[at].slots = slots;
        self.instances[at].wrap = wrap;
    }

    /// Returns the process id of a worker that runs.
    pub fn worker_id(&self, at: usize) -> Option<u32> {
        self.instances[at].process.as_ref().map(Child::id)
    }

    pub fn all_targets(&self) -> Vec<Target> {
        let replicas = (0..self.replicas.len()).map(Target::Replica);
        replicas.chain((0..self.workers.len()).map(Target::Worker)).collect()
    }

    fn state(&self, target: Target) -> &ProcessState {
        match target {
            Target::Replica(at) => &self.replicas[at],
            Target::Worker(at) => &self.workers[at],
        }
    }

    fn state_mut(&mut self, target: Target) -> &mut ProcessState {
        match target {
            Target::Replica(at) => &mut self.replicas[at],
            Target::Worker(at) => &mut self.workers[at],
        }
    }

    /// Returns the crash point with which the current process is armed.
    pub fn armed(&self, target: Target) -> Option<ArmedPoint> {
        self.state(target).armed
    }

    /// Returns whether the process should be running.
    pub fn runs(&self, target: Target) -> bool {
        match target {
            Target::Replica(at) => self.cluster.running().contains(&at),
            Target::Worker(at) => self.instances[at].process.is_some(),
        }
    }

    /// Starts a process that doesn't run.
    pub fn start(&mut self, target: Target, arm: Option<ArmedPoint>) -> Result<()> {
        self.state_mut(target).start_new(arm);
        let mut command = match target {
            Target::Replica(at) => self.cluster.command(at),
            Target::Worker(at) => self.worker_command(at),
        };
        command.env_remove(VARIABLE);
        if let Some(arm) = arm {
            command.env(VARIABLE, arm.words());
        }
        match target {
            Target::Replica(at) => Ok(self.cluster.start_command(at, &mut command)?),
            Target::Worker(at) => {
                self.instances[at].process =
                    Some(Child::start(&mut command, &self.workers[at].log)?);
                Ok(())
            }
        }
    }

    fn worker_command(&self, at: usize) -> Command {
        let instance = &self.instances[at];
        let mut command = wrapped(&instance.wrap, &self.tools.workerd);
        command.args(worker_arguments(
            &self.dir,
            &instance.name,
            &self.cluster.endpoints(),
            instance.slots,
            PRESET,
        ));
        command.arg("--python").arg(&self.tools.python).args(["--python-path", &self.python_path]);
        command
    }

    /// Kills a process and waits for its end. It may have reached its crash point just before.
    /// Returns `None` if it didn't run.
    pub fn kill(&mut self, target: Target) -> Option<ExitCause> {
        if !self.runs(target) {
            return None;
        }
        match target {
            Target::Replica(at) => self.cluster.kill(at),
            Target::Worker(at) => drop(self.instances[at].process.take()),
        }
        Some(self.state(target).reached_point().map_or(ExitCause::Killed, ExitCause::AtPoint))
    }

    /// Returns how a process ended by itself, or `None` if it didn't.
    pub fn ended(&mut self, target: Target) -> Option<ExitCause> {
        let status = match target {
            Target::Replica(at) => self.cluster.exit_status(at)?,
            Target::Worker(at) => self.instances[at].process.as_mut()?.exit_status()?,
        };
        match target {
            Target::Replica(at) => self.cluster.kill(at),
            Target::Worker(at) => self.instances[at].process = None,
        }
        let reached_point =
            self.state(target).reached_point().filter(|_| status.signal() == Some(SIGKILL));
        Some(reached_point.map_or(ExitCause::Other(status), ExitCause::AtPoint))
    }

    /// Sets the time at which the next process must start.
    pub fn due_at(&mut self, target: Target, at: Instant) {
        self.state_mut(target).due = Some(at);
    }

    /// Returns whether it is time to start the next process.
    pub fn is_due(&self, target: Target, now: Instant) -> bool {
        self.state(target).due.is_some_and(|due| due <= now)
    }

    /// Returns the process ids of the workers' Python processes.
    pub fn python_processes(&self) -> Vec<i32> {
        let pids =
            self.instances.iter().filter_map(|instance| instance.process.as_ref().map(Child::id));
        let with_ranks = |task: i32| [vec![task], python::tasks_of(task.cast_unsigned())].concat();
        pids.flat_map(python::tasks_of).flat_map(with_ranks).collect()
    }

    /// Returns the file in which a worker records its acknowledged gradients. It may not exist yet.
    pub fn acks_file(&self, at: usize) -> PathBuf {
        self.dir.join(&self.instances[at].name).join("acks.jsonl")
    }

    /// Returns the files in which the workers recorded their acknowledged gradients.
    pub fn acks_files(&self) -> Vec<PathBuf> {
        (0..self.instances.len())
            .map(|at| self.acks_file(at))
            .filter(|file| file.is_file())
            .collect()
    }

    /// Returns the last lines of all logs.
    pub fn last_words(&self) -> String {
        let mut out = self.cluster.last_words();
        for state in self.workers.iter().filter(|state| state.log.exists()) {
            out.push_str(&raftgrid_local_cluster::child::tail(&state.log));
        }
        out
    }
}

impl Drop for Processes<'_> {
    fn drop(&mut self) {
        for target in self.all_targets() {
            let _ = self.kill(target);
        }
    }
}

/// Writes the job file. Copies the script to a directory of its own, because the job's bundle
/// contains the script's whole directory.
pub fn lay_out_job(dir: &Path, tools: &Tools, campaign: &Campaign) -> Result<PathBuf> {
    let Tools { script, rounds, .. } = tools;
    let Campaign { seed, processes, .. } = campaign;
    let code = dir.join("code");
    std::fs::create_dir_all(&code).with_context(|| format!("failed to make {}", code.display()))?;
    let name = script.file_name().context("the script has no name")?;
    std::fs::copy(script, code.join(name))
        .with_context(|| format!("failed to copy {}", script.display()))?;
    let file = dir.join("job.toml");
    // Each kill of a Python process counts as a failed attempt, so the job needs many retries. The
    // script draws its batches from the step's seed, which reveals a seed that depends on the run.
    // With this many hidden units, models, states and gradients are larger than 128 KiB and so
    // erasure-coded.
    let name = name.to_string_lossy();
    let spares = if tools.is_loop { SPARES } else { 0 };
    // A loop decides by itself when it ends.
    let length = if tools.is_loop { format!(r#", "--rounds", "{rounds}""#) } else { String::new() };
    let text = format!(
        r#"
        name = "{JOB}"
        type = "train"
        [task]
        max_retries = 1000
        outputs = ["{OUTPUT}"]
        [train]
        script = "code/{name}"
        args = ["--batch", "64", "--hidden", "512", "--save", "{OUTPUT}"{length}]
        shards = {SHARDS}
        trainers = 1
        spares = {spares}
        processes = {processes}
        rounds = {rounds}
        seed = {seed}
        verify = 0.05
        "#
    );
    std::fs::write(&file, text).context("failed to write the job file")?;
    Ok(file)
}
