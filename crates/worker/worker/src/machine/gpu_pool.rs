//! Gives a GPU to one attempt at a time. The cluster chooses the cards, but it frees them when a
//! lease ends. The processes of that attempt may still be dying.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::exit_code;

use crate::limits::GPU_WAIT_MS;
use crate::process::task_data::SetupError;

#[derive(Debug, Default)]
pub(crate) struct GpuPool {
    taken: Mutex<BTreeSet<String>>,
}

impl GpuPool {
    /// Takes the GPUs with these ids. Waits for those of an attempt that is ending, until `stopped`
    /// returns true.
    pub(crate) fn take(
        &self,
        ids: &[String],
        stopped: &dyn Fn() -> bool,
    ) -> Result<GpuLease<'_>, SetupError> {
        let deadline = boottime_ms() + GPU_WAIT_MS;
        loop {
            let mut taken = self.taken.lock();
            let Some(busy) = ids.iter().find(|id| taken.contains(*id)) else {
                taken.extend(ids.iter().cloned());
                return Ok(GpuLease { pool: self, ids: ids.to_vec() });
            };
            drop(taken);
            if stopped() || boottime_ms() > deadline {
                return Err(SetupError::new(
                    exit_code::TRY_AGAIN,
                    format!("GPU {busy} is still in use on this worker"),
                ));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// The GPUs of one attempt. Dropping it frees them.
#[derive(Debug)]
pub(crate) struct GpuLease<'a> {
    pool: &'a GpuPool,
    ids: Vec<String>,
}

impl GpuLease<'_> {
    /// Never frees the GPUs, because a process of the attempt can't be killed.
    pub(crate) fn keep(&mut self) {
        self.ids.clear();
    }
}

impl Drop for GpuLease<'_> {
    fn drop(&mut self) {
        self.pool.taken.lock().retain(|id| !self.ids.contains(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gpu_is_free_when_all_processes_of_its_attempt_are_dead() {
        let pool = GpuPool::default();
        let take =
            |ids: &str| pool.take(&ids.split(',').map(str::to_owned).collect::<Vec<_>>(), &|| true);
        let first = take("a,b").expect("free");
        assert_eq!(take("b,c").expect_err("b is taken").code, exit_code::TRY_AGAIN);
        drop(first);
        take("b,c").expect("free again").keep();
        assert!(take("a").is_ok() && take("c").is_err());
    }
}
