//! The pipes between the processes of an attempt. In `python train.py | tee log`, tee ends at
//! SIGTERM. The worker then reads the pipe in its place, so that the next `print` doesn't end the
//! script.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use rustix::fs::{Mode, OFlags};
use rustix::process::Pid;

use super::members;

const SHELL_DESCRIPTORS: u32 = 10;
/// Bytes that one step reads from a pipe.
const PIPE_BYTES_MAX: u64 = 1 << 20;

/// An input of some processes.
struct Pipe {
    inode: u64,
    file: File,
    readers: Vec<Pid>,
}

/// While this value exists, the writers of its pipes get no SIGPIPE.
#[derive(Default)]
pub(super) struct Pipes(Vec<Pipe>);

impl Pipes {
    /// Opens the pipes that these processes read.
    pub(super) fn add(&mut self, readers: impl IntoIterator<Item = Pid>) {
        for pid in readers {
            // A shell also reads the output of `$(…)`, at one of its first descriptors.
            let count = if members::is_shell(&members::read(pid, "cmdline")) {
                SHELL_DESCRIPTORS
            } else {
                1
            };
            for (inode, file) in (0..count).filter_map(|descriptor| open_input(pid, descriptor)) {
                match self.0.iter_mut().find(|pipe| pipe.inode == inode) {
                    Some(pipe) => pipe.readers.push(pid),
                    None => self.0.push(Pipe { inode, file, readers: vec![pid] }),
                }
            }
        }
    }

    /// Passes the content of the pipes without a living reader to `sink`.
    pub(super) fn drain(&self, alive: &[Pid], sink: &mut dyn FnMut(&[u8])) {
        for pipe in self.0.iter().filter(|pipe| !pipe.readers.iter().any(|pid| alive.contains(pid)))
        {
            let mut data = Vec::new();
            // Fails when the pipe is empty.
            let _ = (&pipe.file).take(PIPE_BYTES_MAX).read_to_end(&mut data);
            sink(&data);
        }
    }
}

/// Opens a descriptor of a process, if it reads a pipe. Returns it with its inode.
fn open_input(pid: Pid, descriptor: u32) -> Option<(u64, File)> {
    let path = format!("/proc/{}/fd/{descriptor}", pid.as_raw_nonzero());
    // The link has the permissions with which the file is open.
    fs::symlink_metadata(&path).ok().filter(|link| link.mode() & 0o200 == 0)?;
    fs::read_link(&path).ok().filter(|target| target.to_string_lossy().starts_with("pipe:"))?;
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOCTTY;
    let file = File::from(rustix::fs::open(&path, flags, Mode::empty()).ok()?);
    // The process may have replaced it since.
    let found = file.metadata().ok().filter(|found| found.file_type().is_fifo())?;
    Some((found.ino(), file))
}
