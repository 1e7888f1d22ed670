//! Writes one backup, as a directory or as a file.

use std::fs;
use std::path::Path;

use age::x25519::Recipient;
use raftgrid_backup_files::{Manifest, pack};
use raftgrid_client::Client;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::Output;

use crate::copy::{beside, make, write_failed};
use crate::scratch::Scratch;

/// Where a backup goes: a new directory, or a file that ends in `.tar` or `.age`.
pub struct Target<'a> {
    path: &'a Path,
    recipients: &'a [Recipient],
    as_file: bool,
    scratch: Option<Scratch>,
}

impl<'a> Target<'a> {
    /// Fails if the path exists, or if only one of its ending and `recipients` asks for encryption.
    pub fn new(path: &'a Path, recipients: &'a [Recipient]) -> Result<Self> {
        let ends_in = |wanted: &str| path.extension().is_some_and(|ending| ending == wanted);
        let encrypted = !recipients.is_empty();
        if ends_in("age") != encrypted {
            let cause = "an encrypted backup needs both --recipient and a name that ends in .age";
            return Err(Failure::usage(
                cause,
                "gridctl cluster backup NAME.tar.age --recipient KEY",
            ));
        }
        let as_file = encrypted || ends_in("tar");
        if fs::symlink_metadata(path)
            .is_ok_and(|about| as_file || !about.is_dir() || !is_empty(path))
        {
            return Err(Failure::new(format!("{} exists already", path.display()), "another name"));
        }
        // The plain text of an encrypted backup stays away from the path's directory.
        let scratch = encrypted.then(Scratch::new).transpose()?;
        Ok(Self { path, recipients, as_file, scratch })
    }

    /// Returns where the plain text of an encrypted backup is.
    pub fn scratch(&self) -> Option<&Scratch> {
        self.scratch.as_ref()
    }

    /// Copies the state and all artifacts, while the cluster runs.
    pub fn write(self, client: &Client, output: Output) -> Result<Manifest> {
        let Self { path, recipients, as_file, scratch } = self;
        if !as_file {
            return make(output, client, path);
        }
        let folder = scratch
            .as_ref()
            .map_or_else(|| beside(path, ".d"), |scratch| scratch.path().join("backup"));
        let made = make(output, client, &folder)?;
        let part = beside(path, ".part");
        let file = pack(&folder, &part, recipients).map_err(|error| write_failed(&part, &error))?;
        // The folder is the only copy until the new name is durable.
        raftgrid_os::durable::persist(&file, &part, path)
            .map_err(|error| write_failed(path, &error))?;
        fs::remove_dir_all(&folder).map_err(|error| write_failed(&folder, &error))?;
        Ok(made)
    }
}

fn is_empty(folder: &Path) -> bool {
    fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_none())
}
