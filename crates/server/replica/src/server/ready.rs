//! Decides whether clients should be sent to this replica.

use std::time::Duration;

use crossbeam::channel::bounded;
use raftgrid_base::Unhealthy;

use crate::limits::READY_WAIT_MS;
use crate::log::views::end_of_entry;
use crate::server::replica::Replica;

impl Replica {
    /// Fails if this replica knows no leader, its disk is almost full, or it lags
    /// behind. Blocks up to `READY_WAIT_MS` until the entries that are committed now are applied.
    pub fn ready(&self) -> Result<(), Unhealthy> {
        if self.proposals.disk_space.latest().0 {
            return Err(Unhealthy("the disk is almost full".to_owned()));
        }
        let status = self.handle.status();
        if status.leader == 0 {
            return Err(Unhealthy("no leader is known".to_owned()));
        }
        let clock = &self.reads.clock;
        let committed = end_of_entry(status.commit);
        let deadline_ms = clock.monotonic_ms() + READY_WAIT_MS;
        loop {
            let (_, position) = self.views.view();
            if position >= committed {
                return Ok(());
            }
            let left = deadline_ms.saturating_sub(clock.monotonic_ms());
            if left == 0 {
                return Err(Unhealthy(format!(
                    "{} committed entries are not applied yet",
                    (committed >> 16) - (position >> 16)
                )));
            }
            let (sender, changed) = bounded(1);
            let wait = Duration::from_millis(left);
            let woken = move |_| {
                // The receiver is gone if the wait timed out.
                let _ = sender.send(());
            };
            self.change_feed.wait_for_change(position, None, wait, Box::new(woken));
            // The timeout is a fallback: the feed's timer ends with the replica.
            let _ = changed.recv_timeout(wait);
        }
    }
}
