//! What remains on a disk after a crash, and damage to its data.

use std::collections::BTreeSet;

use super::medium::{Medium, ROOT, SimDisk};
use super::node::{Db, Dir, File, Ino, Inode, SECTOR_BYTES, apply_name, overwrite};
use super::operations::read_rows;
use crate::rng::Rng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// Only the process dies. Everything that it wrote remains.
    Process,
    /// The machine loses power. Only durable data is certain to remain.
    Power,
    /// Like `Power`, and nothing else remains.
    WorstPower,
}

impl Crash {
    /// Returns how many of `written` changes without an fsync remain.
    fn keeps(self, written: usize, rng: &mut Rng) -> usize {
        match self {
            // Each write reaches the operating system at once, and the operating system survives.
            Self::Process => written,
            Self::Power => rng.below(written as u64 + 1) as usize,
            Self::WorstPower => 0,
        }
    }
}

impl SimDisk {
    /// Ends the process that uses the disk. All existing handles fail from now on, and `reopened`
    /// returns a handle for the next process.
    pub fn crash(&self, crash: Crash) {
        let mut medium = self.lock();
        medium.generation += 1;
        medium.crash_countdown = None;
        let mut rng = medium.rng.split();
        for body in medium.inodes.values_mut() {
            match body {
                Inode::Dir(dir) => {
                    crash_names(dir, crash, &mut rng);
                    crash_db(dir, crash, &mut rng);
                }
                Inode::File(file) if crash != Crash::Process => crash_file(file, crash, &mut rng),
                Inode::File(_) => {}
            }
        }
        medium.remove_unreachable();
        medium.close_torn_tables();
    }

    /// Removes some of the last synced batches from the log. The store must detect that. Returns
    /// false if there was nothing to remove.
    pub fn lose_log_tail(&self) -> bool {
        let mut medium = self.lock();
        let mut rng = medium.rng.split();
        let Some(rows) = medium.logs().next() else { return false };
        let count = rows.synced.len();
        if count < 2 {
            return false;
        }
        let keep = usize::try_from(rng.below(count as u64)).unwrap_or(0);
        rows.cut(keep, 0);
        true
    }

    /// Begins an fsync of the log. It doesn't cover later writes.
    pub fn begin_log_sync(&self) {
        if let Some(rows) = self.lock().logs().next() {
            rows.begin_sync();
        }
    }

    /// Returns the durable value of a key in the log's database.
    pub fn durable_log_row(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.lock().logs().next().and_then(|rows| rows.durable(key).map(<[u8]>::to_vec))
    }

    /// Flips a bit in the log. Returns false if there is no log.
    pub fn flip_log_bit(&self) -> bool {
        let mut medium = self.lock();
        let Some(rows) = medium.logs().next() else { return false };
        rows.corrupt = true;
        true
    }

    /// Flips a bit in a stored snapshot. Returns false if there is none.
    pub fn flip_snapshot_bit(&self) -> bool {
        let mut medium = self.lock();
        let mut rng = medium.rng.split();
        let mut pieces: Vec<&mut File> = Vec::new();
        let is_piece: BTreeSet<Ino> = medium.snapshot_pieces();
        for (ino, body) in &mut medium.inodes {
            if is_piece.contains(ino)
                && let Inode::File(file) = body
            {
                pieces.push(file);
            }
        }
        let count = pieces.len() as u64;
        let Some(file) = pieces.into_iter().nth(usize::try_from(rng.below(count)).unwrap_or(0))
        else {
            return false;
        };
        if file.visible.is_empty() {
            return false;
        }
        let at = usize::try_from(rng.below(file.visible.len() as u64)).unwrap_or(0);
        file.visible[at] ^= 1 << rng.below(8);
        file.durable.clone_from(&file.visible);
        true
    }

    /// Makes all writes to the state tables durable.
    pub fn flush_tables(&self) {
        for body in self.lock().inodes.values_mut() {
            if let Inode::Dir(Dir { db: Some(Db::State(rows)), .. }) = body {
                rows.flush(rows.pending.len());
            }
        }
    }

    /// Continues the background flush of the state tables. Returns whether it is still running.
    pub fn continue_flush(&self) -> bool {
        let mut medium = self.lock();
        let mut rng = medium.rng.split();
        let mut under_way = false;
        for body in medium.inodes.values_mut() {
            if let Inode::Dir(Dir { db: Some(Db::State(rows)), .. }) = body {
                if rows.flushing > 0 && rng.chance(600) {
                    let count = rows.flushing;
                    rows.flush(count);
                }
                under_way |= rows.flushing > 0;
            }
        }
        under_way
    }
}

