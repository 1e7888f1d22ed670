//! Tests that a round doesn't wait for a trainer that hangs while its worker sends heartbeats.

use raftgrid_controllers::{Action, Input};
use raftgrid_proto::v1::{
    AssignmentRow, CommitModel, JobRow, MetaRow, RoundPhase, RoundRow, ShardAssignment,
};
use raftgrid_state_machine::{Table, keys};

use crate::steps::world::*;

/// Each of them has its own node, and the shard with its number.
const TRAINERS: u64 = 6;
const ROUND: u64 = 5;

fn job() -> JobRow {
    let mut job = train_job(0.0);
    job.mut_job().rounds_committed = ROUND;
    job
}

fn assignment(shard: u64, trainer: u64, verify: bool, answered: bool) -> AssignmentRow {
    let task_id = trainer_id(trainer);
    let epoch = 1_001 + trainer;
    leased(
        &ShardAssignment {
            shard: shard as u32,
            task_id,
            epoch,
            verify,
            ..ShardAssignment::default()
        },
        answered,
    )
}

/// Writes the round, which opened at the world's start. All shards from `missing` on have answered.
fn write_round(world: &mut World, phase: RoundPhase, missing: u64, more: Vec<AssignmentRow>) {
    let row = RoundRow {
        opened_at_ms: CLUSTER_MS,
        accepted: (TRAINERS - missing) as u32,
        ..round_row(ROUND, phase)
    };
    let first = (0..TRAINERS).map(|n| assignment(n, n, false, n >= missing));
    world.assigned_round(1, &row, first.chain(more).collect());
    for n in missing..TRAINERS {
        world.contribution(1, &contribution_row(ROUND, n as u32, n, &format!("node-{n}")));
    }
}

/// Writes an open round like `write_round`, with `(trainer, whether it has answered)` for each
/// shard.
fn write_shards(world: &mut World, round: u64, shards: &[(u64, bool)]) {
    let accepted = shards.iter().filter(|(_, answered)| *answered).count() as u32;
    let row =
        RoundRow { opened_at_ms: CLUSTER_MS, accepted, ..round_row(round, RoundPhase::ROUND_OPEN) };
    let rows = (0_u64..)
        .zip(shards)
        .map(|(shard, &(trainer, answered))| assignment(shard, trainer, false, answered));
    world.assigned_round(1, &row, rows.collect());
    for (shard, &(trainer, answered)) in (0_u32..).zip(shards) {
        if answered {
            world.contribution(
                1,
                &contribution_row(round, shard, trainer, &format!("node-{trainer}")),
            );
        }
    }
}

/// Only trainer 0 hasn't answered.
const ONE_MISSING: [(u64, bool); 6] =
    [(0, false), (1, true), (2, true), (3, true), (4, true), (5, true)];

/// Returns the world of a leader that has seen the start of round `ROUND + 1`, with these shards.
/// The round before ended with the assignments `left`.
fn in_next_round(left: Vec<AssignmentRow>, shards: &[(u64, bool)]) -> World {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, TRAINERS);
    world.assigned_round(1, &round_row(ROUND, RoundPhase::ROUND_COMMITTED), left);
    let mut job = job();
    job.mut_job().rounds_committed = ROUND + 1;
    world.job(&job);
    write_shards(&mut world, ROUND + 1, shards);
    world.step(vec![]);
    world
}

/// Returns the world of the next leader, which starts `after_ms` after the opening of the round.
fn elect(world: &World, after_ms: u64) -> World {
    let mut next = World::new();
    next.rows = world.rows.clone();
    next.put(
        Table::Meta,
        vec![0],
        &MetaRow { cluster_time_ms: CLUSTER_MS + after_ms, ..MetaRow::default() },
    );
    next.load();
    next
}

/// Returns the world of a new leader. The median of the rounds so far is 2 s.
fn waiting_for(job: &JobRow, phase: RoundPhase, missing: u64) -> World {
    let mut world = World::new();
    for n in 0..TRAINERS {
        world.node(&format!("node-{n}"));
        world.task(trainer_row(n, &format!("node-{n}")));
    }
    world.job(job);
    for (round, ms) in (0..ROUND).zip([2_000, 100, 1_900, 30_000, 9_000]) {
        let row = round_row(round, RoundPhase::ROUND_COMMITTED);
        world.round(
            1,
            &RoundRow { opened_at_ms: CLUSTER_MS - ms, committed_at_ms: CLUSTER_MS, ..row },
        );
    }
    write_round(&mut world, phase, missing, Vec::new());
    world.load();
    world.step(vec![]);
    world
}

