//! Commands of jobs.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

fn one_task(name: &str, kind: &str) -> JobSpec {
    JobSpec {
        name: name.into(),
        field_type: kind.into(),
        task_data: b"{}".to_vec(),
        ..JobSpec::default()
    }
}

fn cancel_job(job_id: &str) -> Kind {
    Kind::cancel_job(CancelJob { job_id: job_id.into(), ..CancelJob::default() })
}

fn fail_job(job_id: &str, phase: JobPhase) -> Kind {
    Kind::fail_job(FailJob {
        job_id: job_id.into(),
        phase,
        reason: "gave up".into(),
        ..FailJob::default()
    })
}

#[test]
fn a_train_job_creates_its_trainers() {
    let mut world = World::with_nodes();
    assert_eq!(world.ok(submit_job(train_spec("digits"))).id, "digits");
    let job = world.job("digits");
    assert_eq!(job.phase, JobPhase::JOB_INIT);
    assert_eq!(job.task_ids.to_vec(), ["digits/trainer-0", "digits/trainer-1"]);
    for id in job.get_task_ids() {
        let task = world.task(id);
        assert_eq!((task.task_type.as_str(), task.job_id.as_str()), ("train", "digits"));
        let data = br#"{"job":"digits","script":"train.py","args":["--fast"]}"#;
        assert_eq!(task.task_data, data, "{}", String::from_utf8_lossy(&task.task_data));
    }
}

#[test]
fn other_jobs_have_one_task_and_end_with_it() {
    let failed = |r: &mut ReportResult| {
        r.exit_code = 1;
        r.reason = "boom".into();
    };
    for (status, phase) in [
        (TaskStatus::COMPLETED, JobPhase::JOB_COMPLETED),
        (TaskStatus::FAILED, JobPhase::JOB_FAILED),
    ] {
        let mut world = World::with_nodes();
        let mut spec = one_task("j", "matmul");
        spec.mut_task().retries_given = true;
        world.ok(submit_job(spec));
        let epoch = world.assign("j", "node-a");
        world.ok(report("j", epoch, status, |r| {
            r.result_data = "{\"y\":2}".into();
            failed(r);
        }));
        let job = world.job("j");
        assert_eq!(job.phase, phase);
        if status == TaskStatus::COMPLETED {
            assert_eq!(job.result_json, "{\"y\":2}");
        } else {
            assert_eq!(job.reason, "boom");
        }
    }
    let mut world = World::with_nodes();
    world.ok(submit_job(one_task("j", "python")));
    world.ok(cancel("j"));
    assert_eq!(world.job("j").phase, JobPhase::JOB_CANCELLED);
}

#[test]
fn an_invalid_job_is_refused_with_the_field() {
    let mut world = World::new();
    type Change = fn(&mut JobSpec);
    let cases: [(Change, &str); 18] = [
        (|s| s.name.clear(), "spec.name"),
        (|s| s.name = "a/b".into(), "spec.name"),
        (|s| s.name = "x".repeat(65), "spec.name"),
        (|s| s.field_type = "dance".into(), "spec.type"),
        (|s| s.train.clear(), "spec.train"),
        (|s| s.field_type = "python".into(), "spec.train"),
        (|s| s.task_data = b"{".to_vec(), "spec.task_data"),
        (|s| s.task_data = b"{\"script\":\"\"}".to_vec(), "spec.task_data"),
        (|s| s.task_data = b"{\"script\":\"a.py\",\"args\":[1]}".to_vec(), "spec.task_data"),
        (|s| s.mut_train().shards = 0, "spec.train.shards"),
        (|s| s.mut_train().trainers = 257, "spec.train.trainers"),
        (|s| s.mut_train().rounds = 0, "spec.train.rounds"),
        (|s| s.mut_train().quorum = 3, "spec.train.quorum"),
        (|s| s.mut_train().verify = f64::NAN, "spec.train.verify"),
        (|s| s.mut_train().initial_model = "x".into(), "spec.train.initial_model"),
        (|s| s.mut_train().initial_model = "99".into(), "spec.train.initial_model"),
        (|s| s.mut_task().bundle_artifact = "99".into(), "spec.task.bundle_artifact"),
        (|s| s.mut_task().priority = -1, "spec.task.priority"),
    ];
    for (change, field) in cases {
        let mut spec = train_spec("digits");
        change(&mut spec);
        let reply = world.must(submit_job(spec), Outcome::INVALID);
        assert!(
            reply.message.starts_with(&format!("{field}:")),
            "\"{}\" names {field}",
            reply.message
        );
    }
}

