//! Counts the kills and crashes of a campaign, and finds those that never happened.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_crashpoint::Point;

use super::plan::Kind;
use super::python::PythonPoint;
use super::run::Outcome;

/// Totals of all runs.
#[derive(Default)]
pub struct Tally {
    pub wrong: Vec<String>,
    pub kills: BTreeMap<Kind, u64>,
    pub armed: BTreeSet<Point>,
    pub hits: BTreeMap<Point, u64>,
    pub python: BTreeMap<PythonPoint, (bool, u64)>,
    pub has_takeover: bool,
}

impl Tally {
    pub fn add(&mut self, outcome: &Outcome) {
        outcome
            .kills
            .iter()
            .for_each(|(kind, count)| *self.kills.entry(*kind).or_default() += count);
        outcome
            .hits
            .iter()
            .for_each(|(point, count)| *self.hits.entry(*point).or_default() += count);
        self.armed.extend(&outcome.armed);
        self.has_takeover |= outcome.account.has_takeover;
        for (point, (ordered, count)) in &outcome.python {
            let all = self.python.entry(*point).or_default();
            *all = (all.0 || *ordered, all.1 + count);
        }
    }

    pub fn missed_points(&self) -> Vec<Point> {
        self.armed.iter().copied().filter(|point| !self.hits.contains_key(point)).collect()
    }

    pub fn missed_python_points(&self) -> Vec<PythonPoint> {
        let is_missed = |point: &PythonPoint| self.python.get(point) == Some(&(true, 0));
        PythonPoint::ALL.into_iter().filter(is_missed).collect()
    }

    /// Returns what was planned but never happened. The campaign would prove nothing about it.
    pub fn missing(&self) -> Vec<String> {
        let points = self.missed_points().into_iter();
        let mut missing: Vec<String> = points
            .map(|point| format!("the crash point {} was armed but never reached", point.name()))
            .collect();
        let python = self.missed_python_points().into_iter();
        missing.extend(python.map(|point| {
            format!("no Python process reached {point}, although a kill was requested there")
        }));
        let kinds = Kind::ALL.iter().filter(|kind| self.kills.get(kind).copied().unwrap_or(0) == 0);
        missing.extend(kinds.map(|kind| format!("no kill of this kind happened: {kind}")));
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn armed_points_that_were_never_reached_are_missing() {
        let mut tally = Tally::default();
        tally.kills.extend(Kind::ALL.map(|kind| (kind, 1)));
        assert_eq!(tally.missing(), Vec::<String>::new());
        tally.armed.extend([Point::LogSynced, Point::RoundPlaced]);
        tally.hits.insert(Point::LogSynced, 2);
        tally.python.insert(PythonPoint::Uploading, (true, 0));
        tally.python.insert(PythonPoint::Loaded, (false, 0));
        tally.kills.remove(&Kind::Python);
        let missing = tally.missing();
        assert_eq!(missing.len(), 3, "{missing:?}");
        for (message, what) in missing.iter().zip(["round.placed", "python.uploading", "python"]) {
            assert!(message.contains(what), "{message}");
        }
    }
}
