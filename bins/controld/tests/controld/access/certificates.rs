//! TLS on the client port: wrong clients, false servers, and files that change.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raftgrid_client::AccessFile;
use raftgrid_proto::v1::{StatsRequest, WhoamiRequest, WhoamiResponse};
use raftgrid_rpc::grpcio::{RpcContext, UnarySink};
use raftgrid_rpc::methods::{CLUSTER_STATS, WHOAMI};
use raftgrid_rpc::serve::{BUFFER_BYTES_MAX, Handlers, listen_with};
use raftgrid_rpc::tls::{Tls, Trust};

use super::caller::{Caller, OK, UNAVAILABLE};
use super::secured::Secured;
use crate::harness::certs::{CLUSTER, create_for_clients, files};
use crate::harness::{WAIT_TIMEOUT, program, spawn, wait_for};

#[test]
fn a_client_needs_the_current_authority_and_the_name_of_the_cluster() {
    let secured = Secured::single();
    let token = secured.submitter("a/anna");
    let dir = secured.cluster.dir.path();
    let whoami = |trust: Option<&Trust>| {
        Caller::connect(&secured.cluster.replicas[0].client, trust).with(&token).whoami()
    };
    let next = create_for_clients(&dir.join("next"), 1);
    let other_name = Trust::new("other", secured.trust.authorities()).expect("it is PEM");
    assert_eq!([Some(&next), Some(&other_name), None].map(whoami), [UNAVAILABLE; 3]);

    let used = files(&dir.join("certs"), 1);
    let new = files(&dir.join("next"), 1);
    let certificate = std::fs::read(&new.certificate).expect("it exists");
    std::fs::write(&used.certificate, &certificate[..certificate.len() / 2]).expect("writable");
    wait_for("the replica to notice half a file", || {
        let log = std::fs::read_to_string(secured.cluster.log(0)).expect("it logs");
        assert_eq!(whoami(Some(&secured.trust)), OK);
        log.contains("certificate not replaced").then_some(())
    });
    let stats = secured
        .admin
        .call(&CLUSTER_STATS, &StatsRequest::new(), WAIT_TIMEOUT)
        .expect("an admin may");
    let refused = stats
        .get_stats()
        .iter()
        .find(|stat| stat.name == "raftgrid_peer_certificate_refused_state");
    assert!(refused.is_some_and(|stat| stat.value > 0.0), "{refused:?}");

    for (from, to) in [
        (new.certificate, used.certificate),
        (new.key, used.key),
        (new.authorities, used.authorities),
    ] {
        std::fs::copy(from, to).expect("writable");
    }
    wait_for("the new certificate", || (whoami(Some(&next)) == OK).then_some(()));
    assert_eq!(whoami(Some(&secured.trust)), UNAVAILABLE);
}

#[test]
fn a_running_worker_takes_over_a_new_authority() {
    let secured = Secured::single();
    let dir = secured.cluster.dir.path();
    let trust = Some(create_for_clients(&dir.join("other"), 1));
    let token = Some(secured.invitation(1));
    let join = AccessFile {
        endpoints: secured.cluster.endpoints(),
        trust,
        token,
        ..AccessFile::default()
    };
    std::fs::write(dir.join("join.json"), join.to_json()).expect("writable");
    let mut command = Command::new(program("workerd"));
    command
        .args("--node-id w --dir w --preset local --http-addr off --join join.json".split(' '))
        .current_dir(dir);
    let _worker = spawn(&mut command, &dir.join("w.log"));

    // With the authority of its join file, it reaches no replica.
    let path = dir.join("w/identity.json");
    let text = wait_for("the identity", || std::fs::read_to_string(&path).ok());
    let mut identity: serde_json::Value = serde_json::from_str(&text).expect("it is JSON");
    identity["ca"] = secured.trust.authorities().into();
    std::fs::write(&path, identity.to_string()).expect("writable");
    wait_for("the worker", || secured.admin.list_nodes().ok().filter(|nodes| !nodes.is_empty()));
}

#[test]
fn a_false_server_gets_no_call_and_so_no_token() {
    let secured = Secured::single();
    let dir = secured.cluster.dir.path().join("false");
    let false_trust = create_for_clients(&dir, 1);
    let tls = Tls::load_for_clients(files(&dir, 1), CLUSTER, 1, raftgrid_telemetry::silent())
        .expect("they fit");
    let env = raftgrid_rpc::environment("false");
    let calls = Arc::new(AtomicUsize::new(0));
    // The server has the right name from another authority, or no TLS.
    for (tls, trust) in [(Some(&tls), Some(&false_trust)), (None, None)] {
        let counted = calls.clone();
        let count =
            move |ctx: RpcContext<'_>, _: WhoamiRequest, sink: UnarySink<WhoamiResponse>| {
                counted.fetch_add(1, Ordering::SeqCst);
                ctx.spawn(async move {
                    let _ = sink.success(WhoamiResponse::new()).await;
                });
            };
        let services = vec![Handlers::new().unary(&WHOAMI, count).build()];
        let (_server, port) = listen_with(&env, "127.0.0.1:0", services, 10, BUFFER_BYTES_MAX, tls)
            .expect("it listens");
        let address = format!("127.0.0.1:{port}");
        assert_eq!(
            Caller::connect(&address, trust).whoami(),
            OK,
            "a client that trusts it gets through"
        );

        // A client does this with a hint that names the leader.
        secured.admin.prefer(&address);
        secured.admin.whoami().expect("the client goes on to the replica");
        assert_eq!(calls.swap(0, Ordering::SeqCst), 1);
    }
}
