//! Options of the two databases, with the reason for each.

use rocksdb::{
    BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, InfoLogger, LogLevel, Options,
};

use crate::limits::{
    BACKGROUND_JOBS_MAX, BYTES_PER_SYNC, EVENT_LOG_BYTES_MAX, EVENT_LOGS_KEPT, FILTER_BITS_PER_KEY,
    LOG_BLOB_BYTES_MIN, LOG_WRITE_BUFFER_BYTES, LOG_WRITE_BUFFERS_MAX, MANIFEST_BYTES_MAX,
    MEMTABLE_FILTER_SHARE, STATE_DELETIONS_SHARE, STATE_LEVEL0_FILES_COMPACTED,
    STATE_LEVEL0_FILES_MAX, STATE_LEVEL0_FILES_SLOWDOWN, STATE_WRITE_BUFFER_BYTES,
    STATE_WRITE_BUFFERS_MAX, TABLE_FILE_BYTES,
};

fn common(cache: &Cache, filter: bool) -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    // The default, made explicit: an inconsistent database must not open.
    options.set_paranoid_checks(true);
    options.set_max_background_jobs(BACKGROUND_JOBS_MAX);
    // Each database has one writer, so support for several would only cost time.
    options.set_allow_concurrent_memtable_write(false);
    options.set_enable_write_thread_adaptive_yield(false);
    options.set_bytes_per_sync(BYTES_PER_SYNC);
    options.set_target_file_size_base(TABLE_FILE_BYTES);
    options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
    // Keep the files open: a state directory is removed while views of it still read.
    options.set_max_open_files(-1);
    options.set_max_file_opening_threads(1);
    // Open faster. The statistics are not used.
    options.set_skip_stats_update_on_db_open(true);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(EVENT_LOG_BYTES_MAX);
    options.set_keep_log_file_num(EVENT_LOGS_KEPT);
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    // Indexes and filters stay in memory, outside of the cache. They take about a hundredth of the
    // state, and a lookup then reads at most one block.
    if filter {
        blocks.set_bloom_filter(FILTER_BITS_PER_KEY, false);
    }
    options.set_block_based_table_factory(&blocks);
    options
}

/// Options of the log. Entries are written once, read rarely and soon deleted.
pub(crate) fn log(cache: &Cache) -> Options {
    let mut options = common(cache, false);
    // A torn record at the very end is a write that was never synced. After any other wrong
    // checksum, the log must not open: the default mode would silently drop all later records,
    // which may have been acknowledged.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    // A recycled file has old records after its end. This mode would take them for damage or for
    // data.
    options.set_recycle_log_file_num(0);
    // Detect a write-ahead file that is missing or has become shorter since it was closed.
    options.set_track_and_verify_wals_in_manifest(true);
    // Pass each write to the kernel at once, so that visible writes survive a killed process.
    // `sync` adds the fsync.
    options.set_manual_wal_flush(false);
    options.set_write_buffer_size(LOG_WRITE_BUFFER_BYTES);
    options.set_max_write_buffer_number(LOG_WRITE_BUFFERS_MAX);
    // Each table file has the hard state, so it overlaps all others, and a compaction rewrites them
    // all. Large entries go to blob files, which compactions don't rewrite.
    options.set_enable_blob_files(true);
    options.set_min_blob_size(LOG_BLOB_BYTES_MIN);
    // Most entries are deleted before a second compaction, so compression costs more than it saves.
    options.set_compression_type(DBCompressionType::None);
    options
}

/// Options of the tables. Rows are read by key and in order, and often rewritten.
pub(crate) fn state(cache: &Cache) -> Options {
    let mut options = common(cache, true);
    // A flush is atomic anyway with one column family. This keeps it atomic if a second one is
    // added.
    options.set_atomic_flush(true);
    options.set_write_buffer_size(STATE_WRITE_BUFFER_BYTES);
    options.set_max_write_buffer_number(STATE_WRITE_BUFFERS_MAX);
    // Most writes first look for a row that doesn't exist. A filter saves the search in the
    // memtables.
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_SHARE);
    // Deletions are small, so they would not fill a level and free their space for a long time.
    options.add_compact_on_deletion_collector_factory(0, 0, STATE_DELETIONS_SHARE);
    options.set_level_zero_file_num_compaction_trigger(STATE_LEVEL0_FILES_COMPACTED);
    options.set_level_zero_slowdown_writes_trigger(STATE_LEVEL0_FILES_SLOWDOWN);
    options.set_level_zero_stop_writes_trigger(STATE_LEVEL0_FILES_MAX);
    options.set_compression_type(DBCompressionType::Lz4);
    // Young files are soon rewritten, so compression costs more than it saves.
    options.set_compression_per_level(&[
        DBCompressionType::None,
        DBCompressionType::None,
        DBCompressionType::Lz4,
    ]);
    options
}

/// Options for reading only: RocksDB creates no files, not even an event log.
pub(crate) fn read_only(cache: &Cache) -> Options {
    let mut options = state(cache);
    options.create_if_missing(false);
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Fatal, |_, _| {}));
    options
}
