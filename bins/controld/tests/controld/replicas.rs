//! Three real replicas: failover, catching up by log and by snapshot, joining, and starts that must
//! fail.

use std::time::Duration;

use crate::harness::{Cluster, WAIT_TIMEOUT, spawn, wait_for};
use raftgrid_client::{Client, ClientConfig};
use raftgrid_proto::v1::{JobSpec, ListTasksRequest, SnapshotRequest, SubmitTaskRequest};
use raftgrid_rpc::methods::CLUSTER_SNAPSHOT;

/// Submits `count` tasks and returns their ids.
pub(crate) fn submit(cluster: &Cluster, count: usize) -> Vec<String> {
    let client = cluster.client();
    (0..count)
        .map(|number| {
            let data = format!(r#"{{"argv":["true"],"number":{number}}}"#);
            let mut request = SubmitTaskRequest::new();
            request.set_task_type("command".to_owned());
            request.set_task_data(data.into_bytes());
            client.submit_task(request).expect("a majority runs").task_id
        })
        .collect()
}

pub(crate) fn assert_all_exist(cluster: &Cluster, ids: &[String]) {
    let client = cluster.client();
    for id in ids {
        assert_eq!(client.get_task(id).expect("an acknowledged task exists").task_id, *id);
    }
}

#[test]
fn reads_and_writes_continue_after_the_leader_is_killed_and_no_acknowledged_task_is_lost() {
    let cluster = Cluster::start(3, &[]);
    let mut ids = submit(&cluster, 20);
    for _ in 0..3 {
        let leader = cluster.leader();
        cluster.kill(leader);
        ids.extend(submit(&cluster, 10));
        let next = cluster.leader();
        assert_ne!(next, leader);
        assert_all_exist(&cluster, &ids);
        cluster.start_replica(leader);
        cluster.wait_caught_up(leader);
    }
    assert_all_exist(&cluster, &ids);
}

/// Each of the hundred callers asks a different replica first, and the others if that one cannot
/// answer. The leader is killed during the calls.
#[test]
fn a_hundred_concurrent_calls_with_one_request_id_create_one_task_during_an_election() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let endpoints = cluster.endpoints();
    let mut request = SubmitTaskRequest::new();
    request.set_task_type("command".to_owned());
    request.set_task_data(br#"{"argv":["true"]}"#.to_vec());
    request.set_request_id(raftgrid_client::request_id());
    let begun = std::sync::Barrier::new(101);
    let ids: Vec<String> = std::thread::scope(|scope| {
        let callers: Vec<_> = (0..100)
            .map(|caller| {
                let begun = &begun;
                let request = request.clone();
                let mut endpoints = endpoints.clone();
                endpoints.rotate_left(caller % 3);
                scope.spawn(move || {
                    let config =
                        ClientConfig { timeout: WAIT_TIMEOUT, ..ClientConfig::new(endpoints) };
                    let client = Client::new(config).expect("the endpoints are valid");
                    begun.wait();
                    client.submit_task(request).expect("a majority runs").task_id
                })
            })
            .collect();
        begun.wait();
        cluster.kill(leader);
        callers.into_iter().map(|caller| caller.join().expect("no caller panics")).collect()
    });
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    cluster.start_replica(leader);
    cluster.wait_caught_up(leader);
    let listed = cluster.client().list_tasks(&ListTasksRequest::new()).expect("a majority runs");
    assert_eq!(listed.get_tasks().len(), 1);
}

#[test]
fn no_acknowledged_task_is_lost_when_all_replicas_are_killed_at_once() {
    let cluster = Cluster::start(3, &[]);
    let ids = submit(&cluster, 30);
    for at in 0..3 {
        cluster.kill(at);
    }
    for at in 0..3 {
        cluster.start_replica(at);
    }
    cluster.leader();
    assert_all_exist(&cluster, &ids);
    for at in 0..3 {
        cluster.wait_caught_up(at);
    }
}

#[test]
fn a_stopped_follower_catches_up_by_the_log_or_by_a_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("short-log.toml");
    std::fs::write(
        &config,
        "[raft]\nlog_tail_entries = 20\nsnapshot_threshold = 50\nsnapshot_interval = '200ms'\n",
    )
    .unwrap();
    let cluster = Cluster::start(3, &["--config", config.to_str().unwrap()]);
    let leader = cluster.leader();
    let stopped = (leader + 1) % 3;
    let mut ids = submit(&cluster, 5);
    cluster.kill(stopped);
    ids.extend(submit(&cluster, 5));
    cluster.start_replica(stopped);
    cluster.wait_caught_up(stopped);

    cluster.kill(stopped);
    // The log of the stopped replica ends here at the latest.
    let last = wait_for("the leader's state", || cluster.state(cluster.leader())).last_index;
    ids.extend(submit(&cluster, 200));
    let client = cluster.client();
    // Truncate the log of both running replicas, since either may lead when the third returns.
    for at in (0..3).filter(|at| *at != stopped) {
        wait_for("a log that no longer reaches back", || {
            let endpoint = &cluster.replicas[at].client;
            client
                .call_on(
                    endpoint,
                    &CLUSTER_SNAPSHOT,
                    &SnapshotRequest::new(),
                    Duration::from_secs(10),
                )
                .ok()?;
            cluster.state(at).filter(|state| state.first_index > last + 1).map(|_| ())
        });
    }
    // Messages that the leader had already queued for the stopped replica could still be delivered.
    // Restart both to discard them.
    for at in (0..3).filter(|at| *at != stopped) {
        cluster.kill(at);
        cluster.start_replica(at);
    }
    cluster.leader();
    cluster.start_replica(stopped);
    cluster.wait_caught_up(stopped);
    let first = wait_for("its state", || cluster.state(stopped)).first_index;
    assert!(
        first > last + 1,
        "it caught up by the log: last {last}, first {first}, {:?}",
        cluster.states_seen()
    );
    assert_all_exist(&cluster, &ids);
    // The snapshot is durable: the replica starts from it again.
    cluster.kill(stopped);
    cluster.start_replica(stopped);
    cluster.wait_caught_up(stopped);
}

