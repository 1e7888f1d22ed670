//! Output of a command: tables for people, JSON for programs, and progress bars where there is a
//! terminal.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, ContentArrangement, Table};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;

/// The column isn't cut below this width.
const CELL_WIDTH_MIN: usize = 20;

/// The form of results, as `--output` says it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    Table,
    Json,
}

impl Output {
    /// clap has checked the value.
    pub fn from_flag(word: Option<&str>) -> Self {
        if word == Some("json") { Self::Json } else { Self::Table }
    }

    pub fn is_json(self) -> bool {
        self == Self::Json
    }

    /// Prints a table, or `json`. On a terminal, long reasons are cut so that each row has one
    /// line.
    pub fn show(self, headers: &[&str], mut rows: Vec<Vec<String>>, json: &Value) {
        match self {
            Self::Json => print_json(json),
            Self::Table => {
                if let Some(width) = terminal_width() {
                    fit(headers, &mut rows, width);
                }
                let text = table(headers, rows).to_string();
                text.lines().for_each(|row| line(row.trim_end()));
            }
        }
    }

    /// Prints a line for each name with its value, and omits empty values. With JSON output, prints
    /// `json` instead.
    pub fn show_one(self, pairs: Vec<(&str, String)>, json: &Value) {
        match self {
            Self::Json => print_json(json),
            Self::Table => {
                let width = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
                for (name, value) in pairs.into_iter().filter(|(_, value)| !value.is_empty()) {
                    line(format_args!("{name:width$}  {value}"));
                }
            }
        }
    }

    /// Prints a sentence, or `json`.
    pub fn done(self, sentence: impl Display, json: &Value) {
        match self {
            Self::Json => print_json(json),
            Self::Table => line(sentence),
        }
    }

    /// Prints a remark on standard error: standard output is for results.
    pub fn note(self, text: impl Display) {
        // If standard error is closed, the remark is lost, which is no failure.
        let _closed = writeln!(io::stderr(), "{}", printable(&text.to_string()));
    }
}

/// Prints a line. If the reader has gone (`| head`), the process ends without an error.
pub fn line(text: impl Display) {
    raw(format!("{text}\n").as_bytes());
}

/// Prints bytes. A pipe or a file gets them unchanged, and a terminal gets them `printable`.
pub fn raw(bytes: &[u8]) {
    let mut out = io::stdout().lock();
    let shown = out.is_terminal().then(|| printable(&String::from_utf8_lossy(bytes)));
    if out
        .write_all(shown.as_ref().map_or(bytes, String::as_bytes))
        .and_then(|()| out.flush())
        .is_err()
    {
        std::process::exit(0);
    }
}

/// Replaces control characters, except tabs and line ends. With them, the log of another user's
/// task could give commands to the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.replace(
        |letter: char| letter.is_control() && !matches!(letter, '\t' | '\n' | '\r'),
        "\u{fffd}",
    )
}

fn print_json(value: &Value) {
    line(format_args!("{value:#}"));
}

/// The columns of the terminal on standard output. None if it is a pipe or a file.
fn terminal_width() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    Some(usize::from(size.ws_col)).filter(|width| *width > 0)
}

/// Cuts the column `reason` until the table fits into `width`. People copy names, addresses and
/// paths, so these stay whole.
fn fit(headers: &[&str], rows: &mut [Vec<String>], width: usize) {
    let length = |text: &str| text.chars().count();
    let widest = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| length(cell)).max()
    };
    let mut widths: Vec<usize> = headers
        .iter()
        .enumerate()
        .map(|(at, header)| length(header).max(widest(at).unwrap_or(0)))
        .collect();
    // Each cell has a space on both sides.
    while widths.iter().map(|width| width + 2).sum::<usize>() > width {
        let reason = headers.iter().position(|header| header.eq_ignore_ascii_case("reason"));
        let Some(column) = reason.filter(|column| widths[*column] > CELL_WIDTH_MIN) else { break };
        widths[column] -= 1;
    }
    for row in rows {
        for (cell, width) in
            row.iter_mut().zip(&widths).filter(|(cell, width)| length(cell) > **width)
        {
            *cell = cell.chars().take(width - 1).chain(['…']).collect();
        }
    }
}

