//! Jobs of type dag and matmul.

use crate::common::*;
use raftgrid_proto::v1::{Condition::*, *};
use raftgrid_state_machine::views;

use TaskStatus::{COMPLETED, FAILED};

fn task(name: &str, after: &[(&str, Condition)]) -> DagTask {
    let edge = |(name, condition): &(&str, Condition)| DagEdge {
        name: (*name).into(),
        condition: *condition,
        ..DagEdge::default()
    };
    let mut task = DagTask {
        name: name.into(),
        field_type: "command".into(),
        task_data: b"{\"argv\":[\"true\"]}".to_vec(),
        depends_on: after.iter().map(edge).collect(),
        ..DagTask::default()
    };
    task.mut_spec().retries_given = true;
    task
}

fn dag(name: &str, tasks: Vec<DagTask>) -> JobSpec {
    JobSpec { name: name.into(), field_type: "dag".into(), dag: tasks.into(), ..JobSpec::default() }
}

fn diamond() -> JobSpec {
    // Not in the order of the dependencies.
    let tasks = vec![
        task("end", &[("left", WHEN_COMPLETED), ("right", WHEN_COMPLETED)]),
        task("left", &[("begin", WHEN_COMPLETED)]),
        task("right", &[("begin", WHEN_COMPLETED)]),
        task("begin", &[]),
    ];
    dag("d", tasks)
}

#[test]
fn a_dag_runs_in_order_and_has_the_result_of_its_last_task() {
    let mut world = World::with_nodes();
    assert_eq!(world.ok(submit_job(diamond())).id, "d");
    let phases = |world: &World| {
        ["begin", "left", "right", "end"].map(|name| world.task(&format!("d/{name}")).phase)
    };
    let blocked = Phase::PHASE_BLOCKED;
    let queued = Phase::PHASE_QUEUED;
    let done = Phase::PHASE_COMPLETED;
    assert_eq!(phases(&world), [queued, blocked, blocked, blocked]);
    world.end("d/begin", COMPLETED);
    assert_eq!(phases(&world), [done, queued, queued, blocked]);
    world.end("d/right", COMPLETED);
    world.end("d/left", COMPLETED);
    assert_eq!(phases(&world), [done, done, done, queued]);
    assert_eq!(world.job("d").phase, JobPhase::JOB_RUNNING);
    world.end("d/end", COMPLETED);
    let job = world.job("d");
    assert_eq!(
        (job.phase, job.result_json.as_str()),
        (JobPhase::JOB_COMPLETED, "{\"by\":\"d/end\"}")
    );
    assert!(job.get_spec().dag.is_empty() && job.task_ids.is_empty(), "its row stays small");
}

#[test]
fn resubmitting_a_dag_returns_the_same_job() {
    let mut world = World::with_nodes();
    world.ok(submit_job(diamond()));
    world.must(submit_job(diamond()), Outcome::EXISTING);
    let mut other = diamond();
    other.dag[3].task_data = b"{\"argv\":[\"false\"]}".to_vec();
    world.must(submit_job(other), Outcome::ALREADY_EXISTS);
}

#[test]
fn several_last_tasks_give_an_object_of_their_results() {
    let mut world = World::with_nodes();
    world.ok(submit_job(dag(
        "d",
        vec![task("a", &[]), task("b", &[]), task("c", &[("a", WHEN_ENDED)])],
    )));
    for name in ["d/a", "d/b", "d/c"] {
        world.end(name, COMPLETED);
    }
    assert_eq!(world.job("d").result_json, "{\"b\":{\"by\":\"d/b\"},\"c\":{\"by\":\"d/c\"}}");
}

#[test]
fn a_failed_task_fails_the_job_when_all_tasks_have_ended() {
    let mut world = World::with_nodes();
    world.ok(submit_job(diamond()));
    world.end("d/begin", COMPLETED);
    world.end("d/left", FAILED);
    assert_eq!(world.task("d/end").phase, Phase::PHASE_DEPENDENCY_FAILED);
    assert_eq!(world.job("d").phase, JobPhase::JOB_RUNNING, "independent tasks continue");
    world.end("d/right", COMPLETED);
    let job = world.job("d");
    assert_eq!(job.phase, JobPhase::JOB_FAILED);
    assert!(job.reason.contains("task d/left failed: it broke"), "{}", job.reason);
}

