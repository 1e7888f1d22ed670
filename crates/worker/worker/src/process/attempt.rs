//! Runs one attempt from its task to its exit, on a thread of its own: prepares the files, starts
//! the process through the shim, reads its output, waits for it, and kills the processes it left
//! behind.
//!
//! The process group is signalled only until its leader is reaped. After that, the kernel may give
//! its id to another group.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, bounded};
use parking_lot::Mutex;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::exit_code;
use raftgrid_proto::v1::Task;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use slog::{debug, warn};

use super::confinement::{Confinement, exceeded_limit};
use super::environment::for_shim;
use super::failure_reason::ReasonParser;
use super::orphans::{self, Note, Tag};
use super::output::{Tail, command_result, failure_reason, one_line};
use super::program;
use super::stage::{CODE_FOLDER, INPUTS_FOLDER, Program, Staged, retry_until_stopped, stage};
use super::task_data::{SetupError, os_error};
use crate::control_plane::{ControlPlane, ControlPlaneError, control_plane_of};
use crate::executor::{Exit, LeaseId, StopSignal};
use crate::files::folders;
use crate::files::logs::AttemptLog;
use crate::files::output_files::{self, TaskFiles};
use crate::host::Shared;
use crate::limits::{OUTPUT_LINGER_MS, STDOUT_TAIL_BYTES_MAX};
use crate::machine::cgroup::Cgroup;
use crate::machine::interpreter::lacks_package;
use crate::machine::task_user::{self, TaskUser};
use crate::table::TaskContext;

/// Stops an attempt, whether or not it has a process yet.
#[derive(Default)]
pub(crate) struct Control {
    state: Mutex<ControlState>,
}

#[derive(Default)]
struct ControlState {
    group: Option<Pid>,
    stop: Option<StopSignal>,
    lost: bool,
}

impl Control {
    /// Signals the process group, now or as soon as it exists.
    pub(crate) fn stop(&self, signal: StopSignal) {
        let mut state = self.state.lock();
        state.stop = Some(signal);
        if let Some(group) = state.group {
            // Fails if the group has ended. Then its exit is already being handled.
            let _ = kill_process_group(group, number(signal));
        }
    }

    pub(crate) fn stopped(&self) -> bool {
        self.state.lock().stop.is_some()
    }

    /// Marks the lease as lost: another attempt may have it. Nothing more of this attempt is sent.
    pub(crate) fn lose(&self) {
        self.state.lock().lost = true;
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.state.lock().lost
    }

    /// Starts a process in a group of its own, unless the attempt was stopped.
    fn start(&self, command: Command) -> Result<Child, SetupError> {
        let mut state = self.state.lock();
        if state.stop.is_some() {
            return Err(SetupError::new(exit_code::CANCELLED, "stopped before it was started"));
        }
        let child = super::spawner::spawn(command).map_err(os_error("start the process"))?;
        state.group = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        Ok(child)
    }
}

fn number(signal: StopSignal) -> Signal {
    match signal {
        StopSignal::Terminate => Signal::TERM,
        StopSignal::Kill => Signal::KILL,
    }
}

/// Runs the attempt and returns how it ended.
pub(crate) fn run(shared: &Shared, lease: &LeaseId, task: &Task, control: &Control) -> Exit {
    let folder = shared.attempt_folder(lease);
    let mut open = match AttemptResources::new(shared, lease, task, &folder) {
        Ok(open) => open,
        Err(error) => return error.exit(),
    };
    if task.get_attempt() > 1 {
        let why = match task.get_failure_reason() {
            "" => "it was taken off its node".to_owned(),
            reason => one_line(reason),
        };
        let line = format!("[raftgrid: the task starts again; attempt {} ended: {why}]\n", task.get_attempt() - 1);
        open.log.append(line.as_bytes());
    }
    let mut exit = attempt(lease, task, control, &mut open, &folder).unwrap_or_else(SetupError::exit);
    if open.user.is_some() {
        // The folder stays for a while, and later tasks of the group have the same user.
        if let Err(error) = task_user::close(&folder) {
            warn!(shared.logger, "failed to close a folder to tasks"; "folder" => %folder.display(), "error" => %error);
        }
    }
    exit.log_artifact = open.keep_log(lease, control);
    exit
}

