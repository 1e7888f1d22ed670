//! Opens the files and folders that a task has written, without following its links anywhere.

use std::io;
use std::path::Path;

use raftgrid_proto::outputs::FOLDER_SUFFIX;

use super::packed_folder::PackedFolder;
use super::task_files::TaskFiles;
use crate::control_plane::ReadSeek;

/// Opens a file, or a folder as a tar file. Returns what its name gets at the end.
pub(super) fn open<'a>(
    files: &'a TaskFiles<'a>,
    path: &Path,
) -> io::Result<(Box<dyn ReadSeek + 'a>, &'static str)> {
    let pinned = files.pin(path)?;
    Ok(match pinned.metadata()?.is_dir() {
        true => (Box::new(PackedFolder::new(files, path)?), FOLDER_SUFFIX),
        false => (Box::new(pinned.read()?), ""),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{Read, Seek};

    use super::*;

    #[test]
    fn a_file_is_stored_as_it_is_and_a_folder_as_a_tar() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::create_dir_all(folder.path().join("out/plots")).expect("made");
        fs::write(folder.path().join("out/loss.csv"), "0.5").expect("written");
        fs::write(folder.path().join("out/plots/a.png"), "png").expect("written");
        std::os::unix::net::UnixListener::bind(folder.path().join("out/socket")).expect("made");
        std::os::unix::fs::symlink("plots/a.png", folder.path().join("out/newest")).expect("made");
        let long = format!("out/{}", "n".repeat(150));
        let large = vec![7; 70_001];
        fs::write(folder.path().join("outside"), &large).expect("written");
        std::os::unix::fs::symlink("../outside", folder.path().join(&long)).expect("made");
        let files = TaskFiles { folder: folder.path(), uid: None, view: None };
        let mut stored = Vec::new();
        let mut store = |output: &str| {
            let (mut file, suffix) = open(&files, &folder.path().join(output))?;
            let mut bytes = Vec::new();
            file.rewind().and_then(|()| file.read_to_end(&mut bytes)).expect("readable");
            stored.push(bytes);
            io::Result::Ok(suffix)
        };
        assert_eq!(
            [store("out/loss.csv").expect("a file"), store("out").expect("a folder")],
            ["", ".tar"]
        );
        assert!(store("missing").expect_err("missing").to_string().contains("No such file"));
        assert_eq!(stored[0], b"0.5");
        let target = tempfile::tempdir().expect("a folder");
        tar::Archive::new(&stored[1][..]).unpack(target.path()).expect("a tar");
        assert_eq!(fs::read(target.path().join("out/plots/a.png")).expect("unpacked"), b"png");
        assert_eq!(
            fs::read_link(target.path().join("out/newest")).expect("a link"),
            Path::new("plots/a.png")
        );
        assert_eq!(fs::read(target.path().join(long)).expect("the link was followed"), large);
    }
}