#[test]
fn a_job_name_is_used_once() {
    let mut world = World::new();
    world.ok(submit_job(train_spec("digits")));
    world.must(submit_job(train_spec("digits")), Outcome::EXISTING);
    let mut other = train_spec("digits");
    other.mut_train().rounds = 9;
    world.must(submit_job(other), Outcome::ALREADY_EXISTS);
    world.ok(submit(&trainer("squat", 1), |_| ()));
    world.must(submit_job(train_spec("squat")), Outcome::ALREADY_EXISTS);
    world.ok(submit_job(train_spec("free")));
}

#[test]
fn the_bundle_must_be_committed_and_its_digest_is_in_the_spec() {
    let mut world = World::new();
    let bundle = world.begin("", "bundle", "code");
    let spec = |digest: Vec<u8>| {
        let mut spec = train_spec("digits");
        spec.mut_task().bundle_artifact = bundle.to_string();
        spec.bundle_digest = digest;
        spec
    };
    world.must(submit_job(spec(Vec::new())), Outcome::INVALID);
    world.ok(commit_artifact(bundle, "code"));
    world.must(submit_job(spec(sha("other"))), Outcome::INVALID);
    world.ok(submit_job(spec(Vec::new())));
    assert_eq!(world.job("digits").get_spec().bundle_digest, sha("code"));
    world.must(submit_job(spec(Vec::new())), Outcome::EXISTING);
    world.must(submit_job(spec(sha("code"))), Outcome::EXISTING);
    let mut uploaded_again = spec(sha("code"));
    uploaded_again.mut_task().bundle_artifact = "77".to_owned();
    world.must(submit_job(uploaded_again), Outcome::EXISTING);
}

#[test]
fn a_job_with_an_initial_model_runs_at_once() {
    let mut world = World::with_nodes();
    let model = world.begin("", "model", "given");
    world.ok(commit_artifact(model, "given"));
    let mut spec = train_spec("tune");
    spec.mut_train().initial_model = model.to_string();
    assert!(
        world
            .must(submit_job(spec.clone()), Outcome::INVALID)
            .message
            .starts_with("spec.train.optimizer")
    );
    spec.mut_train().set_optimizer(sgd());
    world.ok(submit_job(spec));
    let job = world.job("tune");
    assert_eq!(
        (job.phase, job.has_model, job.model_digest),
        (JobPhase::JOB_RUNNING, true, sha("given"))
    );
    assert_eq!(world.round("tune", 0).phase, RoundPhase::ROUND_OPEN);
    let first = CommitModel {
        job_id: "tune".into(),
        model_artifact: model,
        model_digest: sha("given"),
        ..CommitModel::default()
    };
    world.store_model(&first);
    let epoch = world.assign(&trainer("tune", 1), "node-a");
    for round in 0..3 {
        for shard in 0..2 {
            let reply =
                world.gradient("tune", round, shard, 1, epoch, &format!("tune g{round}.{shard}"));
            assert_eq!(reply.outcome, Outcome::OK, "{}", reply.message);
        }
        let model = world.next_model("tune", round);
        world.ok(Kind::commit_model(model));
    }
    assert_eq!(world.job("tune").phase, JobPhase::JOB_COMPLETED);
}

#[test]
fn a_job_outlives_a_trainer_that_used_up_its_retries() {
    let mut world = World::with_nodes();
    let epochs = world.training("digits", |_| ());
    let fail = |world: &mut World, number: u32, epoch| {
        world.ok(report(&trainer("digits", number), epoch, TaskStatus::FAILED, |r| {
            r.exit_code = 65;
            r.reason = "ValueError: x".into();
        }));
    };
    fail(&mut world, 1, epochs[1]);
    assert_eq!(world.task("digits/trainer-1").phase, Phase::PHASE_ERROR);
    assert_eq!(
        world.job("digits").phase,
        JobPhase::JOB_RUNNING,
        "the other trainer takes its shards"
    );
    world.whole_round("digits", 0, epochs[0]);
    fail(&mut world, 0, epochs[0]);
    let job = world.job("digits");
    assert_eq!(job.phase, JobPhase::JOB_PAUSED);
    assert!(job.reason.contains("no trainer is left after 1 of 3 rounds"), "{}", job.reason);
    assert!(job.reason.contains("digits/trainer-0, failed: ValueError: x"), "{}", job.reason);
}

