//! NodeService.FindOwners: lets a worker delete the files of jobs and tasks that are gone.

use std::sync::Arc;

use raftgrid_proto::limits::FILE_OWNERS_PER_CALL_MAX;
use raftgrid_proto::v1::{Consistency, FileOwner, FindOwnersRequest, FindOwnersResponse};
use raftgrid_state_machine::{Rows, views};

use crate::calls::read;
use crate::context::Context;
use crate::failure::{Answer, invalid};
use crate::shared::Core;

pub(crate) async fn find(
    core: Arc<Core>,
    _: Context,
    request: FindOwnersRequest,
) -> Answer<FindOwnersResponse> {
    if request.owners.len() > FILE_OWNERS_PER_CALL_MAX {
        return Err(invalid("owners", format!("must be at most {FILE_OWNERS_PER_CALL_MAX}")));
    }
    // A replica that lags would take a new job for a deleted one.
    let rows = read(&core, Consistency::LINEARIZABLE).await?.rows;
    let exists = request.owners.iter().map(|owner| exists(&*rows, owner));
    Ok(FindOwnersResponse {
        exists: exists.collect::<Answer<_>>()?,
        cluster_id: core.ports.cluster.state().take_cluster_id(),
        ..FindOwnersResponse::default()
    })
}

/// A job or a task that is younger than the files only has the name of their owner. But a job that
/// has returned to an earlier round is still the same.
fn exists(rows: &dyn Rows, owner: &FileOwner) -> Answer<bool> {
    if owner.job_id.is_empty() {
        let row = views::task_row(rows, &owner.task_id)?;
        return Ok(row.is_some_and(|row| row.get_task().created_at <= owner.created_at));
    }
    Ok(views::job_row(rows, &owner.job_id)?.is_some_and(|row| {
        let job = row.get_job();
        job.created_at_ms / 1_000 <= owner.created_at || job.first_round > 0
    }))
}
