//! Tests which task goes to which node, in which order, and when.

use raftgrid_controllers::limits::HOLD_AFTER_MS;
use raftgrid_controllers::{Action, Heartbeat, Input};
use raftgrid_proto::v1::{
    BlackHole, Command_oneof_kind as Kind, CommandReply, NodeStatus, Outcome, Phase, TaskStatus,
};
use raftgrid_state_machine::Table;

use crate::steps::world::*;

fn placed(actions: &[Action]) -> Vec<(String, String)> {
    let mut list = Vec::new();
    for kind in commands(actions) {
        if let Kind::assign(assign) = kind {
            assert_eq!(
                assign.assignments.len(),
                1,
                "one Assign for each task, so that a refusal affects only that task"
            );
            list.push((
                assign.assignments[0].task_id.clone(),
                assign.assignments[0].node_id.clone(),
            ));
        }
    }
    list
}

fn pair(task: &str, node: &str) -> (String, String) {
    (task.to_owned(), node.to_owned())
}

#[test]
fn tasks_go_to_the_least_loaded_node() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.live_node("node-1");
    let mut busy = node_row("node-0", NodeStatus::HEALTHY);
    busy.mut_node().active_tasks = 2;
    busy.mut_node().mut_allocated().slots = 2;
    busy.open_tasks = 2;
    world.put(Table::Node, b"node-0".to_vec(), &busy);
    for sequence in 1..=4 {
        world.task(pending(sequence));
    }
    let expected =
        [("task-1", "node-1"), ("task-2", "node-1"), ("task-3", "node-0"), ("task-4", "node-1")];
    let actions = world.step(vec![]);
    assert_eq!(placed(&actions), expected.map(|(task, node)| pair(task, node)));
    assert_eq!(
        actions.iter().filter(|action| matches!(action, Action::Propose { .. })).count(),
        1,
        "one proposal"
    );
}

#[test]
fn equal_nodes_are_ordered_by_load_then_by_id() {
    let mut world = World::settled();
    for (node, cpu) in [("node-0", 0.9), ("node-1", 0.1), ("node-2", 0.1)] {
        world.node(node);
        world.heartbeat(Heartbeat { cpu_usage: cpu, ..heartbeat(node) });
    }
    for sequence in 1..=3 {
        world.task(pending(sequence));
    }
    let expected =
        vec![pair("task-1", "node-1"), pair("task-2", "node-2"), pair("task-3", "node-0")];
    assert_eq!(placed(&world.step(vec![])), expected);
}

#[test]
fn nothing_is_placed_beyond_capacity_and_proposals_under_way_count() {
    let mut world = World::settled();
    world.live_node("node-0");
    for sequence in 1..=10 {
        world.task(pending(sequence));
    }
    let first = world.step(vec![]);
    assert_eq!(placed(&first).len(), 8);
    world.task(pending(11));
    assert_eq!(placed(&world.step(vec![])), vec![], "8 assignments to 8 slots are in flight");
    // All are refused. Other tasks can use the slots at once, and the refused ones after a delay.
    let refusal = CommandReply { outcome: Outcome::PRECONDITION, ..CommandReply::default() };
    let others =
        world.step(vec![Input::Proposed { tag: tags(&first)[0], replies: Some(vec![refusal; 8]) }]);
    assert_eq!(placed(&others).len(), 3);
    world.now += 100;
    assert_eq!(placed(&world.step(vec![])).len(), 5);
}

#[test]
fn higher_priority_goes_first_until_waiting_outweighs_it() {
    let mut world = World::settled();
    let with = |sequence: u64, priority: i32, waited_s: u64| {
        let mut row = pending(sequence);
        row.mut_task().mut_spec().priority = priority;
        row.submitted_at_ms = CLUSTER_MS - waited_s * 1_000;
        row
    };
    world.node("node-0");
    world.task(with(1, 0, 0));
    world.task(with(2, 10, 0));
    world.task(with(3, 0, 10 * 30 + 1));
    world.task(with(4, 10, 0));
    let (_, inputs) = world.heartbeat_input(heartbeat("node-0"));
    let order: Vec<String> =
        placed(&world.step(inputs)).into_iter().map(|(task, _)| task).collect();
    assert_eq!(order, ["task-3", "task-2", "task-4", "task-1"]);
}

#[test]
fn an_unreachable_or_unhealthy_node_gets_no_tasks() {
    let mut world = World::settled();
    world.node("node-0");
    world.live_node("node-1");
    world.put(Table::Node, b"node-1".to_vec(), &node_row("node-1", NodeStatus::UNHEALTHY));
    world.task(pending(1));
    assert_eq!(
        placed(&world.step(vec![])),
        vec![],
        "node-0 sent no heartbeat, node-1 is unhealthy"
    );
    let (_, inputs) = world.heartbeat_input(heartbeat("node-0"));
    assert_eq!(
        placed(&world.step(inputs)),
        vec![pair("task-1", "node-0")],
        "node-0 is reachable now"
    );
}

