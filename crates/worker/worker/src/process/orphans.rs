//! Finds and kills processes that tasks left behind, also those of an earlier worker.
//!
//! Each attempt has a random tag. The shim stores it as its soft limit of file locks
//! (`RLIMIT_LOCKS`), which the kernel hasn't enforced since Linux 2.4.25. Every process inherits
//! its limits, and /proc shows them. So a process is found even if it left its group, session and
//! parent, or cleared its environment.
//!
//! The worker writes a note with the tag to disk before it starts the first process. When the
//! worker dies, its `reaper` reads the notes, and so does the next worker in the directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raftgrid_os::clock::boottime_ms;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use serde::{Deserialize, Serialize};

use crate::limits::{LEFTOVERS_DIE_MS, RUN_DIE_MS};

/// The line of /proc/PID/limits with the tag.
const TAG_LINE: &str = "Max file locks";

/// Identifies the processes of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Tag(u64);

impl Tag {
    pub(crate) fn random() -> Self {
        // The highest number means "unlimited".
        Self(crate::random::random_u64() >> 1)
    }

    /// Parses what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        text.parse().ok().map(Self)
    }

    /// Tags this process and all that it will start.
    pub(crate) fn put_on_this_process(self) -> std::io::Result<()> {
        let maximum = getrlimit(Resource::Locks).maximum;
        Ok(setrlimit(Resource::Locks, Rlimit { current: Some(self.0), maximum })?)
    }

    /// Reads the tag of a process from its /proc/PID/limits.
    fn from_limits(text: &str) -> Option<Self> {
        let limits = text.lines().find_map(|line| line.strip_prefix(TAG_LINE))?;
        Self::parse(limits.split_whitespace().next()?)
    }
}

impl std::fmt::Display for Tag {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(out)
    }
}

/// Removes the tag that this process has if it was started inside a task.
pub(crate) fn remove_own_tag() {
    let maximum = getrlimit(Resource::Locks).maximum;
    // Fails only without the right to set limits. Then the process ends with the task.
    let _ = setrlimit(Resource::Locks, Rlimit { current: maximum, maximum });
}

/// The note of one attempt.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) tag: Tag,
    /// Generation of the worker that wrote it.
    pub(crate) worker: u64,
}

fn note_path(folder: &Path, attempt: &str) -> PathBuf {
    folder.join(format!("{attempt}.json"))
}

/// Writes the note of an attempt.
pub(crate) fn write(folder: &Path, attempt: &str, note: Note) -> std::io::Result<()> {
    let path = note_path(folder, attempt);
    let new = path.with_extension("new");
    fs::write(&new, serde_json::to_vec(&note).map_err(std::io::Error::other)?)?;
    fs::rename(new, path)
}

/// Removes the note of an attempt after all its processes have ended.
pub(crate) fn remove(folder: &Path, attempt: &str) {
    // If this fails, the next worker searches for processes that don't exist.
    let _ = fs::remove_file(note_path(folder, attempt));
}

/// Returns the notes in `folder` with their paths. `None` stands for a torn note: it is from a
/// crash of the machine, which ended its processes too.
fn read_notes(folder: &Path) -> std::io::Result<Vec<(PathBuf, Option<Note>)>> {
    let mut notes = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let note = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        notes.push((path, note));
    }
    Ok(notes)
}

/// Kills all processes of the notes in `folder`, waits until they are dead and removes the notes.
/// Returns the number of processes. Fails if one of them can't be killed.
pub(crate) fn kill_all(folder: &Path) -> std::io::Result<usize> {
    let notes = read_notes(folder)?;
    let tags = notes.iter().filter_map(|(_, note)| Some(note.as_ref()?.tag)).collect();
    let Killed { found, left } = kill_tagged(&tags, LEFTOVERS_DIE_MS);
    if !left.is_empty() {
        let left: Vec<String> = left.iter().map(|pid| pid.as_raw_nonzero().to_string()).collect();
        let text = format!(
            "failed to kill processes of an earlier worker; end them, then start this worker \
             again: {}",
            left.join(", ")
        );
        return Err(std::io::Error::other(text));
    }
    for (path, _) in &notes {
        fs::remove_file(path)?;
    }
    Ok(found)
}

/// Kills the processes of the notes that one worker wrote. The notes remain, because the next
/// worker may already write its own.
pub(crate) fn kill_all_of_worker(folder: &Path, generation: u64) -> std::io::Result<()> {
    let notes = read_notes(folder)?.into_iter().filter_map(|(_, note)| note);
    let tags = notes.filter(|note| note.worker == generation).map(|note| note.tag).collect();
    kill_tagged(&tags, LEFTOVERS_DIE_MS);
    Ok(())
}

