//! Watches a process of an attempt until it and all that it started have ended. Reads its output,
//! carries out the orders of `Control`, and enforces a memory limit if no cgroup does.

use std::io::{self, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, bounded};
use raftgrid_proto::exit_code;
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};

use super::control::{Control, Orders};
use super::failure_reason::{Diagnosis, ReasonParser, exception_in};
use super::hang_watch::HangWatch;
use super::members;
use super::orphans::{self, Tag};
use super::output::Tail;
use super::pipes::Pipes;
use super::redaction::Redaction;
use super::termination::Termination;
use crate::executor::StopSignal;
use crate::files::logs::AttemptLog;
use crate::limits::{
    LOOKS_PER_SAMPLE, MEMORY_POLL_MS, OUTPUT_LINGER_MS, PIPE_POLL_MS, SIGNAL_DELAY_MS,
    STDOUT_TAIL_BYTES_MAX, STOP_POLL_MS,
};
use crate::meter::Meter;

const PIPE_POLL: Duration = Duration::from_millis(PIPE_POLL_MS);

pub(super) struct Supervisor<'a> {
    pub(super) control: &'a Control,
    pub(super) tag: Tag,
    pub(super) log: &'a Arc<AttemptLog>,
    pub(super) redaction: &'a Redaction,
    /// Whether the worker itself has got SIGTERM.
    pub(super) is_signalled: &'a AtomicBool,
    /// Whether stdout goes into the log, too.
    pub(super) logs_stdout: bool,
    /// For all processes together, in bytes.
    pub(super) memory_limit: Option<u64>,
    pub(super) meter: Option<&'a Meter>,
}

/// How a process ended.
pub(super) struct Ended {
    pub(super) status: ExitStatus,
    pub(super) stdout: String,
    /// What stderr says of a failure.
    pub(super) diagnosis: Diagnosis,
    /// Whether all processes of the attempt are dead.
    pub(super) all_dead: bool,
    /// The bytes in use, if they were above `memory_limit`.
    pub(super) memory_used: Option<u64>,
}

impl Ended {
    /// Returns the exit code, or 128 + the signal, as shells do.
    pub(super) fn code(&self) -> i32 {
        self.status
            .code()
            .or_else(|| self.status.signal().map(|signal| 128 + signal))
            .unwrap_or(exit_code::OS)
    }
}

