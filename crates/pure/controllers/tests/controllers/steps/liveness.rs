//! Registrations, node statuses, load reports.

use raftgrid_controllers::limits::NODES_MAX;
use raftgrid_controllers::{Action, Config, Heartbeat, Input, Refusal};
use raftgrid_proto::v1::{
    Command_oneof_kind as Kind, CommandReply, Node, NodeRow, NodeStatus, Outcome,
};
use raftgrid_state_machine::{Change, Table};

use crate::steps::world::*;

fn statuses(kinds: &[Kind]) -> Vec<(String, NodeStatus)> {
    let status = |kind: &Kind| match kind {
        Kind::node_status_change(change) => Some((change.node_id.clone(), change.status)),
        _ => None,
    };
    kinds.iter().filter_map(status).collect()
}

#[test]
fn an_unknown_node_is_answered_only_when_its_row_shows_the_incarnation() {
    let mut world = World::settled();
    let node = Node { region: "eu".into(), ..Node::default() };
    let fresh = Heartbeat {
        node_id: "node-0".into(),
        boot_nonce: 7,
        node: Some(node),
        ..Heartbeat::default()
    };
    let (ticket, mut inputs) = world.heartbeat_input(fresh);
    inputs.push(Input::QuorumConfirmed { ticket });
    let actions = world.step(inputs);
    let [Kind::register_node(register)] = &decisions(&actions)[..] else {
        panic!("one registration, not {actions:?}")
    };
    assert_eq!(
        (register.boot_nonce, register.get_node().get_node_id(), register.get_node().get_region()),
        (7, "node-0", "eu")
    );
    assert_eq!(answer(&actions, ticket), None);
    world.node("node-0");
    let actions = world.step(vec![accepted(tags(&actions)[0], 1)]);
    let answered = answer(&actions, ticket).expect("answered").expect("registered");
    assert_eq!(
        (answered.incarnation, answered.next_heartbeat_ms, answered.lease_ttl_ms),
        (70, 250, 3_000)
    );
}

#[test]
fn the_first_heartbeat_of_an_older_process_is_refused() {
    let mut world = World::settled();
    let mut row = node_row("node-0", NodeStatus::HEALTHY);
    row.generation = 20;
    world.put(Table::Node, b"node-0".to_vec(), &row);
    let late = Heartbeat { boot_nonce: 6, generation: 19, incarnation: 0, ..heartbeat("node-0") };
    let (ticket, inputs) = world.heartbeat_input(late);
    let mut actions = world.step(inputs);
    actions.extend(world.step(vec![Input::QuorumConfirmed { ticket }]));
    let answer = answer(&actions, ticket)
        .expect("the heartbeat is answered")
        .expect("the leader has a quorum");
    assert_eq!(answer.refusal, Some(Refusal::Overtaken));
    assert!(commands(&actions).is_empty(), "{actions:?}");
}

#[test]
fn a_heartbeat_does_not_bring_back_a_node_that_has_deregistered() {
    for arrives_first in [true, false] {
        let mut world = World::settled();
        world.live_node("node-0");
        let (ticket, mut inputs) = world.heartbeat_input(heartbeat("node-0"));
        let mut actions =
            world.step(if arrives_first { std::mem::take(&mut inputs) } else { vec![] });
        world.change(Change { table: Table::Node, key: b"node-0".to_vec(), value: None });
        inputs.push(Input::QuorumConfirmed { ticket });
        actions.extend(world.step(inputs));
        assert_eq!(decisions(&actions), vec![]);
        assert_eq!(
            answer(&actions, ticket).flatten().and_then(|answer| answer.refusal),
            Some(Refusal::Deregistered)
        );
    }
}

