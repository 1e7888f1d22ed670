//! The files of an attempt that are never part of an output: its token, its TMPDIR and the cache of
//! its group.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use raftgrid_base::hex;
use sha2::{Digest, Sha256};

use super::folders;
use crate::limits::TMPDIR_BYTES_MAX;
use crate::machine::task_user::TaskUser;
use crate::sandbox::plan::Plan;

/// The folder for temporary files, in the home.
pub(crate) const TMP: &str = "tmp";

pub(crate) struct Home {
    /// It is HOME if the task has its own user or an image.
    pub(crate) folder: PathBuf,
    /// Outlives the attempt. All tasks of a group share it.
    pub(crate) cache: PathBuf,
    /// `None` if the attempt has no token.
    pub(crate) access_file: Option<PathBuf>,
    /// `TMP`, or a link to it if its path is too long for sockets.
    pub(crate) tmpdir: PathBuf,
    /// `None` if the attempt isn't confined.
    pub(crate) plan: Option<Plan>,
}

impl Home {
    /// `access` is the content of the access file.
    pub(crate) fn make(
        folder: PathBuf,
        cache: PathBuf,
        access: Option<String>,
        user: Option<&TaskUser>,
    ) -> io::Result<Self> {
        folders::make_empty(&folder)?;
        let access_file = access.is_some().then(|| folder.join("access.json"));
        let mut home = Self { access_file, tmpdir: folder.join(TMP), folder, cache, plan: None };
        folders::make_private(&home.tmpdir)?;
        folders::make_private(&home.cache)?;
        if let (Some(path), Some(access)) = (&home.access_file, access) {
            fs::File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)?
                .write_all(access.as_bytes())?;
        }
        if let Some(user) = user {
            user.give_privately(&home.cache)?;
            user.give_privately(&home.folder)?;
        }
        let link = short_link(&home.folder);
        if home.tmpdir.as_os_str().len() > TMPDIR_BYTES_MAX
            && std::os::unix::fs::symlink(&home.tmpdir, &link).is_ok()
        {
            home.tmpdir = link;
        }
        Ok(home)
    }

    /// The file from which a container reads its variables.
    pub(crate) fn variables_file(&self) -> PathBuf {
        self.folder.join("variables.sh")
    }

    /// The next start of the worker deletes what is left.
    pub(crate) fn remove(folder: &Path) {
        let link = short_link(folder);
        if fs::read_link(&link).is_ok_and(|target| target.starts_with(folder)) {
            let _ = fs::remove_file(link);
        }
        let _ = folders::remove(folder);
    }
}

fn short_link(folder: &Path) -> PathBuf {
    format!(
        "/tmp/raftgrid-{}",
        hex::encode(&Sha256::digest(folder.as_os_str().as_encoded_bytes())[..8])
    )
    .into()
}
