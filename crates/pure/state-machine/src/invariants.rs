//! Checks the invariants of docs/internals/invariants.md, for tests, the simulator and tools.
//!
//! A violation begins with the number of the invariant. Some invariants, such as 3 and 4, compare
//! two states. They are asserted where the rows are written.

mod artifacts;
mod groups;
mod kv;
mod placement;
mod removal;
mod rounds;

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{
    ArrayChunkRow, ArtifactState, ContributionRow, JobPhase, JobRow, NodeRow, Phase, Resources,
    RoundPhase, RoundRow, TaskRow, TaskStatus,
};

use crate::apply::full_digest;
use crate::commands::jobs::{arrays, dag};
use crate::keys;
use crate::predicates::over_capacity;
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::tables::{demand, is_over};
use crate::views;

pub(crate) use groups::group_usage;

/// Checks the whole state. Returns a line for each violation.
pub fn check_invariants(rows: &dyn Rows) -> Result<Vec<String>, RowsError> {
    let mut violations = Vec::new();
    let mut tasks = Vec::new();
    read::each(rows, Table::Task, &[], &[], |row: TaskRow| {
        tasks.push(row);
        true
    })?;
    check_tasks(&tasks, &mut violations);
    check_nodes(rows, &tasks, &mut violations)?;
    placement::check_queues(rows, &tasks, &mut violations)?;
    placement::check_gangs(rows, &tasks, &mut violations)?;
    check_indexes(rows, &tasks, &mut violations)?;
    check_dependencies(rows, &tasks, &mut violations)?;
    read_jobs(rows)?.iter().try_for_each(|job| check_job(rows, job, &tasks, &mut violations))?;
    check_requests(rows, &mut violations)?;
    kv::check(rows, &mut violations)?;
    removal::check(rows, &tasks, &mut violations)?;
    artifacts::check_fragments(rows, &mut violations)?;
    artifacts::check_lineages(rows, &mut violations)?;
    artifacts::check_names(rows, &mut violations)?;
    artifacts::check_usage(rows, &mut violations)?;
    artifacts::check_values(rows, &mut violations)?;
    groups::check_usage(rows, &mut violations)?;
    groups::check_owners(rows, &tasks, &mut violations)?;
    groups::check_tokens(rows, &mut violations)?;
    if views::digest(rows)? != full_digest(rows)? {
        violations.push("10: the stored digest differs from that of the rows".to_owned());
    }
    Ok(violations)
}

fn read_jobs(rows: &dyn Rows) -> Result<Vec<JobRow>, RowsError> {
    let mut jobs = Vec::new();
    views::job_rows(rows, |job| {
        jobs.push(job);
        true
    })?;
    Ok(jobs)
}

fn phase_fits(status: TaskStatus, phase: Phase) -> bool {
    use Phase as P;
    match status {
        TaskStatus::PENDING => {
            matches!(
                phase,
                P::PHASE_BLOCKED | P::PHASE_QUEUED | P::PHASE_BACKOFF | P::PHASE_SUSPENDED
            )
        }
        TaskStatus::ASSIGNED => phase == P::PHASE_LEASED,
        TaskStatus::RUNNING => matches!(phase, P::PHASE_ACTIVE | P::PHASE_STOPPING),
        TaskStatus::COMPLETED => phase == P::PHASE_COMPLETED,
        TaskStatus::FAILED => matches!(
            phase,
            P::PHASE_ERROR
                | P::PHASE_RETRIES_EXHAUSTED
                | P::PHASE_CANCELLED
                | P::PHASE_DEADLINE
                | P::PHASE_LOST
                | P::PHASE_DEPENDENCY_FAILED
        ),
    }
}

fn check_tasks(tasks: &[TaskRow], violations: &mut Vec<String>) {
    for row in tasks {
        let task = row.get_task();
        let id = &task.task_id;
        let active = matches!(task.status, TaskStatus::ASSIGNED | TaskStatus::RUNNING);
        if active != (row.open_epoch != 0) || (active && row.open_epoch != task.lease_epoch) {
            violations
                .push(format!("1: {id} is {:?} with open epoch {}", task.status, row.open_epoch));
        }
        if active == task.assigned_node_id.is_empty()
            && (active || task.status == TaskStatus::PENDING)
        {
            violations.push(format!(
                "1: {id} is {:?} on node \"{}\"",
                task.status, task.assigned_node_id
            ));
        }
        if !phase_fits(task.status, task.phase) {
            violations.push(format!("0: {id} is {:?} in {:?}", task.status, task.phase));
        }
        if row.last_report.as_ref().is_some_and(|last| last.epoch > task.lease_epoch) {
            violations.push(format!("15: {id} has a report of an epoch that it never had"));
        }
    }
}

