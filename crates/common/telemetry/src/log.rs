//! Creates the root logger of a process. A separate thread formats and writes the lines.
//!
//! Release builds omit all levels below debug.

use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use slog::{Drain, Level, Logger};
use slog_async::{Async, OverflowStrategy};
use slog_term::{CompactFormat, FullFormat, PlainSyncDecorator};

use crate::json::JsonFormat;
use crate::limits::LOG_QUEUE_LINES_MAX;
use crate::log_file::{LogFile, Rotation};

/// Why a logger couldn't be created.
#[derive(Debug)]
pub enum LogError {
    /// The file can't be opened.
    Open(PathBuf, io::Error),
    /// Unknown level.
    Level(String),
    /// Unknown format.
    Format(String),
}

impl std::fmt::Display for LogError {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Open(path, error) => {
                write!(out, "failed to open log file {}: {error}", path.display())
            }
            Self::Level(text) => {
                write!(
                    out,
                    "unknown log level `{text}`; one of critical, error, warning, info, debug, \
                     trace"
                )
            }
            Self::Format(text) => {
                write!(out, "unknown log format `{text}`; one of full, compact, json")
            }
        }
    }
}

impl std::error::Error for LogError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Open(_, error) => Some(error),
            Self::Level(_) | Self::Format(_) => None,
        }
    }
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Each line has all its keys.
    #[default]
    Full,
    /// Lines with the same keys are grouped below them. For people.
    Compact,
    /// Each line is a JSON object. For programs.
    Json,
}

impl FromStr for Format {
    type Err = LogError;

    fn from_str(text: &str) -> Result<Self, LogError> {
        match text {
            "full" => Ok(Self::Full),
            "compact" => Ok(Self::Compact),
            "json" => Ok(Self::Json),
            other => Err(LogError::Format(other.to_owned())),
        }
    }
}

/// Parses critical, error, warning (or warn), info, debug or trace, in upper or lower case.
pub fn parse_level(text: &str) -> Result<Level, LogError> {
    let lower = text.to_ascii_lowercase();
    let name = if lower == "warn" { "warning" } else { lower.as_str() };
    Level::from_str(name).map_err(|()| LogError::Level(text.to_owned()))
}

/// Returns a logger that writes to stderr.
pub fn logger(level: Level, format: Format) -> Logger {
    build(level, format, io::stderr())
}

/// Returns a logger that appends to the file at `path`. Only this user can read a new file.
pub fn file_logger(
    level: Level,
    format: Format,
    path: &Path,
    rotation: Rotation,
) -> Result<Logger, LogError> {
    let file =
        LogFile::open(path, rotation).map_err(|error| LogError::Open(path.to_owned(), error))?;
    Ok(build(level, format, file))
}

/// Returns a logger that drops everything. For tests, and for commands that only print results.
pub fn silent() -> Logger {
    Logger::root(slog::Discard, slog::o!())
}

/// `target` gets each record in one write.
fn build<W: io::Write + Send + 'static>(level: Level, format: Format, target: W) -> Logger {
    match format {
        Format::Full => queued(
            level,
            FullFormat::new(PlainSyncDecorator::new(target)).use_utc_timestamp().build(),
        ),
        Format::Compact => queued(
            level,
            CompactFormat::new(PlainSyncDecorator::new(target)).use_utc_timestamp().build(),
        ),
        Format::Json => queued(level, JsonFormat::new(target)),
    }
}

fn queued<D>(level: Level, drain: D) -> Logger
where
    D: Drain + Send + 'static,
    D::Err: std::fmt::Debug,
{
    // A broken pipe or a full disk must not end the process. Lines that can't be written are lost.
    let queue = Async::new(drain.ignore_res())
        .chan_size(LOG_QUEUE_LINES_MAX)
        .overflow_strategy(OverflowStrategy::DropAndReport)
        .thread_name("log".to_owned())
        .build();
    Logger::root(slog::LevelFilter::new(queue.ignore_res(), level).ignore_res(), slog::o!())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_logger_drops_lines_below_its_level() {
        let path =
            std::env::temp_dir().join(format!("raftgrid-telemetry-{}.log", std::process::id()));
        let logger = file_logger(Level::Info, Format::Full, &path, Rotation::default())
            .expect("the directory exists");
        slog::info!(logger, "replica started"; "node_id" => 7);
        slog::debug!(logger, "must not be written");
        drop(logger); // the last clone waits for the writing thread
        let text = std::fs::read_to_string(&path).expect("it was written");
        std::fs::remove_file(&path).expect("it is there");
        assert!(text.contains("replica started") && text.contains("node_id: 7"), "{text}");
        assert!(!text.contains("must not be written"), "{text}");
    }

    #[test]
    fn a_json_record_is_one_line_with_typed_values_and_no_repeated_key() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("log");
        let root = file_logger(Level::Info, Format::Json, &path, Rotation::default())
            .expect("the directory exists");
        let logger = root.new(slog::o!("node_id" => 7, "part" => "outer"));
        slog::warn!(
            logger,
            "two\n\"lines\"";
            "part" => "inner",
            "ok" => true,
            "none" => None::<u8>
        );
        drop((logger, root));
        let text = std::fs::read_to_string(&path).expect("it was written");
        assert_eq!((text.lines().count(), text.matches("\"part\"").count()), (1, 1), "{text}");
        let mut line: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        let time = line["ts"].take();
        assert!(humantime::parse_rfc3339(time.as_str().expect("a string")).is_ok(), "{text}");
        let expected = serde_json::json!({
            "ts": null,
            "level": "warning",
            "msg": "two\n\"lines\"",
            "node_id": 7,
            "part": "inner",
            "ok": true,
            "none": null
        });
        assert_eq!(line, expected);
    }

    #[test]
    fn other_users_cannot_read_a_new_log_file() {
        use std::os::unix::fs::PermissionsExt;
        let path = std::env::temp_dir()
            .join(format!("raftgrid-telemetry-mode-{}.log", std::process::id()));
        drop(
            file_logger(Level::Info, Format::Full, &path, Rotation::default())
                .expect("the directory exists"),
        );
        let mode = std::fs::metadata(&path).expect("it was created").permissions().mode();
        std::fs::remove_file(&path).expect("it is there");
        assert_eq!(mode & 0o077, 0, "{mode:o}");
    }

    #[test]
    fn levels_and_formats_are_named_in_the_error() {
        assert_eq!(parse_level("WARN").ok(), Some(Level::Warning));
        assert_eq!(parse_level("debug").ok(), Some(Level::Debug));
        assert!(parse_level("loud").unwrap_err().to_string().contains("loud"));
        assert_eq!("compact".parse::<Format>().ok(), Some(Format::Compact));
        assert!("xml".parse::<Format>().unwrap_err().to_string().contains("full, compact, json"));
    }

    #[test]
    fn a_file_in_a_missing_directory_is_an_error_that_names_it() {
        let error = file_logger(
            Level::Info,
            Format::Full,
            Path::new("/nonexistent/raftgrid/a.log"),
            Rotation::default(),
        )
        .unwrap_err();
        assert!(error.to_string().contains("/nonexistent/raftgrid/a.log"));
    }
}
