//! Invariants of groups and tokens.

use std::collections::BTreeMap;

use protobuf::Message;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{
    AccessRole, ArtifactRow, GroupRow, JobRow, KvLeaseRow, KvRow, ScheduleRow, TaskRow, TokenRow,
};

use crate::quota_usage::{Counted, Resource};
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::tables::GroupTable;

type Sums = BTreeMap<(String, Resource), u64>;

fn add(sums: &mut Sums, row: &impl Counted) {
    if GroupTable::is_counted(row.group()) {
        let usage = row.usage();
        for resource in Resource::ALL.into_iter().filter(|resource| resource.amount(&usage) != 0) {
            *sums.entry((row.group().to_owned(), resource)).or_default() += resource.amount(&usage);
        }
    }
}

fn add_table<R: Counted + Message>(
    sums: &mut Sums,
    rows: &dyn Rows,
    table: Table,
) -> Result<(), RowsError> {
    read::each(rows, table, &[], &[], |row: R| {
        add(sums, &row);
        true
    })
}

/// Adds up what the rows of each group use.
pub(crate) fn group_usage(rows: &dyn Rows) -> Result<Sums, RowsError> {
    let mut sums = Sums::new();
    add_table::<TaskRow>(&mut sums, rows, Table::Task)?;
    add_table::<JobRow>(&mut sums, rows, Table::Job)?;
    add_table::<ScheduleRow>(&mut sums, rows, Table::Schedule)?;
    add_table::<ArtifactRow>(&mut sums, rows, Table::Artifact)?;
    add_table::<KvRow>(&mut sums, rows, Table::Kv)?;
    add_table::<KvLeaseRow>(&mut sums, rows, Table::KvLease)?;
    Ok(sums)
}

/// Invariant 22: what is counted for a group is the sum of what its rows use.
pub(super) fn check_usage(rows: &dyn Rows, violations: &mut Vec<String>) -> Result<(), RowsError> {
    let sums = group_usage(rows)?;
    let mut counted = Sums::new();
    read::each(rows, Table::Group, &[], &[], |row: GroupRow| {
        let group = row.get_group();
        counted.extend(
            Resource::ALL.map(|it| ((group.group.clone(), it), it.amount(group.get_usage()))),
        );
        true
    })?;
    counted.retain(|_, amount| *amount != 0);
    if counted != sums {
        violations.push(format!("22: the groups use {sums:?}, counted are {counted:?}"));
    }
    Ok(())
}

/// Invariant 23: a task has the principal of its job, and the versions of a name have one group.
pub(super) fn check_owners(
    rows: &dyn Rows,
    tasks: &[TaskRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let mut jobs: BTreeMap<u64, String> = BTreeMap::new();
    for job in super::read_jobs(rows)? {
        jobs.insert(job.sequence, job.get_job().principal.clone());
    }
    for row in tasks {
        if jobs
            .get(&row.job_sequence)
            .is_some_and(|principal| *principal != row.get_task().principal)
        {
            violations.push(format!(
                "23: task {} has another principal than its job",
                row.get_task().task_id
            ));
        }
    }
    let mut names: BTreeMap<String, String> = BTreeMap::new();
    read::each(rows, Table::Artifact, &[], &[], |row: ArtifactRow| {
        let group = group_of(&row.principal);
        for name in row.get_names() {
            if names.insert(name.name.clone(), group.to_owned()).is_some_and(|other| other != group)
            {
                violations
                    .push(format!("23: the name {} has versions of several groups", name.name));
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
