//! Opens the stream of Raft messages to one peer, on its own thread. The messages themselves go
//! through the lane.
//!
//! When a stream breaks, the link opens another one at the address that the book has by then. The
//! frame that was in flight is sent again on the new stream, since Raft tolerates duplicates. If no
//! stream can be opened, queued messages are dropped and Raft learns that the peer is unreachable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use futures::executor::block_on;
use grpcio::{CallOption, Client, ClientCStreamReceiver, RpcStatusCode};
use raftgrid_grpc::core_log::explained;
use raftgrid_grpc::sink::{OpenStream, RequestSink};
use raftgrid_raft_driver::NodeId;
use raftgrid_transport_proto::{RaftDone, RaftFrame};
use slog::{Logger, info, warn};

use crate::address_book::AddressBook;
use crate::dialer::Dialer;
use crate::handshake::Identity;
use crate::lane::{Lane, LaneEvent};
use crate::limits;
use crate::methods::PEER_RAFT;
use crate::raft::RaftSlot;

/// The state of a link's thread.
pub(crate) struct Link {
    pub(crate) dialer: Dialer,
    pub(crate) identity: Identity,
    pub(crate) to: NodeId,
    pub(crate) book: Arc<AddressBook>,
    pub(crate) raft_slot: RaftSlot,
    pub(crate) lane: Arc<Lane>,
    pub(crate) logger: Logger,
}

/// An open stream, as seen by the link's thread.
struct Stream {
    receiver: ClientCStreamReceiver<RaftDone>,
    connection: Connection,
}

/// A connection that is open or being set up.
struct Connection {
    client: Client,
    address: String,
    /// Generation of the certificates.
    generation: u64,
    since: Instant,
}

impl Link {
    /// Body of the thread `peer-<node>`. Returns when the lane is closed.
    pub(crate) fn run(self) {
        let mut stream: Option<Stream> = None;
        let mut connecting: Option<Connection> = None;
        let mut reporter = StateReporter::default();
        let mut failures = 0;
        loop {
            let failed = match self.lane.next_event() {
                LaneEvent::Closed => break,
                LaneEvent::Delivered => {
                    reporter.report(&self, &LinkState::Working);
                    failures = 0;
                    continue;
                }
                LaneEvent::StreamWanted => match self.open(&mut connecting) {
                    Ok((sender, opened)) => {
                        stream = Some(opened);
                        self.lane.install(sender, self.dialer.hello(&self.identity, self.to));
                        continue;
                    }
                    Err(broken) => broken,
                },
                LaneEvent::Broken { delivered } => match self.end_state(stream.take()) {
                    // The stream worked for a while, so retry the frame in flight on a new stream
                    // at once.
                    LinkState::Broken(_) if delivered => {
                        self.lane.pump();
                        continue;
                    }
                    state => state,
                },
            };
            reporter.report(&self, &failed);
            if matches!(failed, LinkState::Refused(_)) {
                // A peer that refuses gets the longest pause at once.
                failures = u32::MAX;
            }
            self.lane.drop_queued();
            if self.lane.wait_closed(limits::RECONNECT_BACKOFF.delay(failures)) {
                break;
            }
            failures = failures.saturating_add(1);
            self.lane.pump();
        }
    }

    /// Returns how the stream ended. A peer that refuses this replica says why in the call's
    /// status.
    fn end_state(&self, stream: Option<Stream>) -> LinkState {
        let ended = stream.map(|stream| (block_on(stream.receiver), stream.connection));
        match ended {
            Some((Err(grpcio::Error::RpcFailure(status)), connection))
                if status.code() == RpcStatusCode::FAILED_PRECONDITION =>
            {
                // Another replica may have this address now.
                self.book.failed(self.to, &connection.address);
                LinkState::Refused(status.message().to_owned())
            }
            Some((Err(grpcio::Error::RpcFailure(status)), connection))
                if status.code() == RpcStatusCode::UNIMPLEMENTED =>
            {
                // The peer still starts, or this isn't a Raft port. A client port has the same
                // certificate.
                self.book.failed(self.to, &connection.address);
                LinkState::Broken(String::new())
            }
            // The status only says that the peer is gone. The next attempt to connect finds the
            // cause.
            _ => LinkState::Broken(String::new()),
        }
    }