fn table(headers: &[&str], rows: Vec<Vec<String>>) -> Table {
    let numeric = |column: usize| {
        let number = |cell: &String| {
            cell.is_empty() || cell.replace([',', '.', '-'], "").bytes().all(|b| b.is_ascii_digit())
        };
        !rows.is_empty() && rows.iter().all(|row| row.get(column).is_none_or(number))
    };
    let right: Vec<usize> = (0..headers.len()).filter(|column| numeric(*column)).collect();
    let mut table = Table::new();
    table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(headers.iter().map(|header| header.to_uppercase()));
    table.add_rows(rows);
    for column in right {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

/// A progress bar of a transfer. Hidden in a pipe and with JSON output.
pub struct Progress {
    bar: ProgressBar,
}

impl Progress {
    pub fn bytes(what: &str, output: Output) -> Self {
        let bar = if io::stderr().is_terminal() && !output.is_json() {
            ProgressBar::new(0)
        } else {
            ProgressBar::hidden()
        };
        let style =
            ProgressStyle::with_template("{msg} [{bar:30}] {bytes}/{total_bytes} {bytes_per_sec}");
        bar.set_style(style.expect("the template is right"));
        bar.set_message(what.to_owned());
        Self { bar }
    }

    /// `done` and `all` are bytes.
    pub fn set(&self, done: u64, all: u64) {
        self.bar.set_length(all);
        self.bar.set_position(done);
    }

    pub fn finish(self) {
        self.bar.finish_and_clear();
    }
}

/// `1,234,567`.
pub fn thousands(number: u128) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// `12 s ago`, `3 h ago`; empty for 0.
pub fn ago(unix_seconds: i64) -> String {
    if unix_seconds <= 0 {
        return String::new();
    }
    let now = raftgrid_os::clock::unix_time().as_secs();
    match now.saturating_sub(unix_seconds.unsigned_abs()) {
        seconds @ 0..=119 => format!("{seconds} s ago"),
        seconds @ 120..=7_199 => format!("{} min ago", seconds / 60),
        seconds @ 7_200..=172_799 => format!("{} h ago", seconds / 3_600),
        seconds => format!("{} days ago", seconds / 86_400),
    }
}

/// Parses the JSON of a task or job. Returns the text itself if it is not JSON, and null if it is
/// empty.
pub fn json_or_text(text: &str) -> Value {
    if text.is_empty() {
        return Value::Null;
    }
    serde_json::from_str(text).unwrap_or_else(|_| Value::String(text.to_owned()))
}

/// The name of an enum's value without its prefix: `running` for `JOB_RUNNING`.
pub fn word(value: impl std::fmt::Debug, prefix: &str) -> String {
    let text = format!("{value:?}");
    text.strip_prefix(prefix).unwrap_or(&text).to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgrid_proto::v1::{JobPhase, Phase};

    #[test]
    fn tables_have_upper_case_heads_and_right_aligned_numbers() {
        let rows =
            vec![vec!["a".to_owned(), "5".to_owned()], vec!["bc".to_owned(), "1,250".to_owned()]];
        let text = table(&["name", "ms"], rows).to_string();
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        assert_eq!(lines.len(), 3, "{text}");
        assert!(lines[0].contains("NAME") && lines[0].contains("MS"));
        assert!(lines[1].ends_with("    5") && lines[2].ends_with("1,250"), "{text}");
    }

    #[test]
    fn a_long_text_is_cut_to_the_width_of_the_terminal() {
        let reason =
            "round 7 has 1 of at least 4 gradients after 0 extensions; missing: shards 1, 2, 3";
        let headers = ["job", "phase", "reason"];
        let rows =
            vec![vec!["a-job-with-a-long-name".to_owned(), "paused".to_owned(), reason.to_owned()]];
        let mut cut = rows.clone();
        fit(&headers, &mut cut, 60);
        assert_eq!(cut[0][..2], rows[0][..2]);
        assert!(cut[0][2].starts_with("round 7 has 1") && cut[0][2].ends_with('…'), "{cut:?}");
        let text = table(&headers, cut).to_string();
        assert!(text.lines().all(|line| line.chars().count() <= 60), "{text}");
        let mut whole = rows.clone();
        fit(&headers, &mut whole, 200);
        assert_eq!(whole, rows);
    }

    #[test]
    fn numbers_and_digests_are_readable() {
        assert_eq!(thousands(1_234_567), "1,234,567");
        assert_eq!(thousands(999), "999");
        assert_eq!(word(JobPhase::JOB_RUNNING, "JOB_"), "running");
        assert_eq!(word(Phase::PHASE_RETRIES_EXHAUSTED, "PHASE_"), "retries_exhausted");
    }
}
