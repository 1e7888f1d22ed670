//! The log settings of the daemons: `log`, `log_level`, `log_format`, `log_max_size` and `log_keep`.

use std::path::PathBuf;

use raftgrid_telemetry::slog::{Level, Logger};
use raftgrid_telemetry::{file_logger, logger, parse_level, Format, LogError, Rotation};

use crate::{Settings, SettingsError};

/// Where and how a daemon logs.
#[derive(Clone, Debug)]
pub struct LogPlan {
    level: Level,
    format: Format,
    /// `None`: standard error.
    file: Option<PathBuf>,
    rotation: Rotation,
}

impl LogPlan {
    /// Checks the settings. Creates no file.
    pub fn from_settings(settings: &Settings) -> Result<Self, SettingsError> {
        let level = parse_level(settings.get("log_level").unwrap_or("info"))
            .map_err(|_| settings.bad("log_level", "levels are trace, debug, info, warn and error"))?;
        let format = settings.parse("log_format")?.unwrap_or(Format::Compact);
        let file = settings.get("log").filter(|path| !path.is_empty()).map(PathBuf::from);
        let bytes_max = settings.bytes("log_max_size")?.unwrap_or(0);
        let keep = settings.parse::<u8>("log_keep").map_err(|_| settings.bad("log_keep", "expected 0 to 255"))?;
        Ok(Self { level, format, file, rotation: Rotation { bytes_max, keep: keep.unwrap_or(0) } })
    }

    /// Returns the root logger of the process.
    pub fn open(&self) -> Result<Logger, LogError> {
        match &self.file {
            Some(path) => file_logger(self.level, self.format, path, self.rotation),
            None => Ok(logger(self.level, self.format)),
        }
    }
}
