//! `manifest.json`, the list of the files of a backup.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use raftgrid_base::hex;
use raftgrid_os::digest::{Algorithm, Hasher};
use serde::{Deserialize, Serialize};

use crate::error::{BackupError, Result};

/// The newest format that this release reads.
pub const FORMAT_MAX: u64 = 7;
pub const MANIFEST: &str = "manifest.json";
pub const STATE: &str = "state";
pub const ARTIFACTS: &str = "artifacts";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateFile {
    pub name: String,
    pub bytes: u64,
    pub sha256: String,
}

impl StateFile {
    /// Reads each file in `folder`, and returns their sizes and digests, sorted by name.
    pub fn list(folder: &Path) -> io::Result<Vec<Self>> {
        let mut files = Vec::new();
        for entry in std::fs::read_dir(folder)? {
            let entry = entry?;
            files.push(Self {
                name: entry.file_name().to_string_lossy().into_owned(),
                bytes: entry.metadata()?.len(),
                sha256: hex_digest(&entry.path(), Algorithm::Sha256)?,
            });
        }
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(files)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub artifact: u64,
    pub bytes: u64,
    #[serde(flatten)]
    pub digest: FileDigest,
}

/// The digest that an artifact has in the cluster, in hex.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileDigest {
    Sha256(String),
    Blake3(String),
}

impl FileDigest {
    pub fn hex(&self) -> &str {
        let (Self::Sha256(hex) | Self::Blake3(hex)) = self;
        hex
    }

    pub fn algorithm(&self) -> Algorithm {
        match self {
            Self::Sha256(_) => Algorithm::Sha256,
            Self::Blake3(_) => Algorithm::Blake3,
        }
    }
}

/// Contents of manifest.json.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Follows `cluster_version`, so an older release reads a backup from before an upgrade.
    format: u64,
    /// The release of raftgrid that made the backup.
    pub version: String,
    pub made_unix_s: u64,
    pub cluster_id: String,
    /// The replica that sent the snapshot.
    pub node_id: u64,
    /// Index of the last entry in the snapshot.
    pub index: u64,
    pub term: u64,
    pub cluster_version: u64,
    /// SHA-256 over all rows. An embedded service has none.
    pub state_digest: String,
    pub state: Vec<StateFile>,
    pub artifacts: Vec<Kept>,
}

