//! Rare calls of the etcd API: users, alarms, promotions and transfers of leadership.

use raftgrid_proto::etcd::*;
use raftgrid_proto::v1::ChangeMemberRequest;
use raftgrid_rpc::answer::ask_now;
use raftgrid_rpc::grpcio::{CallOption, Client as Stub, Error, RpcStatusCode as Code};
use raftgrid_rpc::methods::{self, Rpc};

use crate::etcd::{put, retried};
use crate::harness::{Cluster, WAIT_TIMEOUT, wait_for};

/// Returns the message with which a call fails. Repeats the call while the replica is busy.
fn refusal<Req, Resp: Send + 'static>(
    client: &Stub,
    rpc: &Rpc<Req, Resp>,
    request: &Req,
    code: Code,
) -> String {
    let status = wait_for("a refusal", || {
        let answer =
            ask_now(client, &rpc.method, request, CallOption::default().timeout(WAIT_TIMEOUT));
        let Err(Error::RpcFailure(status)) = answer else {
            panic!("{} was not refused", rpc.method.name)
        };
        let busy = [Code::UNAVAILABLE, Code::RESOURCE_EXHAUSTED].contains(&status.code());
        (!busy).then_some(status)
    });
    assert_eq!(status.code(), code, "{}", status.message());
    status.message().to_owned()
}

fn transfer(node: u64) -> MoveLeaderRequest {
    MoveLeaderRequest { targetID: node, ..MoveLeaderRequest::default() }
}

/// Makes the replica the leader. Tries again if an election interferes.
pub fn move_leader(cluster: &Cluster, to: usize) {
    let clients = cluster.stubs();
    wait_for("the chosen leader", || {
        retried(&clients, &methods::ETCD_MOVE_LEADER, &transfer(cluster.replicas[to].node));
        (cluster.leader() == to).then_some(())
    });
}

#[test]
fn leadership_moves_to_each_voter() {
    let cluster = Cluster::start_steady(3, &[]);
    (0..3).for_each(|to| move_leader(&cluster, to));
}

#[test]
fn promotions_and_transfers_are_refused_as_in_etcd() {
    let mut cluster = Cluster::start(1, &["--bootstrap"]);
    let client = cluster.stub(0);
    let learner = cluster.add_joiner();
    // It never starts, so it never catches up.
    cluster.add_learner(learner);
    wait_for("the learner", || (cluster.members().len() == 2).then_some(()));
    for (node, code, message) in [
        (1, Code::FAILED_PRECONDITION, "etcdserver: can only promote a learner member"),
        (
            2,
            Code::FAILED_PRECONDITION,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        (3, Code::NOT_FOUND, "etcdserver: member not found"),
    ] {
        let request = MemberPromoteRequest { ID: node, ..MemberPromoteRequest::default() };
        assert_eq!(refusal(&client, &methods::ETCD_MEMBER_PROMOTE, &request, code), message);
    }
    for node in [0, 2, 3] {
        let message = refusal(
            &client,
            &methods::ETCD_MOVE_LEADER,
            &transfer(node),
            Code::FAILED_PRECONDITION,
        );
        assert_eq!(message, "etcdserver: bad leader transferee");
    }
    // The leader itself is a valid target.
    retried(&[client], &methods::ETCD_MOVE_LEADER, &transfer(1));
}

#[test]
fn a_learner_that_has_caught_up_is_promoted() {
    let cluster = Cluster::start_steady(3, &[]);
    let option = || CallOption::default().timeout(WAIT_TIMEOUT);
    // The leader promotes a new learner by itself, but not a voter that it has demoted.
    let (node_id, promoted) = wait_for("a promotion", || {
        let leader = cluster.leader();
        let client = cluster.stub(leader);
        let node_id = cluster.replicas[(leader + 1) % 3].node;
        let demote = ChangeMemberRequest { node_id, ..ChangeMemberRequest::default() };
        // It fails if an earlier attempt has demoted the replica.
        let _ = ask_now(&client, &methods::CLUSTER_DEMOTE_VOTER.method, &demote, option());
        let promote = MemberPromoteRequest { ID: node_id, ..MemberPromoteRequest::default() };
        Some((
            node_id,
            ask_now(&client, &methods::ETCD_MEMBER_PROMOTE.method, &promote, option()).ok()?,
        ))
    });
    assert!(promoted.members.iter().any(|member| member.ID == node_id), "{promoted:?}");
    cluster.wait_for_voters(&[1, 2, 3]);
}

#[test]
fn authentication_is_off() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let clients = cluster.stubs();
    assert!(!retried(&clients, &methods::ETCD_AUTH_STATUS, &AuthStatusRequest::new()).enabled);
    assert!(
        retried(&clients, &methods::ETCD_USER_LIST, &AuthUserListRequest::new()).users.is_empty()
    );
    assert!(
        retried(&clients, &methods::ETCD_ROLE_LIST, &AuthRoleListRequest::new()).roles.is_empty()
    );
    // After exactly this answer, a client with a password continues without a token.
    let login = AuthenticateRequest::new();
    let message =
        refusal(&clients[0], &methods::ETCD_AUTHENTICATE, &login, Code::FAILED_PRECONDITION);
    assert_eq!(message, "etcdserver: authentication is not enabled");
}

#[test]
fn alarms_and_defragmentation_change_nothing() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let clients = cluster.stubs();
    let alarm =
        |action| AlarmRequest { action, alarm: AlarmType::NOSPACE, ..AlarmRequest::default() };
    refusal(
        &clients[0],
        &methods::ETCD_ALARM,
        &alarm(AlarmRequest_AlarmAction::ACTIVATE),
        Code::INVALID_ARGUMENT,
    );
    let revision = retried(&clients, &methods::ETCD_PUT, &put("k", "old", 0)).get_header().revision;
    retried(&clients, &methods::ETCD_PUT, &put("k", "new", 0));
    for action in [AlarmRequest_AlarmAction::GET, AlarmRequest_AlarmAction::DEACTIVATE] {
        assert!(retried(&clients, &methods::ETCD_ALARM, &alarm(action)).alarms.is_empty());
    }
    retried(&clients, &methods::ETCD_DEFRAGMENT, &DefragmentRequest::new());
    let range = RangeRequest { key: b"k".to_vec(), revision, ..RangeRequest::default() };
    assert_eq!(retried(&clients, &methods::ETCD_RANGE, &range).kvs[0].value, b"old");
}

#[test]
fn proclaim_and_resign_need_the_key_of_the_winner() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let client = cluster.stub(0);
    let wanted = "\"leader\" field must be provided";
    assert_eq!(
        refusal(&client, &methods::ETCD_PROCLAIM, &ProclaimRequest::new(), Code::UNKNOWN),
        wanted
    );
    assert_eq!(
        refusal(&client, &methods::ETCD_RESIGN, &ResignRequest::new(), Code::UNKNOWN),
        wanted
    );
}
