//! A gang that starts again keeps its nodes and their ranks.

use raftgrid_proto::v1::{AttemptEnd, AttemptRecord, Eligibility, GangPlace, TaskRow};

use crate::planner::world::*;

/// Returns a waiting member that had the rank of its index on the node.
fn ran_on(node_id: &str, index: u32, sizes: (u32, u32), generation: u64) -> TaskRow {
    let mut row = member(1, 1, index, sizes, &|_| ());
    row.mut_task().set_gang_place(GangPlace { rank: index, generation, ..GangPlace::default() });
    let end = AttemptEnd::ATTEMPT_REQUEUED;
    row.attempts.push(AttemptRecord { node_id: node_id.into(), end, ..AttemptRecord::default() });
    row
}

/// Queues a gang whose ranks ran on the nodes with these letters.
fn restart(world: &mut World, min: u32, nodes: &str) {
    let sizes = (min, nodes.len() as u32);
    for (index, node) in (0..).zip(nodes.chars()) {
        world.planner.add_task(&ran_on(&node.to_string(), index, sizes, 1));
    }
}

/// Plans, and returns the letters of the nodes in the order of their ranks.
fn nodes_by_rank(world: &mut World) -> String {
    world.placed().into_iter().map(|(_, node)| node).collect()
}

#[test]
fn survivors_keep_their_places_and_a_new_node_takes_the_lost_rank() {
    let mut world = World::with(&[1, 1, 1, 1, 1]);
    restart(&mut world, 4, "exdb");
    assert_eq!(nodes_by_rank(&mut world), "eadb");
}

#[test]
fn the_lost_member_does_not_take_the_place_of_a_later_rank() {
    let mut world = World::with(&[1, 1, 1]);
    restart(&mut world, 3, "xab");
    assert_eq!(nodes_by_rank(&mut world), "cab");
}

#[test]
fn members_that_shared_a_node_keep_their_places_while_it_has_room() {
    let mut world = World::with(&[4, 2]);
    restart(&mut world, 3, "bbb");
    assert_eq!(nodes_by_rank(&mut world), "bba");
}

#[test]
fn in_a_gang_that_shrinks_only_the_last_places_change_their_ranks() {
    let mut world = World::with(&[1, 1, 1, 1]);
    restart(&mut world, 2, "xdycab");
    assert_eq!(nodes_by_rank(&mut world), "adbc");
}

#[test]
fn a_gang_that_grows_keeps_the_places_of_its_newest_placement() {
    let mut world = World::with(&[1, 1, 1, 1]);
    for (node, index, generation) in [("c", 0, 2), ("b", 1, 2), ("d", 2, 1)] {
        world.planner.add_task(&ran_on(node, index, (2, 3), generation));
    }
    assert_eq!(nodes_by_rank(&mut world), "cba");
}

#[test]
fn a_place_on_a_node_that_takes_no_tasks_is_given_up() {
    let mut world = World::with(&[1, 1, 1, 1, 1, 1]);
    world.node("f", |node| node.eligibility = Eligibility::DRAINING);
    world.runs(900, &mut empty("e", 1), |_| ());
    world.node("g", |_| ());
    restart(&mut world, 4, "gfed");
    let plan = world.planner.plan(0, 256, &mut ReachableExcept { unreachable: "g" });
    assert_eq!(plan.placements[0].tasks, [at(1, "a"), at(2, "b"), at(3, "c"), at(4, "d")]);
}

#[test]
fn a_gang_that_does_not_fit_finds_its_places_later() {
    let mut world = World::with(&[1, 1]);
    restart(&mut world, 3, "bxa");
    assert_eq!(nodes_by_rank(&mut world), "");
    world.node("c", |_| ());
    assert_eq!(nodes_by_rank(&mut world), "bca");
}

#[test]
fn a_node_that_gives_a_member_back_twice_loses_its_place() {
    for (times, expected) in [(1, "b"), (2, "a")] {
        let mut world = World::with(&[1, 1]);
        let mut row = ran_on("b", 0, (1, 1), 1);
        row.attempts[0].end = AttemptEnd::ATTEMPT_GIVEN_BACK;
        row.attempts = vec![row.attempts[0].clone(); times].into();
        world.planner.add_task(&row);
        assert_eq!(nodes_by_rank(&mut world), expected);
    }
}
