//! Commands that contain the bytes of a gradient or model.

use raftgrid_proto::limits::INLINE_BYTES_MAX;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

use crate::common::*;

/// Returns a gradient of job `j` with the digest of `announced`.
fn inline_gradient(round: u64, epoch: u64, announced: &str, sent: &str) -> Kind {
    let Kind::commit_gradient(mut command) =
        gradient("j", round, 0, &trainer("j", 0), epoch, 0, announced)
    else {
        unreachable!("it is a gradient")
    };
    command.clear_receipts();
    command.set_inline(sent.into());
    Kind::commit_gradient(command)
}

fn inline_round(world: &mut World, round: u64, epoch: u64) {
    world.ok(inline_gradient(round, epoch, "grad", "grad"));
    let model = CommitModel {
        job_id: "j".into(),
        version: round + 1,
        model_inline: "model".into(),
        model_digest: sha("model"),
        optimizer_state_inline: "state".into(),
        optimizer_state_digest: sha("state"),
        inputs_hash: world.inputs_hash("j", round),
        ..CommitModel::default()
    };
    world.ok(Kind::commit_model(model));
}

/// Returns the lease epoch of the only trainer.
fn start_job(world: &mut World) -> u64 {
    world.training("j", |train| {
        train.shards = 1;
        train.trainers = 1;
        train.rounds = 10;
        train.retain_rounds = 2;
    })[0]
}

fn inline_bytes(world: &World) -> u64 {
    views::inline_bytes(&world.rows).expect("memory does not fail")
}

fn content(world: &World, artifact: &str) -> Vec<u8> {
    let row = views::artifact_row(&world.rows, artifact.parse().expect("an id"))
        .expect("memory does not fail");
    row.expect("it exists").inline
}

#[test]
fn a_round_needs_no_other_command_than_its_gradients_and_its_model() {
    let mut world = World::with_nodes();
    let epoch = start_job(&mut world);
    inline_round(&mut world, 0, epoch);
    let job = world.job("j");
    assert_eq!(content(&world, &job.model_artifact), b"model");
    assert_eq!(content(&world, &job.optimizer_state_artifact), b"state");
    assert_eq!(inline_bytes(&world), 4 + 5 + 5);
}

#[test]
fn the_ids_of_a_model_and_its_state_are_positions_of_their_entry() {
    let mut world = World::with_nodes();
    let epoch = start_job(&mut world);
    inline_round(&mut world, 0, epoch);
    let job = world.job("j");
    let first = world.index << 16;
    assert_eq!(job.model_artifact, first.to_string());
    assert_eq!(job.optimizer_state_artifact, (first + 1).to_string());
}

#[test]
fn a_repeated_gradient_is_stored_once() {
    let mut world = World::with_nodes();
    let epoch = start_job(&mut world);
    world.ok(inline_gradient(0, epoch, "grad", "grad"));
    world.must(inline_gradient(0, epoch, "grad", "grad"), Outcome::DUPLICATE);
    assert_eq!(inline_bytes(&world), 4);
}

#[test]
fn wrong_or_too_many_bytes_are_refused() {
    let mut world = World::with_nodes();
    let epoch = start_job(&mut world);
    let long = "g".repeat(INLINE_BYTES_MAX + 1);
    world.must(inline_gradient(0, epoch, "grad", "other"), Outcome::INVALID);
    world.must(inline_gradient(0, epoch, &long, &long), Outcome::INVALID);
    assert_eq!((world.job("j").accepted, inline_bytes(&world)), (0, 0));
}

#[test]
fn old_rounds_and_removed_jobs_free_their_bytes_at_once() {
    let mut world = World::with_nodes();
    let epoch = start_job(&mut world);
    (0..10).for_each(|round| inline_round(&mut world, round, epoch));
    // The gradients of two rounds, their two states and the last one, and three models.
    assert_eq!(inline_bytes(&world), 2 * 4 + 3 * 5 + 3 * 5);
    world.ok(report(&trainer("j", 0), epoch, TaskStatus::COMPLETED, |_| ()));
    world.ok(Kind::remove_job(RemoveJob { job_id: "j".into(), ..RemoveJob::default() }));
    assert_eq!(inline_bytes(&world), 0);
}
