//! Test doubles behind the streams: a Raft that records its calls, and fragments and snapshots in
//! memory.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use grpcio::{Environment, Server};
use parking_lot::{Condvar, Mutex};
use raftgrid_base::BoxError;
use raftgrid_peer_rpc::*;
use raftgrid_proto::v1::{
    CommandBatch, CommandReply, ForwardRequest, ForwardResponse, RecomputeRoundResponse,
};
use raftgrid_raft_driver::{Message, NodeId, Snapshot, SnapshotMeta};
use raftgrid_replica::ports::*;
use raftgrid_rpc::tls::Tls;
use raftgrid_telemetry::Registry;
use raftgrid_transport::*;
use sha2::{Digest, Sha256};

/// Ends a test that hangs. No result depends on it.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Eq)]
pub enum RaftCall {
    Step(Message),
    Unreachable(NodeId),
    SnapshotSent(NodeId, bool),
}

pub struct RecordingRaft {
    calls: Mutex<Sender<RaftCall>>,
    /// Messages to drop before one is queued.
    drops: Mutex<u32>,
    /// Questions for the term to answer before leadership is lost.
    leads: Mutex<u32>,
}

impl RecordingRaft {
    fn record(&self, raft_calls: RaftCall) {
        let _ = self.calls.lock().send(raft_calls);
    }
}

/// Counts down to 0. Returns whether the count was above 0.
fn count_down(count: &Mutex<u32>) -> bool {
    let mut count = count.lock();
    let left = *count > 0;
    *count = count.saturating_sub(1);
    left
}

impl Raft for RecordingRaft {
    fn step(&self, message: Message) -> bool {
        let dropped = count_down(&self.drops);
        if !dropped {
            self.record(RaftCall::Step(message));
        }
        !dropped
    }
    fn leading_term(&self) -> Option<u64> {
        count_down(&self.leads).then_some(1)
    }
    fn last_index(&self) -> u64 {
        0
    }
    fn unreachable(&self, node: NodeId) {
        self.record(RaftCall::Unreachable(node));
    }
    fn snapshot_sent(&self, to: NodeId, ok: bool) {
        self.record(RaftCall::SnapshotSent(to, ok));
    }
}

pub fn raft() -> (RaftSlot, Receiver<RaftCall>) {
    raft_that(0, u32::MAX)
}

/// A Raft that drops its first `drops` messages, and says `leads` times that it leads.
pub fn raft_that(drops: u32, leads: u32) -> (RaftSlot, Receiver<RaftCall>) {
    let (sender, receiver) = channel();
    let raft_slot = RaftSlot::new();
    let raft = RecordingRaft {
        calls: Mutex::new(sender),
        drops: Mutex::new(drops),
        leads: Mutex::new(leads),
    };
    raft_slot.fill(Arc::new(raft));
    (raft_slot, receiver)
}

pub fn logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

pub fn identity(cluster: &str, node: NodeId) -> Identity {
    Identity {
        cluster_id: cluster.to_owned(),
        node_id: node,
        store_uuid: vec![node as u8; 16],
        client_address: String::new(),
        raft_address: String::new(),
        raft_address_configured: false,
        cluster_version: 1,
    }
}

/// Snapshots in memory: files by name. With `lies`, the files are shorter than announced.
#[derive(Default)]
pub struct TestSnapshots {
    pub kept: Mutex<BTreeMap<String, BTreeMap<String, Vec<u8>>>>,
    pub lies: bool,
    pub refuses: bool,
    /// Number of messages that the receiving Raft drops first.
    pub steps_dropped: u32,
    /// Number of incoming snapshots that were begun.
    pub begun: Mutex<u32>,
}

pub struct Files(pub Arc<TestSnapshots>);

impl SnapshotFiles for Files {
    fn open(&self, name: &str) -> Result<Box<dyn SnapshotSource>, BoxError> {
        let kept = self.0.kept.lock();
        let files = kept.get(name).cloned().ok_or("no such snapshot")?;
        Ok(Box::new(Source { files, lies: self.0.lies }))
    }
    fn begin(&self, index: u64, term: u64) -> Result<Box<dyn SnapshotSink>, BoxError> {
        *self.0.begun.lock() += 1;
        Ok(Box::new(Sink { snapshots: self.0.clone(), index, term, files: BTreeMap::new() }))
    }
}

