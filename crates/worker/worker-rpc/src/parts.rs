//! What the task API needs from the worker.

use std::sync::Arc;

use grpcio::RpcStatus;
use raftgrid_worker::files::model_cache::{self, CachedModel, Models};
use raftgrid_worker::{ControlPlane, TaskContext, TaskTable, control_plane_of};
use slog::Logger;

use crate::retry::{Caller, retry_until_fenced};
use crate::slice_port::SliceServer;

#[derive(Clone)]
pub struct Parts {
    pub control_plane: Arc<dyn ControlPlane>,
    /// The running tasks and their tokens.
    pub table: Arc<TaskTable>,
    /// The models that this worker has.
    pub models: Arc<Models>,
    pub slices: Arc<SliceServer>,
    pub logger: Logger,
}

impl Parts {
    /// Returns the connection that has the rights of this task.
    pub(crate) fn control_plane_of(&self, task: &TaskContext) -> Arc<dyn ControlPlane> {
        control_plane_of(&self.control_plane, &task.lease())
    }

    /// Returns a version of the caller's model, or the newest one. Blocks.
    pub(crate) fn model(
        &self,
        caller: &Caller,
        version: Option<u64>,
    ) -> Result<CachedModel, RpcStatus> {
        let control_plane = self.control_plane_of(&caller.task);
        retry_until_fenced(caller, &self.table, || {
            let id = model_cache::resolve(&caller.task, version, control_plane.as_ref())?;
            self.models.get(&caller.task, &id, control_plane.as_ref())
        })
    }
}
