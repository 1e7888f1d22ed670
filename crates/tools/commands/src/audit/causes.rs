//! Why computations have differed, and the round to go back to.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{AuditJobResponse, Finding, FindingKind, LedgerRound};
use serde_json::{Value, json};

const SCRIPT_HINT: &str = "start each DataLoader's iterator in the step that uses it, seed your \
    own random generators with step.seed, and keep nothing else from step to step; if only the \
    kernels of a GPU differ, set --tolerance";

/// Takes the committed rounds of a job in order.
#[derive(Clone, Debug, Default)]
pub struct Causes {
    /// By faulty node: the first round with one of its gradients. Few steps are computed twice, so
    /// any of them may be wrong.
    first_rounds: BTreeMap<String, u64>,
    /// The same from the first mismatch on. The node may have been outvoted on another's shard.
    suspect_rounds: BTreeMap<String, u64>,
    /// For a branch: the other job that has trained up to the first of these rounds.
    origin: Option<String>,
}

fn faulty(job: &AuditJobResponse) -> impl Iterator<Item = &Finding> {
    job.findings.iter().filter(|finding| finding.kind == FindingKind::FINDING_FAULTY_NODE)
}

/// Returns the newest kept round without the gradients of `round`. 0 means a new start.
fn kept_before(job: &AuditJobResponse, round: u64) -> u64 {
    job.kept_rounds.iter().copied().rfind(|kept| *kept <= round).unwrap_or(0)
}

impl Causes {
    fn way_back(&self, job: &AuditJobResponse, round: u64) -> String {
        match (kept_before(job, round), &self.origin) {
            (0, Some(origin)) => format!("a new job from {origin}@{round} or earlier"),
            (0, None) => format!("gridctl job rerun {}", job.job_id),
            (kept, _) => format!("gridctl job resume {} --from-round {kept}", job.job_id),
        }
    }

    pub(super) fn add(&mut self, job: &AuditJobResponse, round: &LedgerRound) {
        if round.job_id != job.job_id && self.first_rounds.is_empty() {
            self.origin = Some(round.job_id.clone());
        }
        let follows_mismatch = job
            .findings
            .iter()
            .any(|it| it.kind == FindingKind::FINDING_MISMATCH && it.round <= round.round);
        for finding in faulty(job) {
            if round.entries.iter().any(|entry| entry.node_id == finding.node_id) {
                self.first_rounds.entry(finding.node_id.clone()).or_insert(round.round);
                if follows_mismatch {
                    self.suspect_rounds.entry(finding.node_id.clone()).or_insert(round.round);
                }
            }
        }
    }

    /// Says what third computations have shown. Empty without any.
    pub(super) fn text(job: &AuditJobResponse) -> String {
        let symptoms = [FindingKind::FINDING_MISMATCH, FindingKind::FINDING_IRREPRODUCIBLE];
        let causes = job.findings.iter().filter(|finding| !symptoms.contains(&finding.kind));
        causes.map(Finding::get_text).collect::<Vec<_>>().join("; ")
    }

    /// Says what to do about the mismatches. Empty without any.
    pub(super) fn hint(&self, job: &AuditJobResponse) -> String {
        if faulty(job).next().is_none() {
            if job.findings.last().is_some_and(|it| it.kind == FindingKind::FINDING_UNDECIDED) {
                return format!("train on three nodes, so that one can decide; or {SCRIPT_HINT}");
            }
            return if job.mismatches > 0 { SCRIPT_HINT.to_owned() } else { String::new() };
        }
        let Some(first) = self.first_rounds.values().min() else {
            return "repair the node; the model has none of its gradients".to_owned();
        };
        let without_node = format!(
            "{} discards all its gradients, from round {first} on",
            self.way_back(job, *first)
        );
        match self.suspect_rounds.values().min().filter(|round| *round > first) {
            Some(wrong) => format!(
                "drain the node; {} discards its work since the mismatch; {without_node}",
                self.way_back(job, *wrong)
            ),
            None => format!("drain the node; {without_node}"),
        }
    }

    pub(super) fn json(&self, job: &AuditJobResponse) -> Value {
        let node = |finding: &Finding| {
            let first = self.first_rounds.get(&finding.node_id);
            let suspect = self.suspect_rounds.get(&finding.node_id).copied();
            let wrong = suspect.or(finding.is_in_model.then_some(finding.round));
            json!({
                "node": finding.node_id,
                "round": finding.round,
                "go_back_to": wrong.map(|round| kept_before(job, round)),
                "without_node": first.map(|first| kept_before(job, *first)),
            })
        };
        faulty(job).map(node).collect()
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::LedgerEntry;

    use super::*;

    #[test]
    fn a_node_that_is_outvoted_as_the_verifier_taints_its_own_gradients() {
        let mismatch = Finding { round: 3, ..Finding::default() };
        let kind = FindingKind::FINDING_FAULTY_NODE;
        let blame = Finding { kind, node_id: "w2".into(), ..mismatch.clone() };
        let findings = vec![mismatch, blame].into();
        let job = AuditJobResponse { findings, kept_rounds: vec![2, 3, 4], ..Default::default() };
        let mut causes = Causes::default();
        for round in 0..5 {
            let entries = vec![LedgerEntry { node_id: "w2".into(), ..Default::default() }].into();
            causes.add(&job, &LedgerRound { round, entries, ..Default::default() });
        }
        assert_eq!(causes.json(&job)[0]["go_back_to"], 3);
        assert!(causes.hint(&job).contains("--from-round 3"));
    }
}
