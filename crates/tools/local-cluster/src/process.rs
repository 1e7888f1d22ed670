//! Processes of this machine. Each is identified by its id and its start time, so that a signal
//! never reaches a later process with the same id.
//!
//! A signal is sent through a pidfd, which is opened before the start time is checked. So the
//! process can't be another one after the check.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, pidfd_open, pidfd_send_signal, waitpid,
};
use serde::{Deserialize, Serialize};

use crate::limits::PROBE_PAUSE;

/// Environment variable with the cluster's absolute directory. Every process of a dev cluster has
/// it, also the tasks of workers. Its name doesn't begin with RAFTGRID_, because workerd removes
/// such variables from the environment of tasks.
pub const MARK: &str = "GRIDCTL_DEV_DIR";

/// A process that was running when this value was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub pid: i32,
    /// Clock ticks since boot (/proc/PID/stat, field 22).
    pub start_ticks: u64,
    /// /proc/sys/kernel/random/boot_id, since start times begin again at each boot.
    pub boot_id: String,
}

struct Stat {
    parent: i32,
    start_ticks: u64,
    zombie: bool,
}

/// Reads /proc/PID/stat. The name in parentheses may contain blanks and parentheses.
fn parse_stat(text: &str) -> Option<Stat> {
    let fields: Vec<&str> = text.get(text.rfind(')')? + 1..)?.split_whitespace().collect();
    // The main thread can end before the others, which still hold the ports and the locks.
    let threads: u32 = fields.get(17)?.parse().ok()?;
    Some(Stat {
        zombie: matches!(*fields.first()?, "Z" | "X") && threads <= 1,
        parent: fields.get(1)?.parse().ok()?,
        start_ticks: fields.get(19)?.parse().ok()?,
    })
}

fn stat(pid: i32) -> Option<Stat> {
    parse_stat(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

impl Process {
    /// The process that has this id now. None if there is none or if it is a zombie.
    pub fn from_pid(pid: i32) -> Option<Self> {
        let stat = stat(pid).filter(|stat| !stat.zombie)?;
        Some(Self { pid, start_ticks: stat.start_ticks, boot_id: boot_id() })
    }

    /// Whether this process still runs; a later one with the same id doesn't count.
    pub fn alive(&self) -> bool {
        self.reap();
        Self::from_pid(self.pid).as_ref() == Some(self)
    }

    /// Seconds of CPU so far, user and system; 0 if the process has ended.
    pub fn cpu_seconds(&self) -> f64 {
        let text = fs::read_to_string(format!("/proc/{}/stat", self.pid)).unwrap_or_default();
        let fields: Vec<&str> =
            text.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let ticks =
            |at: usize| fields.get(at).and_then(|field| field.parse::<f64>().ok()).unwrap_or(0.0);
        (ticks(11) + ticks(12)) / rustix::param::clock_ticks_per_second() as f64
    }

    /// Resident memory; 0 if the process has ended.
    pub fn memory_bytes(&self) -> u64 {
        let text = fs::read_to_string(format!("/proc/{}/statm", self.pid)).unwrap_or_default();
        let pages: Option<u64> =
            text.split_whitespace().nth(1).and_then(|pages| pages.parse().ok());
        pages.unwrap_or(0) * rustix::param::page_size() as u64
    }

    /// Collects the exit status if this process is the parent; otherwise the child would stay a
    /// zombie.
    fn reap(&self) {
        if let Some(pid) = Pid::from_raw(self.pid) {
            // Fails if it is the child of another process, which collects it then.
            let _not_a_child = waitpid(Some(pid), WaitOptions::NOHANG);
        }
    }

    fn handle(&self) -> Option<OwnedFd> {
        let handle = pidfd_open(Pid::from_raw(self.pid)?, PidfdFlags::empty()).ok()?;
        (Self::from_pid(self.pid).as_ref() == Some(self)).then_some(handle)
    }

    /// Sends a signal. False if the process has ended or belongs to another user.
    pub fn signal(&self, signal: Signal) -> bool {
        self.handle().is_some_and(|handle| pidfd_send_signal(handle, signal).is_ok())
    }

    /// Waits until the process has ended. False after `timeout`.
    pub fn wait_gone(&self, timeout: Duration) -> bool {
        let begin = Instant::now();
        while self.alive() {
            if begin.elapsed() > timeout {
                return false;
            }
            thread::sleep(PROBE_PAUSE);
        }
        true
    }
}

/// Collects the exit statuses of all children that have ended.
pub fn reap_children() {
    while let Ok(Some(_)) = rustix::process::wait(WaitOptions::NOHANG) {}
}

/// All processes of this machine, by id.
fn table() -> BTreeMap<i32, Stat> {
    let mut table = BTreeMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok())
            && let Some(stat) = stat(pid)
        {
            table.insert(pid, stat);
        }
    }
    table
}

