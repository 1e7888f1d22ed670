//! Mutual TLS: every call works with certificates, and no replica can pass for another one.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Instant;

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use grpcio::{
    CallOption, ChannelBuilder, ChannelCredentialsBuilder, Client, RpcStatusCode, WriteFlags,
};
use raftgrid_peer_rpc::PeerClients;
use raftgrid_proto::v1::*;
use raftgrid_raft_driver::{NodeId, Snapshot, SnapshotMeta, Transport};
use raftgrid_replica::ports::{CallError, Peers};
use raftgrid_rpc::channel::{Proof, channel_to};
use raftgrid_rpc::methods::{self, Rpc};
use raftgrid_rpc::sink::OpenStream;
use raftgrid_rpc::tls::{LOOK_EVERY, Tls, TlsFile, node_name};
use raftgrid_transport::Dialer;

use crate::certs::*;
use crate::ground::*;

fn clients(two: &TestPeer, node: NodeId, tls: Option<Arc<Tls>>) -> PeerClients {
    PeerClients::new(
        Dialer::new(two.env.clone(), tls),
        identity(CLUSTER, node),
        book(2, &two.address),
    )
}

fn called(clients: &PeerClients) -> Result<Vec<u8>, CallError> {
    let request = ForwardRequest { request: b"x".to_vec(), ..Default::default() };
    clients.forward(2, request, WAIT_TIMEOUT).map(|response| response.response)
}

#[test]
fn every_kind_of_call_works_with_mutual_tls() {
    let authority = Authority::new();
    let two = tls_peer(2, loaded(&authority, 2));
    let one = loaded(&authority, 1);
    let clients = clients(&two, 1, Some(one.clone()));
    assert_eq!(called(&clients), Ok(b"x".to_vec()));
    let (sender, index) = channel();
    clients.read_index(
        2,
        WAIT_TIMEOUT,
        Box::new(move |index| sender.send(index).expect("the test listens")),
    );
    assert_eq!(index.recv_timeout(WAIT_TIMEOUT), Ok(Ok(0)));
    let mut source = Sent::with_digest(vec![7; 3 << 20]);
    clients.put_fragment(2, 5, 0, &mut source).expect("durable there");
    let mut back = 0;
    let mut take = |piece: &[u8]| -> Result<(), CallError> {
        back += piece.len();
        Ok(())
    };
    clients.get_fragment(2, 5, 0, &mut take).expect("streamed");
    assert_eq!(back, 3 << 20);

    let snapshots = Arc::new(TestSnapshots::default());
    let kept = [("000001.sst".to_owned(), vec![3; 2_000_000])];
    snapshots.kept.lock().insert("at-70".to_owned(), kept.into());
    let dialer = Dialer::new(two.env.clone(), Some(one));
    let (mut transport, reports) =
        transport_with_dialer(dialer, CLUSTER, book(2, &two.address), snapshots);
    transport.send(vec![message(2, b"a message")]);
    let RaftCall::Step(received) = two.raft_calls.recv_timeout(WAIT_TIMEOUT).expect("it arrives")
    else {
        panic!("no message")
    };
    assert_eq!((&*received.data, received.from), (&b"a message"[..], 1));
    let meta = SnapshotMeta { index: 70, term: 3, ..SnapshotMeta::default() };
    let snapshot = Some(Snapshot { meta, name: "at-70".to_owned() });
    transport.send(vec![raftgrid_raft_driver::Message { snapshot, ..message(2, b"MsgSnapshot") }]);
    assert!(matches!(
        two.raft_calls.recv_timeout(WAIT_TIMEOUT),
        Ok(RaftCall::Step(message)) if message.snapshot.is_some()
    ));
    assert_eq!(reports.recv_timeout(WAIT_TIMEOUT), Ok(RaftCall::SnapshotSent(2, true)));
    assert_eq!(two.refused(), 0);
}

fn hello(from: NodeId, store: u8) -> PeerHello {
    let mut hello = PeerHello::new();
    hello.set_cluster_id(CLUSTER.to_owned());
    hello.set_from_node(from);
    hello.set_to_node(2);
    hello.set_store_uuid(vec![store; 16]);
    hello
}

