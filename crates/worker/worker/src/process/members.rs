//! The running processes of one attempt, as /proc shows them.

use std::collections::BTreeSet;
use std::fs;

use rustix::process::{Pid, Signal, kill_process};

use super::orphans::{self, Tag};

/// Scans for a signal. A task that forks without end is never seen whole.
const SCANS_MAX: usize = 16;
/// The unit of times in /proc, USER_HZ, is the same on all processors that we support.
const MS_PER_TICK: u64 = 10;
const SHELLS: [&str; 6] = ["sh", "bash", "dash", "ash", "ksh", "zsh"];

pub(super) fn find(tag: Tag) -> Vec<Pid> {
    orphans::find(&BTreeSet::from([tag]))
}

/// Returns the content of /proc/PID/NAME. It is empty if the process has ended.
pub(super) fn read(pid: Pid, name: &str) -> String {
    String::from_utf8_lossy(
        &fs::read(format!("/proc/{}/{name}", pid.as_raw_nonzero())).unwrap_or_default(),
    )
    .into()
}

/// `command_line` is the content of /proc/PID/cmdline.
pub(super) fn is_shell(command_line: &str) -> bool {
    command_line
        .split('\0')
        .next()
        .and_then(|path| path.rsplit('/').next())
        .is_some_and(|it| SHELLS.contains(&it))
}

/// Sends a signal to each process once, also to those that start during the scan.
pub(super) fn signal_all(tag: Tag, signal: Signal) {
    let mut done = Vec::new();
    for _ in 0..SCANS_MAX {
        let new: Vec<Pid> = find(tag).into_iter().filter(|pid| !done.contains(pid)).collect();
        if new.is_empty() {
            return;
        }
        // Fails if the process has just ended.
        new.iter().for_each(|pid| _ = kill_process(*pid, signal));
        done.extend(new);
    }
}

fn resident_bytes(pid: &Pid) -> u64 {
    sum_of_fields(&read(*pid, "status"), &["RssAnon:", "RssShmem:", "VmSwap:"]).unwrap_or(0)
}

/// Returns the bytes that the processes have in use together. Mapped files don't count, because the
/// kernel can drop their pages.
pub(super) fn memory_bytes(pids: &[Pid]) -> u64 {
    // Forks share pages, and this slower file divides them among the processes.
    let shared = |pid: &Pid| {
        sum_of_fields(&read(*pid, "smaps_rollup"), &["Pss_Anon:", "Pss_Shmem:", "SwapPss:"])
    };
    match pids {
        [only] => resident_bytes(only),
        _ => pids.iter().map(|pid| shared(pid).unwrap_or_else(|| resident_bytes(pid))).sum(),
    }
}

/// Returns `memory_bytes` of the attempt, if they are more than `limit`.
pub(super) fn memory_above(tag: Tag, limit: u64) -> Option<u64> {
    let pids = find(tag);
    if pids.iter().map(resident_bytes).sum::<u64>() <= limit {
        return None;
    }
    Some(memory_bytes(&pids)).filter(|used| *used > limit)
}

/// Returns the processor time of the processes, with that of the children that they have waited
/// for.
pub(super) fn cpu_ms(pids: &[Pid]) -> u64 {
    let ticks = |pid: &Pid| -> u64 {
        // Fields 14 to 17 of proc(5). The first field after the name is field 3.
        let stat = read(*pid, "stat");
        let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_ascii_whitespace();
        fields.skip(14 - 3).take(4).filter_map(|field| field.parse::<u64>().ok()).sum()
    };
    pids.iter().map(ticks).sum::<u64>() * MS_PER_TICK
}

/// Returns whether the main thread of any of them runs, or waits for a processor.
pub(super) fn is_any_runnable(pids: &[Pid]) -> bool {
    let is_runnable = |stat: String| stat.rsplit_once(") ").is_some_and(|it| it.1.starts_with('R'));
    pids.iter().map(|pid| read(*pid, "stat")).any(is_runnable)
}

/// Returns the sum of one field of /proc/PID/FILE. A process that hides it counts as 0.
pub(super) fn sum_of(pids: &[Pid], file: &str, name: &str) -> u64 {
    pids.iter().filter_map(|pid| field(&read(*pid, file), name)).sum()
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// Returns bytes. The file has KiB. `None` if a field is missing.
fn sum_of_fields(text: &str, names: &[&str]) -> Option<u64> {
    names.iter().map(|name| Some(field(text, name)? << 10)).sum()
}
