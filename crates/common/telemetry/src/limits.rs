/// Log lines that wait for the writing thread. If the queue is full, lines are dropped and counted,
/// because logging must never delay consensus.
pub(crate) const LOG_QUEUE_LINES_MAX: usize = 8_192;
/// Distinct (name, labels) pairs in one registry. A label with unbounded values is a bug, and this
/// limit makes it visible early.
pub(crate) const SERIES_MAX: usize = 10_000;
