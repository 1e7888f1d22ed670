//! Tells a slow transfer from a replica that hangs, whatever the speed of the link.
//!
//! Pings can't do that, because they wait behind the data. So when a step of the transfer takes
//! unusually long, the watchdog calls the replica over the connection for small calls.

use std::time::{Duration, Instant};

use raftgrid_proto::v1::WhoamiRequest;
use raftgrid_rpc::methods::WHOAMI;
use raftgrid_rpc::wait::within;

use crate::call::Client;
use crate::error::ClientError;
use crate::limits::{AGE_PER_PATIENCE, ATTEMPT_TIMEOUT, STALL, SUSPECT_AFTER};

/// Watches one stream.
pub(crate) struct Watchdog<'a> {
    client: &'a Client,
    endpoint: &'a str,
    /// The longest wait for a chunk of the client's previous stream. On a link with long queues,
    /// the call fails too. So the stream after a failure waits longer before it calls.
    inherited: Duration,
    /// The same for this stream.
    longest: Duration,
    began: Instant,
}

impl<'a> Watchdog<'a> {
    pub(crate) fn new(client: &'a Client, endpoint: &'a str) -> Self {
        Self {
            client,
            endpoint,
            inherited: *client.longest_chunk(),
            longest: Duration::ZERO,
            began: Instant::now(),
        }
    }

    /// Like `wait`, for a step that depends only on the link.
    pub(crate) fn wait_for_chunk<F: Future + Unpin>(
        &mut self,
        step: F,
    ) -> Result<F::Output, ClientError> {
        let started = Instant::now();
        let output = self.wait(STALL, step);
        self.longest = self.longest.max(started.elapsed());
        *self.client.longest_chunk() = self.longest;
        output
    }

    /// Waits for a step. Fails with `Unavailable` after `timeout`, or if the replica doesn't
    /// answer.
    pub(crate) fn wait<F: Future + Unpin>(
        &self,
        timeout: Duration,
        mut step: F,
    ) -> Result<F::Output, ClientError> {
        let started = Instant::now();
        let usual = SUSPECT_AFTER.max(2 * self.longest.max(self.inherited));
        let mut is_silent = false;
        let mut silent_since = None;
        loop {
            let left =
                if is_silent { Duration::ZERO } else { timeout.saturating_sub(started.elapsed()) };
            if let Some(output) = within(usual.max(started.elapsed() / 2).min(left), &mut step) {
                return Ok(output);
            }
            if left.is_zero() {
                // After an outage, TCP may wait long before it sends again on the old connection.
                self.client.forget_bulk_stub(self.endpoint);
                let cause = format!("no progress for {} s", started.elapsed().as_secs());
                return Err(ClientError::unavailable(self.endpoint, cause));
            }
            let asked = Instant::now();
            // Any answer will do, also a refusal.
            let answer =
                self.client.call_on(self.endpoint, &WHOAMI, &WhoamiRequest::new(), ATTEMPT_TIMEOUT);
            let has_failed =
                matches!(answer, Err(ClientError::Unavailable { .. } | ClientError::Deadline(_)));
            silent_since = has_failed.then(|| silent_since.unwrap_or(asked));
            is_silent =
                silent_since.is_some_and(|since| since.elapsed() >= patience(self.began.elapsed()));
        }
    }
}

/// Returns how long a replica may be silent. The older a transfer is, the more its end would waste.
fn patience(age: Duration) -> Duration {
    (age.saturating_sub(STALL) / AGE_PER_PATIENCE).min(STALL)
}
