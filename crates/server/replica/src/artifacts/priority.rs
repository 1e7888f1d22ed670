//! Decides how the fragments of an artifact behave on a slow or busy link.
//!
//! The fragments of a shard's state give way to the sums of its job (decision 0069). A state can be
//! 24 times as large as an update, and the trainers usually wait only for the update.

use std::sync::Arc;
use std::time::Duration;

use raftgrid_fragments::placement;
use raftgrid_os::clock::Clock;
use raftgrid_proto::limits::{SMALL_STATE_BYTES_MAX, STATE_CHUNK_PAUSE_MS};
use raftgrid_proto::v1::{JobPhase, RoundPhase};
use raftgrid_state_machine::{Rows, RowsError, SHARD_STATE_KIND, views};

use crate::artifacts::store::{Artifacts, Description};
use crate::limits::SEALED_ROUND_POLL_MS;
use crate::log::views::Views;

#[derive(Clone)]
pub(crate) enum Priority {
    /// A peer that stalls is soon replaced by another one.
    Normal,
    /// The sender waits long for a slow peer.
    Patient,
    /// The sender is patient, and almost stops while a round of this job is summed.
    Background { job_id: String, views: Arc<dyn Views>, clock: Arc<dyn Clock> },
}

impl Priority {
    /// A gradient waits for a small state, so only a large one goes to the background.
    pub(super) fn of(artifacts: &Artifacts, description: &Description, total_bytes: u64) -> Self {
        if description.kind != SHARD_STATE_KIND || total_bytes <= SMALL_STATE_BYTES_MAX {
            return Self::in_foreground(artifacts);
        }
        Self::Background {
            job_id: description.job_id.clone(),
            views: artifacts.views.clone(),
            clock: artifacts.clock.clone(),
        }
    }

    /// If more peers have failed lately than the cluster survives, their links are probably just
    /// slow. If they are really gone, no artifact can be committed anyway.
    pub(super) fn in_foreground(artifacts: &Artifacts) -> Self {
        let voters = artifacts.handle.status().conf.voters.len();
        let failed = artifacts.unresponsive.list(artifacts.clock.monotonic_ms()).len();
        if failed > placement::failures_survived(voters) { Self::Patient } else { Self::Normal }
    }

    pub(super) fn is_patient(&self) -> bool {
        !matches!(self, Self::Normal)
    }

    /// Returns how long `wait_for_turn` can take.
    pub(super) fn longest_wait(&self) -> Duration {
        match self {
            Self::Normal | Self::Patient => Duration::ZERO,
            Self::Background { .. } => Duration::from_millis(STATE_CHUNK_PAUSE_MS),
        }
    }

    /// Call it before each chunk. The wait has a limit, so that a sum which keeps failing doesn't
    /// stop the state. Blocks.
    pub(super) fn wait_for_turn(&self) {
        let Self::Background { job_id, views, clock } = self else { return };
        for _ in 0..STATE_CHUNK_PAUSE_MS / SEALED_ROUND_POLL_MS {
            // If the rows can't be read, the commit of the state reports that.
            if !is_summing(views.view().0.as_ref(), job_id).unwrap_or(false) {
                return;
            }
            clock.sleep(Duration::from_millis(SEALED_ROUND_POLL_MS));
        }
    }
}

fn is_summing(rows: &dyn Rows, job_id: &str) -> Result<bool, RowsError> {
    let Some(row) = views::job_row(rows, job_id)? else { return Ok(false) };
    let job = row.get_job();
    let round = views::round_of(rows, row.sequence, job.rounds_committed)?;
    let is_sealed = round.is_some_and(|round| round.phase == RoundPhase::ROUND_SEALED);
    Ok(is_sealed && job.phase == JobPhase::JOB_RUNNING)
}

#[cfg(test)]
mod tests {
    use protobuf::Message;
    use raftgrid_os::clock::{Condition, ManualClock};
    use raftgrid_proto::v1::{JobRow, RoundRow};
    use raftgrid_state_machine::{Change, Table, keys};

    use super::*;
    use crate::test_fixture::{FixedRows, TestFixture};

    /// Its time passes only in sleep.
    #[derive(Default)]
    struct Sleeper(ManualClock);

    impl Clock for Sleeper {
        fn monotonic_ms(&self) -> u64 {
            self.0.monotonic_ms()
        }

        fn wall_ms(&self) -> u64 {
            0
        }

        fn yield_until(&self, _: Condition, timeout: Duration) -> bool {
            self.0.advance(timeout.as_millis() as u64);
            true
        }
    }

    /// Returns how long a chunk of a state of the job "own" waits.
    fn wait_ms(job_id: &str, job_phase: JobPhase, round_phase: RoundPhase) -> u64 {
        let mut job = JobRow { sequence: 1, ..JobRow::default() };
        job.mut_job().phase = job_phase;
        let round = RoundRow { phase: round_phase, ..RoundRow::default() };
        let change = |table, key, value| Change { table, key, value: Some(value) };
        let mut rows = FixedRows::default();
        rows.0.write(&[
            change(Table::JobById, job_id.into(), keys::number(1)),
            change(Table::Job, keys::number(1), job.write_to_bytes().unwrap()),
            change(Table::Round, keys::pair(1, 0), round.write_to_bytes().unwrap()),
        ]);
        let clock = Arc::new(Sleeper::default());
        let views = Arc::new(rows);
        Priority::Background { job_id: "own".to_owned(), views, clock: clock.clone() }
            .wait_for_turn();
        clock.monotonic_ms()
    }

    #[test]
    fn a_replica_becomes_patient_when_both_of_its_peers_have_failed() {
        let fixture = TestFixture::new(3);
        let artifacts = &fixture.nodes[&1];
        for (peer, is_patient) in [(2, false), (3, true)] {
            artifacts.unresponsive.note(peer, artifacts.clock.monotonic_ms());
            assert_eq!(Priority::in_foreground(artifacts).is_patient(), is_patient);
        }
    }

    #[test]
    fn a_state_waits_only_for_a_sum_of_its_own_running_job() {
        use JobPhase::{JOB_PAUSED, JOB_RUNNING};
        use RoundPhase::{ROUND_OPEN, ROUND_SEALED};
        assert_eq!(wait_ms("own", JOB_RUNNING, ROUND_SEALED), STATE_CHUNK_PAUSE_MS);
        assert_eq!(wait_ms("own", JOB_RUNNING, ROUND_OPEN), 0);
        assert_eq!(wait_ms("own", JOB_PAUSED, ROUND_SEALED), 0);
        assert_eq!(wait_ms("other", JOB_RUNNING, ROUND_SEALED), 0);
    }
}
