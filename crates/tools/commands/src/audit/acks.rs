//! Compares what workers got an acknowledgement for with the ledger.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use raftgrid_base::hex;
use raftgrid_proto::v1::{AuditJobResponse, Contribution};
use raftgrid_terminal::failure::{Failure, Result};
use serde::Deserialize;

/// Bytes of a worker's acks.jsonl.
const ACKS_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The acknowledgements of workers, compared with the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acks {
    /// Acknowledgements for gradients of this job.
    pub acknowledged: u64,
    /// Acknowledgements that the ledger has, with the same digest.
    pub in_ledger: u64,
    /// `round 7 shard 3: …` for each of the others.
    pub missing: Vec<String>,
    /// Gradients that a worker has kept. They are acknowledged only by the commit of their round.
    pub offered: u64,
}

/// A line of a worker's acks.jsonl. Other keys are ignored.
#[derive(Debug, Deserialize)]
struct AckLine {
    job: String,
    round: u64,
    shard: u32,
    digest: String,
    outcome: String,
    #[serde(default)]
    at_ms: i64,
}

impl AckLine {
    /// Whether the gradient must be in the ledger.
    fn acknowledged(&self) -> bool {
        matches!(self.outcome.as_str(), "ACCEPTED" | "DUPLICATE")
    }
}

#[derive(Debug)]
struct InvalidLine {
    number: usize,
    error: serde_json::Error,
}

/// Compares the lines of all files with the ledger in `answer`. Those before `since_ms` are left
/// out.
pub(crate) fn check_files(
    files: &[PathBuf],
    job: &str,
    since_ms: i64,
    answer: &AuditJobResponse,
) -> Result<Acks> {
    let ledger = answer.get_contributions();
    let mut total = Acks::default();
    for file in files {
        let failed = |cause: String| {
            Failure::new(
                format!("acks file {}: {cause}", file.display()),
                "the acks.jsonl of a worker",
            )
        };
        let length = fs::metadata(file).map_err(|error| failed(error.to_string()))?.len();
        if length > ACKS_BYTES_MAX {
            return Err(failed(format!("longer than {} MiB", ACKS_BYTES_MAX >> 20)));
        }
        let text = fs::read_to_string(file).map_err(|error| failed(error.to_string()))?;
        let found = check_acks(&text, job, ledger, (answer.get_verified_from_round(), since_ms))
            .map_err(|line| failed(format!("line {}: {}", line.number, line.error)))?;
        total.acknowledged += found.acknowledged;
        total.offered += found.offered;
        total.in_ledger += found.in_ledger;
        total.missing.extend(found.missing);
    }
    Ok(total)
}

/// Compares the lines of a file with the ledger of `job`. Lines of rounds before `first_round` are
/// left out: the ledger has deleted them.
fn check_acks(
    text: &str,
    job: &str,
    ledger: &[Contribution],
    (first_round, since_ms): (u64, i64),
) -> std::result::Result<Acks, InvalidLine> {
    let accepted: BTreeMap<(u64, u32), String> = ledger
        .iter()
        .filter(|one| one.get_outcome().eq_ignore_ascii_case("ACCEPTED"))
        .map(|one| ((one.get_round(), one.get_shard()), hex::encode(one.get_digest())))
        .collect();
    let mut acks = Acks::default();
    let whole = text.ends_with('\n') || text.is_empty();
    let count = text.lines().count();
    for (number, text) in text.lines().enumerate().filter(|(_, text)| !text.trim().is_empty()) {
        let ack: AckLine = match serde_json::from_str(text) {
            Ok(ack) => ack,
            // A worker that was killed while it wrote leaves an incomplete last line.
            Err(_) if !whole && number + 1 == count => continue,
            Err(error) => return Err(InvalidLine { number: number + 1, error }),
        };
        acks.offered += u64::from(ack.job == job && ack.outcome == "OFFERED");
        if ack.job != job || !ack.acknowledged() || ack.round < first_round || ack.at_ms < since_ms
        {
            continue;
        }
        acks.acknowledged += 1;
        match accepted.get(&(ack.round, ack.shard)) {
            Some(digest) if *digest == ack.digest.to_ascii_lowercase() => acks.in_ledger += 1,
            Some(other) => acks
                .missing
                .push(format!("round {} shard {}: the ledger has {other}", ack.round, ack.shard)),
            None => acks
                .missing
                .push(format!("round {} shard {}: the ledger has none", ack.round, ack.shard)),
        }
    }
    Ok(acks)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn contribution(round: u64, shard: u32, digest: u8, outcome: &str) -> Contribution {
        Contribution {
            round,
            shard,
            digest: vec![digest; 2],
            outcome: outcome.to_owned(),
            ..Default::default()
        }
    }

    fn ack(job: &str, round: u64, shard: u32, digest: &str, outcome: &str) -> String {
        json!({
            "job": job,
            "round": round,
            "shard": shard,
            "digest": digest,
            "outcome": outcome,
            "at_ms": 5,
        })
        .to_string()
            + "\n"
    }

    #[test]
    fn acknowledged_lines_must_be_in_the_ledger_with_their_digest() {
        let ledger = [
            contribution(0, 0, 0xaa, "ACCEPTED"),
            contribution(0, 1, 0xbb, "ACCEPTED"),
            contribution(1, 0, 0xcc, "MISMATCH"),
        ];
        let text = [
            ack("digits", 0, 0, "aaaa", "ACCEPTED"),
            ack("digits", 0, 0, "aaaa", "DUPLICATE"),
            ack("digits", 0, 1, "cccc", "ACCEPTED"),
            ack("digits", 1, 0, "cccc", "ACCEPTED"),
            ack("digits", 1, 1, "dddd", "STALE"),
            ack("other", 9, 9, "dddd", "ACCEPTED"),
        ]
        .concat();
        let acks = check_acks(&text, "digits", &ledger, (0, 0)).expect("it parses");
        assert_eq!((acks.acknowledged, acks.in_ledger), (4, 2));
        assert_eq!(acks.missing.len(), 2);
        assert!(
            acks.missing[0].contains("round 0 shard 1")
                && acks.missing[1].contains("round 1 shard 0: the ledger has none")
        );
    }

    #[test]
    fn rounds_that_the_ledger_has_deleted_are_not_missing() {
        let text =
            [ack("digits", 4, 0, "aaaa", "ACCEPTED"), ack("digits", 5, 0, "aaaa", "ACCEPTED")]
                .concat();
        let acks = check_acks(&text, "digits", &[], (5, 0)).expect("it parses");
        assert_eq!(acks.missing, ["round 5 shard 0: the ledger has none"]);
    }

    #[test]
    fn half_a_line_is_forgiven_at_the_end_only() {
        let ledger = [contribution(0, 0, 0xaa, "ACCEPTED")];
        let good = ack("digits", 0, 0, "aaaa", "ACCEPTED");
        assert_eq!(
            check_acks(&format!("{good}{{\"job\":\"dig"), "digits", &ledger, (0, 0))
                .expect("forgiven")
                .acknowledged,
            1
        );
        let error =
            check_acks(&format!("{{\"job\":\"dig\n{good}"), "digits", &ledger, (0, 0)).unwrap_err();
        assert_eq!(error.number, 1);
    }
}
