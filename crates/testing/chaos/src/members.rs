//! Changes the membership repeatedly under load, while replicas are killed.
//!
//! The changes are: adding, promoting, demoting, removing and replacing replicas, and transferring
//! the leadership. Each new replica has a new id and an empty directory. Removed replicas never
//! return.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use raftgrid_client::{Client, ClientConfig, ClientError, Upload, request_id};
use raftgrid_proto::v1::{ChangeMemberRequest, LeadershipTransferRequest};
use raftgrid_rpc::methods::{
    CLUSTER_ADD_LEARNER, CLUSTER_ADD_VOTER, CLUSTER_DEMOTE_VOTER, CLUSTER_REMOVE_SERVER,
    CLUSTER_REPLACE_SERVER, CLUSTER_TRANSFER,
};

use crate::cluster::{Cluster, Program, pause_ms, wait_for};
use crate::fault_run::{FinalChecks, Outcome};
use crate::limits::{CHANGE_TIMEOUT, CHECK_PAUSE, PROCESSES_MAX, TRANSFER_TIMEOUT, WAIT_TIMEOUT};
use crate::load::{ClientCounts, Load};
use crate::load_state::Shared;
use crate::nemesis::{Fault, draw};
use crate::random::Rng;

/// The parameters of the run.
pub struct MembershipOptions {
    pub name: String,
    pub seed: u64,
    /// Number of membership changes.
    pub changes: usize,
    pub program: Program,
    /// Factor for the clients' pauses.
    pub slowdown: u32,
}

const MEMBERS: usize = 3;
/// Voters are only removed or demoted if there are more than this, so that one may fail.
const VOTERS_MIN: usize = 3;
const ARTIFACT_BYTES: usize = 300_000;
/// Number of artifacts that are uploaded before the first change. Another one follows after every
/// `CHANGES_PER_ARTIFACT` changes.
const ARTIFACTS: usize = 6;
const CHANGES_PER_ARTIFACT: usize = 10;

/// The changes and their weights.
const CHANGES: [(Fault, u64); 6] = [
    (Fault::AddLearner, 4),
    (Fault::AddVoter, 3),
    (Fault::Demote, 3),
    (Fault::Remove, 3),
    (Fault::Replace, 4),
    (Fault::Transfer, 3),
];

struct Change {
    what: Fault,
    /// Index of the replica that is changed or added.
    at: usize,
    /// Index of the replica that is replaced.
    old: Option<usize>,
}

/// Runs the plan, with all files in `dir`.
pub fn members(plan: &MembershipOptions, dir: &Path) -> Result<Outcome> {
    // Each change adds at most one new replica.
    let cluster = Cluster::launch(&plan.program, dir, MEMBERS, plan.changes)?;
    let clients = ClientCounts { registers: 5, submitters: 2, workers: 2, kv: 3 };
    let load =
        Load::start(Shared::new(cluster.running_endpoints(), plan.seed, plan.slowdown), clients)?;
    let mut run = Run {
        cluster: &cluster,
        load: &load,
        rng: Rng::new(plan.seed, 3),
        outcome: Outcome::new(&plan.name),
        next: MEMBERS,
        artifacts: BTreeMap::new(),
    };
    let started = Instant::now();
    let done = run.run_changes(plan.changes);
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
    cluster: &'a Cluster,
    load: &'a Load,
    rng: Rng,
    outcome: Outcome,
    /// Index of the next instance that has never run.
    next: usize,
    /// The uploaded artifacts: the id, and the number that determines the content.
    artifacts: BTreeMap<String, usize>,
}

/// The current members, by index.
struct Membership {
    voters: Vec<usize>,
    learners: Vec<usize>,
    leader: usize,
}

fn content(number: usize) -> Vec<u8> {
    (0..ARTIFACT_BYTES).map(|at| (at * 31 + number * 7) as u8).collect()
}

