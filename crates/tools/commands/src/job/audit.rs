//! `gridctl job audit`: checks the ledger of a train job, and that it has every gradient that a
//! worker got an acknowledgement for.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use raftgrid_base::hex;
use raftgrid_client::Client;
use raftgrid_proto::v1::{AuditJobResponse, Contribution};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{line, word, Output};
use serde::Deserialize;
use serde_json::{json, Value};
use structopt::StructOpt;

use super::epochs;
use super::recompute::{self, Recomputed};
use super::rounds::{ended_by, is_over};
use crate::context::Context;
use crate::limits::ACKS_BYTES_MAX;

/// For gradients that differ when they are computed again.
const REPRODUCIBLE_HINT: &str = "start each DataLoader's iterator in the step that uses it, seed your own random \
                                 generators with step.seed, and keep nothing else from step to step";

#[derive(Clone, Debug, StructOpt)]
pub struct Audit {
    /// Name of the job
    #[structopt(value_name = "NAME")]
    pub name: String,
    /// Also list every contribution
    #[structopt(long)]
    pub contributions: bool,
    /// Also let each replica compute the kept rounds again, and compare the SHA-256
    #[structopt(long)]
    pub recompute: bool,
    /// Also check that the ledger has every gradient of a worker's acks.jsonl; repeatable
    #[structopt(long, parse(from_os_str), value_name = "FILE", number_of_values = 1)]
    pub acks: Vec<PathBuf>,
}

/// The acknowledgements of workers, compared with the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Acks {
    /// Acknowledgements for gradients of this job.
    pub(crate) acknowledged: u64,
    /// Those whose gradient is in the ledger with the same digest.
    pub(crate) in_ledger: u64,
    /// `round 7 shard 3: …` for each of the others.
    pub(crate) missing: Vec<String>,
}

/// A line of a worker's acks.jsonl. Other keys are ignored.
#[derive(Debug, Deserialize)]
struct AckLine {
    job: String,
    round: u64,
    shard: u32,
    digest: String,
    #[serde(default)]
    outcome: String,
}

