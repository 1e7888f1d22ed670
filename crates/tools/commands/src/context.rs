//! What follows from the global options: the cluster, a client and the form of the output.

use std::sync::OnceLock;

use parking_lot::Mutex;
use raftgrid_client::{Client, ClientConfig};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::Output;

use crate::access::lookup;
use crate::access::replica_list::Refresher;
use crate::global_options::Global;

// Types that are flattened into a command have no doc comment: structopt would print it as the help
// of the command. The display order puts these options below those of the command.

/// The options of this run.
pub struct Context {
    pub global: Global,
    pub output: Output,
    /// Kept, because the access file may come from standard input.
    config: OnceLock<ClientConfig>,
    refreshers: Mutex<Vec<Refresher>>,
}

impl Context {
    pub fn new(global: Global) -> Self {
        let output = Output::from_flag(global.output.as_deref());
        Self { global, output, config: OnceLock::new(), refreshers: Mutex::default() }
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
        let client = connect(self.config()?, &self.global)?;
        // Without TLS, it is a dev cluster. Endpoints that the user has named stay the only ones.
        if client.config().trust.is_some() && self.global.given_endpoints()?.is_none() {
            let mut refreshers = self.refreshers.lock();
            // A command that repeats its work, such as a backup, makes a new client each time.
            refreshers.truncate(1);
            refreshers.push(Refresher::start(client.clone(), lookup::path(&self.global)));
        }
        Ok(client)
    }

    /// Call it after a command that has succeeded. It adds new replicas to the access file.
    pub fn finish(&self) {
        self.refreshers.lock().first().into_iter().for_each(Refresher::refresh_now);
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
