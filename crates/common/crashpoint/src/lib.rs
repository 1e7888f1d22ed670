//! Crash points: named places, before and after a change becomes durable, at which a test can end
//! the process.
//!
//! The process ends as with SIGKILL: no destructor runs, and no buffer is flushed.
//! `RAFTGRID_CRASH_AT=name` arms a point, and `name:N` ends the process when it reaches the point
//! for the N-th time. `main` reads the variable once. If no point is armed, each one costs a
//! relaxed load.
//!
//! The campaign `prove-bits` arms all points (docs/internals/fault-injection.md). Decision 0035
//! explains why every build has them. The pure crates (proto, state-machine, controllers,
//! aggregation and the driver's core) have none, because a simulator replays them.

mod points;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use rustix::process::{Signal, getpid, kill_process};

pub use points::{Owner, POINTS, Point, PointInfo};

/// The environment variable that arms a point.
pub const VARIABLE: &str = "RAFTGRID_CRASH_AT";

/// Number of the armed point + 1, or 0 if none is armed.
static ARMED: AtomicUsize = AtomicUsize::new(0);
/// How many more times the armed point must be reached.
static LEFT: AtomicU64 = AtomicU64::new(0);

/// Why no point was armed. The process must not run, because a test would assume that it has an
/// armed point.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArmError {
    /// There is no point with this name.
    #[error(
        "RAFTGRID_CRASH_AT: `{0}` is no crash point; see crates/common/crashpoint/src/points.rs"
    )]
    Unknown(String),
    /// The point belongs to the other program.
    #[error("RAFTGRID_CRASH_AT: {} is a crash point of {}", .0.name(), .0.info().owner)]
    Elsewhere(Point),
    /// The text after the colon is not a valid count.
    #[error("RAFTGRID_CRASH_AT: `{0}` is no count of 1 or more")]
    Count(String),
}

/// Arms the point in the environment variable, if it is set. Call this in `main`, before any thread
/// starts.
pub fn arm_from_environment(owner: Owner) -> Result<(), ArmError> {
    match std::env::var_os(VARIABLE) {
        None => Ok(()),
        Some(value) if value.is_empty() => Ok(()),
        Some(value) => {
            let (point, count) = parse(&value.to_string_lossy(), owner)?;
            LEFT.store(count, Ordering::SeqCst);
            ARMED.store(point as usize + 1, Ordering::SeqCst);
            Ok(())
        }
    }
}

/// Parses `name` or `name:N`.
fn parse(value: &str, owner: Owner) -> Result<(Point, u64), ArmError> {
    let (name, count) = value.split_once(':').unwrap_or((value, "1"));
    let point = Point::named(name).ok_or_else(|| ArmError::Unknown(name.to_owned()))?;
    if point.info().owner != owner {
        return Err(ArmError::Elsewhere(point));
    }
    match count.parse() {
        Ok(count) if count > 0 => Ok((point, count)),
        Ok(_) | Err(_) => Err(ArmError::Count(count.to_owned())),
    }
}

/// Ends the process if `point` is armed and was reached as often as requested. Otherwise does
/// nothing.
#[inline]
pub fn reach(point: Point) {
    if ARMED.load(Ordering::Relaxed) == point as usize + 1 {
        reached(point);
    }
}

#[cold]
fn reached(point: Point) {
    if LEFT.fetch_sub(1, Ordering::SeqCst) == 1 {
        die(point);
    }
}

/// Returns what a process writes to standard error before it ends at `point`.
pub fn last_words(point: Point) -> String {
    format!("raftgrid: crash point {} is reached, this process kills itself", point.name())
}

fn die(point: Point) -> ! {
    // Standard error has no buffer, so this line is written at once.
    eprintln!("{}", last_words(point));
    // Killing the own process does not fail. Even if it did, the process must not continue.
    let _ = kill_process(getpid(), Signal::KILL);
    loop {
        std::thread::park();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_points_points_of_the_other_program_and_invalid_counts_are_refused() {
        let controld = |value: &str| parse(value, Owner::Controld);
        assert_eq!(controld("log.synced"), Ok((Point::LogSynced, 1)));
        assert_eq!(controld("log.synced:17"), Ok((Point::LogSynced, 17)));
        assert_eq!(controld("log.sinced"), Err(ArmError::Unknown("log.sinced".to_owned())));
        for count in ["0", "", "-1", "many", "1:2"] {
            assert_eq!(
                controld(&format!("log.synced:{count}")),
                Err(ArmError::Count(count.to_owned()))
            );
        }
        assert_eq!(controld("shards.taken"), Err(ArmError::Elsewhere(Point::ShardsTaken)));
        assert_eq!(parse("shards.taken", Owner::Workerd), Ok((Point::ShardsTaken, 1)));
        let message = ArmError::Elsewhere(Point::ShardsTaken).to_string();
        assert_eq!(message, "RAFTGRID_CRASH_AT: shards.taken is a crash point of workerd");
    }

    #[test]
    fn a_process_without_an_armed_point_passes_every_point() {
        POINTS.iter().for_each(|info| reach(info.point));
    }
}