/// Lets all workers send heartbeats until the leader assigns a shard, but at most until `until_ms`
/// after the start. Returns the actions of the last step.
fn run_until_assigned(world: &mut World, until_ms: u64) -> Vec<Action> {
    loop {
        world.now += 250;
        let mut inputs = Vec::new();
        for n in 0..TRAINERS {
            let heartbeat =
                heartbeat_with_leases(&format!("node-{n}"), &[(&trainer_id(n), 1_001 + n)]);
            let (ticket, heartbeat) = world.heartbeat_input(heartbeat);
            inputs.extend(heartbeat);
            inputs.push(Input::QuorumConfirmed { ticket });
        }
        let actions = world.step(inputs);
        if !shard_assignments(&actions).is_empty() || world.now >= START + until_ms {
            return actions;
        }
    }
}

/// Returns (shard, trainer, whether it is a second computation) for each proposed assignment.
fn assigned(actions: &[Action]) -> Vec<(u32, u64, bool)> {
    shard_assignments(actions)
        .iter()
        .map(|(_, it)| (it.shard, it.epoch - 1_001, it.verify))
        .collect()
}

/// Returns when the leader next assigns shards, in milliseconds since its start, and which ones.
fn next_assigned(world: &mut World) -> (u64, Vec<(u32, u64, bool)>) {
    let actions = run_until_assigned(world, 60_000);
    (world.now - START, assigned(&actions))
}

/// Lets the sealed round be aggregated. Returns the trainers of the next round, by shard.
fn next_trainers(world: &mut World) -> Vec<u64> {
    let commit =
        CommitModel { job_id: "digits".into(), version: ROUND + 1, ..CommitModel::default() };
    let aggregated =
        Input::Aggregated { job_id: "digits".into(), round: ROUND, result: Ok(Box::new(commit)) };
    assigned(&world.step(vec![aggregated])).into_iter().map(|(_, trainer, _)| trainer).collect()
}

#[test]
fn a_straggler_gets_a_second_trainer_and_a_third_but_no_fourth() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, 1);
    let mut more = Vec::new();
    for (trainer, at_ms) in [(1, 2_500), (2, 6_000)] {
        let actions = run_until_assigned(&mut world, 60_000);
        assert_eq!((world.now - START, assigned(&actions)), (at_ms, vec![(0, trainer, true)]));
        more.push(assignment(0, trainer, true, false));
        write_round(&mut world, RoundPhase::ROUND_OPEN, 1, more.clone());
        world.step(vec![accepted(tags(&actions)[0], 1)]);
    }
    assert_eq!(assigned(&run_until_assigned(&mut world, 60_000)), vec![]);
}

#[test]
fn a_round_is_not_stuck_while_gradients_arrive() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, 2);
    assert_eq!(assigned(&run_until_assigned(&mut world, 2_250)), vec![]);
    write_round(&mut world, RoundPhase::ROUND_OPEN, 1, Vec::new());
    world.step(vec![]);
    assert_eq!(next_assigned(&mut world), (3_250, vec![(0, 1, true)]));
}

#[test]
fn the_last_quarter_of_the_gradients_does_not_restart_the_wait() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, TRAINERS);
    let mut job = job();
    job.mut_job().mut_spec().mut_train().shards = 8;
    for (at_ms, has_last) in [(1_000, false), (2_250, true)] {
        assert_eq!(assigned(&run_until_assigned(&mut world, at_ms)), vec![]);
        world.job(&job);
        let mut shards = ONE_MISSING.to_vec();
        shards.extend([(4, true), (5, has_last)]);
        write_shards(&mut world, ROUND, &shards);
        world.step(vec![]);
    }
    assert_eq!(next_assigned(&mut world), (2_500, vec![(0, 1, true)]));
}

#[test]
fn a_first_step_straggles_after_twice_the_time_of_the_others() {
    // The first and the last case show the limits: 1.25 and 2 usual rounds.
    for (others_ms, straggles_ms) in [(500, 2_500), (1_500, 3_000), (1_750, 3_500), (2_750, 4_000)]
    {
        let mut world =
            in_next_round(Vec::new(), &ONE_MISSING.map(|(trainer, _)| (trainer, false)));
        assert_eq!(assigned(&run_until_assigned(&mut world, others_ms)), vec![]);
        write_shards(&mut world, ROUND + 1, &ONE_MISSING);
        world.step(vec![]);
        assert_eq!(
            next_assigned(&mut world),
            (straggles_ms, vec![(0, 1, true)]),
            "the others took {others_ms} ms"
        );
    }
}

