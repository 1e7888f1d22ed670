//! Replicas that lag, have no quorum, or have restarted.

use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{CLUSTER_STATS, KV_ADD, REPORT_TASK_RESULT};

use super::caller::{OK, PRECONDITION, UNAUTHENTICATED, UNAVAILABLE};
use super::relay::Relay;
use super::secured::{Secured, admin_file, host_token, put};
use crate::harness::{Cluster, wait_for};

#[test]
fn old_tokens_change_nothing_at_a_replica_that_lags_or_has_restarted() {
    let mut cluster = Cluster::prepare(3, &[]);
    let mut relays = Vec::new();
    let mut peers = Vec::new();
    for replica in &cluster.replicas {
        let raft = replica.raft.clone();
        let relay = Relay::start(move || TcpStream::connect(&raft).ok());
        peers.push(format!("{}={}/{}", replica.node, relay.address, replica.client));
        relays.push(relay);
    }
    cluster.peers = peers.join(",");
    let mut secured = Secured::start(cluster);
    write_at_a_lagging_follower(&secured, &relays[secured.follower()]);
    use_the_admin_file(&mut secured);
}

/// `to_follower` carries the leader's entries. The follower's own calls still reach the leader.
fn write_at_a_lagging_follower(secured: &Secured, to_follower: &Relay) {
    let token = secured.submitter("shared/sam");
    let running = secured.run_task(&token);
    let worker = secured.caller(&running.worker_token);
    let follower = secured.connect(secured.follower());
    let user = follower.with(&token);
    let task = follower.with(&running.task_token);
    assert_eq!([user.code(&KV_ADD, put("early")), task.code(&KV_ADD, put("early"))], [OK; 2]);

    to_follower.pause(true);
    secured.admin.revoke_token(&token.id()).expect("two replicas are a quorum");
    let mut report =
        message!(ReportTaskResultRequest { task_id: &running.task_id, lease_epoch: running.epoch });
    report.set_final_status(TaskStatus::COMPLETED);
    assert_eq!(worker.code(&REPORT_TASK_RESULT, report), OK);
    assert_eq!([user.whoami(), task.whoami()], [OK; 2], "the follower lags");
    // The code is another if the follower has given up on its leader by now.
    let codes = [user.code(&KV_ADD, put("late")), task.code(&KV_ADD, put("late"))];
    assert!(!codes.contains(&OK), "{codes:?}");

    to_follower.pause(false);
    wait_for("the follower", || {
        ([user.whoami(), task.whoami()] == [UNAUTHENTICATED, PRECONDITION]).then_some(())
    });
    assert_eq!(worker.with(&running.task_token).whoami(), PRECONDITION);
    assert_eq!(secured.admin.kv_get("late").expect("an admin reads"), None);
}

fn use_the_admin_file(secured: &mut Secured) {
    let mode =
        std::fs::metadata(admin_file(&secured.cluster, 0)).expect("it exists").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let old = host_token(&secured.cluster, 0).expect("it has a token");
    assert_eq!(
        secured.connect(1).with(&old).whoami(),
        UNAVAILABLE,
        "another replica doesn't know it"
    );

    (0..3).for_each(|at| secured.cluster.kill(at));
    secured.cluster.start_replica(0);
    let caller = secured.connect(0);
    wait_for("the new file to work without a quorum", || {
        let admin = caller.with(&host_token(&secured.cluster, 0)?);
        (admin.code(&CLUSTER_STATS, StatsRequest::new()) == OK).then_some(())
    });
    let refused = caller
        .with(&old)
        .call(&CLUSTER_STATS.method, StatsRequest::new())
        .expect_err("it has ended");
    assert!(refused.message().contains("admin.json"), "{refused}");
}
