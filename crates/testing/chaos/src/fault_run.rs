//! Runs a cluster under load, injects faults one after another, and finally checks the result.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use raftgrid_simulator::linearizability::{Answer, Op};

use crate::clocks::Clocks;
use crate::cluster::{Cluster, pause_ms, wait_for};
use crate::disks::Disks;
use crate::failures::causes;
use crate::limits::VIOLATIONS_SHOWN;
use crate::load::{ClientCounts, Load};
use crate::load_state::Shared;
use crate::nemesis::{Fault, Nemesis, draw};
use crate::netns::Net;
use crate::proxy::{Proxies, has_socket};
use crate::random::Rng;
use crate::verdict::{Verdict, audit, check};

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct FireOptions {
    pub name: String,
    pub seed: u64,
    /// Number of replicas: 3 or 5.
    pub replicas: usize,
    /// Number of kills after which the run ends.
    pub kills: u64,
    /// Duration after which the run ends, even with fewer kills.
    pub time: Duration,
    /// The faults and their weights.
    pub faults: Vec<(Fault, u64)>,
    /// Runs the replicas in network namespaces instead of behind proxies.
    pub routed: bool,
    /// Gives each replica a small disk of its own.
    pub small_disks: bool,
    /// Prefix for the command line of the first replica, which makes its disk slow or faulty.
    pub wrap: Vec<String>,
    /// The first replica must end by itself during the run because its disk fails.
    pub must_end: bool,
    pub clients: ClientCounts,
    /// Factor for the clients' pauses.
    pub slowdown: u32,
    /// The program to test.
    pub controld: PathBuf,
    /// Configuration file. It sets low thresholds, so that snapshots happen during the run.
    pub config: PathBuf,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    pub name: String,
    /// How often each fault was injected.
    pub faults: BTreeMap<Fault, u64>,
    /// Number of killed processes.
    pub kills: u64,
    /// Failover times in milliseconds: from each kill of a leader to the answer of the first
    /// acknowledged write that was sent after it.
    pub failovers_ms: Vec<u64>,
    /// Time during which faults were injected.
    pub time: Duration,
    pub verdict: Verdict,
    /// File with the recorded history, if the run failed.
    pub kept: Option<PathBuf>,
}

/// Runs the plan, with all files in `dir`.
pub fn fire(plan: &FireOptions, dir: &Path) -> Result<Outcome> {
    std::fs::create_dir_all(dir).with_context(|| format!("failed to make {}", dir.display()))?;
    let net = plan.routed.then(|| Net::new(plan.replicas)).transpose()?;
    let mut instances = match &net {
        Some(net) => net.instances(dir),
        None => Cluster::loopback(dir, plan.replicas)?,
    };
    let proxies = match &net {
        Some(_) => None,
        None => Some(Proxies::start(
            &instances.iter().map(|instance| instance.raft.clone()).collect::<Vec<_>>(),
        )?),
    };
    // Declared before the cluster, so that the disks are unmounted after the last process has
    // ended.
    let data: Vec<PathBuf> = instances.iter().map(|instance| instance.data_dir.clone()).collect();
    let disks = plan.small_disks.then(|| Disks::mount(&data)).transpose()?;
    instances[0].wrapper.extend(plan.wrap.clone());
    let jumps = plan.faults.iter().any(|(fault, _)| *fault == Fault::JumpClocks);
    let clocks = jumps.then(|| Clocks::new(dir, plan.replicas)).transpose()?;
    for (at, instance) in instances.iter_mut().enumerate() {
        if let Some(clocks) = &clocks {
            instance.wrapper.extend(clocks.wrap(at));
        }
        if let Some(proxies) = &proxies {
            instance.proxy = Some(proxies.addresses()[at].clone());
        }
        instance.flags.extend(["--config".to_owned(), plan.config.display().to_string()]);
    }
    let cluster = Arc::new(Cluster::new(&plan.controld, instances)?);
    if let Some(proxies) = &proxies {
        let owners = cluster.clone();
        proxies.set_owner_lookup(Box::new(move |inode| {
            owners.pids().into_iter().find(|(pid, _)| has_socket(*pid, inode)).map(|(_, at)| at)
        }));
    }
    let result = run(
        plan,
        dir,
        &cluster,
        FaultTools {
            proxies: proxies.as_ref(),
            net: net.as_ref(),
            disks: disks.as_ref(),
            clocks: clocks.as_ref(),
        },
    );
    for at in 0..cluster.replicas.len() {
        cluster.kill(at);
    }
    result
}

/// What the faults use besides signals.
struct FaultTools<'a> {
    proxies: Option<&'a Proxies>,
    net: Option<&'a Net>,
    disks: Option<&'a Disks>,
    clocks: Option<&'a Clocks>,
}

fn run(
    plan: &FireOptions,
    dir: &Path,
    cluster: &Cluster,
    tools: FaultTools<'_>,
) -> Result<Outcome> {
    let FaultTools { proxies, net, disks, clocks } = tools;
    for at in 0..cluster.replicas.len() {
        cluster.start(at)?;
    }
    let may_end = plan.must_end.then_some((0, "failed to sync")).into_iter().collect();
    let mut nemesis =
        Nemesis { cluster, proxies, net, disks, clocks, rng: Rng::new(plan.seed, 1), may_end };
    nemesis.wait_for_leader().with_context(|| cluster.overview())?;
    let endpoints = cluster.endpoints();
    let load = Load::start(Shared::new(endpoints, plan.seed, plan.slowdown), plan.clients)?;
    let started = Instant::now();
    let mut outcome = Outcome::new(&plan.name);
    let faults = inject_faults(plan, cluster, &load, &mut nemesis, &mut outcome);
    outcome.time = started.elapsed();
    let checks = faults.map(|()| FinalChecks { audit_tasks: true, proxies });
    outcome.conclude(plan.seed, dir, cluster, load, checks)
}

