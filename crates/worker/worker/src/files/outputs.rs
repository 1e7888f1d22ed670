//! Stores the files that a task declares as its outputs, when its process has ended.
//!
//! Each becomes the artifact `TASK/outputs/NAME`, and replaces that of an earlier attempt. If the
//! program has succeeded, the attempt waits until the cluster takes them. It has the only copy.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::exit_code;
use raftgrid_proto::outputs::{FOLDER_SUFFIX, artifact_of, declared};
use raftgrid_proto::v1::{StartTaskRequest, Task, TaskSpec};

use super::folder_union::FolderUnion;
use super::leftovers::Leftovers;
use super::logs::AttemptLog;
use super::other_ranks::OtherRanks;
use super::output_files;
use super::task_files::TaskFiles;
use crate::control_plane::{ControlPlane, ControlPlaneError, ReadSeek, control_plane_of};
use crate::executor::{Input, LeaseId};
use crate::limits::{CALL_TIMEOUT_MS, FAILED_OUTPUT_MS, OUTPUT_BACKOFF, STORING_NOTICE_MS};
use crate::process::control::Control;
use crate::process::output::one_line;
use crate::process::task_data::SetupError;

pub(crate) struct Outputs<'a> {
    /// That of the worker.
    pub(crate) control_plane: &'a Arc<dyn ControlPlane>,
    pub(crate) exits: &'a Sender<Input>,
    pub(crate) lease: &'a LeaseId,
    pub(crate) task: &'a Task,
    /// A folder of the worker for temporary files.
    pub(crate) scratch: &'a Path,
    pub(crate) control: &'a Control,
    pub(crate) log: &'a AttemptLog,
    pub(crate) files: &'a TaskFiles<'a>,
    pub(crate) leftovers: &'a Leftovers,
    /// The paths of the outputs start here.
    pub(crate) folder: &'a Path,
}

struct Stored {
    name: String,
    artifact_id: String,
}

/// How the program of a task has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProgramEnd {
    Failed,
    /// It was asked to stop, as in a drain, and has exited with 0. Another attempt may follow.
    Stopped,
    Finished,
}

