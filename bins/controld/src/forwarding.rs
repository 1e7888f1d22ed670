//! Serves the calls that other replicas forward to this one: whole API calls, proposals and read
//! indexes.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use raftgrid_api::Forwarded;
use raftgrid_peer_rpc::Forwarding;
use raftgrid_proto::v1::{CommandBatch, CommandReply, ForwardRequest, ForwardResponse};
use raftgrid_replica::ports::Callback;
use raftgrid_replica::{Proposals, Replica};

pub(crate) struct ForwardingTarget {
    /// Serves unary API calls.
    pub api: Forwarded,
    /// Serves proposals.
    pub proposals: Arc<Proposals>,
    /// Serves read indexes.
    pub replica: Arc<Replica>,
}

impl Forwarding for ForwardingTarget {
    fn propose(&self, batch: CommandBatch, done: Callback<Vec<CommandReply>>) {
        self.proposals.propose_forwarded(batch, done);
    }

    fn read_index(&self, done: Callback<u64>) {
        self.replica.read_index(done);
    }

    fn call(
        &self,
        request: ForwardRequest,
    ) -> Pin<Box<dyn Future<Output = ForwardResponse> + Send>> {
        self.api.call(request)
    }
}