struct Source {
    files: BTreeMap<String, Vec<u8>>,
    lies: bool,
}

impl SnapshotSource for Source {
    fn files(&self) -> Vec<SnapshotFile> {
        let more = u64::from(self.lies);
        let each = |(name, data): (&String, &Vec<u8>)| SnapshotFile {
            name: name.clone(),
            bytes: data.len() as u64 + more,
        };
        self.files.iter().map(each).collect()
    }
    fn read(&mut self, file: &str, offset: u64, length: usize) -> Result<Vec<u8>, BoxError> {
        let data = &self.files[file];
        let from = (offset as usize).min(data.len());
        Ok(data[from..(from + length).min(data.len())].to_vec())
    }
}

struct Sink {
    snapshots: Arc<TestSnapshots>,
    index: u64,
    term: u64,
    files: BTreeMap<String, Vec<u8>>,
}

impl SnapshotSink for Sink {
    fn write(&mut self, file: &str, offset: u64, data: &[u8]) -> Result<(), BoxError> {
        let have = self.files.entry(file.to_owned()).or_default();
        assert_eq!(have.len() as u64, offset, "chunks arrive in order");
        have.extend_from_slice(data);
        Ok(())
    }
    fn finish(self: Box<Self>) -> Result<Snapshot, BoxError> {
        if self.snapshots.refuses {
            return Err("failed to verify the staged state".into());
        }
        let name = format!("staged-{}", self.index);
        self.snapshots.kept.lock().insert(name.clone(), self.files);
        Ok(Snapshot {
            meta: SnapshotMeta { index: self.index, term: self.term, ..SnapshotMeta::default() },
            name,
        })
    }
}

/// A disk that can stall: reads and writes at or after the given offset wait until the guard is
/// dropped.
#[derive(Clone, Default)]
pub struct StallingDisk(Arc<(Mutex<Option<u64>>, Condvar)>);

/// Ends the stall when it is dropped.
pub struct DiskStall(StallingDisk);

impl StallingDisk {
    /// Stalls reads and writes at or after this offset.
    pub fn stall_at(&self, byte: u64) -> DiskStall {
        *self.0.0.lock() = Some(byte);
        DiskStall(self.clone())
    }
    fn wait_if_stalled(&self, offset: u64) {
        let mut stops = self.0.0.lock();
        self.0.1.wait_while(&mut stops, |from| from.is_some_and(|from| offset >= from));
    }
}

impl Drop for DiskStall {
    fn drop(&mut self) {
        *self.0.0.0.lock() = None;
        self.0.0.1.notify_all();
    }
}

/// Maps (artifact id, fragment) to the fragment's bytes.
pub type ByFragment = Arc<Mutex<BTreeMap<(u64, u64), Vec<u8>>>>;

#[derive(Default)]
pub struct Fragments {
    pub kept: ByFragment,
    pub disk: StallingDisk,
}

pub struct Kept(pub Vec<u8>);

impl Download for Kept {
    fn total_bytes(&self) -> u64 {
        self.0.len() as u64
    }
    fn digest(&self) -> [u8; 32] {
        Sha256::digest(&self.0).into()
    }
    fn artifact_id(&self) -> u64 {
        5
    }
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        let from = offset as usize;
        let length = buffer.len().min(self.0.len() - from);
        buffer[..length].copy_from_slice(&self.0[from..from + length]);
        Ok(length)
    }
}

/// A fragment to send, with the digest that its sender announces.
pub struct Sent(pub Kept, pub Option<[u8; 32]>);

impl Sent {
    pub fn with_digest(data: Vec<u8>) -> Self {
        let digest = Sha256::digest(&data).into();
        Self(Kept(data), Some(digest))
    }
}

impl FragmentSource for Sent {
    fn total_bytes(&self) -> u64 {
        self.0.total_bytes()
    }
    fn digest(&self) -> Option<[u8; 32]> {
        self.1
    }
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        self.0.read_at(offset, buffer)
    }
}

struct Storing {
    kept: ByFragment,
    key: (u64, u64),
    digest: Option<[u8; 32]>,
    data: Vec<u8>,
    disk: StallingDisk,
}

/// A stored fragment on a disk that can stall.
struct Reading(Kept, StallingDisk);