/// What to check besides the history.
pub(crate) struct FinalChecks<'a> {
    /// Compare the tasks with the recorded submissions. Impossible if tasks were deleted.
    pub(crate) audit_tasks: bool,
    /// The proxies in front of the Raft ports.
    pub(crate) proxies: Option<&'a Proxies>,
}

impl FinalChecks<'_> {
    fn check(&self, cluster: &Cluster, shared: &Shared) -> Result<Verdict> {
        cluster.wait_for_leader().context("after the last fault")?;
        let mut verdict = check(&shared.record);
        if self.audit_tasks {
            audit(&shared.record, &shared.caller(2)?, &cluster.running_endpoints(), &mut verdict)?;
        }
        if let Err(error) = cluster.equal_digests() {
            verdict.wrong.push(format!("{error:#}"));
        }
        if let Some((connections, unidentified)) = self.proxies.map(Proxies::counts) {
            // Rules don't apply to unidentified connections, so the faults may not have worked.
            if unidentified * 4 > connections {
                verdict.wrong.push(format!(
                    "the proxy could not identify {unidentified} of {connections} connections"
                ));
            }
        }
        Ok(verdict)
    }
}

impl Outcome {
    /// Creates the outcome of a run that hasn't started yet.
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            faults: BTreeMap::new(),
            kills: 0,
            failovers_ms: Vec::new(),
            time: Duration::ZERO,
            verdict: Verdict::default(),
            kept: None,
        }
    }

    /// Counts an injected fault.
    pub(crate) fn count_fault(&mut self, fault: Fault) {
        *self.faults.entry(fault).or_default() += 1;
    }

    /// Stops the load and checks the run. If it failed, prints the violations and writes the
    /// history to a file. `checks` is an error if the run itself failed.
    pub(crate) fn conclude(
        mut self,
        seed: u64,
        dir: &Path,
        cluster: &Cluster,
        load: Load,
        checks: Result<FinalChecks<'_>>,
    ) -> Result<Self> {
        let shared = load.stop();
        let checks = checks.and_then(|checks| checks.check(cluster, &shared));
        self.verdict = checks.unwrap_or_else(|error| Verdict {
            wrong: vec![format!(
                "{}\n[{}]\n--- details\n{error:#}\n{}",
                causes(&error),
                cluster.overview(),
                cluster.last_words()
            )],
            ..Verdict::default()
        });
        if !self.verdict.wrong.is_empty() {
            let path = dir.join("history.txt");
            let wrong = &self.verdict.wrong;
            shared.record.write(&path, &format!("seed {seed}\n{}", wrong.join("\n")))?;
            for what in wrong.iter().take(VIOLATIONS_SHOWN) {
                println!("WRONG  {what}");
            }
            println!(
                "{} violations in {}; history and logs: {}",
                wrong.len(),
                self.name,
                dir.display()
            );
            self.kept = Some(path);
        }
        Ok(self)
    }
}

fn inject_faults(
    plan: &FireOptions,
    cluster: &Cluster,
    load: &Load,
    nemesis: &mut Nemesis<'_>,
    outcome: &mut Outcome,
) -> Result<()> {
    let started = Instant::now();
    let record = &load.shared.record;
    // Wait until there is some load before the first fault.
    wait_for("the first acknowledged writes", || (record.acks().len() > 20).then_some(()))?;
    if plan.clients.kv > 0 {
        // A history without answers would pass every check.
        let accepted = |op: &Op| op.done().is_some_and(|done| done.answer == Answer::Accepted);
        wait_for("the first write of a key", || {
            record.kv_history().ops.iter().any(accepted).then_some(())
        })?;
    }
    while outcome.kills < plan.kills && started.elapsed() < plan.time {
        let fault = draw(&mut nemesis.rng, &plan.faults);
        let leader = nemesis
            .wait_for_leader()
            .with_context(|| format!("before fault {}", outcome.faults.values().sum::<u64>()))?;
        let mut killed_at = None;
        nemesis
            .inject(fault, leader, || killed_at = Some(record.now()))
            .with_context(|| fault.to_string())?;
        outcome.count_fault(fault);
        outcome.kills += fault.kills(cluster.replicas.len());
        // The fault has ended, so writes must succeed again.
        let healed = record.now();
        wait_for("an acknowledged write after a fault", || record.first_ack_after(healed))
            .with_context(|| format!("after: {fault}\n{}", cluster.last_words()))?;
        if let (Fault::KillLeader, Some(killed)) = (fault, killed_at) {
            let next = record.first_ack_after(killed).unwrap_or(killed);
            outcome.failovers_ms.push((next - killed) / 1_000);
        }
        pause_ms(nemesis.rng.between(50, 600));
    }
    if plan.must_end && nemesis.may_end.contains_key(&0) {
        // The disk fails after a number of fsyncs, which takes longer on a slow machine.
        wait_for("the replica with the failing disk to end", || cluster.exit_status(0))?;
    }
    nemesis.wait_for_leader().context("after the last fault").map(drop)
}