impl AckLine {
    /// Whether the gradient must be in the ledger. A line without an outcome counts as accepted.
    fn acknowledged(&self) -> bool {
        let outcome = self.outcome.to_ascii_uppercase();
        matches!(outcome.trim_start_matches("ACK_"), "" | "ACCEPTED" | "DUPLICATE")
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Report {
    pub(crate) answer: AuditJobResponse,
    pub(crate) acks: Option<Acks>,
}

impl Report {
    /// Asks the cluster, and compares the lines of `files` with the ledger.
    pub(crate) fn get(client: &Client, name: &str, files: &[PathBuf], contributions: bool) -> Result<Self> {
        let answer = client.audit_job(name, contributions || !files.is_empty())?;
        // Only a training job has a mode.
        if answer.get_mode().is_empty() {
            let cause = format!("job {name} has no audit: only training jobs and Flower runs have one");
            return Err(Failure::new(cause, format!("gridctl job describe {name}")));
        }
        let acks = if files.is_empty() { None } else { Some(check_files(files, name, &answer)?) };
        Ok(Self { answer, acks })
    }

    /// Returns the first fault: a gradient or a row that is lost or counted twice, or a ledger with
    /// a wrong hash.
    pub(crate) fn broken(&self) -> Option<String> {
        let answer = &self.answer;
        let missing = self.acks.as_ref().and_then(|acks| acks.missing.first());
        if answer.get_lost() > 0 {
            Some(format!("{} gradients are lost", answer.get_lost()))
        } else if answer.get_duplicated() > 0 {
            Some(format!("{} gradients were counted twice", answer.get_duplicated()))
        } else if !answer.get_rows().get_fault().is_empty() {
            Some(format!("its rows were not each used once: {}", answer.get_rows().get_fault()))
        } else if !answer.get_ledger_hash_verified() && answer.get_rounds_committed() > 0 {
            Some("the hash chain of the ledger does not verify".to_owned())
        } else {
            missing.map(|missing| format!("an acknowledged gradient is not in the ledger: {missing}"))
        }
    }

    pub(crate) fn json(&self) -> Value {
        let answer = &self.answer;
        let mut json = json!({
            "job": answer.get_job_id(),
            "phase": word(answer.get_phase(), "JOB_"),
            "rounds": answer.get_rounds_committed(),
            "expected": answer.get_expected(),
            "accepted": answer.get_accepted(),
            "lost": answer.get_lost(),
            "duplicated": answer.get_duplicated(),
            "refused_duplicates": answer.get_refused_duplicates(),
            "stale": answer.get_stale(),
            "rejected": answer.get_rejected(),
            "mismatches": answer.get_mismatches(),
            "compared": answer.get_compared(),
            "reproducible": answer.get_reproducible(),
            "reproducible_reason": answer.get_reproducible_reason(),
            "model_version": answer.get_model_version(),
            "model_sha256": hex::encode(answer.get_model_digest()),
            "ledger_sha256": hex::encode(answer.get_ledger_hash()),
            "ledger_verified": answer.get_ledger_hash_verified(),
            "verified_from_round": answer.get_verified_from_round(),
            "mode": answer.get_mode(),
            "rounds_by_deadline": answer.get_rounds_by_deadline(),
            "extensions": answer.get_extensions(),
            "stale_gradients": answer.get_stale_gradients(),
            "stalest": answer.get_stalest(),
            "shard_rounds": answer.get_shard_rounds(),
            "rows": answer.rows.as_ref().map(epochs::json),
        });
        if let Some(acks) = &self.acks {
            json["acks"] = json!({
                "acknowledged": acks.acknowledged, "in_ledger": acks.in_ledger, "missing": acks.missing,
            });
        }
        json
    }

    fn pairs(&self) -> Vec<(&'static str, String)> {
        let answer = &self.answer;
        let reason = answer.get_reproducible_reason();
        let because = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
        let verified = if answer.get_ledger_hash_verified() {
            format!("verified from round {}", answer.get_verified_from_round())
        } else {
            "NOT verified".to_owned()
        };
        let acks = self.acks.as_ref();
        vec![
            ("job", answer.get_job_id().to_owned()),
            ("phase", word(answer.get_phase(), "JOB_")),
            ("rounds", answer.get_rounds_committed().to_string()),
            (
                "ended by",
                ended_by(
                    answer.get_rounds_committed(),
                    answer.get_rounds_by_deadline(),
                    answer.get_extensions(),
                    answer.get_stale_gradients(),
                    answer.get_stalest(),
                ),
            ),
            ("shards", shares(answer)),
            ("expected", format!("{} gradients", answer.get_expected())),
            ("accepted", answer.get_accepted().to_string()),
            ("lost", answer.get_lost().to_string()),
            ("duplicated", format!("{} counted twice", answer.get_duplicated())),
            ("rows", epochs::text(answer.get_rows(), is_over(answer.get_phase()))),
            ("sent again", format!("{} times, not counted", answer.get_refused_duplicates())),
            ("stale", answer.get_stale().to_string()),
            ("rejected", answer.get_rejected().to_string()),
            ("compared", compared(answer.get_compared(), answer.get_mismatches())),
            (
                "acks",
                acks.map_or(String::new(), |acks| format!("{} of {} in the ledger", acks.in_ledger, acks.acknowledged)),
            ),
            ("reproducible", format!("{}{because}", answer.get_reproducible())),
            ("try", if answer.get_mismatches() > 0 { REPRODUCIBLE_HINT.to_owned() } else { String::new() }),
            (
                "model",
                format!("version {}, SHA-256 {}", answer.get_model_version(), hex::encode(answer.get_model_digest())),
            ),
            ("ledger", format!("{}, {verified}", hex::encode(answer.get_ledger_hash()))),
        ]
    }
}

/// Says how many gradients were computed twice, and with what outcome.
fn compared(equal: u64, different: u64) -> String {
    match equal + different {
        0 => "no gradient was computed twice".to_owned(),
        all => format!("{all} computed twice: {equal} with equal bytes, {different} with different ones"),
    }
}

/// Returns the share of the rounds in which a shard took part, in percent.
fn share(answer: &AuditJobResponse, rounds: u64) -> String {
    let counted = answer.get_rounds_committed().saturating_sub(answer.get_verified_from_round()).max(1);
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
    let text = format!("in {} (shard {least}) to {} (shard {most}) of", share(answer, *few), share(answer, *many));
    match answer.get_verified_from_round() {
        0 => format!("{text} the rounds"),
        first => format!("{text} the rounds since {first}"),
    }
}

pub fn run(context: &Context, client: &Client, args: &Audit) -> Result<()> {
    if super::flower_audit::show(client, &args.name, context.output)? {
        return Ok(());
    }
    let report = Report::get(client, &args.name, &args.acks, args.contributions)?;
    let contributions = report.answer.get_contributions();
    let mut json = report.json();
    if args.contributions {
        json["contributions"] = Value::Array(contributions.iter().map(contribution_json).collect());
    }
    let recomputed = if args.recompute { recompute::on_each(context, report.answer.get_job_id())? } else { Vec::new() };
    if args.recompute {
        json["recomputed"] = Value::Array(recomputed.iter().map(Recomputed::json).collect());
    }
    context.output.show_one(report.pairs(), &json);
    if context.output == Output::Table {
        recomputed.iter().for_each(Recomputed::show);
    }
    if args.contributions && context.output == Output::Table {
        if !report.answer.get_shard_rounds().is_empty() {
            line("");
            let row = |(shard, rounds): (usize, &u64)| {
                vec![shard.to_string(), rounds.to_string(), share(&report.answer, *rounds)]
            };
            let rows = report.answer.get_shard_rounds().iter().enumerate().map(row).collect();
            context.output.show(&["shard", "rounds", "share"], rows, &Value::Null);
        }
        line("");
        let headers = ["round", "shard", "model", "node", "attempt", "outcome", "weight", "digest", "reason"];
        let row = |one: &Contribution| {
            vec![
                one.get_round().to_string(),
                one.get_shard().to_string(),
                one.get_model_version().to_string(),
                one.get_node_id().to_owned(),
                one.get_attempt().to_string(),
                one.get_outcome().to_owned(),
                one.get_weight().to_string(),
                hex::encode(one.get_digest()).chars().take(16).collect(),
                one.get_reason().to_owned(),
            ]
        };
        context.output.show(&headers, contributions.iter().map(row).collect(), &Value::Null);
    }
    match report.broken() {
        None => recompute::check(&args.name, &recomputed),
        Some(broken) => Err(Failure::new(
            format!("job {}: {broken}", args.name),
            format!("gridctl job audit {} --contributions, and keep the data directories", args.name),
        )),
    }
}

fn contribution_json(one: &Contribution) -> Value {
    json!({
        "round": one.get_round(), "shard": one.get_shard(), "model": one.get_model_version(), "node": one.get_node_id(), "task": one.get_task_id(),
        "attempt": one.get_attempt(), "sha256": hex::encode(one.get_digest()), "weight": one.get_weight(),
        "outcome": one.get_outcome(), "reason": one.get_reason(),
        "platform_fingerprint": String::from_utf8_lossy(one.get_platform_fingerprint()),
    })
}

fn check_files(files: &[PathBuf], job: &str, answer: &AuditJobResponse) -> Result<Acks> {
    let (ledger, by_model) = (answer.get_contributions(), answer.get_mode() == "async");
    let mut total = Acks::default();
    for file in files {
        let failed = |cause: String| {
            Failure::new(format!("acks file {}: {cause}", file.display()), "the acks.jsonl of a worker")
        };
        let length = fs::metadata(file).map_err(|error| failed(error.to_string()))?.len();
        if length > ACKS_BYTES_MAX {
            return Err(failed(format!("longer than {} MiB", ACKS_BYTES_MAX >> 20)));
        }
        let text = fs::read_to_string(file).map_err(|error| failed(error.to_string()))?;
        let found = check_acks(&text, job, ledger, by_model, answer.get_verified_from_round()).map_err(failed)?;
        total.acknowledged += found.acknowledged;
        total.in_ledger += found.in_ledger;
        total.missing.extend(found.missing);
    }
    Ok(total)
}

/// Compares the lines of a file with the ledger of `job`. If `by_model`, the rounds in the file are
/// versions of models. Lines of rounds before `first_round` are left out: the ledger has deleted them.
pub(crate) fn check_acks(
    text: &str,
    job: &str,
    ledger: &[Contribution],
    by_model: bool,
    first_round: u64,
) -> std::result::Result<Acks, String> {
    let round = |one: &Contribution| if by_model { one.get_model_version() } else { one.get_round() };
    let accepted: BTreeMap<(u64, u32), String> = ledger
        .iter()
        .filter(|one| one.get_outcome().eq_ignore_ascii_case("ACCEPTED"))
        .map(|one| ((round(one), one.get_shard()), hex::encode(one.get_digest())))
        .collect();
    let mut acks = Acks::default();
    let whole = text.ends_with('\n') || text.is_empty();
    let count = text.lines().count();
    for (number, text) in text.lines().enumerate().filter(|(_, text)| !text.trim().is_empty()) {
        let ack: AckLine = match serde_json::from_str(text) {
            Ok(ack) => ack,
            // A worker that was killed while it wrote leaves an incomplete last line.
            Err(_) if !whole && number + 1 == count => continue,
            Err(error) => return Err(format!("line {}: {error}", number + 1)),
        };
        if ack.job != job || !ack.acknowledged() || ack.round < first_round {
            continue;
        }
        acks.acknowledged += 1;
        match accepted.get(&(ack.round, ack.shard)) {
            Some(digest) if *digest == ack.digest.to_ascii_lowercase() => acks.in_ledger += 1,
            Some(other) => {
                acks.missing.push(format!("round {} shard {}: the ledger has {other}", ack.round, ack.shard))
            }
            None => acks.missing.push(format!("round {} shard {}: the ledger has none", ack.round, ack.shard)),
        }
    }
    Ok(acks)
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::{EpochRows, JobPhase};

    use super::*;

    fn contribution(round: u64, shard: u32, digest: u8, outcome: &str) -> Contribution {
        let mut one = Contribution::new();
        one.set_round(round);
        one.set_shard(shard);
        one.set_digest(vec![digest; 2]);
        one.set_outcome(outcome.to_owned());
        one
    }

    fn ack(job: &str, round: u64, shard: u32, digest: &str, outcome: &str) -> String {
        json!({"job": job, "round": round, "shard": shard, "digest": digest, "outcome": outcome, "at_ms": 5})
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
        let acks = check_acks(&text, "digits", &ledger, false, 0).expect("it parses");
        assert_eq!((acks.acknowledged, acks.in_ledger), (4, 2));
        assert_eq!(acks.missing.len(), 2);
        assert!(
            acks.missing[0].contains("round 0 shard 1")
                && acks.missing[1].contains("round 1 shard 0: the ledger has none")
        );
    }

    #[test]
    fn rounds_that_the_ledger_has_deleted_are_not_missing() {
        let text = [ack("digits", 4, 0, "aaaa", "ACCEPTED"), ack("digits", 5, 0, "aaaa", "ACCEPTED")].concat();
        let acks = check_acks(&text, "digits", &[], false, 5).expect("it parses");
        assert_eq!(acks.missing, ["round 5 shard 0: the ledger has none"]);
    }

    #[test]
    fn acknowledged_lines_of_an_async_job_name_the_model() {
        let mut late = contribution(7, 0, 0xaa, "ACCEPTED");
        late.set_model_version(5);
        let text = ack("digits", 5, 0, "aaaa", "ACCEPTED");
        let in_ledger =
            |by_model| check_acks(&text, "digits", &[late.clone()], by_model, 0).expect("it parses").in_ledger;
        assert_eq!((in_ledger(true), in_ledger(false)), (1, 0));
    }

    #[test]
    fn half_a_line_is_forgiven_at_the_end_only() {
        let ledger = [contribution(0, 0, 0xaa, "ACCEPTED")];
        let good = ack("digits", 0, 0, "aaaa", "ACCEPTED");
        assert_eq!(
            check_acks(&format!("{good}{{\"job\":\"dig"), "digits", &ledger, false, 0).expect("forgiven").acknowledged,
            1
        );
        let error = check_acks(&format!("{{\"job\":\"dig\n{good}"), "digits", &ledger, false, 0).unwrap_err();
        assert!(error.starts_with("line 1"), "{error}");
    }

    #[test]
    fn compared_gradients_are_equal_or_different() {
        assert_eq!(compared(0, 62), "62 computed twice: 0 with equal bytes, 62 with different ones");
        assert_eq!(compared(0, 0), "no gradient was computed twice");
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
            let pairs = Report { answer, acks: None }.pairs();
            pairs.into_iter().find(|(name, _)| *name == "rows").expect("it has the line").1
        };
        assert_eq!(rows(JobPhase::JOB_PAUSED), "epoch 0: 4 of 9 so far");
        assert_eq!(rows(JobPhase::JOB_DONE), "epoch 0: 4 of 9 rows used");
        assert_eq!(rows(JobPhase::JOB_CANCELLED), "epoch 0: 4 of 9 rows used");
    }

    #[test]
    fn a_report_names_what_breaks_the_promise() {
        let mut answer = AuditJobResponse::new();
        answer.set_rounds_committed(60);
        answer.set_accepted(360);
        answer.set_reproducible("yes".to_owned());
        answer.set_model_digest(vec![0xab; 32]);
        answer.set_ledger_hash_verified(true);
        let mut report = Report { answer, acks: None };
        assert_eq!(report.broken(), None);
        let json = report.json();
        assert_eq!(
            (&json["accepted"], &json["lost"], &json["duplicated"], &json["reproducible"]),
            (&json!(360), &json!(0), &json!(0), &json!("yes"))
        );
        assert_eq!(json["model_sha256"], json!("ab".repeat(32)));
        report.acks = Some(Acks { acknowledged: 1, in_ledger: 0, missing: vec!["round 0 shard 0: x".to_owned()] });
        assert!(report.broken().expect("broken").contains("round 0 shard 0"));
        let hints = |report: &Report| report.pairs().iter().filter(|(_, value)| value.contains("step.seed")).count();
        assert_eq!(hints(&report), 0);
        report.answer.set_mismatches(1);
        assert_eq!(hints(&report), 1);
        report.answer.mut_rows().set_fault("a gap".to_owned());
        assert!(report.broken().expect("broken").ends_with("a gap"));
        report.answer.set_lost(2);
        assert_eq!(report.broken().as_deref(), Some("2 gradients are lost"));
    }
}
