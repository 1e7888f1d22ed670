//! The audit of a train job's ledger.

use std::path::PathBuf;

use raftgrid_base::exit_status::MISMATCH;
use raftgrid_base::hex;
use raftgrid_client::Client;
use raftgrid_proto::v1::{AuditJobResponse, FindingKind};
use raftgrid_state_machine::{LedgerCheck, LedgerFault};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::word;
use serde_json::{Value, json};

use crate::audit::acks::{AckCheck, Acks};
use crate::audit::causes::Causes;
use crate::audit::epochs;
use crate::audit::gaps::Gaps;

/// Begins the value of each check that had nothing to compare.
const NOT_CHECKED: &str = "not checked";

/// What the cluster says about a ledger, and what this program has found in all its rounds.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub answer: AuditJobResponse,
    pub ledger_fault: Option<LedgerFault>,
    /// `None` if no files were given.
    pub acks: Option<Acks>,
    pub causes: Causes,
    pub gaps: Gaps,
}

impl Report {
    /// Verifies the ledger from round 0 on, and compares the lines of `files` with it.
    pub fn get(
        client: &Client,
        name: &str,
        files: &[PathBuf],
        contributions: bool,
    ) -> Result<Self> {
        let mut acks = AckCheck::read(files)?;
        let answer = client.audit_job(name, contributions || !files.is_empty())?;
        if !answer.get_is_train_job() {
            let cause =
                format!("job {name} has no audit: only training jobs and Flower runs have one");
            return Err(Failure::new(cause, format!("gridctl job describe {name}")));
        }
        let mut ledger = LedgerCheck::default();
        let mut causes = Causes::default();
        let mut gaps = Gaps::default();
        client.job_ledger(name, 0..answer.rounds_committed, |round| {
            ledger.add(&round);
            if round.is_migrated && round.entries.is_empty() {
                return;
            }
            acks.add(&answer, &round);
            causes.add(&answer, &round);
            gaps.add(answer.shard_rounds.len() as u32, &round);
        })?;
        let ledger_fault = ledger.finish(&answer).err();
        let acks = (!files.is_empty()).then(|| acks.finish(&answer));
        Ok(Self { answer, ledger_fault, acks, causes, gaps })
    }

    /// Whether the ledger has rounds, and their hash chain is right.
    pub fn is_verified(&self) -> bool {
        let answer = &self.answer;
        answer.rounds_committed > 0 && answer.ledger_hash_verified && self.ledger_fault.is_none()
    }

    /// Fails if the ledger is broken, or if the files of the workers had nothing to compare.
    pub fn check_ledger(&self) -> Result<()> {
        let name = &self.answer.job_id;
        if let Some(broken) = self.broken() {
            let hint =
                format!("gridctl job audit {name} --contributions, and keep the data directories");
            return Err(Failure::new(format!("job {name}: {broken}"), hint));
        }
        if self.acks.as_ref().is_some_and(|acks| !acks.are_checked()) {
            return Err(Failure::new(
                format!("job {name}: the acks are {NOT_CHECKED}: the files have none of this job"),
                "--acks with acks.jsonl and acks.old.jsonl of the workers that have trained it",
            ));
        }
        Ok(())
    }

    /// Fails with the status `MISMATCH` if two computations of a step have differed.
    pub fn check_mismatches(&self) -> Result<()> {
        let answer = &self.answer;
        let first = answer.findings.iter().find(|it| it.kind == FindingKind::FINDING_MISMATCH);
        let Some(first) = first else { return Ok(()) };
        let cause = format!("job {} is not reproducible: {}", answer.job_id, first.text);
        Err(Failure::new(cause, self.causes.hint(answer)).with_status(MISMATCH))
    }

    fn phase(&self) -> String {
        word(self.answer.get_phase(), "JOB_")
    }

