//! QuorumService: the leader's part of the lighthouses for torchft (decision 0051).
//!
//! The crate `torchft-quorum` decides. This file stores each membership in a key, and confirms the
//! leader before a quorum is answered. The key's revision is the quorum's number. Revisions never
//! repeat, so neither do numbers, even if a user changes or deletes the key.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, select};
use futures::{FutureExt, TryStreamExt};
use grpcio::RequestStream;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods;
use raftgrid_rpc::status::status;
use raftgrid_state_machine::{KvWrite, views};
use raftgrid_torchft_quorum::limits::MEMBERS_MAX;
use raftgrid_torchft_quorum::{Draft, Full, Membership, check_poll};

use crate::access::{Method, authorize};
use crate::calls::{ask, propose, read, read_at, sleep};
use crate::context::Context;
use crate::failure::{Answer, Failure, busy};
use crate::limits::QUORUM_WAIT_MAX;
use crate::resources::lighthouses::{DraftGuard, LighthouseId, leader_changed};
use crate::serving::router::Router;
use crate::serving::streams::Outgoing;
use crate::shared::Core;

/// Polls are not forwarded, because each would occupy a thread of the follower while it waits.
pub(crate) fn register(router: Router) -> Router {
    router
        .local(&methods::QUORUM_POLL, serve_call)
        .conversation(&methods::QUORUM_POLL_STREAM, serve_stream)
}

async fn serve_call(
    core: Arc<Core>,
    context: Context,
    poll: PollQuorumRequest,
) -> Answer<PollQuorumResponse> {
    serve_poll(&core, &context, &poll, &mut Alarm::default()).await
}

type Polls = RequestStream<PollQuorumRequest>;
type Sink = Outgoing<PollQuorumResponse>;

async fn serve_stream(
    core: Arc<Core>,
    context: Context,
    mut polls: Polls,
    mut sink: Sink,
) -> (Polls, Sink, Answer<()>) {
    let answer = answer_polls(&core, &context, &mut polls, &mut sink).await;
    (polls, sink, answer)
}

async fn answer_polls(
    core: &Core,
    context: &Context,
    polls: &mut Polls,
    sink: &mut Sink,
) -> Answer<()> {
    let _permit = core.lighthouses.streams.admit()?;
    let mut alarm = Alarm::default();
    while let Ok(Some(poll)) = polls.try_next().await {
        let grant = authorize(core, context, Method::from(&methods::QUORUM_POLL), &poll).await?;
        let answer = serve_poll(core, context, &poll, &mut alarm).await;
        let response = grant.finish(core, context, answer).await?;
        sink.feed(response).await?;
        sink.flush().await?;
    }
    Ok(())
}

