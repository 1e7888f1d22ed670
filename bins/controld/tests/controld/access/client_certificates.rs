//! Clients that log in with a certificate.

use raftgrid_proto::etcd;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{ETCD_ALARM, ETCD_MEMBER_LIST, ETCD_PUT, JOIN, PEER_FORWARD, WHOAMI};
use raftgrid_rpc::tls::{Fingerprint, TlsFiles};

use super::caller::{Caller, DENIED, OK, UNAUTHENTICATED, UNAVAILABLE};
use super::secured::{Secured, admin_file};
use crate::harness::certs::{create_clients, files};
use crate::harness::{Cluster, wait_for};

fn start_with_clients<const N: usize>(names: [&str; N]) -> (Secured, [TlsFiles; N]) {
    let mut cluster = Cluster::prepare(1, &[]);
    let clients = create_clients(&cluster.dir.path().join("clients"), names);
    cluster.replicas[0]
        .flags
        .extend(["--tls-client-ca".to_owned(), clients[0].authorities.display().to_string()]);
    (Secured::start(cluster), clients)
}

fn connect(secured: &Secured, own: &TlsFiles) -> Caller {
    Caller::with_certificate(&secured.cluster.replicas[0].client, &secured.trust, own)
}

fn fingerprint(own: &TlsFiles) -> Fingerprint {
    Fingerprint::of_pem(&std::fs::read(&own.certificate).expect("it exists")).expect("it is PEM")
}

#[test]
fn a_certificate_is_the_user_that_an_admin_gives_it_until_it_is_revoked() {
    let (secured, [own, same_name]) = start_with_clients(["anna", "anna"]);
    let anna = connect(&secured, &own);
    let unknown = anna
        .call(&ETCD_PUT.method, message!(etcd::PutRequest { key: "k" }))
        .expect_err("it has no user");
    assert!(unknown.message().contains("gridctl user add --certificate"), "{unknown}");

    let [access, certificate] =
        [&admin_file(&secured.cluster, 0), &own.certificate].map(|it| it.display().to_string());
    let add = [
        "user",
        "add",
        "anna",
        "--group=a",
        "--role=submitter",
        "--certificate",
        &certificate,
        "--access",
        &access,
    ];
    let (code, _, errors) = secured.cluster.gridctl(&add);
    assert_eq!(code, 0, "{errors}");
    let principal = |caller: &Caller| {
        caller
            .call(&WHOAMI.method, WhoamiRequest::new())
            .expect("known")
            .expect("answered")
            .take_identity()
            .principal
    };
    assert_eq!(
        [principal(&anna), principal(&anna.with(&secured.submitter("b/bob")))],
        ["a/anna", "b/bob"]
    );
    let put = |key: &str| anna.code(&ETCD_PUT, message!(etcd::PutRequest { key: key }));
    assert_eq!([put("groups/a/k"), put("groups/b/k")], [OK, DENIED]);
    assert_eq!(
        anna.code(&ETCD_ALARM, etcd::AlarmRequest::new()),
        OK,
        "etcdctl endpoint health needs it"
    );
    assert_eq!(
        [connect(&secured, &same_name).whoami(), secured.connect(0).whoami()],
        [UNAUTHENTICATED; 2]
    );

    secured
        .admin
        .revoke_token(&raftgrid_rpc::token::certificate_id(&fingerprint(&own)))
        .expect("an admin revokes");
    assert_eq!(put("groups/a/k"), UNAUTHENTICATED);
}

#[test]
fn certificates_of_clients_and_replicas_count_only_on_their_own_ports() {
    let (secured, [false_replica]) = start_with_clients(["node-1.test"]);
    let replica = files(&secured.cluster.dir.path().join("certs"), 1);
    secured
        .admin
        .add_certificate(fingerprint(&replica), "a/admin", AccessRole::ROLE_ADMIN, 0)
        .expect("it is added");
    assert_eq!(
        connect(&secured, &replica).whoami(),
        UNAVAILABLE,
        "no authority of clients has signed it"
    );

    let at_raft_port = |own| {
        let caller =
            Caller::with_certificate(&secured.cluster.replicas[0].raft, &secured.trust, own);
        caller.code(&PEER_FORWARD, ForwardRequest::new())
    };
    assert_eq!(at_raft_port(&false_replica), UNAVAILABLE);
    assert_ne!(at_raft_port(&replica), UNAVAILABLE);

    // A worker chooses what the cluster stores for it.
    let join = message!(JoinRequest { node_id: "w", token_sha256: fingerprint(&false_replica).0 });
    assert_eq!(secured.caller(&secured.invitation(1)).code(&JOIN, join), OK);
    assert_eq!(connect(&secured, &false_replica).whoami(), UNAUTHENTICATED);
}

#[test]
fn members_with_tls_have_https_addresses() {
    let secured = Secured::single();
    let caller = secured.caller(&secured.submitter("a/anna"));
    let replica = &secured.cluster.replicas[0];
    let member = wait_for("the member's addresses", || {
        let mut list =
            caller.call(&ETCD_MEMBER_LIST.method, etcd::MemberListRequest::new()).ok()??;
        list.members.pop().filter(|member| !member.clientURLs.is_empty())
    });
    let wanted = [format!("https://{}", replica.client), format!("https://{}", replica.raft)];
    assert_eq!([member.clientURLs.join(" "), member.peerURLs.join(" ")], wanted);
}