    /// Returns the first fault: a gradient or a row that is lost or counted twice, or a ledger with
    /// a wrong hash.
    pub fn broken(&self) -> Option<String> {
        let answer = &self.answer;
        let missing = self.acks.as_ref().and_then(|acks| acks.missing.first());
        if answer.get_lost() > 0 {
            Some(format!("{} gradients are lost", answer.get_lost()))
        } else if answer.get_duplicated() > 0 {
            Some(format!("{} gradients were counted twice", answer.get_duplicated()))
        } else if !answer.get_rows().get_fault().is_empty() {
            Some(format!("its rows were not each used once: {}", answer.get_rows().get_fault()))
        } else if let Some(fault) = &self.ledger_fault {
            Some(format!("the ledger does not verify: {fault}"))
        } else if !answer.get_ledger_hash_verified() && answer.get_rounds_committed() > 0 {
            Some("the hash chain of the ledger does not verify".to_owned())
        } else {
            missing
                .map(|missing| format!("an acknowledged gradient is not in the ledger: {missing}"))
        }
    }

    /// Returns the share of the rounds in which each shard took part, such as `70 %`.
    pub fn shares(&self) -> Vec<String> {
        self.answer.get_shard_rounds().iter().map(|rounds| share(&self.answer, *rounds)).collect()
    }

    pub fn json(&self) -> Value {
        let answer = &self.answer;
        let mut json = json!({
            "job": answer.get_job_id(),
            "phase": self.phase(),
            "rounds": answer.get_rounds_committed(),
            "expected": answer.get_expected(),
            "accepted": answer.get_accepted(),
            "lost": answer.get_lost(),
            "duplicated": answer.get_duplicated(),
            "refused_duplicates": answer.get_refused_duplicates(),
            "stale": answer.get_stale(),
            "rejected": answer.get_rejected(),
            "skipped": answer.get_skipped(),
            "mismatches": answer.get_mismatches(),
            "compared": answer.get_compared(),
            "within_tolerance": answer.get_within_tolerance(),
            "reproducible": answer.get_reproducible(),
            "reproducible_reason": answer.get_reproducible_reason(),
            "model_version": answer.get_model_version(),
            "model_sha256": hex::encode(answer.get_model_digest()),
            "ledger_sha256": hex::encode(answer.get_ledger_hash()),
            "ledger_verified": self.is_verified(),
            "verified_from_round": self.is_verified().then_some(0),
            "mismatch_cause": Causes::text(answer),
            "faulty_nodes": self.causes.json(answer),
            "rounds_by_deadline": answer.get_rounds_by_deadline(),
            "extensions": answer.get_extensions(),
            "shard_rounds": answer.get_shard_rounds(),
            "lineage": answer.get_lineage(),
            "rounds_by_absence": answer.get_rounds_by_absence(),
            "environments": answer.get_environments(),
            "rows": answer.rows.as_ref().map(epochs::json),
        });
        json["left_out"] = self.gaps.json();
        if let Some(acks) = &self.acks {
            json["acks"] = json!({
                "acknowledged": acks.acknowledged,
                "in_ledger": acks.in_ledger,
                "missing": acks.missing,
                "offered": acks.offered,
            });
        }
        json
    }

    /// Returns the lines for people, as names and values. Lines that don't apply have an empty
    /// value.
    pub fn pairs(&self) -> Vec<(&'static str, String)> {
        [self.pairs_of_job(), self.pairs_of_gradients(), self.pairs_of_result()].concat()
    }

    fn pairs_of_job(&self) -> Vec<(&'static str, String)> {
        let answer = &self.answer;
        vec![
            ("job", answer.get_job_id().to_owned()),
            ("phase", self.phase()),
            ("rounds", answer.get_rounds_committed().to_string()),
            (
                "ended by",
                ended_by(
                    answer.rounds_committed,
                    answer.rounds_by_deadline,
                    answer.rounds_by_absence,
                    answer.extensions,
                ),
            ),
            ("lineage", answer.get_lineage().join("; ")),
            ("environment", answer.get_environments().join("; ")),
            ("shards", shares(answer)),
            ("left out", self.gaps.text()),
        ]
    }

