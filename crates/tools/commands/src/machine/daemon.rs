//! Starts and stops the process of this machine.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use raftgrid_local_cluster::child;
use raftgrid_local_cluster::launch::{last_line, sibling};
use raftgrid_local_cluster::process::Process;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use rustix::process::Signal;

use super::home::{Home, LOG, REPLICA_SETTINGS, WORKER_SETTINGS};
use super::record::Machine;
use super::{network, service};
use crate::limits::{MACHINE_POLL_PAUSE, MACHINE_STOP_TIMEOUT};

/// The process, with the record that names it.
pub(super) struct Daemon<'a> {
    pub(super) home: &'a Home,
    pub(super) machine: Machine,
    pub(super) interrupt: Interrupt,
}

impl Daemon<'_> {
    pub(super) fn is_running(&self) -> bool {
        match self.machine.is_service {
            true => service::is_running(),
            false => self.machine.process.as_ref().is_some_and(Process::alive),
        }
    }

    /// Fails if the program would refuse its settings. It starts nothing that lasts.
    pub(super) fn check_settings(&self) -> Result<()> {
        let words = self.command_line()?;
        let output = command(&words).arg("--check-config").output();
        match output.map_err(|error| not_started(&error.to_string()))? {
            output if output.status.success() => Ok(()),
            output => Err(Failure::new(String::from_utf8_lossy(output.stderr.trim_ascii()), "")),
        }
    }

    /// Starts the process unless it runs, and saves the record.
    pub(super) fn start(&mut self) -> Result<()> {
        if self.is_running() {
            return Ok(());
        }
        network::check_ports_are_free(&self.machine)?;
        self.check_settings()?;
        self.home.save(&self.machine)?;
        let words = self.command_line()?;
        if self.machine.is_service {
            return service::start(self.home, &words);
        }
        // In a session of its own, it outlives the terminal, and its tasks can't use that.
        let mut detached = command(&[vec!["setsid".to_owned()], words].concat());
        let child = child::spawn(detached.current_dir("/"), &self.home.path(LOG));
        let child = child.map_err(|error| not_started(&error.to_string()))?;
        self.machine.process = Process::from_pid(child.id().cast_signed());
        self.home.save(&self.machine)
    }

    /// Waits for the end of the process. A worker first gives its tasks back.
    pub(super) fn stop(&mut self) -> Result<()> {
        if self.machine.is_service {
            return service::stop(self.home);
        }
        let Some(process) = self.machine.process.take() else { return Ok(()) };
        for signal in [Signal::TERM, Signal::KILL] {
            process.signal(signal);
            if process.wait_gone(MACHINE_STOP_TIMEOUT) {
                return Ok(());
            }
        }
        Err(Failure::new(format!("process {} doesn't end", process.pid), "check the disks"))
    }

    /// Returns whether `is_done` became true within `timeout`. Fails if the process ends.
    pub(super) fn wait_until(
        &self,
        timeout: Duration,
        mut is_done: impl FnMut() -> bool,
    ) -> Result<bool> {
        let began = Instant::now();
        while !is_done() {
            self.interrupt.check()?;
            std::thread::sleep(MACHINE_POLL_PAUSE);
            // systemd may not have started the unit yet, and it never gives up.
            if !self.machine.is_service && !self.is_running() {
                return Err(self.failure("has ended"));
            }
            if began.elapsed() > timeout {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// `what` is the predicate of a sentence about the process. The log's last line is the cause.
    pub(super) fn failure(&self, what: &str) -> Failure {
        let last_words = last_line(&self.home.path(LOG)).unwrap_or_default();
        Failure::new(format!("the process of this machine {what}: {last_words}"), "")
    }

    fn command_line(&self) -> Result<Vec<String>> {
        let path = |name| self.home.path(name).display().to_string();
        let (program, settings) = match self.machine.replica_id {
            Some(_) => ("controld", REPLICA_SETTINGS),
            None => ("workerd", WORKER_SETTINGS),
        };
        let mut words = vec![sibling(program)?.display().to_string()];
        words.extend(["--config".to_owned(), path(settings), "--log".to_owned(), path(LOG)]);
        if self.machine.replica_id.is_none() {
            words.extend(["--http-addr".to_owned(), self.machine.health_address()]);
        }
        Ok(words)
    }
}

/// Variables in the user's shell would override the settings files.
fn command(words: &[String]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"RAFTGRID_") {
            command.env_remove(name);
        }
    }
    command
}

fn not_started(cause: &str) -> Failure {
    Failure::new(format!("failed to start a program: {cause}"), "install raftgrid again")
}
