//! The artifact store from the user's view: versions of names, storage limits, and large values.

use std::path::PathBuf;
use std::time::Duration;

use crate::harness::{Cluster, wait_for};
use raftgrid_client::{Client, ClientConfig, ClientError};
use serde_json::Value;

fn bytes(length: usize, seed: usize) -> Vec<u8> {
    (0..length).map(|at| (at * 31 + at / 70_001 + seed * 7) as u8).collect()
}

/// Writes a file next to the cluster's data and returns its path.
fn file(cluster: &Cluster, name: &str, content: &[u8]) -> String {
    let path: PathBuf =
        cluster.data_dir(0).parent().expect("below the cluster's folder").join(name);
    std::fs::write(&path, content).expect("writable");
    path.to_str().expect("UTF-8").to_owned()
}

fn ok(cluster: &Cluster, line: &[&str]) -> String {
    let (code, out, errors) = cluster.gridctl(line);
    assert_eq!(code, 0, "{line:?}: {errors}");
    out
}

fn refused(cluster: &Cluster, line: &[&str]) -> String {
    let (code, out, errors) = cluster.gridctl(line);
    assert_eq!(code, 1, "{line:?} was accepted: {out}");
    errors
}

fn json(cluster: &Cluster, line: &[&str]) -> Value {
    serde_json::from_str(&ok(cluster, &[line, &["--output", "json"]].concat())).expect("JSON")
}

#[test]
fn names_have_versions_that_can_be_read_listed_and_deleted() {
    let cluster = Cluster::start_steady(3, &[]);
    let one = file(&cluster, "one", &bytes(200_000, 1));
    let two = file(&cluster, "two", &bytes(1_000, 2));
    assert!(ok(&cluster, &["artifact", "push", &one, "net"]).contains("net@1"));
    assert!(ok(&cluster, &["artifact", "push", &two, "net"]).contains("net@2"));
    let again = ok(&cluster, &["artifact", "push", &two, "net"]);
    assert!(again.contains("net@2 (it exists already)"), "{again}");
    let target = file(&cluster, "target", b"");
    for (artifact, source) in
        [("net@1", &one), ("net", &two), ("net@latest", &two), ("net@2", &two)]
    {
        ok(&cluster, &["artifact", "get", artifact, &target]);
        assert!(
            std::fs::read(&target).expect("readable") == std::fs::read(source).expect("readable"),
            "{artifact}"
        );
    }
    assert!(ok(&cluster, &["artifact", "tag", "net@1", "best"]).contains("best@1"));
    let names = |name: &str| {
        let list = json(&cluster, &["artifact", "ls", name]);
        let names = list
            .as_array()
            .expect("a list")
            .iter()
            .map(|it| it["names"][0].as_str().expect("a name").to_owned());
        names.collect::<Vec<_>>()
    };
    assert_eq!(names("net"), ["net@1", "net@2"]);
    let errors = refused(&cluster, &["artifact", "rm", "net"]);
    assert!(
        errors.contains("net has 2 versions")
            && errors.contains("try: gridctl artifact rm net --all"),
        "{errors}"
    );
    ok(&cluster, &["artifact", "rm", "net@1"]);
    ok(&cluster, &["artifact", "get", "best", &target]);
    assert!(
        std::fs::read(&target).expect("readable") == bytes(200_000, 1),
        "its other name keeps it"
    );
    assert!(ok(&cluster, &["artifact", "push", &one, "net", "--keep", "1"]).contains("net@3"));
    assert_eq!(names("net"), ["net@3"]);
    ok(&cluster, &["artifact", "rm", "net", "best", "--all"]);
    assert!(refused(&cluster, &["artifact", "ls", "net"]).contains("no artifact has the name net"));
    wait_for("the disks are empty", || {
        let blobs = |at| {
            std::fs::read_dir(cluster.data_dir(at).join("blobs")).expect("it is there").flatten()
        };
        let left = (0..3)
            .flat_map(blobs)
            .filter(|it| it.file_name().to_str().is_some_and(|it| it.parse::<u64>().is_ok()));
        (left.count() == 0).then_some(())
    });
}

