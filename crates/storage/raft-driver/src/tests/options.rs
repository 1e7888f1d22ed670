//! Settings of a simulated group.

pub(super) struct Options {
    pub(super) loss_percent: u64,
    pub(super) double_percent: u64,
    pub(super) delay_us: u64,
    /// How much later than the snapshot the report of its sending arrives, in microseconds.
    pub(super) report_late_us: u64,
    pub(super) sync_us: u64,
    pub(super) apply_us: u64,
    pub(super) flush_percent: u64,
    pub(super) log_tail_entries: u64,
    /// `CoreConfig::kept_log_bytes_max` of every core.
    pub(super) kept_log_bytes_max: u64,
    /// Time to make a snapshot, in microseconds.
    pub(super) build_us: u64,
    /// Whether to check each message against what is durable at its sender.
    pub(super) check_promises: bool,
    /// `CoreConfig::hold_votes` of every core.
    pub(super) hold_votes: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            loss_percent: 0,
            double_percent: 0,
            delay_us: 2_000,
            report_late_us: 0,
            sync_us: 1_000,
            apply_us: 500,
            flush_percent: 20,
            log_tail_entries: 10_000,
            kept_log_bytes_max: u64::MAX,
            build_us: 1_000,
            check_promises: true,
            hold_votes: false,
        }
    }
}
