//! Plans the crash points and kills of each run. The plans depend only on the seed.

use std::fmt;

use raftgrid_crashpoint::{Owner, POINTS, Point, PointInfo};

use super::python::PythonPoint;
use crate::random::Rng;

/// Numbers of workers, used in turn. The number of shards is always the same.
pub const WORKERS: [usize; 4] = [1, 2, 3, 5];
/// Every run whose number is a multiple of this has five replicas.
const FIVE_REPLICAS_EVERY: u64 = 8;
/// So many runs arm every crash point, and one of them has five replicas.
pub const RUNS_FOR_ALL_POINTS: u64 = 8;
/// Number of controld's crash points per run. Short runs have fewer rounds, and so fewer points.
const REPLICA_POINTS: usize = 3;
const REPLICA_POINTS_SHORT: usize = 2;
/// Number of workerd's crash points per run.
const WORKER_POINTS: usize = 2;

/// The victim of a random kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Leader,
    Follower,
    /// A worker together with its Python process.
    Worker,
    Python,
    /// All workers at once, with every gradient, sum and state that only they have.
    Workers,
    /// All replicas and workers at once.
    All,
}

impl Kind {
    pub const ALL: [Kind; 6] =
        [Kind::Leader, Kind::Follower, Kind::Worker, Kind::Python, Kind::Workers, Kind::All];
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Leader => "leader",
            Kind::Follower => "follower",
            Kind::Worker => "worker",
            Kind::Python => "python",
            Kind::Workers => "all workers",
            Kind::All => "all at once",
        })
    }
}

/// When a process can reach a crash point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReachedWhen {
    /// Once, while model 0 is created.
    DuringInit,
    /// In every round.
    EveryRound,
    /// When a replica returns after the log no longer has the entries that it needs.
    AfterOutage,
    /// Only with the data of an older release. The tests of the releases arm it.
    Never,
}

/// Returns when a crash point is reached, and the highest count with which it may be armed. A point
/// is reached that often early in a run.
pub fn reached(point: Point) -> (ReachedWhen, u64) {
    match point {
        Point::FirstModelPlaced | Point::FirstModelCommitted => (ReachedWhen::DuringInit, 1),
        Point::SnapshotBeforeInstall | Point::SnapshotInstalled => (ReachedWhen::AfterOutage, 1),
        Point::MigrationConverted | Point::MigrationInstalled => (ReachedWhen::Never, 1),
        Point::LogBeforeWrite
        | Point::LogWritten
        | Point::LogSynced
        | Point::StateBeforeWrite
        | Point::StateWritten => (ReachedWhen::EveryRound, 80),
        Point::UploadReceived
        | Point::FragmentBeforeSync
        | Point::FragmentSynced
        | Point::FragmentNamed
        | Point::PeerFragmentKept
        | Point::GradientPlaced
        | Point::GradientCommitted => (ReachedWhen::EveryRound, 12),
        Point::SnapshotMade
        | Point::RoundBeforeSum
        | Point::RoundSummed
        | Point::RoundModelPlaced
        | Point::RoundPlaced
        | Point::RoundCommitted => (ReachedWhen::EveryRound, 3),
        Point::ShardsTaken
        | Point::ModelFetched
        | Point::ModelCached
        | Point::GradientReceived
        | Point::GradientAcked
        | Point::GradientNoted
        | Point::GradientHeld
        | Point::SliceRequested
        | Point::SliceSummed
        | Point::SumRequested => (ReachedWhen::EveryRound, 4),
        Point::ProcessNoted
        | Point::ProcessStarted
        | Point::BundleUnpacked
        | Point::ResultBeforeReport
        | Point::ResultReported => (ReachedWhen::EveryRound, 1),
    }
}

/// Returns the points that a run can reach.
pub(super) fn reachable_points() -> impl Iterator<Item = &'static PointInfo> {
    POINTS.iter().filter(|place| reached(place.point).0 != ReachedWhen::Never)
}

/// Who must sum the gradients of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregators {
    Workers,
    Replicas,
}

