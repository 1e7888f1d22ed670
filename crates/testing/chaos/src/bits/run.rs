//! Runs a job once with the kills of a plan and checks the result.
//!
//! One thread supervises the processes: it restarts those that ended, kills processes according to
//! the plan, and arms crash points. Another thread is the client. It submits the job and watches
//! its progress. All actions depend on the number of committed rounds, not on time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use parking_lot::Mutex;
use raftgrid_client::{Client, ClientConfig};
use raftgrid_crashpoint::Point;
use raftgrid_proto::v1::{GetJobRequest, JobPhase, Task, TaskStatus};
use raftgrid_rpc::methods::GET_JOB;
use raftgrid_state_machine::CLUSTER_VERSION;

use super::account::{self, Account};
use super::options::{JOB, SHARDS, Tools};
use super::plan::{Aggregators, CrashSchedule, Kind, ReachedWhen, reached};
use super::processes::{ArmedPoint, ExitCause, Processes, Target};
use super::python::{self, KillOrders, PythonPoint};
use crate::cluster::{Cluster, Program};
use crate::limits::{
    CHECK_PAUSE, JOB_STATE_TIMEOUT, REARM_ROUNDS, RESTART_PAUSE_MS_MAX, RUN_TIMEOUT, STOPPED_ROUNDS,
};

/// The thresholds are low so that snapshots and log compaction happen all the time.
const SETTINGS: &str =
    "[raft]\nlog_tail_entries = 20\nsnapshot_threshold = 40\nsnapshot_interval = '200ms'\n";

/// The result of a run.
pub struct Outcome {
    /// Seconds from the start of the first process to the end of the job.
    pub seconds: u64,
    /// Number of random kills of each kind.
    pub kills: BTreeMap<Kind, u64>,
    /// Number of crashes at each crash point.
    pub hits: BTreeMap<Point, u64>,
    /// Crash points of the plan, also those whose turn never came.
    pub armed: BTreeSet<Point>,
    /// For each point in Python processes: whether a kill was requested there, and how many
    /// processes killed themselves.
    pub python: BTreeMap<PythonPoint, (bool, u64)>,
    /// The result of the job's audit.
    pub account: Account,
}

/// The job's progress, as the client sees it.
#[derive(Clone, Debug, Default)]
struct Progress {
    committed: u64,
    finished: bool,
    failed: Option<String>,
    doing: String,
}

/// Runs the plan, with all files in `dir`.
pub fn run(tools: &Tools, plan: &CrashSchedule, dir: &Path, job: &Path) -> Result<Outcome> {
    std::fs::create_dir_all(dir).with_context(|| format!("failed to make {}", dir.display()))?;
    let config = dir.join("controld.toml");
    std::fs::write(&config, SETTINGS).context("failed to write the settings")?;
    let cluster = Cluster::new(&tools.controld, Cluster::loopback(dir, plan.replicas)?)?;
    let flags = vec!["--config".to_owned(), config.display().to_string()];
    for at in 0..cluster.replicas.len() {
        cluster.set_program(at, Program { file: tools.controld.clone(), flags: flags.clone() });
    }
    let kill_orders = KillOrders::new(dir.join("python"))?;
    let python_path = format!("{}:{}", kill_orders.folder().display(), tools.python_path.display());
    let processes = Processes::new(tools, &cluster, dir, plan.workers, python_path);
    let mut run = Run {
        plan: plan.clone(),
        cluster: &cluster,
        processes,
        kill_orders,
        rounds: tools.rounds,
        unreached: plan.replica_points.iter().chain(&plan.worker_points).copied().collect(),
        rearmed: [None, None],
        stopped_replica: None,
        kills: BTreeMap::new(),
        hits: BTreeMap::new(),
        ordered: BTreeSet::new(),
    };
    let started = Instant::now();
    let trained = run.train(tools, job).map(|()| started.elapsed().as_secs());
    let judged = trained.and_then(|seconds| Ok((seconds, run.account(tools, dir)?)));
    // The logs are long, so they follow the error.
    let (seconds, account) =
        judged.map_err(|error| anyhow!("{error:#}\n{}", run.processes.last_words()))?;
    let python = PythonPoint::ALL
        .map(|point| (point, (run.ordered.contains(&point), run.kill_orders.taken(point))));
    let Run { kills, hits, .. } = run;
    let armed = plan.replica_points.iter().chain(&plan.worker_points).copied().collect();
    Ok(Outcome { seconds, kills, hits, armed, python: python.into_iter().collect(), account })
}

