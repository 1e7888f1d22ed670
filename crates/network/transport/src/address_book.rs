//! The addresses of the other replicas. Connections look them up each time they are opened, so a
//! replica that moved is found at once.
//!
//! A replica may be known under several addresses, for example when it moved while this one was
//! down. The newest information counts, and the others are tried when it leads nowhere.
//! Hints from gossip come last, and never replace an address that hasn't failed.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_raft_driver::NodeId;

use crate::limits::HINTS_MAX;

/// Returns addresses that may be the Raft port of a replica, the most likely first. Never waits.
pub type Hints = Arc<dyn Fn(NodeId) -> Vec<String> + Send + Sync>;

/// Maps node ids to the host:port of their Raft ports.
#[derive(Default)]
pub struct AddressBook {
    entries: Mutex<BTreeMap<NodeId, Entry>>,
    hints: Option<Hints>,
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
    /// The address in use, if others have led nowhere since the last change.
    fallback: String,
}

impl Entry {
    fn known(&self) -> impl Iterator<Item = &String> {
        [&self.announced, &self.recorded, &self.configured]
            .into_iter()
            .filter(|address| !address.is_empty())
    }

    fn address(&self) -> Option<&String> {
        Some(&self.fallback).filter(|address| !address.is_empty()).or_else(|| self.known().next())
    }

    /// Moves on to the next address. After the last one comes the first.
    fn advance(&mut self, hints: &[String]) {
        let mut all: Vec<&String> = Vec::new();
        for address in self.known().chain(hints.iter().take(HINTS_MAX)) {
            if !all.contains(&address) {
                all.push(address);
            }
        }
        let next =
            all.iter().position(|address| Some(*address) == self.address()).map_or(0, |at| at + 1);
        self.fallback =
            all.get(next).or(all.first()).map_or_else(String::new, |address| (*address).clone());
    }
}

impl AddressBook {
    /// Creates a book with the addresses in this replica's settings.
    pub fn new(entries: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        let entry = |(node, configured)| (node, Entry { configured, ..Entry::default() });
        Self { entries: Mutex::new(entries.into_iter().map(entry).collect()), hints: None }
    }

    /// Also tries these addresses. The handshake decides whether the replica is really there.
    pub fn with_hints(mut self, hints: Option<Hints>) -> Self {
        self.hints = hints;
        self
    }

    fn hints_for(&self, node: NodeId) -> Vec<String> {
        self.hints.as_ref().map_or_else(Vec::new, |hints| hints(node))
    }

    pub fn get(&self, node: NodeId) -> Option<String> {
        let mut entries = self.entries.lock();
        let entry = entries.entry(node).or_default();
        if entry.address().is_none() {
            entry.advance(&self.hints_for(node));
        }
        entry.address().cloned()
    }

    /// Sets the recorded address of `node`. Existing connections are kept. An address that `node`
    /// announced since the last change of the record stays in force.
    pub fn set(&self, node: NodeId, address: String) {
        let mut entries = self.entries.lock();
        let entry = entries.entry(node).or_default();
        if entry.recorded != address {
            entry.recorded = address;
            entry.announced = String::new();
            entry.fallback = String::new();
        }
    }

    /// Takes over the address that `node` itself announced. If it wasn't `configured` for other
    /// replicas, it counts only if no address is known: a joining replica knows only some of the
    /// others, but must answer whichever of them leads.
    pub fn learn(&self, node: NodeId, address: &str, configured: bool) {
        let mut entries = self.entries.lock();
        let entry = entries.entry(node).or_default();
        // It has just called from there, so earlier failures at this address no longer count.
        if !address.is_empty() && (configured || entry.known().next().is_none()) {
            entry.announced = address.to_owned();
            entry.fallback = String::new();
        }
    }

    /// Call this when `node` can't be reached at `address`. The next connection tries another
    /// address, if one is known.
    pub fn failed(&self, node: NodeId, address: &str) {
        if let Some(entry) = self.entries.lock().get_mut(&node)
            && entry.address().is_some_and(|current| current == address)
        {
            entry.advance(&self.hints_for(node));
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
        assert_eq!(
            book.get(2).as_deref(),
            Some("recorded:2"),
            "a recorded address takes precedence"
        );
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

    /// If all replicas moved at once, none can tell the others. The settings have the new
    /// addresses.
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

    #[test]
    fn a_hint_is_tried_only_after_a_failure_and_is_kept_while_it_works() {
        let gossip = Arc::new(Mutex::new(vec!["false:1".to_owned(), "new:1".to_owned()]));
        let heard = gossip.clone();
        let hints: Hints = Arc::new(move |_: NodeId| heard.lock().clone());
        let book = AddressBook::new([(1, "old:1".to_owned())]).with_hints(Some(hints));
        assert_eq!(book.get(2).as_deref(), Some("false:1"), "nothing else is known");
        for address in ["old:1", "false:1", "new:1", "old:1", "false:1"] {
            assert_eq!(book.get(1).as_deref(), Some(address));
            book.failed(1, address);
        }
        *gossip.lock() = vec!["other:1".to_owned()];
        assert_eq!(book.get(1).as_deref(), Some("new:1"));
        book.failed(1, "new:1");
        assert_eq!(book.get(1).as_deref(), Some("old:1"));
    }
}
