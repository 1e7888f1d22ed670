//! Code bundles: tar artifacts that are fetched and unpacked once per machine and copied for each
//! attempt.
//!
//! A bundle contains no links, devices or paths outside its folder. Its folder gets its final name
//! only when it is complete. An attempt runs in a copy, so that files it writes next to its code
//! never reach another attempt.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use raftgrid_base::hex;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::exit_code;
use raftgrid_proto::limits::{BUNDLE_DEPTH_MAX, BUNDLE_ENTRIES_MAX, BUNDLE_UNPACKED_BYTES_MAX};
use raftgrid_proto::v1::ArtifactInfo;

use super::folders;
use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::limits::BUNDLES_KEPT;
use crate::process::task_data::SetupError;

/// Why a bundle wasn't unpacked.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// The artifact is not a tar file, or the disk failed.
    #[error("failed to unpack the bundle: {0}")]
    Io(#[from] std::io::Error),
    /// An entry isn't allowed.
    #[error("failed to unpack the bundle: `{path}` {why}")]
    Entry {
        /// The path in the tar file.
        path: String,
        /// What is wrong with the entry.
        why: &'static str,
    },
    /// The bundle exceeds a limit, which is given.
    #[error("failed to unpack the bundle: more than {0}")]
    TooLarge(String),
}

/// Unpacks a tar file into `folder`, which must exist and be empty. Accepts only files and folders
/// inside it, and limits their number and total size.
pub fn unpack(archive: impl Read, folder: &Path) -> Result<(), BundleError> {
    let mut archive = tar::Archive::new(archive);
    let mut entries = 0;
    let mut bytes_left = BUNDLE_UNPACKED_BYTES_MAX;
    for entry in archive.entries()? {
        let mut entry = entry?;
        entries += 1;
        if entries > BUNDLE_ENTRIES_MAX {
            return Err(BundleError::TooLarge(format!("{BUNDLE_ENTRIES_MAX} entries")));
        }
        let path = entry.path()?.into_owned();
        let refused = |why| BundleError::Entry { path: path.display().to_string(), why };
        if !path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
            return Err(refused("leaves the bundle's folder"));
        }
        if path.components().count() > BUNDLE_DEPTH_MAX {
            return Err(BundleError::TooLarge(format!("{BUNDLE_DEPTH_MAX} levels of folders")));
        }
        let target = folder.join(&path);
        match entry.header().entry_type() {
            tar::EntryType::Directory => fs::create_dir_all(&target)?,
            tar::EntryType::Regular | tar::EntryType::Continuous => {
                if let Some(parent) = target.parent() {
                    fs::create_dir_all(parent)?;
                }
                let executable = entry.header().mode()? & 0o111 != 0;
                // Refuse a second entry with the same name. It would replace the first one.
                let mut file = File::create_new(&target).map_err(|error| match error.kind() {
                    std::io::ErrorKind::AlreadyExists => refused("occurs twice"),
                    _ => BundleError::Io(error),
                })?;
                let copied = std::io::copy(&mut (&mut entry).take(bytes_left + 1), &mut file)?;
                bytes_left = bytes_left.checked_sub(copied).ok_or_else(|| {
                    BundleError::TooLarge(format!("{BUNDLE_UNPACKED_BYTES_MAX} bytes"))
                })?;
                file.set_permissions(fs::Permissions::from_mode(if executable {
                    0o755
                } else {
                    0o644
                }))?;
            }
            tar::EntryType::XGlobalHeader => {}
            tar::EntryType::Symlink | tar::EntryType::Link => {
                return Err(refused("is a link; put the file itself there"));
            }
            _ => return Err(refused("is neither a file nor a folder")),
        }
    }
    Ok(())
}

/// Folder of an unpacked bundle; `None` until it is unpacked.
type Slot = Arc<Mutex<Option<PathBuf>>>;

/// Bundles by their digests. `order` lists them by last use, the newest last.
#[derive(Default)]
struct BundleIndex {
    slots: BTreeMap<String, Slot>,
    order: Vec<String>,
}

/// The unpacked bundles of this machine, in one folder.
pub struct Bundles {
    folder: PathBuf,
    /// The lock of a slot makes concurrent requests for a bundle share one fetch.
    index: Mutex<BundleIndex>,
    /// Read-locked while a folder is looked up or copied, write-locked while folders are removed.
    folders: RwLock<()>,
}

