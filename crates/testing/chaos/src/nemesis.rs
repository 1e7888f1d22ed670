//! Chooses, injects and ends faults.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Result, bail};
use raftgrid_tcp_proxy::Forwarding;
use rustix::process::Signal;

use crate::calls::{Caller, Endpoints};
use crate::clocks::Clocks;
use crate::cluster::{Cluster, pause_ms, wait_for};
use crate::disks::{Disks, LOW_WATER_BYTES};
use crate::netns::Net;
use crate::proxy::{Proxies, Rule};
use crate::random::Rng;

/// Differences between a wall clock and the real time after a jump.
const CLOCK_OFFSETS_MINUTES: [i8; 7] = [-120, -10, -1, 0, 1, 10, 120];

/// A kind of fault. The membership changes and upgrades are also counted as faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Kills the leader.
    KillLeader,
    /// Kills a follower.
    KillFollower,
    /// Kills all replicas at once.
    KillAll,
    /// Pauses the leader with SIGSTOP.
    StopLeader,
    /// Pauses a follower with SIGSTOP.
    StopFollower,
    /// Isolates the leader.
    CutLeader,
    /// Isolates a follower.
    CutFollower,
    /// Separates a minority with the leader from the majority.
    Split,
    /// Holds the data that the leader sends. It still receives data.
    HoldFromLeader,
    /// Holds the data for the leader. It can still send.
    HoldToLeader,
    /// Holds the answers on one connection. The requests are executed, but their sender doesn't
    /// learn the result.
    HoldAnswers,
    /// Delays the data on all connections.
    SlowLinks,
    /// Resets connections repeatedly.
    Flap,
    /// Drops the leader's outgoing packets. Needs network namespaces.
    RouteFromLeader,
    /// Drops the leader's incoming packets. Needs network namespaces.
    RouteToLeader,
    /// Drops the leader's packets in both directions. Needs network namespaces.
    RouteBoth,
    /// Fills the leader's disk beyond the low-water mark.
    LowLeader,
    /// Fills all disks beyond the low-water mark. The cluster refuses writes but still serves
    /// reads.
    LowAll,
    /// Fills a replica's disk completely.
    FullDisk,
    /// Lets each replica's wall clock jump to another time, where it continues.
    JumpClocks,
    /// Restarts a replica with a newer program.
    Upgrade,
    /// Restarts a replica with an older program.
    Downgrade,
    /// Transfers the leadership.
    Transfer,
    /// Adds a new replica as a learner. It is promoted automatically.
    AddLearner,
    /// Promotes a learner that was demoted before.
    AddVoter,
    /// Turns a voter into a learner.
    Demote,
    /// Removes a replica.
    Remove,
    /// Replaces a voter with a new replica in one step.
    Replace,
    /// Kills a worker.
    KillWorker,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fault::KillLeader => "kill -9 leader",
            Fault::KillFollower => "kill -9 follower",
            Fault::KillAll => "kill -9 all",
            Fault::StopLeader => "SIGSTOP leader",
            Fault::StopFollower => "SIGSTOP follower",
            Fault::CutLeader => "cut off leader",
            Fault::CutFollower => "cut off follower",
            Fault::Split => "split",
            Fault::HoldFromLeader => "one way: from leader",
            Fault::HoldToLeader => "one way: to leader",
            Fault::HoldAnswers => "answers held",
            Fault::SlowLinks => "slow links",
            Fault::Flap => "connections reset",
            Fault::RouteFromLeader => "netns: from leader",
            Fault::RouteToLeader => "netns: to leader",
            Fault::RouteBoth => "netns: both ways",
            Fault::LowLeader => "low disk: leader",
            Fault::LowAll => "low disk: all",
            Fault::FullDisk => "full disk",
            Fault::JumpClocks => "clocks jump",
            Fault::Upgrade => "upgrade",
            Fault::Downgrade => "downgrade",
            Fault::Transfer => "transfer",
            Fault::AddLearner => "add learner",
            Fault::AddVoter => "add voter",
            Fault::Demote => "demote",
            Fault::Remove => "remove",
            Fault::Replace => "replace",
            Fault::KillWorker => "kill -9 worker",
        })
    }
}

