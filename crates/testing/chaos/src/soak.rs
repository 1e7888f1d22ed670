//! Runs a cluster under a steady load with faults, and checks that it doesn't grow.
//!
//! The run consists of windows of equal length. Each has the same load and faults: replicas and
//! workers are killed, and one replica is replaced. The first window is the warm-up. The figures of
//! the last one are compared with those of the second.
//!
//! Memory and disk space have a large fixed part, and vary with compactions. So they show a small
//! leak only after hours. The numbers of files and artifacts show it within minutes.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use raftgrid_client::{Client, ClientError, request_id};
use raftgrid_proto::limits::PAGE_ROWS_MAX;
use raftgrid_proto::v1::{ChangeMemberRequest, LeadershipTransferRequest, ListArtifactsRequest};
use raftgrid_rpc::methods::{CLUSTER_REPLACE_SERVER, CLUSTER_TRANSFER, LIST_ARTIFACTS};

use crate::cluster::{Cluster, Program, pause_ms, wait_for};
use crate::fault_run::{FinalChecks, Outcome};
use crate::limits::{TRANSFER_TIMEOUT, WAIT_TIMEOUT};
use crate::load::{ClientCounts, Load};
use crate::load_state::Shared;
use crate::nemesis::Fault;
use crate::random::Rng;
use crate::report::quantile;
use crate::soak_load;
use crate::train::Train;
use raftgrid_local_cluster::child::Child;

/// The parameters of the run.
pub struct Soak {
    pub seed: u64,
    pub program: Program,
    pub train: Train,
    /// Length of a window.
    pub window: Duration,
    /// Number of windows, at least 3.
    pub windows: usize,
    /// By how much memory and disk space may grow.
    pub growth_percent_max: u64,
}

const MEMBERS: usize = 3;
const WORKERS: usize = 3;
/// Index of a replica that runs all the time, so that slow leaks of memory show.
const SPARED: usize = 0;
/// The faults of a window, which are repeated in this order. Most of them measure a failover.
const FAULTS: [Fault; 6] = [
    Fault::KillLeader,
    Fault::KillLeader,
    Fault::KillFollower,
    Fault::KillLeader,
    Fault::KillLeader,
    Fault::KillWorker,
];
/// Longest pause after a fault.
const FAULT_PAUSE_MS_MAX: u64 = 4_000;
/// Longest time without a killed replica.
const REPLICA_AWAY_MS_MAX: u64 = 500;
/// Longest time without a killed worker. Longer than a lease with preset `local`.
const WORKER_AWAY_MS_MAX: u64 = 5_000;

/// How long a replacement may take. All artifacts of the old replica are copied first.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(300);
const REPLACE_ATTEMPTS_MAX: u32 = 5;

/// By how much the numbers of files and artifacts may grow. If nothing were deleted, they would
/// more than double from the second window to the fourth.
const COUNT_GROWTH_PERCENT_MAX: u64 = 50;

/// What was measured in a window. Memory, disk space and files are the maximum of the replicas.
#[derive(Default)]
struct Samples {
    memory_bytes: Vec<u64>,
    disk_bytes: Vec<u64>,
    files: Vec<u64>,
    /// Includes those that are being deleted.
    artifacts: Vec<u64>,
    /// Depends on the load of the machine, so it is only printed.
    failover_ms: Vec<u64>,
}

/// Runs the plan, with all files in `dir`.
pub fn soak(plan: &Soak, dir: &Path) -> Result<Outcome> {
    let cluster = Cluster::launch(&plan.program, dir, MEMBERS, plan.windows)?;
    let workers = (1..=WORKERS)
        .map(|number| plan.train.start_worker(number, dir, &cluster.running_endpoints()));
    let mut workers = workers.collect::<Result<Vec<_>>>()?;
    let none = ClientCounts { registers: 0, submitters: 0, workers: 0, kv: 0 };
    let mut load = Load::start(Shared::new(cluster.running_endpoints(), plan.seed, 1), none)?;
    load.add("keys", soak_load::write_key)?;
    load.add("jobs", soak_load::run_jobs)?;
    let train = plan.train.clone();
    load.add("trainings", move |shared| soak_load::run_trainings(shared, &train))?;

    let started = Instant::now();
    let mut run = Run {
        plan,
        dir,
        cluster: &cluster,
        shared: &load.shared,
        client: soak_load::client(&load.shared)?,
        workers: &mut workers,
        rng: Rng::new(plan.seed, 4),
        outcome: Outcome::new("soak"),
    };
    let done = run.all();
    let mut outcome = run.outcome;
    outcome.time = started.elapsed();
    let checks = done.map(|()| FinalChecks { audit_tasks: false, proxies: None });
    // The workers must run until the load has ended.
    outcome.conclude(plan.seed, dir, &cluster, load, checks)
}

