//! Makes the data directories of a new cluster from a backup, without a running cluster. The
//! operator copies each directory to its machine and starts it as a bootstrap member.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use age::Identity;
use raftgrid_backup_files::{Kept, Manifest, STATE, artifact};
use raftgrid_base::{BoxError, hex};
use raftgrid_config::bootstrap;
use raftgrid_fragments::{FragmentStore, placement};
use raftgrid_proto::v1::{ArtifactRow, MemberRow};
use raftgrid_recovery::{Restoration, RestoreFile, Restored, new_cluster_id, restore};
use raftgrid_state_machine::{CLUSTER_VERSION, force_new_cluster};
use raftgrid_store::{Disk, StoreError, origin_of};
use raftgrid_store_rocks::RocksDisk;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Output, Progress};

use crate::copy::{failure, now_unix_s};

const PIECE_BYTES: usize = 1 << 20;
/// The file number of a plain copy.
const COPY: u64 = 0;

/// The cluster that a backup becomes.
pub struct NewCluster<'a> {
    pub name: &'a str,
    /// At least one, sorted by id.
    pub members: &'a [MemberRow],
    /// Gets a directory `controld-ID` for each member.
    pub into: &'a Path,
    /// Whether its id shows that it continues the backup's cluster, whatever its name and members.
    /// A replica of that cluster ends when it meets one of these.
    pub continues: bool,
}

/// The result of a restore.
#[derive(Debug)]
pub struct RestoredCluster {
    pub cluster_id: String,
    /// That of the backup.
    pub manifest: Manifest,
    /// The same on all replicas.
    pub state: Restored,
    /// In the order of the members.
    pub directories: Vec<PathBuf>,
}

impl NewCluster<'_> {
    /// Fails if the directory of a member isn't empty, or the backup doesn't match its manifest.
    pub fn restore(
        &self,
        backup: &Path,
        identities: &[Box<dyn Identity>],
        output: Output,
    ) -> Result<RestoredCluster> {
        let directories: Vec<PathBuf> =
            self.members.iter().map(|row| directory(self.into, row.node_id)).collect();
        if let Some(dir) =
            directories.iter().find(|dir| fs::read_dir(dir).is_ok_and(|mut it| it.next().is_some()))
        {
            return Err(Failure::new(format!("{} is not empty", dir.display()), "another --into"));
        }
        fs::create_dir_all(self.into).map_err(|error| failed(self.into, error))?;
        let opened = raftgrid_backup_files::open(backup, identities, self.into).map_err(failure)?;
        let manifest = checked_manifest(output, opened.folder())?;
        let origin = match self.continues {
            true => origin_of(&manifest.cluster_id).to_owned(),
            false => bootstrap::cluster_id(self.name, &ids(self.members)),
        };
        let shared = BootstrapMembers::new(origin, self.members, opened.folder(), &manifest);
        let make =
            |(id, dir): (&u64, &PathBuf)| shared.make(*id, dir).map_err(|error| failed(dir, error));
        let mut states =
            shared.ids.iter().zip(&directories).map(make).collect::<Result<Vec<_>>>()?;
        let state = states.pop().ok_or_else(|| failed(self.into, "the cluster has no member"))?;
        if states.iter().any(|other| *other != state) {
            return Err(failed(
                self.into,
                "the states of the replicas differ, which is a bug of raftgrid",
            ));
        }
        Ok(RestoredCluster { cluster_id: shared.cluster_id, manifest, state, directories })
    }
}

/// Reads the manifest of the backup in `folder`, and compares every file with it.
pub(crate) fn checked_manifest(output: Output, folder: &Path) -> Result<Manifest> {
    let manifest = Manifest::read(folder).map_err(failure)?;
    if manifest.is_of_embedded_service() {
        let cause = "the backup is that of an embedded service";
        return Err(Failure::new(cause, "Replica::restore, in that service's program"));
    }
    if manifest.cluster_version > CLUSTER_VERSION {
        let cause = format!(
            "the backup has cluster version {}, and this gridctl knows versions up to \
             {CLUSTER_VERSION}",
            manifest.cluster_version
        );
        return Err(Failure::new(
            cause,
            "gridctl and controld of the release that made the backup, or newer",
        ));
    }
    let progress = Progress::bytes("verifying", output);
    let mut done = 0;
    let all = manifest.total_bytes();
    let verified = manifest.verify(folder, &mut |bytes| {
        done += bytes;
        progress.set(done, all);
    });
    progress.finish();
    verified.map(|()| manifest).map_err(failure)
}

