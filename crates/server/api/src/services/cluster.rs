//! ClusterService. State, stats, leader and snapshot concern the replica that is called.
//! The leader serves the other methods.

use std::sync::Arc;

use raftgrid_proto::v1::*;
use raftgrid_replica::ports::{MemberChange, MemberVerb};
use raftgrid_rpc::methods;

use crate::calls::{ask, read};
use crate::context::Context;
use crate::failure::{Answer, Failure, invalid};
use crate::limits;
use crate::serving::router::Router;
use crate::shared::Core;
use crate::validation::validate;

pub(crate) fn register(router: Router) -> Router {
    router
        .unary(&methods::CLUSTER_STATE, |core, _, _| async move { Ok(core.ports.cluster.state()) })
        .unary(&methods::CLUSTER_STATS, stats)
        .unary(
            &methods::CLUSTER_LEADER,
            |core, _, _| async move { Ok(core.ports.cluster.leader()) },
        )
        .unary(&methods::CLUSTER_MEMBERS, members)
        .unary(&methods::CLUSTER_SNAPSHOT, snapshot)
        .unary(&methods::CLUSTER_ADD_LEARNER, |core, _, request| {
            change(core, MemberVerb::AddLearner, request)
        })
        .unary(&methods::CLUSTER_FILL_REPLICA, |core, _, request| {
            change(core, MemberVerb::Fill, request)
        })
        .unary(&methods::CLUSTER_ADD_VOTER, |core, _, request| {
            change(core, MemberVerb::AddVoter, request)
        })
        .unary(&methods::CLUSTER_DEMOTE_VOTER, |core, _, request| {
            change(core, MemberVerb::Demote, request)
        })
        .unary(&methods::CLUSTER_REMOVE_SERVER, |core, _, request| {
            change(core, MemberVerb::Remove, request)
        })
        .unary(&methods::CLUSTER_REPLACE_SERVER, |core, _, request| {
            change(core, MemberVerb::Replace, request)
        })
        .unary(&methods::CLUSTER_TRANSFER, transfer)
        .unary(&methods::CLUSTER_VERIFY_LEADER, verify_leader)
        .unary(&methods::CLUSTER_BARRIER, barrier)
        .unary(&methods::CLUSTER_SET_TIME, set_time)
}

async fn stats(core: Arc<Core>, _: Context, _: StatsRequest) -> Answer<StatsResponse> {
    core.sample();
    let cluster = core.ports.cluster.clone();
    core.stats_pool.run(move || cluster.stats()).await
}

async fn members(core: Arc<Core>, _: Context, request: MembersRequest) -> Answer<MembersResponse> {
    // Only the leader knows the progress of each member.
    let leader = core.ports.cluster.leader().get_node_id();
    if request.get_consistency() != Consistency::LOCAL && leader != core.node_id {
        return Err(Failure::NotLeader { leader });
    }
    read(&core, request.get_consistency()).await?;
    Ok(core.ports.cluster.members())
}

async fn snapshot(core: Arc<Core>, _: Context, _: SnapshotRequest) -> Answer<SnapshotResponse> {
    Ok(SnapshotResponse {
        index: ask(|done| core.ports.cluster.snapshot(done)).await?,
        ..Default::default()
    })
}

async fn change(
    core: Arc<Core>,
    verb: MemberVerb,
    mut request: ChangeMemberRequest,
) -> Answer<ChangeMemberResponse> {
    if request.get_node_id() == 0 {
        return Err(invalid("node_id", "must not be 0"));
    }
    validate::line("raft_address", request.get_raft_address(), limits::ADDRESS_BYTES_MAX)?;
    validate::line("client_address", request.get_client_address(), limits::ADDRESS_BYTES_MAX)?;
    validate::optional_name("request_id", request.get_request_id())?;
    if verb == MemberVerb::AddLearner {
        validate::required("raft_address", request.get_raft_address())?;
    }
    if (verb == MemberVerb::Replace) != (request.get_replaces() != 0) {
        return Err(invalid(
            "replaces",
            "must be the replica to replace for ReplaceServer, and 0 otherwise",
        ));
    }
    if request.get_replaces() == request.get_node_id() {
        return Err(invalid("replaces", "must differ from node_id"));
    }
    let change = MemberChange {
        verb,
        node_id: request.get_node_id(),
        raft_address: request.take_raft_address(),
        client_address: request.take_client_address(),
        request_id: request.take_request_id(),
        replaces: request.get_replaces(),
        force: request.get_force(),
    };
    let mut response = ChangeMemberResponse::new();
    response.set_index(ask(|done| core.ports.cluster.change_member(change, done)).await?);
    Ok(response)
}

async fn transfer(
    core: Arc<Core>,
    _: Context,
    request: LeadershipTransferRequest,
) -> Answer<LeadershipTransferResponse> {
    ask(|done| core.ports.cluster.transfer(request.get_to(), done)).await?;
    Ok(LeadershipTransferResponse::new())
}

async fn verify_leader(
    core: Arc<Core>,
    _: Context,
    _: VerifyLeaderRequest,
) -> Answer<VerifyLeaderResponse> {
    let mut response = VerifyLeaderResponse::new();
    response.set_read_index(ask(|done| core.ports.cluster.verify_leader(done)).await?);
    Ok(response)
}

async fn set_time(core: Arc<Core>, _: Context, request: SetTimeRequest) -> Answer<SetTimeResponse> {
    let (before, after) =
        ask(|done| core.ports.cluster.set_time(request.get_unix_ms(), done)).await?;
    Ok(SetTimeResponse { before_ms: before, after_ms: after, ..Default::default() })
}

async fn barrier(core: Arc<Core>, _: Context, _: BarrierRequest) -> Answer<BarrierResponse> {
    Ok(BarrierResponse {
        index: ask(|done| core.ports.cluster.barrier(done)).await?,
        ..Default::default()
    })
}
