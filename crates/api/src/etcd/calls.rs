//! What clients of etcd expect of every call: it waits for an election, and a member shows the writes that
//! it has acknowledged.

use std::future::Future;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Instant;

use grpcio::Deadline;
use protobuf::Message;
use raftgrid_manifest::views;
use raftgrid_proto::v1::{CommandReply, Command_oneof_kind, Consistency};
use raftgrid_replica::ports::ReadView;
use raftgrid_rpc::methods::Rpc;

use super::answers::{as_etcd, lacks_leader};
use crate::access::Targeted;
use crate::calls::{propose_unchecked, read, read_at, sleep};
use crate::context::{Context, Core};
use crate::failure::{Answer, Failure};
use crate::router::Router;
use crate::{forward, limits};

impl Router {
    /// Like `unary`, but the call waits for a leader, and fails as in etcd.
    pub(super) fn etcd<Req, Resp, H, F>(self, rpc: &'static Rpc<Req, Resp>, handler: H) -> Self
    where
        Req: Message + Clone + Targeted,
        Resp: Message,
        H: Fn(Arc<Core>, Context, Req) -> F + Copy + Send + Sync + 'static,
        F: Future<Output = Answer<Resp>> + Send + 'static,
    {
        self.forwardable(rpc, handler).local(rpc, move |core, context, request| async move {
            serve(&core, &context, rpc.method.name, handler, &request).await
        })
    }
}

/// Runs a handler here, or on the leader if it needs the leader.
pub(super) async fn serve<Req: Message + Clone, Resp: Message, F: Future<Output = Answer<Resp>>>(
    core: &Arc<Core>,
    context: &Context,
    path: &'static str,
    handler: impl Fn(Arc<Core>, Context, Req) -> F + Copy,
    request: &Req,
) -> Answer<Resp> {
    with_leader(core, context, move || async move {
        match handler(core.clone(), context.clone(), request.clone()).await {
            Err(Failure::NotLeader { leader }) => forward::to_leader(core, context, leader, path, request).await,
            other => other,
        }
    })
    .await
}

/// Repeats an attempt for a while, as long as it fails without an effect because there is no leader.
pub(super) async fn with_leader<T, F: Future<Output = Answer<T>>>(
    core: &Core,
    context: &Context,
    attempt: impl Fn() -> F,
) -> Answer<T> {
    let started = Instant::now();
    loop {
        let failure = match attempt().await {
            Ok(answer) => return Ok(answer),
            Err(failure) => failure,
        };
        if !lacks_leader(&failure) || context.requires_leader || started.elapsed() > limits::LEADER_WAIT {
            return Err(as_etcd(failure));
        }
        sleep(core, limits::LEADER_RETRY_PAUSE).await;
        if context.deadline.is_some_and(Deadline::exceeded) {
            return Err(as_etcd(failure));
        }
    }
}

/// Proposes a command and returns its reply, even if the state machine refuses it.
pub(super) async fn propose(core: &Core, context: &Context, kind: Command_oneof_kind) -> Answer<CommandReply> {
    let reply = propose_unchecked(core, context, "", kind).await?;
    core.etcd.acknowledged.fetch_max(reply.position, Ordering::SeqCst);
    Ok(reply)
}

/// Returns this replica's rows, with the writes that it has acknowledged. If it lags for more than
/// `CATCH_UP_TIMEOUT`, the rows are older.
pub(super) async fn read_local(core: &Core) -> Answer<ReadView> {
    let acknowledged = core.etcd.acknowledged.load(Ordering::SeqCst);
    if let Ok(view) = read_at(core, acknowledged).await {
        return Ok(view);
    }
    // Further reads must not wait as well.
    let _ = core.etcd.acknowledged.compare_exchange(acknowledged, 0, Ordering::SeqCst, Ordering::SeqCst);
    read(core, Consistency::LOCAL).await
}

/// Returns the newest revision on this replica. It never waits, so that leases are renewed in time.
pub(super) async fn local_revision(core: &Core) -> Answer<u64> {
    Ok(views::kv_state(&*read(core, Consistency::LOCAL).await?.rows)?.revision)
}
