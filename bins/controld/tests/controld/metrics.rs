//! The HTTP port of real replicas: metrics and health checks.

use std::collections::BTreeSet;
use std::net::TcpListener;

use crate::harness::{Cluster, spawn, wait_for};
use raftgrid_proto::v1::{SnapshotRequest, StatsRequest, SubmitTaskRequest};
use raftgrid_rpc::methods::{CLUSTER_SNAPSHOT, CLUSTER_STATS};

fn submit(cluster: &Cluster, count: usize) {
    let client = cluster.client();
    for _ in 0..count {
        let mut request = SubmitTaskRequest::new();
        request.set_task_type("command".to_owned());
        request.set_task_data(br#"{"argv":["true"]}"#.to_vec());
        client.submit_task(request).expect("a majority runs");
    }
}

#[test]
fn the_metrics_of_three_replicas_are_correct() {
    let cluster = Cluster::start_steady(3, &[]);
    submit(&cluster, 25);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.wait_caught_up(follower);
    let client = cluster.client();
    let endpoint = cluster.replicas[leader].client.clone();
    client
        .call_on(
            &endpoint,
            &CLUSTER_SNAPSHOT,
            &SnapshotRequest::new(),
            crate::harness::WAIT_TIMEOUT,
        )
        .expect("it is made");

    let seen = wait_for("the snapshot and the tasks in the metrics", || {
        let seen = cluster.metrics(leader);
        let made = seen.value("raftgrid_snapshots_made_total{outcome=\"ok\"}");
        (made >= 1.0 && seen.value("raftgrid_tasks_count{state=\"pending\"}") >= 25.0)
            .then_some(seen)
    });
    let state = wait_for("its state", || cluster.state(leader));
    assert_eq!(seen.value("raftgrid_role_state{role=\"leader\"}"), 1.0);
    assert_eq!(seen.value("raftgrid_term"), state.term as f64);
    assert_eq!(seen.value("raftgrid_leader_id"), cluster.replicas[leader].node as f64);
    assert!(
        seen.value("raftgrid_applied_index") >= 25.0 && seen.value("raftgrid_commit_index") >= 25.0
    );
    assert!(seen.value("raftgrid_propose_seconds_count") >= 25.0, "{}", seen.0);
    assert!(
        seen.value("raftgrid_log_fsync_seconds_count") >= 1.0
            && seen.value("raftgrid_raft_turn_seconds_count") > 1.0
    );
    assert!(
        seen.value("raftgrid_apply_batch_entries_sum") >= 25.0
            && seen.value("raftgrid_leader_step_seconds_count") > 1.0
    );
    assert_eq!(seen.value("raftgrid_snapshots_made_total{outcome=\"ok\"}"), 1.0);
    assert_eq!(seen.value("raftgrid_tasks_count{state=\"pending\"}"), 25.0, "{}", seen.0);
    assert!(
        seen.value("raftgrid_process_resident_bytes") > 1e6
            && seen.value("raftgrid_process_open_fds_count") > 10.0
    );
    assert_eq!(seen.value("raftgrid_voters_count"), 3.0);
    for other in (0..3).filter(|at| *at != leader) {
        let node = cluster.replicas[other].node;
        // The state is updated once per election timeout.
        let active = format!("raftgrid_peer_active_state{{peer=\"{node}\"}}");
        wait_for("an active peer", || {
            (cluster.metrics(leader).value(&active) == 1.0).then_some(())
        });
        assert!(seen.value(&format!("raftgrid_peer_messages_sent_total{{peer=\"{node}\"}}")) > 1.0);
    }

    let seen = cluster.metrics(follower);
    assert_eq!(seen.value("raftgrid_role_state{role=\"follower\"}"), 1.0);
    assert!(!seen.0.contains("raftgrid_peer_lag_entries{"), "a follower knows no lag");
    assert!(cluster.http(follower, "/healthz").starts_with("HTTP/1.1 200 "));

    check_lag_of_stopped_follower(&cluster, follower);
}

/// The lag of a stopped follower grows with every entry that it misses.
fn check_lag_of_stopped_follower(cluster: &Cluster, follower: usize) {
    let node = cluster.replicas[follower].node;
    cluster.kill(follower);
    submit(cluster, 40);
    let lag = format!("raftgrid_peer_lag_entries{{peer=\"{node}\"}}");
    wait_for("the lag of the stopped follower", || {
        (cluster.metrics(cluster.leader()).value(&lag) >= 1.0).then_some(())
    });
    cluster.start_replica(follower);
    wait_for("no lag any more", || {
        (cluster.metrics(cluster.leader()).value(&lag) == 0.0).then_some(())
    });
}

#[test]
fn readiness_needs_a_leader_and_free_disk_space() {
    let cluster = Cluster::prepare(3, &[]);
    cluster.start_replica(0);
    wait_for("a refusal that names the leader", || {
        let answer = cluster.try_http(0, "/readyz")?;
        (answer.starts_with("HTTP/1.1 503 ") && answer.contains("no leader is known")).then_some(())
    });
    assert!(
        cluster.http(0, "/healthz").starts_with("HTTP/1.1 200 "),
        "it is healthy, although it is not ready"
    );
    cluster.start_replica(1);
    wait_for("readiness", || cluster.http(0, "/readyz").starts_with("HTTP/1.1 200 ").then_some(()));

    let config = cluster.dir.path().join("no-room.toml");
    // No disk has so many free bytes.
    std::fs::write(&config, "[disk]\nlow_water_bytes = '1PiB'\n").unwrap();
    cluster.kill(0);
    let mut command = cluster.command(0);
    command.arg("--config").arg(&config);
    cluster.start_command(0, &mut command).expect("it starts");
    // The replica measures its disk before it opens a port.
    let first = cluster.http(0, "/readyz");
    assert!(first.starts_with("HTTP/1.1 503 ") && first.contains("disk"), "{first}");
    assert_eq!(cluster.metrics(0).value("raftgrid_disk_low_state"), 1.0);
}

#[test]
fn a_configured_http_address_must_be_free_and_the_port_can_be_turned_off() {
    let cluster = Cluster::prepare(1, &[]);
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("it is bound").to_string();
    let mut command = cluster.command(0);
    command.args(["--http-addr", &address]);
    let mut process = spawn(&mut command, &cluster.log(0));
    let status = wait_for("the end of a process that must be refused", || process.exit_status());
    let log = std::fs::read_to_string(cluster.log(0)).expect("it wrote a log");
    assert!(!status.success() && log.contains(&address) && log.contains("HTTP"), "{log}");

    let mut command = cluster.command(0);
    command.args(["--http-addr", "off"]);
    cluster.start_command(0, &mut command).expect("it starts");
    cluster.leader();
    assert!(cluster.try_http(0, "/healthz").is_none(), "the port was turned off");
}

#[test]
fn stats_has_the_gauges_and_the_clock_without_an_http_port() {
    let (mut cluster, _) = crate::harness::certs::prepare(1);
    cluster.replicas[0].http = "off".to_owned();
    cluster.start_replica(0);
    cluster.leader();
    let answer = cluster
        .client()
        .call(&CLUSTER_STATS, &StatsRequest::new(), crate::harness::WAIT_TIMEOUT)
        .expect("it runs");
    for (name, least) in [
        ("term", 1.0),
        ("peer_messages_dropped_total", 0.0),
        ("streams_open_count{kind=\"watch\"}", 0.0),
        ("disk_free_bytes", 1.0),
        ("corrupt_artifacts_count", 0.0),
        ("log_fsync_age_seconds", 0.0),
        ("process_open_fds_count", 1.0),
        ("process_max_fds_count", 1.0),
        ("peer_certificate_left_seconds", 360.0 * 86_400.0),
        ("wall_clock_ms", 1e12),
    ] {
        let stat = answer
            .get_stats()
            .iter()
            .find(|stat| stat.get_name().strip_prefix("raftgrid_") == Some(name));
        assert!(stat.is_some_and(|stat| stat.get_value() >= least), "{name}: {stat:?}");
    }
}

/// Returns the names of metrics in a text, without the suffixes of a histogram's lines.
fn names(text: &str) -> BTreeSet<String> {
    let word = |c: char| !(c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    text.split(word).filter(|name| name.starts_with("raftgrid_")).map(str::to_owned).collect()
}

#[test]
fn the_manual_lists_exactly_the_metrics_that_are_served() {
    // Certificates, the mirror and an identity provider add some metrics.
    let (mut cluster, _) = crate::harness::certs::prepare(3);
    let mirror = format!("file://{}", cluster.dir.path().display());
    for replica in &mut cluster.replicas {
        replica.flags.extend(["--mirror".to_owned(), mirror.clone()]);
    }
    crate::jwt::use_provider(&mut cluster);
    cluster.avoid_elections();
    cluster.start_all();
    submit(&cluster, 1);
    let mut served = BTreeSet::new();
    for at in 0..3 {
        // The port counts an answer after sending it, so ask twice.
        cluster.metrics(at);
        let text = cluster.metrics(at).0;
        let typed = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
        served.extend(typed.map(|(name, kind)| match kind {
            "counter" => format!("{name}_total"),
            _ => name.to_owned(),
        }));
    }
    let manual =
        std::fs::read_to_string(crate::harness::checkout().join("docs/reference/metrics.md"))
            .expect("it is in the checkout");
    let (_, section) =
        manual.split_once("## Metrics and health").expect("the manual has the section");
    let documented = names(section.split("\n## ").next().unwrap_or_default());
    let hidden: Vec<_> = served.difference(&documented).collect();
    assert!(hidden.is_empty(), "served and not in docs/reference/metrics.md: {hidden:?}");
    // This counter appears with the first refusal.
    let invented: Vec<_> = documented
        .difference(&served)
        .filter(|name| *name != "raftgrid_proposals_refused_total")
        .collect();
    assert!(invented.is_empty(), "in docs/reference/metrics.md and not served: {invented:?}");
}
