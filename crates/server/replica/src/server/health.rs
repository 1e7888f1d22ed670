//! Notices a replica that hangs, for `/healthz` and the watchdog of systemd.

use std::time::Duration;

use raftgrid_base::Unhealthy;

use crate::server::replica::Replica;

/// Time without a turn after which the raft thread counts as stuck. It takes a turn at least
/// once per tick.
const RAFT_STUCK_AFTER: Duration = Duration::from_secs(30);
/// Duration of an fsync after which the disk counts as hanging.
const FSYNC_STUCK_AFTER: Duration = Duration::from_secs(5);

impl Replica {
    /// Fails if the disk or the raft thread hangs. Call it regularly, because it compares the turns
    /// of the thread with those of earlier calls.
    pub fn healthy(&self) -> Result<(), Unhealthy> {
        let mut last = self.last_turn.lock();
        let turns = self.handle.turns();
        let now_ms = self.reads.clock.monotonic_ms();
        if last.0 != turns {
            *last = (turns, now_ms);
        }
        health(Duration::from_millis(now_ms.saturating_sub(last.1)), self.handle.fsync_age())
    }
}

/// `idle`: time since the last turn of the raft thread. `fsync`: age of the running fsync.
fn health(idle: Duration, fsync: Duration) -> Result<(), Unhealthy> {
    // The disk comes first, because the raft thread may wait for it.
    if fsync >= FSYNC_STUCK_AFTER {
        let seconds = fsync.as_secs();
        return Err(Unhealthy(format!(
            "an fsync of the raft log has not ended for {seconds} s; check the disk"
        )));
    }
    if idle >= RAFT_STUCK_AFTER {
        return Err(Unhealthy(format!(
            "the raft thread has made no step for {} s",
            idle.as_secs()
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hanging_fsync_is_reported_within_seconds() {
        let after =
            |idle: u64, fsync: u64| health(Duration::from_secs(idle), Duration::from_secs(fsync));
        assert_eq!(after(5, 1), Ok(()));
        assert!(after(0, 5).unwrap_err().0.contains("check the disk"));
        assert!(after(30, 30).unwrap_err().0.contains("check the disk"));
        assert!(after(30, 0).unwrap_err().0.contains("raft thread"));
    }
}
