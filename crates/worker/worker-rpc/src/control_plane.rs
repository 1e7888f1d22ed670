//! Connects a worker to the control plane over gRPC. Small calls and transfers have
//! connections of their own, so that none delays a heartbeat.

use std::io::Write;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use grpcio::Environment;
use protobuf::Message;
use raftgrid_client::{Client, ClientConfig, ClientError, Upload};
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::*;
use raftgrid_worker::control_plane::ModelSink;
use raftgrid_worker::{ControlPlane, ControlPlaneError, Fetch, LeaseId, ReadSeek};

use crate::discovery::Discovery;
use crate::enrolment::Enrolment;
use crate::errors::{admission_error, client_error, control_plane_error, training_error};
use crate::leader_link::LeaderLink;
use crate::limits::ATTEMPT_EXTRA;

/// The control plane, reached through the endpoints of its replicas.
pub(crate) struct GrpcControlPlane {
    /// Also for polls.
    heartbeats: Client,
    link: LeaderLink,
    calls: Client,
    transfers: Client,
    /// `None` if the worker has no token, and in the plane of an attempt.
    enrolment: Option<Enrolment>,
    /// `None` without gossip, and in the plane of an attempt.
    discovery: Option<Discovery>,
}

impl GrpcControlPlane {
    /// Connects when the first call is made.
    pub(crate) fn new(
        config: &ClientConfig,
        enrolment: Option<Enrolment>,
        discovery: Option<Discovery>,
        env: &Arc<Environment>,
    ) -> Result<Self, ClientError> {
        let client = || Client::with_environment(config.clone(), env.clone());
        let heartbeats =
            Client::with_environment(ClientConfig { pings: false, ..config.clone() }, env.clone())?;
        Ok(Self {
            heartbeats,
            link: LeaderLink::default(),
            calls: client()?,
            transfers: client()?,
            enrolment,
            discovery,
        })
    }

    fn clients(&self) -> [&Client; 3] {
        [&self.heartbeats, &self.calls, &self.transfers]
    }

    /// Returns the client for the small calls that the worker makes in its own name.
    fn own_calls(&self) -> Client {
        self.in_own_name(&self.calls)
    }

    fn in_own_name(&self, client: &Client) -> Client {
        self.enrolment.as_ref().map_or_else(|| client.clone(), |it| client.with_token(it.token()))
    }

    /// Makes one attempt at a small call of a trainer.
    fn train<Req: Message, Resp: Message + Unpin>(
        &self,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, ControlPlaneError> {
        self.calls.call_once(rpc, request, timeout).map_err(training_error)
    }

    fn learn(&self, response: &HeartbeatResponse) {
        if let Some(enrolment) = &self.enrolment {
            enrolment.learn(response.get_endpoints());
        }
        let leader = response.get_leader_address();
        for client in [&self.calls, &self.transfers] {
            client.learn(response.get_endpoints());
            // Any replica serves transfers, but only the leader certainly has the bytes of its own
            // round.
            client.prefer_known(leader);
        }
        response.silent_replicas.iter().for_each(|silent| self.calls.abandon(silent));
    }

    /// Moves the calls that wait for a leader that has been replaced.
    fn leave_replaced_leader(&self) {
        let Some(replaced) = self.link.take_replaced() else { return };
        for client in [&self.calls, &self.transfers] {
            client.prefer_known(&self.heartbeats.preferred());
            client.abandon(&replaced);
        }
    }

    /// Call it when a heartbeat has reached no leader after `waited`.
    fn look_for_moved_replica(&self, waited: Duration) {
        let Some(found) =
            self.discovery.as_ref().and_then(|it| it.on_failure(&self.heartbeats, waited))
        else {
            return;
        };
        for client in self.clients() {
            client.switch_to(&found);
        }
    }
}

fn poll_timeout(wait_ms: u32) -> Duration {
    Duration::from_millis(wait_ms.into()) + ATTEMPT_EXTRA
}

impl ControlPlane for GrpcControlPlane {
    fn endpoints(&self) -> Option<Vec<String>> {
        let discovered = self.discovery.as_ref().and_then(Discovery::current);
        discovered.or_else(|| self.enrolment.as_ref().map(Enrolment::known_endpoints))
    }

