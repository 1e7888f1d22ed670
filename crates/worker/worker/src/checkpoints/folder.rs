//! Prepares the working folder of an attempt, and restores its checkpoint folder.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use raftgrid_checkpoints::core::draft::newest_complete;
use raftgrid_checkpoints::core::manifest::Manifest;
use raftgrid_checkpoints::core::paths;
use raftgrid_checkpoints::core::rules::Rules;
use raftgrid_checkpoints::files::chunks::sha256;
use raftgrid_checkpoints::files::restore::Restore;
use raftgrid_checkpoints::files::scan::{locate, scan};
use raftgrid_checkpoints::files::tracker::list_idle;
use raftgrid_proto::checkpoints::{PLACEHOLDER, snapshots_name};
use raftgrid_proto::exit_code;
use raftgrid_proto::v1::{CheckpointUpdate_oneof_kind as Update, UpdateCheckpointsResponse};

use super::attempt::CheckpointAttempt;
use super::claim::{Claim, ClaimFile};
use crate::control_plane::ControlPlaneError;
use crate::files::folders;
use crate::files::snapshots::SnapshotDownload;
use crate::files::workspace::{self, Workspace};
use crate::process::task_data::{SetupError, os_error};

/// The working folder of the program, in the workspace.
const CODE: &str = "code";
/// The working folder of the attempt before, while the new one is made.
const OLD_CODE: &str = "old";
/// Has the copies that members upload.
const COPIES: &str = "copies";

/// Copies the job's code into a new folder.
pub(crate) type CopyCode<'a> = &'a dyn Fn(&Path) -> Result<(), SetupError>;

pub(crate) struct CheckpointFolder {
    pub(super) workspace: Workspace,
    /// The real absolute path of the checkpoint folder.
    pub(crate) root: PathBuf,
    pub(super) owner: String,
    pub(super) rules: Rules,
    /// The snapshot of this attempt, or an empty one.
    pub(super) given: Manifest,
    /// Equal for members that share the folder.
    pub(super) storage: String,
    /// The path in the folder from which the program should resume.
    pub(super) newest: Option<String>,
}

impl CheckpointFolder {
    /// `ranks` are the processes on all members, if the worker starts them with torchrun.
    pub(crate) fn prepare(
        attempt: CheckpointAttempt<'_>,
        ranks: Option<u32>,
        copy_code: CopyCode<'_>,
    ) -> Result<Self, SetupError> {
        let rules = Rules::new(attempt.spec(), attempt.members(), ranks)
            .map_err(|error| refusal(format!("checkpoints: {error}")))?;
        let begun = begin(attempt)?;
        let status = begun.get_status();
        let key =
            sha256(format!("{} {}", status.owner, status.created_ms).as_bytes())[..16].to_owned();
        let base = &attempt.shared.config.checkpoint_dir;
        let workspace = Workspace::open(base, &key, attempt.user.is_some())
            .map_err(os_error(&format!("make a working folder in {}", base.display())))?;
        let noted = attempt.shared.left_files.note_workspace(attempt.task, &workspace.path);
        noted.map_err(os_error("note the working folder"))?;
        let mut folder = Self {
            root: PathBuf::new(),
            workspace,
            owner: status.owner.clone(),
            rules,
            given: Manifest::default(),
            storage: String::new(),
            newest: None,
        };
        folder.make_working_folder(attempt, &key, copy_code)?;
        folder.root = folder.find_root(attempt)?;
        folder.given = folder.fetch_manifest(attempt, begun.manifest_artifact)?;
        folder.restore(attempt, &key)?;
        folder.given.root = folder.root.display().to_string();
        folder.announce(attempt, begun.version);
        Ok(folder)
    }

    pub(crate) fn working_folder(&self) -> PathBuf {
        self.workspace.path.join(CODE)
    }

    pub(super) fn copies_folder(&self) -> PathBuf {
        self.workspace.path.join(COPIES)
    }

    /// Returns the absolute path of the checkpoint to resume from, if there is one.
    pub(crate) fn checkpoint(&self) -> Option<String> {
        self.newest.as_ref().map(|path| locate(&self.root, path).display().to_string())
    }

    /// Returns the arguments that the program gets in addition to its own.
    pub(crate) fn resume_args(&self, args: &[String]) -> Vec<String> {
        let Some(checkpoint) = self.checkpoint() else { return Vec::new() };
        args.iter().map(|arg| arg.replace(PLACEHOLDER, &checkpoint)).collect()
    }

