use raftgrid_trees::files::open_regular;
use tempfile::TempDir;

use super::*;

const LARGE: usize = COPIED_BYTES as usize;

/// Writes a file of ones, and returns the order for it.
fn write(folder: &TempDir, path: &str, bytes: usize, is_lasting: bool) -> Wanted {
    fs::write(folder.path().join(path), vec![1; bytes]).expect("writable");
    let path = path.to_owned();
    let bytes = bytes as u64;
    Wanted { path, bytes, is_required: true, is_growing: false, is_lasting }
}

fn capture<'a>(folder: &'a TempDir, copying: Copying, wanted: &[Wanted]) -> Capture<'a> {
    let mut capture = Capture::new(folder.path(), folder.path(), &open_regular, copying);
    wanted.iter().for_each(|wanted| capture.add(wanted).expect("readable"));
    capture
}

fn first_byte(capture: &Capture<'_>, index: usize) -> Result<u8, CaptureError> {
    let mut byte = [0];
    capture.read(index, 0, &mut byte).map(|()| byte[0])
}

fn overwrite(folder: &TempDir, path: &str) {
    let file = File::options().write(true).open(folder.path().join(path)).expect("writable");
    file.write_all_at(&[2], 0).expect("writable");
    file.set_modified(std::time::UNIX_EPOCH).expect("ours");
}

#[test]
fn a_captured_file_outlives_its_deletion_and_its_rename() {
    let folder = TempDir::new().expect("a folder");
    let wanted = ["deleted", "renamed"].map(|path| write(&folder, path, LARGE, true));
    let capture = capture(&folder, Copying::Needed, &wanted);
    fs::remove_file(folder.path().join("deleted")).expect("writable");
    fs::rename(folder.path().join("renamed"), folder.path().join("other")).expect("writable");
    assert_eq!([0, 1].map(|index| first_byte(&capture, index).ok()), [Some(1); 2]);
}

#[test]
fn an_overwritten_file_gives_its_old_bytes_or_an_error() {
    for (copying, bytes, is_lasting, has_copy) in [
        (Copying::Needed, 10, true, true),
        (Copying::Needed, LARGE, false, true),
        (Copying::Needed, LARGE, true, false),
        (Copying::All, LARGE, true, true),
        (Copying::None, 10, false, false),
    ] {
        let folder = TempDir::new().expect("a folder");
        let wanted = ["first", "second"].map(|path| write(&folder, path, bytes, is_lasting));
        let capture = capture(&folder, copying, &wanted);
        overwrite(&folder, "second");
        // A file system that can clone a file gives the old bytes in any case.
        match first_byte(&capture, 1) {
            Ok(byte) => assert_eq!(byte, 1),
            Err(error) => assert!(!has_copy && matches!(error, CaptureError::Changed(_))),
        }
    }
}

#[test]
fn files_beyond_the_open_ones_are_copied() {
    let folder = TempDir::new().expect("a folder");
    let mut capture = capture(&folder, Copying::Needed, &[]);
    capture.descriptors = OPEN_FILES_MAX;
    capture.add(&write(&folder, "large", LARGE, true)).expect("readable");
    assert!(matches!(capture.files[0].place, Place::Spool(0)));
}
