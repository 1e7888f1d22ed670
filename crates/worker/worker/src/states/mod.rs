//! Holds the newest states of shards outside of their trainers, and uploads them (decision 0069).
//!
//! So a shard needs no replay when its trainer crashes, when it moves, or when it is verified.

mod file;
mod keeper;
mod queue;
mod tree;

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_trees::Transfers;
use sha2::{Digest, Sha256};
use slog::Logger;

pub use file::StateFile;
pub use keeper::Keeper;
pub use queue::{Queue, State, Upload};
pub use tree::tree_of;

use crate::control_plane::{ControlPlane, control_plane_of};
use crate::holder::Holder;
use crate::table::TaskContext;

/// The keepers of all attempts with states, also of those that have just ended.
#[derive(Default)]
pub struct Keepers {
    all: Mutex<Vec<Arc<Keeper>>>,
}

impl Keepers {
    /// Returns the keeper of an attempt, and starts it if there is none. Fails if the machine has
    /// no thread for it.
    pub fn start(
        self: &Arc<Self>,
        task: &Arc<TaskContext>,
        control_plane: &Arc<dyn ControlPlane>,
        transfers: &Arc<Transfers>,
        logger: &Logger,
    ) -> io::Result<Arc<Keeper>> {
        let mut all = self.all.lock();
        if let Some(keeper) = all.iter().find(|keeper| Arc::ptr_eq(&keeper.task, task)) {
            return Ok(keeper.clone());
        }
        // A new attempt needs only the states of the previous attempt.
        let earlier = all.iter().rev().filter(|keeper| keeper.task.task_id == task.task_id);
        earlier.skip(1).for_each(|keeper| keeper.dismiss());
        let control_plane = control_plane_of(control_plane, &task.lease());
        let keeper = Keeper::new(task.clone(), control_plane, transfers.clone(), logger.clone());
        let keeper = Arc::new(keeper);
        let keepers = self.clone();
        let running = keeper.clone();
        std::thread::Builder::new().name("states".to_owned()).spawn(move || {
            running.run();
            keepers.all.lock().retain(|other| !Arc::ptr_eq(other, &running));
        })?;
        all.push(keeper.clone());
        Ok(keeper)
    }

    /// Returns the keeper of the attempt with this lease epoch, if it is of the job of `task`.
    pub fn find(&self, task: &TaskContext, epoch: u64) -> Option<Arc<Keeper>> {
        let is_wanted = |other: &TaskContext| {
            other.epoch == epoch
                && other.job_id == task.job_id
                && other.job_created_at_ms == task.job_created_at_ms
        };
        self.all.lock().iter().find(|keeper| is_wanted(&keeper.task)).cloned()
    }

    /// Slows the uploads of the attempt with this holder, which serves a slice.
    pub fn note_slice(&self, holder: &Arc<Holder>) {
        let all = self.all.lock();
        let has_holder = |keeper: &&Arc<Keeper>| {
            keeper.task.holder.as_ref().is_some_and(|own| Arc::ptr_eq(own, holder))
        };
        all.iter().filter(has_holder).for_each(|keeper| keeper.note_slice());
    }

    /// Returns the keeper to which the token of a slice port belongs.
    pub fn by_token(&self, token: &[u8]) -> Option<Arc<Keeper>> {
        // Digests are compared, so that the time says nothing about a token.
        let wanted = Sha256::digest(token);
        self.all.lock().iter().find(|keeper| Sha256::digest(&keeper.token) == wanted).cloned()
    }
}
