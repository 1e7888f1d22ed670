//! Sends Raft messages on the open stream to one peer, without a thread of its own.
//!
//! If nothing is in flight, the caller of `send` sends the message itself: handing it to a thread
//! would cost two wake-ups per message. While a frame is in flight, messages wait in the outbox,
//! and gRPC's completion callback sends the next frame. A lane never waits. The link's thread opens
//! streams and finds out why one broke; it learns from `next_event` when to do so.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::Sink;
use grpcio::WriteFlags;
use parking_lot::{Condvar, Mutex};
use raftgrid_grpc::sink::RequestSink;
use raftgrid_raft_driver::NodeId;
use raftgrid_transport_proto::{PeerHello, RaftFrame};

use crate::metrics::LinkMetrics;
use crate::outbox::Outbox;
use crate::raft::RaftSlot;

/// Events for the link's thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LaneEvent {
    /// Messages are queued, and there is no stream.
    StreamWanted,
    /// The first frame was sent on this stream.
    Delivered,
    /// The stream is broken.
    Broken {
        /// Whether the stream had sent a frame before.
        delivered: bool,
    },
    Closed,
}

struct OpenStream {
    sender: RequestSink<RaftFrame>,
    /// Sent with the first frame.
    hello: Option<PeerHello>,
    /// The frame that is being sent.
    in_flight: Vec<Bytes>,
    delivered: bool,
}

#[derive(Default)]
struct State {
    open: Option<OpenStream>,
    event: Option<LaneEvent>,
    closed: bool,
}

/// Queues and sends the Raft messages for one peer.
pub(crate) struct Lane {
    to: NodeId,
    /// Knows whether the peer may receive messages.
    raft_slot: RaftSlot,
    outbox: Outbox,
    state: Mutex<State>,
    changed: Condvar,
    /// Calls of `pump` that have not been handled. The call that raises it from 0 does the work for
    /// all.
    calls: AtomicUsize,
    metrics: LinkMetrics,
}

impl Lane {
    pub(crate) fn new(to: NodeId, raft_slot: RaftSlot, metrics: LinkMetrics) -> Arc<Self> {
        Arc::new(Self {
            to,
            raft_slot,
            outbox: Outbox::default(),
            state: Mutex::default(),
            changed: Condvar::new(),
            calls: AtomicUsize::new(0),
            metrics,
        })
    }

    /// Queues a message, and sends it if nothing is in flight. Returns false if the outbox is full
    /// or the peer may not receive messages.
    pub(crate) fn send(self: &Arc<Self>, message: Bytes) -> bool {
        let queued = !self.raft_slot.barred(self.to) && self.outbox.put(message);
        if queued {
            self.pump();
        }
        self.metrics.waiting.set(self.outbox.len() as f64);
        queued
    }

    /// Sends on this stream from now on.
    pub(crate) fn install(self: &Arc<Self>, sender: RequestSink<RaftFrame>, hello: PeerHello) {
        let open =
            OpenStream { sender, hello: Some(hello), in_flight: Vec::new(), delivered: false };
        let mut state = self.state.lock();
        // Drop a request for a stream that was made while this one was being opened. A second
        // stream would replace this one and lose the frame in flight.
        state.event = state.event.take().filter(|event| *event != LaneEvent::StreamWanted);
        state.open = Some(open);
        drop(state);
        self.pump();
    }

    /// Waits for the next event.
    pub(crate) fn next_event(&self) -> LaneEvent {
        let mut state = self.state.lock();
        loop {
            if state.closed {
                return LaneEvent::Closed;
            }
            if let Some(event) = state.event.take() {
                return event;
            }
            self.changed.wait(&mut state);
        }
    }

    /// Waits for at most `time`. Returns whether the lane is closed.
    pub(crate) fn wait_closed(&self, time: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !state.closed, time);
        state.closed
    }

    /// Drops all queued messages. They are outdated once there is a connection again, and Raft
    /// sends new ones.
    pub(crate) fn drop_queued(&self) {
        self.metrics.dropped.inc_by(self.outbox.clear() as u64);
        self.metrics.waiting.set(0.0);
    }

    /// Closes the lane and wakes the link's thread.
    pub(crate) fn close(&self) {
        self.outbox.close();
        let mut state = self.state.lock();
        state.closed = true;
        state.open = None;
        self.changed.notify_all();
    }

    /// Sends as much as the stream accepts now. If another thread is already doing so, that thread
    /// repeats its pass, and this call returns at once.
    pub(crate) fn pump(self: &Arc<Self>) {
        if self.calls.fetch_add(1, Ordering::SeqCst) > 0 {
            return;
        }
        let mut seen = 1;
        loop {
            self.pump_once();
            // If there were more calls during the pass, one more pass serves them all.
            match self.calls.compare_exchange(seen, 0, Ordering::SeqCst, Ordering::SeqCst) {
                Ok(_) => return,
                Err(now) => seen = now,
            }
        }
    }

    fn pump_once(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        let Some(open) = &mut state.open else {
            if self.outbox.len() > 0 && state.event.is_none() {
                self.notify(&mut state, LaneEvent::StreamWanted);
            }
            return;
        };
        let waker = Waker::from(Arc::clone(self));
        match self.send_frames(open, &mut Context::from_waker(&waker)) {
            Ok(false) => {}
            Ok(true) => self.notify(&mut state, LaneEvent::Delivered),
            Err(_) => {
                // Put the frame in flight first on the next stream. Raft tolerates duplicates.
                let in_flight = std::mem::take(&mut open.in_flight);
                let delivered = open.delivered;
                open.sender.cancel();
                state.open = None;
                self.outbox.put_back(in_flight);
                self.notify(&mut state, LaneEvent::Broken { delivered });
            }
        }
    }

    /// Sends queued messages until the stream accepts no more. Returns whether the stream's first
    /// frame was sent during this call.
    fn send_frames(
        &self,
        open: &mut OpenStream,
        context: &mut Context<'_>,
    ) -> Result<bool, grpcio::Error> {
        let mut first = false;
        loop {
            match Pin::new(&mut open.sender).poll_ready(context) {
                Poll::Pending => return Ok(first),
                Poll::Ready(ready) => ready?,
            }
            if !open.in_flight.is_empty() {
                self.metrics.messages.inc_by(open.in_flight.len() as u64);
                self.metrics
                    .bytes
                    .inc_by(open.in_flight.iter().map(|message| message.len() as u64).sum());
                open.in_flight.clear();
                first |= !std::mem::replace(&mut open.delivered, true);
            }
            if self.raft_slot.barred(self.to) {
                // These messages were queued before the peer was refused.
                self.drop_queued();
            }
            let Some(messages) = self.outbox.take() else { return Ok(first) };
            let mut frame = RaftFrame::new();
            if let Some(hello) = open.hello.take() {
                frame.set_hello(hello);
            }
            frame.set_messages(messages.iter().map(|message| message.to_vec()).collect());
            open.in_flight = messages;
            self.metrics.waiting.set(self.outbox.len() as f64);
            Pin::new(&mut open.sender).start_send((frame, WriteFlags::default()))?;
        }
    }

    fn notify(&self, state: &mut State, event: LaneEvent) {
        state.event = Some(event);
        self.changed.notify_all();
    }
}

impl Wake for Lane {
    /// gRPC calls this when a frame was sent or the stream ended.
    fn wake(self: Arc<Self>) {
        self.pump();
    }
}
