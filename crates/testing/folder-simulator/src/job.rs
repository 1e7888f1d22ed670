//! Runs the attempts of a seed's job, one after another.

use std::collections::BTreeMap;

use raftgrid_checkpoints::core::share::Shares;
use raftgrid_trees::Tree;

use crate::attempt::{Attempt, Ending};
use crate::model::{Checked, Violation, top_of};
use crate::world::World;

#[derive(Debug)]
pub struct Outcome {
    pub violation: Option<Violation>,
    /// How often each kind of event has happened.
    pub counts: BTreeMap<&'static str, u64>,
}

/// Runs a seed. `sink` gets a line for each event.
pub fn run(seed: u64, sink: Option<&dyn Fn(&str)>) -> Outcome {
    let mut world = World::new(seed, sink);
    world.trace(|| format!("{:?}\n{:?}", world.script, world.setting));
    let violation = run_attempts(&mut world).err();
    Outcome { violation, counts: world.counts }
}

fn run_attempts(world: &mut World<'_>) -> Checked {
    let mut before = None;
    loop {
        world.attempt += 1;
        world.count("attempts");
        let given = world.store.newest().cloned().unwrap_or_default();
        let has_failed = before.replace(given.newest.clone()).as_ref() == Some(&given.newest);
        let shares = Shares::new(&given, &world.rules, has_failed);
        let shares = Vec::from_iter((0..world.script.members).map(|it| shares.of_member(it)));
        if shares.iter().any(|share| share.tree.entries.len() < given.entries.len()) {
            world.count("partial restores");
        }
        let newest = world.restore_all(&shares)?;
        let top = newest.as_deref().map_or("none", top_of);
        let step = world.model.check_resume(top, &world.found_by_ranks(top))?;
        world.trace(|| format!("attempt {} resumes from {top}", world.attempt));
        let given = Tree { storage: world.storage(0), ..given };
        match Attempt::new(world, &given, &shares, newest, step).run(world)? {
            Ending::Interrupted => {}
            Ending::Complete => return world.check_result(),
            Ending::Refused(reason) => return world.check_refusal(&reason),
        }
    }
}
