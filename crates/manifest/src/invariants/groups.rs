//! Invariants of groups and tokens.

use std::collections::BTreeMap;

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{AccessRole, ArtifactRow, ArtifactState, GroupRow, KvRow, TaskRow, TokenRow};

use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::tables::{is_over, key_bytes, key_group, GroupTable, Resource};

/// Invariant 22: what is counted for a group is the sum of its open tasks, keys and artifacts.
pub(super) fn check_usage(rows: &dyn Rows, tasks: &[TaskRow], violations: &mut Vec<String>) -> Result<(), RowsError> {
    let mut sums: BTreeMap<(String, Resource), u64> = BTreeMap::new();
    let mut add = |group: &str, resource: Resource, amount: u64| {
        if amount != 0 && GroupTable::is_counted(group) {
            *sums.entry((group.to_owned(), resource)).or_default() += amount;
        }
    };
    for task in tasks.iter().map(TaskRow::get_task) {
        add(group_of(&task.principal), Resource::OpenTasks, u64::from(!is_over(task)));
    }
    read::each(rows, Table::Kv, &[], &[], |row: KvRow| {
        add(key_group(&row.key), Resource::KeyBytes, key_bytes(&row));
        true
    })?;
    read::each(rows, Table::Artifact, &[], &[], |row: ArtifactRow| {
        if row.state != ArtifactState::ARTIFACT_DELETING {
            add(group_of(&row.principal), Resource::ArtifactBytes, row.total_bytes);
        }
        true
    })?;
    let mut counted: BTreeMap<(String, Resource), u64> = BTreeMap::new();
    read::each(rows, Table::Group, &[], &[], |row: GroupRow| {
        let group = row.get_group();
        counted.extend(Resource::ALL.map(|it| ((group.group.clone(), it), it.amount(group.get_usage()))));
        true
    })?;
    counted.retain(|_, amount| *amount != 0);
    if counted != sums {
        violations.push(format!("22: the groups use {sums:?}, counted are {counted:?}"));
    }
    Ok(())
}

/// Invariant 23: a task has the principal of its job, and the versions of a name have one group.
pub(super) fn check_owners(rows: &dyn Rows, tasks: &[TaskRow], violations: &mut Vec<String>) -> Result<(), RowsError> {
    let mut jobs: BTreeMap<u64, String> = BTreeMap::new();
    for job in super::read_jobs(rows)? {
        jobs.insert(job.sequence, job.get_job().principal.clone());
    }
    for row in tasks {
        if jobs.get(&row.job_sequence).is_some_and(|principal| *principal != row.get_task().principal) {
            violations.push(format!("23: task {} has another principal than its job", row.get_task().task_id));
        }
    }
    let mut names: BTreeMap<String, String> = BTreeMap::new();
    read::each(rows, Table::Artifact, &[], &[], |row: ArtifactRow| {
        let group = group_of(&row.principal);
        for name in row.get_names() {
            if names.insert(name.name.clone(), group.to_owned()).is_some_and(|other| other != group) {
                violations.push(format!("23: the name {} has versions of several groups", name.name));
            }
        }
        true
    })
}

/// Invariant 24: `TokenByNode` has exactly the tokens of workers.
pub(super) fn check_tokens(rows: &dyn Rows, violations: &mut Vec<String>) -> Result<(), RowsError> {
    let mut workers: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    read::each(rows, Table::Token, &[], &[], |mut row: TokenRow| {
        let token = row.take_token();
        if token.role == AccessRole::ROLE_WORKER {
            workers.push((token.node_id.into_bytes(), token.token_id.into_bytes()));
        }
        true
    })?;
    workers.sort();
    let mut indexed: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    rows.scan(Table::TokenByNode, &[], &[], &mut |node_id, token_id| {
        indexed.push((node_id.to_vec(), token_id.to_vec()));
        true
    })?;
    if workers != indexed {
        violations.push("24: TokenByNode doesn't match the tokens of workers".to_owned());
    }
    Ok(())
}