#[test]
fn a_job_outlives_an_init_task_that_failed_before_the_first_model() {
    let mut world = World::with_nodes();
    world.ok(submit_job(train_spec("digits")));
    world.end("digits/trainer-0", TaskStatus::FAILED);
    assert_eq!(world.task("digits/trainer-0").phase, Phase::PHASE_ERROR);
    assert_eq!(world.job("digits").phase, JobPhase::JOB_INIT);

    let mut both_fail = world.clone();
    both_fail.end("digits/trainer-1", TaskStatus::FAILED);
    let job = both_fail.job("digits");
    assert_eq!(job.phase, JobPhase::JOB_FAILED);
    assert!(job.reason.contains("digits/trainer-1, failed: it broke"), "{}", job.reason);

    let epoch = world.assign("digits/trainer-1", "node-b");
    let model = world.begin("digits", "model", "m0");
    let Kind::commit_model(mut commit) = model_0("digits", epoch, model, "m0") else {
        unreachable!()
    };
    commit.task_id = trainer("digits", 1);
    world.ok(Kind::commit_model(commit));
    assert_eq!(world.job("digits").phase, JobPhase::JOB_RUNNING);
}

#[test]
fn a_trainer_gets_its_retries_back_when_it_makes_progress() {
    let mut world = World::with_nodes();
    let mut epochs = world.training("digits", |train| train.rounds = 20);
    for round in 0..20 {
        world.ok(report("digits/trainer-0", epochs[0], TaskStatus::FAILED, |r| r.exit_code = 137));
        assert_eq!(world.row("digits/trainer-0").user_failures, 1, "round {round}");
        world.now_ms += 3_600_000;
        epochs[0] = world.assign("digits/trainer-0", "node-a");
        world.whole_round("digits", round, epochs[0]);
        assert_eq!(world.row("digits/trainer-0").user_failures, 0, "round {round}");
    }
    assert_eq!(world.job("digits").phase, JobPhase::JOB_COMPLETED);
}

#[test]
fn lost_nodes_do_not_use_up_the_free_faults_of_nodes_and_progress_restores_them() {
    let id = "digits/trainer-0";
    let mut world = World::with_nodes();
    let mut epoch = world.training("digits", |_| ())[0];
    for round in 0..2 {
        for _ in 0..raftgrid_state_machine::limits::NODE_FAILURES_FREE {
            world.ok(expire(id, epoch));
            epoch = world.assign(id, "node-a");
            world.ok(report(id, epoch, TaskStatus::FAILED, |r| r.infrastructure = true));
            assert_eq!(world.row(id).user_failures, 0, "round {round}");
            epoch = world.assign(id, "node-a");
        }
        world.whole_round("digits", round, epoch);
    }
}

#[test]
fn only_the_lost_nodes_since_the_last_gradient_of_a_trainer_are_counted() {
    let id = "digits/trainer-0";
    let mut world = World::with_nodes();
    let epoch = world.training("digits", |_| ())[0];
    world.ok(expire(id, epoch));
    let epoch = world.assign(id, "node-a");
    assert_eq!(world.row(id).infrastructure_failures, 1);
    world.whole_round("digits", 0, epoch);
    assert_eq!(world.row(id).infrastructure_failures, 0);
}

#[test]
fn trainers_can_end_when_all_gradients_have_arrived() {
    let mut world = World::with_nodes();
    let epochs = world.training("digits", |train| train.rounds = 1);
    for shard in 0..2 {
        let reply = world.gradient("digits", 0, shard, 0, epochs[0], &format!("g0.{shard}"));
        assert_eq!(reply.outcome, Outcome::OK, "{}", reply.message);
    }
    for (worker, epoch) in epochs.iter().enumerate() {
        world.ok(report(&trainer("digits", worker as u32), *epoch, TaskStatus::COMPLETED, |_| ()));
    }
    assert_eq!(world.job("digits").phase, JobPhase::JOB_RUNNING);
    let model = world.next_model("digits", 0);
    world.ok(Kind::commit_model(model));
    assert_eq!(world.job("digits").phase, JobPhase::JOB_COMPLETED);
}

