//! `gridctl cluster recover` on a machine from `gridctl up` or `gridctl join`.

use raftgrid_client::AccessFile;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;

use super::daemon::Daemon;
use super::home::{ACCESS, Home, REPLICA_DATA};
use super::record::Program;
use super::{replica, start};
use crate::access::replica_list;
use crate::cluster::recover::{continue_alone, sentence};
use crate::context::Context;

pub(crate) fn run(context: &Context, is_confirmed: bool) -> Result<()> {
    let home = Home::open(&context.global)?;
    let machine = home.load()?;
    let Some((id, machine)) = machine.and_then(|it| Some((it.replica_id?, it))) else {
        return Err(Failure::new(
            format!("{} has no replica", home.folder().display()),
            "the same command on a replica's machine, or --data-dir DIR --node-id N",
        ));
    };
    check_has_no_leader(&home)?;
    let mut daemon = Daemon { home: &home, machine, interrupt: Interrupt::install()? };
    let was_running = daemon.is_running(Program::Replica);
    daemon.stop(Program::Replica)?;
    start::migrate(&mut daemon)?;
    let recovered = continue_alone(context, &home.path(REPLICA_DATA), id, is_confirmed);
    if recovered.is_err() && was_running {
        daemon.start(Program::Replica)?;
    }
    let (done, json) = recovered?;
    if let Ok(mut access) = AccessFile::read(&home.path(ACCESS)) {
        access.endpoints = vec![daemon.machine.endpoint(daemon.machine.ports.client)];
        home.write(ACCESS, &access.to_json())?;
    }
    if !start::programs(context, &mut daemon)? {
        return Err(daemon.failure(Program::Replica, "doesn't get ready"));
    }
    if let Ok(client) = replica::user_client(&home) {
        replica_list::refresh_login(&client);
    }
    context.output.done(sentence(id, &done), &json);
    context.output.note("it has the only copy now; to add a machine: gridctl member invite");
    Ok(())
}

/// A recovery beside a cluster that works would lose data for nothing.
fn check_has_no_leader(home: &Home) -> Result<()> {
    let states = replica::user_client(home).map(|it| it.cluster_states()).unwrap_or_default();
    match states.iter().find(|(_, state)| state.as_ref().is_ok_and(|it| it.role == "leader")) {
        Some((endpoint, _)) => Err(Failure::new(
            format!("the cluster works, and the replica at {endpoint} leads"),
            "gridctl cluster doctor",
        )),
        None => Ok(()),
    }
}
