//! The known bugs that the feature `mutants` can plant in the real code. `tests/regressions.rs`
//! checks that the simulator finds each.

#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// Name of the switch that enables the bug.
    pub name: &'static str,
    /// Description of the bug, for the message of a campaign that misses it.
    pub what: &'static str,
}

const fn mutant(name: &'static str, what: &'static str) -> Mutant {
    Mutant { name, what }
}

/// All known bugs.
pub const MUTANTS: &[Mutant] = &[
    mutant("ack_before_fsync", "messages that must wait for an fsync leave before it"),
    mutant("fsync_skipped", "the log is never fsynced"),
    mutant("hard_state_skipped", "term and vote are not written"),
    mutant("vote_not_kept", "the vote is not written"),
    mutant("immediate_before_durable_term", "a leader sends before its term is on disk"),
    mutant("synced_covers_later_writes", "an fsync counts for writes that came after it began"),
    mutant("read_before_noop", "a new leader answers reads before it has committed anything"),
    mutant("read_context_reused", "a read joins a question that began before it"),
    mutant("conf_of_before_recorded", "the state records the configuration before the change"),
    mutant(
        "empty_change_skipped",
        "the entry that leaves a joint configuration is ignored because it is empty",
    ),
    mutant("old_change_over_snapshot", "an old membership change is applied over a newer snapshot"),
    mutant("election_during_install", "a replica asks for votes while it installs a snapshot"),
    mutant("compaction_past_flushed", "the log is cut past the state on disk"),
    mutant(
        "superseded_counts_as_done",
        "a proposal is acknowledged although another entry took its place",
    ),
    mutant("install_in_two_batches", "a snapshot is installed in two write batches"),
    mutant("snapshot_not_verified", "a received snapshot is not verified"),
    mutant("snapshot_files_not_fsynced", "the files of a received snapshot are not fsynced"),
    mutant("directory_not_fsynced", "the directory of a received snapshot is not fsynced"),
    mutant("applied_in_a_batch_of_its_own", "rows and applied index are two write batches"),
    mutant("request_ids_lost_in_snapshot", "answers for retries are missing after a snapshot"),
    mutant("mark_not_compared", "a log that lost its end is opened"),
    mutant("joiner_founds_itself", "a joining replica starts with itself as the only member"),
    mutant("stale_report_accepted", "a report under an old lease ends the new one"),
    mutant("expiry_of_any_lease", "an expiry ends whichever lease is open"),
    mutant("request_ids_forgotten", "a retried command is executed again"),
    mutant("cluster_time_from_wall_clock", "cluster time is the leader's wall clock"),
    mutant("renewal_without_quorum", "a heartbeat is answered without asking a quorum"),
    mutant(
        "expiry_after_start",
        "an attempt that has started is ended because it didn't start in time",
    ),
    mutant("expiry_after_commit", "the expiry of an upload deletes the artifact after its commit"),
    mutant(
        "overdue_stop_ends_at_once",
        "the leader ends an overdue stop while the worker's last renewal is valid",
    ),
    mutant("no_generations", "a late heartbeat of a dead worker replaces the living one"),
    mutant("gang_in_part", "a gang is placed in part"),
    mutant("dependents_not_told", "only the first of several waiting tasks is released"),
    mutant("tick_again", "a tick of a schedule runs again"),
    mutant("ack_before_ledger", "a gradient is acknowledged before it is in the ledger"),
    mutant("bytes_not_synced", "a receipt is given for bytes that were not fsynced"),
    mutant("bytes_folder_not_synced", "a receipt is given for a file whose name is not on disk"),
    mutant("receipt_of_silence", "a replica that doesn't answer counts as one that has a copy"),
    mutant("retry_counted_twice", "a gradient that is sent again counts twice"),
    mutant(
        "retry_skips_rows",
        "a gradient that is sent again advances the cursor of its shard again",
    ),
    mutant("sum_by_arrival", "gradients are summed in the order of arrival"),
    mutant(
        "offer_acknowledged",
        "a gradient that only a worker has is acknowledged before its round is committed",
    ),
    mutant("withdrawal_keeps_rows", "the rows of a withdrawn gradient stay used"),
    mutant("slice_not_verified", "an aggregator sums a slice that differs from its manifest"),
    mutant("sums_not_compared", "two sums of a slice may differ"),
    mutant(
        "slice_survives_withdrawal",
        "an aggregator keeps a sum although one of its gradients was replaced",
    ),
    mutant("update_committed_early", "a round is committed before another replica has its update"),
    mutant("update_applied_twice", "a replica applies an update twice when it derives a model"),
    mutant("update_deleted_early", "an update is deleted although no checkpoint follows it"),
    mutant("behind_says_never", "a replica that is behind says that a model doesn't exist"),
    mutant("state_is_forgotten", "a replica derives a model without the optimizer's state"),
    mutant("models_not_compared", "a round is committed although its workers name other models"),
    mutant("one_witness_is_enough", "a model that only one node has computed isn't checked"),
    mutant(
        "origin_without_cursors",
        "a job that begins at a kept round reads its data from the start",
    ),
    mutant("output_of_any_attempt", "the torn file of a killed trainer becomes the job's output"),
    mutant(
        "replay_with_new_arguments",
        "a resume changes the arguments of steps that are replayed",
    ),
    mutant("history_ignores_quota", "a job pauses at its quota, and keeps its optional history"),
    mutant("pinned_shards_hold_slots", "two jobs with pinned shards wait for each other's slots"),
    mutant("late_state_counts_as_newest", "a state that is stored late replaces the steps since"),
    mutant("moved_shard_keeps_process", "a process goes on although its task has another shard"),
    mutant(
        "returning_shard_keeps_position",
        "a shard returns to an elastic job with its old state",
    ),
    mutant("round_closes_without_main", "an elastic job evaluates without its main shard"),
    mutant("watch_gap", "the controllers miss a change"),
    mutant(
        "replaced_version_read",
        "a range at an older revision returns a version that this revision replaced",
    ),
    mutant("last_compare_decides", "only the last comparison of a transaction counts"),
    mutant(
        "kv_renewal_forgotten",
        "the leader confirms the renewal of a lease of keys, but keeps the old end",
    ),
    mutant("kv_watch_skips_rest", "a watch skips the changes that didn't fit into an answer"),
    mutant("watch_sees_last_row", "watches miss a key that one entry creates and deletes"),
    mutant("lease_timer_sees_last_row", "a lease keeps the timer of an old lease with the same id"),
    mutant("revoked_tokens_write", "the state machine accepts a command with a revoked token"),
];
