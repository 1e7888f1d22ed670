//! Bundles of code. A worker writes only files and folders, and only below the bundle's folder.

use crate::choices::Choices;
use crate::tar_files;

pub(crate) fn unpack(choices: &mut Choices<'_>) -> bool {
    let archive = tar_files::with_files(choices, &[("train.py", b"pass"), ("a/data", b"1,2")]);
    let outer = tempfile::tempdir().expect("a folder");
    let folder = outer.path().join("bundle");
    std::fs::create_dir(&folder).expect("writable");
    let unpacked = raftgrid_worker::files::bundle::unpack(archive.as_slice(), &folder);
    assert_eq!(
        std::fs::read_dir(outer.path()).expect("ours").count(),
        1,
        "it wrote outside its folder"
    );
    tar_files::assert_plain(&folder);
    unpacked.is_ok()
}