/// The plan of a run.
#[derive(Clone, Debug)]
pub struct CrashSchedule {
    /// The run's number, from 1.
    pub number: u64,
    /// Number of workers. Except in a loop, it is also that of the job's trainers.
    pub workers: usize,
    pub replicas: usize,
    /// Crash points with which replicas are armed, one after another. Those of model 0 come first.
    pub replica_points: Vec<Point>,
    /// Crash points with which workers are armed, one after another.
    pub worker_points: Vec<Point>,
    /// Random kills: the number of committed rounds at which each happens, in ascending order.
    pub kills: Vec<(u64, Kind)>,
    /// Kills at a point in a Python process: the number of committed rounds, in ascending order.
    pub python: Vec<(u64, PythonPoint)>,
    /// Makes the random choices during the run.
    pub rng: Rng,
}

impl CrashSchedule {
    /// Returns who sums the gradients. Some crash points need the workers for that.
    pub fn aggregators(&self) -> Aggregators {
        if self.worker_points.iter().any(needs_slices) {
            Aggregators::Workers
        } else {
            Aggregators::Replicas
        }
    }
}

/// Returns whether a point is reached only if the workers sum the gradients.
fn needs_slices(point: &Point) -> bool {
    matches!(
        point,
        Point::GradientHeld | Point::SliceRequested | Point::SliceSummed | Point::SumRequested
    )
}

/// Puts the points of model 0 first, in the order in which a job reaches them.
fn sort_by_time(points: &mut [Point]) {
    points.sort_by_key(|point| {
        (reached(*point).0 != ReachedWhen::DuringInit, *point == Point::FirstModelCommitted)
    });
}

/// Deals crash points in random order, and starts again when all have been dealt.
struct Deck {
    all: Vec<Point>,
    left: Vec<Point>,
}

impl Deck {
    fn for_owner(owner: Owner) -> Self {
        let all = reachable_points()
            .filter(|place| place.owner == owner)
            .map(|place| place.point)
            .collect();
        Self { all, left: Vec::new() }
    }

    fn draw(&mut self, count: usize, rng: &mut Rng) -> Vec<Point> {
        let mut drawn: Vec<Point> = Vec::new();
        while drawn.len() < count.min(self.all.len()) {
            if self.left.is_empty() {
                self.left = self.all.clone();
            }
            let at = rng.below(self.left.len() as u64) as usize;
            // Skip points that this run already has. They remain for the next run.
            match self
                .left
                .iter()
                .cycle()
                .skip(at)
                .take(self.left.len())
                .find(|point| !drawn.contains(point))
            {
                Some(point) => {
                    let point = *point;
                    self.left.retain(|left| *left != point);
                    drawn.push(point);
                }
                None => self.left = self.all.clone(),
            }
        }
        drawn
    }
}

/// Returns the plans of a campaign. `rounds` is the job's number of rounds.
pub fn campaign(seed: u64, runs: u64, rounds: u64, short: bool) -> Vec<CrashSchedule> {
    let mut rng = Rng::new(seed, 40);
    let mut replica_deck = Deck::for_owner(Owner::Controld);
    let mut worker_deck = Deck::for_owner(Owner::Workerd);
    let mut plans = Vec::new();
    for number in 1..=runs {
        let count = if short { REPLICA_POINTS_SHORT } else { REPLICA_POINTS };
        let mut replica_points = replica_deck.draw(count, &mut rng);
        sort_by_time(&mut replica_points);
        let worker_points = worker_deck.draw(WORKER_POINTS, &mut rng);
        // Points that haven't been reached by then are armed again in the last rounds.
        let early_round = |rng: &mut Rng| rng.between(1, (rounds * 3 / 5).max(2));
        let mut kills: Vec<(u64, Kind)> =
            [Kind::Leader, Kind::Follower, Kind::Worker, Kind::Python]
                .into_iter()
                .map(|kind| (early_round(&mut rng), kind))
                .collect();
        if number % 3 == 1 {
            kills.push((early_round(&mut rng), Kind::All));
        }
        if number % 2 == 0 {
            kills.push((rounds / 2, Kind::Workers));
        }
        kills.sort();
        let first = (number - 1) as usize % PythonPoint::OF_STEPS.len();
        let mut python: Vec<(u64, PythonPoint)> =
            [first, (first + 1) % PythonPoint::OF_STEPS.len()]
                .into_iter()
                .map(|at| (early_round(&mut rng), PythonPoint::OF_STEPS[at]))
                .collect();
        python.sort();
        plans.push(CrashSchedule {
            number,
            workers: WORKERS[(number - 1) as usize % WORKERS.len()],
            replicas: if number % FIVE_REPLICAS_EVERY == 0 { 5 } else { 3 },
            replica_points,
            worker_points,
            kills,
            python,
            rng: Rng::new(seed, 1_000 + number),
        });
    }
    plans
}