#[test]
fn a_joiner_that_is_cut_off_after_its_promotion_never_leads() {
    let mut cluster = Cluster::start(3, &[]);
    submit(&cluster, 5);
    let joiner = cluster.add_joiner();
    cluster.start_replica(joiner);
    let client = cluster.client();
    cluster.add_learner(joiner);
    let node = cluster.replicas[joiner].node;
    wait_for("its promotion", || {
        client
            .members()
            .ok()?
            .iter()
            .find(|member| member.node_id == node && member.role == "voter")
            .map(|_| ())
    });
    cluster.wait_caught_up(joiner);
    // Cut it off: stop the others and restart it alone.
    for at in 0..3 {
        cluster.kill(at);
    }
    cluster.kill(joiner);
    cluster.start_replica(joiner);
    let before = wait_for("the joiner's state", || cluster.state(joiner));
    // Wait for many election timeouts, in which it campaigns without success.
    for _ in 0..200 {
        std::thread::park_timeout(Duration::from_millis(20));
        if let Some(state) = cluster.state(joiner) {
            assert_ne!(state.role, "leader", "one of four leads alone");
            assert_eq!(state.commit_index, before.commit_index);
        }
    }
    for at in 0..3 {
        cluster.start_replica(at);
    }
    cluster.leader();
    submit(&cluster, 3);
}

/// Checks that the process fails, and that its last line contains all of `expected`.
fn refused(cluster: &Cluster, name: &str, command: &mut std::process::Command, expected: &[&str]) {
    let log = cluster.dir.path().join(format!("{name}.log"));
    let mut process = spawn(command, &log);
    let status = wait_for("the end of a process that must be refused", || process.exit_status());
    assert!(!status.success(), "{name} ended with success");
    let text = std::fs::read_to_string(&log).unwrap();
    let line = text.lines().last().unwrap_or_default();
    for part in expected {
        assert!(line.contains(part), "{name}: {part:?} is not in the last line of {text:?}");
    }
}

