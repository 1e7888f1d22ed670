//! Spreads reads of keys over the replicas, and sends writes of keys to the leader.
//!
//! While keys are in use, a thread probes the replicas from time to time. A replica gets reads from
//! a successful probe until its next failure. So only probes keep waiting for a replica that hangs.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use raftgrid_proto::groups::{group_of, key_prefix};
use raftgrid_proto::v1::{
    Consistency, GetRequest, MembersRequest, StateRequest, StateResponse, WhoamiRequest,
};
use raftgrid_rpc::methods::{CLUSTER_MEMBERS, CLUSTER_STATE, KV_GET, WHOAMI};

use crate::call::Client;
use crate::error::ClientError;
use crate::limits::{ENDPOINTS_MAX, PROBE_TIMEOUT};

/// The key that probes read, after the prefix of the caller's group. It doesn't have to exist.
const PROBE_KEY: &str = "raftgrid/probe";

impl Client {
    /// Makes a linearizable read, which any replica serves. `attempt` gets an endpoint and a
    /// timeout.
    pub(crate) fn call_any<T>(
        &self,
        attempt: impl Fn(&str, Duration) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.probe_if_due();
        let started = Instant::now();
        let config = self.config();
        let attempt =
            |endpoint: &str, left: Duration| attempt(endpoint, left.min(config.attempt_timeout));
        let reader = self.lock_endpoints().next_reader();
        if let Some(reader) = reader {
            match attempt(&reader, config.timeout) {
                Err(error) if error.retryable() => self.note_failure(&reader, &error),
                result => return result,
            }
        }
        self.retry(config.timeout.saturating_sub(started.elapsed()), attempt)
    }

    /// Like `call_any`, for a write. Until a probe finds the leader, another replica forwards it.
    pub(crate) fn call_leader<T>(
        &self,
        attempt: impl Fn(&str, Duration) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.probe_if_due();
        let config = self.config();
        self.retry(config.timeout, |endpoint, left| {
            attempt(endpoint, left.min(config.attempt_timeout))
        })
    }

    fn probe_if_due(&self) {
        if !self.lock_endpoints().begin_probes() {
            return;
        }
        let client = self.clone();
        let thread = std::thread::Builder::new().name("client-probe".to_owned()).spawn(move || {
            client.probe_all();
            client.lock_endpoints().end_probes();
        });
        if thread.is_err() {
            self.lock_endpoints().end_probes();
        }
    }

    /// Probes the known endpoints, then the other members that the first healthy one names.
    fn probe_all(&self) {
        let mut addresses = self.endpoints();
        let mut cluster_id = self.lock_endpoints().cluster_id.clone();
        let mut replicas = BTreeSet::new();
        for at in 0..ENDPOINTS_MAX {
            let Some(address) = addresses.get(at).cloned() else { break };
            // From here, a member's address may lead to another cluster, or to a replica that has
            // already answered at another address.
            let state = self.probe(&address).ok().filter(|state| {
                cluster_id.as_ref().is_none_or(|id| *id == state.cluster_id)
                    && replicas.insert(state.node_id)
            });
            let Some(state) = state else {
                self.lock_endpoints().remove_reader(&address);
                continue;
            };
            self.lock_endpoints().add_reader(&address);
            if state.role == "leader" {
                self.prefer_known(&address);
            }
            if replicas.len() == 1 {
                cluster_id = Some(state.cluster_id);
                let mut members = self.member_addresses(&address);
                members.retain(|member| !member.is_empty() && !addresses.contains(member));
                addresses.extend(members);
            }
        }
        // If the whole cluster is gone, it may have been restored with another id.
        self.lock_endpoints().cluster_id = cluster_id.filter(|_| !replicas.is_empty());
    }

    fn probe(&self, address: &str) -> Result<StateResponse, ClientError> {
        let mut key = PROBE_KEY.to_owned();
        if self.has_token() {
            let caller = self
                .call_on(address, &WHOAMI, &WhoamiRequest::new(), PROBE_TIMEOUT)?
                .take_identity();
            key.insert_str(0, &key_prefix(group_of(&caller.principal)));
        }
        // A replica that is cut off or far behind reports its state, but fails this read.
        let read = GetRequest { key, linearizable: true, ..GetRequest::default() };
        self.call_on(address, &KV_GET, &read, PROBE_TIMEOUT)?;
        self.call_on(address, &CLUSTER_STATE, &StateRequest::new(), PROBE_TIMEOUT)
    }

    /// Returns no address if the call fails.
    fn member_addresses(&self, address: &str) -> Vec<String> {
        let request =
            MembersRequest { consistency: Consistency::LOCAL, ..MembersRequest::default() };
        let response =
            self.call_on(address, &CLUSTER_MEMBERS, &request, PROBE_TIMEOUT).unwrap_or_default();
        response.members.iter().map(|member| member.client_address.clone()).collect()
    }
}