fn crash_names(dir: &mut Dir, crash: Crash, rng: &mut Rng) {
    if crash == Crash::Process {
        return;
    }
    let keep = crash.keeps(dir.pending.len(), rng);
    let pending = std::mem::take(&mut dir.pending);
    for op in pending.iter().take(keep) {
        apply_name(&mut dir.durable, op);
    }
    dir.visible.clone_from(&dir.durable);
}

fn crash_db(dir: &mut Dir, crash: Crash, rng: &mut Rng) {
    match &mut dir.db {
        Some(Db::Log(rows)) => {
            let keep = crash.keeps(rows.unsynced.len(), rng);
            let synced = rows.synced.len();
            rows.cut(synced, keep);
            rows.open = false;
        }
        Some(Db::State(rows)) => {
            // The tables have no write-ahead log, so only flushed rows remain. The database may
            // have flushed some rows by itself.
            let own = if crash != Crash::WorstPower && rng.chance(300) {
                rng.below(rows.pending.len() as u64 + 1)
            } else {
                0
            };
            rows.flush(usize::try_from(own).unwrap_or(0));
            rows.pending.clear();
            rows.flushing = 0;
            rows.visible = std::sync::Arc::new(rows.flushed.clone());
            rows.open = false;
        }
        None => {}
    }
}

fn crash_file(file: &mut File, crash: Crash, rng: &mut Rng) {
    let writes = std::mem::take(&mut file.writes);
    let keep = crash.keeps(writes.len(), rng);
    for (number, (offset, data)) in writes.iter().take(keep).enumerate() {
        let torn = number + 1 == keep && data.len() > SECTOR_BYTES && rng.chance(500);
        let sectors = (data.len() / SECTOR_BYTES) as u64;
        let length = if torn {
            SECTOR_BYTES * usize::try_from(rng.below(sectors)).unwrap_or(0)
        } else {
            data.len()
        };
        overwrite(&mut file.durable, *offset, &data[..length]);
    }
    file.visible.clone_from(&file.durable);
}

impl Medium {
    fn logs(&mut self) -> impl Iterator<Item = &mut super::node::LogRows> {
        self.inodes.values_mut().filter_map(|body| match body {
            Inode::Dir(Dir { db: Some(Db::Log(rows)), .. }) => Some(rows),
            _ => None,
        })
    }

    /// Returns the files of all stored snapshots, except the `SNAPSHOT` files with their metadata.
    fn snapshot_pieces(&self) -> BTreeSet<Ino> {
        let mut pieces = BTreeSet::new();
        for body in self.inodes.values() {
            let Inode::Dir(dir) = body else { continue };
            if dir.visible.contains_key("SNAPSHOT") {
                pieces.extend(
                    dir.visible.iter().filter(|(name, _)| *name != "SNAPSHOT").map(|(_, ino)| *ino),
                );
            }
        }
        pieces
    }

    /// Closes the tables that were opened from files if these files are corrupt now.
    fn close_torn_tables(&mut self) {
        let torn = |ino: &Ino, body: &Inode| match body {
            Inode::Dir(Dir { db: Some(Db::State(rows)), .. }) => {
                rows.from_files && read_rows(self, *ino).is_err()
            }
            Inode::Dir(_) | Inode::File(_) => false,
        };
        let torn: Vec<Ino> =
            self.inodes.iter().filter(|(ino, body)| torn(ino, body)).map(|(ino, _)| *ino).collect();
        for ino in torn {
            if let Some(dir) = self.dir_mut(ino) {
                dir.db = None;
            }
        }
    }

    /// Removes all inodes that no path leads to.
    fn remove_unreachable(&mut self) {
        let mut reachable = BTreeSet::from([ROOT]);
        let mut open = vec![ROOT];
        while let Some(ino) = open.pop() {
            if let Some(Inode::Dir(dir)) = self.inodes.get(&ino) {
                for child in dir.visible.values().chain(dir.durable.values()) {
                    if reachable.insert(*child) {
                        open.push(*child);
                    }
                }
            }
        }
        self.inodes.retain(|ino, _| reachable.contains(ino));
    }
}