#[test]
fn a_job_fails_when_its_last_trainer_ends_early() {
    let mut world = World::with_nodes();
    let epochs = world.training("digits", |_| ());
    world.ok(report("digits/trainer-0", epochs[0], TaskStatus::COMPLETED, |_| ()));
    assert_eq!(world.job("digits").phase, JobPhase::JOB_RUNNING, "one is left");
    world.ok(report("digits/trainer-1", epochs[1], TaskStatus::COMPLETED, |_| ()));
    let job = world.job("digits");
    assert_eq!(job.phase, JobPhase::JOB_FAILED);
    assert!(job.reason.contains("no trainer is left after 0 of 3 rounds"), "{}", job.reason);

    let mut world = World::with_nodes();
    world.ok(submit_job(train_spec("digits")));
    let epoch = world.assign("digits/trainer-0", "node-a");
    world.ok(report("digits/trainer-0", epoch, TaskStatus::COMPLETED, |_| ()));
    let job = world.job("digits");
    assert_eq!(job.phase, JobPhase::JOB_FAILED, "no trainer is left to make the first model");
    assert!(job.reason.contains("before its first round"), "{}", job.reason);
}

#[test]
fn when_the_job_is_done_trainers_finish_by_themselves() {
    let mut world = World::with_nodes();
    let epochs = world.training("digits", |train| train.trainers = 3);
    world.ok(expire("digits/trainer-2", epochs[2]));
    for round in 0..3 {
        world.whole_round("digits", round, epochs[0]);
    }
    assert_eq!(world.job("digits").phase, JobPhase::JOB_COMPLETED);
    assert_eq!(
        world.task("digits/trainer-2").phase,
        Phase::PHASE_CANCELLED,
        "it was still waiting for a node"
    );
    assert_eq!(world.row("digits/trainer-0").open_epoch, epochs[0]);
    world.ok(report("digits/trainer-1", epochs[1], TaskStatus::COMPLETED, |r| {
        r.result_data = "{\"acc\":1}".into()
    }));
    world.ok(report("digits/trainer-0", epochs[0], TaskStatus::COMPLETED, |r| {
        r.result_data = "{\"acc\":2}".into()
    }));
    let job = world.job("digits");
    assert_eq!(
        (job.phase, job.result_json.as_str()),
        (JobPhase::JOB_COMPLETED, "{\"acc\":1}"),
        "of the first that finished"
    );
}

/// Returns a job of the newest cluster version after its last round, and its trainers' epochs.
fn after_last_round() -> (World, Vec<u64>) {
    let mut world = World::with_nodes();
    world.raise_version();
    let epochs = world.training("digits", |_| ());
    let ready =
        TrainerReady { task_id: trainer("digits", 0), epoch: epochs[0], ..Default::default() };
    world.ok(Command_oneof_kind::trainer_ready(ready));
    for round in 0..3 {
        world.whole_round("digits", round, epochs[0]);
    }
    assert_eq!(world.job("digits").phase, JobPhase::JOB_STORING);
    (world, epochs)
}

#[test]
fn a_script_that_keeps_failing_after_the_last_round_fails_its_job_until_a_resume() {
    let (mut world, epochs) = after_last_round();
    let model = world.job("digits").model_artifact;
    let raises = |epoch| {
        report("digits/trainer-0", epoch, TaskStatus::FAILED, |r| {
            r.exit_code = 1;
            r.reason = "ValueError: x".into();
        })
    };
    world.ok(raises(epochs[0]));
    world.ok(report("digits/trainer-1", epochs[1], TaskStatus::COMPLETED, |_| ()));
    while !world.job("digits").phase.is_over() {
        let epoch = world.assign("digits/trainer-0", NODES[0]);
        world.ok(raises(epoch));
    }
    let job = world.job("digits");
    assert_eq!((job.phase, job.model_artifact), (JobPhase::JOB_FAILED, model));
    assert!(job.reason.starts_with("digits/trainer-0 failed after the last round: "));
    world.check();
    let resume = ResumeJob { job_id: "digits".into(), ..ResumeJob::default() };
    world.ok(Command_oneof_kind::resume_job(resume));
    world.end("digits/trainer-0", TaskStatus::COMPLETED);
    assert_eq!(world.job("digits").phase, JobPhase::JOB_COMPLETED);
    world.check();
}

#[test]
fn a_lost_machine_after_the_last_round_matters_only_until_a_script_has_ended() {
    let (mut world, epochs) = after_last_round();
    world.ok(expire("digits/trainer-0", epochs[0]));
    let epoch = world.assign("digits/trainer-0", NODES[0]);
    world.ok(report("digits/trainer-1", epochs[1], TaskStatus::COMPLETED, |_| ()));
    assert_eq!(world.job("digits").phase, JobPhase::JOB_STORING);
    world.ok(expire("digits/trainer-0", epoch));
    assert_eq!(world.job("digits").phase, JobPhase::JOB_COMPLETED);
    world.check();
}