/// Makes a call with a single message and returns its outcome.
fn streamed<Req: protobuf::Message, Resp: protobuf::Message + Unpin>(
    client: &Client,
    rpc: &Rpc<Req, Resp>,
    message: Req,
) -> Result<(), grpcio::Error> {
    let option = CallOption::default().timeout(WAIT_TIMEOUT);
    let (mut sender, receiver) = client.open_upload(&rpc.method, option).expect("started");
    // The call may have ended already. Its status says why.
    let _ = block_on(sender.send((message, WriteFlags::default())));
    let _ = block_on(sender.close());
    block_on(receiver).map(|_| ())
}

/// Makes each kind of call in the name of `from` and returns the outcomes.
fn each_call(
    client: &Client,
    from: NodeId,
    store: u8,
) -> Vec<(&'static str, Result<(), grpcio::Error>)> {
    let option = || CallOption::default().timeout(WAIT_TIMEOUT);
    let mut frame = RaftFrame::new();
    frame.set_hello(hello(from, store));
    frame.set_messages(vec![b"stolen".to_vec()].into());
    let chunk = SnapshotChunk { hello: Some(hello(from, store)).into(), ..Default::default() };
    let progress =
        SnapshotProgressRequest { hello: Some(hello(from, store)).into(), ..Default::default() };
    let fragment = FragmentChunk { hello: Some(hello(from, store)).into(), ..Default::default() };
    let get = GetFragmentRequest { hello: Some(hello(from, store)).into(), ..Default::default() };
    let forward = ForwardRequest { hello: Some(hello(from, store)).into(), ..Default::default() };
    let propose = ProposeRequest { hello: Some(hello(from, store)).into(), ..Default::default() };
    let read_index =
        ReadIndexRequest { hello: Some(hello(from, store)).into(), ..Default::default() };
    let got = client
        .server_streaming(&methods::PEER_GET_FRAGMENT.method, &get, option())
        .expect("started");
    vec![
        ("raft", streamed(client, &methods::PEER_RAFT, frame)),
        ("snapshot", streamed(client, &methods::PEER_SNAPSHOT, chunk)),
        (
            "progress",
            client
                .unary_call(&methods::PEER_SNAPSHOT_PROGRESS.method, &progress, option())
                .map(|_| ()),
        ),
        ("put fragment", streamed(client, &methods::PEER_PUT_FRAGMENT, fragment)),
        ("get fragment", block_on(got.try_collect::<Vec<_>>()).map(|_| ())),
        (
            "propose",
            client.unary_call(&methods::PEER_PROPOSE.method, &propose, option()).map(|_| ()),
        ),
        (
            "read index",
            client.unary_call(&methods::PEER_READ_INDEX.method, &read_index, option()).map(|_| ()),
        ),
        (
            "forward",
            client.unary_call(&methods::PEER_FORWARD.method, &forward, option()).map(|_| ()),
        ),
    ]
}

#[test]
fn no_call_accepts_the_certificate_of_another_member() {
    let authority = Authority::new();
    let two = tls_peer(2, loaded(&authority, 2));
    let three = loaded(&authority, 3);
    let proof = Some(Proof { tls: &three, node_id: 2 });
    let client = Client::new(channel_to(&two.env, &two.address, proof));
    for (kind, ended) in each_call(&client, 1, 9) {
        let Err(grpcio::Error::RpcFailure(status)) = ended else { panic!("{kind}: {ended:?}") };
        assert_eq!(
            status.code(),
            RpcStatusCode::FAILED_PRECONDITION,
            "{kind}: {}",
            status.message()
        );
        assert!(
            status.message().contains("node 1 speaks with the certificate of \"node-3.blue\""),
            "{kind}: {status:?}"
        );
    }
    assert_eq!(two.refused(), 8, "each is counted");
    assert!(two.raft_calls.try_recv().is_err(), "nothing was stepped");
    // The refused calls did not lock out node 1, because its store was not recorded.
    assert_eq!(called(&clients(&two, 1, Some(loaded(&authority, 1)))), Ok(b"x".to_vec()));
    // The certificate is valid in its own name.
    assert_eq!(called(&clients(&two, 3, Some(three))), Ok(b"x".to_vec()));
    assert!(streamed(&client, &methods::PEER_RAFT, RaftFrame::new()).is_err(), "without a hello");
    assert_eq!(two.refused(), 9);
}

