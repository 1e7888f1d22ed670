//! Gangs that lose a machine, hang, or have a bad node.

use raftgrid_controllers::{Heartbeat, HeartbeatAnswer, Input};
use raftgrid_proto::v1::{
    Activity, AttemptEnd, AttemptRecord, BlackHole, CheckpointsRow, Command_oneof_kind as Kind,
    CommandReply, GangMember, GangPlace, JobPhase, JobRow, Phase, RankStack, TaskRow, TaskStatus,
};
use raftgrid_state_machine::Table;

use crate::steps::world::*;

const EPOCH: u64 = 1_000;
const NODES: [&str; 2] = ["a", "b"];

fn member(rank: u32, folder: &str) -> TaskRow {
    let node_id = NODES[rank as usize];
    let mut row = running(u64::from(rank) + 1, node_id, EPOCH);
    row.job_sequence = 1;
    row.set_gang(GangMember { index: rank, min_members: 2, max_members: 2, ..Default::default() });
    row.attempts.push(AttemptRecord { node_id: node_id.into(), ..Default::default() });
    let task = row.mut_task();
    task.set_gang_place(GangPlace { rank, world_size: 2, generation: 1, ..Default::default() });
    task.mut_spec().mut_checkpoints().path = folder.into();
    row
}

fn job() -> JobRow {
    let mut row = JobRow { sequence: 1, open_tasks: 2, ..JobRow::default() };
    row.mut_job().phase = JobPhase::JOB_RUNNING;
    row
}

fn of_rank(rank: usize) -> Heartbeat {
    let task_id = format!("task-{}", rank + 1);
    Heartbeat { probe_port: 7, ..heartbeat_with_leases(NODES[rank], &[(&task_id, EPOCH)]) }
}

fn accusation() -> Heartbeat {
    Heartbeat { silent_nodes: vec!["b".into()], ..of_rank(0) }
}

fn world(folder: &str, spare: Option<&str>) -> World {
    let mut world = World::settled();
    NODES.into_iter().chain(spare).for_each(|node_id| world.live_node(node_id));
    world.job(&job());
    [0, 1].into_iter().for_each(|rank| world.task(member(rank, folder)));
    world
}

/// Repeats the heartbeats for this time. Returns the commands about tasks.
fn repeat(world: &mut World, ms: u64, heartbeats: &[Heartbeat]) -> Vec<Kind> {
    let mut actions = Vec::new();
    for _ in 0..ms / 250 {
        for heartbeat in heartbeats {
            let (ticket, mut inputs) = world.heartbeat_input(heartbeat.clone());
            inputs.push(Input::QuorumConfirmed { ticket });
            actions.extend(world.step(inputs));
        }
        world.now += 250;
    }
    let is_about_nodes = |kind: &Kind| matches!(kind, Kind::node_status_change(_));
    decisions(&actions).into_iter().filter(|kind| !is_about_nodes(kind)).collect()
}

fn is_expiry_of_b(commands: &[Kind]) -> bool {
    matches!(commands, [Kind::expire_lease(it)] if it.task_id == "task-2" && it.backoff_ms == 0)
}

#[test]
fn a_machine_is_lost_when_a_neighbor_and_the_leader_find_it_silent() {
    let mut world = world("out", Some("c"));
    world.heartbeat(of_rank(1));
    let HeartbeatAnswer { neighbors, .. } = world.heartbeat(of_rank(0));
    assert!(matches!(&neighbors[..], [it] if it.node_id == "b" && it.probe_port == 7));
    assert_eq!(repeat(&mut world, 5_000, &[accusation(), of_rank(1)]), []);
    assert_eq!(repeat(&mut world, 2_000, &[of_rank(0)]), []);
    assert!(is_expiry_of_b(&repeat(&mut world, 250, &[accusation()])));
}

#[test]
fn a_gang_does_not_return_to_its_lost_machine_although_no_heartbeat_is_overdue() {
    let mut world = world("out", Some("c"));
    let (_, inputs) = world.heartbeat_input(accusation());
    let actions = world.step(inputs);
    assert!(is_expiry_of_b(&decisions(&actions)));
    let replies = Some(vec![CommandReply::default(); commands(&actions).len()]);
    world.step(vec![Input::Proposed { tag: tags(&actions)[0], replies }]);
    world.task(waiting(0, AttemptEnd::ATTEMPT_REQUEUED));
    world.task(waiting(1, AttemptEnd::ATTEMPT_LOST));
    let commands = repeat(&mut world, 250, &[heartbeat("a")]);
    let [Kind::assign(assign)] = &commands[..] else { panic!("{commands:?}") };
    assert!(assign.assignments.iter().all(|it| it.node_id != "b"), "{assign:?}");
}

