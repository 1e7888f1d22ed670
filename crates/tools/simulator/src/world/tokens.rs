//! Runs the client of tokens, until the faults end.

use super::World;
use crate::calls::{Caller, Response};

impl World {
    pub(super) fn wake_token_client(&mut self) {
        if self.healing {
            return;
        }
        if let Some(call) = self.token_client.wake(self.now_us, &self.known) {
            self.send_call(Caller::Token, call);
        }
        self.enqueue_wake(Caller::Token, self.token_client.wake_us);
    }

    pub(super) fn answer_token_client(&mut self, number: u64, response: &Response) {
        match self.token_client.handle_response(self.now_us, number, response) {
            Some(Ok(what)) => self.count(what),
            Some(Err(violation)) => self.checks.add_violation(violation),
            None => {}
        }
        self.enqueue_wake(Caller::Token, self.token_client.wake_us);
    }
}
