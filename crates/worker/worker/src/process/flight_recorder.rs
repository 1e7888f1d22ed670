//! PyTorch's flight recorder has the last collectives of a rank under NCCL. It writes them to a
//! file at a timeout, or when somebody writes to its pipe.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags, openat};

use super::environment::Variables;
use crate::limits::RECORDING_BYTES_MAX;
use crate::machine::task_user::{TaskUser, act_as};

/// PyTorch adds the rank to both.
const DUMP: &str = "flight-recorder-";
const PIPE: &str = "flight-recorder-pipe-";

pub(super) struct FlightRecorder {
    /// It stays open, because the task could put a link at its path.
    folder: File,
    user: Option<TaskUser>,
}

impl FlightRecorder {
    pub(super) fn open(folder: &Path, user: Option<&TaskUser>) -> io::Result<Self> {
        Ok(Self { folder: File::open(folder)?, user: user.cloned() })
    }

    /// A task that has chosen a place for its dumps keeps it.
    pub(super) fn add_variables(variables: &mut Variables, folder: &Path) {
        let own = [("TORCH_FR_DUMP_TEMP_FILE", DUMP), ("TORCH_NCCL_DEBUG_INFO_PIPE_FILE", PIPE)];
        let names = [own[0].0, own[1].0, "TORCH_NCCL_DEBUG_INFO_TEMP_FILE"];
        if !names.iter().any(|name| variables.contains_key(*name)) {
            let path = |name: &str| folder.join(name).display().to_string();
            variables.extend(own.map(|(variable, name)| (variable.to_owned(), path(name))));
        }
    }

    /// Returns whether the rank has a recorder. It writes its dump within seconds.
    pub(super) fn ask_for_dump(&self, rank: u32) -> bool {
        let pipe = self.file(&format!("{PIPE}{rank}.pipe"), OFlags::WRONLY);
        let is_pipe = |file: &File| file.metadata().is_ok_and(|it| it.file_type().is_fifo());
        pipe.filter(is_pipe).is_some_and(|mut pipe| pipe.write_all(b"1\n").is_ok())
    }

    pub(super) fn dump(&self, rank: u32) -> Option<File> {
        let file = self.file(&format!("{DUMP}{rank}"), OFlags::RDONLY)?;
        let metadata = file.metadata().ok()?;
        (metadata.is_file() && metadata.len() <= RECORDING_BYTES_MAX).then_some(file)
    }

    fn file(&self, name: &str, access: OFlags) -> Option<File> {
        let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let open = || Ok(openat(&self.folder, name, flags, Mode::empty())?);
        act_as(self.user.as_ref(), open).ok().map(File::from)
    }
}
