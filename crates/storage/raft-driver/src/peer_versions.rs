//! The cluster versions that the other replicas support. The transport reports them, and the
//! embedding program reads them.
//!
//! Each stream to another replica begins with the newest cluster version that the sender supports.
//! The report counts while the stream is open. A replica that is too old is refused, and gets no
//! more messages. Nothing here is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::types::NodeId;

#[derive(Default)]
struct Streams {
    /// Number of the newest stream.
    last: u64,
    /// The reported version by node and number of the stream.
    reported: BTreeMap<(NodeId, u64), u64>,
    /// Nodes that were refused and not accepted since.
    refused: BTreeSet<NodeId>,
}

impl Streams {
    /// Returns the versions that `node` reported on its open streams.
    fn reported_by(&self, node: NodeId) -> impl Iterator<Item = u64> + '_ {
        self.reported.range((node, 0)..=(node, u64::MAX)).map(|(_, version)| *version)
    }
}

struct Shared {
    streams: Mutex<Streams>,
    /// Version of the replicated state here.
    current: AtomicU64,
    /// Whether `Streams::refused` has any node. It is read for each message that is sent.
    any_refused: AtomicBool,
    on_change: Box<dyn Fn() + Send + Sync>,
}

/// The cluster versions that other replicas support. Clones share it.
#[derive(Clone)]
pub struct PeerVersions {
    shared: Arc<Shared>,
}

/// Keeps a reported version valid. Drop it when the stream ends.
pub struct VersionGuard {
    versions: PeerVersions,
    key: (NodeId, u64),
}

impl PeerVersions {
    /// `on_change` is called whenever a stream begins or ends. It must not block.
    pub fn new(on_change: impl Fn() + Send + Sync + 'static) -> Self {
        let shared = Shared {
            streams: Mutex::default(),
            current: AtomicU64::new(0),
            any_refused: AtomicBool::new(false),
            on_change: Box::new(on_change),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Records the version that `node` reports on a new stream. The node was accepted.
    pub fn register(&self, node: NodeId, version: u64) -> VersionGuard {
        let key = {
            let mut streams = self.shared.streams.lock();
            streams.last += 1;
            let key = (node, streams.last);
            streams.reported.insert(key, version);
            streams.refused.remove(&node);
            self.shared.any_refused.store(!streams.refused.is_empty(), Ordering::Relaxed);
            key
        };
        (self.shared.on_change)();
        VersionGuard { versions: self.clone(), key }
    }

    /// Records that a stream of `node` was refused because its program doesn't support the current
    /// version.
    pub fn mark_refused(&self, node: NodeId) {
        let mut streams = self.shared.streams.lock();
        streams.refused.insert(node);
        self.shared.any_refused.store(true, Ordering::Relaxed);
    }

    /// Whether `node` was refused and must get no messages. An open stream counts more than a
    /// refusal, because another process could have used the node's id.
    pub fn is_refused(&self, node: NodeId) -> bool {
        if !self.shared.any_refused.load(Ordering::Relaxed) {
            return false;
        }
        let streams = self.shared.streams.lock();
        streams.refused.contains(&node) && streams.reported_by(node).next().is_none()
    }

    /// Returns the cluster version of the state that is applied here. A replica that supports only
    /// older versions must be refused.
    pub fn current(&self) -> u64 {
        self.shared.current.load(Ordering::Relaxed)
    }

    /// Sets the version of the applied state. Called by the apply thread.
    pub fn set_current(&self, version: u64) {
        self.shared.current.store(version, Ordering::Relaxed);
    }

    /// Returns the version that `node` supports, or `None` if it has no open stream to this
    /// replica. Of several streams the lowest version counts, because some may belong to an earlier
    /// process.
    pub fn reported_by(&self, node: NodeId) -> Option<u64> {
        self.shared.streams.lock().reported_by(node).min()
    }
}

impl Drop for VersionGuard {
    fn drop(&mut self) {
        self.versions.shared.streams.lock().reported.remove(&self.key);
        (self.versions.shared.on_change)();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_replica_stays_refused_until_it_is_accepted() {
        let versions = PeerVersions::new(|| ());
        assert!(!versions.is_refused(2));
        versions.mark_refused(2);
        versions.mark_refused(3);
        assert!(versions.is_refused(2) && versions.is_refused(3) && !versions.is_refused(4));
        let _accepted = versions.register(2, 2);
        assert!(!versions.is_refused(2) && versions.is_refused(3));
    }

    #[test]
    fn an_open_stream_counts_more_than_a_refusal() {
        let versions = PeerVersions::new(|| ());
        let stream = versions.register(2, 2);
        versions.mark_refused(2);
        assert!(!versions.is_refused(2), "another process may have used its id");
        drop(stream);
        assert!(versions.is_refused(2), "the refused process may be the right one");
        let _again = versions.register(2, 2);
        assert!(!versions.is_refused(2));
    }
}
