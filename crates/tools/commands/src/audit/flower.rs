//! The audit of a Flower run, which the ServerApp's task has put into its result.

use raftgrid_base::exit_status::MISMATCH;
use raftgrid_client::Client;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::json_or_text;
use serde_json::Value;

/// Name of the task that runs the ServerApp. ml-code/src/raftgrid/flower/_settings.py has it, too.
pub const SERVER_TASK: &str = "serverapp";

/// Whether a Flower run sent the same messages after each restart.
#[derive(Clone, Debug)]
pub struct FlowerReport(Value);

impl FlowerReport {
    /// Returns `None` if the job is not a Flower run. Fails if its ServerApp has not finished.
    pub fn get(client: &Client, name: &str) -> Result<Option<Self>> {
        let answer = client.get_job(name)?;
        let id = format!("{name}/{SERVER_TASK}");
        if !answer.get_tasks().iter().any(|task| task.get_task_id() == id) {
            return Ok(None);
        }
        let result = json_or_text(client.get_task(&id)?.get_result_data());
        let Some(mut audit) = result.get("flower").filter(|audit| audit.is_object()).cloned()
        else {
            let cause = format!("job {name} has no audit, because its ServerApp has not finished");
            return Err(Failure::new(cause, format!("gridctl job describe {name}")));
        };
        let (reproducible, reason) = verdict(&audit);
        audit["job"] = name.into();
        audit["reproducible"] = reproducible.into();
        audit["reproducible_reason"] = reason.into();
        Ok(Some(Self(audit)))
    }

    /// Fails with the status `MISMATCH` if a message has differed after a restart.
    pub fn check_mismatches(&self, name: &str) -> Result<()> {
        let Some(first) = self.0["differences"].get(0) else { return Ok(()) };
        let cause = format!("job {name} is not reproducible: {first}");
        Err(Failure::new(cause, "seed the ServerApp's random generators").with_status(MISMATCH))
    }

    pub fn json(&self) -> &Value {
        &self.0
    }

    /// Returns the lines for people, as names and values.
    pub fn pairs(&self) -> Vec<(&'static str, String)> {
        let audit = &self.0;
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let mut pairs = Vec::from(
            ["job", "supernodes", "attempts", "messages", "replayed"]
                .map(|key| (key, text(&audit[key]))),
        );
        let (reproducible, reason) = verdict(audit);
        pairs.push(("reproducible", format!("{reproducible} ({reason})")));
        pairs.extend(
            audit["differences"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|one| ("differed", text(one))),
        );
        pairs.extend(
            audit["losses"].as_array().into_iter().flatten().map(|one| ("lost", text(one))),
        );
        pairs.push(("arrays SHA-256", text(&audit["arrays_sha256"])));
        pairs
    }
}

/// Returns whether the run is reproducible, and why.
fn verdict(audit: &Value) -> (&'static str, &'static str) {
    if audit["differences"].as_array().is_some_and(|all| !all.is_empty()) {
        ("no", "the ServerApp sent other messages after a restart")
    } else if audit["private"].as_bool() == Some(true) {
        ("no", "the run is private, so its random numbers are secret")
    } else if audit["depends_on_timing"].as_bool() == Some(true) {
        ("no", "the ServerApp continued without replies that were late")
    } else if audit["replayed"].as_u64().is_some_and(|replayed| replayed > 0) {
        ("yes", "the ServerApp sent the same messages after each restart")
    } else {
        ("unverified", "the ServerApp sent no message twice")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_replay_without_differences_is_reproducible() {
        let said = |audit: Value| verdict(&audit).0;
        assert_eq!(said(json!({"replayed": 0, "differences": []})), "unverified");
        assert_eq!(said(json!({"replayed": 4, "differences": []})), "yes");
        assert_eq!(said(json!({"replayed": 4, "differences": ["message 2"]})), "no");
        assert_eq!(said(json!({"replayed": 4, "differences": [], "private": true})), "no");
        assert_eq!(
            said(json!({"replayed": 4, "differences": [], "depends_on_timing": true})),
            "no"
        );
    }
}
