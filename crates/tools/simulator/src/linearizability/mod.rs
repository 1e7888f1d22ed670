//! Checkers for client histories: two for the linearizability of registers and one for tasks.
//!
//! - `search` implements the algorithm of Wing and Gong with Lowe's memoization, one key at a time.
//!   It uses only the times and the answers of operations.
//! - `position` uses the log positions in the answers. So it only has to sort.
//! - `task_life` checks the rules for tasks, which are more than registers.
//!
//! `search` and `position` share only the types and the `model` of a register. The tests check each
//! of them against the other.
//!
//! The simulator uses the checkers with virtual times, and `raftgrid-chaos` uses them with real
//! ones. The checkers are pure: they use no clock, thread or random number, and none of the code
//! that they check.

mod history;
pub mod limits;
mod model;
mod position;
mod search;
mod task_life;

#[cfg(test)]
mod tests;

pub use history::{Answer, Done, History, Kind, Op, Outcome, Tag, Time, Value};
pub use model::{State, step};
pub use position::check_positions;
pub use search::{SearchReport, Verdict, search, search_key};
pub use task_life::{ReportAnswer, TaskEvent, TaskSnapshot, TaskState, check_tasks};

/// Something that can't happen in a correct system, and the operations that show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// The key or the id of the task.
    pub key: String,
    /// Indices in the history.
    pub ops: Vec<usize>,
    pub cause: String,
}

impl std::fmt::Display for Anomaly {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {} (operations {:?})", self.key, self.cause, self.ops)
    }
}