#[test]
fn a_process_that_is_newer_than_a_restored_row_may_register_again() {
    let mut world = World::settled();
    world.live_node("node-0");
    let known = heartbeat("node-0");
    let newer = Heartbeat { boot_nonce: 99, incarnation: known.incarnation + 1, ..known };
    let (ticket, mut inputs) = world.heartbeat_input(newer);
    inputs.push(Input::QuorumConfirmed { ticket });
    let refusal = answer(&world.step(inputs), ticket).flatten().and_then(|answer| answer.refusal);
    assert_eq!(refusal, Some(Refusal::Deregistered));
}

#[test]
fn a_node_beyond_the_limit_takes_the_place_of_one_that_is_gone() {
    let mut world = World::settled();
    for (node, last_heartbeat) in [("gone-0", 20), ("gone-1", 10)] {
        let mut row = node_row(node, NodeStatus::UNHEALTHY);
        row.mut_node().last_heartbeat = last_heartbeat;
        world.put(Table::Node, node.as_bytes().to_vec(), &row);
    }
    world.step(vec![]);
    world.now += Config::local().lease_ttl_ms;
    (2..NODES_MAX).for_each(|number| world.node(&format!("node-{number}")));

    let newcomer = |world: &mut World, node_id: &str| {
        let (ticket, mut inputs) =
            world.heartbeat_input(Heartbeat { incarnation: 0, ..heartbeat(node_id) });
        inputs.push(Input::QuorumConfirmed { ticket });
        let actions = world.step(inputs);
        (answer(&actions, ticket).flatten().and_then(|answer| answer.refusal), decisions(&actions))
    };
    let (refusal, kinds) = newcomer(&mut world, "new");
    let [Kind::deregister(gone)] = &kinds[..] else { panic!("one node makes room, not {kinds:?}") };
    assert_eq!((refusal, gone.node_id.as_str(), gone.incarnation), (None, "gone-1", 70));
    world.change(Change { table: Table::Node, key: b"gone-1".to_vec(), value: None });
    let kinds = decisions(&world.step(vec![]));
    assert!(
        matches!(&kinds[..], [Kind::register_node(node)] if node.get_node().node_id == "new"),
        "{kinds:?}"
    );

    world.node("new");
    world.change(Change { table: Table::Node, key: b"gone-0".to_vec(), value: None });
    world.node("last");
    let (refusal, kinds) = newcomer(&mut world, "newer");
    assert_eq!((refusal, kinds), (Some(Refusal::TooManyNodes), vec![]), "no node is gone");
}

#[test]
fn a_new_nonce_registers_again_and_an_old_one_is_revoked() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.task(running(1, "node-0", 1_000));
    let (_, inputs) =
        world.heartbeat_input(Heartbeat { boot_nonce: 8, incarnation: 0, ..heartbeat("node-0") });
    let kinds = decisions(&world.step(inputs));
    assert!(
        matches!(&kinds[..], [Kind::register_node(register)] if register.boot_nonce == 8),
        "{kinds:?}"
    );

    let overtaken = Heartbeat {
        boot_nonce: 6,
        incarnation: 60,
        ..heartbeat_with_leases("node-0", &[("task-1", 1_000)])
    };
    let (ticket, mut inputs) = world.heartbeat_input(overtaken);
    inputs.push(Input::QuorumConfirmed { ticket });
    let actions = world.step(inputs);
    let answered = answer(&actions, ticket).expect("answered").expect("with a quorum");
    assert_eq!((answered.incarnation, answered.revoked), (70, vec![("task-1".to_owned(), 1_000)]));
    assert_eq!(decisions(&actions), vec![], "an old process must not replace its successor");
}

#[test]
fn a_legacy_agent_is_registered_only_once() {
    let mut world = World::settled();
    let old = Heartbeat { node_id: "node-0".into(), ..Heartbeat::default() };
    let (_, inputs) = world.heartbeat_input(old.clone());
    let kinds = decisions(&world.step(inputs));
    assert!(
        matches!(&kinds[..], [Kind::register_node(register)] if register.boot_nonce == 0),
        "{kinds:?}"
    );
    world.node("node-0");
    let (_, inputs) = world.heartbeat_input(old);
    assert_eq!(decisions(&world.step(inputs)), vec![]);
}

