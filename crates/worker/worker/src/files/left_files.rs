//! What tasks leave on this worker: files that the cluster hasn't got, and the working folders of
//! tasks with checkpoints. They stay until their job is deleted.
//!
//! Each task that has left something has a note `NAME.json`, and perhaps a folder `NAME`. The
//! worker asks the cluster about them again and again. So it also learns of a deletion during which
//! it was away.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raftgrid_base::hex;
use raftgrid_proto::limits::FILE_OWNERS_PER_CALL_MAX;
use raftgrid_proto::v1::{FileOwner, FindOwnersRequest, Task};
use rustix::fs::{AtFlags, CWD, linkat};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::task_files::TaskFiles;
use super::undeclared::Written;
use super::{folders, workspace};
use crate::control_plane::ControlPlane;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Note {
    job_id: String,
    task_id: String,
    /// Of the task, in Unix seconds.
    created_at: i64,
    workspace: Option<PathBuf>,
    /// The last cluster that has known the task, or "". Only that one can have deleted it.
    cluster_id: String,
}

pub(crate) struct LeftFiles {
    folder: PathBuf,
    /// Held while a note changes.
    lock: Mutex<()>,
}

impl LeftFiles {
    pub(crate) fn open(folder: PathBuf) -> io::Result<Self> {
        folders::make_private(&folder)?;
        Ok(Self { folder, lock: Mutex::new(()) })
    }

    /// Keeps the files after their attempt's folder is deleted. Returns the folder that has them.
    /// They replace those of earlier attempts with the same names.
    pub(crate) fn keep(
        &self,
        task: &Task,
        files: &TaskFiles<'_>,
        written: &[Written],
    ) -> io::Result<PathBuf> {
        // A note without files is deleted, so the folder comes first.
        let folder = self.folder_of(task);
        folders::make_private(&folder)?;
        let noted = self.note(task, |_| {});
        let kept = written.iter().map(|file| keep_file(files, file, &folder.join(&file.name)));
        // One failure must not lose the other files.
        kept.fold(noted, Result::and).map(|()| folder)
    }

    pub(crate) fn note_workspace(&self, task: &Task, workspace: &Path) -> io::Result<()> {
        self.note(task, |note| note.workspace = Some(workspace.to_owned()))
    }

    /// Text from users is never part of a path.
    fn folder_of(&self, task: &Task) -> PathBuf {
        let identity = format!("{} {}", task.task_id, task.created_at);
        self.folder.join(hex::encode(&Sha256::digest(identity)[..8]))
    }

    fn note(&self, task: &Task, change: impl FnOnce(&mut Note)) -> io::Result<()> {
        let path = self.folder_of(task).with_extension("json");
        let _held = self.lock.lock();
        let mut note = read(&path).unwrap_or_else(|| Note {
            job_id: task.job_id.clone(),
            task_id: task.task_id.clone(),
            created_at: task.created_at,
            ..Note::default()
        });
        change(&mut note);
        write(&path, &note)
    }

    fn notes(&self) -> Vec<(PathBuf, Note)> {
        let paths = fs::read_dir(&self.folder).into_iter().flatten().flatten().map(|it| it.path());
        let paths = paths.filter(|path| path.extension().is_some_and(|ending| ending == "json"));
        paths.filter_map(|path| read(&path).map(|note| (path, note))).collect()
    }

    /// Deletes what belongs to jobs and tasks that are gone. What fails is tried again next time.
    pub(crate) fn remove_orphans(&self, control_plane: &dyn ControlPlane, node_id: &str) {
        let mut notes = self.notes();
        notes.retain(|(path, _)| !self.remove_if_empty(path));
        for some in notes.chunks(FILE_OWNERS_PER_CALL_MAX) {
            let owners = some.iter().map(|(_, note)| note.owner()).collect();
            let request =
                FindOwnersRequest { node_id: node_id.into(), owners, ..Default::default() };
            let Ok(found) = control_plane.find_owners(&request) else { return };
            for ((path, note), exists) in some.iter().zip(found.exists) {
                if exists && note.cluster_id != found.cluster_id {
                    self.adopt(path, &found.cluster_id);
                } else if !exists && ["", &found.cluster_id].contains(&note.cluster_id.as_str()) {
                    note.workspace.iter().for_each(|it| workspace::remove_unused(it));
                    let _ = folders::remove(&path.with_extension(""));
                }
            }
        }
    }

    /// Deletes the working folders that no attempt uses. The cluster has their checkpoints.
    pub(crate) fn remove_workspaces(&self) {
        let workspaces = self.notes().into_iter().filter_map(|(_, note)| note.workspace);
        workspaces.for_each(|path| workspace::remove_unused(&path));
    }

    fn adopt(&self, path: &Path, cluster_id: &str) {
        let _held = self.lock.lock();
        if let Some(note) = read(path) {
            let _ = write(path, &Note { cluster_id: cluster_id.to_owned(), ..note });
        }
    }

    /// Deletes a note if its files are gone, and returns whether it did.
    fn remove_if_empty(&self, path: &Path) -> bool {
        let _held = self.lock.lock();
        let has_workspace = read(path).and_then(|it| it.workspace).is_some_and(|it| it.exists());
        !has_workspace && !path.with_extension("").exists() && fs::remove_file(path).is_ok()
    }
}

impl Note {
    fn owner(&self) -> FileOwner {
        FileOwner {
            job_id: self.job_id.clone(),
            task_id: self.task_id.clone(),
            created_at: self.created_at,
            ..FileOwner::default()
        }
    }
}

fn read(path: &Path) -> Option<Note> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn write(path: &Path, note: &Note) -> io::Result<()> {
    raftgrid_os::durable::replace(path, &serde_json::to_vec(note)?)
}

/// A second name needs no space. Only a file on another disk is copied.
fn keep_file(files: &TaskFiles<'_>, file: &Written, target: &Path) -> io::Result<()> {
    let pinned = files.pin(&file.path)?;
    folders::make_private(target.parent().unwrap_or(target))?;
    folders::remove(target)?;
    if linkat(CWD, pinned.path(), CWD, target, AtFlags::SYMLINK_FOLLOW).is_ok() {
        return Ok(());
    }
    io::copy(&mut pinned.read()?, &mut File::create_new(target)?).map(drop)
}