fn attempt(
    lease: &LeaseId,
    task: &Task,
    control: &Control,
    open: &mut AttemptResources<'_>,
    folder: &Path,
) -> Result<Exit, SetupError> {
    let shared = open.shared;
    let wanted = task.get_spec().get_resources().get_gpus();
    // Held until all processes of the attempt are dead, which is when this function returns.
    let mut gpus = shared.gpus.take(lease, wanted, &|| control.stopped())?;
    let visible = (!shared.gpus.is_empty()).then(|| gpus.visible());
    let mut helper = |argv: &[String], at: &Path| run_helper(open, lease, control, argv, at);
    let (staged, context) = stage(shared, lease, task, control, folder, visible, &mut helper)?;
    let exit = start_and_wait(lease, task, control, open, &staged, &context, folder);
    let mut complete = !control.stopped();
    let (control_plane, files) = (
        control_plane_of(&shared.control_plane, lease),
        TaskFiles { folder, uid: open.user.as_ref().map(|user| user.uid) },
    );
    if let Ok(ended) = &exit {
        let mut outputs = task.get_spec().get_outputs().to_vec();
        // A program that failed is expected to lack outputs, and its log should end with its error.
        outputs.retain(|output| ended.code == 0 || staged.folder.join(output).exists());
        output_files::store(lease, &open.log, &files, &staged.folder, &outputs, |name, file| {
            let stored = upload(control_plane.as_ref(), control, name, file);
            // Otherwise the task would succeed without this output.
            complete &= stored.is_ok() || !control.stopped();
            stored
        });
    }
    if open.keep_note {
        gpus.keep();
    }
    exit.map(|exit| Exit { complete, ..exit })
}

/// How long the same output is tried again.
const OUTPUT_RETRIES_MAX: Duration = Duration::from_secs(300);

/// Stores an output of the attempt.
fn upload(control_plane: &dyn ControlPlane, control: &Control, name: &str, file: &mut File) -> io::Result<()> {
    let deadline = Instant::now() + OUTPUT_RETRIES_MAX;
    let mut source = LeasedFile { file, control };
    let stored = retry_until_stopped(control, || match control_plane.put_artifact(name, &mut source) {
        // There is no space for it. The task must not keep its slot until there is.
        Err(error) if Instant::now() > deadline => Err(ControlPlaneError::Internal(error.to_string())),
        other => other,
    });
    stored.map(|_| ()).map_err(io::Error::other)
}

/// A file that can't be read any more when the lease is lost. Otherwise a slow upload could replace the files
/// of the next attempt.
struct LeasedFile<'a> {
    file: &'a mut File,
    control: &'a Control,
}

impl Read for LeasedFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.control.is_lost() {
            true => Err(io::Error::other("another attempt may run now")),
            false => self.file.read(buffer),
        }
    }
}

impl Seek for LeasedFile<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}

/// Runs a program that prepares the attempt. It stops with the attempt, and its output goes to the
/// attempt's log.
fn run_helper(
    open: &AttemptResources<'_>,
    lease: &LeaseId,
    control: &Control,
    argv: &[String],
    folder: &Path,
) -> Result<(i32, Option<String>), SetupError> {
    let mut command = Command::new(&open.shared.config.shim);
    let confinement = Confinement::default().with_user(open.user.as_ref());
    command.args(shim_words(open.tag)).args(confinement.words()).args(["exec", "--"]).args(argv);
    command.env_clear().envs(for_shim(&open.shared.variables(lease, open.user.as_ref()))).current_dir(folder);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let child = control.start(command)?;
    let ended = wait(child, control, &open.log, open.tag).map_err(os_error("wait for a program"))?;
    Ok((code_of(ended.status), ended.reason))
}

/// Returns the first arguments of the shim.
fn shim_words(tag: Tag) -> [String; 5] {
    ["run-task", "--parent", &std::process::id().to_string(), "--tag", &tag.to_string()].map(str::to_owned)
}

/// Deletes what an attempt no longer needs after its end. Its log and the files it wrote into its
/// own folder remain.
pub(crate) fn clean(folder: &Path, home: &Path) {
    // What can't be deleted now is deleted with the whole folder later.
    for part in [CODE_FOLDER, INPUTS_FOLDER] {
        let _ = folders::remove(&folder.join(part));
    }
    // The next start of the worker deletes the rest.
    let _ = folders::remove(home);
}

/// Resources of a running attempt besides its process. Dropping it releases them.
struct AttemptResources<'a> {
    shared: &'a Shared,
    /// `LeaseId::file_name`.
    attempt: String,
    user: Option<TaskUser>,
    tag: Tag,
    log: Arc<AttemptLog>,
    /// A process of the attempt can't be killed. Its note remains for the next worker that starts
    /// here.
    keep_note: bool,
}

