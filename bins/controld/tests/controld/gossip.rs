//! Replicas and workers that find each other by gossip.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;

use raftgrid_base::SplitMix64;
use raftgrid_client::AccessFile;
use raftgrid_proto::v1::{SubmitTaskRequest, TaskStatus};

use crate::harness::{Child, Cluster, Signal, certs, free_port, program, spawn, wait_for};

const REPLICAS: &str = "raftgrid_gossip_members_count{kind=\"replica\"}";
const WORKERS: &str = "raftgrid_gossip_members_count{kind=\"worker\"}";
const REFUSED: &str = "raftgrid_gossip_refused_total";

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// Adds flags for the next start of all replicas. They override earlier ones.
fn add_flags(cluster: &mut Cluster, flags: &[&str]) {
    for replica in &mut cluster.replicas {
        replica.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    }
}

/// Prepares three replicas, and returns their only seed: the first one.
fn prepare() -> (Cluster, String) {
    let mut cluster = Cluster::prepare(3, &[]);
    let seed = cluster.replicas[0].raft.clone();
    add_flags(&mut cluster, &["--gossip-seeds", &seed]);
    (cluster, seed)
}

/// Writes a key file, and returns its path.
fn key_file(cluster: &Cluster, name: &str) -> String {
    let path = cluster.dir.path().join(name);
    fs::write(&path, name.repeat(32)).expect("writable");
    path.display().to_string()
}

/// Starts a worker without `--endpoints`.
fn worker(cluster: &Cluster, name: &str, flags: &[&str]) -> Child {
    let mut command = Command::new(program("workerd"));
    command
        .args(["--node-id", name, "--dir", name, "--preset", "local", "--http-addr", "off"])
        .args(flags);
    command.current_dir(cluster.dir.path());
    cluster.spawn(name, &mut command)
}

/// Starts a replica of another cluster, which has the id 2.
fn other_replica(cluster: &Cluster, name: &str, flags: &[&str]) -> Child {
    let mut command = Command::new(program("controld"));
    command.args([
        "--node-id",
        "2",
        "--bootstrap",
        "--data-dir",
        name,
        "--preset",
        "local",
        "--http-addr",
        "off",
    ]);
    command.args(["--raft-addr", &free_address(), "--client-addr", &free_address()]).args(flags);
    command.current_dir(cluster.dir.path());
    cluster.spawn(name, &mut command)
}

/// Kills a replica and gives it other ports. `--peers` keeps the old ones.
fn move_replica(cluster: &mut Cluster, at: usize) {
    cluster.kill(at);
    cluster.replicas[at].raft = free_address();
    cluster.replicas[at].client = free_address();
}

fn wait_for_recorded_addresses(cluster: &Cluster) {
    wait_for("the current addresses in the replicated state", || {
        let members = cluster.client().members().ok()?;
        let mut members: Vec<_> =
            members.iter().map(|it| (it.node_id, &it.raft_address, &it.client_address)).collect();
        members.sort();
        members
            .into_iter()
            .eq(cluster.replicas.iter().map(|it| (it.node, &it.raft, &it.client)))
            .then_some(())
    });
}

fn wait_for_metric(cluster: &Cluster, series: &str, value: f64) {
    wait_for(series, || (cluster.metrics(0).value(series) == value).then_some(()));
}

/// Runs a task, and returns the endpoints that it got.
fn run_task(cluster: &Cluster) -> Vec<String> {
    let id = raftgrid_client::request_id();
    let file = cluster.dir.path().join("endpoints");
    let line = format!("printf %s $RAFTGRID_ENDPOINTS > {}", file.display());
    let mut request = SubmitTaskRequest::new();
    request.set_task_id(id.clone());
    request.set_task_type("command".to_owned());
    request.set_task_data(serde_json::json!({"argv": ["sh", "-c", line]}).to_string().into_bytes());
    let client = cluster.client();
    client.submit_task(request).expect("a majority runs");
    wait_for("the task's end", || {
        client.get_task(&id).ok().filter(|task| task.get_status() == TaskStatus::COMPLETED)
    });
    fs::read_to_string(file).expect("the task wrote it").split(',').map(str::to_owned).collect()
}