    fn pairs_of_gradients(&self) -> Vec<(&'static str, String)> {
        let answer = &self.answer;
        let acks = self.acks.as_ref();
        let has_ended = !answer.phase.has_work_left();
        let if_any = |text| if answer.expected == 0 { NOT_CHECKED.to_owned() } else { text };
        vec![
            ("expected", format!("{} gradients", answer.get_expected())),
            ("accepted", answer.get_accepted().to_string()),
            ("lost", if_any(answer.get_lost().to_string())),
            ("duplicated", if_any(format!("{} counted twice", answer.get_duplicated()))),
            ("rows", epochs::text(answer.get_rows(), has_ended)),
            ("sent again", format!("{} times, not counted", answer.get_refused_duplicates())),
            ("stale", answer.get_stale().to_string()),
            ("rejected", answer.get_rejected().to_string()),
            (
                "skipped",
                if answer.skipped > 0 {
                    format!("{} steps that were not finite", answer.skipped)
                } else {
                    String::new()
                },
            ),
            (
                "compared",
                compared(
                    answer.get_compared(),
                    answer.get_within_tolerance(),
                    answer.get_mismatches(),
                ),
            ),
            ("acks", acks.map(acks_text).unwrap_or_default()),
        ]
    }

    fn pairs_of_result(&self) -> Vec<(&'static str, String)> {
        let answer = &self.answer;
        let reason = answer.get_reproducible_reason();
        let because = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
        let verified = match answer.rounds_committed {
            0 => NOT_CHECKED,
            _ if self.is_verified() => "verified from round 0",
            _ => "NOT verified",
        };
        vec![
            ("reproducible", format!("{}{because}", answer.get_reproducible())),
            ("cause", Causes::text(answer)),
            ("try", self.causes.hint(answer)),
            ("model", model_text(answer.model_version, &answer.model_digest)),
            ("ledger", format!("{}, {verified}", hex::encode(answer.get_ledger_hash()))),
        ]
    }
}

fn acks_text(acks: &Acks) -> String {
    let counts = format!("{} of {} in the ledger", acks.in_ledger, acks.acknowledged);
    match acks.missing.first() {
        Some(first) => format!("{counts}; LOST: {first}"),
        None if !acks.are_checked() => format!("{NOT_CHECKED}: the files have none of this job"),
        None => counts,
    }
}

/// Summarizes how the rounds of a job ended.
pub fn ended_by(rounds: u64, by_deadline: u64, by_absence: u64, extensions: u64) -> String {
    let by_quorum = rounds.saturating_sub(by_deadline + by_absence);
    let absence =
        if by_absence == 0 { String::new() } else { format!("{by_absence} with absent shards, ") };
    format!("{by_quorum} by quorum, {by_deadline} by deadline, {absence}{extensions} extensions")
}

/// Says how many gradients were computed twice, and with what outcome.
fn compared(equal: u64, close: u64, different: u64) -> String {
    match equal + close + different {
        0 => format!("{NOT_CHECKED}: no gradient was computed twice"),
        all if close > 0 => format!(
            "{all} computed twice: {equal} with equal bytes, {close} within the tolerance, \
             {different} beyond it"
        ),
        all => format!(
            "{all} computed twice: {equal} with equal bytes, {different} with different ones"
        ),
    }
}

/// Returns the share of the rounds in which a shard took part, in percent.
fn share(answer: &AuditJobResponse, rounds: u64) -> String {
    let counted =
        answer.get_rounds_committed().saturating_sub(answer.get_verified_from_round()).max(1);
    format!("{:.0} %", rounds as f64 * 100.0 / counted as f64)
}

/// Says how often the shards took part. Empty if each round waits for all shards.
fn shares(answer: &AuditJobResponse) -> String {
    let shards = || answer.get_shard_rounds().iter().enumerate();
    let least = shards().min_by_key(|(_, rounds)| **rounds);
    let most = shards().max_by_key(|(_, rounds)| **rounds);
    let (Some((least, few)), Some((most, many))) = (least, most) else { return String::new() };
    if answer.get_rounds_committed() == answer.get_verified_from_round() {
        return String::new();
    }
    let text = format!(
        "in {} (shard {least}) to {} (shard {most}) of",
        share(answer, *few),
        share(answer, *many)
    );
    match answer.get_verified_from_round() {
        0 => format!("{text} the rounds"),
        first => format!("{text} the rounds since {first}"),
    }
}

