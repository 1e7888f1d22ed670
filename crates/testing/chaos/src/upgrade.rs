//! Tests a rolling upgrade under load: replicas are stopped one after another and restarted with a
//! newer program on the same directory.
//!
//! The older program is the current `controld`. The newer one is the same code with a synthetic
//! next cluster version (the feature `next-version`), in which keys may be longer.
//!
//! As long as one replica runs the older program or is held back, the cluster version doesn't
//! change, even if a newer replica leads. Until then, the upgrade can be reverted. After the last
//! replica, the version rises automatically, and then the older program must refuse to start.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use raftgrid_client::{Client, ClientConfig, ClientError};
use raftgrid_proto::limits::KV_KEY_BYTES_MAX;
use raftgrid_proto::v1::LeadershipTransferRequest;
use raftgrid_rpc::methods::CLUSTER_TRANSFER;
use raftgrid_state_machine::CLUSTER_VERSION;

use crate::cluster::{Cluster, Program, pause_ms, wait_for};
use crate::fault_run::{FinalChecks, Outcome};
use crate::limits::{CHECK_PAUSE, MIXED_FOR, TRANSFER_TIMEOUT, WAIT_TIMEOUT};
use crate::load::{ClientCounts, Load};
use crate::load_state::Shared;
use crate::nemesis::Fault;
use crate::random::Rng;
use crate::train::Train;

/// The parameters of the run.
pub struct Upgrade {
    pub seed: u64,
    /// The program at the start.
    pub older: Program,
    /// The program after the upgrade. It supports one more cluster version.
    pub newer: Program,
    /// The newer program with a setting that holds it at the older cluster version.
    pub held: Program,
    /// A train job that runs during the upgrade.
    pub train: Option<Train>,
    /// Factor for the clients' pauses.
    pub slowdown: u32,
}

/// The newest cluster version that the older program supports.
const OLDER_VERSION: u64 = CLUSTER_VERSION;
const NEWER_VERSION: u64 = CLUSTER_VERSION + 1;
const REPLICAS: usize = 3;

/// Runs the plan, with all files in `dir`.
pub fn upgrade(plan: &Upgrade, dir: &Path) -> Result<Outcome> {
    let cluster = Cluster::launch(&plan.older, dir, REPLICAS, 0)?;
    // Simulated workers would take the train job's tasks and report false results.
    let workers = if plan.train.is_some() { 0 } else { 2 };
    let clients = ClientCounts { registers: 5, submitters: 2, workers, kv: 0 };
    let load =
        Load::start(Shared::new(cluster.running_endpoints(), plan.seed, plan.slowdown), clients)?;
    let mut run = Run {
        plan,
        cluster: &cluster,
        load: &load,
        rng: Rng::new(plan.seed, 2),
        outcome: Outcome::new("upgrade"),
    };
    let started = Instant::now();
    let done = run.all(dir);
    let mut outcome = run.outcome;
    outcome.time = started.elapsed();
    outcome.conclude(
        plan.seed,
        dir,
        &cluster,
        load,
        done.map(|()| FinalChecks { audit_tasks: true, proxies: None }),
    )
}

struct Run<'a> {
    plan: &'a Upgrade,
    cluster: &'a Cluster,
    load: &'a Load,
    rng: Rng,
    outcome: Outcome,
}

