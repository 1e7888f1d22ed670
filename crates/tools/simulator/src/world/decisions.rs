//! Runs the leader's controllers, and holds some of their decisions back. Commands of clients and
//! workers then enter the log between a controller's view and its proposal. Some decisions are
//! proposed twice, as after a lost answer.

use raftgrid_replica::Decision;

use super::World;
use super::event::Event;
use crate::node::LiveProcess;

/// Mean time for which a decision is held back, in microseconds.
const HELD_US: u64 = 300_000;
/// Share of held decisions that are proposed a second time, per mille.
const REPEATED: u64 = 300;

impl World {
    /// Runs a turn of the control loop if `is_due` says so.
    pub(super) fn run_leader(&mut self, node: u64, is_due: impl FnOnce(&mut LiveProcess) -> bool) {
        let is_late = self.plan.late_decisions > 0
            && !self.healing
            && self.rng.chance(self.plan.late_decisions);
        let Some(generation) = self.nodes.get(&node).map(|machine| machine.generation) else {
            return;
        };
        let mut held = Vec::new();
        self.run_on(node, |live| {
            if is_due(live) {
                held = live.stepped.run_leader();
            }
            if !is_late {
                held.drain(..).for_each(|decision| live.stepped.propose_decision(decision));
            }
            Ok(())
        });
        for decision in held {
            self.count("decision held back");
            let delay = self.rng.around(HELD_US);
            if self.rng.chance(REPEATED) {
                self.count("decision proposed twice");
                let again = delay + self.rng.around(HELD_US);
                self.enqueue_after(
                    again,
                    Event::Decision { node, generation, decision: decision.clone() },
                );
            }
            self.enqueue_after(delay, Event::Decision { node, generation, decision });
        }
    }

    pub(super) fn propose_late(&mut self, node: u64, decision: Decision) {
        self.note("late-decision", [node, 0, 0, 0]);
        self.run_on(node, |live| {
            live.stepped.propose_decision(decision);
            Ok(())
        });
    }
}