/// Returns the plan of an extra run for points that the other runs missed.
///
/// A random plan can miss a point: a single worker sends no slices, and workers that sum upload no
/// gradients. So the points of slices wait for a run of their own.
pub fn extra_run(
    seed: u64,
    number: u64,
    missed: &[Point],
    python: &[PythonPoint],
) -> CrashSchedule {
    let (of_slices, others): (Vec<Point>, Vec<Point>) =
        missed.iter().copied().partition(needs_slices);
    let wanted = if others.is_empty() { of_slices } else { others };
    let points_of = |owner: Owner| {
        let mut points = Deck::for_owner(owner).all;
        points.retain(|point| wanted.contains(point));
        sort_by_time(&mut points);
        points
    };
    CrashSchedule {
        number,
        workers: 2,
        replicas: 3,
        replica_points: points_of(Owner::Controld),
        worker_points: points_of(Owner::Workerd),
        // Some points are reached only after the end of a trainer.
        kills: vec![(2, Kind::Python), (5, Kind::Worker)],
        python: python.iter().map(|point| (1, *point)).collect(),
        rng: Rng::new(seed, 1_000 + number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_normal_campaign_arms_every_point() {
        for seed in 1..50 {
            let plans = campaign(seed, RUNS_FOR_ALL_POINTS, 30, false);
            assert!(plans.iter().any(|plan| plan.replicas == 5));
            for place in reachable_points() {
                let armed = plans
                    .iter()
                    .flat_map(|plan| plan.replica_points.iter().chain(&plan.worker_points));
                let count = armed.filter(|point| **point == place.point).count();
                assert!(count > 0, "seed {seed}: {} is never armed", place.name);
            }
        }
    }

    #[test]
    fn plans_depend_only_on_the_seed_and_vary_the_workers() {
        let shown = |seed| format!("{:?}", campaign(seed, 12, 40, false));
        assert_eq!(shown(3), shown(3));
        assert_ne!(shown(3), shown(4));
        let plans = campaign(3, 9, 40, false);
        let workers: Vec<usize> = plans.iter().map(|plan| plan.workers).collect();
        assert_eq!(workers, [1, 2, 3, 5, 1, 2, 3, 5, 1]);
        assert_eq!(plans[7].replicas, 5);
    }

    #[test]
    fn extra_runs_separate_slices_from_uploads() {
        let missed = [Point::SliceSummed, Point::GradientPlaced, Point::GradientAcked];
        let first = extra_run(1, 9, &missed, &[]);
        assert_eq!(first.replica_points, [Point::GradientPlaced]);
        assert_eq!(first.worker_points, [Point::GradientAcked]);
        assert_eq!(first.aggregators(), Aggregators::Replicas);
        assert_eq!(extra_run(1, 10, &missed[..1], &[]).aggregators(), Aggregators::Workers);
    }

    #[test]
    fn points_of_model_0_are_armed_first() {
        for seed in 1..200 {
            for plan in campaign(seed, 8, 40, false) {
                let at_first = plan
                    .replica_points
                    .iter()
                    .map(|point| reached(*point).0 == ReachedWhen::DuringInit);
                let order: Vec<bool> = at_first.collect();
                assert!(
                    order.windows(2).all(|pair| pair[0] || !pair[1]),
                    "{:?}",
                    plan.replica_points
                );
            }
        }
    }
}
