//! Leases: renewal, expiry, revocation.

use raftgrid_controllers::{Action, Config, Heartbeat, Input};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, MetaRow, Phase, TaskRow, TaskStatus};
use raftgrid_state_machine::Table;

use crate::steps::world::*;

fn ttl() -> u64 {
    Config::local().lease_ttl_ms
}

#[test]
fn a_new_leader_with_living_workers_expires_no_lease() {
    let mut world = World::new();
    for n in 0..200 {
        world.node(&format!("node-{n}"));
        world.task(running(n + 1, &format!("node-{n}"), 1_000 + n));
    }
    world.load();
    // The workers find the new leader just before the grace ends. After that, they send heartbeats
    // regularly.
    let first = START + Config::local().election_grace_ms - 1;
    for at in (START..first + 20_000).step_by(250) {
        let actions = world.at(at);
        assert_eq!(expired(&actions), vec![], "at {at}");
        if at + 250 > first {
            for n in 0..200 {
                let task_id = format!("task-{}", n + 1);
                let answer = world.heartbeat(heartbeat_with_leases(
                    &format!("node-{n}"),
                    &[(&task_id, 1_000 + n)],
                ));
                assert_eq!(
                    (answer.revoked, answer.not_renewed, answer.stopping),
                    (vec![], vec![], vec![])
                );
            }
        }
    }
}

#[test]
fn a_new_leader_expires_a_dead_workers_lease_exactly_after_the_grace() {
    let mut world = World::new();
    world.node("node-0");
    world.task(running(1, "node-0", 1_000));
    world.load();
    let end = START + Config::local().election_grace_ms;
    assert_eq!(expired(&world.at(end - 1)), vec![]);
    assert_eq!(expired(&world.at(end)), vec![("task-1".to_owned(), 1_000)]);
}

#[test]
fn a_new_lease_is_expired_exactly_after_its_ttl() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.now += 10;
    world.task(running(1, "node-0", 1_000));
    let seen = world.now;
    world.step(vec![]);
    assert_eq!(expired(&world.at(seen + ttl() - 1)), vec![]);
    let actions = world.at(seen + ttl());
    assert_eq!(expired(&actions), vec![("task-1".to_owned(), 1_000)]);
    assert_eq!(expired(&world.at(seen + ttl() + 1)), vec![], "the expiry is already in flight");
}

/// Returns task 1 after its assignment and before its start.
fn assigned(node_id: &str, epoch: u64) -> TaskRow {
    let mut row = running(1, node_id, epoch);
    row.mut_task().status = TaskStatus::ASSIGNED;
    row.mut_task().phase = Phase::PHASE_LEASED;
    row
}

#[test]
fn the_start_of_an_attempt_renews_its_lease() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.task(assigned("node-0", 1_000));
    world.step(vec![]);
    // The worker starts the task just before the lease expires.
    world.now += ttl() - 1;
    world.task(running(1, "node-0", 1_000));
    let seen = world.now;
    world.step(vec![]);
    assert_eq!(expired(&world.at(seen + ttl() - 1)), vec![]);
    let actions = world.at(seen + ttl());
    assert_eq!(expired(&actions), vec![("task-1".to_owned(), 1_000)]);
}

#[test]
fn a_renewal_counts_from_the_arrival_of_its_heartbeat() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.task(running(1, "node-0", 1_000));
    world.step(vec![]);
    let arrived = world.now + 2_000;
    world.now = arrived;
    let (ticket, heartbeat) =
        world.heartbeat_input(heartbeat_with_leases("node-0", &[("task-1", 1_000)]));
    world.step(heartbeat);
    world.now = arrived + 500;
    let actions = world.step(vec![Input::QuorumConfirmed { ticket }]);
    assert!(answer(&actions, ticket).expect("answered").is_some());
    assert_eq!(expired(&world.at(arrived + ttl() - 1)), vec![]);
    assert_eq!(expired(&world.at(arrived + ttl())).len(), 1);
}

#[test]
fn a_lease_is_not_renewed_without_the_quorums_confirmation() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.task(running(1, "node-0", 1_000));
    world.step(vec![]);
    let seen = world.now;
    let mut unanswered = Vec::new();
    let mut expiries = Vec::new();
    for at in (seen + 250..=seen + ttl()).step_by(250) {
        world.now = at;
        let (ticket, heartbeat) =
            world.heartbeat_input(heartbeat_with_leases("node-0", &[("task-1", 1_000)]));
        let actions = world.step(heartbeat);
        assert!(answer(&actions, ticket).is_none(), "no answer before a quorum");
        unanswered.push(ticket);
        expiries.extend(expired(&actions));
    }
    assert_eq!(
        expiries,
        vec![("task-1".to_owned(), 1_000)],
        "unconfirmed heartbeats renew nothing"
    );
    let actions = world.at(seen + ttl() + ttl() / 3);
    assert_eq!(
        answer(&actions, *unanswered.last().expect("heartbeats were sent")),
        Some(None),
        "UNAVAILABLE after a third of the TTL"
    );
}

