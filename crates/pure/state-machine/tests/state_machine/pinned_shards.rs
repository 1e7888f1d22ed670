//! Jobs whose script is a loop that only runs forward.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

const JOB: &str = "loop";

/// A job with two shards.
struct Training {
    world: World,
    epochs: [u64; 2],
}

impl Training {
    fn submit(change: impl FnOnce(&mut TrainSpec)) -> (Self, Outcome) {
        let mut world = World::with_nodes();
        let mut spec = train_spec(JOB);
        spec.mut_train().shards = 2;
        spec.mut_train().trainers = 2;
        spec.mut_train().rounds = 99;
        change(spec.mut_train());
        world.ok(submit_job(spec));
        let epochs = [0, 1].map(|shard| world.assign(&trainer(JOB, shard), NODES[0]));
        let artifact = world.begin(JOB, "model", "m0");
        let Kind::commit_model(model) = model_0(JOB, epochs[0], artifact, "m0") else {
            unreachable!()
        };
        let reply = world.run(Kind::commit_model(CommitModel { pins_shards: true, ..model }));
        (Self { world, epochs }, reply.outcome)
    }

    fn after_one_round(limit: u64) -> Self {
        let (mut training, _) = Self::submit(|train| train.rounds = limit);
        training.send_all(0);
        let model = training.world.next_model(JOB, 0);
        training.world.ok(Kind::commit_model(model));
        training
    }

    fn send(&mut self, round: u64, shard: u32, sketch: f32) -> Outcome {
        let text = format!("{round} {shard} {sketch}");
        let epoch = self.epochs[shard as usize];
        let kind = gradient(JOB, round, shard, &trainer(JOB, shard), epoch, 0, &text);
        let Kind::commit_gradient(mut commit) = kind else { unreachable!() };
        commit.artifact_id = self.world.begin(JOB, "gradient", &text);
        commit.mut_description().sketch = sketch.to_le_bytes().into();
        self.world.run(Kind::commit_gradient(commit)).outcome
    }

    fn send_all(&mut self, round: u64) {
        assert_eq!([0, 1].map(|shard| self.send(round, shard, 1.0)), [Outcome::OK; 2]);
    }

    fn end(&mut self, shard: u32, status: TaskStatus) {
        self.world.ok(report(&trainer(JOB, shard), self.epochs[shard as usize], status, |it| {
            it.exit_code = if status == TaskStatus::FAILED { 65 } else { 0 };
            it.result_data = format!("{{\"shard\":{shard}}}");
        }));
    }

    fn phase(&self) -> JobPhase {
        self.world.job(JOB).phase
    }
}

#[test]
fn settings_with_which_a_shard_could_miss_a_round_are_refused() {
    let changes: [fn(&mut TrainSpec); 3] =
        [|it| it.shards = 3, |it| it.quorum = 1, |it| it.private = true];
    for change in changes {
        assert_eq!(Training::submit(change).1, Outcome::INVALID);
    }
}

#[test]
fn no_trainer_gets_the_shard_of_another() {
    let Training { mut world, epochs } = Training::after_one_round(99);
    let give =
        |shard| assign_shards(JOB, 1, vec![lease(shard, &trainer(JOB, 0), epochs[0], false)]);
    world.must(give(1), Outcome::PRECONDITION);
    world.ok(give(0));
}

