//! The cache of inputs. A worker downloads each content once, and tasks get a link to it.
//!
//! The files are read-only, but that doesn't stop root. So they all get one time of modification,
//! and a census finds those that have another. The cluster is asked for each attempt, so it still
//! decides who may read an artifact.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use raftgrid_base::hex;
use raftgrid_checkpoints::core::restore::Storage;
use raftgrid_checkpoints::files::restore::Restore;
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::checkpoints::SNAPSHOT_KIND;
use raftgrid_proto::exit_code;
use raftgrid_proto::outputs::{FOLDER_KIND, FOLDER_SUFFIX};
use raftgrid_proto::v1::ArtifactInfo;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::snapshots::SnapshotDownload;
use super::{disk, folders};
use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::limits::INPUT_MISSING_MS;
use crate::machine::task_user::TaskUser;
use crate::process::control::Control;
use crate::process::task_data::{SetupError, os_error};

/// The file with an entry's `Marker`. It is written last, and touched at each use.
const MARKER: &str = "marker.json";
/// The folder of an entry that has the input under its name. Libraries look at the ending of that.
const CONTENT: &str = "content";
/// The time of modification of all cached files, in Unix seconds. Zip files can't have one
/// before 1980.
const MODIFIED_S: u64 = 946_684_800;
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct InputRequest<'a> {
    /// The path of the file or folder for the task.
    pub(crate) name: &'a str,
    pub(crate) artifact: &'a str,
    pub(crate) group: &'a str,
    pub(crate) user: Option<&'a TaskUser>,
    pub(crate) control_plane: &'a dyn ControlPlane,
    pub(crate) control: &'a Control,
}

impl InputRequest<'_> {
    /// Returns `name` as a relative path. `task_data::plan` has checked it.
    pub(crate) fn path(&self) -> PathBuf {
        raftgrid_proto::inputs::plain_path(self.name).unwrap_or_default()
    }

    /// Returns the last part of the path. Only that matters to the cache.
    fn file_name(&self) -> &str {
        raftgrid_proto::outputs::name_of(self.name)
    }

    /// Asks the cluster which artifact this input is.
    pub(crate) fn resolve(&self) -> Result<ArtifactInfo, SetupError> {
        let stat = |name: &str| self.control_plane.stat_artifact(name);
        self.ask(|| match stat(self.artifact) {
            Err(error @ ControlPlaneError::NotFound(_)) if self.artifact.contains("/outputs/") => {
                stat(&format!("{}{FOLDER_SUFFIX}", self.artifact)).or(Err(error))
            }
            answer => answer,
        })
    }

    /// Repeats a call while the cluster is unavailable.
    fn ask<T>(
        &self,
        mut call: impl FnMut() -> Result<T, ControlPlaneError>,
    ) -> Result<T, SetupError> {
        let Self { name, artifact, control, .. } = self;
        let begun_ms = boottime_ms();
        loop {
            let (code, why) = match call() {
                Ok(answer) => return Ok(answer),
                // The replica may lag behind the one that assigned the task.
                Err(ControlPlaneError::NotFound(_))
                    if boottime_ms() - begun_ms < INPUT_MISSING_MS && control.pause(PAUSE) =>
                {
                    continue;
                }
                Err(error) if error.retryable() && control.pause(PAUSE) => continue,
                Err(ControlPlaneError::NotFound(cause)) => {
                    (exit_code::NO_INPUT, format!("there is no artifact `{artifact}` ({cause})"))
                }
                Err(ControlPlaneError::Denied(why)) => (exit_code::NO_INPUT, why),
                Err(error) => (exit_code::TRY_AGAIN, error.to_string()),
            };
            return Err(SetupError::new(code, format!("input `{name}`: {why}")));
        }
    }

    /// A folder is a tar file. It stays one if the task names it so.
    pub(crate) fn is_folder(&self, info: &ArtifactInfo) -> bool {
        let is_output = info.kind == "output" && info.name.ends_with(FOLDER_SUFFIX);
        let is_packed = info.kind == FOLDER_KIND || is_output;
        (is_packed && !self.file_name().ends_with(FOLDER_SUFFIX)) || info.kind == SNAPSHOT_KIND
    }
}

/// Counts the files below a path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Census {
    /// Files with the time `MODIFIED_S`, and their bytes.
    original: (u64, u64),
    /// All entries, also folders and links.
    entries: u64,
}

impl Census {
    fn of(path: &Path) -> io::Result<Self> {
        let mut census = Self::default();
        walk(path, &mut |_, found| {
            census.entries += 1;
            if found.is_file() && found.modified()? == modified() {
                census.original = (census.original.0 + 1, census.original.1 + found.len());
            }
            Ok(())
        })?;
        Ok(census)
    }
}

fn modified() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(MODIFIED_S)
}

