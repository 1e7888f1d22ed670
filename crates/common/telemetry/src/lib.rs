//! Loggers and metrics.
//!
//! This crate decides where log lines go, how they look, and how metrics are rendered as text. The
//! other crates only use a `slog::Logger` and handles of metrics. They decide what to log and
//! count, except for the metrics of the process itself, which are in `process`.

mod json;
mod limits;
mod log;
mod log_file;
mod metrics;
mod process;

pub use log::{Format, LogError, file_logger, logger, parse_level, silent};
pub use log_file::Rotation;
pub use metrics::{Counter, Gauge, Histogram, Registry};
pub use process::sample_process;
pub use slog;
