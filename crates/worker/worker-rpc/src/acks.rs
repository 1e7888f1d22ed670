//! Writes every acknowledged gradient to a file, one line of JSON each, before the Python process
//! gets the acknowledgement. The audit compares the file with the ledger.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raftgrid_client::AckRecord;
use raftgrid_proto::v1::{Ack, GradientChunk};

use crate::limits::ACKS_BYTES_MAX;

/// The newest acknowledgements. When the file is full, it replaces the one before,
/// `acks.old.jsonl`.
pub(crate) struct Acks {
    file: Mutex<File>,
    path: PathBuf,
    bytes_max: u64,
}

impl Acks {
    /// Opens `acks.jsonl` in `folder`. New lines follow those of earlier workers.
    pub(crate) fn open(folder: &Path) -> std::io::Result<Self> {
        Self::open_with(folder, ACKS_BYTES_MAX)
    }

    fn open_with(folder: &Path, bytes_max: u64) -> std::io::Result<Self> {
        let path = folder.join("acks.jsonl");
        Ok(Self { file: Mutex::new(open(&path)?), path, bytes_max })
    }

    pub(crate) fn append(&self, head: &GradientChunk, ack: &Ack) -> std::io::Result<()> {
        let line = serde_json::to_string(&AckRecord::new(head, ack))?;
        // A single write, so that a killed worker leaves complete lines.
        let line = format!("{line}\n");
        let mut file = self.file.lock();
        if file.metadata()?.len() + line.len() as u64 > self.bytes_max {
            fs::rename(&self.path, self.path.with_file_name("acks.old.jsonl"))?;
            *file = open(&self.path)?;
        }
        file.write_all(line.as_bytes())
    }
}

fn open(path: &Path) -> std::io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_acknowledgements_are_deleted() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let acks = Acks::open_with(folder.path(), 500).expect("the folder exists");
        for round in 0..100 {
            let head = GradientChunk { round, ..Default::default() };
            acks.append(&head, &Ack::new()).expect("the disk has space");
        }
        let read = |name: &str| fs::read_to_string(folder.path().join(name)).expect("it exists");
        let lines = read("acks.old.jsonl") + &read("acks.jsonl");
        assert!(lines.len() <= 1_000 && lines.ends_with('\n'), "{lines}");
        assert!(lines.lines().last().expect("not empty").contains("\"round\":99"), "{lines}");
    }
}