/// Restores the backup in `folder` as a cluster of one replica that is never started.
pub(crate) fn rehearse(folder: &Path, manifest: &Manifest, into: &Path) -> Result<()> {
    let raft_address = "localhost:1".to_owned();
    let client_address = "localhost:2".to_owned();
    let members = [MemberRow { node_id: 1, raft_address, client_address, ..MemberRow::default() }];
    let failed = |error: StoreError| {
        Failure::new(
            format!("failed to restore it: {error}"),
            "more space in TMPDIR, or another backup",
        )
    };
    BootstrapMembers::new("rehearsal".to_owned(), &members, folder, manifest)
        .make(1, &directory(into, 1))
        .map(drop)
        .map_err(failed)
}

fn failed(path: &Path, cause: impl Display) -> Failure {
    Failure::new(
        format!("failed to restore into {}: {cause}", path.display()),
        "an empty --into with enough space, or another backup",
    )
}

fn ids(members: &[MemberRow]) -> Vec<u64> {
    members.iter().map(|row| row.node_id).collect()
}

fn directory(into: &Path, node: u64) -> PathBuf {
    into.join(format!("controld-{node}"))
}

/// What all replicas of the new cluster share.
struct BootstrapMembers<'a> {
    cluster_id: String,
    bootstrap_id: String,
    members: &'a [MemberRow],
    ids: Vec<u64>,
    unix_s: u64,
    folder: &'a Path,
    manifest: &'a Manifest,
}

impl<'a> BootstrapMembers<'a> {
    fn new(
        bootstrap_id: String,
        members: &'a [MemberRow],
        folder: &'a Path,
        manifest: &'a Manifest,
    ) -> Self {
        let ids = ids(members);
        let cluster_id = new_cluster_id(&bootstrap_id, RocksDisk::new().nonce());
        Self { cluster_id, bootstrap_id, members, ids, unix_s: now_unix_s(), folder, manifest }
    }

    /// The replicas that get a copy of the artifact.
    fn holders(&self, artifact: u64) -> Vec<u64> {
        let mut holders = placement::candidates(0, &self.ids, artifact >> 16);
        holders.truncate(placement::copies(self.ids.len()));
        holders
    }

    fn make(&self, node_id: u64, dir: &Path) -> std::result::Result<Restored, StoreError> {
        let plan = Restoration {
            cluster_id: self.cluster_id.clone(),
            bootstrap_id: self.bootstrap_id.clone(),
            node_id,
            bootstrap_members: &self.ids,
            applied: (self.manifest.index, self.manifest.term),
            unix_s: self.unix_s,
            settle: &|rows| {
                force_new_cluster::replace_members(rows, self.members, &|row: &ArtifactRow| {
                    self.holders(row.artifact_id)
                })
            },
        };
        let state = self.folder.join(STATE);
        let files = self.manifest.state.iter().map(|file| {
            let path = state.join(&file.name);
            let content =
                File::open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            Ok(RestoreFile { name: file.name.clone(), content: Box::new(content) })
        });
        let bytes = || {
            let store = FragmentStore::open(&dir.join("blobs"))?;
            let own = self
                .manifest
                .artifacts
                .iter()
                .filter(|kept| self.holders(kept.artifact).contains(&node_id));
            own.into_iter().try_for_each(|kept| put(&store, self.folder, kept))
        };
        restore(RocksDisk::new(), dir, &plan, files, bytes)
    }
}

/// Stores a copy of an artifact and checks its digest.
fn put(store: &FragmentStore, folder: &Path, kept: &Kept) -> std::result::Result<(), BoxError> {
    let path = artifact(folder, kept.artifact);
    let unreadable = |error: std::io::Error| format!("{}: {error}", path.display());
    let mut file = File::open(&path).map_err(unreadable)?;
    let mut writer = store.create()?.hashed_with(kept.digest.algorithm());
    let mut buffer = vec![0; PIECE_BYTES];
    loop {
        match file.read(&mut buffer).map_err(unreadable)? {
            0 => break,
            read => writer.write(&buffer[..read])?,
        }
    }
    let digest = writer.finish(Some(kept.bytes), None)?;
    if hex::encode(&digest) != kept.digest.hex() {
        return Err(format!("{} changed while it was read", path.display()).into());
    }
    Ok(store.keep(writer, kept.artifact, COPY)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cluster_version_is_a_format_of_directories_and_backups() {
        let formats = [raftgrid_store::FORMAT_MAX, raftgrid_backup_files::FORMAT_MAX];
        assert_eq!(formats, [CLUSTER_VERSION; 2]);
    }
}