/// `handle` runs if the first task fails, `go` if it succeeds.
#[test]
fn a_failure_that_another_task_waits_for_does_not_fail_the_job() {
    for (status, with_go, phase) in [
        (COMPLETED, false, JobPhase::JOB_COMPLETED),
        (FAILED, false, JobPhase::JOB_COMPLETED),
        (COMPLETED, true, JobPhase::JOB_COMPLETED),
        (FAILED, true, JobPhase::JOB_FAILED),
    ] {
        let mut world = World::with_nodes();
        let mut tasks = vec![task("first", &[]), task("handle", &[("first", WHEN_FAILED)])];
        if with_go {
            tasks.push(task("go", &[("first", WHEN_COMPLETED)]));
        }
        // A task that depends on `handle` isn't needed either.
        tasks.push(task("tell", &[("handle", WHEN_COMPLETED)]));
        world.ok(submit_job(dag("d", tasks)));
        world.end("d/first", status);
        for name in ["d/handle", "d/go", "d/tell"] {
            let queued = views::get_task(&world.rows, name).expect("memory");
            if queued.is_some_and(|task| task.phase == Phase::PHASE_QUEUED) {
                world.end(name, COMPLETED);
            }
        }
        assert_eq!(
            world.job("d").phase,
            phase,
            "{status:?}, with what needs it: {with_go}: {}",
            world.job("d").reason
        );
    }
}

#[test]
fn cancelling_a_dag_ends_its_tasks_and_their_dependents() {
    let mut world = World::with_nodes();
    world.ok(submit_job(diamond()));
    world.ok(submit_after("elsewhere", &[("d/end", WHEN_ENDED)]));
    let cancel = CancelJob { job_id: "d".into(), ..CancelJob::default() };
    world.ok(Command_oneof_kind::cancel_job(cancel));
    assert_eq!(world.job("d").phase, JobPhase::JOB_CANCELLED);
    for name in ["d/begin", "d/left", "d/right", "d/end"] {
        assert_eq!(world.task(name).phase, Phase::PHASE_CANCELLED, "{name}");
    }
    assert_eq!(world.task("elsewhere").phase, Phase::PHASE_QUEUED);
}

#[test]
fn invalid_dags_are_refused() {
    let mut world = World::with_nodes();
    let ok = WHEN_COMPLETED;
    let mut typed = task("a", &[]);
    typed.field_type = "train".into();
    let mut tied = task("a", &[]);
    tied.mut_spec().depends_on.push(Dependency::default());
    let mut greedy = task("a", &[]);
    greedy.mut_spec().mut_resources().gpus = 100_000;
    let mut heavy = task("a", &[]);
    heavy.task_data = vec![b' '; 200 << 10];
    let cases = vec![
        (vec![], "spec.dag: must be 1 to 1024 tasks, is 0"),
        (vec![task("a", &[]), task("a", &[])], "two tasks are called a"),
        (vec![task("a", &[("b", ok)])], "spec.dag.a.depends_on: there is no task b"),
        (vec![task("a", &[("a", ok)])], "wait for each other: a -> a"),
        (
            vec![
                task("z", &[]),
                task("a", &[("c", ok), ("z", ok)]),
                task("b", &[("a", ok)]),
                task("c", &[("b", ok)]),
            ],
            "wait for each other: a -> c -> b -> a",
        ),
        (
            vec![task("a", &[]), task("b", &[("a", ok), ("a", WHEN_ENDED)])],
            "spec.dag.b.depends_on: names a twice",
        ),
        (vec![task("../a", &[])], "spec.dag.name: letters"),
        (
            vec![typed],
            "spec.dag.a.type: must be one of command, python, matmul, torchrun, training, \
             is \"train\"",
        ),
        (vec![tied], "spec.dag.a.spec.depends_on"),
        (vec![greedy], "spec.dag.a.spec.resources.gpus"),
        (vec![heavy], "spec.dag.a.task_data: at most"),
        ((0..1_025).map(|n| task(&format!("t{n}"), &[])).collect(), "1 to 1024 tasks, is 1025"),
    ];
    for (tasks, part) in cases {
        let reply = world.must(submit_job(dag("d", tasks)), Outcome::INVALID);
        assert!(reply.message.contains(part), "{} is not about {part}", reply.message);
    }
    assert!(views::get_job(&world.rows, "d").expect("memory").is_none());
}

#[test]
fn a_dag_is_refused_with_a_gang_another_type_or_a_taken_task_id() {
    let mut world = World::with_nodes();
    let mut gang = diamond();
    gang.mut_gang().set_min_members(2);
    gang.mut_gang().set_max_members(2);
    assert!(
        world
            .must(submit_job(gang), Outcome::INVALID)
            .message
            .contains("spec.gang: cannot be combined")
    );
    let mut wrong = diamond();
    wrong.field_type = "command".into();
    assert!(
        world
            .must(submit_job(wrong), Outcome::INVALID)
            .message
            .starts_with("spec.dag: is only for")
    );
    world.submit("d/left");
    assert!(world.must(submit_job(diamond()), Outcome::ALREADY_EXISTS).message.contains("d/left"));
    assert!(
        views::get_task(&world.rows, "d/begin").expect("memory").is_none(),
        "nothing is half-done"
    );
}

#[test]
fn a_matmul_is_one_task() {
    let mut world = World::with_nodes();
    let spec = JobSpec {
        name: "m".into(),
        field_type: "matmul".into(),
        task_data: b"{\"n\":64,\"seed\":7}".to_vec(),
        ..JobSpec::default()
    };
    world.ok(submit_job(spec));
    world.end("m", COMPLETED);
    assert_eq!(world.job("m").phase, JobPhase::JOB_COMPLETED);
}

