use std::collections::BTreeMap;

use std::time::Duration;

use raftgrid_proto::v1::{Eligibility, Member, Node, NodeStatus, StateResponse};

use super::{Status, judge};
use crate::cluster::survey::{List, Metrics, NoAnswer, Replica, Survey, Training};

const METRICS: [(&str, f64); 7] = [
    ("secrets_key_state", 1.0),
    ("corrupt_artifacts_count", 0.0),
    ("insecure_state", 0.0),
    ("disk_free_bytes", 5e10),
    ("log_fsync_age_seconds", 0.0),
    ("process_open_fds_count", 80.0),
    ("process_max_fds_count", 1_000.0),
];

fn replica(id: u64) -> Replica {
    let mut state = StateResponse::new();
    state.set_node_id(id);
    state.set_leader_id(1);
    state.set_commit_index(50_000);
    state.set_applied_index(50_000);
    state.set_state_digest(vec![7; 32]);
    state.set_version("1.0".to_owned());
    let values = BTreeMap::from(METRICS.map(|(name, value)| (format!("raftgrid_{name}"), value)));
    let metrics = Metrics { values, clock_offset_ms: -500.0..=1_500.0 };
    Replica {
        id: Some(id),
        endpoint: format!("host-{id}:1"),
        state: Ok(state),
        metrics: Ok(metrics),
    }
}

fn healthy() -> Survey {
    let node = Node { node_id: "w".to_owned(), version: "1.0".to_owned(), ..Default::default() };
    Survey {
        replicas: (1..=3).map(replica).collect(),
        members: Ok((1..=3).map(|node_id| Member { node_id, ..Member::default() }).collect()),
        quorum: Ok(()),
        nodes: Ok(List { rows: vec![node], truncated: false }),
        trainings: Ok(Vec::new()),
        has_host_token: false,
    }
}

// These helpers return or change a part of replica 3.
fn state(survey: &mut Survey) -> &mut StateResponse {
    survey.replicas[2].state.as_mut().expect("it answers")
}

fn metrics(survey: &mut Survey) -> &mut Metrics {
    survey.replicas[2].metrics.as_mut().expect("it has metrics")
}

fn set_metric(survey: &mut Survey, name: &str, value: f64) {
    metrics(survey).values.insert(format!("raftgrid_{name}"), value);
}

fn worker(survey: &mut Survey) -> &mut Node {
    &mut survey.nodes.as_mut().expect("they are listed").rows[0]
}

fn with_status(survey: &Survey, status: Status) -> Vec<&'static str> {
    judge(survey).iter().filter(|check| check.status == status).map(|check| check.check).collect()
}

/// Asserts that only this check finds the fault, with these words and with advice.
#[track_caller]
fn finds(name: &str, words: &str, fault: impl FnOnce(&mut Survey)) {
    let mut survey = healthy();
    fault(&mut survey);
    assert_eq!(with_status(&survey, Status::Problem), [name]);
    let check = judge(&survey).into_iter().find(|check| check.check == name).expect("it exists");
    assert!(check.finding.contains(words) && !check.advice.is_empty(), "{check:?}");
}

#[track_caller]
fn accepts(change: impl FnOnce(&mut Survey)) {
    let mut survey = healthy();
    change(&mut survey);
    let checks = judge(&survey);
    assert!(
        checks.iter().all(|check| check.status == Status::Ok && check.advice.is_empty()),
        "{checks:?}"
    );
}

#[test]
fn each_fault_is_found_by_its_check_only() {
    finds("quorum", "timeout", |it| it.quorum = Err(NoAnswer("timeout".to_owned())));
    finds("replicas", "replica 3 doesn't answer (a b)", |it| {
        it.replicas[2].state = Err(NoAnswer("a\nb".to_owned()))
    });
    finds("replicas", "replica 3 knows no leader", |it| state(it).set_leader_id(0));
    finds("replicas", "replica 4 is not a member", |it| it.replicas.push(replica(4)));
    finds("replicas", "replica 3 is not at any", |it| it.replicas.truncate(2));
    finds("lag", "replica 3 is 10001 entries behind", |it| state(it).set_applied_index(39_999));
    finds("state", "1 and 3 have different states", |it| state(it).set_state_digest(vec![8; 32]));
    finds("state", "different clusters", |it| state(it).set_cluster_id("other".to_owned()));
    finds("versions", "1.1 (replicas: 1, workers: 0)", |it| {
        state(it).set_version("1.1".to_owned())
    });
    finds("versions", "0.9 (replicas: 0, workers: 1)", |it| {
        worker(it).set_version("0.9".to_owned())
    });
    finds("clocks", "6 s ahead", |it| metrics(it).clock_offset_ms = 6_000.0..=8_000.0);
    finds("clocks", "6 s behind", |it| metrics(it).clock_offset_ms = -8_000.0..=-6_000.0);
    finds("disks", "replica 3 has 500 B free", |it| set_metric(it, "disk_free_bytes", 500.0));
    finds("disks", "hung for 9 s", |it| set_metric(it, "log_fsync_age_seconds", 9.0));
    finds("artifacts", "corrupt files (artifacts: 2)", |it| {
        set_metric(it, "corrupt_artifacts_count", 2.0)
    });
    finds("artifacts", "to the mirror", |it| set_metric(it, "mirror_failing_state", 1.0));
    finds("certificates", "in 2.0 days", |it| {
        set_metric(it, "peer_certificate_left_seconds", 172_800.0)
    });
    finds("certificates", "certificate files", |it| {
        set_metric(it, "peer_certificate_refused_state", 1.0)
    });
    finds("certificates", "has expired", |it| set_metric(it, "peer_certificate_left_seconds", 0.0));
    finds("access", "replica 3 runs with --insecure", |it| set_metric(it, "insecure_state", 1.0));
    finds("limits", "801 of 1000", |it| set_metric(it, "process_open_fds_count", 801.0));
    finds("workers", "w is unhealthy", |it| worker(it).set_status(NodeStatus::UNHEALTHY));
}