#[test]
fn missed_heartbeats_make_a_node_unknown_then_unhealthy() {
    let mut world = World::settled();
    world.live_node("node-0");
    let heard = world.now;
    assert_eq!(statuses(&commands(&world.at(heard + 999))), vec![]);
    let actions = world.at(heard + 1_000);
    assert_eq!(statuses(&commands(&actions)), vec![("node-0".to_owned(), NodeStatus::UNKNOWN)]);
    world.put(Table::Node, b"node-0".to_vec(), &node_row("node-0", NodeStatus::UNKNOWN));
    world.step(vec![accepted(tags(&actions)[0], 1)]);
    assert_eq!(statuses(&commands(&world.at(heard + 2_999))), vec![]);
    let actions = world.at(heard + 3_000);
    assert_eq!(statuses(&commands(&actions)), vec![("node-0".to_owned(), NodeStatus::UNHEALTHY)]);
    world.put(Table::Node, b"node-0".to_vec(), &node_row("node-0", NodeStatus::UNHEALTHY));
    world.step(vec![accepted(tags(&actions)[0], 1)]);
    world.now += 10;
    let (_, inputs) = world.heartbeat_input(heartbeat("node-0"));
    assert_eq!(
        statuses(&commands(&world.step(inputs))),
        vec![("node-0".to_owned(), NodeStatus::HEALTHY)]
    );
}

#[test]
fn a_trainers_node_with_late_heartbeats_gets_more_time() {
    for (late_ms, allowed_ms) in [(0, 1_000), (400, 250 + 4 * 400)] {
        let mut world = World::settled();
        world.live_node("node-0");
        world.task(running(1, "node-0", 1_000));
        for pause_ms in [250, 250, 250 + late_ms, 250] {
            world.now += pause_ms;
            world.heartbeat(heartbeat_with_leases("node-0", &[("task-1", 1_000)]));
        }
        let unknown_at = world.now + allowed_ms;
        assert_eq!(statuses(&commands(&world.at(unknown_at - 1))), vec![]);
        let unknown = vec![("node-0".to_owned(), NodeStatus::UNKNOWN)];
        assert_eq!(statuses(&commands(&world.at(unknown_at))), unknown);
    }
}

#[test]
fn the_silence_of_an_earlier_process_does_not_count_for_a_new_one() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.put(Table::Node, b"node-0".to_vec(), &node_row("node-0", NodeStatus::UNHEALTHY));
    world.now += 60_000;
    let first = Heartbeat { boot_nonce: 8, incarnation: 0, ..heartbeat("node-0") };
    let (ticket, inputs) = world.heartbeat_input(first);
    let registration = tags(&world.step(inputs))[0];
    let mut row = node_row("node-0", NodeStatus::HEALTHY);
    row.boot_nonce = 8;
    row.mut_node().incarnation += 1;
    world.put(Table::Node, b"node-0".to_vec(), &row);
    let mut actions = world.step(vec![accepted(registration, 1)]);
    actions.extend(world.step(vec![Input::QuorumConfirmed { ticket }]));
    assert!(answer(&actions, ticket).is_some(), "{actions:?}");
    assert_eq!(statuses(&commands(&actions)), vec![]);
}

/// Regression test for simulator seed 2962: a full disk refused the change, and the node's status
/// stayed wrong forever.
#[test]
fn a_status_that_was_refused_is_proposed_again() {
    let mut world = World::settled();
    world.live_node("node-0");
    let heard = world.now;
    let actions = world.at(heard + 1_000);
    assert_eq!(statuses(&commands(&actions)), vec![("node-0".to_owned(), NodeStatus::UNKNOWN)]);
    let refused = CommandReply { outcome: Outcome::EXHAUSTED, ..CommandReply::default() };
    world.step(vec![Input::Proposed { tag: tags(&actions)[0], replies: Some(vec![refused]) }]);
    let again: Vec<_> =
        (1..=3).flat_map(|n| statuses(&commands(&world.at(heard + 1_000 + n * 100)))).collect();
    assert_eq!(again, vec![("node-0".to_owned(), NodeStatus::UNKNOWN)]);
}