fn check_nodes(
    rows: &dyn Rows,
    tasks: &[TaskRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let mut taken: BTreeMap<&str, (u32, Resources)> = BTreeMap::new();
    for row in tasks.iter().filter(|row| row.open_epoch != 0) {
        let (count, sum) = taken.entry(row.get_task().get_assigned_node_id()).or_default();
        let demand = demand(row.get_task());
        *count += 1;
        sum.cpu_milli += demand.cpu_milli;
        sum.memory_bytes += demand.memory_bytes;
        sum.gpus += demand.gpus;
        sum.slots += demand.slots;
    }
    for NodeRow { node, open_tasks, .. } in views::node_rows(rows)? {
        let node = node.unwrap_or_default();
        let id = &node.node_id;
        let (count, sum) = taken.remove(id.as_str()).unwrap_or_default();
        if open_tasks != count || node.active_tasks != count as i32 {
            violations.push(format!("2: node {id} counts {open_tasks} tasks and has {count}"));
        }
        if node.get_allocated() != &sum {
            violations.push(format!(
                "8: node {id} allocates {:?}, but its tasks need {sum:?}",
                node.get_allocated()
            ));
        }
        if let Some(resource) = over_capacity(&node) {
            violations.push(format!("8: node {id} allocates more {resource} than it has"));
        }
    }
    violations
        .extend(taken.keys().map(|id| format!("2: tasks are on node {id}, which has no row")));
    Ok(())
}

/// A blocked task counts exactly the tasks that it still waits for. These haven't ended, or the
/// leader must still propose `ResolveDependents` for them.
fn check_dependencies(
    rows: &dyn Rows,
    tasks: &[TaskRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let by_sequence: BTreeMap<u64, &TaskRow> =
        tasks.iter().map(|row| (row.sequence, row)).collect();
    let mut left = BTreeSet::new();
    let mut unmet = BTreeMap::<u64, u32>::new();
    for key in keys_of(rows, Table::Dependent)? {
        let first = keys::first_number(&key).unwrap_or_default();
        let last = keys::last_number(&key).unwrap_or_default();
        if first == 0 {
            left.insert(last);
            continue;
        }
        *unmet.entry(last).or_default() += 1;
        let over = by_sequence.get(&first).is_none_or(|row| is_over(row.get_task()));
        if over && !left.contains(&first) {
            violations.push(format!("16: task {last} waits for task {first}, which has ended"));
        }
    }
    for row in tasks.iter().filter(|row| !is_over(row.get_task())) {
        let task = row.get_task();
        let counted = unmet.get(&row.sequence).copied().unwrap_or_default();
        // A task that stands for a train job waits for that, too.
        if row.unmet != counted + u32::from(!task.train.is_empty()) {
            violations.push(format!(
                "16: task {} counts {} dependencies, {counted} are open",
                task.task_id, row.unmet
            ));
        }
        let may_wait = matches!(task.phase, Phase::PHASE_BLOCKED | Phase::PHASE_SUSPENDED);
        if (row.unmet > 0 && !may_wait) || (row.unmet == 0 && task.phase == Phase::PHASE_BLOCKED) {
            violations.push(format!(
                "16: task {} is {:?} with {} dependencies",
                task.task_id, task.phase, row.unmet
            ));
        }
    }
    Ok(())
}

/// The counters of an array match its bitmap, and each element before its cursor has ended or is a
/// task.
fn check_array(
    rows: &dyn Rows,
    row: &JobRow,
    tasks: &[TaskRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let id = &row.get_job().job_id;
    let mut done = 0_u64;
    let mut failed = 0_u64;
    let prefix = keys::number(row.sequence);
    let ones = |bits: &[u8]| bits.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>();
    read::each(
        rows,
        Table::ArrayChunk,
        &prefix,
        &keys::after_prefix(&prefix),
        |chunk: ArrayChunkRow| {
            done += ones(&chunk.completed);
            failed += ones(&chunk.failed);
            if chunk.completed.iter().zip(&chunk.failed).any(|(done, failed)| done & failed != 0) {
                violations.push(format!("17: an element of {id} is done and failed"));
            }
            true
        },
    )?;
    if (done, failed) != (row.elements_completed, row.elements_failed) {
        let counted = (row.elements_completed, row.elements_failed);
        violations.push(format!(
            "17: job {id} counts {counted:?} elements done and failed, its bitmap \
                           has {done}, {failed}"
        ));
    }
    let open = tasks
        .iter()
        .filter(|task| task.job_sequence == row.sequence && !is_over(task.get_task()))
        .count() as u64;
    if read::open_elements(rows, row.sequence)?.len() as u64 != open {
        violations.push(format!("17: the index of open elements of {id} doesn't match its tasks"));
    }
    if row.get_job().phase == JobPhase::JOB_RUNNING
        && done + failed + open != u64::from(row.next_element)
    {
        violations.push(format!(
            "17: {} elements of {id} were tasks, {done} are done, {failed} failed, {open} open",
            row.next_element
        ));
    }
    Ok(())
}

fn keys_of(rows: &dyn Rows, table: Table) -> Result<BTreeSet<Vec<u8>>, RowsError> {
    let mut set = BTreeSet::new();
    rows.scan(table, &[], &[], &mut |key, _| {
        set.insert(key.to_vec());
        true
    })?;
    Ok(set)
}

fn check_indexes(
    rows: &dyn Rows,
    tasks: &[TaskRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let mut wanted: BTreeMap<Table, BTreeSet<Vec<u8>>> = BTreeMap::new();
    let tables = [
        Table::TaskById,
        Table::TaskByStatus,
        Table::TaskByNode,
        Table::TaskByJob,
        Table::TaskByQueue,
    ];
    for table in tables {
        wanted.insert(table, BTreeSet::new());
    }
    let mut want = |table, key| {
        wanted.entry(table).or_default().insert(key);
    };
    for row in tasks {
        let task = row.get_task();
        want(Table::TaskById, task.task_id.clone().into_bytes());
        want(Table::TaskByStatus, keys::task_by_status(task.status, row.sequence));
        if row.open_epoch != 0 {
            want(Table::TaskByNode, keys::task_by_node(&task.assigned_node_id, row.sequence));
        }
        if row.job_sequence != 0 {
            want(Table::TaskByJob, keys::pair(row.job_sequence, row.sequence));
        }
        if !task.queue.is_empty() {
            want(Table::TaskByQueue, keys::task_by_queue(&task.queue, row.sequence));
        }
    }
    for (table, keys) in wanted {
        if keys != keys_of(rows, table)? {
            violations.push(format!("0: {table:?} doesn't match the tasks"));
        }
    }
    Ok(())
}

fn check_job(
    rows: &dyn Rows,
    row: &JobRow,
    tasks: &[TaskRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let job = row.get_job();
    let id = &job.job_id;
    let open = tasks
        .iter()
        .filter(|task| task.job_sequence == row.sequence && !is_over(task.get_task()))
        .count();
    if row.open_tasks != open as u64 {
        violations.push(format!("0: job {id} counts {} open tasks and has {open}", row.open_tasks));
    }
    if dag::is_graph(job.get_spec()) && job.phase == JobPhase::JOB_COMPLETED && open > 0 {
        violations.push(format!("16: pipeline {id} is completed, and has {open} open steps"));
    }
    if job.has_model && job.rounds_committed != job.model_version {
        violations.push(format!(
            "6: job {id} has model {} after {} rounds",
            job.model_version, job.rounds_committed
        ));
    }
    let rounds = crate::round_policy::RoundPolicy::from_job(row).rounds;
    let is_done = job.rounds_committed == rounds || job.stopped;
    let has_outputs = raftgrid_proto::outputs::declared(job.get_spec().get_task()).next().is_some();
    let waits_for_trainers = has_outputs || job.pins_shards || row.restarts_trainers;
    let fits_phase = match job.phase {
        JobPhase::JOB_COMPLETED => is_done,
        JobPhase::JOB_STORING => is_done && (row.awaits_model || (waits_for_trainers && open > 0)),
        JobPhase::JOB_FAILED | JobPhase::JOB_CANCELLED => {
            !is_done || waits_for_trainers || row.awaits_model
        }
        _ => !is_done,
    };
    if job.get_spec().has_train() && !fits_phase {
        violations.push(format!(
            "6: job {id} is {:?} after {} of {rounds} rounds",
            job.phase, job.rounds_committed
        ));
    }
    if arrays::is_array(job.get_spec()) {
        check_array(rows, row, tasks, violations)?;
    }
    let prefix = keys::number(row.sequence);
    let mut list = Vec::new();
    read::each(rows, Table::Round, &prefix, &keys::after_prefix(&prefix), |round: RoundRow| {
        list.push(round);
        true
    })?;
    for round in &list {
        check_round(rows, row, round, violations)?;
    }
    rounds::check_assignments(rows, row, &list, violations)?;
    rounds::check_rules(row, &list, violations);
    rounds::check_kept(rows, row, violations)?;
    check_audit(rows, id, violations)
}

fn check_audit(rows: &dyn Rows, id: &str, violations: &mut Vec<String>) -> Result<(), RowsError> {
    if let Some(audit) = views::audit(rows, id, false)? {
        if audit.lost != 0 || audit.duplicated != 0 {
            violations.push(format!(
                "7: job {id} lost {} contributions and counts {} twice",
                audit.lost, audit.duplicated
            ));
        }
        if !audit.get_rows().fault.is_empty() {
            violations.push(format!(
                "25: job {id} does not use each row once: {}",
                audit.get_rows().fault
            ));
        }
        if !audit.ledger_hash_verified {
            violations.push(format!("6: the hash chain of job {id} doesn't match its ledger"));
        }
    }
    Ok(())
}

fn check_round(
    rows: &dyn Rows,
    job_row: &JobRow,
    round: &RoundRow,
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let job = job_row.get_job();
    let name = format!("job {} round {}", job.job_id, round.round);
    let committed = round.phase == RoundPhase::ROUND_COMMITTED;
    if committed != (round.round < job.rounds_committed) {
        violations
            .push(format!("6: {name} is {:?} after {} commits", round.phase, job.rounds_committed));
    }
    let anchor = committed && round.round + crate::limits::LEDGER_ROUNDS < job.rounds_committed;
    if anchor {
        return Ok(());
    }
    let contributions = read::contributions(rows, job_row.sequence, round.round)?;
    let accepted: Vec<&ContributionRow> =
        contributions.iter().filter(|row| !row.digest.is_empty()).collect();
    if accepted.len() != round.accepted as usize {
        violations.push(format!(
            "5: {name} counts {} contributions and has {}",
            round.accepted,
            accepted.len()
        ));
    }
    let (stored, offered): (Vec<&ContributionRow>, Vec<_>) =
        accepted.iter().partition(|row| row.artifact_id != 0);
    if offered.iter().any(|row| row.has_holder() == committed)
        || stored.iter().any(|row| row.has_holder())
    {
        violations.push(format!("7: {name} lacks a holder, or has one that it doesn't need"));
    }
    let artifacts: BTreeSet<u64> = stored.iter().map(|row| row.artifact_id).collect();
    if artifacts.len() != stored.len() {
        violations.push(format!("5: {name} counts the same bytes for two shards"));
    }
    if round.round >= job_row.retained_from_round {
        for artifact_id in artifacts {
            let row = read::artifact(rows, artifact_id)?;
            if !row.is_some_and(|row| row.state == ArtifactState::ARTIFACT_COMMITTED) {
                violations.push(format!(
                    "7: {name} counts artifact {artifact_id}, which is not committed"
                ));
            }
        }
    }
    Ok(())
}

fn check_requests(rows: &dyn Rows, violations: &mut Vec<String>) -> Result<(), RowsError> {
    let kept = keys_of(rows, Table::Request)?;
    let mut aged = BTreeSet::new();
    rows.scan(Table::RequestByAge, &[], &[], &mut |_, key| {
        aged.insert(key.to_vec());
        true
    })?;
    let counted = read::meta(rows)?.request_rows;
    if kept != aged || kept.len() as u64 != counted {
        violations.push(format!(
            "0: there are {} saved replies, {} in the index by age, counted are {counted}",
            kept.len(),
            aged.len()
        ));
    }
    Ok(())
}
