//! Ends the leases of the etcd API. Proposes KvRevokeLease.
//!
//! Only the leader knows when a lease was renewed. So a new leader gives each lease its whole time
//! again.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{Command_oneof_kind, KvLeaseRow, KvRevokeLease};

use crate::limits::KV_LEASES_ENDED_PER_STEP_MAX;
use crate::outbox::{Outbox, Subject};
use crate::timers::Timers;
use crate::types::{KvLeaseTime, Millis};

#[derive(Debug, Default)]
pub(crate) struct KvLeases {
    /// How long each lease lasts after a renewal.
    lasts: BTreeMap<i64, Millis>,
    /// New leases. Their time begins with the next step.
    new: BTreeSet<i64>,
    ends: Timers<i64>,
    /// Leases that have ended, but may still have keys.
    ended: BTreeSet<i64>,
}

impl KvLeases {
    /// Takes over a changed row. `None`: it was deleted.
    pub(crate) fn on_lease(&mut self, lease: i64, row: Option<&KvLeaseRow>) {
        let Some(row) = row else {
            self.lasts.remove(&lease);
            self.new.remove(&lease);
            self.ended.remove(&lease);
            self.ends.clear(&lease);
            return;
        };
        if row.ended {
            self.ends.clear(&lease);
            self.ended.insert(lease);
        } else if self.lasts.insert(lease, row.ttl_s.saturating_mul(1_000)).is_none() {
            self.new.insert(lease);
        }
    }

    /// Begins the time of new leases.
    pub(crate) fn start_timers(&mut self, now: Millis) {
        for lease in std::mem::take(&mut self.new) {
            self.ends.set(
                lease,
                now.saturating_add(self.lasts.get(&lease).copied().unwrap_or_default()),
            );
        }
    }

    /// Returns the time of a lease, after renewing it if `renew`. `None`: it has ended.
    pub(crate) fn time(&mut self, now: Millis, lease: i64, renew: bool) -> Option<KvLeaseTime> {
        let lasts_ms = *self.lasts.get(&lease)?;
        // A timer that is due has not fired yet, but a client may rely on it.
        let ends = self.ends.get(&lease).filter(|ends| *ends > now)?;
        let left_ms = if renew { lasts_ms } else { ends - now };
        if renew && !raftgrid_base::mutant::on("kv_renewal_forgotten") {
            self.ends.set(lease, now.saturating_add(lasts_ms));
        }
        Some(KvLeaseTime { left_ms, lasts_ms })
    }

    pub(crate) fn step(&mut self, now: Millis, outbox: &mut Outbox) {
        self.ended.extend(self.ends.pop_due(now));
        for lease in self.ended.iter().take(KV_LEASES_ENDED_PER_STEP_MAX) {
            let subject = Subject::KvLease(*lease);
            if outbox.is_free(&subject) {
                let revoke = KvRevokeLease { lease: *lease, ..KvRevokeLease::default() };
                outbox.put(subject, Command_oneof_kind::kv_revoke_lease(revoke));
            }
        }
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        self.ends.next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(ttl_s: u64) -> KvLeaseRow {
        KvLeaseRow { ttl_s, ..KvLeaseRow::default() }
    }

    #[test]
    fn a_lease_ends_unless_it_is_renewed() {
        let mut leases = KvLeases::default();
        let mut outbox = Outbox::new(0);
        leases.on_lease(1, Some(&row(2)));
        leases.on_lease(2, Some(&row(2)));
        leases.start_timers(1_000);
        assert_eq!(leases.time(2_000, 1, false).map(|time| time.left_ms), Some(1_000));
        assert_eq!(leases.time(2_000, 1, true).map(|time| time.left_ms), Some(2_000));
        assert_eq!(
            leases.time(3_000, 2, true),
            None,
            "its time is over, even before the next step"
        );
        leases.step(3_000, &mut outbox);
        assert!(outbox.is_busy(&Subject::KvLease(2)) && !outbox.is_busy(&Subject::KvLease(1)));
        assert_eq!((leases.time(3_000, 2, true), leases.next_wake()), (None, Some(4_000)));
        leases.on_lease(2, None);
        leases.step(3_999, &mut outbox);
        assert!(!outbox.is_busy(&Subject::KvLease(1)));
    }
}
