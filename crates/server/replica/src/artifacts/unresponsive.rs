//! Remembers which peers failed to send or receive a fragment lately.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use crate::limits::UNRESPONSIVE_PEER_MS;

/// Peers with a recent failure. They are tried last, so that a dead replica does not slow down
/// every upload.
#[derive(Debug, Default)]
pub(crate) struct UnresponsivePeers {
    since_ms: Mutex<BTreeMap<u64, u64>>,
}

impl UnresponsivePeers {
    /// Remembers a failure.
    pub(crate) fn note(&self, node: u64, now_ms: u64) {
        self.since_ms.lock().insert(node, now_ms);
    }

    /// Called after a success.
    pub(crate) fn forget(&self, node: u64) {
        self.since_ms.lock().remove(&node);
    }

    /// Moves peers with a failure in the last `UNRESPONSIVE_PEER_MS` behind the others.
    pub(crate) fn move_last(&self, candidates: &mut [u64], now_ms: u64) {
        let unresponsive = self.list(now_ms);
        candidates.sort_by_key(|node| unresponsive.contains(node));
    }

    /// Returns the peers with a failure in the last `UNRESPONSIVE_PEER_MS`.
    pub(crate) fn list(&self, now_ms: u64) -> BTreeSet<u64> {
        let since = self.since_ms.lock();
        let fresh =
            since.iter().filter(|(_, at)| now_ms.saturating_sub(**at) < UNRESPONSIVE_PEER_MS);
        fresh.map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unresponsive_peer_is_asked_last_for_a_while() {
        let peers = UnresponsivePeers::default();
        peers.note(2, 1_000);
        let mut candidates = [1, 2, 3];
        peers.move_last(&mut candidates, 1_000 + UNRESPONSIVE_PEER_MS - 1);
        assert_eq!(candidates, [1, 3, 2]);
        let mut candidates = [1, 2, 3];
        peers.move_last(&mut candidates, 1_000 + UNRESPONSIVE_PEER_MS);
        assert_eq!(candidates, [1, 2, 3]);
        peers.note(2, 5_000);
        peers.forget(2);
        peers.move_last(&mut candidates, 5_000);
        assert_eq!(candidates, [1, 2, 3]);
    }
}
