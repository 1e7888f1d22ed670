//! Decides when which fault hits a trainer or worker. It depends only on the seed.
//!
//! The published storm (`storm_n32.yaml` of ft-diloco) has 30 kills, 9 stalls of 13 to 30 s and 9
//! partitions of 18 to 39 s in half an hour. Ours has the same mix.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use crate::random::Rng;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// SIGKILL for a Python process.
    KillTrainer,
    /// SIGKILL for a worker, which ends its trainer too.
    KillWorker,
    /// SIGSTOP for a Python process. Its worker still sends heartbeats.
    StallTrainer,
    /// SIGSTOP for a worker and its trainer.
    StallWorker,
    /// The network link of a worker goes down.
    Partition,
    /// SIGKILL for the leader. These kills have their own interval.
    KillLeader,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KillTrainer => "kills of a trainer",
            Self::KillWorker => "kills of a worker",
            Self::StallTrainer => "stalls of a trainer",
            Self::StallWorker => "stalls of a worker",
            Self::Partition => "partitions of a worker",
            Self::KillLeader => "kills of the leader",
        })
    }
}

/// How often each kind occurs in a series of faults.
const MIX: [(Kind, usize); 5] = [
    (Kind::KillTrainer, 7),
    (Kind::KillWorker, 3),
    (Kind::StallTrainer, 2),
    (Kind::StallWorker, 1),
    (Kind::Partition, 3),
];
const STALL_MS: (u64, u64) = (15_000, 30_000);
const PARTITION_MS: (u64, u64) = (20_000, 40_000);
const HOUR_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Time since the start of the storm.
    pub at: Duration,
    pub kind: Kind,
    /// Zero for a kill.
    pub lasts: Duration,
    /// A random number that chooses among the possible victims.
    pub victim: u64,
}

/// An endless list of faults, ordered by time.
pub struct Schedule {
    rng: Rng,
    mix: Vec<(Kind, usize)>,
    /// Mean time between two faults.
    gap_ms: u64,
    /// Stalls and partitions are this many times shorter than the published ones.
    shortening: u64,
    planned: VecDeque<Fault>,
    planned_until_ms: u64,
}

impl Schedule {
    /// `per_hour` and `shortening` must be at least 1.
    pub fn new(seed: u64, per_hour: u64, shortening: u64, with_partitions: bool) -> Self {
        let mut schedule = Self {
            rng: Rng::new(seed, 2_000),
            mix: MIX
                .into_iter()
                .filter(|(kind, _)| with_partitions || *kind != Kind::Partition)
                .collect(),
            gap_ms: (HOUR_MS / per_hour).max(1),
            shortening,
            planned: VecDeque::new(),
            planned_until_ms: 0,
        };
        // Each kind comes once at the start, so that a short storm has them all.
        schedule.plan(schedule.kinds());
        schedule
    }

    pub fn kinds(&self) -> Vec<Kind> {
        self.mix.iter().map(|(kind, _)| *kind).collect()
    }

    /// Returns the next fault, and leaves it in the list.
    pub fn peek(&mut self) -> Fault {
        if self.planned.is_empty() {
            self.plan(self.mix.iter().flat_map(|(kind, count)| vec![*kind; *count]).collect());
        }
        self.planned[0]
    }

    pub fn advance(&mut self) {
        self.planned.pop_front();
    }

    /// Spreads a series over its share of the time. There are bursts, but no fault comes later than
    /// it would at even intervals. So a storm of any length has at least the planned rate.
    fn plan(&mut self, kinds: Vec<Kind>) {
        let from_ms = self.planned_until_ms;
        self.planned_until_ms += self.gap_ms * kinds.len() as u64;
        for kind in kinds {
            let at = Duration::from_millis(self.rng.between(from_ms, self.planned_until_ms));
            let lasts_ms = match kind {
                Kind::StallTrainer | Kind::StallWorker => self.rng.between(STALL_MS.0, STALL_MS.1),
                Kind::Partition => self.rng.between(PARTITION_MS.0, PARTITION_MS.1),
                Kind::KillTrainer | Kind::KillWorker | Kind::KillLeader => 0,
            };
            let lasts = Duration::from_millis(lasts_ms / self.shortening);
            self.planned.push_back(Fault { at, kind, lasts, victim: self.rng.next() });
        }
        self.planned.make_contiguous().sort_by_key(|fault| fault.at);
        for (number, fault) in (0..).zip(&mut self.planned) {
            fault.at = fault.at.min(Duration::from_millis(from_ms + number * self.gap_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn first(count: usize, seed: u64, with_partitions: bool) -> Vec<Fault> {
        let mut schedule = Schedule::new(seed, 125, 1, with_partitions);
        let mut faults = Vec::new();
        for _ in 0..count {
            faults.push(schedule.peek());
            schedule.advance();
        }
        faults
    }

    #[test]
    fn half_an_hour_is_at_least_as_harsh_as_the_published_one() {
        for seed in 0..20 {
            let faults = first(200, seed, true);
            assert!(faults.is_sorted_by_key(|fault| fault.at));
            let count = |kinds: &[Kind]| {
                faults
                    .iter()
                    .filter(|fault| fault.at.as_secs() < 1_800 && kinds.contains(&fault.kind))
                    .count()
            };
            assert!(count(&[Kind::KillTrainer, Kind::KillWorker]) >= 30, "seed {seed}");
            assert!(count(&[Kind::StallTrainer, Kind::StallWorker]) >= 9, "seed {seed}");
            assert!(count(&[Kind::Partition]) >= 9, "seed {seed}");
        }
    }

    #[test]
    fn a_storm_of_any_length_has_the_planned_rate() {
        for seed in 0..20 {
            for (before, fault) in (0..).zip(first(200, seed, seed < 10)) {
                // The rate is lowest just before a fault.
                assert!(
                    fault.at * 125 <= Duration::from_millis(HOUR_MS) * before,
                    "seed {seed}: {fault:?}"
                );
            }
        }
    }

    #[test]
    fn the_seed_decides_and_each_kind_comes_at_the_start() {
        assert_eq!(first(50, 1, true), first(50, 1, true));
        assert_ne!(first(50, 1, true), first(50, 2, true));
        assert_eq!(
            first(5, 1, true).iter().map(|fault| fault.kind).collect::<BTreeSet<_>>().len(),
            5
        );
        assert!(first(50, 1, false).iter().all(|fault| fault.kind != Kind::Partition));
    }
}
