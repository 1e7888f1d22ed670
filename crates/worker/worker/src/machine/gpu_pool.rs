//! Gives a GPU to one attempt at a time. The cluster chooses the cards, but it frees them when a
//! lease ends. The processes of that attempt may still be dying. The pool also keeps what the
//! driver has last said of the cards.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_base::Unhealthy;
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::exit_code;

use super::gpu_device::{Reading, Survey};
use super::gpu_health::{GpuHealth, OwnUse};
use super::gpus;
use super::xids::{KERNEL_LOG, Xids};
use crate::config::WorkerConfig;
use crate::limits::GPU_WAIT_MS;
use crate::process::orphans::{self, Tag};
use crate::process::task_data::SetupError;

#[derive(Debug, Default)]
pub(crate) struct GpuPool {
    taken: Mutex<BTreeSet<String>>,
    /// The cards of ended attempts with processes that have outlived SIGKILL. A driver can need
    /// half a minute to free pinned memory.
    dying: Mutex<Vec<(Tag, Vec<String>)>>,
    pub(crate) health: Mutex<GpuHealth>,
    /// Held while a thread asks the driver, so that an older answer never replaces a newer one.
    xids: Mutex<Option<Xids>>,
}

impl GpuPool {
    /// Asks the driver, and updates `health`. Fails if the driver does.
    pub(crate) fn check(&self, config: &WorkerConfig) -> Result<Vec<Reading>, Unhealthy> {
        if !config.gpus_are_real {
            return Ok(Vec::new());
        }
        let failed = |why: String| Unhealthy(format!("failed to detect its GPUs: {why}"));
        let mut xids = self.xids.lock();
        let before = self.own_use();
        let survey = gpus::survey(config);
        let Survey::Cards(mut cards) = survey else {
            let had_gpus = !self.health.lock().gpus.is_empty();
            let why = gpus::failure_of(config, &survey)
                .or_else(|| had_gpus.then(|| "the driver is gone".to_owned()));
            return why.map_or(Ok(Vec::new()), |why| Err(failed(why)));
        };
        if !cards.is_empty() {
            let open = || Xids::open(Path::new(KERNEL_LOG));
            xids.get_or_insert_with(open).blame(&mut cards, boottime_ms());
        }
        let allowed = gpus::allowed(config, &cards).map_err(|why| failed(why.to_string()))?;
        // An attempt may have begun or ended while the driver answered.
        let mut own = self.own_use();
        own.taken.extend(before.taken);
        self.health.lock().update(&cards, &allowed, &own);
        Ok(cards)
    }

    fn own_use(&self) -> OwnUse {
        self.free_the_dead();
        let dying = self.dying.lock().iter().flat_map(|(_, ids)| ids.clone()).collect();
        OwnUse { taken: self.taken.lock().clone(), dying }
    }

    /// Takes the GPUs with these ids. Waits for those of an attempt that is ending, until `stopped`
    /// returns true.
    pub(crate) fn take(
        &self,
        ids: &[String],
        stopped: &dyn Fn() -> bool,
    ) -> Result<GpuLease<'_>, SetupError> {
        // The cluster has chosen them before it heard of the fault.
        if let Some(fault) = self.health.lock().fault_among(ids) {
            return Err(SetupError::new(exit_code::TRY_AGAIN, fault));
        }
        let deadline = boottime_ms() + GPU_WAIT_MS;
        loop {
            self.free_the_dead();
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

    fn free_the_dead(&self) {
        for (_, ids) in self.dying.lock().extract_if(.., |(tag, _)| orphans::are_dead(*tag)) {
            self.taken.lock().retain(|id| !ids.contains(id));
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
    /// Frees the GPUs only when the processes with this tag are dead.
    pub(crate) fn keep(&mut self, tag: Tag) {
        self.pool.dying.lock().push((tag, std::mem::take(&mut self.ids)));
    }
}

impl Drop for GpuLease<'_> {
    fn drop(&mut self) {
        self.pool.taken.lock().retain(|id| !self.ids.contains(id));
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_gpu_is_free_when_all_processes_of_its_attempt_are_dead() {
        let pool = GpuPool::default();
        let take =
            |ids: &str| pool.take(&ids.split(',').map(str::to_owned).collect::<Vec<_>>(), &|| true);
        let first = take("a,b").expect("free");
        assert_eq!(take("b,c").expect_err("b is taken").code, exit_code::TRY_AGAIN);
        drop(first);
        let tag = Tag::random();
        let limit = format!("--locks={tag}:");
        let mut slow =
            Command::new("prlimit").args([&limit, "sleep", "600"]).spawn().expect("it exists");
        while orphans::are_dead(tag) {
            std::thread::yield_now();
        }
        take("b,c").expect("free again").keep(tag);
        assert!(take("a").is_ok() && take("c").is_err());
        slow.kill().and_then(|()| slow.wait()).expect("it is a child");
        assert!(take("b,c").is_ok());
    }
}