struct Run<'a> {
    plan: CrashSchedule,
    cluster: &'a Cluster,
    processes: Processes<'a>,
    kill_orders: KillOrders,
    rounds: u64,
    /// Crash points of this run that no process has reached yet.
    unreached: Vec<Point>,
    /// For replicas and for workers: the crash point with which all of them were restarted last,
    /// and the number of committed rounds at that time.
    rearmed: [Option<(Point, u64)>; 2],
    /// A stopped replica, and the number of committed rounds at which it restarts.
    stopped_replica: Option<(usize, u64)>,
    kills: BTreeMap<Kind, u64>,
    hits: BTreeMap<Point, u64>,
    ordered: BTreeSet<PythonPoint>,
}

impl Run<'_> {
    /// Runs the job until it and its tasks have ended.
    fn train(&mut self, tools: &Tools, job: &Path) -> Result<()> {
        for target in self.processes.all_targets() {
            self.start(target, 0)?;
        }
        let progress = Mutex::new(Progress::default());
        let stop = AtomicBool::new(false);
        let cluster = self.cluster;
        let trainers = if tools.is_loop { SHARDS as usize } else { self.plan.workers };
        let workers = (trainers, self.plan.aggregators());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                if let Err(error) = run_client(tools, cluster, job, workers, &progress, &stop) {
                    update(&progress, |progress| progress.failed = Some(format!("{error:#}")));
                }
            });
            let done = self.supervise(&progress);
            stop.store(true, Ordering::SeqCst);
            done
        })
    }

    /// Restarts all replicas without crash points and audits the job.
    fn account(&mut self, tools: &Tools, dir: &Path) -> Result<Account> {
        self.kill_all();
        for at in 0..self.cluster.replicas.len() {
            self.processes.start(Target::Replica(at), None)?;
        }
        self.cluster.wait_for_leader()?;
        account::account(tools, self.cluster, &self.processes.acks_files(), dir)
    }

    fn supervise(&mut self, progress: &Mutex<Progress>) -> Result<()> {
        let started = Instant::now();
        loop {
            let current = progress.lock().clone();
            if let Some(why) = current.failed {
                bail!("{why}");
            }
            if current.finished {
                return Ok(());
            }
            if started.elapsed() > RUN_TIMEOUT {
                let limit = RUN_TIMEOUT.as_secs();
                let doing = current.doing;
                let at = current.committed;
                bail!(
                    "the job has not finished after {limit} s: {doing}, {at} of {} rounds are \
                     committed",
                    self.rounds
                );
            }
            self.restart_ended(current.committed)?;
            self.inject_due_faults(current.committed)?;
            self.rearm_unreached(current.committed)?;
            self.stop_follower(current.committed)?;
            std::thread::sleep(CHECK_PAUSE);
        }
    }

    /// Records the processes that ended, and restarts those that are due.
    fn restart_ended(&mut self, committed: u64) -> Result<()> {
        for target in self.processes.all_targets() {
            if let Some(end) = self.processes.ended(target) {
                self.record_exit(target, end)?;
                self.restart_later(target);
            }
            if self.processes.is_due(target, Instant::now()) {
                self.start(target, committed)?;
            }
        }
        Ok(())
    }

    /// Records how a process ended. Returns whether the harness killed it.
    fn record_exit(&mut self, target: Target, end: ExitCause) -> Result<bool> {
        match end {
            ExitCause::AtPoint(point) => {
                *self.hits.entry(point).or_default() += 1;
                self.unreached.retain(|unreached| *unreached != point);
                Ok(false)
            }
            ExitCause::Killed => Ok(true),
            ExitCause::Other(status) => bail!("{target:?} ended unexpectedly: {status}"),
        }
    }

    fn restart_later(&mut self, target: Target) {
        let pause = Duration::from_millis(self.plan.rng.below(RESTART_PAUSE_MS_MAX));
        self.processes.due_at(target, Instant::now() + pause);
    }

    fn start(&mut self, target: Target, committed: u64) -> Result<()> {
        let arm = self.next_arm(target, committed);
        self.processes.start(target, arm)
    }

    /// Returns the next crash point for a process: the first one that hasn't been reached and can
    /// be reached now.
    fn next_arm(&mut self, target: Target, committed: u64) -> Option<ArmedPoint> {
        let points = self.points_of(target);
        let suits = |point: &Point| match reached(*point).0 {
            ReachedWhen::DuringInit => committed == 0,
            ReachedWhen::EveryRound => true,
            ReachedWhen::AfterOutage | ReachedWhen::Never => false,
        };
        let point =
            self.unreached.iter().copied().find(|point| points.contains(point) && suits(point))?;
        let count = self.plan.rng.between(1, reached(point).1 + 1);
        Some(ArmedPoint { point, count })
    }

    fn points_of(&self, target: Target) -> Vec<Point> {
        match target {
            Target::Replica(_) => self.plan.replica_points.clone(),
            Target::Worker(_) => self.plan.worker_points.clone(),
        }
    }

    /// Executes the kills that are due, and requests those in Python processes.
    fn inject_due_faults(&mut self, committed: u64) -> Result<()> {
        let (due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.plan.python).into_iter().partition(|it| it.0 <= committed);
        self.plan.python = later;
        for (_, point) in due {
            self.kill_orders.give(point)?;
            self.ordered.insert(point);
        }
        let (due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.plan.kills).into_iter().partition(|it| it.0 <= committed);
        self.plan.kills = later;
        for (at, kind) in due {
            // If there is no victim right now, retry at the next check.
            if !self.kill_one(kind)? {
                self.plan.kills.push((at, kind));
            }
        }
        Ok(())
    }

    fn kill_one(&mut self, kind: Kind) -> Result<bool> {
        let victim = match kind {
            Kind::Leader => self.cluster.leader().map(Target::Replica),
            Kind::Follower => self.random_follower().map(Target::Replica),
            Kind::Worker => {
                let running: Vec<Target> = (0..self.plan.workers)
                    .map(Target::Worker)
                    .filter(|target| self.processes.runs(*target))
                    .collect();
                (!running.is_empty()).then(|| *self.plan.rng.pick(&running))
            }
            Kind::Python => {
                let pids = self.processes.python_processes();
                let killed = !pids.is_empty() && python::kill(*self.plan.rng.pick(&pids));
                *self.kills.entry(kind).or_default() += u64::from(killed);
                return Ok(killed);
            }
            Kind::Workers => {
                for target in (0..self.plan.workers).map(Target::Worker) {
                    self.kill(target, kind)?;
                    self.restart_later(target);
                }
                return Ok(true);
            }
            Kind::All => {
                self.kill_all();
                for target in self.processes.all_targets() {
                    if !self.is_stopped(target) {
                        self.restart_later(target);
                    }
                }
                return Ok(true);
            }
        };
        let Some(target) = victim else { return Ok(false) };
        self.kill(target, kind)?;
        self.restart_later(target);
        Ok(true)
    }

    /// Kills a process. Counts the kill unless the process had just reached its crash point.
    fn kill(&mut self, target: Target, kind: Kind) -> Result<()> {
        if let Some(end) = self.processes.kill(target)
            && self.record_exit(target, end)?
        {
            *self.kills.entry(kind).or_default() += 1;
        }
        Ok(())
    }

    fn kill_all(&mut self) {
        for target in self.processes.all_targets() {
            // This fails only for processes that ended by themselves, which `kill` never reports.
            let _ = self.kill(target, Kind::All);
        }
    }

    fn is_stopped(&self, target: Target) -> bool {
        self.stopped_replica.is_some_and(|(at, _)| target == Target::Replica(at))
    }

    fn random_follower(&mut self) -> Option<usize> {
        let leader = self.cluster.leader()?;
        let followers: Vec<usize> =
            self.cluster.running().into_iter().filter(|at| *at != leader).collect();
        (!followers.is_empty()).then(|| *self.plan.rng.pick(&followers))
    }

    /// In the last rounds, restarts all replicas or all workers with a crash point that hasn't been
    /// reached yet. Then it doesn't matter which of them reaches the point.
    fn rearm_unreached(&mut self, committed: u64) -> Result<()> {
        if committed < self.rounds * 3 / 5 {
            return Ok(());
        }
        let (replicas, workers): (Vec<Target>, Vec<Target>) = self
            .processes
            .all_targets()
            .into_iter()
            .partition(|target| matches!(target, Target::Replica(_)));
        for (side, all_targets) in [replicas, workers].into_iter().enumerate() {
            let points = self.points_of(all_targets[0]);
            let open = |point: &Point| {
                points.contains(point) && reached(*point).0 == ReachedWhen::EveryRound
            };
            let Some(point) = self.unreached.iter().copied().find(open) else { continue };
            let waits = self.rearmed[side]
                .is_some_and(|(rearmed, at)| rearmed == point && committed < at + REARM_ROUNDS);
            if waits {
                continue;
            }
            self.rearmed[side] = Some((point, committed));
            let kind = |target: &Target| {
                if matches!(target, Target::Replica(_)) { Kind::All } else { Kind::Worker }
            };
            for target in all_targets {
                if self.is_stopped(target) {
                    continue;
                }
                self.kill(target, kind(&target))?;
                self.processes.start(target, Some(ArmedPoint { point, count: 1 }))?;
            }
            // These points are only reached when a task's process ends.
            if matches!(point, Point::ResultBeforeReport | Point::ResultReported) {
                self.plan.kills.push((committed + 1, Kind::Python));
            }
        }
        Ok(())
    }

    /// Stops a follower until the log no longer has the entries that it needs. When it restarts, it
    /// must install a snapshot, and so it can reach the crash points of that.
    fn stop_follower(&mut self, committed: u64) -> Result<()> {
        if let Some((at, until)) = self.stopped_replica {
            if committed >= until {
                self.stopped_replica = None;
                let point = self
                    .unreached
                    .iter()
                    .copied()
                    .find(|point| reached(*point).0 == ReachedWhen::AfterOutage);
                self.processes.start(
                    Target::Replica(at),
                    point.map(|point| ArmedPoint { point, count: 1 }),
                )?;
            }
            return Ok(());
        }
        let wanted =
            self.unreached.iter().any(|point| reached(*point).0 == ReachedWhen::AfterOutage);
        let returned = self.processes.all_targets().into_iter().any(|target| {
            self.processes.runs(target)
                && self
                    .processes
                    .armed(target)
                    .is_some_and(|arm| reached(arm.point).0 == ReachedWhen::AfterOutage)
        });
        if wanted
            && !returned
            && committed >= 2
            && committed + STOPPED_ROUNDS < self.rounds
            && let Some(at) = self.random_follower()
        {
            self.kill(Target::Replica(at), Kind::Follower)?;
            self.stopped_replica = Some((at, committed + STOPPED_ROUNDS));
        }
        Ok(())
    }
}