#[test]
fn the_job_completes_with_its_last_script_and_has_the_main_result() {
    for order in [[0, 1], [1, 0]] {
        let mut training = Training::after_one_round(1);
        training.end(order[0], TaskStatus::COMPLETED);
        assert_eq!(training.phase(), JobPhase::JOB_STORING);
        assert_eq!(training.send(1, order[1], 1.0), Outcome::STALE);
        training.end(order[1], TaskStatus::COMPLETED);
        assert_eq!(training.phase(), JobPhase::JOB_COMPLETED);
        assert_eq!(training.world.job(JOB).result_json, r#"{"shard":0}"#);
    }
}

#[test]
fn a_completed_job_has_the_digest_of_a_model_that_no_replica_has_confirmed() {
    let (mut training, _) = Training::submit(|_| {});
    training.world.leaves_models_derived = true;
    training.send_all(0);
    let commit = training.world.next_model(JOB, 0);
    training.world.ok(Kind::commit_model(commit.clone()));
    training.world.ok(store(commit.optimizer_state_artifact, &format!("{JOB} s1")));
    training.world.ok(store(commit.model_artifact, &model_text(JOB, 1)));
    (0..2).for_each(|shard| training.end(shard, TaskStatus::COMPLETED));
    assert_eq!(training.phase(), JobPhase::JOB_COMPLETED);
    assert_eq!(training.world.job(JOB).model_digest, sha(&model_text(JOB, 1)));
}

#[test]
fn only_after_the_first_two_rounds_a_late_trainer_makes_the_others_wait() {
    let (mut training, _) = Training::submit(|train| train.verify = 0.0);
    for (shard, epoch) in (0..).zip(training.epochs) {
        let task_id = trainer(JOB, shard);
        training.world.run(Kind::trainer_ready(TrainerReady {
            task_id,
            epoch,
            ..Default::default()
        }));
    }
    let waiting_ms = [0, 1, 2].map(|round| {
        training.send(round, 0, 1.0);
        training.world.now_ms += 1_000;
        training.send(round, 1, 1.0);
        let model = training.world.next_model(JOB, round);
        training.world.ok(Kind::commit_model(model));
        training.world.job(JOB).get_goodput().waiting_ms
    });
    assert_eq!(waiting_ms.map(|ms| ms > 0), [false, false, true]);
}

#[test]
fn a_limit_that_cuts_the_loop_short_pauses_the_job() {
    let mut training = Training::after_one_round(1);
    training.send_all(1);
    assert_eq!(training.phase(), JobPhase::JOB_PAUSED);
}

#[test]
fn the_limit_also_pauses_an_elastic_job_that_lacks_a_shard() {
    let (mut training, _) = Training::submit(|train| {
        train.rounds = 1;
        train.elastic = true;
    });
    training.send_all(0);
    let model = training.world.next_model(JOB, 0);
    training.world.ok(Kind::commit_model(model));
    training.send(1, 0, 1.0);
    let seal =
        SealRound { job_id: JOB.into(), round: 1, trainers_are_away: true, ..SealRound::new() };
    training.world.ok(Kind::seal_round(seal));
    assert_eq!(training.phase(), JobPhase::JOB_PAUSED);
}

#[test]
fn a_failed_script_pauses_the_job_and_fails_it_after_the_last_round() {
    let mut training = Training::after_one_round(99);
    training.end(1, TaskStatus::FAILED);
    assert_eq!(training.phase(), JobPhase::JOB_PAUSED);
    assert_eq!(training.world.task(&trainer(JOB, 0)).phase, Phase::PHASE_STOPPING);

    let mut training = Training::after_one_round(99);
    training.end(1, TaskStatus::COMPLETED);
    training.end(0, TaskStatus::FAILED);
    assert_eq!(training.phase(), JobPhase::JOB_FAILED);
}

#[test]
fn only_a_distant_replay_pauses_the_job_and_a_resume_accepts_it() {
    let mut training = Training::after_one_round(99);
    assert_eq!(training.send(0, 1, 1.001), Outcome::MISMATCH);
    assert_eq!(training.phase(), JobPhase::JOB_RUNNING);
    training.send(0, 1, 2.0);
    assert_eq!(training.phase(), JobPhase::JOB_PAUSED);

    let resume = Kind::resume_job(ResumeJob { job_id: JOB.into(), ..ResumeJob::default() });
    training.world.must(resume.clone(), Outcome::PRECONDITION);
    for shard in 0..2 {
        training.world.cancel_and_expire(&trainer(JOB, shard));
    }
    training.world.ok(resume);
    training.epochs[1] = training.world.assign(&trainer(JOB, 1), NODES[0]);
    assert_eq!(training.send(0, 1, 2.0), Outcome::MISMATCH);
    assert_eq!(training.phase(), JobPhase::JOB_RUNNING);
    assert_eq!(training.world.audit(JOB).reproducible, "no");
}

#[test]
fn a_missing_kernel_is_found_in_the_reason_of_a_failure() {
    let Training { mut world, epochs } = Training::after_one_round(99);
    world.ok(report(&trainer(JOB, 0), epochs[0], TaskStatus::FAILED, |it| {
        it.exit_code = 1;
        it.reason = "RuntimeError: put_ does not have a deterministic implementation, but …".into();
    }));
    assert_eq!(world.job(JOB).nondeterministic_operation, "put_");
}

#[test]
fn one_trainer_restarts_in_its_slot_to_verify_the_first_round() {
    let (mut training, _) = Training::submit(|train| train.verify = 0.01);
    for shard in 0..2 {
        let epoch = training.epochs[shard as usize];
        let artifact = training.world.begin(JOB, "gradient", "g");
        let kind = gradient(JOB, 0, shard, &trainer(JOB, shard), epoch, artifact, "g");
        let Kind::commit_gradient(mut commit) = kind else { unreachable!() };
        commit.mut_description().replayed_rounds = 1;
        training.world.ok(Kind::commit_gradient(commit));
    }
    let model = training.world.next_model(JOB, 0);
    training.world.ok(Kind::commit_model(model));
    training.end(1, TaskStatus::COMPLETED);
    let task = training.world.task(&trainer(JOB, 1));
    assert_eq!((task.attempt, task.get_assigned_node_id()), (2, NODES[0]));
    assert_eq!(training.phase(), JobPhase::JOB_RUNNING);
}

fn scale(trainers: u32) -> Kind {
    Kind::scale_job(ScaleJob { job_id: JOB.into(), trainers, ..ScaleJob::default() })
}

#[test]
fn only_an_elastic_loop_scales_and_only_up_to_its_shards() {
    Training::after_one_round(99).world.must(scale(1), Outcome::PRECONDITION);
    let (Training { mut world, .. }, _) = Training::submit(|train| train.elastic = true);
    world.must(scale(0), Outcome::INVALID);
    world.must(scale(3), Outcome::INVALID);
    world.ok(scale(1));
    world.must(scale(2), Outcome::PRECONDITION);
    world.cancel_and_expire(&trainer(JOB, 1));
    assert_eq!(world.job(JOB).phase, JobPhase::JOB_RUNNING);
    world.ok(scale(2));
    assert_eq!(world.task(&trainer(JOB, 1)).phase, Phase::PHASE_QUEUED);
}

#[test]
fn a_shard_moves_once_and_its_old_trainer_no_longer_counts() {
    let (mut training, _) = Training::submit(|train| train.spares = 1);
    let command = Kind::move_shard(MoveShard {
        job_id: JOB.into(),
        from_task_id: trainer(JOB, 0),
        from_epoch: training.epochs[0],
        task_id: trainer(JOB, 2),
        epoch: training.world.assign(&trainer(JOB, 2), NODES[1]),
        ..MoveShard::default()
    });
    training.world.ok(command.clone());
    training.world.must(command, Outcome::PRECONDITION);
    assert_eq!(training.send(0, 0, 1.0), Outcome::STALE);
    training.end(0, TaskStatus::FAILED);
    assert_eq!(training.phase(), JobPhase::JOB_RUNNING);
}

/// Submits a training with one shard, and returns the outcome of its first model.
fn first_model(world: &mut World, mode: TrainMode, pins_shards: bool) -> Outcome {
    world.ok(submit_job(spec_with(mode)));
    let epoch = world.assign(&trainer(JOB, 0), NODES[0]);
    let artifact = world.begin(JOB, "model", "m0");
    let Kind::commit_model(model) = model_0(JOB, epoch, artifact, "m0") else { unreachable!() };
    world.run(Kind::commit_model(CommitModel { pins_shards, ..model })).outcome
}

fn spec_with(mode: TrainMode) -> JobSpec {
    let mut spec = train_spec(JOB);
    spec.set_train(TrainSpec { shards: 1, trainers: 1, rounds: 9, mode, ..TrainSpec::default() });
    spec
}

#[test]
fn the_mode_of_the_first_model_is_recorded_in_the_spec_or_by_the_upgrade() {
    for is_upgraded in [false, true] {
        let mut world = World::with_nodes();
        if is_upgraded {
            world.raise_version();
        }
        let mode = |world: &World| world.job(JOB).get_spec().get_train().mode;
        assert_eq!(first_model(&mut world, TrainMode::TRAIN_MODE_UNKNOWN, true), Outcome::OK);
        assert_eq!(mode(&world) == TrainMode::TRAIN_MODE_PINNED, is_upgraded);
        world.raise_version();
        assert_eq!(mode(&world), TrainMode::TRAIN_MODE_PINNED);
        world.must(submit_job(spec_with(TrainMode::TRAIN_MODE_UNKNOWN)), Outcome::EXISTING);
    }
}

#[test]
fn a_first_model_must_have_the_mode_that_the_spec_names() {
    for (mode, pins_shards, expected) in [
        (TrainMode::TRAIN_MODE_FREE, false, Outcome::OK),
        (TrainMode::TRAIN_MODE_FREE, true, Outcome::INVALID),
        (TrainMode::TRAIN_MODE_PINNED, false, Outcome::INVALID),
        (TrainMode::TRAIN_MODE_PINNED, true, Outcome::OK),
    ] {
        let mut world = World::with_nodes();
        world.raise_version();
        assert_eq!(first_model(&mut world, mode, pins_shards), expected, "{mode:?}");
    }
}
