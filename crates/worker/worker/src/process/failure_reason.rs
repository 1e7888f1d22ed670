//! Finds out from stderr why a process failed.
//!
//! The reason is the line with the type and message of the last Python exception, or else the last
//! line. An exception that only reports the failure of another process doesn't replace an earlier
//! one. The parser works on the stream and keeps at most four lines, however long the output is.

use raftgrid_proto::limits::REASON_BYTES_MAX;

use super::failed_rank::{FailedRank, SummaryParser};
use super::output::one_line;

/// First line of a traceback. A progress bar or the frame of an exception group may precede it.
const HEAD: &str = "Traceback (most recent call last):";

/// Parts of the exceptions of launchers, and of ranks that have lost another rank.
const CONSEQUENCES: [&str; 12] = [
    WATCHDOG,
    "remote process exited",
    "Timed out waiting",
    "ProcessExitedException",
    "SignalException",
    "CalledProcessError",
    "BrokenProcessPool",
    "DistNetworkError",
    "Connection closed by peer",
    "Connection reset by peer",
    "NCCL communicator was aborted",
    "ncclRemoteError",
];

/// NCCL's watchdog prints this without a traceback, and then aborts the process.
const WATCHDOG: &str = "Watchdog caught collective operation timeout";
/// torchrun's own exception. Its summary follows.
const LAUNCHER_ERROR: &str = "ChildFailedError";
/// Each line of torchrun's own log has this.
const LAUNCHER_LOG: &str = "torch/distributed/elastic/";
/// Parts of errors that are the fault of a GPU. A lack of memory or an illegal access isn't.
const CARD_FAULTS: [&str; 4] = [
    "uncorrectable ECC error",
    "uncorrectable NVLink error",
    "fallen off the bus",
    "GPU requires reset",
];

/// Python prints this before an exception that ends nothing, such as one in `__del__`.
const IGNORED: &str = "Exception ignored ";
/// An exception that is so many lines old was handled, and is the cause of no later one.
const CAUSE_LINES_MAX: usize = 200;

/// Returns the last exception of a task that writes its errors to stdout.
pub(crate) fn exception_in(stdout: &str) -> Option<String> {
    let mut parser = ReasonParser::default();
    parser.push(stdout.as_bytes());
    parser.finish().filter(|_| stdout.contains(HEAD))
}

/// What the stderr of a program says of its failure.
#[derive(Debug, Default)]
pub(crate) struct Diagnosis {
    /// The reason in one line, or `None` if there was no output.
    pub(crate) said: Option<String>,
    /// The reason is an exception from the end of the output.
    pub(crate) is_exception: bool,
    /// `None` unless a launcher has named one.
    pub(crate) rank: Option<FailedRank>,
    /// The rank that has raised the exception, if PyTorch has printed that.
    pub(crate) raiser: Option<u32>,
}

impl Diagnosis {
    /// Whether the failure of another machine would explain this one.
    pub(crate) fn is_consequence(&self) -> bool {
        self.has_any(&CONSEQUENCES) && !self.rank.is_some_and(FailedRank::was_killed)
    }

    pub(crate) fn blames_card(&self) -> bool {
        self.has_any(&CARD_FAULTS)
    }

    pub(crate) fn mentions_gpus(&self) -> bool {
        self.blames_card() || self.has_any(&["CUDA", "cuda", "CUBLAS", "cuDNN", "NCCL"])
    }

    fn has_any(&self, parts: &[&str]) -> bool {
        self.said.as_ref().is_some_and(|said| parts.iter().any(|part| said.contains(part)))
    }
}

