//! Shortens errors and violations for the last lines of the output.

use crate::limits::{SUMMARY_LINE_CHARS_MAX, SUMMARY_LINES, VIOLATIONS_SHOWN};

/// The name of a part and its violations.
pub type PartResult = (String, Vec<String>);

/// Returns a text as one line, without the logs or details that follow it.
fn headline(text: &str) -> String {
    let start = text.split_once("\n--- ").map_or(text, |(start, _)| start);
    start.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns an error and all its causes as one line, without logs.
pub fn causes(error: &anyhow::Error) -> String {
    // A cause can consist of logs only.
    let causes = error.chain().map(ToString::to_string).filter(|cause| !cause.starts_with("--- "));
    causes.map(|cause| headline(&cause)).collect::<Vec<_>>().join(": ")
}

/// Returns the last lines of a failed campaign. The first violation comes last, because it often
/// causes the others.
pub fn summary(failed: &[PartResult]) -> String {
    let lines_per_part = (SUMMARY_LINES / failed.len().max(1)).clamp(1, VIOLATIONS_SHOWN);
    let mut lines = Vec::new();
    for (name, wrong) in failed.iter().rev() {
        for (at, what) in wrong.iter().enumerate().take(lines_per_part).rev() {
            let what: String = headline(what).chars().take(SUMMARY_LINE_CHARS_MAX).collect();
            lines.push(format!("FAILED {name} ({} of {}): {what}", at + 1, wrong.len()));
        }
    }
    let names: Vec<&str> = failed.iter().map(|(name, _)| name.as_str()).collect();
    lines.push(format!("failed parts: {}", names.join("; ")));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_names_every_part_and_ends_with_the_first_cause() {
        let error = anyhow::anyhow!("timed out").context("after: split\n--- end of a.log\nnoise\n");
        let many = vec!["stale\n  read".to_owned(); 100];
        let text =
            summary(&[("three".to_owned(), vec![causes(&error)]), ("five".to_owned(), many)]);
        let last: Vec<&str> = text.lines().rev().collect();
        assert!(last.len() <= SUMMARY_LINES, "{text}");
        assert_eq!(last[0], "failed parts: three; five");
        assert_eq!(last[1], "FAILED three (1 of 1): after: split: timed out");
        assert_eq!(last[2], "FAILED five (1 of 100): stale read");
    }
}
