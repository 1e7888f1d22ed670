//! Artifacts.

use protobuf::Message;
use raftgrid_proto::outputs;
use raftgrid_proto::v1::{
    ArtifactInfo, ArtifactRow, ArtifactState, ArtifactUsage, ArtifactVersion, JobPhase, UsageRow,
};

use crate::keys;
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::text_limits::parse_number;
use crate::views::{Cursor, ListError, Order, PageSize, is_in_group, page_rows};

/// A page of artifacts, oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ArtifactPage {
    /// The artifacts.
    pub artifacts: Vec<ArtifactInfo>,
    /// Token of the next page. Empty: this is the last page.
    pub next_page_token: Vec<u8>,
}

/// The row of an artifact.
pub fn artifact_row(rows: &dyn Rows, artifact_id: u64) -> Result<Option<ArtifactRow>, RowsError> {
    read::artifact(rows, artifact_id)
}

/// Visits all rows of artifacts, oldest first, until `visit` returns false.
pub fn artifact_rows(
    rows: &dyn Rows,
    visit: impl FnMut(ArtifactRow) -> bool,
) -> Result<(), RowsError> {
    read::each(rows, Table::Artifact, &[], &[], visit)
}

/// Like `artifact_rows`, starting with this id.
pub fn artifact_rows_from(
    rows: &dyn Rows,
    artifact_id: u64,
    visit: impl FnMut(ArtifactRow) -> bool,
) -> Result<(), RowsError> {
    read::each(rows, Table::Artifact, &keys::number(artifact_id), &[], visit)
}

/// Finds a committed artifact by its id, by `NAME`, `NAME@latest` or `NAME@7`, or by
/// `JOB/model`, `JOB/model@latest` or `JOB/model@7`. The models of a job hide an artifact with the
/// name `JOB/model`.
pub fn find_artifact(rows: &dyn Rows, artifact: &str) -> Result<Option<ArtifactRow>, RowsError> {
    let id = match parse_number(artifact) {
        Some(id) => Some(id),
        None => match find_model(rows, artifact)? {
            Some(id) => Some(id),
            None => named(rows, artifact)?,
        },
    };
    let Some(id) = id else { return Ok(None) };
    Ok(read::artifact(rows, id)?.filter(|row| row.state == ArtifactState::ARTIFACT_COMMITTED))
}

/// Returns the error message for an artifact that `find_artifact` doesn't find.
pub fn explain_missing_artifact(rows: &dyn Rows, artifact: &str) -> Result<String, RowsError> {
    let missing = format!("artifact {artifact} does not exist");
    if let Some(hint) = explain_missing_output(rows, artifact)? {
        return Ok(format!("{missing}: {hint}"));
    }
    let Some((job_id, version)) = artifact.split_once("/model@") else { return Ok(missing) };
    let (Some(job_row), Some(version)) = (read::job_by_id(rows, job_id)?, parse_number(version))
    else {
        return Ok(missing);
    };
    let newest = job_row.get_job().model_version;
    if version >= newest {
        return Ok(missing);
    }
    Ok(format!(
        "{missing} any more: job {job_id} is at model {newest}, and keeps only some older ones \
         (`gridctl job describe {job_id}`); to keep a model, give it a name in time with \
         `gridctl artifact tag {job_id}/model@latest NAME`"
    ))
}

fn explain_missing_output(rows: &dyn Rows, artifact: &str) -> Result<Option<String>, RowsError> {
    let Some((job_id, file)) = outputs::split(artifact) else { return Ok(None) };
    let Some(row) = read::job_by_id(rows, job_id)? else { return Ok(None) };
    let job = row.get_job();
    let is_unfinished = job.get_spec().has_train() && job.phase != JobPhase::JOB_COMPLETED;
    Ok(is_unfinished.then(|| {
        format!(
            "job {job_id} has not completed; for the file of a trainer, which may be incomplete, \
             try {job_id}/trainer-0/outputs/{file}"
        )
    }))
}

