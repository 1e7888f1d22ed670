//! A small file that says who has prepared a folder. Members that share a disk or a network file
//! system find the same one. So only the first of them prepares the folder, and they learn that
//! they share it.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use raftgrid_proto::exit_code;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use super::attempt::CheckpointAttempt;
use crate::process::control::Control;
use crate::process::task_data::{SetupError, os_error};

const LOCK_PAUSE: Duration = Duration::from_millis(50);
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Claim {
    /// Stands for the job that the folder belongs to.
    pub(super) key: String,
    /// The lease epoch of the attempt for which it is prepared. All members have the same.
    pub(super) epoch: u64,
    /// A random name of this storage.
    pub(super) storage: String,
    /// The workers that have used it.
    pub(super) nodes: BTreeSet<String>,
    /// The members of that attempt that use it.
    #[serde(default)]
    pub(super) members: u32,
    /// The checkpoint from which they resume.
    #[serde(default)]
    pub(super) newest: Option<String>,
}

/// The file of a claim, locked until it is dropped.
pub(super) struct ClaimFile(File);

impl ClaimFile {
    pub(super) fn open(path: &Path) -> io::Result<File> {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(0o600);
        options.custom_flags(flags.bits().cast_signed()).open(path)
    }

    /// Waits until no other member works on the folder.
    pub(super) fn lock(file: File, control: &Control) -> Result<Self, SetupError> {
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Self(file)),
                Err(TryLockError::WouldBlock) if control.pause(LOCK_PAUSE) => {}
                Err(TryLockError::WouldBlock) => {
                    return Err(SetupError::new(
                        exit_code::CANCELLED,
                        "stopped before it was started",
                    ));
                }
                Err(TryLockError::Error(error)) => {
                    return Err(os_error("lock the checkpoint folder")(error));
                }
            }
        }
    }

    /// Returns `None` if the folder is new, or belongs to another job.
    pub(super) fn read(&self, key: &str) -> Option<Claim> {
        let mut values =
            serde_json::Deserializer::from_reader((&self.0).take(FILE_BYTES_MAX)).into_iter();
        values.next()?.ok().filter(|claim: &Claim| claim.key == key)
    }

    /// Overwrites the claim in one step. A reader ignores the rest of a longer one.
    pub(super) fn write(&self, claim: &Claim) -> Result<(), SetupError> {
        let bytes = serde_json::to_vec(claim).expect("it has only text and numbers");
        let written = self.0.write_all_at(&bytes, 0).and_then(|()| self.0.sync_data());
        written.map_err(os_error("claim the checkpoint folder"))
    }
}

impl Claim {
    /// Whether another member has prepared the folder for this attempt.
    pub(super) fn is_prepared(&self, attempt: CheckpointAttempt<'_>) -> Result<bool, SetupError> {
        // A cluster that was restored from a backup has lower epochs again. So it decides.
        if self.epoch > attempt.lease.epoch {
            attempt.begin()?;
        }
        Ok(self.epoch == attempt.lease.epoch)
    }
}
