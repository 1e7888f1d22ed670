//! Makes a backup: copies a consistent snapshot of one replica, and every artifact that is
//! committed in it. The cluster keeps running.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use raftgrid_backup_files::{
    ARTIFACTS, BackupError, FileDigest, Kept, Manifest, STATE, StateFile, artifact,
};
use raftgrid_base::hex;
use raftgrid_client::{BackupTarget, Client, ClientError};
use raftgrid_proto::v1::{ArtifactRow, ArtifactState, BackupHead};
use raftgrid_state_machine::{Rows, RowsError, views};
use raftgrid_store::{StateRows, is_plain_name};
use raftgrid_store_rocks::RocksDisk;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Output, Progress};
use sha2::{Digest, Sha256};

/// Snapshots that one backup may take until all artifacts of a snapshot are still there.
const BACKUP_PASSES_MAX: u32 = 20;

/// Returns the time of this machine, in seconds since 1970.
pub fn now_unix_s() -> u64 {
    raftgrid_os::clock::unix_time().as_secs()
}

pub(crate) fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    PathBuf::from(name)
}

pub(crate) fn write_failed(path: &Path, error: &io::Error) -> Failure {
    failure(BackupError::write(path, error))
}

pub(crate) fn failure(error: BackupError) -> Failure {
    Failure::new(error.cause, error.hint)
}

/// Copies a snapshot, then its artifacts. If the cluster deletes one of them before it is copied,
/// as running jobs do with old gradients, a newer snapshot is taken, and only its new artifacts are
/// copied.
pub(crate) fn make(output: Output, client: &Client, folder: &Path) -> Result<Manifest> {
    let made_unix_s = now_unix_s();
    fs::create_dir_all(folder.join(ARTIFACTS)).map_err(|error| write_failed(folder, &error))?;
    let mut have: BTreeMap<u64, Kept> = BTreeMap::new();
    for _ in 0..BACKUP_PASSES_MAX {
        let mut manifest = Manifest::made_now(made_unix_s);
        let rows = snapshot(output, client, folder, &mut manifest)?;
        let wanted: BTreeSet<u64> = rows.iter().map(|row| row.artifact_id).collect();
        let missing = fetch_all(output, client, folder, rows, &mut have)?;
        if missing > 0 {
            output.note(format!(
                "the cluster deleted {missing} artifacts before they were copied; taking a \
                 newer snapshot"
            ));
            continue;
        }
        for id in have.keys().filter(|id| !wanted.contains(id)) {
            fs::remove_file(artifact(folder, *id)).map_err(|error| write_failed(folder, &error))?;
        }
        have.retain(|id, _| wanted.contains(id));
        manifest.artifacts = have.into_values().collect();
        manifest.write(folder).map_err(|error| write_failed(folder, &error))?;
        return Ok(manifest);
    }
    Err(Failure::new(
        format!("the cluster deleted artifacts before they were copied, {BACKUP_PASSES_MAX} times"),
        "again when fewer jobs run, or on a machine closer to the cluster",
    ))
}

/// Copies a snapshot into `state/`. Returns the rows of the artifacts that are committed in it.
fn snapshot(
    output: Output,
    client: &Client,
    folder: &Path,
    manifest: &mut Manifest,
) -> Result<Vec<ArtifactRow>> {
    let mut target = Files { folder: folder.join(STATE), open: None, done: Vec::new() };
    let progress = Progress::bytes("state", output);
    let head = client.backup(&mut target, &mut |done, all| progress.set(done, all));
    progress.finish();
    let head = head?;
    let unreadable = |cause: String| {
        Failure::new(
            format!("failed to read the snapshot of replica {}: {cause}", head.get_node_id()),
            "its log",
        )
    };
    let disk = RocksDisk::new()
        .open_read_only(&target.folder)
        .map_err(|error| unreadable(error.to_string()))?;
    let rows = StateRows::new(disk);
    let applied = rows.applied().map_err(|error| unreadable(error.to_string()))?;
    if applied != (head.get_index(), head.get_term()) {
        return Err(unreadable(format!(
            "its index and term are {applied:?}, not {:?}",
            (head.get_index(), head.get_term())
        )));
    }
    let failed = |error: RowsError| unreadable(error.to_string());
    head.get_cluster_id().clone_into(&mut manifest.cluster_id);
    manifest.node_id = head.get_node_id();
    (manifest.index, manifest.term) = applied;
    manifest.cluster_version = views::meta(&rows).map_err(failed)?.cluster_version;
    manifest.state_digest = hex::encode(&views::digest(&rows).map_err(failed)?);
    manifest.state = target.done;
    committed_artifacts(&rows).map_err(failed)
}

