//! What the worker knows of its GPUs, and why no task may get some of them.

use std::collections::BTreeSet;

use raftgrid_proto::v1::GpuProblem;

use super::gpu_device::{Gpu, Reading};

/// A card is in use if programs that compute have this share of its memory. An idle notebook has
/// less.
const COMPUTE_PERCENT_MAX: u64 = 10;
/// The same for all programs. A container doesn't see those of its machine, and a desktop has less.
const USED_PERCENT_MAX: u64 = 50;

/// The ids of the cards that this worker's own processes may have open.
#[derive(Debug, Default)]
pub(crate) struct OwnUse {
    pub(crate) taken: BTreeSet<String>,
    /// Their attempts have ended, but not all processes.
    pub(crate) dying: BTreeSet<String>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct GpuHealth {
    /// The cards that the worker offers. A lost one stays.
    pub(crate) gpus: Vec<Gpu>,
    pub(crate) problems: Vec<GpuProblem>,
    /// CUDA skips a lost card, so its numbers may differ from ours.
    pub(crate) has_lost_card: bool,
}

impl GpuHealth {
    pub(crate) fn new(gpus: Vec<Gpu>) -> Self {
        Self { gpus, ..Self::default() }
    }

    /// `all` are the readings of the whole machine, and `allowed` the cards that it may offer now.
    pub(crate) fn update(&mut self, all: &[Reading], allowed: &[Gpu], own: &OwnUse) {
        // The others move up when a card vanishes, so a card of somebody else may look allowed.
        let is_complete = self.gpus.iter().all(|gpu| reading_of(gpu, all).is_some());
        for gpu in allowed.iter().filter(|_| is_complete) {
            if self.gpus.iter().all(|known| known.id != gpu.id && known.index != gpu.index) {
                self.gpus.push(gpu.clone());
            }
        }
        self.has_lost_card = !is_complete || all.iter().any(|it| it.is_lost);
        let problems = self.gpus.iter().map(|gpu| problem_of(gpu, all, own));
        self.problems =
            problems.filter(|it| !it.fault.is_empty() || !it.obstacle.is_empty()).collect();
    }

    /// Returns the first of these cards with a fault, as a sentence.
    pub(crate) fn fault_among(&self, ids: &[String]) -> Option<String> {
        let found = self.problems.iter().find(|it| ids.contains(&it.id) && !it.fault.is_empty())?;
        Some(format!("GPU {} has a fault: {}", found.id, found.fault))
    }
}

fn reading_of<'a>(gpu: &Gpu, all: &'a [Reading]) -> Option<&'a Reading> {
    let by_uuid = all.iter().find(|it| it.gpu.id == gpu.id);
    by_uuid.or_else(|| all.iter().find(|it| it.is_lost && it.gpu.index == gpu.index))
}

fn problem_of(gpu: &Gpu, all: &[Reading], own: &OwnUse) -> GpuProblem {
    let has_uuid = gpu.id != gpu.index.to_string();
    let (fault, obstacle) = match reading_of(gpu, all) {
        // A number may mean another card after the repair, so the cluster must not remember it.
        Some(reading) if !has_uuid => (None, reading.fault.clone()),
        None if !has_uuid => (None, Some("it is back; restart the worker to use it".to_owned())),
        Some(reading) => (reading.fault.clone(), obstacle_of(reading, own)),
        None => (Some("the driver no longer lists it".to_owned()), None),
    };
    GpuProblem {
        id: gpu.id.clone(),
        fault: fault.unwrap_or_default(),
        obstacle: obstacle.unwrap_or_default(),
        ..GpuProblem::default()
    }
}

/// The text has no number, because each change of it costs a command in the log.
fn obstacle_of(reading: &Reading, own: &OwnUse) -> Option<String> {
    let Gpu { id, memory_bytes, .. } = &reading.gpu;
    let exceeds =
        |bytes: u64, percent: u64| *memory_bytes > 0 && bytes / percent > memory_bytes / 100;
    let is_used = exceeds(reading.compute_bytes, COMPUTE_PERCENT_MAX)
        || exceeds(reading.used_bytes, USED_PERCENT_MAX);
    if own.dying.contains(id) {
        Some("the processes of an ended task still have it".to_owned())
    } else if is_used && !own.taken.contains(id) {
        Some("a program outside of raftgrid uses it".to_owned())
    } else {
        reading.wrong_mode.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn card(index: u32, id: &str) -> Reading {
        let gpu = Gpu { index, id: id.to_owned(), memory_bytes: 1_000, ..Gpu::default() };
        Reading { gpu, ..Reading::default() }
    }

    fn lost(index: u32) -> Reading {
        Reading { is_lost: true, fault: Some("lost".into()), ..card(index, &index.to_string()) }
    }

    /// Returns `id/fault/obstacle` for each problem.
    fn update(health: &mut GpuHealth, all: &[Reading], own: &OwnUse) -> Vec<String> {
        health.update(all, &Vec::from_iter(all.iter().map(|it| it.gpu.clone())), own);
        health.problems.iter().map(|it| format!("{}/{}/{}", it.id, it.fault, it.obstacle)).collect()
    }

    #[test]
    fn a_lost_card_keeps_its_uuid_and_the_others_stay_usable() {
        let own = OwnUse::default();
        let mut health = GpuHealth::default();
        assert_eq!(update(&mut health, &[card(0, "a"), card(1, "b")], &own), [""; 0]);
        assert_eq!(update(&mut health, &[lost(0), card(1, "b")], &own), ["a/lost/"]);
        assert!(health.has_lost_card && health.fault_among(&["b".into()]).is_none());
        let moved_up = update(&mut health, &[card(0, "b"), card(1, "c"), card(2, "d")], &own);
        assert_eq!(moved_up, ["a/the driver no longer lists it/"]);
        assert_eq!(health.gpus.len(), 2);
    }

    #[test]
    fn a_card_that_is_lost_from_the_start_is_not_remembered_by_its_number() {
        assert_eq!(update(&mut GpuHealth::default(), &[lost(0)], &OwnUse::default()), ["0//lost"]);
    }

    #[test]
    fn only_the_memory_of_other_programs_is_an_obstacle() {
        let is_blocked = |compute_bytes, used_bytes, own: &OwnUse| {
            let reading = Reading { compute_bytes, used_bytes, ..card(0, "a") };
            obstacle_of(&reading, own).is_some()
        };
        let free = OwnUse::default();
        assert!(!is_blocked(50, 400, &free));
        assert!(is_blocked(200, 200, &free) && is_blocked(0, 900, &free));
        let taken = OwnUse { taken: BTreeSet::from(["a".to_owned()]), ..free };
        assert!(!is_blocked(900, 900, &taken));
        assert!(is_blocked(0, 0, &OwnUse { dying: taken.taken.clone(), ..taken }));
    }
}
