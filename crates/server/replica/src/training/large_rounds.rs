//! Knows the gradients that are being stored, and starts the sum of a round as soon as the leader
//! has all of them (decision 0061).

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_proto::v1::JobRow;

use crate::log::views::Views;
use crate::training::aggregate::RoundAggregator;
use crate::training::expected_round::{Arrival, ExpectedRound};

/// The sequence of the job, the round, and a number for the order of arrival.
type Key = (u64, u64, u64);

pub(crate) struct LargeRounds {
    views: Arc<dyn Views>,
    aggregator: Arc<RoundAggregator>,
    storing: Mutex<BTreeMap<Key, Arrival>>,
}

/// Keep it until the gradient's command is applied, or has failed.
pub(crate) struct Storing<'a> {
    rounds: &'a LargeRounds,
    key: Key,
}

impl LargeRounds {
    pub(crate) fn new(views: Arc<dyn Views>, aggregator: Arc<RoundAggregator>) -> Self {
        Self { views, aggregator, storing: Mutex::default() }
    }

    pub(crate) fn add(&self, job: &JobRow, arrival: Arrival) -> Storing<'_> {
        let round = arrival.row.round;
        let of_round = (job.sequence, round, 0)..=(job.sequence, round, u64::MAX);
        let mut storing = self.storing.lock();
        let key = (
            job.sequence,
            round,
            storing.range(of_round.clone()).next_back().map_or(0, |(key, _)| key.2 + 1),
        );
        storing.insert(key, arrival);
        let arrivals: Vec<Arrival> =
            storing.range(of_round).map(|(_, arrival)| arrival.clone()).collect();
        drop(storing);
        // Only now, so that the rows have the gradients that are no longer in `storing`.
        let (rows, _) = self.views.view();
        if let Ok(Some(expected)) = ExpectedRound::new(rows.as_ref(), job, round, &arrivals) {
            self.aggregator.start_early(expected);
        }
        Storing { rounds: self, key }
    }
}

impl Drop for Storing<'_> {
    fn drop(&mut self) {
        self.rounds.storing.lock().remove(&self.key);
    }
}