#[test]
fn a_task_in_backoff_waits_for_its_time_on_the_clusters_clock() {
    let mut world = World::settled();
    world.live_node("node-0");
    let mut row = pending(1);
    row.mut_task().phase = Phase::PHASE_BACKOFF;
    // Cluster time was CLUSTER_MS when the leader's clock showed START.
    row.not_before_ms = CLUSTER_MS + (world.now - START) + 400;
    world.task(row);
    let now = world.now;
    assert_eq!(placed(&world.at(now + 399)), vec![]);
    assert_eq!(placed(&world.at(now + 400)), vec![pair("task-1", "node-0")]);
}

#[test]
fn a_task_that_returns_before_the_reply_to_its_assign_is_placed_afterwards() {
    // Found by the simulator: in an otherwise idle cluster, the task waited forever.
    let mut world = World::settled();
    world.live_node("node-0");
    world.task(pending(1));
    let actions = world.step(vec![]);
    let tag = tags(&actions)[0];
    world.task(running(1, "node-0", 1_000));
    world.step(vec![]);
    let mut given_back = pending(1);
    given_back.mut_task().phase = Phase::PHASE_BACKOFF;
    given_back.mut_task().lease_epoch = 1_000;
    given_back.not_before_ms = 1;
    world.task(given_back);
    assert_eq!(placed(&world.step(vec![])), vec![], "the first proposal is still in flight");
    assert_eq!(placed(&world.step(vec![accepted(tag, 1)])), vec![pair("task-1", "node-0")]);
}

#[test]
fn blocked_suspended_and_finished_tasks_are_not_placed() {
    let mut world = World::settled();
    world.live_node("node-0");
    for (sequence, phase) in [(1, Phase::PHASE_BLOCKED), (2, Phase::PHASE_SUSPENDED)] {
        let mut row = pending(sequence);
        row.mut_task().phase = phase;
        world.task(row);
    }
    let mut done = pending(3);
    done.mut_task().status = TaskStatus::COMPLETED;
    done.mut_task().phase = Phase::PHASE_COMPLETED;
    world.task(done);
    assert_eq!(placed(&world.step(vec![])), vec![]);
}

/// Lets an attempt of task `sequence` fail on the node. The task is then pending again.
fn fails_on(world: &mut World, sequence: u64, node_id: &str, epoch: u64) {
    world.task(running(sequence, node_id, epoch));
    world.step(vec![]);
    world.task(pending(sequence));
}

fn loaded(world: &mut World, node_id: &str, active: i32) {
    let mut row = node_row(node_id, NodeStatus::HEALTHY);
    row.mut_node().active_tasks = active;
    row.mut_node().mut_allocated().slots = active as u32;
    row.open_tasks = active as u32;
    world.put(Table::Node, node_id.as_bytes().to_vec(), &row);
}

#[test]
fn a_task_avoids_nodes_on_which_it_failed() {
    let mut world = World::settled();
    for node in ["node-0", "node-1", "node-2"] {
        world.live_node(node);
    }
    // The busiest node is the only one on which the task did not fail.
    loaded(&mut world, "node-2", 7);
    fails_on(&mut world, 1, "node-0", 11);
    fails_on(&mut world, 1, "node-1", 12);
    assert_eq!(placed(&world.step(vec![])), vec![pair("task-1", "node-2")]);
}

#[test]
fn without_another_node_a_task_returns_to_its_oldest_failure() {
    let mut world = World::settled();
    for node in ["node-0", "node-1", "node-2"] {
        world.live_node(node);
    }
    loaded(&mut world, "node-2", 8);
    fails_on(&mut world, 1, "node-1", 11);
    fails_on(&mut world, 1, "node-0", 12);
    // node-2 is full. The failure on node-1 is older than the one on node-0.
    assert_eq!(placed(&world.step(vec![])), vec![pair("task-1", "node-1")]);
    let mut alone = World::settled();
    alone.live_node("node-0");
    fails_on(&mut alone, 1, "node-0", 11);
    assert_eq!(placed(&alone.step(vec![])), vec![pair("task-1", "node-0")]);
}

/// Returns a world in which node-0 is empty and node-1 is full.
fn one_free_node() -> World {
    let mut world = World::settled();
    for node in ["node-0", "node-1"] {
        world.live_node(node);
    }
    loaded(&mut world, "node-1", 8);
    world
}

/// Sends the heartbeats of both nodes at `now`. Returns the placements.
fn placed_at(world: &mut World, now: u64) -> Vec<(String, String)> {
    world.now = now;
    let inputs = ["node-0", "node-1"]
        .into_iter()
        .flat_map(|node| world.heartbeat_input(heartbeat(node)).1)
        .collect();
    placed(&world.step(inputs))
}

