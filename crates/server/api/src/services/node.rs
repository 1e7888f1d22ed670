//! NodeService: heartbeats, polls and reports of workers, drains and deregistration.

use raftgrid_os::clock::unix_ms;
use raftgrid_proto::limits::{REASON_BYTES_MAX, RESULT_BYTES_MAX};
use std::sync::Arc;

use protobuf::Message;
use raftgrid_proto::v1::*;
use raftgrid_replica::ports::CallError;
use raftgrid_rpc::methods;
use raftgrid_state_machine::report_digest;

use super::logs;
use crate::calls::{ask, propose, read, read_at};
use crate::context::Context;
use crate::failure::{Answer, not_found};
use crate::serving::router::Router;
use crate::shared::Core;
use crate::validation::validate;
use crate::{limits, views};

pub(crate) fn register(router: Router) -> Router {
    router
        .unary(&methods::HEARTBEAT, heartbeat)
        .unary_adjusted(
            &methods::POLL_TASK,
            |request| request.wait_ms = request.wait_ms.min(limits::FORWARDED_POLL_WAIT_MS_MAX),
            poll,
        )
        .unary(&methods::REPORT_TASK_RESULT, report)
        .unary(&methods::START_TASK, start)
        .unary(&methods::WRITE_LOG, logs::write)
        .unary(&methods::PIN, pin)
        .unary(&methods::UPDATE_CHECKPOINTS, update_checkpoints)
        .unary(&methods::FIND_OWNERS, super::file_owners::find)
        .unary(&methods::LIST_NODES, list)
        .unary(&methods::DRAIN_NODE, drain)
        .unary(&methods::DEREGISTER, deregister)
        .unary(&methods::SET_MAINTENANCE, set_maintenance)
        .unary(&methods::CLEAR_GPU_FAULTS, clear_gpu_faults)
}

async fn heartbeat(
    core: Arc<Core>,
    context: Context,
    request: HeartbeatRequest,
) -> Answer<HeartbeatResponse> {
    validate::name("node_id", request.get_node_id())?;
    if request.get_boot_nonce() == 0 {
        core.connections.note(&context.connection, request.get_node_id());
    }
    let mut response = ask(|done| core.ports.leader.heartbeat(request, done)).await?;
    // Only the leader gets here. On a follower, the call above fails and is forwarded.
    response.set_leader_time_ms(unix_ms());
    if response.get_leader_address().is_empty() {
        response.set_leader_address(core.ports.cluster.leader().get_address().to_owned());
    }
    let mut members = core.ports.cluster.members().take_members().into_vec();
    members.retain(|member| !member.client_address.is_empty());
    let address = |member: &Member| member.client_address.clone();
    if response.get_endpoints().is_empty() {
        response.set_endpoints(members.iter().map(address).collect());
    }
    let silent = members.iter().filter(|member| !member.recently_active && !member.leader);
    response.set_silent_replicas(silent.map(address).collect());
    Ok(response)
}

async fn poll(
    core: Arc<Core>,
    context: Context,
    request: PollTaskRequest,
) -> Answer<PollTaskResponse> {
    validate::name("node_id", request.get_node_id())?;
    if request.get_incarnation() == 0 {
        core.connections.note(&context.connection, request.get_node_id());
    }
    ask(|done| core.ports.leader.poll_task(request, done)).await
}

async fn report(
    core: Arc<Core>,
    context: Context,
    request: ReportTaskResultRequest,
) -> Answer<ReportTaskResultResponse> {
    let kind = report_command(&core, &context, request).await?;
    Ok(report_response(&propose(&core, &context, "", kind).await?))
}

/// Builds the command for a report.
async fn report_command(
    core: &Arc<Core>,
    context: &Context,
    mut request: ReportTaskResultRequest,
) -> Answer<Command_oneof_kind> {
    validate::name("task_id", request.get_task_id())?;
    validate::final_status("final_status", request.get_final_status())?;
    validate::data_size("result_data", request.get_result_data().len(), RESULT_BYTES_MAX)?;
    validate::size("reason", request.get_reason().len(), REASON_BYTES_MAX)?;
    validate::size("own_error", request.get_own_error().len(), REASON_BYTES_MAX)?;
    validate::optional_name("log_artifact", request.get_log_artifact())?;
    if request.get_digest().is_empty() {
        request.set_digest(report_digest(request.get_final_status(), request.get_result_data()));
    }
    let node_id = reporting_node(core, context, &request).await?;
    // The leader sets `backoff_ms` when it proposes the command.
    Ok(Command_oneof_kind::report_result(ReportResult {
        task_id: request.take_task_id(),
        epoch: request.get_lease_epoch(),
        node_id,
        final_status: request.get_final_status(),
        result_data: request.take_result_data(),
        exit_code: request.get_exit_code(),
        reason: request.take_reason(),
        digest: request.take_digest(),
        infrastructure: request.get_infrastructure(),
        log_artifact: request.take_log_artifact(),
        output_artifacts: request.take_output_artifacts(),
        own_error: request.take_own_error(),
        kept_folder: request.take_kept_folder(),
        measurement: request.measurement.take().into(),
        ..ReportResult::default()
    }))
}

