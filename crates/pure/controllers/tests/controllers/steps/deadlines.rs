//! Tests which command a round deadline proposes, and when.

use raftgrid_controllers::{Action, Outage};
use raftgrid_proto::v1::{
    Command_oneof_kind as Kind, JobPhase, JobRow, MetaRow, RoundPhase, RoundRow,
};
use raftgrid_state_machine::Table;

use crate::steps::world::*;

const DEADLINE_MS: u64 = 1_000;

fn job() -> JobRow {
    let mut row = train_job(0.0);
    let train = row.mut_job().mut_spec().mut_train();
    train.min_contributions = 4;
    train.round_deadline_ms = DEADLINE_MS;
    train.extensions_max = 2;
    row
}

fn open(accepted: u32, extensions: u32, from_ms: u64) -> RoundRow {
    RoundRow {
        accepted,
        extensions,
        opened_at_ms: from_ms,
        model_artifact: 9,
        ..round_row(5, RoundPhase::ROUND_OPEN)
    }
}

/// Returns a world in which the round has just been opened and there is no trainer.
fn world(accepted: u32, extensions: u32) -> (World, u64) {
    let mut world = World::settled();
    let opened = CLUSTER_MS + world.now - START;
    world.job(&job());
    world.round(1, &open(accepted, extensions, opened));
    (world, opened)
}

/// Returns (round, extension, whether it seals) of each proposal.
fn proposed(actions: &[Action]) -> Vec<(u64, u32, bool)> {
    let seal_or_extend = |kind| match kind {
        Kind::seal_round(seal) => Some((seal.round, seal.extension, true)),
        Kind::extend_round(extend) => Some((extend.round, extend.extension, false)),
        _ => None,
    };
    decisions(actions).into_iter().filter_map(seal_or_extend).collect()
}

#[test]
fn a_round_with_its_minimum_is_sealed_at_its_deadline_and_not_before() {
    let (mut world, _) = world(4, 0);
    let actions = world.step(vec![]);
    assert_eq!((proposed(&actions), wake(&actions)), (vec![], Some(world.now + DEADLINE_MS)));
    world.now += DEADLINE_MS - 1;
    assert_eq!(proposed(&world.step(vec![])), []);
    world.now += 1;
    assert_eq!(proposed(&world.step(vec![])), [(5, 0, true)]);
    assert_eq!(proposed(&world.step(vec![])), [], "the proposal is in flight");
}

#[test]
fn a_round_below_its_minimum_is_extended_and_counts_from_there() {
    let (mut world, opened) = world(3, 1);
    world.now += DEADLINE_MS;
    let actions = world.step(vec![]);
    assert_eq!(proposed(&actions), [(5, 1, false)]);
    let mut row = open(3, 2, opened);
    row.deadline_from_ms = opened + DEADLINE_MS;
    world.round(1, &row);
    assert_eq!(proposed(&world.step(vec![accepted(tags(&actions)[0], 1)])), []);
    world.now += DEADLINE_MS;
    assert_eq!(
        proposed(&world.step(vec![])),
        [(5, 2, false)],
        "the state machine decides whether another extension is allowed"
    );
}

#[test]
fn the_next_leader_keeps_the_deadline() {
    let (mut world, _) = world(4, 0);
    world.now += DEADLINE_MS;
    let mut next = World::new();
    next.rows = world.rows.clone();
    next.load();
    // The new leader starts from the cluster time in the rows, so it seals nothing early.
    assert_eq!(proposed(&next.step(vec![])), []);
    next.now = world.now;
    assert_eq!(proposed(&next.step(vec![])), [(5, 0, true)]);
}

#[test]
fn an_outage_of_the_whole_cluster_does_not_count() {
    const OUTAGE_MS: u64 = 3_600_000;
    let (world, opened) = world(3, 2);
    let mut next = World::new();
    next.rows = world.rows.clone();
    next.put(
        Table::Meta,
        vec![0],
        &MetaRow { cluster_time_ms: opened + OUTAGE_MS, ..MetaRow::default() },
    );
    next.control.set_outage(Outage { from_ms: opened, until_ms: opened + OUTAGE_MS });
    next.load();
    assert_eq!(proposed(&next.step(vec![])), []);
    next.now += DEADLINE_MS - 1;
    assert_eq!(proposed(&next.step(vec![])), [], "no trainer could send a gradient");
    next.now += 1;
    assert_eq!(proposed(&next.step(vec![])), [(5, 2, false)]);
}

#[test]
fn nothing_is_due_for_a_job_that_is_held_sealed_or_without_a_deadline() {
    let mut held = job();
    held.mut_job().phase = JobPhase::JOB_PAUSED;
    let mut without = job();
    without.mut_job().mut_spec().mut_train().round_deadline_ms = 0;
    let mut sealed = open(4, 0, CLUSTER_MS);
    sealed.phase = RoundPhase::ROUND_SEALED;
    for (row, round) in [(held, open(4, 0, 1)), (without, open(4, 0, 1)), (job(), sealed)] {
        let mut world = World::settled();
        world.job(&row);
        world.round(1, &round);
        world.now += 10 * DEADLINE_MS;
        assert_eq!(proposed(&world.step(vec![])), [], "{round:?}");
    }
}