#[test]
fn a_new_leader_marks_no_node_before_its_grace_is_over() {
    let mut world = World::new();
    for n in 0..20 {
        world.node(&format!("node-{n}"));
    }
    world.load();
    let end = START + Config::local().election_grace_ms;
    for at in (START..end).step_by(100) {
        assert_eq!(commands(&world.at(at)), vec![], "at {at}");
    }
    assert_eq!(statuses(&commands(&world.at(end + 1_000))).len(), 20);
}

#[test]
fn loads_go_into_one_report_at_most_every_two_seconds() {
    let mut world = World::settled();
    world.now += 5_000;
    let mut reports: Vec<(u64, usize)> = Vec::new();
    for n in 0..3 {
        world.node(&format!("node-{n}"));
    }
    let first = world.now;
    for at in (first..first + 10_000).step_by(250) {
        world.now = at;
        let mut inputs = Vec::new();
        for n in 0..3 {
            let load = (at - first) as f64 / 10_000.0;
            inputs.extend(
                world
                    .heartbeat_input(Heartbeat {
                        cpu_usage: load,
                        ..heartbeat(&format!("node-{n}"))
                    })
                    .1,
            );
        }
        let actions = world.step(inputs);
        for kind in commands(&actions) {
            match kind {
                Kind::load_report(report) => reports.push((at, report.loads.len())),
                other => panic!("unexpected {other:?}"),
            }
        }
        for action in &actions {
            if let raftgrid_controllers::Action::Propose { tag, .. } = action {
                world.step(vec![accepted(*tag, 1)]);
            }
        }
    }
    assert_eq!(reports.len(), 5, "{reports:?}");
    assert!(reports.iter().all(|(_, nodes)| *nodes == 3), "{reports:?}");
    assert!(reports.windows(2).all(|pair| pair[1].0 - pair[0].0 >= 2_000), "{reports:?}");
}

#[test]
fn every_node_is_reported_although_each_report_is_full() {
    let mut world = World::settled();
    // So many that a report fills with bytes, before it fills with nodes.
    let measurement =
        raftgrid_proto::v1::Measurement { task_id: "t".repeat(200), ..Default::default() };
    let nodes: Vec<String> = (0..40).map(|number| format!("node-{number:02}")).collect();
    nodes.iter().for_each(|node| world.node(node));
    let mut reported = std::collections::BTreeSet::new();
    for turn in 0..12 {
        world.now += 1_000;
        // Their load changes all the time, so the first ones are always due.
        let busy = |node: &String| Heartbeat {
            cpu_usage: f64::from(turn) / 12.0,
            measurements: vec![measurement.clone(); 64],
            ..heartbeat(node)
        };
        let inputs = nodes.iter().flat_map(|node| world.heartbeat_input(busy(node)).1).collect();
        let actions = world.step(inputs);
        for kind in commands(&actions) {
            let Kind::load_report(report) = kind else { continue };
            assert!(
                report.loads.len() < 20
                    && report.loads.iter().all(|load| load.measurements.len() == 64)
            );
            reported.extend(report.loads.iter().map(|load| load.node_id.clone()));
        }
        for action in &actions {
            if let raftgrid_controllers::Action::Propose { tag, .. } = action {
                world.step(vec![accepted(*tag, 1)]);
            }
        }
    }
    assert_eq!(Vec::from_iter(reported), nodes);
}

