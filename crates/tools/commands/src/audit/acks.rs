//! Compares what workers have witnessed with the ledger.
//!
//! A record has two claims: the ledger has its gradient, and the job had certain rounds by then.
//! If workers sum, only a round acknowledges a gradient, so only the second claim can fail.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use raftgrid_base::hex;
use raftgrid_client::{AckRecord, RecordedOutcome};
use raftgrid_proto::v1::{AuditJobResponse, LedgerRound};
use raftgrid_terminal::failure::{Failure, Result};

/// Bytes of a worker's acks.jsonl.
const ACKS_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The acknowledgements of workers, compared with the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acks {
    /// Acknowledgements for gradients that the job's model comes from.
    pub acknowledged: u64,
    /// Those of them for rounds before the job began. They show nothing about its own rounds.
    pub inherited: u64,
    /// Acknowledgements that the ledger has, with the same digest.
    pub in_ledger: u64,
    /// `round 7 shard 3: …` for each of the others, and `round 7: …` for each lost round.
    pub missing: Vec<String>,
    /// Gradients that a worker has kept. They are acknowledged only by the commit of their round.
    pub offered: u64,
}

impl Acks {
    /// Whether the files have any acknowledgement of the job itself.
    pub fn are_checked(&self) -> bool {
        self.acknowledged > self.inherited
    }
}

/// A job's name, the time of its creation, and one of its rounds.
type RoundId = (String, i64, u64);

/// Takes the committed rounds of a job, and settles the claims about each.
#[derive(Default)]
pub(crate) struct AckCheck {
    gradients: BTreeMap<RoundId, Vec<AckRecord>>,
    chain_hashes: BTreeMap<RoundId, BTreeSet<String>>,
    acks: Acks,
}

impl AckCheck {
    /// Read the files before the ledger. Otherwise they may have gradients that came after it.
    pub(crate) fn read(files: &[PathBuf]) -> Result<Self> {
        let mut check = Self::default();
        for file in files {
            let records = read_file(file)
                .map_err(|failure| failure.about(format_args!("acks file {}", file.display())))?;
            records.into_iter().for_each(|record| check.add_record(record));
        }
        Ok(check)
    }

    fn add_record(&mut self, record: AckRecord) {
        let id = |round| (record.job.clone(), record.job_created_at_ms, round);
        if let Some(last) = record.ledger_rounds.checked_sub(1) {
            self.chain_hashes.entry(id(last)).or_default().insert(record.ledger_hash.clone());
        }
        self.gradients.entry(id(record.round)).or_default().push(record);
    }

    pub(crate) fn add(&mut self, job: &AuditJobResponse, round: &LedgerRound) {
        let id = (round.job_id.clone(), round.job_created_at_ms, round.round);
        for record in self.gradients.remove(&id).unwrap_or_default() {
            let entry = round.entries.iter().find(|entry| entry.shard == record.shard);
            self.compare(&record, entry.map(|entry| entry.get_digest()));
        }
        if (&round.job_id, round.job_created_at_ms) != (&job.job_id, job.created_at_ms) {
            self.acks.inherited = self.acks.acknowledged;
        }
        // The workers of a branch have also seen the last round of its origin.
        let own_id = (job.job_id.clone(), job.created_at_ms, round.round);
        let seen = [id, own_id].map(|id| self.chain_hashes.remove(&id).unwrap_or_default());
        if seen.iter().flatten().any(|hash| *hash != hex::encode(&round.chain_hash)) {
            let why = format!("round {}: it was committed with another result", round.round);
            self.acks.missing.push(why);
        }
    }

    /// Settles the claims about rounds that aren't committed. `job` must have its contributions.
    pub(crate) fn finish(mut self, job: &AuditJobResponse) -> Acks {
        // An older job with this name was removed, or went back. A newer one was lost.
        let is_own = |(name, created_at_ms, _): &RoundId| {
            *name == job.job_id && *created_at_ms >= job.created_at_ms
        };
        let own = std::mem::take(&mut self.gradients).into_iter().filter(|(id, _)| is_own(id));
        for record in own.flat_map(|(_, records)| records) {
            let accepted = job.contributions.iter().find(|it| {
                (it.round, it.shard) == (record.round, record.shard) && it.outcome == "ACCEPTED"
            });
            let accepted = accepted.filter(|_| record.job_created_at_ms == job.created_at_ms);
            self.compare(&record, accepted.map(|it| it.get_digest()));
        }
        for (_, _, round) in self.chain_hashes.into_keys().filter(is_own) {
            self.acks.missing.push(format!("round {round}: it was committed, and is gone"));
        }
        self.acks
    }

    fn compare(&mut self, record: &AckRecord, in_ledger: Option<&[u8]>) {
        let in_ledger = in_ledger.map_or("none".to_owned(), hex::encode);
        let is_equal = in_ledger == record.digest;
        let is_offer = record.outcome == RecordedOutcome::Offered;
        self.acks.offered += u64::from(is_offer);
        let counts = record.is_acknowledged() || (is_offer && is_equal);
        if !counts {
            return;
        }
        self.acks.acknowledged += 1;
        if is_equal {
            self.acks.in_ledger += 1;
        } else {
            let AckRecord { round, shard, .. } = record;
            let why = format!("round {round} shard {shard}: the ledger has {in_ledger}");
            self.acks.missing.push(why);
        }
    }
}

