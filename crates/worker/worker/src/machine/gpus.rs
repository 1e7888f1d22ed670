//! The GPUs of this machine, and which attempt uses which.
//!
//! A GPU belongs to one attempt at a time, from before its process starts until all its processes
//! are dead. nvidia-smi finds the GPUs, or a setting simulates them for tests. The scheduler only
//! counts GPUs; the worker chooses them.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::exit_code;
use raftgrid_proto::limits::GPUS_MAX;

use super::probe;
use crate::executor::LeaseId;
use crate::limits::{GPU_PROBE_MS, GPU_TASKS_REMEMBERED_MAX, GPU_WAIT_MS};
use crate::process::task_data::SetupError;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gpu {
    /// Index as in CUDA_VISIBLE_DEVICES.
    pub index: u32,
    /// Name that the driver reports.
    pub model: String,
    /// The GPU's own memory.
    pub memory_bytes: u64,
}

/// Arguments of nvidia-smi. `parse_nvidia_smi` reads the output.
const QUERY: [&str; 2] = ["--query-gpu=index,name,memory.total", "--format=csv,noheader,nounits"];

/// Why there is no valid list of this machine's GPUs.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct GpuError(String);

/// Parses lines of `index, name, memory in MiB`. If nvidia-smi doesn't know the memory (`[N/A]`),
/// it is 0.
pub fn parse_nvidia_smi(text: &str) -> Result<Vec<Gpu>, GpuError> {
    let mut gpus = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let unreadable =
            || GpuError(format!("unexpected output of nvidia-smi: `{line}` (expected: index, name, memory)"));
        // The name may contain commas, so split at the first and the last one.
        let (index, rest) = line.split_once(',').ok_or_else(unreadable)?;
        let (model, memory) = rest.rsplit_once(',').ok_or_else(unreadable)?;
        let index: u32 = index.trim().parse().map_err(|_| unreadable())?;
        let memory_mib: u64 = match memory.trim() {
            text if text.starts_with('[') => 0,
            text => text.parse().map_err(|_| unreadable())?,
        };
        gpus.push(Gpu { index, model: model.trim().to_owned(), memory_bytes: memory_mib.saturating_mul(1 << 20) });
    }
    if gpus.len() > GPUS_MAX as usize {
        return Err(GpuError(format!("nvidia-smi reports {} GPUs; at most {GPUS_MAX} are supported", gpus.len())));
    }
    gpus.sort_by_key(|gpu| gpu.index);
    if gpus.windows(2).any(|pair| pair[0].index == pair[1].index) {
        return Err(GpuError("nvidia-smi reports an index twice".to_owned()));
    }
    Ok(gpus)
}

/// `count` GPUs that this machine does not have, for tests. Refuses more than a node may have.
pub fn simulated(count: u32, model: &str, memory_bytes: u64) -> Result<Vec<Gpu>, GpuError> {
    if count > GPUS_MAX {
        return Err(GpuError(format!("at most {GPUS_MAX} GPUs are supported, not {count}")));
    }
    Ok((0..count).map(|index| Gpu { index, model: model.to_owned(), memory_bytes }).collect())
}

/// Returns the GPUs of this machine, or none if nvidia-smi doesn't exist. Fails if nvidia-smi does.
pub fn detect() -> Result<Vec<Gpu>, GpuError> {
    let mut command = Command::new("nvidia-smi");
    command.args(QUERY);
    match probe::output_of(command, GPU_PROBE_MS) {
        Ok(text) => parse_nvidia_smi(&text),
        Err(probe::ProbeError::Absent) => Ok(Vec::new()),
        Err(error) => Err(GpuError(format!("nvidia-smi: {error}"))),
    }
}

/// Assigns GPUs to attempts.
#[derive(Debug, Default)]
pub(crate) struct GpuPool {
    all: Vec<u32>,
    state: Mutex<PoolState>,
}

#[derive(Debug, Default)]
struct PoolState {
    taken: BTreeMap<u32, LeaseId>,
    /// GPUs of each task's last attempt, ordered by use, the newest last. The next attempt gets the
    /// same ones if they are free.
    last: Vec<(String, Vec<u32>)>,
}

impl GpuPool {
    pub(crate) fn new(gpus: &[Gpu]) -> Self {
        Self { all: gpus.iter().map(|gpu| gpu.index).collect(), state: Mutex::default() }
    }

