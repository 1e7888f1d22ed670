//! What clients of etcd expect of every call: it waits for an election and for its turn in a burst,
//! and a member shows the writes that it has acknowledged.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use futures::future::{Either, select};
use grpcio::Deadline;
use protobuf::Message;
use raftgrid_proto::v1::{Command_oneof_kind, CommandReply, Consistency};
use raftgrid_replica::ports::ReadView;
use raftgrid_rpc::methods::Rpc;
use raftgrid_state_machine::views;

use super::answers::{NO_LEADER, as_etcd, is_busy, lacks_leader, refuse, try_again};
use crate::access::Targeted;
use crate::calls::{propose_unchecked, read, read_at, sleep};
use crate::context::Context;
use crate::failure::{Answer, Failure};
use crate::limits;
use crate::serving::forward;
use crate::serving::router::Router;
use crate::shared::Core;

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
            check_leader(&core, &context)?;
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
    let attempt = move || async move {
        match handler(core.clone(), context.clone(), request.clone()).await {
            Err(Failure::NotLeader { leader }) => {
                forward::to_leader(core, context, leader, path, request).await
            }
            other => other,
        }
    };
    with_leader(core, context, move || when_free(core, Waiting::of(context, request), attempt))
        .await
}

fn has_leader(core: &Core) -> bool {
    core.ports.cluster.leader_and_term().0 != 0
}

/// Refuses a new call that requires a leader, if this replica knows none.
pub(super) fn check_leader(core: &Core, context: &Context) -> Answer<()> {
    (!context.requires_leader || has_leader(core)).then_some(()).ok_or_else(|| refuse(NO_LEADER))
}

/// Runs the handler of a stream. Clients take `NO_LEADER` as final, so only a stream that requires
/// a leader gets it: at once, or when an election takes too long. After other failures, they open
/// the stream again.
pub(super) async fn serve_stream(
    core: &Core,
    context: &Context,
    handler: impl Future<Output = Answer<()>>,
) -> Answer<()> {
    check_leader(core, context)?;
    if !context.requires_leader {
        return handler.await.map_err(try_again);
    }
    let leaderless = async {
        let mut led_at = Instant::now();
        loop {
            sleep(core, limits::LEADER_CHECK_INTERVAL).await;
            if has_leader(core) {
                led_at = Instant::now();
            } else if led_at.elapsed() >= limits::STREAM_LEADERLESS_MAX {
                return refuse(NO_LEADER);
            }
        }
    };
    match select(pin!(handler), pin!(leaderless)).await {
        Either::Left((answer, _)) => answer.map_err(try_again),
        Either::Right((failure, _)) => Err(failure),
    }
}

/// What a call holds while it waits for a busy replica, and when its client gives up.
#[derive(Clone, Copy)]
pub(super) struct Waiting<'a> {
    request: Option<&'a dyn Message>,
    deadline: Option<Deadline>,
    /// As in `Context::limited_group`.
    pub(super) group: Option<&'a str>,
}

impl<'a> Waiting<'a> {
    /// For a step of a call that has begun.
    pub(super) const SMALL: Self = Self { request: None, deadline: None, group: None };

    pub(super) fn of(context: &'a Context, request: &'a dyn Message) -> Self {
        Self { request: Some(request), deadline: context.deadline, group: context.limited_group() }
    }

    fn bytes(self) -> usize {
        limits::WAITING_CALL_BYTES
            + self.request.map_or(0, |request| request.compute_size() as usize)
    }
}

/// Repeats an attempt for a while, as long as it fails without an effect because some queue or
/// budget is full. etcd lets a burst wait, so its clients don't try again.
pub(super) async fn when_free<T, F: Future<Output = Answer<T>>>(
    core: &Core,
    waiting: Waiting<'_>,
    attempt: impl Fn() -> F,
) -> Answer<T> {
    let started = Instant::now();
    let mut charge = None;
    loop {
        let failure = match attempt().await {
            Err(failure) if is_busy(&failure) && started.elapsed() < limits::BUSY_WAIT => failure,
            answer => return answer,
        };
        if charge.is_none() {
            charge =
                Some(core.etcd.waiting_bytes.of(waiting.group).charge(waiting.bytes(), false)?);
        }
        // The pauses grow with the wait, so that many calls don't keep the replica busy with their
        // attempts.
        sleep(core, (started.elapsed() / 4).clamp(limits::BUSY_PAUSE_MIN, limits::BUSY_PAUSE_MAX))
            .await;
        if waiting.deadline.is_some_and(Deadline::exceeded) {
            return Err(failure);
        }
    }
}

/// Repeats an attempt for a while, as long as it fails without an effect because there is no
/// leader.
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
        if !lacks_leader(&failure) || started.elapsed() > limits::LEADER_WAIT {
            return Err(as_etcd(failure));
        }
        sleep(core, limits::LEADER_RETRY_PAUSE).await;
        if context.deadline.is_some_and(Deadline::exceeded) {
            return Err(as_etcd(failure));
        }
    }
}

/// Proposes a command and returns its reply, even if the state machine refuses it.
pub(super) async fn propose(
    core: &Core,
    context: &Context,
    kind: Command_oneof_kind,
) -> Answer<CommandReply> {
    let reply = propose_unchecked(core, context, "", kind).await?;
    core.etcd.acknowledged.fetch_max(reply.position, Ordering::SeqCst);
    Ok(reply)
}

pub(super) async fn view(core: &Core, serializable: bool) -> Answer<ReadView> {
    match serializable {
        true => read_local(core).await,
        false => read(core, Consistency::LINEARIZABLE).await,
    }
}

/// Returns this replica's rows, with the writes that it has acknowledged. If it lags for more than
/// `CATCH_UP_TIMEOUT`, the rows are older.
pub(super) async fn read_local(core: &Core) -> Answer<ReadView> {
    let acknowledged = core.etcd.acknowledged.load(Ordering::SeqCst);
    if let Ok(view) = read_at(core, acknowledged).await {
        return Ok(view);
    }
    // Further reads must not wait as well.
    let _ = core.etcd.acknowledged.compare_exchange(
        acknowledged,
        0,
        Ordering::SeqCst,
        Ordering::SeqCst,
    );
    read(core, Consistency::LOCAL).await
}

/// Returns the newest revision on this replica. It never waits, so that leases are renewed in time.
pub(super) async fn local_revision(core: &Core) -> Answer<u64> {
    Ok(views::kv_state(&*read(core, Consistency::LOCAL).await?.rows)?.revision)
}
