//! Prepares the working folder of an attempt, and restores its checkpoint folder.

use std::path::{Path, PathBuf};

use raftgrid_checkpoints::core::choice::{Choice, choose};
use raftgrid_checkpoints::core::messages::Start;
use raftgrid_checkpoints::core::restore::Storage;
use raftgrid_checkpoints::core::rules::Rules;
use raftgrid_checkpoints::core::share::{Share, Shares};
use raftgrid_checkpoints::files::restore::Restore;
use raftgrid_proto::checkpoints::{PLACEHOLDER, snapshots_name};
use raftgrid_proto::exit_code;
use raftgrid_proto::v1::CheckpointUpdate_oneof_kind as Update;
use raftgrid_trees::{Tree, paths};

use super::absolute::AbsoluteFolder;
use super::attempt::{CheckpointAttempt, refusal};
use super::download::{self, Download};
use super::keys::sha256;
use super::working_folder::{CopyCode, WorkingFolder};
use crate::files::workspace::Workspace;
use crate::peers::Gang;
use crate::process::task_data::{SetupError, os_error};

pub(crate) struct CheckpointFolder {
    pub(super) workspace: Workspace,
    pub(super) working: WorkingFolder,
    /// `None` if the checkpoint folder is in the working folder.
    pub(super) absolute: Option<AbsoluteFolder>,
    /// The real absolute path of the checkpoint folder.
    pub(super) root: PathBuf,
    owner: String,
    pub(super) rules: Rules,
    /// The snapshot of this attempt, or an empty one.
    pub(super) given: Tree,
    /// This member's part of it.
    pub(super) share: Share,
    /// Serves the files of the snapshot with this id to the other members.
    serving: Option<(Gang, u64)>,
    pub(super) start: Start,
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
        let begun = attempt.begin()?;
        let status = begun.get_status();
        let key =
            sha256(format!("{} {}", status.owner, status.created_ms).as_bytes())[..16].to_owned();
        let base = &attempt.shared.config.checkpoint_dir;
        let workspace = Workspace::open(base, &key, attempt.user.is_some())
            .map_err(os_error(&format!("make a working folder in {}", base.display())))?;
        let noted = attempt.shared.left_files.note_workspace(attempt.task, &workspace.path);
        noted.map_err(os_error("note the working folder"))?;
        let working = WorkingFolder::make(attempt, &workspace.path, &key, copy_code)?;
        let absolute =
            (!rules.is_private).then(|| AbsoluteFolder::find(attempt, &key)).transpose()?;
        let (root, common_root) = match &absolute {
            Some(absolute) => (absolute.root().to_owned(), absolute.root().to_owned()),
            None => working.locate(Path::new(&attempt.spec().path)),
        };
        let start = Start { root: common_root.display().to_string(), ..Start::default() };
        let mut folder = Self {
            workspace,
            working,
            absolute,
            root,
            owner: status.owner.clone(),
            rules,
            given: Tree::default(),
            share: Share::default(),
            serving: None,
            start,
        };
        let restored = folder.restore(attempt, begun.manifest_artifact, status.failures > 0);
        restored.map_err(|error| folder.give_up_snapshot(attempt, begun.version, error))?;
        folder.announce(attempt, begun.version);
        Ok(folder)
    }

    pub(crate) fn working_folder(&self) -> PathBuf {
        self.working.path()
    }

    /// Returns the absolute path of the checkpoint to resume from, if there is one.
    pub(crate) fn checkpoint(&self) -> Option<String> {
        self.start.newest.as_ref().map(|path| paths::locate(&self.root, path).display().to_string())
    }

    /// Returns the arguments that the program gets in addition to its own.
    pub(crate) fn resume_args(&self, args: &[String]) -> Vec<String> {
        let Some(checkpoint) = self.checkpoint() else { return Vec::new() };
        args.iter().map(|arg| arg.replace(PLACEHOLDER, &checkpoint)).collect()
    }

    /// Call it when all members have restored their folders.
    pub(super) fn stop_serving(&mut self) {
        self.serving.take().inspect(|(gang, snapshot)| gang.close(*snapshot));
    }

    fn restore(
        &mut self,
        attempt: CheckpointAttempt<'_>,
        artifact_id: u64,
        has_failed: bool,
    ) -> Result<(), SetupError> {
        let snapshot = (artifact_id != 0).then(|| download::open(attempt, artifact_id));
        let snapshot = snapshot.transpose()?;
        if let Some(snapshot) = &snapshot {
            self.given = snapshot.tree.clone();
            self.check_given(attempt)?;
        }
        let shares = Shares::new(&self.given, &self.rules, has_failed);
        self.share = shares.of_member(attempt.rank());
        let own = &self.share.tree;
        let common = shares.common();
        let has_files = self.absolute.is_none() && !own.entries.is_empty();
        // Of the members that share an absolute folder, only one restores it. So those don't meet.
        if has_files {
            let CheckpointAttempt { shared, lease, task, .. } = attempt;
            let gang = Gang::meet(&shared.table.shelves, &shared.control_plane, lease, task);
            self.serving = gang.map(|gang| (gang, artifact_id));
        }
        let download = Download {
            attempt,
            snapshot: snapshot.as_ref(),
            team: self.serving.as_ref().map(|(gang, _)| gang.team(&common)),
            known_files: &self.working.known_files(),
        };
        self.working.finish(attempt, has_files.then_some(&self.root))?;
        (self.start.storage, self.start.newest) = match &mut self.absolute {
            Some(absolute) => {
                let claim = absolute.restore(attempt, own, &self.rules, &download)?;
                (claim.storage, claim.newest)
            }
            None => (crate::random::random_token(), own.newest.clone()),
        };
        if has_files {
            download.run(&Restore { root: &self.root, tree: own, storage: Storage::Private })?;
        }
        self.given.root.clone_from(&self.start.root);
        self.given.storage.clone_from(&self.start.storage);
        Ok(())
    }

    /// Chooses the newest checkpoint again, because a resume may have changed the rules.
    fn check_given(&mut self, attempt: CheckpointAttempt<'_>) -> Result<(), SetupError> {
        let ranks = self.rules.writers();
        if self.given.ranks != ranks && !attempt.spec().resizable {
            return Err(refusal(format!(
                "the checkpoint is from {} ranks, and this attempt has {ranks}; if the script can \
                 resume with those, use --resizable",
                self.given.ranks
            )));
        }
        let Choice { newest, rival, .. } = choose(&self.given, &self.rules);
        let needs_choice = attempt.spec().resume_args.iter().any(|arg| arg.contains(PLACEHOLDER));
        if let Some((newest, rival)) = newest.as_ref().zip(rival).filter(|_| needs_choice) {
            return Err(refusal(format!(
                "{PLACEHOLDER} may mean {newest} or {rival}; name the right one with \
                 --checkpoint-pattern"
            )));
        }
        self.given.newest = newest.or(self.given.newest.take());
        Ok(())
    }

    /// After a damaged snapshot, the next attempt gets the one before.
    fn give_up_snapshot(
        &self,
        attempt: CheckpointAttempt<'_>,
        version: u64,
        error: SetupError,
    ) -> SetupError {
        if error.code != exit_code::DATA {
            return error;
        }
        let reason =
            format!("{}@{version} is damaged: {}", snapshots_name(&self.owner), error.reason);
        attempt.say(&reason);
        match attempt.update(Update::damaged_version(version)) {
            Err(error) if !error.retryable() => refusal(reason),
            _ => SetupError::new(exit_code::TRY_AGAIN, reason),
        }
    }

    fn announce(&self, attempt: CheckpointAttempt<'_>, version: u64) {
        let name = snapshots_name(&self.owner);
        match self.start.newest.as_deref().map(paths::shown) {
            Some(newest) if self.start.newest == self.given.newest => {
                attempt.say(&format!("it continues from {newest} of {name}@{version}"));
            }
            Some(newest) => {
                attempt.say(&format!("it continues from {newest}, which the folder still has"))
            }
            None if attempt.task.attempt > 1 => {
                attempt.say("no checkpoint was stored yet, so it starts from the beginning");
            }
            None => {}
        }
    }
}