fn update(progress: &Mutex<Progress>, change: impl FnOnce(&mut Progress)) {
    change(&mut progress.lock());
}

/// The client's thread: waits for the newest cluster version, submits the job and watches its
/// progress.
fn run_client(
    tools: &Tools,
    cluster: &Cluster,
    job: &Path,
    workers: (usize, Aggregators),
    progress: &Mutex<Progress>,
    stop: &AtomicBool,
) -> Result<()> {
    let doing = |what: &str| update(progress, |progress| progress.doing = what.to_owned());
    let stopped = || stop.load(Ordering::SeqCst);
    doing("waiting for the newest cluster version");
    let newest =
        |at| cluster.state(at).is_some_and(|state| state.cluster_version == CLUSTER_VERSION);
    while !stopped() && !(0..cluster.replicas.len()).all(newest) {
        std::thread::sleep(CHECK_PAUSE);
    }
    doing("submitting the job");
    let endpoints = cluster.endpoints();
    while !stopped() && !submit(tools, &endpoints, job, workers)? {
        std::thread::sleep(CHECK_PAUSE);
    }
    doing("training");
    let client = Client::new(ClientConfig::new(endpoints)).context("failed to make a client")?;
    let request = GetJobRequest { job_id: JOB.to_owned(), ..Default::default() };
    while !stopped() {
        std::thread::sleep(CHECK_PAUSE);
        // There may be no leader at the moment.
        let Ok(answer) = client.call(&GET_JOB, &request, JOB_STATE_TIMEOUT) else { continue };
        let finished =
            |task: &Task| matches!(task.get_status(), TaskStatus::COMPLETED | TaskStatus::FAILED);
        match answer.get_job().get_phase() {
            JobPhase::JOB_COMPLETED if answer.get_tasks().iter().all(finished) => {
                update(progress, |progress| progress.finished = true)
            }
            JobPhase::JOB_COMPLETED => doing("waiting for the tasks to end"),
            phase if !phase.is_over() => {}
            other => bail!("the job ended in phase {other:?}: {}", answer.get_job().get_reason()),
        }
        let committed = answer.get_job().get_rounds_committed();
        update(progress, |progress| progress.committed = progress.committed.max(committed));
    }
    Ok(())
}

