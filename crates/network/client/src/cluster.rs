//! State and members of the cluster.

use std::time::Duration;

use futures::executor::block_on;
use futures::future::join_all;
use raftgrid_proto::v1::*;
use raftgrid_rpc::answer::ask;
use raftgrid_rpc::methods::{CLUSTER_MEMBERS, CLUSTER_STATE};

use crate::call::Client;
use crate::error::ClientError;
use crate::limits::STATE_TIMEOUT;

impl Client {
    /// Returns the state of one replica, from its own memory.
    pub fn cluster_state(&self, endpoint: &str) -> Result<StateResponse, ClientError> {
        self.call_on(endpoint, &CLUSTER_STATE, &StateRequest::new(), self.state_timeout())
    }

    /// Returns the state of each known replica. Asks all of them at once, and prefers the leader
    /// from now on.
    pub fn cluster_states(&self) -> Vec<(String, Result<StateResponse, ClientError>)> {
        let request = StateRequest::new();
        let calls = self.endpoints().into_iter().map(|endpoint| async {
            let option = self.call_option(&endpoint, self.state_timeout());
            let call = async {
                ask(&self.stub(&endpoint), &CLUSTER_STATE.method, &request, option)?.await
            };
            let result = call.await.map_err(|error| ClientError::from_rpc(&endpoint, error));
            (endpoint, result)
        });
        let states = block_on(join_all(calls));
        let leader = states
            .iter()
            .filter_map(|(endpoint, state)| state.as_ref().ok().map(|state| (endpoint, state)))
            .filter(|(_, state)| state.get_role() == "leader")
            .max_by_key(|(_, state)| state.get_term());
        if let Some((endpoint, _)) = leader {
            self.prefer(endpoint);
        }
        states
    }

    /// Returns the replicas, both voters and learners.
    pub fn members(&self) -> Result<Vec<Member>, ClientError> {
        let mut response =
            self.call(&CLUSTER_MEMBERS, &MembersRequest::new(), self.config().timeout)?;
        Ok(response.take_members().into_vec())
    }

    fn state_timeout(&self) -> Duration {
        self.config().timeout.min(STATE_TIMEOUT)
    }
}
