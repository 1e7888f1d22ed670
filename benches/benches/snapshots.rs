//! Benchmarks snapshots of a store with many rows: the duration of a snapshot, its effect on
//! concurrent writes, and the duration of a restart.
//!
//! `cargo bench -p raftgrid-benches --bench snapshots -- 100000 1000000 10000000`
//!
//! Each number is a number of rows; the default is 100,000. 10⁷ rows need about 2 GiB of disk space
//! below TMPDIR.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raftgrid_base::SplitMix64;
use raftgrid_benches::{bootstrapped, entry};
use raftgrid_raft_driver::{DurableWatermark, HardState, LogBatch, LogStore, Syncer};
use raftgrid_state_machine::{Change, Table};
use raftgrid_store::Booted;
use raftgrid_store_rocks::RocksDisk;

const ROW_BYTES: usize = 160;
const CHANGES_PER_COMMIT: u64 = 5_000;
const SNAPSHOTS: usize = 7;
const WRITES_FOR: Duration = Duration::from_secs(5);
const SNAPSHOT_EVERY: Duration = Duration::from_millis(500);
const RESTARTS: usize = 3;

/// Returns a row that does not compress (SplitMix64 of the number). Keys are not in the order of
/// the numbers.
fn row(number: u64) -> Change {
    let value = SplitMix64::new(number).bytes(ROW_BYTES);
    let key = SplitMix64::new(number).next_u64().to_be_bytes().to_vec();
    Change { table: Table::Task, key, value: Some(value) }
}

struct Bench {
    booted: Booted<RocksDisk>,
    index: u64,
    rows: u64,
    /// Duration of the longest commit to the tables so far, in microseconds, including any flush
    /// that it triggered. The apply thread waits for that long.
    longest_commit: u128,
}

impl Bench {
    /// Writes one entry to the log, syncs it and commits its changes to the tables.
    fn write(&mut self, changes: u64) {
        self.index += 1;
        let hard_state = Some(HardState { term: 1, vote: 1, commit: self.index });
        let batch =
            LogBatch { entries: vec![entry(self.index, 256)], hard_state, ..LogBatch::default() };
        self.booted.log.write(batch).expect("the log is written");
        let mark = DurableWatermark {
            last_index: self.index,
            last_term: 1,
            term: 1,
            vote: 1,
            ..DurableWatermark::default()
        };
        self.booted.log.syncer().sync(mark).expect("the log is synced");
        let changes: Vec<Change> = (self.rows..self.rows + changes).map(row).collect();
        self.rows += changes.len() as u64;
        let start = Instant::now();
        self.booted.tables.commit(&changes, (self.index, 1), None).expect("the tables are written");
        self.longest_commit = self.longest_commit.max(start.elapsed().as_micros());
    }

    /// Returns the longest commit since the last call.
    fn longest(&mut self) -> u128 {
        std::mem::take(&mut self.longest_commit)
    }

    /// Writes for `time` while another thread makes snapshots. Returns the durations of all writes
    /// and of all snapshots, in microseconds, sorted.
    fn writes_beside_snapshots(&mut self, time: Duration) -> (Vec<u128>, Vec<u128>) {
        let checkpointer = self.booted.tables.checkpointer();
        let stop = Arc::new(AtomicBool::new(false));
        let until = stop.clone();
        let maker = std::thread::spawn(move || {
            let mut made = Vec::new();
            while !until.load(Ordering::SeqCst) {
                let start = Instant::now();
                checkpointer.make().expect("a snapshot is made");
                made.push(start.elapsed().as_micros());
                std::thread::sleep(SNAPSHOT_EVERY);
            }
            made.sort_unstable();
            made
        });
        let writes = self.writes(time);
        stop.store(true, Ordering::SeqCst);
        (writes, maker.join().expect("the snapshot thread does not panic"))
    }

    /// Writes for `time`. Returns the duration of each write in microseconds, sorted.
    fn writes(&mut self, time: Duration) -> Vec<u128> {
        let started = Instant::now();
        let mut took = Vec::new();
        while started.elapsed() < time {
            let start = Instant::now();
            self.write(1);
            took.push(start.elapsed().as_micros());
        }
        took.sort_unstable();
        took
    }
}

fn percentile(sorted: &[u128], share: f64) -> u128 {
    sorted.get((sorted.len() as f64 * share) as usize).copied().unwrap_or(0)
}

fn run(rows: u64, writes_for: Duration) {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let booted = bootstrapped(dir.path(), 1, &[1]);
    let mut bench = Bench { booted, index: 1, rows: 0, longest_commit: 0 };
    let loading = Instant::now();
    while bench.rows < rows {
        bench.write(CHANGES_PER_COMMIT.min(rows - bench.rows));
    }
    let loading = loading.elapsed();
    let in_load = bench.longest();

    // RocksDB is still compacting the loaded rows.
    let (behind, behind_made) = bench.writes_beside_snapshots(writes_for);
    let behind_commit = bench.longest();
    let mut snapshots = Vec::new();
    for _ in 0..SNAPSHOTS {
        bench.write(CHANGES_PER_COMMIT);
        let start = Instant::now();
        bench.booted.tables.checkpointer().make().expect("a snapshot is made");
        snapshots.push(start.elapsed().as_micros());
    }
    snapshots.sort_unstable();

    let alone = bench.writes(writes_for);
    let (beside, made) = bench.writes_beside_snapshots(writes_for);

    let Bench { mut booted, .. } = bench;
    booted.tables.flush().expect("the tables are flushed");
    drop(booted);
    let mut restarts = Vec::new();
    for _ in 0..RESTARTS {
        let start = Instant::now();
        drop(bootstrapped(dir.path(), 1, &[1]));
        restarts.push(start.elapsed().as_micros());
    }
    restarts.sort_unstable();
    let ms = |micros: u128| micros as f64 / 1_000.0;
    let worst = |sorted: &[u128]| ms(sorted.last().copied().unwrap_or(0));
    println!(
        "{rows:>10} rows in {:.1} s, longest commit {:.1} ms; right after loading: {} \
         snapshots, worst {:.1} ms, a write p50 {:.2} p99 {:.2} ms, longest commit {:.1} ms",
        loading.as_secs_f64(),
        ms(in_load),
        behind_made.len(),
        worst(&behind_made),
        ms(percentile(&behind, 0.5)),
        ms(percentile(&behind, 0.99)),
        ms(behind_commit),
    );
    println!(
        "{rows:>10} rows: snapshot median {:.1} ms, worst {:.1} ms; a write p50 {:.2} p99 {:.2} \
         ms alone, p50 {:.2} p99 {:.2} ms beside {} snapshots; restart median {:.1} ms, worst \
         {:.1} ms",
        ms(percentile(&snapshots, 0.5)),
        worst(&snapshots),
        ms(percentile(&alone, 0.5)),
        ms(percentile(&alone, 0.99)),
        ms(percentile(&beside, 0.5)),
        ms(percentile(&beside, 0.99)),
        made.len(),
        ms(percentile(&restarts, 0.5)),
        worst(&restarts),
    );
}

fn main() {
    // cargo passes `--bench`. Numbers are row counts. With `--test`, the benchmark only has to run.
    let once = std::env::args().any(|word| word == "--test");
    let asked: Vec<u64> =
        std::env::args().skip(1).filter_map(|word| word.replace('_', "").parse().ok()).collect();
    match (once, asked.is_empty()) {
        (true, _) => run(20_000, Duration::from_millis(200)),
        (false, true) => run(100_000, WRITES_FOR),
        (false, false) => asked.into_iter().for_each(|rows| run(rows, WRITES_FOR)),
    }
}