impl<'a> AttemptResources<'a> {
    /// Creates the attempt's folder and log, and the note by which the next worker finds its
    /// processes if this one dies.
    fn new(shared: &'a Shared, lease: &LeaseId, task: &Task, folder: &Path) -> Result<Self, SetupError> {
        let user = shared.user_of(task)?;
        // Epochs are unique in one cluster, but the worker's directory may have been used with
        // another one.
        folders::make_empty(folder).map_err(os_error("make a folder"))?;
        if let Some(user) = &user {
            user.let_through(folder).map_err(os_error("make a folder"))?;
        }
        let log = Arc::new(AttemptLog::create(&folder.join("log")).map_err(os_error("open the log"))?);
        let open = Self { shared, attempt: lease.file_name(), user, tag: Tag::random(), log, keep_note: false };
        let note = Note { tag: open.tag, worker: shared.generation };
        orphans::write(&shared.notes_folder, &open.attempt, note).map_err(os_error("note the process"))?;
        shared.shipper.add(lease.clone(), open.log.clone());
        Ok(open)
    }

    /// Stores the log where it outlives this worker. Returns its artifact id, or "" if it wasn't
    /// stored.
    fn keep_log(&self, lease: &LeaseId, control: &Control) -> String {
        let kept = self.log.kept();
        if kept.is_empty() || control.is_lost() {
            return String::new();
        }
        let stored = control_plane_of(&self.shared.control_plane, lease).put_log(kept);
        stored.unwrap_or_else(|error| {
            debug!(self.shared.logger, "failed to store a log"; "task_id" => &lease.task_id, "error" => %error);
            String::new()
        })
    }
}

impl Drop for AttemptResources<'_> {
    fn drop(&mut self) {
        self.log.end();
        if std::thread::panicking() {
            self.keep_note = !orphans::kill_attempt(self.tag);
        }
        if !self.keep_note {
            orphans::remove(&self.shared.notes_folder, &self.attempt);
        }
    }
}

fn start_and_wait(
    lease: &LeaseId,
    task: &Task,
    control: &Control,
    open: &mut AttemptResources<'_>,
    staged: &Staged,
    context: &TaskContext,
    folder: &Path,
) -> Result<Exit, SetupError> {
    let shared = open.shared;
    let limits = task.get_spec().get_limits();
    let (cgroup, user) = (shared.cgroup(lease, limits), open.user.as_ref());
    let confinement = Confinement::from_limits(limits, cgroup.as_ref().map(Cgroup::folder)).with_user(user);
    if let Program::Exec(argv) = &staged.program {
        let path = staged.variables.get("PATH").map_or("/bin:/usr/bin", String::as_str);
        if let Err(error) = program::check(argv.first().map_or("", String::as_str), path, &staged.folder) {
            return Ok(Exit { result_data: command_result(error.code, ""), ..error.exit() });
        }
    }
    let command = command(shared, staged, folder, open.tag, &confinement).map_err(os_error("prepare the process"))?;
    if let Some(user) = user {
        // From here on, the worker writes no file by its path in this folder.
        user.give_privately(folder).map_err(os_error("give the task its folder"))?;
    }
    reach(Point::ProcessNoted);
    let child = control.start(command)?;
    reach(Point::ProcessStarted);
    let mut ended = wait(child, control, &open.log, open.tag).map_err(os_error("wait for the process"))?;
    open.keep_note = !ended.all_dead;
    let oom_kills = cgroup.as_ref().map_or(0, Cgroup::oom_kills);
    let said = ended.reason.clone().unwrap_or_default();
    if let Some(met) = exceeded_limit(limits, oom_kills, ended.status.signal(), &said) {
        ended.limit = Some(met);
    }
    Ok(exit_of(staged, context, ended))
}

