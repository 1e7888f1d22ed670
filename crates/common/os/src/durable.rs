//! Replaces and renames files durably, and makes their directories private.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use slog::{Logger, warn};

const STICKY_BIT: u32 = 0o1000;

/// Replaces the file `path`, or creates it. Its directory must exist.
///
/// After `Ok`, the file has the new content, even after a power cut. Before, and after an error, it
/// has either the old content or the new one, never a part. Calls for the same file must not
/// overlap, because each first writes `path` with `.new` appended.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let new = path.with_added_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(content)?;
    persist(&file, &new, path)
}

/// Like `replace`, but only the owner can ever read the new content.
pub fn replace_private(path: &Path, content: &[u8]) -> io::Result<()> {
    let new = path.with_added_extension("new");
    // A file that is left from an earlier call may have another mode, or be open in another
    // process.
    let _ = fs::remove_file(&new);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&new)?;
    file.write_all(content)?;
    persist(&file, &new, path)
}

/// Fsyncs and renames `file`, which was written at `from`. After `Ok`, it has its content and the
/// new name, even after a power cut.
pub fn persist(file: &File, from: &Path, to: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(from, to)?;
    let directory = to.parent().filter(|it| !it.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

/// Takes all permissions on an existing folder from the group and from others. A failure is only a
/// warning, because the folder may belong to another user, as a mounted volume often does.
pub fn restrict_to_owner(folder: &Path, logger: &Logger) {
    let restricted = fs::metadata(folder).and_then(|found| {
        let mode = found.permissions().mode() & 0o7777;
        if mode & 0o077 == 0 {
            Ok(())
        } else if mode & STICKY_BIT != 0 {
            Err(io::Error::other("it is shared by all users, like /tmp"))
        } else {
            fs::set_permissions(folder, fs::Permissions::from_mode(mode & !0o077))
        }
    });
    if let Err(error) = restricted {
        warn!(logger, "failed to make the directory private, so other users may read its files";
            "dir" => folder.display().to_string(), "cause" => %error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_becomes_private_unless_all_users_share_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let logger = Logger::root(slog::Discard, slog::o!());
        for (before, after) in [(0o755, 0o700), (0o1777, 0o1777)] {
            fs::set_permissions(folder.path(), fs::Permissions::from_mode(before)).expect("ours");
            restrict_to_owner(folder.path(), &logger);
            assert_eq!(
                fs::metadata(folder.path()).expect("there").permissions().mode() & 0o7777,
                after
            );
        }
    }

    #[test]
    fn a_file_is_created_and_then_replaced() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a.json");
        for content in [&b"a long text"[..], b"short"] {
            replace(&path, content).expect("writable");
            assert_eq!(fs::read(&path).expect("readable"), content);
        }
        assert_eq!(
            fs::read_dir(folder.path()).expect("readable").count(),
            1,
            "only the file itself is left"
        );
    }
}