/// The artifact id of `NAME`, `NAME@latest` or `NAME@7`.
fn named(rows: &dyn Rows, artifact: &str) -> Result<Option<u64>, RowsError> {
    let (name, version) = artifact.rsplit_once('@').unwrap_or((artifact, "latest"));
    let Some(row) = read::name(rows, name)? else { return Ok(None) };
    let found = match (version, parse_number(version)) {
        ("latest", _) => row.versions.last(),
        (_, Some(version)) => row.versions.iter().find(|it| it.version == version),
        (_, None) => None,
    };
    Ok(found.map(|it| it.artifact_id))
}

/// The artifact id of `JOB/model`, `JOB/model@latest` or `JOB/model@7`.
pub(crate) fn find_model(rows: &dyn Rows, artifact: &str) -> Result<Option<u64>, RowsError> {
    let latest = artifact.strip_suffix("/model").map(|job_id| (job_id, "latest"));
    match latest.or_else(|| artifact.split_once("/model@")) {
        Some((job_id, version)) => model_id(rows, job_id, version),
        None => Ok(None),
    }
}

fn model_id(rows: &dyn Rows, job_id: &str, version: &str) -> Result<Option<u64>, RowsError> {
    let Some(job_row) = read::job_by_id(rows, job_id)? else { return Ok(None) };
    let job = job_row.get_job();
    if !job.has_model {
        return Ok(None);
    }
    let newest = parse_number(&job.model_artifact);
    match (version, parse_number(version)) {
        ("latest", _) if job_row.has_diverged => {
            model_id(rows, job_id, &job.model_version.saturating_sub(1).to_string())
        }
        ("latest", _) => Ok(newest),
        (_, Some(version)) if version == job.model_version => Ok(newest),
        (_, Some(version)) => match read::kept_round(rows, job_row.sequence, version)? {
            Some(kept) => Ok(Some(kept.model_artifact)),
            None => {
                Ok(read::round(rows, job_row.sequence, version)?.map(|round| round.model_artifact))
            }
        },
        (_, None) => Ok(None),
    }
}

/// Returns which version of its job's model the artifact is. `None` if it isn't a model, or the
/// ledger no longer has its round.
pub fn model_version_of(rows: &dyn Rows, row: &ArtifactRow) -> Result<Option<u64>, RowsError> {
    if row.kind != "model" || row.job_id.is_empty() {
        return Ok(None);
    }
    let Some(job_row) = read::job_by_id(rows, &row.job_id)? else { return Ok(None) };
    let job = job_row.get_job();
    if job.model_artifact == row.artifact_id.to_string() {
        return Ok(Some(job.model_version));
    }
    // The ledger has no gaps.
    for version in (0..job.model_version).rev() {
        match read::round(rows, job_row.sequence, version)? {
            Some(round) if round.model_artifact == row.artifact_id => return Ok(Some(version)),
            Some(_) => {}
            None => break,
        }
    }
    Ok(None)
}

/// The artifact for clients, without its names.
pub fn artifact_info(row: &ArtifactRow) -> ArtifactInfo {
    let state = match row.state {
        ArtifactState::ARTIFACT_BEGUN => "begun",
        ArtifactState::ARTIFACT_COMMITTED => "committed",
        ArtifactState::ARTIFACT_DELETING => "deleting",
    };
    ArtifactInfo {
        artifact_id: row.artifact_id.to_string(),
        name: row.name.clone(),
        kind: row.kind.clone(),
        total_bytes: row.content_bytes(),
        tree_bytes: row.tree_bytes,
        is_tree: row.is_tree,
        is_private: row.get_chunk().is_private,
        digest: row.digest.clone(),
        blake3: if row.tree_digest.is_empty() { &row.blake3 } else { &row.tree_digest }.clone(),
        holders: row.placement.clone(),
        derived: row.has_lineage(),
        state: state.to_owned(),
        principal: row.principal.clone(),
        key: String::from_utf8_lossy(&row.key).into_owned(),
        ..ArtifactInfo::default()
    }
}