#[test]
fn a_new_leader_does_not_wait_again_for_a_machine_that_it_has_never_heard() {
    assert!(is_expiry_of_b(&repeat(&mut world("out", Some("c")), 250, &[accusation()])));
}

#[test]
fn a_gang_without_a_spare_or_with_a_shared_folder_waits_for_the_lease() {
    for mut world in [world("out", None), world("/shared/out", Some("c"))] {
        assert_eq!(repeat(&mut world, 2_000, &[accusation()]), []);
    }
}

#[test]
fn only_a_neighbor_can_accuse_a_machine() {
    let stranger = Heartbeat { silent_nodes: vec!["b".into()], ..heartbeat("c") };
    assert_eq!(repeat(&mut world("out", Some("c")), 2_000, &[of_rank(0), stranger]), []);
}

#[test]
fn the_standby_is_the_witness_of_a_gang_on_one_machine() {
    for world_size in [1, 2] {
        let mut world = World::settled();
        ["a", "c"].into_iter().for_each(|node_id| world.live_node(node_id));
        world.job(&job());
        for rank in 0..world_size {
            let mut row = member(rank, "out");
            row.mut_task().assigned_node_id = "a".into();
            row.mut_task().mut_gang_place().world_size = world_size;
            row.standby_node_id = if rank == 0 { "c".into() } else { String::new() };
            world.task(row);
        }
        assert_eq!(world.heartbeat(of_rank(0)).neighbors.len(), 1, "so that it opens its port");
        let HeartbeatAnswer { neighbors, .. } = world.heartbeat(heartbeat("c"));
        assert!(matches!(&neighbors[..], [it] if it.node_id == "a" && it.probe_port == 7));
        let accusation = || Heartbeat { silent_nodes: vec!["a".into()], ..heartbeat("c") };
        assert_eq!(repeat(&mut world, 500, &[accusation(), of_rank(0)]), []);
        let commands = repeat(&mut world, 1_500, &[accusation()]);
        let expiries = commands.iter().filter(|kind| matches!(kind, Kind::expire_lease(_)));
        assert_eq!(expiries.count(), world_size as usize, "{commands:?}");
    }
}

#[test]
fn the_survivors_of_a_loss_get_no_grace_period_but_those_of_a_drain_do() {
    for (end, aborted) in [(AttemptEnd::ATTEMPT_LOST, 1), (AttemptEnd::ATTEMPT_GIVEN_BACK, 0)] {
        let mut world = world("out", None);
        let mut survivor = member(0, "out");
        survivor.mut_task().phase = Phase::PHASE_STOPPING;
        world.task(survivor);
        world.task(waiting(1, end));
        let answer = world.heartbeat(of_rank(0));
        assert_eq!((answer.stopping.len(), answer.aborting.len()), (1, aborted));
    }
}

#[test]
fn the_survivors_of_a_crash_get_no_grace_period() {
    let mut world = world("out", None);
    world.job(&JobRow { gang_failure: Some(Default::default()).into(), ..job() });
    let mut survivor = member(0, "out");
    survivor.mut_task().phase = Phase::PHASE_STOPPING;
    world.task(survivor);
    assert_eq!(world.heartbeat(of_rank(0)).aborting.len(), 1);
}

#[test]
fn the_notice_of_one_machine_stops_its_whole_gang() {
    let returning = vec![("task-2".to_owned(), EPOCH)];
    let of_other = Heartbeat { returning: returning.clone(), ..of_rank(0) };
    assert_eq!(repeat(&mut world("out", None), 250, &[of_other]), []);
    let commands = repeat(&mut world("out", None), 250, &[Heartbeat { returning, ..of_rank(1) }]);
    assert!(matches!(&commands[..], [Kind::preempt_task(it)] if it.task_id == "task-2"));
}

#[test]
fn a_standby_node_learns_its_attempt_and_replaces_the_lost_machine() {
    for standby in ["c", "d"] {
        let mut world = world("out", Some("c"));
        world.live_node("d");
        let with_standby = |row| TaskRow { standby_node_id: standby.into(), ..row };
        world.task(with_standby(member(0, "out")));
        let attempt = Some(("task-1".to_owned(), EPOCH));
        assert_eq!(world.heartbeat(heartbeat(standby)).standby_for, attempt);
        let mut lost = waiting(1, AttemptEnd::ATTEMPT_LOST);
        lost.attempts[0].node_id = "gone".into();
        world.task(with_standby(waiting(0, AttemptEnd::ATTEMPT_REQUEUED)));
        world.task(lost);
        let commands = repeat(&mut world, 500, &[heartbeat("a")]);
        let [Kind::assign(assign)] = &commands[..] else { panic!("{commands:?}") };
        let nodes = Vec::from_iter(assign.assignments.iter().map(|it| it.node_id.as_str()));
        assert_eq!(nodes, ["a", standby]);
    }
}

