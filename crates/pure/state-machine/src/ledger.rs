//! The hashes and outcomes of the gradient ledger. The leader, the commands and the audit use them.

use raftgrid_proto::v1::{
    Combine, ContributionRow, Job, JobRow, LedgerRound, Optimizer, RoundPhase, RoundRow,
};
use sha2::{Digest as _, Sha256};

/// Identifies the arithmetic: a weighted mean in shard order with an f32 accumulator and f64
/// weights, then the optimizer. It is part of every inputs hash. A change of the arithmetic needs a
/// new id and a new cluster version.
pub const ALGORITHM_ID: &str = "raftgrid/weighted-mean-f64-shard-order/3";

/// The kind of artifacts that are segments of an archive.
pub const LEDGER_KIND: &str = "ledger";

/// Outcome of a refused result that differs from the accepted one.
pub(crate) const MISMATCH: &str = "MISMATCH";
/// Outcome of a refused result that is invalid.
pub(crate) const REJECTED: &str = "REJECTED";
/// Outcome of a refused result that comes from another kind of machine than the job's.
pub const PLATFORM: &str = "PLATFORM";
/// Outcome of an offered gradient that was lost before its round was committed.
pub const WITHDRAWN: &str = "WITHDRAWN";

/// What the hash includes of an accepted contribution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InputContribution<'a> {
    /// Number of the shard.
    pub shard: u32,
    /// BLAKE3 of the gradient.
    pub digest: &'a [u8],
    /// The bits of its f64 weight.
    pub weight_bits: u64,
    /// Total, first and count of the rows that it used, if it names them.
    pub rows: Option<[u64; 3]>,
}

/// Everything that determines the update of round r, and how it is applied.
#[derive(Clone, Debug)]
pub struct RoundInputs<'a> {
    /// BLAKE3 of model r.
    pub model_blake3: &'a [u8],
    /// Accepted contributions in shard order.
    pub contributions: Vec<InputContribution<'a>>,
    /// The optimizer and its settings.
    pub optimizer: &'a Optimizer,
    /// How contributions are combined.
    pub combine: &'a Combine,
    /// The round r. A learning-rate schedule depends on it.
    pub round: u64,
    /// SHA-256 of the job's bundle, or empty.
    pub bundle_digest: &'a [u8],
    /// [`ALGORITHM_ID`].
    pub algorithm_id: &'a str,
}

impl<'a> RoundInputs<'a> {
    /// Collects the inputs of a round of the archive.
    pub fn from_archive(round: &'a LedgerRound) -> Self {
        let contributions = round.entries.iter().map(|entry| InputContribution {
            shard: entry.shard,
            digest: &entry.digest,
            weight_bits: entry.weight_bits,
            rows: entry.rows.as_ref().map(|span| [span.total, span.first, span.count]),
        });
        Self {
            model_blake3: &round.model_blake3,
            contributions: contributions.collect(),
            optimizer: round.get_optimizer(),
            combine: round.get_combine(),
            round: round.round,
            bundle_digest: &round.bundle_digest,
            algorithm_id: ALGORITHM_ID,
        }
    }

    /// Collects the inputs of a round. `contributions` are all its rows, in shard order. Rows
    /// without an accepted contribution are ignored.
    pub fn from_rows(
        job: &'a JobRow,
        round: &'a RoundRow,
        contributions: &'a [ContributionRow],
    ) -> Self {
        let accepted = contributions.iter().filter(|row| !row.digest.is_empty());
        Self {
            model_blake3: known_model(round, contributions).unwrap_or_default(),
            contributions: accepted
                .map(|row| InputContribution {
                    shard: row.shard,
                    digest: &row.digest,
                    weight_bits: row.get_description().weight_bits,
                    rows: row
                        .get_description()
                        .rows
                        .as_ref()
                        .map(|span| [span.total, span.first, span.count]),
                })
                .collect(),
            optimizer: job.get_job().get_optimizer(),
            combine: job.get_job().get_combine(),
            round: round.round,
            bundle_digest: match round.phase {
                RoundPhase::ROUND_COMMITTED => &round.bundle_digest,
                RoundPhase::ROUND_OPEN | RoundPhase::ROUND_SEALED => {
                    &job.get_job().get_spec().bundle_digest
                }
            },
            algorithm_id: ALGORITHM_ID,
        }
    }
}

