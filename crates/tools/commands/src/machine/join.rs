//! `gridctl join`: makes this machine a worker or a replica of another machine's cluster.

use raftgrid_client::Client;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use structopt::StructOpt;

use super::daemon::Daemon;
use super::flags::MachineFlags;
use super::home::Home;
use super::invitation::Invitation;
use super::record::{Program, Stage};
use super::replica_invitation::Permit;
use super::report::{Event, report};
use super::{member, network, replica, settings, start, worker};
use crate::context::Context;

#[derive(Debug, StructOpt)]
pub struct Join {
    /// Addresses of the replicas, as the line has them
    #[structopt(value_name = "REPLICAS")]
    pub replicas: String,
    /// The long word of the line; - reads it from standard input
    #[structopt(value_name = "INVITATION")]
    pub invitation: String,
    #[structopt(flatten)]
    pub machine: MachineFlags,
}

pub fn run(context: &Context, args: &Join) -> Result<()> {
    let invitation = Invitation::read(&args.replicas, &args.invitation)?;
    let flags = &args.machine;
    let home = Home::open(&context.global)?;
    let interrupt = Interrupt::install()?;
    let Some(machine) = home.load()? else {
        let address = network::own_address(&invitation.file.endpoints);
        let machine = flags.new_machine(invitation.cluster(), address);
        return join_new(context, Daemon { home: &home, machine, interrupt }, flags, &invitation);
    };
    if machine.cluster != invitation.cluster() {
        return Err(Failure::new(
            format!("this machine is in {}, not in {}", machine.cluster, invitation.cluster()),
            format!("to leave that cluster, gridctl down, and delete {}", home.folder().display()),
        ));
    }
    let mut daemon = Daemon { home: &home, machine, interrupt };
    if let Some(permit) = permit_for_known(context, &daemon, flags, &invitation)? {
        let promoted = promote(context, &mut daemon, flags, &permit);
        promoted.inspect_err(|_| permit.release())?;
        let is_ready = start::programs(context, &mut daemon)?;
        return report(context, &daemon, Event::Joined, is_ready);
    }
    if daemon.machine.replica_id.is_none() && worker::needs_token(context, &home) {
        settings::check_same(&home, &daemon.machine, flags)?;
        let client = invitation.connect(&context.global)?;
        worker::register(context, &mut daemon, &client, &invitation.file)?;
    }
    start::resume(context, daemon, flags)
}

/// After a failure, nothing is left.
fn join_new(
    context: &Context,
    mut daemon: Daemon<'_>,
    flags: &MachineFlags,
    invitation: &Invitation,
) -> Result<()> {
    let client = invitation.connect(&context.global)?;
    let permit = invitation.claim(invitation.open_permits(&context.global)?, &daemon.machine)?;
    let joined = start::prepare(context, &daemon, flags).and_then(|()| {
        if let Some(permit) = &permit {
            member::check_network(&daemon.machine, &permit.client)?;
        }
        start_worker(context, &mut daemon, &client, invitation)?;
        permit.iter().try_for_each(|permit| add_replica(&mut daemon, permit, None))
    });
    if joined.is_err() && daemon.machine.replica_id.is_none() {
        daemon.stop_all()?;
        if let Some(permit) = &permit {
            // Otherwise the name would be taken for a while.
            let token = worker::identity(daemon.home).and_then(|file| file.token);
            let _revoked = token.map(|token| permit.client.revoke_token(&token.id()));
            permit.release();
        }
        daemon.home.clear()?;
    }
    joined?;
    report(context, &daemon, Event::Joined, true)
}

fn start_worker(
    context: &Context,
    daemon: &mut Daemon<'_>,
    client: &Client,
    invitation: &Invitation,
) -> Result<()> {
    worker::register(context, daemon, client, &invitation.file)?;
    daemon.machine.stage = Stage::Ready;
    daemon.start(Program::Worker)?;
    match worker::wait_until_ready(daemon)? {
        true => Ok(()),
        false => Err(daemon.failure(Program::Worker, "doesn't get ready")),
    }
}

/// Returns a permit if a machine that is set up is to get a new replica. A start-up script runs its
/// line at each boot, so a line that is used up, or a cluster that is down, is no failure then.
fn permit_for_known(
    context: &Context,
    daemon: &Daemon<'_>,
    flags: &MachineFlags,
    invitation: &Invitation,
) -> Result<Option<Permit>> {
    let machine = &daemon.machine;
    if machine.stage != Stage::Ready {
        return Ok(None);
    }
    let has_moved = flags.given_address().is_some_and(|address| address != machine.address);
    let needs_replica = machine.replica_id.is_none() || !replica::has_data(daemon) || has_moved;
    let permits = match invitation.open_permits(&context.global) {
        Err(failure) if needs_replica && invitation.is_only_for_replica() => return Err(failure),
        found => found.unwrap_or_default(),
    };
    let is_out = |permit: &Permit| is_outside(daemon, &permit.client).unwrap_or(false);
    if needs_replica || permits.first().is_some_and(is_out) {
        return invitation.claim(permits, machine);
    }
    Ok(None)
}

/// Returns whether this machine's replica was removed, or its cluster continued without it.
fn is_outside(daemon: &Daemon<'_>, client: &Client) -> Result<bool> {
    let is_member =
        client.members()?.iter().any(|it| Some(it.node_id) == daemon.machine.replica_id);
    Ok(!is_member || !is_same_cluster(daemon, client)?)
}

fn is_same_cluster(daemon: &Daemon<'_>, client: &Client) -> Result<bool> {
    Ok(settings::read_cluster_id(daemon.home)? == Some(replica::membership(client)?.cluster_id))
}

/// Adds a replica beside the running worker. After a failure, the machine is only a worker.
fn promote(
    context: &Context,
    daemon: &mut Daemon<'_>,
    flags: &MachineFlags,
    permit: &Permit,
) -> Result<()> {
    let mut promoted = daemon.machine.clone();
    promoted.address = flags.given_address().unwrap_or(promoted.address);
    promoted.ports = flags.ports.unwrap_or(promoted.ports);
    settings::check_same(daemon.home, &promoted, flags)?;
    start::convert(daemon, flags)?;
    let mut former = None;
    if let Some(id) = daemon.machine.replica_id {
        former = is_same_cluster(daemon, &permit.client).unwrap_or(false).then_some(id);
        let aside = member::retire(daemon)?;
        context.output.note(format_args!("the files of replica {id} are in {}", aside.display()));
        if promoted.address != daemon.machine.address {
            daemon.stop(Program::Worker)?;
            settings::set_worker_address(daemon.home, &promoted.address)?;
        }
    }
    let address = std::mem::replace(&mut daemon.machine.address, promoted.address);
    let ports = std::mem::replace(&mut daemon.machine.ports, promoted.ports);
    let added = add_replica(daemon, permit, former);
    if added.is_err() && daemon.machine.replica_id.is_none() {
        daemon.machine.address = address;
        daemon.machine.ports = ports;
        daemon.home.save(&daemon.machine)?;
    }
    added
}

/// After a failure, the machine has a replica only if that may be a member.
fn add_replica(daemon: &mut Daemon<'_>, permit: &Permit, former: Option<u64>) -> Result<()> {
    let added = member::prepare(daemon, permit, former).and_then(|()| start::replica(daemon));
    let Err(failure) = added else { return Ok(()) };
    if member::withdraw(daemon).is_ok() {
        return Err(failure);
    }
    let cause = format!("{failure}; this machine may be a member already, so its files stay");
    Err(Failure::new(cause, "gridctl up, which continues"))
}
