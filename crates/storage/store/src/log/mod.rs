//! The raft log. It is one database with one write batch per `Ready`. An fsync can cover many
//! batches.
//!
//! The raft thread owns [`RaftLog`], which is the only writer. [`LogReaderImpl`] reads from any
//! thread. [`SyncerImpl`] moves to the thread `raft-sync`.
//!
//! Invariants:
//!
//! * A batch becomes visible completely or not at all.
//! * The indexes have no gaps.
//! * The watermark is never ahead of the log.

mod open;
pub(crate) mod records;
mod window;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use raftgrid_base::mutant;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_raft_driver::{
    DurableWatermark, Entry, HardState, Index, InitialState, LogBatch, LogError, LogReadError,
    LogReader, LogStore, NodeId, Snapshot, SnapshotAnswer, SnapshotMeta, Syncer, Term,
};

use crate::disk::{DbRead, Direction, Disk, DiskError, LogDb};
use crate::durable_watermark::OpenWatermark;
use crate::layout::{Layout, parse_state};
use crate::log::records::{decode_entry, entry_key, key_index};
use crate::log::window::{broken, entry_bytes};
use crate::snapshot_store::SnapshotStore;

pub(crate) use open::{create, load, read_base};
pub(crate) use window::Window;

/// State that the raft thread, the readers and the syncer share.
struct Shared<D: Disk> {
    disk: D,
    layout: Layout,
    db: D::Log,
    /// The code that changes it does not panic halfway, so readers never see a partial change.
    window: RwLock<Window>,
    /// First and last index of the window, readable without its lock.
    first: AtomicU64,
    last: AtomicU64,
    watermark: Mutex<OpenWatermark>,
    snapshot_store: SnapshotStore<D>,
}

fn failed(action: &'static str) -> impl Fn(DiskError) -> LogError {
    move |error| LogError { action, cause: error.to_string() }
}

/// The raft log of one replica.
pub struct RaftLog<D: Disk> {
    shared: Arc<Shared<D>>,
    initial: InitialState,
}

impl<D: Disk> RaftLog<D> {
    pub(crate) fn new(
        disk: D,
        layout: Layout,
        db: D::Log,
        window: Window,
        watermark: DurableWatermark,
        snapshot_store: SnapshotStore<D>,
        initial: InitialState,
    ) -> Self {
        let first = AtomicU64::new(window.first());
        let last = AtomicU64::new(window.last);
        let window = RwLock::new(window);
        let watermark = Mutex::new(OpenWatermark::new(watermark));
        Self {
            shared: Arc::new(Shared {
                disk,
                layout,
                db,
                window,
                first,
                last,
                watermark,
                snapshot_store,
            }),
            initial,
        }
    }

    /// Returns the snapshot from which the log starts: the initial configuration, the last
    /// installed snapshot, or the default on a joiner.
    pub fn snapshot_meta(&self) -> SnapshotMeta {
        self.shared.window.read().snapshot().clone()
    }

    /// Returns the newest visible hard state.
    pub fn hard_state(&self) -> HardState {
        self.shared.window.read().hard_state
    }

    /// Returns the name of the state directory that belongs to the visible log.
    pub fn state_dir(&self) -> String {
        self.shared.window.read().base.state_dir.clone()
    }

    fn check_staged(&self, snapshot: &Snapshot) -> Result<(), LogError> {
        let path: PathBuf = self.shared.layout.entry(&snapshot.name);
        let named = parse_state(&snapshot.name) == Some(snapshot.meta.index);
        if named && !self.shared.disk.list(&path).map_err(failed("write"))?.is_empty() {
            return Ok(());
        }
        Err(LogError {
            action: "write",
            cause: format!(
                "cannot install snapshot {} from {:?}: it is not staged",
                snapshot.meta.index, snapshot.name
            ),
        })
    }
}

impl<D: Disk> LogStore for RaftLog<D> {
    type Reader = LogReaderImpl<D>;
    type Syncer = SyncerImpl<D>;

    fn initial_state(&self) -> InitialState {
        self.initial.clone()
    }

    fn write(&mut self, batch: LogBatch) -> Result<(), LogError> {
        if batch.is_empty() {
            return Ok(());
        }
        if let Some(snapshot) = &batch.snapshot {
            self.check_staged(snapshot)?;
        }
        reach(Point::LogBeforeWrite);
        let shared = &self.shared;
        let (plan, keep) = {
            let window = shared.window.read();
            let plan = window.plan(&batch)?;
            // An install may replace every entry. A truncation keeps the entries before it.
            let keep = match (&plan.reset, plan.truncate_after) {
                (Some(_), _) => Some(window.truncated),
                (None, Some(keep)) => {
                    Some((keep, window.term(keep).map_err(|e| broken("write", e))?))
                }
                (None, None) => None,
            };
            (plan, keep)
        };
        if let Some(keep) = keep {
            shared
                .watermark
                .lock()
                .begin_shortening(&shared.disk, &shared.layout, keep)
                .map_err(failed("write"))?;
        }
        if mutant::on("install_in_two_batches") && plan.reset.is_some() {
            let (name, rest): (Vec<_>, Vec<_>) =
                plan.ops.ops.iter().cloned().partition(
                    |op| matches!(op, crate::disk::Op::Put(key, _) if key == records::BASE),
                );
            shared.db.write(&crate::disk::Batch { ops: rest }).map_err(failed("write"))?;
            shared.db.write(&crate::disk::Batch { ops: name }).map_err(failed("write"))?;
        } else {
            shared.db.write(&plan.ops).map_err(failed("write"))?;
        }
        {
            let mut window = shared.window.write();
            window.take(plan, batch);
            shared.first.store(window.first(), Ordering::Release);
            shared.last.store(window.last, Ordering::Release);
        }
        if keep.is_some() {
            shared.watermark.lock().end_shortening();
        }
        reach(Point::LogWritten);
        Ok(())
    }

