//! The thread that keeps the keys current.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use raftgrid_proto::v1::CallerIdentity;
use raftgrid_telemetry::{Gauge, Registry};
use slog::{Logger, info, warn};

use crate::keys::Keys;
use crate::source::KeySource;

/// The keys and the tokens that they have verified. They are replaced together, so no token
/// outlives its key.
#[derive(Default)]
pub(crate) struct Trusted {
    pub keys: Keys,
    /// By SHA-256 of the token.
    pub tokens: Mutex<HashMap<Vec<u8>, CallerIdentity>>,
}

pub(crate) struct Loader {
    pub current: Arc<RwLock<Arc<Trusted>>>,
    source: KeySource,
    is_failing: bool,
    keys_count: Gauge,
    failing_state: Gauge,
    logger: Logger,
}

impl Loader {
    pub(crate) fn new(source: KeySource, metrics: &Registry, logger: &Logger) -> Self {
        let gauge = |name: &str, help: &str| metrics.gauge(name, help, &[]);
        Self {
            current: Arc::default(),
            source,
            is_failing: false,
            keys_count: gauge(
                "raftgrid_jwt_keys_count",
                "keys of the identity provider that are in use",
            ),
            failing_state: gauge(
                "raftgrid_jwt_keys_failing_state",
                "1 if the last attempt to load the keys failed",
            ),
            logger: logger.clone(),
        }
    }

    /// Loads the keys each `interval`. After a request or a failure, it waits only `interval_min`.
    /// Returns when the sender of `requests` is dropped.
    pub(crate) fn run(
        mut self,
        requests: &Receiver<()>,
        interval: Duration,
        interval_min: Duration,
    ) {
        loop {
            self.load();
            std::thread::sleep(interval_min);
            let rest = if self.is_failing {
                Duration::ZERO
            } else {
                interval.saturating_sub(interval_min)
            };
            if requests.recv_timeout(rest) == Err(RecvTimeoutError::Disconnected) {
                return;
            }
        }
    }

    /// Keeps the last keys if it fails. Logs only the first failure of a series.
    pub(crate) fn load(&mut self) {
        let outcome = self.source.load().map(|keys| self.replace(keys));
        match &outcome {
            Err(cause) if !self.is_failing => {
                let kept = self.current.read().keys.count();
                warn!(self.logger,
                    "failed to load the keys of the identity provider; check `jwt.keys`";
                    "cause" => %cause, "keys_kept" => kept);
            }
            Ok(()) if self.is_failing => {
                info!(self.logger, "the keys of the identity provider can be loaded again");
            }
            _ => {}
        }
        self.is_failing = outcome.is_err();
        self.failing_state.set(f64::from(u8::from(self.is_failing)));
    }

    fn replace(&self, keys: Keys) {
        if keys.same_as(&self.current.read().keys) {
            return;
        }
        let count = keys.count();
        *self.current.write() = Arc::new(Trusted { keys, tokens: Mutex::default() });
        self.keys_count.set(count as f64);
        info!(self.logger, "loaded new keys of the identity provider"; "keys" => count);
    }
}
