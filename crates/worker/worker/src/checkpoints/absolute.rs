//! A checkpoint folder at an absolute path. Several members may share it, and people may keep their
//! own files in it.
//!
//! Two files are beside the folder, because some programs refuse one with unknown files: the claim,
//! and the record of the job's own files.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use raftgrid_checkpoints::core::listing::Entries;
use raftgrid_checkpoints::core::record::Record;
use raftgrid_checkpoints::core::restore::Storage;
use raftgrid_checkpoints::core::rules::Rules;
use raftgrid_checkpoints::files::local_disk::LocalDisk;
use raftgrid_checkpoints::files::restore::Restore;
use raftgrid_checkpoints::files::scan::scan;
use raftgrid_trees::Tree;
use raftgrid_trees::files::open_regular;

use super::attempt::{CheckpointAttempt, refusal};
use super::claim::{Claim, ClaimFile};
use super::download::Download;
use crate::process::task_data::{SetupError, os_error};

pub(super) struct AbsoluteFolder {
    root: PathBuf,
    /// Stands for the job.
    key: String,
    record: Record,
}

impl AbsoluteFolder {
    pub(super) fn find(attempt: CheckpointAttempt<'_>, key: &str) -> Result<Self, SetupError> {
        let root = find_root(attempt, Path::new(&attempt.spec().path))?;
        Ok(Self { root, key: key.to_owned(), record: Record::default() })
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    fn beside(&self, ending: &str) -> PathBuf {
        let name = self.root.file_name().unwrap_or_default().display();
        self.root.with_file_name(format!(".{name}.{ending}"))
    }

    fn lock(&self, attempt: CheckpointAttempt<'_>) -> Result<ClaimFile, SetupError> {
        let file = attempt.as_user(|| ClaimFile::open(&self.beside("raftgrid")));
        ClaimFile::lock(file.map_err(os_error("claim the checkpoint folder"))?, attempt.control)
    }

    /// Gives the folder the snapshot, unless another member has done that. Returns its claim.
    pub(super) fn restore(
        &mut self,
        attempt: CheckpointAttempt<'_>,
        given: &Tree,
        rules: &Rules,
        download: &Download<'_>,
    ) -> Result<Claim, SetupError> {
        let unreadable = os_error("read the checkpoint folder");
        let file = self.lock(attempt)?;
        let present = attempt.as_user(|| scan(&self.root)).map_err(&unreadable)?;
        let mut claim =
            file.read(&self.key).map_or_else(|| self.new_claim(attempt, &present), Ok)?;
        claim.nodes.insert(attempt.shared.config.node_id.clone());
        // From here on, the files are this job's.
        file.write(&claim)?;
        let is_new = claim.epoch == 0;
        self.record = if is_new { Record::default() } else { self.read_record(attempt) };
        if !claim.is_prepared(attempt)? {
            let before = self.record.clone();
            let storage = match claim.nodes.len() {
                1 => Storage::Local(&before),
                _ => Storage::Shared(&before, &claim.storage),
            };
            let wanted = || storage.wanted(&mut LocalDisk::idle(self.root.clone()), given, rules);
            let tree = attempt.as_user(wanted).map_err(&unreadable)?;
            self.write_record(attempt, before.opened(&present))
                .map_err(os_error("claim the checkpoint folder"))?;
            if !(is_new && tree.entries.is_empty()) {
                download.run(&Restore { root: &self.root, tree: &tree, storage })?;
            }
            claim = Claim { epoch: attempt.lease.epoch, members: 0, newest: tree.newest, ..claim };
        }
        claim.members += 1;
        file.write(&claim).map(|()| claim)
    }

    /// A job could take the checkpoints of another one for its own.
    fn new_claim(
        &self,
        attempt: CheckpointAttempt<'_>,
        present: &Entries,
    ) -> Result<Claim, SetupError> {
        if present.values().any(|entry| entry.file_bytes().is_some()) {
            return Err(refusal(format!(
                "{} on node {} has files that aren't from this job; move them, or choose another \
                 folder",
                self.root.display(),
                attempt.shared.config.node_id
            )));
        }
        let storage = crate::random::random_token();
        Ok(Claim { key: self.key.clone(), storage, ..Claim::default() })
    }

    /// Records what the folder has while the program runs.
    pub(super) fn note(&mut self, attempt: CheckpointAttempt<'_>, present: &Entries) {
        // Without a record, the next restore deletes nothing.
        let _ = self.write_record(attempt, self.record.updated(present, false));
    }

    /// Records that all later changes are a person's, unless another member's program may go on.
    pub(super) fn close(&mut self, attempt: CheckpointAttempt<'_>, have_all_ended: bool) {
        let Ok(file) = self.lock(attempt) else { return };
        let is_last = |claim: Claim| {
            claim.epoch == attempt.lease.epoch && (have_all_ended || claim.members == 1)
        };
        if file.read(&self.key).is_some_and(is_last)
            && let Ok(present) = attempt.as_user(|| scan(&self.root))
        {
            let _ = self.write_record(attempt, self.record.updated(&present, true));
        }
    }

    fn read_record(&self, attempt: CheckpointAttempt<'_>) -> Record {
        let file = attempt.as_user(|| open_regular(&self.beside("raftgrid-files")));
        let read = |file| serde_json::from_reader(io::BufReader::new(file)).ok();
        file.ok().and_then(read).unwrap_or_default()
    }

    fn write_record(&mut self, attempt: CheckpointAttempt<'_>, record: Record) -> io::Result<()> {
        self.record = record;
        let path = self.beside("raftgrid-files");
        attempt.as_user(|| {
            let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
            io::Write::write_all(&mut file, &serde_json::to_vec(&self.record)?)?;
            file.persist(&path).map(drop).map_err(|failed| failed.error)
        })
    }
}

fn find_root(attempt: CheckpointAttempt<'_>, path: &Path) -> Result<PathBuf, SetupError> {
    // The worker reads and writes the folder for the task, so the task must be able to.
    let is_allowed = |path: &Path| attempt.view.is_none_or(|view| view.is_all_writable(path));
    if !is_allowed(&real_path(path)) {
        let why = "isn't writable for this task; use a relative path for the checkpoints";
        return Err(refusal(format!("{} {why}", path.display())));
    }
    let resolve = || {
        let above = path.parent().unwrap_or(path);
        fs::create_dir_all(above)?;
        let name = path.file_name().unwrap_or_default();
        path.canonicalize().or_else(|_| Ok(above.canonicalize()?.join(name)))
    };
    let root = attempt.as_user(resolve).map_err(os_error(&format!("reach {}", path.display())))?;
    if is_mount_point(&root) {
        let why = "is a mount point, so workers can't tell who shares it; name a folder in it";
        return Err(refusal(format!("{} {why}", root.display())));
    }
    let is_mounted = attempt.shared.config.mounts.iter().any(|mount| root.starts_with(mount));
    if !attempt.task.get_spec().image.is_empty() && !is_mounted {
        let why = "isn't in the worker's --mounts; use a relative path for the checkpoints";
        return Err(refusal(format!("{} {why}", root.display())));
    }
    Ok(root)
}

/// Resolves the links in the part of a path that exists.
fn real_path(path: &Path) -> PathBuf {
    let resolve =
        |start: &Path| Some(start.canonicalize().ok()?.join(path.strip_prefix(start).ok()?));
    let found = path.ancestors().find_map(resolve).unwrap_or_default();
    // The rest may lead anywhere once its folders exist.
    if found.components().any(|part| part == Component::ParentDir) { "/".into() } else { found }
}

fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    device(path).is_some_and(|own| Some(own) != path.parent().and_then(device))
}
