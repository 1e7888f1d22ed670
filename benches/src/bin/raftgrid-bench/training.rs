//! The raftgrid side of `raftgrid-bench model` and `sum`: three replicas, workers, and a job whose
//! trainers wait at a gate before each push.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, iter};

use raftgrid_client::{Client, ClientConfig};
use raftgrid_local_cluster::launch::{self, ClusterSpec};
use raftgrid_local_cluster::limits::KILL_TIMEOUT;
use raftgrid_local_cluster::process::{self, Process};
use raftgrid_local_cluster::state::{DevState, Kind};
use raftgrid_proto::v1::JobPhase;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;

use crate::gate::{Gate, Spent};
use crate::limits::CALL_TIMEOUT;
use crate::side;

/// Returns the model as its gradient. argv: HOST:PORT of the gate, MiB of the model, whether to
/// load the model in each round (1 or 0).
const SCRIPT: &str = r#"
import socket, sys, time
import numpy as np
import raftgrid

host, port = sys.argv[1].rsplit(":", 1)
mib, load = int(sys.argv[2]), sys.argv[3] == "1"
job = raftgrid.init()
random = np.random.default_rng(job.seed)
params = {"w": random.standard_normal(mib << 18, dtype=np.float32)}
job.init_model(params, optimizer=raftgrid.SGD(lr=0.01))
gate = socket.create_connection((host, int(port)))
gate.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
words = gate.makefile("r")
pushing = 0.0
for step in job.rounds():
    begin = time.monotonic()
    # Before the gate. Otherwise the worker could fetch the model while the clock is stopped.
    if load:
        step.load(params)
    gate.sendall(b"%f %f\n" % (time.monotonic() - begin, pushing))
    if not words.readline():
        break
    begin = time.monotonic()
    step.push(params)
    pushing = time.monotonic() - begin
"#;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    /// Size of the model and of each gradient.
    pub(crate) mib: u64,
    /// Gradients of a round, each from another trainer.
    pub(crate) shards: usize,
    /// The most rounds that [`Training::round`] can run.
    pub(crate) rounds: u64,
    /// Whether the trainers load the model in each round.
    pub(crate) loads: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct TrainedRound {
    pub(crate) took: Duration,
    /// Of each trainer.
    pub(crate) spent: Vec<Spent>,
    /// Of replicas, workers and trainers.
    pub(crate) cpu_seconds: f64,
}

/// A running cluster with its job. All processes are killed when it is dropped.
pub(crate) struct Training {
    pub(crate) version: String,
    directory: PathBuf,
    state: DevState,
    client: Client,
    gate: Gate,
    job: String,
    trainers: usize,
}

impl Training {
    /// Starts the cluster and its job, and waits until every trainer has its first step. Replicas
    /// run below strace if `traced`.
    pub(crate) fn start(
        directory: &Path,
        python: &Path,
        shape: Shape,
        traced: bool,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let script = directory.join("script").join("echo.py");
        let written =
            fs::create_dir_all(directory.join("script")).and_then(|()| fs::write(&script, SCRIPT));
        written.map_err(|error| {
            Failure::new(format!("{}: {error}", directory.display()), "another --dir")
        })?;
        let workers = shape.shards.min(2) as u32;
        let slots = (shape.shards as u32).div_ceil(workers.max(1)).max(1);
        let plan = ClusterSpec { replicas: 3, workers, slots, python: python.to_owned() };
        let state = launch::lay_out(directory, &plan)?;
        let mut config = ClientConfig::new(state.endpoints());
        config.name = "bench".to_owned();
        config.timeout = CALL_TIMEOUT;
        let mut training = Self {
            version: String::new(),
            directory: directory.to_owned(),
            state,
            client: Client::new(config)?,
            gate: Gate::open()?,
            job: "bench".to_owned(),
            trainers: shape.shards,
        };
        training.boot(traced, interrupt)?;
        training.submit(&script, shape)?;
        training.ready(interrupt)?;
        Ok(training)
    }

