//! The cache of inputs. A worker downloads each content once, and tasks get a link to it.
//!
//! The cluster is asked for each attempt, so it still decides who may read an artifact. A tree that
//! was fetched in part is an entry too, and the next attempt continues it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};
use raftgrid_base::hex;
use raftgrid_proto::exit_code;
use raftgrid_proto::v1::ArtifactInfo;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::folders;
use super::input_files::{self, Census, allocated_bytes};
use super::input_index::{self, Donors};
use super::input_request::{InputRequest, PAUSE};
use super::input_tree::InputFetch;
use crate::control_plane::ControlPlaneError;
use crate::limits::INPUT_DONORS_MAX;
use crate::process::control::Control;
use crate::process::task_data::{SetupError, os_error};

/// The file with an entry's `Marker`. It is replaced last, and touched at each use.
const MARKER: &str = "marker.json";
/// The file of `input_index`, in the entry of a tree.
const INDEX: &str = "index";
/// The folder of an entry that has the input under its name. Libraries look at the ending of that.
const CONTENT: &str = "content";

#[derive(Clone, Serialize, Deserialize)]
struct Marker {
    key: String,
    name: String,
    /// `None` until all files are there.
    census: Option<Census>,
    /// Names the group and the user of its tasks.
    #[serde(default)]
    readers: String,
}

impl Marker {
    fn new(request: &InputRequest<'_>, info: &ArtifactInfo) -> Self {
        let readers = format!("{} {:?}", request.group, request.user.map(|user| user.gid));
        // A derived model may have no SHA-256 yet. The digest of a tree is only its writer's claim.
        let content = if info.digest.is_empty() {
            format!("{}{}", info.artifact_id, hex::encode(&info.blake3))
        } else {
            hex::encode(&info.digest)
        };
        let name = request.file_name().to_owned();
        let key = format!("{readers} {} {content} {name}", request.is_folder(info));
        Self { key: hex::encode(&Sha256::digest(key)[..16]), name, census: None, readers }
    }

    fn write(&self, entry: &Path) -> io::Result<()> {
        raftgrid_os::durable::replace_private(&entry.join(MARKER), &serde_json::to_vec(self)?)
    }

    fn path(&self, entry: &Path) -> PathBuf {
        entry.join(CONTENT).join(&self.name)
    }
}

/// An entry of the cache. It isn't deleted while an attempt has it.
pub(crate) struct Input {
    /// The input's file or folder.
    pub(crate) path: PathBuf,
    entry: PathBuf,
    marker: Marker,
    /// What it counts in the size of the cache.
    bytes: u64,
    /// It is deleted when the last attempt drops it.
    is_discarded: AtomicBool,
}

impl Input {
    fn new(entry: PathBuf, marker: Marker) -> Self {
        let path = marker.path(&entry);
        let bytes = marker.census.map_or_else(|| allocated_bytes(&path), |it| it.original.1);
        Self { path, entry, marker, bytes, is_discarded: AtomicBool::new(false) }
    }

    pub(crate) fn name(&self) -> &str {
        &self.marker.name
    }