/// Parses the stderr of one process.
#[derive(Debug, Default)]
pub(crate) struct ReasonParser {
    /// The current line, cut to twice the length of a reason.
    line: Vec<u8>,
    /// Between the first line of a traceback and its exception.
    in_frames: bool,
    /// First line of the last exception.
    raised: Option<String>,
    /// Last non-empty line after `raised`, or of everything if there was no exception.
    last: Option<String>,
    /// The exception before a consequence of it.
    cause: Option<String>,
    /// Lines since `raised`.
    age: usize,
    /// The next traceback follows `IGNORED`.
    ignores_next: bool,
    /// The rank that has printed `cause`, or else `raised`.
    rank: Option<u32>,
    /// Between the first line of a launcher's summary and the next traceback.
    in_summary: bool,
    summary: SummaryParser,
}

impl ReasonParser {
    /// A progress bar ends each of its states with a carriage return.
    pub(crate) fn push(&mut self, data: &[u8]) {
        for part in data.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
            let (text, ended) = match part.split_last() {
                Some((b'\n' | b'\r', text)) => (text, true),
                _ => (part, false),
            };
            let room = (2 * REASON_BYTES_MAX).saturating_sub(self.line.len());
            self.line.extend_from_slice(&text[..text.len().min(room)]);
            if ended {
                self.end_line();
            }
        }
    }

    fn end_line(&mut self) {
        let line = without_colors(&String::from_utf8_lossy(&std::mem::take(&mut self.line)));
        let (rank, line) = split_rank(&line);
        self.in_summary = SummaryParser::is_head(line) || (self.in_summary && line != HEAD);
        if self.in_summary {
            self.summary.push(line);
        } else if line.contains(WATCHDOG) && !self.in_frames {
            self.raise(one_line(line), rank);
        } else if self.in_frames || !is_routine(line) {
            self.read(line, rank);
        }
    }

    fn read(&mut self, line: &str, rank: Option<u32>) {
        // An exception group draws a frame around its traceback.
        let bare = line.strip_prefix("  | ").unwrap_or(line);
        if bare.trim_matches([' ', '|', '+', '-', '=', '^']).is_empty() {
            return;
        }
        if bare.contains(IGNORED) && self.raised.is_some() {
            self.ignores_next = true;
        } else if bare.trim_end().ends_with(HEAD) {
            // The parts of a group have tracebacks of their own. The group itself is the reason.
            self.in_frames |= !line.starts_with("    ") && !line.starts_with("  +-");
        } else if self.in_frames {
            // Frames and their source lines are indented.
            if !bare.starts_with([' ', '\t']) && !is_progress(bare) {
                self.in_frames = false;
                if !std::mem::take(&mut self.ignores_next) {
                    self.raise(one_line(bare), rank);
                }
            }
        } else if let Some(error) = self.last.as_ref().filter(|last| explains(last, bare)) {
            self.last = Some(one_line(&format!("{error} {}", bare.trim())));
        } else if self.raised.is_none()
            || !(line.trim_start().starts_with(['|', '+']) || is_progress(bare))
        {
            self.last = Some(one_line(bare));
            self.age += 1;
            self.ignores_next = false;
        }
    }

    fn raise(&mut self, exception: String, rank: Option<u32>) {
        if exception.contains(LAUNCHER_ERROR) {
            self.in_summary = true;
            return;
        }
        let is_recent = std::mem::take(&mut self.age) < CAUSE_LINES_MAX;
        let is_consequence = is_recent && CONSEQUENCES.iter().any(|part| exception.contains(part));
        let earlier = self.raised.replace(exception);
        self.cause = self.cause.take().or(earlier).filter(|_| is_consequence);
        self.last = None;
        if self.cause.is_none() {
            self.rank = rank;
        }
    }

    pub(crate) fn diagnose(mut self) -> Diagnosis {
        self.end_line();
        let is_exception = self.raised.is_some() && self.age < CAUSE_LINES_MAX;
        let raiser = self.rank.filter(|_| is_exception);
        let failed = self.summary.failed;
        let mut found = Diagnosis { said: self.finish(), is_exception, rank: failed, raiser };
        match failed.zip(raiser).filter(|(failed, raiser)| failed.rank != *raiser) {
            // That is only a victim of the rank that has ended first.
            Some(_) if found.has_any(&CONSEQUENCES) => found.said = None,
            Some((failed, raiser)) if !failed.was_killed() => {
                found.rank = Some(failed.sibling(raiser))
            }
            _ => {}
        }
        found
    }

    /// Returns the reason in one line, or `None` if there was no output.
    fn finish(mut self) -> Option<String> {
        self.end_line();
        match (self.cause, self.raised, self.last) {
            (Some(cause), ..) => Some(cause),
            // `last` is the rest of the message or later output.
            (None, Some(raised), Some(last)) => Some(one_line(&format!("{raised} … {last}"))),
            (None, raised, last) => raised.or(last),
        }
    }
}

