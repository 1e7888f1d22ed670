//! Checks the record headers of a database's manifests and write-ahead files before it is opened.
//!
//! One flipped bit can give a record the type of a recycled file. RocksDB 11.8 then reads that
//! record again forever, before it compares the checksum (`Reader::ReadPhysicalRecord`). We never
//! recycle these files, so such a type is always damage. The format is that of `db/log_format.h`.

use std::fs;
use std::path::Path;

use raftgrid_store::{DiskError, DiskErrorKind, DiskResult};

/// No record crosses the end of a block.
const BLOCK_BYTES: usize = 32 * 1024;
/// A checksum of 4 bytes, the length as u16 (little-endian), and the type.
const HEADER_BYTES: usize = 7;
const RECYCLED_TYPES: [u8; 6] = [5, 6, 7, 8, 11, 131];

/// Fails with `Corrupted` if a record has the type of a recycled file. RocksDB reports all other
/// damage itself, and also files that can't be read.
pub(crate) fn check(database: &Path) -> DiskResult<()> {
    for entry in fs::read_dir(database).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let has_records = name.starts_with("MANIFEST-") || name.ends_with(".log");
        if has_records
            && fs::read(entry.path())
                .is_ok_and(|bytes| bytes.chunks(BLOCK_BYTES).any(has_recycled_type))
        {
            return Err(DiskError {
                kind: DiskErrorKind::Corrupted,
                action: "open",
                path: database.display().to_string(),
                cause: format!("{name} is corrupt: a record has an invalid type"),
            });
        }
    }
    Ok(())
}

fn has_recycled_type(mut block: &[u8]) -> bool {
    while let Some(&[.., low, high, kind]) = block.first_chunk::<HEADER_BYTES>() {
        if RECYCLED_TYPES.contains(&kind) {
            return true;
        }
        let length = usize::from(u16::from_le_bytes([low, high]));
        // Zeros fill the rest of a block.
        if kind == 0 && length == 0 {
            break;
        }
        block = block.get(HEADER_BYTES + length..).unwrap_or_default();
    }
    false
}

#[cfg(test)]
mod tests {
    use rocksdb::{DB, Options};

    use super::*;
    use crate::database::RocksLog;

    #[test]
    fn a_record_with_the_type_of_a_recycled_file_is_refused() {
        for file in ["MANIFEST-", ".log"] {
            let folder = tempfile::tempdir().expect("a folder");
            let db = DB::open_default(folder.path()).expect("it opens");
            // These bytes look like that type, in records that cross blocks.
            for bytes in [10, 100_000, 10] {
                db.put(b"key", vec![5; bytes]).expect("written");
            }
            drop(db);
            check(folder.path()).expect("it is intact");

            let entries = fs::read_dir(folder.path()).expect("readable").flatten();
            let named = entries.filter(|entry| entry.file_name().to_string_lossy().contains(file));
            let path = named.map(|entry| entry.path()).max().expect("there is such a file");
            let mut bytes = fs::read(&path).expect("readable");
            let second = HEADER_BYTES + usize::from(u16::from_le_bytes([bytes[4], bytes[5]]));
            bytes[second + HEADER_BYTES - 1] ^= 4;
            fs::write(&path, bytes).expect("writable");
            let error =
                RocksLog::open(&Options::default(), folder.path()).err().expect("it is refused");
            assert_eq!(error.kind, DiskErrorKind::Corrupted, "{error}");
        }
    }
}