/// Creates a client with the given certificate, or without one.
fn outsider(two: &TestPeer, authorities: &str, pair: Option<Pair>) -> Client {
    let mut credentials =
        ChannelCredentialsBuilder::new().root_cert(authorities.as_bytes().to_vec());
    if let Some(pair) = pair {
        credentials = credentials.cert(pair.certificate.into_bytes(), pair.key.into_bytes());
    }
    let options = ChannelBuilder::new(two.env.clone()).use_local_subchannel_pool(true);
    let options =
        options.set_credentials(credentials.build()).override_ssl_target(node_name(CLUSTER, 2));
    Client::new(options.connect(&two.address))
}

#[test]
fn a_client_without_a_valid_certificate_of_the_authority_cannot_connect() {
    let authority = Authority::new();
    let other = Authority::new();
    let two = tls_peer(2, loaded(&authority, 2));
    let plain = Client::new(raftgrid_rpc::channel(&two.env, &two.address));
    let expired = authority.sign(&node_name(CLUSTER, 1), -1);
    for (who, client) in [
        ("plain", plain),
        ("without a certificate", outsider(&two, &authority.pem, None)),
        ("of another authority", outsider(&two, &authority.pem, Some(other.member(1)))),
        ("expired", outsider(&two, &authority.pem, Some(expired))),
    ] {
        for (kind, ended) in each_call(&client, 1, 1) {
            let Err(grpcio::Error::RpcFailure(status)) = ended else {
                panic!("{who}, {kind}: {ended:?}")
            };
            assert_eq!(
                status.code(),
                RpcStatusCode::UNAVAILABLE,
                "{who}, {kind}: {}",
                status.message()
            );
        }
    }
    assert!(two.raft_calls.try_recv().is_err(), "nothing was stepped");
    assert_eq!(two.refused(), 0, "the handshakes failed before any stream began");
    // The same client is accepted with the right certificate, so the certificate made the
    // difference.
    let member = outsider(&two, &authority.pem, Some(authority.member(1)));
    let option = CallOption::default().timeout(WAIT_TIMEOUT);
    let forward = ForwardRequest { hello: Some(hello(1, 1)).into(), ..Default::default() };
    member.unary_call(&methods::PEER_FORWARD.method, &forward, option).expect("accepted");
}

#[test]
fn a_replica_sends_nothing_to_a_server_with_the_wrong_certificate() {
    let authority = Authority::new();
    let other = Authority::new();
    let one = loaded(&authority, 1);
    // Node 3 at node 2's address, a server with another authority's certificate, and one without
    // TLS.
    let peers = [tls_peer(2, loaded(&authority, 3)), tls_peer(2, loaded(&other, 2)), plain_peer(2)];
    for test_peer in &peers {
        let outcome = called(&clients(test_peer, 1, Some(one.clone())));
        assert!(matches!(outcome, Err(CallError::Unavailable(_))), "{outcome:?}");
        assert!(test_peer.raft_calls.try_recv().is_err());
    }
}

/// Waits until the certificate files have been checked again. The result does not depend on how
/// long.
fn wait_for_reload() {
    let start = Instant::now();
    while start.elapsed() <= LOOK_EVERY {
        std::thread::park_timeout(LOOK_EVERY);
    }
}

fn load(folder: &Path, pair: &Pair, authorities: &str, node: NodeId) -> Arc<Tls> {
    Tls::load(put(folder, pair, authorities), CLUSTER, node, logger()).expect("they go together")
}

#[test]
fn certificates_and_authorities_are_replaced_without_a_restart() {
    let old = Authority::new();
    let new = Authority::new();
    let here = tempfile::tempdir().expect("writable");
    let there = tempfile::tempdir().expect("writable");
    let two = tls_peer(2, load(there.path(), &old.member(2), &old.pem, 2));
    let tls = load(here.path(), &old.member(1), &old.pem, 1);
    let clients = clients(&two, 1, Some(tls.clone()));
    assert!(called(&clients).is_ok());
    assert_eq!(tls.generation(), 1);

    // First all replicas trust both authorities, then they use the new certificates, then they drop
    // the old authority.
    let both = format!("{}{}", old.pem, new.pem);
    let mut generation = 1;
    for (by, authorities) in [(&old, &both), (&new, &both), (&new, &new.pem)] {
        put(there.path(), &by.member(2), authorities);
        put(here.path(), &by.member(1), authorities);
        wait_for_reload();
        assert!(called(&clients).is_ok(), "calls work during the exchange");
        generation += 1;
        assert_eq!(tls.generation(), generation);
    }
    // If a client with an old certificate is refused, the new files are in use.
    let left = outsider(&two, &both, Some(old.member(3)));
    let kinds = each_call(&left, 3, 3);
    assert!(kinds.iter().all(|(_, ended)| ended.is_err()), "{kinds:?}");
    let joined = outsider(&two, &new.pem, Some(new.member(3)));
    let (_, ended) = each_call(&joined, 3, 3).pop().expect("there are six");
    assert!(ended.is_ok(), "{ended:?}");
}

