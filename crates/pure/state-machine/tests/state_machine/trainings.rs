//! Tasks of pipelines and sweeps that stand for train jobs.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

const FIT: &str = "pipe/fit";

/// Submits `prepare`, `fit` and `check`, and completes the first.
fn pipeline(change: impl FnOnce(&mut TrainSpec)) -> World {
    let step = |name: &str, after: Option<&str>| {
        let depends_on = after
            .map(|name| DagEdge { name: name.into(), ..DagEdge::default() })
            .into_iter()
            .collect();
        DagTask {
            name: name.into(),
            field_type: "command".into(),
            depends_on,
            ..DagTask::default()
        }
    };
    let mut own = train_spec("");
    let mut fit = step("fit", Some("prepare"));
    let train = own.mut_train();
    train.shards = 2;
    train.trainers = 1;
    train.rounds = 2;
    change(train);
    fit.field_type = "training".into();
    fit.task_data = own.task_data;
    fit.train = own.train;
    let dag = vec![step("prepare", None), fit, step("check", Some("fit"))].into();
    let mut world = World::with_nodes();
    world.ok(submit_job(JobSpec {
        name: "pipe".into(),
        field_type: "dag".into(),
        dag,
        ..JobSpec::default()
    }));
    assert_eq!(views::job_row(&world.rows, FIT).expect("memory"), None);
    world.end("pipe/prepare", TaskStatus::COMPLETED);
    world.check();
    world
}

fn first_round(world: &mut World, job: &str) -> u64 {
    let epoch = world.assign(&trainer(job, 0), NODES[0]);
    let model = world.begin(job, "model", "m0");
    world.ok(model_0(job, epoch, model, "m0"));
    world.whole_round(job, 0, epoch);
    epoch
}

fn end_trainer(world: &mut World, job: &str, epoch: u64) {
    world.ok(report(&trainer(job, 0), epoch, TaskStatus::COMPLETED, |_| ()));
    world.check();
}

#[test]
fn a_pipeline_continues_its_failed_training_and_waits_for_the_trainers() {
    let mut world = pipeline(|_| ());
    let epoch = first_round(&mut world, FIT);
    world.must(suspend(FIT), Outcome::PRECONDITION);
    end_trainer(&mut world, FIT, epoch);
    assert_eq!([FIT, "pipe"].map(|job| world.job(job).phase), [JobPhase::JOB_FAILED; 2]);

    world.ok(Kind::resume_job(ResumeJob { job_id: "pipe".into(), ..ResumeJob::default() }));
    let epoch = world.assign(&trainer(FIT, 0), NODES[0]);
    world.whole_round(FIT, 1, epoch);
    assert_eq!(
        (world.job(FIT).phase, world.task("pipe/check").phase),
        (JobPhase::JOB_COMPLETED, Phase::PHASE_BLOCKED)
    );
    end_trainer(&mut world, FIT, epoch);
    world.must(
        Kind::remove_job(RemoveJob { job_id: FIT.into(), ..RemoveJob::default() }),
        Outcome::PRECONDITION,
    );
    world.end("pipe/check", TaskStatus::COMPLETED);
    assert_eq!(world.job("pipe").phase, JobPhase::JOB_COMPLETED);

    world.ok(Kind::remove_job(RemoveJob { job_id: "pipe".into(), ..RemoveJob::default() }));
    assert_eq!(views::job_row(&world.rows, FIT).expect("memory"), None);
    world.check();
}

#[test]
fn a_cancel_of_the_pipeline_or_of_its_training_ends_the_other() {
    for (cancelled, phases) in [("pipe", JobPhase::JOB_CANCELLED), (FIT, JobPhase::JOB_FAILED)] {
        let mut world = pipeline(|_| ());
        world.ok(Kind::cancel_job(CancelJob { job_id: cancelled.into(), ..CancelJob::default() }));
        assert_eq!(
            (world.job("pipe").phase, world.job(FIT).phase),
            (phases, JobPhase::JOB_CANCELLED)
        );
        world.check();
    }
}

#[test]
fn a_pipeline_is_resumed_only_when_its_trainers_have_stopped() {
    let mut world = pipeline(|_| ());
    first_round(&mut world, FIT);
    world.ok(Kind::fail_job(FailJob {
        job_id: FIT.into(),
        phase: JobPhase::JOB_PAUSED,
        ..FailJob::default()
    }));
    assert_eq!(world.job(FIT).phase, JobPhase::JOB_FAILED);
    world.ok(Kind::cancel_job(CancelJob { job_id: "pipe".into(), ..CancelJob::default() }));
    let resume = Kind::resume_job(ResumeJob { job_id: "pipe".into(), ..ResumeJob::default() });
    world.must(resume.clone(), Outcome::PRECONDITION);
    world.cancel_and_expire(&trainer(FIT, 0));
    world.ok(resume);
    assert_eq!((world.job(FIT).phase, world.job(FIT).rounds_committed), (JobPhase::JOB_RUNNING, 1));
}

#[test]
fn a_training_that_can_not_start_fails_only_its_step() {
    let world = pipeline(|it| it.origin = "gone@3".into());
    assert_eq!(world.task("pipe/prepare").status, TaskStatus::COMPLETED);
    assert!(world.job("pipe").reason.contains("gone"), "{}", world.job("pipe").reason);
}