/// Returns a world with 10,000 idle nodes. Each has sent a heartbeat.
fn fleet() -> (World, Vec<String>) {
    let mut world = World::settled();
    let nodes = Vec::from_iter((0..10_000).map(|number| format!("node-{number}")));
    nodes.iter().for_each(|node| world.node(node));
    beat_all(&mut world, &nodes);
    (world, nodes)
}

fn beat_all(world: &mut World, nodes: &[String]) -> Vec<Action> {
    let (tickets, inputs): (Vec<u64>, Vec<Vec<Input>>) =
        nodes.iter().map(|node| world.heartbeat_input(heartbeat(node))).unzip();
    let confirmed = Input::QuorumConfirmed { ticket: tickets[tickets.len() - 1] };
    let actions = world.step(inputs.into_iter().flatten().chain([confirmed]).collect());
    accept_all(world, &actions);
    actions
}

fn accept_all(world: &mut World, actions: &[Action]) {
    for action in actions {
        if let Action::Propose { tag, commands } = action {
            world.step(vec![accepted(*tag, commands.len())]);
        }
    }
}

#[test]
fn the_loads_of_10_000_nodes_are_all_reported() {
    let (mut world, nodes) = fleet();
    let mut reported = std::collections::BTreeSet::new();
    for _ in 0..10 {
        world.now += 2_000;
        for kind in commands(&beat_all(&mut world, &nodes)) {
            let Kind::load_report(report) = kind else { continue };
            reported.extend(report.loads.into_iter().map(|load| load.node_id));
        }
    }
    assert_eq!(reported.len(), nodes.len());
}

#[test]
fn the_heartbeats_of_a_large_fleet_are_spread_over_bursts_and_come_about_once_a_minute() {
    let (mut world, nodes) = fleet();
    let mut bursts = std::collections::BTreeMap::<u64, usize>::new();
    for action in beat_all(&mut world, &nodes) {
        let Action::AnswerHeartbeat { answer: Some(answer), .. } = action else { continue };
        *bursts.entry(world.now + u64::from(answer.next_heartbeat_ms)).or_default() += 1;
    }
    assert!(bursts.iter().all(|(at, nodes)| at % 2_000 == 0 && *nodes < 500), "{bursts:?}");
    let mut beat_after = |ms: u32| {
        world.now += u64::from(ms);
        world.heartbeat(heartbeat("node-0")).next_heartbeat_ms
    };
    let first = beat_after(0);
    assert_eq!([beat_after(first - 30), beat_after(58_060)], [58_030, 57_970]);
}

#[test]
fn a_new_leader_of_a_large_fleet_waits_a_long_interval_for_idle_nodes() {
    let mut world = World::new();
    (0..10_000).for_each(|number| world.node(&format!("node-{number}")));
    world.load();
    world.step(vec![]);
    let due = world.now + Config::local().election_grace_ms + 60_000;
    assert_eq!(statuses(&commands(&world.at(due))), []);
    assert_ne!(statuses(&commands(&world.at(due + 1_000))), []);
}

#[test]
fn an_idle_node_of_a_large_fleet_owes_a_heartbeat_as_soon_as_it_gets_a_task() {
    let (mut world, _) = fleet();
    assert_eq!(statuses(&commands(&world.at(world.now + 4_000))), []);
    let set_tasks = |world: &mut World, node: &str, open_tasks| {
        let row = NodeRow { open_tasks, ..node_row(node, NodeStatus::HEALTHY) };
        world.put(Table::Node, node.as_bytes().to_vec(), &row);
        world.step(vec![]);
    };
    for node in ["node-0", "node-1", "node-2"] {
        set_tasks(&mut world, node, 1);
    }
    // The first task is cancelled before its worker sees it. The second worker answers.
    set_tasks(&mut world, "node-0", 0);
    world.now += 500;
    world.heartbeat(heartbeat_with_leases("node-1", &[("t", 1)]));
    assert_eq!(statuses(&commands(&world.at(world.now + 499))), []);
    assert_eq!(
        statuses(&commands(&world.at(world.now + 1))),
        [("node-2".to_owned(), NodeStatus::UNKNOWN)]
    );
}