impl Manifest {
    /// An empty manifest.
    pub fn made_now(unix_s: u64) -> Self {
        Self {
            format: 1,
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
    pub fn read(folder: &Path) -> Result<Self> {
        let path = folder.join(MANIFEST);
        let text = std::fs::read(&path).map_err(|error| {
            let cause = format!(
                "{} is not a complete backup: failed to read {MANIFEST}: {error}",
                folder.display()
            );
            BackupError::new(cause, "a backup that ended without an error")
        })?;
        let unknown = |cause: String| {
            BackupError::new(
                format!("{}: {cause}", path.display()),
                "a newer release, or another backup",
            )
        };
        // Another format may have other fields.
        let json: serde_json::Value =
            serde_json::from_slice(&text).map_err(|error| unknown(error.to_string()))?;
        if let Some(found) = json["format"].as_u64().filter(|it| !(1..=FORMAT_MAX).contains(it)) {
            let cause = format!(
                "the backup has format {found}, and this program reads formats 1 to {FORMAT_MAX}"
            );
            return Err(BackupError::new(cause, "a newer raftgrid"));
        }
        let manifest: Self =
            serde_json::from_value(json).map_err(|error| unknown(error.to_string()))?;
        match manifest
            .state
            .iter()
            .find(|file| Path::new(&file.name).file_name() != Some(file.name.as_ref()))
        {
            Some(file) => Err(unknown(format!("{:?} is not a plain file name", file.name))),
            None => Ok(manifest),
        }
    }

    /// Completes the backup in `folder`. Call it last, when all other files are durable.
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        for name in [STATE, ARTIFACTS] {
            File::open(folder.join(name))?.sync_all()?;
        }
        let written = Self { format: self.cluster_version.clamp(1, FORMAT_MAX), ..self.clone() };
        raftgrid_os::durable::replace(&folder.join(MANIFEST), &serde_json::to_vec_pretty(&written)?)
    }

    /// Returns false for a backup of `controld`.
    pub fn is_of_embedded_service(&self) -> bool {
        self.state_digest.is_empty()
    }

    /// Returns the size of all files, as the manifest states it.
    pub fn total_bytes(&self) -> u64 {
        let sizes = self
            .state
            .iter()
            .map(|file| file.bytes)
            .chain(self.artifacts.iter().map(|kept| kept.bytes));
        sizes.fold(0, u64::saturating_add)
    }

    /// Compares every file with its digest. Calls `each` with the size of each file.
    pub fn verify(&self, folder: &Path, each: &mut dyn FnMut(u64)) -> Result<()> {
        let state = self.state.iter().map(|file| {
            let digest = FileDigest::Sha256(file.sha256.clone());
            (folder.join(STATE).join(&file.name), file.bytes, digest)
        });
        let kept = self.artifacts.iter();
        let kept = kept.map(|it| (artifact(folder, it.artifact), it.bytes, it.digest.clone()));
        for (path, bytes, digest) in state.chain(kept) {
            let failed = |error| {
                BackupError::new(
                    format!("failed to read {}: {error}", path.display()),
                    "another backup",
                )
            };
            if !has_content(&path, bytes, &digest).map_err(failed)? {
                let cause = format!("{} is corrupt: it differs from {MANIFEST}", path.display());
                return Err(BackupError::new(cause, "another backup"));
            }
            each(bytes);
        }
        Ok(())
    }
}

/// Returns whether the folder has a manifest. A replica must not take it for its data directory.
pub fn is_backup(folder: &Path) -> bool {
    folder.join(MANIFEST).exists()
}

/// Path of an artifact.
pub fn artifact(folder: &Path, id: u64) -> PathBuf {
    folder.join(ARTIFACTS).join(id.to_string())
}

fn has_content(path: &Path, bytes: u64, digest: &FileDigest) -> io::Result<bool> {
    // A device or a pipe might never end.
    let found = std::fs::metadata(path)?;
    if !found.is_file() || found.len() != bytes {
        return Ok(false);
    }
    Ok(hex_digest(path, digest.algorithm())? == digest.hex())
}

fn hex_digest(path: &Path, algorithm: Algorithm) -> io::Result<String> {
    let mut hash = Hasher::new(algorithm);
    io::copy(&mut io::BufReader::with_capacity(1 << 20, File::open(path)?), &mut hash)?;
    Ok(hex::encode(&hash.digest()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(folder: &Path, names: &[&str]) -> Result<Manifest> {
        let file = |name: &&str| StateFile {
            name: (*name).to_owned(),
            bytes: u64::MAX,
            sha256: String::new(),
        };
        let manifest =
            Manifest { state: names.iter().map(file).collect(), ..Manifest::made_now(0) };
        std::fs::write(folder.join(MANIFEST), serde_json::to_vec(&manifest).expect("plain data"))
            .expect("writable");
        Manifest::read(folder)
    }

    #[test]
    fn a_manifest_cannot_name_a_file_outside_its_backup() {
        let folder = tempfile::tempdir().expect("a folder");
        for name in ["/dev/zero", "../x", "..", "a/b", "a/", ""] {
            assert!(
                written(folder.path(), &[name]).expect_err(name).cause.contains("plain file name")
            );
        }
    }

    #[test]
    fn huge_sizes_and_endless_files_are_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::create_dir(folder.path().join(STATE)).expect("writable");
        std::os::unix::fs::symlink("/dev/zero", folder.path().join("state/a")).expect("writable");
        let manifest = written(folder.path(), &["a", "b"]).expect("it is well-formed");
        assert_eq!(manifest.total_bytes(), u64::MAX);
        assert!(
            manifest
                .verify(folder.path(), &mut |_| ())
                .expect_err("a device")
                .cause
                .contains("is corrupt")
        );
    }
}
