//! `gridctl up --restore`: makes this machine the first replica of a cluster from a backup.

use std::path::PathBuf;

use raftgrid_backup::NewCluster;
use raftgrid_client::AccessFile;
use raftgrid_proto::v1::MemberRow;
use raftgrid_rpc::secrets_key::SecretsKey;
use raftgrid_terminal::failure::{Failure, Result};
use structopt::StructOpt;

use super::daemon::Daemon;
use super::home::{ACCESS, REPLICA_DATA, SECRETS_KEY};
use super::network;
use super::record::{Program, Stage};
use crate::cluster::backup::{Source, restored_sentence};
use crate::context::Context;

/// The folder in which the data directory is made.
const UNFINISHED: &str = "restoring";

// Flattened into a command; see `Global`.
#[derive(Debug, StructOpt)]
pub struct RestoreFlags {
    /// Start a new cluster with the content of this backup
    #[structopt(long, parse(from_os_str), value_name = "BACKUP")]
    pub restore: Option<PathBuf>,
    /// With --restore: file with the private key of an encrypted backup
    #[structopt(long, requires = "restore", parse(from_os_str), value_name = "FILE")]
    pub identity: Option<PathBuf>,
    /// With --restore: copy of secrets.key of the old cluster
    #[structopt(long, requires = "restore", parse(from_os_str), value_name = "FILE")]
    pub secrets_key: Option<PathBuf>,
}

impl RestoreFlags {
    pub(super) fn is_given(&self) -> bool {
        self.restore.is_some()
    }
}

/// The machine has the files of a founder, with new keys.
pub(super) fn on_new_machine(
    context: &Context,
    daemon: &Daemon<'_>,
    flags: &RestoreFlags,
) -> Result<()> {
    install(context, daemon, flags, false)?;
    context.output.note("the cluster has a new authority, so each user needs a new access file");
    if flags.secrets_key.is_none() {
        context.output.note("without --secrets-key, each secret needs another gridctl secret put");
    }
    Ok(())
}

/// The machine is a replica of the old cluster. It keeps its keys, so access files stay valid.
pub(super) fn in_place(
    context: &Context,
    daemon: &mut Daemon<'_>,
    flags: &RestoreFlags,
) -> Result<()> {
    if daemon.machine.replica_id.is_none() {
        return Err(Failure::new(
            "this machine is only a worker",
            "the same command on a replica's machine, or with --dir and a new folder",
        ));
    }
    let known = AccessFile::read(&daemon.home.path(ACCESS)).map(|file| file.endpoints);
    let running = known.unwrap_or_default().into_iter().find(|it| network::connect(it).is_ok());
    let own = daemon.is_running(Program::Replica).then(|| "this machine".to_owned());
    if let Some(running) = own.or(running) {
        return Err(Failure::new(
            format!("a replica still runs at {running}, and a restore drops all since the backup"),
            "gridctl down on the machine of each replica",
        ));
    }
    install(context, daemon, flags, true)?;
    daemon.machine.stage = Stage::Founding;
    daemon.home.save(&daemon.machine)
}

/// Replaces the data directory. After a crash, the same command does it again.
fn install(
    context: &Context,
    daemon: &Daemon<'_>,
    flags: &RestoreFlags,
    continues: bool,
) -> Result<()> {
    let Daemon { home, machine, .. } = daemon;
    let secrets_key = flags.secrets_key.as_deref().map(read_secrets_key).transpose()?;
    let source = Source {
        backup: flags.restore.clone().unwrap_or_default(),
        identity: flags.identity.clone(),
    };
    let members = [MemberRow {
        node_id: machine.replica_id.expect("the machine is a replica"),
        raft_address: machine.endpoint(machine.ports.raft),
        client_address: machine.endpoint(machine.ports.client),
        ..MemberRow::default()
    }];
    home.remove(UNFINISHED)?;
    let into = &home.path(UNFINISHED);
    let cluster = NewCluster { name: &machine.cluster, members: &members, into, continues };
    let restored = cluster.restore(&source.backup, &source.identities()?, context.output);
    let installed = restored.and_then(|restored| {
        if home.path(REPLICA_DATA).exists() {
            let aside = home.set_aside(&[REPLICA_DATA])?;
            context.output.note(format_args!("the earlier data are in {}", aside.display()));
        }
        secrets_key.iter().try_for_each(|key| home.write(SECRETS_KEY, key))?;
        home.take_in(&restored.directories[0], REPLICA_DATA)?;
        context.output.note(restored_sentence(&restored));
        context.output.note("tokens that were revoked since are valid again: gridctl token ls");
        Ok(())
    });
    installed.and(home.remove(UNFINISHED))
}

fn read_secrets_key(path: &std::path::Path) -> Result<String> {
    let failed = |cause: &dyn std::fmt::Display| {
        let cause = format!("failed to use --secrets-key {}: {cause}", path.display());
        Failure::new(cause, "a copy of secrets.key from the folder of a replica")
    };
    SecretsKey::read(path).map_err(|error| failed(&error))?;
    std::fs::read_to_string(path).map_err(|error| failed(&error))
}
