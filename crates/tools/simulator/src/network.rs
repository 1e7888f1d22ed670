//! The simulated network: which machines can reach each other, and how long messages take.

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::RunSpec;
use crate::rng::Rng;

/// One end of a link: the id of a replica, or `OUTSIDE`.
pub type Place = u64;

/// Mean additional delay of a late message.
const LATE_US: u64 = 2_000_000;

/// Where all clients and workers are.
pub const OUTSIDE: Place = 0;

pub struct Network {
    rng: Rng,
    delay_us: (u64, u64),
    loss: u64,
    duplicates: u64,
    late: u64,
    reorders: bool,
    blocked: BTreeSet<(Place, Place)>,
    /// Arrival time of the last message on each link.
    last: BTreeMap<(Place, Place), u64>,
}

impl Network {
    /// Creates a network with the delays and faults of `plan`.
    pub fn new(plan: &RunSpec, rng: Rng) -> Self {
        Self {
            rng,
            delay_us: plan.delay_us,
            loss: plan.loss,
            duplicates: plan.duplicates,
            late: plan.late,
            reorders: plan.reorders,
            blocked: BTreeSet::new(),
            last: BTreeMap::new(),
        }
    }

    /// Returns whether a partition blocks messages from `from` to `to`.
    pub fn is_blocked(&self, from: Place, to: Place) -> bool {
        self.blocked.contains(&(from, to))
    }

    /// Returns when a message that is sent now arrives: zero, one or two times.
    pub fn arrivals(&mut self, now_us: u64, from: Place, to: Place) -> Vec<u64> {
        if self.is_blocked(from, to) || self.rng.chance(self.loss) {
            return Vec::new();
        }
        let copies = 1 + u64::from(self.rng.chance(self.duplicates));
        (0..copies).map(|_| self.arrival(now_us, from, to)).collect()
    }

    fn arrival(&mut self, now_us: u64, from: Place, to: Place) -> u64 {
        let at = now_us + self.delay_us.0 + self.rng.around(self.delay_us.1);
        if self.rng.chance(self.late) {
            // The message is stuck in an abandoned stream. Later messages overtake it.
            return at + self.rng.around(LATE_US);
        }
        if self.reorders {
            return at;
        }
        let last = self.last.entry((from, to)).or_insert(0);
        *last = at.max(*last + 1);
        *last
    }

    /// Partitions `places` in a random way and replaces any earlier partition. Returns the kind and
    /// the victim of the partition, for the trace.
    pub fn cut(&mut self, places: &[Place]) -> u64 {
        self.blocked.clear();
        let kind = self.rng.below(4);
        let victim = self.rng.pick(places).copied().unwrap_or(OUTSIDE);
        match kind {
            // The victim is isolated in both directions.
            0 => self.block_all(places, |from, to| (from == victim) != (to == victim)),
            // The victim's messages are lost, or messages to the victim are.
            1 => self.block_all(places, |from, _| from == victim),
            2 => self.block_all(places, |_, to| to == victim),
            // Two groups can't reach each other.
            _ => {
                let left: BTreeSet<Place> =
                    places.iter().copied().filter(|_| self.rng.chance(500)).collect();
                self.block_all(places, |from, to| left.contains(&from) != left.contains(&to));
            }
        }
        kind << 32 | victim
    }

    fn block_all(&mut self, places: &[Place], cut: impl Fn(Place, Place) -> bool) {
        for from in places {
            for to in places {
                if from != to && cut(*from, *to) {
                    self.blocked.insert((*from, *to));
                }
            }
        }
    }

    /// Ends the partition.
    pub fn reconnect(&mut self) {
        self.blocked.clear();
    }

    /// Ends the partition and stops losing, duplicating and delaying messages.
    pub fn heal(&mut self) {
        self.reconnect();
        self.loss = 0;
        self.duplicates = 0;
        self.late = 0;
    }
}
