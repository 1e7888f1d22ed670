//! The Python files that start and watch the ranks of a gang's member, and the files in which the
//! ranks answer. `python/sitecustomize.py` describes those.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use raftgrid_proto::limits::{GPUS_MAX, RANK_STACK_BYTES_MAX};
use rustix::process::{Pid, Signal, kill_process};

use super::environment::Variables;
use super::flight_recorder::FlightRecorder;
use crate::machine::task_user::{TaskUser, act_as};
use crate::progress::Steps;

const LAUNCHER: (&str, &str) = ("launcher.py", include_str!("../../python/launcher.py"));
const HOOK: (&str, &str) = ("sitecustomize.py", include_str!("../../python/sitecustomize.py"));
const PLUGINS: [(&str, &str); 3] = [
    ("plugins/raftgrid_notices.py", include_str!("../../python/plugins/raftgrid_notices.py")),
    (
        "plugins/raftgrid_notices-1.dist-info/METADATA",
        include_str!("../../python/plugins/raftgrid_notices-1.dist-info/METADATA"),
    ),
    (
        "plugins/raftgrid_notices-1.dist-info/entry_points.txt",
        include_str!("../../python/plugins/raftgrid_notices-1.dist-info/entry_points.txt"),
    ),
];
const HEAD_BYTES: usize = 32;

/// The end of the launcher's path.
pub(super) const LAUNCHER_PATH: &str = "/.raftgrid/launcher.py";

pub(super) struct RankFiles {
    folder: PathBuf,
    /// By local rank. They stay open, because the task could put a link at their paths.
    files: Vec<File>,
    pub(super) recorder: FlightRecorder,
}

/// A rank that has begun.
pub(super) struct Rank<'a> {
    file: &'a File,
    pub(super) pid: Pid,
    pub(super) rank: u32,
    pub(super) steps: u64,
    /// The time of the newest step, since the boot.
    stepped_ms: u64,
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
            for (name, text) in [LAUNCHER, HOOK].into_iter().chain(PLUGINS) {
                let path = folder.join(name);
                fs::create_dir_all(path.parent().unwrap_or(&folder))?;
                fs::write(path, text)?;
            }
            (0..processes.min(GPUS_MAX)).map(create).collect()
        })?;
        Ok(Self { recorder: FlightRecorder::open(&folder, user)?, folder, files })
    }

    pub(super) fn launcher(&self) -> PathBuf {
        self.folder.join(LAUNCHER.0)
    }

    /// Makes Python load the hook before the script.
    pub(super) fn add_hook(&self, variables: &mut Variables) {
        let others = variables.remove("PYTHONPATH").filter(|it| !it.is_empty());
        let all = Vec::from_iter([self.folder.display().to_string()].into_iter().chain(others));
        variables.insert("PYTHONPATH".to_owned(), all.join(":"));
        FlightRecorder::add_variables(variables, &self.folder);
    }

    /// Returns the ranks that have begun, also if they have ended.
    pub(super) fn all_ranks(&self) -> impl Iterator<Item = Rank<'_>> {
        self.files.iter().filter_map(Rank::read)
    }

    /// Returns those of the first rank, or `None` before its first step.
    pub(super) fn steps(&self) -> Option<Steps> {
        let rank = self.all_ranks().next().filter(|rank| rank.steps > 0)?;
        Some(Steps { count: rank.steps, at_ms: rank.stepped_ms })
    }

    /// Returns the ranks among these processes of the attempt. A file may name any other process.
    pub(super) fn ranks(&self, pids: &[Pid]) -> Vec<Rank<'_>> {
        self.all_ranks().filter(|it| pids.contains(&it.pid)).collect()
    }
}

impl<'a> Rank<'a> {
    fn read(file: &'a File) -> Option<Self> {
        let mut head = [[0; 8]; HEAD_BYTES / 8];
        file.read_exact_at(head.as_flattened_mut(), 0).ok()?;
        let [pid, rank, steps, stepped_ms] = head.map(u64::from_le_bytes);
        let pid = Pid::from_raw(pid.try_into().ok()?)?;
        Some(Self { file, pid, rank: rank.try_into().ok()?, steps, stepped_ms })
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
