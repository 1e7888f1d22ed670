//! The mirror's thread. While this replica leads, it scans for committed artifacts and sends them.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use raftgrid_telemetry::Registry;
use slog::{Logger, info, warn};
use tokio::sync::watch;

use crate::address::Address;
use crate::backlog::Backlog;
use crate::copy::{Copier, CopyOutcome, RateLimiter};
use crate::failure::Failure;
use crate::io::{EventLoop, Io};
use crate::keys::Keys;
use crate::limits::{BACKOFF, RECHECK_MS, REMIND_MS, ROWS_AT_ONCE, SCAN_INTERVAL_MS};
use crate::metrics::Metrics;
use crate::source::{Artifact, ArtifactStatus, Source};
use crate::store::{S3Settings, Store};

/// Configuration of a mirror.
#[derive(Clone, Debug)]
pub struct Config {
    /// Destination of the copies.
    pub address: Address,
    /// How to connect to a bucket.
    pub reach: S3Settings,
    /// Id of this cluster, which is the name of its folder at the destination.
    pub cluster_id: String,
    /// Id of this replica.
    pub node: u64,
    /// Upload rate in bytes per second; 0 means no limit.
    pub bytes_per_second: u64,
    /// Kinds of artifacts that are not mirrored.
    pub without_kinds: Vec<String>,
}

/// Why a mirror couldn't start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A thread or its event loop couldn't be started.
    #[error("failed to start the mirror's threads: {0}")]
    Thread(#[from] std::io::Error),
}

/// A running mirror. Dropping it ends its threads. The next leader aborts an unfinished upload.
pub struct Mirror {
    stop: Arc<watch::Sender<bool>>,
    thread: Option<JoinHandle<()>>,
    /// Dropped last, because the mirror's thread blocks on it.
    _events: EventLoop,
}

impl Mirror {
    /// Starts the threads. The destination is opened only when this replica leads. If that fails,
    /// the mirror logs a warning and retries.
    pub fn start(
        config: Config,
        source: Box<dyn Source>,
        registry: &Registry,
        logger: &Logger,
    ) -> Result<Self, StartError> {
        let (stop, stopped) = watch::channel(false);
        let (events, io) = EventLoop::start(stopped)?;
        let prefix = match &config.address {
            Address::S3 { prefix, .. } => prefix.clone(),
            Address::Directory(_) => Vec::new(),
        };
        let mut worker = Worker {
            keys: Keys::new(&prefix, &config.cluster_id),
            pace: RateLimiter::new(config.bytes_per_second),
            metrics: Metrics::new(registry),
            logger: logger.clone(),
            begun: Instant::now(),
            term: None,
            config,
            source,
            io,
        };
        let body = move || worker.run();
        let thread = std::thread::Builder::new().name("mirror".to_owned()).spawn(body)?;
        Ok(Self { stop: Arc::new(stop), thread: Some(thread), _events: events })
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            // A panic has already been logged.
            let _ = thread.join();
        }
    }
}

/// State of the mirror while this replica leads.
struct Term {
    store: Option<Store>,
    backlog: Backlog,
    /// When to ask the destination again what it has.
    recheck_at_ms: u64,
    /// Consecutive failures of the destination.
    failures: u32,
    /// Time of the next attempt.
    retry_at_ms: u64,
    /// When to log a continuing failure again.
    remind_at_ms: u64,
}

struct Worker {
    config: Config,
    source: Box<dyn Source>,
    keys: Keys,
    io: Io,
    pace: RateLimiter,
    metrics: Metrics,
    logger: Logger,
    begun: Instant,
    term: Option<Term>,
}

