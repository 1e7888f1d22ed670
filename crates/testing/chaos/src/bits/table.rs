//! Formats the tables that are printed at the end, and a line for each run.

use comfy_table::{Table, presets::UTF8_HORIZONTAL_ONLY};

use super::plan::{CrashSchedule, Kind, reachable_points};
use super::python::PythonPoint;
use super::run::Outcome;
use super::tally::Tally;

/// Number of characters of a digest in the table.
const DIGEST_SHOWN: usize = 16;

/// Returns a line for a finished run.
pub(super) fn line(plan: &CrashSchedule, outcome: Option<&Outcome>) -> String {
    let names = |points: &[raftgrid_crashpoint::Point]| {
        points.iter().map(|point| point.name()).collect::<Vec<_>>().join(" ")
    };
    let head = format!(
        "run {} ({} workers, {} replicas; {} | {})",
        plan.number,
        plan.workers,
        plan.replicas,
        names(&plan.replica_points),
        names(&plan.worker_points)
    );
    match outcome {
        None => format!("{head}: WRONG"),
        Some(outcome) => {
            let killed = outcome.kills.values().sum::<u64>();
            let at_points = outcome.hits.values().sum::<u64>();
            format!(
                "{head}: {} s, {killed} killed, {at_points} at points, model {}",
                outcome.seconds, outcome.account.model
            )
        }
    }
}

/// Returns the table of all runs.
pub(super) fn runs(rows: &[(CrashSchedule, Option<Outcome>)]) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_HORIZONTAL_ONLY);
    table.set_header([
        "run",
        "workers",
        "replicas",
        "s",
        "leader",
        "follower",
        "worker",
        "python",
        "all workers",
        "all",
        "at points",
        "python at points",
        "acknowledged",
        "sent again",
        "reproducible",
        "model",
    ]);
    for (plan, outcome) in rows {
        let mut row =
            vec![plan.number.to_string(), plan.workers.to_string(), plan.replicas.to_string()];
        match outcome {
            None => row.push("WRONG".to_owned()),
            Some(outcome) => {
                let kills = Kind::ALL
                    .iter()
                    .map(|kind| outcome.kills.get(kind).copied().unwrap_or(0).to_string());
                row.push(outcome.seconds.to_string());
                row.extend(kills);
                row.push(outcome.hits.values().sum::<u64>().to_string());
                row.push(outcome.python.values().map(|(_, count)| count).sum::<u64>().to_string());
                let account = &outcome.account;
                row.extend([
                    account.acknowledged.to_string(),
                    account.repeated.to_string(),
                    account.reproducible.clone(),
                ]);
                row.push(account.model.chars().take(DIGEST_SHOWN).collect());
            }
        }
        table.add_row(row);
    }
    table.to_string()
}

/// Returns the table of all crash points and how often processes crashed there.
pub(super) fn points(tally: &Tally) -> String {
    let hits = |point| tally.hits.get(&point).copied().unwrap_or(0);
    let mut table = Table::new();
    table.load_style(UTF8_HORIZONTAL_ONLY);
    table.set_header(["point", "program", "crashes", "state at this point"]);
    for place in reachable_points().filter(|place| tally.armed.contains(&place.point)) {
        table.add_row([
            place.name.to_owned(),
            place.owner.to_string(),
            hits(place.point).to_string(),
            place.state.to_owned(),
        ]);
    }
    let mut python = 0;
    for point in PythonPoint::ALL {
        let (ordered, count) = tally.python.get(&point).copied().unwrap_or_default();
        if ordered {
            python += usize::from(count > 0);
            table.add_row([
                point.to_string(),
                "python".to_owned(),
                count.to_string(),
                String::new(),
            ]);
        }
    }
    let armed = tally.armed.len() + tally.python.values().filter(|(ordered, _)| *ordered).count();
    let reached = reachable_points().filter(|place| hits(place.point) > 0).count() + python;
    let kills: Vec<String> = Kind::ALL
        .iter()
        .map(|kind| format!("{kind} {}", tally.kills.get(kind).copied().unwrap_or(0)))
        .collect();
    let all = reachable_points().count() + PythonPoint::ALL.len();
    format!(
        "{table}\ncrash points reached: {reached} of {armed} armed ({all} exist); random kills: {}",
        kills.join(", ")
    )
}