/// A worker learns the endpoints with its next heartbeat, so an earlier task may miss some.
fn wait_for_task_with_all_endpoints(cluster: &Cluster) {
    wait_for("a task with the current endpoints", || {
        let mut got = run_task(cluster);
        let mut wanted = cluster.endpoints();
        got.sort();
        wanted.sort();
        (got == wanted).then_some(())
    });
}

#[test]
fn a_worker_with_another_worker_as_its_seed_runs_tasks_also_when_gossip_is_gone() {
    let (mut cluster, seed) = prepare();
    cluster.start_all();
    let relay = free_address();
    let mut first = worker(
        &cluster,
        "a",
        &["--cluster-name", "test", "--gossip-seeds", &seed, "--gossip-addr", &relay],
    );
    let _second = worker(&cluster, "b", &["--cluster-name", "test", "--gossip-seeds", &relay]);
    wait_for_metric(&cluster, REPLICAS, 2.0);
    wait_for_metric(&cluster, WORKERS, 2.0);
    first.signal(Signal::TERM).expect("it runs");
    wait_for("the first worker's end", || first.exit_status());
    wait_for_task_with_all_endpoints(&cluster);

    for at in 0..3 {
        cluster.kill(at);
        cluster.replicas[at].flags.clear();
    }
    cluster.start_all();
    wait_for_task_with_all_endpoints(&cluster);
    assert!(!cluster.metrics(0).0.contains("raftgrid_gossip"));
}

#[test]
fn a_worker_follows_replicas_that_all_moved_and_have_only_it_as_their_seed() {
    let (mut cluster, seed) = prepare();
    cluster.start_all();
    let own = free_address();
    let _worker = worker(
        &cluster,
        "a",
        &["--cluster-name", "test", "--gossip-seeds", &seed, "--gossip-addr", &own],
    );
    wait_for_task_with_all_endpoints(&cluster);
    (0..3).for_each(|at| move_replica(&mut cluster, at));
    add_flags(&mut cluster, &["--gossip-seeds", &own]);
    cluster.start_all();
    wait_for_recorded_addresses(&cluster);
    wait_for_task_with_all_endpoints(&cluster);
}

#[test]
fn moved_replicas_vote_although_an_impostor_has_the_id_of_one() {
    let (mut cluster, _) = prepare();
    cluster.start_all();
    cluster.client().kv_put("before", b"kept", "").expect("a majority runs");
    (0..2).for_each(|at| move_replica(&mut cluster, at));
    cluster.kill(2);
    let seed = cluster.replicas[0].raft.clone();
    add_flags(&mut cluster, &["--gossip-seeds", &seed]);
    cluster.start_replica(0);
    let _impostor =
        other_replica(&cluster, "impostor", &["--cluster-name", "test", "--gossip-seeds", &seed]);
    wait_for_metric(&cluster, REPLICAS, 1.0);

    // A write needs both moved replicas, and neither has the other's address.
    cluster.start_replica(1);
    cluster.client().kv_put("after", b"new", "").expect("a majority runs");
    assert_eq!(
        cluster.client().kv_get("before").expect("a majority runs").expect("it is there").0,
        b"kept"
    );
    wait_for_recorded_addresses(&cluster);
}