    /// Each attempt gets a new working folder. Only the checkpoint folder moves into it, so that
    /// its files need no download.
    fn make_working_folder(
        &self,
        attempt: CheckpointAttempt<'_>,
        key: &str,
        copy_code: CopyCode<'_>,
    ) -> Result<(), SetupError> {
        let failed = os_error("make a working folder");
        let file = ClaimFile::open(&self.workspace.path.join("code.json")).map_err(&failed)?;
        let file = ClaimFile::lock(file, attempt.control)?;
        let mut claim = file.read(key).unwrap_or_default();
        if is_prepared(&claim, attempt)? {
            return Ok(());
        }
        let code = self.working_folder();
        let old = self.workspace.path.join(OLD_CODE);
        folders::remove(&old).map_err(&failed)?;
        if code.exists() {
            fs::rename(&code, &old).map_err(&failed)?;
        }
        copy_code(&code)?;
        folders::make_private(&code).map_err(&failed)?;
        folders::make_empty(&self.copies_folder()).map_err(&failed)?;
        if let Some(user) = attempt.user {
            user.give_privately(&code).map_err(&failed)?;
        }
        claim.key = key.to_owned();
        claim.epoch = attempt.lease.epoch;
        file.write(&claim)
    }

    fn find_root(&self, attempt: CheckpointAttempt<'_>) -> Result<PathBuf, SetupError> {
        let path = Path::new(&attempt.spec().path);
        if path.is_relative() {
            let parts = path.components().filter(|part| *part != Component::CurDir);
            return Ok(self.working_folder().join(PathBuf::from_iter(parts)));
        }
        // The worker reads and writes the folder for the task, so the task must be able to.
        let is_allowed = |path: &Path| attempt.view.is_none_or(|view| view.is_all_writable(path));
        if !is_allowed(&real_path(path)) {
            let why = "isn't writable for this task; use a relative path for the checkpoints";
            return Err(refusal(format!("{} {why}", path.display())));
        }
        let resolve = || {
            let above = path.parent().unwrap_or(path);
            fs::create_dir_all(above)?;
            let name = path.file_name().unwrap_or_default();
            path.canonicalize().or_else(|_| Ok(above.canonicalize()?.join(name)))
        };
        let root =
            attempt.as_user(resolve).map_err(os_error(&format!("reach {}", path.display())))?;
        if is_mount_point(&root) {
            let why = "is a mount point, so workers can't tell who shares it; name a folder in it";
            return Err(refusal(format!("{} {why}", root.display())));
        }
        let is_mounted = attempt.shared.config.mounts.iter().any(|mount| root.starts_with(mount));
        if !attempt.task.get_spec().image.is_empty() && !is_mounted {
            let why = "isn't in the worker's --mounts; use a relative path for the checkpoints";
            return Err(refusal(format!("{} {why}", root.display())));
        }
        Ok(root)
    }

    fn fetch_manifest(
        &self,
        attempt: CheckpointAttempt<'_>,
        artifact_id: u64,
    ) -> Result<Manifest, SetupError> {
        if artifact_id == 0 {
            return Ok(Manifest::default());
        }
        let control_plane = attempt.control_plane();
        let download = SnapshotDownload {
            control_plane: &*control_plane,
            control: attempt.control,
            user: None,
        };
        let mut manifest = download.manifest(&artifact_id.to_string())?;
        manifest.apply_pattern(&self.rules);
        let ranks = self.rules.writers();
        if manifest.ranks != ranks && !attempt.spec().resizable {
            return Err(refusal(format!(
                "the checkpoint is from {} ranks, and this attempt has {ranks}; if the script can \
                 resume with those, use --resizable",
                manifest.ranks
            )));
        }
        Ok(manifest)
    }

    /// Makes the folder equal to the snapshot, unless another member has done that.
    fn restore(&mut self, attempt: CheckpointAttempt<'_>, key: &str) -> Result<(), SetupError> {
        let is_absolute = Path::new(&attempt.spec().path).is_absolute();
        let file = self.lock_root(attempt, is_absolute)?;
        let mut claim = match file.read(key) {
            Some(claim) => claim,
            None => self.new_claim(attempt, key, is_absolute)?,
        };
        claim.nodes.insert(attempt.shared.config.node_id.clone());
        // From here on, the files are this job's.
        file.write(&claim)?;
        let is_shared = is_absolute && claim.nodes.len() > 1;
        let found = if is_shared { self.newest_on_shared_storage(attempt)? } else { None };
        if !is_prepared(&claim, attempt)? {
            if !is_absolute {
                self.reuse_old_files(attempt)?;
            }
            // Without a snapshot, only an attempt before this one can have left files to delete.
            let has_old_files = is_absolute && claim.epoch != 0;
            if found.is_none() && (has_old_files || !self.given.entries.is_empty()) {
                self.download(attempt, is_shared)?;
            }
            claim.epoch = attempt.lease.epoch;
            file.write(&claim)?;
        }
        self.newest = found.or_else(|| self.given.newest.clone());
        self.storage = claim.storage;
        Ok(())
    }

    fn lock_root(
        &self,
        attempt: CheckpointAttempt<'_>,
        is_absolute: bool,
    ) -> Result<ClaimFile, SetupError> {
        // It is beside the folder, because some programs refuse a folder with unknown files.
        let name = self.root.file_name().unwrap_or_default().display();
        let beside = self.root.with_file_name(format!(".{name}.raftgrid"));
        let file = match is_absolute {
            true => attempt.as_user(|| ClaimFile::open(&beside)),
            false => ClaimFile::open(&self.workspace.path.join("checkpoints.json")),
        };
        ClaimFile::lock(file.map_err(os_error("claim the checkpoint folder"))?, attempt.control)
    }

