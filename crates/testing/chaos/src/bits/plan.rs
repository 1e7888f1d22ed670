//! Plans the crash points and kills of each run. The plans depend only on the seed.

use std::fmt;

use raftgrid_crashpoint::{Owner, POINTS, Point};
use raftgrid_proto::aggregators;

use super::python::PythonPoint;
use crate::random::Rng;

/// Numbers of workers, used in turn. The number of shards is always the same.
pub const WORKERS: [usize; 4] = [1, 2, 3, 5];
/// Every run whose number is a multiple of this has five replicas.
const FIVE_REPLICAS_EVERY: u64 = 8;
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
}

/// Returns when a crash point is reached, and the highest count with which it may be armed. A point
/// is reached that often early in a run.
pub fn reached(point: Point) -> (ReachedWhen, u64) {
    match point {
        Point::FirstModelPlaced | Point::FirstModelCommitted => (ReachedWhen::DuringInit, 1),
        Point::SnapshotBeforeInstall | Point::SnapshotInstalled => (ReachedWhen::AfterOutage, 1),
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

/// The plan of a run.
#[derive(Clone, Debug)]
pub struct CrashSchedule {
    /// The run's number, from 1.
    pub number: u64,
    /// Number of workers, and of the job's trainers.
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
    pub fn aggregators(&self) -> &'static str {
        let of_slices =
            [Point::GradientHeld, Point::SliceRequested, Point::SliceSummed, Point::SumRequested];
        if self.worker_points.iter().any(|point| of_slices.contains(point)) {
            aggregators::WORKERS
        } else {
            aggregators::REPLICAS
        }
    }
}

/// Deals crash points in random order, and starts again when all have been dealt.
struct Deck {
    all: Vec<Point>,
    left: Vec<Point>,
}

impl Deck {
    fn for_owner(owner: Owner) -> Self {
        let all =
            POINTS.iter().filter(|place| place.owner == owner).map(|place| place.point).collect();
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
        replica_points.sort_by_key(|point| {
            (reached(*point).0 != ReachedWhen::DuringInit, *point == Point::FirstModelCommitted)
        });
        let worker_points = worker_deck.draw(WORKER_POINTS, &mut rng);
        // Points that haven't been reached by then are armed again in the last rounds.
        let early_round = |rng: &mut Rng| rng.between(1, (rounds * 3 / 5).max(2));
        let mut kills: Vec<(u64, Kind)> =
            [Kind::Leader, Kind::Follower, Kind::Worker, Kind::Python]
                .into_iter()
                .map(|kind| (early_round(&mut rng), kind))
                .collect();
        if rng.one_in(3) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forty_runs_arm_every_point_at_least_twice() {
        for seed in 1..50 {
            let plans = campaign(seed, 40, 40, false);
            for place in POINTS {
                let armed = plans
                    .iter()
                    .flat_map(|plan| plan.replica_points.iter().chain(&plan.worker_points));
                let count = armed.filter(|point| **point == place.point).count();
                assert!(count >= 2, "seed {seed}: {} is armed {count} times", place.name);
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
