//! The options of every command, and what follows from them: the cluster, a client, the form of the
//! output.

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use raftgrid_client::{Client, ClientConfig};
use raftgrid_config::duration;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::Output;
use structopt::StructOpt;

use crate::access::lookup;
use crate::limits;

// Types that are flattened into a command have no doc comment: structopt would print it as the help
// of the command. The display order puts these options below those of the command.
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
    /// Directory of the dev cluster [default: .raftgrid-dev]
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

/// The options of this run.
pub struct Context {
    pub global: Global,
    pub output: Output,
    /// Kept, because the access file may come from standard input.
    config: OnceLock<ClientConfig>,
}

impl Context {
    pub fn new(global: Global) -> Self {
        let output = Output::from_flag(global.output.as_deref());
        Self { global, output, config: OnceLock::new() }
    }

    fn config(&self) -> Result<ClientConfig> {
        if let Some(config) = self.config.get() {
            return Ok(config.clone());
        }
        let config = lookup::find(&self.global)?.client_config()?;
        Ok(self.config.get_or_init(|| config).clone())
    }

    /// Returns the addresses of the replicas that this command knows.
    pub(crate) fn endpoints(&self) -> Result<Vec<String>> {
        Ok(self.config()?.endpoints)
    }

    /// Returns a client of the cluster. It connects with the first call.
    pub fn client(&self) -> Result<Client> {
        connect(self.config()?, &self.global)
    }

    /// Like `client`, but it knows only this replica.
    pub(crate) fn client_at(&self, endpoint: &str) -> Result<Client> {
        connect(
            ClientConfig { endpoints: vec![endpoint.to_owned()], ..self.config()? },
            &self.global,
        )
    }
}

/// Returns a client with the time limits of the command line.
pub(crate) fn connect(mut config: ClientConfig, global: &Global) -> Result<Client> {
    config.timeout = global.timeout();
    config.attempt_timeout = config.attempt_timeout.min(config.timeout);
    // Transfers may take as long as bytes move, unless --timeout is given.
    config.transfer_timeout = global.timeout.unwrap_or(config.transfer_timeout);
    config.name = "gridctl".to_owned();
    Client::new(config).map_err(Failure::from)
}
