//! Remembers which node uses which connection.
//!
//! A worker without leases names its node in heartbeats and polls, but not in reports and requests
//! for a model. Those are attributed to the node that used the connection before.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

use crate::limits;

/// Node ids by connection. Forgets the oldest connection first.
#[derive(Default)]
pub(crate) struct Connections {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    nodes: BTreeMap<String, String>,
    /// Connections, oldest first.
    order: VecDeque<String>,
}

impl Connections {
    /// Notes that a node uses a connection. Ignores "", the connection of forwarded calls.
    pub(crate) fn note(&self, connection: &str, node_id: &str) {
        if connection.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        if state.nodes.insert(connection.to_owned(), node_id.to_owned()).is_none() {
            state.order.push_back(connection.to_owned());
        }
        if state.order.len() > limits::CONNECTIONS_MAX
            && let Some(oldest) = state.order.pop_front()
        {
            state.nodes.remove(&oldest);
        }
    }

    /// Returns "" if the connection is unknown.
    pub(crate) fn node_id(&self, connection: &str) -> String {
        let state = self.state.lock();
        state.nodes.get(connection).cloned().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_connection_is_forgotten_first() {
        let connections = Connections::default();
        connections.note("a:1", "w1");
        connections.note("b:2", "w2");
        connections.note("a:1", "w3");
        assert_eq!(
            (connections.node_id("a:1").as_str(), connections.node_id("b:2").as_str()),
            ("w3", "w2")
        );
        assert_eq!(connections.node_id("c:3"), "");
        for number in 0..limits::CONNECTIONS_MAX - 1 {
            connections.note(&format!("n:{number}"), "w");
        }
        assert_eq!(connections.node_id("a:1"), "", "the oldest is forgotten");
        assert_eq!(connections.node_id("b:2"), "w2");
    }
}