#[test]
fn a_task_that_failed_twice_on_a_node_does_not_wait_for_another_one_forever() {
    let mut world = one_free_node();
    // This task is first in line, and fits nowhere.
    let mut large = pending(1);
    large.mut_task().mut_spec().mut_resources().slots = 9;
    world.task(large);
    world.step(vec![]);
    let start = world.now + 100;
    assert_eq!(placed_at(&mut world, start), vec![]);
    fails_on(&mut world, 2, "node-0", 11);
    fails_on(&mut world, 2, "node-0", 12);
    for waited in (0..HOLD_AFTER_MS).step_by(100) {
        assert_eq!(placed_at(&mut world, start + waited), vec![], "after {waited} ms");
    }
    assert_eq!(placed_at(&mut world, start + HOLD_AFTER_MS), vec![pair("task-2", "node-0")]);
}

#[test]
fn a_trainer_that_made_progress_between_two_failures_returns_to_its_node_at_once() {
    let mut world = one_free_node();
    fails_on(&mut world, 1, "node-0", 11);
    let mut again = running(1, "node-0", 12);
    again.user_failures = 1;
    world.task(again);
    // A gradient clears the counter, and then the attempt fails.
    fails_on(&mut world, 1, "node-0", 12);
    assert_eq!(placed(&world.step(vec![])), vec![pair("task-1", "node-0")]);
}

#[test]
fn a_failure_of_one_task_says_nothing_about_another() {
    let mut world = World::settled();
    for node in ["node-0", "node-1"] {
        world.live_node(node);
    }
    loaded(&mut world, "node-1", 3);
    fails_on(&mut world, 1, "node-0", 11);
    world.task(pending(2));
    assert_eq!(
        placed(&world.step(vec![])),
        vec![pair("task-1", "node-1"), pair("task-2", "node-0")]
    );
}

#[test]
fn a_task_waits_for_a_node_that_has_what_its_type_needs() {
    let mut world = World::settled();
    for node in ["node-0", "node-1"] {
        world.live_node(node);
    }
    loaded(&mut world, "node-1", 8);
    let mut row = node_row("node-0", NodeStatus::HEALTHY);
    row.mut_node().unable.push("train".into());
    world.put(Table::Node, b"node-0".to_vec(), &row);
    let mut train = pending(1);
    train.mut_task().task_type = "train".into();
    world.task(train);
    world.task(pending(2));
    assert_eq!(placed(&world.step(vec![])), vec![pair("task-2", "node-0")]);
    loaded(&mut world, "node-1", 7);
    assert_eq!(placed(&world.step(vec![])), vec![pair("task-1", "node-1")]);
}

#[test]
fn a_bound_node_is_passed_over_for_the_tasks_of_other_groups() {
    let mut world = World::settled();
    let mut node = node_row("node-0", NodeStatus::HEALTHY);
    node.mut_node().groups.push("blue".into());
    world.put(Table::Node, b"node-0".to_vec(), &node);
    world.heartbeat(heartbeat("node-0"));
    for (sequence, principal) in [(1, "red/rob"), (2, "blue/bea"), (3, "")] {
        let mut row = pending(sequence);
        row.mut_task().principal = principal.into();
        world.task(row);
    }
    let [Kind::assign(assign)] = &decisions(&world.step(vec![]))[..] else {
        panic!("one task is assigned")
    };
    assert_eq!(assign.assignments[0].task_id, "task-2");
}

#[test]
fn a_job_that_needs_all_its_trainers_bars_a_node_only_while_it_fits_on_the_others() {
    let mut world = World::settled();
    let fill = |world: &mut World, slots: u32| {
        let mut row = node_row("full", NodeStatus::HEALTHY);
        row.mut_node().mut_capacity().slots = slots;
        row.mut_node().mut_allocated().slots = slots;
        world.put(Table::Node, b"full".to_vec(), &row);
    };
    ["full", "barred"].into_iter().for_each(|node_id| world.live_node(node_id));
    fill(&mut world, 3);
    let mut job = train_job(0.0);
    job.mut_job().pins_shards = true;
    let hole = BlackHole { node_id: "barred".into(), failures: 5, ..BlackHole::default() };
    job.black_holes.push(BlackHole { barred_until_ms: u64::MAX, ..hole });
    world.job(&job);
    (0..2).for_each(|trainer| world.task(trainer_row(trainer, "full")));
    let mut last = pending(13);
    last.job_sequence = 1;
    last.mut_task().task_id = trainer_id(2);
    world.task(last);
    assert_eq!(placed(&world.step(Vec::new())), [], "the third slot will become free");
    fill(&mut world, 2);
    assert_eq!(placed(&world.step(Vec::new())), [(trainer_id(2), "barred".to_owned())]);
}