fn waiting(rank: u32, end: AttemptEnd) -> TaskRow {
    let mut row = TaskRow { open_epoch: 0, ..member(rank, "out") };
    row.attempts[0].end = end;
    let task = row.mut_task();
    task.status = TaskStatus::PENDING;
    task.phase = Phase::PHASE_BACKOFF;
    task.assigned_node_id.clear();
    row
}

#[test]
fn a_gang_leaves_the_node_of_its_failure_if_another_one_is_free() {
    for (spare, is_left) in [(Some("c"), true), (None, false)] {
        let mut world = world("out", spare);
        let hole =
            BlackHole { node_id: "b".into(), barred_until_ms: u64::MAX, ..Default::default() };
        world.job(&JobRow { black_holes: vec![hole].into(), ..job() });
        [0, 1].into_iter().for_each(|rank| world.task(waiting(rank, AttemptEnd::ATTEMPT_FAILED)));
        let commands = repeat(&mut world, 500, &[heartbeat("a")]);
        let [Kind::assign(assign)] = &commands[..] else { panic!("{commands:?}") };
        let nodes = Vec::from_iter(assign.assignments.iter().map(|it| it.node_id.as_str()));
        assert_eq!((nodes[0], nodes[1] != "b"), ("a", is_left));
    }
}

#[test]
fn a_hang_names_the_rank_that_is_outside_of_the_collective() {
    let hung = |rank: usize, frames: &str, idle_ms| {
        let stack =
            RankStack { ranks: vec![rank as u32], frames: frames.into(), ..Default::default() };
        let activity = Activity {
            task_id: format!("task-{}", rank + 1),
            epoch: EPOCH,
            idle_ms,
            stuck_ms: idle_ms,
            has_rhythm: true,
            has_checkpoint: true,
            stacks: vec![stack].into(),
            ..Activity::default()
        };
        Heartbeat { activities: vec![activity], ..of_rank(rank) }
    };
    for (idle_ms, restarts) in [(30_000, false), (60_000, true)] {
        let mut world = world("out", None);
        let waits = hung(0, "torch/distributed/c10d.py\ntrain.py:9\n", idle_ms);
        assert_eq!(repeat(&mut world, 2_000, &[waits.clone(), of_rank(1)]), []);
        let commands = repeat(&mut world, 1_500, &[waits, hung(1, "train.py:7\x1b\n", idle_ms)]);
        let [Kind::report_hang(hang)] = &commands[..] else { panic!("{commands:?}") };
        assert_eq!((hang.task_id.as_str(), hang.restarts), ("task-2", restarts));
        assert!(
            hang.summary.ends_with("s; rank 1 on node b is behind, at train.py:7 "),
            "{hang:?}"
        );
        assert!(hang.stacks.contains("rank 0 on node a, after 0 steps:\n  torch/"), "{hang:?}");
    }
}

/// Returns whether the gang starts again after this snapshot. Its newest checkpoint has version 2.
fn grows_after(world: &mut World, version: u64) -> bool {
    let mut row = CheckpointsRow { checkpoint_version: 2, ..CheckpointsRow::default() };
    row.progress_epoch = EPOCH;
    let status = row.mut_status();
    status.version = version;
    status.stored_ms = CLUSTER_MS + world.now;
    status.owner = "gang".into();
    world.put(Table::Checkpoints, b"gang".to_vec(), &row);
    let commands = repeat(world, 250, &[of_rank(0), of_rank(1)]);
    matches!(&commands[..], [Kind::preempt_task(it)] if it.task_id == "task-1")
}

#[test]
fn a_small_gang_grows_right_after_a_checkpoint_if_a_node_has_room() {
    let mut world = world("out", None);
    let mut job = job();
    job.mut_job().job_id = "gang".into();
    world.job(&job);
    let mut third = pending(3);
    third.job_sequence = 1;
    third.set_gang(GangMember { index: 2, min_members: 2, max_members: 3, ..Default::default() });
    third.mut_task().mut_spec().mut_resources().gpus = 1;
    world.task(third);
    assert!(!grows_after(&mut world, 2));
    let mut free = node_row("c", raftgrid_proto::v1::NodeStatus::HEALTHY);
    free.mut_node().mut_capacity().gpus = 1;
    world.put(Table::Node, b"c".to_vec(), &free);
    world.heartbeat(heartbeat("c"));
    assert!(!grows_after(&mut world, 3), "this snapshot has only a longer log");
    assert!(grows_after(&mut world, 2));
}
