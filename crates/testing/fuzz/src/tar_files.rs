//! Tar files with odd entries and valid checksums.

use std::path::Path;

use crate::choices::Choices;

const BLOCK_BYTES: usize = 512;
const ODD_NAMES: [&str; 8] = ["a", "a/b", "./a/", "../out", "/tmp/out", "a/../../out", ".", ""];
/// The contents of long names and of pax headers.
const EXTENSIONS: [&str; 4] =
    ["15 path=../out\n", "29 size=18446744073709551615\n", "../out", "a/"];

/// Returns a tar file with these files, some of them damaged, and with some other entries.
pub(crate) fn with_files(choices: &mut Choices<'_>, files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = Vec::new();
    for (name, content) in files {
        while choices.one_in(4) {
            let kind = choices.pick(b"05127346LKxgS");
            let name = choices.text(&ODD_NAMES);
            let content = choices.text(&EXTENSIONS);
            archive.extend(entry(choices, kind, &name, content.as_bytes()));
        }
        archive.extend(entry(choices, b'0', name, content));
    }
    archive.extend([0; 2 * BLOCK_BYTES]);
    if choices.one_in(8) {
        choices.damage(&mut archive);
    }
    archive
}

fn entry(choices: &mut Choices<'_>, kind: u8, name: &str, content: &[u8]) -> Vec<u8> {
    let mut header =
        if choices.one_in(2) { tar::Header::new_ustar() } else { tar::Header::new_gnu() };
    header.set_size(if choices.one_in(16) { choices.number() } else { content.len() as u64 });
    header.set_mode(choices.pick(&[0o644, 0o4777, 0]));
    header.set_mtime(choices.number());
    let old = header.as_old_mut();
    old.linkflag = [kind];
    for (field, text) in [(&mut old.name, name), (&mut old.linkname, choices.pick(&ODD_NAMES))] {
        field.iter_mut().zip(text.bytes()).for_each(|(place, byte)| *place = byte);
    }
    if choices.one_in(8) {
        let mut bytes = header.as_bytes().to_vec();
        choices.damage(&mut bytes);
        bytes.resize(BLOCK_BYTES, 0);
        header.as_mut_bytes().copy_from_slice(&bytes);
    }
    header.set_cksum();
    let mut entry = [&header.as_bytes()[..], content].concat();
    entry.resize(entry.len().next_multiple_of(BLOCK_BYTES), 0);
    entry
}

/// Panics if a reader has made anything but files and folders.
pub(crate) fn assert_plain(folder: &Path) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let kind = entry.file_type().expect("it was listed");
        assert!(kind.is_file() || kind.is_dir(), "{entry:?}");
        if kind.is_dir() {
            assert_plain(&entry.path());
        }
    }
}
