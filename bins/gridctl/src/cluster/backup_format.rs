//! The files of a backup: one snapshot in `state/`, its committed artifacts as `artifacts/ID`, and
//! `manifest.json`, which is written last and lists every file with its SHA-256. A backup is a
//! directory or a tar file, which may be encrypted.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use raftgrid_base::hex;
use raftgrid_dev_cluster::failure::{Failure, Result};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const FORMAT: u64 = 1;
pub(crate) const MANIFEST: &str = "manifest.json";
pub(crate) const STATE: &str = "state";
pub(crate) const ARTIFACTS: &str = "artifacts";
const PIECE_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateFile {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Kept {
    pub(crate) artifact: u64,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
}

/// Contents of manifest.json.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manifest {
    format: u64,
    /// Version of the gridctl that made the backup.
    pub(crate) version: String,
    pub(crate) made_unix_s: u64,
    pub(crate) cluster_id: String,
    /// The replica that sent the snapshot.
    pub(crate) node_id: u64,
    /// Index of the last entry in the snapshot.
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) cluster_version: u64,
    /// SHA-256 over all rows.
    pub(crate) state_digest: String,
    pub(crate) state: Vec<StateFile>,
    pub(crate) artifacts: Vec<Kept>,
}

impl Manifest {
    /// An empty manifest.
    pub(crate) fn made_now(unix_s: u64) -> Self {
        Self {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            made_unix_s: unix_s,
            cluster_id: String::new(),
            node_id: 0,
            index: 0,
            term: 0,
            cluster_version: 0,
            state_digest: String::new(),
            state: Vec::new(),
            artifacts: Vec::new(),
        }
    }

    /// Reads the manifest of the backup in `folder`.
    pub(crate) fn read(folder: &Path) -> Result<Self> {
        let path = folder.join(MANIFEST);
        let text = std::fs::read(&path).map_err(|error| {
            let cause = format!("{} is not a complete backup: failed to read {MANIFEST}: {error}", folder.display());
            Failure::new(cause, "a directory or file that gridctl cluster backup made")
        })?;
        let unknown =
            |cause: String| Failure::new(format!("{}: {cause}", path.display()), "a newer gridctl, or another backup");
        let manifest: Self = serde_json::from_slice(&text).map_err(|error| unknown(error.to_string()))?;
        match manifest.format {
            FORMAT => Ok(manifest),
            other => Err(unknown(format!("this gridctl doesn't know format {other}"))),
        }
    }

    /// Compares every file with its SHA-256. Calls `each` with the size of each file.
    pub(crate) fn verify(&self, folder: &Path, each: &mut dyn FnMut(u64)) -> Result<()> {
        let state = self.state.iter().map(|file| (folder.join(STATE).join(&file.name), file.bytes, &file.sha256));
        let kept = self.artifacts.iter().map(|it| (artifact(folder, it.artifact), it.bytes, &it.sha256));
        for (path, bytes, sha256) in state.chain(kept) {
            let (found_bytes, found) = measure(&path)?;
            if found_bytes != bytes || found != *sha256 {
                let cause = format!("{} is corrupt: it differs from {MANIFEST}", path.display());
                return Err(Failure::new(cause, "another backup"));
            }
            each(bytes);
        }
        Ok(())
    }
}

/// Path of an artifact.
pub(crate) fn artifact(folder: &Path, id: u64) -> PathBuf {
    folder.join(ARTIFACTS).join(id.to_string())
}

/// Returns size and SHA-256 of a file.
pub(crate) fn measure(path: &Path) -> Result<(u64, String)> {
    let failed = |error| Failure::new(format!("failed to read {}: {error}", path.display()), "another backup");
    let mut file = File::open(path).map_err(failed)?;
    let (mut hash, mut total) = (Sha256::new(), 0);
    let mut buffer = vec![0; PIECE_BYTES];
    loop {
        match file.read(&mut buffer).map_err(failed)? {
            0 => return Ok((total, hex::encode(&hash.finalize()))),
            read => {
                hash.update(&buffer[..read]);
                total += read as u64;
            }
        }
    }
}
