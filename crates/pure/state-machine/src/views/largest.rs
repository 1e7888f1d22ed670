//! What takes the most space, for a user who must delete something.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{ArtifactRow, ArtifactState};

use super::is_in_group;
use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// Returns up to `count` jobs, tasks and other artifacts of a group with their bytes, the largest
/// first. Each is a phrase such as `job digits`. This reads the rows of all artifacts.
pub fn largest(
    rows: &dyn Rows,
    group: Option<&str>,
    count: usize,
) -> Result<Vec<(String, u64)>, RowsError> {
    let mut stored = BTreeMap::new();
    let mut parents = BTreeMap::new();
    let mut chunks = BTreeSet::new();
    read::each(rows, Table::Artifact, &[], &[], |row: ArtifactRow| {
        let has_files = row.state == ArtifactState::ARTIFACT_COMMITTED && !row.has_lineage();
        if has_files && is_in_group(&row.principal, group) {
            let name = row.names.first().map_or(&row.name, |it| &it.name).clone();
            chunks.extend(row.has_chunk().then_some(row.artifact_id));
            parents.extend(row.chunks.iter().map(|chunk| (*chunk, row.artifact_id)));
            stored.insert(row.artifact_id, (row.job_id, name, row.total_bytes));
        }
        true
    })?;
    let mut sums = BTreeMap::<String, u64>::new();
    for (id, (_, _, bytes)) in &stored {
        // A chunk counts for the newest tree that keeps it.
        let top = std::iter::successors(Some(id), |id| parents.get(id)).last().unwrap_or(id);
        let (job_id, name, _) = &stored[top];
        let owner = match chunks.contains(top) {
            true => "unfinished uploads".to_owned(),
            false => owner(rows, *top, job_id, name)?,
        };
        *sums.entry(owner).or_default() += bytes;
    }
    let mut all = Vec::from_iter(sums);
    all.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    all.truncate(count);
    Ok(all)
}

/// Names what a user deletes to be rid of an artifact.
fn owner(rows: &dyn Rows, id: u64, job_id: &str, name: &str) -> Result<String, RowsError> {
    let first_part = name.split_once('/').map_or(job_id, |(first, _)| first);
    Ok(if read::job_by_id(rows, first_part)?.is_some() {
        format!("job {first_part}")
    } else if name.is_empty() {
        format!("artifact {id}")
    } else {
        format!("artifact {name}")
    })
}
