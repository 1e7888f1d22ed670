//! A replica for tests of the services. It applies commands directly to the state machine. The test
//! chooses the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::executor::block_on;
use parking_lot::{Condvar, Mutex, MutexGuard};
use protobuf::Message;
use raftgrid_api::{ApiConfig, Forwarded, Ports, Services};
use raftgrid_proto::v1::*;
use raftgrid_replica::ports::*;
use raftgrid_rpc::grpcio::{
    self, CallOption, Client, Environment, Method, MethodType, RpcStatus, Server,
};
use raftgrid_rpc::methods::{Rpc, at};
pub use raftgrid_rpc::status::{leader, reason};
use raftgrid_state_machine::watched::Watched;
use raftgrid_state_machine::{Change, MemRows, Rows, RowsError, Table};
use raftgrid_telemetry::Registry;
use sha2::{Digest, Sha256};

/// A poll of this node panics.
pub const PANICS: &str = "panics";

#[derive(Default)]
pub struct State {
    pub rows: MemRows,
    pub index: u64,
    /// 0 if no leader is known.
    pub leader: u64,
    /// The leader's address, if it isn't 127.0.0.1 with its id as the port.
    pub leader_address: Option<String>,
    /// How far the leader's clock is ahead, in milliseconds.
    pub clock_offset_ms: u64,
    pub heartbeats: Vec<HeartbeatRequest>,
    pub finished: Vec<(String, Vec<u8>)>,
    pub gradients: Vec<GradientMeta>,
    pub models: BTreeMap<String, Vec<u8>>,
    pub queries: Vec<ModelQuery>,
    pub forwarded: Vec<(u64, String)>,
    /// Forwarded polls wait until this is false.
    pub holds_polls: bool,
    /// Forwarded heartbeats wait like polls.
    pub holds_heartbeats_too: bool,
    /// The replica applies this while it serves the next poll.
    pub during_poll: Option<Command>,
    pub others: BTreeMap<u64, Forwarded>,
    /// Whether the panic was known to concern only a call.
    pub panic_contained: bool,
    /// The threads that scanned the nodes.
    pub node_scans: Vec<String>,
    /// The next proposal is answered at once, as if another replica led, but this replica applies
    /// so many other entries first.
    pub behind: u64,
    /// This member is a learner that never catches up. 0: none.
    pub lagging_learner: u64,
    pub lacks_disk_space: bool,
    pub has_read_lease: bool,
    /// Calls of `keep_read_lease`.
    pub lease_checks: usize,
    /// Calls of `verify_leader`.
    pub verifications: usize,
    /// `verify_leader` fails, although this replica believes that it leads.
    pub is_deposed: bool,
    /// Waits with this timeout end only when the test calls them in `held_waits`.
    pub held_timeout: Option<Duration>,
    pub held_waits: Vec<WakeCallback>,
}

pub struct Replica {
    pub node: u64,
    state: Mutex<State>,
    changed: Condvar,
}

impl Replica {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn leads(&self) -> Result<(), CallError> {
        match self.state().leader {
            leader if leader == self.node => Ok(()),
            leader => Err(CallError::NotLeader { leader }),
        }
    }

    pub fn apply(&self, command: Command) -> CommandReply {
        let mut state = self.state();
        state.index += 1;
        let payload =
            raftgrid_state_machine::encode_batch(wall_ms() + state.clock_offset_ms, vec![command]);
        let applied = raftgrid_state_machine::apply(&state.rows, state.index, &[payload])
            .expect("the command can be applied");
        state.rows.write(&applied.changes);
        self.changed.notify_all();
        applied.replies[0][0].clone()
    }

    /// Writes rows that would take a whole training job to create.
    pub fn write(&self, changes: &[Change]) {
        let mut state = self.state();
        state.index += 1;
        state.rows.write(changes);
        self.changed.notify_all();
    }