    fn boot(&mut self, traced: bool, interrupt: &Interrupt) -> Result<()> {
        let begin = Instant::now();
        for node in &mut self.state.nodes {
            if traced && matches!(node.kind, Kind::Replica { .. }) {
                side::trace(&self.directory, node);
            }
            launch::start(&self.directory, node)?;
        }
        launch::wait_replicas(&self.state.replicas().collect::<Vec<_>>(), begin, interrupt)?;
        launch::wait_workers(&self.state, begin, interrupt)?;
        let first = self.state.endpoints().into_iter().next().unwrap_or_default();
        let state = launch::probe(iter::once(first.as_str()))?.cluster_state(&first)?;
        self.version = format!("controld {}", state.get_version());
        Ok(())
    }

    fn submit(&self, script: &Path, shape: Shape) -> Result<()> {
        let failed = |cause: String| {
            Failure::new(
                format!("failed to submit the job of the benchmark: {cause}"),
                "make build",
            )
        };
        let trainers = shape.shards.to_string();
        // When the last round is measured, the trainers have already begun the next one.
        let rounds = (shape.rounds + 2).to_string();
        let mut command = Command::new(launch::sibling("gridctl")?);
        command.arg("train").arg(script).args([
            "--name",
            &self.job,
            "--shards",
            &trainers,
            "--trainers",
            &trainers,
        ]);
        command.args(["--rounds", &rounds, "--seed", "1", "--verify", "0"]);
        command
            .args(["--endpoints", &self.state.endpoints().join(",")])
            .env_remove("RAFTGRID_ACCESS");
        command.args([
            "--",
            &self.gate.address()?,
            &shape.mib.to_string(),
            if shape.loads { "1" } else { "0" },
        ]);
        let output =
            command.stdin(Stdio::null()).output().map_err(|error| failed(error.to_string()))?;
        match output.status.success() {
            true => Ok(()),
            false => Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
        }
    }

    fn ready(&mut self, interrupt: &Interrupt) -> Result<Vec<Spent>> {
        let client = &self.client;
        let job = &self.job;
        let folder = &self.directory;
        let check = || {
            interrupt.check()?;
            // If the call fails, the next check asks again.
            let Ok(mut answer) = client.get_job(job) else { return Ok(()) };
            match answer.get_job().get_phase() {
                JobPhase::JOB_COMPLETED
                | JobPhase::JOB_FAILED
                | JobPhase::JOB_CANCELLED
                | JobPhase::JOB_REJECTED => {
                    let cause = format!(
                        "the job of the benchmark ended: {}",
                        answer.take_job().get_reason()
                    );
                    Err(Failure::new(
                        cause,
                        format!("--dir DIR, and the logs in {}", folder.display()),
                    ))
                }
                JobPhase::JOB_INIT | JobPhase::JOB_RUNNING | JobPhase::JOB_PAUSED => Ok(()),
            }
        };
        self.gate.ready(self.trainers, &check)
    }

    /// Runs a round: lets the trainers continue and waits until each has the next model.
    pub(crate) fn round(&mut self, interrupt: &Interrupt) -> Result<TrainedRound> {
        let cpu = self.cpu_seconds();
        let begin = Instant::now();
        self.gate.go()?;
        let spent = self.ready(interrupt)?;
        let took = begin.elapsed();
        Ok(TrainedRound { took, spent, cpu_seconds: self.cpu_seconds() - cpu })
    }

    fn processes(&self) -> Vec<Process> {
        process::family(&self.directory, &[])
    }

    fn cpu_seconds(&self) -> f64 {
        self.processes().iter().map(Process::cpu_seconds).sum()
    }

    /// Starts a new measurement of the memory peaks.
    pub(crate) fn forget_peaks(&self) {
        self.processes().iter().for_each(Process::forget_peak);
    }

    /// Sum of the memory peaks of all processes. Shared pages count in each of them.
    pub(crate) fn peak_bytes(&self) -> u64 {
        self.processes().iter().map(Process::peak_bytes).sum()
    }

    /// Memory peak of each replica.
    pub(crate) fn replica_peaks(&self) -> Vec<u64> {
        self.state
            .replicas()
            .filter_map(|node| node.process.as_ref())
            .map(Process::peak_bytes)
            .collect()
    }

    /// Fsyncs of the replicas, if they are traced.
    pub(crate) fn fsyncs(&self) -> u64 {
        side::fsyncs(&self.directory, self.state.replicas())
    }
}

impl Drop for Training {
    fn drop(&mut self) {
        for process in self.processes() {
            process.signal(rustix::process::Signal::KILL);
            process.wait_gone(KILL_TIMEOUT);
        }
        process::reap_children();
    }
}
