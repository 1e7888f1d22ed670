//! The Watch service: the changes of keys, in order and without gaps.
//!
//! A stream has any number of watches. Each knows the revision that it needs next and reads the
//! changes from the tables. So a slow client delays no write. If it falls behind so far that the
//! history was deleted, its watch ends and says so.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::Fuse;
use grpcio::{DuplexSink, RequestStream, RpcStatusCode};
use protobuf::Message;
use raftgrid_proto::etcd::*;
use raftgrid_proto::limits::KV_KEY_BYTES_MAX;
use raftgrid_proto::v1::{Consistency, KvStateRow};
use raftgrid_replica::ports::{ReadView, Woken};
use raftgrid_replica::{Delivery, Pass, SharedEvent, Watch, WatchSet};
use raftgrid_rpc::methods;
use raftgrid_state_machine::views::{self, KvEvent};

use super::answers::{COMPACTED, TOO_MANY_REQUESTS, header, message_of, try_again};
use super::calls::{read_local, serve_stream};
use super::kv::complete;
use crate::access::{Method, authorize};
use crate::calls::{read, sleep, wait_for_change};
use crate::context::Context;
use crate::failure::{Answer, invalid};
use crate::limits;
use crate::resources::budget::Charge;
use crate::serving::encoded;
use crate::serving::router::Router;
use crate::serving::streams::Outgoing;
use crate::shared::Core;

pub(super) fn register(router: Router) -> Router {
    router.conversation(&methods::ETCD_WATCH, watch)
}

type Sink = Outgoing<WatchResponse, DuplexSink<WatchResponse>>;

/// The id in responses that belong to no watch, or to all of them.
const NO_WATCH: i64 = -1;