/// The timer for all polls of a stream. A timer can't be cancelled, so one for each poll would wake
/// the timer's thread for each poll.
#[derive(Default)]
struct Alarm {
    pending: Option<(Instant, BoxFuture<'static, ()>)>,
}

impl Alarm {
    /// If the caller stops waiting, the timer remains for the next call.
    async fn wait(&mut self, core: &Core, time: Duration) {
        let deadline = Instant::now() + time;
        if let Some((_, earlier)) = self.pending.as_mut().filter(|(due, _)| *due <= deadline) {
            earlier.await;
        }
        let timer = sleep(core, deadline.saturating_duration_since(Instant::now())).boxed();
        let (_, timer) = self.pending.insert((deadline, timer));
        timer.await;
        self.pending = None;
    }
}

async fn serve_poll(
    core: &Core,
    context: &Context,
    poll: &PollQuorumRequest,
    alarm: &mut Alarm,
) -> Answer<PollQuorumResponse> {
    check_poll(poll)
        .map_err(|why| status(grpcio::RpcStatusCode::INVALID_ARGUMENT, why.to_string()))?;
    let _permit = core.lighthouses.polls.admit()?;
    let term = leading_term(core)?;
    let mut response = PollQuorumResponse { term, ..PollQuorumResponse::default() };
    if poll.term != term {
        confirm_leader(core, term).await?;
        return Ok(response);
    }
    let group = group_of(&context.identity.principal).to_owned();
    let id = LighthouseId { term, group, name: poll.lighthouse.clone() };
    if !core.lighthouses.contains(&id) {
        let row = read_key(core, &id, Consistency::LINEARIZABLE).await?;
        let stored =
            row.map(|row| Membership::from_key(row.revision, &row.value)).unwrap_or_default();
        core.lighthouses.add(&id, stored)?;
    }
    if let Some(draft) = receive(core, &id, poll)? {
        form(core, context, &id, draft).await?;
    }
    if let Some(request) = poll.request.as_ref() {
        // The endpoint must repeat the request well before it expires.
        let wait = QUORUM_WAIT_MAX
            .min(Duration::from_millis(poll.get_settings().heartbeat_timeout_ms / 4));
        response.quorum = wait_for_answer(core, &id, request, alarm, wait)
            .await?
            .map(Arc::unwrap_or_clone)
            .into();
    } else {
        // A step may take longer than a lease. The next quorum should still find one.
        core.ports.cluster.keep_read_lease(term);
    }
    Ok(response)
}

/// Passes the poll to its lighthouse, and returns the next quorum if that is due.
fn receive(core: &Core, id: &LighthouseId, poll: &PollQuorumRequest) -> Answer<Option<Draft>> {
    let (draft, _woken) = core.lighthouses.with(id, |hosted, now_us| {
        let draft =
            hosted.lighthouse.receive(now_us, poll).map(|()| hosted.lighthouse.begin(now_us));
        // The quorum of an earlier leader may answer polls that wait.
        (draft, poll.has_delivered().then(|| hosted.take_polls()))
    })?;
    draft
        .map_err(|Full| busy(format!("lighthouse {:?} has {MEMBERS_MAX} members already", id.name)))
}

async fn form(core: &Core, context: &Context, id: &LighthouseId, draft: Draft) -> Answer<()> {
    let guard = DraftGuard { lighthouses: &core.lighthouses, id };
    let number = confirm(core, context, id, &draft).await?;
    guard.finish(draft, number).await
}

/// Returns the draft's number, once the key has its members and this replica still leads.
async fn confirm(core: &Core, context: &Context, id: &LighthouseId, draft: &Draft) -> Answer<u64> {
    if let Some(number) = draft.number {
        // This issues no number, so a wrong clock can't give one to two memberships.
        if !core.ports.cluster.keep_read_lease(id.term) {
            confirm_leader(core, id.term).await?;
        }
        // A user or a deposed leader may have written the key. The next leader needs the real
        // members.
        if read_key(core, id, Consistency::LOCAL).await?.is_some_and(|row| row.revision == number) {
            return Ok(number);
        }
    }
    let put = KvWrite::put(id.key().into_bytes(), draft.value());
    let reply = propose(core, context, "", put.into_kind()).await?;
    read_at(core, reply.position).await?;
    confirm_leader(core, id.term).await?;
    Ok(reply.number)
}

async fn wait_for_answer(
    core: &Core,
    id: &LighthouseId,
    request: &QuorumRequest,
    alarm: &mut Alarm,
    wait: Duration,
) -> Answer<Option<Arc<FormedQuorum>>> {
    let found = core.lighthouses.with(id, |hosted, _| {
        hosted.lighthouse.answer(request).ok_or_else(|| hosted.subscribe())
    })?;
    let next_quorum = match found {
        Ok(quorum) => return Ok(Some(quorum)),
        Err(next_quorum) => next_quorum,
    };
    let timeout = pin!(alarm.wait(core, wait));
    let _ = select(next_quorum, timeout).await;
    core.lighthouses.with(id, |hosted, _| hosted.lighthouse.answer(request))
}

async fn read_key(
    core: &Core,
    id: &LighthouseId,
    consistency: Consistency,
) -> Answer<Option<KvRow>> {
    let view = read(core, consistency).await?;
    Ok(views::kv(&*view.rows, &id.key())?)
}

/// Returns the term in which this replica believes that it leads.
fn leading_term(core: &Core) -> Answer<u64> {
    let (leader, term) = core.ports.cluster.leader_and_term();
    if leader != core.node_id {
        // Ends the polls that still wait here, so that they move to the new leader.
        core.lighthouses.forget_unused(term);
        return Err(Failure::Unavailable(
            "only the leader serves lighthouses; try again".to_owned(),
        ));
    }
    Ok(term)
}

/// Asks a majority of the replicas whether this one still leads.
async fn confirm_leader(core: &Core, term: u64) -> Answer<()> {
    ask(|done| core.ports.cluster.verify_leader(done)).await?;
    (leading_term(core)? == term).then_some(()).ok_or_else(leader_changed)
}
