//! `gridctl up`: starts a new cluster on this machine, or starts the machine again.

use raftgrid_client::AccessFile;
use raftgrid_terminal::failure::Result;
use raftgrid_terminal::interrupt::Interrupt;
use raftgrid_terminal::output::line;
use serde_json::json;
use structopt::StructOpt;

use super::daemon::Daemon;
use super::flags::{MachineFlags, set_up_otherwise};
use super::home::{ACCESS, Home, LOG};
use super::record::Stage;
use super::{network, python, replica, service, settings, worker};
use crate::access::issue::cluster_file;
use crate::access::login;
use crate::cluster::checks::redundancy_warning;
use crate::context::Context;
use crate::daily::dashboard;
use crate::limits::{FIRST_INVITATION_HOURS, FIRST_INVITATION_USES};

#[derive(Debug, StructOpt)]
pub struct Up {
    #[structopt(flatten)]
    pub machine: MachineFlags,
    /// Timing of the cluster; wan is for several regions [default: lan]
    #[structopt(long, possible_values = &["local", "lan", "wan"], hide_possible_values = true,
                value_name = "NAME")]
    pub preset: Option<String>,
}

pub fn run(context: &Context, args: &Up) -> Result<()> {
    let home = Home::open(&context.global)?;
    let interrupt = Interrupt::install()?;
    if let Some(machine) = home.load()? {
        let preset = machine.replica_id.map(|_| settings::read_preset(&home)).transpose()?;
        if args.preset.is_some() && args.preset != preset {
            return Err(set_up_otherwise(&home, "--preset"));
        }
        return resume(context, Daemon { home: &home, machine, interrupt }, &args.machine);
    }
    // A line for one cluster must not fit another.
    let cluster = format!("grid-{:08x}", uuid::Uuid::new_v4().as_fields().0);
    let machine = args.machine.new_machine(&cluster, network::own_address(&[]));
    let mut daemon = Daemon { home: &home, machine, interrupt };
    let founded = prepare(context, &daemon, &args.machine)
        .and_then(|()| {
            replica::prepare_founder(&mut daemon, args.preset.as_deref().unwrap_or("lan"))
        })
        .and_then(|()| replica::complete(&mut daemon));
    if let Err(failure) = founded {
        // The first failure is the one to report.
        let _cleared = daemon.stop().and_then(|()| home.clear());
        return Err(failure);
    }
    report(context, &daemon, Event::Founded)
}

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
    if flags.service && !daemon.machine.is_service {
        service::prepare(daemon.home)?;
        daemon.stop()?;
        daemon.machine.is_service = true;
    }
    let event = match daemon.machine.stage {
        Stage::Founding => Event::Founded,
        Stage::Joining { .. } => Event::Joined,
        _ if daemon.is_running() => Event::None,
        _ => Event::Started,
    };
    if event == Event::Started {
        python::upgrade(daemon.home)?;
    }
    match daemon.machine.replica_id {
        Some(_) => replica::complete(&mut daemon)?,
        None => daemon.start()?,
    }
    report(context, &daemon, event)
}

/// What a command has done to the machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Founded,
    Joined,
    Started,
    None,
}

/// Waits until the machine can work, and prints what the user needs next. A new replica also logs
/// its user in.
pub(super) fn report(context: &Context, daemon: &Daemon<'_>, event: Event) -> Result<()> {
    let Daemon { home, machine, .. } = daemon;
    let is_ready = match machine.replica_id {
        Some(_) => replica::wait_for_leader(daemon)? && replica::wait_for_worker(daemon)?,
        None => worker::wait_until_ready(daemon)?,
    };
    let is_new_replica =
        machine.replica_id.is_some() && matches!(event, Event::Founded | Event::Joined);
    if is_new_replica {
        login::keep_unless_taken(&home.path(ACCESS), context.output)?;
    }
    // The user may have deleted or revoked the access file.
    let client = replica::user_client(home).ok().filter(|_| is_ready);
    if let Some(client) = &client {
        login::remember_replicas(client);
    }
    let members = client.as_ref().and_then(|it| it.members().ok()).unwrap_or_default();
    let own = members.iter().filter(|it| Some(it.node_id) == machine.replica_id);
    let dashboard = dashboard::url(&Vec::from_iter(own.cloned()));
    let invited = client.filter(|_| event == Event::Founded);
    let join_line = invited.as_ref().map(first_invitation).transpose()?;
    if context.output.is_json() {
        line(json!({
            "cluster": machine.cluster, "node": machine.name, "replica": machine.replica_id,
            "ready": is_ready, "changed": event != Event::None, "dir": home.folder(),
            "dashboard": dashboard, "line": join_line,
        }));
        return Ok(());
    }
    let already = if event == Event::None { " already" } else { "" };
    line(format_args!("this machine{already} runs {} of {}", machine.role(), machine.cluster));
    line(format_args!("its settings, data and log are in {}", home.folder().display()));
    if let Some(url) = dashboard {
        line(format_args!("dashboard: {url} (sign in with {})", home.path(ACCESS).display()));
    }
    if let Some(join_line) = join_line {
        line(format_args!(
            "\nto add a worker, run this line on its machine; it admits \
             {FIRST_INVITATION_USES} in {FIRST_INVITATION_HOURS} hours:\n\n{join_line}\n"
        ));
    }
    let voters = members.iter().filter(|it| replica::is_voter(it)).count();
    notes(daemon, is_ready, voters).iter().for_each(|note| context.output.note(note));
    Ok(())
}

fn notes(daemon: &Daemon<'_>, is_ready: bool, voters: usize) -> Vec<String> {
    let machine = &daemon.machine;
    let mut notes = Vec::new();
    if !is_ready {
        notes.push(format!(
            "warning: it can't work yet; it waits for a majority of the replicas, or see {}",
            daemon.home.path(LOG).display()
        ));
    }
    if machine.replica_id.is_some() && machine.is_on_loopback() {
        notes.push(format!("no other machine can reach its address {}", machine.address));
    }
    notes.extend(redundancy_warning(voters).map(|text| format!("{text}: gridctl member invite")));
    if !machine.is_service {
        notes.push("after a reboot, run gridctl up; with --service, systemd does that".to_owned());
    }
    notes
}

fn first_invitation(client: &raftgrid_client::Client) -> Result<String> {
    let cluster = cluster_file(client)?;
    let (token, _) =
        client.invite(FIRST_INVITATION_USES, FIRST_INVITATION_HOURS * 3_600_000, &[])?;
    Ok(super::line::command(&AccessFile { token: Some(token), ..cluster }))
}
