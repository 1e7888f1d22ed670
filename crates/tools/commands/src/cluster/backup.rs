//! `gridctl cluster backup`, `backup-key`, `verify-backup` and `restore`.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use age::Identity;
use raftgrid_backup::{Manifest, NewCluster, RestoredCluster, Schedule, Scratch, Target, keys};
use raftgrid_base::hex;
use raftgrid_config::duration;
use raftgrid_proto::v1::MemberRow;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::thousands;
use rustix::fs::Mode;
use serde_json::json;
use structopt::StructOpt;

use crate::context::Context;

#[derive(Debug, StructOpt)]
pub struct Backup {
    /// Directory to create, or a file that ends in .tar or .age
    #[structopt(parse(from_os_str), value_name = "PATH")]
    pub target: PathBuf,
    /// Encrypt for this public key, age1…; can be repeated
    #[structopt(long, number_of_values = 1, value_name = "KEY")]
    pub recipient: Vec<String>,
    /// Keep running, and add a verified backup to the directory PATH this often
    #[structopt(
        long,
        requires = "keep",
        parse(try_from_str = duration::parse_with_unit),
        value_name = "TIME"
    )]
    pub every: Option<Duration>,
    /// With --every: delete all backups but the newest N
    #[structopt(long, requires = "every", value_name = "N")]
    pub keep: Option<usize>,
    /// With --every: write the time of the last backup here, for Prometheus
    #[structopt(long, requires = "every", parse(from_os_str), value_name = "FILE")]
    pub metrics_file: Option<PathBuf>,
}

// No doc comment: structopt would print it as the help of the command.
#[derive(Debug, StructOpt)]
pub struct Source {
    /// Directory or file that gridctl cluster backup made
    #[structopt(parse(from_os_str), value_name = "BACKUP")]
    pub backup: PathBuf,
    /// File with the private key of an encrypted backup
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub identity: Option<PathBuf>,
}

impl Source {
    pub(crate) fn identities(&self) -> Result<Vec<Box<dyn Identity>>> {
        self.identity.as_deref().map_or(Ok(Vec::new()), keys::identities)
    }
}

#[derive(Debug, StructOpt)]
pub struct Restore {
    #[structopt(flatten)]
    pub source: Source,
    /// Replicas of the new cluster: ID=RAFT_HOST:PORT/CLIENT_HOST:PORT,…
    #[structopt(long, value_name = "LIST")]
    pub peers: String,
    /// Name of the new cluster
    #[structopt(long, default_value = "raftgrid", value_name = "NAME")]
    pub cluster_name: String,
    /// Where to make the directories controld-ID
    #[structopt(long, parse(from_os_str), value_name = "DIR")]
    pub into: PathBuf,
}

/// Only this user may read the models, keys and environments of tasks in a backup.
fn keep_new_files_private() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

fn scratch() -> Result<Scratch> {
    Scratch::new().inspect(Scratch::remove_on_interrupt)
}

pub(super) fn create(context: &Context, command: &Backup) -> Result<()> {
    keep_new_files_private();
    let recipients = keys::recipients(&command.recipient)?;
    let Some(every) = command.every else {
        let target = Target::new(&command.target, &recipients)?;
        target.scratch().map_or_else(exit_on_interrupt, Scratch::remove_on_interrupt);
        report(context, &command.target, &target.write(&context.client()?, context.output)?);
        return Ok(());
    };
    let Some(keep) = command.keep.and_then(NonZeroUsize::new).filter(|_| !every.is_zero()) else {
        return Err(Failure::usage(
            "--every and --keep must be more than 0",
            "--every 6h --keep 28",
        ));
    };
    let metrics_file = command.metrics_file.as_deref();
    let connect = &|| context.client();
    let schedule = Schedule {
        folder: &command.target,
        every,
        keep,
        recipients: &recipients,
        metrics_file,
        connect,
    };
    schedule.run(&scratch()?, context.output, |path, made| report(context, path, made))
}

fn report(context: &Context, target: &Path, made: &Manifest) {
    let artifact_bytes: u64 = made.artifacts.iter().map(|kept| kept.bytes).sum();
    let state_bytes: u64 = made.state.iter().map(|file| file.bytes).sum();
    let json = json!({
        "backup": target, "cluster_id": made.cluster_id, "index": made.index, "term": made.term,
        "state_bytes": state_bytes,
        "artifacts": made.artifacts.len(),
        "artifact_bytes": artifact_bytes,
        "state_digest": made.state_digest,
    });
    let sentence = format!(
        "{} has everything up to index {} (state: {} bytes; artifacts: {}, {} bytes)",
        target.display(),
        made.index,
        thousands(u128::from(state_bytes)),
        made.artifacts.len(),
        thousands(u128::from(artifact_bytes))
    );
    context.output.done(sentence, &json);
}

