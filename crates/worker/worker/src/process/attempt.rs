//! Runs one attempt from its task to its exit, on a thread of its own: prepares the files, starts
//! the process through the shim, waits for it, and stores its outputs and its log.

use std::fs::{self, File};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::panic::resume_unwind;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crossbeam::channel::bounded;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::exit_code;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::task_types::{TORCHRUN, TRAIN};
use raftgrid_proto::v1::{LogExtent, LogWrite, Task};
use slog::warn;

use super::confinement::Confinement;
use super::control::Control;
use super::ending::Ending;
use super::environment::{Variables, for_podman, for_shim};
use super::failure_reason::Diagnosis;
use super::hang_watch::HangWatch;
use super::helper::{Failed, Helper, Pin};
use super::orphans::{self, Note, Tag};
use super::output::{command_result, failure_reason, one_line};
use super::redaction::Redaction;
use super::stage::{CODE_FOLDER, Program, Stage, Staged};
use super::supervisor::{Ended, Supervisor};
use super::task_data::{SetupError, os_error};
use super::task_inputs::INPUTS_FOLDER;
use super::{card_check, program};
use crate::checkpoints::member::Member;
use crate::control_plane::{ControlPlaneError, ReadSeek, control_plane_of};
use crate::executor::{Exit, LeaseId};
use crate::files::home::Home;
use crate::files::leftovers::Leftovers;
use crate::files::log_writer::{LogTarget, LogWriter};
use crate::files::logs::AttemptLog;
use crate::files::task_files::TaskFiles;
use crate::files::{disk, folders};
use crate::machine::cgroup::Cgroup;
use crate::machine::interpreter::lacks_package;
use crate::machine::task_user::{self, TaskUser};
use crate::sandbox::plan::Plan;
use crate::shared::Shared;

/// Runs the attempt and returns how it ended.
pub(crate) fn run(shared: &Shared, lease: &LeaseId, task: &Task, control: &Control) -> Exit {
    shared.free_space(0, Some(lease));
    let folder = shared.attempt_folder(lease);
    let mut attempt = match Attempt::new(shared, lease, task, control, &folder) {
        Ok(attempt) => attempt,
        Err(error) => return error.exit(),
    };
    if task.get_attempt() > 1 {
        let why = match task.get_failure_reason() {
            "" => "the cluster stopped it, or its job was resumed".to_owned(),
            reason => one_line(reason),
        };
        let line = format!(
            "[raftgrid: the task starts again; attempt {} ended: {why}]\n",
            task.get_attempt() - 1
        );
        attempt.log.append(line.as_bytes());
    }
    let log = attempt.log.clone();
    let mut writer = LogWriter::new(&log, control, ClusterLog { shared, lease });
    let mut exit = std::thread::scope(|scope| {
        let (_runs, ended) = bounded(0);
        let writer = &mut writer;
        scope.spawn(move || writer.follow(&ended));
        attempt.run().unwrap_or_else(SetupError::exit)
    });
    shared.table.shelves.remove(lease);
    if attempt.user.is_some() {
        // The folder stays for a while, and later tasks of the group have the same user.
        if let Err(error) = task_user::close(&folder) {
            warn!(
                shared.logger,
                "failed to close a folder to tasks";
                "folder" => %folder.display(),
                "error" => %error
            );
        }
    }
    exit.log_artifact = writer.finish().map(|id| id.to_string()).unwrap_or_default();
    exit
}

/// Fills the caches of this node for an attempt that runs on another one. `own` names its folders.
pub(super) fn fetch_ahead(
    shared: &Shared,
    lease: &LeaseId,
    own: &LeaseId,
    task: &Task,
    control: &Control,
    pin: Pin<'_>,
) -> Result<(), SetupError> {
    let folder = &shared.attempt_folder(own);
    let attempt = Attempt::new(shared, own, task, control, folder)?;
    let home = &attempt.make_home(None)?;
    let user = attempt.user.as_ref();
    let secrets = &Variables::new();
    let stage =
        Stage { shared, lease, task, control, folder, home, log: &attempt.log, user, secrets };
    stage.fetch_ahead(pin, &mut |helper| attempt.run_helper(helper, home, secrets))
}

