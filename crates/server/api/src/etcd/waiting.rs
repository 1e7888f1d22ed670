//! Queues for locks and elections. Each member has a key with its own lease, and the oldest key
//! wins.

use std::pin::pin;
use std::sync::Arc;

use futures::future::{Either, select};
use raftgrid_proto::etcd::*;
use raftgrid_proto::v1::{Command_oneof_kind, Consistency, KvGrantLease};
use raftgrid_state_machine::{Table, views};

use super::answers::{LEASE_NOT_FOUND, applied, refuse};
use super::calls::{Waiting, check_leader, propose, when_free, with_leader};
use super::kv::{put, transact};
use super::range::find_first;
use crate::calls::{read, wait_for_change};
use crate::context::Context;
use crate::failure::Answer;
use crate::limits;
use crate::serving::streams::Outgoing;
use crate::shared::Core;

/// The lease of a member that brings none, in seconds.
const LEASE_S: u64 = 60;

/// The keys of a queue: all that begin with the name and a slash.
pub(super) fn members(name: &[u8]) -> RangeRequest {
    RangeRequest {
        key: [name, b"/"].concat(),
        range_end: [name, b"0"].concat(),
        ..RangeRequest::default()
    }
}

/// Runs `then` if the comparison holds. Returns the store's revision, and whether it held.
pub(super) async fn run_if(
    core: &Arc<Core>,
    context: &Context,
    compare: Compare,
    then: RequestOp_oneof_request,
) -> Answer<(u64, bool)> {
    let then = RequestOp { request: Some(then), ..RequestOp::default() };
    let request = TxnRequest {
        compare: vec![compare].into(),
        success: vec![then].into(),
        ..TxnRequest::default()
    };
    let (revision, response) = transact(core, context, request).await?;
    // The state machine answers a plain put with its revision only.
    Ok((revision, response.is_none_or(|response| response.succeeded)))
}

pub(super) fn deletion(key: &[u8]) -> RequestOp_oneof_request {
    RequestOp_oneof_request::request_delete_range(DeleteRangeRequest {
        key: key.to_vec(),
        ..Default::default()
    })
}

/// Joins a queue and waits until the member is its first one. Returns the member's key and the
/// store's revision. A member that is in the queue keeps its place. If the client gives up, the
/// member leaves.
///
/// The methods that call this are served as streams with one response. That is the same on the
/// wire, and only a stream notices that its client has gone.
pub(super) async fn wait_for_turn<T>(
    core: &Arc<Core>,
    context: &Context,
    request: CampaignRequest,
    sink: &mut Outgoing<T>,
) -> Answer<(LeaderKey, u64)> {
    check_leader(core, context)?;
    let _permit = core.watches.admit()?;
    let attempt =
        || when_free(core, Waiting::of(context, &request), || join(core, context, request.clone()));
    let (member, joined) = with_leader(core, context, attempt).await?;
    let failure = match wait(core, context, &member, sink).await {
        Ok(revision) => return Ok((member, revision)),
        // Another call created the key, and may own the lock.
        Err(failure) if joined != member.rev => return Err(failure),
        Err(failure) => failure,
    };
    // If the client has called again, the key has changed, and belongs to that call.
    let mut unchanged = Compare {
        key: member.key.clone(),
        target: Compare_CompareTarget::MOD,
        ..Compare::default()
    };
    unchanged.set_mod_revision(joined);
    let context = &Context { deadline: None, ..context.clone() };
    // If this fails, the member leaves when its lease ends.
    let _ = with_leader(core, context, || {
        run_if(core, context, unchanged.clone(), deletion(&member.key))
    })
    .await;
    Err(failure)
}

/// Writes the key of a member. Returns it with the revision of this write.
async fn join(
    core: &Arc<Core>,
    context: &Context,
    request: CampaignRequest,
) -> Answer<(LeaderKey, i64)> {
    let CampaignRequest { name, mut lease, value, .. } = request;
    if lease == 0 {
        let grant = KvGrantLease { ttl_s: LEASE_S, ..KvGrantLease::default() };
        lease = applied(propose(core, context, Command_oneof_kind::kv_grant_lease(grant)).await?)?
            .number as i64;
    }
    let key = [&name, format!("/{lease:x}").as_bytes()].concat();
    let request =
        PutRequest { key: key.clone(), value, lease, prev_kv: true, ..PutRequest::default() };
    let response = put(core.clone(), context.clone(), request).await?;
    let joined = response.get_header().revision;
    let rev = response.prev_kv.as_ref().map_or(joined, |before| before.create_revision);
    Ok((LeaderKey { name, key, rev, lease, ..LeaderKey::default() }, joined))
}

async fn wait<T>(
    core: &Arc<Core>,
    context: &Context,
    member: &LeaderKey,
    sink: &mut Outgoing<T>,
) -> Answer<u64> {
    let predecessor = RangeRequest {
        max_create_revision: member.rev - 1,
        sort_target: RangeRequest_SortTarget::CREATE,
        sort_order: RangeRequest_SortOrder::DESCEND,
        limit: 1,
        ..members(&member.name)
    };
    loop {
        let view = with_leader(core, context, || read(core, Consistency::LINEARIZABLE)).await?;
        if views::kv_bytes(&*view.rows, &member.key)?
            .is_none_or(|row| row.created as i64 != member.rev)
        {
            return Err(refuse(LEASE_NOT_FOUND));
        }
        let (predecessor, revision) = find_first(core, &view, &predecessor).await?;
        let Some(predecessor) = predecessor else {
            return sink.check_open().await.map(|()| revision);
        };
        let watched = vec![(Table::Kv, predecessor.key), (Table::Kv, member.key.clone())];
        let change = wait_for_change(core, view.position, Some(watched), limits::EVENTS_IDLE);
        drop(view);
        if let Either::Left((failure, _)) = select(pin!(sink.closed()), pin!(change)).await {
            return Err(failure);
        }
    }
}