impl Run<'_> {
    fn run_changes(&mut self, changes: usize) -> Result<()> {
        let record = &self.load.shared.record;
        wait_for("the first acknowledged writes", || (record.acks().len() > 20).then_some(()))?;
        for _ in 0..ARTIFACTS {
            self.upload()?;
        }
        for number in 0..changes {
            let change = self.draw()?;
            let describe = |run: &Self| {
                format!("change {number} ({})\n{}", run.describe(&change), run.cluster.last_words())
            };
            self.apply(&change).with_context(|| describe(self))?;
            self.outcome.count_fault(change.what);
            let healed = record.now();
            wait_for("an acknowledged write after a change", || record.first_ack_after(healed))
                .with_context(|| describe(self))?;
            if let Some((node, how)) = self.cluster.died().first() {
                bail!("replica {node} ended by itself ({how}) at {}", describe(self));
            }
            if number % CHANGES_PER_ARTIFACT == CHANGES_PER_ARTIFACT - 1 {
                self.upload()?;
            }
        }
        self.check_artifacts()
    }

    fn client(&self) -> Result<Client> {
        let config = ClientConfig {
            timeout: WAIT_TIMEOUT,
            stream_timeout: WAIT_TIMEOUT,
            ..ClientConfig::new(self.cluster.running_endpoints())
        };
        Client::new(config).context("failed to make a client")
    }

    fn node(&self, at: usize) -> u64 {
        self.cluster.replicas[at].node
    }

    fn describe(&self, change: &Change) -> String {
        let old =
            change.old.map_or_else(String::new, |old| format!(" replacing {}", self.node(old)));
        format!("{} {}{old}", change.what, self.node(change.at))
    }

    /// Returns the members according to the leader.
    fn membership(&self) -> Result<Membership> {
        wait_for("the leader's list of members", || {
            let members = self.client().ok()?.members().ok()?;
            let of = |role: &str| -> Vec<usize> {
                members
                    .iter()
                    .filter(|it| it.role == role)
                    .map(|it| (it.node_id - 1) as usize)
                    .collect()
            };
            let leader = members.iter().find(|it| it.leader).map(|it| (it.node_id - 1) as usize)?;
            Some(Membership { voters: of("voter"), learners: of("learner"), leader })
        })
    }

    /// Returns a random change that is currently possible.
    fn draw(&mut self) -> Result<Change> {
        let membership = self.membership()?;
        let room = self.cluster.running().len() < PROCESSES_MAX;
        let others: Vec<usize> =
            membership.voters.iter().copied().filter(|at| *at != membership.leader).collect();
        loop {
            let what = draw(&mut self.rng, &CHANGES);
            let (possible, from): (bool, &[usize]) = match what {
                Fault::AddLearner => (room, &[]),
                Fault::Replace => (room, &others),
                Fault::AddVoter => (!membership.learners.is_empty(), &membership.learners),
                Fault::Demote => (membership.voters.len() > VOTERS_MIN, &others),
                Fault::Remove if !membership.learners.is_empty() && self.rng.one_in(2) => {
                    (true, &membership.learners)
                }
                Fault::Remove => (membership.voters.len() > VOTERS_MIN, &others),
                _ => (true, &others),
            };
            if !possible || (from.is_empty() && what != Fault::AddLearner) {
                continue;
            }
            let target = if from.is_empty() { None } else { Some(*self.rng.pick(from)) };
            return match (what, target) {
                (Fault::AddLearner | Fault::Replace, old) => {
                    let at = self.next;
                    self.next += 1;
                    self.cluster.start(at)?;
                    Ok(Change { what, at, old })
                }
                (_, Some(at)) => Ok(Change { what, at, old: None }),
                (_, None) => continue,
            };
        }
    }

    /// Applies a change. In half of the cases, a replica is killed and restarted during the change.
    /// Finally deletes the removed replica.
    fn apply(&mut self, change: &Change) -> Result<()> {
        let removed = match change.what {
            Fault::Remove => Some(change.at),
            Fault::Replace => change.old,
            _ => None,
        };
        let endpoints = &self.load.shared.endpoints;
        if let Some(removed) = removed {
            let address = &self.cluster.replicas[removed].client;
            endpoints.set(endpoints.now().into_iter().filter(|it| it != address).collect());
        }
        let victim = self.victim()?;
        let delay = self.rng.below(400);
        let away = self.rng.between(20, 400);
        let cluster = self.cluster;
        let record = &self.load.shared.record;
        let (done, killed) = std::thread::scope(|threads| {
            let killer = threads.spawn(move || -> Result<Option<u64>> {
                let Some((victim, _)) = victim else { return Ok(None) };
                pause_ms(delay);
                let at = record.now();
                cluster.kill(victim);
                pause_ms(away);
                cluster.start(victim)?;
                Ok(Some(at))
            });
            let done = self.retry_until_done(change);
            (done, killer.join())
        });
        let killed = match killed {
            Ok(killed) => killed?,
            Err(_) => bail!("a thread of the harness panicked"),
        };
        done?;
        if let (Some((_, led)), Some(at)) = (victim, killed) {
            self.outcome.kills += 1;
            self.outcome.count_fault(if led { Fault::KillLeader } else { Fault::KillFollower });
            if led {
                let next =
                    wait_for("an acknowledged write after a kill", || record.first_ack_after(at))?;
                self.outcome.failovers_ms.push((next - at) / 1_000);
            }
        }
        if let Some(removed) = removed {
            self.cluster.kill(removed);
            let data = &self.cluster.replicas[removed].data_dir;
            std::fs::remove_dir_all(data)
                .with_context(|| format!("failed to remove {}", data.display()))?;
        }
        endpoints.set(self.cluster.running_endpoints());
        Ok(())
    }

    /// Returns a replica to kill during a change, and whether it leads. Half of the time, returns
    /// `None`.
    fn victim(&mut self) -> Result<Option<(usize, bool)>> {
        if self.rng.one_in(2) {
            return Ok(None);
        }
        let leader = self.membership()?.leader;
        let running = self.cluster.running();
        let victim = if self.rng.one_in(2) { leader } else { *self.rng.pick(&running) };
        Ok(Some((victim, victim == leader)))
    }

    /// Requests a change until it is done. The answer may be lost together with the leader.
    fn retry_until_done(&self, change: &Change) -> Result<()> {
        let started = Instant::now();
        loop {
            let Err(error) = self.request_change(change)? else { return Ok(()) };
            if matches!(error, ClientError::Precondition(_)) && self.is_done(change)? {
                return Ok(());
            }
            if started.elapsed() > WAIT_TIMEOUT {
                bail!(
                    "the change timed out after {} s; last error: {error}",
                    WAIT_TIMEOUT.as_secs()
                );
            }
            // The leader can't be removed or demoted. It must transfer the leadership first.
            let removed = change.old.unwrap_or(change.at);
            if change.what != Fault::Transfer && self.cluster.leader() == Some(removed) {
                let _ = self.client()?.call(
                    &CLUSTER_TRANSFER,
                    &LeadershipTransferRequest::new(),
                    TRANSFER_TIMEOUT,
                );
            }
            std::thread::sleep(CHECK_PAUSE);
        }
    }

    /// Requests a change once. The outer result is an error of the harness.
    fn request_change(&self, change: &Change) -> Result<Result<(), ClientError>> {
        let client = self.client()?;
        let instance = &self.cluster.replicas[change.at];
        let mut request = ChangeMemberRequest {
            node_id: instance.node,
            request_id: request_id(),
            ..Default::default()
        };
        if matches!(change.what, Fault::AddLearner | Fault::Replace) {
            request.set_raft_address(instance.advertised().to_owned());
            request.set_client_address(instance.client.clone());
        }
        request.set_replaces(change.old.map_or(0, |old| self.node(old)));
        let method = match change.what {
            Fault::AddLearner => &CLUSTER_ADD_LEARNER,
            Fault::AddVoter => &CLUSTER_ADD_VOTER,
            Fault::Demote => &CLUSTER_DEMOTE_VOTER,
            Fault::Remove => &CLUSTER_REMOVE_SERVER,
            Fault::Replace => &CLUSTER_REPLACE_SERVER,
            _ => {
                let request = LeadershipTransferRequest { to: instance.node, ..Default::default() };
                return Ok(client.call(&CLUSTER_TRANSFER, &request, TRANSFER_TIMEOUT).map(drop));
            }
        };
        Ok(client.call(method, &request, CHANGE_TIMEOUT).map(drop))
    }

    /// Returns whether a refused change has already taken effect, either through an earlier attempt
    /// or because the learner was promoted automatically.
    fn is_done(&self, change: &Change) -> Result<bool> {
        let membership = self.membership()?;
        let at = change.at;
        let member =
            |at: usize| membership.voters.contains(&at) || membership.learners.contains(&at);
        Ok(match change.what {
            Fault::AddLearner => member(at),
            Fault::AddVoter => membership.voters.contains(&at),
            Fault::Demote => membership.learners.contains(&at),
            // Keep requesting until the call succeeds: the id is closed only after the
            // configuration has changed.
            Fault::Remove | Fault::Replace => false,
            _ => membership.leader == at,
        })
    }

    fn upload(&mut self) -> Result<()> {
        let number = self.artifacts.len();
        let upload = Upload { name: String::new(), kind: "file".to_owned(), ..Upload::default() };
        let put =
            self.client()?.put_artifact(&upload, &mut Cursor::new(content(number)), &mut |_, _| ());
        self.artifacts.insert(put.context("failed to upload an artifact")?.artifact_id, number);
        Ok(())
    }

    /// Checks that all artifacts can still be read, although the replicas that first stored them
    /// may be gone.
    fn check_artifacts(&self) -> Result<()> {
        for (artifact, number) in &self.artifacts {
            let mut bytes = Vec::new();
            let read = self.client()?.get_artifact(artifact, &mut bytes, &mut |_, _| ());
            read.with_context(|| {
                format!("artifact {artifact} cannot be read\n{}", self.cluster.last_words())
            })?;
            if bytes != content(*number) {
                bail!("artifact {artifact} has the wrong content");
            }
        }
        println!(
            "{} replicas were used in total, {} artifacts are intact",
            self.next,
            self.artifacts.len()
        );
        Ok(())
    }
}
