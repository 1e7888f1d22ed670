//! Follows replicas that have moved, with hints from gossip.
//!
//! A hint may be false. So the worker looks at one only after all known endpoints have failed, and
//! uses it only after a replica has answered there.

use std::sync::Arc;
use std::time::Duration;

use grpcio::Environment;
use parking_lot::Mutex;
use raftgrid_client::{Client, ClientConfig, ClientError};
use raftgrid_proto::v1::StateRequest;
use raftgrid_rpc::methods::CLUSTER_STATE;

use crate::limits::HINT_TIMEOUT;

/// Returns addresses (host:port) that may be client ports of replicas. Never waits.
pub type Hints = Arc<dyn Fn() -> Vec<String> + Send + Sync>;

pub(crate) struct Discovery {
    hints: Hints,
    env: Arc<Environment>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Heartbeats that failed since the last answer or the last hint.
    failures: usize,
    /// Hints take turns, so that a false one doesn't hide the others.
    hints_tried: usize,
    /// The endpoints of the last answer.
    current: Option<Vec<String>>,
}

impl Discovery {
    pub(crate) fn new(hints: Hints, env: Arc<Environment>) -> Self {
        Self { hints, env, state: Mutex::default() }
    }

    /// Returns the endpoint that last answered a heartbeat, and the replicas that it named.
    pub(crate) fn current(&self) -> Option<Vec<String>> {
        self.state.lock().current.clone()
    }

    pub(crate) fn on_answer(&self, endpoint: String, replicas: &[String]) {
        let mut current = vec![endpoint.clone()];
        current.extend(replicas.iter().filter(|replica| **replica != endpoint).cloned());
        let mut state = self.state.lock();
        state.failures = 0;
        state.current = Some(current);
    }

    /// Call it when a heartbeat of `client` has failed after `waited`. Returns a new address at
    /// which a replica answers. Blocks for at most `HINT_TIMEOUT`.
    pub(crate) fn on_failure(&self, client: &Client, waited: Duration) -> Option<String> {
        let known = client.endpoints();
        // A heartbeat that joins retries at all endpoints, until the client's timeout is near.
        let failures = if waited >= client.config().timeout / 2 { known.len() } else { 1 };
        self.next_hint(&known, failures).filter(|hint| self.is_replica(client.config(), hint))
    }

    fn next_hint(&self, known: &[String], failures: usize) -> Option<String> {
        let mut hints = (self.hints)();
        hints.retain(|hint| !known.contains(hint));
        let mut state = self.state.lock();
        state.failures += failures;
        if state.failures < known.len() || hints.is_empty() {
            return None;
        }
        let at = state.hints_tried % hints.len();
        state.failures = 0;
        state.hints_tried += 1;
        Some(hints.swap_remove(at))
    }

    /// Calls without a token. A refusal is enough: with TLS, it comes after the check of the
    /// certificate.
    fn is_replica(&self, config: &ClientConfig, address: &str) -> bool {
        let config = ClientConfig { trust: config.trust.clone(), ..ClientConfig::new([address]) };
        let answer = Client::with_environment(config, self.env.clone()).and_then(|client| {
            client.call_on(address, &CLUSTER_STATE, &StateRequest::new(), HINT_TIMEOUT)
        });
        matches!(answer, Ok(_) | Err(ClientError::Denied(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discovery(hints: &'static [&'static str]) -> Discovery {
        let hints: Hints = Arc::new(move || -> Vec<String> {
            hints.iter().map(|hint| (*hint).to_owned()).collect()
        });
        Discovery::new(hints, raftgrid_rpc::environment("test"))
    }

    #[test]
    fn new_hints_take_turns_after_all_known_endpoints_have_failed() {
        let discovery = discovery(&["a:1", "x:1", "y:1"]);
        let known = ["a:1".to_owned(), "b:1".to_owned()];
        let fail = || discovery.next_hint(&known, 1).unwrap_or_default();
        assert_eq!([fail(), fail(), fail(), fail(), fail()], ["", "x:1", "", "y:1", ""]);
        discovery.on_answer("b:1".to_owned(), &known);
        assert_eq!(fail(), "", "an answer starts the count again");
        assert_eq!(discovery.current().expect("there was an answer"), ["b:1", "a:1"]);
    }

    #[test]
    fn a_hint_at_which_no_replica_answers_is_not_used() {
        let client = Client::new(ClientConfig::new(["a:1"])).expect("the endpoint is valid");
        assert_eq!(discovery(&["127.0.0.1:1"]).on_failure(&client, Duration::ZERO), None);
    }
}
