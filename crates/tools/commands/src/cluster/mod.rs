//! `gridctl cluster`: the control plane as a whole.

pub(crate) mod authority;
pub mod backup;
mod bug_report;
pub mod certs;
pub(crate) mod checks;
pub mod debug;
mod doctor;
pub mod member;
pub mod node;
pub mod recover;
mod survey;

use std::path::PathBuf;

use raftgrid_base::hex;
use raftgrid_proto::v1::{
    LeaderRequest, LeadershipTransferRequest, MembersRequest, SnapshotRequest, StateResponse,
};
use raftgrid_rpc::methods as rpc;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::access::issue::{self, Destination};
use crate::context::Context;
use crate::limits::SURVEY_TIMEOUT;

#[derive(Debug, StructOpt)]
pub enum Cluster {
    /// Show role, term and log of every replica
    Status,
    /// Check quorum, replicas, clocks, disks, certificates, access, versions, limits and workers
    Doctor,
    /// Write an archive for a bug report, without secrets
    Debug {
        /// Tar file to create
        #[structopt(parse(from_os_str), value_name = "FILE")]
        target: PathBuf,
    },
    /// Show which replica leads
    Leader,
    /// Hand leadership to another replica
    MoveLeader {
        /// Id of the new leader [default: the replica with the longest log]
        #[structopt(value_name = "ID")]
        id: Option<u64>,
    },
    /// Write a snapshot of the state now
    Snapshot,
    /// Copy the state and all artifacts, while the cluster runs
    Backup(backup::Backup),
    /// Make a key pair for encrypted backups, and print the public key (offline)
    BackupKey {
        /// File to create for the private key
        #[structopt(parse(from_os_str), value_name = "FILE")]
        identity: PathBuf,
    },
    /// Restore a backup into a scratch directory, and check it (offline)
    VerifyBackup(backup::Source),
    /// Make data directories from a backup, for replicas that you start by hand (offline)
    Restore(backup::Restore),
    /// Let one replica continue alone after the majority is lost for good (offline)
    Recover(recover::Recover),
    /// Make certificates for the TLS ports of replicas, into --dir (offline)
    Certs(certs::Certs),
    /// Print an access file without a token, for users with a JWT
    Access(Destination),
}

pub fn run(context: &Context, command: Cluster) -> Result<()> {
    match command {
        Cluster::Status => status(context),
        Cluster::Doctor => doctor::run(context),
        Cluster::Debug { target } => bug_report::run(context, &target),
        Cluster::Leader => leader(context),
        Cluster::MoveLeader { id } => move_leader(context, id),
        Cluster::Snapshot => snapshot(context),
        Cluster::Backup(args) => backup::create(context, &args),
        Cluster::BackupKey { identity } => backup::generate_key(context, &identity),
        Cluster::VerifyBackup(source) => backup::verify(context, &source),
        Cluster::Restore(args) => backup::restore(context, &args),
        Cluster::Recover(args) => match args.data_dir.as_deref().zip(args.node_id) {
            Some((data_dir, node_id)) => recover::run(context, data_dir, node_id, args.yes),
            None => crate::machine::recover::run(context, args.yes),
        },
        Cluster::Certs(args) => certs::run(context, &args),
        Cluster::Access(destination) => issue::without_token(context, &destination),
    }
}

fn leader(context: &Context) -> Result<()> {
    exit_on_interrupt();
    let leader = context.client()?.call(
        &rpc::CLUSTER_LEADER,
        &LeaderRequest::new(),
        context.global.timeout(),
    )?;
    if leader.get_node_id() == 0 {
        return Err(Failure::new(
            "the cluster has no leader now",
            "gridctl cluster status, and the same command after the election",
        ));
    }
    let id = leader.get_node_id();
    let address = leader.get_address();
    let term = leader.get_term();
    let json = json!({"node_id": id, "address": address, "term": term});
    context.output.done(format!("replica {id} at {address} leads in term {term}"), &json);
    Ok(())
}

