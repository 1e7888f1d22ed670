//! Runs an embedder's state machine in a simulated cluster.
//!
//! The replicas run the code of `raftgrid-embed`, with simulated disks, clocks and network. Clients
//! propose and read on all of them. The simulator loses, repeats and delays messages, cuts the
//! network, kills processes, cuts the power, and adds and removes replicas. A seed determines all
//! of that.
//!
//! ```
//! use raftgrid_embed_core::{State, StateMachine}; // `raftgrid_embed` has the same two.
//! use raftgrid_simulator::embedded::Simulation;
//!
//! /// Has a stock of at most ten.
//! struct Shelf;
//!
//! impl StateMachine for Shelf {
//!     type Command = i64;
//!     type Reply = bool;
//!     type Value = i64;
//!
//!     fn apply(state: &mut State<i64>, change: i64) -> bool {
//!         let stock = state.get("stock").unwrap_or(0) + change;
//!         (0..=10).contains(&stock).then(|| state.put("stock", &stock)).is_some()
//!     }
//! }
//!
//! let simulation = Simulation::<Shelf>::new(|rng| rng.below(9) as i64 - 4)
//!     .invariant(|state| assert!(state.get("stock").unwrap_or(0) >= 0));
//! for seed in 1..=2 {
//!     simulation.run(seed).unwrap();
//! }
//! ```

mod history;
mod process;
mod world;

use std::fmt::Debug;

use raftgrid_embed_core::{State, StateMachine};

use crate::rng::Rng;

/// A state machine that the simulator can check. It compares replies and values by their `Debug`
/// text.
pub trait Simulated: StateMachine<Command: Debug, Reply: Debug, Value: Debug> {}

impl<M: StateMachine<Command: Debug, Reply: Debug, Value: Debug>> Simulated for M {}

type Generator<C> = Box<dyn Fn(&mut Rng) -> C>;
type Invariant<V> = Box<dyn Fn(&State<'_, V>)>;

/// The commands and the invariant with which a state machine is tested.
pub struct Simulation<M: StateMachine> {
    command: Generator<M::Command>,
    invariant: Invariant<M::Value>,
}

/// What happened in a run that found nothing wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Commands that were acknowledged.
    pub commands: u64,
    /// Linearizable reads that were answered.
    pub reads: u64,
    /// Processes that were killed, or lost their power.
    pub crashes: u64,
    /// Snapshots that a replica received.
    pub snapshots: u64,
    /// Replicas that were added or removed.
    pub membership_changes: u64,
}

/// What a run found. The same seed finds it again.
#[derive(Clone, Debug, thiserror::Error)]
#[error("seed {seed}, after {at_ms} ms: {cause}")]
pub struct Failure {
    pub seed: u64,
    /// Virtual time since the start, in milliseconds.
    pub at_ms: u64,
    pub cause: String,
}

impl<M: Simulated> Simulation<M> {
    /// `command` makes the next command of a client. It must take its randomness from its argument.
    pub fn new(command: impl Fn(&mut Rng) -> M::Command + 'static) -> Self {
        Self { command: Box::new(command), invariant: Box::new(|_| ()) }
    }

    /// `check` gets the state of a replica whenever it has changed, and panics if it is wrong.
    pub fn invariant(self, check: impl Fn(&State<'_, M::Value>) + 'static) -> Self {
        Self { invariant: Box::new(check), ..self }
    }

    /// Simulates half a minute of faults, and then lets the cluster recover. The run fails if
    ///
    /// * the state machine or the invariant panics,
    /// * two replicas get different replies or states from the same commands,
    /// * a command is applied twice, or an acknowledged one is lost,
    /// * a call misses a command that was acknowledged before it began,
    /// * cluster time runs faster than real time, or
    /// * a member doesn't serve calls after the faults have ended.
    pub fn run(&self, seed: u64) -> Result<Report, Failure> {
        let _quiet = crate::panics::quiet();
        world::World::new(self, seed).run()
    }
}
