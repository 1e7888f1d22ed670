//! Output of processes: its tail, and the failure reason and result made from it.

use std::collections::VecDeque;

use raftgrid_proto::limits::{REASON_BYTES_MAX, RESULT_BYTES_MAX};
use serde_json::json;

/// The last bytes of a stream.
#[derive(Debug)]
pub(crate) struct Tail {
    bytes: VecDeque<u8>,
    bytes_max: usize,
}

impl Tail {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes: VecDeque::new(), bytes_max }
    }

    pub(crate) fn push(&mut self, data: &[u8]) {
        self.bytes.extend(&data[data.len().saturating_sub(self.bytes_max)..]);
        let excess = self.bytes.len().saturating_sub(self.bytes_max);
        self.bytes.drain(..excess);
    }

    /// Returns the tail as text, with invalid characters replaced.
    pub(crate) fn text(&self) -> String {
        let (first, second) = self.bytes.as_slices();
        String::from_utf8_lossy(&[first, second].concat()).into_owned()
    }
}

/// Returns the first non-empty line of `text` without control characters, cut to
/// `REASON_BYTES_MAX`.
pub(crate) fn one_line(text: &str) -> String {
    let line = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    let mut bytes = 0;
    line.chars()
        .map(|letter| if letter.is_control() { ' ' } else { letter })
        .take_while(|letter| {
            bytes += letter.len_utf8();
            bytes <= REASON_BYTES_MAX
        })
        .collect()
}

/// Returns why a process failed: the reason from stderr, or else how the process ended. For a
/// killed process it has both, because the last line on stderr may not be the cause.
pub(crate) fn failure_reason(said: Option<String>, signal: Option<i32>, code: i32) -> String {
    match (said, signal) {
        (Some(said), None) => said,
        (Some(said), Some(signal)) => {
            one_line(&format!("killed by signal {signal}; it said last: {said}"))
        }
        (None, Some(signal)) => format!("killed by signal {signal} with no output on stderr"),
        (None, None) => format!("exit code {code} with no output on stderr"),
    }
}

/// Returns `{"exit_code": …, "stdout_tail": …}` with at most `RESULT_BYTES_MAX` bytes. Escapes can
/// make the text six times as long, so the start of the tail is cut if necessary.
pub(crate) fn command_result(code: i32, stdout: &str) -> String {
    let mut tail = stdout;
    loop {
        let result = json!({"exit_code": code, "stdout_tail": tail}).to_string();
        if result.len() <= RESULT_BYTES_MAX {
            return result;
        }
        // One byte of text becomes at most six bytes of JSON, so at least this much must go.
        let mut cut = (result.len() - RESULT_BYTES_MAX) / 6 + 1;
        while !tail.is_char_boundary(cut) {
            cut += 1;
        }
        tail = &tail[cut..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tail_keeps_the_last_bytes() {
        let mut tail = Tail::new(4);
        tail.push(b"ab");
        tail.push(b"cde");
        assert_eq!(tail.text(), "bcde");
        tail.push(b"0123456789");
        assert_eq!(tail.text(), "6789");
    }

    #[test]
    fn the_reason_is_from_stderr_and_always_names_the_signal() {
        assert_eq!(failure_reason(Some("ValueError: bad".to_owned()), None, 1), "ValueError: bad");
        assert_eq!(failure_reason(None, None, 3), "exit code 3 with no output on stderr");
        assert_eq!(
            failure_reason(None, Some(9), 137),
            "killed by signal 9 with no output on stderr"
        );
        let reason = failure_reason(Some("epoch 3".to_owned()), Some(9), 137);
        assert_eq!(reason, "killed by signal 9; it said last: epoch 3");
    }

    #[test]
    fn a_result_stays_within_its_limit_whatever_was_written() {
        let result = command_result(0, &"\u{1}é".repeat(40_000));
        assert!(result.len() <= RESULT_BYTES_MAX && result.len() > RESULT_BYTES_MAX - 64);
        let value: serde_json::Value = serde_json::from_str(&result).expect("still JSON");
        assert!(value["stdout_tail"].as_str().expect("text").ends_with('é'));
    }
}
