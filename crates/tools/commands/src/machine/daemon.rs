//! Starts and stops the processes of this machine.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use raftgrid_local_cluster::child;
use raftgrid_local_cluster::launch::{last_line, sibling};
use raftgrid_local_cluster::process::Process;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use rustix::process::Signal;

use super::home::{Home, REPLICA_SETTINGS, WORKER_SETTINGS};
use super::record::{Machine, Program};
use super::{network, service, settings};
use crate::limits::{MACHINE_POLL_PAUSE, MACHINE_STOP_TIMEOUT};

/// The processes, with the record that names them.
pub(super) struct Daemon<'a> {
    pub(super) home: &'a Home,
    pub(super) machine: Machine,
    pub(super) interrupt: Interrupt,
}

impl Daemon<'_> {
    pub(super) fn is_running(&self, program: Program) -> bool {
        match self.machine.is_service {
            true => service::is_running(program),
            false => self.machine.process(program).is_some_and(Process::alive),
        }
    }

    /// Fails if the program would refuse its settings. It starts nothing that lasts.
    pub(super) fn check_settings(&self, program: Program) -> Result<()> {
        let words = self.command_line(program)?;
        let output = command(&words).arg("--check-config").output();
        match output.map_err(|error| not_started(&error.to_string()))? {
            output if output.status.success() => Ok(()),
            output => Err(Failure::new(String::from_utf8_lossy(output.stderr.trim_ascii()), "")),
        }
    }

    /// Starts the program unless it runs, and saves the record.
    pub(super) fn start(&mut self, program: Program) -> Result<()> {
        if self.is_running(program) {
            return Ok(());
        }
        match program {
            Program::Replica => network::check_ports_are_free(&self.machine)?,
            Program::Worker => {
                self.machine.health_port = Some(network::health_port(&self.machine)?)
            }
        }
        self.check_settings(program)?;
        self.home.save(&self.machine)?;
        let words = self.command_line(program)?;
        if self.machine.is_service {
            return service::start(
                self.home,
                program,
                &words,
                &settings::passed_variables(self.home)?,
            );
        }
        // In a session of its own, it outlives the terminal, and its tasks can't use that.
        let mut detached = command(&[vec!["setsid".to_owned()], words].concat());
        let child = child::spawn(detached.current_dir("/"), &self.home.log(program));
        let child = child.map_err(|error| not_started(&error.to_string()))?;
        self.machine.set_process(program, Process::from_pid(child.id().cast_signed()));
        self.home.save(&self.machine)
    }

    /// Waits for the end of the program. A worker first gives its tasks back.
    pub(super) fn stop(&mut self, program: Program) -> Result<()> {
        if self.machine.is_service {
            return service::stop(self.home, program);
        }
        let Some(process) = self.machine.process(program).cloned() else { return Ok(()) };
        for signal in [Signal::TERM, Signal::KILL] {
            process.signal(signal);
            if process.wait_gone(MACHINE_STOP_TIMEOUT) {
                self.machine.set_process(program, None);
                return Ok(());
            }
        }
        Err(Failure::new(format!("process {} doesn't end", process.pid), "check the disks"))
    }

    /// The worker ends first, because it needs a replica to give its tasks back.
    pub(super) fn stop_all(&mut self) -> Result<()> {
        self.stop(Program::Worker)?;
        self.stop(Program::Replica)
    }

    /// Returns whether `is_done` became true within `timeout`. Fails if the program ends.
    pub(super) fn wait_until(
        &self,
        program: Program,
        timeout: Duration,
        mut is_done: impl FnMut() -> bool,
    ) -> Result<bool> {
        let began = Instant::now();
        while !is_done() {
            self.interrupt.check()?;
            std::thread::sleep(MACHINE_POLL_PAUSE);
            // systemd may not have started the unit yet, and it never gives up.
            if !self.machine.is_service && !self.is_running(program) {
                return Err(self.failure(program, "has ended"));
            }
            if began.elapsed() > timeout {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// `what` is the predicate of a sentence about the program. Its log's last line is the cause.
    pub(super) fn failure(&self, program: Program, what: &str) -> Failure {
        let last_words = last_line(&self.home.log(program)).unwrap_or_default();
        let noun = if program == Program::Replica { "replica" } else { "worker" };
        Failure::new(format!("the {noun} of this machine {what}: {last_words}"), "")
    }

    fn command_line(&self, program: Program) -> Result<Vec<String>> {
        let (name, settings) = match program {
            Program::Replica => ("controld", REPLICA_SETTINGS),
            Program::Worker => ("workerd", WORKER_SETTINGS),
        };
        let mut words = vec![sibling(name)?.display().to_string()];
        for (flag, path) in
            [("--config", self.home.path(settings)), ("--log", self.home.log(program))]
        {
            words.extend([flag.to_owned(), path.display().to_string()]);
        }
        if program == Program::Worker {
            words.extend(settings::worker_flags(self.home, &self.machine)?);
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
