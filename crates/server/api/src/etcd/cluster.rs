//! The Cluster service: the replicas. Clients learn the addresses of all of them here.

use std::sync::Arc;

use raftgrid_proto::etcd::*;
use raftgrid_proto::v1::{Command_oneof_kind, Consistency, FailureReason, PutMember};
use raftgrid_replica::ports::{MemberChange, MemberVerb};
use raftgrid_rpc::methods;
use raftgrid_rpc::status::reason;
use raftgrid_state_machine::views;

use super::answers::{
    INVALID_PEER_URL, LEARNER_NOT_READY, MEMBER_NOT_FOUND, NOT_LEARNER, PEER_URL_EXISTS, header,
    refuse,
};
use crate::calls::{ask, propose, read, read_at};
use crate::context::Context;
use crate::failure::{Answer, Failure};
use crate::serving::router::Router;
use crate::shared::Core;

pub(super) fn register(router: Router) -> Router {
    router
        .etcd(&methods::ETCD_MEMBER_LIST, list)
        .etcd(&methods::ETCD_MEMBER_ADD, add)
        .etcd(&methods::ETCD_MEMBER_UPDATE, update)
        .etcd(&methods::ETCD_MEMBER_REMOVE, remove)
        .etcd(&methods::ETCD_MEMBER_PROMOTE, promote)
}

fn members(core: &Core) -> Vec<Member> {
    let url = |has_tls: bool, address: &str| {
        let scheme = if has_tls { "https" } else { "http" };
        (!address.is_empty()).then(|| format!("{scheme}://{address}")).into_iter().collect()
    };
    let members = core.ports.cluster.members().take_members().into_iter();
    let members = members.map(|member| Member {
        ID: member.node_id,
        // Clients show a member without a name as not started.
        name: if member.client_address.is_empty() {
            String::new()
        } else {
            format!("controld-{}", member.node_id)
        },
        peerURLs: url(core.etcd.raft_tls, &member.raft_address),
        clientURLs: url(core.etcd.client_tls, &member.client_address),
        isLearner: member.role == "learner",
        ..Member::default()
    });
    members.collect()
}

pub(super) fn is_voter(core: &Core, node_id: u64) -> bool {
    members(core).iter().any(|member| member.ID == node_id && !member.isLearner)
}

async fn list(
    core: Arc<Core>,
    _: Context,
    request: MemberListRequest,
) -> Answer<MemberListResponse> {
    if request.linearizable {
        read(&core, Consistency::LINEARIZABLE).await?;
    }
    let mut response =
        MemberListResponse { members: members(&core).into(), ..MemberListResponse::default() };
    response.set_header(header(&core, 0));
    Ok(response)
}

async fn check_member(core: &Core, node_id: u64) -> Answer<()> {
    read(core, Consistency::LINEARIZABLE).await?;
    members(core)
        .iter()
        .any(|member| member.ID == node_id)
        .then_some(())
        .ok_or_else(|| refuse(MEMBER_NOT_FOUND))
}

/// Returns host:port of the Raft port for a member. Fails if another member has it.
fn raft_address(core: &Core, node_id: u64, urls: &[String]) -> Answer<String> {
    let is_valid = |address: &&str| {
        address
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    let address =
        urls.first().and_then(|url| url.strip_prefix("http://").or(url.strip_prefix("https://")));
    let address = address.filter(is_valid).ok_or_else(|| refuse(INVALID_PEER_URL))?;
    let members = core.ports.cluster.members().members;
    if members.iter().any(|member| member.node_id != node_id && member.raft_address == address) {
        return Err(refuse(PEER_URL_EXISTS));
    }
    Ok(address.to_owned())
}

/// Adds a learner with the next free id. The leader promotes it when it has caught up.
async fn add(core: Arc<Core>, _: Context, request: MemberAddRequest) -> Answer<MemberAddResponse> {
    let _permit = core.etcd.member_additions.admit()?;
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let recorded = views::members_with_removed(&*view.rows)?.into_iter().map(|row| row.node_id);
    let last = recorded.chain(members(&core).iter().map(|member| member.ID)).max().unwrap_or(0);
    let node_id = last.wrapping_add(1);
    change(
        &core,
        MemberVerb::AddLearner,
        node_id,
        raft_address(&core, node_id, &request.peerURLs)?,
    )
    .await?;
    let mut response =
        MemberAddResponse { members: members(&core).into(), ..MemberAddResponse::default() };
    response.set_member(Member {
        ID: node_id,
        peerURLs: request.peerURLs,
        isLearner: true,
        ..Member::default()
    });
    response.set_header(header(&core, 0));
    Ok(response)
}

async fn update(
    core: Arc<Core>,
    context: Context,
    request: MemberUpdateRequest,
) -> Answer<MemberUpdateResponse> {
    check_member(&core, request.ID).await?;
    let raft_address = raft_address(&core, request.ID, &request.peerURLs)?;
    let put = PutMember { node_id: request.ID, raft_address, ..PutMember::default() };
    read_at(
        &core,
        propose(&core, &context, "", Command_oneof_kind::put_member(put)).await?.position,
    )
    .await?;
    let mut response =
        MemberUpdateResponse { members: members(&core).into(), ..MemberUpdateResponse::default() };
    response.set_header(header(&core, 0));
    Ok(response)
}

async fn change(core: &Core, verb: MemberVerb, node_id: u64, raft_address: String) -> Answer<()> {
    let change = MemberChange {
        verb,
        node_id,
        raft_address,
        client_address: String::new(),
        request_id: String::new(),
        replaces: 0,
        force: false,
    };
    ask(|done| core.ports.cluster.change_member(change, done)).await?;
    // The list of members has the change after the next turn of Raft, which this waits for.
    let _ = read(core, Consistency::LINEARIZABLE).await;
    Ok(())
}

async fn remove(
    core: Arc<Core>,
    _: Context,
    request: MemberRemoveRequest,
) -> Answer<MemberRemoveResponse> {
    check_member(&core, request.ID).await?;
    if core.ports.cluster.leader_and_term().0 == request.ID {
        // A leader can't remove itself. The next one gets this call.
        ask(|done| core.ports.cluster.transfer(0, done)).await?;
        return Err(Failure::Unavailable("the leader is changing".to_owned()));
    }
    change(&core, MemberVerb::Remove, request.ID, String::new()).await?;
    let mut response =
        MemberRemoveResponse { members: members(&core).into(), ..MemberRemoveResponse::default() };
    response.set_header(header(&core, 0));
    Ok(response)
}

async fn promote(
    core: Arc<Core>,
    _: Context,
    request: MemberPromoteRequest,
) -> Answer<MemberPromoteResponse> {
    check_member(&core, request.ID).await?;
    if is_voter(&core, request.ID) {
        return Err(refuse(NOT_LEARNER));
    }
    change(&core, MemberVerb::AddVoter, request.ID, String::new()).await.map_err(|failure| {
        match failure {
            Failure::Status(status) if reason(&status) == FailureReason::REASON_NOT_CAUGHT_UP => {
                refuse(LEARNER_NOT_READY)
            }
            other => other,
        }
    })?;
    let mut response = MemberPromoteResponse {
        members: members(&core).into(),
        ..MemberPromoteResponse::default()
    };
    response.set_header(header(&core, 0));
    Ok(response)
}
