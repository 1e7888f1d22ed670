//! The Python files that start and watch the ranks of a gang's member, and the files in which the
//! ranks answer. `python/sitecustomize.py` describes those.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use raftgrid_proto::limits::{GPUS_MAX, RANK_STACK_BYTES_MAX};
use rustix::process::{Pid, Signal, kill_process};

use super::environment::Variables;
use crate::machine::task_user::{TaskUser, act_as};

const LAUNCHER: (&str, &str) = ("launcher.py", include_str!("../../python/launcher.py"));
const HOOK: (&str, &str) = ("sitecustomize.py", include_str!("../../python/sitecustomize.py"));
const HEAD_BYTES: usize = 24;

/// The end of the launcher's path.
pub(super) const LAUNCHER_PATH: &str = "/.raftgrid/launcher.py";

pub(super) struct RankFiles {
    folder: PathBuf,
    /// By local rank. They stay open, because the task could put a link at their paths.
    files: Vec<File>,
}

/// A rank that has begun.
pub(super) struct Rank<'a> {
    file: &'a File,
    pub(super) pid: Pid,
    pub(super) rank: u32,
    pub(super) steps: u64,
}

impl RankFiles {
    /// `home` is the attempt's private folder.
    pub(super) fn create(home: &Path, processes: u32, user: Option<&TaskUser>) -> io::Result<Self> {
        let folder = home.join(".raftgrid");
        let create = |local_rank: u32| {
            let file = File::create_new(folder.join(format!("rank-{local_rank}")))?;
            file.write_all_at(&[0; HEAD_BYTES], 0).map(|()| file)
        };
        let files = act_as(user, || {
            fs::create_dir(&folder)?;
            for (name, code) in [LAUNCHER, HOOK] {
                fs::write(folder.join(name), code)?;
            }
            (0..processes.min(GPUS_MAX)).map(create).collect()
        })?;
        Ok(Self { folder, files })
    }

    pub(super) fn launcher(&self) -> PathBuf {
        self.folder.join(LAUNCHER.0)
    }

    /// Makes Python load the hook before the script.
    pub(super) fn add_hook(&self, variables: &mut Variables) {
        let others = variables.remove("PYTHONPATH").filter(|it| !it.is_empty());
        let all = Vec::from_iter([self.folder.display().to_string()].into_iter().chain(others));
        variables.insert("PYTHONPATH".to_owned(), all.join(":"));
    }

    /// Returns the ranks among these processes of the attempt. A file may name any other process.
    pub(super) fn ranks(&self, pids: &[Pid]) -> Vec<Rank<'_>> {
        self.files.iter().filter_map(Rank::read).filter(|it| pids.contains(&it.pid)).collect()
    }
}

impl<'a> Rank<'a> {
    fn read(file: &'a File) -> Option<Self> {
        let mut head = [[0; 8]; HEAD_BYTES / 8];
        file.read_exact_at(head.as_flattened_mut(), 0).ok()?;
        let [pid, rank, steps] = head.map(u64::from_le_bytes);
        let pid = Pid::from_raw(pid.try_into().ok()?)?;
        Some(Self { file, pid, rank: rank.try_into().ok()?, steps })
    }

    /// Replaces the last stack by a new one, in a moment. A process without the hook ignores it.
    pub(super) fn ask_for_stack(&self) {
        if self.file.set_len(HEAD_BYTES as u64).is_ok() {
            // Fails if the process has just ended.
            let _ = kill_process(self.pid, Signal::URG);
        }
    }

    /// Returns the innermost frames of the last stack, one in each line.
    pub(super) fn stack(&self) -> String {
        let mut bytes = [0; RANK_STACK_BYTES_MAX];
        let count = self.file.read_at(&mut bytes, HEAD_BYTES as u64).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes[..count]);
        let whole_lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let frames = whole_lines.filter_map(|line| line.strip_prefix("  File "));
        frames.filter(|frame| !frame.contains(HOOK.0)).collect()
    }
}
