//! The last resort after the permanent loss of a majority: one replica continues alone, as a new
//! cluster.
//!
//! The new cluster keeps everything that this replica has: its tables and its whole log, including
//! entries that are not known to be committed. Such an entry may have been committed and
//! acknowledged without this replica knowing it. If it was not, its client got no answer, so it may
//! still take effect. Membership changes among these entries are dropped, because the new cluster
//! has only this member. Data that only the other replicas had is lost.

use std::path::Path;

use raftgrid_raft_driver::{
    ConfState, EntryKind, Index, LogReader, LogStore, NodeId, SnapshotMeta, Term,
};
use raftgrid_state_machine::{Rows, force_new_cluster::close_members, views};
use raftgrid_store::{BootMode, Booted, Disk, Draft, Identity, Store, StoreError, next_base_index};

use crate::base::{conf_with_voters, new_cluster_id};
use crate::migrate::{is_old, migrate_log};
use crate::replay::{apply_entry, each_payloads};

/// Settings of a recovery.
#[derive(Clone, Copy, Debug)]
pub struct Recovery {
    /// Id of the replica to which the directory belongs.
    pub node_id: NodeId,
    /// Current time, in Unix seconds.
    pub unix_s: u64,
    /// Whether to only report what a recovery would do.
    pub dry_run: bool,
}

/// Result of a recovery or a dry run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// Cluster id before the recovery.
    pub old_cluster_id: String,
    /// Cluster id after the recovery. In a dry run, the old one.
    pub cluster_id: String,
    /// Voters before the recovery, including this replica.
    pub voters: Vec<NodeId>,
    /// Other members. Their ids are closed, and cannot be used again.
    pub closed: Vec<NodeId>,
    /// Highest index that this replica knows to be committed.
    pub committed: Index,
    /// Index and term of the end of the log. Entries that other replicas wrote after it are lost.
    pub last: (Index, Term),
    /// The cluster's clock at the end of the log, in Unix milliseconds.
    pub last_ms: u64,
    /// Number of uncommitted membership changes that are dropped.
    pub changes_dropped: usize,
    /// Index and term at which the new log starts.
    pub base: (Index, Term),
    /// All committed artifacts.
    pub artifacts: Vec<CommittedArtifact>,
}

/// A committed artifact, and which files a complete copy of it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedArtifact {
    pub id: u64,
    /// Its first name, or else the one that it was stored under. May be empty.
    pub name: String,
    /// Id of the erasure code, or 0 for plain copies.
    pub code_id: u32,
    /// Generation of the files.
    pub generation: u64,
    /// The ids that it is derived from, which are lower than its own. Empty if it has files.
    pub inputs: Vec<u64>,
}

/// Makes the replica in `dir` the only member of a new cluster. No process may have the directory
/// open.
pub fn recover<D: Disk>(disk: D, dir: &Path, recovery: Recovery) -> Result<Recovered, StoreError> {
    let refused = |cause: &str| refusal(dir, cause);
    let Some(identity) = Store::identity(&disk, dir).map_err(StoreError::for_recovery)? else {
        return Err(refused("there is no replica's data in it; check --data-dir"));
    };
    // Open the directory with its own cluster id. Later starts can use the new id or the original
    // one.
    let mode =
        BootMode::Join { cluster_id: identity.cluster_id.clone(), node_id: recovery.node_id };
    let mut booted = Store::open(disk.clone(), dir, mode).map_err(StoreError::for_recovery)?;
    let Some(conf) = booted.tables.conf().cloned() else {
        return Err(refused("it joined and never got any state; there is nothing to recover"));
    };
    if !conf.contains(recovery.node_id) {
        return Err(refused(
            "this replica is no longer a member of the cluster; recover one of the other members",
        ));
    }
    let reader = booted.log.reader();
    let last = reader.last_index();
    let last_term = reader.term(last).map_err(|error| refused(&error.to_string()))?;
    let hard_state = booted.log.hard_state();
    let applied = booted.tables.applied().0;
    let committed = hard_state.commit.max(applied);
    let tail = tail(&booted, applied, last, committed)?;
    let mut draft = Draft::from_tables(&booted, &disk, dir)?;
    let replayed = replay(&booted, &mut draft)?;
    let other_members = other_members(&draft, &tail.nodes, recovery.node_id)?;
    let only_member = conf == conf_with_voters(&[recovery.node_id]) && tail.changes_dropped == 0;
    let superseded = booted.is_superseded();
    let store_uuid = identity.store_uuid.into_bytes();
    if only_member && other_members.is_empty() && !superseded {
        return Err(refused("this replica is the only member already; start it as usual"));
    }
    let index = next_base_index(last, recovery.unix_s)
        .ok_or_else(|| refused("no positions are left for a new cluster"))?;
    let base = (index, hard_state.term.max(last_term) + 1);
    let mut done = Recovered {
        old_cluster_id: identity.cluster_id.clone(),
        cluster_id: identity.cluster_id.clone(),
        voters: all_voters(&conf),
        closed: other_members,
        committed,
        last: (last, last_term),
        last_ms: views::meta(&draft).map_err(|error| refused(&error.to_string()))?.cluster_time_ms,
        changes_dropped: tail.changes_dropped,
        base,
        artifacts: committed_artifacts(&draft)?,
    };
    if recovery.dry_run {
        return Ok(done);
    }
    if !done.closed.is_empty() {
        apply_entry(&mut draft, replayed + 1, &[close_members(&done.closed)])?;
    }
    // Write the new id before the base. If the process stops in between, the replica is a member of
    // the old cluster that no other replica answers, and the recovery can be repeated.
    done.cluster_id = rename_cluster(&disk, dir, identity)?;
    let conf = conf_with_voters(&[recovery.node_id]);
    draft.install(&mut booted, SnapshotMeta { index: base.0, term: base.1, conf })?;
    if superseded {
        // The replica with the other directory belongs to the old cluster.
        booted.peer_stores.set(recovery.node_id, store_uuid)?;
    }
    Ok(done)
}

