//! The driver's `Transport`: queues messages for each peer and sends snapshots on their own
//! threads. Never blocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use raftgrid_raft_driver::{Message, NodeId, Transport};
use raftgrid_telemetry::Registry;
use slog::warn;

use crate::address_book::AddressBook;
use crate::config::TransportConfig;
use crate::dialer::Dialer;
use crate::lane::Lane;
use crate::limits;
use crate::link::Link;
use crate::metrics::{LinkMetrics, Metrics};
use crate::raft::RaftSlot;
use crate::snapshot_send::{SnapshotReport, send_snapshot};
use crate::snapshots::SnapshotFiles;

struct Peer {
    lane: Arc<Lane>,
    metrics: LinkMetrics,
    last_drop_report: Option<Instant>,
}

/// Sends Raft messages and snapshots to the other replicas.
pub struct PeerTransport {
    dialer: Dialer,
    config: TransportConfig,
    book: Arc<AddressBook>,
    raft_slot: RaftSlot,
    snapshots: Arc<dyn SnapshotFiles>,
    peers: BTreeMap<NodeId, Peer>,
    sending: Arc<AtomicUsize>,
    metrics: Metrics,
}

impl PeerTransport {
    /// Creates a transport without connections. Reports go to the replica in `raft_slot`.
    pub fn new(
        dialer: impl Into<Dialer>,
        config: TransportConfig,
        book: Arc<AddressBook>,
        raft_slot: RaftSlot,
        snapshots: Arc<dyn SnapshotFiles>,
    ) -> Self {
        let sending = Arc::new(AtomicUsize::new(0));
        let dialer = dialer.into();
        let peers = BTreeMap::new();
        Self {
            dialer,
            config,
            book,
            raft_slot,
            snapshots,
            peers,
            sending,
            metrics: Metrics::default(),
        }
    }

    /// Registers the transport's metrics in `registry`.
    pub fn with_metrics(mut self, registry: &Registry) -> Self {
        self.metrics = Metrics::new(registry);
        self
    }

    /// Returns the peer's lane. The first call for a peer starts its link thread.
    fn peer(&mut self, to: NodeId) -> Option<&mut Peer> {
        if !self.peers.contains_key(&to) {
            if self.peers.len() >= limits::PEERS_MAX {
                return None;
            }
            let metrics = self.metrics.link(to);
            let lane = Lane::new(to, self.raft_slot.clone(), metrics.clone());
            let link = Link {
                dialer: self.dialer.clone(),
                identity: self.config.identity.clone(),
                to,
                book: self.book.clone(),
                raft_slot: self.raft_slot.clone(),
                lane: lane.clone(),
                logger: self.config.logger.clone(),
            };
            std::thread::Builder::new()
                .name(format!("peer-{to}"))
                .spawn(move || link.run())
                .ok()?;
            self.peers.insert(to, Peer { lane, metrics, last_drop_report: None });
        }
        self.peers.get_mut(&to)
    }

    fn dropped(&mut self, to: NodeId) {
        let raft_slot = self.raft_slot.clone();
        let Some(peer) = self.peers.get_mut(&to) else { return raft_slot.unreachable(to) };
        peer.metrics.dropped.inc();
        if peer.last_drop_report.is_none_or(|last| last.elapsed() >= limits::UNREACHABLE_PAUSE) {
            peer.last_drop_report = Some(Instant::now());
            raft_slot.unreachable(to);
        }
    }

    fn snapshot(&self, message: Message) {
        // If this function returns early, dropping the report tells Raft that the snapshot failed.
        let report = SnapshotReport::new(self.raft_slot.clone(), message.to, self.sending.clone());
        if self.sending.fetch_add(1, Ordering::AcqRel) >= limits::SNAPSHOTS_SENT_MAX {
            warn!(
                self.config.logger,
                "snapshot not sent, too many are in progress";
                "to" => message.to
            );
            return;
        }
        if self.raft_slot.barred(message.to) {
            return;
        }
        let dialer = self.dialer.clone();
        let config = self.config.clone();
        let book = self.book.clone();
        let files = self.snapshots.clone();
        let metrics = self.metrics.clone();
        let body =
            move || send_snapshot(&dialer, &config, &book, &*files, message, &metrics, report);
        if let Err(error) = std::thread::Builder::new().name("peer-snapshot".to_owned()).spawn(body)
        {
            warn!(self.config.logger, "failed to start a thread for a snapshot"; "error" => %error);
        }
    }
}

impl Transport for PeerTransport {
    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            if message.snapshot.is_some() {
                self.snapshot(message);
                continue;
            }
            let to = message.to;
            let queued = self.peer(to).is_some_and(|peer| peer.lane.send(message.data));
            if !queued {
                self.dropped(to);
            }
        }
    }
}

impl Drop for PeerTransport {
    fn drop(&mut self) {
        self.peers.values().for_each(|peer| peer.lane.close());
    }
}
