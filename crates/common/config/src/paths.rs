//! Checks that a start could write the paths in its settings. Nothing is created or changed.

use std::path::Path;
use std::{fs, io};

use rustix::fs::{Access, access};

use crate::{Origin, SettingsError};

/// Checks that this user can write the directory of this setting, or create it with its parents.
pub fn check_directory(setting: &Origin) -> Result<(), SettingsError> {
    check(setting, |path| {
        // A directory can't be created in the place of a broken link, so a link counts as found.
        let is_missing = |it: &Path| {
            it.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        writable_directory(path.ancestors().find(|it| !is_missing(it)).unwrap_or(path))
    })
}

/// Checks that this user can write the file of this setting, or create it in an existing directory.
pub fn check_file(setting: &Origin) -> Result<(), SettingsError> {
    check(setting, |path| match fs::metadata(path) {
        Ok(found) if found.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        Ok(_) => access(path, Access::WRITE_OK).map_err(io::Error::from),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            writable_directory(path.parent().unwrap_or(path))
        }
        Err(error) => Err(error),
    })
}

/// Calls `writable` with the absolute path, unless the setting is empty.
fn check(
    setting: &Origin,
    writable: impl FnOnce(&Path) -> io::Result<()>,
) -> Result<(), SettingsError> {
    if setting.text().is_empty() {
        return Ok(());
    }
    std::path::absolute(setting.text())
        .and_then(|path| writable(&path))
        .map_err(|error| setting.invalid(format!("this user can't write there: {error}")))
}

fn writable_directory(path: &Path) -> io::Result<()> {
    if !fs::metadata(path)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    access(path, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from)
}