/// Visits a path and all that is below it. It follows no link.
fn walk(
    path: &Path,
    visit: &mut dyn FnMut(&Path, &fs::Metadata) -> io::Result<()>,
) -> io::Result<()> {
    let mut open = vec![path.to_owned()];
    while let Some(path) = open.pop() {
        let found = fs::symlink_metadata(&path)?;
        visit(&path, &found)?;
        if found.is_dir() {
            open.extend(
                fs::read_dir(&path)?
                    .map(|entry| Ok(entry?.path()))
                    .collect::<io::Result<Vec<_>>>()?,
            );
        }
    }
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct Marker {
    key: String,
    name: String,
    census: Census,
}

/// An entry of the cache. It isn't deleted while an attempt has it.
pub(crate) struct Input {
    /// The input's file or folder.
    pub(crate) path: PathBuf,
    entry: PathBuf,
    marker: Marker,
    /// It is deleted when the last attempt drops it.
    is_discarded: AtomicBool,
}

impl Input {
    fn new(entry: PathBuf, marker: Marker) -> Self {
        Self {
            path: entry.join(CONTENT).join(&marker.name),
            entry,
            marker,
            is_discarded: AtomicBool::new(false),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.marker.name
    }

    /// Whether a file was changed or deleted. New files don't count, because libraries put an index
    /// there.
    pub(crate) fn was_changed(&self) -> bool {
        !Census::of(&self.path).is_ok_and(|now| now.original == self.marker.census.original)
    }

    fn used_at(&self) -> SystemTime {
        fs::metadata(self.entry.join(MARKER))
            .and_then(|it| it.modified())
            .unwrap_or(SystemTime::UNIX_EPOCH)
    }

    fn discard(self: Arc<Self>) {
        self.is_discarded.store(true, Ordering::SeqCst);
        // Without it, the next start of the worker deletes the rest.
        let _ = fs::remove_file(self.entry.join(MARKER));
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        if *self.is_discarded.get_mut() {
            let _ = folders::remove(&self.entry);
        }
    }
}

/// Its lock makes attempts that need the same input share one download.
type Slot = Arc<Mutex<Option<Arc<Input>>>>;

pub(crate) struct Inputs {
    folder: PathBuf,
    /// For the entries that no attempt uses.
    bytes_max: u64,
    slots: Mutex<BTreeMap<String, Slot>>,
}

impl Inputs {
    /// Keeps the complete entries of an earlier worker.
    pub(crate) fn open(folder: PathBuf, bytes_max: u64) -> io::Result<Self> {
        folders::make_private(&folder)?;
        let mut slots = BTreeMap::new();
        for entry in fs::read_dir(&folder)?.flatten().map(|entry| entry.path()) {
            let marker = fs::read(entry.join(MARKER))
                .ok()
                .and_then(|it| serde_json::from_slice::<Marker>(&it).ok());
            match marker.filter(|marker| !slots.contains_key(&marker.key)) {
                Some(marker) => {
                    slots.insert(
                        marker.key.clone(),
                        Arc::new(Some(Input::new(entry, marker).into()).into()),
                    );
                }
                None => {
                    let _ = folders::remove(&entry);
                }
            }
        }
        Ok(Self { folder, bytes_max, slots: Mutex::new(slots) })
    }

    /// Returns the input with the digest of `info`, and downloads it first if necessary. Calls
    /// `make_room` with the bytes for that.
    pub(crate) fn get(
        &self,
        request: &InputRequest<'_>,
        info: &ArtifactInfo,
        make_room: &dyn Fn(u64),
    ) -> Result<Arc<Input>, SetupError> {
        let readers = request.user.map(|user| user.gid);
        let is_folder = request.is_folder(info);
        // A derived model may have no SHA-256 yet.
        let content = if info.digest.is_empty() {
            info.artifact_id.clone()
        } else {
            hex::encode(&info.digest)
        };
        let name = request.file_name();
        let key = format!("{} {readers:?} {is_folder} {content} {name}", request.group);
        let key = hex::encode(&Sha256::digest(key)[..16]);
        let slot = self.slots.lock().entry(key.clone()).or_default().clone();
        let mut slot = loop {
            match slot.try_lock_for(PAUSE) {
                Some(slot) => break slot,
                None if request.control.stopped() => {
                    return Err(SetupError::new(exit_code::TRY_AGAIN, "stopped"));
                }
                None => {}
            }
        };
        if let Some(changed) = slot
            .take_if(|input| !Census::of(&input.path).is_ok_and(|now| now == input.marker.census))
        {
            changed.discard();
        }
        if let Some(input) = slot.as_ref() {
            // Best effort: the time only determines the order of removal.
            let _ = File::open(input.entry.join(MARKER))
                .and_then(|file| file.set_modified(SystemTime::now()));
            return Ok(input.clone());
        }
        let bytes = info.total_bytes.saturating_mul(if is_folder { 2 } else { 1 });
        make_room(bytes);
        if !disk::fits(&self.folder, bytes) {
            let why = format!(
                "input `{}`: the disk of this worker has no room for {bytes} bytes",
                request.name
            );
            return Err(SetupError::new(exit_code::TRY_AGAIN, why));
        }
        let entry = self.folder.join(crate::random::random_token());
        let input = download(request, info, &entry, key, make_room).inspect_err(|_| {
            let _ = folders::remove(&entry);
        })?;
        Ok(slot.insert(Arc::new(input)).clone())
    }

    /// Deletes the entries that were used longest ago, while there are too many bytes or the disk
    /// `is_short`.
    pub(crate) fn prune(&self, is_short: &dyn Fn() -> bool) {
        let mut slots = self.slots.lock();
        slots.retain(|_, slot| Arc::strong_count(slot) > 1 || slot.lock().is_some());
        let is_unused = |input: &mut Arc<Input>| Arc::strong_count(input) == 1;
        let describe = |slot: &Slot| {
            let mut locked = slot.try_lock()?;
            let input = locked.as_mut().filter(|input| Arc::strong_count(input) == 1)?;
            Some((input.used_at(), input.marker.census.original.1, slot.clone()))
        };
        let mut unused: Vec<(SystemTime, u64, Slot)> =
            slots.values().filter_map(describe).collect();
        drop(slots);
        unused.sort_by_key(|(used_at, ..)| *used_at);
        let mut total: u64 = unused.iter().map(|(_, bytes, _)| bytes).sum();
        for (_, bytes, slot) in unused {
            if total <= self.bytes_max && !is_short() {
                return;
            }
            total -= bytes;
            if let Some(input) = slot.try_lock().and_then(|mut slot| slot.take_if(is_unused)) {
                input.discard();
            }
        }
    }
}

/// A file that takes no more bytes when the attempt is stopped.
struct Download<'a>(&'a mut File, &'a Control);

impl Write for Download<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.1.stopped() { Err(io::Error::other("stopped")) } else { self.0.write(data) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn download(
    request: &InputRequest<'_>,
    info: &ArtifactInfo,
    entry: &Path,
    key: String,
    make_room: &dyn Fn(u64),
) -> Result<Input, SetupError> {
    let failed = os_error("store an input");
    let received = entry.join("received");
    folders::make_private(entry).map_err(&failed)?;
    if info.kind == SNAPSHOT_KIND {
        let InputRequest { control_plane, control, .. } = *request;
        let download = SnapshotDownload { control_plane, control, user: None };
        let manifest = &download.manifest(&info.artifact_id)?.with_all_variants();
        download.restore(
            &Restore { root: &received, manifest, storage: Storage::Private },
            make_room,
        )?;
        return seal(request, entry, &received, key).map_err(failed);
    }
    let mut file = File::create_new(&received).map_err(&failed)?;
    let digest = request.ask(|| {
        file.set_len(0)
            .and_then(|()| file.rewind())
            .map_err(|error| ControlPlaneError::Internal(error.to_string()))?;
        request
            .control_plane
            .get_artifact(&info.artifact_id, &mut Download(&mut file, request.control))
    })?;
    if !info.digest.is_empty() && digest != info.digest {
        let why = format!("input `{}`: the cluster sent other bytes than it named", request.name);
        return Err(SetupError::new(exit_code::TRY_AGAIN, why));
    }
    let content = match request.is_folder(info) {
        false => received,
        true => unpack(&received).map_err(|error| match error.kind() {
            io::ErrorKind::StorageFull => failed(error),
            _ => SetupError::new(
                exit_code::DATA,
                format!("input `{}`: failed to unpack it: {error}", request.name),
            ),
        })?,
    };
    seal(request, entry, &content, key).map_err(failed)
}

/// Returns the folder that the tar file has at its top, or else one with all its entries.
fn unpack(tar: &Path) -> io::Result<PathBuf> {
    let folder = tar.with_file_name("unpacked");
    tar::Archive::new(io::BufReader::new(File::open(tar)?)).unpack(&folder)?;
    fs::remove_file(tar)?;
    Ok(match &fs::read_dir(&folder)?.take(2).collect::<io::Result<Vec<_>>>()?[..] {
        [only] if only.file_type()?.is_dir() => only.path(),
        _ => folder,
    })
}

/// Moves the content to its place, makes it read-only and durable, and writes the marker.
fn seal(
    request: &InputRequest<'_>,
    entry: &Path,
    content: &Path,
    key: String,
) -> io::Result<Input> {
    let path = entry.join(CONTENT).join(request.file_name());
    fs::create_dir(entry.join(CONTENT))?;
    fs::set_permissions(
        content,
        Permissions::from_mode(if content.is_dir() { 0o700 } else { 0o600 }),
    )?;
    fs::rename(content, &path)?;
    walk(&entry.join(CONTENT), &mut |path, found| {
        if found.is_symlink() {
            return Ok(());
        }
        let is_executable = found.is_dir() || found.permissions().mode() & 0o100 != 0;
        fs::set_permissions(
            path,
            Permissions::from_mode(if is_executable { 0o555 } else { 0o444 }),
        )?;
        File::open(path)?.set_modified(modified())
    })?;
    if let Some(user) = request.user {
        user.let_through(entry)?;
    }
    let marker = Marker { key, name: request.file_name().to_owned(), census: Census::of(&path)? };
    match path.is_dir() {
        true => rustix::fs::syncfs(File::open(entry)?)?,
        false => File::open(&path)?.sync_all()?,
    }
    raftgrid_os::durable::replace_private(&entry.join(MARKER), &serde_json::to_vec(&marker)?)?;
    Ok(Input::new(entry.to_owned(), marker))
}