fn invalid(cause: impl ToString) -> Failure {
    Failure::new(cause.to_string(), "the acks.jsonl of a worker")
}

fn read_file(file: &Path) -> Result<Vec<AckRecord>> {
    if fs::metadata(file).map_err(invalid)?.len() > ACKS_BYTES_MAX {
        return Err(invalid(format!("longer than {} MiB", ACKS_BYTES_MAX >> 20)));
    }
    parse(&fs::read_to_string(file).map_err(invalid)?)
}

fn parse(text: &str) -> Result<Vec<AckRecord>> {
    let mut records = Vec::new();
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        match serde_json::from_str(line) {
            Ok(record) => records.push(record),
            // A worker that was killed while it wrote leaves an incomplete last line.
            Err(_) if !line.ends_with('\n') || line.trim().is_empty() => {}
            Err(error) => return Err(invalid(format!("line {number}: {error}"))),
        }
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::{Ack, AckOutcome, GradientChunk, LedgerEntry};

    use super::*;

    const JOB: (&str, i64) = ("digits", 20);
    /// The job that has trained rounds 0 and 1, and the answer to each gradient: for a plain job,
    /// a branch, a job that went back, and a job in which workers sum.
    const KINDS: [((&str, i64), AckOutcome); 4] = [
        (JOB, AckOutcome::ACK_ACCEPTED),
        (("origin", 10), AckOutcome::ACK_ACCEPTED),
        (("digits", 10), AckOutcome::ACK_ACCEPTED),
        (JOB, AckOutcome::ACK_OFFERED),
    ];

    fn ledger(first_job: (&str, i64), later_job: (&str, i64)) -> Vec<LedgerRound> {
        let round = |number: u8| {
            let (name, job_created_at_ms) = if number < 2 { first_job } else { later_job };
            let entry = LedgerEntry { digest: vec![number], ..LedgerEntry::default() };
            LedgerRound {
                round: number.into(),
                job_id: name.to_owned(),
                job_created_at_ms,
                entries: vec![entry].into(),
                chain_hash: vec![number + 1],
                ..LedgerRound::default()
            }
        };
        (0..6).map(round).collect()
    }

    /// Returns the file of a worker that has computed these rounds.
    fn file(ledger: &[LedgerRound], outcome: AckOutcome) -> String {
        let line = |round: &LedgerRound| {
            let head = GradientChunk {
                job_id: round.job_id.clone(),
                round: round.round,
                blake3: round.entries[0].digest.clone(),
                ..GradientChunk::default()
            };
            let mut ack = Ack { outcome, ..Ack::default() };
            ack.mut_ledger_head().job_created_at_ms = round.job_created_at_ms;
            ack.mut_ledger_head().rounds = round.round;
            ack.mut_ledger_head().hash = vec![round.round as u8];
            serde_json::to_string(&AckRecord::new(&head, &ack)).expect("it encodes") + "\n"
        };
        ledger.iter().map(line).collect()
    }

    fn check(file: &str, ledger: &[LedgerRound]) -> Acks {
        let job =
            AuditJobResponse { job_id: JOB.0.into(), created_at_ms: JOB.1, ..Default::default() };
        let mut check = AckCheck::default();
        parse(file).expect("it parses").into_iter().for_each(|record| check.add_record(record));
        ledger.iter().for_each(|round| check.add(&job, round));
        check.finish(&job)
    }

    #[test]
    fn lost_and_replaced_rounds_are_found_in_each_kind_of_job() {
        for (first_job, outcome) in KINDS {
            let ledger = ledger(first_job, JOB);
            let of_first_job = check(&file(&ledger[..2], outcome), &ledger);
            assert_eq!(of_first_job.are_checked(), first_job == JOB);
            let file = file(&ledger, outcome);
            let whole = check(&file, &ledger);
            assert_eq!((whole.acknowledged, whole.in_ledger, whole.missing.len()), (6, 6, 0));
            assert!(check(&file, &ledger[..3]).missing[0].starts_with("round 3"));
            for round in [0, 4] {
                let mut other = ledger.clone();
                other[round].entries[0].digest = vec![99];
                other[round].chain_hash = vec![99];
                assert!(check(&file, &other).missing[0].starts_with(&format!("round {round}")));
            }
        }
    }

    #[test]
    fn an_older_job_with_the_same_name_does_not_count_but_a_newer_one_was_lost() {
        let of_job = |created_at_ms| {
            let other = (JOB.0, created_at_ms);
            check(&file(&ledger(other, other), AckOutcome::ACK_ACCEPTED), &ledger(JOB, JOB))
        };
        assert_eq!(of_job(JOB.1 - 1), Acks::default());
        assert_eq!(of_job(JOB.1 + 1).missing[0], "round 0 shard 0: the ledger has none");
    }

    #[test]
    fn half_a_line_is_forgiven_at_the_end_only() {
        let good = file(&ledger(JOB, JOB), AckOutcome::ACK_ACCEPTED);
        assert_eq!(parse(&format!("{good}{{\"job\":\"dig")).expect("forgiven").len(), 6);
        let failure = parse(&format!("{{\"job\":\"dig\n{good}")).expect_err("it is damaged");
        assert!(failure.to_string().starts_with("line 1:"));
    }
}
