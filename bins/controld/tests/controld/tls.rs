//! Mutual TLS between real replicas. A cluster with certificates works, connections without a valid
//! certificate are refused and counted, and certificates can be replaced without a restart.

use std::path::Path;

use crate::harness::certs::{
    CLUSTER, ClientIdentity, call_unknown_method, cluster_id, connect, create, files, flags, hello,
    pair, prepare,
};
use crate::harness::{Cluster, checkout, wait_for};
use raftgrid_proto::v1::{ListTasksRequest, SubmitTaskRequest};
use raftgrid_rpc::grpcio::{CallOption, Client, RpcStatusCode};
use raftgrid_rpc::methods::LIST_TASKS;
use raftgrid_rpc::tls::{LOOK_EVERY, node_name};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use time::{Duration, OffsetDateTime};

const HANDSHAKES: &str = "raftgrid_peer_handshakes_failed_total";
const STREAMS: &str = "raftgrid_peer_streams_refused_total";

fn submit(cluster: &Cluster) {
    let mut request = SubmitTaskRequest::new();
    request.set_task_type("command".to_owned());
    request.set_task_data(br#"{"argv":["true"]}"#.to_vec());
    cluster.client().submit_task(request).expect("a majority runs");
}

/// Checks that the cluster accepts a write and that every running replica applies it.
fn assert_replicates(cluster: &Cluster) {
    submit(cluster);
    for at in cluster.running() {
        cluster.wait_caught_up(at);
    }
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn three_replicas_with_certificates_train_and_survive_the_loss_of_their_leader() {
    let (mut cluster, dir) = prepare(3);
    cluster.start_all();
    cluster.start_worker("worker-1");
    let script = checkout().join("bins/controld/tests/scripts/line.py").display().to_string();
    let more = ["--name", "line", "--shards", "2", "--trainers", "1", "--rounds", "3"];
    let (code, _, errors) = cluster.gridctl(&[&["train", &script], &more[..]].concat());
    assert_eq!(code, 0, "{errors}");
    let (code, _, errors) = cluster.gridctl(&["job", "wait", "line", "--timeout", "120s"]);
    assert_eq!(code, 0, "{errors}");
    assert_replicates(&cluster);

    // The services for agents are not offered on this port, even to a client with a member's
    // certificate.
    let env = raftgrid_rpc::environment("test");
    let channel = connect(&env, &cluster, 0, &dir.join("ca.pem"), pair(&files(&dir, 2)));
    let option = CallOption::default().timeout(crate::harness::WAIT_TIMEOUT);
    let listed =
        Client::new(channel).unary_call(&LIST_TASKS.method, &ListTasksRequest::new(), option);
    match listed {
        Err(raftgrid_rpc::grpcio::Error::RpcFailure(status)) => {
            assert_eq!(status.code(), RpcStatusCode::UNIMPLEMENTED)
        }
        other => panic!("{other:?}"),
    }
    let seen = cluster.metrics(0);
    let left = seen.value("raftgrid_peer_certificate_left_seconds");
    assert!(left > 360.0 * 86_400.0 && left <= 365.0 * 86_400.0, "{left}");

    let leader = cluster.leader();
    cluster.kill(leader);
    assert_replicates(&cluster);
    cluster.start_replica(leader);
    cluster.wait_caught_up(leader);
}

/// An expired certificate of the cluster's own authority.
fn expired(dir: &Path, node: u64) -> ClientIdentity {
    let key = std::fs::read_to_string(dir.join("ca-key.pem")).expect("gridctl created it");
    let mut authority = CertificateParams::new(Vec::<String>::new()).expect("no names");
    authority.distinguished_name = rcgen::DistinguishedName::new();
    authority
        .distinguished_name
        .push(DnType::CommonName, format!("raftgrid replicas of {CLUSTER}"));
    let issuer = Issuer::new(authority, KeyPair::from_pem(&key).expect("a key"));
    let key = KeyPair::generate().expect("random numbers");
    let mut params = CertificateParams::new(vec![node_name(CLUSTER, node)]).expect("a name");
    let now = OffsetDateTime::now_utc();
    params.not_before = now - Duration::days(9);
    params.not_after = now - Duration::hours(2);
    ClientIdentity::Pair(
        params.signed_by(&key, &issuer).expect("it signs").pem(),
        key.serialize_pem(),
    )
}

#[test]
fn connections_without_a_valid_certificate_are_refused_and_counted() {
    let (mut cluster, dir) = prepare(3);
    cluster.start_all();
    let foreign = cluster.dir.path().join("foreign");
    create(&foreign, "1,2,3");
    let env = raftgrid_rpc::environment("test");
    let id = cluster_id(&cluster);
    let ca = dir.join("ca.pem");
    let ask = |identity: ClientIdentity, from: u64| {
        call_unknown_method(connect(&env, &cluster, 0, &ca, identity), hello(&id, from, 1, 9))
    };
    for (who, identity) in [
        ("plain", ClientIdentity::Plain),
        ("without a certificate", ClientIdentity::NoCertificate),
        ("of another authority", pair(&files(&foreign, 2))),
        ("expired", expired(&dir, 2)),
    ] {
        let before = cluster.metrics(0).value(HANDSHAKES);
        let refused = ask(identity, 2).expect_err(who);
        assert_eq!(refused.code(), RpcStatusCode::UNAVAILABLE, "{who}: {}", refused.message());
        wait_for(who, || (cluster.metrics(0).value(HANDSHAKES) > before).then_some(()));
    }
    let before = cluster.metrics(0).value(STREAMS);
    let refused = ask(pair(&files(&dir, 3)), 2).expect_err("another member's");
    assert_eq!(refused.code(), RpcStatusCode::FAILED_PRECONDITION, "{}", refused.message());
    assert!(
        refused
            .message()
            .contains("node 2 speaks with the certificate of \"node-3.test, api.test\""),
        "{refused:?}"
    );
    assert_eq!(cluster.metrics(0).value(STREAMS), before + 1.0);
    assert_replicates(&cluster);

    let log = std::fs::read_to_string(cluster.log(0)).expect("it logs");
    for words in [
        "the other end has no certificate",
        "one end speaks TLS, the other does not",
        "has expired, or this replica does not trust",
    ] {
        assert!(log.contains(words), "`{words}` is not in\n{log}");
    }
}

/// Replaces the replicas' certificates with those in `from`, and the trusted authorities with
/// `authorities`.
fn replace_files(dir: &Path, from: &Path, authorities: &str) {
    for node in 1..=3 {
        let old = files(dir, node);
        let new = files(from, node);
        for (to, from) in [(&old.certificate, &new.certificate), (&old.key, &new.key)] {
            std::fs::copy(from, to).expect("writable");
        }
    }
    std::fs::write(dir.join("ca.pem"), authorities).expect("writable");
}

/// Waits until replicas check the certificate files again. The result does not depend on how long.
fn wait_for_reload() {
    let start = std::time::Instant::now();
    while start.elapsed() <= LOOK_EVERY {
        std::thread::park_timeout(LOOK_EVERY);
    }
}

#[test]
fn the_authority_and_all_certificates_are_replaced_without_a_restart() {
    let (mut cluster, dir) = prepare(3);
    cluster.start_all();
    let first = cluster.dir.path().join("first");
    let second = cluster.dir.path().join("second");
    std::fs::create_dir(&first).expect("writable");
    for node in 1..=3 {
        let from = files(&dir, node);
        let to = files(&first, node);
        std::fs::copy(&from.certificate, &to.certificate).expect("writable");
        std::fs::copy(&from.key, &to.key).expect("writable");
    }
    create(&second, "1,2,3");
    let ca = |dir: &Path| std::fs::read_to_string(dir.join("ca.pem")).expect("gridctl created it");
    let old = ca(&dir);
    let new = ca(&second);
    let both = format!("{old}{new}");
    replace_files(&dir, &first, &both);
    wait_for_reload();
    assert_replicates(&cluster);
    replace_files(&dir, &second, &both);
    wait_for_reload();
    assert_replicates(&cluster);
    replace_files(&dir, &second, &new);
    wait_for_reload();
    assert_replicates(&cluster);

    // A replica that starts now trusts only the new authority. It and the two running replicas must
    // reach each other.
    cluster.kill(0);
    submit(&cluster);
    cluster.start_replica(0);
    cluster.wait_caught_up(0);
    // All of them refuse the old authority now.
    let env = raftgrid_rpc::environment("test");
    let id = cluster_id(&cluster);
    for at in [1, 2] {
        let node = cluster.replicas[at].node;
        let call_unknown_method = |of: &Path| {
            let other = if node == 2 { 3 } else { 2 };
            let channel = connect(&env, &cluster, at, &dir.join("ca.pem"), pair(&files(of, other)));
            call_unknown_method(channel, hello(&id, 9, node, 9))
                .expect_err("node 9 does not exist")
                .code()
        };
        assert_eq!(
            call_unknown_method(&first),
            RpcStatusCode::UNAVAILABLE,
            "the certificate of the old authority"
        );
        assert_eq!(
            call_unknown_method(&second),
            RpcStatusCode::FAILED_PRECONDITION,
            "a valid certificate, but not that of node 9"
        );
    }
    for at in 0..3 {
        let log = std::fs::read_to_string(cluster.log(at)).expect("it logs");
        assert!(at == 0 || log.contains("certificate replaced"), "{log}");
        assert!(!log.contains("certificate not replaced"), "{log}");
    }
}

#[test]
fn a_replica_without_tls_is_reported_in_the_logs_of_both_sides() {
    let (mut cluster, dir) = prepare(3);
    cluster.replicas[2].flags.clear();
    (0..3).for_each(|at| cluster.start_replica(at));
    cluster.leader();
    submit(&cluster);
    let wait_for_log = |at: usize, words: &str| {
        wait_for(&format!("`{words}` in the log of replica {at}"), || {
            let log = std::fs::read_to_string(cluster.log(at)).expect("it logs");
            log.lines().any(|line| line.contains(words)).then_some(())
        });
    };
    for at in 0..2 {
        wait_for_log(
            at,
            "connection refused at the handshake, reason: one end speaks TLS, the other does not",
        );
    }
    // The leader connects to the others. A follower may have no message for the replica without
    // TLS.
    let leader = cluster.leader();
    wait_for_log(leader, "peer is not reachable, reason: one end speaks TLS, the other does not");
    wait_for_log(
        2,
        "peer is not reachable, reason: the other end closes new connections; has one of the \
         two tls.cert",
    );
    // With its certificate, the replica can join the others.
    cluster.kill(2);
    cluster.replicas[2].flags = flags(&files(&dir, 3));
    cluster.start_replica(2);
    cluster.wait_caught_up(2);
}