/// Kills the remaining processes of an attempt and waits until they are dead. Returns false if one
/// doesn't die in time. Then the note must remain, so that the next worker here starts only after
/// the process is dead.
pub(crate) fn kill_attempt(tag: Tag) -> bool {
    kill_tagged(&BTreeSet::from([tag]), RUN_DIE_MS).left.is_empty()
}

pub(crate) fn are_dead(tag: Tag) -> bool {
    find(&BTreeSet::from([tag])).is_empty()
}

struct Killed {
    /// The most processes that were alive at once.
    found: usize,
    /// Processes that didn't die in time.
    left: Vec<Pid>,
}

/// Kills all processes with one of these tags until none is left or the time is over.
fn kill_tagged(tags: &BTreeSet<Tag>, within_ms: u64) -> Killed {
    let deadline = boottime_ms() + within_ms;
    let mut found = 0;
    loop {
        // Scan again after each kill: a process may have started another one before it died.
        let left = if tags.is_empty() { Vec::new() } else { kill_once(tags) };
        found = found.max(left.len());
        if left.is_empty() || boottime_ms() > deadline {
            return Killed { found, left };
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Sends SIGKILL to each process with one of these tags and returns them.
fn kill_once(tags: &BTreeSet<Tag>) -> Vec<Pid> {
    let alive = find(tags);
    for pid in &alive {
        // Fails if the process has just ended. The next scan shows it.
        let _ = kill_process(*pid, Signal::KILL);
    }
    alive
}

/// Scans /proc once, and returns the running processes with one of these tags.
pub(super) fn find(tags: &BTreeSet<Tag>) -> Vec<Pid> {
    let tagged = |entry: fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        // Fails if the process has ended since.
        let tag = Tag::from_limits(&fs::read_to_string(entry.path().join("limits")).ok()?)?;
        (tags.contains(&tag) && is_alive(&entry.path())).then_some(pid)
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(tagged).collect()
}

/// Whether a process in /proc runs. A zombie doesn't, unless only its first thread has ended.
fn is_alive(process: &Path) -> bool {
    let Ok(stat) = fs::read(process.join("stat")) else { return false };
    let stat = String::from_utf8_lossy(&stat);
    // The name in parentheses may contain anything, and may end in the middle of a character. The
    // first field after it is field 3 of proc(5).
    let mut fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_ascii_whitespace();
    let state = fields.next().unwrap_or("X");
    let threads: usize = fields.nth(20 - 4).and_then(|count| count.parse().ok()).unwrap_or(0);
    !matches!(state, "Z" | "X") || threads > 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command};

    /// Starts `sleep` with a tag and otherwise like a process that hides: in a session of its own
    /// and without an environment.
    fn hidden(tag: Tag) -> Child {
        let locks = format!("--locks={tag}:");
        Command::new("setsid")
            .args(["prlimit", &locks, "env", "-i", "sleep", "60"])
            .spawn()
            .expect("util-linux")
    }

    fn wait_for_tag(child: &mut Child, tag: Tag) {
        let limits = format!("/proc/{}/limits", child.id());
        while fs::read_to_string(&limits).ok().as_deref().and_then(Tag::from_limits) != Some(tag) {
            assert!(child.try_wait().expect("ours").is_none(), "it ended before it had its tag");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn only_a_tagged_process_has_a_tag() {
        let line = |soft: &str| {
            format!(
                "Max cpu time  1  2  seconds\nMax file locks            {soft}  unlimited  locks\n"
            )
        };
        assert_eq!(Tag::from_limits(&line("77")), Some(Tag(77)));
        assert_eq!(Tag::from_limits(&line("unlimited")), None);
        assert_eq!(Tag::from_limits(""), None);
        assert_eq!(Tag::parse(&Tag(77).to_string()), Some(Tag(77)));
    }

    #[test]
    fn processes_of_noted_attempts_are_killed_and_no_others() {
        let folder = tempfile::tempdir().expect("a folder");
        let noted = Tag::random();
        let other = Tag::random();
        let mut left = hidden(noted);
        let mut bystander = hidden(other);
        wait_for_tag(&mut left, noted);
        wait_for_tag(&mut bystander, other);
        write(folder.path(), "7", Note { tag: noted, worker: 3 }).expect("writable");
        kill_all_of_worker(folder.path(), 4).expect("readable");
        assert!(left.try_wait().expect("ours").is_none(), "the note is of another worker");
        // The test doesn't reap the process before, so a zombie must not count as alive.
        assert_eq!(kill_all(folder.path()).expect("it dies"), 1);
        assert!(!left.wait().expect("ours").success());
        assert_eq!(fs::read_dir(folder.path()).expect("there").count(), 0);
        assert!(bystander.try_wait().expect("ours").is_none(), "still running");
        assert!(kill_attempt(other));
        bystander.wait().expect("ours");
    }
}