impl Fault {
    /// Returns how many of `replicas` processes the fault kills.
    pub fn kills(self, replicas: usize) -> u64 {
        match self {
            Fault::KillLeader | Fault::KillFollower => 1,
            Fault::KillAll => replicas as u64,
            _ => 0,
        }
    }

    /// Faults that need only signals and proxies, with their weights.
    pub const LOOPBACK: [(Fault, u64); 13] = [
        (Fault::KillLeader, 10),
        (Fault::KillFollower, 5),
        (Fault::KillAll, 3),
        (Fault::StopLeader, 3),
        (Fault::StopFollower, 1),
        (Fault::CutLeader, 3),
        (Fault::CutFollower, 1),
        (Fault::Split, 2),
        (Fault::HoldFromLeader, 2),
        (Fault::HoldToLeader, 2),
        (Fault::HoldAnswers, 2),
        (Fault::SlowLinks, 1),
        (Fault::Flap, 2),
    ];

    /// Faults of disks, with their weights.
    pub const DISKS: [(Fault, u64); 4] =
        [(Fault::LowLeader, 3), (Fault::LowAll, 2), (Fault::FullDisk, 2), (Fault::KillLeader, 1)];

    /// Clock jumps, and faults after which timers must work, with their weights.
    pub const CLOCKS: [(Fault, u64); 6] = [
        (Fault::JumpClocks, 8),
        (Fault::KillLeader, 3),
        (Fault::KillFollower, 2),
        (Fault::KillAll, 1),
        (Fault::CutLeader, 2),
        (Fault::Flap, 1),
    ];

    /// Faults between network namespaces, with their weights.
    pub const ROUTED: [(Fault, u64); 4] = [
        (Fault::RouteFromLeader, 3),
        (Fault::RouteToLeader, 3),
        (Fault::RouteBoth, 3),
        (Fault::KillLeader, 1),
    ];
}

/// Returns a random fault according to the weights.
pub fn draw(rng: &mut Rng, from: &[(Fault, u64)]) -> Fault {
    let total: u64 = from.iter().map(|(_, weight)| weight).sum();
    let mut left = rng.below(total);
    for (fault, weight) in from {
        if left < *weight {
            return *fault;
        }
        left -= weight;
    }
    Fault::KillLeader
}

/// Injects faults into a cluster.
pub struct Nemesis<'a> {
    pub cluster: &'a Cluster,
    /// The proxies between the replicas, if they run on loopback addresses.
    pub proxies: Option<&'a Proxies>,
    /// The network namespaces of the replicas, if they have any.
    pub net: Option<&'a Net>,
    /// The small disks of the replicas, if they have any.
    pub disks: Option<&'a Disks>,
    /// The wall clocks of the replicas, if they can jump.
    pub clocks: Option<&'a Clocks>,
    /// Chooses the victims and the durations.
    pub rng: Rng,
    /// The replicas that may end once because of their disks, with the reason that they must log.
    pub may_end: BTreeMap<usize, &'static str>,
}