struct Run<'a> {
    plan: &'a Soak,
    dir: &'a Path,
    cluster: &'a Cluster,
    shared: &'a Shared,
    client: Client,
    workers: &'a mut Vec<Child>,
    rng: Rng,
    outcome: Outcome,
}

impl Run<'_> {
    fn all(&mut self) -> Result<()> {
        let started = Instant::now();
        soak_load::put_schedule(&self.client)?;
        let mut windows = Vec::new();
        for number in 1..=self.plan.windows {
            // The new replica is the next one that has never run.
            self.replace_follower(MEMBERS + number - 1).context("failed to replace a replica")?;
            let samples = self.window(started + self.plan.window * number as u32)?;
            println!("window {number} of {}: {}", self.plan.windows, samples.line());
            windows.push(samples);
        }
        soak_load::check_schedule(&self.client, started.elapsed())?;
        let (Some(first), Some(last)) = (windows.get(1), windows.last()) else {
            bail!("too few windows")
        };
        let grown = growth(first, last, self.plan.growth_percent_max);
        grown.into_iter().for_each(|what| self.shared.record.add_violation(what));
        Ok(())
    }

    /// Injects faults and measures until `end`.
    fn window(&mut self, end: Instant) -> Result<Samples> {
        let mut samples = Samples::default();
        for fault in FAULTS.iter().cycle() {
            if Instant::now() >= end {
                break;
            }
            match fault {
                Fault::KillLeader => {
                    let leader = self.leader_to_kill()?;
                    samples.failover_ms.push(self.kill(leader)?);
                }
                Fault::KillFollower => {
                    let follower = self.follower()?;
                    self.kill(follower)?;
                }
                _ => self.kill_worker()?,
            }
            self.outcome.count_fault(*fault);
            self.check_health()?;
            pause_ms(self.rng.below(FAULT_PAUSE_MS_MAX));
            self.measure(&mut samples)?;
        }
        self.outcome.failovers_ms.extend(&samples.failover_ms);
        Ok(samples)
    }

    fn measure(&self, samples: &mut Samples) -> Result<()> {
        let mut memory_bytes = 0;
        let mut disk_bytes = 0;
        let mut files = 0;
        for (pid, at) in self.cluster.pids() {
            let dir = &self.cluster.replicas[at].data_dir;
            let mut inodes = BTreeSet::new();
            memory_bytes = memory_bytes.max(resident_bytes(pid)?);
            disk_bytes = disk_bytes.max(used_bytes(dir, &mut inodes));
            files = files.max(inodes.len() as u64);
        }
        samples.memory_bytes.push(memory_bytes);
        samples.disk_bytes.push(disk_bytes);
        samples.files.push(files);
        samples.artifacts.push(self.count_artifacts().context("failed to list the artifacts")?);
        Ok(())
    }

    fn count_artifacts(&self) -> Result<u64> {
        let mut request = ListArtifactsRequest { limit: PAGE_ROWS_MAX, ..Default::default() };
        let mut count = 0;
        loop {
            let page = self.client.call(&LIST_ARTIFACTS, &request, WAIT_TIMEOUT)?;
            count += page.artifacts.len() as u64;
            if page.next_page_token.is_empty() {
                return Ok(count);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Returns the leader. Transfers the leadership first if the leader must not be killed.
    fn leader_to_kill(&self) -> Result<usize> {
        wait_for("another replica to lead", || {
            let leader = self.cluster.leader()?;
            if leader == SPARED {
                let _ = self.client.call(
                    &CLUSTER_TRANSFER,
                    &LeadershipTransferRequest::new(),
                    TRANSFER_TIMEOUT,
                );
                return None;
            }
            Some(leader)
        })?;
        self.cluster.wait_for_leader()
    }

    /// Returns a random follower that may be killed.
    fn follower(&mut self) -> Result<usize> {
        let leader = self.cluster.wait_for_leader()?;
        let mut followers = self.cluster.running();
        followers.retain(|at| *at != leader && *at != SPARED);
        Ok(*self.rng.pick(&followers))
    }

    /// Kills a replica and starts it again. Returns the time from the kill until the next
    /// acknowledged write, in milliseconds.
    fn kill(&mut self, at: usize) -> Result<u64> {
        self.cluster.kill(at);
        let killed = self.shared.record.now();
        pause_ms(self.rng.below(REPLICA_AWAY_MS_MAX));
        self.cluster.start(at)?;
        self.outcome.kills += 1;
        let next = wait_for("an acknowledged write after a kill", || {
            self.shared.record.first_ack_after(killed)
        });
        Ok((next.with_context(|| self.cluster.last_words())? - killed) / 1_000)
    }

    fn kill_worker(&mut self) -> Result<()> {
        let at = self.rng.below(WORKERS as u64) as usize;
        self.workers[at].kill();
        pause_ms(self.rng.below(WORKER_AWAY_MS_MAX));
        self.workers[at] =
            self.plan.train.start_worker(at + 1, self.dir, &self.cluster.running_endpoints())?;
        Ok(())
    }

    /// Replaces a follower with a replica that has never run, and deletes its data.
    fn replace_follower(&mut self, new: usize) -> Result<()> {
        let old = self.follower()?;
        self.cluster.start(new)?;
        let [from, to] = [old, new].map(|at| &self.cluster.replicas[at]);
        let mut request = ChangeMemberRequest::new();
        request.set_node_id(to.node);
        request.set_raft_address(to.advertised().to_owned());
        request.set_client_address(to.client.clone());
        request.set_replaces(from.node);
        request.set_request_id(request_id());
        for attempt in 1.. {
            match self.client.call(&CLUSTER_REPLACE_SERVER, &request, REPLACE_TIMEOUT) {
                Ok(_) => break,
                // The follower can win an election meanwhile, and a leader can't be replaced.
                Err(ClientError::Precondition(why)) if attempt < REPLACE_ATTEMPTS_MAX => {
                    println!("the replacement is repeated: {why}");
                    if self.cluster.wait_for_leader()? == old {
                        let _ = self.client.call(
                            &CLUSTER_TRANSFER,
                            &LeadershipTransferRequest::new(),
                            TRANSFER_TIMEOUT,
                        );
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.cluster.kill(old);
        self.shared.endpoints.set(self.cluster.running_endpoints());
        self.outcome.count_fault(Fault::Replace);
        std::fs::remove_dir_all(&from.data_dir)
            .with_context(|| format!("failed to remove {}", from.data_dir.display()))
    }

    /// Fails if a process ended by itself, or if a client noticed a violation.
    fn check_health(&mut self) -> Result<()> {
        if let Some((node, how)) = self.cluster.died().first() {
            bail!("replica {node} ended by itself ({how})\n{}", self.cluster.last_words());
        }
        for (at, worker) in self.workers.iter_mut().enumerate() {
            if let Some(how) = worker.exit_status() {
                bail!(
                    "worker {} ended by itself ({how}); its log is in {}",
                    at + 1,
                    self.dir.display()
                );
            }
        }
        match self.shared.record.violations().first() {
            Some(violation) => bail!("{violation}"),
            None => Ok(()),
        }
    }
}

/// The name and the value of a figure of a window.
type Figure = (&'static str, u64);

fn median(samples: &[u64]) -> u64 {
    quantile(samples, 0.5).unwrap_or(0)
}

fn mean(samples: &[u64]) -> u64 {
    samples.iter().sum::<u64>() / samples.len().max(1) as u64
}

impl Samples {
    /// Disk space jumps between a few levels, because a snapshot can keep an older copy of the
    /// state. Its median would jump, too.
    fn sizes(&self) -> [Figure; 2] {
        [
            ("median memory in KiB", median(&self.memory_bytes) >> 10),
            ("mean disk space in KiB", mean(&self.disk_bytes) >> 10),
        ]
    }

    fn counts(&self) -> [Figure; 2] {
        [
            ("mean number of files", mean(&self.files)),
            ("mean number of artifacts", mean(&self.artifacts)),
        ]
    }

    fn line(&self) -> String {
        let failover = ("median failover time in ms", median(&self.failover_ms));
        let figures = self.sizes().into_iter().chain(self.counts()).chain([failover]);
        let texts: Vec<String> = figures.map(|(what, figure)| format!("{what} {figure}")).collect();
        format!("{} ({} failovers)", texts.join(", "), self.failover_ms.len())
    }
}

/// Returns a line for each figure that grew too much.
fn growth(first: &Samples, last: &Samples, size_percent_max: u64) -> Vec<String> {
    let sizes = grown_figures(&first.sizes(), &last.sizes(), size_percent_max);
    // A run that ends during the warm-up allows more growth of all figures.
    let count_percent_max = COUNT_GROWTH_PERCENT_MAX.max(size_percent_max);
    let counts = grown_figures(&first.counts(), &last.counts(), count_percent_max);
    [sizes, counts].concat()
}

fn grown_figures(first: &[Figure], last: &[Figure], percent_max: u64) -> Vec<String> {
    let mut lines = Vec::new();
    for ((what, first), (_, last)) in first.iter().zip(last) {
        if last * 100 > first * (100 + percent_max) {
            lines.push(format!(
                "{what} grew from {first} to {last}, which is more than {percent_max} %"
            ));
        }
    }
    lines
}

fn resident_bytes(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/status");
    let status =
        std::fs::read_to_string(&path).with_context(|| format!("failed to read {path}"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    Ok(kib.with_context(|| format!("{path} has no VmRSS; the process has ended"))? << 10)
}

/// Returns the disk space of a directory without the ballast file, which has a fixed size. `seen`
/// has the inodes that were counted: snapshots share files with the state.
fn used_bytes(dir: &Path, seen: &mut BTreeSet<u64>) -> u64 {
    let mut bytes = 0;
    // The replica deletes files at the same time.
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            bytes += used_bytes(&entry.path(), seen);
        } else if entry.file_name() != "ballast" && seen.insert(metadata.ino()) {
            bytes += metadata.blocks() * 512;
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_figures_that_grew_too_much_are_named() {
        let samples = |memory_mib: u64, disk_mib: u64, count: u64| Samples {
            memory_bytes: vec![memory_mib << 20],
            disk_bytes: vec![disk_mib << 20],
            files: vec![count],
            artifacts: vec![2 * count],
            failover_ms: vec![300],
        };
        let first = samples(200, 100, 100);
        let slower = Samples { failover_ms: vec![9_000], ..samples(220, 50, 150) };
        assert_eq!(growth(&first, &slower, 10), Vec::<String>::new());
        assert_eq!(
            growth(&first, &samples(221, 100, 151), 10),
            [
                "median memory in KiB grew from 204800 to 226304, which is more than 10 %",
                "mean number of files grew from 100 to 151, which is more than 50 %",
                "mean number of artifacts grew from 200 to 302, which is more than 50 %",
            ]
        );
        assert_eq!(growth(&first, &samples(200, 111, 100), 10).len(), 1);
    }

    #[test]
    fn a_file_with_two_names_is_counted_once_and_the_ballast_never() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = |name: &str| dir.path().join(name);
        std::fs::create_dir(path("snapshots")).expect("writable");
        std::fs::write(path("1.sst"), vec![7; 100_000]).expect("writable");
        let once = used_bytes(dir.path(), &mut BTreeSet::new());
        assert!(once >= 100_000, "{once}");
        std::fs::hard_link(path("1.sst"), path("snapshots/1.sst")).expect("links work");
        std::fs::write(path("ballast"), vec![7; 100_000]).expect("writable");
        assert_eq!(used_bytes(dir.path(), &mut BTreeSet::new()), once);
    }
}
