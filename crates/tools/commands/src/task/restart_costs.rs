//! Shows the goodput of a program with checkpoints, its restarts, and how often it should save.

use raftgrid_proto::v1::{CheckpointGoodput, CheckpointStatus, Restart};
use raftgrid_terminal::output::ago;
use serde_json::{Value, json};

/// An interval that differs by less than this factor from the best one loses little.
const ADVICE_FACTOR: u64 = 2;

fn known(status: Option<&CheckpointStatus>) -> Option<&CheckpointGoodput> {
    status?.goodput.as_ref().filter(|it| it.computing_ms > 0 || it.restart_count > 0)
}

/// Returns no lines before the first checkpoint or restart.
pub(crate) fn lines(status: Option<&CheckpointStatus>) -> Vec<(&'static str, String)> {
    let Some(goodput) = known(status) else { return Vec::new() };
    let percent = |ms| format!("{:.0} %", 100.0 * goodput.share(ms));
    let losses = Vec::from_iter(goodput.losses().map(|(why, ms)| format!("{why} {}", percent(ms))));
    let summary = format!("{}; lost by {}", percent(goodput.computing_ms), losses.join(", "));
    let mut lines = vec![("goodput", summary)];
    lines.extend(advice(goodput).map(|text| ("advice", text)));
    for restart in &goodput.restarts {
        let when = ago((restart.at_ms / 1_000).cast_signed());
        let costs = restart.get_cost().parts().map(|(why, ms)| format!("{why} {}", duration(ms)));
        lines.extend([("restart", format!("{when}: {}", cause(restart))), ("", costs.join(", "))]);
    }
    lines
}

/// Returns null before the first checkpoint or restart.
pub(crate) fn json(status: Option<&CheckpointStatus>) -> Value {
    let Some(goodput) = known(status) else { return Value::Null };
    let restart = |it: &Restart| {
        let ms = Value::from_iter(it.get_cost().parts());
        json!({ "at_ms": it.at_ms, "cause": cause(it), "ms": ms })
    };
    let parts = [("computing", goodput.computing_ms)].into_iter().chain(goodput.losses());
    json!({
        "ratio": goodput.share(goodput.computing_ms),
        "ms": Value::from_iter(parts),
        "interval_ms": goodput.interval_ms(),
        "best_interval_ms": goodput.best_interval_ms(),
        "restart_count": goodput.restart_count,
        "restarts": Value::from_iter(goodput.restarts.iter().map(restart)),
    })
}

fn cause(restart: &Restart) -> &str {
    if restart.cause.is_empty() { "the job was resumed" } else { &restart.cause }
}

fn advice(goodput: &CheckpointGoodput) -> Option<String> {
    let present_ms = goodput.interval_ms()?;
    let best_ms = goodput.best_interval_ms()?;
    let present = duration(present_ms);
    let best = duration(best_ms);
    let verdict = match present_ms.max(best_ms) / ADVICE_FACTOR < present_ms.min(best_ms) {
        true => format!("keep saving every {present}"),
        false => format!("save every {best} instead of every {present}"),
    };
    let save = duration(goodput.saving_ms / goodput.saves);
    let failure = duration(goodput.failure_interval_ms()?);
    Some(format!("{verdict}: a save costs {save}, and it has failed once in {failure}"))
}

fn duration(ms: u64) -> String {
    match ms / 1_000 {
        ..120 => format!("{:.1} s", ms as f64 / 1e3),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_interval_far_from_the_best_one_must_change() {
        let advice_for = |saves: u64| {
            let saving_ms = 20_000 * saves;
            let computing_ms = 36_000_000 - saving_ms;
            let failures = 1;
            advice(&CheckpointGoodput {
                computing_ms,
                saving_ms,
                saves,
                failures,
                ..CheckpointGoodput::default()
            })
        };
        let facts = "a save costs 20.0 s, and it has failed once in 10 h";
        assert_eq!(advice_for(2), Some(format!("save every 20 min instead of every 5 h: {facts}")));
        assert_eq!(advice_for(20), Some(format!("keep saving every 30 min: {facts}")));
        assert_eq!(advice_for(0), None);
    }
}
