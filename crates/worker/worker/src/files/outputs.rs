//! Stores the files that a task declares as its outputs, when its process has ended.
//!
//! Each becomes the artifact `TASK/outputs/NAME`, and replaces that of an earlier attempt. If the
//! program has succeeded, the attempt waits until the cluster takes them. It has the only copy.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::exit_code;
use raftgrid_proto::outputs::{FOLDER_SUFFIX, OUTPUT_KIND, artifact_of, declared};
use raftgrid_proto::v1::{
    ArtifactInfo, CommitTree, HoldPurpose, Holder, StartTaskRequest, Task, TaskSpec,
};
use raftgrid_trees::{Link, Priority, TransferError, Transfers, Tree, Writer};

use super::folder_union::{FolderUnion, tree_of_rank};
use super::leftovers::Leftovers;
use super::logs::AttemptLog;
use super::other_ranks::OtherRanks;
use super::output_folder::OutputFolder;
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
    pub(crate) transfers: &'a Transfers,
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

enum Output<'a> {
    File(File),
    Folder(OutputFolder<'a>),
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

    /// Runs `work`, which stores a folder with one try.
    pub(super) fn with_writer(
        &self,
        is_private: bool,
        work: impl FnOnce(&Writer<'_>) -> Result<String, TransferError>,
    ) -> Result<String, ControlPlaneError> {
        let own_plane = control_plane_of(self.control_plane, self.lease);
        let control = self.control;
        let lost = || TransferError::StaleLease("another attempt may run now".to_owned());
        let pace = |_: u64| control.has_lease().then_some(()).ok_or_else(lost);
        let store = own_plane.store();
        let link =
            Link { transfers: self.transfers, store, priority: Priority::Outputs, pace: &pace };
        let holder = Holder {
            task_id: self.lease.task_id.clone(),
            lease_epoch: self.lease.epoch,
            purpose: HoldPurpose::HOLD_OUTPUTS,
            ..Holder::default()
        };
        work(&Writer { link, holder, is_private }).map_err(|error| match error {
            // No later try finds such a file or chunk in a better state.
            TransferError::File { .. } | TransferError::Damaged(_) => {
                ControlPlaneError::Invalid(error.to_string())
            }
            error => error.into(),
        })
    }

    /// Returns the id of the new artifact, which replaces the one with this name.
    pub(super) fn commit(
        writer: &Writer<'_>,
        name: &str,
        tree: &Tree,
    ) -> Result<String, TransferError> {
        let kind = OUTPUT_KIND.to_owned();
        let commit = CommitTree { kind, name: name.to_owned(), keep: 1, ..CommitTree::default() };
        Ok(writer.commit(tree, commit)?.take_artifact_id())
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
        let is_file = |output: &String| matches!(self.open(output), Ok(Output::File(_)));
        if declared(spec).all(is_file) {
            return Ok(BTreeMap::new());
        }
        let own_plane = control_plane_of(self.control_plane, self.lease);
        let Self { control, lease, task, .. } = *self;
        OtherRanks { control_plane: &*own_plane, control, lease, task }.wait()
    }

    fn open(&self, output: &str) -> io::Result<Output<'_>> {
        let path = self.folder.join(output);
        let pinned = self.files.pin(&path)?;
        let opened = match pinned.metadata()?.is_dir() {
            true => Output::Folder(OutputFolder::list(self.files, &path)?),
            false => Output::File(pinned.read()?),
        };
        if self.leftovers.is_untouched(self.files, self.folder, output) {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "it came with the job's folder, and is unchanged",
            ));
        }
        Ok(opened)
    }

    /// Returns the folders that the other ranks have stored as this output.
    fn parts(
        &self,
        output: &str,
        others: &BTreeMap<u32, String>,
    ) -> io::Result<Vec<(u32, ArtifactInfo)>> {
        let own_plane = control_plane_of(self.control_plane, self.lease);
        let mut parts = Vec::new();
        for (rank, task_id) in others {
            let name = artifact_of(task_id, output) + FOLDER_SUFFIX;
            let found = self.control.retry(|| match own_plane.stat_artifact(&name) {
                Err(ControlPlaneError::NotFound(_)) => Ok(None),
                answer => answer.map(Some),
            });
            parts.extend(found.map_err(io::Error::other)?.map(|info| (*rank, info)));
        }
        Ok(parts)
    }

    /// Stores the union of this task's folder and those of the other ranks, with one try.
    fn put_folder(
        &self,
        name: &str,
        own: Option<&OutputFolder<'_>>,
        parts: &[(u32, ArtifactInfo)],
    ) -> Result<String, ControlPlaneError> {
        self.with_writer(false, |writer| {
            let mut union = FolderUnion::default();
            if let Some(own) = own {
                union.add(0, own.upload(writer)?);
            }
            for (rank, info) in parts {
                let tree =
                    tree_of_rank(writer, info, self.scratch).map_err(|error| match error {
                        // No further try can bring it back.
                        TransferError::NotFound(_) => {
                            TransferError::Invalid(format!("the folder of rank {rank} was deleted"))
                        }
                        other => other,
                    })?;
                union.add(*rank, tree);
            }
            Self::commit(writer, name, &union.finish())
        })
    }

    fn store_one(
        &self,
        output: &str,
        others: &BTreeMap<u32, String>,
        has_succeeded: bool,
        reasons: &Sender<String>,
    ) -> io::Result<Stored> {
        let name = artifact_of(&self.lease.task_id, output);
        let own = match self.open(output) {
            Ok(Output::File(mut file)) => {
                let put = || self.put(&name, &mut file);
                let artifact_id = self.insist(output, has_succeeded, reasons, put)?;
                return Ok(Stored { name, artifact_id });
            }
            Ok(Output::Folder(folder)) => Ok(folder),
            Err(error) => Err(error),
        };
        let parts = self.parts(output, others)?;
        let own = match own {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !parts.is_empty() => None,
            own => Some(own?),
        };
        let name = name + FOLDER_SUFFIX;
        let put = || self.put_folder(&name, own.as_ref(), &parts);
        let artifact_id = self.insist(output, has_succeeded, reasons, put)?;
        Ok(Stored { name, artifact_id })
    }

    /// Repeats `put` while its failure may pass. Returns the id of the artifact.
    fn insist(
        &self,
        output: &str,
        has_succeeded: bool,
        reasons: &Sender<String>,
        mut put: impl FnMut() -> Result<String, ControlPlaneError>,
    ) -> io::Result<String> {
        let begun_ms = boottime_ms();
        let mut failures = 0;
        loop {
            let error = match put() {
                Ok(artifact_id) => return Ok(artifact_id),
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
