//! Finds the rank that has failed first, in the summary of torchrun or of our launcher.

const HEAD: &str = "Root Cause (first observed failure):";
const SIGNAL_NAMES: [(i32, &str); 7] = [
    (4, "SIGILL"),
    (6, "SIGABRT"),
    (7, "SIGBUS"),
    (8, "SIGFPE"),
    (9, "SIGKILL"),
    (11, "SIGSEGV"),
    (15, "SIGTERM"),
];
const SIGABRT: i32 = 6;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FailedRank {
    pub(crate) rank: u32,
    pub(crate) local_rank: u32,
    /// Negative for a signal.
    pub(crate) exit_code: i32,
}

impl FailedRank {
    /// Returns another rank of the same node, which has raised an exception.
    pub(super) fn sibling(self, rank: u32) -> Self {
        match rank.saturating_add(self.local_rank).checked_sub(self.rank) {
            Some(local_rank) => Self { rank, local_rank, exit_code: 1 },
            None => self,
        }
    }

    /// Whether a signal has ended it without a word. A library that aborts says why.
    pub(super) fn was_killed(self) -> bool {
        self.exit_code < 0 && self.exit_code != -SIGABRT
    }

    /// Returns a sentence such as `rank 3 on node a, GPU 1: ValueError`. `gpu_ids` are those of its
    /// task, and `said` is the reason in its output.
    pub(super) fn describe(self, node_id: &str, gpu_ids: &[String], said: Option<&str>) -> String {
        let card = gpu_ids.get(self.local_rank as usize).map(|id| format!(", GPU {id}"));
        let who = format!("rank {} on node {node_id}{}", self.rank, card.unwrap_or_default());
        let signal = self.exit_code.saturating_neg();
        let name = SIGNAL_NAMES.iter().find(|(number, _)| *number == signal);
        let name = name.map_or_else(|| format!("signal {signal}"), |(_, name)| (*name).to_owned());
        match (said, signal > 0) {
            (Some(said), false) => format!("{who}: {said}"),
            (Some(said), true) => format!("{who}: killed by {name}; it said last: {said}"),
            (None, true) => format!("{who}: killed by {name}"),
            (None, false) => format!("{who}: exit code {}", self.exit_code),
        }
    }
}

/// Parses the lines of a summary.
#[derive(Debug, Default)]
pub(super) struct SummaryParser {
    is_in_root_cause: bool,
    pub(super) failed: Option<FailedRank>,
}

impl SummaryParser {
    pub(super) fn is_head(line: &str) -> bool {
        line.trim() == HEAD
    }

    pub(super) fn push(&mut self, line: &str) -> Option<()> {
        self.is_in_root_cause |= Self::is_head(line);
        let (name, value) = line.split_once(':').filter(|_| self.is_in_root_cause)?;
        let words = Vec::from_iter(value.split([' ', '(', ')']).filter(|word| !word.is_empty()));
        match (name.trim(), &words[..]) {
            ("rank", [rank, "local_rank:", local_rank]) => {
                let rank = rank.parse().ok()?;
                let local_rank = local_rank.parse().ok()?;
                self.failed = Some(FailedRank { rank, local_rank, exit_code: 1 });
            }
            ("exitcode", [code, ..]) => {
                self.failed.as_mut()?.exit_code = code.parse().ok()?;
                self.is_in_root_cause = false;
            }
            _ => {}
        }
        Some(())
    }
}