    /// Waits until `condition` holds.
    pub fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        let wait = self.changed.wait_while_for(
            &mut self.state(),
            |state| !condition(state),
            Duration::from_secs(60),
        );
        assert!(!wait.timed_out(), "the condition never held");
    }

    /// Lets the held polls continue.
    pub fn release_polls(&self) {
        self.state().holds_polls = false;
        self.changed.notify_all();
    }

    fn apply_during_poll(&self) {
        let command = self.state().during_poll.take();
        if let Some(command) = command {
            self.apply(command);
        }
    }

    fn position(state: &State) -> u64 {
        state.index << 16 | 0xffff
    }
}

/// A handle that implements the ports. `wait_for_change` moves a copy into its thread.
pub struct Handle(pub Arc<Replica>);

impl Commands for Handle {
    fn propose(&self, commands: Vec<Command>, done: Callback<Vec<CommandReply>>) {
        let replica = self.0.clone();
        let behind = std::mem::take(&mut replica.state().behind);
        if behind == 0 {
            return done(
                replica
                    .leads()
                    .map(|()| commands.into_iter().map(|command| replica.apply(command)).collect()),
            );
        }
        let position = (replica.state().index + behind + 1) << 16;
        std::thread::spawn(move || {
            for _ in 0..behind {
                std::thread::sleep(Duration::from_millis(1));
                replica.write(&[]);
            }
            for command in commands {
                replica.apply(command);
            }
        });
        done(Ok(vec![CommandReply { position, ..CommandReply::default() }]));
    }
}

/// Rows that record which thread scans the nodes.
struct RecordedRows {
    rows: MemRows,
    replica: Arc<Replica>,
}

type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

impl Rows for RecordedRows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.rows.get(table, key)
    }
    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        if table == Table::Node {
            let thread = std::thread::current().name().unwrap_or_default().to_owned();
            self.replica.state().node_scans.push(thread);
        }
        self.rows.scan(table, from, to, visit)
    }
    fn scan_back(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        self.rows.scan_back(table, from, to, visit)
    }
}

impl Reads for Handle {
    fn read(&self, freshness: Freshness, done: Callback<ReadView>) {
        if freshness != Freshness::Local
            && let Err(error) = self.0.leads()
        {
            return done(Err(error));
        }
        let state = self.0.state();
        let rows = Arc::new(RecordedRows { rows: state.rows.clone(), replica: self.0.clone() });
        let view = ReadView { rows, position: Replica::position(&state), age_ms: 0 };
        drop(state);
        done(Ok(view));
    }

    fn wait_for_change(
        &self,
        position: u64,
        _: Option<Watched>,
        timeout: Duration,
        done: WakeCallback,
    ) -> CancelWait {
        let replica = self.0.clone();
        if replica.state().held_timeout == Some(timeout) {
            replica.state().held_waits.push(done);
            replica.changed.notify_all();
            return Box::new(|| ());
        }
        std::thread::spawn(move || {
            let mut state = replica.state();
            replica.changed.wait_while_for(
                &mut state,
                |state| Replica::position(state) <= position,
                timeout,
            );
            drop(state);
            done(Woken::default());
        });
        Box::new(|| ())
    }
}

impl Leader for Replica {
    fn heartbeat(&self, request: HeartbeatRequest, done: Callback<HeartbeatResponse>) {
        if let Err(error) = self.leads() {
            return done(Err(error));
        }
        self.state().heartbeats.push(request);
        let response = HeartbeatResponse { acknowledged: true, ..Default::default() };
        done(Ok(response));
    }

    fn poll_task(&self, request: PollTaskRequest, done: Callback<PollTaskResponse>) {
        self.apply_during_poll();
        if request.get_node_id() == PANICS {
            self.state().panic_contained = raftgrid_base::panics::is_contained();
            panic!("planted");
        }
        if let Err(error) = self.leads() {
            return done(Err(error));
        }
        let state = self.state();
        let mut response = PollTaskResponse::new();
        let tasks =
            raftgrid_state_machine::views::tasks_of_node(&state.rows, request.get_node_id())
                .expect("rows");
        if let Some(row) = tasks.into_iter().next() {
            response.task = row.task;
            response.set_has_task(true);
        }
        drop(state);
        done(Ok(response));
    }

