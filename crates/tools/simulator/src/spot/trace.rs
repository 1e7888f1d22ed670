//! When machines come and go.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::rng::Rng;

const HOUR_MS: u64 = 3_600_000;
const RANDOM_TRACE_MS: u64 = 11 * HOUR_MS;
/// In a random trace, a machine stays so long on average, and is replaced after a third of that.
const MEAN_STAY_MS: u64 = 3 * HOUR_MS / 2;

#[derive(Debug, thiserror::Error)]
#[error("line {0} is invalid (example: 60000,add,node1); times must not fall")]
pub struct InvalidTrace(usize);

#[derive(Clone, Debug)]
pub struct Trace {
    /// When each machine is there, in milliseconds. One that returns counts as a new one.
    pub stays: Vec<Range<u64>>,
}

impl Trace {
    /// Parses lines of `MILLISECONDS,add|remove,MACHINE`. The trace ends with its last line.
    pub fn parse(text: &str) -> Result<Self, InvalidTrace> {
        let mut present = BTreeMap::new();
        let mut stays = Vec::new();
        let mut now_ms = 0;
        for (number, line) in (1..).zip(text.trim_end().lines()) {
            let fields: Vec<&str> = line.split(',').map(str::trim).collect();
            let [time, event, machine] = fields[..] else { return Err(InvalidTrace(number)) };
            now_ms = time.parse().ok().filter(|ms| *ms >= now_ms).ok_or(InvalidTrace(number))?;
            match (event, present.remove(machine)) {
                ("add", None) => present.extend([(machine, now_ms)]),
                ("remove", Some(since_ms)) => stays.push(since_ms..now_ms),
                _ => return Err(InvalidTrace(number)),
            }
        }
        stays.extend(present.into_values().map(|since_ms| since_ms..now_ms));
        Ok(Self { stays })
    }

    /// Returns 11 hours of at most so many machines, which leave independently of each other.
    pub fn random(machines: u32, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mut stays = Vec::new();
        for _ in 0..machines {
            let mut since_ms = 0;
            while since_ms < RANDOM_TRACE_MS {
                let until_ms = since_ms + rng.between(1, 2 * MEAN_STAY_MS);
                stays.push(since_ms..until_ms.min(RANDOM_TRACE_MS));
                since_ms = until_ms + rng.below(2 * MEAN_STAY_MS / 3);
            }
        }
        Self { stays }
    }

    /// Returns the trace with so many machines in the place of each one.
    pub fn multiplied(&self, factor: usize) -> Self {
        Self { stays: self.stays.iter().flat_map(|stay| vec![stay.clone(); factor]).collect() }
    }

    /// Returns the most machines that are there at once.
    pub fn peak(&self) -> u32 {
        let count_at = |ms| self.stays.iter().filter(|stay| stay.contains(ms)).count();
        self.stays.iter().map(|stay| count_at(&stay.start)).max().unwrap_or(0) as u32
    }

    pub(super) fn end_ms(&self) -> u64 {
        self.stays.iter().map(|stay| stay.end).max().unwrap_or(0)
    }

    /// Returns the time of all machines together.
    pub(super) fn paid_ms(&self) -> u64 {
        self.stays.iter().map(|stay| stay.end - stay.start).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_returns_is_a_new_one_and_a_wrong_line_is_named() {
        let trace = Trace::parse("0,add,a\n5,remove,a\n7,add,a\n8,add,b\n9,remove,b\n").unwrap();
        assert_eq!(trace.stays, [0..5, 8..9, 7..9]);
        assert_eq!((trace.peak(), trace.paid_ms()), (2, 8));
        for wrong in ["6,add,a", "6,remove,b", "4,add,b", "6,add"] {
            assert_eq!(Trace::parse(&format!("5,add,a\n{wrong}")).unwrap_err().0, 2);
        }
    }
}
