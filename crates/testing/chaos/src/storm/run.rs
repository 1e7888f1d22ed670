//! Runs the job once, with or without faults.
//!
//! One thread supervises the processes and injects the faults. Another one is the client, because
//! its calls wait while there is no leader.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail, ensure};
use raftgrid_client::{Client, ClientConfig};
use raftgrid_proto::v1::{JobPhase, RoundSummary};
use raftgrid_state_machine::CLUSTER_VERSION;

use super::faults::Faults;
use super::ledger::{Ack, AcksFile, Ledger};
use super::options::JOB;
use crate::bits::Aggregators;
use crate::bits::Tools;
use crate::bits::processes::{Processes, Target};
use crate::bits::run::submit;
use crate::cluster::{Cluster, wait_for};
use crate::delivery::Delivery;
use crate::limits::{RUN_TIMEOUT, STORM_AUDIT_ROUNDS, STORM_CHECK_PAUSE, STORM_WATCH_PAUSE};
use crate::netns::Net;

const REPLICAS: usize = 3;
/// Python runs this before the script. Without it, 32 trainers that start at once take the cores
/// from the replicas, lose their leases, and start again.
const LOW_PRIORITY: &str = "import os\n\nos.nice(10)\n";

pub struct StormOptions<'a> {
    pub tools: &'a Tools,
    /// The job file.
    pub job: &'a Path,
    /// Number of workers. Each has one trainer.
    pub workers: usize,
    /// Has a namespace for each worker. `None`: all use the loopback address.
    pub net: Option<&'a Net>,
}

/// What a job left behind.
pub struct Outcome {
    pub ledger: Ledger,
    pub delivery: Delivery,
    pub acks: Vec<Ack>,
    pub rounds: Vec<RoundSummary>,
}

/// Runs the job to its end, with all files in `dir`.
pub fn run(
    plan: &StormOptions<'_>,
    dir: &Path,
    faults: Option<&mut Faults<'_>>,
) -> Result<Outcome> {
    let mut instances = Cluster::loopback(dir, REPLICAS)?;
    if let Some(net) = plan.net {
        for instance in &mut instances {
            instance.client = instance.client.replace("127.0.0.1", &net.host_address());
            instance.flags.push("--insecure".to_owned());
        }
    }
    let cluster = Cluster::new(&plan.tools.controld, instances)?;
    std::fs::write(dir.join("sitecustomize.py"), LOW_PRIORITY)
        .context("failed to write the Python module")?;
    let python_path = format!("{}:{}", dir.display(), plan.tools.python_path.display());
    let mut processes = Processes::new(plan.tools, &cluster, dir, plan.workers, python_path);
    for at in 0..plan.workers {
        processes.configure_worker(at, 1, plan.net.map(|net| net.wrap(at)).unwrap_or_default());
    }
    // The logs are long, so they follow the error.
    train(plan, &cluster, &mut processes, faults)
        .map_err(|error| anyhow!("{error:#}\n{}", cluster.last_words()))
}

fn train(
    plan: &StormOptions<'_>,
    cluster: &Cluster,
    processes: &mut Processes<'_>,
    faults: Option<&mut Faults<'_>>,
) -> Result<Outcome> {
    for target in processes.all_targets() {
        processes.start(target, None)?;
    }
    let is_newest =
        |at| cluster.state(at).is_some_and(|state| state.cluster_version == CLUSTER_VERSION);
    wait_for("the newest cluster version", || (0..REPLICAS).all(is_newest).then_some(()))?;
    let endpoints = cluster.running_endpoints();
    let submitted = || {
        submit(plan.tools, &endpoints, plan.job, (plan.workers, Aggregators::Replicas))
            .map(|done| done.then_some(()))
    };
    wait_for("the cluster to accept the job", || submitted().transpose())??;
    let client = Client::new(ClientConfig::new(endpoints)).context("failed to make a client")?;
    let stop = AtomicBool::new(false);
    let (ledger, acks) = std::thread::scope(|scope| {
        let watcher = scope.spawn(|| watch(&client, &stop));
        let acks = supervise(plan, cluster, processes, faults, || watcher.is_finished());
        stop.store(true, Ordering::SeqCst);
        (watcher.join().expect("the client doesn't panic"), acks)
    });
    let acks = acks?;
    let ledger = ledger?;
    for target in processes.all_targets() {
        match target {
            Target::Replica(_) if !processes.runs(target) => processes.start(target, None)?,
            Target::Replica(_) => {}
            Target::Worker(_) => {
                processes.kill(target);
            }
        }
    }
    cluster.wait_for_leader()?;
    cluster.equal_digests()?;
    Ok(Outcome {
        ledger,
        delivery: Delivery::of(&client, JOB)?,
        acks,
        rounds: client.job_curves(JOB).context("failed to get the job's rounds")?,
    })
}

/// Restarts killed processes and injects faults until `has_ended`. Returns all acknowledgements.
fn supervise(
    plan: &StormOptions<'_>,
    cluster: &Cluster,
    processes: &mut Processes<'_>,
    mut faults: Option<&mut Faults<'_>>,
    has_ended: impl Fn() -> bool,
) -> Result<Vec<Ack>> {
    let mut files: Vec<AcksFile> =
        (0..plan.workers).map(|at| AcksFile::new(processes.acks_file(at))).collect();
    let mut acks = Vec::new();
    loop {
        let is_last = has_ended();
        for (worker, file) in files.iter_mut().enumerate() {
            for ack in file.read_new()? {
                if let Some(faults) = &mut faults {
                    faults.observe(worker, &ack);
                }
                acks.push(ack);
            }
        }
        if is_last {
            return Ok(acks);
        }
        for target in processes.all_targets() {
            if let Some(end) = processes.ended(target) {
                bail!("{target:?} ended unexpectedly: {end:?}");
            }
            if processes.is_due(target, Instant::now()) {
                processes.start(target, None)?;
            }
        }
        if let Some(faults) = &mut faults {
            faults.step(cluster, processes)?;
        }
        std::thread::sleep(STORM_CHECK_PAUSE);
    }
}

/// Collects the job's ledger until the job is done. Fails if it ends in another way or makes no
/// progress.
fn watch(client: &Client, stop: &AtomicBool) -> Result<Ledger> {
    let mut ledger = Ledger::default();
    let mut committed = 0;
    let mut since = Instant::now();
    while !stop.load(Ordering::SeqCst) && ledger.audit.phase != JobPhase::JOB_COMPLETED {
        let timeout = RUN_TIMEOUT.as_secs();
        ensure!(since.elapsed() < RUN_TIMEOUT, "round {committed} has not ended after {timeout} s");
        std::thread::sleep(STORM_WATCH_PAUSE);
        // There may be no leader at the moment.
        let Ok(answer) = client.get_job(JOB) else { continue };
        let job = answer.get_job();
        let is_done = match job.phase {
            JobPhase::JOB_COMPLETED => true,
            JobPhase::JOB_INIT | JobPhase::JOB_RUNNING | JobPhase::JOB_STORING => false,
            other => bail!("the job is in phase {other:?}: {}", job.reason),
        };
        if job.rounds_committed > committed {
            committed = job.rounds_committed;
            since = Instant::now();
        }
        if (is_done || committed >= ledger.audit.rounds_committed + STORM_AUDIT_ROUNDS)
            && let Ok(audit) = client.audit_job(JOB, true)
        {
            ledger.add(audit);
        }
    }
    Ok(ledger)
}