impl Run<'_> {
    fn all(&mut self, dir: &Path) -> Result<()> {
        let record = &self.load.shared.record;
        wait_for("the first acknowledged writes", || (record.acks().len() > 20).then_some(()))?;
        let job = self
            .plan
            .train
            .as_ref()
            .map(|train| train.start(dir, &self.cluster.running_endpoints()))
            .transpose()?;
        let followers: Vec<usize> = self.upgrade_order()?;
        let [first, second, last] = followers[..] else { bail!("expected {REPLICAS} replicas") };
        let Upgrade { older, newer, held, .. } = self.plan;

        self.check_old_version("all replicas are older")?;
        self.replace_program(first, newer, Fault::Upgrade)?;
        // A newer replica leads two older ones. It must not use features that they don't support.
        self.transfer_leadership(first)?;
        self.check_old_version("a newer replica leads two older ones")?;
        self.replace_program(second, newer, Fault::Upgrade)?;
        self.check_old_version("one replica is older")?;
        // An older leader proposes the long key. All replicas must save the same refusal.
        self.transfer_leadership(last)?;
        self.check_old_version("an older replica leads two newer ones")?;
        // The upgrade can be reverted until the cluster version rises.
        self.replace_program(second, older, Fault::Downgrade)?;
        self.check_old_version("one replica was downgraded")?;
        self.replace_program(second, newer, Fault::Upgrade)?;
        self.kill_leader()?;
        self.check_old_version("one replica is still older")?;
        self.replace_program(last, held, Fault::Upgrade)?;
        self.check_old_version("one replica is held back")?;
        self.replace_program(last, newer, Fault::Upgrade)?;

        wait_for("the cluster version to rise everywhere", || {
            let all = |at| {
                self.cluster.state(at).is_some_and(|state| state.cluster_version == NEWER_VERSION)
            };
            (0..REPLICAS).all(all).then_some(())
        })
        .with_context(|| self.cluster.last_words())?;
        Self::put_long_key(self.cluster.running_endpoints())
            .context("the upgraded cluster refused a long key")?;
        self.check_progress("the version rose")?;
        self.kill_leader()?;
        for unsupported in [older, held] {
            self.check_refusal(last, unsupported)?;
            self.check_progress("the replica was restarted with the right program")?;
        }
        job.map_or(Ok(()), |job| job.finish().with_context(|| self.cluster.last_words()))
    }

    /// Returns the order in which replicas are upgraded. The current leader is the second, so that
    /// the leadership moves from an older to a newer replica and back.
    fn upgrade_order(&mut self) -> Result<Vec<usize>> {
        let leader = self.cluster.wait_for_leader()?;
        let others = [(leader + 1) % REPLICAS, (leader + 2) % REPLICAS];
        let swap = usize::from(self.rng.one_in(2));
        Ok(vec![others[swap], leader, others[1 - swap]])
    }

    /// Stops a replica with SIGTERM and starts the other program on the same directory.
    fn replace_program(&mut self, at: usize, program: &Program, what: Fault) -> Result<()> {
        let node = self.cluster.replicas[at].node;
        self.cluster.terminate(at).with_context(|| format!("{what} of replica {node}"))?;
        pause_ms(self.rng.between(20, 400));
        self.cluster.set_program(at, program.clone());
        self.cluster.start(at)?;
        self.outcome.count_fault(what);
        self.check_progress(&format!("{what} of replica {node}"))
    }

    /// Checks that there is a leader, that writes succeed and that no replica has ended by itself.
    fn check_progress(&self, after: &str) -> Result<()> {
        let record = &self.load.shared.record;
        self.cluster
            .wait_for_leader()
            .with_context(|| format!("after: {after}\n{}", self.cluster.last_words()))?;
        let healed = record.now();
        wait_for("an acknowledged write", || record.first_ack_after(healed))
            .with_context(|| format!("after: {after}\n{}", self.cluster.last_words()))?;
        match self.cluster.died().first() {
            None => Ok(()),
            Some((node, how)) => {
                bail!(
                    "replica {node} ended by itself ({how}) after: {after}\n{}",
                    self.cluster.last_words()
                )
            }
        }
    }

    /// Writes a key that only the newer cluster version allows.
    fn put_long_key(endpoints: Vec<String>) -> Result<(), ClientError> {
        let config = ClientConfig { timeout: WAIT_TIMEOUT, ..ClientConfig::new(endpoints) };
        let key = "k".repeat(KV_KEY_BYTES_MAX + 1);
        Client::new(config)?.kv_put(&key, b"value", "").map(drop)
    }

    /// Checks for a while under load that all replicas stay at the older cluster version, and that
    /// the cluster refuses what only the newer one allows.
    fn check_old_version(&self, situation: &str) -> Result<()> {
        for endpoint in self.cluster.running_endpoints() {
            match Self::put_long_key(vec![endpoint]) {
                Err(ClientError::Invalid(_) | ClientError::Precondition(_)) => {}
                other => bail!(
                    "a long key must be refused while {situation}, but the answer was {other:?}"
                ),
            }
        }
        let until = Instant::now() + MIXED_FOR;
        while Instant::now() < until {
            for state in (0..REPLICAS).filter_map(|at| self.cluster.state(at)) {
                if state.cluster_version != OLDER_VERSION {
                    bail!(
                        "replica {} is at cluster version {} while {situation}",
                        state.node_id,
                        state.cluster_version
                    );
                }
            }
            std::thread::sleep(CHECK_PAUSE);
        }
        self.check_progress(situation)
    }

    fn transfer_leadership(&mut self, at: usize) -> Result<()> {
        let node = self.cluster.replicas[at].node;
        let request = LeadershipTransferRequest { to: node, ..Default::default() };
        wait_for("the leadership transfer", || {
            if self.cluster.leader() == Some(at) {
                return Some(());
            }
            // The leader refuses a transfer to a replica that hasn't caught up, so retry it.
            let client = Client::new(ClientConfig::new(self.cluster.running_endpoints())).ok()?;
            let _ = client.call(&CLUSTER_TRANSFER, &request, TRANSFER_TIMEOUT);
            None
        })
        .with_context(|| self.cluster.last_words())?;
        self.outcome.count_fault(Fault::Transfer);
        Ok(())
    }

    fn kill_leader(&mut self) -> Result<()> {
        let leader = self.cluster.wait_for_leader()?;
        let killed = self.load.shared.record.now();
        self.cluster.kill(leader);
        pause_ms(self.rng.between(20, 400));
        self.cluster.start(leader)?;
        self.outcome.count_fault(Fault::KillLeader);
        self.outcome.kills += 1;
        self.check_progress("kill -9 of the leader")?;
        if let Some(next) = self.load.shared.record.first_ack_after(killed) {
            self.outcome.failovers_ms.push((next - killed) / 1_000);
        }
        Ok(())
    }

    /// Checks that a program refuses to start on the new state and logs the reason. Then restarts
    /// the replica with the newer program.
    fn check_refusal(&mut self, at: usize, unsupported: &Program) -> Result<()> {
        // After a kill, the replica has the older version until it has applied its log again.
        wait_for("the replica to apply the newer cluster version", || {
            self.cluster.state(at).filter(|state| state.cluster_version == NEWER_VERSION)
        })?;
        self.cluster.terminate(at)?;
        let logged_before = self.cluster.log(at).len();
        self.cluster.set_program(at, unsupported.clone());
        self.cluster.start(at)?;
        let ended = wait_for("an unsupported program to end", || self.cluster.exit_status(at))
            .with_context(|| self.cluster.last_words())?;
        // The reason need not be the last line, because a separate thread writes the other lines.
        let log = self.cluster.log(at);
        let expected = format!("is at cluster version {NEWER_VERSION}, which never falls");
        if ended.success() || !log.get(logged_before..).is_some_and(|new| new.contains(&expected)) {
            bail!(
                "it ended with {ended} without logging that the state {expected}\n{}",
                self.cluster.last_words()
            );
        }
        self.cluster.set_program(at, self.plan.newer.clone());
        self.cluster.start(at)
    }
}
