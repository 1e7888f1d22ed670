//! Shows where the time of a train job's rounds goes.

use raftgrid_proto::round_times::parts;
use raftgrid_proto::v1::RoundTimes;
use serde_json::Value;

/// Returns milliseconds by part, or null before the first round is committed.
pub(super) fn json(times: Option<&RoundTimes>) -> Value {
    times.map_or(Value::Null, |times| parts(times).into_iter().collect())
}

/// Describes the mean of `rounds` rounds that took `times` together.
pub(super) fn text(times: Option<&RoundTimes>, rounds: u64) -> String {
    let Some(parts) = times.map(parts) else { return String::new() };
    let total_ms: u64 = parts.iter().map(|(_, ms)| ms).sum();
    let is_short = total_ms / rounds.max(1) < 1_000;
    let time = |ms: u64| match ms as f64 / rounds.max(1) as f64 {
        ms if is_short => format!("{ms:.0} ms"),
        ms => format!("{:.1} s", ms / 1e3),
    };
    let each: Vec<String> =
        parts.iter().map(|(part, ms)| format!("{part} {}", time(*ms))).collect();
    format!("{}: {}", time(total_ms), each.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_fits_the_mean_round() {
        let times = RoundTimes { computing_ms: 9_000, storing_ms: 2_400, ..RoundTimes::default() };
        let long =
            "5.7 s: computing 4.5 s, sending 0.0 s, waiting 0.0 s, summing 0.0 s, storing 1.2 s";
        assert_eq!(text(Some(&times), 2), long);
        assert!(text(Some(&times), 100).starts_with("114 ms: computing 90 ms, "));
        assert_eq!(json(Some(&times))["storing"], 2_400);
    }
}
