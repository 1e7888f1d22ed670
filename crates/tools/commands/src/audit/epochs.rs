//! Says which rows of its data a job has used.

use raftgrid_proto::v1::{EpochRows, RowAudit};
use serde_json::{Value, json};

/// Ranges of epochs that the table shows. If shards are far apart, there are many.
const RANGES_SHOWN_MAX: usize = 4;

/// Describes the epochs in one line. Empty if the job doesn't count rows.
pub(crate) fn text(rows: &RowAudit, has_ended: bool) -> String {
    if !rows.fault.is_empty() {
        return format!("NOT each used once: {}", rows.fault);
    }
    let suffix = if has_ended { "rows used" } else { "so far" };
    let describe = |range: &EpochRows| {
        let first = range.first;
        let last = range.last;
        let used = range.used;
        let name =
            if first == last { format!("epoch {first}") } else { format!("epochs {first}-{last}") };
        if used == rows.total {
            format!("{name}: each of {used} rows used once")
        } else {
            format!("{name}: {used} of {} {suffix}", rows.total)
        }
    };
    let mut parts: Vec<String> = rows.epochs.iter().take(RANGES_SHOWN_MAX).map(describe).collect();
    if let Some(range) = rows.get_epochs().last().filter(|_| rows.epochs.len() > RANGES_SHOWN_MAX) {
        parts.push(format!("fewer up to epoch {}", range.last));
    }
    parts.join("; ")
}

pub(crate) fn json(rows: &RowAudit) -> Value {
    let range =
        |range: &EpochRows| json!({ "first": range.first, "last": range.last, "used": range.used });
    json!({
        "total": rows.total,
        "epochs": rows.epochs.iter().map(range).collect::<Vec<Value>>(),
        "verified": rows.fault.is_empty(),
        "fault": rows.fault,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_fit_into_one_line() {
        assert_eq!(text(&RowAudit::default(), false), "");
        let range = |first: u64, last: u64, used: u64| EpochRows {
            first,
            last,
            used,
            ..EpochRows::default()
        };
        let mut rows = RowAudit { total: 1797, ..RowAudit::default() };
        rows.set_epochs(vec![range(0, 11, 1797), range(12, 12, 640)].into());
        assert_eq!(
            text(&rows, false),
            "epochs 0-11: each of 1797 rows used once; epoch 12: 640 of 1797 so far"
        );
        for epoch in 13..20 {
            rows.epochs.push(range(epoch, epoch, 20 - epoch));
        }
        assert!(text(&rows, false).ends_with("epoch 14: 6 of 1797 so far; fewer up to epoch 19"));
        rows.set_fault("a gap".to_owned());
        assert_eq!(text(&rows, false), "NOT each used once: a gap");
        assert_eq!(json(&rows)["verified"], false);
    }
}
