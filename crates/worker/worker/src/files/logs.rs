//! Logs of attempts. They are written to the attempt's folder and sent to the control plane while
//! the task runs. Logs are best effort.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::limits::{KEPT_LOG_HEAD_BYTES, KEPT_LOG_TAIL_BYTES, LOG_APPEND_BYTES_MAX};
use raftgrid_proto::v1::AppendLogRequest;
use slog::{Logger, debug, o};

use crate::control_plane::ControlPlane;
use crate::executor::LeaseId;
use crate::limits::{LOG_BYTES_MAX, LOG_INTERVAL_MS, LOG_LINGER_MS};

/// stdout and stderr of one attempt, in the order in which they were read.
pub(crate) struct AttemptLog {
    file: File,
    /// The newest output that the file has no space for. Held while the file grows.
    beyond: Mutex<Beyond>,
    written: AtomicU64,
    /// CLOCK_BOOTTIME at the end of the attempt; 0 while it runs.
    ended_at: AtomicU64,
}

/// Output after the first `LOG_BYTES_MAX` bytes.
#[derive(Default)]
struct Beyond {
    /// At least the last `KEPT_LOG_TAIL_BYTES`, and at most twice as many.
    newest: Vec<u8>,
    total_bytes: u64,
}

impl Beyond {
    fn push(&mut self, data: &[u8]) {
        self.total_bytes += data.len() as u64;
        self.newest.extend_from_slice(data);
        let tail = KEPT_LOG_TAIL_BYTES as usize;
        if self.newest.len() > 2 * tail {
            self.newest.drain(..self.newest.len() - tail);
        }
    }
}

impl AttemptLog {
    pub(crate) fn create(path: &Path) -> std::io::Result<Self> {
        let file = File::options().read(true).write(true).create(true).truncate(true).open(path)?;
        Ok(Self {
            file,
            beyond: Mutex::default(),
            written: AtomicU64::new(0),
            ended_at: AtomicU64::new(0),
        })
    }

    /// Appends output. After `LOG_BYTES_MAX` bytes, keeps only the newest. Drops what doesn't fit
    /// on the disk, because the task must continue.
    pub(crate) fn append(&self, data: &[u8]) {
        let mut beyond = self.beyond.lock();
        let written = self.written.load(Ordering::SeqCst);
        if written >= LOG_BYTES_MAX {
            return beyond.push(data);
        }
        let room = usize::try_from(LOG_BYTES_MAX - written).unwrap_or(usize::MAX);
        let cut = data.len() > room;
        let (data, rest) = data.split_at(data.len().min(room));
        beyond.push(rest);
        // Write at a fixed position. If a full disk cut a write short, the next one replaces it.
        if self.file.write_all_at(data, written).is_err() {
            return;
        }
        let mut end = written + data.len() as u64;
        if cut || end == LOG_BYTES_MAX {
            let mark = format!(
                "\n[raftgrid: more than {LOG_BYTES_MAX} bytes; the end is in the log when the \
                 task has ended]\n"
            );
            if self.file.write_all_at(mark.as_bytes(), end).is_ok() {
                end += mark.len() as u64;
            }
        }
        self.written.store(end, Ordering::SeqCst);
    }

    pub(crate) fn end(&self) {
        self.ended_at.store(boottime_ms().max(1), Ordering::SeqCst);
    }

    /// Returns what is stored as an artifact: the whole log, or its beginning and end with a line
    /// in between that counts the missing bytes. Empty if there is no log.
    pub(crate) fn kept(&self) -> Vec<u8> {
        let written = self.written.load(Ordering::SeqCst);
        let read = |from: u64, length: u64| {
            let mut data = vec![0; usize::try_from(length).unwrap_or(0)];
            match self.file.read_exact_at(&mut data, from) {
                Ok(()) => data,
                Err(_) => Vec::new(),
            }
        };
        let head = KEPT_LOG_HEAD_BYTES;
        let tail = KEPT_LOG_TAIL_BYTES;
        let beyond = self.beyond.lock();
        if written <= head + tail && beyond.total_bytes == 0 {
            return read(0, written);
        }
        // The end is in memory, in the file, or in both.
        let from_memory = &beyond.newest[beyond.newest.len().saturating_sub(tail as usize)..];
        let from_file = tail - from_memory.len() as u64;
        let in_file = written.min(LOG_BYTES_MAX);
        let left_out = in_file + beyond.total_bytes - head - tail;
        let mark = format!("\n[raftgrid: {left_out} bytes of the log are left out here]\n");
        [&read(0, head)[..], mark.as_bytes(), &read(in_file - from_file, from_file), from_memory]
            .concat()
    }

    fn piece(&self, offset: u64) -> Vec<u8> {
        let left = self.written.load(Ordering::SeqCst).saturating_sub(offset);
        let mut data =
            vec![0; usize::try_from(left).unwrap_or(usize::MAX).min(LOG_APPEND_BYTES_MAX)];
        match self.file.read_exact_at(&mut data, offset) {
            Ok(()) => data,
            Err(_) => Vec::new(),
        }
    }
}

struct Active {
    lease: LeaseId,
    log: Arc<AttemptLog>,
    sent: u64,
}

/// Sends the logs of all attempts from one thread.
pub(crate) struct LogShipper {
    active: Arc<Mutex<Vec<Active>>>,
    stop: Arc<AtomicBool>,
}