impl Supervisor<'_> {
    pub(super) fn wait(&self, mut child: Child, hangs: Option<HangWatch<'_>>) -> io::Result<Ended> {
        let stdout = child.stdout.take().map(|pipe| {
            let tail = Tail::new(STDOUT_TAIL_BYTES_MAX);
            self.follow(pipe, self.logs_stdout, tail, Tail::push, |tail| tail.text())
        });
        let stderr = child.stderr.take();
        let stderr = stderr.map(|pipe| {
            self.follow(
                pipe,
                true,
                ReasonParser::default(),
                ReasonParser::push,
                ReasonParser::diagnose,
            )
        });
        let leader = Pid::from_child(&child);
        let memory_used = std::thread::scope(|scope| {
            scope.spawn(|| {
                // The leader stays a zombie, so that its id still belongs to the group.
                let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
                let status = retry_on_intr(|| waitid(WaitId::Pid(leader), options)).ok().flatten();
                let got_sigterm =
                    status.is_some_and(|it| it.terminating_signal() == Some(Signal::TERM.as_raw()));
                // Slurm signals all processes at once. A shell ends first, and its children still
                // save.
                if (got_sigterm || self.is_signalled.load(Ordering::SeqCst))
                    && !members::find(self.tag).is_empty()
                {
                    self.control.pause(Duration::from_millis(SIGNAL_DELAY_MS));
                }
                self.control.note_end_of_leader();
            });
            self.watch(leader, hangs)
        });
        if let Some(meter) = self.meter {
            // The leader is a zombie, and still has its times.
            meter.add_processes(members::cpu_ms(&[leader]), None);
        }
        self.control.close_group();
        let status = child.wait()?;
        let all_dead = orphans::kill_attempt(self.tag);
        let stdout = take(stdout).unwrap_or_default();
        let mut diagnosis = take(stderr).unwrap_or_default();
        diagnosis.said = diagnosis.said.or_else(|| exception_in(&stdout));
        Ok(Ended { status, stdout, diagnosis, all_dead, memory_used })
    }

    /// Returns when the leader has ended. After SIGTERM, it also waits for the other processes.
    fn watch(&self, leader: Pid, mut hangs: Option<HangWatch<'_>>) -> Option<u64> {
        let mut seen = Orders::default();
        let mut termination = None;
        let mut memory_used = None;
        let mut redaction = self.redaction.clone();
        let mut pipes = Pipes::default();
        let mut pipes_seen_at = Instant::now();
        let mut looks = 0;
        loop {
            let timeout = match (&termination, self.memory_limit) {
                (Some(_), _) => Duration::from_millis(STOP_POLL_MS),
                (None, Some(_)) => Duration::from_millis(MEMORY_POLL_MS),
                (None, None) => PIPE_POLL,
            };
            let orders = self.control.next(seen, timeout);
            if orders.is_frozen != seen.is_frozen {
                members::signal_all(
                    self.tag,
                    if orders.is_frozen { Signal::STOP } else { Signal::CONT },
                );
            }
            seen = orders;
            let is_saving = orders.stop == Some(StopSignal::Terminate) && {
                let start = || Termination::new(self.tag, leader, std::mem::take(&mut pipes));
                let termination = termination.get_or_insert_with(start);
                termination.step(&mut |data| self.log.append(&redaction.push(data)))
            };
            if orders.leader_has_ended && !is_saving {
                return memory_used;
            }
            // Slurm ends their readers before the worker acts, so it keeps the pipes open ahead of
            // time.
            if pipes_seen_at.elapsed() >= PIPE_POLL
                && !is_saving
                && !self.is_signalled.load(Ordering::SeqCst)
            {
                pipes = Pipes::default();
                pipes_seen_at = Instant::now();
                let pids = members::find(self.tag);
                looks += 1;
                if let Some(meter) =
                    self.meter.filter(|_| looks < LOOKS_PER_SAMPLE || looks % LOOKS_PER_SAMPLE == 0)
                {
                    meter.add_processes(members::cpu_ms(&pids), Some(members::memory_bytes(&pids)));
                }
                hangs.iter_mut().for_each(|watch| watch.look(&pids, orders.is_frozen));
                pipes.add(pids);
            }
            if let Some(used) =
                self.memory_limit.and_then(|limit| members::memory_above(self.tag, limit))
            {
                memory_used = Some(used);
                members::signal_all(self.tag, Signal::KILL);
            }
        }
    }

    /// Copies a pipe into `sink`, and into the log if it `is_logged`. Then sends the result of
    /// `finish`.
    fn follow<S: Send + 'static, T: Send + 'static>(
        &self,
        mut pipe: impl Read + Send + 'static,
        is_logged: bool,
        mut sink: S,
        push: fn(&mut S, &[u8]),
        finish: fn(S) -> T,
    ) -> Receiver<T> {
        let (sender, receiver) = bounded(1);
        let log = is_logged.then(|| self.log.clone());
        let mut redaction = self.redaction.clone();
        std::thread::spawn(move || {
            let mut show = |data: Vec<u8>| {
                log.iter().for_each(|log| log.append(&data));
                push(&mut sink, &data);
            };
            let mut buffer = vec![0; 16 * 1024];
            loop {
                match pipe.read(&mut buffer) {
                    Ok(0) => break,
                    Ok(count) => show(redaction.push(&buffer[..count])),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(_) => break,
                }
            }
            show(redaction.finish());
            // Fails if `take` has given up.
            let _ = sender.send(finish(sink));
        });
        receiver
    }
}

/// Returns what the reader of a pipe collected. Doesn't wait long, because an unknown process may
/// hold the pipe open.
fn take<T>(found: Option<Receiver<T>>) -> Option<T> {
    found.and_then(|found| found.recv_timeout(Duration::from_millis(OUTPUT_LINGER_MS)).ok())
}