fn refusal(dir: &Path, cause: &str) -> StoreError {
    StoreError::NewCluster {
        action: "recover",
        dir: dir.display().to_string(),
        cause: cause.to_owned(),
    }
}

/// Returns the voters of both halves of a joint configuration, sorted.
fn all_voters(conf: &ConfState) -> Vec<NodeId> {
    let mut voters: Vec<NodeId> =
        conf.voters.iter().chain(&conf.voters_outgoing).copied().collect();
    voters.sort_unstable();
    voters.dedup();
    voters
}

/// Gives the data directory a new cluster id, and returns it.
fn rename_cluster<D: Disk>(disk: &D, dir: &Path, identity: Identity) -> Result<String, StoreError> {
    let bootstrap_id = identity.bootstrap_id.clone().unwrap_or_else(|| identity.cluster_id.clone());
    let cluster_id = new_cluster_id(&bootstrap_id, disk.nonce());
    let renamed = Identity { cluster_id, bootstrap_id: Some(bootstrap_id), ..identity };
    Store::set_identity(disk, dir, &renamed)?;
    Ok(renamed.cluster_id)
}

struct Tail {
    changes_dropped: usize,
    /// Members of the configuration, even if the tables have no rows about them.
    nodes: Vec<NodeId>,
}

/// Examines the entries that are not applied yet.
fn tail<D: Disk>(
    booted: &Booted<D>,
    applied: Index,
    last: Index,
    committed: Index,
) -> Result<Tail, StoreError> {
    let mut tail = Tail { changes_dropped: 0, nodes: Vec::new() };
    if let Some(conf) = booted.tables.conf() {
        let lists = [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next];
        tail.nodes = lists.into_iter().flatten().copied().collect();
    }
    booted.each_entry(applied, last, |entry| {
        // A change that is committed but not applied is skipped as well. It is not counted, because
        // it was not lost.
        tail.changes_dropped +=
            usize::from(entry.kind != EntryKind::Normal && entry.index > committed);
        Ok(())
    })?;
    Ok(tail)
}

/// Returns the other members, from the rows and the configuration, that are not closed yet.
fn other_members(rows: &dyn Rows, conf: &[NodeId], own: NodeId) -> Result<Vec<NodeId>, StoreError> {
    let rows = views::members_with_removed(rows).map_err(|error| StoreError::Broken {
        action: "read the members",
        cause: error.to_string(),
    })?;
    let closed = |node: &NodeId| rows.iter().any(|row| row.node_id == *node && row.removed);
    let mut nodes: Vec<NodeId> =
        rows.iter().map(|row| row.node_id).chain(conf.iter().copied()).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes.retain(|node| *node != own && !closed(node));
    Ok(nodes)
}

fn committed_artifacts(rows: &dyn Rows) -> Result<Vec<CommittedArtifact>, StoreError> {
    let mut found = Vec::new();
    views::artifact_rows(rows, |row| {
        if views::artifact_info(&row).state == "committed" {
            let id = row.artifact_id;
            let code_id = row.code_id;
            let generation = row.generation;
            found.push(CommittedArtifact {
                id,
                name: row.names.first().map_or(&row.name, |it| &it.name).clone(),
                code_id,
                generation,
                inputs: raftgrid_state_machine::lineage_inputs(row.get_lineage()).collect(),
            });
        }
        true
    })
    .map_err(|error| StoreError::Broken {
        action: "read the artifacts",
        cause: error.to_string(),
    })?;
    Ok(found)
}

/// Applies the entries that the tables do not have yet. Returns the last index that it used.
fn replay<D: Disk>(booted: &Booted<D>, draft: &mut Draft<D>) -> Result<Index, StoreError> {
    if is_old(booted, draft.dir())? {
        return migrate_log(booted, draft);
    }
    each_payloads(booted, |index, payloads| apply_entry(draft, index, payloads))?;
    Ok(booted.log.reader().last_index())
}
