//! Copies a file out of the program's reach, and reads it as chunks.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use raftgrid_base::hex;
use raftgrid_os::digest::Hasher;
use rustix::fs::OFlags;

use super::scan::entry_of;
use crate::core::listing::{Entry, Kind};
use crate::limits::CHUNK_BYTES;

/// Opens a file for reading. It doesn't wait if a pipe has taken the file's place.
pub fn open_regular(location: &Path) -> io::Result<File> {
    let flags = OFlags::NONBLOCK | OFlags::NOFOLLOW;
    let file =
        File::options().read(true).custom_flags(flags.bits().cast_signed()).open(location)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is no file")) }
}

/// Copies the bytes that `source` has now. File systems that can share blocks do so.
///
/// Returns the entry of the copy, and whether the source has stayed the same meanwhile.
pub fn copy(source: &File, target: &mut File) -> io::Result<(Entry, bool)> {
    let before = source.metadata()?;
    let bytes = io::copy(&mut source.take(before.len()), target)?;
    let entry = entry_of(Kind::File { bytes }, &before);
    let is_unchanged = entry == entry_of_file(source)?;
    Ok((entry, is_unchanged))
}

/// Returns the entry that a file has now.
pub fn entry_of_file(file: &File) -> io::Result<Entry> {
    let metadata = file.metadata()?;
    Ok(entry_of(Kind::File { bytes: metadata.len() }, &metadata))
}

/// Reads a chunk of the first `total_bytes` of a file. `index` counts from 0.
pub fn read_chunk(file: &File, index: u64, total_bytes: u64) -> io::Result<Vec<u8>> {
    let offset = index.saturating_mul(CHUNK_BYTES);
    let bytes = total_bytes.saturating_sub(offset).min(CHUNK_BYTES);
    let mut chunk = vec![0; bytes as usize];
    file.read_exact_at(&mut chunk, offset)?;
    Ok(chunk)
}

/// Returns the SHA-256 in hexadecimal digits.
pub fn sha256(bytes: &[u8]) -> String {
    hex::encode(&Hasher::sha256().digest_with(bytes))
}
