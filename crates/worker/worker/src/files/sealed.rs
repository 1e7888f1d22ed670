//! The files that workerd and its processes share instead of a stream.
//!
//! A process gets a model as a sealed file in memory (`memfd_create(2)`). That can't change any
//! more, so verified content needs no second verification. The worker gets states and the values of
//! gradients in temporary files of the process.
//!
//! A location, `PID FD INODE`, names a file on this machine. The other side opens it through /proc,
//! and only if it has that inode. The descriptor may have been reused for another file, and process
//! ids differ between namespaces.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

use super::pinned::Pinned;

/// No writes, no change of length, no change of seals.
const ALL: SealFlags =
    SealFlags::WRITE.union(SealFlags::GROW).union(SealFlags::SHRINK).union(SealFlags::SEAL);

/// Creates an empty file in memory. Write to it, then `seal` it.
pub fn create() -> io::Result<File> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    Ok(File::from(memfd_create("raftgrid", flags)?))
}

/// Makes the file immutable.
pub fn seal(file: &File) -> io::Result<()> {
    Ok(fcntl_add_seals(file, ALL)?)
}

/// Returns the location by which other processes of this machine can open the file while it is open
/// here.
pub fn location_of(file: &File) -> io::Result<String> {
    Ok(format!("{} {} {}", std::process::id(), file.as_raw_fd(), file.metadata()?.ino()))
}

/// Opens a temporary file of a task, which may still change it. Fails unless it has no name, and
/// `is_caller` holds for the token in the environment of its process.
pub fn open_temporary(location: &str, is_caller: impl Fn(&str) -> bool) -> io::Result<File> {
    let file = open(location)?;
    let pid = location.split(' ').next().unwrap_or_default();
    let environment = std::fs::read(format!("/proc/{pid}/environ"))?;
    let environment = String::from_utf8_lossy(&environment);
    let token = environment.split('\0').find_map(|entry| entry.strip_prefix("RAFTGRID_TOKEN="));
    if file.metadata()?.nlink() > 0 || !token.is_some_and(is_caller) {
        return Err(not_found(location, "it is no temporary file of the task"));
    }
    Ok(file)
}

/// Opens the regular file at a location. It may belong to any process.
pub fn open(location: &str) -> io::Result<File> {
    let numbers: Option<Vec<u64>> = location.split(' ').map(|word| word.parse().ok()).collect();
    let Some([pid, descriptor, inode]) = numbers.as_deref() else {
        return Err(not_found(location, "expected PID FD INODE"));
    };
    // The process could put a pipe at this descriptor after the check.
    let pinned = Pinned::new(Path::new(&format!("/proc/{pid}/fd/{descriptor}")))?;
    if pinned.metadata()?.ino() != *inode {
        return Err(not_found(location, "it is another file"));
    }
    pinned.read()
}

fn not_found(location: &str, why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("no shared file at `{location}`: {why}"))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn a_sealed_file_can_be_opened_by_its_place_and_never_changes() {
        let mut file = create().expect("this kernel has memfd");
        file.write_all(b"model").expect("it is not sealed yet");
        let location = location_of(&file).expect("it is open");
        seal(&file).expect("it allows sealing");
        assert!(file.write_all(b"more").is_err() && file.set_len(1).is_err());
        let mut found = String::new();
        open(&location).expect("sealed").read_to_string(&mut found).expect("readable");
        assert_eq!(found, "model");
    }

    #[test]
    fn a_temporary_file_is_opened_only_in_a_process_with_the_token_of_the_caller() {
        let file = tempfile::tempfile().expect("writable");
        let mut process = std::process::Command::new("sh")
            .args(["-c", "echo; read line"])
            .env("RAFTGRID_TOKEN", "own")
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .stderr(file.try_clone().expect("open"))
            .spawn()
            .expect("there is a shell");
        process.stdout.take().expect("piped").read_exact(&mut [0]).expect("it has started");
        let location = format!("{} 2 {}", process.id(), file.metadata().expect("open").ino());
        let opens =
            ["own", "other"].map(|it| open_temporary(&location, |token| token == it).is_ok());
        process.wait().expect("it ends with its input");
        assert_eq!(opens, [true, false]);
        assert!(open_temporary(&location_of(&file).expect("open"), |it| it == "own").is_err());
    }

    #[test]
    fn a_location_names_one_open_file() {
        let sealed = create().expect("this kernel has memfd");
        seal(&sealed).expect("it allows sealing");
        let location = location_of(&sealed).expect("open");
        let own = std::process::id();
        let inode = sealed.metadata().expect("open").ino();
        assert!(open(&location).is_ok());
        for wrong in [
            format!("{own} {} {}", sealed.as_raw_fd(), inode + 1),
            format!("{own} 9999 {inode}"),
            format!("../../etc 0 {inode}"),
            String::new(),
            format!("{location} 1"),
        ] {
            assert!(open(&wrong).is_err(), "{wrong}");
        }
        drop(sealed);
        assert!(open(&location).is_err(), "it is closed");
    }
}
