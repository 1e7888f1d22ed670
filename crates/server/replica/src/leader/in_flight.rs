//! Remembers which attempts polls have returned lately. They are not returned again while the
//! worker starts them.

use std::collections::{BTreeMap, VecDeque};

use crate::limits::TASK_RESEND_MS;

/// The task id and the epoch of its lease.
pub(crate) type Attempt = (String, u64);

/// Held only in memory, so a new leader returns attempts again that were not started.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    sent_at: BTreeMap<Attempt, u64>,
    /// In order of time. An attempt that was returned again is listed twice.
    order: VecDeque<(u64, Attempt)>,
}

impl InFlight {
    /// Forgets the attempts that may be returned again at `now`.
    pub(crate) fn expire(&mut self, now: u64) {
        while let Some((sent_at, attempt)) = self.order.front() {
            if now.saturating_sub(*sent_at) < TASK_RESEND_MS {
                return;
            }
            if self.sent_at.get(attempt) == Some(sent_at) {
                self.sent_at.remove(attempt);
            }
            self.order.pop_front();
        }
    }

    pub(crate) fn contains(&self, attempt: &Attempt) -> bool {
        self.sent_at.contains_key(attempt)
    }

    pub(crate) fn insert(&mut self, attempt: Attempt, now: u64) {
        if self.sent_at.insert(attempt.clone(), now) != Some(now) {
            self.order.push_back((now, attempt));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(task: &str) -> Attempt {
        (task.to_owned(), 7)
    }

    #[test]
    fn an_attempt_is_remembered_since_it_was_last_returned() {
        let mut in_flight = InFlight::default();
        in_flight.insert(attempt("a"), 0);
        in_flight.insert(attempt("b"), 10);
        // A client without leases polls again.
        in_flight.insert(attempt("a"), 500);
        in_flight.expire(TASK_RESEND_MS);
        assert!(in_flight.contains(&attempt("a")) && in_flight.contains(&attempt("b")));
        in_flight.expire(TASK_RESEND_MS + 10);
        assert!(in_flight.contains(&attempt("a")) && !in_flight.contains(&attempt("b")));
        in_flight.expire(TASK_RESEND_MS + 500);
        assert!(!in_flight.contains(&attempt("a")));
        assert!(in_flight.order.is_empty() && in_flight.sent_at.is_empty());
    }
}