/// The log of an attempt in the cluster.
struct ClusterLog<'a> {
    shared: &'a Shared,
    lease: &'a LeaseId,
}

impl LogTarget for ClusterLog<'_> {
    /// The attempt's own token makes the artifact belong to its group.
    fn put_artifact(&self, body: &mut dyn ReadSeek) -> Result<u64, ControlPlaneError> {
        control_plane_of(&self.shared.control_plane, self.lease).put_log(body)
    }

    fn write(&self, write: &LogWrite) -> Result<LogExtent, ControlPlaneError> {
        self.shared.control_plane.write_log(self.lease, write)
    }
}

/// Deletes what an attempt no longer needs after its end. Its log and the files it wrote into its
/// own folder remain.
pub(crate) fn clean(folder: &Path, home: &Path) {
    // What can't be deleted now is deleted with the whole folder later.
    for part in [CODE_FOLDER, INPUTS_FOLDER] {
        let _ = folders::remove(&folder.join(part));
    }
    Home::remove(home);
}

/// A running attempt. Dropping it removes its note.
struct Attempt<'a> {
    shared: &'a Shared,
    lease: &'a LeaseId,
    task: &'a Task,
    control: &'a Control,
    folder: &'a Path,
    user: Option<TaskUser>,
    tag: Tag,
    log: Arc<AttemptLog>,
    redaction: Redaction,
    /// A process of the attempt can't be killed. Its note remains for the next worker that starts
    /// here.
    keep_note: bool,
}

impl<'a> Attempt<'a> {
    /// Creates the attempt's folder and log, and the note by which the next worker finds its
    /// processes if this one dies.
    fn new(
        shared: &'a Shared,
        lease: &'a LeaseId,
        task: &'a Task,
        control: &'a Control,
        folder: &'a Path,
    ) -> Result<Self, SetupError> {
        let user = shared.user_of(task)?;
        // Epochs are unique in one cluster, but the worker's directory may have been used with
        // another one.
        folders::make_empty(folder).map_err(os_error("make a folder"))?;
        if let Some(user) = &user {
            user.let_through(folder).map_err(os_error("make a folder"))?;
        }
        let log =
            Arc::new(AttemptLog::create(&folder.join("log")).map_err(os_error("open the log"))?);
        let tag = Tag::random();
        let redaction = Redaction::default();
        let attempt = Self {
            shared,
            lease,
            task,
            control,
            folder,
            user,
            tag,
            log,
            redaction,
            keep_note: false,
        };
        let note = Note { tag, worker: shared.generation };
        orphans::write(&shared.notes_folder, &lease.file_name(), note)
            .map_err(os_error("note the process"))?;
        Ok(attempt)
    }

    fn run(&mut self) -> Result<Exit, SetupError> {
        let Self { shared, lease, task, control, folder, .. } = *self;
        // Held until all processes of the attempt are dead, which is when this function returns.
        let mut gpus = shared.table.gpus.take(&task.gpu_ids, &|| control.stopped())?;
        let secrets = self.fetch_secrets()?;
        self.redaction = Redaction::new(secrets.values());
        let user = self.user.clone();
        let home = self.make_home(shared.control_plane.access_file(lease))?;
        let log = self.log.clone();
        let stage = Stage {
            shared,
            lease,
            task,
            control,
            folder,
            home: &home,
            log: &log,
            user: user.as_ref(),
            secrets: &secrets,
        };
        let (staged, mut member) =
            stage.prepare(&mut |helper| self.run_helper(helper, &home, &secrets))?;
        let folder = if member.is_some() { &staged.folder } else { folder };
        let view = staged.sandbox.as_ref().map(|sandbox| &sandbox.view);
        let files = TaskFiles { folder, uid: user.as_ref().map(|user| user.uid), view };
        let leftovers = Leftovers::before_start(&files, &staged.folder);
        let exit = match &mut member {
            Some(member) => self.start_and_follow(&staged, member),
            None => self.start_and_wait(&staged),
        };
        if self.keep_note {
            gpus.keep(self.tag);
        }
        let mut exit = exit?;
        staged.input_links.remove(user.as_ref());
        let ending = Ending {
            shared,
            lease,
            task,
            control,
            log: &log,
            redaction: &self.redaction,
            staged: &staged,
            files: &files,
            leftovers: &leftovers,
            own_home: home.plan.as_ref().and_then(Plan::own_home),
        };
        exit.complete = !self.is_stopped();
        let has_all_files = ending.store(&mut exit);
        if let Some(member) = member.filter(|_| exit.complete && exit.code == 0 && has_all_files) {
            member.clean();
        }
        Ok(exit)
    }

