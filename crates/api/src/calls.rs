//! Calls of the replica as futures.

use raftgrid_proto::limits::COMMAND_BYTES_MAX;
use std::future::Future;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::FutureExt;
use protobuf::Message;
use raftgrid_manifest::watched::Watched;
use raftgrid_proto::v1::{Command, CommandReply, Command_oneof_kind, Consistency};
use raftgrid_replica::ports::{CallError, Callback, Freshness, ReadView, Woken};

use crate::context::{Context, Core};
use crate::failure::{accepted, invalid, Answer, Failure};
use crate::limits;

/// Starts a call that takes a callback, and returns its outcome. The outcome is unknown if the
/// callback is dropped.
pub(crate) fn ask<T: Send + 'static>(start: impl FnOnce(Callback<T>)) -> impl Future<Output = Answer<T>> + Send {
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
    let mut command = Command { kind: Some(kind), ..Command::default() };
    command.set_principal(context.caller.principal.clone());
    command.set_request_id(request_id.to_owned());
    if command.compute_size() as usize > COMMAND_BYTES_MAX {
        return Err(invalid("request", format!("must have at most {} bytes", COMMAND_BYTES_MAX)));
    }
    let replies = ask(|done| core.ports.commands.propose(vec![command], done)).await?;
    match replies.into_iter().next() {
        Some(reply) => Ok(reply),
        None => Err(Failure::from(CallError::Internal("the replica did not reply to the command".to_owned()))),
    }
}

/// Returns the replicated rows.
pub(crate) async fn read(core: &Core, consistency: Consistency) -> Answer<ReadView> {
    let freshness = match consistency {
        Consistency::LINEARIZABLE => Freshness::Linearizable,
        Consistency::LEASE => Freshness::Lease,
        Consistency::LOCAL => Freshness::Local,
    };
    ask(|done| core.ports.reads.read(freshness, done)).await
}

/// Waits until this replica applies a change after `position`, or until `timeout`. With `watched`,
/// only changes of those rows count.
pub(crate) fn wait_for_change(
    core: &Core,
    position: u64,
    watched: Option<Watched>,
    timeout: Duration,
) -> impl Future<Output = Woken> + Send {
    let (sender, receiver) = oneshot::channel();
    core.ports.reads.wait_for_change(
        position,
        watched,
        timeout,
        Box::new(move |woken| {
            let _ = sender.send(woken);
        }),
    );
    async move { receiver.await.unwrap_or_default() }
}

pub(crate) fn sleep(core: &Core, time: Duration) -> impl Future<Output = ()> + Send {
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