#[test]
fn invalid_loads_are_reported_as_zero() {
    let mut world = World::settled();
    world.node("node-0");
    let (_, inputs) = world.heartbeat_input(Heartbeat {
        cpu_usage: f64::NAN,
        memory_usage: -1.0,
        ..heartbeat("node-0")
    });
    for kind in commands(&world.step(inputs)) {
        let Kind::load_report(report) = kind else { continue };
        assert_eq!((report.loads[0].cpu_usage, report.loads[0].memory_usage), (0.0, 0.0));
    }
}

#[test]
fn a_deleted_node_is_forgotten() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.change(Change { table: Table::Node, key: b"node-0".to_vec(), value: None });
    world.now += 60_000;
    assert_eq!(decisions(&world.step(vec![])), vec![]);
}

#[test]
fn a_node_is_unhealthy_while_it_reports_a_problem() {
    let mut world = World::settled();
    world.live_node("node-0");
    let changes = |actions: &[Action]| -> Vec<(NodeStatus, String)> {
        let change = |kind| match kind {
            Kind::node_status_change(change) => Some((change.status, change.problem)),
            _ => None,
        };
        commands(actions).into_iter().filter_map(change).collect()
    };
    let troubled = |problem: &str| Heartbeat { problem: problem.to_owned(), ..heartbeat("node-0") };
    let row = |status, problem: &str| {
        let mut row = node_row("node-0", status);
        row.mut_node().problem = problem.to_owned();
        row
    };
    let unhealthy = |problem: &str| vec![(NodeStatus::UNHEALTHY, problem.to_owned())];

    let (_, inputs) = world.heartbeat_input(troubled("the disk is full"));
    let actions = world.step(inputs);
    assert_eq!(changes(&actions), unhealthy("the disk is full"));
    world.put(Table::Node, b"node-0".to_vec(), &row(NodeStatus::UNHEALTHY, "the disk is full"));
    world.step(vec![accepted(tags(&actions)[0], 1)]);
    let (_, inputs) = world.heartbeat_input(troubled("the disk is full"));
    assert_eq!(changes(&world.step(inputs)), vec![], "the problem is proposed only once");

    let (_, inputs) = world.heartbeat_input(troubled("a GPU is gone"));
    let actions = world.step(inputs);
    assert_eq!(changes(&actions), unhealthy("a GPU is gone"));
    world.put(Table::Node, b"node-0".to_vec(), &row(NodeStatus::UNHEALTHY, "a GPU is gone"));
    world.step(vec![accepted(tags(&actions)[0], 2)]);

    // The node becomes unresponsive. Its problem no longer counts, and another process may take its
    // name.
    world.now += 60_000;
    let actions = world.step(vec![]);
    assert_eq!(changes(&actions), unhealthy(""));
    world.put(Table::Node, b"node-0".to_vec(), &row(NodeStatus::UNHEALTHY, ""));
    world.step(vec![accepted(tags(&actions)[0], 3)]);
    assert_eq!(changes(&world.step(vec![])), vec![], "the change is proposed only once");

    let (_, inputs) = world.heartbeat_input(troubled(""));
    assert_eq!(changes(&world.step(inputs)), vec![(NodeStatus::HEALTHY, String::new())]);
}

#[test]
fn a_node_that_stays_silent_disappears() {
    let mut world = World::settled();
    world.live_node("node-0");
    let gone_at = world.now + raftgrid_controllers::limits::GONE_AFTER_MS;
    world.put(Table::Node, b"node-0".to_vec(), &node_row("node-0", NodeStatus::UNHEALTHY));
    let deletes = |actions: Vec<Action>| {
        decisions(&actions).iter().any(|kind| matches!(kind, Kind::deregister(_)))
    };
    assert!(!deletes(world.at(gone_at - 1)) && deletes(world.at(gone_at)));
}
