//! Settings of a core, and the checks before it starts.

use super::conf;
use crate::error::StartError;
use crate::limits;
use crate::traits::LogReader;
use crate::types::{ConfState, InitialState, NodeId};

/// Settings of a core. Times are in ticks.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// Id of this replica.
    pub node: NodeId,
    /// A follower campaigns after this time without contact with a leader, plus a random time of up
    /// to the same length.
    pub election_ticks: u64,
    /// A leader whose fsync takes longer gives up leadership, if others could go on without it. A
    /// follower whose fsync takes longer stops responding to heartbeats.
    pub fsync_ticks_max: u64,
    /// Interval between heartbeats of a leader.
    pub heartbeat_ticks: u64,
    /// Seed of the random part of election timeouts. The same seed gives the same timeouts.
    pub timeout_seed: u64,
    /// Whether to ignore requests for votes for one election timeout after contact with a leader,
    /// and after the start. Read leases rely on it.
    pub hold_votes: bool,
    /// The longest read lease that is safe with the election timeout here, in milliseconds. The
    /// core only tells it to the leader.
    pub lease_max_ms: u64,
    /// A different number at every start of the process, so that read contexts are never reused.
    pub boot_nonce: u64,
    /// A leader refuses proposals while more than this many committed entries are not yet applied.
    pub apply_lag_max: u64,
    /// Number of applied entries to keep in the log for followers that are away.
    pub log_tail_entries: u64,
    /// Most bytes of entries to keep in the log for a follower that responds. A follower that lacks
    /// more needs a snapshot.
    pub kept_log_bytes_max: u64,
    /// After this many election timeouts without a message, a follower counts as away.
    pub away_election_timeouts: u64,
    /// Interval between periodic snapshots. 0 turns them off.
    pub snapshot_interval_ticks: u64,
    /// A periodic snapshot is made only if this many entries were applied since the last snapshot.
    pub snapshot_threshold_entries: u64,
    /// A snapshot sent to a follower counts as failed after this time without a report.
    pub snapshot_report_ticks: u64,
    /// Whether followers learn of a commit from the next append or tick, or from `send_commit` if
    /// they have readers. Otherwise they learn of it at once.
    pub lazy_commit: bool,
    /// Whether the leader promotes learners that have caught up.
    pub auto_promote: bool,
}

impl CoreConfig {
    /// Defaults for a local network, with an election timeout of 20 ticks.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            election_ticks: 20,
            fsync_ticks_max: 20,
            heartbeat_ticks: 2,
            timeout_seed: 0,
            hold_votes: false,
            lease_max_ms: 0,
            boot_nonce: 0,
            apply_lag_max: 100_000,
            log_tail_entries: 10_000,
            kept_log_bytes_max: limits::KEPT_LOG_BYTES_MAX,
            away_election_timeouts: 10,
            snapshot_interval_ticks: 0,
            snapshot_threshold_entries: 8_192,
            snapshot_report_ticks: 20 * 600,
            lazy_commit: false,
            auto_promote: true,
        }
    }
}

/// Returns an error for states and settings on which raft-rs would panic.
pub(super) fn check_start<R: LogReader>(
    config: &CoreConfig,
    initial: &InitialState,
    reader: &R,
) -> Result<(), StartError> {
    let invalid = |what: &str| Err(StartError::Config(what.to_owned()));
    if config.node == 0 {
        return invalid("the node id is 0");
    }
    if config.election_ticks < limits::ELECTION_TICKS_MIN || config.heartbeat_ticks == 0 {
        return invalid("the election timeout is too short for the tick");
    }
    if config.election_ticks <= config.heartbeat_ticks {
        return invalid("the election timeout is not longer than the heartbeat interval");
    }
    if config.log_tail_entries == 0 {
        return invalid("log_tail_entries is 0");
    }
    let first = reader.first_index();
    let last = reader.last_index();
    let applied = initial.applied;
    let commit = initial.hard_state.commit;
    let inconsistent = |what: String| Err(StartError::Inconsistent(what));
    if !(first - 1 <= applied && applied <= commit && commit <= last) {
        return inconsistent(format!(
            "first {first}, applied {applied}, commit {commit}, last {last}"
        ));
    }
    if initial.conf == ConfState::default() {
        // An empty replica waits for a snapshot, which carries the configuration.
        if last != 0 || initial.hard_state.commit != 0 {
            return inconsistent(format!("the log ends at {last}, but there is no configuration"));
        }
        return Ok(());
    }
    if applied == 0 {
        return inconsistent("there is a configuration, but no applied entry".to_owned());
    }
    conf::check(&initial.conf)
        .or_else(|reason| inconsistent(format!("invalid configuration: {reason}")))
}
