//! Founds a new cluster with the state of an old one: from a backup, or from a replica's disk.
//!
//! The new cluster has another founder, and so another cluster id. The replicas of the old one
//! can't take part in it. Its log begins far above all indexes that they can have reached.

use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::time::SystemTime;

use raftgrid_embed_core::{StateMachine, apply_entries, retire_members};
use raftgrid_raft_driver::pack::unpack;
use raftgrid_raft_driver::{
    Committed, ConfState, EntryKind, Index, LogReader, LogStore, SnapshotMeta, Term,
};
use raftgrid_store::{BootMode, Booted, Draft, Store, StoreError, next_base_index};
use raftgrid_store_rocks::RocksDisk;

use crate::backup::copy_state;
use crate::config::Config;
use crate::error::StartError;
use crate::start::create_dir;

/// What the new cluster begins with.
struct Origin {
    state: Draft<RocksDisk>,
    /// The newest index and term that the old cluster is known to have reached.
    position: (Index, Term),
}

pub(crate) fn restore(config: &Config, backup: &Path) -> Result<(), StartError> {
    found(config, |disk| {
        let copy = |target: &Path| {
            copy_state(backup, target).map_err(|error| refusal("restore", backup, error))
        };
        let state = Draft::from_files(disk, &config.dir, copy)?;
        Ok(Origin { position: state.applied(), state })
    })
}

/// Applies the whole log. An entry that isn't known to be committed may have been acknowledged.
pub(crate) fn recover<M: StateMachine>(config: &Config, old_dir: &Path) -> Result<(), StartError> {
    found(config, |disk| {
        let identity = Store::identity(disk, old_dir)
            .map_err(StoreError::for_recovery)?
            .ok_or_else(|| refusal("recover", old_dir, "it has no data of a replica"))?;
        let mode = BootMode::Join { cluster_id: identity.cluster_id, node_id: identity.node_id };
        let old = Store::open(disk.clone(), old_dir, mode).map_err(StoreError::for_recovery)?;
        let mut state = Draft::from_tables(&old, disk, &config.dir)?;
        let last = old.log.reader().last_index();
        old.each_entry(state.applied().0, last, |entry| {
            if entry.kind != EntryKind::Normal {
                return Ok(());
            }
            let payloads =
                unpack(&entry.data).map_err(|error| refusal("recover", old_dir, error))?;
            let entry = Committed { index: entry.index, term: entry.term, payloads };
            state.write(&apply_entries::<M>(&state, &[entry]).changes)
        })?;
        let term = old.log.hard_state().term.max(state.applied().1);
        Ok(Origin { state, position: (last, term) })
    })
}

/// After an error, the data directory is empty again.
fn found(
    config: &Config,
    origin: impl FnOnce(&RocksDisk) -> Result<Origin, StoreError>,
) -> Result<(), StartError> {
    config.check()?;
    if !config.founders.keys().eq([&config.id]) {
        let cause = "the new cluster has one founder: this replica, with a new id".to_owned();
        return Err(StartError::Config { field: "founders", cause });
    }
    if fs::read_dir(&config.dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(StartError::Config { field: "dir", cause: "it must be empty".to_owned() });
    }
    create_dir(&config.dir)?;
    let disk = RocksDisk::new();
    // A start refuses the directory until the state is installed.
    let mode = BootMode::Join { cluster_id: config.cluster_id(), node_id: config.id };
    let mut new = Store::open(disk.clone(), &config.dir, mode)?;
    let installed = origin(&disk).and_then(|origin| install(config, origin, &mut new));
    drop(new);
    if installed.is_err() {
        // The first error is the one to report.
        let _ = fs::remove_dir_all(&config.dir);
    }
    Ok(installed?)
}

fn install(config: &Config, origin: Origin, new: &mut Booted<RocksDisk>) -> Result<(), StoreError> {
    let refused = |cause: &dyn Display| refusal("found a cluster in", &config.dir, cause);
    let Origin { mut state, position: (index, term) } = origin;
    let old_conf = state.conf().ok_or_else(|| refused(&"the old replica never got a state"))?;
    let changes = retire_members(&state, old_conf, config.id).map_err(|error| refused(&error))?;
    state.write(&changes)?;
    let unix_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let index = next_base_index(index, unix_s).ok_or_else(|| refused(&"no indexes are left"))?;
    let conf = ConfState { voters: vec![config.id], ..ConfState::default() };
    state.install(new, SnapshotMeta { index, term: term + 1, conf })
}

fn refusal(action: &'static str, dir: &Path, cause: impl Display) -> StoreError {
    StoreError::NewCluster { action, dir: dir.display().to_string(), cause: cause.to_string() }
}