    /// Opens a stream, or returns the state of the broken link. A connection that takes longer,
    /// because the peer is far away, is kept in `connecting` for the next call.
    fn open(
        &self,
        connecting: &mut Option<Connection>,
    ) -> Result<(RequestSink<RaftFrame>, Stream), LinkState> {
        let address = self
            .book
            .get(self.to)
            .ok_or_else(|| LinkState::Broken("its address is not known".to_owned()))?;
        let generation = self.dialer.generation();
        let kept = connecting
            .take()
            .filter(|kept| kept.address == address && kept.generation == generation);
        let connection = kept.unwrap_or_else(|| {
            let client = Client::new(self.dialer.channel(self.to, &address));
            Connection { client, address, generation, since: Instant::now() }
        });
        if block_on(connection.client.channel().wait_for_connected(limits::CONNECT_TIMEOUT)) {
            let opened = connection.client.open_upload(&PEER_RAFT, CallOption::default());
            let (sender, receiver) =
                opened.map_err(|error| LinkState::Broken(error.to_string()))?;
            return Ok((sender, Stream { receiver, connection }));
        }
        let reason = connect_failure(&connection.client);
        if reason.is_empty() && connection.since.elapsed() < limits::CONNECT_TIME_MAX {
            *connecting = Some(connection);
        } else {
            self.book.failed(self.to, &connection.address);
        }
        Err(LinkState::Broken(reason))
    }
}

/// Finds out why a connection could not be set up: a call on it fails at once with the reason.
/// Returns "" if the reason is unknown.
fn connect_failure(client: &Client) -> String {
    let option = CallOption::default().timeout(limits::REASON_TIMEOUT);
    let Ok((mut sender, receiver)) = client.open_upload(&PEER_RAFT, option) else {
        return String::new();
    };
    let ended = block_on(receiver);
    sender.cancel();
    match ended {
        Err(grpcio::Error::RpcFailure(status)) if status.code() == RpcStatusCode::UNAVAILABLE => {
            explained(status.message())
        }
        // The connection is still being set up.
        _ => String::new(),
    }
}

enum LinkState {
    Working,
    /// The stream broke or could not be opened. The reason is "" if unknown.
    Broken(String),
    /// The peer refused this replica, for this reason.
    Refused(String),
}

/// Reports the state of the link to Raft and to the log. Only changes are logged.
#[derive(Default)]
struct StateReporter {
    down: bool,
    /// Reasons that were logged since the peer became unreachable.
    reasons: BTreeSet<String>,
    refused: Option<String>,
    last_report: Option<Instant>,
}

impl StateReporter {
    fn report(&mut self, link: &Link, state: &LinkState) {
        match state {
            LinkState::Working if self.down && self.refused.is_none() => {
                info!(link.logger, "peer is reachable again"; "to" => link.to);
                self.down = false;
                self.reasons.clear();
            }
            LinkState::Working => {}
            LinkState::Broken(reason) => {
                let is_new = !reason.is_empty() && self.reasons.len() < limits::REASONS_LOGGED_MAX;
                let is_new = is_new && self.reasons.insert(reason.clone());
                if !self.down || is_new {
                    info!(
                        link.logger,
                        "peer is not reachable";
                        "to" => link.to,
                        "reason" => reason
                    );
                }
                self.refused = None;
                self.down = true;
            }
            LinkState::Refused(reason) => {
                if self.refused.as_ref() != Some(reason) {
                    warn!(
                        link.logger,
                        "peer refuses this replica";
                        "to" => link.to,
                        "reason" => reason
                    );
                    self.refused = Some(reason.clone());
                }
                self.down = true;
            }
        }
        let failed = !matches!(state, LinkState::Working);
        if failed
            && self
                .last_report
                .is_none_or(|last_report| last_report.elapsed() >= limits::UNREACHABLE_PAUSE)
        {
            self.last_report = Some(Instant::now());
            link.raft_slot.unreachable(link.to);
        }
    }
}