    fn next_shards(&self, _: NextShardsRequest, done: Callback<NextShardsResponse>) {
        self.apply_during_poll();
        done(Ok(NextShardsResponse::new()));
    }

    fn reject_state(&self, request: NextShardsRequest, done: Callback<NextShardsResponse>) {
        self.next_shards(request, done);
    }

    fn await_pace(&self, _: AwaitPaceRequest, done: Callback<AwaitPaceResponse>) {
        done(Ok(AwaitPaceResponse::new()));
    }

    fn kv_lease(&self, lease: i64, _: bool, done: Callback<Option<KvLeaseTime>>) {
        let row = raftgrid_state_machine::views::kv_lease(&self.state().rows, lease).expect("rows");
        let time =
            row.map(|row| KvLeaseTime { left_ms: row.ttl_s * 1_000, lasts_ms: row.ttl_s * 1_000 });
        done(self.leads().map(|()| time));
    }

    fn explain(&self, _: String, done: Callback<Option<ExplainTaskResponse>>) {
        done(self.leads().map(|()| None));
    }
}

struct Collected {
    replica: Arc<Replica>,
    what: String,
    data: Vec<u8>,
    gradient: bool,
}

impl Upload for Collected {
    fn write(&mut self, data: &[u8]) -> Result<(), CallError> {
        self.data.extend_from_slice(data);
        Ok(())
    }

    fn finish(self: Box<Self>, digest: Option<Vec<u8>>, done: Callback<Uploaded>) {
        let found: [u8; 32] = Sha256::digest(&self.data).into();
        if digest.is_some_and(|digest| digest != found) {
            return done(Err(CallError::Invalid("digest: differs".to_owned())));
        }
        self.replica.state().finished.push((self.what, self.data));
        let ack = Ack { success: true, ..Default::default() };
        done(Ok(if self.gradient {
            Uploaded::Ack(ack)
        } else {
            Uploaded::Artifact { artifact_id: 77, digest: found, version: 1, existing: false }
        }));
    }
}

struct Kept(Vec<u8>);

impl Download for Kept {
    fn total_bytes(&self) -> u64 {
        self.0.len() as u64
    }
    fn digest(&self) -> [u8; 32] {
        Sha256::digest(&self.0).into()
    }
    fn artifact_id(&self) -> u64 {
        77
    }
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        let from = offset as usize;
        let length = buffer.len().min(self.0.len() - from);
        buffer[..length].copy_from_slice(&self.0[from..from + length]);
        Ok(length)
    }
}

impl DataPlane for Handle {
    fn begin_upload(
        &self,
        _: &Caller,
        purpose: Purpose,
        _: Option<u64>,
        _: Option<Vec<u8>>,
    ) -> Result<Box<dyn Upload>, CallError> {
        let (what, gradient) = match purpose {
            Purpose::Gradient(meta) => {
                let what = format!("{}/{}/{}", meta.job_id, meta.round, meta.shard);
                self.0.state().gradients.push(*meta);
                (what, true)
            }
            Purpose::InitModel(meta) => (meta.job_id, true),
            Purpose::Value | Purpose::Fragment { .. } => ("value".to_owned(), false),
            Purpose::Artifact(meta) => (format!("{}:{}", meta.kind, meta.name), false),
        };
        Ok(Box::new(Collected { replica: self.0.clone(), what, data: Vec::new(), gradient }))
    }

    fn open_model(&self, query: &ModelQuery) -> Result<OpenedModel, CallError> {
        let mut state = self.0.state();
        state.queries.push(query.clone());
        let model = state
            .models
            .get(&query.job_id)
            .cloned()
            .ok_or_else(|| CallError::NotFound("no model".to_owned()))?;
        let head = ModelChunk { version: 4, ..ModelChunk::default() };
        Ok(OpenedModel { head, download: Box::new(Kept(model)) })
    }

    fn open_artifact(&self, artifact: &str) -> Result<Box<dyn Download>, CallError> {
        let found = self.0.state().models.get(artifact).cloned();
        Ok(Box::new(Kept(
            found.ok_or_else(|| CallError::NotFound(format!("artifact {artifact}")))?,
        )))
    }

