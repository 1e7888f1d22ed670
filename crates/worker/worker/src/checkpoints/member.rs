//! Follows the checkpoint folder of one attempt, from before its program starts until its last
//! snapshot is stored.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use raftgrid_checkpoints::core::coordinator::Coordinator;
use raftgrid_checkpoints::core::member::{self, Duty, Moment};
use raftgrid_checkpoints::core::messages::{End, Plan, Program, Upload, Wanted};
use raftgrid_checkpoints::files::local_disk::LocalDisk;
use raftgrid_checkpoints::files::open_files::open_for_writing;
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::limits::STORING_MS_MAX;
use raftgrid_proto::v1::{CheckpointUpdate_oneof_kind as Update, StartTaskRequest};

use super::attempt::{CheckpointAttempt, pause_since};
use super::coordination::Coordination;
use super::folder::CheckpointFolder;
use super::mailbox::Mailbox;
use super::step_times::StepTimes;
use super::upload::{RunningUpload, Uplink, Uploader, Uploads};
use crate::control_plane::ControlPlaneError;
use crate::executor::Input;
use crate::limits::{
    CALL_TIMEOUT_MS, CHECKPOINT_PAUSE_FACTOR, CHECKPOINT_POLL_MS, CHECKPOINT_RESCAN_FACTOR,
    CHECKPOINT_RESCAN_MS,
};
use crate::process::task_data::{SetupError, os_error};
use crate::progress::{FolderProgress, Steps};

const POLL: Duration = Duration::from_millis(CHECKPOINT_POLL_MS);

/// Why a step has failed.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("failed to read the checkpoint folder: {0}")]
    Folder(#[from] io::Error),
    #[error("failed to reach the other members: {0}")]
    Cluster(#[from] ControlPlaneError),
}

pub(crate) struct Member<'a> {
    attempt: CheckpointAttempt<'a>,
    pub(crate) folder: CheckpointFolder,
    disk: LocalDisk,
    core: member::Member,
    mailbox: Mailbox,
    /// Only the first member has it.
    coordination: Option<Coordination<'a>>,
    /// The newest one. `None` until all members are ready.
    plan: Option<Plan>,
    upload: Option<RunningUpload>,
    uploads: Arc<Uploads>,
    /// The clock of the listing that the record of an absolute folder has.
    recorded: Option<u64>,
    lost_ranks: BTreeSet<u32>,
    /// How long to wait before the next step.
    pause: Duration,
    /// When its program ended. From then on, a restart waits for its steps.
    ended_ms: Option<u64>,
    /// The serial of the open order, and when this member learned of it. All wait for its answers.
    ordered: Option<(u64, u64)>,
    /// Before this time, it looks at the folder only for an answer, or at the program's end.
    next_look_ms: u64,
    /// When it scans the folder even without an announced change.
    rescan_ms: u64,
    last_error: String,
    step_times: StepTimes,
}

