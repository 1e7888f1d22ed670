//! `gridctl join`: makes this machine a worker or a replica of another machine's cluster.

use raftgrid_client::{AccessFile, Client, ClientError, HandshakeProblem};
use raftgrid_rpc::token::{Token, TokenKind};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use structopt::StructOpt;

use super::daemon::Daemon;
use super::flags::MachineFlags;
use super::home::Home;
use super::record::Machine;
use super::up::{Event, prepare, report, resume};
use super::{line, network, replica, service, settings, worker};
use crate::cluster::node::is_gone;
use crate::context::{Context, connect};
use crate::global_options::Global;
use crate::limits::JOIN_CHECK_TIMEOUT;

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

/// The content of a line.
struct Invitation {
    file: AccessFile,
    token: Token,
}

impl Invitation {
    fn read(args: &Join) -> Result<Self> {
        let mut word = args.invitation.clone();
        if word == "-" {
            word = std::io::stdin().lines().next().and_then(|it| it.ok()).unwrap_or_default();
        }
        let file = line::parse(&args.replicas, &word)?;
        Ok(Self { token: file.token.clone().expect("a line has a token"), file })
    }

    fn is_for_replica(&self) -> bool {
        self.token.kind() != Some(TokenKind::Invitation)
    }

    fn cluster(&self) -> &str {
        self.file.trust.as_ref().map_or("a cluster without TLS", |trust| trust.cluster_name())
    }

    /// Returns a client with the invitation, if the cluster accepts it.
    fn connect(&self, global: &Global) -> Result<Client> {
        let brief =
            Global { timeout: global.timeout.or(Some(JOIN_CHECK_TIMEOUT)), ..global.clone() };
        let checked = connect(self.file.client_config()?, &brief)?.whoami();
        checked.map_err(|error| self.explain(error))?;
        connect(self.file.client_config()?, global)
    }

    fn explain(&self, error: ClientError) -> Failure {
        let noun = if self.is_for_replica() { "member" } else { "node" };
        let hint = format!("a new line from gridctl {noun} invite");
        if matches!(error, ClientError::Denied(_)) {
            return Failure::new("the line has expired, or was used up or revoked", hint);
        }
        let endpoints = &self.file.endpoints;
        let addresses = endpoints.join(",");
        let cluster = self.cluster();
        match error.handshake_problem() {
            Some(HandshakeProblem::Authority) => {
                let problem = format!("{addresses} has no valid certificate of {cluster}");
                Failure::new(format!("the line is for another cluster: {problem}"), hint)
            }
            Some(_) => Failure::new(
                format!("{addresses} is no port for clients of {cluster}"),
                "the line with the address and the port that were printed",
            ),
            None => network::check_any_is_open(endpoints).err().unwrap_or_else(|| error.into()),
        }
    }
}

pub fn run(context: &Context, args: &Join) -> Result<()> {
    let invitation = Invitation::read(args)?;
    let home = Home::open(&context.global)?;
    let interrupt = Interrupt::install()?;
    let Some(machine) = home.load()? else {
        let address = network::own_address(&invitation.file.endpoints);
        let machine = args.machine.new_machine(invitation.cluster(), address);
        return join_new(context, Daemon { home: &home, machine, interrupt }, args, &invitation);
    };
    if machine.cluster != invitation.cluster() {
        return Err(Failure::new(
            format!("this machine is in {}, not in {}", machine.cluster, invitation.cluster()),
            format!("to leave that cluster, gridctl down, and delete {}", home.folder().display()),
        ));
    }
    let daemon = Daemon { home: &home, machine, interrupt };
    match (daemon.machine.replica_id, invitation.is_for_replica()) {
        (None, true) => promote(context, daemon, &args.machine, &invitation),
        (None, false) if is_revoked(context, &home) => {
            join_again(context, daemon, &args.machine, &invitation)
        }
        _ => resume(context, daemon, &args.machine),
    }
}

fn join_new(
    context: &Context,
    mut daemon: Daemon<'_>,
    args: &Join,
    invitation: &Invitation,
) -> Result<()> {
    let client = invitation.connect(&context.global)?;
    let joined = prepare(context, &daemon, &args.machine).and_then(|()| {
        if invitation.is_for_replica() {
            check_name_is_free(&client, &daemon.machine.name)?;
            add_replica(&mut daemon, &client, invitation)
        } else {
            worker::join(context, &mut daemon, &client, &invitation.file)
        }
    });
    if let Err(failure) = joined {
        replica::withdraw(&mut daemon).map_err(|_| unfinished(&failure))?;
        daemon.home.clear()?;
        return Err(failure);
    }
    report(context, &daemon, Event::Joined)
}

/// The worker of a replica would find that out only after the replica has joined.
fn check_name_is_free(client: &Client, name: &str) -> Result<()> {
    if client.list_nodes()?.iter().any(|node| node.node_id == name && !is_gone(node)) {
        return Err(Failure::new(format!("another worker has the name {name}"), "--name NAME"));
    }
    Ok(())
}

fn add_replica(daemon: &mut Daemon<'_>, client: &Client, invitation: &Invitation) -> Result<()> {
    replica::prepare_member(daemon, client, &invitation.token)?;
    replica::complete(daemon)
}

/// Makes a worker a replica. Its worker keeps its name and its caches. After a failure, the machine
/// is a worker again.
fn promote(
    context: &Context,
    mut daemon: Daemon<'_>,
    flags: &MachineFlags,
    invitation: &Invitation,
) -> Result<()> {
    let before = daemon.machine.clone();
    let promoted = Machine {
        address: flags.given_address().unwrap_or_else(|| before.address.clone()),
        ports: flags.ports.unwrap_or(before.ports),
        is_service: flags.service || before.is_service,
        process: None,
        ..before.clone()
    };
    settings::check_same(daemon.home, &promoted, flags)?;
    let client = invitation.connect(&context.global)?;
    if promoted.is_service {
        service::prepare(daemon.home)?;
    }
    daemon.stop()?;
    daemon.machine = promoted;
    if let Err(failure) = add_replica(&mut daemon, &client, invitation) {
        replica::withdraw(&mut daemon).map_err(|_| unfinished(&failure))?;
        daemon.machine = before;
        daemon.start()?;
        return Err(failure);
    }
    report(context, &daemon, Event::Joined)
}

/// Returns whether the cluster refuses the token of this machine's worker.
fn is_revoked(context: &Context, home: &Home) -> bool {
    let ask = || {
        let file = AccessFile::read(&home.path(&worker::identity_file())).ok()?;
        connect(file.client_config().ok()?, &context.global).ok()?.whoami().err()
    };
    matches!(ask(), Some(ClientError::Denied(_)))
}

fn join_again(
    context: &Context,
    mut daemon: Daemon<'_>,
    flags: &MachineFlags,
    invitation: &Invitation,
) -> Result<()> {
    settings::check_same(daemon.home, &daemon.machine, flags)?;
    let client = invitation.connect(&context.global)?;
    daemon.stop()?;
    worker::join(context, &mut daemon, &client, &invitation.file)?;
    resume(context, daemon, flags)
}

/// The failure of a new replica that may be a member.
fn unfinished(failure: &Failure) -> Failure {
    let cause = format!("{failure}; this machine may be a member already, so its files stay");
    Failure::new(cause, "gridctl up, which continues")
}
