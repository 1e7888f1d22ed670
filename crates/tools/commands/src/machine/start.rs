//! Brings a machine from its files to running programs.

use raftgrid_terminal::failure::{Failure, Result};

use super::daemon::Daemon;
use super::flags::MachineFlags;
use super::home::REPLICA_DATA;
use super::record::{FORMAT, Program, Stage};
use super::report::{Event, report};
use super::{member, python, replica, service, settings, worker};
use crate::access::issue::cluster_file;
use crate::context::Context;

/// Writes what each new machine needs: its record, and the settings of its worker.
pub(super) fn prepare(context: &Context, daemon: &Daemon<'_>, flags: &MachineFlags) -> Result<()> {
    if flags.service {
        service::prepare(daemon.home)?;
    }
    daemon.home.save(&daemon.machine)?;
    let python = python::choose(daemon.home, flags.python.as_deref(), context.output)?;
    settings::write_worker(daemon.home, &daemon.machine, flags, &python)
}

/// Starts a machine that is set up. It changes nothing if the machine runs as `flags` ask.
pub(super) fn resume(
    context: &Context,
    mut daemon: Daemon<'_>,
    flags: &MachineFlags,
) -> Result<()> {
    settings::check_same(daemon.home, &daemon.machine, flags)?;
    convert(&mut daemon, flags)?;
    let event = match daemon.machine.stage {
        Stage::Founding => Event::Founded,
        Stage::Joining { .. } => Event::Joined,
        _ if daemon.machine.programs().iter().all(|it| daemon.is_running(*it)) => Event::None,
        _ => Event::Started,
    };
    if !daemon.is_running(Program::Worker) {
        python::upgrade(daemon.home)?;
    }
    let is_ready = programs(context, &mut daemon)?;
    report(context, &daemon, event, is_ready)
}

/// Migrates a folder of format 1, which stops its process. It can be repeated after a crash.
pub(super) fn migrate(daemon: &mut Daemon<'_>) -> Result<()> {
    if daemon.machine.format == FORMAT {
        return Ok(());
    }
    daemon.stop_all()?;
    if daemon.machine.replica_id.is_some() {
        settings::separate_worker(daemon.home)?;
    }
    daemon.machine.format = FORMAT;
    daemon.home.save(&daemon.machine)
}

/// Migrates the folder, and makes the machine a service if `flags` ask for it.
pub(super) fn convert(daemon: &mut Daemon<'_>, flags: &MachineFlags) -> Result<()> {
    migrate(daemon)?;
    if flags.service && !daemon.machine.is_service {
        service::prepare(daemon.home)?;
        daemon.stop_all()?;
        daemon.machine.is_service = true;
    }
    Ok(())
}

/// Starts what doesn't run. Returns whether the machine has got ready for work.
pub(super) fn programs(context: &Context, daemon: &mut Daemon<'_>) -> Result<bool> {
    if daemon.machine.replica_id.is_some() {
        replica(daemon)?;
        // The wait for the other replicas may be interrupted.
        if worker::identity(daemon.home).is_some() {
            daemon.start(Program::Worker)?;
        }
        if !replica::wait_for_leader(daemon)? {
            return Ok(false);
        }
        if worker::needs_token(context, daemon.home) {
            register_own_worker(context, daemon)?;
        }
    }
    daemon.start(Program::Worker)?;
    worker::wait_until_ready(daemon)
}

fn register_own_worker(context: &Context, daemon: &mut Daemon<'_>) -> Result<()> {
    let client = replica::local_client(daemon.home)?;
    let mut cluster = cluster_file(&client)?;
    // This address works even if the network is down.
    let local = client.config().endpoints.clone();
    cluster.endpoints.retain(|endpoint| !local.contains(endpoint));
    cluster.endpoints = [local, cluster.endpoints].concat();
    worker::register(context, daemon, &client, &cluster)
}

/// Starts a prepared replica, and does what its stage still needs.
pub(super) fn replica(daemon: &mut Daemon<'_>) -> Result<()> {
    if !replica::has_data(daemon) {
        return Err(Failure::new(
            format!("the replica's data in {} are gone", daemon.home.path(REPLICA_DATA).display()),
            "mount their disk, run a line of gridctl member invite here, or gridctl up --restore",
        ));
    }
    replica::follow_new_cluster(daemon)?;
    daemon.start(Program::Replica)?;
    match daemon.machine.stage.clone() {
        Stage::Founding => replica::complete_founder(daemon)?,
        Stage::Joining { invitation_id, replaces } => {
            member::complete(daemon, &invitation_id, replaces)?;
        }
        Stage::Preparing | Stage::Ready => return Ok(()),
    }
    daemon.machine.stage = Stage::Ready;
    daemon.home.save(&daemon.machine)
}