#[test]
fn a_failed_start_prints_one_line_with_the_cause_and_loses_nothing() {
    let cluster = Cluster::start(3, &[]);
    let ids = submit(&cluster, 5);
    let busy = cluster.replicas[1].client.clone();

    let mut port = cluster.command(0);
    // An empty bootstrap member would ask the others first.
    port.args(["--join", "--data-dir"]).arg(cluster.dir.path().join("other")).args([
        "--raft-addr",
        "127.0.0.1:0",
        "--client-addr",
        &busy,
    ]);
    refused(&cluster, "busy-port", &mut port, &[&busy, "in use"]);

    let mut locked = cluster.command(0);
    locked.args(["--client-addr", "127.0.0.1:0", "--raft-addr", "127.0.0.1:0"]);
    refused(&cluster, "locked", &mut locked, &["controld-1"]);

    cluster.kill(0);
    let mut other_node = cluster.command(1);
    other_node.arg("--data-dir").arg(cluster.data_dir(0)).args([
        "--client-addr",
        "127.0.0.1:0",
        "--raft-addr",
        "127.0.0.1:0",
    ]);
    refused(&cluster, "other-node", &mut other_node, &["controld-1", "not to replica 2"]);

    let mut other_cluster = cluster.command(0);
    other_cluster.args(["--cluster-name", "another"]);
    refused(&cluster, "other-cluster", &mut other_cluster, &["controld-1", "cluster"]);

    let config = cluster.dir.path().join("wrong.toml");
    std::fs::write(&config, "node_idd = 1\n").unwrap();
    let mut unknown_key = cluster.command(0);
    unknown_key.arg("--config").arg(&config);
    refused(&cluster, "unknown-key", &mut unknown_key, &["node_idd", "did you mean `node_id`"]);

    let mut flag = cluster.command(0);
    flag.arg("--no-such-flag");
    let log = cluster.dir.path().join("flag.log");
    let mut process = spawn(&mut flag, &log);
    let status = wait_for("the end of a process with a wrong flag", || process.exit_status());
    assert_eq!(status.code(), Some(2));
    assert!(std::fs::read_to_string(&log).unwrap().contains("--no-such-flag"));

    cluster.start_replica(0);
    cluster.wait_caught_up(0);
    assert_all_exist(&cluster, &ids);
}

#[test]
fn replicas_with_a_full_disk_refuse_new_work_until_there_is_space() {
    let cluster = Cluster::start(3, &[]);
    let ids = submit(&cluster, 3);
    // It waits, because there is no worker.
    let mut job = JobSpec::new();
    job.set_name("waits".to_owned());
    job.set_field_type("command".to_owned());
    job.set_task_data(br#"{"argv":["true"]}"#.to_vec());
    cluster.client().submit_job(job).expect("a majority runs");
    let config = cluster.dir.path().join("no-room.toml");
    // No disk has so many free bytes, so every replica is below its limit.
    std::fs::write(&config, "[disk]\nlow_water_bytes = '1PiB'\n").unwrap();
    for at in 0..3 {
        cluster.kill(at);
    }
    for at in 0..3 {
        let mut command = cluster.command(at);
        command.arg("--config").arg(&config);
        cluster.start_command(at, &mut command).expect("it starts");
    }
    wait_for("a refusal that names the disk", || {
        let args = [
            "task",
            "run",
            "-d",
            "--type",
            "command",
            "--data",
            r#"{"argv":["true"]}"#,
            "--timeout",
            "2s",
        ];
        let (code, _, errors) = cluster.gridctl(&args);
        (code != 0 && errors.contains("disk of this replica is almost full")).then_some(())
    });
    wait_for("the disks in the reason of the job", || {
        let (_, out, _) = cluster.gridctl(&["job", "describe", "waits"]);
        out.contains("disks of the replicas are almost full").then_some(())
    });
    wait_for("the disks in the status of the cluster", || {
        let (_, _, errors) = cluster.gridctl(&["cluster", "status"]);
        errors.contains("replica 1 refuses new data").then_some(())
    });
    for at in 0..3 {
        cluster.kill(at);
        cluster.start_replica(at);
    }
    cluster.leader();
    assert_all_exist(&cluster, &ids);
    submit(&cluster, 1);
}
