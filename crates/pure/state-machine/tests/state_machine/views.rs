//! Lists and explanations.

use crate::common::*;
use protobuf::Message;
use raftgrid_proto::limits::{MESSAGE_BYTES_MAX, TASK_DATA_BYTES_MAX};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

fn ids(world: &World, filter: &views::TaskFilter, limit: usize) -> Vec<Vec<String>> {
    let mut pages = Vec::new();
    let mut token = Vec::new();
    loop {
        let page = views::list_tasks(&world.rows, filter, &token, limit).expect("a token of ours");
        pages.push(page.tasks.into_iter().map(|task| task.task_id).collect());
        token = page.next_page_token;
        if token.is_empty() {
            return pages;
        }
    }
}

#[test]
fn pages_have_every_task_once_with_any_filter() {
    let mut world = World::with_nodes();
    for i in 0..5 {
        world.submit(&format!("t{i}"));
    }
    world.training("digits", |train| train.trainers = 3);
    for id in ["t1", "t3"] {
        world.assign(id, "node-a");
    }
    let filter = |status, job: Option<&str>| views::TaskFilter {
        status,
        job_id: job.map(str::to_owned),
        ..views::TaskFilter::default()
    };
    assert_eq!(
        ids(&world, &filter(None, None), 3),
        [
            vec!["t0", "t1", "t2"],
            vec!["t3", "t4", "digits/trainer-0"],
            vec!["digits/trainer-1", "digits/trainer-2"],
        ]
    );
    assert_eq!(
        ids(&world, &filter(Some(TaskStatus::PENDING), None), 2),
        [vec!["t0", "t2"], vec!["t4"]]
    );
    assert_eq!(ids(&world, &filter(None, Some("digits")), 3).concat().len(), 3);
    let assigned = filter(Some(TaskStatus::ASSIGNED), Some("digits"));
    assert_eq!(
        ids(&world, &assigned, 2),
        [vec!["digits/trainer-0", "digits/trainer-1"], vec!["digits/trainer-2"],]
    );
    assert!(ids(&world, &filter(Some(TaskStatus::FAILED), Some("digits")), 2).concat().is_empty());
    assert!(ids(&world, &filter(None, Some("none")), 2).concat().is_empty());
    for (status, job) in [(None, None), (Some(TaskStatus::PENDING), None), (None, Some("digits"))] {
        let newest_first =
            views::TaskFilter { order: views::Order::NewestFirst, ..filter(status, job) };
        for limit in 1..=4 {
            let mut reversed = ids(&world, &newest_first, limit).concat();
            reversed.reverse();
            assert_eq!(reversed, ids(&world, &filter(status, job), limit).concat());
        }
    }
    let wrong = views::list_tasks(&world.rows, &filter(None, None), b"x", 1);
    assert!(matches!(wrong, Err(views::ListError::Token)));
}

#[test]
fn jobs_and_artifacts_are_listed_in_pages() {
    let mut world = World::with_nodes();
    for name in ["a", "b", "c"] {
        world.ok(submit_job(train_spec(name)));
        world.begin(name, "model", name);
    }
    let first =
        views::list_jobs(&world.rows, None, &[], 2, Default::default()).expect("a token of ours");
    let second = views::list_jobs(&world.rows, None, &first.next_page_token, 2, Default::default())
        .expect("a token of ours");
    let names =
        |page: &views::JobPage| page.jobs.iter().map(|job| job.job_id.clone()).collect::<Vec<_>>();
    assert_eq!(
        (names(&first), names(&second)),
        (vec!["a".to_owned(), "b".into()], vec!["c".to_owned()])
    );
    assert!(second.next_page_token.is_empty());
    let newest = |token: &[u8]| {
        views::list_jobs(&world.rows, None, token, 2, views::Order::NewestFirst)
            .expect("a token of ours")
    };
    let first = newest(&[]);
    let second = newest(&newest(&[]).next_page_token);
    assert_eq!(
        (names(&first).concat(), names(&second).concat(), second.next_page_token),
        ("cb".into(), "a".into(), vec![])
    );
    let first = views::list_artifacts(&world.rows, None, &[], 2, Default::default())
        .expect("a token of ours");
    let second =
        views::list_artifacts(&world.rows, None, &first.next_page_token, 2, Default::default())
            .expect("a token of ours");
    assert_eq!((first.artifacts.len(), second.artifacts.len()), (2, 1));
}

#[test]
fn a_waiting_task_is_explained_for_each_node() {
    let mut world = World::new();
    let why = |world: &World, id| {
        views::explain_task(&world.rows, id).expect("memory").expect("there is such a task")
    };
    world.ok(submit("t", |spec| spec.mut_resources().gpus = 1));
    assert_eq!(why(&world, "t").summary, "no node is registered; start a worker");
    world.register("node-a", 1);
    let answer = why(&world, "t");
    assert_eq!(answer.summary, "none of 1 nodes can take it");
    assert_eq!(answer.reasons.to_vec(), ["node node-a: gpus: 0 free, wanted 1"]);
    let epoch = world.running("u", |_| ());
    assert!(why(&world, "u").summary.starts_with("attempt 1 has its lease on node node-a"));
    world.ok(report("u", epoch, TaskStatus::FAILED, |r| {
        r.reason = "boom".into();
        r.backoff_ms = 500;
    }));
    assert_eq!(why(&world, "u").summary, "waits 500 ms before the next attempt");
    assert!(why(&world, "u").reasons.contains(&"the last attempt ended: boom".to_owned()));
    assert!(views::explain_task(&world.rows, "none").expect("memory").is_none());
}

