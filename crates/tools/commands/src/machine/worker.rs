//! Makes this machine a worker.

use std::io::{self, Read, Write};
use std::time::Instant;

use raftgrid_client::{AccessFile, Client, ClientError, WORKER_IDENTITY_FILE};
use raftgrid_rpc::token::{Token, TokenKind};
use raftgrid_terminal::failure::{Failure, Result};

use super::daemon::Daemon;
use super::home::{Home, WORKER_DATA};
use super::network;
use super::record::{Machine, Program};
use crate::context::{Context, connect};
use crate::limits::{CONNECT_TIMEOUT, JOIN_NAME_PAUSE, JOIN_NAME_TIMEOUT, MACHINE_READY_TIMEOUT};

/// Gives the worker a token of its own. So the machine never stores an invitation. `client` has
/// one, or an admin's token. `cluster` has the endpoints and the authority.
pub(super) fn register(
    context: &Context,
    daemon: &mut Daemon<'_>,
    client: &Client,
    cluster: &AccessFile,
) -> Result<()> {
    daemon.stop(Program::Worker)?;
    daemon.check_settings(Program::Worker)?;
    let token = Token::generate(TokenKind::Worker);
    take_name(context, daemon, client, &token)?;
    let name = &daemon.machine.name;
    let identity = AccessFile { token: Some(token), ..cluster.clone() }.to_worker_identity(name);
    daemon.home.write(&identity_file(), &identity)
}

/// Returns the worker's access file, if it has one.
pub(super) fn identity(home: &Home) -> Option<AccessFile> {
    AccessFile::read(&home.path(&identity_file())).ok()
}

/// Returns whether the worker has no token, or the cluster refuses it.
pub(super) fn needs_token(context: &Context, home: &Home) -> bool {
    let Some(file) = identity(home) else { return true };
    let ask = || connect(file.client_config().ok()?, &context.global).ok()?.whoami().err();
    matches!(ask(), Some(ClientError::Denied(_)))
}

/// Registers `token` for the machine's name. A machine that has lost its disk, or whose last `join`
/// was interrupted, must wait until the cluster takes its earlier worker for dead.
fn take_name(context: &Context, daemon: &Daemon<'_>, client: &Client, token: &Token) -> Result<()> {
    let name = &daemon.machine.name;
    let deadline = Instant::now() + context.global.timeout.unwrap_or(JOIN_NAME_TIMEOUT);
    let mut has_waited = false;
    loop {
        let cause = match client.join(name, token) {
            Ok(_) => return Ok(()),
            Err(ClientError::Precondition(cause)) => cause,
            Err(error) => return Err(error.into()),
        };
        let is_name_taken = cause.starts_with("another worker has the name");
        if !is_name_taken || Instant::now() > deadline {
            return Err(Failure::new(cause, if is_name_taken { "--name NAME" } else { "" }));
        }
        if !has_waited {
            context.output.note(format_args!("waiting until no other worker has the name {name}"));
            has_waited = true;
        }
        std::thread::sleep(JOIN_NAME_PAUSE);
        daemon.interrupt.check()?;
    }
}

/// Returns the path of the worker's access file, in the machine's folder.
fn identity_file() -> String {
    format!("{WORKER_DATA}/{WORKER_IDENTITY_FILE}")
}

/// Returns whether the leader acknowledges the worker's heartbeats.
pub(super) fn wait_until_ready(daemon: &Daemon<'_>) -> Result<bool> {
    daemon.wait_until(Program::Worker, MACHINE_READY_TIMEOUT, || {
        is_ready(&daemon.machine).unwrap_or(false)
    })
}

fn is_ready(machine: &Machine) -> io::Result<bool> {
    let mut stream = network::connect(&machine.health_address())?;
    stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut status_line = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut status_line)?;
    Ok(status_line.ends_with(b" 200"))
}
