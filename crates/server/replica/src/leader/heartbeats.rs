//! Converts between the messages of heartbeats and the types of the controllers.

use raftgrid_controllers::limits::NODES_MAX;
use raftgrid_controllers::{Heartbeat, HeartbeatAnswer, Refusal};
use raftgrid_proto::limits::{
    GPUS_MAX, ID_BYTES_MAX, MEASUREMENTS_MAX, NEIGHBORS_MAX, RANK_STACK_BYTES_MAX, RANK_STACKS_MAX,
    REASON_BYTES_MAX,
};
use raftgrid_proto::v1::{
    Activity, GpuProblem, HeartbeatRequest, HeartbeatResponse, Lease, RankStack,
};

use crate::ports::CallError;

pub(super) fn to_heartbeat(request: HeartbeatRequest) -> Heartbeat {
    let measurements =
        request.measurements.into_iter().filter(|it| it.task_id.len() <= ID_BYTES_MAX);
    let silent_nodes = request.silent_nodes.into_iter().filter(|it| it.len() <= ID_BYTES_MAX);
    let gpu_problems = request.gpu_problems.into_iter().filter(|it| it.id.len() <= ID_BYTES_MAX);
    let pair = |lease: &Lease| (lease.task_id.clone(), lease.epoch);
    Heartbeat {
        gpu_problems: gpu_problems.take(GPUS_MAX as usize).map(shortened).collect(),
        probe_port: u16::try_from(request.probe_port).unwrap_or(0),
        silent_nodes: silent_nodes.take(NEIGHBORS_MAX).collect(),
        activities: request.activities.into_iter().take(MEASUREMENTS_MAX).map(limited).collect(),
        measurements: measurements.take(MEASUREMENTS_MAX).collect(),
        held: request.held.iter().map(pair).collect(),
        returning: request.returning.iter().take(request.held.len()).map(pair).collect(),
        boot_nonce: request.boot_nonce,
        generation: request.generation,
        incarnation: request.incarnation,
        cpu_usage: request.cpu_usage,
        memory_usage: request.memory_usage,
        problem: truncated(request.problem),
        node: request.node.as_ref().cloned(),
        node_id: request.node_id,
    }
}

fn limited(mut activity: Activity) -> Activity {
    let is_small = |it: &RankStack| {
        it.frames.len() <= RANK_STACK_BYTES_MAX && it.ranks.len() <= GPUS_MAX as usize
    };
    let stacks = activity.take_stacks().into_iter().filter(is_small).take(RANK_STACKS_MAX);
    activity.recorded_ranks.truncate(GPUS_MAX as usize);
    Activity { stacks: stacks.collect(), ..activity }
}

fn shortened(mut problem: GpuProblem) -> GpuProblem {
    let fault = truncated(problem.take_fault());
    GpuProblem { fault, obstacle: truncated(problem.take_obstacle()), ..problem }
}

/// Cuts the text to the length that the state machine keeps. Otherwise the stored text would always
/// differ from the reported one.
fn truncated(mut problem: String) -> String {
    let end = (0..=REASON_BYTES_MAX.min(problem.len()))
        .rev()
        .find(|&at| problem.is_char_boundary(at))
        .unwrap_or(0);
    problem.truncate(end);
    problem
}

pub(super) fn to_error(refusal: Refusal) -> CallError {
    match refusal {
        Refusal::Overtaken => CallError::Precondition(
            "a newer process has registered this node; choose another --node-id, or stop the \
             other worker"
                .to_owned(),
        ),
        Refusal::Deregistered => CallError::Precondition(
            "the cluster has removed this node; start the worker again".to_owned(),
        ),
        Refusal::TooManyNodes => CallError::Full(format!(
            "the cluster has {NODES_MAX} nodes, and no more are allowed; stop some workers"
        )),
    }
}

pub(super) fn to_response(answer: HeartbeatAnswer) -> HeartbeatResponse {
    let leases = |held: Vec<(String, u64)>| -> protobuf::RepeatedField<Lease> {
        held.into_iter()
            .map(|(task_id, epoch)| Lease { task_id, epoch, ..Default::default() })
            .collect::<Vec<_>>()
            .into()
    };
    let mut response = HeartbeatResponse::new();
    response.set_acknowledged(true);
    response.set_incarnation(answer.incarnation);
    response.set_next_heartbeat_ms(answer.next_heartbeat_ms);
    response.set_lease_ttl_ms(answer.lease_ttl_ms);
    response.set_is_awaited(answer.is_awaited);
    response.set_revoked(leases(answer.revoked));
    response.set_stopping(leases(answer.stopping));
    response.set_aborting(leases(answer.aborting));
    response.set_neighbors(answer.neighbors.into());
    response.standby_for = leases(Vec::from_iter(answer.standby_for)).pop().into();
    response.set_leader_check_ms(answer.leader_check_ms);
    response.set_not_renewed(leases(answer.not_renewed));
    response
}
