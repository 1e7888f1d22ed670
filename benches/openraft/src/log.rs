//! The log in RocksDB. One fsync covers all appends that wait for it.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, mpsc};

use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use rocksdb::{DB, ReadOptions, WriteBatch};

use crate::Types;

/// The key of an entry is its index, so this key sorts after all entries.
const VOTE_KEY: [u8; 8] = u64::MAX.to_be_bytes();

#[derive(Clone)]
pub(crate) struct Log {
    db: Arc<DB>,
    unsynced: mpsc::Sender<IOFlushed<Types>>,
}

impl Log {
    pub(crate) fn create(dir: &Path) -> anyhow::Result<Self> {
        let db = Arc::new(DB::open_default(dir)?);
        let (unsynced, appends) = mpsc::channel();
        let synced = Arc::clone(&db);
        std::thread::spawn(move || sync(&synced, &appends));
        Ok(Self { db, unsynced })
    }
}

fn sync(db: &DB, appends: &mpsc::Receiver<IOFlushed<Types>>) {
    while let Ok(first) = appends.recv() {
        let group: Vec<_> = std::iter::once(first).chain(appends.try_iter()).collect();
        let result = db.flush_wal(true);
        for append in group {
            append.io_completed(result.clone().map_err(io::Error::other));
        }
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(end.to_be_bytes());
        let mut rows = self.db.raw_iterator_opt(options);
        rows.seek(start.to_be_bytes());
        let mut entries = Vec::new();
        while let Some(bytes) = rows.value() {
            entries.push(postcard::from_bytes(bytes).map_err(io::Error::other)?);
            rows.next();
        }
        rows.status().map_err(io::Error::other)?;
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        let bytes = self.db.get(VOTE_KEY).map_err(io::Error::other)?;
        bytes.map(|bytes| postcard::from_bytes(&bytes)).transpose().map_err(io::Error::other)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let last_log_id = self.try_get_log_entries(..).await?.pop().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: None, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let bytes = postcard::to_stdvec(vote).map_err(io::Error::other)?;
        self.db.put(VOTE_KEY, bytes).map_err(io::Error::other)?;
        self.db.flush_wal(true).map_err(io::Error::other)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        let mut batch = WriteBatch::default();
        for entry in entries {
            let bytes = postcard::to_stdvec(&entry).map_err(io::Error::other)?;
            batch.put(entry.log_id.index.to_be_bytes(), bytes);
        }
        self.db.write(batch).map_err(io::Error::other)?;
        self.unsynced.send(callback).map_err(|_| io::Error::other("the sync thread has ended"))
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let first_deleted = last.map_or(0, |last| last.index + 1);
        let mut batch = WriteBatch::default();
        batch.delete_range(first_deleted.to_be_bytes(), VOTE_KEY);
        self.db.write(batch).map_err(io::Error::other)
    }

    async fn purge(&mut self, _: LogIdOf<Types>) -> io::Result<()> {
        unreachable!("only a snapshot allows a purge")
    }
}