/// Names a job's newest model. It has a SHA-256 only after a replica has derived it.
pub(crate) fn model_text(version: u64, sha256: &[u8]) -> String {
    if sha256.is_empty() {
        return format!("version {version}");
    }
    format!("version {version}, SHA-256 {}", hex::encode(sha256))
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::{EpochRows, Finding, JobPhase};

    use super::*;

    #[test]
    fn compared_gradients_are_equal_or_different() {
        assert_eq!(
            compared(0, 0, 62),
            "62 computed twice: 0 with equal bytes, 62 with different ones"
        );
        assert_eq!(compared(0, 0, 0), "not checked: no gradient was computed twice");
    }

    #[test]
    fn the_smallest_and_the_largest_share_of_a_shard_are_shown() {
        let mut answer = AuditJobResponse::new();
        assert_eq!(shares(&answer), "", "each round waits for all shards");
        answer.set_rounds_committed(300);
        answer.set_verified_from_round(200);
        answer.set_shard_rounds(vec![75, 70, 81, 74]);
        assert_eq!(shares(&answer), "in 70 % (shard 1) to 81 % (shard 2) of the rounds since 200");
    }

    #[test]
    fn only_a_job_that_can_continue_has_used_rows_so_far() {
        let rows = |phase: JobPhase| {
            let mut answer = AuditJobResponse::new();
            answer.set_phase(phase);
            answer.mut_rows().set_total(9);
            answer.mut_rows().mut_epochs().push(EpochRows { used: 4, ..EpochRows::default() });
            let pairs = Report { answer, ..Report::default() }.pairs();
            pairs.into_iter().find(|(name, _)| *name == "rows").expect("it has the line").1
        };
        assert_eq!(rows(JobPhase::JOB_PAUSED), "epoch 0: 4 of 9 so far");
        assert_eq!(rows(JobPhase::JOB_COMPLETED), "epoch 0: 4 of 9 rows used");
        assert_eq!(rows(JobPhase::JOB_CANCELLED), "epoch 0: 4 of 9 rows used");
    }

    #[test]
    fn files_without_an_acknowledgement_fail_and_a_mismatch_has_its_own_status() {
        let mut report = Report::default();
        assert!(report.check_ledger().is_ok() && report.check_mismatches().is_ok());
        report.acks = Some(Acks::default());
        report.answer.findings.push(Finding::default());
        assert_eq!(report.check_ledger().expect_err("nothing was compared").status(), 1);
        assert_eq!(report.check_mismatches().expect_err("it has one").status(), MISMATCH);
        let unchecked = report.pairs().into_iter().filter(|(_, value)| value.contains(NOT_CHECKED));
        let names: Vec<&str> = unchecked.map(|(name, _)| name).collect();
        assert_eq!(names, ["lost", "duplicated", "compared", "acks", "ledger"]);
    }

    #[test]
    fn a_report_names_what_breaks_the_promise() {
        let mut answer = AuditJobResponse::new();
        answer.set_rounds_committed(60);
        answer.set_accepted(360);
        answer.set_reproducible("yes".to_owned());
        answer.set_model_digest(vec![0xab; 32]);
        answer.set_ledger_hash_verified(true);
        let mut report = Report { answer, ..Report::default() };
        assert_eq!(report.broken(), None);
        let json = report.json();
        assert_eq!(
            (&json["accepted"], &json["lost"], &json["duplicated"], &json["reproducible"]),
            (&json!(360), &json!(0), &json!(0), &json!("yes"))
        );
        assert_eq!(json["model_sha256"], json!("ab".repeat(32)));
        report.acks = Some(Acks {
            inherited: 0,
            acknowledged: 1,
            in_ledger: 0,
            missing: vec!["round 0 shard 0: x".to_owned()],
            offered: 0,
        });
        assert!(report.broken().expect("broken").contains("round 0 shard 0"));
        let hints = |report: &Report| {
            report.pairs().iter().filter(|(_, value)| value.contains("step.seed")).count()
        };
        assert_eq!(hints(&report), 0);
        report.answer.set_mismatches(1);
        assert_eq!(hints(&report), 1);
        report.answer.mut_rows().set_fault("a gap".to_owned());
        assert!(report.broken().expect("broken").ends_with("a gap"));
        report.answer.set_lost(2);
        assert_eq!(report.broken().as_deref(), Some("2 gradients are lost"));
    }
}
