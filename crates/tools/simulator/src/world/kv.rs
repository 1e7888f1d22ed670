//! Runs the clients of keys.

use super::World;
use crate::calls::{Caller, Response};

impl World {
    pub(super) fn wake_kv_client(&mut self, client: usize) {
        if let Some(call) =
            self.kv_clients[client].wake(self.now_us, &self.known, &mut self.kv_checks)
        {
            self.send_call(Caller::Kv(client), call);
        }
        self.enqueue_kv_client(client);
    }

    pub(super) fn answer_kv_client(&mut self, client: usize, number: u64, response: &Response) {
        match self.kv_clients[client].handle_response(
            self.now_us,
            number,
            response,
            &mut self.kv_checks,
        ) {
            Some(Ok(what)) => self.count(what),
            Some(Err(violation)) => self.checks.add_violation(violation),
            None => {}
        }
        self.enqueue_kv_client(client);
    }

    fn enqueue_kv_client(&mut self, client: usize) {
        if let Some(at) = self.kv_clients[client].wake_us() {
            self.enqueue_wake(Caller::Kv(client), at.max(self.now_us + 1));
        }
    }

    /// Describes a client of keys that hasn't finished, or a lease that hasn't ended.
    pub(super) fn unfinished_kv(&self) -> Option<String> {
        match self.kv_clients.iter().position(|client| client.wake_us().is_some()) {
            Some(client) => Some(format!("client {client} of keys has not finished")),
            None => self
                .kv_checks
                .open_lease()
                .map(|lease| format!("lease {lease} of keys has not ended")),
        }
    }
}