#[test]
fn replicas_without_peers_create_a_cluster_and_join_it() {
    let (mut cluster, seed) = prepare();
    cluster.peers.clear();
    let settings = [("RAFTGRID_BOOTSTRAP_EXPECT", "3"), ("RAFTGRID_RAFT_BOOTSTRAP_WAIT", "1h")];
    cluster.env.extend(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
    cluster.avoid_elections();
    cluster.start_all();
    let cluster_id = certs::cluster_id(&cluster);

    let joiner = cluster.add_joiner();
    add_flags(&mut cluster, &["--gossip-seeds", &seed]);
    cluster.start_replica(joiner);
    assert_eq!(wait_for("the joiner's state", || cluster.state(joiner)).cluster_id, cluster_id);
    cluster.add_learner(joiner);
    cluster.wait_for_voters(&[1, 2, 3, 4]);
    wait_for_recorded_addresses(&cluster);

    // Decision 0008 holds: a bootstrap member that lost its directory creates no cluster.
    cluster.kill(1);
    fs::remove_dir_all(cluster.data_dir(1)).expect("removable");
    let mut lost = spawn(&mut cluster.command(1), &cluster.log(1));
    assert!(!wait_for("its end", || lost.exit_status()).success());
    assert!(
        fs::read_to_string(cluster.log(1))
            .expect("it has a log")
            .contains("the cluster exists already")
    );
}

#[test]
fn a_worker_with_tls_joins_although_the_endpoints_of_its_invitation_are_gone() {
    let mut cluster = Cluster::prepare(1, &["--client-tls"]);
    let folder = cluster.dir.path().join("certs");
    let key = key_file(&cluster, "key");
    let trust = Some(certs::create_for_clients(&folder, 1));
    cluster.replicas[0].flags.extend(certs::flags(&certs::files(&folder, 1)));
    let seed = cluster.replicas[0].raft.clone();
    add_flags(&mut cluster, &["--gossip-addr", &seed, "--gossip-key-file", &key]);
    cluster.start_replica(0);
    let admin = wait_for("the admin's file", || {
        AccessFile::read(&cluster.data_dir(0).join("admin.json")).ok()
    });
    let admin = raftgrid_client::Client::new(admin.client_config().expect("it has its token"))
        .expect("valid");
    let (token, _) = wait_for("an invitation", || admin.invite(1, 3_600_000, &[]).ok());
    let file = AccessFile {
        endpoints: vec![free_address()],
        trust,
        token: Some(token),
        ..AccessFile::default()
    };
    fs::write(cluster.dir.path().join("join.json"), file.to_json()).expect("writable");

    let _worker = worker(
        &cluster,
        "a",
        &["--join", "join.json", "--gossip-seeds", &seed, "--gossip-key-file", &key],
    );
    let log = cluster.dir.path().join("a.log");
    wait_for("a heartbeat", || {
        fs::read_to_string(&log).ok().filter(|log| log.contains("connected to the control"))
    });
}

#[test]
fn garbage_and_outsiders_add_no_member_and_cost_one_line() {
    let (mut cluster, seed) = prepare();
    let key = key_file(&cluster, "key");
    let other_key = key_file(&cluster, "other");
    add_flags(&mut cluster, &["--gossip-key-file", &key]);
    cluster.start_all();
    let refused = || cluster.metrics(0).value(REFUSED);
    for (name, cluster_name, key) in [("forger", "test", &other_key), ("foreigner", "other", &key)]
    {
        let before = refused();
        let flags = [
            "--cluster-name",
            cluster_name,
            "--gossip-seeds",
            seed.as_str(),
            "--gossip-key-file",
            key.as_str(),
        ];
        let _outsider = other_replica(&cluster, name, &flags);
        wait_for("refused announcements", || (refused() >= before + 2.0).then_some(()));
        assert!(cluster.metrics(0).value(REPLICAS) <= 2.0);
    }

    let scanner = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let before = refused();
    let mut random = SplitMix64::new(1);
    wait_for("refused garbage", || {
        for length in [0, 1, 32, 33, 100, 1_400, 9_000] {
            scanner.send_to(&random.bytes(length), seed.as_str()).expect("loopback works");
        }
        (refused() >= before + 100.0).then_some(())
    });
    scanner.set_nonblocking(true).expect("it is a socket");
    assert!(scanner.recv(&mut [0; 64]).is_err(), "garbage gets no answer");

    cluster.client().kv_put("key", b"value", "").expect("a majority runs");
    wait_for_metric(&cluster, REPLICAS, 2.0);
    let count_lines = || {
        fs::read_to_string(cluster.log(0)).expect("it has a log").matches("gossip dropped").count()
    };
    assert_eq!(
        wait_for("the line in the log", || Some(count_lines()).filter(|lines| *lines > 0)),
        1
    );
}
