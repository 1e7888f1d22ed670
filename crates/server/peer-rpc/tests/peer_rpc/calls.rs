use std::sync::mpsc::channel;

use raftgrid_peer_rpc::PeerClients;
use raftgrid_proto::v1::{Command, CommandBatch, CommandReply, ForwardRequest};
use raftgrid_replica::ports::{CallError, Peers};

use crate::ground::*;

/// Proposes a batch of two commands at node 2 and returns the positions in the replies.
fn propose(clients: &PeerClients) -> Result<Vec<u64>, CallError> {
    let (sender, answer) = channel();
    let batch =
        CommandBatch { commands: vec![Command::new(); 2].into(), ..CommandBatch::default() };
    let done = move |replies: Result<Vec<CommandReply>, _>| {
        sender.send(replies).expect("the test listens")
    };
    clients.propose(2, batch, WAIT_TIMEOUT, Box::new(done));
    let replies = answer.recv_timeout(WAIT_TIMEOUT).expect("the callback was called")?;
    Ok(replies.iter().map(|reply| reply.position).collect())
}

fn proposed(echo: Echo, cluster: &str) -> Result<Vec<u64>, CallError> {
    let two = test_peer("blue", 2, 0, TestSnapshots::default(), echo);
    propose(&PeerClients::new(two.env.clone(), identity(cluster, 1), book(2, &two.address)))
}

#[test]
fn a_forwarded_call_arrives_with_its_path_and_request() {
    let two = plain_peer(2);
    let clients = PeerClients::new(two.env.clone(), identity("blue", 1), book(2, &two.address));
    let mut request = ForwardRequest::new();
    request.set_method("/raftgrid.v1.TaskService/SubmitTask".to_owned());
    request.set_request(b"request ".to_vec());
    let response = clients.forward(2, request, WAIT_TIMEOUT).expect("served");
    assert_eq!(response.response, b"request /raftgrid.v1.TaskService/SubmitTask");
}

#[test]
fn a_proposal_has_one_reply_for_each_command() {
    assert_eq!(proposed(Echo(Ok(7)), "blue"), Ok(vec![7, 7]));
}

#[test]
fn the_error_of_a_proposal_is_returned_unchanged() {
    for error in [
        CallError::NotLeader { leader: 3 },
        CallError::Busy("this replica has too much to do".to_owned()),
        CallError::Unknown,
        CallError::Invalid("task_type: is empty".to_owned()),
        CallError::StaleLease("the lease was closed".to_owned()),
    ] {
        assert_eq!(proposed(Echo(Err(error.clone())), "blue"), Err(error));
    }
}

#[test]
fn a_proposal_of_another_cluster_is_refused() {
    let refused = proposed(Echo(Ok(0)), "red");
    assert!(
        matches!(&refused, Err(CallError::Precondition(why)) if why.contains("\"red\"")),
        "{refused:?}"
    );
}

#[test]
fn a_call_to_an_unreachable_or_unknown_peer_is_unavailable() {
    let env = raftgrid_rpc::environment("sender");
    let clients = PeerClients::new(env, identity("blue", 1), book(2, "127.0.0.1:1"));
    for node in [2, 9] {
        let answer = clients.forward(node, ForwardRequest::new(), WAIT_TIMEOUT);
        assert!(matches!(answer, Err(CallError::Unavailable(_))), "{node}: {answer:?}");
    }
    let answer = propose(&clients);
    assert!(matches!(answer, Err(CallError::Unavailable(_))), "{answer:?}");
}

/// Asks node 2 for a read index.
fn ask(clients: &PeerClients) -> Result<u64, CallError> {
    let (sender, answer) = channel();
    clients.read_index(
        2,
        WAIT_TIMEOUT,
        Box::new(move |index| sender.send(index).expect("the test listens")),
    );
    answer.recv_timeout(WAIT_TIMEOUT).expect("the callback was called")
}

#[test]
fn a_read_index_or_its_error_is_returned_unchanged() {
    let asked = |echo| {
        let two = test_peer("blue", 2, 0, TestSnapshots::default(), echo);
        ask(&PeerClients::new(two.env.clone(), identity("blue", 1), book(2, &two.address)))
    };
    assert_eq!(asked(Echo(Ok(7))), Ok(7));
    for error in [
        CallError::NotLeader { leader: 3 },
        CallError::Busy("too many reads are waiting".to_owned()),
    ] {
        assert_eq!(asked(Echo(Err(error.clone()))), Err(error));
    }
}

#[test]
fn a_read_index_from_an_unreachable_or_unknown_peer_fails() {
    let env = raftgrid_rpc::environment("asker");
    let refused = ask(&PeerClients::new(env.clone(), identity("blue", 1), book(2, "127.0.0.1:1")));
    assert!(matches!(refused, Err(CallError::Unavailable(_) | CallError::Unknown)), "{refused:?}");
    let unknown = ask(&PeerClients::new(env, identity("blue", 1), book(3, "127.0.0.1:1")));
    assert!(matches!(unknown, Err(CallError::Unavailable(_))), "{unknown:?}");
}