#[test]
fn the_advice_names_the_worker() {
    let mut survey = healthy();
    worker(&mut survey).set_status(NodeStatus::UNHEALTHY);
    assert!(judge(&survey).iter().any(|check| check.advice.ends_with("gridctl node cordon w")));
}

#[test]
fn harmless_differences_are_accepted() {
    accepts(|_| ());
    accepts(|it| {
        state(it).set_applied_index(40_000);
        state(it).set_state_digest(vec![8; 32]);
    });
    // The answer was slow.
    accepts(|it| metrics(it).clock_offset_ms = -6_000.0..=6_000.0);
    accepts(|it| set_metric(it, "peer_certificate_left_seconds", 2_592_000.0));
    accepts(|it| worker(it).set_version(String::new()));
    accepts(|it| {
        worker(it).set_status(NodeStatus::UNHEALTHY);
        worker(it).set_eligibility(Eligibility::CORDONED);
    });
}

#[test]
fn missing_metrics_are_unknown_and_hide_no_problem() {
    let mut survey = healthy();
    survey.replicas[0].metrics = Err(NoAnswer("refused".to_owned()));
    assert_eq!(
        with_status(&survey, Status::Unknown),
        ["clocks", "disks", "artifacts", "certificates", "access", "secrets", "limits"]
    );
    finds("disks", "replica 3 refuses new data", |it| {
        it.replicas[2].metrics = Err(NoAnswer("refused".to_owned()));
        state(it).set_lacks_disk_space(true);
    });
}

#[test]
fn no_check_passes_if_no_replica_answers() {
    let cause = || "refused".to_owned();
    let replica = Replica {
        id: None,
        endpoint: "a:1".to_owned(),
        state: Err(NoAnswer(cause())),
        metrics: Err(NoAnswer(cause())),
    };
    let survey = Survey {
        replicas: vec![replica],
        members: Err(NoAnswer(cause())),
        quorum: Err(NoAnswer(cause())),
        nodes: Err(NoAnswer(cause())),
        trainings: Err(NoAnswer(cause())),
        has_host_token: false,
    };
    assert_eq!(with_status(&survey, Status::Problem), ["quorum", "replicas"]);
    assert!(with_status(&survey, Status::Ok).is_empty());
}

#[test]
fn a_replica_that_refuses_the_admin_file_of_another_is_no_problem() {
    let mut survey = Survey { has_host_token: true, ..healthy() };
    survey.replicas[2].state = Err(NoAnswer("refused".to_owned()));
    assert_eq!(with_status(&survey, Status::Unknown), ["replicas"]);
    assert!(with_status(&survey, Status::Problem).is_empty());
}

#[test]
fn a_training_is_stalled_if_its_round_takes_far_longer_than_the_last() {
    let training = |last_round_s| Training {
        job_id: "digits".to_owned(),
        open_for: Duration::from_secs(100),
        last_round: Some(Duration::from_secs(last_round_s)),
    };
    finds("jobs", "digits has committed no round", |it| it.trainings = Ok(vec![training(1)]));
    let slow = Survey { trainings: Ok(vec![training(60)]), ..healthy() };
    assert!(with_status(&slow, Status::Problem).is_empty());
}

#[test]
fn what_a_working_cluster_lacks_is_a_warning() {
    let warns = |name: &str, words: &str, change: &dyn Fn(&mut Survey)| {
        let mut survey = healthy();
        change(&mut survey);
        assert_eq!(with_status(&survey, Status::Warning), [name]);
        assert!(with_status(&survey, Status::Problem).is_empty());
        assert!(judge(&survey).iter().any(|check| check.finding.contains(words)), "{words}");
    };
    warns("redundancy", "lost with that machine's disk; three replicas avoid this", &|it| {
        it.replicas.truncate(1);
        it.members.as_mut().expect("they are listed").truncate(1);
    });
    warns("redundancy", "either machine", &|it| {
        it.members.as_mut().expect("they are listed")[2].role = "learner".to_owned();
    });
    warns("secrets", "replica 3 has no key", &|it| set_metric(it, "secrets_key_state", 0.0));
    warns("workers", "w can't train", &|it| worker(it).unable.push("train".to_owned()));
    warns("workers", "no worker", &|it| it.nodes.as_mut().expect("they are listed").rows.clear());
}