/// Submits the job. Returns false if the caller must retry. The job's name makes retries
/// idempotent.
pub fn submit(
    tools: &Tools,
    endpoints: &[String],
    job: &Path,
    (workers, aggregators): (usize, Aggregators),
) -> Result<bool> {
    let mut command = Command::new(&tools.gridctl);
    command.args(["job", "submit"]).arg(job).args(["--set", &format!("train.trainers={workers}")]);
    if aggregators == Aggregators::Replicas {
        // Only the replicas can enforce a limit. No gradient reaches this one.
        command.args(["--set", "train.norm_limit=1e18"]);
    }
    command.args(["--timeout", "5s", "--endpoints", &endpoints.join(",")]).stdin(Stdio::null());
    let output =
        command.output().with_context(|| format!("failed to start {}", tools.gridctl.display()))?;
    match output.status.code() {
        Some(0) => Ok(true),
        // Retrying doesn't help against invalid arguments.
        Some(2) => bail!("gridctl job submit: {}", String::from_utf8_lossy(&output.stderr).trim()),
        _ => Ok(false),
    }
}

/// Runs the job without faults, with one worker.
pub fn undisturbed(tools: &Tools, dir: &Path, job: &Path, seed: u64) -> Result<Outcome> {
    let plan = CrashSchedule {
        number: 0,
        workers: 1,
        replicas: 3,
        replica_points: Vec::new(),
        worker_points: Vec::new(),
        kills: Vec::new(),
        python: Vec::new(),
        rng: crate::random::Rng::new(seed, 1_000),
    };
    run(tools, &plan, dir, job)
}