fn move_leader(context: &Context, id: Option<u64>) -> Result<()> {
    exit_on_interrupt();
    let request = LeadershipTransferRequest { to: id.unwrap_or(0), ..Default::default() };
    context.client()?.call(&rpc::CLUSTER_TRANSFER, &request, context.global.timeout())?;
    context.output.done("another replica leads", &json!({"transferred": true}));
    Ok(())
}

fn snapshot(context: &Context) -> Result<()> {
    exit_on_interrupt();
    let answer = context.client()?.call(
        &rpc::CLUSTER_SNAPSHOT,
        &SnapshotRequest::new(),
        context.global.timeout(),
    )?;
    let index = answer.get_index();
    context
        .output
        .done(format!("the snapshot has everything up to index {index}"), &json!({"index": index}));
    Ok(())
}

/// Asks each replica for its state. Fails if no majority answers.
fn status(context: &Context) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    let mut states = survey::ask_states(&client)?;
    let has_leader =
        states.iter().any(|(_, state)| state.as_ref().is_ok_and(|it| it.role == "leader"));
    let members = has_leader
        .then(|| client.call_once(&rpc::CLUSTER_MEMBERS, &MembersRequest::new(), SURVEY_TIMEOUT));
    let members = members.and_then(|it| it.ok()).unwrap_or_default().members;
    survey::drop_former_members(context, &members, &mut states);
    let mut rows = Vec::new();
    let mut items = Vec::new();
    let mut answered = 0;
    for (address, state) in &states {
        match state {
            Ok(state) => {
                answered += 1;
                rows.push(state_row(address, state));
                items.push(state_json(address, state));
            }
            Err(error) => {
                let mut row = vec![String::new(), address.clone(), "no answer".to_owned()];
                row.resize(9, String::new());
                rows.push(row);
                items.push(
                    json!({"endpoint": address, "role": "no answer", "error": error.to_string()}),
                );
            }
        }
    }
    let headers = ["id", "endpoint", "role", "term", "leader", "commit", "applied", "version"];
    context.output.show(&headers, rows, &Value::Array(items));
    for state in states
        .iter()
        .filter_map(|(_, state)| state.as_ref().ok())
        .filter(|state| state.lacks_disk_space)
    {
        context.output.note(format_args!(
            "warning: replica {} refuses new data: disks are almost full",
            state.node_id
        ));
    }
    // A leader needs no learner.
    if !members.is_empty() || answered * 2 > states.len() {
        return Ok(());
    }
    let cause = format!("{answered} of {} replicas answer, which is not a majority", states.len());
    Err(Failure::new(
        cause,
        "start the others (gridctl up on their machines, or gridctl dev restart NODE)",
    ))
}

fn state_row(address: &str, state: &StateResponse) -> Vec<String> {
    vec![
        state.get_node_id().to_string(),
        address.to_owned(),
        state.get_role().to_owned(),
        state.get_term().to_string(),
        state.get_leader_id().to_string(),
        state.get_commit_index().to_string(),
        state.get_applied_index().to_string(),
        state.get_version().to_owned(),
    ]
}

fn state_json(address: &str, state: &StateResponse) -> Value {
    json!({
        "node_id": state.get_node_id(),
        "endpoint": address,
        "cluster_id": state.get_cluster_id(),
        "role": state.get_role(),
        "term": state.get_term(),
        "leader_id": state.get_leader_id(),
        "leader_address": state.get_leader_address(),
        "commit_index": state.get_commit_index(), "applied_index": state.get_applied_index(),
        "last_index": state.get_last_index(), "first_index": state.get_first_index(),
        "flushed_index": state.get_flushed_index(),
        "state_digest": hex::encode(state.get_state_digest()),
        "cluster_version": state.get_cluster_version(),
        "cluster_version_since": state.get_cluster_version_since(),
        "cluster_version_since_ms": state.get_cluster_version_since_ms(),
        "version": state.get_version(), "lacks_disk_space": state.get_lacks_disk_space(),
    })
}