#[test]
fn a_user_can_complete_a_job_without_a_script_that_hangs() {
    let (mut world, epochs) = after_last_round();
    let stop =
        || Command_oneof_kind::stop_job(StopJob { job_id: "digits".into(), ..Default::default() });
    world.run(stop());
    world.ok(report("digits/trainer-1", epochs[1], TaskStatus::COMPLETED, |_| ()));
    assert_eq!(world.job("digits").phase, JobPhase::JOB_STORING);
    world.ok(stop());
    assert_eq!(world.task("digits/trainer-0").phase, Phase::PHASE_STOPPING);
    world.ok(expire("digits/trainer-0", epochs[0]));
    assert_eq!(world.job("digits").phase, JobPhase::JOB_COMPLETED);
    world.check();
}

#[test]
fn a_job_that_is_cancelled_after_its_last_round_can_run_its_scripts_again() {
    let (mut world, epochs) = after_last_round();
    let cancel = CancelJob { job_id: "digits".into(), ..CancelJob::default() };
    world.ok(Command_oneof_kind::cancel_job(cancel));
    for (index, epoch) in (0..).zip(epochs) {
        world.ok(expire(&trainer("digits", index), epoch));
    }
    let resume = ResumeJob { job_id: "digits".into(), ..ResumeJob::default() };
    world.ok(Command_oneof_kind::resume_job(resume));
    world.end("digits/trainer-0", TaskStatus::COMPLETED);
    assert_eq!(world.job("digits").phase, JobPhase::JOB_COMPLETED);
    world.check();
}

#[test]
fn before_version_3_a_failure_after_the_last_round_is_only_recorded() {
    let mut world = World::with_nodes();
    let epochs = world.training("digits", |_| ());
    for round in 0..3 {
        world.whole_round("digits", round, epochs[0]);
    }
    world.ok(report("digits/trainer-0", epochs[0], TaskStatus::FAILED, |r| {
        r.exit_code = 1;
        r.reason = "ValueError: x".into();
    }));
    world.ok(report("digits/trainer-1", epochs[1], TaskStatus::COMPLETED, |_| ()));
    let task = world.task("digits/trainer-0");
    let job = world.job("digits");
    assert_eq!((task.phase, task.failure_reason.as_str()), (Phase::PHASE_ERROR, "ValueError: x"));
    assert_eq!(job.phase, JobPhase::JOB_COMPLETED);
    assert_eq!(job.reason, "digits/trainer-0 failed after the last round: ValueError: x");
}

#[test]
fn cancel_and_fail_end_a_job_once() {
    let mut world = World::with_nodes();
    let epochs = world.training("digits", |_| ());
    world.must(cancel_job("none"), Outcome::NOT_FOUND);
    world.must(fail_job("none", JobPhase::JOB_FAILED), Outcome::NOT_FOUND);
    for phase in [JobPhase::JOB_COMPLETED, JobPhase::JOB_CANCELLED, JobPhase::JOB_INIT] {
        world.must(fail_job("digits", phase), Outcome::INVALID);
    }
    world.ok(fail_job("digits", JobPhase::JOB_PAUSED));
    let artifact = world.begin("digits", "gradient", "g");
    let push = gradient("digits", 0, 0, "digits/trainer-0", epochs[0], artifact, "g");
    // A paused job still accepts what its trainers had begun.
    world.ok(push);
    world.ok(cancel_job("digits"));
    world.must(cancel_job("digits"), Outcome::EXISTING);
    world.must(fail_job("digits", JobPhase::JOB_FAILED), Outcome::PRECONDITION);
    assert_eq!(world.task("digits/trainer-1").phase, Phase::PHASE_STOPPING);
    world.cancel_and_expire("digits/trainer-1");
    assert_eq!(world.job("digits").phase, JobPhase::JOB_CANCELLED);

    world.ok(submit_job(train_spec("other")));
    world.ok(fail_job("other", JobPhase::JOB_FAILED));
    assert_eq!(
        (world.job("other").phase, world.job("other").reason.as_str()),
        (JobPhase::JOB_FAILED, "gave up")
    );
    world.must(cancel_job("other"), Outcome::PRECONDITION);
}
