//! Makes this machine a worker.

use std::io::{self, Read, Write};

use raftgrid_client::{AccessFile, Client, WORKER_IDENTITY_FILE};
use raftgrid_rpc::token::{Token, TokenKind};
use raftgrid_terminal::failure::{Failure, Result};

use super::daemon::Daemon;
use super::home::WORKER_DATA;
use super::network;
use super::record::{Machine, Stage};
use crate::limits::{CONNECT_TIMEOUT, MACHINE_READY_TIMEOUT};

/// Spends a use of the invitation, and starts the worker with a token of its own. So the machine
/// never stores the invitation. `client` has it, and `cluster` has the endpoints and the authority.
pub(super) fn join(daemon: &mut Daemon<'_>, client: &Client, cluster: &AccessFile) -> Result<()> {
    network::check_ports_are_free(&daemon.machine)?;
    daemon.check_settings()?;
    let token = Token::generate(TokenKind::Worker);
    let name = &daemon.machine.name;
    client.join(name, &token).map_err(|error| match error {
        raftgrid_client::ClientError::Precondition(cause) => Failure::new(cause, ""),
        error => error.into(),
    })?;
    let identity = AccessFile { token: Some(token), ..cluster.clone() }.to_worker_identity(name);
    daemon.home.write(&identity_file(), &identity)?;
    daemon.machine.stage = Stage::Ready;
    daemon.start()?;
    if wait_until_ready(daemon)? { Ok(()) } else { Err(daemon.failure("doesn't get ready")) }
}

/// Returns the path of the worker's access file, in the machine's folder.
pub(super) fn identity_file() -> String {
    format!("{WORKER_DATA}/{WORKER_IDENTITY_FILE}")
}

/// Returns whether the leader acknowledges the worker's heartbeats.
pub(super) fn wait_until_ready(daemon: &Daemon<'_>) -> Result<bool> {
    daemon.wait_until(MACHINE_READY_TIMEOUT, || is_ready(&daemon.machine).unwrap_or(false))
}

fn is_ready(machine: &Machine) -> io::Result<bool> {
    let mut stream = network::connect(&machine.health_address())?;
    stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut status_line = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut status_line)?;
    Ok(status_line.ends_with(b" 200"))
}
