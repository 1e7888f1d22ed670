//! Replaces and renames files durably.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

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

/// Fsyncs and renames `file`, which was written at `from`. After `Ok`, it has its content and the
/// new name, even after a power cut.
pub fn persist(file: &File, from: &Path, to: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(from, to)?;
    let directory = to.parent().filter(|it| !it.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_created_and_then_replaced() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a.json");
        for content in [&b"a long text"[..], b"short"] {
            replace(&path, content).expect("writable");
            assert_eq!(fs::read(&path).expect("readable"), content);
        }
        assert_eq!(fs::read_dir(folder.path()).expect("readable").count(), 1, "only the file itself is left");
    }
}