    /// A restore deletes files. So a job never takes a folder that has those of anybody else.
    fn new_claim(
        &self,
        attempt: CheckpointAttempt<'_>,
        key: &str,
        is_absolute: bool,
    ) -> Result<Claim, SetupError> {
        let entries =
            attempt.as_user(|| scan(&self.root)).map_err(os_error("read the checkpoint folder"))?;
        if is_absolute && entries.values().any(|entry| entry.file_bytes().is_some()) {
            return Err(refusal(format!(
                "{} on node {} has files that aren't from this job; move them, or choose another \
                 folder",
                self.root.display(),
                attempt.shared.config.node_id
            )));
        }
        Ok(Claim {
            key: key.to_owned(),
            storage: crate::random::random_token(),
            ..Claim::default()
        })
    }

    /// Storage that outlives its machines may have a newer checkpoint than the snapshot. It counts
    /// if its format proves that it is complete.
    fn newest_on_shared_storage(
        &self,
        attempt: CheckpointAttempt<'_>,
    ) -> Result<Option<String>, SetupError> {
        let listing = attempt
            .as_user(|| list_idle(&self.root))
            .map_err(os_error("read the checkpoint folder"))?;
        Ok(newest_complete(listing, &self.given, &self.rules))
    }

    fn reuse_old_files(&self, attempt: CheckpointAttempt<'_>) -> Result<(), SetupError> {
        let old_code = self.workspace.path.join(OLD_CODE);
        if !self.given.entries.is_empty() {
            // If this fails, the files are downloaded.
            let _ = attempt.as_user(|| move_in(&old_code.join(&attempt.spec().path), &self.root));
        }
        folders::remove(&old_code).map_err(os_error("delete an old working folder"))
    }

    /// On shared storage, it only puts the snapshot's files back.
    fn download(&self, attempt: CheckpointAttempt<'_>, is_shared: bool) -> Result<(), SetupError> {
        let control_plane = attempt.control_plane();
        let download = SnapshotDownload {
            control_plane: &*control_plane,
            control: attempt.control,
            user: attempt.user,
        };
        let restore = Restore { root: &self.root, manifest: &self.given, keeps_others: is_shared };
        download.restore(&restore, &|bytes| make_room(attempt, bytes))
    }

    fn announce(&self, attempt: CheckpointAttempt<'_>, version: u64) {
        let name = snapshots_name(&self.owner);
        match self.newest.as_deref().map(paths::shown) {
            Some(newest) if self.newest == self.given.newest => {
                attempt.say(&format!("it continues from {newest} of {name}@{version}"));
            }
            Some(newest) => attempt.say(&format!("it continues from {newest} on shared storage")),
            None if attempt.task.attempt > 1 => {
                attempt.say("no checkpoint was stored yet, so it starts from the beginning");
            }
            None => {}
        }
    }
}

/// Deletes what no attempt needs, until `bytes` fit on the disk.
pub(super) fn make_room(attempt: CheckpointAttempt<'_>, bytes: u64) {
    workspace::prune(&attempt.shared.config.checkpoint_dir, bytes);
    attempt.shared.free_space(bytes, None);
}

fn refusal(reason: String) -> SetupError {
    SetupError::new(exit_code::USAGE, reason)
}

fn begin(attempt: CheckpointAttempt<'_>) -> Result<UpdateCheckpointsResponse, SetupError> {
    attempt.control.retry(|| match attempt.update(Update::begin(true)) {
        Err(ControlPlaneError::Precondition(why)) => Ok(Err(refusal(why))),
        answer => answer.map(Ok),
    })?
}

/// Whether another member has prepared the folder for this attempt.
fn is_prepared(claim: &Claim, attempt: CheckpointAttempt<'_>) -> Result<bool, SetupError> {
    // A cluster that was restored from a backup has lower epochs again. So it decides.
    if claim.epoch > attempt.lease.epoch {
        begin(attempt)?;
    }
    Ok(claim.epoch == attempt.lease.epoch)
}

/// Resolves the links in the part of a path that exists.
fn real_path(path: &Path) -> PathBuf {
    let resolve =
        |start: &Path| Some(start.canonicalize().ok()?.join(path.strip_prefix(start).ok()?));
    let found = path.ancestors().find_map(resolve).unwrap_or_default();
    // The rest may lead anywhere once its folders exist.
    if found.components().any(|part| part == Component::ParentDir) { "/".into() } else { found }
}

fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    device(path).is_some_and(|own| Some(own) != path.parent().and_then(device))
}

/// Fails if the job's code has a folder with files at `to`.
fn move_in(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to.parent().unwrap_or(to))?;
    fs::rename(from, to)
}
