//! The question whether a cluster was continued without this replica, by a recovery or a restore.
//!
//! The log of such a cluster starts far above all earlier ones. So of two related clusters, the one
//! with the higher index is the successor.

use grpcio::{CallOption, Client};
use raftgrid_grpc::answer::ask_now;
use raftgrid_raft_driver::{Index, NodeId};
use raftgrid_transport_proto::CheckBootstrapRequest;

use crate::dialer::Dialer;
use crate::handshake::Identity;
use crate::limits::BOOTSTRAP_ANSWER_TIMEOUT;
use crate::methods::PEER_CHECK_BOOTSTRAP;

/// Returns whether the `member` with this address now belongs to a successor of the cluster of
/// `own`. `last_index` is the end of the own log. Returns false if it doesn't answer. Blocks.
pub fn is_in_successor(
    dialer: &Dialer,
    own: &Identity,
    last_index: Index,
    (member, address): (NodeId, &str),
) -> bool {
    let mut request = CheckBootstrapRequest::new();
    request.set_hello(own.hello(member));
    let client = Client::new(dialer.channel(member, address));
    let option = CallOption::default().timeout(BOOTSTRAP_ANSWER_TIMEOUT);
    ask_now(&client, &PEER_CHECK_BOOTSTRAP, &request, option)
        .is_ok_and(|answer| !answer.related_cluster_id.is_empty() && answer.last_index > last_index)
}
