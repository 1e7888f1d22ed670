//! Injects the faults of a storm, ends them, and measures when killed trainers are back.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::process::Signal;

use super::ledger::Ack;
use super::options::Storm;
use super::schedule::{Fault, Kind, Schedule};
use crate::bits::processes::{Processes, Target};
use crate::bits::python;
use crate::cluster::Cluster;
use crate::limits::STORM_RESTART_PAUSE;
use crate::netns::Net;

/// A fault that has hit its victim.
#[derive(Debug)]
pub struct Hit {
    pub kind: Kind,
    /// The index of the worker, or of the replica that led.
    pub victim: usize,
    /// Unix time. The cluster time of the rounds follows the same clock.
    pub at_ms: i64,
    /// Zero for a kill.
    pub lasts_ms: i64,
}

/// What happened during a storm.
#[derive(Debug, Default)]
pub struct Tally {
    /// The number of faults of each planned kind.
    pub faults: BTreeMap<Kind, u64>,
    /// All faults, the oldest first.
    pub hits: Vec<Hit>,
    /// For each killed trainer: milliseconds until a gradient of its next attempt was accepted.
    pub returns_ms: Vec<u64>,
    /// Killed trainers that aren't back: their last acknowledgement, and the time of the kill.
    pub away: Vec<(Ack, Instant)>,
    /// When the storm began, and in which round.
    pub start: Option<(Instant, u64)>,
    /// How long faults were injected. The checks after the job's end don't count.
    pub lasted: Duration,
}

/// A stall or partition of a worker.
struct Outage {
    until: Instant,
    /// The stalled processes. Empty for a partition.
    stalled: Vec<i32>,
}

pub struct Faults<'a> {
    net: Option<&'a Net>,
    schedule: Schedule,
    leader_interval: Duration,
    next_leader_kill: Duration,
    /// By worker: its last accepted gradient since its last fault. Only these workers get faults,
    /// so that each fault hits a trainer that takes part.
    working: Vec<Option<Ack>>,
    outages: BTreeMap<usize, Outage>,
    pub tally: Tally,
}

impl<'a> Faults<'a> {
    /// Without `net`, there are no partitions.
    pub fn new(storm: &Storm, net: Option<&'a Net>) -> Self {
        let schedule =
            Schedule::new(storm.seed, storm.faults_per_hour, storm.shortening, net.is_some());
        let faults =
            schedule.kinds().into_iter().chain([Kind::KillLeader]).map(|kind| (kind, 0)).collect();
        Self {
            net,
            schedule,
            leader_interval: storm.leader_interval,
            next_leader_kill: storm.leader_interval / 2,
            working: vec![None; storm.trainers],
            outages: BTreeMap::new(),
            tally: Tally { faults, ..Tally::default() },
        }
    }

    /// Notes an acknowledgement that a worker just got. The storm begins when all trainers have
    /// one.
    pub fn observe(&mut self, worker: usize, ack: &Ack) {
        if !ack.is_first {
            return;
        }
        self.working[worker] = Some(ack.clone());
        if self.tally.start.is_none() && self.working.iter().all(Option::is_some) {
            self.tally.start = Some((Instant::now(), ack.round));
        }
        if let Some(at) = self
            .tally
            .away
            .iter()
            .position(|(last, _)| last.task == ack.task && last.epoch < ack.epoch)
        {
            let (_, killed) = self.tally.away.swap_remove(at);
            self.tally.returns_ms.push(killed.elapsed().as_millis() as u64);
        }
    }

    /// Ends and begins the faults that are due. A fault that has no victim now waits for one.
    pub fn step(&mut self, cluster: &Cluster, processes: &mut Processes<'_>) -> Result<()> {
        let Some((started, _)) = self.tally.start else { return Ok(()) };
        self.tally.lasted = started.elapsed();
        self.end_outages()?;
        let fault = self.schedule.peek();
        if fault.at <= started.elapsed() && self.inject(fault, processes)? {
            self.schedule.advance();
        }
        if self.next_leader_kill <= started.elapsed()
            && cluster.running().len() == cluster.replicas.len()
            && let Some(leader) = cluster.leader()
        {
            restart(processes, Target::Replica(leader));
            self.next_leader_kill += self.leader_interval;
            self.record(Kind::KillLeader, leader, Duration::ZERO);
        }
        Ok(())
    }

    fn record(&mut self, kind: Kind, victim: usize, lasts: Duration) {
        *self.tally.faults.entry(kind).or_default() += 1;
        let at_ms = raftgrid_os::clock::unix_time().as_millis() as i64;
        self.tally.hits.push(Hit { kind, victim, at_ms, lasts_ms: lasts.as_millis() as i64 });
    }

    /// Returns whether it found a victim. It always spares one trainer.
    fn inject(&mut self, fault: Fault, processes: &mut Processes<'_>) -> Result<bool> {
        let is_working = |at: &usize| self.working[*at].is_some() && !self.outages.contains_key(at);
        let victims: Vec<usize> = (0..self.working.len()).filter(is_working).collect();
        if victims.len() < 2 {
            return Ok(false);
        }
        let at = victims[(fault.victim % victims.len() as u64) as usize];
        let (Some(last), Some(worker)) = (self.working[at].take(), processes.worker_id(at)) else {
            return Ok(false);
        };
        let Some(&trainer) = python::tasks_of(worker).first() else { return Ok(false) };
        let now = Instant::now();
        let stall = |stalled: Vec<i32>| {
            let all = stalled.iter().filter(|pid| python::signal(**pid, Signal::STOP)).count()
                == stalled.len();
            (all, Some(stalled))
        };
        let (hit, outage) = match (fault.kind, self.net) {
            (Kind::KillTrainer, _) => (python::kill(trainer), None),
            (Kind::KillWorker, _) => (restart(processes, Target::Worker(at)), None),
            (Kind::StallTrainer, _) => stall(vec![trainer]),
            (Kind::StallWorker, _) => stall(vec![worker as i32, trainer]),
            (Kind::Partition, Some(net)) => {
                (net.set_link(at, false).map(|()| true)?, Some(Vec::new()))
            }
            (Kind::Partition | Kind::KillLeader, _) => {
                unreachable!("the schedule has no {}", fault.kind)
            }
        };
        if let Some(stalled) = outage {
            self.outages.insert(at, Outage { until: now + fault.lasts, stalled });
        } else if hit {
            self.tally.away.push((last, now));
        }
        if hit {
            self.record(fault.kind, at, fault.lasts);
        }
        Ok(hit)
    }

    fn end_outages(&mut self) -> Result<()> {
        let now = Instant::now();
        for (at, outage) in self.outages.iter().filter(|(_, outage)| outage.until <= now) {
            for pid in &outage.stalled {
                python::signal(*pid, Signal::CONT);
            }
            if let Some(net) = self.net.filter(|_| outage.stalled.is_empty()) {
                net.set_link(*at, true)?;
            }
        }
        self.outages.retain(|_, outage| outage.until > now);
        Ok(())
    }
}

/// Kills a process, and lets it start again soon, as a service manager would. Returns whether it
/// ran.
fn restart(processes: &mut Processes<'_>, target: Target) -> bool {
    let ran = processes.kill(target).is_some();
    processes.due_at(target, Instant::now() + STORM_RESTART_PAUSE);
    ran
}
