//! Training with real processes: legacy clients, scripts that fail or are not reproducible, and
//! stopped workers.

use std::io::Cursor;
use std::process::Command;

use crate::harness::{Cluster, Signal, WAIT_TIMEOUT, checkout, python, wait_for};
use raftgrid_client::{Client, ClientConfig, Upload};
use raftgrid_proto::v1::{Combine, JobSpec, Optimizer, StatArtifactRequest, TrainSpec};
use raftgrid_rpc::methods::STAT_ARTIFACT;

fn script(name: &str) -> String {
    checkout().join("bins/controld/tests/scripts").join(name).display().to_string()
}

fn train(cluster: &Cluster, name: &str, file: &str, more: &[&str], args: &[&str]) {
    let script = script(file);
    let mut line = vec!["train", script.as_str(), "--name", name];
    line.extend_from_slice(more);
    let endpoints = cluster.endpoints().join(",");
    line.extend_from_slice(&["--endpoints", &endpoints]);
    if !args.is_empty() {
        line.push("--");
        line.extend_from_slice(args);
    }
    let output = Command::new(crate::harness::program("gridctl"))
        .args(&line)
        .output()
        .expect("gridctl runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn audit(cluster: &Cluster, name: &str) -> serde_json::Value {
    let (code, out, errors) = cluster.gridctl(&["job", "audit", name, "--output", "json"]);
    assert_eq!(code, 0, "{errors}");
    serde_json::from_str(&out).expect("an audit is JSON")
}

fn wait_done(cluster: &Cluster, name: &str) {
    let (code, out, errors) = cluster.gridctl(&["job", "wait", name, "--timeout", "120s"]);
    assert_eq!(code, 0, "{out}{errors}");
}

fn with_workers(count: usize) -> Cluster {
    let mut cluster = Cluster::start(3, &[]);
    for number in 1..=count {
        cluster.start_worker(&format!("worker-{number}"));
    }
    cluster
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn one_and_three_workers_produce_exactly_the_same_model() {
    let cluster = with_workers(3);
    for (name, workers) in [("three", "3"), ("one", "1")] {
        train(
            &cluster,
            name,
            "line.py",
            &["--shards", "4", "--trainers", workers, "--rounds", "12", "--verify", "0.1"],
            &[],
        );
        wait_done(&cluster, name);
    }
    let three = audit(&cluster, "three");
    let one = audit(&cluster, "one");
    assert_eq!(three["accepted"], 48);
    assert_eq!(three["lost"], 0);
    assert_eq!(three["duplicated"], 0);
    assert_eq!(three["reproducible"], "yes", "{three}");
    assert_eq!(three["model_sha256"], one["model_sha256"]);
    assert_plot_of_the_loss(&cluster, "three");
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn replicas_store_updates_and_checkpoints_and_workers_download_only_updates() {
    const ARGS: [&str; 2] = ["100000", "4"];
    let cluster = with_workers(2);
    train(
        &cluster,
        "wide",
        "wide.py",
        &["--shards", "2", "--trainers", "2", "--rounds", "20"],
        &ARGS,
    );
    wait_done(&cluster, "wide");
    assert_eq!(audit(&cluster, "wide")["model_sha256"], model_alone("wide.py", &ARGS));
    let sent: f64 =
        (0..3).map(|at| cluster.metrics(at).value("raftgrid_download_bytes_total")).sum();
    // An update has 52 kB. A worker that starts late also needs a model and a state.
    assert!(sent < 2.0 * (20.0 * 52e3 + 4.0 * 400e3), "{sent} bytes; whole models would be 16 MB");
    let stat = |version: u64| {
        let request =
            StatArtifactRequest { artifact: format!("wide/model@{version}"), ..Default::default() };
        cluster
            .client()
            .call(&STAT_ARTIFACT, &request, WAIT_TIMEOUT)
            .expect("an answer")
            .take_artifact()
    };
    wait_for("a checkpoint", || (1..20).any(|version| !stat(version).derived).then_some(()));
    assert!(stat(15).derived && !stat(20).derived);

    // The leader has computed all models, and the others must derive them.
    cluster.kill(cluster.leader());
    for version in [15, 19] {
        // This checks the SHA-256.
        let head = cluster.client().get_artifact(
            &format!("wide/model@{version}"),
            &mut Vec::new(),
            &mut |_, _| (),
        );
        assert_eq!(head.expect("it can be derived").total_bytes, stat(20).total_bytes);
    }
}

/// With 10 MiB, fragments bypass the page cache.
#[test]
#[ignore = "is slow; the campaign `frameworks` runs it"]
fn campaign_one_and_two_workers_produce_exactly_the_same_large_model() {
    let cluster = with_workers(2);
    let [two, one] = [("two", "2"), ("one", "1")].map(|(name, workers)| {
        train(
            &cluster,
            name,
            "wide.py",
            &["--shards", "2", "--trainers", workers, "--rounds", "4"],
            &["2621440"],
        );
        wait_done(&cluster, name);
        // Each replica applies the updates again.
        let (code, out, errors) =
            cluster.gridctl(&["job", "audit", name, "--recompute", "--output", "json"]);
        assert_eq!(code, 0, "{name}: {errors}");
        let audit: serde_json::Value = serde_json::from_str(&out).expect("an audit is JSON");
        assert!(
            audit["accepted"] == 8 && audit["lost"] == 0 && audit["duplicated"] == 0,
            "{audit}"
        );
        assert_eq!(audit["mismatches"], 0, "{audit}");
        audit["model_sha256"].as_str().expect("a digest").to_owned()
    });
    assert_eq!(two, one);
}

fn assert_plot_of_the_loss(cluster: &Cluster, name: &str) {
    let curves = cluster.client().job_curves(name).expect("its curves");
    let rounds: Vec<u64> = curves.iter().map(|round| round.round).collect();
    assert_eq!(rounds, (0..12).collect::<Vec<_>>());
    assert!(
        curves.iter().all(|round| round.contributions == 4 && round.metrics_json.contains("loss"))
    );
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("loss.svg");
    let (code, out, errors) = cluster.gridctl(&["job", "plot", name, "-f", file.to_str().unwrap()]);
    assert_eq!(code, 0, "{out}{errors}");
    let picture = std::fs::read_to_string(&file).expect("a picture");
    // The plot has one point per round.
    assert_eq!(picture.matches("<circle").count(), 12, "{picture}");
    assert!(picture.contains("three, 12 of 12 rounds: loss"));
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn the_audit_names_the_shard_of_a_gradient_that_depends_on_the_attempt() {
    let cluster = with_workers(2);
    train(
        &cluster,
        "attempt",
        "attempt.py",
        &["--shards", "3", "--trainers", "2", "--rounds", "4", "--verify", "1.0"],
        &[],
    );
    let (code, out, errors) = cluster.gridctl(&["job", "watch", "attempt", "--timeout", "120s"]);
    assert_eq!(
        (code, errors.matches("job attempt is not reproducible").count()),
        (0, 1),
        "{out}{errors}"
    );
    let (code, out, errors) = cluster.gridctl(&["job", "audit", "attempt", "--output", "json"]);
    assert_eq!(code, 3, "{out}{errors}");
    let audit: serde_json::Value = serde_json::from_str(&out).expect("gridctl prints JSON");
    assert_eq!(audit["reproducible"], "no", "{audit}");
    let reason = audit["reproducible_reason"].as_str().unwrap_or_default();
    assert!(reason.contains("shard 1"), "{reason}");
    assert_eq!(audit["accepted"], 12);
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_script_that_raises_fails_the_job_with_one_line_that_names_the_error() {
    let cluster = with_workers(1);
    train(
        &cluster,
        "raises",
        "raises.py",
        &["--shards", "2", "--trainers", "1", "--rounds", "3"],
        &[],
    );
    let (code, out, errors) = cluster.gridctl(&["job", "wait", "raises", "--timeout", "120s"]);
    assert_eq!(code, 1, "{out}");
    let last = errors.lines().last().unwrap_or_default();
    assert!(last.contains("ValueError: the data are not there"), "{errors:?}");
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_script_that_raises_after_the_last_round_fails_its_job_and_keeps_the_model() {
    let cluster = with_workers(1);
    let flags =
        ["--shards", "2", "--trainers", "1", "--rounds", "2", "--set", "task.max_retries=1"];
    train(&cluster, "late", "raises_late.py", &flags, &[]);
    let (code, out, errors) = cluster.gridctl(&["job", "wait", "late", "--timeout", "120s"]);
    assert_eq!(code, 1, "{out}{errors}");
    assert!(errors.contains("failed after the last round: "), "{errors}");
    assert!(errors.contains("ValueError: the report has no folder"), "{errors}");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("model");
    assert_eq!(cluster.gridctl(&["artifact", "get", "late/model@2", file.to_str().unwrap()]).0, 0);
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_name_that_was_used_before_says_what_became_of_its_job() {
    let cluster = with_workers(1);
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("line.py");
    std::fs::copy(script("line.py"), &copy).expect("copied");
    let again = |rounds: &str| {
        let line =
            ["train", copy.to_str().unwrap(), "--name", "used", "--shards", "2", "--trainers", "1"];
        cluster.gridctl(&[&line[..], &["--rounds", rounds]].concat())
    };
    assert_eq!(again("2").0, 0);
    wait_done(&cluster, "used");
    let (code, _, errors) = again("2");
    assert!(code == 1 && errors.contains("job used has ended already: it completed "), "{errors}");
    assert!(
        errors
            .contains("after 2 rounds; try: gridctl job rerun used, or a new name such as used-2"),
        "{errors}"
    );
    std::fs::write(folder.path().join("new.csv"), "").expect("written");
    std::fs::write(&copy, "import numpy").expect("written");
    let (code, _, errors) = again("3");
    let expected = "job used exists with other files (line.py, new.csv) and other settings \
                    (train.rounds); try: ";
    assert!(code == 1 && errors.contains(expected), "{errors}");
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn metrics_never_decide_whether_a_gradient_counts() {
    let cluster = with_workers(1);
    let options = ["--shards", "2", "--trainers", "1", "--rounds", "3"];
    // Up to the limit, and one byte more.
    for (name, extra) in [("longest", "0"), ("too-long", "1")] {
        train(&cluster, name, "long_metrics.py", &options, &[extra]);
        wait_done(&cluster, name);
        assert_eq!(audit(&cluster, name)["accepted"], 6);
    }
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn the_results_of_a_worker_with_an_expired_lease_are_refused() {
    let marks = tempfile::tempdir().unwrap();
    let mut cluster = with_workers(1);
    let args = [marks.path().to_str().unwrap()];
    train(
        &cluster,
        "stopped",
        "slow.py",
        &["--shards", "2", "--trainers", "1", "--rounds", "4"],
        &args,
    );
    wait_for("a shard under way", || marks.path().join("began-1-0").exists().then_some(()));
    cluster.worker("worker-1").signal(Signal::STOP).expect("it runs");
    std::fs::write(marks.path().join("go"), "").unwrap();
    // There is no other worker, so the task waits after its lease has expired.
    wait_for("the end of the lease", || {
        let (_, out, _) =
            cluster.gridctl(&["task", "describe", "stopped/trainer-0", "--output", "json"]);
        let task: serde_json::Value = serde_json::from_str(&out).ok()?;
        (task["status"] == "pending").then_some(())
    });
    cluster.start_worker("worker-2");
    wait_done(&cluster, "stopped");
    let before = audit(&cluster, "stopped");
    cluster.worker("worker-1").signal(Signal::CONT).expect("it runs");
    // The worker learns that its lease has expired, and registers again.
    wait_for("the stopped worker among the healthy nodes", || {
        let (_, out, _) = cluster.gridctl(&["node", "ls", "--output", "json"]);
        let nodes: serde_json::Value = serde_json::from_str(&out).ok()?;
        let nodes = nodes.as_array().cloned().or_else(|| nodes["nodes"].as_array().cloned())?;
        nodes
            .iter()
            .find(|node| node["node"] == "worker-1" && node["status"] == "healthy")
            .map(|_| ())
    });
    let after = audit(&cluster, "stopped");
    assert_eq!(before["model_sha256"], after["model_sha256"]);
    assert_eq!(after["accepted"], 8);
    assert_eq!(after["duplicated"], 0);
}

/// Runs a script without a cluster, in NumPy, and returns the digest of its model.
fn model_alone(file: &str, args: &[&str]) -> String {
    let output = Command::new(python())
        .arg(script(file))
        .args(args)
        .env("PYTHONPATH", checkout().join("ml-code/src"))
        .output()
        .expect("python runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let found = text.lines().find_map(|line| line.strip_prefix("model "));
    found.unwrap_or_else(|| panic!("{text}{}", String::from_utf8_lossy(&output.stderr))).to_owned()
}

#[test]
#[ignore = "is slow; the campaign `frameworks` runs it"]
fn campaign_every_rule_produces_the_same_model_on_a_cluster_and_in_numpy() {
    let cluster = with_workers(2);
    for rule in ["adam", "adamw", "fedadam", "fedavgm", "diloco", "fedavg"] {
        train(
            &cluster,
            rule,
            "rules.py",
            &["--shards", "3", "--trainers", "2", "--rounds", "6"],
            &[rule],
        );
        wait_done(&cluster, rule);
        let (code, out, errors) =
            cluster.gridctl(&["job", "audit", rule, "--recompute", "--output", "json"]);
        assert_eq!(code, 0, "{rule}: {errors}");
        let audit: serde_json::Value = serde_json::from_str(&out).expect("an audit is JSON");
        assert_eq!(audit["model_sha256"], model_alone("rules.py", &[rule]), "{rule}: {audit}");
        assert_eq!(
            (&audit["accepted"], &audit["lost"], &audit["duplicated"]),
            (&18.into(), &0.into(), &0.into())
        );
    }
}

/// Returns a safetensors file with one vector of two zeros.
fn small_model() -> Vec<u8> {
    let header = br#"{"w":{"dtype":"F32","shape":[2],"data_offsets":[0,8]}}"#;
    let padded = header.len().div_ceil(8) * 8;
    let mut file = (padded as u64).to_le_bytes().to_vec();
    file.extend_from_slice(header);
    file.resize(8 + padded, b' ');
    file.extend_from_slice(&[0; 8]);
    file
}

/// Submits a job that starts from `small_model`. No worker runs its trainers; the test uses the
/// legacy client.
fn submit_for_legacy_clients(client: &Client, name: &str, shards: u32, rounds: u64) {
    submit_with(client, name, shards, rounds, |_| ());
}

/// The same, with other settings.
fn submit_with(
    client: &Client,
    name: &str,
    shards: u32,
    rounds: u64,
    change: impl FnOnce(&mut TrainSpec),
) {
    let upload = Upload { name: String::new(), kind: "model".to_owned(), ..Upload::default() };
    let model = client
        .put_artifact(&upload, &mut Cursor::new(small_model()), &mut |_, _| ())
        .expect("a model is stored");
    let optimizer =
        Optimizer { algorithm: "sgd".to_owned(), learning_rate: 0.5, ..Default::default() };
    let mut train = TrainSpec::new();
    train.set_shards(shards);
    train.set_trainers(1);
    train.set_rounds(rounds);
    train.set_initial_model(model.artifact_id);
    train.set_optimizer(optimizer);
    change(&mut train);
    let mut spec = JobSpec::new();
    spec.set_name(name.to_owned());
    spec.set_field_type("train".to_owned());
    spec.set_train(train);
    spec.set_task_data(br#"{"script":"none.py","args":[]}"#.to_vec());
    client.submit_job(spec).expect("the job is accepted");
}

/// Runs the legacy client and returns its output.
fn legacy_client(cluster: &Cluster, args: &[&str]) -> String {
    let output = Command::new(python())
        .arg(checkout().join("ml-code/tests/legacy_client/legacy_client.py"))
        .args(["--endpoint", &cluster.replicas[cluster.leader()].client])
        .args(args)
        .output()
        .expect("python runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned()
        + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    text
}

/// Returns the two numbers of the final model.
fn final_model(client: &Client, name: &str) -> [f32; 2] {
    let mut out = Vec::new();
    client
        .get_artifact(&format!("{name}/model@latest"), &mut out, &mut |_, _| ())
        .expect("the model can be read");
    let number = |from_end: usize| {
        let at = out.len() - from_end;
        f32::from_le_bytes(out[at..at + 4].try_into().expect("four bytes"))
    };
    [number(8), number(4)]
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_client_with_the_old_protocol_completes_a_task_and_a_round() {
    let cluster = Cluster::start_steady(3, &[]);
    let client = cluster.client();
    submit_for_legacy_clients(&client, "old", 1, 2);
    let text = legacy_client(&cluster, &["--job", "old"]);
    assert!(text.contains("sent again: True"), "{text}");
    assert!(text.contains("task COMPLETED"), "{text}");
    wait_done(&cluster, "old");
    let audit = audit(&cluster, "old");
    assert_eq!(audit["accepted"], 2, "{audit}");
    assert_eq!(audit["duplicated"], 0);
    // Two steps of -0.5 from zero.
    assert_eq!(final_model(&client, "old"), [-1.0, -1.0]);
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_shard_that_a_legacy_client_sends_again_does_not_count_as_the_next_one() {
    let cluster = Cluster::start_steady(3, &[]);
    let client = cluster.client();
    submit_for_legacy_clients(&client, "shards", 3, 1);
    let text = legacy_client(&cluster, &["--job", "shards", "--shards", "3", "--rounds", "1"]);
    assert_eq!(text.matches("sent again: True").count(), 3, "{text}");
    wait_done(&cluster, "shards");
    let audit = audit(&cluster, "shards");
    assert_eq!(audit["accepted"], 3, "{audit}");
    assert_eq!(audit["mismatches"], 0, "nothing differs from what was sent: {audit}");
    // One step of -0.5 times the mean of 1, 2 and 3. If a retry counted as the next shard, the mean
    // would differ.
    assert_eq!(final_model(&client, "shards"), [-1.0, -1.0]);
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn clipping_and_median_give_the_same_result_on_every_replica() {
    let cluster = Cluster::start_steady(3, &[]);
    let client = cluster.client();
    submit_with(&client, "robust", 3, 2, |train| {
        let combine =
            Combine { strategy: "median".to_owned(), clip_norm: 2.0, ..Default::default() };
        train.set_combine(combine);
        train.mut_optimizer().mut_schedule().set_kind("step".to_owned());
        train.mut_optimizer().mut_schedule().set_step_rounds(1);
        train.mut_optimizer().mut_schedule().set_step_factor(0.5);
    });
    legacy_client(&cluster, &["--job", "robust", "--shards", "3", "--rounds", "2"]);
    wait_done(&cluster, "robust");
    // The gradients (1, 1), (2, 2) and (3, 3) are clipped to a norm of 2, so their median is 2/√2.
    // The second step has half the learning rate.
    let factor = 2.0_f64 / 8.0_f64.sqrt();
    let clipped = (factor * 2.0) as f32;
    let first = -0.5 * clipped;
    let expected = first + -0.25 * clipped;
    assert_eq!(final_model(&client, "robust"), [expected; 2]);

    let (code, out, errors) =
        cluster.gridctl(&["job", "audit", "robust", "--recompute", "--output", "json"]);
    assert_eq!(code, 0, "{errors}");
    let audit: serde_json::Value = serde_json::from_str(&out).expect("an audit is JSON");
    let replicas = audit["recomputed"].as_array().expect("one for each replica").clone();
    assert_eq!(replicas.len(), 3, "{audit}");
    let mut nodes: Vec<u64> = replicas.iter().filter_map(|one| one["replica"].as_u64()).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, [1, 2, 3], "each replica computed it: {audit}");
    for one in &replicas {
        assert_eq!(one["model_sha256"], audit["model_sha256"], "{audit}");
        assert_eq!((&one["from_round"], &one["to_round"]), (&0.into(), &2.into()));
    }
}

/// Each of the 8 rounds has two gradients, a model and a state, and the leader has decoded all of
/// them once.
#[test]
#[ignore = "needs the Python packages of `make test`"]
fn decoded_artifacts_of_old_rounds_are_deleted_and_can_be_recomputed() {
    // One leader must serve all rounds. Otherwise its cache has only some of them.
    let (cluster, leader) = wait_for("a job under one leader", || {
        let mut cluster = Cluster::start_steady(3, &[]);
        cluster.start_worker("worker-1");
        let term = |cluster: &Cluster, at| cluster.state(at).map(|state| state.term);
        let leader = cluster.leader();
        let before = term(&cluster, leader);
        train(
            &cluster,
            "wide",
            "wide.py",
            &["--shards", "2", "--trainers", "1", "--rounds", "8"],
            &[],
        );
        wait_done(&cluster, "wide");
        (term(&cluster, leader) == before).then_some((cluster, leader))
    });
    let cache = cluster.data_dir(leader).join("blobs").join("cache");
    let decoded = std::fs::read_dir(cache).expect("the cache folder").count();
    // The cache has the last round's artifacts, its update, the new model and state, and possibly
    // some that a trainer or a checkpoint requested.
    assert!((1..=12).contains(&decoded), "{decoded} decoded artifacts");
    let (code, out, errors) =
        cluster.gridctl(&["job", "audit", "wide", "--recompute", "--output", "json"]);
    assert_eq!(code, 0, "{errors}");
    let audit: serde_json::Value = serde_json::from_str(&out).expect("an audit is JSON");
    let replicas = audit["recomputed"].as_array().expect("one for each replica");
    assert_eq!(replicas.len(), 3, "{audit}");
    for one in replicas {
        assert_eq!(one["model_sha256"], audit["model_sha256"], "{audit}");
        assert_eq!((&one["from_round"], &one["to_round"]), (&0.into(), &8.into()), "{audit}");
    }
}

#[test]
fn a_read_continues_from_another_replica_when_a_copy_is_corrupt() {
    const TOTAL: usize = 3 * 1024 * 1024 + 17;
    // With two of three replicas, artifacts are stored as full copies.
    let cluster = Cluster::start(3, &[]);
    let third = (cluster.leader() + 1) % 3;
    cluster.kill(third);
    let body: Vec<u8> = (0..TOTAL as u32).map(|at| (at % 249) as u8).collect();
    let upload = Upload { name: String::new(), kind: "file".to_owned(), ..Upload::default() };
    let stored =
        cluster.client().put_artifact(&upload, &mut Cursor::new(body.clone()), &mut |_, _| ());
    let id = stored.expect("it is stored").artifact_id;
    let copy =
        |cluster: &Cluster, at: usize| cluster.data_dir(at).join("blobs").join(&id).join("0");
    let holders: Vec<usize> = (0..3).filter(|at| copy(&cluster, *at).is_file()).collect();
    assert_eq!(holders.len(), 2, "as many copies as one failure needs");
    let only = |cluster: &Cluster, at: usize| {
        let config = ClientConfig {
            timeout: WAIT_TIMEOUT,
            ..ClientConfig::new([cluster.replicas[at].client.clone()])
        };
        Client::new(config).expect("an endpoint")
    };
    let damage = |path: &std::path::Path| {
        let mut bytes = std::fs::read(path).expect("the copy");
        // The error is in the third chunk, so the reader has received two before the replica finds
        // it.
        bytes[2 * 1024 * 1024 + 100_000] ^= 1;
        std::fs::write(path, &bytes).expect("writable");
    };
    let good = std::fs::read(copy(&cluster, holders[0])).expect("the copy");
    damage(&copy(&cluster, holders[0]));
    let mut out = Vec::new();
    only(&cluster, holders[0])
        .get_artifact(&id, &mut out, &mut |_, _| ())
        .expect("the other copy is good");
    assert!(out == body, "not one wrong byte");
    // The reader repairs the copy. If the other replica was unreachable at first, the replica
    // repairs it itself.
    wait_for("the repaired copy", || {
        (std::fs::read(copy(&cluster, holders[0])).ok()? == good).then_some(())
    });

    // Without the only good copy the read fails, but returns no wrong bytes before that.
    cluster.start_replica(third);
    cluster.wait_caught_up(third);
    assert!(!copy(&cluster, third).is_file());
    cluster.kill(holders[1]);
    damage(&copy(&cluster, holders[0]));
    let quick = ClientConfig {
        timeout: std::time::Duration::from_secs(3),
        transfer_timeout: std::time::Duration::from_secs(3),
        ..ClientConfig::new([cluster.replicas[holders[0]].client.clone()])
    };
    let mut out = Vec::new();
    let failed =
        Client::new(quick).expect("an endpoint").get_artifact(&id, &mut out, &mut |_, _| ());
    assert!(failed.is_err());
    assert!(body.starts_with(&out), "the reader got only correct bytes before the error");
}