#[test]
fn scans_and_single_reads_give_the_same_page() {
    use protobuf::Message;
    let mut world = World::with_nodes();
    let total = 60;
    for i in 0..total {
        world.submit(&format!("t{i}"));
    }
    // Tasks that are far apart, tasks that are close together, and the last one.
    for i in [0, 7, 30, 31, 32, 33, total - 1] {
        world.ok(cancel(&format!("t{i}")));
    }
    for status in [TaskStatus::FAILED, TaskStatus::PENDING] {
        let filter = views::TaskFilter { status: Some(status), ..views::TaskFilter::default() };
        let mut wanted: Vec<Task> = Vec::new();
        views::task_rows(&world.rows, status, |mut row| {
            wanted.push(row.take_task());
            true
        })
        .expect("memory");
        for limit in [1, 2, 3, 5, 7, 100] {
            let mut decoded = Vec::new();
            let mut raw = Vec::new();
            let mut token = Vec::new();
            loop {
                let page = views::list_tasks(&world.rows, &filter, &token, limit)
                    .expect("a token of ours");
                let same = views::list_encoded_tasks(&world.rows, &filter, &token, limit)
                    .expect("a token of ours");
                assert_eq!(page.next_page_token, same.next_page_token);
                decoded.extend(page.tasks);
                raw.extend(
                    same.tasks
                        .iter()
                        .map(|task| Task::parse_from_bytes(&task.bytes).expect("a task")),
                );
                token = page.next_page_token;
                if token.is_empty() {
                    break;
                }
            }
            assert_eq!((&decoded, &raw), (&wanted, &wanted), "{status:?}, {limit} in a page");
        }
    }
}

#[test]
fn a_page_of_large_tasks_or_jobs_fits_into_a_message() {
    let mut world = World::new();
    let data = format!("\"{}\"", "x".repeat(TASK_DATA_BYTES_MAX - 2)).into_bytes();
    for number in 0..40 {
        let Kind::submit_task(mut task) = submit(&format!("t-{number}"), |_| ()) else {
            unreachable!()
        };
        task.task_data = data.clone();
        world.ok(Kind::submit_task(task));
        let spec = JobSpec {
            name: format!("j-{number}"),
            field_type: "command".into(),
            ..JobSpec::default()
        };
        world.ok(submit_job(JobSpec { task_data: data.clone(), ..spec }));
    }
    let mut token = Vec::new();
    let mut jobs = 0;
    loop {
        let page = views::list_jobs(&world.rows, None, &token, 0, Default::default())
            .expect("a token of ours");
        assert!(
            page.jobs.iter().map(|job| job.compute_size() as usize).sum::<usize>()
                < MESSAGE_BYTES_MAX
        );
        token = page.next_page_token;
        jobs += page.jobs.len();
        if token.is_empty() {
            break;
        }
    }
    let mut tasks = 0;
    loop {
        let page = views::list_tasks(&world.rows, &views::TaskFilter::default(), &token, 0)
            .expect("a token of ours");
        assert!(
            page.tasks.iter().map(|task| task.compute_size() as usize).sum::<usize>()
                < MESSAGE_BYTES_MAX
        );
        token = page.next_page_token;
        tasks += page.tasks.len();
        if token.is_empty() {
            break;
        }
    }
    assert_eq!((jobs, tasks), (40, 80), "each job has a task");
}

#[test]
fn an_open_round_names_its_missing_shards_and_their_trainers() {
    let mut world = World::with_nodes();
    let open = |world: &World| {
        let row = views::job_row(&world.rows, "digits").expect("memory").expect("submitted");
        views::open_round(&world.rows, &row).expect("memory")
    };
    let missing = |round: &OpenRound| -> Vec<(u32, String, String)> {
        let shards = round.missing.iter();
        shards.map(|one| (one.shard, one.task_id.clone(), one.node_id.clone())).collect()
    };
    let of =
        |shard: u32, worker: u32, node: &str| (shard, trainer("digits", worker), node.to_owned());
    world.ok(submit_job(train_spec("digits")));
    assert_eq!(open(&world), None, "no trainer has a node");
    let epochs = [
        world.assign(&trainer("digits", 0), "node-a"),
        world.assign(&trainer("digits", 1), "node-b"),
    ];
    let first = open(&world).expect("it trains");
    assert!(first.first_model);
    assert_eq!(missing(&first), [of(0, 0, "node-a")]);
    let model = world.begin("digits", "model", "m0");
    world.ok(model_0("digits", epochs[0], model, "m0"));

    let leases =
        (0..2).map(|i| lease(i, &trainer("digits", i), epochs[i as usize], false)).collect();
    world.ok(assign_shards("digits", 0, leases));
    let round = open(&world).expect("it trains");
    assert_eq!(
        (round.round, round.accepted, round.quorum, round.since_ms),
        (0, 0, 2, world.now_ms)
    );
    assert_eq!(missing(&round), [of(0, 0, "node-a"), of(1, 1, "node-b")]);
    assert_eq!(world.gradient("digits", 0, 0, 0, epochs[0], "g").outcome, Outcome::OK);
    world.ok(expire(&trainer("digits", 1), epochs[1]));
    let round = open(&world).expect("it trains");
    assert_eq!(
        (round.accepted, missing(&round)),
        (1, vec![(1, String::new(), String::new())]),
        "shard 1 is not assigned"
    );
    world.ok(assign_shards("digits", 0, vec![lease(1, &trainer("digits", 0), epochs[0], false)]));
    assert_eq!(missing(&open(&world).expect("it trains")), [of(1, 0, "node-a")]);
    assert_eq!(world.gradient("digits", 0, 1, 0, epochs[0], "h").outcome, Outcome::OK);
    assert_eq!(missing(&open(&world).expect("it trains")), [], "the leader computes the model");
}