    fn for_attempt(&self, lease: &LeaseId) -> Option<Arc<dyn ControlPlane>> {
        let token = self.enrolment.as_ref()?.task_token(lease);
        let [heartbeats, calls, transfers] =
            self.clients().map(|client| client.with_token(token.clone()));
        let link = LeaderLink::default();
        Some(Arc::new(Self {
            heartbeats,
            link,
            calls,
            transfers,
            enrolment: None,
            discovery: None,
        }))
    }

    fn access_file(&self, lease: &LeaseId) -> Option<String> {
        self.enrolment.as_ref().map(|enrolment| enrolment.access_file(lease, self.endpoints()))
    }

    fn heartbeat(
        &self,
        request: &HeartbeatRequest,
        timeout: Duration,
    ) -> Result<HeartbeatResponse, ControlPlaneError> {
        if let Some(trust) = self.enrolment.as_ref().and_then(Enrolment::new_trust) {
            for client in self.clients() {
                client.replace_trust(trust.clone());
            }
            self.link.end_poll();
        }
        let send = |client: &Client| self.link.heartbeat(client, request, timeout);
        let started = Instant::now();
        let answer = match &self.enrolment {
            Some(enrolment) => enrolment.heartbeat(&self.heartbeats, send),
            None => send(&self.heartbeats).map_err(admission_error),
        };
        self.leave_replaced_leader();
        if matches!(answer, Err(ControlPlaneError::Unavailable(_))) {
            self.look_for_moved_replica(started.elapsed());
        }
        let response = answer?;
        if let Some(discovery) = &self.discovery {
            discovery.on_answer(self.heartbeats.preferred(), response.get_endpoints());
        }
        self.learn(&response);
        Ok(response)
    }

    fn poll(&self, request: &PollTaskRequest) -> Result<PollTaskResponse, ControlPlaneError> {
        self.link.poll(&self.in_own_name(&self.heartbeats), request).map_err(control_plane_error)
    }

    fn start_task(
        &self,
        request: &StartTaskRequest,
        timeout: Duration,
    ) -> Result<StartTaskResponse, ControlPlaneError> {
        self.own_calls().call_once(&START_TASK, request, timeout).map_err(control_plane_error)
    }

    fn report(
        &self,
        request: &ReportTaskResultRequest,
        timeout: Duration,
    ) -> Result<ReportTaskResultResponse, ControlPlaneError> {
        self.own_calls()
            .call_once(&REPORT_TASK_RESULT, request, timeout)
            .map_err(control_plane_error)
    }

    fn write_log(&self, lease: &LeaseId, write: &LogWrite) -> Result<LogExtent, ControlPlaneError> {
        let request = WriteLogRequest {
            task_id: lease.task_id.clone(),
            lease_epoch: lease.epoch,
            write: Some(write.clone()).into(),
            ..Default::default()
        };
        self.own_calls().call_once(&WRITE_LOG, &request, ATTEMPT_EXTRA).map_err(control_plane_error)
    }

    fn deregister(
        &self,
        request: &DeregisterRequest,
        timeout: Duration,
    ) -> Result<(), ControlPlaneError> {
        self.own_calls()
            .call(&DEREGISTER, request, timeout)
            .map(|_| ())
            .map_err(control_plane_error)
    }

    fn pin(&self, lease: &LeaseId, key: &str, value: &str) -> Result<String, ControlPlaneError> {
        let pin =
            Some(Label { key: key.to_owned(), value: value.to_owned(), ..Label::default() }).into();
        let request = PinRequest {
            task_id: lease.task_id.clone(),
            lease_epoch: lease.epoch,
            pin,
            ..Default::default()
        };
        Ok(self.own_calls().call(&PIN, &request, ATTEMPT_EXTRA).map_err(control_plane_error)?.value)
    }

    fn update_checkpoints(
        &self,
        lease: &LeaseId,
        update: CheckpointUpdate_oneof_kind,
    ) -> Result<UpdateCheckpointsResponse, ControlPlaneError> {
        let request = UpdateCheckpointsRequest {
            task_id: lease.task_id.clone(),
            lease_epoch: lease.epoch,
            update: Some(CheckpointUpdate { kind: Some(update), ..Default::default() }).into(),
            reads_trees: true,
            ..Default::default()
        };
        self.own_calls()
            .call(&UPDATE_CHECKPOINTS, &request, ATTEMPT_EXTRA)
            .map_err(control_plane_error)
    }