impl Download for Reading {
    fn total_bytes(&self) -> u64 {
        self.0.total_bytes()
    }
    fn digest(&self) -> [u8; 32] {
        self.0.digest()
    }
    fn artifact_id(&self) -> u64 {
        self.0.artifact_id()
    }
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        self.1.wait_if_stalled(offset);
        self.0.read_at(offset, buffer)
    }
}

impl FragmentSink for Storing {
    fn write(&mut self, data: &[u8]) -> Result<(), CallError> {
        self.disk.wait_if_stalled(self.data.len() as u64);
        self.data.extend_from_slice(data);
        Ok(())
    }
    fn finish(self: Box<Self>) -> Result<[u8; 32], CallError> {
        let found = Sha256::digest(&self.data).into();
        if self.digest.is_some_and(|announced| announced != found) {
            return Err(CallError::Invalid("digest: differs".to_owned()));
        }
        self.kept.lock().insert(self.key, self.data);
        Ok(found)
    }
}

impl DataPlane for Fragments {
    fn begin_upload(
        &self,
        _: &Caller,
        _: Purpose,
        _: Option<u64>,
        _: Option<Vec<u8>>,
    ) -> Result<Box<dyn Upload>, CallError> {
        Err(CallError::Internal("not used by peers".to_owned()))
    }
    fn open_model(&self, _: &ModelQuery) -> Result<OpenedModel, CallError> {
        Err(CallError::Internal("not used by peers".to_owned()))
    }
    fn open_artifact(&self, _: &str) -> Result<Box<dyn Download>, CallError> {
        Err(CallError::Internal("not used by peers".to_owned()))
    }
    fn recompute(&self, _: &str, _: u64) -> Result<RecomputeRoundResponse, CallError> {
        Err(CallError::Internal("not used by peers".to_owned()))
    }

    fn fragment_sink(
        &self,
        artifact: u64,
        fragment: u64,
        _: u64,
        digest: Option<[u8; 32]>,
    ) -> Result<Box<dyn FragmentSink>, CallError> {
        let storing = Storing {
            kept: self.kept.clone(),
            key: (artifact, fragment),
            digest,
            data: Vec::new(),
            disk: self.disk.clone(),
        };
        Ok(Box::new(storing))
    }
    fn open_fragment(&self, artifact: u64, fragment: u64) -> Result<Box<dyn Download>, CallError> {
        let kept = self.kept.lock();
        let found = kept.get(&(artifact, fragment)).cloned();
        let kept = Kept(found.ok_or_else(|| CallError::NotFound("no such fragment".to_owned()))?);
        Ok(Box::new(Reading(kept, self.disk.clone())))
    }
}

/// Answers each proposed command and each question for a read index with the given position, and
/// public calls with their request and their path.
pub struct Echo(pub Result<u64, CallError>);

impl Forwarding for Echo {
    fn propose(&self, batch: CommandBatch, done: Callback<Vec<CommandReply>>) {
        let reply = |position| CommandReply { position, ..CommandReply::default() };
        done(
            self.0.clone().map(|position| batch.commands.iter().map(|_| reply(position)).collect()),
        );
    }
    fn read_index(&self, done: Callback<u64>) {
        done(self.0.clone());
    }
    fn call(
        &self,
        request: ForwardRequest,
    ) -> Pin<Box<dyn Future<Output = ForwardResponse> + Send>> {
        let mut response = ForwardResponse::new();
        response.set_response([&request.request, request.method.as_bytes()].concat());
        Box::pin(async move { response })
    }
}

/// Remembers the first store of each node.
#[derive(Default)]
struct FirstStores(Mutex<BTreeMap<NodeId, Vec<u8>>>);

impl KnownStores for FirstStores {
    fn check_store(&self, node: NodeId, store_uuid: &[u8]) -> Result<(), StoreRefused> {
        let mut stores = self.0.lock();
        let known = stores.entry(node).or_insert_with(|| store_uuid.to_vec());
        if known == store_uuid { Ok(()) } else { Err(StoreRefused::OtherStore(node)) }
    }

    fn learn(&self, node: NodeId, store_uuid: &[u8]) {
        self.0.lock().entry(node).or_insert_with(|| store_uuid.to_vec());
    }

    fn store_of(&self, node: NodeId) -> Vec<u8> {
        self.0.lock().get(&node).cloned().unwrap_or_default()
    }
}

