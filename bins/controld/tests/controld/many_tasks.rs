//! Failover with a million waiting tasks.

use std::thread;
use std::time::{Duration, Instant};

use raftgrid_client::Client;
use raftgrid_proto::v1::{SubmitTaskRequest, TaskStatus};

use crate::harness::{Cluster, wait_for};

const SUBMITTERS: usize = 256;
/// Several leases of the preset `local`.
const LEASES: Duration = Duration::from_secs(10);

fn submit(client: &Client, task_type: &str, id: &str) {
    let mut request = SubmitTaskRequest::new();
    request.set_task_id(id.to_owned());
    request.set_task_type(task_type.to_owned());
    request.set_task_data(br#"{"argv":["sleep","3600"]}"#.to_vec());
    client.submit_task(request).expect("a majority runs");
}

fn wait_until_running(client: &Client, id: &str) {
    wait_for(&format!("task {id} to run"), || {
        client.get_task(id).ok().filter(|task| task.get_status() == TaskStatus::RUNNING).map(drop)
    });
}

#[test]
#[ignore = "takes minutes; the campaign `scale` runs it"]
fn campaign_a_running_task_outlives_failovers_with_many_waiting_tasks() {
    let count: usize = std::env::var("RAFTGRID_WAITING_TASKS")
        .map_or(1_000_000, |text| text.parse().expect("a number"));
    let mut cluster = Cluster::start(3, &[]);
    let client = &cluster.client();
    thread::scope(|scope| {
        for first in 0..SUBMITTERS {
            scope.spawn(move || {
                for number in (first..count).step_by(SUBMITTERS) {
                    submit(client, "unserved", &format!("waiting-{number}"));
                }
            });
        }
    });
    println!("{count} tasks wait");
    // These two take all slots of the worker.
    cluster.start_worker("worker-1");
    for id in ["survivor", "last-0"] {
        submit(client, "command", id);
        wait_until_running(client, id);
    }
    for kill in 1..=3 {
        (0..3).for_each(|at| cluster.wait_caught_up(at));
        // The new leader loads this task after all other waiting ones.
        let last = format!("last-{kill}");
        submit(client, "command", &last);
        let leader = cluster.leader();
        cluster.kill(leader);
        let killed = Instant::now();
        client.cancel_task(&format!("last-{}", kill - 1)).expect("a majority runs");
        wait_until_running(client, &last);
        println!("kill {kill}: the last task runs after {:.1?}", killed.elapsed());
        thread::sleep(LEASES);
        let task = client.get_task("survivor").expect("a majority runs");
        assert_eq!((task.get_status(), task.get_attempt()), (TaskStatus::RUNNING, 1), "{task:?}");
        cluster.start_replica(leader);
    }
}