#[test]
fn a_failed_dag_continues_at_its_failed_step() {
    let mut world = World::with_nodes();
    let resume =
        || Command_oneof_kind::resume_job(ResumeJob { job_id: "d".into(), ..ResumeJob::default() });
    world.ok(submit_job(diamond()));
    for (task_id, end) in [("d/begin", COMPLETED), ("d/right", COMPLETED), ("d/left", FAILED)] {
        world.end(task_id, end);
    }
    assert_eq!(world.job("d").phase, JobPhase::JOB_FAILED);

    world.ok(resume());
    let phases =
        ["begin", "left", "right", "end"].map(|name| world.task(&format!("d/{name}")).phase);
    assert_eq!(
        phases,
        [Phase::PHASE_COMPLETED, Phase::PHASE_QUEUED, Phase::PHASE_COMPLETED, Phase::PHASE_BLOCKED]
    );
    world.end("d/left", COMPLETED);
    world.end("d/end", COMPLETED);
    let job = world.job("d");
    assert_eq!(
        (job.phase, job.result_json.as_str()),
        (JobPhase::JOB_COMPLETED, "{\"by\":\"d/end\"}")
    );
    assert_eq!(world.row("d/left").attempts.len(), 2, "the failed attempt keeps its log");
    world.must(resume(), Outcome::PRECONDITION);
    world.check();
}

#[test]
fn a_step_names_the_outputs_of_an_earlier_step_of_its_own_run() {
    let mut world = World::with_nodes();
    let pipeline = |name: &str, after: &[(&str, Condition)]| {
        let mut second = task("b", after);
        second.task_data = br#"{"argv":["true"],"inputs":{"x":"a/outputs/x"}}"#.to_vec();
        let mut first = task("a", &[]);
        first.mut_spec().outputs.extend((name != "typo").then(|| "out/x".to_owned()));
        let dag = vec![first, second].into();
        submit_job(JobSpec {
            name: name.into(),
            field_type: "dag".into(),
            dag,
            ..JobSpec::default()
        })
    };
    world.must(pipeline("racy", &[]), Outcome::INVALID);
    world.must(pipeline("typo", &[("a", WHEN_COMPLETED)]), Outcome::INVALID);
    world.ok(pipeline("run-2", &[("a", WHEN_COMPLETED)]));
    assert!(
        String::from_utf8_lossy(&world.task("run-2/b").task_data).contains("\"run-2/a/outputs/x\"")
    );
}

#[test]
fn a_step_begins_at_a_training_of_its_own_run() {
    let training = |name: &str, after: &[(&str, Condition)], origin: &str| {
        let mut own = train_spec("");
        let mut step = task(name, after);
        own.mut_train().origin = origin.to_owned();
        step.field_type = "training".into();
        step.task_data = own.task_data;
        step.train = own.train;
        step
    };
    let mut world = World::with_nodes();
    world.ok(submit_job(dag(
        "run",
        vec![training("a", &[], ""), training("b", &[("a", WHEN_COMPLETED)], "a@1")],
    )));
    assert!(String::from_utf8_lossy(&world.task("run/b").train).contains("run/a@1"));
}

#[test]
fn a_dag_does_not_wait_for_an_auxiliary_step_without_a_node() {
    for is_lost_later in [false, true] {
        let mut world = World::with_nodes();
        let mut spec = dag("d", vec![task("main", &[]), task("help", &[])]);
        spec.mut_task().auxiliary = true;
        spec.dag[1].spec.clear();
        world.ok(submit_job(spec));
        let epoch = is_lost_later.then(|| world.assign("d/help", NODES[0]));
        world.end("d/main", COMPLETED);
        epoch.map(|epoch| world.ok(expire("d/help", epoch)));
        assert_eq!(world.job("d").phase, JobPhase::JOB_COMPLETED);
    }
}

#[test]
fn an_unneeded_step_does_not_complete_a_resumed_pipeline() {
    let mut world = World::with_nodes();
    let steps = vec![
        task("prepare", &[]),
        task("alarm", &[("prepare", WHEN_FAILED)]),
        task("train", &[("prepare", WHEN_COMPLETED)]),
    ];
    world.ok(submit_job(dag("d", steps)));
    world.ok(cancel("d/alarm"));
    world.end("d/prepare", COMPLETED);
    world.end("d/train", FAILED);
    let resume = ResumeJob { job_id: "d".into(), ..ResumeJob::default() };

    world.ok(Command_oneof_kind::resume_job(resume.clone()));
    assert_eq!(world.job("d").phase, JobPhase::JOB_RUNNING);
    world.end("d/train", FAILED);
    assert_eq!(world.job("d").phase, JobPhase::JOB_FAILED);

    world.ok(Command_oneof_kind::resume_job(resume));
    world.end("d/train", COMPLETED);
    assert_eq!(world.job("d").phase, JobPhase::JOB_COMPLETED);
    world.check();
}