/// Returns the committed artifacts that have files. The state has the bytes or the lineage of the
/// others.
pub(crate) fn committed_artifacts(
    rows: &dyn Rows,
) -> std::result::Result<Vec<ArtifactRow>, RowsError> {
    let mut committed = Vec::new();
    let visit = |row: ArtifactRow| {
        if row.state == ArtifactState::ARTIFACT_COMMITTED && raftgrid_state_machine::has_files(&row)
        {
            committed.push(row);
        }
        true
    };
    views::artifact_rows(rows, visit)?;
    Ok(committed)
}

/// Copies the artifacts that are not in `have`. Returns how many of them the cluster has deleted.
fn fetch_all(
    output: Output,
    client: &Client,
    folder: &Path,
    rows: Vec<ArtifactRow>,
    have: &mut BTreeMap<u64, Kept>,
) -> Result<usize> {
    let progress = Progress::bytes("artifacts", output);
    let all = rows.iter().map(|row| row.total_bytes).sum();
    let mut missing = 0;
    let mut done = 0;
    // Newest first: jobs delete the oldest, so a deleted artifact is found at the end, when the
    // others are copied.
    for row in rows.iter().rev() {
        if let Entry::Vacant(place) = have.entry(row.artifact_id) {
            match fetch(client, folder, row)? {
                Some(kept) => {
                    place.insert(kept);
                }
                None => missing += 1,
            }
        }
        done += row.total_bytes;
        progress.set(done, all);
    }
    progress.finish();
    Ok(missing)
}

/// Copies an artifact. Returns None if the cluster has deleted it.
fn fetch(client: &Client, folder: &Path, row: &ArtifactRow) -> Result<Option<Kept>> {
    let path = artifact(folder, row.artifact_id);
    let part = beside(&path, ".part");
    let failed = |error: io::Error| write_failed(&path, &error);
    let mut target = File::create(&part).map_err(failed)?;
    match client.get_stored_bytes(&row.artifact_id.to_string(), &mut target) {
        Ok(head)
            if head.file_digest() == row.file_digest() && head.total_bytes == row.total_bytes => {}
        Ok(_) => {
            let cause = format!(
                "artifact {} has another size or digest than the snapshot says",
                row.artifact_id
            );
            return Err(Failure::new(
                cause,
                "gridctl artifact verify, and the logs of the replicas",
            ));
        }
        Err(ClientError::NotFound(_)) => {
            fs::remove_file(&part).map_err(failed)?;
            return Ok(None);
        }
        Err(error) => return Err(error.into()),
    }
    raftgrid_os::durable::persist(&target, &part, &path).map_err(failed)?;
    let hex = hex::encode(row.file_digest());
    let digest =
        if row.is_hashed_with_blake3() { FileDigest::Blake3(hex) } else { FileDigest::Sha256(hex) };
    Ok(Some(Kept { artifact: row.artifact_id, bytes: row.total_bytes, digest }))
}

/// Writes the files of a snapshot.
struct Files {
    folder: PathBuf,
    open: Option<(File, Sha256, u64)>,
    done: Vec<StateFile>,
}

impl BackupTarget for Files {
    fn begin(&mut self, _: &BackupHead) -> io::Result<()> {
        self.open = None;
        self.done.clear();
        match fs::remove_dir_all(&self.folder) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        fs::create_dir_all(&self.folder)
    }

    fn write(&mut self, file: &str, data: &[u8], last: bool) -> io::Result<()> {
        if !is_plain_name(file) {
            return Err(io::Error::other(format!("{file:?} is not a plain file name")));
        }
        let (mut open, mut hash, bytes) = match self.open.take() {
            Some(open) => open,
            None => (File::create_new(self.folder.join(file))?, Sha256::new(), 0),
        };
        open.write_all(data)?;
        hash.update(data);
        let bytes = bytes + data.len() as u64;
        if last {
            open.sync_all()?;
            self.done.push(StateFile {
                name: file.to_owned(),
                bytes,
                sha256: hex::encode(&hash.finalize()),
            });
        } else {
            self.open = Some((open, hash, bytes));
        }
        Ok(())
    }
}
