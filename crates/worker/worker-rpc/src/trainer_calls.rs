//! The small calls of a trainer. The worker adds the caller's lease to each one, and repeats it
//! until a replica answers. All of them block.

use std::sync::Arc;

use grpcio::RpcStatus;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::v1::*;
use raftgrid_rpc::status::invalid;
use raftgrid_worker::{ControlPlane, ControlPlaneError, TaskContext};

use crate::limits::SHARD_WAIT_MS_MAX;
use crate::parts::Parts;
use crate::retry::{Caller, retry_until_fenced};
use crate::state_service::StateService;

pub(crate) struct TrainerCalls {
    pub(crate) parts: Parts,
    pub(crate) states: Arc<StateService>,
}

type StepsCall =
    fn(&dyn ControlPlane, &NextShardsRequest) -> Result<NextShardsResponse, ControlPlaneError>;

/// The answer to a request with a `moved` field.
pub(crate) fn outdated_package() -> RpcStatus {
    invalid("request", "comes from an older Python package; install that of the worker's release")
}

impl TrainerCalls {
    pub(crate) fn next_shards(
        &self,
        caller: &Caller,
        request: NextShardsRequest,
    ) -> Result<NextShardsResponse, RpcStatus> {
        self.poll_steps(caller, request, |plane, request| plane.next_shards(request))
    }

    pub(crate) fn reject_state(
        &self,
        caller: &Caller,
        request: NextShardsRequest,
    ) -> Result<NextShardsResponse, RpcStatus> {
        self.poll_steps(caller, request, |plane, request| plane.reject_state(request))
    }

    fn poll_steps(
        &self,
        caller: &Caller,
        mut request: NextShardsRequest,
        call: StepsCall,
    ) -> Result<NextShardsResponse, RpcStatus> {
        if request.moved.is_some() {
            return Err(outdated_package());
        }
        request.job_id.clone_from(&caller.task.job_id);
        (request.task_id, request.lease_epoch) = lease_of(caller);
        request.wait_ms = request.wait_ms.min(SHARD_WAIT_MS_MAX);
        let response = self.retry(caller, |plane| call(plane, &request))?;
        note_steps(&caller.task, &response);
        self.states.note_steps(&caller.task, &response);
        Ok(response)
    }

    pub(crate) fn await_pace(
        &self,
        caller: &Caller,
        mut request: AwaitPaceRequest,
    ) -> Result<AwaitPaceResponse, RpcStatus> {
        (request.task_id, request.lease_epoch) = lease_of(caller);
        request.wait_ms = request.wait_ms.min(SHARD_WAIT_MS_MAX);
        self.retry(caller, |plane| plane.await_pace(&request))
    }

    pub(crate) fn compare_gradient(
        &self,
        caller: &Caller,
        mut request: CompareGradientRequest,
    ) -> Result<Ack, RpcStatus> {
        request.job_id.clone_from(&caller.task.job_id);
        (request.task_id, request.lease_epoch) = lease_of(caller);
        self.retry(caller, |plane| plane.compare_gradient(&request))
    }

    /// For a state that the trainer has stored itself, because this worker has failed to keep it.
    pub(crate) fn commit_state(
        &self,
        caller: &Caller,
        mut request: CommitStateRequest,
    ) -> Result<Ack, RpcStatus> {
        request.job_id.clone_from(&caller.task.job_id);
        (request.task_id, request.lease_epoch) = lease_of(caller);
        self.retry(caller, |plane| plane.commit_state(&request))
    }

    pub(crate) fn stop_training(
        &self,
        caller: &Caller,
        mut request: StopTrainingRequest,
    ) -> Result<StopTrainingResponse, RpcStatus> {
        (request.task_id, request.lease_epoch) = lease_of(caller);
        self.retry(caller, |plane| plane.stop_training(&request))
    }

    pub(crate) fn report_problem(
        &self,
        caller: &Caller,
        mut request: ReportProblemRequest,
    ) -> Result<ReportProblemResponse, RpcStatus> {
        (request.task_id, request.lease_epoch) = lease_of(caller);
        self.retry(caller, |plane| plane.report_problem(&request))
    }

    fn retry<T>(
        &self,
        caller: &Caller,
        call: impl Fn(&dyn ControlPlane) -> Result<T, ControlPlaneError>,
    ) -> Result<T, RpcStatus> {
        let control_plane = self.parts.control_plane_of(&caller.task);
        retry_until_fenced(caller, &self.parts.table, || call(control_plane.as_ref()))
    }
}

/// Returns the task and the epoch of the caller's token. What the process says doesn't count.
fn lease_of(caller: &Caller) -> (String, u64) {
    (caller.task.task_id.clone(), caller.task.epoch)
}

/// Call it before the process gets these steps.
fn note_steps(task: &TaskContext, response: &NextShardsResponse) {
    let steps = response.steps.iter().chain(response.step_after_end.as_ref());
    for step in
        steps.flat_map(|step| step.get_donor().replay.iter().chain(&step.replay).chain([step]))
    {
        task.note_step(step);
    }
    if let Some(holder) = &task.holder {
        holder.note_steps(response);
    }
    if !response.get_steps().is_empty() {
        reach(Point::ShardsTaken);
    }
}
