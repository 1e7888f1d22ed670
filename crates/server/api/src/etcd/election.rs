//! The Election service.

use std::sync::Arc;

use grpcio::RpcStatusCode;
use raftgrid_proto::etcd::*;
use raftgrid_proto::v1::{Consistency, KvRow};
use raftgrid_replica::ports::ReadView;
use raftgrid_rpc::methods;
use raftgrid_state_machine::views;
use raftgrid_state_machine::watched::kv_changes;

use super::answers::{EtcdError, header, refuse};
use super::calls::{read_local, serve_stream};
use super::kv::complete;
use super::range::find_first;
use super::waiting::{deletion, members, run_if, wait_for_turn};
use crate::calls::{read, wait_for_change};
use crate::context::Context;
use crate::failure::Answer;
use crate::limits;
use crate::serving::router::Router;
use crate::serving::streams::Outgoing;
use crate::shared::Core;

const NO_LEADER: EtcdError = (RpcStatusCode::UNKNOWN, "election: no leader");
const NOT_LEADER: EtcdError = (RpcStatusCode::UNKNOWN, "election: not leader");
const MISSING_LEADER: EtcdError = (RpcStatusCode::UNKNOWN, "\"leader\" field must be provided");

pub(super) fn register(router: Router) -> Router {
    router
        .etcd(&methods::ETCD_PROCLAIM, proclaim)
        .etcd(&methods::ETCD_RESIGN, resign)
        .etcd(&methods::ETCD_LEADER, leader)
        .server_streaming(&methods::ETCD_OBSERVE, observe)
        .server_streaming(&methods::ETCD_CAMPAIGN, |core, context, request, mut sink| async move {
            let answer = campaign(&core, &context, request, &mut sink).await;
            (sink, answer)
        })
}

async fn campaign(
    core: &Arc<Core>,
    context: &Context,
    request: CampaignRequest,
    sink: &mut Outgoing<CampaignResponse>,
) -> Answer<()> {
    let (leader, revision) = wait_for_turn(core, context, request, sink).await?;
    let mut response = CampaignResponse::new();
    response.set_header(header(core, revision));
    response.set_leader(leader);
    sink.send(response).await
}

/// A comparison that holds while the key of a leader exists.
fn still_leads(leader: &LeaderKey) -> Compare {
    let mut compare = Compare {
        key: leader.key.clone(),
        target: Compare_CompareTarget::CREATE,
        ..Compare::default()
    };
    compare.set_create_revision(leader.rev);
    compare
}

async fn proclaim(
    core: Arc<Core>,
    context: Context,
    mut request: ProclaimRequest,
) -> Answer<ProclaimResponse> {
    let leader = request.leader.take().ok_or_else(|| refuse(MISSING_LEADER))?;
    let value = request.take_value();
    let put =
        PutRequest { key: leader.key.clone(), value, lease: leader.lease, ..PutRequest::default() };
    let operation = RequestOp_oneof_request::request_put(put);
    let (revision, leads) = run_if(&core, &context, still_leads(&leader), operation).await?;
    if !leads {
        return Err(refuse(NOT_LEADER));
    }
    Ok(ProclaimResponse { header: Some(header(&core, revision)).into(), ..Default::default() })
}

async fn resign(
    core: Arc<Core>,
    context: Context,
    mut request: ResignRequest,
) -> Answer<ResignResponse> {
    let leader = request.leader.take().ok_or_else(|| refuse(MISSING_LEADER))?;
    let (revision, _) =
        run_if(&core, &context, still_leads(&leader), deletion(&leader.key)).await?;
    Ok(ResignResponse { header: Some(header(&core, revision)).into(), ..Default::default() })
}

/// Returns the oldest key of the election, and the store's revision.
async fn elected(core: &Core, view: &ReadView, name: &[u8]) -> Answer<(Option<KvRow>, u64)> {
    let oldest =
        RangeRequest { sort_target: RangeRequest_SortTarget::CREATE, limit: 1, ..members(name) };
    find_first(core, view, &oldest).await
}

async fn response(core: &Arc<Core>, row: KvRow, revision: u64) -> Answer<LeaderResponse> {
    let mut response = LeaderResponse::new();
    response.set_header(header(core, revision));
    response.set_kv(complete(core, row).await?);
    Ok(response)
}

async fn leader(core: Arc<Core>, _: Context, request: LeaderRequest) -> Answer<LeaderResponse> {
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    match elected(&core, &view, &request.name).await? {
        (Some(row), revision) => response(&core, row, revision).await,
        (None, _) => Err(refuse(NO_LEADER)),
    }
}

async fn observe(
    core: Arc<Core>,
    context: Context,
    request: LeaderRequest,
    mut sink: Outgoing<LeaderResponse>,
) -> (Outgoing<LeaderResponse>, Answer<()>) {
    let answer = serve_stream(&core, &context, send_leaders(&core, &request.name, &mut sink)).await;
    (sink, answer)
}

async fn send_leaders(
    core: &Arc<Core>,
    name: &[u8],
    sink: &mut Outgoing<LeaderResponse>,
) -> Answer<()> {
    let _permit = core.watches.admit()?;
    let range = members(name);
    let watched = kv_changes(&range.key, &range.range_end);
    // The key and the revision of the last version that was sent.
    let mut key = Vec::new();
    let mut sent = 0;
    loop {
        let view = read_local(core).await?;
        let (leader, revision) = elected(core, &view, name).await?;
        // The leader may have proclaimed several values since then.
        while let Some(row) = next_version(&view, &key, sent)? {
            sent = row.revision;
            sink.send(response(core, row, revision).await?).await?;
        }
        // The keys of two leaders can have the same revision.
        if let Some(row) = leader.filter(|row| row.revision != sent || row.key != key) {
            key = row.key.clone();
            sent = row.revision;
            sink.send(response(core, row, revision).await?).await?;
        }
        wait_for_change(core, view.position, Some(watched.clone()), limits::WATCH_IDLE).await;
        sink.check_open().await?;
    }
}

/// Returns the version that replaced this one. `None`: there is none, or its history was deleted.
fn next_version(view: &ReadView, key: &[u8], revision: u64) -> Answer<Option<KvRow>> {
    match views::kv_version(&*view.rows, key, revision)? {
        Some(row) if row.replaced != 0 => Ok(views::kv_version(&*view.rows, key, row.replaced)?),
        _ => Ok(None),
    }
}