    fn recompute(&self, _: &str, _: u64) -> Result<RecomputeRoundResponse, CallError> {
        Err(CallError::NotFound("this replica has no rounds".to_owned()))
    }

    fn fragment_sink(
        &self,
        _: u64,
        _: u64,
        _: u64,
        _: Option<[u8; 32]>,
    ) -> Result<Box<dyn FragmentSink>, CallError> {
        Err(CallError::Internal("the services don't call this".to_owned()))
    }

    fn open_fragment(&self, _: u64, _: u64) -> Result<Box<dyn Download>, CallError> {
        Err(CallError::Internal("the services don't call this".to_owned()))
    }
}

impl Peers for Replica {
    fn put_fragment(
        &self,
        _: u64,
        _: u64,
        _: u64,
        _: &mut dyn FragmentSource,
    ) -> Result<[u8; 32], CallError> {
        Err(CallError::Internal("the services don't call this".to_owned()))
    }

    fn get_fragment(
        &self,
        _: u64,
        _: u64,
        _: u64,
        _: &mut dyn FnMut(&[u8]) -> Result<(), CallError>,
    ) -> Result<(), CallError> {
        Err(CallError::Internal("the services don't call this".to_owned()))
    }

    fn propose(&self, _: u64, _: CommandBatch, _: Duration, done: Callback<Vec<CommandReply>>) {
        done(Err(CallError::Internal("the services don't call this".to_owned())));
    }

    fn forward(
        &self,
        node: u64,
        request: ForwardRequest,
        _: Duration,
    ) -> Result<ForwardResponse, CallError> {
        let other = {
            let mut state = self.state();
            state.forwarded.push((node, request.get_method().to_owned()));
            self.changed.notify_all();
            let is_poll = request.get_method().ends_with("/PollTask");
            let waits = is_poll
                || (state.holds_heartbeats_too && request.get_method().ends_with("/Heartbeat"));
            self.changed.wait_while(&mut state, |state| waits && state.holds_polls);
            state.others.get(&node).cloned()
        };
        let other = other
            .ok_or_else(|| CallError::Unavailable(format!("replica {node} cannot be reached")))?;
        Ok(block_on(other.call(request)))
    }
}

impl Cluster for Replica {
    fn state(&self) -> StateResponse {
        StateResponse {
            node_id: self.node,
            lacks_disk_space: self.state().lacks_disk_space,
            ..Default::default()
        }
    }
    fn stats(&self) -> StatsResponse {
        StatsResponse::new()
    }
    fn members(&self) -> MembersResponse {
        let mut response = MembersResponse::new();
        let learner = self.state().lagging_learner;
        for node in self.state().others.keys().copied().chain([self.node]) {
            let mut member = Member {
                node_id: node,
                client_address: format!("127.0.0.1:{node}"),
                ..Default::default()
            };
            if node == learner {
                member.set_role("learner".to_owned());
            }
            response.mut_members().push(member);
        }
        response
    }
    fn leader_and_term(&self) -> (u64, u64) {
        let leader = Cluster::leader(self);
        (leader.node_id, leader.term)
    }
    fn leader(&self) -> LeaderResponse {
        let mut response = LeaderResponse::new();
        let state = Replica::state(self);
        response.set_node_id(state.leader);
        if state.leader != 0 {
            let address = state.leader_address.clone();
            response.set_address(address.unwrap_or_else(|| format!("127.0.0.1:{}", state.leader)));
        }
        response
    }
    fn snapshot(&self, done: Callback<u64>) {
        done(Ok(9));
    }
    fn change_member(&self, change: MemberChange, done: Callback<u64>) {
        let lags = self.state().lagging_learner == change.node_id;
        let changed =
            if lags { Err(CallError::NotCaughtUp("x".to_owned())) } else { Ok(change.node_id) };
        done(self.leads().and(changed));
    }
    fn transfer(&self, _: u64, done: Callback<()>) {
        done(self.leads());
    }
    fn verify_leader(&self, done: Callback<u64>) {
        self.state().verifications += 1;
        let is_deposed = self.state().is_deposed;
        done(if is_deposed {
            Err(CallError::NotLeader { leader: 0 })
        } else {
            self.leads().map(|()| 1)
        });
    }
    fn keep_read_lease(&self, _: u64) -> bool {
        let mut state = self.state();
        state.lease_checks += 1;
        state.has_read_lease
    }
    fn barrier(&self, done: Callback<u64>) {
        done(self.leads().map(|()| 1));
    }
    fn set_time(&self, unix_ms: u64, done: Callback<(u64, u64)>) {
        done(self.leads().map(|()| (1, unix_ms)));
    }
}

