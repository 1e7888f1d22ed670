//! Shows the goodput of a train job, its losses, and the settings that would help.

use raftgrid_proto::v1::{Goodput, Job};
use serde_json::{Value, json};

/// Returns null before the first round is committed.
pub(super) fn json(job: &Job) -> Value {
    let Some(goodput) = job.goodput.as_ref() else { return Value::Null };
    json!({
        "ratio": goodput.ratio(),
        "trainer_ms": Value::from_iter(goodput.parts()),
        "steps": goodput.steps,
        "updates": goodput.updates,
        "advice": Value::from_iter(goodput.advice.iter().map(|it| (&*it.setting, &*it.text))),
    })
}

/// Returns named lines, or none before the first round is committed.
pub(super) fn lines(job: &Job) -> Vec<(&'static str, String)> {
    let Some(goodput) = job.goodput.as_ref() else { return Vec::new() };
    let advice = goodput.advice.iter().map(|advice| ("advice", advice.text.clone()));
    [("goodput", with_losses(goodput))].into_iter().chain(advice).collect()
}

fn with_losses(goodput: &Goodput) -> String {
    let percent = |ms| format!("{:.0} %", 100.0 * goodput.share(ms));
    let losses = goodput.losses().map(|(cause, ms)| format!("{cause} {}", percent(ms)));
    format!("{}; lost by {}", percent(goodput.computing_ms), losses.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_losses_are_shares_of_all_time() {
        let mut job = Job::default();
        assert_eq!((lines(&job), json(&job)), (Vec::new(), Value::Null));
        job.set_goodput(Goodput { computing_ms: 300, syncing_ms: 100, ..Goodput::default() });
        let text = "75 %; lost by starting 0 %, waiting 0 %, syncing 25 %, repeating 0 %";
        assert_eq!(lines(&job), [("goodput", text.to_owned())]);
        assert_eq!(json(&job)["trainer_ms"]["syncing"], 100);
    }
}