impl LogShipper {
    pub(crate) fn start(
        control_plane: Arc<dyn ControlPlane>,
        logger: &Logger,
    ) -> std::io::Result<Self> {
        let shipper = Self {
            active: Arc::new(Mutex::new(Vec::new())),
            stop: Arc::new(AtomicBool::new(false)),
        };
        let active = shipper.active.clone();
        let stop = shipper.stop.clone();
        let logger = logger.new(o!("part" => "logs"));
        std::thread::Builder::new().name("logs".to_owned()).spawn(move || {
            while !stop.load(Ordering::SeqCst) {
                // Make the calls without the lock, so that a new attempt doesn't wait for them.
                let batch = std::mem::take(&mut *active.lock());
                let kept: Vec<Active> = batch
                    .into_iter()
                    .filter_map(|one| ship(one, control_plane.as_ref(), &logger))
                    .collect();
                active.lock().extend(kept);
                std::thread::sleep(Duration::from_millis(LOG_INTERVAL_MS));
            }
        })?;
        Ok(shipper)
    }

    pub(crate) fn add(&self, lease: LeaseId, log: Arc<AttemptLog>) {
        self.active.lock().push(Active { lease, log, sent: 0 });
    }
}

impl Drop for LogShipper {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

/// Sends new output. Returns `None` when the log is finished or can't be sent.
fn ship(mut one: Active, control_plane: &dyn ControlPlane, logger: &Logger) -> Option<Active> {
    // Read this first, so that everything written before the end is sent.
    let ended_at = one.log.ended_at.load(Ordering::SeqCst);
    loop {
        let data = one.log.piece(one.sent);
        if data.is_empty() {
            return (ended_at == 0).then_some(one);
        }
        let length = data.len() as u64;
        let mut request = AppendLogRequest::new();
        request.set_task_id(one.lease.task_id.clone());
        request.set_lease_epoch(one.lease.epoch);
        request.set_offset(one.sent);
        request.set_data(data);
        match control_plane.append_log(&request) {
            // A replica with other pieces of the log returns the offset to continue at. Always make
            // progress.
            Ok(response) => one.sent = response.get_next_offset().max(one.sent + length),
            Err(error) if error.retryable() => {
                let given_up = ended_at != 0 && boottime_ms() > ended_at + LOG_LINGER_MS;
                return (!given_up).then_some(one);
            }
            Err(error) => {
                debug!(
                    logger,
                    "failed to send a log";
                    "task_id" => &one.lease.task_id,
                    "error" => %error
                );
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_log_that_is_too_long_the_beginning_and_the_end_are_kept() {
        let folder = tempfile::tempdir().expect("a folder");
        let log = AttemptLog::create(&folder.path().join("log")).expect("writable");
        let block = vec![b'x'; 3 * 1024 * 1024];
        for _ in 0..LOG_BYTES_MAX as usize / block.len() + 2 {
            log.append(&block);
        }
        let length = log.written.load(Ordering::SeqCst);
        assert!(length > LOG_BYTES_MAX && length < LOG_BYTES_MAX + 200, "{length}");
        let tail = String::from_utf8(log.piece(LOG_BYTES_MAX)).expect("text");
        assert!(tail.contains("the end is in the log"), "{tail}");
        log.append(b"the last line");
        assert_eq!(log.written.load(Ordering::SeqCst), length, "said once");
        let total = 3 * 1024 * 1024 * (LOG_BYTES_MAX / (3 * 1024 * 1024) + 2) + 13;
        let kept = String::from_utf8(log.kept()).expect("text");
        assert!(kept.ends_with("xthe last line"));
        let left_out = total - KEPT_LOG_HEAD_BYTES - KEPT_LOG_TAIL_BYTES;
        assert!(
            kept.contains(&format!(
                "\n[raftgrid: {left_out} bytes of the log are left out here]\n"
            ))
        );
        assert_eq!(kept.matches("[raftgrid").count(), 1);
    }

    #[test]
    fn the_stored_part_of_a_long_log_is_its_beginning_and_end() {
        let folder = tempfile::tempdir().expect("a folder");
        let log = AttemptLog::create(&folder.path().join("log")).expect("writable");
        assert!(log.kept().is_empty());
        log.append(b"the beginning");
        assert_eq!(log.kept(), b"the beginning");
        let head = KEPT_LOG_HEAD_BYTES;
        let tail = KEPT_LOG_TAIL_BYTES;
        log.append(&vec![b'x'; (head + tail) as usize]);
        log.append(b"the end");
        let kept = String::from_utf8(log.kept()).expect("text");
        assert!(kept.starts_with("the beginningx") && kept.ends_with("xthe end"));
        assert!(
            kept.contains("\n[raftgrid: 20 bytes of the log are left out here]\n"),
            "13 + 7 more than is kept"
        );
        assert!((kept.len() as u64) < head + tail + 100);
    }

    #[test]
    fn a_full_disk_drops_log_and_keeps_its_place() {
        let log = AttemptLog::create(Path::new("/dev/full")).expect("every Linux has it");
        log.append(b"lost");
        assert_eq!(log.written.load(Ordering::SeqCst), 0);
        assert!(log.piece(0).is_empty());
    }
}