/// Whether `line` belongs to the error before it. uv and compilers write such lines.
fn explains(error: &str, line: &str) -> bool {
    error.starts_with("error: ") && (line.starts_with("  ") || line.starts_with("hint: "))
}

/// Whether the line is a bar of tqdm. It draws itself once more after an exception.
fn is_progress(line: &str) -> bool {
    ["%|", "% |", "it/s]", "s/it]"].iter().any(|part| line.contains(part))
}

/// Whether it is from torchrun's log, or a warning of PyTorch's C++, such as `[W109 20:11:09 …`.
fn is_routine(line: &str) -> bool {
    let is_date = |rest: &str| rest.starts_with(|first: char| first.is_ascii_digit());
    line.contains(LAUNCHER_LOG) || line.strip_prefix("[W").is_some_and(is_date)
}

/// Splits off `[rank0]: `, which PyTorch puts before each line of a traceback.
fn split_rank(line: &str) -> (Option<u32>, &str) {
    match line.strip_prefix("[rank").and_then(|rest| rest.split_once("]:")) {
        Some((rank, rest)) => (rank.parse().ok(), rest.strip_prefix(' ').unwrap_or(rest)),
        None => (None, line),
    }
}

/// Removes the escape sequences of terminals, which end with a letter.
fn without_colors(line: &str) -> String {
    let mut parts = line.split("\u{1b}[");
    let first = parts.next().into_iter();
    first
        .chain(
            parts.filter_map(|part| Some(part.split_once(|it: char| it.is_ascii_alphabetic())?.1)),
        )
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason(stderr: &str) -> Option<String> {
        let mut whole = ReasonParser::default();
        whole.push(stderr.as_bytes());
        let whole = whole.finish();
        // The result must not depend on how the stream is split.
        let mut pieces = ReasonParser::default();
        stderr.as_bytes().chunks(3).for_each(|piece| pieces.push(piece));
        assert_eq!(whole, pieces.finish());
        whole
    }

    #[test]
    fn an_exception_gives_its_first_line_with_type_and_message() {
        let head = "Traceback (most recent call last):\n  File \"x.py\", line 1, in \
                    <module>\n    raise X\n";
        assert_eq!(
            reason(&format!("{head}ValueError: bad\n\n")).as_deref(),
            Some("ValueError: bad")
        );
        let text =
            reason(&format!("{head}ValueError: the shapes differ:\nwant (3, 4)\ngot (4, 3)\n"));
        assert_eq!(text.as_deref(), Some("ValueError: the shapes differ: … got (4, 3)"));
        let chained = format!(
            "{head}KeyError: 'a'\n\nDuring handling of the above exception, another occurred:\n\
             \n{head}ValueError: b\n"
        );
        assert_eq!(reason(&chained).as_deref(), Some("ValueError: b"));
        assert_eq!(
            reason(&format!("warming up\n{head}KeyboardInterrupt\n")).as_deref(),
            Some("KeyboardInterrupt")
        );
    }

    #[test]
    fn an_exception_that_ended_nothing_is_not_the_reason() {
        let raise = |what: &str| format!("{HEAD}\n  File \"x.py\"\n{what}\n");
        let at_exit = format!(
            "{}Exception ignored in: <function __del__>\n{}",
            raise("ValueError: a"),
            raise("OSError")
        );
        assert_eq!(reason(&at_exit).as_deref(), Some("ValueError: a"));
        let handled =
            raise("KeyError") + &"step\n".repeat(CAUSE_LINES_MAX) + &raise("CalledProcessError: b");
        assert_eq!(reason(&handled).as_deref(), Some("CalledProcessError: b"));
        assert_eq!(
            [exception_in(&raise("KeyError")), exception_in("loss 1")],
            [Some("KeyError".to_owned()), None]
        );
    }

    #[test]
    fn a_message_of_a_megabyte_does_not_hide_its_first_line() {
        let text = format!(
            "Traceback (most recent call last):\n  File \"x\"\nValueError: first\n{}",
            "more\n".repeat(200_000)
        );
        assert_eq!(reason(&text).as_deref(), Some("ValueError: first … more"));
        let long = format!(
            "Traceback (most recent call last):\n  File \"x\"\nValueError: {}\n",
            "é".repeat(500_000)
        );
        let found = reason(&long).expect("something was written");
        assert!(
            found.starts_with("ValueError: éé") && found.len() <= REASON_BYTES_MAX,
            "{}",
            found.len()
        );
    }

    #[test]
    fn without_a_traceback_the_last_line_counts() {
        assert_eq!(reason("a\nfatal: b\n\n").as_deref(), Some("fatal: b"));
        assert_eq!(reason("no newline at the end").as_deref(), Some("no newline at the end"));
        let syntax =
            "  File \"x.py\", line 1\n    foo(\n       ^\nSyntaxError: '(' was never closed\n";
        assert_eq!(reason(syntax).as_deref(), Some("SyntaxError: '(' was never closed"));
        assert_eq!(reason("\n \n"), None);
        // The program caught and printed the exception. The reason why it ended follows.
        let caught =
            "Traceback (most recent call last):\n  File \"x\"\nKeyError: 'a'\ngiving up: no data\n";
        assert_eq!(reason(caught).as_deref(), Some("KeyError: 'a' … giving up: no data"));
    }

    #[test]
    fn an_error_of_uv_keeps_its_cause() {
        let text = "error: Couldn't parse requirement\n  cause: no such operator\n     \
                    numpy=1\n          ^^\n\nhint: a\n";
        let whole = "error: Couldn't parse requirement cause: no such operator numpy=1 hint: a";
        assert_eq!(reason(text).as_deref(), Some(whole));
        assert_eq!(reason(&format!("{text}giving up\n")).as_deref(), Some("giving up"));
    }

    #[test]
    fn an_exception_group_gives_the_group() {
        let text = "  + Exception Group Traceback (most recent call last):\n  |   File \
                    \"x.py\", line 1, in <module>\n  |     raise ExceptionGroup(\"eg\", \
                    [ValueError(1), TypeError(2)])\n  | ExceptionGroup: eg (2 sub-exceptions)\n  \
                    +-+---------------- 1 ----------------\n    | ValueError: 1\n    \
                    +---------------- 2 ----------------\n    | TypeError: 2\n    \
                    +------------------------------------\n";
        assert_eq!(reason(text).as_deref(), Some("ExceptionGroup: eg (2 sub-exceptions)"));
    }

    #[test]
    fn launchers_other_ranks_and_progress_bars_do_not_hide_the_exception() {
        let traceback = |prefix: &str, exception: &str| {
            [HEAD, "  File \"x.py\", line 1", exception]
                .map(|line| format!("{prefix}{line}\n"))
                .concat()
        };
        let own = traceback("[rank1]: ", "ValueError: 9 classes");
        let peer =
            traceback("[rank0]: ", "RuntimeError: [gloo/pair.cc:534] Connection closed by peer");
        let launcher =
            traceback("", "torch.distributed.elastic.multiprocessing.errors.ChildFailedError: ")
                + "====\n";
        let outer = traceback(
            "",
            "subprocess.CalledProcessError: Command 'torchrun' returned non-zero exit status 1.",
        );
        let bar = "\r 50%|#####     | 5/10 [00:01<00:01, 4.9it/s]".repeat(200);
        let colored = traceback("", "\u{1b}[1;35mValueError\u{1b}[0m: 9 classes");
        let plain = traceback("", "ValueError: 9 classes");
        for text in
            [format!("{own}{peer}{launcher}{outer}"), format!("{bar}{plain}{bar}\n"), colored]
        {
            assert_eq!(reason(&text).as_deref(), Some("ValueError: 9 classes"), "{text}");
        }
        assert!(reason(&outer).expect("an exception").starts_with("subprocess.CalledProcessError"));
        assert_eq!(reason("\r1/2\r2/2").as_deref(), Some("2/2"));
    }

    /// Returns the reason of a node with the ranks 2 and 3, and whether it is a consequence.
    fn of_node(output: &str, rank: u32, exit_code: i32) -> (String, bool) {
        let local_rank = rank - 2;
        let summary = format!(
            "W0108 lib/torch/distributed/elastic/multiprocessing/api.py:900] Sending SIGTERM\n\
             {HEAD}\n  File \"run.py\"\ntorch.errors.ChildFailedError: \n====\ntrain.py FAILED\n\
             Failures:\n[1]:\n  rank      : 9 (local_rank: 7)\n  exitcode  : -15 (pid: 1)\n\
             Root Cause (first observed failure):\n[0]:\n  rank      : {rank} (local_rank: \
             {local_rank})\n  exitcode  : {exit_code} (pid: 2) \n  traceback : see the docs\n===\n"
        );
        let mut parser = ReasonParser::default();
        parser.push([output, &summary].concat().as_bytes());
        let found = parser.diagnose();
        let cards = ["x", "y"].map(str::to_owned);
        let failed = found.rank.expect("the summary names it");
        (failed.describe("a", &cards, found.said.as_deref()), found.is_consequence())
    }

    #[test]
    fn the_reason_of_a_node_names_the_first_rank_its_card_and_its_own_error() {
        let raise = |rank: u32, what: &str| format!("[rank{rank}]: {HEAD}\n[rank{rank}]: {what}\n");
        let ecc = raise(3, "RuntimeError: CUDA error: uncorrectable ECC error encountered");
        let peer = raise(2, "DistBackendError: NCCL error, remote process exited or there was");
        let watchdog =
            format!("[rank3]:[E105 ProcessGroupNCCL.cpp:688] {WATCHDOG}: WorkNCCL\nabort\n");
        let cases = [
            (of_node("", 3, -9), "rank 3 on node a, GPU y: killed by SIGKILL", false),
            (of_node("[W109 socket.cpp] x\n", 2, 3), "rank 2 on node a, GPU x: exit code 3", false),
            (of_node(&peer, 3, 3), "rank 3 on node a, GPU y: exit code 3", false),
            (of_node("", 2, 3), "rank 2 on node a, GPU x: exit code 3", false),
            (of_node("no data\n", 2, 1), "rank 2 on node a, GPU x: no data", false),
            (of_node(&(ecc + &peer), 2, 1), "rank 3 on node a, GPU y: RuntimeError: CUDA", false),
            (of_node(&peer, 2, 1), "rank 2 on node a, GPU x: DistBackendError", true),
            (of_node(&watchdog, 3, -6), "rank 3 on node a, GPU y: killed by SIGABRT; it", true),
        ];
        for ((reason, is_consequence), start, is_expected) in cases {
            assert!(reason.starts_with(start) && is_consequence == is_expected, "{reason}");
        }
    }

    #[test]
    fn a_reason_is_one_line_without_control_characters() {
        let found = reason(&"é\u{7}".repeat(10_000)).expect("something was written");
        assert!(found.len() <= REASON_BYTES_MAX && !found.contains(char::is_control));
    }
}