    /// Whether this machine has no GPUs.
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Takes `count` GPUs. Waits for those of an attempt that is ending, until `stopped` returns
    /// true.
    pub(crate) fn take(
        &self,
        lease: &LeaseId,
        count: u32,
        stopped: &dyn Fn() -> bool,
    ) -> Result<GpuLease<'_>, SetupError> {
        if count as usize > self.all.len() {
            let reason = format!("this worker has {} GPUs, the task asks for {count}", self.all.len());
            return Err(SetupError::new(exit_code::OS, reason));
        }
        let deadline = boottime_ms() + GPU_WAIT_MS;
        loop {
            if let Some(indexes) = self.try_take(lease, count) {
                return Ok(GpuLease { pool: self, lease: lease.clone(), indexes, kept: false });
            }
            if stopped() {
                return Err(SetupError::new(exit_code::TRY_AGAIN, "stopped before it was started"));
            }
            if boottime_ms() > deadline {
                let reason = format!("{count} GPUs should be free on this worker but are still in use");
                return Err(SetupError::new(exit_code::TRY_AGAIN, reason));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn try_take(&self, lease: &LeaseId, count: u32) -> Option<Vec<u32>> {
        let mut state = self.state.lock();
        let free = |index: &u32| !state.taken.contains_key(index);
        let before = state.last.iter().find(|(task, _)| *task == lease.task_id).map(|(_, had)| had.clone());
        let before = before.unwrap_or_default();
        let mut indexes: Vec<u32> = before.iter().copied().filter(free).collect();
        indexes.extend(self.all.iter().copied().filter(|index| free(index) && !before.contains(index)));
        indexes.truncate(count as usize);
        if indexes.len() < count as usize {
            return None;
        }
        indexes.sort_unstable();
        for index in &indexes {
            let other = state.taken.insert(*index, lease.clone());
            assert!(other.is_none(), "a GPU belongs to one attempt at a time");
        }
        if count > 0 {
            state.last.retain(|(task, _)| *task != lease.task_id);
            state.last.push((lease.task_id.clone(), indexes.clone()));
            let excess = state.last.len().saturating_sub(GPU_TASKS_REMEMBERED_MAX);
            state.last.drain(..excess);
        }
        Some(indexes)
    }
}

/// GPUs of one attempt. Dropping it returns them.
#[derive(Debug)]
pub(crate) struct GpuLease<'a> {
    pool: &'a GpuPool,
    lease: LeaseId,
    indexes: Vec<u32>,
    kept: bool,
}

impl GpuLease<'_> {
    /// The value of CUDA_VISIBLE_DEVICES.
    pub(crate) fn visible(&self) -> String {
        self.indexes.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
    }

    /// Never returns the GPUs, because a process of the attempt can't be killed.
    pub(crate) fn keep(&mut self) {
        self.kept = true;
    }
}

impl Drop for GpuLease<'_> {
    fn drop(&mut self) {
        if !self.kept {
            self.pool.state.lock().taken.retain(|_, lease| *lease != self.lease);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(task: &str, epoch: u64) -> LeaseId {
        LeaseId { task_id: task.to_owned(), epoch }
    }

    fn pool(count: u32) -> GpuPool {
        GpuPool::new(&simulated(count, "simulated", 0).expect("a few"))
    }

    const NEVER: &dyn Fn() -> bool = &|| false;
    const NOW: &dyn Fn() -> bool = &|| true;

    #[test]
    fn what_nvidia_smi_prints_is_read() {
        let text = "1, NVIDIA A100-SXM4-80GB, 81920\n0, NVIDIA H100, special, 1024\n2, Tegra, [N/A]\n\n";
        let gpus = parse_nvidia_smi(text).expect("well formed");
        let seen: Vec<_> = gpus.iter().map(|gpu| (gpu.index, gpu.model.as_str(), gpu.memory_bytes)).collect();
        let wanted = [(0, "NVIDIA H100, special", 1 << 30), (1, "NVIDIA A100-SXM4-80GB", 80 << 30), (2, "Tegra", 0)];
        assert_eq!(seen, wanted);
        assert_eq!(parse_nvidia_smi("").expect("no GPU"), []);
        for wrong in ["No devices were found", "0, a", "x, a, 1", "0, a, much", "0, a, 1\n0, b, 1"] {
            assert!(parse_nvidia_smi(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_gpu_belongs_to_one_attempt_and_is_free_when_that_ends() {
        let pool = pool(3);
        let first = pool.take(&lease("a", 1), 2, NEVER).expect("free");
        let second = pool.take(&lease("b", 2), 1, NEVER).expect("free");
        assert_eq!((first.visible(), second.visible()), ("0,1".to_owned(), "2".to_owned()));
        let refused = pool.take(&lease("c", 3), 1, NOW).expect_err("none is free");
        assert_eq!(refused.code, exit_code::TRY_AGAIN);
        drop(first);
        assert_eq!(pool.take(&lease("c", 3), 2, NOW).expect("free again").visible(), "0,1");
        assert_eq!(pool.take(&lease("d", 4), 4, NOW).expect_err("too many").code, exit_code::OS);
        assert_eq!(pool.take(&lease("e", 5), 0, NOW).expect("none asked for").visible(), "");
    }

    #[test]
    fn the_next_attempt_of_a_task_gets_the_same_gpus_if_they_are_free() {
        let pool = pool(4);
        let first = pool.take(&lease("a", 1), 1, NEVER).expect("free");
        let second = pool.take(&lease("b", 2), 2, NEVER).expect("free");
        assert_eq!(second.visible(), "1,2");
        drop((first, second));
        assert_eq!(pool.take(&lease("b", 3), 2, NEVER).expect("free").visible(), "1,2");
        let other = pool.take(&lease("c", 4), 2, NEVER).expect("free");
        assert_eq!(other.visible(), "0,1");
        assert_eq!(pool.take(&lease("b", 5), 2, NEVER).expect("free").visible(), "2,3", "one of them is taken");
    }

    #[test]
    fn gpus_of_a_process_that_does_not_die_are_not_given_away() {
        let pool = pool(1);
        let mut first = pool.take(&lease("a", 1), 1, NEVER).expect("free");
        first.keep();
        drop(first);
        assert!(pool.take(&lease("b", 2), 1, NOW).is_err());
    }
}