    /// `access` is the content of its access file.
    fn make_home(&self, access: Option<String>) -> Result<Home, SetupError> {
        let Self { shared, lease, task, .. } = *self;
        let cache = shared.cache(group_of(task.get_principal()));
        let home = Home::make(shared.home(lease), cache, access, self.user.as_ref());
        let mut home = home.map_err(os_error("make a home folder"))?;
        home.plan = shared.plan_of(task, &home)?;
        Ok(home)
    }

    /// Runs the program beside the member that stores its checkpoints.
    fn start_and_follow(
        &mut self,
        staged: &Staged,
        member: &mut Member<'_>,
    ) -> Result<Exit, SetupError> {
        let files = staged.rank_files.as_ref();
        let (ended, receiver) = bounded(1);
        std::thread::scope(|scope| {
            let follower = scope.spawn(move || member.follow(&receiver, &|| files?.steps()));
            let ended = ended;
            let exit = self.start_and_wait(staged)?;
            // The receiver lives longer, unless its thread has panicked.
            let _ = ended.send(exit.code == 0 && !self.is_stopped());
            let is_stored = follower.join().unwrap_or_else(|panic| resume_unwind(panic));
            if exit.code != 0 || is_stored {
                return Ok(exit);
            }
            let reason = "it has ended, but not all members have stored their last files";
            Ok(Exit { code: exit_code::CANCELLED, reason: reason.to_owned(), ..exit })
        })
    }

    fn is_stopped(&self) -> bool {
        self.control.stopped() || self.shared.config.is_signalled.load(Ordering::SeqCst)
    }

    /// A secret that is missing makes the task wait, without using up a retry.
    fn fetch_secrets(&self) -> Result<Variables, SetupError> {
        if self.task.get_spec().secrets.is_empty() {
            return Ok(Variables::new());
        }
        let secrets = self.control.retry(|| self.shared.control_plane.secrets(self.lease))?;
        Ok(secrets.into_iter().map(|secret| (secret.key, secret.value)).collect())
    }

    fn run_helper(
        &self,
        helper: Helper<'_>,
        home: &Home,
        secrets: &Variables,
    ) -> Result<Result<String, Failed>, SetupError> {
        let user = self.user.as_ref().filter(|_| !helper.is_privileged);
        let mut variables = helper.variables;
        if helper.is_privileged {
            variables.extend(for_podman());
        } else {
            // An index of packages may need a secret.
            variables.extend(self.shared.variables(home, user).into_iter().chain(secrets.clone()));
        }
        let program = Program::Exec(helper.argv);
        // An installation runs code of the task.
        let writable = [self.folder, &home.folder, &home.cache, &self.shared.venvs_folder];
        let plan = home.plan.as_ref().filter(|_| !helper.is_engine);
        let confinement = Confinement::new(None, user, plan.map(|plan| plan.with(&writable, &[])));
        let mut command = self.command(&program, &confinement, &variables, helper.folder);
        command.stdin(Stdio::null());
        let supervisor = Supervisor { logs_stdout: false, ..self.supervisor() };
        let ended = supervisor
            .wait(self.control.start(command)?, None)
            .map_err(os_error("wait for a program"))?;
        Ok(match ended.code() {
            0 => Ok(ended.stdout),
            code => Err(Failed {
                code,
                reason: failure_reason(ended.diagnosis.said, ended.status.signal(), code),
            }),
        })
    }

