//! Gives each member a new working folder of its own.
//!
//! Programs put absolute paths into their checkpoints, and rank 0 sends its paths to the others. So
//! the first member on each machine gets the same path, and rank 0 is always the first on its own.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use super::attempt::CheckpointAttempt;
use super::claim::ClaimFile;
use super::mailbox::Mailbox;
use crate::files::folders;
use crate::process::task_data::{SetupError, os_error};

/// The working folder of the program, in the workspace.
const CODE: &str = "code";
/// The working folder of the attempt before, while the new one is made.
const OLD_CODE: &str = "old";
/// Has the content of the files that the attempt before has restored.
const KNOWN_FILES: &str = "restored";
/// Has the copies that a member uploads.
const COPIES: &str = "copies";

/// Copies the job's code into a new folder.
pub(crate) type CopyCode<'a> = &'a dyn Fn(&Path) -> Result<(), SetupError>;

pub(super) struct WorkingFolder {
    workspace: PathBuf,
    /// Ends the names of its folders in the workspace.
    suffix: String,
}

impl WorkingFolder {
    pub(super) fn make(
        attempt: CheckpointAttempt<'_>,
        workspace: &Path,
        key: &str,
        copy_code: CopyCode<'_>,
    ) -> Result<Self, SetupError> {
        let failed = os_error("make a working folder");
        let is_first = claim_first_place(attempt, workspace, key)?;
        let suffix = if is_first { String::new() } else { format!("-{}", attempt.rank()) };
        let folder = Self { workspace: workspace.to_owned(), suffix };
        let code = folder.path();
        let old = folder.part(OLD_CODE);
        folders::remove(&old).map_err(&failed)?;
        if code.exists() {
            fs::rename(&code, &old).map_err(&failed)?;
        }
        copy_code(&code)?;
        folders::make_private(&code).map_err(&failed)?;
        folders::make_empty(&folder.copies()).map_err(&failed)?;
        if let Some(user) = attempt.user {
            user.give_privately(&code).map_err(&failed)?;
        }
        Ok(folder)
    }

    fn part(&self, name: &str) -> PathBuf {
        self.workspace.join(format!("{name}{}", self.suffix))
    }

    pub(super) fn path(&self) -> PathBuf {
        self.part(CODE)
    }

    pub(super) fn copies(&self) -> PathBuf {
        self.part(COPIES)
    }

    pub(super) fn known_files(&self) -> PathBuf {
        self.part(KNOWN_FILES)
    }

    /// Returns where a relative path is for this member, and for the first one of a machine.
    pub(super) fn locate(&self, path: &Path) -> (PathBuf, PathBuf) {
        let plain = PathBuf::from_iter(path.components().filter(|it| *it != Component::CurDir));
        (self.path().join(&plain), self.workspace.join(CODE).join(plain))
    }

    /// Deletes the folder of the attempt before. Its checkpoint folder first moves to `root`, if
    /// there is one, so that its files need no download.
    pub(super) fn finish(
        &self,
        attempt: CheckpointAttempt<'_>,
        root: Option<&Path>,
    ) -> Result<(), SetupError> {
        let old = self.part(OLD_CODE);
        if let Some(root) = root {
            // If this fails, the files are downloaded.
            let _ = attempt.as_user(|| move_in(&old.join(&attempt.spec().path), root));
        }
        folders::remove(&old).map_err(os_error("delete an old working folder"))
    }
}

/// Returns whether this member is the first one on its machine.
fn claim_first_place(
    attempt: CheckpointAttempt<'_>,
    workspace: &Path,
    key: &str,
) -> Result<bool, SetupError> {
    let mailbox = Mailbox::new(attempt);
    if attempt.rank() > 0 {
        attempt.wait_for(|| mailbox.first_place())?;
    }
    let file = ClaimFile::open(&workspace.join("code.json"));
    let file = ClaimFile::lock(file.map_err(os_error("make a working folder"))?, attempt.control)?;
    let mut claim = file.read(key).unwrap_or_default();
    let is_first = attempt.rank() == 0 || !claim.is_prepared(attempt)?;
    claim.key = key.to_owned();
    claim.epoch = attempt.lease.epoch;
    file.write(&claim)?;
    drop(file);
    if attempt.rank() == 0 {
        attempt.wait_for(|| mailbox.send_first_place().map(Some))?;
    }
    Ok(is_first)
}

/// Fails if the job's code has a folder with files at `to`.
fn move_in(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to.parent().unwrap_or(to))?;
    fs::rename(from, to)
}
