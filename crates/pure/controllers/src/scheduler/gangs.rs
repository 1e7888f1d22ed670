//! Gangs that wait for nodes: which members are ready, and which members the others wait for. Part
//! of the planner.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::TaskRow;

use super::places::Place;
use super::shapes::{Rank, ShapeId, rank};

#[derive(Debug, Default)]
struct Gang {
    min: u32,
    /// Members that can be placed, by index in the gang.
    ready: BTreeMap<u32, (u64, Rank, ShapeId)>,
    /// Members that hold a lease, are being assigned, or wait after a failure.
    busy: BTreeSet<u64>,
    /// Where its members ran last, by task.
    places: BTreeMap<u64, Place>,
    /// The task that represents the gang in the queue.
    unit: Option<u64>,
    /// Shapes that its members had so far.
    shapes: BTreeSet<ShapeId>,
}

#[derive(Debug, Default)]
pub(super) struct Gangs {
    by_job: BTreeMap<u64, Gang>,
    jobs: BTreeMap<u64, u64>,
}

impl Gangs {
    fn entry(&mut self, job: u64, min: u32) -> &mut Gang {
        let gang = self.by_job.entry(job).or_default();
        gang.min = min;
        gang
    }

    /// Adds a member that can be placed.
    pub(super) fn add(&mut self, job: u64, min: u32, task: u64, row: &TaskRow, shape: ShapeId) {
        self.jobs.insert(task, job);
        let gang = self.entry(job, min);
        gang.busy.remove(&task);
        gang.shapes.insert(shape);
        gang.places.extend(Place::of(row).map(|place| (task, place)));
        gang.ready.insert(row.get_gang().index, (task, rank(row), shape));
    }

    /// Adds a member that cannot be placed yet. The others wait for it.
    pub(super) fn wait_for(&mut self, job: u64, min: u32, task: u64) {
        self.jobs.insert(task, job);
        let gang = self.entry(job, min);
        gang.ready.retain(|_, (other, ..)| *other != task);
        gang.busy.insert(task);
    }

    /// Records that the member is being assigned.
    pub(super) fn underway(&mut self, job: u64, task: u64) {
        if let Some(gang) = self.by_job.get_mut(&job) {
            let min = gang.min;
            self.wait_for(job, min, task);
        }
    }

    /// Removes a member that ended, was suspended or was deleted. Returns its gang's job.
    pub(super) fn remove(&mut self, task: u64) -> Option<u64> {
        let job = self.jobs.remove(&task)?;
        let gang = self.by_job.get_mut(&job)?;
        gang.busy.remove(&task);
        gang.places.remove(&task);
        gang.ready.retain(|_, (other, ..)| *other != task);
        Some(job)
    }

    /// Returns the members that can be placed, ordered by index.
    pub(super) fn members(&self, job: u64) -> Vec<u64> {
        let ready =
            self.by_job.get(&job).map(|gang| gang.ready.values().map(|(task, ..)| *task).collect());
        ready.unwrap_or_default()
    }

    /// Returns the places of the gang's newest placement, ordered by rank, and then its standby. A
    /// member that it left out has an older place, and that node may have had another rank since.
    pub(super) fn places(&self, job: u64) -> Vec<Place> {
        let all = || self.by_job.get(&job).into_iter().flat_map(|gang| gang.places.values());
        let newest = all().map(|place| place.generation).max();
        let mut places: Vec<Place> =
            all().filter(|place| Some(place.generation) == newest).cloned().collect();
        places.sort_by_key(|place| place.rank);
        places.extend(places.iter().find_map(Place::standby));
        places
    }

    /// Returns (number of ready members, number of members that they wait for).
    pub(super) fn counts(&self, job: u64) -> (usize, usize) {
        self.by_job.get(&job).map_or((0, 0), |gang| (gang.ready.len(), gang.busy.len()))
    }

    /// Removes the gang from the queue. Returns the task that represented it and, if the gang has
    /// no members left, the shapes that are no longer needed.
    pub(super) fn take_unit(&mut self, job: u64) -> (Option<u64>, BTreeSet<ShapeId>) {
        let Some(gang) = self.by_job.get_mut(&job) else { return Default::default() };
        let unit = gang.unit.take();
        if gang.ready.is_empty() && gang.busy.is_empty() {
            let shapes = std::mem::take(&mut gang.shapes);
            self.by_job.remove(&job);
            return (unit, shapes);
        }
        (unit, BTreeSet::new())
    }

    /// Returns the members that hold a lease, are being assigned, or wait after a failure.
    pub(super) fn busy(&self, job: u64) -> Vec<u64> {
        self.by_job.get(&job).map(|gang| gang.busy.iter().copied().collect()).unwrap_or_default()
    }

    /// Returns the task that represents the gang in the queue.
    pub(super) fn unit(&self, job: u64) -> Option<u64> {
        self.by_job.get(&job)?.unit
    }

    /// Records that the gang was placed.
    pub(super) fn forget_unit(&mut self, job: u64) {
        if let Some(gang) = self.by_job.get_mut(&job) {
            gang.unit = None;
        }
    }

    /// If the gang can be placed, returns the task that represents it, with rank and shape. The
    /// oldest member determines the rank.
    pub(super) fn make_unit(&mut self, job: u64) -> Option<(u64, Rank, ShapeId)> {
        let gang = self.by_job.get_mut(&job)?;
        if !gang.busy.is_empty() || gang.ready.len() < gang.min as usize || gang.ready.is_empty() {
            return None;
        }
        let first = gang.ready.values().min_by_key(|(_, rank, _)| *rank).copied()?;
        gang.unit = Some(first.0);
        Some(first)
    }
}
