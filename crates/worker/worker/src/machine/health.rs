//! Health checks of the worker's machine.
//!
//! Every heartbeat reports the problems they find. While there is one, the node is UNHEALTHY and
//! gets no new tasks; running tasks continue.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_base::Unhealthy;
use rustix::fs::statvfs;
use slog::{Logger, info, warn};

use super::gpu_device::Reading;
use super::gpu_health::GpuHealth;
use super::notices::Notices;
use crate::config::WorkerConfig;
use crate::limits::{CHECK_EVERY_MS, CLOCK_SKEW_MS_MAX, DISK_FREE_BYTES_MIN};
use crate::meter::GpuSample;
use crate::process::output::one_line;
use crate::table::TaskTable;

/// The checks run on a thread of their own, because a GPU driver that hangs must not delay
/// heartbeats.
pub(crate) struct Checks {
    state: Mutex<State>,
    notices: Notices,
}

#[derive(Default)]
struct State {
    /// Problem with the disk or the GPUs, as of the last check.
    machine: Option<String>,
    /// The leader's clock minus this machine's, in milliseconds, as of the last heartbeat.
    skew_ms: i64,
    leaving: bool,
    /// The problems that were last logged.
    reported: String,
}

impl Checks {
    /// Runs the checks once, then periodically on a thread until the value is dropped. That thread
    /// also measures the GPUs of the attempts in `table`.
    pub(crate) fn start(
        config: &WorkerConfig,
        table: Arc<TaskTable>,
    ) -> std::io::Result<Arc<Self>> {
        *table.gpus.health.lock() = GpuHealth::new(config.gpus.clone());
        let machine = detect(config, &table);
        let checks = Arc::new(Self {
            state: Mutex::new(State { machine, ..State::default() }),
            notices: config.notices.clone(),
        });
        let weak = Arc::downgrade(&checks);
        let config = config.clone();
        std::thread::Builder::new().name("checks".to_owned()).spawn(move || {
            loop {
                std::thread::sleep(Duration::from_millis(CHECK_EVERY_MS));
                let found = detect(&config, &table);
                let Some(checks) = weak.upgrade() else { return };
                checks.state.lock().machine = found;
            }
        })?;
        Ok(checks)
    }

    /// Compares the clocks with the leader's time in the response to a heartbeat, which took from
    /// `sent_unix_ms` to `now_unix_ms`.
    pub(crate) fn on_leader_time(&self, sent_unix_ms: u64, now_unix_ms: u64, leader_unix_ms: u64) {
        if leader_unix_ms == 0 {
            return;
        }
        let clamped =
            leader_unix_ms.clamp(sent_unix_ms.min(now_unix_ms), now_unix_ms.max(sent_unix_ms));
        let number = |time: u64| i64::try_from(time).unwrap_or(i64::MAX);
        self.state.lock().skew_ms = number(leader_unix_ms) - number(clamped);
    }

    /// Reports the node as draining from now on.
    pub(crate) fn leave(&self) {
        self.state.lock().leaving = true;
    }

    /// Returns the problems in one line, or "" if there are none.
    pub(crate) fn problem(&self, logger: &Logger) -> String {
        let mut state = self.state.lock();
        let skew_ms = state.skew_ms.unsigned_abs();
        let clock = (skew_ms > CLOCK_SKEW_MS_MAX)
            .then(|| format!("its clock differs from the leader's by {skew_ms} ms"));
        let leaving = state.leaving.then(|| "it is draining".to_owned());
        let problems = [leaving, self.notices.problem(), state.machine.clone(), clock];
        let found: Vec<String> = problems.into_iter().flatten().collect();
        let problem = one_line(&found.join("; "));
        if problem != state.reported {
            match problem.as_str() {
                "" => info!(logger, "this machine is healthy again"),
                _ => {
                    warn!(
                        logger,
                        "this machine is unhealthy and accepts no new tasks";
                        "problem" => &problem
                    )
                }
            }
            state.reported.clone_from(&problem);
        }
        problem
    }
}

fn measure_gpus(table: &TaskTable, cards: &[Reading]) {
    let sample = |card: &Reading| {
        let id = card.gpu.id.clone();
        Some(GpuSample { id, percent: card.percent?, memory_bytes: card.used_bytes })
    };
    let samples = Vec::from_iter(cards.iter().filter_map(sample));
    table.all().iter().for_each(|attempt| attempt.meter.add_gpus(&attempt.gpu_ids, &samples));
}

fn detect(config: &WorkerConfig, table: &TaskTable) -> Option<String> {
    let of_gpus = table.gpus.check(config).map(|cards| measure_gpus(table, &cards));
    let checks = [check_disk(&config.dir), check_writable(&config.dir), of_gpus];
    let wrong: Vec<String> = checks.into_iter().filter_map(Result::err).map(|why| why.0).collect();
    (!wrong.is_empty()).then(|| wrong.join("; "))
}

fn check_disk(dir: &Path) -> Result<(), Unhealthy> {
    let stats = statvfs(dir)
        .map_err(|error| Unhealthy(format!("failed to read its free disk space: {error}")))?;
    let free = stats.f_bavail.saturating_mul(stats.f_frsize);
    if free < DISK_FREE_BYTES_MIN {
        let kept = dir.join("kept");
        let hint = match std::fs::read_dir(&kept).is_ok_and(|mut it| it.next().is_some()) {
            true => format!("; ended jobs have files in {}, until job rm", kept.display()),
            false => String::new(),
        };
        return Err(Unhealthy(format!(
            "its disk has {} MiB free, at least {} are needed{hint}",
            free >> 20,
            DISK_FREE_BYTES_MIN >> 20
        )));
    }
    Ok(())
}

fn check_writable(dir: &Path) -> Result<(), Unhealthy> {
    let path = dir.join("check");
    let written = fs::write(&path, b"x").and_then(|()| fs::remove_file(&path));
    written.map_err(|error| Unhealthy(format!("its folder cannot be written: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_healthy_machine_has_no_problem_and_one_without_its_folder_has() {
        let folder = tempfile::tempdir().expect("a folder");
        let config = WorkerConfig::new("n", folder.path(), "/s");
        assert_eq!(detect(&config, &TaskTable::new()), None);
        let config = WorkerConfig::new("n", "/nowhere", "/s");
        assert!(
            detect(&config, &TaskTable::new())
                .expect("a problem")
                .contains("its folder cannot be written")
        );
    }

    #[test]
    fn the_clock_check_allows_for_the_time_of_the_heartbeat() {
        let folder = tempfile::tempdir().expect("a folder");
        let checks = Checks::start(&WorkerConfig::new("n", folder.path(), "/s"), TaskTable::new())
            .expect("a thread");
        let logger = Logger::root(slog::Discard, slog::o!());
        checks.on_leader_time(100_000, 130_000, 101_000);
        assert_eq!(checks.problem(&logger), "");
        checks.on_leader_time(100_000, 100_010, 100_010 + CLOCK_SKEW_MS_MAX + 5);
        assert!(checks.problem(&logger).contains("clock differs from the leader's by 10005 ms"));
        checks.on_leader_time(100_000, 100_010, 100_005);
        assert_eq!(checks.problem(&logger), "");
        checks.leave();
        assert_eq!(checks.problem(&logger), "it is draining");
    }
}
