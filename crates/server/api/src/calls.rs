//! Calls of the replica as futures.

use raftgrid_proto::limits::COMMAND_BYTES_MAX;
use std::future::Future;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;
use protobuf::Message;
use raftgrid_proto::v1::{Command, Command_oneof_kind, CommandReply, Consistency};
use raftgrid_replica::ports::{CallError, Callback, CancelWait, Freshness, ReadView, Woken};
use raftgrid_state_machine::minimum_version;
use raftgrid_state_machine::watched::Watched;

use crate::context::Context;
use crate::failure::{Answer, Failure, accepted, invalid};
use crate::limits;
use crate::shared::Core;

/// Starts a call that takes a callback, and returns its outcome. The outcome is unknown if the
/// callback is dropped.
pub(crate) fn ask<T: Send + 'static>(
    start: impl FnOnce(Callback<T>),
) -> impl Future<Output = Answer<T>> + Send {
    let (sender, receiver) = oneshot::channel();
    start(Box::new(move |outcome| {
        let _ = sender.send(outcome);
    }));
    async move { receiver.await.unwrap_or(Err(CallError::Unknown)).map_err(Failure::from) }
}

/// Proposes a command. Fails if the state machine refuses it.
pub(crate) async fn propose(
    core: &Core,
    context: &Context,
    request_id: &str,
    kind: Command_oneof_kind,
) -> Answer<CommandReply> {
    accepted(propose_unchecked(core, context, request_id, kind).await?)
}

/// Proposes a command and returns its reply, even if the state machine refuses it.
pub(crate) async fn propose_unchecked(
    core: &Core,
    context: &Context,
    request_id: &str,
    kind: Command_oneof_kind,
) -> Answer<CommandReply> {
    let command = context.caller.command(request_id, kind);
    let bytes = command.compute_size() as usize;
    if bytes > COMMAND_BYTES_MAX {
        return Err(invalid("request", format!("must have at most {} bytes", COMMAND_BYTES_MAX)));
    }
    let run = |commands| ask(|done| core.ports.commands.propose(commands, done));
    if may_share_proposal(&command) {
        return core
            .proposals
            .call(command, bytes + limits::COMMAND_FRAME_BYTES, || let_others_run(core), run)
            .await;
    }
    let replies = run(vec![command]).await?;
    match replies.into_iter().next() {
        Some(reply) => Ok(reply),
        None => Err(Failure::from(CallError::Internal(
            "the replica did not reply to the command".to_owned(),
        ))),
    }
}

/// Whether a command may share a proposal with those of other clients.
///
/// The replica refuses a proposal as a whole. So a full disk or an old cluster version must affect
/// all its commands alike. Their replies must be small, because a follower gets them in one
/// message.
fn may_share_proposal(command: &Command) -> bool {
    let Some(kind) = command.kind.as_ref().filter(|kind| minimum_version(kind) == 1) else {
        return false;
    };
    match kind {
        Command_oneof_kind::submit_task(_) => true,
        Command_oneof_kind::kv_txn(txn) => {
            match (txn.get_request().get_success(), txn.get_request().get_failure()) {
                ([only], []) => only.has_request_put() && !only.get_request_put().prev_kv,
                _ => false,
            }
        }
        _ => false,
    }
}

/// Returns the replicated rows.
pub(crate) async fn read(core: &Core, consistency: Consistency) -> Answer<ReadView> {
    let freshness = match consistency {
        Consistency::LINEARIZABLE => return read_linearizable(core).await,
        Consistency::LEASE => Freshness::Lease,
        Consistency::LOCAL => Freshness::Local,
    };
    ask(|done| core.ports.reads.read(freshness, done)).await
}

/// Looks for a row, and returns it with the rows that have it.
///
/// This replica may not have applied the row yet. So the result is `None` only if the leader
/// confirms that the rows are up to date.
pub(crate) async fn find<T>(
    core: &Core,
    look: impl Fn(&ReadView) -> Answer<Option<T>>,
) -> Answer<Option<(ReadView, T)>> {
    let look = |view| Answer::Ok(look(&view)?.map(|found| (view, found)));
    if let Some(found) = look(read(core, Consistency::LOCAL).await?)? {
        return Ok(Some(found));
    }
    match read(core, Consistency::LINEARIZABLE).await {
        Ok(view) => look(view),
        Err(unavailable) => {
            look(read(core, Consistency::LOCAL).await?)?.map(Some).ok_or(unavailable)
        }
    }
}

async fn read_linearizable(core: &Core) -> Answer<ReadView> {
    let run = |reads: Vec<()>| async move {
        let view = ask(|done| core.ports.reads.read(Freshness::Linearizable, done)).await?;
        Ok(vec![view; reads.len()])
    };
    core.linearizable_reads.call((), 1, || let_others_run(core), run).await
}

/// Pauses until gRPC has handled the events that wait for this thread.
fn let_others_run(core: &Core) -> impl Future<Output = ()> + Send {
    sleep(core, Duration::ZERO)
}

/// Waits until this replica applies a change after `position`, or until `timeout`. With `watched`,
/// only changes of those rows count. Dropping the future ends the wait.
pub(crate) fn wait_for_change(
    core: &Core,
    position: u64,
    watched: Option<Watched>,
    timeout: Duration,
) -> impl Future<Output = Woken> + Send + use<> {
    let (sender, receiver) = oneshot::channel();
    let cancel = core.ports.reads.wait_for_change(
        position,
        watched,
        timeout,
        Box::new(move |woken| {
            let _ = sender.send(woken);
        }),
    );
    let mut wait = OpenWait(Some(cancel));
    async move {
        let woken = receiver.await.unwrap_or_default();
        wait.0.take();
        drop(wait);
        woken
    }
}

struct OpenWait(Option<CancelWait>);

impl Drop for OpenWait {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(|cancel| cancel());
    }
}

pub(crate) fn sleep(core: &Core, time: Duration) -> impl Future<Output = ()> + Send + use<> {
    wait_for_change(core, u64::MAX, Some(Watched::new()), time).map(drop)
}

/// Waits until this replica has applied `position`, which the leader returned for a command, and
/// returns its rows.
///
/// Fails with an unknown outcome if that takes too long. Older rows would be a wrong answer, for
/// example that a new task does not exist.
pub(crate) async fn read_at(core: &Core, position: u64) -> Answer<ReadView> {
    let started = Instant::now();
    let mut view = read(core, Consistency::LOCAL).await?;
    // The limit is a time and not a number of waits: a replica that catches up wakes with each
    // entry.
    while view.position < position {
        if started.elapsed() >= limits::CATCH_UP_TIMEOUT {
            return Err(Failure::from(CallError::Unknown));
        }
        wait_for_change(core, view.position, None, limits::CATCH_UP_WAIT).await;
        view = read(core, Consistency::LOCAL).await?;
    }
    Ok(view)
}
