//! Audits the job at the end of a run, and compares the result with the run without faults.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use raftgrid_client::{Client, ClientConfig};
use serde_json::Value;

use super::options::{JOB, SHARDS, Tools};
use crate::cluster::Cluster;
use crate::delivery::Delivery;

/// The audited result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// SHA-256 of the last model, according to the ledger.
    pub model: String,
    /// Hash of the ledger's hash chain, which covers the inputs and the model of each round.
    pub ledger: String,
    /// The last model. All replicas return the same bytes.
    pub bytes: Vec<u8>,
    pub delivery: Delivery,
    /// Number of repeated gradients that were not counted.
    pub repeated: u64,
    /// Number of gradients that workers know to be acknowledged.
    pub acknowledged: u64,
    /// "yes" or "unverified".
    pub reproducible: String,
    /// A pinned shard has moved to another task.
    pub has_takeover: bool,
}

impl Account {
    /// Describes a difference to the run without faults.
    pub fn differs(&self, undisturbed: &Self) -> Option<String> {
        let pairs = [
            ("model", &self.model, &undisturbed.model),
            ("ledger", &self.ledger, &undisturbed.ledger),
        ];
        let differing = pairs.into_iter().find(|(_, here, there)| here != there);
        if let Some((what, here, there)) = differing {
            return Some(format!("the {what} is {here}, but {there} in the run without faults"));
        }
        if self.delivery != undisturbed.delivery {
            return Some(format!(
                "it gives {:?}, and not {:?}",
                self.delivery, undisturbed.delivery
            ));
        }
        (self.bytes != undisturbed.bytes)
            .then(|| "the models differ although the ledgers are equal".to_owned())
    }
}

/// Audits the job. Fails if the audit finds an error.
pub fn account(tools: &Tools, cluster: &Cluster, acks: &[PathBuf], dir: &Path) -> Result<Account> {
    cluster.equal_digests()?;
    let endpoints = cluster.endpoints();
    let mut words: Vec<String> =
        ["job", "audit", JOB, "--recompute", "--output", "json"].map(str::to_owned).to_vec();
    for file in acks {
        words.extend(["--acks".to_owned(), file.display().to_string()]);
    }
    let audit = run_gridctl(tools, &words, &endpoints)?;
    let audit: Value = serde_json::from_str(&audit).context("failed to read the job's audit")?;
    let mut account = check_audit(&audit, tools.rounds, cluster.replicas.len())?;
    for (at, endpoint) in endpoints.iter().enumerate() {
        let file = dir.join(format!("model-{}.safetensors", at + 1));
        let name = format!("{JOB}/model@latest");
        let target = file.display().to_string();
        let words = ["artifact", "get", name.as_str(), target.as_str()].map(str::to_owned);
        run_gridctl(tools, &words, std::slice::from_ref(endpoint))?;
        let bytes =
            std::fs::read(&file).with_context(|| format!("failed to read {}", file.display()))?;
        if at > 0 && bytes != account.bytes {
            bail!("replicas {} and 1 return different bytes for the last model", at + 1);
        }
        account.bytes = bytes;
    }
    let client = Client::new(ClientConfig::new(endpoints)).context("failed to make a client")?;
    account.delivery = Delivery::of(&client, JOB)?;
    let job = client.get_job(JOB).context("failed to get the job")?.take_job();
    account.has_takeover = !job.roles.is_empty();
    Ok(account)
}

/// Checks the audit: nothing is lost or duplicated, the ledger contains every acknowledged
/// gradient, and each replica can recompute every round.
fn check_audit(audit: &Value, rounds: u64, replicas: usize) -> Result<Account> {
    let figure = |name: &str| {
        audit[name].as_u64().with_context(|| format!("the audit has no field {name}: {audit}"))
    };
    let text = |name: &str| {
        audit[name]
            .as_str()
            .map(str::to_owned)
            .with_context(|| format!("the audit has no field {name}: {audit}"))
    };
    let expected = rounds * SHARDS;
    let wanted = [
        ("rounds", rounds),
        ("expected", expected),
        ("accepted", expected),
        ("lost", 0),
        ("duplicated", 0),
        ("mismatches", 0),
        ("rejected", 0),
    ];
    for (name, value) in wanted {
        if figure(name)? != value {
            bail!("{name} is {}, not {value}: {audit}", figure(name)?);
        }
    }
    if audit["ledger_verified"] != Value::Bool(true) || figure("verified_from_round")? != 0 {
        bail!("the ledger's hash chain is not verified from the first round on: {audit}");
    }
    let reproducible = text("reproducible")?;
    if !["yes", "unverified"].contains(&reproducible.as_str()) {
        bail!("the job is not reproducible ({reproducible}): {audit}");
    }
    let acknowledged = check_acks(audit)?;
    let model = text("model_sha256")?;
    let recomputed = audit["recomputed"].as_array().map_or(&[][..], Vec::as_slice);
    let agrees = |one: &Value| {
        one["model_sha256"] == *model
            && one["from_round"].as_u64() == Some(0)
            && one["to_round"].as_u64() == Some(rounds)
            && one["differing"].as_array().is_some_and(Vec::is_empty)
    };
    if recomputed.len() != replicas || !recomputed.iter().all(agrees) {
        bail!("not every replica could recompute every round: {audit}");
    }
    let repeated = figure("refused_duplicates")?;
    Ok(Account {
        model,
        ledger: text("ledger_sha256")?,
        bytes: Vec::new(),
        delivery: Delivery::default(),
        repeated,
        acknowledged,
        reproducible,
        has_takeover: false,
    })
}