/// Returns what identifies the newest model of a job, also before any machine has computed it.
pub fn newest_model_id(job: &Job) -> &[u8] {
    if job.ledger_hash.is_empty() { &job.model_digest } else { &job.ledger_hash }
}

/// Returns the BLAKE3 of a round's model, if a replica has confirmed it, or if all gradients that
/// name one agree and come from more than one node.
pub fn known_model<'a>(
    round: &'a RoundRow,
    contributions: &'a [ContributionRow],
) -> Option<&'a [u8]> {
    if !round.model_blake3.is_empty() {
        return Some(&round.model_blake3);
    }
    let model_of = |row: &'a ContributionRow| row.get_description().get_model_blake3();
    let witnesses = || contributions.iter().filter(|row| !model_of(row).is_empty());
    let first = witnesses().next()?;
    let all_agree = witnesses().all(|row| model_of(row) == model_of(first))
        || raftgrid_base::mutant::on("models_not_compared");
    let has_second_node = witnesses().any(|row| row.node_id != first.node_id)
        || raftgrid_base::mutant::on("one_witness_is_enough");
    (all_agree && has_second_node).then(|| model_of(first))
}

/// Returns the inputs hash of a round. Each part is hashed with its length.
pub fn round_inputs_hash(inputs: &RoundInputs<'_>) -> [u8; 32] {
    let mut hash = Sha256::new();
    let mut part = |bytes: &[u8]| {
        hash.update((bytes.len() as u64).to_be_bytes());
        hash.update(bytes);
    };
    part(b"raftgrid round inputs 1");
    part(inputs.algorithm_id.as_bytes());
    part(inputs.model_blake3);
    part(inputs.bundle_digest);
    optimizer_parts(inputs, &mut part);
    part(inputs.combine.strategy.as_bytes());
    for number in [inputs.combine.trim_fraction, inputs.combine.clip_norm] {
        part(&number.to_bits().to_be_bytes());
    }
    part(&(inputs.contributions.len() as u64).to_be_bytes());
    for contribution in &inputs.contributions {
        part(&contribution.shard.to_be_bytes());
        part(contribution.digest);
        part(&contribution.weight_bits.to_be_bytes());
        // Each has 8 bytes and a shard has 4, so they can't be taken for the next contribution.
        for number in contribution.rows.into_iter().flatten() {
            part(&number.to_be_bytes());
        }
    }
    hash.finalize().into()
}

/// The settings of the optimizer. The round is included only if the learning rate depends on it.
fn optimizer_parts(inputs: &RoundInputs<'_>, part: &mut impl FnMut(&[u8])) {
    let optimizer = inputs.optimizer;
    part(optimizer.algorithm.as_bytes());
    let numbers = [
        optimizer.learning_rate,
        optimizer.momentum,
        optimizer.weight_decay,
        optimizer.beta1,
        optimizer.beta2,
        optimizer.epsilon,
    ];
    for number in numbers {
        part(&number.to_bits().to_be_bytes());
    }
    part(&[u8::from(optimizer.nesterov), u8::from(optimizer.has_schedule())]);
    // Jobs without rounding keep the hashes that they had before this setting existed.
    if optimizer.update_bits != 0 {
        part(b"update_bits");
        part(&optimizer.update_bits.to_be_bytes());
    }
    if let Some(schedule) = optimizer.schedule.as_ref() {
        part(schedule.kind.as_bytes());
        for number in
            [inputs.round, schedule.warmup_rounds, schedule.decay_rounds, schedule.step_rounds]
        {
            part(&number.to_be_bytes());
        }
        for number in [schedule.final_factor, schedule.step_factor] {
            part(&number.to_bits().to_be_bytes());
        }
    }
}