impl Worker {
    fn run(&mut self) {
        while self.io.pause(Duration::from_millis(SCAN_INTERVAL_MS)) {
            let mut term = match self.term.take().filter(|_| self.source.leads()) {
                Some(term) => term,
                None if self.source.leads() => self.new_term(),
                None => {
                    self.idle();
                    continue;
                }
            };
            self.send_due(&mut term);
            self.term = Some(term);
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn new_term(&self) -> Term {
        let backlog = Backlog::default();
        let recheck_at_ms = self.now_ms() + RECHECK_MS;
        Term { store: None, backlog, recheck_at_ms, failures: 0, retry_at_ms: 0, remind_at_ms: 0 }
    }

    fn idle(&self) {
        self.metrics.pending((0, 0));
        self.metrics.failing(false);
    }

    /// Sends artifacts until none is due or the destination fails.
    fn send_due(&mut self, term: &mut Term) {
        if self.now_ms() >= term.recheck_at_ms {
            *term = self.new_term();
        }
        let mut scanned_at_ms = None;
        loop {
            let now = self.now_ms();
            if scanned_at_ms.is_none_or(|at| now >= at + SCAN_INTERVAL_MS) {
                self.scan(&mut term.backlog);
                scanned_at_ms = Some(now);
            }
            self.metrics.pending(term.backlog.pending());
            if now < term.retry_at_ms || !self.source.leads() || self.io.is_stopping() {
                return;
            }
            let step = match self.open(term) {
                Ok(()) => match term.backlog.next(now) {
                    Some(artifact_id) => self.artifact(term, artifact_id),
                    None => {
                        if term.backlog.pending().0 == 0 {
                            self.on_success(term);
                        }
                        return;
                    }
                },
                Err(failure) => Err(failure),
            };
            match step {
                Ok(()) => self.on_success(term),
                Err(Failure::Stopped) => return,
                Err(failure) => self.on_failure(term, &failure),
            }
        }
    }

    /// Adds the artifacts that were committed since the last scan.
    fn scan(&self, backlog: &mut Backlog) {
        let wanted = |seen: &ArtifactStatus| match seen {
            ArtifactStatus::Committed(artifact) => {
                !self.config.without_kinds.contains(&artifact.kind)
            }
            ArtifactStatus::Begun | ArtifactStatus::Gone => false,
        };
        for artifact_id in backlog.begun() {
            match self.source.row(artifact_id) {
                Ok(seen) => backlog.record(artifact_id, &seen, wanted(&seen)),
                Err(cause) => return self.log_read_error(&cause.to_string()),
            }
        }
        loop {
            let rows = match self.source.rows(backlog.next_id(), ROWS_AT_ONCE) {
                Ok(rows) => rows,
                Err(cause) => return self.log_read_error(&cause.to_string()),
            };
            let last = rows.len() < ROWS_AT_ONCE;
            for (artifact_id, seen) in rows {
                backlog.record(artifact_id, &seen, wanted(&seen));
            }
            if last {
                return;
            }
        }
    }

    fn log_read_error(&self, cause: &str) {
        warn!(self.logger, "failed to read artifacts for the mirror"; "cause" => cause);
    }

    /// Opens the destination and removes what earlier leaders left unfinished.
    fn open(&self, term: &mut Term) -> Result<(), Failure> {
        if term.store.is_some() {
            return Ok(());
        }
        let store = Store::open(&self.config.address, &self.config.reach, self.io.clone())?;
        let cleared = store.clear_leftovers(&self.keys)?;
        self.metrics.aborted.inc_by(cleared);
        if cleared > 0 {
            info!(
                self.logger,
                "aborted unfinished uploads of earlier leaders";
                "uploads" => cleared
            );
        }
        term.store = Some(store);
        Ok(())
    }

    /// Mirrors one artifact.
    fn artifact(&mut self, term: &mut Term, artifact_id: u64) -> Result<(), Failure> {
        let Some(store) = &term.store else { return Ok(()) };
        let artifact = match self.source.row(artifact_id) {
            Ok(ArtifactStatus::Committed(artifact)) => artifact,
            Ok(ArtifactStatus::Begun | ArtifactStatus::Gone) => {
                return self.gone(term, artifact_id);
            }
            Err(cause) => return self.failed(term, artifact_id, Failure::of_artifact(cause)),
        };
        let mut copier = Copier {
            source: &*self.source,
            store,
            keys: &self.keys,
            node: self.config.node,
            io: &self.io,
            metrics: &self.metrics,
            pace: &mut self.pace,
        };
        match copier.copy(&artifact) {
            Ok(copied) => {
                self.copied(&artifact, copied);
                term.backlog.discard(artifact_id);
                Ok(())
            }
            Err(Failure::Stopped) => Err(Failure::Stopped),
            // Deleted while it was read, for example because a job removes its older models.
            Err(Failure::Artifact(_))
                if matches!(self.source.row(artifact_id), Ok(ArtifactStatus::Gone)) =>
            {
                self.gone(term, artifact_id)
            }
            Err(failure) => self.failed(term, artifact_id, failure),
        }
    }

    fn gone(&self, term: &mut Term, artifact_id: u64) -> Result<(), Failure> {
        self.metrics.gone.inc();
        term.backlog.discard(artifact_id);
        Ok(())
    }

    fn copied(&self, artifact: &Artifact, copied: CopyOutcome) {
        match copied {
            CopyOutcome::Sent => _ = self.metrics.sent.inc(),
            CopyOutcome::Found => _ = self.metrics.found.inc(),
        }
        self.metrics.mirrored_bytes.inc_by(artifact.total_bytes);
    }

    fn failed(&self, term: &mut Term, artifact_id: u64, failure: Failure) -> Result<(), Failure> {
        self.metrics.failed.inc();
        self.metrics.failed_bytes.inc_by(term.backlog.failed(artifact_id, self.now_ms()));
        Err(failure)
    }

    fn on_success(&self, term: &mut Term) {
        self.metrics.failing(false);
        if term.failures > 0 {
            info!(self.logger, "artifacts are mirrored again"; "after_failures" => term.failures);
        }
        term.failures = 0;
        term.remind_at_ms = 0;
    }

    /// Logs a failure once and then at long intervals, because the destination may be unavailable
    /// for days.
    fn on_failure(&self, term: &mut Term, failure: &Failure) {
        let now = self.now_ms();
        self.metrics.failing(true);
        term.failures = term.failures.saturating_add(1);
        if matches!(failure, Failure::Store(_)) {
            // Opening it again removes uploads that can't be aborted now.
            term.store = None;
            term.retry_at_ms = now + BACKOFF.delay_ms(term.failures - 1);
        }
        if now >= term.remind_at_ms {
            let (artifacts, bytes) = term.backlog.pending();
            warn!(self.logger, "artifacts are not mirrored, it is tried again";
                "waiting" => artifacts, "waiting_bytes" => bytes, "cause" => %failure);
            term.remind_at_ms = now + REMIND_MS;
        }
    }
}