    fn secrets(&self, lease: &LeaseId) -> Result<Vec<Label>, ControlPlaneError> {
        let request = GetSecretsRequest {
            task_id: lease.task_id.clone(),
            lease_epoch: lease.epoch,
            ..Default::default()
        };
        Ok(self
            .own_calls()
            .call(&GET_SECRETS, &request, ATTEMPT_EXTRA)
            .map_err(control_plane_error)?
            .secrets
            .into_vec())
    }

    fn find_owners(
        &self,
        request: &FindOwnersRequest,
    ) -> Result<FindOwnersResponse, ControlPlaneError> {
        self.own_calls().call(&FIND_OWNERS, request, ATTEMPT_EXTRA).map_err(control_plane_error)
    }

    fn put_log(&self, body: &mut dyn ReadSeek) -> Result<u64, ControlPlaneError> {
        let upload = Upload { name: String::new(), kind: "log".to_owned(), ..Upload::default() };
        let stored = self
            .transfers
            .put_artifact(&upload, &mut &mut *body, &mut |_, _| {})
            .map_err(control_plane_error)?;
        let invalid = |error| ControlPlaneError::Internal(format!("the id of a log: {error}"));
        stored.artifact_id.parse().map_err(invalid)
    }

    fn job(&self, job_id: &str) -> Result<Job, ControlPlaneError> {
        let mut response = self.calls.get_job(job_id).map_err(control_plane_error)?;
        Ok(response.take_job())
    }

    fn next_shards(
        &self,
        request: &NextShardsRequest,
    ) -> Result<NextShardsResponse, ControlPlaneError> {
        self.train(&NEXT_SHARDS, request, poll_timeout(request.wait_ms))
    }

    fn reject_state(
        &self,
        request: &NextShardsRequest,
    ) -> Result<NextShardsResponse, ControlPlaneError> {
        self.train(&REJECT_STATE, request, poll_timeout(request.wait_ms))
    }

    fn await_pace(
        &self,
        request: &AwaitPaceRequest,
    ) -> Result<AwaitPaceResponse, ControlPlaneError> {
        self.train(&AWAIT_PACE, request, poll_timeout(request.wait_ms))
    }

    fn offer_gradient(&self, request: &OfferGradientRequest) -> Result<Ack, ControlPlaneError> {
        self.train(&OFFER_GRADIENT, request, self.calls.config().timeout)
    }

    fn compare_gradient(&self, request: &CompareGradientRequest) -> Result<Ack, ControlPlaneError> {
        self.train(&COMPARE_GRADIENT, request, self.calls.config().timeout)
    }

    fn commit_state(&self, request: &CommitStateRequest) -> Result<Ack, ControlPlaneError> {
        self.train(&COMMIT_STATE, request, self.calls.config().timeout)
    }

    fn stop_training(
        &self,
        request: &StopTrainingRequest,
    ) -> Result<StopTrainingResponse, ControlPlaneError> {
        self.train(&STOP_TRAINING, request, ATTEMPT_EXTRA)
    }

    fn report_problem(
        &self,
        request: &ReportProblemRequest,
    ) -> Result<ReportProblemResponse, ControlPlaneError> {
        self.train(&REPORT_PROBLEM, request, ATTEMPT_EXTRA)
    }

    fn fetch_model(
        &self,
        request: &ModelRequest,
        sink: ModelSink<'_>,
    ) -> Result<(), ControlPlaneError> {
        // Return the sink's own error unchanged.
        let mut sink_error = None;
        let timeout = self.transfers.config().transfer_timeout;
        let result =
            self.transfers.get_model_once(request, timeout, &mut |chunk| match sink(chunk) {
                Ok(Fetch::Continue) => Ok(ControlFlow::Continue(())),
                Ok(Fetch::Enough) => Ok(ControlFlow::Break(())),
                Err(error) => {
                    sink_error = Some(error.clone());
                    Err(client_error(error))
                }
            });
        match sink_error {
            Some(error) => Err(error),
            None => result.map_err(control_plane_error),
        }
    }

    fn send_gradients(
        &self,
        head: &GradientChunk,
        body: &mut dyn ReadSeek,
    ) -> Result<Ack, ControlPlaneError> {
        let timeout = self.transfers.config().transfer_timeout;
        self.transfers
            .send_gradients_once(head, &mut &mut *body, timeout)
            .map_err(control_plane_error)
    }