/// All processes of the dev cluster in `directory` (absolute): those with its [`MARK`], the
/// `roots`, and their descendants. Never this process or its ancestors.
pub fn family(directory: &Path, roots: &[Process]) -> Vec<Process> {
    let table = table();
    let mark = [MARK.as_bytes(), b"=", directory.as_os_str().as_encoded_bytes()].concat();
    let mut members: BTreeSet<i32> =
        roots.iter().filter(|root| root.alive()).map(|root| root.pid).collect();
    for pid in table.keys() {
        // Readable for processes of the same user only; others aren't part of the cluster.
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        if environment.split(|byte| *byte == 0).any(|variable| variable == mark) {
            members.insert(*pid);
        }
    }
    loop {
        let below: Vec<i32> = table
            .iter()
            .filter(|(pid, stat)| !members.contains(pid) && members.contains(&stat.parent))
            .map(|(pid, _)| *pid)
            .collect();
        if below.is_empty() {
            break;
        }
        members.extend(below);
    }
    let mut own = Some(std::process::id().cast_signed());
    while let Some(pid) = own {
        members.remove(&pid);
        own = table.get(&pid).map(|stat| stat.parent).filter(|parent| *parent > 0);
    }
    members.into_iter().filter_map(Process::from_pid).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_name_with_parentheses_does_not_shift_the_fields() {
        let text = "42 (a) b) S 7 42 42 0 -1 4194304 1 0 0 0 0 0 0 0 20 0 1 0 98765 1 2 3";
        let stat = parse_stat(text).expect("it is well formed");
        assert_eq!((stat.parent, stat.start_ticks, stat.zombie), (7, 98_765, false));
        assert!(
            parse_stat("42 (a) Z 7 42 42 0 -1 4194304 1 0 0 0 0 0 0 0 20 0 1 0 9")
                .expect("it is")
                .zombie
        );
        let is_ending = "42 (a) Z 7 42 42 0 -1 4194304 1 0 0 0 0 0 0 0 20 0 3 0 9";
        assert!(!parse_stat(is_ending).expect("it is").zombie, "two threads still run");
        assert!(parse_stat("42 (a").is_none());
    }

    #[test]
    fn a_process_with_another_start_time_is_never_signalled() {
        let mut child = Command::new("sleep").arg("30").spawn().expect("sleep exists");
        let process = Process::from_pid(child.id().cast_signed()).expect("it runs");
        let earlier = Process { start_ticks: process.start_ticks - 1, ..process.clone() };
        let before_boot = Process { boot_id: "other".to_owned(), ..process.clone() };
        assert!(!earlier.signal(Signal::KILL) && !before_boot.signal(Signal::KILL));
        assert!(child.try_wait().expect("it is our child").is_none(), "it lives");
        assert!(process.signal(Signal::KILL));
        assert!(process.wait_gone(Duration::from_secs(10)));
        assert!(!process.alive() && !process.signal(Signal::KILL));
    }

    #[test]
    fn the_family_holds_marked_processes_their_children_and_never_this_one() {
        let directory =
            std::env::temp_dir().join(format!("raftgrid-family-{}", std::process::id()));
        let mut parent = Command::new("sh")
            .args(["-c", "sleep 30 & wait"])
            .env(MARK, &directory)
            .spawn()
            .expect("sh exists");
        let begin = Instant::now();
        let members = loop {
            let members = family(&directory, &[]);
            if members.len() >= 2 || begin.elapsed() > Duration::from_secs(20) {
                break members;
            }
            thread::sleep(PROBE_PAUSE);
        };
        assert!(members.iter().any(|member| member.pid == parent.id().cast_signed()));
        assert!(members.iter().all(|member| member.pid != std::process::id().cast_signed()));
        assert_eq!(members.len(), 2, "sh and sleep");
        assert!(members.iter().all(|member| member.signal(Signal::KILL)));
        parent.wait().expect("it is our child");
        // Signals are delivered asynchronously, and this process can't wait for a grandchild.
        assert!(members.iter().all(|member| member.wait_gone(Duration::from_secs(20))));
        assert!(family(&directory, &[]).is_empty());
    }
}