/// Shard 0 took 1.9 s on trainer 0, and has moved to trainer 1. Returns the time of its backup.
fn backup_at(replayed_rounds: u32, assigned_ms: u64, answered_ms: u64) -> u64 {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, TRAINERS);
    let mut last = contribution_row(ROUND, 0, 0, "node-0");
    last.mut_description().replayed_rounds = replayed_rounds;
    last.mut_description().compute_ms = 1_900;
    world.contribution(1, &last);
    world.step(vec![]);
    world.assigned_round(1, &round_row(ROUND, RoundPhase::ROUND_COMMITTED), Vec::new());
    let mut job = job();
    job.mut_job().rounds_committed = ROUND + 1;
    world.job(&job);
    write_shards(&mut world, ROUND + 1, &ONE_MISSING);
    let open = round_row(ROUND + 1, RoundPhase::ROUND_OPEN);
    let rows = vec![
        AssignmentRow {
            assigned_at_ms: CLUSTER_MS + assigned_ms,
            ..assignment(0, 1, false, false)
        },
        AssignmentRow { answered_at_ms: CLUSTER_MS + answered_ms, ..assignment(1, 1, false, true) },
    ];
    world.assigned_round(1, &RoundRow { opened_at_ms: CLUSTER_MS, accepted: 5, ..open }, rows);
    world.step(vec![]);
    let actions = run_until_assigned(&mut world, 60_000);
    assert!(shard_assignments(&actions)[0].1.is_backup);
    world.now - START
}

#[test]
fn a_trainer_that_takes_over_gets_the_time_for_its_queue_and_for_a_replay() {
    assert_eq!(backup_at(0, 0, 0), 4_000);
    assert_eq!(backup_at(0, 0, 1_950), 5_750, "after its own shard");
    assert_eq!(backup_at(0, 3_200, 1_950), 7_000, "after the loss was noticed");
    assert_eq!(backup_at(5, 3_200, 1_950), 17_000);
}

#[test]
fn a_second_step_gets_two_usual_rounds() {
    let mut shards = ONE_MISSING;
    shards[0] = (1, false);
    assert_eq!(next_assigned(&mut in_next_round(Vec::new(), &shards)), (4_000, vec![(0, 0, true)]));
}

#[test]
fn a_trainer_that_still_verifies_the_round_before_gets_two_usual_rounds() {
    let mut world = in_next_round(vec![assignment(3, 0, true, false)], &ONE_MISSING);
    let mut next_leader = elect(&world, 0);
    next_leader.step(vec![]);
    assert_eq!(next_assigned(&mut world), (4_000, vec![(0, 1, true)]));
    assert_eq!(next_assigned(&mut next_leader), (4_000, vec![(0, 1, true)]));
}

#[test]
fn a_trainer_keeps_its_two_usual_rounds_after_it_has_verified_the_round_before() {
    let mut world = in_next_round(vec![assignment(3, 0, true, false)], &ONE_MISSING);
    world.assigned_round(
        1,
        &round_row(ROUND, RoundPhase::ROUND_COMMITTED),
        vec![assignment(3, 0, true, true)],
    );
    assert_eq!(next_assigned(&mut world), (4_000, vec![(0, 1, true)]));
}

#[test]
fn a_trainer_is_not_behind_if_its_gradient_came_in_the_entry_with_the_model() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, TRAINERS);
    let mut job = job();
    job.mut_job().rounds_committed = ROUND + 1;
    // The changes of an entry are sorted by table: jobs, rounds, contributions, assignments.
    world.job(&job);
    world.put(Table::Round, keys::pair(1, ROUND), &round_row(ROUND, RoundPhase::ROUND_COMMITTED));
    world.round(1, &round_row(ROUND + 1, RoundPhase::ROUND_OPEN));
    (0..TRAINERS).for_each(|n| {
        world.contribution(1, &contribution_row(ROUND, n as u32, n, &format!("node-{n}")))
    });
    write_shards(&mut world, ROUND + 1, &ONE_MISSING);
    world.step(vec![]);
    assert_eq!(next_assigned(&mut world), (2_500, vec![(0, 1, true)]));
}

#[test]
fn a_new_leader_does_not_wait_again_for_a_straggler() {
    let world = waiting_for(&job(), RoundPhase::ROUND_OPEN, 1);
    assert_eq!(
        next_assigned(&mut elect(&world, 5_000)),
        (250, vec![(0, 1, true)]),
        "in its first step"
    );
}

#[test]
fn a_trainer_that_skips_the_round_does_not_replace_another_one() {
    let shards = [(1, false), (2, true), (2, true), (3, true), (4, true), (5, true)];
    let mut world = in_next_round(vec![assignment(0, 0, false, false)], &shards);
    assert_eq!(next_assigned(&mut world), (2_500, vec![(0, 2, true)]));
}

