//! Single tasks and gangs: where they are placed, what they wait for, and reservations.

use raftgrid_controllers::{Placement, Planner};
use raftgrid_proto::v1::Preference;

use crate::planner::world::*;

#[test]
fn tasks_that_cannot_be_placed_block_no_others() {
    let mut world = World::with(&[2, 2]);
    // More shapes that fit nowhere than one pass examines, all ahead of the one that fits.
    let before = 3 * raftgrid_controllers::limits::PASS_PROBES_MAX as u64;
    for sequence in 1..=before {
        world.waits(sequence, |spec| {
            spec.priority = 100;
            spec.constraints.push(equal("rack", &format!("{sequence}")));
        });
    }
    world.waits(before + 1, |_| ());
    let mut placed = Vec::new();
    for _ in 0..before {
        let plan = world.plan();
        placed.extend(plan.placements);
        if !plan.more {
            break;
        }
    }
    assert_eq!(placed, [Placement { gang: None, tasks: vec![at(before + 1, "a")] }]);
    assert!(!world.planner.has_work(), "the sweep is complete");
}

#[test]
fn a_search_that_failed_finds_the_node_that_improved() {
    let mut world = World::with(&[1, 1]);
    let mut a = empty("a", 1);
    let mut b = empty("b", 1);
    world.runs(1, &mut a, |_| ());
    world.runs(2, &mut b, |_| ());
    world.waits(3, |_| ());
    world.waits(4, slots(2));
    assert_eq!(world.placed(), []);
    world.planner.release(2);
    world.planner.put_node(&empty("b", 1), true);
    assert_eq!(world.placed(), [at(3, "b")]);
    // A larger node with the same name.
    world.planner.release(1);
    world.planner.put_node(&empty("a", 2), true);
    assert_eq!(world.placed(), [at(4, "a")]);
}

#[test]
fn an_unreachable_node_gets_no_tasks() {
    let mut world = World::with(&[4, 1]);
    (1..=2).for_each(|task| world.waits(task, |_| ()));
    let plan = world.planner.plan(0, 256, &mut ReachableExcept { unreachable: "a" });
    let placed: Vec<_> = plan.placements.into_iter().flat_map(|one| one.tasks).collect();
    assert_eq!(placed, [at(1, "b")]);
    world.planner.put_node(&empty("a", 4), true);
    assert_eq!(world.placed(), [at(2, "a")]);
}

#[test]
fn a_gang_places_as_many_members_as_fit_and_none_below_its_minimum() {
    let mut world = World::with(&[2, 1]);
    world.gang(1, 1, (4, 4), |_| ());
    assert_eq!(world.placed(), []);
    let mut world = World::with(&[2, 1]);
    world.gang(1, 1, (2, 4), |_| ());
    let plan = world.plan();
    assert_eq!(plan.placements.len(), 1, "the gang is one placement");
    assert_eq!(plan.placements[0].gang, Some(1));
    assert_eq!(plan.placements[0].tasks.len(), 3);
    assert_eq!(world.placed(), [], "the fourth member is not added later");
}

#[test]
fn a_gang_waits_for_its_busy_members() {
    let mut world = World::with(&[4]);
    world.planner.add_task(&member(1, 1, 0, (2, 2), &|_| ()));
    assert_eq!(world.placed(), []);
    let mut node = empty("a", 4);
    world.lease(&mut member(1, 1, 1, (2, 2), &|_| ()), &mut node);
    assert_eq!(world.placed(), [], "the second member is still running");
    world.planner.release(2);
    world.planner.add_task(&member(1, 1, 1, (2, 2), &|_| ()));
    assert_eq!(world.tasks(), [1, 2]);
}

#[test]
fn freed_slots_are_reserved_for_a_waiting_gang() {
    let mut world = World::with(&[]);
    let mut nodes = [empty("a", 2), empty("b", 2)];
    for (n, node) in nodes.iter_mut().enumerate() {
        for task in 0..2 {
            world.runs(100 + 10 * n as u64 + task, node, |_| ());
        }
    }
    world.gang(1, 1, (4, 4), |_| ());
    (50..60).for_each(|task| world.waits(task, |_| ()));
    assert_eq!(world.placed(), []);
    for (ended, left) in [(100, 1), (101, 0)] {
        world.planner.release(ended);
        nodes[0].mut_allocated().slots = left;
        nodes[0].active_tasks = left as i32;
        world.planner.put_node(&nodes[0], true);
        assert_eq!(world.placed(), [], "the slot is reserved");
    }
    for (ended, left) in [(110, 1), (111, 0)] {
        world.planner.release(ended);
        nodes[1].mut_allocated().slots = left;
        nodes[1].active_tasks = left as i32;
        world.planner.put_node(&nodes[1], true);
    }
    assert_eq!(world.tasks(), [1, 2, 3, 4]);
}