    fn init_model(
        &self,
        head: &InitModelChunk,
        body: &mut dyn ReadSeek,
    ) -> Result<Ack, ControlPlaneError> {
        let timeout = self.transfers.config().transfer_timeout;
        self.transfers.init_model_once(head, &mut &mut *body, timeout).map_err(control_plane_error)
    }

    fn stat_artifact(&self, artifact: &str) -> Result<ArtifactInfo, ControlPlaneError> {
        let request = StatArtifactRequest { artifact: artifact.to_owned(), ..Default::default() };
        let mut response = self
            .calls
            .call(&STAT_ARTIFACT, &request, ATTEMPT_EXTRA)
            .map_err(control_plane_error)?;
        let is_there = response.found && response.get_artifact().state == "committed";
        is_there
            .then(|| response.take_artifact())
            .ok_or_else(|| ControlPlaneError::NotFound("it is not stored".to_owned()))
    }

    fn get_artifact(
        &self,
        artifact: &str,
        target: &mut dyn Write,
    ) -> Result<Vec<u8>, ControlPlaneError> {
        let head = self
            .transfers
            .get_artifact(artifact, target, &mut |_, _| {})
            .map_err(control_plane_error)?;
        Ok(head.digest)
    }

    fn put_artifact(
        &self,
        name: &str,
        body: &mut dyn ReadSeek,
    ) -> Result<String, ControlPlaneError> {
        let upload = Upload {
            name: name.to_owned(),
            kind: raftgrid_proto::outputs::OUTPUT_KIND.to_owned(),
            versioned: true,
            keep: 1,
            ..Upload::default()
        };
        let mut response = self
            .transfers
            .put_artifact(&upload, &mut &mut *body, &mut |_, _| {})
            .map_err(control_plane_error)?;
        Ok(response.take_artifact_id())
    }

    fn store(&self) -> &dyn raftgrid_trees::Store {
        &self.transfers
    }

    fn meet_peers(
        &self,
        lease: &LeaseId,
        own: Option<SlicePort>,
    ) -> Result<Vec<Peer>, ControlPlaneError> {
        let request = MeetPeers {
            task_id: lease.task_id.clone(),
            lease_epoch: lease.epoch,
            port: own.into(),
            ..Default::default()
        };
        let response = self.own_calls().call(&MEET_PEERS, &request, ATTEMPT_EXTRA);
        Ok(response.map_err(control_plane_error)?.peers.into_vec())
    }

    fn put_key(&self, request: AddRequest) -> Result<(), ControlPlaneError> {
        let request = AddRequest { request_id: raftgrid_client::request_id(), ..request };
        self.calls.call(&KV_ADD, &request, ATTEMPT_EXTRA).map(drop).map_err(control_plane_error)
    }

    fn get_key(&self, key: &str) -> Result<Option<Vec<u8>>, ControlPlaneError> {
        let request = GetRequest { key: key.to_owned(), linearizable: true, ..Default::default() };
        let response =
            self.calls.call(&KV_GET, &request, ATTEMPT_EXTRA).map_err(control_plane_error)?;
        Ok(response.found.then_some(response.data))
    }

    fn list_keys(&self, prefix: &str) -> Result<Vec<KeyValue>, ControlPlaneError> {
        self.calls.kv_list(prefix).map_err(control_plane_error)
    }

    fn watch_keys(
        &self,
        prefix: &str,
        revision: u64,
        time: Duration,
    ) -> Result<u64, ControlPlaneError> {
        let request = ListRequest {
            prefix: prefix.to_owned(),
            limit: raftgrid_proto::limits::PAGE_ROWS_MAX,
            after_revision: revision,
            wait_ms: u32::try_from(time.as_millis()).unwrap_or(u32::MAX),
            ..ListRequest::default()
        };
        let page = self.calls.call(&KV_LIST, &request, time + ATTEMPT_EXTRA);
        Ok(page.map_err(control_plane_error)?.keys.iter().fold(0, |max, it| max.max(it.revision)))
    }

    fn members(&self, job_id: &str) -> Result<Vec<Task>, ControlPlaneError> {
        Ok(self.calls.get_job(job_id).map_err(control_plane_error)?.tasks.into_vec())
    }
}