fn report_response(reply: &CommandReply) -> ReportTaskResultResponse {
    let mut response = ReportTaskResultResponse::new();
    response.set_acknowledged(true);
    response.set_outcome(match reply.get_outcome() {
        Outcome::EXISTING | Outcome::DUPLICATE => ReportOutcome::REPORT_DUPLICATE,
        _ => ReportOutcome::REPORT_ACCEPTED,
    });
    response
}

/// Returns the node that reports. It may be "" for a client with leases.
///
/// A client without leases is the node that used this connection before. If there is none, because
/// the client has reconnected or is a tool, the report counts as one of the node that has the task.
/// Then only the state of the task decides.
async fn reporting_node(
    core: &Arc<Core>,
    context: &Context,
    request: &ReportTaskResultRequest,
) -> Answer<String> {
    if request.get_lease_epoch() != 0 || !context.node_id.is_empty() {
        return Ok(context.node_id.clone());
    }
    let view = read(core, Consistency::LOCAL).await?;
    let row = views::task_row(&*view.rows, request.get_task_id())?;
    Ok(row.map(|row| row.get_task().get_assigned_node_id().to_owned()).unwrap_or_default())
}

async fn start(
    core: Arc<Core>,
    context: Context,
    request: StartTaskRequest,
) -> Answer<StartTaskResponse> {
    propose(&core, &context, "", start_command(request)?).await?;
    Ok(StartTaskResponse { acknowledged: true, ..StartTaskResponse::default() })
}

/// Builds the command that marks a task as running.
fn start_command(mut request: StartTaskRequest) -> Answer<Command_oneof_kind> {
    validate::name("task_id", request.get_task_id())?;
    validate::size("pending_reason", request.pending_reason.len(), REASON_BYTES_MAX)?;
    let task_id = request.take_task_id();
    let epoch = request.lease_epoch;
    let pending_reason = request.pending_reason;
    Ok(Command_oneof_kind::start(Start { task_id, epoch, pending_reason, ..Start::default() }))
}

async fn pin(core: Arc<Core>, context: Context, request: PinRequest) -> Answer<PinResponse> {
    validate::name("task_id", &request.task_id)?;
    let pin = Pin {
        task_id: request.task_id,
        epoch: request.lease_epoch,
        pin: request.pin,
        ..Pin::default()
    };
    let reply = propose(&core, &context, "", Command_oneof_kind::pin(pin)).await?;
    Ok(PinResponse {
        value: String::from_utf8_lossy(&reply.data).into_owned(),
        ..PinResponse::default()
    })
}

async fn update_checkpoints(
    core: Arc<Core>,
    context: Context,
    request: UpdateCheckpointsRequest,
) -> Answer<UpdateCheckpointsResponse> {
    validate::name("task_id", &request.task_id)?;
    let command = UpdateCheckpoints {
        task_id: request.task_id,
        epoch: request.lease_epoch,
        update: request.update,
        ..UpdateCheckpoints::default()
    };
    let reply =
        propose(&core, &context, "", Command_oneof_kind::update_checkpoints(command)).await?;
    let corrupt = |error| CallError::Internal(format!("the reply does not decode: {error}"));
    let response = UpdateCheckpointsResponse::parse_from_bytes(&reply.data).map_err(corrupt)?;
    if !request.reads_trees && response.manifest_artifact != 0 {
        let rows = crate::calls::read_at(&core, reply.position).await?.rows;
        let snapshot = views::artifact(&*rows, &response.manifest_artifact.to_string())?;
        // It would take the snapshot for a damaged one.
        if snapshot.is_some_and(|info| info.is_tree) {
            let why = "this worker can't read the newest snapshot; upgrade this worker";
            return Err(CallError::Unavailable(why.to_owned()).into());
        }
    }
    Ok(response)
}