    fn supervisor(&self) -> Supervisor<'_> {
        let Self { control, tag, ref log, ref redaction, .. } = *self;
        let is_signalled = &self.shared.config.is_signalled;
        Supervisor {
            control,
            tag,
            log,
            redaction,
            is_signalled,
            logs_stdout: true,
            memory_limit: None,
            meter: None,
        }
    }

    /// Returns the command that starts a program through the shim.
    fn command(
        &self,
        program: &Program,
        confinement: &Confinement,
        variables: &Variables,
        folder: &Path,
    ) -> Command {
        let mut command = Command::new(&self.shared.config.shim);
        command.args([
            "run-task",
            "--parent",
            &std::process::id().to_string(),
            "--tag",
            &self.tag.to_string(),
        ]);
        command.args(confinement.words());
        match program {
            Program::Exec(argv) => command.arg("exec").arg("--").args(argv),
            Program::Matmul { n, seed } => {
                command.arg("matmul").arg(n.to_string()).arg(seed.to_string())
            }
        };
        command.env_clear().envs(for_shim(variables)).current_dir(folder);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        command
    }

    fn start_and_wait(&mut self, staged: &Staged) -> Result<Exit, SetupError> {
        let limits = self.task.get_spec().get_limits();
        // podman moves the processes into a cgroup of its own.
        let cgroup =
            if staged.is_privileged() { None } else { self.shared.cgroup(self.lease, limits) };
        let user = self.user.as_ref().filter(|_| !staged.is_privileged());
        let sandbox = staged.sandbox.clone().filter(|_| staged.container.is_none());
        let confinement = Confinement::new(cgroup.as_ref().map(Cgroup::folder), user, sandbox);
        if let Program::Exec(argv) = &staged.program {
            let path = staged.variables.get("PATH").map_or("/bin:/usr/bin", String::as_str);
            if let Err(error) =
                program::check(argv.first().map_or("", String::as_str), path, &staged.folder)
            {
                return Ok(Exit { result_data: command_result(error.code, ""), ..error.exit() });
            }
        }
        let mut command =
            self.command(&staged.program, &confinement, &staged.variables, &staged.folder);
        command.stdin(self.stdin(staged).map_err(os_error("prepare the process"))?);
        if let Some(user) = &self.user {
            // From here on, the worker writes no file by its path in this folder.
            user.give_privately(self.folder).map_err(os_error("give the task its folder"))?;
        }
        reach(Point::ProcessNoted);
        let child = self.control.start(command)?;
        reach(Point::ProcessStarted);
        let memory_limit = Some(limits.memory_bytes).filter(|bytes| *bytes > 0 && cgroup.is_none());
        let watch = || HangWatch::new(staged, &self.log);
        let ended =
            Supervisor { memory_limit, meter: Some(&staged.context.meter), ..self.supervisor() }
                .wait(child, self.task.has_gang_place().then(watch));
        let ended = ended.map_err(os_error("wait for the process"))?;
        self.keep_note = !ended.all_dead;
        let oom_kills = cgroup.as_ref().map_or(0, Cgroup::oom_kills);
        let excess = match ended.memory_used {
            Some(used) => Some(format!("it used {used}")),
            None if oom_kills > 0 => Some(format!("the kernel ended {oom_kills} of its processes")),
            None => None,
        };
        let limit = excess
            .map(|how| format!("over its memory limit of {} bytes: {how}", limits.memory_bytes));
        Ok(self.exit_of(staged, ended, limit))
    }

    /// A file, not a pipe: a task that doesn't read its stdin must not block the worker.
    fn stdin(&self, staged: &Staged) -> std::io::Result<Stdio> {
        let Some(text) = &staged.stdin else { return Ok(Stdio::null()) };
        let path = self.folder.join("stdin");
        fs::write(&path, text)?;
        File::open(path).map(Stdio::from)
    }

    /// `limit` is the one that the task exceeded, as a reason.
    fn exit_of(&self, staged: &Staged, ended: Ended, limit: Option<String>) -> Exit {
        let code = ended.code();
        let Ended { status, stdout, diagnosis, .. } = ended;
        if code == 0 {
            let result_data = match staged.context.result() {
                Some(result) => self.redaction.apply(&result),
                None if matches!(staged.program, Program::Matmul { .. }) => {
                    stdout.trim().to_owned()
                }
                None => command_result(code, &stdout),
            };
            return Exit { code, result_data, ..Exit::default() };
        }
        let said = diagnosis.said.as_deref().unwrap_or_default();
        let lacks_space = said.contains("No space left on device") && disk::is_short(self.folder);
        let gpu_fault = self.gpu_fault(staged, &diagnosis);
        // A program may end with TRY_AGAIN each time, so its retries are limited. Those after a
        // failure of the worker with this code are not.
        let node_failed = code == exit_code::TRY_AGAIN
            || lacks_space
            || (staged.is_python && lacks_package(said))
            || ((diagnosis.blames_card() || gpu_fault.is_some()) && self.may_run_again_elsewhere());
        // A program that was stopped has an error of its own only if it says so.
        let has_failed = diagnosis.is_exception || diagnosis.rank.is_some() || !self.is_stopped();
        let is_own =
            limit.is_some() || gpu_fault.is_some() || (has_failed && !diagnosis.is_consequence());
        let mut reason = limit.unwrap_or_else(|| self.reason_of(diagnosis, status.signal(), code));
        if let Some(fault) = gpu_fault {
            reason = one_line(&format!("{fault}; {reason}"));
        }
        if code == exit_code::TRY_AGAIN {
            reason = one_line(&format!(
                "the program asked for another attempt with exit code {code}: {reason}"
            ));
        }
        Exit {
            code,
            own_error: if is_own { reason.clone() } else { String::new() },
            reason,
            result_data: command_result(code, &stdout),
            node_failed,
            ..Exit::default()
        }
    }

    /// Only the driver can take a card out of service, because any task could print such an error.
    /// It may need seconds to answer, so other failures don't wait for it.
    fn gpu_fault(&self, staged: &Staged, diagnosis: &Diagnosis) -> Option<String> {
        let pool = &self.shared.table.gpus;
        let fault = || pool.health.lock().fault_among(&self.task.gpu_ids);
        if self.task.gpu_ids.is_empty() || !diagnosis.mentions_gpus() {
            return fault();
        }
        // The regular check reports a failure of the driver itself.
        let _ = pool.check(&self.shared.config);
        let is_due = self.shared.config.gpus_are_real && !self.keep_note && staged.is_python;
        fault().or_else(|| (is_due && !diagnosis.is_consequence()).then(|| self.check_cards())?)
    }

    /// The driver can find nothing while CUDA fails. The check runs as the task's user, who can
    /// fake its result. So it only moves this task, and takes no card out of service.
    fn check_cards(&self) -> Option<String> {
        let variables = card_check::variables(&self.shared.config, &self.task.gpu_ids);
        let program = Program::Exec(card_check::argv(&self.shared.config));
        let confinement = Confinement::new(None, self.user.as_ref(), None);
        let command = self.command(&program, &confinement, &variables, Path::new("/"));
        card_check::run(command)
    }

    /// A task without retries must not run twice, whatever has failed.
    fn may_run_again_elsewhere(&self) -> bool {
        let spec = self.task.get_spec();
        !self.task.gpu_ids.is_empty() && (!spec.retries_given || spec.max_retries > 0)
    }

    fn reason_of(&self, diagnosis: Diagnosis, signal: Option<i32>, code: i32) -> String {
        let Diagnosis { said, rank, raiser, is_exception } = diagnosis;
        let node_id = &self.shared.config.node_id;
        let task_type = self.task.get_task_type();
        // The reason of a trainer is that of its script, which all its ranks run.
        let rank = rank.filter(|it| task_type != TRAIN || said.is_none() || it.was_killed());
        match (rank, said) {
            (Some(rank), said) => {
                one_line(&rank.describe(node_id, &self.task.gpu_ids, said.as_deref()))
            }
            // A launcher that was stopped names no rank.
            (None, Some(said)) if is_exception && task_type == TORCHRUN && self.is_stopped() => {
                let who = raiser.map_or("a rank".to_owned(), |rank| format!("rank {rank}"));
                one_line(&format!("{who} on node {node_id}: {said}"))
            }
            (None, said) => failure_reason(said, signal, code),
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.keep_note = !orphans::kill_attempt(self.tag);
        }
        if !self.keep_note {
            orphans::remove(&self.shared.notes_folder, &self.lease.file_name());
        }
    }
}