    /// Whether a file was changed or deleted. New files don't count, because libraries put an index
    /// there.
    pub(crate) fn was_changed(&self) -> bool {
        let original = |census: Census| census.original;
        Census::of(&self.path).ok().map(original) != self.marker.census.map(original)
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
    /// Keeps the entries of an earlier worker.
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

    /// Returns the input, and downloads it first if necessary.
    pub(crate) fn get(&self, fetch: &InputFetch<'_>) -> Result<Arc<Input>, SetupError> {
        let marker = Marker::new(fetch.request, fetch.info);
        let slot = self.slots.lock().entry(marker.key.clone()).or_default().clone();
        let mut slot = lock(&slot, fetch)?;
        let has_changed = |input: &mut Arc<Input>| {
            input.marker.census.is_some_and(|then| Census::of(&input.path).ok() != Some(then))
        };
        if let Some(changed) = slot.take_if(has_changed) {
            changed.discard();
        }
        if let Some(input) = slot.clone().filter(|input| input.marker.census.is_some()) {
            drop(slot);
            // Best effort: the time only determines the order of removal.
            let _ = File::open(input.entry.join(MARKER))
                .and_then(|file| file.set_modified(SystemTime::now()));
            fetch.offer(&input.path);
            return Ok(input);
        }
        let new_entry = || self.folder.join(crate::random::random_token());
        let entry = slot.take().map_or_else(new_entry, |partial| partial.entry.clone());
        match self.download(fetch, &entry, marker.clone()) {
            Ok(input) => Ok(slot.insert(Arc::new(input)).clone()),
            Err(error) => {
                if fetch.request.control.stopped() && entry.join(MARKER).exists() {
                    *slot = Some(Arc::new(Input::new(entry, marker)));
                } else {
                    let _ = folders::remove(&entry);
                }
                Err(error)
            }
        }
    }

    fn download(
        &self,
        fetch: &InputFetch<'_>,
        entry: &Path,
        mut marker: Marker,
    ) -> Result<Input, SetupError> {
        let failed = os_error("store an input");
        let path = marker.path(entry);
        let is_begun = entry.join(MARKER).exists();
        folders::make_private(&entry.join(CONTENT)).map_err(&failed)?;
        let files = if fetch.request.is_tree(fetch.info) {
            let (open, tree) = fetch.open(entry)?;
            if !is_begun {
                InputFetch::create_folders(&tree, &path).map_err(&failed)?;
            }
            marker.write(entry).map_err(&failed)?;
            fetch.fill(&open, &tree, &path, self.donors(&marker))?;
            input_index::write(&entry.join(INDEX), &tree).map_err(&failed)?;
            tree.entries.values().filter_map(|stored| stored.entry.file_bytes()).count() as u64
        } else {
            fetch.make_room(entry, fetch.info.total_bytes)?;
            download_file(fetch.request, fetch.info, &path)?;
            input_files::stamp(&path).map_err(&failed)?;
            1
        };
        let census = seal(fetch.request, entry, &path).map_err(&failed)?;
        if census.original.0 != files {
            let why = "another task has changed a file that it shares with an earlier version";
            return Err(fetch.request.error(exit_code::TRY_AGAIN, why));
        }
        marker.census = Some(census);
        marker.write(entry).map_err(failed)?;
        Ok(Input::new(entry.to_owned(), marker))
    }

    /// Returns the files of the trees that the same tasks can read, and that are probably older
    /// versions: those with this name first, and then the newest.
    fn donors(&self, wanted: &Marker) -> Donors {
        let is_donor = |input: &Arc<Input>| {
            input.marker.census.is_some() && input.marker.readers == wanted.readers
        };
        let input_of = |slot: &Slot| slot.try_lock()?.clone();
        let mut all = Vec::from_iter(self.slots.lock().values().filter_map(input_of));
        all.retain(|input| is_donor(input) && input.entry.join(INDEX).exists());
        all.sort_by_cached_key(|input| (input.name() != wanted.name, Reverse(input.used_at())));
        let mut donors = Donors::default();
        for input in all.iter().take(INPUT_DONORS_MAX) {
            donors.add(&input.entry.join(INDEX), &input.path);
        }
        donors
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
            Some((input.used_at(), input.bytes, slot.clone()))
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

/// Waits while another attempt downloads the input.
fn lock<'a>(
    slot: &'a Slot,
    fetch: &InputFetch<'_>,
) -> Result<MutexGuard<'a, Option<Arc<Input>>>, SetupError> {
    loop {
        match slot.try_lock_for(PAUSE) {
            Some(slot) => return Ok(slot),
            None if fetch.request.control.stopped() => {
                return Err(SetupError::new(exit_code::TRY_AGAIN, "stopped"));
            }
            // That attempt may be of the same gang, and must not wait for this one.
            None => fetch.withdraw(),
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

fn download_file(
    request: &InputRequest<'_>,
    info: &ArtifactInfo,
    path: &Path,
) -> Result<(), SetupError> {
    let mut file = File::create_new(path).map_err(os_error("store an input"))?;
    let digest = request.ask(|| {
        file.set_len(0)
            .and_then(|()| file.rewind())
            .map_err(|error| ControlPlaneError::Internal(error.to_string()))?;
        request
            .control_plane
            .get_artifact(&info.artifact_id, &mut Download(&mut file, request.control))
    })?;
    if !info.digest.is_empty() && digest != info.digest {
        return Err(
            request.error(exit_code::TRY_AGAIN, "the cluster sent other bytes than it named")
        );
    }
    Ok(())
}

/// Makes the input at `path` read-only and durable.
fn seal(request: &InputRequest<'_>, entry: &Path, path: &Path) -> io::Result<Census> {
    input_files::seal(&entry.join(CONTENT))?;
    if let Some(user) = request.user {
        user.let_through(entry)?;
    }
    match path.is_dir() {
        true => rustix::fs::syncfs(File::open(entry)?)?,
        false => File::open(path)?.sync_all()?,
    }
    Census::of(path)
}
