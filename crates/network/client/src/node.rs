use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{CLEAR_GPU_FAULTS, DRAIN_NODE, LIST_NODES, SET_MAINTENANCE};

use crate::call::Client;
use crate::error::ClientError;

impl Client {
    /// Returns all nodes, by id. They are read page by page, so a node that registers meanwhile may
    /// be missing.
    pub fn list_nodes(&self) -> Result<Vec<Node>, ClientError> {
        let mut nodes = Vec::new();
        let mut request = ListNodesRequest::new();
        loop {
            let mut response = self.call(&LIST_NODES, &request, self.config().timeout)?;
            nodes.extend(response.take_nodes().into_iter());
            if response.get_next_page_token().is_empty() {
                return Ok(nodes);
            }
            request.set_page_token(response.take_next_page_token());
        }
    }

    /// Cordons or drains a node, or lets it take tasks again. Returns the changed node.
    pub fn set_node_eligibility(
        &self,
        node_id: &str,
        eligibility: Eligibility,
    ) -> Result<Node, ClientError> {
        let request =
            DrainNodeRequest { node_id: node_id.to_owned(), eligibility, ..Default::default() };
        Ok(self.call(&DRAIN_NODE, &request, self.config().timeout)?.take_node())
    }

    /// Forgets the faults of a node's GPUs. One that the driver still reports comes back.
    pub fn clear_gpu_faults(&self, node_id: &str) -> Result<Node, ClientError> {
        let request = ClearGpuFaultsRequest { node_id: node_id.to_owned(), ..Default::default() };
        Ok(self.call(&CLEAR_GPU_FAULTS, &request, self.config().timeout)?.take_node())
    }

    /// Starts the maintenance of a node, which drains it, or ends it if `off` is set. It ends by
    /// itself after `for_ms` milliseconds, or never if that is 0.
    pub fn set_maintenance(
        &self,
        node_id: &str,
        for_ms: u64,
        off: bool,
    ) -> Result<Node, ClientError> {
        let request = SetMaintenanceRequest {
            node_id: node_id.to_owned(),
            for_ms,
            off,
            ..Default::default()
        };
        Ok(self.call(&SET_MAINTENANCE, &request, self.config().timeout)?.take_node())
    }
}