#[test]
fn unusable_files_do_not_replace_loaded_ones() {
    let authority = Authority::new();
    let other = Authority::new();
    let folder = tempfile::tempdir().expect("writable");
    let good = authority.member(1);
    let tls = load(folder.path(), &good, &authority.pem, 1);
    let fresh = authority.member(1);
    for (certificate, key, authorities) in [
        // Half of an exchange.
        (fresh.certificate.as_str(), good.key.as_str(), authority.pem.as_str()),
        ("", &fresh.key, &authority.pem),
        (&fresh.certificate, "-----BEGIN PRIVATE KEY-----\n", &authority.pem),
        (&fresh.certificate, &fresh.key, "\0"),
        (&fresh.certificate, &fresh.key, &other.pem),
        (&authority.sign(&node_name(CLUSTER, 1), -1).certificate, &fresh.key, &authority.pem),
    ] {
        put(
            folder.path(),
            &Pair { certificate: certificate.to_owned(), key: key.to_owned() },
            authorities,
        );
        wait_for_reload();
        assert_eq!(tls.generation(), 1);
    }
    put(folder.path(), &fresh, &authority.pem);
    wait_for_reload();
    assert_eq!(tls.generation(), 2, "complete files are loaded");
}

#[test]
fn a_replica_does_not_start_with_invalid_files_and_names_the_file() {
    let authority = Authority::new();
    let other = Authority::new();
    let folder = tempfile::tempdir().expect("writable");
    let good = authority.member(1);
    let refused = |pair: &Pair, authorities: &str, node| {
        let error = Tls::load(put(folder.path(), pair, authorities), CLUSTER, node, logger())
            .expect_err("refused");
        assert!(!error.to_string().contains('\n'), "{error}");
        (error.file, error.cause)
    };
    let mixed = Pair { key: authority.member(1).key, ..good.clone() };
    let no_key = Pair { key: good.certificate.clone(), ..good.clone() };
    let no_certificate = Pair { certificate: String::new(), ..good.clone() };
    let ca = authority.pem.as_str();
    for ((file, cause), expected, words) in [
        (refused(&mixed, ca, 1), TlsFile::Key, "not the key of the certificate"),
        (refused(&no_key, ca, 1), TlsFile::Key, "no private key"),
        (refused(&no_certificate, ca, 1), TlsFile::Certificate, "no certificate"),
        (refused(&good, "nothing", 1), TlsFile::Authorities, "no certificate"),
        (refused(&good, &other.pem, 1), TlsFile::Certificate, "none of the authorities"),
        (
            refused(&good, ca, 2),
            TlsFile::Certificate,
            "this replica is node-2.blue, and the certificate is for node-1.blue",
        ),
        (refused(&authority.sign("node-1.red", 9), ca, 1), TlsFile::Certificate, "node-1.red"),
        (
            refused(&authority.sign("node-1.blue", -3), ca, 1),
            TlsFile::Certificate,
            "it expired 3 days",
        ),
        (
            refused(&authority.sign("node-1.blue", 1_000), ca, 1),
            TlsFile::Certificate,
            "not valid yet",
        ),
    ] {
        assert!(file == expected && cause.to_string().contains(words), "{file:?}: {cause}");
    }
    let files = put(folder.path(), &good, ca);
    std::fs::remove_file(&files.key).expect("it is there");
    let error = Tls::load(files, CLUSTER, 1, logger()).expect_err("refused");
    assert_eq!(error.file, TlsFile::Key);
    assert!(error.to_string().contains("node-key.pem"), "{error}");
}
