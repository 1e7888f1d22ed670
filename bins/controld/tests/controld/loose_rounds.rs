//! Rounds that do not wait for all gradients: sealed at a deadline, paused and resumed.

use std::path::Path;

use crate::harness::{Cluster, checkout, wait_for};

/// Starts three replicas and `count` workers.
fn with_workers(count: usize) -> Cluster {
    let mut cluster = Cluster::start(3, &[]);
    for number in 1..=count {
        cluster.start_worker(&format!("worker-{number}"));
    }
    cluster
}

fn train(cluster: &Cluster, name: &str, file: &str, rules: &[&str], args: &[&str]) {
    let script = checkout().join("bins/controld/tests/scripts").join(file).display().to_string();
    let endpoints = cluster.endpoints().join(",");
    let mut line =
        vec!["train", script.as_str(), "--name", name, "--shards", "4", "--endpoints", &endpoints];
    line.extend_from_slice(rules);
    line.push("--");
    line.extend_from_slice(args);
    let output = std::process::Command::new(crate::harness::program("gridctl"))
        .args(&line)
        .output()
        .expect("gridctl runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn json(cluster: &Cluster, args: &[&str]) -> serde_json::Value {
    let (code, out, errors) = cluster.gridctl(&[args, &["--output", "json"]].concat());
    assert_eq!(code, 0, "{out}{errors}");
    serde_json::from_str(&out).expect("gridctl prints JSON")
}

/// Waits for the end of the job and checks its audit: the hash chain, the acknowledgements, and
/// every round recomputed on every replica. If this machine was too slow for a round, the job is
/// resumed.
fn wait_and_audit(cluster: &Cluster, name: &str) -> serde_json::Value {
    wait_for("the end of the job", || {
        let job = json(cluster, &["job", "describe", name]);
        if job["phase"] == "paused" {
            let _raced = cluster.gridctl(&["job", "resume", name]);
        }
        assert_ne!(job["phase"], "failed", "{job}");
        (job["phase"] == "completed").then_some(())
    });
    let mut args =
        vec!["job".to_owned(), "audit".to_owned(), name.to_owned(), "--recompute".to_owned()];
    for worker in cluster.workers.keys() {
        let acks = cluster.dir.path().join(worker).join("acks.jsonl");
        assert!(acks.is_file(), "{}", acks.display());
        args.extend(["--acks".to_owned(), acks.display().to_string()]);
    }
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let audit = json(cluster, &args);
    assert_eq!(
        (&audit["lost"], &audit["duplicated"], &audit["ledger_verified"]),
        (&0.into(), &0.into(), &true.into())
    );
    assert_eq!(audit["acks"]["acknowledged"], audit["acks"]["in_ledger"], "{audit}");
    audit
}

fn text(path: &Path) -> &str {
    path.to_str().expect("paths of tests are text")
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_missing_shard_is_left_out_at_the_deadline() {
    let cluster = with_workers(2);
    let answer_file = cluster.dir.path().join("never");
    let rules = [
        "--trainers",
        "2",
        "--rounds",
        "3",
        "--min-contributions",
        "3",
        "--round-deadline",
        "700ms",
    ];
    let rules = [&rules[..], &["--extensions-max", "1000"]].concat();
    train(&cluster, "short", "patient.py", &rules, &[text(&answer_file), "3"]);
    let audit = wait_and_audit(&cluster, "short");
    assert_eq!(
        (&audit["rounds_by_deadline"], &audit["accepted"]),
        (&3.into(), &9.into()),
        "{audit}"
    );
    assert_eq!(audit["reproducible"], "no");
    let reason = audit["reproducible_reason"].as_str().unwrap_or_default();
    assert!(reason.contains("deadline with 3 of 4"), "{reason}");
    let (_, out, _) = cluster.gridctl(&["job", "describe", "short"]);
    assert!(out.contains("0 by quorum, 3 by deadline"), "{out}");
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_paused_job_keeps_its_trainers_and_continues_when_resumed() {
    let cluster = with_workers(2);
    let answers = cluster.dir.path().join("answers");
    let rules =
        ["--trainers", "2", "--rounds", "3", "--round-deadline", "500ms", "--extensions-max", "1"];
    train(&cluster, "paused", "patient.py", &rules, &[text(&answers), "2"]);
    let paused = wait_for("the pause", || {
        let job = json(&cluster, &["job", "describe", "paused"]);
        (job["phase"] == "paused").then_some(job)
    });
    let reason = paused["reason"].as_str().unwrap_or_default();
    // At most two gradients arrive. On a slow machine the job may be paused before them.
    assert!(reason.contains("of at least 4 gradients after 1 extensions"), "{reason}");
    for task in paused["tasks"].as_array().expect("tasks") {
        assert_eq!((&task["status"], &task["attempt"]), (&"running".into(), &1.into()), "{task}");
    }
    std::fs::write(&answers, b"").expect("the file is written");
    let resumed = json(&cluster, &["job", "resume", "paused"]);
    assert_ne!(resumed["phase"], "paused", "{resumed}");
    let audit = wait_and_audit(&cluster, "paused");
    assert_eq!(
        (&audit["accepted"], &audit["rounds_by_deadline"]),
        (&12.into(), &0.into()),
        "{audit}"
    );
    let reproducible = audit["reproducible"].as_str().unwrap_or_default();
    assert!(
        ["yes", "unverified"].contains(&reproducible),
        "a deadline for all shards only extends: {audit}"
    );
    let (code, _, errors) = cluster.gridctl(&["job", "resume", "paused"]);
    assert_eq!(code, 1);
    assert!(errors.contains("has trained 3 rounds"), "{errors}");
}