#[test]
fn a_lease_with_an_expiry_in_flight_is_not_renewed() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.task(running(1, "node-0", 1_000));
    world.step(vec![]);
    world.now += ttl();
    let actions = world.step(vec![]);
    assert_eq!(expired(&actions).len(), 1);
    let first = world.heartbeat(heartbeat_with_leases("node-0", &[("task-1", 1_000)]));
    assert_eq!(first.not_renewed, vec![("task-1".to_owned(), 1_000)]);
    // The expiry was lost. After a delay, the next heartbeat renews the lease.
    world.step(vec![Input::Proposed { tag: tags(&actions)[0], replies: None }]);
    world.now += 100;
    let (ticket, mut inputs) =
        world.heartbeat_input(heartbeat_with_leases("node-0", &[("task-1", 1_000)]));
    inputs.push(Input::QuorumConfirmed { ticket });
    let actions = world.step(inputs);
    let answer = answer(&actions, ticket).expect("answered").expect("with a quorum");
    assert_eq!((answer.not_renewed, answer.revoked), (vec![], vec![]));
    assert_eq!(expired(&actions), vec![]);
}

#[test]
fn held_epochs_are_revoked_stopping_or_not_renewed_as_the_rows_say() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.live_node("node-1");
    world.task(running(1, "node-0", 1_000));
    world.task(running(2, "node-0", 1_500));
    world.task(running(3, "node-1", 1_600));
    let mut over = running(4, "node-0", 1_700);
    over.mut_task().status = TaskStatus::FAILED;
    over.open_epoch = 0;
    world.task(over);
    let mut stopping = running(5, "node-0", 1_800);
    stopping.mut_task().phase = Phase::PHASE_STOPPING;
    stopping.stop_requested_ms = CLUSTER_MS + 1_000_000;
    world.task(stopping);
    world.step(vec![]);
    let held = [
        ("task-1", 1_000),
        ("task-2", 1_400),
        ("task-3", 1_600),
        ("task-4", 1_700),
        ("task-5", 1_800),
        ("task-6", 5_000),
    ];
    let answer = world.heartbeat(heartbeat_with_leases("node-0", &held));
    let pairs = |list: &[(&str, u64)]| {
        list.iter().map(|(id, epoch)| ((*id).to_owned(), *epoch)).collect::<Vec<_>>()
    };
    assert_eq!(answer.revoked, pairs(&[("task-2", 1_400), ("task-3", 1_600), ("task-4", 1_700)]));
    assert_eq!(answer.stopping, pairs(&[("task-5", 1_800)]));
    assert_eq!(
        answer.not_renewed,
        pairs(&[("task-6", 5_000)]),
        "the epoch is newer than the leader's rows"
    );
}

#[test]
fn a_legacy_agents_heartbeat_renews_all_leases_of_its_node() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.live_node("node-1");
    world.task(running(1, "node-0", 1_000));
    world.task(running(2, "node-0", 1_001));
    world.task(running(3, "node-1", 1_002));
    world.step(vec![]);
    let seen = world.now;
    world.now += ttl() - 1;
    world.heartbeat(Heartbeat { node_id: "node-0".into(), ..Heartbeat::default() });
    assert_eq!(expired(&world.at(seen + ttl())), vec![("task-3".to_owned(), 1_002)]);
}

#[test]
fn a_new_agent_that_names_no_lease_renews_none() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.task(running(1, "node-0", 1_000));
    world.step(vec![]);
    let seen = world.now;
    world.now += ttl() - 1;
    world.heartbeat(heartbeat("node-0"));
    assert_eq!(expired(&world.at(seen + ttl())), vec![("task-1".to_owned(), 1_000)]);
}

#[test]
fn a_leader_that_was_stopped_gives_each_lease_its_ttl_again() {
    let mut world = World::settled();
    world.live_node("node-0");
    world.task(running(1, "node-0", 1_000));
    world.step(vec![]);
    world.now += 10 * ttl();
    let woke = world.now;
    assert_eq!(expired(&world.step(vec![])), vec![]);
    assert_eq!(expired(&world.at(woke + ttl())), vec![("task-1".to_owned(), 1_000)]);
}

#[test]
fn a_node_is_wanted_for_a_waiting_task_that_could_run_there() {
    let is_wanted = |job_sequence: u64, attempt: u32, gpus: u32| {
        let mut world = World::settled();
        // The leader hasn't heard from it, so the task stays in the queue.
        world.node("node-0");
        world.job(&train_job(0.0));
        world.task(TaskRow { job_sequence: 1, ..running(1, "node-0", 1_000) });
        let mut waiting = TaskRow { job_sequence, ..pending(2) };
        waiting.mut_task().mut_spec().mut_resources().gpus = gpus;
        waiting.mut_task().attempt = attempt;
        world.task(waiting);
        let actions = world.step(vec![Input::Explain { ticket: 1, task_id: "task-1".into() }]);
        actions.iter().any(|action| match action {
            Action::Explained { explanation: Some(why), .. } => why.is_node_wanted,
            _ => false,
        })
    };
    assert!(is_wanted(0, 0, 0));
    assert!(!is_wanted(1, 0, 0), "it is a new task of the same job");
    assert!(is_wanted(1, 1, 0), "it has lost its node");
    assert!(!is_wanted(0, 0, 8), "the node has no GPU");
}

#[test]
fn a_restored_cluster_assigns_no_task_until_the_leases_that_it_lacks_have_ended() {
    let mut world = World::new();
    world.load();
    let began = world.now;
    let meta = MetaRow { lacks_leases: true, ..Default::default() };
    world.put(Table::Meta, vec![0], &meta);
    world.live_node("a");
    world.task(pending(1));
    let mut assigns_at = |now| {
        world.now = now;
        let (ticket, mut inputs) = world.heartbeat_input(heartbeat("a"));
        inputs.push(Input::QuorumConfirmed { ticket });
        commands(&world.step(inputs)).iter().any(|kind| matches!(kind, Kind::assign(_)))
    };
    assert_eq!([began + ttl() - 1, began + ttl()].map(&mut assigns_at), [false, true]);
}