impl Nemesis<'_> {
    /// Waits until all replicas agree on a leader. A disk can end its replica at any moment, so
    /// this restarts such replicas while it waits.
    pub fn wait_for_leader(&mut self) -> Result<usize> {
        let cluster = self.cluster;
        cluster.wait_for_leader_with(|| self.restart_ended())
    }

    /// Restarts the replicas that ended because of their disks. Fails if any other one ended.
    fn restart_ended(&mut self) -> Result<()> {
        for (node, status) in self.cluster.died() {
            let at = (node - 1) as usize;
            let Some(reason) = self.may_end.remove(&at) else {
                bail!("replica {node} ended by itself ({status})")
            };
            let log = self.cluster.log(at);
            let Some(line) = log.lines().rfind(|line| line.contains(reason)) else {
                bail!("replica {node} ended ({status}) without logging {reason:?}");
            };
            println!("replica {node} ended by itself, as expected with its disk: {line}");
            self.cluster.start_plain(at)?;
        }
        Ok(())
    }

    /// Injects a fault, waits and ends the fault. The cluster must have a stable `leader`. All
    /// replicas run again when this returns. Calls `killed` right after a kill.
    pub fn inject(&mut self, fault: Fault, leader: usize, mut killed: impl FnMut()) -> Result<()> {
        let count = self.cluster.replicas.len();
        let other = (leader + 1 + self.rng.below(count as u64 - 1) as usize) % count;
        match fault {
            Fault::KillLeader => self.kill(&[leader], &mut killed),
            Fault::KillFollower => self.kill(&[other], &mut killed),
            Fault::KillAll => self.kill(&(0..count).collect::<Vec<_>>(), &mut killed),
            Fault::StopLeader => self.stop(leader),
            Fault::StopFollower => self.stop(other),
            Fault::CutLeader => self.cut(&[leader]),
            Fault::CutFollower => self.cut(&[other]),
            Fault::Split => self.cut(&self.minority(leader, other)),
            Fault::HoldFromLeader => self.hold(|from, to| (from == leader, to == leader)),
            Fault::HoldToLeader => self.hold(|from, to| (to == leader, from == leader)),
            Fault::HoldAnswers => self.hold(|from, to| (false, from == other && to == leader)),
            Fault::SlowLinks => self.slow(),
            Fault::Flap => self.flap(),
            Fault::RouteFromLeader => self.route(leader, true, false),
            Fault::RouteToLeader => self.route(leader, false, true),
            Fault::RouteBoth => self.route(leader, true, true),
            Fault::LowLeader => self.fill_to_low_water(&[leader]),
            Fault::LowAll => self.fill_to_low_water(&(0..count).collect::<Vec<_>>()),
            Fault::FullDisk => {
                let victim = if self.rng.one_in(2) { leader } else { other };
                self.fill_completely(victim)
            }
            Fault::JumpClocks => self.jump_clocks(),
            // These have their own scenarios.
            Fault::Upgrade
            | Fault::Downgrade
            | Fault::Transfer
            | Fault::AddLearner
            | Fault::AddVoter
            | Fault::Demote
            | Fault::Remove
            | Fault::Replace
            | Fault::KillWorker => Ok(()),
        }
    }

    /// Returns the leader, and with five replicas also one follower.
    fn minority(&self, leader: usize, other: usize) -> Vec<usize> {
        if self.cluster.replicas.len() > 3 { vec![leader, other] } else { vec![leader] }
    }

    fn kill(&mut self, victims: &[usize], killed: &mut impl FnMut()) -> Result<()> {
        for at in victims {
            self.cluster.kill(*at);
            self.may_end.remove(at);
        }
        killed();
        pause_ms(self.rng.between(20, 500));
        for at in victims {
            self.cluster.start(*at)?;
            // The replicas restart at different times.
            pause_ms(self.rng.below(60));
        }
        Ok(())
    }

    fn stop(&mut self, at: usize) -> Result<()> {
        self.cluster.signal(at, Signal::STOP)?;
        pause_ms(self.rng.between(100, 1_800));
        Ok(self.cluster.signal(at, Signal::CONT)?)
    }

    fn jump_clocks(&mut self) -> Result<()> {
        let Some(clocks) = self.clocks else { return Ok(()) };
        for at in 0..self.cluster.replicas.len() {
            clocks.set(at, *self.rng.pick(&CLOCK_OFFSETS_MINUTES))?;
            pause_ms(self.rng.between(20, 300));
        }
        Ok(())
    }

    /// Returns all ordered pairs of replicas.
    fn pairs(&self) -> Vec<(usize, usize)> {
        let count = self.cluster.replicas.len();
        (0..count)
            .flat_map(|from| (0..count).filter(move |to| *to != from).map(move |to| (from, to)))
            .collect()
    }

    fn cut(&mut self, side: &[usize]) -> Result<()> {
        let Some(proxies) = self.proxies else { return Ok(()) };
        for (from, to) in self.pairs() {
            if side.contains(&from) != side.contains(&to) {
                proxies.set(from, to, Rule { cut: true, ..Rule::default() });
            }
        }
        pause_ms(self.rng.between(200, 2_000));
        proxies.heal();
        Ok(())
    }

    /// Holds data on some connections for a while. `which(from, to)` returns whether to hold the
    /// data from `from` to `to`, and whether to hold the answers, on the connections that `from`
    /// opened.
    fn hold(&mut self, which: impl Fn(usize, usize) -> (bool, bool)) -> Result<()> {
        let Some(proxies) = self.proxies else { return Ok(()) };
        let forwarding = |held| if held { Forwarding::Hold } else { Forwarding::Pass };
        for (from, to) in self.pairs() {
            let (up, down) = which(from, to);
            proxies.set(from, to, Rule { cut: false, up: forwarding(up), down: forwarding(down) });
        }
        pause_ms(self.rng.between(200, 2_500));
        proxies.heal();
        Ok(())
    }

    fn slow(&mut self) -> Result<()> {
        let Some(proxies) = self.proxies else { return Ok(()) };
        for (from, to) in self.pairs() {
            let rule = Rule {
                cut: false,
                up: Forwarding::Slow(self.rng.between(1, 40)),
                down: Forwarding::Slow(self.rng.between(1, 40)),
            };
            proxies.set(from, to, rule);
        }
        pause_ms(self.rng.between(500, 2_000));
        proxies.heal();
        Ok(())
    }

    fn flap(&mut self) -> Result<()> {
        let Some(proxies) = self.proxies else { return Ok(()) };
        let pairs = self.pairs();
        for _ in 0..self.rng.between(5, 30) {
            let (from, to) = *self.rng.pick(&pairs);
            proxies.reset(from, to);
            pause_ms(self.rng.between(5, 80));
        }
        Ok(())
    }

    fn route(&mut self, leader: usize, from: bool, to: bool) -> Result<()> {
        let Some(net) = self.net else { return Ok(()) };
        let others: Vec<usize> =
            (0..self.cluster.replicas.len()).filter(|at| *at != leader).collect();
        for other in &others {
            if from {
                net.block(leader, *other)?;
            }
            if to {
                net.block(*other, leader)?;
            }
        }
        pause_ms(self.rng.between(300, 2_500));
        for other in &others {
            net.unblock(leader, *other)?;
            net.unblock(*other, leader)?;
        }
        Ok(())
    }

    /// Waits for some seconds, because a replica checks its disk only every second.
    fn fill_to_low_water(&mut self, victims: &[usize]) -> Result<()> {
        let Some(disks) = self.disks else { return Ok(()) };
        for at in victims {
            disks.fill(*at, LOW_WATER_BYTES / 2)?;
        }
        pause_ms(self.rng.between(1_500, 3_500));
        if victims.len() == self.cluster.replicas.len() {
            self.check_reads()?;
        }
        for at in victims {
            disks.free(*at)?;
        }
        Ok(())
    }

    /// Checks that linearizable reads still work while all disks are low on space.
    fn check_reads(&mut self) -> Result<()> {
        let endpoints = self.cluster.endpoints();
        let mut caller = Caller::new(Endpoints::new(endpoints), Rng::new(self.rng.next(), 0))?;
        wait_for("a linearizable read while all disks are low on space", || caller.read("reg-0"))
            .map(drop)
    }

    /// The replica may end itself because of the full disk. If so, it is restarted when there is
    /// space again.
    fn fill_completely(&mut self, at: usize) -> Result<()> {
        let Some(disks) = self.disks else { return Ok(()) };
        disks.fill(at, 0)?;
        pause_ms(self.rng.between(1_000, 3_000));
        disks.free(at)?;
        if self.cluster.died().iter().any(|(node, _)| *node == self.cluster.replicas[at].node) {
            self.cluster.start(at)?;
        } else {
            // It may be ending now, or learn later that a write in the background failed.
            self.may_end.insert(at, "No space left on device");
        }
        Ok(())
    }
}