/// The artifact for clients, with all its names.
pub fn artifact_with_names(row: &ArtifactRow) -> ArtifactInfo {
    let mut info = artifact_info(row);
    for name in &row.names {
        info.versions.push(ArtifactVersion {
            name: name.name.clone(),
            version: name.version,
            ..ArtifactVersion::default()
        });
    }
    info
}

/// The versions of a name, oldest first.
pub fn artifact_versions(rows: &dyn Rows, name: &str) -> Result<Vec<ArtifactInfo>, RowsError> {
    let mut found = Vec::new();
    for it in read::name(rows, name)?.map(|row| row.versions).unwrap_or_default() {
        let Some(row) = read::artifact(rows, it.artifact_id)? else { continue };
        let mut info = artifact_info(&row);
        let version = it.version;
        let created_ms = it.created_ms;
        info.name = name.to_owned();
        let version = ArtifactVersion {
            name: name.to_owned(),
            version,
            created_ms,
            ..ArtifactVersion::default()
        };
        info.versions = vec![version].into();
        found.push(info);
    }
    Ok(found)
}

/// What the artifacts of each principal take, then the fragments on each replica.
pub fn artifact_usage(rows: &dyn Rows) -> Result<Vec<ArtifactUsage>, RowsError> {
    let mut all = Vec::new();
    let mut failed = None;
    rows.scan(Table::Usage, &[], &[], &mut |key, value| match read::decode::<UsageRow>(
        Table::Usage,
        value,
    ) {
        Ok(row) => {
            let mut usage = ArtifactUsage {
                bytes: row.bytes,
                artifacts: row.artifacts,
                bytes_max: row.bytes_max,
                ..ArtifactUsage::default()
            };
            match (key.split_first(), keys::last_number(key)) {
                (Some((b'r', _)), Some(node_id)) => usage.node_id = node_id,
                (Some((_, principal)), _) => {
                    usage.principal = String::from_utf8_lossy(principal).into_owned()
                }
                (None, _) => {}
            }
            all.push(usage);
            true
        }
        Err(error) => {
            failed = Some(error);
            false
        }
    })?;
    let members = read::members_with_removed(rows)?;
    all.retain(|usage| !members.iter().any(|it| it.removed && it.node_id == usage.node_id));
    failed.map_or(Ok(all), Err)
}

/// What the fragments on a replica take, and its limit.
pub fn replica_usage(rows: &dyn Rows, node_id: u64) -> Result<UsageRow, RowsError> {
    read::usage(rows, &keys::usage_of_node(node_id))
}

/// What the artifacts of a principal take, in bytes.
pub fn principal_bytes(rows: &dyn Rows, principal: &str) -> Result<u64, RowsError> {
    Ok(read::usage(rows, &keys::usage_of_principal(principal))?.bytes)
}

/// A page of at most `limit` artifacts, in any state. 0 means the maximum.
pub fn list_artifacts(
    rows: &dyn Rows,
    group: Option<&str>,
    token: &[u8],
    limit: usize,
    order: Order,
) -> Result<ArtifactPage, ListError> {
    let cursor = Cursor::new(token, order)?;
    let limit = page_rows(limit);
    let mut page = ArtifactPage::default();
    let mut last = 0;
    let mut found = Vec::new();
    let mut size = PageSize::default();
    cursor.each(rows, Table::Artifact, |row: ArtifactRow| {
        if !is_in_group(&row.principal, group) {
            return true;
        }
        if !size.add(row.compute_size() as usize, limit) {
            page.next_page_token = keys::number(last);
            return false;
        }
        last = row.artifact_id;
        found.push(row);
        true
    })?;
    for row in &found {
        page.artifacts.push(artifact_with_names(row));
    }
    Ok(page)
}
