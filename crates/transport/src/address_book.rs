//! The addresses of the other replicas. Connections look them up each time they are opened, so a
//! replica that moved is found at once.
//!
//! A replica may be known under several addresses, for example when it moved while this one was
//! down. The newest information counts, and the others are tried when it leads nowhere.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use raftgrid_driver::NodeId;

/// Maps node ids to the host:port of their Raft ports.
#[derive(Debug, Default)]
pub struct AddressBook {
    entries: Mutex<BTreeMap<NodeId, Entry>>,
}

/// The addresses of one replica. They are "" if unknown.
#[derive(Debug, Default)]
struct Entry {
    /// From the replica itself, since `recorded` last changed.
    announced: String,
    /// From the replicated state.
    recorded: String,
    /// From the settings of this replica.
    configured: String,
    /// Number of addresses that led nowhere since the last change.
    failed: usize,
}

impl Entry {
    fn address(&self) -> Option<&String> {
        let mut known: Vec<&String> = Vec::new();
        for address in [&self.announced, &self.recorded, &self.configured] {
            if !address.is_empty() && !known.contains(&address) {
                known.push(address);
            }
        }
        known.get(self.failed % known.len().max(1)).copied()
    }
}

impl AddressBook {
    /// Creates a book with the addresses in this replica's settings.
    pub fn new(entries: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        let entry = |(node, configured)| (node, Entry { configured, ..Entry::default() });
        Self { entries: Mutex::new(entries.into_iter().map(entry).collect()) }
    }

    pub fn get(&self, node: NodeId) -> Option<String> {
        self.entries.lock().get(&node)?.address().cloned()
    }

    /// Sets the recorded address of `node`. Existing connections are kept. An address that `node`
    /// announced since the last change of the record stays in force.
    pub fn set(&self, node: NodeId, address: String) {
        let mut entries = self.entries.lock();
        let entry = entries.entry(node).or_default();
        if entry.recorded != address {
            (entry.recorded, entry.announced, entry.failed) = (address, String::new(), 0);
        }
    }

    /// Takes over the address that `node` itself announced. If it wasn't `configured` for other
    /// replicas, it counts only if no address is known: a joining replica knows only some of the
    /// others, but must answer whichever of them leads.
    pub fn learn(&self, node: NodeId, address: &str, configured: bool) {
        let mut entries = self.entries.lock();
        let entry = entries.entry(node).or_default();
        // It has just called from there, so earlier failures at this address no longer count.
        if !address.is_empty() && (configured || entry.address().is_none()) {
            (entry.announced, entry.failed) = (address.to_owned(), 0);
        }
    }

    /// Call this when `node` can't be reached at `address`. The next connection tries another address,
    /// if one is known.
    pub fn failed(&self, node: NodeId, address: &str) {
        if let Some(entry) = self.entries.lock().get_mut(&node) {
            if entry.address().is_some_and(|current| current == address) {
                entry.failed += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_address_takes_precedence_over_the_one_on_which_a_replica_listens() {
        let book = AddressBook::new([(1, "settings:1".to_owned())]);
        book.learn(1, "0.0.0.0:1", false);
        book.learn(2, "", true);
        assert_eq!((book.get(1).as_deref(), book.get(2)), (Some("settings:1"), None));
        book.learn(2, "itself:2", false);
        assert_eq!(book.get(2).as_deref(), Some("itself:2"));
        book.set(2, "recorded:2".to_owned());
        book.learn(2, "itself:2", false);
        assert_eq!(book.get(2).as_deref(), Some("recorded:2"), "a recorded address takes precedence");
    }

    #[test]
    fn a_replica_that_moved_is_found_before_and_after_its_new_address_is_recorded() {
        let book = AddressBook::new([]);
        book.set(1, "old:1".to_owned());
        book.learn(1, "new:1", true);
        assert_eq!(book.get(1).as_deref(), Some("new:1"));
        book.set(1, "old:1".to_owned());
        assert_eq!(book.get(1).as_deref(), Some("new:1"), "the old record says nothing new");
        book.set(1, "newest:1".to_owned());
        assert_eq!(book.get(1).as_deref(), Some("newest:1"), "a later record counts");
    }

    /// If all replicas moved at once, none can tell the others. The settings have the new addresses.
    #[test]
    fn the_address_in_the_settings_is_tried_when_the_recorded_one_leads_nowhere() {
        let book = AddressBook::new([(1, "new:1".to_owned())]);
        book.set(1, "old:1".to_owned());
        assert_eq!(book.get(1).as_deref(), Some("old:1"));
        book.failed(1, "elsewhere:1");
        assert_eq!(book.get(1).as_deref(), Some("old:1"), "only the address in use counts");
        book.failed(1, "old:1");
        assert_eq!(book.get(1).as_deref(), Some("new:1"));
        book.failed(1, "new:1");
        assert_eq!(book.get(1).as_deref(), Some("old:1"), "it takes turns");
    }
}
