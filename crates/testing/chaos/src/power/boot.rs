//! Starts the real store in a rebuilt directory and checks it against the acknowledged submissions.
//!
//! The recorded replica was the only member of its cluster. So everything that it acknowledged must
//! be in its own log or in its state tables.

use std::path::Path;

use anyhow::{Context, Result, bail};
use raftgrid_proto::v1::{Command_oneof_kind, CommandBatch};
use raftgrid_raft_driver::pack::unpack;
use raftgrid_raft_driver::{LogReader, LogStore};
use raftgrid_state_machine::views;
use raftgrid_store::{BootMode, Store};
use raftgrid_store_rocks::RocksDisk;

use crate::calls::tag_in;
use crate::power::files::{BALLAST, Image};

/// Maximum size of the entries that are read at once.
const READ_BYTES: u64 = 1 << 20;

/// An acknowledged submission.
#[derive(Clone, Debug)]
pub struct Ack {
    /// When the client received the answer, in microseconds since 1970.
    pub at: u64,
    /// Index of the submission's log entry.
    pub index: u64,
    /// The task's id.
    pub task: String,
    /// The tag in the task's payload.
    pub tag: u64,
}

/// An acceptable result of a start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootOutcome {
    /// All acknowledged submissions are there.
    Recovered,
    /// The store didn't start, for this reason.
    Refused(String),
}

/// Opens the store in `dir` and looks for all `acks`. Fails if the store opens but a submission is
/// missing or has changed.
pub fn boot(dir: &Path, cluster_id: &str, acks: &[Ack]) -> Result<BootOutcome> {
    let mode = BootMode::Bootstrap {
        cluster_id: cluster_id.to_owned(),
        node_id: 1,
        bootstrap_members: vec![1],
    };
    let booted = match Store::open(RocksDisk::new(), dir, mode) {
        Ok(booted) => booted,
        Err(error) => return Ok(BootOutcome::Refused(error.to_string())),
    };
    let reader = booted.log.reader();
    let first = reader.first_index();
    let last = reader.last_index();
    let applied = booted.tables.applied().0;
    // The tags of each log entry.
    let logged_tags = match logged_tags(&reader, first, last) {
        Ok(logged_tags) => logged_tags,
        // A replica would start here and end itself later, when it reads the damaged entry. That
        // counts as a refusal, too.
        Err(error) => return Ok(BootOutcome::Refused(format!("{error:#}"))),
    };
    for ack in acks {
        let found = if ack.index > applied {
            logged_tags
                .get((ack.index.saturating_sub(first)) as usize)
                .is_some_and(|tags| tags.contains(&ack.tag))
        } else {
            match views::get_task(&booted.tables, &ack.task) {
                Ok(task) => task.is_some_and(|task| tag_in(&task.task_data) == Some(ack.tag)),
                Err(error) => return Ok(BootOutcome::Refused(error.to_string())),
            }
        };
        if !found {
            bail!(
                "{} (tag {}, index {}) was acknowledged but is lost: the log is \
                 {first}..={last}, applied {applied}",
                ack.task,
                ack.tag,
                ack.index
            );
        }
    }
    Ok(BootOutcome::Recovered)
}

/// Returns, for each entry from `first` to `last`, the tags of the submitted tasks.
fn logged_tags(reader: &impl LogReader, first: u64, last: u64) -> Result<Vec<Vec<u64>>> {
    let mut out = Vec::new();
    while first + (out.len() as u64) <= last {
        let next = first + out.len() as u64;
        let entries = reader
            .entries(next, last + 1, READ_BYTES)
            .with_context(|| format!("failed to read entry {next}"))?;
        for entry in entries {
            let mut tags = Vec::new();
            for payload in unpack(&entry.data)
                .with_context(|| format!("failed to unpack entry {}", entry.index))?
            {
                let batch: CommandBatch = protobuf::Message::parse_from_bytes(&payload)
                    .with_context(|| format!("failed to decode entry {}", entry.index))?;
                for command in batch.get_commands() {
                    if let Some(Command_oneof_kind::submit_task(submit)) = &command.kind {
                        tags.extend(tag_in(&submit.task_data));
                    }
                }
            }
            out.push(tags);
        }
    }
    Ok(out)
}

/// Writes the files of `image` to `dir`, which must not exist yet.
pub fn write_image(image: &Image, dir: &Path) -> Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("failed to make {}", dir.display()))?;
    for (path, content) in image {
        let path = dir.join(path);
        match content {
            None => std::fs::create_dir_all(&path)
                .with_context(|| format!("failed to make {}", path.display()))?,
            Some(content) => {
                if let Some(parent) = path.parent() {
                    std::fs::create_dir_all(parent)
                        .with_context(|| format!("failed to make {}", parent.display()))?;
                }
                std::fs::write(&path, content)
                    .with_context(|| format!("failed to write {}", path.display()))?;
            }
        }
    }
    Ok(())
}

/// Reads all files in a directory except the ballast file.
pub fn read_image(dir: &Path) -> Result<Image> {
    let mut image = Image::new();
    let mut unread = vec![String::new()];
    while let Some(below) = unread.pop() {
        let folder = dir.join(&below);
        for entry in std::fs::read_dir(&folder)
            .with_context(|| format!("failed to list {}", folder.display()))?
        {
            let entry = entry.context("failed to read a directory")?;
            let leaf = entry.file_name().into_string().ok().context("a name is not UTF-8")?;
            if below.is_empty() && leaf == BALLAST {
                continue;
            }
            let path = if below.is_empty() { leaf } else { format!("{below}/{leaf}") };
            if entry.file_type().context("failed to get a file's type")?.is_dir() {
                image.insert(path.clone(), None);
                unread.push(path);
            } else {
                let content = std::fs::read(entry.path())
                    .with_context(|| format!("failed to read {path}"))?;
                image.insert(path, Some(content));
            }
        }
    }
    Ok(image)
}

/// Creates a temporary directory, in memory if possible.
pub fn temporary_dir() -> Result<tempfile::TempDir> {
    let memory = Path::new("/dev/shm");
    let made = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    made.context("failed to make a temporary folder")
}