/// The receiving replica: node `node` of cluster `cluster`.
pub struct TestPeer {
    pub env: Arc<Environment>,
    pub raft_calls: Receiver<RaftCall>,
    pub snapshots: Arc<TestSnapshots>,
    pub fragments: ByFragment,
    pub disk: StallingDisk,
    pub address: String,
    pub server: Server,
    pub registry: Registry,
}

impl TestPeer {
    /// Number of refused streams.
    pub fn refused(&self) -> u64 {
        self.registry.counter("raftgrid_peer_streams_refused_total", "", &[]).get()
    }
}

pub fn test_peer(
    cluster: &str,
    node: NodeId,
    port: u16,
    snapshots: TestSnapshots,
    echo: Echo,
) -> TestPeer {
    start_peer(cluster, node, port, snapshots, echo, None)
}

/// Node `node` of cluster "blue", which requires certificates.
pub fn tls_peer(node: NodeId, tls: Arc<Tls>) -> TestPeer {
    start_peer("blue", node, 0, TestSnapshots::default(), Echo(Ok(0)), Some(tls))
}

fn start_peer(
    cluster: &str,
    node: NodeId,
    port: u16,
    snapshots: TestSnapshots,
    echo: Echo,
    tls: Option<Arc<Tls>>,
) -> TestPeer {
    let env = raftgrid_rpc::environment("peer-test");
    let (raft_slot, raft_calls) = raft_that(snapshots.steps_dropped, 0);
    let snapshots = Arc::new(snapshots);
    let bytes = Fragments::default();
    let fragments = bytes.kept.clone();
    let disk = bytes.disk.clone();
    let files = Arc::new(Files(snapshots.clone()));
    let registry = Registry::new();
    let (service, gate) = RaftService::new(
        identity(cluster, node),
        Arc::new(FirstStores::default()),
        raft_slot,
        files,
        logger(),
    )
    .with_metrics(&registry)
    .with_tls(tls.clone())
    .build();
    let services =
        vec![service, PeerService::new(gate, Arc::new(bytes), echo, &registry, logger()).build()];
    let address = format!("127.0.0.1:{port}");
    let opened = raftgrid_rpc::serve::listen_mutual(&env, &address, services, tls.as_ref());
    let (server, port) = opened.expect("a free port");
    TestPeer {
        env,
        raft_calls,
        snapshots,
        fragments,
        disk,
        address: format!("127.0.0.1:{port}"),
        server,
        registry,
    }
}

pub fn plain_peer(node: NodeId) -> TestPeer {
    test_peer("blue", node, 0, TestSnapshots::default(), Echo(Ok(0)))
}

/// The sending replica: node 1 of cluster `cluster`.
pub fn transport(
    env: &Arc<Environment>,
    cluster: &str,
    book: Arc<AddressBook>,
    snapshots: Arc<TestSnapshots>,
) -> (PeerTransport, Receiver<RaftCall>) {
    transport_with_dialer(env.clone().into(), cluster, book, snapshots)
}

/// The same, with the given dialer.
pub fn transport_with_dialer(
    dialer: Dialer,
    cluster: &str,
    book: Arc<AddressBook>,
    snapshots: Arc<TestSnapshots>,
) -> (PeerTransport, Receiver<RaftCall>) {
    let (raft_slot, raft_calls) = raft();
    (transport_with_slot(raft_slot, dialer, cluster, book, snapshots), raft_calls)
}

/// The same, with the given slot for the replica.
pub fn transport_with_slot(
    raft_slot: RaftSlot,
    dialer: Dialer,
    cluster: &str,
    book: Arc<AddressBook>,
    snapshots: Arc<TestSnapshots>,
) -> PeerTransport {
    let config = TransportConfig {
        identity: identity(cluster, 1),
        snapshot_bytes_per_second: 0,
        snapshot_timeout: WAIT_TIMEOUT,
        logger: logger(),
    };
    PeerTransport::new(dialer, config, book, raft_slot, Arc::new(Files(snapshots)))
}

pub fn book(node: NodeId, address: &str) -> Arc<AddressBook> {
    Arc::new(AddressBook::new([(node, address.to_owned())]))
}

pub fn message(to: NodeId, data: &[u8]) -> Message {
    Message { to, from: 1, data: data.to_vec().into(), snapshot: None }
}
