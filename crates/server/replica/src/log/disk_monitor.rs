//! Checks the free disk space every second, and reports the artifact budget of this replica.
//!
//! While the disk is almost full, the replica drops its caches, refuses new data and transfers
//! leadership to another replica.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{RecvTimeoutError, Sender, bounded};
use raftgrid_base::BoxError;
use raftgrid_fragments::Cache;
use raftgrid_proto::v1::{Command, Command_oneof_kind, SetDiskQuota};
use raftgrid_raft_driver::{RaftHandle, Role};
use raftgrid_state_machine::views;
use slog::{Logger, error, info, warn};

use crate::limits::BUDGET_RETRY_CHECKS;
use crate::log::disk_space::DiskSpace;
use crate::log::proposals::Proposals;
use crate::log::views::Views;
use crate::ports::Commands;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of disk checks between two attempts to transfer leadership because of a full disk.
const TRANSFER_RETRY_CHECKS: u32 = 120;

/// Returns the free bytes of the disk and whether it is almost full. If it fails, the last result
/// still applies.
pub type DiskGauge = Box<dyn FnMut() -> Result<(u64, bool), BoxError> + Send>;

pub(crate) struct DiskMonitor {
    /// Where the results go.
    pub disk_space: DiskSpace,
    pub gauge: DiskGauge,
    /// Cleared first when the disk is almost full.
    pub cache: Cache,
    pub handle: RaftHandle,
    /// Number of checks until leadership may be transferred again.
    pub checks_until_transfer: u32,
    pub budget_reporter: BudgetReporter,
    pub logger: Logger,
}

/// Measures the disk, so that a full one never accepts data. Then starts the thread `disk-monitor`,
/// which ends when the sender is dropped.
pub(crate) fn start(mut monitor: DiskMonitor) -> (Sender<()>, JoinHandle<()>) {
    monitor.measure();
    let (stop, stopped) = bounded::<()>(0);
    let thread = std::thread::Builder::new()
        .name("disk-monitor".to_owned())
        .spawn(move || {
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                monitor.check();
            }
        })
        .expect("the system can start a thread");
    (stop, thread)
}

impl DiskMonitor {
    /// Checks the disk once.
    pub(crate) fn check(&mut self) {
        self.measure();
        self.budget_reporter.check();
    }

    fn measure(&mut self) {
        let mut outcome = (self.gauge)();
        if matches!(outcome, Ok((_, true))) {
            // The cache only saves time. Without it, there may be enough space.
            self.cache.clear();
            outcome = (self.gauge)();
        }
        match outcome {
            Ok((free_bytes, low)) => self.record(free_bytes, low),
            Err(cause) => {
                warn!(self.logger, "failed to measure free disk space"; "cause" => %cause)
            }
        }
    }

    fn record(&mut self, free_bytes: u64, low: bool) {
        let before = self.disk_space.update(free_bytes, low);
        if low && !before {
            error!(
                self.logger,
                "disk almost full, new data is refused";
                "free_bytes" => free_bytes
            );
        } else if before && !low {
            info!(self.logger, "disk has enough space again"; "free_bytes" => free_bytes);
        }
        if low != before {
            self.handle.set_low_disk_space(low);
        }
        self.checks_until_transfer = self.checks_until_transfer.saturating_sub(1);
        if low && self.checks_until_transfer == 0 && self.handle.status().role == Role::Leader {
            // If all replicas share one full disk, leadership must not move in circles.
            self.checks_until_transfer = TRANSFER_RETRY_CHECKS;
            self.handle.transfer_leadership(None, Box::new(|_| ()));
        }
    }
}

/// Proposes the artifact budget of this replica if the replicated state has another one. The leader
/// needs it to place artifacts.
pub(crate) struct BudgetReporter {
    pub node: u64,
    /// The budget in the settings. 0: no limit.
    pub bytes_max: u64,
    pub views: Arc<dyn Views>,
    pub proposals: Arc<Proposals>,
    /// Number of checks until the budget is proposed again, in case the proposal was lost.
    pub checks_until_retry: u32,
}

impl BudgetReporter {
    /// Proposes the budget if necessary, and doesn't wait for the outcome.
    pub(crate) fn check(&mut self) {
        self.checks_until_retry = self.checks_until_retry.saturating_sub(1);
        if self.checks_until_retry > 0 {
            return;
        }
        let (rows, _) = self.views.view();
        let member = views::members(rows.as_ref())
            .is_ok_and(|all| all.iter().any(|row| row.node_id == self.node));
        if !member
            || !views::replica_usage(rows.as_ref(), self.node)
                .is_ok_and(|budget| budget.bytes_max != self.bytes_max)
        {
            return;
        }
        self.checks_until_retry = BUDGET_RETRY_CHECKS;
        let set = SetDiskQuota {
            node_id: self.node,
            bytes_max: self.bytes_max,
            ..SetDiskQuota::default()
        };
        let command =
            Command { kind: Some(Command_oneof_kind::set_disk_quota(set)), ..Command::default() };
        self.proposals.propose(vec![command], Box::new(|_| ()));
    }
}