#[test]
fn an_upload_beyond_a_storage_limit_is_refused_until_something_is_deleted() {
    let folder = tempfile::tempdir().expect("a folder");
    let config = folder.path().join("controld.toml");
    std::fs::write(&config, "[artifacts]\nbytes_max = '1MB'\nprincipal_bytes_max = '4MB'\n")
        .expect("writable");
    let cluster = Cluster::start_steady(3, &["--config", config.to_str().expect("UTF-8")]);
    let usage = |owner: &str| {
        let list = json(&cluster, &["artifact", "ls", "--usage"]);
        let rows = list.as_array().expect("a list").iter();
        let mut rows = rows.filter(|row| {
            row["principal"].as_str() == Some(owner)
                || row["node_id"].as_u64().is_some_and(|node| node.to_string() == owner)
        });
        rows.next().map_or((0, 0, 0), |row| {
            let number = |name: &str| row[name].as_u64().expect("a number");
            (number("bytes"), number("artifacts"), number("bytes_max"))
        })
    };
    wait_for("every replica has reported its limit", || {
        ["1", "2", "3"].iter().all(|node| usage(node) == (0, 0, 1_000_000)).then_some(())
    });
    let push = |name: &str, length| file(&cluster, name, &bytes(length, 3));
    ok(&cluster, &["artifact", "push", &push("a", 1_800_000), "a"]);
    assert_eq!(usage("").0, 1_800_000);
    let each = usage("1");
    assert!((900_000..905_000).contains(&each.0) && each.1 == 1, "{each:?}: half of it");
    let errors = refused(&cluster, &["artifact", "push", &push("b", 300_000), "b"]);
    assert!(errors.contains("artifacts.bytes_max"), "{errors}");
    let errors = refused(&cluster, &["artifact", "push", &push("c", 2_300_000), "c"]);
    assert!(errors.contains("of 4000000 bytes"), "{errors}");
    assert_eq!((usage("").0, usage("1")), (1_800_000, each), "no upload was started");
    ok(&cluster, &["artifact", "rm", "a"]);
    ok(&cluster, &["artifact", "push", &push("b", 300_000), "b"]);
    assert_eq!(usage("").0, 300_000);
}

/// Returns a replica with 4 MB for artifacts, and a worker.
fn with_little_space() -> Cluster {
    let mut cluster = Cluster::start_steady(1, &["--artifacts-bytes-max", "4MB"]);
    cluster.start_worker("w1");
    wait_for("the replica has reported its limit", || {
        let list = json(&cluster, &["artifact", "ls", "--usage"]);
        list.as_array()
            .expect("a list")
            .iter()
            .any(|row| row["bytes_max"] == 4_000_000)
            .then_some(())
    });
    cluster
}