impl Outputs<'_> {
    /// Stores as many outputs as it can. Returns their artifact ids, or the first failure. A
    /// required output that doesn't exist is a failure if the task `must_write` it.
    pub(crate) fn store(
        &self,
        spec: &TaskSpec,
        end: ProgramEnd,
        must_write: bool,
    ) -> Result<Vec<String>, SetupError> {
        self.while_informing(|reasons| self.store_all(spec, end, must_write, reasons))
    }

    /// Runs `work`, which sends why it waits.
    pub(super) fn while_informing<T>(&self, work: impl FnOnce(&Sender<String>) -> T) -> T {
        // Fails if the worker is ending.
        let _ = self.exits.send(Input::Storing { lease: self.lease.clone() });
        std::thread::scope(|scope| {
            let (reasons, receiver) = unbounded();
            scope.spawn(move || self.keep_informed(&receiver));
            work(&reasons)
        })
    }

    /// Stores a file with one try.
    pub(super) fn put(
        &self,
        name: &str,
        file: &mut dyn ReadSeek,
    ) -> Result<String, ControlPlaneError> {
        let own_plane = control_plane_of(self.control_plane, self.lease);
        own_plane.put_artifact(name, &mut LeasedFile { file, control: self.control })
    }

    fn store_all(
        &self,
        spec: &TaskSpec,
        end: ProgramEnd,
        must_write: bool,
        reasons: &Sender<String>,
    ) -> Result<Vec<String>, SetupError> {
        let has_succeeded = end != ProgramEnd::Failed;
        let others =
            if end == ProgramEnd::Finished { self.other_ranks(spec)? } else { BTreeMap::new() };
        let required = spec.outputs.iter().map(|output| (output, must_write));
        let mut first_failure = None;
        let mut artifact_ids = Vec::new();
        for (output, is_required) in
            required.chain(spec.optional_outputs.iter().map(|output| (output, false)))
        {
            let line = match self.store_one(output, &others, has_succeeded, reasons) {
                Ok(Stored { name, artifact_id }) => {
                    artifact_ids.push(artifact_id);
                    format!("{output} is stored; get it with: gridctl artifact get {name} FILE")
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound && !is_required => continue,
                Err(error) => {
                    let (code, hint) = match error.kind() {
                        io::ErrorKind::NotFound => {
                            (exit_code::NO_INPUT, "; write it, or list it in optional_outputs")
                        }
                        _ => (exit_code::DATA, ""),
                    };
                    let line = format!("output {output} is not stored: {error}{hint}");
                    first_failure.get_or_insert_with(|| SetupError::new(code, &line));
                    line
                }
            };
            self.log.append(format!("\nraftgrid: {line}\n").as_bytes());
        }
        first_failure.map_or(Ok(artifact_ids), Err)
    }

    /// Waits for the tasks that this one adds to its folders, and returns them by rank.
    fn other_ranks(&self, spec: &TaskSpec) -> Result<BTreeMap<u32, String>, SetupError> {
        let is_file =
            |output: &String| self.open(output).is_ok_and(|(_, suffix)| suffix.is_empty());
        if declared(spec).all(is_file) {
            return Ok(BTreeMap::new());
        }
        let own_plane = control_plane_of(self.control_plane, self.lease);
        let Self { control, lease, task, .. } = *self;
        OtherRanks { control_plane: &*own_plane, control, lease, task }.wait()
    }

    /// Returns what its name gets at the end, too.
    fn open(&self, output: &str) -> io::Result<(Box<dyn ReadSeek + '_>, &'static str)> {
        let opened = output_files::open(self.files, &self.folder.join(output))?;
        if self.leftovers.is_untouched(self.files, self.folder, output) {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "it came with the job's folder, and is unchanged",
            ));
        }
        Ok(opened)
    }

    /// Returns the union of this task's folder and those of the others, if they have any.
    fn union(&self, output: &str, others: &BTreeMap<u32, String>) -> io::Result<Option<File>> {
        let own_plane = control_plane_of(self.control_plane, self.lease);
        let mut union = None;
        for (rank, task_id) in others {
            let mut part = tempfile::tempfile_in(self.scratch)?;
            let name = artifact_of(task_id, output) + FOLDER_SUFFIX;
            let download = || match part.rewind().map(|()| own_plane.get_artifact(&name, &mut part))
            {
                Ok(Err(ControlPlaneError::NotFound(_))) => Ok(false),
                Ok(answer) => answer.map(|_| true),
                Err(error) => Err(ControlPlaneError::Internal(error.to_string())),
            };
            if self.control.retry(download).map_err(io::Error::other)? {
                let begun = union.take().map_or_else(|| self.begin_union(output), Ok)?;
                union.insert(begun).add(*rank, BufReader::new(part))?;
            }
        }
        union.map(FolderUnion::finish).transpose()
    }

    fn begin_union(&self, output: &str) -> io::Result<FolderUnion> {
        let mut union = FolderUnion::new(tempfile::tempfile_in(self.scratch)?);
        match self.open(output) {
            Ok((own, _)) => union.add(0, own)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(union)
    }

    fn store_one(
        &self,
        output: &str,
        others: &BTreeMap<u32, String>,
        has_succeeded: bool,
        reasons: &Sender<String>,
    ) -> io::Result<Stored> {
        let (mut file, suffix) = match self.open(output) {
            Ok(own @ (_, "")) => own,
            own => match self.union(output, others)? {
                Some(union) => (Box::new(union) as Box<dyn ReadSeek>, FOLDER_SUFFIX),
                None => own?,
            },
        };
        let name = artifact_of(&self.lease.task_id, output) + suffix;
        let begun_ms = boottime_ms();
        let mut failures = 0;
        loop {
            let error = match self.put(&name, &mut *file) {
                Ok(artifact_id) => return Ok(Stored { name, artifact_id }),
                Err(error) => error,
            };
            let may_pass = match error {
                ControlPlaneError::Unavailable(_) | ControlPlaneError::Full(_) => {
                    has_succeeded || boottime_ms() - begun_ms < FAILED_OUTPUT_MS
                }
                // The quota of a group is a precondition.
                ControlPlaneError::Precondition(_)
                | ControlPlaneError::Denied(_)
                | ControlPlaneError::Internal(_) => has_succeeded && !self.control.stopped(),
                ControlPlaneError::StaleLease(_)
                | ControlPlaneError::NotFound(_)
                | ControlPlaneError::Invalid(_)
                | ControlPlaneError::Unimplemented(_) => false,
            };
            if !may_pass || !self.control.pause_unless_killed(OUTPUT_BACKOFF.delay(failures)) {
                return Err(io::Error::other(error));
            }
            failures = failures.saturating_add(1);
            // The receiver lives longer.
            let _ = reasons.send(one_line(&format!("waits to store the output {output}: {error}")));
        }
    }

    /// Tells the cluster if storing takes long, and the newest reason. The leader then gives the
    /// task time.
    fn keep_informed(&self, reasons: &Receiver<String>) {
        let mut reason = "stores its outputs".to_owned();
        let mut told = String::new();
        loop {
            match reasons.recv_timeout(Duration::from_millis(STORING_NOTICE_MS)) {
                Ok(new) if new != reason => {
                    self.log.append(format!("\nraftgrid: the task {new}\n").as_bytes());
                    reason = new;
                }
                Ok(_) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if reason != told && reasons.is_empty() && self.tell(&reason) {
                told.clone_from(&reason);
            }
        }
    }

    /// Returns whether the cluster has the reason.
    fn tell(&self, reason: &str) -> bool {
        let task_id = self.lease.task_id.clone();
        let lease_epoch = self.lease.epoch;
        let request = StartTaskRequest {
            task_id,
            lease_epoch,
            pending_reason: reason.to_owned(),
            ..Default::default()
        };
        self.control_plane.start_task(&request, Duration::from_millis(CALL_TIMEOUT_MS)).is_ok()
    }
}

/// A file that can be read only with the lease. Otherwise a slow upload could replace the files of
/// the next attempt.
struct LeasedFile<'a> {
    file: &'a mut dyn ReadSeek,
    control: &'a Control,
}

impl Read for LeasedFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.control.has_lease() {
            self.file.read(buffer)
        } else {
            Err(io::Error::other("another attempt may run now"))
        }
    }
}

impl Seek for LeasedFile<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}