/// Returns the next hash of the chain over committed rounds. `previous` is empty for round 0.
pub fn chain_hash(previous: &[u8], inputs_hash: &[u8], update_digest: &[u8]) -> [u8; 32] {
    let mut hash = Sha256::new();
    for bytes in [previous, inputs_hash, update_digest] {
        hash.update((bytes.len() as u64).to_be_bytes());
        hash.update(bytes);
    }
    hash.finalize().into()
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::LearningRateSchedule;

    use super::*;

    /// Returns the hash of fixed inputs after a change.
    fn hash(change: impl FnOnce(&mut RoundInputs<'_>, &mut Optimizer, &mut Combine)) -> [u8; 32] {
        let digests = [[1_u8; 32], [2; 32]];
        let contribution = |shard: u32, weight: f64| InputContribution {
            shard,
            digest: &digests[shard as usize],
            weight_bits: weight.to_bits(),
            rows: None,
        };
        let mut optimizer =
            Optimizer { algorithm: "sgd".into(), learning_rate: 0.1, ..Optimizer::default() };
        let mut combine = Combine::default();
        let no_optimizer = Optimizer::default();
        let no_combine = Combine::default();
        let mut inputs = RoundInputs {
            model_blake3: &[3; 32],
            contributions: vec![contribution(0, 1.0), contribution(1, 2.0)],
            optimizer: &no_optimizer,
            combine: &no_combine,
            round: 7,
            bundle_digest: &[5; 32],
            algorithm_id: ALGORITHM_ID,
        };
        change(&mut inputs, &mut optimizer, &mut combine);
        inputs.optimizer = &optimizer;
        inputs.combine = &combine;
        round_inputs_hash(&inputs)
    }

    /// Ledgers are verified with this hash, so it must not change after a release.
    #[test]
    fn the_hash_is_that_of_format_1() {
        assert_eq!(crate::text_limits::short_hex(&hash(|_, _, _| ())), "3be857a9063d");
    }

    #[test]
    fn every_input_changes_the_hash() {
        let scheduled = |change: fn(&mut LearningRateSchedule)| {
            hash(|_, optimizer, _| {
                optimizer.set_schedule(LearningRateSchedule::default());
                change(optimizer.mut_schedule());
            })
        };
        let mut all = vec![
            hash(|_, _, _| ()),
            hash(|inputs, _, _| inputs.model_blake3 = &[9; 32]),
            hash(|inputs, _, _| inputs.bundle_digest = &[9; 32]),
            hash(|inputs, _, _| inputs.algorithm_id = "other"),
            hash(|inputs, _, _| inputs.contributions.swap(0, 1)),
            hash(|inputs, _, _| inputs.contributions[1].shard = 2),
            hash(|inputs, _, _| inputs.contributions[1].weight_bits = 3.0_f64.to_bits()),
            hash(|inputs, _, _| inputs.contributions[1].digest = &[9; 32]),
            hash(|inputs, _, _| inputs.contributions[0].rows = Some([9, 0, 2])),
            hash(|inputs, _, _| inputs.contributions[0].rows = Some([9, 2, 2])),
            hash(|inputs, _, _| inputs.contributions[1].rows = Some([9, 0, 2])),
            hash(|inputs, _, _| inputs.contributions.truncate(1)),
            hash(|_, optimizer, _| optimizer.algorithm = "adam".into()),
            hash(|_, optimizer, _| optimizer.learning_rate = 0.2),
            hash(|_, optimizer, _| optimizer.momentum = 0.9),
            hash(|_, optimizer, _| optimizer.weight_decay = 0.9),
            hash(|_, optimizer, _| optimizer.nesterov = true),
            hash(|_, optimizer, _| optimizer.beta1 = 0.5),
            hash(|_, optimizer, _| optimizer.beta2 = 0.5),
            hash(|_, optimizer, _| optimizer.epsilon = 0.5),
            hash(|_, optimizer, _| optimizer.update_bits = 4),
            hash(|_, optimizer, _| optimizer.update_bits = 8),
            scheduled(|_| ()),
            scheduled(|schedule| schedule.kind = "cosine".into()),
            scheduled(|schedule| schedule.warmup_rounds = 3),
            scheduled(|schedule| schedule.decay_rounds = 3),
            scheduled(|schedule| schedule.step_rounds = 3),
            scheduled(|schedule| schedule.final_factor = 0.5),
            scheduled(|schedule| schedule.step_factor = 0.5),
            hash(|inputs, optimizer, _| {
                inputs.round = 8;
                optimizer.set_schedule(LearningRateSchedule::default());
            }),
            hash(|_, _, combine| combine.strategy = "median".into()),
            hash(|_, _, combine| combine.trim_fraction = 0.25),
            hash(|_, _, combine| combine.clip_norm = 1.0),
        ];
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count, "two different inputs share a hash");
    }
}
