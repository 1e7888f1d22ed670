//! Collects the ledger and the workers' acknowledgements during a run, and compares them.
//!
//! It audits the job many times, so it also sees a gradient that is replaced later.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;

use anyhow::{Context, Result};
use raftgrid_base::hex;
use raftgrid_client::{AckRecord, RecordedOutcome};
use raftgrid_proto::v1::AuditJobResponse;

/// A gradient that the cluster has acknowledged to a worker.
#[derive(Clone, Debug, Default)]
pub struct Ack {
    pub round: u64,
    pub shard: u64,
    pub digest: String,
    pub task: String,
    /// The lease epoch. A later attempt of the task has a higher one.
    pub epoch: u64,
    /// False if the ledger had the same gradient already.
    pub is_first: bool,
}

impl Ack {
    /// Returns `None` for a gradient that was refused.
    fn parse(line: &str) -> Result<Option<Self>> {
        let record: AckRecord = serde_json::from_str(line)
            .with_context(|| format!("invalid acknowledgement {line}"))?;
        Ok(record.is_acknowledged().then(|| Self {
            round: record.round,
            shard: record.shard.into(),
            digest: record.digest,
            task: record.task,
            epoch: record.epoch,
            is_first: record.outcome == RecordedOutcome::Accepted,
        }))
    }
}

/// Follows the file `acks.jsonl` of a worker.
pub struct AcksFile {
    path: PathBuf,
    offset: u64,
}

impl AcksFile {
    pub fn new(path: PathBuf) -> Self {
        Self { path, offset: 0 }
    }

    /// Returns the acknowledgements since the last call.
    pub fn read_new(&mut self) -> Result<Vec<Ack>> {
        // The worker may not have made it yet.
        let Ok(mut file) = File::open(&self.path) else { return Ok(Vec::new()) };
        let mut text = String::new();
        let read =
            file.seek(SeekFrom::Start(self.offset)).and_then(|_| file.read_to_string(&mut text));
        read.with_context(|| format!("failed to read {}", self.path.display()))?;
        let complete = &text[..text.rfind('\n').map_or(0, |at| at + 1)];
        self.offset += complete.len() as u64;
        complete.lines().filter_map(|line| Ack::parse(line).transpose()).collect()
    }
}

/// What all audits of a job have shown.
#[derive(Debug, Default)]
pub struct Ledger {
    /// SHA-256 of the accepted gradients, by (round, shard).
    digests: BTreeMap<(u64, u64), String>,
    wrong: Vec<String>,
    /// The newest audit, without its contributions.
    pub audit: AuditJobResponse,
}

impl Ledger {
    pub fn add(&mut self, mut audit: AuditJobResponse) {
        for one in audit.take_contributions().iter().filter(|one| one.outcome == "ACCEPTED") {
            let digest = hex::encode(&one.digest);
            let before = self.digests.insert((one.round, u64::from(one.shard)), digest.clone());
            if before.is_some_and(|before| before != digest) {
                self.wrong.push(format!(
                    "the gradient of round {} shard {} was replaced",
                    one.round, one.shard
                ));
            }
        }
        let errors = [
            ("lost", audit.lost),
            ("counted twice", audit.duplicated),
            ("rejected", audit.rejected),
            ("computed twice with different results", audit.mismatches),
        ];
        let rounds = audit.rounds_committed;
        for (what, count) in errors.into_iter().filter(|(_, count)| *count > 0) {
            self.wrong.push(format!("after {rounds} rounds, {count} gradients were {what}"));
        }
        if !audit.ledger_hash_verified {
            self.wrong
                .push(format!("after {rounds} rounds, the ledger's hash chain does not verify"));
        }
        self.audit = audit;
    }

    /// Returns how many shards count in the round.
    pub fn shards_of(&self, round: u64) -> u64 {
        self.digests.range((round, 0)..(round + 1, 0)).count() as u64
    }

    /// Returns what is wrong with a job that has ended.
    pub fn check(&self, rounds: u64, shards: u64, acks: &[Ack]) -> Vec<String> {
        let mut wrong = self.wrong.clone();
        for round in (0..rounds).filter(|round| self.shards_of(*round) != shards) {
            wrong.push(format!("round {round} has {} of {shards} shards", self.shards_of(round)));
        }
        for ack in
            acks.iter().filter(|ack| self.digests.get(&(ack.round, ack.shard)) != Some(&ack.digest))
        {
            wrong.push(format!(
                "the ledger lacks the acknowledged gradient of round {} shard {}",
                ack.round, ack.shard
            ));
        }
        if acks.is_empty() {
            wrong.push("the workers recorded no acknowledgements".to_owned());
        }
        wrong
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::Contribution;

    use super::*;

    fn audit(round: u64, shards: u32, digest: u8) -> AuditJobResponse {
        let mut audit =
            AuditJobResponse { ledger_hash_verified: true, ..AuditJobResponse::default() };
        for shard in 0..shards {
            let digest = vec![digest];
            let outcome = "ACCEPTED".to_owned();
            audit.contributions.push(Contribution {
                round,
                shard,
                digest,
                outcome,
                ..Contribution::default()
            });
        }
        audit
    }

    #[test]
    fn an_error_in_any_audit_or_acknowledgement_is_found() {
        let errors = |audits: Vec<AuditJobResponse>, digest: &str| {
            let mut ledger = Ledger::default();
            audits.into_iter().for_each(|audit| ledger.add(audit));
            ledger.check(2, 3, &[Ack { digest: digest.to_owned(), ..Ack::default() }]).len()
        };
        assert_eq!(errors(vec![audit(0, 3, 7), audit(1, 3, 7)], "07"), 0);
        assert_eq!(
            errors(vec![audit(0, 3, 7), audit(1, 3, 7)], "08"),
            1,
            "another gradient was acknowledged"
        );
        assert_eq!(errors(vec![audit(0, 2, 7), audit(1, 3, 7)], "07"), 1, "a shard is missing");
        assert_eq!(
            errors(vec![audit(0, 1, 6), audit(0, 3, 7), audit(1, 3, 7)], "07"),
            1,
            "one was replaced"
        );
        assert_eq!(
            errors(vec![AuditJobResponse { lost: 1, ..audit(0, 3, 7) }, audit(1, 3, 7)], "07"),
            1
        );
    }

    #[test]
    fn each_complete_line_is_read_once() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("acks.jsonl");
        let line = |outcome| {
            let record = AckRecord::new(&Default::default(), &Default::default());
            serde_json::to_string(&AckRecord { outcome, ..record }).expect("it is JSON") + "\n"
        };
        let outcomes =
            [RecordedOutcome::Accepted, RecordedOutcome::Stale, RecordedOutcome::Duplicate];
        let text = outcomes.map(line).concat();
        let mut file = AcksFile::new(path.clone());
        for (length, firsts) in
            [(text.len() - 5, vec![true]), (text.len(), vec![false]), (text.len(), vec![])]
        {
            std::fs::write(&path, &text[..length]).expect("writable");
            let acks = file.read_new().expect("the lines are valid");
            assert_eq!(acks.iter().map(|ack| ack.is_first).collect::<Vec<_>>(), firsts);
        }
    }
}