#[test]
fn a_trainer_that_skips_the_round_replaces_another_one_after_it_has_answered() {
    let shards = [(1, false), (2, true), (2, true), (3, true), (4, true), (5, true)];
    let mut world = in_next_round(vec![assignment(0, 0, true, false)], &shards);
    world.assigned_round(
        1,
        &round_row(ROUND, RoundPhase::ROUND_COMMITTED),
        vec![assignment(0, 0, true, true)],
    );
    assert_eq!(next_assigned(&mut world), (2_500, vec![(0, 0, true)]));
}

#[test]
fn a_restarted_trainer_is_not_blamed_for_its_earlier_attempt() {
    let shards = [(1, false), (2, true), (2, true), (3, true), (4, true), (5, true)];
    let earlier =
        ShardAssignment { task_id: trainer_id(0), epoch: 900, ..ShardAssignment::default() };
    let mut world = in_next_round(vec![leased(&earlier, false)], &shards);
    assert_eq!(next_assigned(&mut world), (2_500, vec![(0, 0, true)]));
}

#[test]
fn only_idle_trainers_get_stragglers() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, 5);
    assert_eq!(assigned(&run_until_assigned(&mut world, 60_000)), vec![(0, 5, true)]);
}

#[test]
fn a_shard_that_has_lost_its_first_trainer_gets_a_first_one_again() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, 1);
    let row = RoundRow {
        opened_at_ms: CLUSTER_MS,
        accepted: 5,
        ..round_row(ROUND, RoundPhase::ROUND_OPEN)
    };
    world.assigned_round(1, &row, vec![assignment(0, 0, true, false)]);
    assert_eq!(assigned(&run_until_assigned(&mut world, 60_000)), vec![(0, 1, false)]);
}

#[test]
fn a_trainer_that_delayed_a_round_skips_the_next() {
    for (closed_ms, skips) in [(3_750, false), (4_000, true)] {
        let mut world = waiting_for(&job(), RoundPhase::ROUND_SEALED, 1);
        run_until_assigned(&mut world, closed_ms);
        let trainers = next_trainers(&mut world);
        assert_eq!(
            (trainers.len(), trainers.contains(&0)),
            (6, !skips),
            "after {closed_ms} ms: {trainers:?}"
        );
    }
}

#[test]
fn a_trainer_that_was_overtaken_in_its_late_first_step_skips_the_next_round() {
    for (closed_ms, skips) in [(2_250, false), (2_500, true)] {
        let mut world = waiting_for(&job(), RoundPhase::ROUND_SEALED, 1);
        world.contribution(1, &contribution_row(ROUND, 0, 1, "node-1"));
        run_until_assigned(&mut world, closed_ms);
        let trainers = next_trainers(&mut world);
        assert_eq!(
            (trainers.len(), trainers.contains(&0)),
            (6, !skips),
            "after {closed_ms} ms: {trainers:?}"
        );
    }
}

#[test]
fn a_new_leader_does_not_give_all_shards_to_the_first_node_that_it_hears() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_SEALED, 0);
    world.heartbeat(heartbeat_with_leases("node-3", &[(&trainer_id(3), 1_004)]));
    assert_eq!(next_trainers(&mut world), [0, 1, 2, 3, 4, 5]);
}

/// Opens a round with these shards, and returns the moves that the leader proposes. Each step of
/// the round before took `step_ms`.
fn moves(step_ms: u32, shards: &[(u64, bool)]) -> Vec<(u32, u64, bool)> {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, TRAINERS);
    world.assigned_round(1, &round_row(ROUND, RoundPhase::ROUND_COMMITTED), Vec::new());
    for shard in 0..TRAINERS {
        let mut row = contribution_row(ROUND, shard as u32, 0, "node-0");
        row.mut_description().compute_ms = step_ms;
        world.contribution(1, &row);
    }
    let mut job = job();
    job.mut_job().rounds_committed = ROUND + 1;
    world.job(&job);
    write_shards(&mut world, ROUND + 1, shards);
    assigned(&run_until_assigned(&mut world, 0))
}

#[test]
fn a_trainer_that_joins_takes_a_waiting_shard_if_steps_are_long() {
    let without_5 = [0, 1, 2, 3, 4, 2].map(|trainer| (trainer, false));
    assert_eq!(moves(4_000, &without_5), [(5, 5, false)]);
    assert_eq!(moves(100, &without_5), []);
}

#[test]
fn several_trainers_that_join_take_the_last_shards_and_leave_those_that_have_begun() {
    let of_two = [0, 0, 0, 0, 1, 1].map(|trainer| (trainer, false));
    assert_eq!(moves(4_000, &of_two), [(3, 2, false), (2, 3, false), (5, 4, false), (1, 5, false)]);
}