/// Submits the job `full`, with one shard. The model has `values` floats.
fn submit_training(cluster: &Cluster, values: usize, rounds: &str, aggregators: &str) {
    let folder = tempfile::tempdir().expect("a folder");
    let script = folder.path().join("train.py");
    // Only the replicas compute a median.
    let combine = if aggregators == "replicas" { "raftgrid.Median()" } else { "None" };
    let code = format!(
        "\
import numpy as np, raftgrid
job = raftgrid.init()
params = dict(w=np.ones({values}, np.float32))
job.init_model(params, optimizer=raftgrid.SGD(lr=0.5), combine={combine})
for step in job.rounds():
    step.load(params)
    step.push(dict(w=np.full({values}, 3, np.float32)))
"
    );
    std::fs::write(&script, code).expect("writable");
    let options = ["--shards", "1", "--trainers", "1", "--rounds", rounds, "--verify", "0"];
    ok(
        cluster,
        &[&["train", script.to_str().expect("UTF-8"), "--name", "full"][..], &options[..]].concat(),
    );
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_training_that_cannot_fit_fails_before_its_first_step_with_the_numbers() {
    let cluster = with_little_space();
    submit_training(&cluster, 5_000_000, "3", "replicas");
    let job = wait_for("the end", || {
        Some(json(&cluster, &["job", "describe", "full"])).filter(|job| job["phase"] == "failed")
    });
    let reason = job["reason"].as_str().expect("a reason");
    assert!(
        reason.contains("a model of 0.02 GB") && reason.contains("bytes_max leaves 0.00 GB"),
        "{job}"
    );
}

// The first model and the gradient have 400 kB each.

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_training_waits_for_space_for_its_gradient() {
    assert_waits_for_space(3_400_000, "replicas", "space for");
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_training_waits_for_space_for_its_next_model() {
    assert_waits_for_space(3_000_000, "replicas", "the leader");
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_training_waits_for_space_for_the_parts_of_its_update() {
    assert_waits_for_space(3_500_000, "workers", "the leader");
}

/// The job must finish after the filler is deleted.
fn assert_waits_for_space(filler_bytes: usize, aggregators: &str, awaited: &str) {
    let cluster = with_little_space();
    ok(
        &cluster,
        &["artifact", "push", &file(&cluster, "filler", &bytes(filler_bytes, 1)), "filler"],
    );
    let rounds = if aggregators == "workers" { "2" } else { "1" }; // the last update has one part
    submit_training(&cluster, 100_000, rounds, aggregators);
    wait_for("the reason", || {
        let job = json(&cluster, &["job", "describe", "full"]);
        assert!(
            job["phase"] != "failed" && job["phase"] != "paused" && job["rounds_committed"] == 0,
            "{job}"
        );
        job["waits"]
            .as_str()
            .is_some_and(|waits| waits.contains("artifacts.bytes_max") && waits.contains(awaited))
            .then_some(())
    });
    ok(&cluster, &["artifact", "rm", "filler"]);
    wait_for("the end of the job", || {
        (json(&cluster, &["job", "describe", "full"])["phase"] == "completed").then_some(())
    });
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn the_parts_of_an_update_that_a_crash_has_left_are_deleted() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster
        .start_command(0, cluster.command(0).env("RAFTGRID_CRASH_AT", "round.placed"))
        .expect("it starts");
    cluster.leader();
    cluster.start_worker("w1");
    submit_training(&cluster, 100_000, "2", "workers");
    wait_for("the crash", || cluster.exit_status(0));
    cluster.start_replica(0);
    wait_for("the end of the job", || {
        (json(&cluster, &["job", "describe", "full"])["phase"] == "completed").then_some(())
    });
    let list = json(&cluster, &["artifact", "ls"]);
    let updates: Vec<&Value> =
        list.as_array().expect("a list").iter().filter(|row| row["kind"] == "update").collect();
    assert!(!updates.is_empty() && updates.iter().all(|row| row["state"] != "begun"), "{list}");
}

/// Returns a client that calls only this replica.
fn client_of(cluster: &Cluster, at: usize) -> Client {
    let config = ClientConfig::new([cluster.replicas[at].client.clone()]);
    let config = ClientConfig {
        timeout: crate::harness::WAIT_TIMEOUT,
        stream_timeout: crate::harness::WAIT_TIMEOUT,
        ..config
    };
    Client::new(config).expect("well-formed")
}

fn artifacts(cluster: &Cluster) -> usize {
    let list = json(cluster, &["artifact", "ls"]);
    let rows = list.as_array().expect("a list").iter();
    rows.filter(|row| row["state"] == "committed").count()
}

#[test]
fn a_large_value_is_coded_over_the_replicas_and_read_from_each_of_them() {
    // Values are deleted with the history of their keys.
    let config = tempfile::NamedTempFile::new().expect("a file can be made");
    std::fs::write(config.path(), "[kv]\nhistory = '1s'\n").expect("writable");
    let cluster = Cluster::start(3, &["--config", config.path().to_str().expect("UTF-8")]);
    let largest = bytes(3 << 20, 4);
    for (at, length) in [(0, 131_072), (1, 131_073), (2, 1 << 20), (0, largest.len())] {
        let key = format!("k{length}");
        let revision =
            client_of(&cluster, at).kv_put(&key, &largest[..length], "").expect("a majority runs");
        for reader in 0..3 {
            cluster.wait_caught_up(reader);
            let (value, found) =
                client_of(&cluster, reader).kv_get(&key).expect("served").expect("it is there");
            assert!(value == largest[..length] && found == revision, "{key} from {reader}");
        }
    }
    assert_eq!(artifacts(&cluster), 3, "the first value is in the log itself");
    let too_large = client_of(&cluster, 0).kv_put("k", &bytes((3 << 20) + 1, 4), "");
    assert!(matches!(too_large, Err(ClientError::Invalid(_))), "{too_large:?}");
    let client = client_of(&cluster, 1);
    let mut seen = 0;
    client
        .kv_watch("k1048576", Some(Duration::from_secs(60)), &mut |change| {
            seen = change.get_data().len();
            false
        })
        .expect("served");
    assert_eq!(seen, 1 << 20);
    // A failed comparison stores nothing. A successful one releases the old value.
    let before = client.kv_get("k1048576").expect("served").expect("there").1;
    let late =
        client.kv_compare_and_set("k1048576", before + 1, &bytes(500_000, 5)).expect("served");
    assert!(!late.get_swapped() && late.get_data() == &largest[..1 << 20]);
    let swapped =
        client.kv_compare_and_set("k1048576", before, &bytes(500_000, 6)).expect("served");
    assert!(swapped.get_swapped() && swapped.get_data() == bytes(500_000, 6));
    wait_for("the old value is deleted", || (artifacts(&cluster) == 3).then_some(()));
    // Any one replica may be lost.
    let lost = (cluster.leader() + 1) % 3;
    cluster.kill(lost);
    for at in (0..3).filter(|at| *at != lost) {
        let (value, _) =
            client_of(&cluster, at).kv_get("k1048576").expect("a majority runs").expect("there");
        assert!(value == bytes(500_000, 6), "from {at}");
    }
    cluster.start_replica(lost);
    for key in ["k131073", "k1048576", "k3145728"] {
        assert!(cluster.client().kv_delete(key).expect("a majority runs"));
    }
    wait_for("no value is left", || (artifacts(&cluster) == 0).then_some(()));
}
