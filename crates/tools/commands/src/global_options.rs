//! The options that every command has.

use std::path::PathBuf;
use std::time::Duration;

use raftgrid_config::duration;
use raftgrid_terminal::failure::{Failure, Result};
use structopt::StructOpt;

use crate::limits;

#[derive(Clone, Debug, Default, StructOpt)]
pub struct Global {
    /// Access file [default: RAFTGRID_ACCESS, else that of gridctl login]
    #[structopt(
        long,
        global = true,
        parse(from_os_str),
        value_name = "FILE",
        display_order = 1000
    )]
    pub access: Option<PathBuf>,
    /// Replicas to ask: HOST:PORT,… [default: RAFTGRID_ENDPOINTS, else known ones]
    #[structopt(long, global = true, value_name = "LIST", display_order = 1000)]
    pub endpoints: Option<String>,
    /// Form of the output [default: table]
    #[structopt(short = "o", long, global = true, possible_values = &["json", "table"],
                value_name = "FORM", display_order = 1001)]
    pub output: Option<String>,
    /// Time limit of a call with its retries, such as 10s [default: 30s]
    #[structopt(long, global = true, parse(try_from_str = duration::parse), value_name = "TIME",
                display_order = 1002)]
    pub timeout: Option<Duration>,
    /// Folder of dev, or of up [default: .raftgrid-dev; ~/.local/share/raftgrid]
    #[structopt(long, global = true, parse(from_os_str), value_name = "DIR", display_order = 1003)]
    pub dir: Option<PathBuf>,
}

impl Global {
    /// `--endpoints`, else RAFTGRID_ENDPOINTS. An empty variable counts as unset.
    pub(crate) fn given_endpoints(&self) -> Result<Option<Vec<String>>> {
        let variable = || std::env::var("RAFTGRID_ENDPOINTS").ok().filter(|list| !list.is_empty());
        let Some(list) = self.endpoints.clone().or_else(variable) else { return Ok(None) };
        let list: Vec<String> =
            list.split(',').map(|part| part.trim().to_owned()).filter(|p| !p.is_empty()).collect();
        if list.is_empty() {
            return Err(Failure::usage(
                "the list of endpoints is empty",
                "--endpoints HOST:PORT[,HOST:PORT…]",
            ));
        }
        Ok(Some(list))
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(limits::CALL_TIMEOUT)
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(|| PathBuf::from(limits::DEV_DIRECTORY))
    }
}
