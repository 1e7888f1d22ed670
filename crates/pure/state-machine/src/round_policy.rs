//! The rules of a train job's rounds: how many contributions close a round, and what a deadline
//! does.
//!
//! Commands, the leader and the audit all use this module. Decision 0034 has the reasons.

use raftgrid_base::SplitMix64;
use raftgrid_proto::limits::ROUNDS_MAX;
use raftgrid_proto::v1::{JobRow, RoundPhase, RoundRow};

/// The rules of a job's rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundPolicy {
    /// Number of shards.
    pub shards: u32,
    /// Rounds after which the job completes. The limit of a job with pinned shards only pauses it.
    pub rounds: u64,
    /// Contributions that close a round.
    pub quorum: u32,
    /// Contributions that close a round after its deadline, or while the others are away.
    pub minimum: u32,
    /// How long a round waits for its quorum, in cluster time. It counts from the commit of the
    /// round's model or the last extension. 0: forever.
    pub deadline_ms: u64,
    /// How often a round below `minimum` gets another deadline.
    pub extensions_max: u32,
    /// After the last extension, the job fails. If false, it pauses.
    pub fails: bool,
    /// Rounds wait only for live trainers.
    pub is_elastic: bool,
}

/// Returns whether trainers start in this round without any fault. It is the job's first one, the
/// one with its verification, or one of the two after a resume: the first may be sealed already.
pub fn is_opening(job_row: &JobRow, round: u64) -> bool {
    round <= job_row.get_job().first_round.max(job_row.resumed_round) + 1
}

/// Why the contributions of a round can depend on which trainer is faster.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Nondeterministic(pub String);

impl RoundPolicy {
    /// The rules of a train job.
    pub fn from_job(job_row: &JobRow) -> Self {
        let train = job_row.get_job().get_spec().get_train();
        let quorum = if train.quorum == 0 { train.shards } else { train.quorum };
        let default_minimum = if train.elastic { 1 } else { quorum };
        Self {
            shards: train.shards,
            rounds: if job_row.get_job().pins_shards { ROUNDS_MAX } else { train.rounds },
            quorum,
            minimum: if train.min_contributions == 0 {
                default_minimum
            } else {
                train.min_contributions
            },
            deadline_ms: train.round_deadline_ms,
            extensions_max: train.extensions_max,
            fails: train.on_shortfall == FAIL,
            is_elastic: train.elastic,
        }
    }

    /// When an open round can be closed or extended, in cluster time. `None` if the job has no
    /// deadlines.
    pub fn deadline(&self, round: &RoundRow) -> Option<u64> {
        let has_deadline = self.deadline_ms > 0 && round.phase == RoundPhase::ROUND_OPEN;
        has_deadline.then(|| {
            round.opened_at_ms.max(round.deadline_from_ms).saturating_add(self.deadline_ms)
        })
    }

    /// Returns whether the round can get another extension.
    pub fn may_extend(&self, round: &RoundRow) -> bool {
        round.extensions.saturating_sub(round.extensions_before) < self.extensions_max
    }

    /// The contributions that count for `quorum` and `minimum`. Those of shards without data don't,
    /// unless every shard has answered: otherwise the fast answer of empty shards would close the
    /// round before the gradients arrive. None counts while the round needs its main shard.
    pub fn counted(&self, round: &RoundRow) -> u32 {
        let lacks_main = round.needs_main && !round.has_main;
        if lacks_main && !raftgrid_base::mutant::on("round_closes_without_main") {
            0
        } else if round.accepted >= self.shards {
            round.accepted
        } else {
            round.accepted.saturating_sub(round.without_data)
        }
    }

    /// The contributions that a sealed round has at least.
    pub(crate) fn least(&self, round: &RoundRow) -> u32 {
        if [BY_DEADLINE, BY_ABSENCE].contains(&round.get_sealed_by()) {
            self.minimum
        } else {
            self.quorum
        }
    }

    /// Returns whether a round can close without all shards.
    pub fn closes_early(&self) -> bool {
        self.quorum.min(self.minimum) < self.shards
    }

    /// The order in which the shards of a round are assigned and computed. If a round can close
    /// without all shards, the last ones are left out. So each round has another order, and all
    /// shards take part equally often. The orders are pseudorandom: a trainer that is slower in a
    /// regular pattern would always meet the same shards in a regular sequence of orders.
    pub fn shard_order(&self, round: u64) -> impl Iterator<Item = u32> {
        let mut shards: Vec<u32> = (0..self.shards).collect();
        if self.closes_early() {
            shards.sort_by_cached_key(|shard| {
                SplitMix64::new(round << 32 | u64::from(*shard)).next_u64()
            });
        }
        shards.into_iter()
    }

    /// Checks that the contributions of a round don't depend on which trainer is faster. The error
    /// is the reason why they can.
    pub fn check_deterministic(&self) -> Result<(), Nondeterministic> {
        if self.is_elastic {
            let why = "the job is elastic, so its bits differ from those of a calm run";
            return Err(Nondeterministic(why.to_owned()));
        }
        if self.quorum < self.shards {
            return Err(Nondeterministic(format!(
                "rounds may be sealed without all shards: quorum {} of {}",
                self.quorum, self.shards
            )));
        }
        if self.minimum < self.shards {
            let minimum = self.minimum;
            let shards = self.shards;
            let cause = if self.deadline_ms > 0 { "deadline" } else { "sites" };
            return Err(Nondeterministic(format!(
                "rounds may be sealed without all shards: {cause} with {minimum} of {shards}"
            )));
        }
        Ok(())
    }
}

pub(crate) const PAUSE: &str = "pause";
pub(crate) const FAIL: &str = "fail";
/// Values of `RoundRow.sealed_by`.
pub(crate) const BY_QUORUM: &str = "quorum";
pub(crate) const BY_DEADLINE: &str = "deadline";
pub(crate) const BY_ABSENCE: &str = "absence";
