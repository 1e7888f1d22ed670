//! `gridctl up`: starts a new cluster on this machine, or starts the machine again.

use raftgrid_terminal::failure::Result;
use raftgrid_terminal::interrupt::Interrupt;
use structopt::StructOpt;

use super::daemon::Daemon;
use super::flags::{MachineFlags, set_up_otherwise};
use super::home::Home;
use super::report::{Event, report};
use super::restore::{self, RestoreFlags};
use super::{network, replica, settings, start};
use crate::context::Context;

#[derive(Debug, StructOpt)]
pub struct Up {
    #[structopt(flatten)]
    pub machine: MachineFlags,
    /// Timing of the cluster; wan is for several regions [default: lan]
    #[structopt(long, possible_values = &["local", "lan", "wan"], hide_possible_values = true,
                value_name = "NAME")]
    pub preset: Option<String>,
    #[structopt(flatten)]
    pub restore: RestoreFlags,
}

pub fn run(context: &Context, args: &Up) -> Result<()> {
    let home = Home::open(&context.global)?;
    let interrupt = Interrupt::install()?;
    let Some(machine) = home.load()? else {
        // A line for one cluster must not fit another.
        let cluster = format!("grid-{:08x}", uuid::Uuid::new_v4().as_fields().0);
        let machine = args.machine.new_machine(&cluster, network::own_address(&[]));
        return found(context, Daemon { home: &home, machine, interrupt }, args);
    };
    let preset = machine.replica_id.map(|_| settings::read_preset(&home)).transpose()?;
    if args.preset.is_some() && args.preset != preset {
        return Err(set_up_otherwise(&home, "--preset"));
    }
    let mut daemon = Daemon { home: &home, machine, interrupt };
    if args.restore.is_given() {
        settings::check_same(&home, &daemon.machine, &args.machine)?;
        restore::in_place(context, &mut daemon, &args.restore)?;
    }
    start::resume(context, daemon, &args.machine)
}

/// After a failure, nothing is left.
fn found(context: &Context, mut daemon: Daemon<'_>, args: &Up) -> Result<()> {
    let founded = start::prepare(context, &daemon, &args.machine).and_then(|()| {
        replica::prepare_founder(&mut daemon, args.preset.as_deref().unwrap_or("lan"))?;
        if args.restore.is_given() {
            restore::on_new_machine(context, &daemon, &args.restore)?;
        }
        start::programs(context, &mut daemon)
    });
    if founded.is_err() {
        // The first failure is the one to report.
        let _cleared = daemon.stop_all().and_then(|()| daemon.home.clear());
    }
    report(context, &daemon, Event::Founded, founded?)
}