impl<'a> Member<'a> {
    /// Returns when all members of the gang have restored their folders.
    pub(crate) fn join(
        attempt: CheckpointAttempt<'a>,
        mut folder: CheckpointFolder,
    ) -> Result<Self, SetupError> {
        let mut disk = attempt
            .as_user(|| LocalDisk::watched(folder.root.clone()))
            .map_err(os_error("watch the checkpoint folder (see fs.inotify.max_user_instances)"))?;
        let share = std::mem::take(&mut folder.share);
        let start = folder.start.clone();
        let core = attempt
            .as_user(|| {
                member::Member::start(&mut disk, attempt.rank(), &share, start, &folder.rules)
            })
            .map_err(os_error("read the checkpoint folder"))?;
        // It keeps its port free until the programs start.
        let listener =
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).map_err(os_error("find a port"))?;
        let port = listener.local_addr().map_err(os_error("find a port"))?.port();
        let coordination = (attempt.rank() == 0).then(|| {
            let must_resume = folder.start.newest.is_some();
            let coordinator =
                Coordinator::new(folder.rules.clone(), folder.given.clone(), must_resume, port);
            Coordination::new(attempt, coordinator)
        });
        let mut member = Self {
            mailbox: Mailbox::new(attempt),
            attempt,
            folder,
            disk,
            core,
            coordination,
            plan: None,
            upload: None,
            uploads: Arc::default(),
            recorded: None,
            lost_ranks: BTreeSet::new(),
            pause: POLL,
            ended_ms: None,
            ordered: None,
            next_look_ms: 0,
            rescan_ms: 0,
            last_error: String::new(),
            step_times: StepTimes::new(0),
        };
        member.record();
        attempt.wait_for(|| member.exchange().map(|()| member.plan.as_ref().map(drop)))?;
        member.folder.stop_serving();
        member.core.forget_reads(&mut member.disk);
        Ok(member)
    }

    /// Returns the port at which the members' programs can meet.
    pub(crate) fn port(&self) -> u16 {
        self.plan.as_ref().map_or(0, |plan| plan.port)
    }

    /// Stores snapshots until the program has ended, and then the last one. `ended` says whether
    /// the program has succeeded. Returns whether all programs have, and all files are stored.
    pub(crate) fn follow(
        &mut self,
        ended: &Receiver<bool>,
        steps: &dyn Fn() -> Option<Steps>,
    ) -> bool {
        self.step_times = StepTimes::new(boottime_ms());
        self.report_progress(false);
        let has_succeeded = loop {
            let end = ended.recv_timeout(self.pause);
            if steps().is_some_and(|steps| self.step_times.add(steps)) {
                self.report_progress(false);
            }
            match end {
                Ok(has_succeeded) => break has_succeeded,
                Err(RecvTimeoutError::Disconnected) => break false,
                Err(RecvTimeoutError::Timeout) => {}
            }
            if self.wait_for_lease()
                && let Err(error) = self.step(Program::Running)
            {
                self.warn_once(&error);
            }
        };
        let program = if has_succeeded { Program::Succeeded } else { Program::Interrupted };
        self.ended_ms = Some(boottime_ms());
        self.ask_for_time();
        if !has_succeeded {
            self.report_progress(true);
        }
        let is_complete = self.store_last(program);
        self.upload = None;
        if !has_succeeded && !self.lost_ranks.is_empty() {
            self.attempt.control.hurry();
        }
        if let Some(absolute) = &mut self.folder.absolute {
            absolute.close(self.attempt, is_complete);
        }
        is_complete
    }

    /// Any member may be the only one that survives, so all report their end.
    fn report_progress(&self, has_ended: bool) {
        if has_ended || self.attempt.rank() == 0 {
            let progress = self.step_times.progress(boottime_ms(), has_ended);
            // Without it, the goodput is only less exact.
            let _ = self.attempt.update(Update::progress(progress));
        }
    }

    /// Deletes the working folder. Call it when no attempt will need it again.
    pub(crate) fn clean(self) {
        self.folder.workspace.remove();
    }

    fn store_last(&mut self, program: Program) -> bool {
        let give_up_ms = boottime_ms() + STORING_MS_MAX;
        let may_give_up = program != Program::Succeeded;
        while self.wait_for_lease() {
            match self.step(program) {
                Ok(()) => {}
                // The next attempt must not wait for space, too.
                Err(error @ StepError::Cluster(ControlPlaneError::Full(_))) => {
                    self.warn_once(&error);
                    if may_give_up {
                        break;
                    }
                }
                Err(StepError::Cluster(error)) if error.retryable() => {}
                // The job has ended, and its keys with it.
                Err(StepError::Cluster(_)) if may_give_up || self.attempt.control.stopped() => {
                    break;
                }
                Err(
                    error @ (StepError::Folder(_)
                    | StepError::Cluster(ControlPlaneError::Invalid(_))),
                ) if may_give_up || self.attempt.refuse(error.to_string()) => {
                    break;
                }
                Err(error) => self.warn_once(&error),
            }
            if let Some(is_complete) = self.outcome() {
                return is_complete;
            }
            let is_late = may_give_up && boottime_ms() > give_up_ms;
            if is_late
                || self.is_stopped_after_failure()
                || !self.attempt.control.pause_unless_killed(self.pause)
            {
                break;
            }
        }
        false
    }

    /// A task that was stopped gets time for an upload, but not for retries.
    fn is_stopped_after_failure(&self) -> bool {
        let upload = self.core.report().answer.as_ref().map(|answer| &answer.upload);
        matches!(upload, Some(Upload::Failed(_))) && self.attempt.control.stopped()
    }

    /// Returns `None` while this member must stay.
    fn outcome(&self) -> Option<bool> {
        let is_gang_broken = !self.lost_ranks.is_empty() || self.attempt.control.stopped();
        match self.plan.as_ref().and_then(|plan| plan.end) {
            Some(End::Complete) => Some(true),
            Some(End::Interrupted(Some(first))) if first != self.attempt.rank() => {
                is_gang_broken.then_some(false)
            }
            Some(End::Interrupted(_)) => Some(false),
            None => self.lost_ranks.contains(&0).then_some(false),
        }
    }

    /// A frozen program is quiet, but that proves nothing.
    fn wait_for_lease(&mut self) -> bool {
        let before_ms = boottime_ms();
        let has_lease = self.attempt.control.has_lease();
        if boottime_ms() - before_ms > CHECKPOINT_POLL_MS {
            self.core.restart_quiet_times(boottime_ms());
        }
        has_lease
    }

    /// The worker and the leader then give a task that was stopped time for its upload.
    fn ask_for_time(&self) {
        let CheckpointAttempt { shared, lease, .. } = self.attempt;
        // Fails if the worker is ending.
        let _ = shared.exits.send(Input::Storing { lease: lease.clone() });
        let request = StartTaskRequest {
            task_id: lease.task_id.clone(),
            lease_epoch: lease.epoch,
            pending_reason: "waits until the last checkpoint of all members is stored".to_owned(),
            ..StartTaskRequest::default()
        };
        // Without it, the upload has only the grace period.
        let _ = shared.control_plane.start_task(&request, Duration::from_millis(CALL_TIMEOUT_MS));
    }

    fn warn_once(&mut self, error: &StepError) {
        let is_passing = match error {
            StepError::Cluster(ControlPlaneError::StaleLease(_)) => true,
            StepError::Cluster(ControlPlaneError::Full(_)) => false,
            StepError::Cluster(error) => error.retryable(),
            _ => false,
        };
        let text = format!("saves aren't being stored: {error}");
        if !is_passing && !self.attempt.control.stopped() && text != self.last_error {
            self.last_error.clone_from(&text);
            self.attempt.warn(text);
        }
    }

    fn step(&mut self, program: Program) -> Result<(), StepError> {
        self.look(program)?;
        if program != Program::Running {
            // This comes before the plan, so that a member that has finished doesn't look lost.
            self.lost_ranks = self.mailbox.lost_ranks()?;
        }
        let began_ms = boottime_ms();
        self.exchange()?;
        self.note_order();
        // The coordinator of a large folder must leave processor time to the program.
        self.pause = self.pause.max(Duration::from_millis(boottime_ms() - began_ms));
        // An order must follow a look at once, or the program overwrites its files too early.
        if self.coordination.is_some() && self.plan.as_ref().is_some_and(|it| it.order.is_none()) {
            let until_look = Duration::from_millis(self.next_look_ms.saturating_sub(boottime_ms()));
            self.pause = self.pause.max(until_look);
            self.next_look_ms = 0;
        }
        self.last_error.clear();
        self.note_progress();
        Ok(self.obey()?)
    }

    fn note_order(&mut self) {
        let serial = self.plan.as_ref().and_then(|plan| plan.order.as_ref()).map(|it| it.serial);
        let known = self.ordered.filter(|(known, _)| Some(*known) == serial);
        self.ordered = known.or_else(|| Some((serial?, boottime_ms())));
        if let Some((_, ordered_ms)) = self.ordered {
            self.pause = self.pause.min(pause_since(ordered_ms));
            self.coordination.iter_mut().for_each(|it| it.note_order(ordered_ms));
        }
    }

    fn note_progress(&self) {
        let Some(context) = self.attempt.shared.table.find(self.attempt.lease) else { return };
        *context.progress.folder.lock() = FolderProgress {
            changes: self.core.report().listing.clock,
            has_saved: self.plan.as_ref().is_some_and(|plan| plan.has_saved),
            has_resumed: self.folder.start.newest.is_some(),
        };
    }

    /// Brings the report up to date.
    fn look(&mut self, program: Program) -> io::Result<()> {
        self.pause = self.ended_ms.map_or(POLL, pause_since);
        let Self { attempt, core, disk, .. } = self;
        let began_ms = boottime_ms();
        let progress = || self.upload.as_ref().and_then(RunningUpload::progress);
        if began_ms < self.next_look_ms && core.skip_look(program, progress()) {
            return Ok(());
        }
        if began_ms >= self.rescan_ms {
            core.expect_changes();
        }
        let is_busy = attempt.as_user(|| core.may_have_open_files(disk, began_ms, progress()))?;
        let open = if is_busy { open_for_writing(&self.folder.root) } else { BTreeSet::new() };
        let can_be_quiet = program != Program::Interrupted && !attempt.control.stopped();
        let moment = Moment { now_ms: boottime_ms(), can_be_quiet };
        attempt.as_user(|| core.look(disk, moment, program, &open))?;
        self.record();
        let took_ms = boottime_ms() - moment.now_ms;
        self.next_look_ms = boottime_ms() + took_ms * CHECKPOINT_PAUSE_FACTOR;
        if !self.core.is_idle() {
            let rest_ms = (boottime_ms() - began_ms) * CHECKPOINT_RESCAN_FACTOR;
            self.rescan_ms = boottime_ms() + rest_ms.max(CHECKPOINT_RESCAN_MS);
        }
        Ok(())
    }

    fn record(&mut self) {
        let clock = Some(self.core.report().listing.clock);
        if let Some(absolute) = self.folder.absolute.as_mut().filter(|_| self.recorded != clock) {
            absolute.note(self.attempt, self.core.present());
            self.recorded = clock;
        }
    }

    /// Sends the report, and gets the plan.
    fn exchange(&mut self) -> Result<(), ControlPlaneError> {
        let Some(coordination) = &mut self.coordination else {
            self.mailbox.send_report(&self.core)?;
            return self.mailbox.read_plan(&mut self.plan);
        };
        let plan = coordination.step(
            &mut self.mailbox,
            &self.core,
            &self.lost_ranks,
            &mut self.step_times,
        )?;
        if plan != self.plan.as_ref() {
            self.plan = plan.cloned();
        }
        Ok(())
    }

    fn obey(&mut self) -> io::Result<()> {
        let Self { attempt, core, disk, plan: Some(plan), .. } = self else { return Ok(()) };
        match attempt.as_user(|| Ok(core.obey(disk, plan, boottime_ms())))? {
            Duty::Continue => {}
            Duty::Cancel => self.upload = None,
            Duty::Start(wanted) => {
                self.upload = None;
                let upload = self.upload.insert(self.start_upload(wanted));
                // If the program saves again before the next look, these copies are void.
                upload.wait_for_copies(POLL);
                self.pause = Duration::ZERO;
            }
        }
        Ok(())
    }

    fn start_upload(&self, wanted: Vec<Wanted>) -> RunningUpload {
        let copied = wanted.iter().filter(|it| !it.is_growing);
        self.attempt.make_room(copied.map(|it| it.bytes).fold(0, u64::saturating_add));
        let uploader = Uploader {
            uplink: Uplink::new(self.attempt),
            root: self.folder.root.clone(),
            copies: self.folder.working.copies(),
            user: self.attempt.user.cloned(),
            wanted,
            uploads: self.uploads.clone(),
        };
        uploader.start()
    }
}
