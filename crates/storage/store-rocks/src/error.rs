//! Converts errors of the file system and of RocksDB.

use std::io;
use std::path::Path;

use raftgrid_store::{DiskError, DiskErrorKind};

fn error(kind: DiskErrorKind, action: &'static str, path: &Path, cause: String) -> DiskError {
    DiskError { kind, action, path: path.display().to_string(), cause }
}

pub(crate) fn file<'a>(
    action: &'static str,
    path: &'a Path,
) -> impl Fn(io::Error) -> DiskError + 'a {
    move |cause| {
        let kind = match cause.kind() {
            io::ErrorKind::NotFound => DiskErrorKind::Missing,
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskErrorKind::NoSpace,
            _ => DiskErrorKind::Other,
        };
        error(kind, action, path, cause.to_string())
    }
}

pub(crate) fn rocks<'a>(
    action: &'static str,
    path: &'a Path,
) -> impl Fn(rocksdb::Error) -> DiskError + 'a {
    move |cause| {
        let text = cause.to_string();
        // RocksDB has one kind for all errors of the file system. Only the text distinguishes them.
        let kind = match cause.kind() {
            rocksdb::ErrorKind::Corruption => DiskErrorKind::Corrupted,
            _ if text.contains("While lock file")
                || text.contains("lock hold by current process") =>
            {
                DiskErrorKind::Locked
            }
            _ if text.contains("No space left on device") => DiskErrorKind::NoSpace,
            _ if text.contains("No such file or directory") => DiskErrorKind::Missing,
            _ => DiskErrorKind::Other,
        };
        error(kind, action, path, text)
    }
}
