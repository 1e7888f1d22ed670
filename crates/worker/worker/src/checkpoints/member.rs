//! Follows the checkpoint folder of one attempt, from before its program starts until its last
//! snapshot is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use raftgrid_checkpoints::core::coordinator::Coordinator;
use raftgrid_checkpoints::core::messages::{Answer, End, Order, Plan, Program, Report, Upload};
use raftgrid_checkpoints::files::open_files::open_for_writing;
use raftgrid_checkpoints::files::reads::ReadWatch;
use raftgrid_checkpoints::files::tracker::{Moment, Tracker};
use raftgrid_os::clock::{boottime_ms, unix_time};
use raftgrid_proto::exit_code;
use raftgrid_proto::limits::STORING_MS_MAX;
use raftgrid_proto::v1::StartTaskRequest;

use super::attempt::CheckpointAttempt;
use super::coordination::Coordination;
use super::folder::{CheckpointFolder, make_room};
use super::mailbox::Mailbox;
use super::upload::{ChunkStore, RunningUpload, Uploader};
use crate::control_plane::ControlPlaneError;
use crate::executor::Input;
use crate::limits::{CALL_TIMEOUT_MS, CHECKPOINT_PAUSE_FACTOR, CHECKPOINT_POLL_MS};
use crate::process::task_data::{SetupError, os_error};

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
    tracker: Tracker,
    /// `None` if there is nothing to resume from, or the kernel can't watch it.
    reads: Option<ReadWatch>,
    mailbox: Mailbox,
    /// Only the first member has it.
    coordination: Option<Coordination<'a>>,
    report: Report,
    /// The newest one. `None` until all members are ready.
    plan: Option<Plan>,
    /// With the serial of its order.
    upload: Option<(u64, RunningUpload)>,
    /// The deletions that it has carried out.
    deleted: BTreeMap<String, i64>,
    lost_ranks: BTreeSet<u32>,
    /// How long to wait before the next look.
    pause: Duration,
    last_error: String,
}

