//! Sends SIGTERM to the processes of an attempt, so that each of them can save its work.
//!
//! A process that its parent manages gets the signal when that parent has ended. These are forks,
//! such as the workers of a data loader, and the ranks of a launcher, which passes the signal on
//! itself. A shell manages nothing.

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::orphans::Tag;
use super::pipes::Pipes;
use super::rank_files::LAUNCHER_PATH;
use super::{container, members};

/// Processes of container engines. They end with the container, and carry its output until then.
const ENGINES: [&str; 7] = [
    "podman",
    "conmon",
    "starter",
    "starter-suid",
    "squashfuse",
    "squashfuse_ll",
    "fuse-overlayfs",
];

struct Process {
    pid: Pid,
    parent: i32,
    group: i32,
    command_line: String,
    is_signalled: bool,
}

impl Process {
    fn read(pid: Pid) -> Option<Self> {
        let stat = members::read(pid, "stat");
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
        let mut numbers = fields.split_whitespace().skip(1).map_while(|word| word.parse().ok());
        let parent = numbers.next()?;
        let group = numbers.next()?;
        let command_line = members::read(pid, "cmdline");
        (!ENGINES.contains(&name)).then_some(Self {
            pid,
            parent,
            group,
            command_line,
            is_signalled: false,
        })
    }

    fn is_managed_by(&self, parent: &Self) -> bool {
        let is_pool = ["--multiprocessing-fork", "multiprocessing.forkserver"]
            .map(|it| self.command_line.contains(it));
        let is_fork = self.command_line == parent.command_line;
        !parent.is_shell() && (self.group != parent.group || is_fork || is_pool.contains(&true))
    }

    fn is_shell(&self) -> bool {
        members::is_shell(&self.command_line)
    }
}

pub(super) struct Termination {
    tag: Tag,
    /// Those that ran at the start. What they start to save their work gets no signal.
    processes: Vec<Process>,
    pipes: Pipes,
}

impl Termination {
    /// `leader` is the first process of the attempt. `pipes` are those that the worker has open
    /// already.
    pub(super) fn new(tag: Tag, leader: Pid, mut pipes: Pipes) -> Self {
        let pids = members::find(tag);
        if pids.is_empty() {
            // The shim has just started, or this kernel has no tags.
            let _ = kill_process_group(leader, Signal::TERM);
        }
        let processes: Vec<Process> = pids.into_iter().filter_map(Process::read).collect();
        pipes.add(processes.iter().map(|process| process.pid));
        Self { tag, processes, pipes }
    }

    /// Sends the signals that are due, and passes the content of pipes without a reader to `sink`.
    /// Returns whether a process is left.
    pub(super) fn step(&mut self, sink: &mut dyn FnMut(&[u8])) -> bool {
        let alive = members::find(self.tag);
        self.processes.retain(|process| alive.contains(&process.pid));
        while let Some(at) = self.processes.iter().position(|process| self.is_due(process)) {
            self.processes[at].is_signalled = true;
            // Fails if the process has just ended.
            let _ = kill_process(self.processes[at].pid, Signal::TERM);
            if self.processes[at].command_line.contains(LAUNCHER_PATH) {
                self.note_signalled_ranks(self.processes[at].pid);
            }
        }
        self.pipes.drain(&alive, sink);
        self.release_container(&alive);
        !alive.is_empty()
    }

    /// Our launcher passes the signal only to its ranks, so the programs that they run are due.
    fn note_signalled_ranks(&mut self, launcher: Pid) {
        let ranks = self.processes.iter_mut().filter(|it| it.parent == launcher.as_raw_pid());
        ranks
            .filter(|it| !it.command_line.contains(LAUNCHER_PATH))
            .for_each(|it| it.is_signalled = true);
    }

    /// Lets the first process of a container end if no other is left.
    fn release_container(&self, alive: &[Pid]) {
        let is_first = |process: &&Process| {
            process.is_shell() && process.command_line.contains(container::FIRST_PROCESS)
        };
        let Some(first) = self.processes.iter().find(is_first) else { return };
        if alive.iter().all(|pid| *pid == first.pid || Process::read(*pid).is_none()) {
            // Fails if the process has just ended.
            let _ = kill_process(first.pid, Signal::CONT);
        }
    }

    fn is_due(&self, process: &Process) -> bool {
        let parent = || {
            self.processes.iter().find(|other| other.pid.as_raw_nonzero().get() == process.parent)
        };
        !process.is_signalled
            && parent().is_none_or(|parent| parent.is_signalled && !process.is_managed_by(parent))
    }
}
