//! Keeps a request that crashes replicas away from the rest of them.
//!
//! One lost connection is what any crash looks like, so the request goes to another replica. If the
//! same happens there, it goes only to those two for a while.

use std::time::Instant;

use crate::error::ClientError;
use crate::limits::SUSPICION_TIME;

/// What gRPC says about a connection that has ended during a call.
const BROKEN: [&str; 4] = ["Socket closed", "Connection reset", "Broken pipe", "Stream removed"];

/// The replicas that have vanished while they had one request.
#[derive(Default)]
pub(crate) struct Suspects {
    endpoints: Vec<(String, Instant)>,
}

impl Suspects {
    pub(crate) fn note(&mut self, endpoint: &str, error: &ClientError) {
        let ClientError::Unavailable { cause, .. } = error else { return };
        let has_broken = BROKEN.iter().any(|words| cause.contains(words))
            && !cause.contains("failed to connect");
        if has_broken && self.endpoints.iter().all(|(known, _)| known != endpoint) {
            self.endpoints.push((endpoint.to_owned(), Instant::now()));
        }
    }

    /// Returns the endpoint that the attempt with this number must use, if it has no choice.
    pub(crate) fn required(&mut self, attempt: usize) -> Option<String> {
        self.endpoints.retain(|(_, since)| since.elapsed() < SUSPICION_TIME);
        (self.endpoints.len() == 2).then(|| self.endpoints[attempt % 2].0.clone())
    }
}