pub(super) fn generate_key(context: &Context, path: &Path) -> Result<()> {
    let recipient = keys::generate(path)?;
    context.output.done(&recipient, &json!({"identity": path, "recipient": recipient}));
    Ok(())
}

pub(super) fn verify(context: &Context, source: &Source) -> Result<()> {
    keep_new_files_private();
    let manifest = raftgrid_backup::verify(
        &source.backup,
        &source.identities()?,
        &scratch()?,
        context.output,
    )?;
    let artifacts = manifest.artifacts.len();
    let json = json!({
        "backup": source.backup,
        "cluster_id": manifest.cluster_id,
        "index": manifest.index,
        "artifacts": artifacts,
        "made_unix_s": manifest.made_unix_s, "state_digest": manifest.state_digest,
    });
    let sentence = format!(
        "{} is good: it restores cluster {} up to index {}, with {artifacts} artifacts",
        source.backup.display(),
        manifest.cluster_id,
        manifest.index
    );
    context.output.done(sentence, &json);
    Ok(())
}

pub(super) fn restore(context: &Context, command: &Restore) -> Result<()> {
    keep_new_files_private();
    let members = bootstrap_members(&command.peers)?;
    let cluster = NewCluster {
        name: &command.cluster_name,
        members: &members,
        into: &command.into,
        continues: false,
    };
    let restored =
        cluster.restore(&command.source.backup, &command.source.identities()?, context.output)?;
    report_restore(context, command, &members, &restored);
    Ok(())
}

/// Reads `ID=RAFT/CLIENT,…`, the same list that the replicas are later started with.
fn bootstrap_members(list: &str) -> Result<Vec<MemberRow>> {
    let mut members: Vec<MemberRow> = Vec::new();
    for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let bad = || {
            Failure::usage(
                format!("invalid replica `{item}` for --peers"),
                "--peers ID=RAFT_HOST:PORT/CLIENT_HOST:PORT,…",
            )
        };
        let (id, addresses) = item.split_once('=').ok_or_else(bad)?;
        let (raft, client) = addresses.split_once('/').ok_or_else(bad)?;
        let mut row = MemberRow::new();
        row.set_node_id(id.parse().ok().filter(|id| *id > 0).ok_or_else(bad)?);
        row.set_raft_address(raft.to_owned());
        row.set_client_address(client.to_owned());
        if members.iter().any(|other| other.node_id == row.node_id) {
            return Err(Failure::usage(
                format!("replica {id} is listed twice"),
                "another id for each replica",
            ));
        }
        members.push(row);
    }
    members.sort_by_key(|row| row.node_id);
    match members.is_empty() {
        true => Err(Failure::usage(
            "--peers lists no replica",
            "--peers ID=RAFT_HOST:PORT/CLIENT_HOST:PORT,…",
        )),
        false => Ok(members),
    }
}

fn report_restore(
    context: &Context,
    command: &Restore,
    members: &[MemberRow],
    restored: &RestoredCluster,
) {
    let RestoredCluster { cluster_id, manifest, state, directories } = restored;
    let output = context.output;
    for (member, dir) in members.iter().zip(directories) {
        output.note(format!("replica {}: {}", member.node_id, dir.display()));
    }
    output.note(format!(
        "start each with: controld --node-id N --cluster-name {} --data-dir DIR --peers '{}' …",
        command.cluster_name, command.peers
    ));
    output.note(format!("replicas that join later also need --cluster-id '{cluster_id}'"));
    output.note(
        "tokens that were revoked after the backup are valid again; before others can reach the \
         cluster, look at `gridctl token ls` and use `gridctl token revoke ID`",
    );
    let json = json!({
        "cluster_id": cluster_id,
        "from_cluster_id": manifest.cluster_id,
        "from_index": manifest.index,
        "base_index": state.base.0,
        "base_term": state.base.1,
        "artifacts": manifest.artifacts.len(),
        "leases_ended": state.leases_ended, "state_digest": hex::encode(&state.digest),
        "directories": directories,
    });
    output.done(restored_sentence(restored), &json);
}

pub(crate) fn restored_sentence(restored: &RestoredCluster) -> String {
    let RestoredCluster { manifest, state, .. } = restored;
    format!(
        "restored cluster {} up to index {}, with {} artifacts; {} tasks that ran at that time \
         will run again",
        manifest.cluster_id,
        manifest.index,
        manifest.artifacts.len(),
        state.leases_ended
    )
}