/// Checks that the ledger has each acknowledged gradient. Returns their number.
fn check_acks(audit: &Value) -> Result<u64> {
    let acks = &audit["acks"];
    let acknowledged = acks["acknowledged"].as_u64().unwrap_or(0);
    // An offered gradient is acknowledged with its round, which the audit's counters show.
    let has_offers = acks["offered"].as_u64().is_some_and(|offered| offered > 0);
    if acknowledged == 0 && !has_offers {
        bail!("the workers recorded no acknowledgement: {audit}");
    }
    let has_missing = acks["missing"].as_array().is_none_or(|missing| !missing.is_empty());
    if has_missing || acks["in_ledger"].as_u64() != Some(acknowledged) {
        bail!("acknowledged gradients are missing in the ledger: {audit}");
    }
    Ok(acknowledged)
}

fn run_gridctl(tools: &Tools, words: &[String], endpoints: &[String]) -> Result<String> {
    let mut command = Command::new(&tools.gridctl);
    command.args(words).args(["--endpoints", &endpoints.join(",")]).stdin(Stdio::null());
    let output =
        command.output().with_context(|| format!("failed to start {}", tools.gridctl.display()))?;
    if !output.status.success() {
        bail!(
            "gridctl {} failed: {}",
            words.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn thrice(one: Value) -> Value {
        json!([one, one, one])
    }

    fn audit() -> Value {
        let recomputed =
            json!({"model_sha256": "ab", "from_round": 0, "to_round": 2, "differing": []});
        json!({
            "rounds": 2,
            "expected": 12,
            "accepted": 12,
            "lost": 0,
            "duplicated": 0,
            "mismatches": 0,
            "rejected": 0,
            "ledger_verified": true,
            "verified_from_round": 0,
            "reproducible": "yes",
            "model_sha256": "ab",
            "ledger_sha256": "cd", "refused_duplicates": 3,
            "acks": {"acknowledged": 12, "in_ledger": 12, "missing": []},
            "recomputed": thrice(recomputed),
        })
    }

    #[test]
    fn an_audit_with_any_error_is_rejected() {
        let account = check_audit(&audit(), 2, 3).expect("the audit has no errors");
        assert_eq!(
            (account.model.as_str(), account.ledger.as_str(), account.repeated),
            ("ab", "cd", 3)
        );
        for (key, wrong) in [
            ("rounds", json!(1)),
            ("accepted", json!(11)),
            ("lost", json!(1)),
            ("duplicated", json!(1)),
            ("mismatches", json!(1)),
            ("rejected", json!(1)),
            ("ledger_verified", json!(false)),
            ("verified_from_round", json!(1)),
            ("reproducible", json!("no")),
            ("acks", json!({"acknowledged": 0, "in_ledger": 0, "missing": []})),
            ("acks", json!({"acknowledged": 2, "in_ledger": 1, "missing": ["round 0 shard 1"]})),
            ("acks", Value::Null),
            ("recomputed", json!([])),
            (
                "recomputed",
                thrice(
                    json!({"model_sha256": "ab", "from_round": 1, "to_round": 2, "differing": []}),
                ),
            ),
            (
                "recomputed",
                thrice(
                    json!({"model_sha256": "ac", "from_round": 0, "to_round": 2, "differing": []}),
                ),
            ),
            (
                "recomputed",
                thrice(json!({
                    "model_sha256": "ab",
                    "from_round": 0,
                    "to_round": 2,
                    "differing": ["x"],
                })),
            ),
        ] {
            let mut audit = audit();
            audit[key] = wrong;
            assert!(check_audit(&audit, 2, 3).is_err(), "{key}: {}", audit[key]);
        }
    }

    #[test]
    fn a_different_model_ledger_or_file_is_detected() {
        let account = check_audit(&audit(), 2, 3).expect("the audit has no errors");
        assert_eq!(account.differs(&account), None);
        assert_eq!(
            Account { repeated: 9, reproducible: "unverified".to_owned(), ..account.clone() }
                .differs(&account),
            None
        );
        for other in [
            Account { model: "ba".to_owned(), ..account.clone() },
            Account { ledger: "dc".to_owned(), ..account.clone() },
            Account { bytes: vec![1], ..account.clone() },
            Account {
                delivery: Delivery { outputs: vec!["ef".to_owned()], ..Delivery::default() },
                ..account.clone()
            },
        ] {
            assert!(other.differs(&account).is_some(), "{other:?}");
        }
    }
}
