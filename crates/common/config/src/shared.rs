//! The settings that controld and workerd share.

use std::path::PathBuf;

use raftgrid_telemetry::slog::{Level, Logger};
use raftgrid_telemetry::{Format, LogError, Rotation, file_logger, logger, parse_level};
use structopt::StructOpt;

use crate::values::{Bytes, Malformed};

/// Where and how a daemon logs.
#[derive(Clone, Debug, StructOpt)]
pub struct LogSettings {
    /// Log file. Default: standard error.
    #[structopt(long, value_name = "FILE")]
    pub log: Option<PathBuf>,
    /// `trace`, `debug`, `info`, `warn` or `error`.
    #[structopt(long, value_name = "LEVEL", default_value = "info", parse(try_from_str = level))]
    log_level: Level,
    /// [Format](controld.md#logs) of the log: `compact`, `full` or `json`.
    #[structopt(long, value_name = "FORMAT", default_value = "compact")]
    log_format: Format,
    /// Size at which the log file is rotated; 0 means never.
    #[structopt(long, value_name = "SIZE", default_value = "64MiB")]
    log_max_size: Bytes,
    /// Number of rotated log files to keep, at most 255.
    #[structopt(long, value_name = "N", default_value = "4", parse(try_from_str = file_count))]
    log_keep: u8,
}

fn level(text: &str) -> Result<Level, Malformed> {
    parse_level(text).map_err(|_| Malformed::new("levels are trace, debug, info, warn and error"))
}

fn file_count(text: &str) -> Result<u8, Malformed> {
    text.parse().map_err(|_| Malformed::new("expected 0 to 255"))
}

impl LogSettings {
    /// Returns the root logger of the process.
    pub fn open(&self) -> Result<Logger, LogError> {
        let rotation = Rotation { bytes_max: self.log_max_size.0, keep: self.log_keep };
        match &self.log {
            Some(path) => file_logger(self.log_level, self.log_format, path, rotation),
            None => Ok(logger(self.log_level, self.log_format)),
        }
    }
}

/// How a daemon finds replicas by gossip. The aliases are flags of existing clusters.
#[derive(Clone, Debug, StructOpt)]
pub struct GossipSettings {
    /// Find replicas by [gossip](gossip.md), from these addresses of replicas or workers.
    #[structopt(long, alias = "gossip_seeds", value_name = "LIST")]
    pub gossip_seeds: Vec<String>,
    /// Where it listens for gossip, with UDP. Default: with seeds, `--raft-addr` of a replica, or a
    /// free port of a worker.
    #[structopt(long, alias = "gossip_addr", value_name = "ADDRESS")]
    pub gossip_addr: Option<String>,
    /// File with the secret of all members of the gossip. Addresses other than loopback need it.
    #[structopt(long, value_name = "FILE")]
    pub gossip_key_file: Option<PathBuf>,
}

impl GossipSettings {
    pub fn is_on(&self) -> bool {
        self.gossip_addr.is_some() || !self.gossip_seeds.is_empty()
    }
}
