//! The generation of a worker process, which tells the control plane which of two processes of a
//! node is the newer one.
//!
//! It is the wall clock at the start of the process, so it increases even if the machine lost its
//! disk. It is also greater than the previous one, which the worker's directory stores, so it
//! increases even if the clock was set back.

use std::fs;
use std::io;
use std::path::Path;

/// Returns the next generation after it is durable. A file without a valid number counts as 0.
pub(crate) fn next(path: &Path, now_unix_ms: u64) -> io::Result<u64> {
    let before = match fs::read_to_string(path) {
        Ok(text) => text.trim().parse().unwrap_or(0),
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        Err(error) if error.kind() == io::ErrorKind::InvalidData => 0,
        Err(error) => return Err(error),
    };
    let number = now_unix_ms.max(u64::saturating_add(before, 1));
    raftgrid_os::durable::replace(path, format!("{number}\n").as_bytes())?;
    Ok(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_increases_whatever_the_clock_and_the_file_contain() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("generation");
        let next = |now| next(&path, now).expect("the disk works");
        assert_eq!(next(5_000), 5_000);
        assert_eq!(next(5_000), 5_001, "two in a millisecond");
        assert_eq!(next(70), 5_002, "a clock that was set back");
        assert_eq!(next(9_000), 9_000);
        for corrupt in [&b""[..], b"many\n", b"\xff\xfe", b"-3"] {
            fs::write(&path, corrupt).expect("it is written");
            assert_eq!(next(10_000), 10_000);
        }
        fs::write(&path, u64::MAX.to_string()).expect("it is written");
        assert_eq!(next(1), u64::MAX, "never round to the start");
    }
}