/// A server, its replica and a client with its own connection.
pub struct TestServer {
    pub replica: Arc<Replica>,
    pub services: Services,
    pub client: Client,
    pub env: Arc<Environment>,
    pub port: u16,
    pub metrics: Registry,
    _server: Server,
}

/// Starts replica `node`, for which `leader` leads.
pub fn start(node: u64, leader: u64) -> TestServer {
    start_with(node, leader, Duration::from_secs(3_600))
}

/// The same, with a limit for transfers that move nothing.
pub fn start_with(node: u64, leader: u64, stall_timeout: Duration) -> TestServer {
    let state = State { leader, ..State::default() };
    let replica = Arc::new(Replica { node, state: Mutex::new(state), changed: Condvar::new() });
    let handle = Arc::new(Handle(replica.clone()));
    let ports = Ports {
        commands: handle.clone(),
        reads: handle.clone(),
        leader: replica.clone(),
        bytes: handle,
        peers: replica.clone(),
        cluster: replica.clone(),
    };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let metrics = Registry::new();
    let config = ApiConfig {
        access: raftgrid_api::AccessConfig::default(),
        node_id: node,
        logger,
        metrics: metrics.clone(),
        stall_timeout,
        progress_interval: Duration::from_millis(50),
        secrets_key: None,
        client_tls: false,
        raft_tls: false,
    };
    let services = Services::new(config, Arc::new(ports));
    let env = raftgrid_rpc::environment("test");
    let (server, port) = raftgrid_rpc::serve::listen(
        &env,
        "127.0.0.1:0",
        services.public(raftgrid_api::Anonymous::Role(AccessRole::ROLE_ADMIN)),
    )
    .expect("a free port");
    let client = Client::new(raftgrid_rpc::channel(&env, &format!("127.0.0.1:{port}")));
    TestServer { replica, services, client, env, port, metrics, _server: server }
}

impl TestServer {
    /// Returns a client with another connection.
    pub fn other_client(&self) -> Client {
        Client::new(raftgrid_rpc::channel(&self.env, &format!("127.0.0.1:{}", self.port)))
    }

    pub fn call<Req: Message, Resp: Message + Unpin>(
        &self,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
    ) -> Result<Resp, RpcStatus> {
        call(&self.client, &rpc.method, request)
    }
}

pub fn option() -> CallOption {
    // The timeout only ends a test that hangs.
    CallOption::default().timeout(Duration::from_secs(60))
}

pub fn call<Req: Message, Resp: Message + Unpin>(
    client: &Client,
    method: &Method<Req, Resp>,
    request: &Req,
) -> Result<Resp, RpcStatus> {
    client.unary_call(method, request, option()).map_err(status_of)
}

pub fn status_of(error: grpcio::Error) -> RpcStatus {
    match error {
        grpcio::Error::RpcFailure(status) => status,
        other => panic!("not a status: {other}"),
    }
}

pub fn wall_ms() -> u64 {
    let since = raftgrid_os::clock::unix_time();
    since.as_millis() as u64
}

/// Returns a unary method with another path.
pub fn unary<Req: Message, Resp: Message>(path: &'static str) -> Method<Req, Resp> {
    at(MethodType::Unary, path)
}

pub fn submission(task_data: &[u8]) -> SubmitTaskRequest {
    SubmitTaskRequest {
        task_type: "command".to_owned(),
        task_data: task_data.to_vec(),
        ..Default::default()
    }
}
