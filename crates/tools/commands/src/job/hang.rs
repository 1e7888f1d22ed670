//! The lines of `job describe` for a gang that hangs, or has hung.

use raftgrid_proto::v1::{Hang, Job};
use raftgrid_terminal::output::ago;
use serde_json::{Value, json};

fn newest(job: &Job) -> Option<&Hang> {
    job.hang.as_ref().filter(|hang| !hang.summary.is_empty())
}

fn has_restarted(hang: &Hang) -> bool {
    hang.restarted_generation == hang.generation
}

pub(super) fn lines(job: &Job) -> Vec<(&'static str, String)> {
    let Some(hang) = newest(job) else { return Vec::new() };
    let found = ago((hang.found_at_ms / 1_000).cast_signed());
    let outcome = if has_restarted(hang) { ", and restarted" } else { "" };
    let mut lines = vec![("hang", format!("found {found}{outcome}: {}", hang.summary))];
    let names = std::iter::once("stacks").chain(std::iter::repeat(""));
    lines.extend(names.zip(hang.stacks.lines().map(str::to_owned)));
    lines
}

/// Returns null if there is none.
pub(super) fn json(job: &Job) -> Value {
    let Some(hang) = newest(job) else { return Value::Null };
    json!({
        "found_at_ms": hang.found_at_ms,
        "summary": hang.summary,
        "stacks": hang.stacks,
        "restarted": has_restarted(hang),
    })
}
