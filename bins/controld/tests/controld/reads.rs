//! Reads from real processes. A follower answers linearizable reads itself, never with old rows,
//! and local reads report their age.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::harness::{Cluster, Signal, StopOnDrop, wait_for};
use raftgrid_client::{Client, ClientConfig};
use raftgrid_proto::v1::{Consistency, GetTaskRequest, GetTaskResponse, SubmitTaskRequest};
use raftgrid_rpc::methods::GET_TASK;

const A_WHILE: Duration = Duration::from_secs(5);

fn client_of(cluster: &Cluster, at: usize) -> Client {
    Client::new(ClientConfig::new([cluster.replicas[at].client.clone()]))
        .expect("endpoints are well-formed")
}

fn submit(client: &Client, name: &str) {
    let mut request = SubmitTaskRequest::new();
    request.set_task_id(name.to_owned());
    request.set_task_type("command".to_owned());
    request.set_task_data(br#"{"argv":["true"]}"#.to_vec());
    client.submit_task(request).expect("a majority runs");
}

/// Makes one attempt at one replica.
fn get(
    cluster: &Cluster,
    client: &Client,
    at: usize,
    name: &str,
    how: Consistency,
) -> Result<GetTaskResponse, String> {
    let request =
        GetTaskRequest { task_id: name.to_owned(), consistency: how, ..Default::default() };
    client
        .call_on(&cluster.replicas[at].client, &GET_TASK, &request, A_WHILE)
        .map_err(|error| error.to_string())
}

#[test]
fn a_follower_answers_linearizable_reads_from_its_own_tables() {
    let cluster = Cluster::start_steady(3, &[]);
    let writer = cluster.client();
    // On a busy machine another replica may become the leader, or a slow follower may send a read
    // to the leader. Neither counts as a read that the follower served.
    for number in 0..300 {
        let follower = (cluster.leader() + 1) % 3;
        let reader = client_of(&cluster, follower);
        let name = format!("task-{number}");
        submit(&writer, &name);
        let read = wait_for("an answer of the follower", || {
            get(&cluster, &reader, follower, &name, Consistency::LINEARIZABLE).ok()
        });
        assert!(
            read.get_found(),
            "{name} was acknowledged and is not in a later read of a follower"
        );
        assert_eq!(read.get_age_ms(), 0);
        let served =
            |at: usize| cluster.metrics(at).value("raftgrid_read_seconds_count{by=\"leader\"}");
        if (0..3).map(served).sum::<f64>() >= 30.0 {
            return;
        }
    }
    panic!("followers served no reads themselves");
}

/// Replicas are stopped and continued. Each linearizable read must contain every write that was
/// acknowledged before it began.
#[test]
fn no_replica_serves_a_stale_linearizable_read_after_a_pause() {
    let cluster = Cluster::start(3, &[]);
    let writer = cluster.client();
    let acknowledged = AtomicU64::new(0);
    let over = AtomicBool::new(false);
    let served = [const { AtomicU64::new(0) }; 3];
    submit(&writer, "task-0");
    std::thread::scope(|scope| {
        let stop = StopOnDrop(&over);
        scope.spawn(|| {
            for number in 1.. {
                if over.load(Ordering::SeqCst) {
                    return;
                }
                submit(&writer, &format!("task-{number}"));
                acknowledged.store(number, Ordering::SeqCst);
            }
        });
        let readers: Vec<_> = (0..3)
            .map(|at| {
                let cluster = &cluster;
                let acknowledged = &acknowledged;
                let over = &over;
                let served = &served[at];
                scope.spawn(move || {
                    let client = client_of(cluster, at);
                    while !over.load(Ordering::SeqCst) {
                        let newest = acknowledged.load(Ordering::SeqCst);
                        let name = format!("task-{newest}");
                        if let Ok(read) =
                            get(cluster, &client, at, &name, Consistency::LINEARIZABLE)
                        {
                            assert!(
                                read.get_found(),
                                "replica {at} missed {name}, which was acknowledged before"
                            );
                            served.fetch_add(1, Ordering::SeqCst);
                        }
                    }
                })
            })
            .collect();
        for _ in 0..4 {
            let leader = cluster.leader();
            // First a follower falls behind. Then the leader is stopped until there is another one,
            // and continues.
            for at in [(leader + 1) % 3, leader] {
                cluster.signal(at, Signal::STOP).expect("it runs");
                let before = acknowledged.load(Ordering::SeqCst);
                wait_for("writes without it", || {
                    (acknowledged.load(Ordering::SeqCst) > before + 5).then_some(())
                });
                cluster.signal(at, Signal::CONT).expect("it runs");
            }
        }
        // The test is meaningful only if the readers get answers.
        wait_for("reads of each replica", || {
            served.iter().all(|count| count.load(Ordering::SeqCst) > 20).then_some(())
        });
        drop(stop);
        readers.into_iter().for_each(|reader| reader.join().expect("no stale read"));
    });
}

#[test]
fn a_replica_without_a_majority_serves_only_local_reads_with_growing_age() {
    let cluster = Cluster::start(3, &[]);
    submit(&cluster.client(), "task");
    let leader = cluster.leader();
    let remaining = (leader + 1) % 3;
    let stopped = (leader + 2) % 3;
    cluster.wait_caught_up(remaining);
    let reader = client_of(&cluster, remaining);
    let fresh = get(&cluster, &reader, remaining, "task", Consistency::LOCAL)
        .expect("local reads need no other replica");
    assert!(fresh.get_found() && fresh.get_read_position() > 0);
    for at in [leader, stopped] {
        cluster.signal(at, Signal::STOP).expect("it runs");
    }
    // Until then, a heartbeat that is under way can lower the age.
    wait_for("the loss of the leader", || {
        cluster.state(remaining).filter(|state| state.leader_id == 0)
    });
    let mut last = 0;
    // The age must grow with time, far beyond a heartbeat.
    while last < 2_000 {
        let old = get(&cluster, &reader, remaining, "task", Consistency::LOCAL)
            .expect("local reads need no other replica");
        assert!(old.get_found());
        assert!(old.get_age_ms() >= last, "the age decreased: {} after {last}", old.get_age_ms());
        last = old.get_age_ms();
        std::thread::park_timeout(Duration::from_millis(20));
    }
    let refused = get(&cluster, &reader, remaining, "task", Consistency::LINEARIZABLE);
    assert!(refused.is_err(), "one of three replicas served a linearizable read");
    wait_for("a replica that knows no leader", || {
        let not_ready = cluster.http(remaining, "/readyz");
        (not_ready.starts_with("HTTP/1.1 503 ") && not_ready.contains("no leader is known"))
            .then_some(())
    });
    for at in [leader, stopped] {
        cluster.signal(at, Signal::CONT).expect("it runs");
    }
    wait_for("a young local read", || {
        let read = get(&cluster, &reader, remaining, "task", Consistency::LOCAL).ok()?;
        (read.get_age_ms() < 1_000).then_some(())
    });
    wait_for("a linearizable read", || {
        get(&cluster, &reader, remaining, "task", Consistency::LINEARIZABLE).ok()
    });
    wait_for("readiness", || {
        cluster.http(remaining, "/readyz").starts_with("HTTP/1.1 200 ").then_some(())
    });
}

#[test]
fn lease_reads_must_be_enabled_and_then_need_no_quorum() {
    let cluster = Cluster::start(3, &[]);
    submit(&cluster.client(), "task");
    let leader = cluster.leader();
    let client = client_of(&cluster, leader);
    let refused =
        get(&cluster, &client, leader, "task", Consistency::LEASE).expect_err("leases are off");
    assert!(refused.contains("raft.lease_reads"), "{refused}");
    drop(cluster);

    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("lease.toml");
    std::fs::write(&config, "[raft]\nlease_reads = true\n").unwrap();
    let cluster = Cluster::start(3, &["--config", config.to_str().unwrap()]);
    let writer = cluster.client();
    for number in 0..200 {
        let name = format!("task-{number}");
        submit(&writer, &name);
        for at in 0..3 {
            let client = client_of(&cluster, at);
            let read = wait_for("a lease read", || {
                get(&cluster, &client, at, &name, Consistency::LEASE).ok()
            });
            assert!(read.get_found(), "{name} was acknowledged and is not in a later lease read");
        }
        let by_lease: f64 =
            (0..3).map(|at| cluster.metrics(at).value("raftgrid_lease_reads_total")).sum();
        if by_lease >= 20.0 {
            return;
        }
    }
    panic!("no read was served by a lease");
}