impl<'a> Member<'a> {
    /// Returns when all members of the gang have restored their folders.
    pub(crate) fn join(
        attempt: CheckpointAttempt<'a>,
        folder: CheckpointFolder,
    ) -> Result<Self, SetupError> {
        let start = || Tracker::start(folder.root.clone(), &folder.given, folder.rules.quiet_ms);
        let tracker = attempt.as_user(start).map_err(os_error("read the checkpoint folder"))?;
        let reads = watch_reads(attempt, &folder);
        // It keeps its port free until the programs start.
        let listener =
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).map_err(os_error("find a port"))?;
        let port = listener.local_addr().map_err(os_error("find a port"))?.port();
        let coordination = (attempt.rank() == 0).then(|| {
            let coordinator =
                Coordinator::new(folder.rules.clone(), folder.given.clone(), reads.is_some(), port);
            Coordination::new(attempt, coordinator, chunk_store(attempt, &folder))
        });
        let root = folder.given.root.clone();
        let mut member = Self {
            report: Report { root, storage: folder.storage.clone(), ..Report::default() },
            mailbox: Mailbox::new(attempt),
            attempt,
            folder,
            tracker,
            reads,
            coordination,
            plan: None,
            upload: None,
            deleted: BTreeMap::new(),
            lost_ranks: BTreeSet::new(),
            pause: POLL,
            last_error: String::new(),
        };
        member.wait_for_gang()?;
        Ok(member)
    }

    /// Returns the port at which the members' programs can meet.
    pub(crate) fn port(&self) -> u16 {
        self.plan.as_ref().map_or(0, |plan| plan.port)
    }

    fn wait_for_gang(&mut self) -> Result<(), SetupError> {
        let control = self.attempt.control;
        loop {
            control.retry(|| self.exchange())?;
            if self.plan.is_some() {
                return Ok(());
            }
            if !control.pause(POLL) {
                return Err(SetupError::new(exit_code::CANCELLED, "stopped before it was started"));
            }
        }
    }

    /// Stores snapshots until the program has ended, and then the last one. `ended` says whether
    /// the program has succeeded. Returns whether all programs have, and all files are stored.
    pub(crate) fn follow(&mut self, ended: &Receiver<bool>) -> bool {
        let has_succeeded = loop {
            match ended.recv_timeout(self.pause) {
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
        let program =
            if has_succeeded { Program::Succeeded } else { Program::Interrupted(wall_ns()) };
        self.ask_for_time();
        let is_complete = self.store_last(program);
        self.upload = None;
        is_complete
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
        let upload = self.report.answer.as_ref().map(|answer| &answer.upload);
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
            self.tracker.restart_quiet_times(boottime_ms());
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
        self.exchange()?;
        self.obey();
        Ok(())
    }

    /// Brings the report up to date.
    fn look(&mut self, program: Program) -> io::Result<()> {
        self.pause = POLL;
        // The listing of an answer must be from after the copy.
        let progress =
            self.upload.as_ref().and_then(|(serial, it)| Some((*serial, it.progress()?)));
        let answered = self.report.answer.as_ref().map(|answer| answer.serial);
        let must_answer = progress.as_ref().is_some_and(|(serial, _)| Some(*serial) != answered);
        let may_have_open_files =
            must_answer || self.attempt.as_user(|| self.tracker.is_being_written())?;
        let open =
            if may_have_open_files { open_for_writing(&self.folder.root) } else { BTreeSet::new() };
        let is_healthy =
            !matches!(program, Program::Interrupted(_)) && !self.attempt.control.stopped();
        let moment = Moment { now_ms: boottime_ms(), wall_ns: wall_ns(), can_be_quiet: is_healthy };
        let listing = self.attempt.as_user(|| self.tracker.look(moment, &open))?;
        match (progress, &mut self.report.answer) {
            (Some((_, upload)), Some(answer)) if !must_answer => answer.upload = upload,
            (Some((serial, upload)), answer) => {
                *answer = Some(Answer { serial, listing: listing.clone(), upload })
            }
            (None, answer) => *answer = None,
        }
        self.report.listing = listing;
        self.report.program = program;
        // A member that can't watch must not keep the job from going on.
        self.report.has_resumed = self.reads.as_mut().is_none_or(ReadWatch::has_read);
        let took_ms = boottime_ms() - moment.now_ms;
        self.pause = POLL.max(Duration::from_millis(took_ms * CHECKPOINT_PAUSE_FACTOR));
        Ok(())
    }

    /// Sends the report, and gets the plan.
    fn exchange(&mut self) -> Result<(), ControlPlaneError> {
        let plan = match &mut self.coordination {
            Some(coordination) => {
                coordination.step(&mut self.mailbox, &self.report, &self.lost_ranks)?
            }
            None => {
                self.mailbox.send_report(self.attempt.rank(), &self.report)?;
                self.mailbox.plan()?
            }
        };
        self.plan = plan.or(self.plan.take());
        Ok(())
    }

    fn obey(&mut self) {
        let Some(plan) = &self.plan else { return };
        if plan.deleted != self.deleted {
            self.deleted.clone_from(&plan.deleted);
            let _ = self.attempt.as_user(|| {
                self.tracker.delete_remnants(&plan.deleted);
                Ok(())
            });
        }
        let running = self.upload.as_ref().map(|(serial, _)| *serial);
        if plan.order.as_ref().map(|order| order.serial) == running {
            return;
        }
        self.upload = plan.order.as_ref().map(|order| (order.serial, self.start_upload(order)));
        if let Some((_, upload)) = &self.upload {
            // If the program saves again before the next look, these copies are void.
            upload.wait_for_copies(POLL);
            self.pause = Duration::ZERO;
        }
    }

    fn start_upload(&self, order: &Order) -> RunningUpload {
        let wanted = order.wanted.get(&self.attempt.rank()).cloned().unwrap_or_default();
        make_room(self.attempt, wanted.iter().map(|it| it.bytes).fold(0, u64::saturating_add));
        let uploader = Uploader {
            store: chunk_store(self.attempt, &self.folder),
            root: self.folder.root.clone(),
            copies: self.folder.copies_folder(),
            user: self.attempt.user.cloned(),
            wanted,
        };
        uploader.start()
    }
}

fn chunk_store(attempt: CheckpointAttempt<'_>, folder: &CheckpointFolder) -> ChunkStore {
    ChunkStore { control_plane: attempt.control_plane(), owner: folder.owner.clone() }
}

fn watch_reads(attempt: CheckpointAttempt<'_>, folder: &CheckpointFolder) -> Option<ReadWatch> {
    folder.newest.as_ref()?;
    let watch = attempt.as_user(|| ReadWatch::start(&folder.root));
    let warn = |error: &io::Error| {
        attempt.say(&format!("warning: can't check that the program resumes: {error}"))
    };
    watch.inspect_err(warn).ok()
}

fn wall_ns() -> i64 {
    i64::try_from(unix_time().as_nanos()).unwrap_or(i64::MAX)
}