async fn list(
    core: Arc<Core>,
    context: Context,
    mut request: ListNodesRequest,
) -> Answer<ListNodesResponse> {
    let mut response = ListNodesResponse::new();
    let view = read(&core, request.get_consistency()).await?;
    response.set_read_position(view.position);
    response.set_age_ms(view.age_ms);
    // There can be a thousand rows, and the read may have ended on the raft thread.
    let token = request.take_page_token();
    let (mut nodes, next_page_token) =
        core.data_pool.run(move || views::nodes(&*view.rows, &token)).await??;
    // A node may run the tasks of other groups.
    if context.group().is_some() {
        nodes
            .iter_mut()
            .flat_map(|node| node.measurements.iter_mut())
            .for_each(|it| it.task_id.clear());
    }
    response.set_nodes(nodes.into());
    response.set_next_page_token(next_page_token);
    Ok(response)
}

async fn drain(
    core: Arc<Core>,
    context: Context,
    request: DrainNodeRequest,
) -> Answer<DrainNodeResponse> {
    validate::name("node_id", request.get_node_id())?;
    let kind = Command_oneof_kind::set_eligibility(SetEligibility {
        node_id: request.get_node_id().to_owned(),
        eligibility: request.get_eligibility(),
        ..SetEligibility::default()
    });
    let reply = propose(&core, &context, "", kind).await?;
    let view = read_at(&core, reply.get_position()).await?;
    let node = views::get_node(&*view.rows, request.get_node_id())?
        .ok_or_else(|| not_found("node", request.get_node_id()))?;
    Ok(DrainNodeResponse { node: Some(node).into(), ..Default::default() })
}

async fn clear_gpu_faults(
    core: Arc<Core>,
    context: Context,
    request: ClearGpuFaultsRequest,
) -> Answer<ClearGpuFaultsResponse> {
    let node_id = request.get_node_id();
    validate::name("node_id", node_id)?;
    let command = ClearGpuFaults { node_id: node_id.to_owned(), ..ClearGpuFaults::default() };
    let reply = propose(&core, &context, "", Command_oneof_kind::clear_gpu_faults(command)).await?;
    let view = read_at(&core, reply.get_position()).await?;
    let node = views::get_node(&*view.rows, node_id)?.ok_or_else(|| not_found("node", node_id))?;
    Ok(ClearGpuFaultsResponse { node: Some(node).into(), ..Default::default() })
}

async fn set_maintenance(
    core: Arc<Core>,
    context: Context,
    request: SetMaintenanceRequest,
) -> Answer<SetMaintenanceResponse> {
    validate::name("node_id", request.get_node_id())?;
    let now =
        raftgrid_state_machine::views::meta(&*read(&core, Consistency::LINEARIZABLE).await?.rows)?
            .cluster_time_ms;
    let until_ms =
        if request.get_for_ms() == 0 { 0 } else { now.saturating_add(request.get_for_ms()) };
    let kind = Command_oneof_kind::set_maintenance(SetMaintenance {
        node_id: request.get_node_id().to_owned(),
        until_ms: if request.get_off() { 0 } else { until_ms },
        off: request.get_off(),
        ..SetMaintenance::default()
    });
    let reply = propose(&core, &context, "", kind).await?;
    let view = read_at(&core, reply.get_position()).await?;
    let node = views::get_node(&*view.rows, request.get_node_id())?
        .ok_or_else(|| not_found("node", request.get_node_id()))?;
    Ok(SetMaintenanceResponse { node: Some(node).into(), ..Default::default() })
}

async fn deregister(
    core: Arc<Core>,
    context: Context,
    request: DeregisterRequest,
) -> Answer<DeregisterResponse> {
    validate::name("node_id", request.get_node_id())?;
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let node = views::get_node(&*view.rows, request.get_node_id())?;
    // A cordon must outlast a restart, and the node's row has it. So that row stays, as after a
    // crash.
    if node.is_none_or(|node| node.eligibility == Eligibility::ELIGIBLE) {
        let kind = Command_oneof_kind::deregister(Deregister {
            node_id: request.get_node_id().to_owned(),
            incarnation: request.get_incarnation(),
            ..Deregister::default()
        });
        propose(&core, &context, "", kind).await?;
    }
    Ok(DeregisterResponse { acknowledged: true, ..Default::default() })
}