#[test]
fn two_gangs_never_reserve_half_of_the_nodes_each() {
    let mut world = World::with(&[2, 2, 2]);
    let mut a = empty("a", 2);
    world.runs(900, &mut a, |_| ());
    world.gang(1, 1, (6, 6), |_| ());
    world.gang(2, 11, (6, 6), |_| ());
    assert_eq!(world.placed(), []);
    world.planner.release(900);
    world.planner.put_node(&empty("a", 2), true);
    assert_eq!(world.tasks(), [1, 2, 3, 4, 5, 6], "the first gang, with all members");
    // One node is enough for the next gang. The other node is free for any task.
    let mut world = World::with(&[4, 2]);
    let mut a = empty("a", 4);
    world.runs(900, &mut a, |_| ());
    world.gang(1, 1, (4, 4), slots(1));
    world.gang(2, 11, (6, 6), slots(1));
    world.waits(50, |_| ());
    let placed = world.placed();
    assert!(
        placed.len() == 4 && placed.iter().all(|(task, _)| *task < 5),
        "five slots are free: {placed:?}"
    );
    assert_eq!(world.placed(), [], "the last slot is reserved for the second gang");
}

#[test]
fn work_ahead_of_a_gang_ignores_its_reservation() {
    let mut world = World::with(&[2]);
    let mut a = empty("a", 2);
    world.runs(900, &mut a, |_| ());
    world.gang(1, 1, (2, 2), |_| ());
    world.waits(50, |_| ());
    assert_eq!(world.placed(), [], "the task is behind the gang");
    world.waits(51, |spec| spec.priority = 10);
    assert_eq!(world.placed(), [at(51, "a")]);
}

#[test]
fn small_tasks_do_not_starve_a_large_one() {
    let mut world = World::with(&[2]);
    let mut a = empty("a", 2);
    world.runs(900, &mut a, |_| ());
    world.waits(1, slots(2));
    world.waits(2, |_| ());
    assert_eq!(world.placed(), [at(2, "a")], "the large task has not waited long enough");
    world.planner.release(2);
    world.now = 30_000;
    world.waits(3, |_| ());
    assert_eq!(world.placed(), [], "the slot is reserved");
    world.planner.release(900);
    world.planner.put_node(&empty("a", 2), true);
    assert_eq!(world.placed(), [at(1, "a")]);
}

#[test]
fn preferences_weigh_and_load_decides_between_equals() {
    let mut world = World::default();
    for (node, region) in [("a", "us"), ("b", "eu"), ("c", "eu")] {
        world.node(node, |node| {
            node.region = region.into();
            node.mut_capacity().slots = 4;
        });
    }
    let eu = |spec: &mut raftgrid_proto::v1::TaskSpec| {
        let mut preference = Preference { weight: 1, ..Preference::default() };
        preference.set_wanted(equal("region", "eu"));
        spec.preferences.push(preference);
    };
    (1..=3).for_each(|task| world.waits(task, eu));
    assert_eq!(world.placed(), [at(1, "b"), at(2, "c"), at(3, "b")]);
    // The preference is soft: when the preferred nodes are full, another node is used.
    (4..=9).for_each(|task| world.waits(task, eu));
    assert_eq!(world.placed().last(), Some(&at(9, "a")));
}

#[test]
fn tasks_are_spread_over_the_values_of_an_attribute() {
    let mut world = World::default();
    for (node, region) in [("a", "eu"), ("b", "eu"), ("c", "us")] {
        world.node(node, |node| {
            node.region = region.into();
            node.mut_capacity().slots = 8;
        });
    }
    for task in 1..=6 {
        world.waits(task, |spec| {
            spec.spread_over = "region".into();
            spec.labels.push(label("app", "web"));
        });
    }
    let in_us = world.placed().iter().filter(|(_, node)| node == "c").count();
    assert_eq!(in_us, 3);
}

#[test]
fn the_same_calls_give_the_same_plan() {
    let plan = || {
        let mut world = World::with(&[3, 5, 2, 4]);
        world.queue("q", |queue| queue.weight = 3);
        world.gang(1, 500, (3, 5), |_| ());
        for task in 1..40 {
            world.waits(task, |spec| {
                spec.priority = (task % 7) as i32;
                spec.mut_resources().slots = 1 + (task % 2) as u32;
                spec.queue = ["", "q"][(task % 3 == 0) as usize].into();
            });
        }
        world.placed()
    };
    assert_eq!(plan(), plan());
    let _: Planner = Planner::default();
}
