//! Stores the files that a task declares as its outputs, when its process has ended.
//!
//! Each becomes the artifact `TASK/outputs/NAME`. The last attempt replaces the files of earlier
//! ones. What can't be stored is a line in the task's log, and doesn't change how the task ended.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::executor::LeaseId;
use crate::logs::AttemptLog;

/// Stores `outputs`, which are paths in `folder`, with `put`. It gets the name of an artifact and its file.
pub(crate) fn store(
    lease: &LeaseId,
    log: &AttemptLog,
    folder: &Path,
    outputs: &[String],
    mut put: impl FnMut(&str, &mut File) -> Result<(), String>,
) {
    for output in outputs {
        let line = match store_one(&lease.task_id, folder, output, &mut put) {
            Ok(name) => format!("\nraftgrid: {output} is stored; get it with: gridctl artifact get {name} FILE\n"),
            Err(why) => format!("\nraftgrid: output {output} is not stored: {why}\n"),
        };
        log.append(line.as_bytes());
    }
}

/// Returns the name of the artifact.
fn store_one(
    task_id: &str,
    folder: &Path,
    output: &str,
    put: impl FnOnce(&str, &mut File) -> Result<(), String>,
) -> Result<String, String> {
    let path = folder.join(output);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let (mut file, extension) = open(&path).map_err(|error| error.to_string())?;
    let artifact = format!("{task_id}/outputs/{name}{extension}");
    put(&artifact, &mut file)?;
    Ok(artifact)
}

/// Opens a file, or packs a folder. Returns what its name gets at the end.
fn open(path: &Path) -> io::Result<(File, &'static str)> {
    let metadata = fs::metadata(path)?;
    if metadata.is_file() {
        return Ok((File::open(path)?, ""));
    }
    if !metadata.is_dir() {
        return Err(io::Error::other("it is no file or folder"));
    }
    // On the same disk, and without a name: it disappears when it is closed.
    let mut tar = tar::Builder::new(tempfile::tempfile_in(path.parent().unwrap_or(path))?);
    tar.follow_symlinks(false);
    pack(&mut tar, path, Path::new(path.file_name().unwrap_or_default()))?;
    Ok((tar.into_inner()?, ".tar"))
}

/// Adds a folder under this name. Leaves out sockets, pipes and devices, which have no content.
fn pack(tar: &mut tar::Builder<File>, folder: &Path, name: &Path) -> io::Result<()> {
    tar.append_dir(name, folder)?;
    let mut entries = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let (kind, name) = (entry.file_type()?, name.join(entry.file_name()));
        if kind.is_dir() {
            pack(tar, &entry.path(), &name)?;
        } else if kind.is_file() || kind.is_symlink() {
            tar.append_path_with_name(entry.path(), name)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};

    use super::*;

    #[test]
    fn a_file_is_stored_as_it_is_and_a_folder_as_a_tar() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::create_dir_all(folder.path().join("out/plots")).expect("made");
        fs::write(folder.path().join("out/loss.csv"), "0.5").expect("written");
        fs::write(folder.path().join("out/plots/a.png"), "png").expect("written");
        std::os::unix::net::UnixListener::bind(folder.path().join("out/socket")).expect("made");
        let mut stored = Vec::new();
        let mut store = |output: &str| {
            store_one("digits/trainer-0", folder.path(), output, |_, file| {
                let mut bytes = Vec::new();
                file.rewind().and_then(|()| file.read_to_end(&mut bytes)).expect("readable");
                stored.push(bytes);
                Ok(())
            })
        };
        assert_eq!(store("out/loss.csv").expect("stored"), "digits/trainer-0/outputs/loss.csv");
        assert_eq!(store("out").expect("stored"), "digits/trainer-0/outputs/out.tar");
        assert!(store("missing").expect_err("missing").contains("No such file"));
        assert_eq!(stored[0], b"0.5");
        let target = tempfile::tempdir().expect("a folder");
        tar::Archive::new(&stored[1][..]).unpack(target.path()).expect("a tar");
        assert_eq!(fs::read(target.path().join("out/plots/a.png")).expect("unpacked"), b"png");
    }
}