#[test]
fn each_element_of_a_sweep_trains_with_its_parameters() {
    let mut world = World::with_nodes();
    let mut spec = train_spec("sweep");
    let train = TrainSpec { shards: 2, trainers: 1, rounds: 1, ..spec.take_train() };
    spec.mut_array().set_train(train);
    spec.field_type = "training".into();
    spec.sweep.push(SweepParameter {
        name: "lr".into(),
        values: vec!["1".into(), "2".into()].into(),
        ..Default::default()
    });
    world.ok(set_quota("a", |quota| quota.open_tasks = 3));
    world.ok_as(ANNA, submit_job(spec));
    for (index, job, parameters) in [(0, "sweep/0", r#"{"lr":1}"#), (1, "sweep/1", r#"{"lr":2}"#)] {
        assert_eq!(
            world.ok(next_elements("sweep", index, 2)).number,
            1,
            "the quota has room for one"
        );
        assert!(
            String::from_utf8_lossy(&world.task(&trainer(job, 0)).task_data).contains(parameters)
        );
        let epoch = first_round(&mut world, job);
        end_trainer(&mut world, job, epoch);
    }
    assert_eq!(world.job("sweep").phase, JobPhase::JOB_COMPLETED);
}

#[test]
fn a_training_that_outlives_its_pipeline_can_pin() {
    let mut world = pipeline(|train| train.rounds = 1);
    let epoch = first_round(&mut world, FIT);
    end_trainer(&mut world, FIT, epoch);
    world.end("pipe/check", TaskStatus::COMPLETED);
    let changes = Some(JobChanges { rounds: 2, ..JobChanges::default() }).into();
    world.ok(Kind::resume_job(ResumeJob { job_id: FIT.into(), changes, ..ResumeJob::default() }));
    world.ok(Kind::remove_job(RemoveJob { job_id: "pipe".into(), ..RemoveJob::default() }));
    let epoch = world.assign(&trainer(FIT, 0), NODES[0]);
    let pin = Some(Label { key: "image".into(), value: "1".into(), ..Label::default() }).into();
    world.ok(Kind::pin(Pin { task_id: trainer(FIT, 0), epoch, pin, ..Pin::default() }));
}

#[test]
fn a_training_fails_after_its_time_limit() {
    let mut world = World::with_nodes();
    let epochs = world.training("job", |train| train.trainers = 1);
    world.whole_round("job", 0, epochs[0]);
    let task_id = trainer("job", 0);
    world.ok(Kind::cancel_task(CancelTask {
        task_id: task_id.clone(),
        timed_out: true,
        ..CancelTask::default()
    }));
    world.ok(expire(&task_id, epochs[0]));
    assert_eq!(world.job("job").phase, JobPhase::JOB_FAILED);
}

/// Returns a completed pipeline of the newest cluster version. Its training has one round.
fn completed_pipeline() -> World {
    let mut world = pipeline(|train| train.rounds = 1);
    world.raise_version();
    let epoch = first_round(&mut world, FIT);
    end_trainer(&mut world, FIT, epoch);
    world.end("pipe/check", TaskStatus::COMPLETED);
    assert_eq!(world.job("pipe").phase, JobPhase::JOB_COMPLETED);
    world
}

fn resume(job_id: &str, changes: JobChanges) -> Kind {
    let changes = Some(changes).into();
    Kind::resume_job(ResumeJob { job_id: job_id.into(), changes, ..ResumeJob::default() })
}

fn open_steps(world: &World) -> Vec<&'static str> {
    let is_open = |name: &&str| world.task(&format!("pipe/{name}")).status == TaskStatus::PENDING;
    ["prepare", "fit", "check"].into_iter().filter(is_open).collect()
}

fn new_code(world: &mut World, unchanged: &[&str]) -> JobChanges {
    let content = format!("code {}", world.index);
    let mut changes = JobChanges::default();
    let bundle = world.begin("", "bundle", &content);
    world.ok(commit_artifact(bundle, &content));
    changes.mut_task().bundle_artifact = bundle.to_string();
    changes.unchanged_steps = unchanged.iter().map(|name| (*name).to_owned()).collect();
    changes
}

#[test]
fn a_resume_runs_the_steps_behind_a_training_that_has_gone_on() {
    let mut world = completed_pipeline();
    world.must(resume("pipe", JobChanges::default()), Outcome::PRECONDITION);
    world.ok(resume(FIT, JobChanges { rounds: 2, ..JobChanges::default() }));
    let epoch = world.assign(&trainer(FIT, 0), NODES[0]);
    world.whole_round(FIT, 1, epoch);
    end_trainer(&mut world, FIT, epoch);
    world.ok(resume("pipe", JobChanges::default()));
    assert_eq!((open_steps(&world), world.job(FIT).rounds_committed), (vec!["check"], 2));
    world.end("pipe/check", TaskStatus::COMPLETED);
    world.must(resume("pipe", JobChanges::default()), Outcome::PRECONDITION);
    world.check();
}

#[test]
fn a_resume_runs_the_steps_with_new_code_and_keeps_the_earlier_model() {
    let mut world = completed_pipeline();
    let model = world.job(FIT).model_artifact;
    let changes = new_code(&mut world, &["prepare", "fit"]);
    world.ok(resume("pipe", changes));
    assert_eq!(open_steps(&world), ["check"]);
    world.end("pipe/check", TaskStatus::COMPLETED);

    let changes = new_code(&mut world, &["fit", "check"]);
    let bundle = changes.get_task().bundle_artifact.clone();
    world.ok(resume("pipe", changes));
    assert_eq!(open_steps(&world), ["prepare", "fit", "check"]);
    assert_eq!(world.task("pipe/prepare").get_spec().bundle_artifact, bundle);
    world.check();
    world.end("pipe/prepare", TaskStatus::COMPLETED);
    assert_eq!((world.job(FIT).phase, world.job(FIT).rounds_committed), (JobPhase::JOB_INIT, 0));
    let earlier = views::find_artifact(&world.rows, "pipe/fit/earlier/model").expect("memory");
    assert_eq!(earlier.map(|row| row.artifact_id.to_string()), Some(model));
    world.check();
}