fn command(
    shared: &Shared,
    staged: &Staged,
    folder: &Path,
    tag: Tag,
    confinement: &Confinement,
) -> std::io::Result<Command> {
    let mut command = Command::new(&shared.config.shim);
    command.args(shim_words(tag)).args(confinement.words());
    match &staged.program {
        Program::Exec(argv) => command.arg("exec").arg("--").args(argv),
        Program::Matmul { n, seed } => command.arg("matmul").arg(n.to_string()).arg(seed.to_string()),
    };
    let stdin = match &staged.stdin {
        None => Stdio::null(),
        Some(text) => {
            // A file, not a pipe: a task that doesn't read its stdin must not block the worker.
            let path = folder.join("stdin");
            fs::write(&path, text)?;
            Stdio::from(File::open(path)?)
        }
    };
    command
        .env_clear()
        .envs(for_shim(&staged.variables))
        .current_dir(&staged.folder)
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    Ok(command)
}

/// How a process ended.
struct Ended {
    status: ExitStatus,
    stdout: String,
    /// The reason found in stderr.
    reason: Option<String>,
    /// Whether all processes of the attempt are dead.
    all_dead: bool,
    /// The limit that the task exceeded, as a reason.
    limit: Option<String>,
}

/// Waits for the group's leader and kills the rest of the group before reaping the leader. Then
/// kills the processes that left the group.
fn wait(mut child: Child, control: &Control, log: &Arc<AttemptLog>, tag: Tag) -> std::io::Result<Ended> {
    let stdout = child.stdout.take().map(|pipe| {
        follow(pipe, log.clone(), Tail::new(STDOUT_TAIL_BYTES_MAX), |tail, data| tail.push(data), |tail| tail.text())
    });
    let stderr = child.stderr.take().map(|pipe| {
        follow(pipe, log.clone(), ReasonParser::default(), |reason, data| reason.push(data), ReasonParser::finish)
    });
    let group = control.state.lock().group;
    if let Some(leader) = group {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        while matches!(waitid(WaitId::Pid(leader), options), Err(Errno::INTR)) {}
    }
    let status = {
        let mut state = control.state.lock();
        if let Some(group) = state.group.take() {
            // The leader is a zombie, so the id still belongs to this group.
            let _ = kill_process_group(group, Signal::KILL);
        }
        child.wait()?
    };
    let all_dead = orphans::kill_attempt(tag);
    Ok(Ended {
        status,
        stdout: take(stdout).unwrap_or_default(),
        reason: take(stderr).flatten(),
        all_dead,
        limit: None,
    })
}

/// Returns what the reader of a pipe collected. Doesn't wait long, because an unknown process may
/// hold the pipe open.
fn take<T>(found: Option<Receiver<T>>) -> Option<T> {
    found.and_then(|found| found.recv_timeout(Duration::from_millis(OUTPUT_LINGER_MS)).ok())
}

/// Copies a pipe into the log and into `sink`, then sends the result of `finish`.
fn follow<S: Send + 'static, T: Send + 'static>(
    mut pipe: impl Read + Send + 'static,
    log: Arc<AttemptLog>,
    mut sink: S,
    push: fn(&mut S, &[u8]),
    finish: fn(S) -> T,
) -> Receiver<T> {
    let (sender, receiver) = bounded(1);
    std::thread::spawn(move || {
        let mut buffer = vec![0; 16 * 1024];
        loop {
            match pipe.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => {
                    log.append(&buffer[..count]);
                    push(&mut sink, &buffer[..count]);
                }
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(_) => break,
            }
        }
        // Fails if `take` has given up.
        let _ = sender.send(finish(sink));
    });
    receiver
}

/// Returns the exit code, or 128 + the signal, as shells do.
fn code_of(status: ExitStatus) -> i32 {
    status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(exit_code::OS)
}

fn exit_of(staged: &Staged, context: &TaskContext, ended: Ended) -> Exit {
    let Ended { status, stdout, reason, all_dead: _, limit } = ended;
    let code = code_of(status);
    if code != 0 {
        // A program may end with TRY_AGAIN each time, so its retries are limited. Those after a
        // failure of the worker with this code are not.
        let node_failed =
            code == exit_code::TRY_AGAIN || (staged.is_python && reason.as_deref().is_some_and(lacks_package));
        let mut reason = limit.unwrap_or_else(|| failure_reason(reason, status.signal(), code));
        if code == exit_code::TRY_AGAIN {
            reason = one_line(&format!("the program asked for another attempt with exit code {code}: {reason}"));
        }
        return Exit { code, reason, result_data: command_result(code, &stdout), node_failed, ..Exit::default() };
    }
    let result_data = match context.result() {
        Some(result) => result,
        None if staged.result_is_stdout => stdout.trim().to_owned(),
        None => command_result(code, &stdout),
    };
    Exit { code, result_data, ..Exit::default() }
}
