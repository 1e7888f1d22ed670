//! Kills processes while the demo trains: the leader at a third and at two thirds of the rounds,
//! and a worker in between. Each is restarted a little later. This runs in its own thread, while
//! another one watches the rounds.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use raftgrid_local_cluster::limits::PROBE_PAUSE;
use raftgrid_local_cluster::stop::{kill, restart};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use raftgrid_terminal::output::{line, thousands};

/// Between a kill and the restart.
const RESTART_PAUSE: Duration = Duration::from_millis(1_500);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) after_round: u64,
    /// `leader`, or the name of a node.
    pub(crate) node: &'static str,
}

/// The kills of a training with `rounds` rounds.
pub(crate) fn steps(rounds: u64) -> Vec<Step> {
    vec![
        Step { after_round: rounds / 3, node: "leader" },
        Step { after_round: rounds / 2, node: "worker-2" },
        Step { after_round: rounds * 2 / 3, node: "leader" },
    ]
}

/// A kill that has happened.
#[derive(Clone, Debug)]
pub(crate) struct Kill {
    /// Time without a leader; None if the process was not the leader.
    pub(crate) leaderless_ms: Option<u128>,
}

/// Starts the thread. The caller keeps the number of committed rounds in `rounds`.
pub(crate) fn start(
    directory: PathBuf,
    steps: Vec<Step>,
    rounds: Arc<AtomicU64>,
    interrupt: Interrupt,
) -> Result<JoinHandle<Result<Vec<Kill>>>> {
    thread::Builder::new()
        .name("kills".to_owned())
        .spawn(move || run(&directory, &steps, &rounds, &interrupt))
        .map_err(|error| {
            Failure::new(format!("failed to start a thread: {error}"), "again with more memory")
        })
}

fn run(
    directory: &std::path::Path,
    steps: &[Step],
    rounds: &AtomicU64,
    interrupt: &Interrupt,
) -> Result<Vec<Kill>> {
    let mut kills = Vec::new();
    for step in steps {
        while rounds.load(Ordering::SeqCst) < step.after_round {
            interrupt.check()?;
            thread::sleep(PROBE_PAUSE);
        }
        let begin = Instant::now();
        let killed = kill(directory, step.node, interrupt)?;
        let pid = killed.process.pid;
        match (killed.term, &killed.successor) {
            (Some(term), Some((next, ms))) => {
                line(format_args!(
                    "  ! SIGKILL {} (process {pid}), the leader of term {term}",
                    killed.name
                ));
                line(format_args!(
                    "  ! {} leads in term {}: {} ms without a leader",
                    next.name,
                    next.term,
                    thousands(*ms)
                ));
            }
            (Some(_), None) | (None, _) => {
                line(format_args!("  ! SIGKILL {} (process {pid})", killed.name))
            }
        }
        kills.push(Kill { leaderless_ms: killed.successor.map(|(_, ms)| ms) });
        while begin.elapsed() < RESTART_PAUSE {
            interrupt.check()?;
            thread::sleep(PROBE_PAUSE);
        }
        let (name, ms) = restart(directory, &killed.name, interrupt)?;
        line(format_args!("  ! {name} started again, ready after {} ms", thousands(ms)));
    }
    Ok(kills)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_dies_at_a_third_and_two_thirds_and_a_worker_in_between() {
        let steps = steps(60);
        let at: Vec<(u64, &str)> = steps.iter().map(|step| (step.after_round, step.node)).collect();
        assert_eq!(at, [(20, "leader"), (30, "worker-2"), (40, "leader")]);
    }
}