    fn compact(&mut self, index: Index) -> Result<(), LogError> {
        let shared = &self.shared;
        let Some(ops) = shared.window.read().plan_compact(index)? else {
            return Ok(());
        };
        shared.db.write(&ops).map_err(failed("compact"))?;
        let mut window = shared.window.write();
        window.take_compact(index).map_err(|error| broken("compact", error))?;
        shared.first.store(window.first(), Ordering::Release);
        Ok(())
    }

    fn reader(&self) -> LogReaderImpl<D> {
        LogReaderImpl { shared: Arc::clone(&self.shared) }
    }

    fn syncer(&self) -> SyncerImpl<D> {
        SyncerImpl { shared: Arc::clone(&self.shared), started: None }
    }
}

/// Reads the log from any thread. Terms and recent entries come from memory, older entries from the
/// database.
pub struct LogReaderImpl<D: Disk> {
    shared: Arc<Shared<D>>,
}

impl<D: Disk> Clone for LogReaderImpl<D> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<D: Disk> LogReaderImpl<D> {
    fn stored(&self, low: Index, high: Index, bytes_max: u64) -> Result<Vec<Entry>, LogReadError> {
        let mut out: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut gap = None;
        let mut visit = |key: &[u8], value: &[u8]| {
            let wanted = low + out.len() as u64;
            let entry = key_index(key)
                .filter(|index| *index == wanted)
                .and_then(|index| decode_entry(index, value));
            let Some(entry) = entry else {
                gap = Some(wanted);
                return false;
            };
            bytes += entry_bytes(&entry);
            if bytes > bytes_max && !out.is_empty() {
                return false;
            }
            out.push(entry);
            true
        };
        let scan =
            self.shared.db.scan(&entry_key(low), &entry_key(high), Direction::Up, &mut visit);
        scan.map_err(failed("read"))?;
        if gap.is_none() && !out.is_empty() {
            return Ok(out);
        }
        // The entries were compacted after the check of the bounds, or the log has a gap.
        if low < self.first_index() {
            return Err(LogReadError::Compacted);
        }
        if high > self.last_index() + 1 {
            return Err(LogReadError::Unavailable);
        }
        let index = gap.unwrap_or(low);
        Err(LogError { action: "read", cause: format!("entry {index} is missing or invalid") }
            .into())
    }
}

impl<D: Disk> LogReader for LogReaderImpl<D> {
    fn entries(&self, low: Index, high: Index, bytes_max: u64) -> Result<Vec<Entry>, LogReadError> {
        {
            let window = self.shared.window.read();
            if low < window.first() {
                return Err(LogReadError::Compacted);
            }
            if high > window.last + 1 {
                return Err(LogReadError::Unavailable);
            }
            if low >= high {
                return Ok(Vec::new());
            }
            if let Some(entries) = window.cached(low, high, bytes_max) {
                return Ok(entries);
            }
        }
        self.stored(low, high, bytes_max)
    }

    fn term(&self, index: Index) -> Result<Term, LogReadError> {
        self.shared.window.read().term(index)
    }

    fn first_index(&self) -> Index {
        self.shared.first.load(Ordering::Acquire)
    }

    fn last_index(&self) -> Index {
        self.shared.last.load(Ordering::Acquire)
    }

    fn snapshot(&self, request_index: Index, to: NodeId) -> SnapshotAnswer {
        let truncated = self.first_index() - 1;
        self.shared
            .snapshot_store
            .find(request_index.max(truncated), to)
            .map_or(SnapshotAnswer::Ordered, SnapshotAnswer::Ready)
    }
}

/// Makes the log durable, on the thread `raft-sync`.
pub struct SyncerImpl<D: Disk> {
    shared: Arc<Shared<D>>,
    started: Option<SyncStart>,
}

/// The log as it was when an fsync started, and the ticket of the watermark from that time.
struct SyncStart {
    ticket: Option<u64>,
    state: DurableWatermark,
}

impl<D: Disk> SyncerImpl<D> {
    fn capture_start(&self) -> SyncStart {
        let shared = &self.shared;
        // Take the ticket before the state, to notice a write that shortens the log between the
        // two.
        let ticket = shared.watermark.lock().ticket();
        let window = shared.window.read();
        let state = DurableWatermark {
            ready_number: 0,
            last_index: window.last,
            last_term: window.last_term(),
            term: window.hard_state.term,
            vote: window.hard_state.vote,
        };
        SyncStart { ticket, state }
    }
}

impl<D: Disk> Syncer for SyncerImpl<D> {
    fn begin(&mut self) {
        self.started = Some(self.capture_start());
    }

    /// Records the state of the log at the start of the fsync, which is at least that in
    /// `watermark`. Only the number of the `Ready` is taken from `watermark`.
    fn sync(&mut self, watermark: DurableWatermark) -> Result<(), LogError> {
        let SyncStart { ticket, state } =
            self.started.take().unwrap_or_else(|| self.capture_start());
        let recorded = DurableWatermark { ready_number: watermark.ready_number, ..state };
        if recorded.term < watermark.term {
            let cause = format!(
                "the hard state has term {}, but the driver wrote {}",
                recorded.term, watermark.term
            );
            return Err(LogError { action: "sync", cause });
        }
        let shared = &self.shared;
        if !mutant::on("fsync_skipped") {
            shared.db.sync().map_err(failed("sync"))?;
        }
        shared
            .watermark
            .lock()
            .record(&shared.disk, &shared.layout, ticket, recorded)
            .map_err(failed("sync"))?;
        reach(Point::LogSynced);
        Ok(())
    }
}