impl Bundles {
    /// Starts with an empty folder, because a crash may have left partial files.
    pub fn new(folder: PathBuf) -> std::io::Result<Self> {
        folders::make_empty(&folder)?;
        Ok(Self { folder, index: Mutex::default(), folders: RwLock::default() })
    }

    /// Copies the bundle's files into the new folder `target`. Fetches and verifies the bundle
    /// first if necessary. Returns its SHA-256 in hexadecimal digits.
    ///
    /// The task must have asked for `artifact` itself, so that the cluster decides whether it may
    /// have it. After a restore, an id may mean other bytes, so only the digest finds an entry.
    pub fn copy_to(
        &self,
        artifact: &ArtifactInfo,
        control_plane: &dyn ControlPlane,
        target: &Path,
    ) -> Result<String, SetupError> {
        let name = hex::encode(&artifact.digest);
        let slot = self.slot(&name);
        {
            let _folders = self.folders.read();
            let mut slot = slot.lock();
            let source = match slot.clone().filter(|folder| folder.is_dir()) {
                Some(source) => source,
                None => slot.insert(self.fetch(artifact, control_plane)?).clone(),
            };
            drop(slot);
            copy_tree(&source, target).map_err(|error| {
                SetupError::new(
                    exit_code::OS,
                    format!("failed to copy the bundle on this worker: {error}"),
                )
            })?;
        }
        self.prune();
        Ok(name)
    }

    fn slot(&self, key: &str) -> Slot {
        let mut index = self.index.lock();
        index.order.retain(|known| known != key);
        index.order.push(key.to_owned());
        index.slots.entry(key.to_owned()).or_default().clone()
    }

    /// Removes the least recently used bundles beyond `BUNDLES_KEPT`.
    fn prune(&self) {
        let mut index = self.index.lock();
        if index.order.len() <= BUNDLES_KEPT {
            return;
        }
        // A bundle is being fetched or copied. The next attempt prunes.
        let Some(_folders) = self.folders.try_write() else { return };
        let excess = index.order.len() - BUNDLES_KEPT;
        let gone: Vec<String> = index.order.drain(..excess).collect();
        let gone: Vec<Slot> = gone.iter().filter_map(|key| index.slots.remove(key)).collect();
        for folder in gone.iter().filter_map(|slot| slot.lock().take()) {
            // The next start of the worker removes the rest.
            let _ = folders::remove(&folder);
        }
    }

    fn fetch(
        &self,
        info: &ArtifactInfo,
        control_plane: &dyn ControlPlane,
    ) -> Result<PathBuf, SetupError> {
        let artifact = &info.artifact_id;
        let disk_error = |error: std::io::Error| {
            SetupError::new(
                exit_code::OS,
                format!("failed to store the bundle on this worker: {error}"),
            )
        };
        let mut file = tempfile::tempfile_in(&self.folder).map_err(disk_error)?;
        let digest =
            control_plane.get_artifact(artifact, &mut file).map_err(|error| match error {
                ControlPlaneError::NotFound(_) => SetupError::new(
                    exit_code::NO_INPUT,
                    format!("bundle {artifact} does not exist"),
                ),
                ControlPlaneError::Denied(why) => {
                    SetupError::new(exit_code::NO_INPUT, format!("bundle {artifact}: {why}"))
                }
                other => SetupError::new(
                    exit_code::TRY_AGAIN,
                    format!("failed to fetch bundle {artifact}: {other}"),
                ),
            })?;
        if digest != info.digest {
            let why = format!("bundle {artifact} has changed during its download");
            return Err(SetupError::new(exit_code::TRY_AGAIN, why));
        }
        file.seek(SeekFrom::Start(0)).map_err(disk_error)?;
        let target = self.folder.join(hex::encode(&digest));
        if target.is_dir() {
            return Ok(target);
        }
        let unpacked = tempfile::Builder::new()
            .prefix("unpack-")
            .tempdir_in(&self.folder)
            .map_err(disk_error)?;
        unpack(std::io::BufReader::new(file), unpacked.path()).map_err(|error| {
            // A full disk says nothing about the bundle.
            let ours = matches!(&error, BundleError::Io(cause) if is_local_cause(cause.kind()));
            SetupError::new(if ours { exit_code::OS } else { exit_code::DATA }, error.to_string())
        })?;
        fs::set_permissions(unpacked.path(), fs::Permissions::from_mode(0o755))
            .map_err(disk_error)?;
        reach(Point::BundleUnpacked);
        match fs::rename(unpacked.path(), &target) {
            Ok(()) => Ok(target),
            // Another attempt was first.
            Err(_) if target.is_dir() => Ok(target),
            Err(error) => Err(disk_error(error)),
        }
    }
}

