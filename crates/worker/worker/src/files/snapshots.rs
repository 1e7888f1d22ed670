//! Downloads a snapshot of a checkpoint folder: for the next attempt, or as the input of a task.

use std::os::unix::fs::FileExt;
use std::time::Duration;

use raftgrid_base::hex;
use raftgrid_checkpoints::core::manifest::{Chunk, Manifest};
use raftgrid_checkpoints::files::restore::{Restore, missing};
use raftgrid_checkpoints::limits::CHUNK_BYTES;
use raftgrid_proto::exit_code;

use super::disk;
use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::limits::{CHUNK_TRANSFERS, SNAPSHOT_READ_PAUSE_MS, SNAPSHOT_READS_MAX};
use crate::machine::task_user::{TaskUser, act_as};
use crate::parallel;
use crate::process::control::Control;
use crate::process::task_data::{SetupError, os_error};

pub(crate) struct SnapshotDownload<'a> {
    /// That of the attempt.
    pub(crate) control_plane: &'a dyn ControlPlane,
    pub(crate) control: &'a Control,
    /// The files are written with the rights of this user.
    pub(crate) user: Option<&'a TaskUser>,
}

impl SnapshotDownload<'_> {
    pub(crate) fn manifest(&self, artifact: &str) -> Result<Manifest, SetupError> {
        let (bytes, _) = self.fetch(artifact)?;
        let invalid =
            |error| SetupError::new(exit_code::DATA, format!("artifact {artifact}: {error}"));
        Manifest::parse(&bytes).map_err(invalid)
    }

    /// Carries out a restore. Calls `make_room` with the bytes that it downloads. Returns whether
    /// it has set files aside. The code `DATA` says that the snapshot is damaged.
    pub(crate) fn restore(
        &self,
        restore: &Restore<'_>,
        make_room: &dyn Fn(u64),
    ) -> Result<bool, SetupError> {
        let failed = os_error("restore the checkpoints");
        let root = restore.root;
        let steps = act_as(self.user, || restore.prepare()).map_err(&failed)?;
        let sizes = missing(&steps).filter_map(|(_, stored)| stored.entry.file_bytes());
        let bytes = sizes.fold(0, u64::saturating_add);
        make_room(bytes);
        if !disk::fits(root.parent().unwrap_or(root), bytes) {
            let why = format!("the disk of {} has no room for {bytes} bytes", root.display());
            return Err(SetupError::new(exit_code::TRY_AGAIN, why));
        }
        for (path, stored) in missing(&steps) {
            let file = act_as(self.user, || restore.create(path)).map_err(&failed)?;
            let chunks: Vec<(u64, &Chunk)> = (0..).zip(&stored.chunks).collect();
            parallel::try_map(&chunks, CHUNK_TRANSFERS, |(index, chunk)| {
                let bytes = self.chunk(chunk)?;
                let written = file.write_all_at(&bytes, index * CHUNK_BYTES);
                written.map_err(os_error("restore the checkpoints"))
            })?;
        }
        act_as(self.user, || restore.finish(&steps)).map_err(failed)?;
        Ok(!steps.set_aside.is_empty())
    }

    fn chunk(&self, chunk: &Chunk) -> Result<Vec<u8>, SetupError> {
        let id = chunk.artifact_id;
        let (bytes, digest) = self.fetch(&id.to_string())?;
        if hex::encode(&digest) != chunk.sha256 {
            let why = format!("artifact {id} is not the chunk that its snapshot names");
            return Err(SetupError::new(exit_code::DATA, why));
        }
        Ok(bytes)
    }

    /// Returns the bytes of an artifact, and their SHA-256. It waits for the cluster, but not for
    /// an artifact that a working cluster can't read.
    fn fetch(&self, artifact: &str) -> Result<(Vec<u8>, Vec<u8>), SetupError> {
        let mut failures = 0;
        self.control.retry(|| {
            if self.control.stopped() {
                return Err(ControlPlaneError::Unavailable("the task was stopped".to_owned()));
            }
            let mut bytes = Vec::new();
            let error = match self.control_plane.get_artifact(artifact, &mut bytes) {
                Ok(digest) => return Ok(Ok((bytes, digest))),
                Err(error) => error,
            };
            let is_reachable = self.control_plane.stat_artifact(artifact).is_ok();
            failures = if is_reachable { failures + 1 } else { 0 };
            if failures < SNAPSHOT_READS_MAX {
                self.control.pause(Duration::from_millis(SNAPSHOT_READ_PAUSE_MS));
                return Err(error);
            }
            let why = format!("failed to read artifact {artifact}: {error}");
            Ok(Err(SetupError::new(exit_code::DATA, why)))
        })?
    }
}
