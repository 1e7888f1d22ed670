//! Checks a run: the histories of registers and tasks, and the number of accepted, lost and
//! duplicated submissions.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use raftgrid_proto::v1::Task;
use raftgrid_simulator::linearizability::{
    Anomaly, Answer, Done, History, Kind, Op, Outcome, check_positions, check_tasks, search,
};

use crate::calls::{Caller, tag_in};
use crate::record::Record;

/// Number of stale reads that the self-test adds to a history.
const PLANTED_READS_MAX: usize = 20;

/// The result of the checks.
#[derive(Debug, Default)]
pub struct Verdict {
    /// Descriptions of all violations. Empty: the run succeeded.
    pub wrong: Vec<String>,
    /// Number of operations on registers.
    pub ops: usize,
    /// Number of registers.
    pub keys: usize,
    /// Number of writes with an unknown outcome.
    pub unknown: usize,
    /// Number of answered reads.
    pub reads: usize,
    /// Number of steps of the linearizability search.
    pub steps: u64,
    /// Number of observations of tasks.
    pub task_events: usize,
    /// Number of acknowledged writes of all kinds.
    pub acknowledged: usize,
    /// Number of acknowledged submissions.
    pub accepted: usize,
    /// Number of acknowledged submissions and retries whose task doesn't exist.
    pub lost: usize,
    /// Number of submissions that created several tasks, and of tasks with too many copies.
    pub duplicated: usize,
}

/// Checks the recorded histories.
pub fn check(record: &Record) -> Verdict {
    let events = record.task_events();
    let mut verdict = Verdict {
        task_events: events.len(),
        acknowledged: record.acks().len(),
        wrong: record.violations(),
        ..Verdict::default()
    };
    check_registers(&record.history(), &mut verdict);
    check_registers(&record.kv_history(), &mut verdict);
    for violation in check_tasks(&events) {
        let lines = violation
            .ops
            .iter()
            .filter_map(|index| events.get(*index))
            .map(|event| format!("    {event:?}\n"));
        verdict.wrong.push(format!("tasks: {violation}\n{}", lines.collect::<String>()));
    }
    verdict
}

/// Runs both linearizability checkers on a history, and adds the results to `verdict`.
fn check_registers(history: &History, verdict: &mut Verdict) {
    let report = search(history);
    verdict.ops += history.ops.len();
    verdict.keys += report.keys;
    verdict.unknown +=
        history.ops.iter().filter(|op| op.kind != Kind::Read && op.done().is_none()).count();
    verdict.reads += history.ops.iter().filter(|op| op.kind == Kind::Read).count();
    verdict.steps += report.steps;
    let mut note = |who: &str, violations: &[Anomaly]| {
        verdict
            .wrong
            .extend(violations.iter().map(|it| format!("{who}: {it}\n{}", history.lines(&it.ops))));
    };
    note("search", &report.violations);
    note("positions", &check_positions(history));
    verdict.wrong.extend(report.undecided.iter().map(|key| format!("search: gave up on {key}")));
    verdict.wrong.extend(self_test(history));
}

/// Tests the checkers: adds one stale read at a time to the run's history. Returns the reads that a
/// checker didn't detect.
fn self_test(history: &History) -> Vec<String> {
    let mut created: BTreeMap<&str, u64> = BTreeMap::new();
    let mut missed = Vec::new();
    let mut reads: Vec<(usize, &Op)> = history.ops.iter().enumerate().collect();
    reads.sort_by_key(|(_, op)| op.invoked);
    let mut tried = 0;
    for (index, op) in reads {
        let Some(done) = op.done() else { continue };
        let Answer::Found(Some(_)) = done.answer else { continue };
        let known = *created.entry(&op.key).or_insert(done.at);
        // The register must have existed before this read began.
        if op.invoked <= known || tried == PLANTED_READS_MAX {
            continue;
        }
        tried += 1;
        let mut ops: Vec<Op> =
            history.ops.iter().filter(|other| other.key == op.key).cloned().collect();
        let stale = Done { answer: Answer::Found(None), version: None, ..*done };
        ops.push(Op { outcome: Outcome::Done(stale), ..op.clone() });
        let corrupted = History { ops };
        if search(&corrupted).ok() || check_positions(&corrupted).is_empty() {
            missed
                .push(format!("the checkers did not detect a stale read after operation {index}"));
        }
        created.remove(op.key.as_str());
    }
    missed
}

/// Compares the tasks of all replicas with the recorded submissions. The load must have ended, and
/// the cluster must have recovered.
pub fn audit(
    record: &Record,
    caller: &Caller,
    endpoints: &[String],
    verdict: &mut Verdict,
) -> Result<()> {
    let tasks = agreed_tasks(caller, endpoints, verdict)?;
    let mut by_tag: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    let mut copies: BTreeMap<&str, u64> = BTreeMap::new();
    let ids: BTreeSet<&str> = tasks.iter().map(|task| task.task_id.as_str()).collect();
    if ids.len() != tasks.len() {
        verdict.wrong.push("a replica lists a task twice".to_owned());
    }
    for task in &tasks {
        if task.parent_task_id.is_empty() {
            by_tag.entry(tag_in(&task.task_data).unwrap_or(0)).or_default().push(&task.task_id);
        } else {
            *copies.entry(&task.parent_task_id).or_default() += 1;
        }
    }
    for submission in record.submissions() {
        let there = by_tag.get(&submission.tag).map(Vec::as_slice).unwrap_or_default();
        if let Some(id) = &submission.accepted {
            verdict.accepted += 1;
            if !there.contains(&id.as_str()) {
                verdict.lost += 1;
                verdict
                    .wrong
                    .push(format!("{id} was accepted but is lost; tasks with its tag: {there:?}"));
            }
        }
        if there.len() > 1 {
            verdict.duplicated += 1;
            verdict.wrong.push(format!("one submission created several tasks: {there:?}"));
        }
    }
    for (task, asked) in record.copies() {
        let made = copies.get(task.as_str()).copied().unwrap_or(0);
        if made < asked.acknowledged {
            verdict.lost += 1;
            verdict.wrong.push(format!(
                "{task}: {} retries were acknowledged, but there are {made} copies",
                asked.acknowledged
            ));
        }
        if made > asked.acknowledged + asked.unknown {
            verdict.duplicated += 1;
            verdict.wrong.push(format!("{task}: {asked:?} retries made {made} copies"));
        }
    }
    Ok(())
}

/// Returns the tasks of the first replica. Adds a violation for each replica that lists others.
fn agreed_tasks(caller: &Caller, endpoints: &[String], verdict: &mut Verdict) -> Result<Vec<Task>> {
    // Leases may still expire, so only the fields that never change are compared.
    let permanent_fields = |tasks: &[Task]| -> Vec<(String, Vec<u8>, String)> {
        tasks
            .iter()
            .map(|it| (it.task_id.clone(), it.task_data.clone(), it.parent_task_id.clone()))
            .collect()
    };
    let mut first: Option<Vec<Task>> = None;
    for endpoint in endpoints {
        let tasks = caller.all_tasks(endpoint)?;
        match &first {
            None => first = Some(tasks),
            Some(other) if permanent_fields(other) != permanent_fields(&tasks) => {
                verdict.wrong.push(format!("{endpoint} and {} list different tasks", endpoints[0]));
            }
            Some(_) => {}
        }
    }
    first.context("failed to audit: there is no replica")
}