/// Why a watch is canceled at once, as etcd words it.
struct CancelReason(&'static str);

const DENIED: CancelReason =
    CancelReason("rpc error: code = PermissionDenied desc = etcdserver: permission denied");
const TOO_MANY: CancelReason = CancelReason(message_of(TOO_MANY_REQUESTS));

/// How the changes of a watch are sent.
struct Format {
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
    sent: Instant,
    _memory: Charge,
}

async fn watch(
    core: Arc<Core>,
    context: Context,
    requests: RequestStream<WatchRequest>,
    mut sink: Sink,
) -> (RequestStream<WatchRequest>, Sink, Answer<()>) {
    let _permit = match core.watches.admit() {
        Ok(permit) => permit,
        Err(failure) => return (requests, sink, Err(try_again(failure))),
    };
    sink.enable_batching();
    let mut stream = Stream {
        core: core.clone(),
        context: context.clone(),
        requests: requests.fuse(),
        sink,
        set: WatchSet::default(),
        next_id: 0,
        responses: 0,
    };
    let answer = serve_stream(&core, &context, stream.run()).await;
    if stream.sink.is_stalled() {
        slog::warn!(
            stream.core.logger,
            "ended the watches of a client that doesn't read";
            "client" => &context.connection
        );
        stream.sink.wait_for_reader().await;
    }
    (stream.requests.into_inner(), stream.sink, answer)
}

struct Stream {
    core: Arc<Core>,
    context: Context,
    requests: Fuse<RequestStream<WatchRequest>>,
    sink: Sink,
    set: WatchSet<Format>,
    next_id: i64,
    /// Responses with events that the pacer has not counted yet.
    responses: u32,
}

impl Stream {
    /// Serves the stream until the client ends it.
    async fn run(&mut self) -> Answer<()> {
        let core = self.core.clone();
        loop {
            let view = read(&core, Consistency::LOCAL).await?;
            let up_to_date_at = self.send_changes(&view).await?.then_some(view.position);
            // A view keeps old rows on the disk, so it isn't held while the stream waits.
            drop(view);
            self.sink.flush().await?;
            if let Some(request) = self.wait(up_to_date_at).await? {
                self.serve(request, &read_local(&core).await?).await?;
            }
        }
    }

    /// Waits for a request, or until there may be changes to send. `up_to_date_at` is the position
    /// up to which all changes were sent, or `None` if a watch is behind.
    async fn wait(&mut self, up_to_date_at: Option<u64>) -> Answer<Option<WatchRequest>> {
        let core = self.core.clone();
        let watched = self.set.watched();
        let pause = core.etcd.pacer.pause(Instant::now(), std::mem::take(&mut self.responses));
        let change = async move {
            // A stream that is behind lets other calls run, even if it has found nothing to send.
            if !pause.is_zero() || up_to_date_at.is_none() {
                sleep(&core, pause).await;
            }
            match up_to_date_at {
                Some(at) => wait_for_change(&core, at, Some(watched), limits::EVENTS_IDLE).await,
                None => Woken::default(),
            }
        };
        let woken = match select(pin!(self.next_request()), pin!(change)).await {
            Either::Left((request, _)) => return request.map(Some),
            Either::Right((woken, _)) => woken,
        };
        self.set.skip_unchanged(woken);
        Ok(None)
    }

    /// Fails if the client has ended the call. A client that only has no more requests keeps its
    /// watches.
    async fn next_request(&mut self) -> Answer<WatchRequest> {
        match self.requests.next().await {
            Some(request) => request.map_err(|error| invalid("request", error)),
            None => Err(self.sink.closed().await),
        }
    }

    async fn serve(&mut self, request: WatchRequest, view: &ReadView) -> Answer<()> {
        let state = views::kv_state(&*view.rows)?;
        let revision = state.revision;
        let mut old = None;
        let mut response = WatchResponse {
            header: Some(header(&self.core, revision)).into(),
            ..Default::default()
        };
        match request.request_union {
            Some(WatchRequest_oneof_request_union::create_request(create)) => {
                response.created = true;
                let allowed = may_watch(&self.core, &self.context, &create).await?;
                match allowed.and_then(|()| self.create(create, revision)) {
                    Ok(id) => {
                        response.watch_id = id;
                        old = Some(id)
                            .filter(|id| self.set.watches[id].begins_before_history(&state));
                    }
                    Err(why) => {
                        response.watch_id = NO_WATCH;
                        response.canceled = true;
                        response.cancel_reason = why.0.to_owned();
                    }
                }
            }
            Some(WatchRequest_oneof_request_union::cancel_request(cancel)) => {
                if self.set.watches.remove(&cancel.watch_id).is_none() {
                    return Ok(());
                }
                response.watch_id = cancel.watch_id;
                response.canceled = true;
            }
            Some(WatchRequest_oneof_request_union::progress_request(_)) => {
                // The answer means that all changes up to its revision were sent.
                while !self.send_changes(view).await? {
                    sleep(&self.core, Duration::ZERO).await;
                }
                // A watch from another replica may be ahead of this one, and must not be sent back.
                if self.set.watches.values().any(|watch| watch.next > revision + 1) {
                    return Ok(());
                }
                response.watch_id = NO_WATCH;
            }
            None => return Ok(()),
        }
        self.sink.feed(response).await?;
        match old {
            Some(id) => self.end_compacted(id, &state).await,
            None => Ok(()),
        }
    }

    /// Ends a watch that needs changes which were deleted.
    async fn end_compacted(&mut self, id: i64, state: &KvStateRow) -> Answer<()> {
        self.set.watches.remove(&id);
        let mut response =
            WatchResponse { watch_id: id, canceled: true, ..WatchResponse::default() };
        response.compact_revision = state.compacted as i64;
        response.set_header(header(&self.core, state.revision));
        self.sink.feed(response).await
    }

    /// Adds a watch and returns its id, or why it is refused.
    fn create(&mut self, create: WatchCreateRequest, revision: u64) -> Result<i64, CancelReason> {
        if create.key.len().max(create.range_end.len()) > KV_KEY_BYTES_MAX + 1 {
            return Err(CancelReason("etcdserver: request is too large"));
        }
        let from = if create.key.is_empty() { vec![0] } else { create.key };
        let to = match &create.range_end[..] {
            [] => [&from[..], &[0]].concat(),
            [0] => Vec::new(),
            end => end.to_vec(),
        };
        if !to.is_empty() && from >= to {
            return Err(CancelReason("mvcc: watcher range is empty"));
        }
        if self.set.watches.len() >= limits::WATCHES_PER_STREAM_MAX {
            return Err(TOO_MANY);
        }
        // A waiting stream has further copies of its keys.
        let budget = self.core.etcd.watch_bytes.of(self.context.limited_group());
        let memory = budget
            .charge(limits::WATCH_BYTES + 2 * (from.len() + to.len()), false)
            .map_err(|_| TOO_MANY)?;
        let id = match create.watch_id {
            0 => {
                while self.set.watches.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            id if self.set.watches.contains_key(&id) => {
                return Err(CancelReason("mvcc: duplicate watch ID provided on the WatchStream"));
            }
            id => id,
        };
        let next = match u64::try_from(create.start_revision) {
            Ok(0) => revision + 1,
            Ok(start) => start,
            Err(_) => return Err(CancelReason(message_of(COMPACTED))),
        };
        let watch = Watch {
            from,
            to,
            next,
            puts: !create.filters.contains(&WatchCreateRequest_FilterType::NOPUT),
            deletions: !create.filters.contains(&WatchCreateRequest_FilterType::NODELETE),
            data: Format {
                prev_kv: create.prev_kv,
                fragment: create.fragment,
                progress_notify: create.progress_notify,
                sent: Instant::now(),
                _memory: memory,
            },
        };
        self.set.watches.insert(id, watch);
        Ok(id)
    }

    /// Sends the next changes to each watch. Returns whether that was all.
    async fn send_changes(&mut self, view: &ReadView) -> Answer<bool> {
        let mut pass = Pass::new(&self.set, &*view.rows)?;
        while let Some((id, delivery)) =
            pass.advance(&mut self.set, &*view.rows, &self.core.etcd.recent_events)?
        {
            match delivery {
                Delivery::Events(events) => {
                    self.send_events(id, &events, view, pass.state.revision).await?
                }
                Delivery::Compacted => self.end_compacted(id, &pass.state).await?,
            }
        }
        self.report_progress(pass.state.revision).await?;
        Ok(pass.is_complete())
    }

    async fn send_events(
        &mut self,
        id: i64,
        events: &[Arc<SharedEvent>],
        view: &ReadView,
        revision: u64,
    ) -> Answer<()> {
        let Some(Watch { data: watch, .. }) = self.set.watches.get_mut(&id) else { return Ok(()) };
        let new = || WatchResponse {
            header: Some(header(&self.core, revision)).into(),
            watch_id: id,
            ..WatchResponse::default()
        };
        let mut response = new();
        let mut bytes = 0;
        let mut last = 0;
        for shared in events {
            let event = &shared.change;
            let message = encode(&self.core, view, shared, watch.prev_kv).await?;
            let size = message.len();
            // The changes of one revision stay together, unless the client accepts fragments or
            // they are huge.
            let may_split = watch.fragment
                || event.revision != last
                || bytes > limits::WATCH_RESPONSE_BYTES_MAX;
            if bytes + size > limits::WATCH_RESPONSE_BYTES && bytes > 0 && may_split {
                response.fragment = event.revision == last;
                self.sink.feed(std::mem::replace(&mut response, new())).await?;
                bytes = 0;
            }
            bytes += size;
            last = event.revision;
            encoded::push(&mut response, encoded::WATCH_RESPONSE_EVENTS, message);
        }
        if bytes > 0 {
            self.responses += 1;
            watch.sent = Instant::now();
            self.sink.feed(response).await?;
        }
        Ok(())
    }

    /// Tells idle watches that want it up to which revision they have everything.
    async fn report_progress(&mut self, revision: u64) -> Answer<()> {
        let interval = self.core.etcd.progress_interval;
        for (id, watch) in &mut self.set.watches {
            if watch.data.progress_notify
                && watch.next == revision + 1
                && watch.data.sent.elapsed() >= interval
            {
                watch.data.sent = Instant::now();
                let mut response = WatchResponse { watch_id: *id, ..WatchResponse::default() };
                response.set_header(header(&self.core, revision));
                self.sink.feed(response).await?;
            }
        }
        Ok(())
    }
}

/// The inner error cancels only this watch. The outer one ends the stream.
async fn may_watch(
    core: &Core,
    context: &Context,
    create: &WatchCreateRequest,
) -> Answer<Result<(), CancelReason>> {
    let method = Method::from(&methods::ETCD_WATCH).within_stream();
    match authorize(core, context, method, create).await {
        Ok(_) => Ok(Ok(())),
        Err(failure) if failure.code() == RpcStatusCode::PERMISSION_DENIED => Ok(Err(DENIED)),
        Err(failure) => Err(failure),
    }
}

/// Returns a change as an encoded `Event`.
async fn encode(
    core: &Arc<Core>,
    view: &ReadView,
    shared: &SharedEvent,
    prev_kv: bool,
) -> Answer<Vec<u8>> {
    let is_shared = !prev_kv && shared.change.row.as_ref().is_none_or(|row| row.artifact_id == 0);
    if let Some(encoded) = shared.encoded.get().filter(|_| is_shared) {
        return Ok(encoded.clone());
    }
    let encoded = to_event(core, view, &shared.change, prev_kv)
        .await?
        .write_to_bytes()
        .expect("memory takes it");
    if is_shared {
        shared.encoded.get_or_init(|| encoded.clone());
    }
    Ok(encoded)
}

async fn to_event(
    core: &Arc<Core>,
    view: &ReadView,
    event: &KvEvent,
    prev_kv: bool,
) -> Answer<Event> {
    let mut message = Event::new();
    match &event.row {
        Some(row) => message.set_kv(complete(core, row.clone()).await?),
        None => {
            message.field_type = Event_EventType::DELETE;
            let kv = message.mut_kv();
            kv.key = event.key.clone();
            kv.mod_revision = event.revision as i64;
        }
    }
    // As in etcd, a compacted version is left out.
    if prev_kv
        && event.previous != 0
        && let Some(row) = views::kv_version(&*view.rows, &event.key, event.previous)?
    {
        message.set_prev_kv(complete(core, row).await?);
    }
    Ok(message)
}