/// Whether the cause is this machine's disk.
fn is_local_cause(kind: std::io::ErrorKind) -> bool {
    use std::io::ErrorKind as Kind;
    matches!(
        kind,
        Kind::StorageFull | Kind::QuotaExceeded | Kind::ReadOnlyFilesystem | Kind::PermissionDenied
    )
}

/// Copies files and folders with their permissions. `to` must not exist. `unpack` has limited the
/// depth of the recursion.
fn copy_tree(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(
        builder: &mut tar::Builder<Vec<u8>>,
        name: &str,
        kind: tar::EntryType,
        data: &[u8],
        link: Option<&str>,
    ) {
        let mut header = tar::Header::new_gnu();
        // Write the name as bytes, because the tar crate refuses such paths.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_size(data.len() as u64);
        header.set_mode(0o755);
        if let Some(link) = link {
            header.set_link_name(link).expect("short");
        }
        header.set_cksum();
        builder.append(&header, data).expect("memory");
    }

    fn tar_of(name: &str, kind: tar::EntryType, link: Option<&str>) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        entry(&mut builder, name, kind, if link.is_some() { b"" } else { b"data" }, link);
        builder.into_inner().expect("memory")
    }

    #[test]
    fn files_and_folders_come_out_as_they_went_in() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut builder = tar::Builder::new(Vec::new());
        entry(&mut builder, "./", tar::EntryType::Directory, b"", None);
        entry(&mut builder, "./sub/a.py", tar::EntryType::Regular, b"print(1)", None);
        unpack(&builder.into_inner().expect("memory")[..], folder.path()).expect("harmless");
        assert_eq!(fs::read(folder.path().join("sub/a.py")).expect("there"), b"print(1)");
    }

    #[test]
    fn nothing_is_written_outside_the_folder() {
        let outer = tempfile::tempdir().expect("a folder");
        let folder = outer.path().join("inner");
        fs::create_dir(&folder).expect("writable");
        for path in ["../x", "a/../../x", "/tmp/raftgrid-x"] {
            let refused = unpack(&tar_of(path, tar::EntryType::Regular, None)[..], &folder);
            assert!(matches!(refused, Err(BundleError::Entry { .. })), "{path}: {refused:?}");
        }
        assert!(!outer.path().join("x").exists());
    }

    #[test]
    fn deep_folders_are_refused_before_they_exist() {
        let folder = tempfile::tempdir().expect("a folder");
        let at_depth = |levels: usize| {
            let mut header = tar::Header::new_gnu();
            let mut builder = tar::Builder::new(Vec::new());
            header.set_size(0);
            header.set_mode(0o644);
            builder
                .append_data(&mut header, "d/".repeat(levels - 1) + "x", &b""[..])
                .expect("memory");
            unpack(&builder.into_inner().expect("memory")[..], folder.path())
        };
        at_depth(BUNDLE_DEPTH_MAX).expect("allowed");
        let refused = at_depth(BUNDLE_DEPTH_MAX + 1);
        assert!(matches!(refused, Err(BundleError::TooLarge(_))), "{refused:?}");
    }

    #[test]
    fn links_are_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        for kind in [tar::EntryType::Symlink, tar::EntryType::Link, tar::EntryType::Fifo] {
            let refused = unpack(&tar_of("a", kind, Some("/etc/passwd"))[..], folder.path());
            assert!(matches!(refused, Err(BundleError::Entry { .. })), "{kind:?}: {refused:?}");
        }
    }

    #[test]
    fn a_duplicate_entry_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut builder = tar::Builder::new(Vec::new());
        entry(&mut builder, "a.py", tar::EntryType::Regular, b"1", None);
        entry(&mut builder, "a.py", tar::EntryType::Regular, b"2", None);
        assert!(unpack(&builder.into_inner().expect("memory")[..], folder.path()).is_err());
    }
}
