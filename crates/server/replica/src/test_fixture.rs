//! Several replicas with real files in one process, for tests of artifacts. The test provides their
//! rows, network and clock.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use protobuf::Message as _;
use raftgrid_aggregation::slices::{SliceCall, SliceCallback, SliceClient};
use raftgrid_base::SplitMix64;
use raftgrid_fragments::coding::{Coding, Layout};
use raftgrid_fragments::medium::{Medium, MediumFile, SystemMedium};
use raftgrid_fragments::{FragmentReader, FragmentStore};
use raftgrid_os::clock::ManualClock;
use raftgrid_proto::v1::{
    ArtifactRow, ArtifactState, Command, Command_oneof_kind, CommandBatch, CommandReply,
    ForwardRequest, ForwardResponse,
};
use raftgrid_raft_driver::testing::MemoryDisk;
use raftgrid_raft_driver::{
    Config, Message, Observer, PeerVersions, RaftHandle, Status, SteppedRunner, Transport,
};
use raftgrid_state_machine::{Change, MemRows, Rows, Table, apply, encode_batch, keys};
use raftgrid_telemetry::Registry;

use crate::artifacts::copies::{COPY, ServedFragment, copy_receipt};
use crate::artifacts::encode::fragment_receipt;
use crate::artifacts::incoming::{AnnouncedFragment, IncomingFragment};
use crate::artifacts::store::{ArtifactFiles, Artifacts};
use crate::log::cluster_time::ClusterTime;
use crate::log::disk_space::DiskSpace;
use crate::log::proposals::Proposals;
use crate::log::views::Views;
use crate::metrics::Metrics;
use crate::pool::Executor;
use crate::ports::{CallError, Callback, Download, FragmentSink, FragmentSource, Peers};

/// Size of the pieces in which bytes are sent. It is no multiple of a block or stripe.
const PIECE_BYTES: usize = 70_001;

pub(crate) fn sample(rng: &mut SplitMix64, list: &[u64], count: usize) -> Vec<u64> {
    let mut rest = list.to_vec();
    (0..count).map(|_| rest.swap_remove(rng.index(rest.len()))).collect()
}

/// The system's files without fsync, so that thousands of cases run fast.
#[derive(Debug)]
pub(crate) struct Unsynced;

#[derive(Debug)]
struct UnsyncedFile(Arc<dyn MediumFile>);

impl Medium for Unsynced {
    fn create_new(&self, path: &Path) -> std::io::Result<Arc<dyn MediumFile>> {
        Ok(Arc::new(UnsyncedFile(SystemMedium.create_new(path)?)))
    }
    fn open(&self, path: &Path) -> std::io::Result<Arc<dyn MediumFile>> {
        SystemMedium.open(path)
    }
    fn create_dir_all(&self, path: &Path) -> std::io::Result<()> {
        SystemMedium.create_dir_all(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> std::io::Result<()> {
        SystemMedium.rename(from, to)
    }
    fn remove_file(&self, path: &Path) -> std::io::Result<()> {
        SystemMedium.remove_file(path)
    }
    fn remove_dir_all(&self, path: &Path) -> std::io::Result<()> {
        SystemMedium.remove_dir_all(path)
    }
    fn sync_dir(&self, _: &Path) -> std::io::Result<()> {
        Ok(())
    }
    fn list(&self, path: &Path) -> std::io::Result<Vec<String>> {
        SystemMedium.list(path)
    }
}

impl MediumFile for UnsyncedFile {
    fn write_all_at(&self, data: &[u8], offset: u64) -> std::io::Result<()> {
        self.0.write_all_at(data, offset)
    }
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }
    fn length(&self) -> std::io::Result<u64> {
        self.0.length()
    }
    fn sync(&self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The replicated rows, and the position up to which they are applied.
#[derive(Default)]
pub(crate) struct TestRows {
    rows: Mutex<Arc<MemRows>>,
    position: AtomicU64,
}

impl TestRows {
    pub(crate) fn put(&self, row: &ArtifactRow) {
        self.write(row.artifact_id, Some(row.write_to_bytes().unwrap()));
    }

    pub(crate) fn remove(&self, artifact_id: u64) {
        self.write(artifact_id, None);
    }

    fn write(&self, artifact_id: u64, value: Option<Vec<u8>>) {
        self.position.fetch_max(artifact_id, Ordering::SeqCst);
        let change = Change { table: Table::Artifact, key: keys::number(artifact_id), value };
        Arc::make_mut(&mut self.rows.lock()).write(&[change]);
    }
}

impl Views for TestRows {
    fn view(&self) -> (Arc<dyn Rows + Send + Sync>, u64) {
        (self.rows.lock().clone(), self.position.load(Ordering::SeqCst))
    }
}

/// Calls between the replicas.
#[derive(Default)]
struct TestNetwork {
    replicas: Mutex<BTreeMap<u64, Weak<Artifacts>>>,
    /// Bytes that these replicas return for every fragment.
    wrong_answers: Mutex<BTreeMap<u64, Vec<u8>>>,
}

impl TestNetwork {
    fn artifacts_of(&self, node: u64) -> Result<Arc<Artifacts>, CallError> {
        let replica = self.replicas.lock().get(&node).and_then(Weak::upgrade);
        replica.ok_or_else(|| CallError::Unavailable(format!("replica {node} is down")))
    }
}

impl Peers for TestNetwork {
    fn put_fragment(
        &self,
        node: u64,
        artifact_id: u64,
        number: u64,
        data: &mut dyn FragmentSource,
    ) -> Result<[u8; 32], CallError> {
        let announced = AnnouncedFragment {
            artifact_id,
            number,
            total_bytes: data.total_bytes(),
            digest: data.digest(),
        };
        let artifacts = self.artifacts_of(node)?;
        let mut incoming = Box::new(IncomingFragment::begin(&artifacts, announced)?);
        each_piece(|at, piece| data.read_at(at, piece), &mut |piece| incoming.write(piece))?;
        incoming.finish()
    }

    fn get_fragment(
        &self,
        node: u64,
        artifact_id: u64,
        number: u64,
        sink: &mut dyn FnMut(&[u8]) -> Result<(), CallError>,
    ) -> Result<(), CallError> {
        if let Some(answer) = self.wrong_answers.lock().get(&node) {
            return sink(answer);
        }
        let mut served = ServedFragment::open(&self.artifacts_of(node)?, artifact_id, number)?;
        each_piece(|at, piece| served.read_at(at, piece), sink)
    }

    fn propose(&self, node: u64, _: CommandBatch, _: Duration, done: Callback<Vec<CommandReply>>) {
        done(Err(CallError::Unavailable(format!(
            "replica {node} accepts no commands in this test"
        ))));
    }

    fn forward(
        &self,
        node: u64,
        _: ForwardRequest,
        _: Duration,
    ) -> Result<ForwardResponse, CallError> {
        Err(CallError::Unavailable(format!("replica {node} accepts no calls in this test")))
    }
}

fn each_piece(
    mut read_at: impl FnMut(u64, &mut [u8]) -> Result<usize, CallError>,
    sink: &mut dyn FnMut(&[u8]) -> Result<(), CallError>,
) -> Result<(), CallError> {
    let mut at = 0;
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        let got = read_at(at, &mut piece)?;
        if got == 0 {
            return Ok(());
        }
        sink(&piece[..got])?;
        at += got as u64;
    }
}

/// The transport and observer of a group that does not need them.
pub(crate) struct NoGroup;

impl Transport for NoGroup {
    fn send(&mut self, _: Vec<Message>) {}
}

impl Observer for NoGroup {
    fn changed(&mut self, _: &Status) {}
}

pub(crate) fn logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

fn handle(node: u64, voters: &[u64]) -> RaftHandle {
    let (log, machine) = MemoryDisk::bootstrapped(voters).open();
    SteppedRunner::start(&Config::new(node), log, machine, NoGroup, NoGroup, &logger()).unwrap().0
}

pub(crate) fn proposals(
    handle: &RaftHandle,
    peers: Arc<dyn Peers>,
    clock: Arc<ManualClock>,
) -> Arc<Proposals> {
    let versions = PeerVersions::new(|| ());
    versions.set_current(1);
    Arc::new(Proposals {
        handle: handle.clone(),
        peers,
        clock,
        cluster_time: Mutex::new(ClusterTime::default()),
        request_age_ms: 0,
        disk_space: DiskSpace::default(),
        versions,
        metrics: Arc::new(Metrics::new(&Registry::new())),
        pool: Executor::Stepped(Vec::new()).pool("forward", 1, 1),
    })
}

pub(crate) fn artifacts(
    node: u64,
    files: FragmentStore,
    handle: &RaftHandle,
    views: Arc<dyn Views>,
    peers: Arc<dyn Peers>,
    clock: Arc<ManualClock>,
) -> Arc<Artifacts> {
    Arc::new(Artifacts {
        node,
        files,
        handle: handle.clone(),
        views,
        proposals: proposals(handle, peers.clone(), clock.clone()),
        peers,
        clock,
        unresponsive: Default::default(),
        corrupt: Default::default(),
        decode_locks: Default::default(),
        settings: Default::default(),
        rereplication_lock: Mutex::default(),
        logger: logger(),
    })
}

/// Rows that stay the same during a test. They seem to contain all changes.
#[derive(Default)]
pub(crate) struct FixedRows(pub(crate) MemRows);

impl FixedRows {
    /// Applies a command. Returns the number in its reply.
    pub(crate) fn run(&mut self, index: u64, kind: Command_oneof_kind) -> u64 {
        let payload = encode_batch(1, vec![Command { kind: Some(kind), ..Command::default() }]);
        let applied = apply(&self.0, index, &[payload]).expect("the command can be applied");
        self.0.write(&applied.changes);
        applied.replies[0][0].number
    }
}

impl Views for FixedRows {
    fn view(&self) -> (Arc<dyn Rows + Send + Sync>, u64) {
        (Arc::new(self.0.clone()), u64::MAX)
    }
}

/// A committed artifact.
pub(crate) struct StoredArtifact {
    pub(crate) row: ArtifactRow,
    pub(crate) bytes: Vec<u8>,
    /// The original file of each node.
    pub(crate) files: BTreeMap<u64, Vec<u8>>,
}

/// Replicas 1 to n.
pub(crate) struct TestFixture {
    pub(crate) nodes: BTreeMap<u64, Arc<Artifacts>>,
    pub(crate) rows: Arc<TestRows>,
    pub(crate) clock: Arc<ManualClock>,
    network: Arc<TestNetwork>,
    pub(crate) folder: tempfile::TempDir,
}

impl TestFixture {
    pub(crate) fn new(count: u64) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let rows = Arc::<TestRows>::default();
        let clock = Arc::<ManualClock>::default();
        let network = Arc::<TestNetwork>::default();
        let voters: Vec<u64> = (1..=count).collect();
        let node = |node: u64| {
            let files =
                FragmentStore::open_on(Arc::new(Unsynced), &folder.path().join(node.to_string()))
                    .unwrap();
            (
                node,
                artifacts(
                    node,
                    files,
                    &handle(node, &voters),
                    rows.clone(),
                    network.clone(),
                    clock.clone(),
                ),
            )
        };
        let nodes: BTreeMap<u64, Arc<Artifacts>> = voters.iter().map(|it| node(*it)).collect();
        *network.replicas.lock() =
            nodes.iter().map(|(node, it)| (*node, Arc::downgrade(it))).collect();
        Self { nodes, rows, clock, network, folder }
    }

    /// From now on, these replicas return these bytes, and the others the right ones.
    pub(crate) fn serve_wrong_bytes(&self, wrong_answers: BTreeMap<u64, Vec<u8>>) {
        *self.network.wrong_answers.lock() = wrong_answers;
    }

    /// Commits an artifact. The i-th of `holders` stores fragment i.
    pub(crate) fn store(
        &self,
        artifact_id: u64,
        coding: Coding,
        bytes: Vec<u8>,
        holders: &[u64],
    ) -> StoredArtifact {
        let layout = Layout::new(coding, bytes.len() as u64);
        let whole = self.whole(&bytes);
        let mut row = ArtifactRow::new();
        row.set_artifact_id(artifact_id);
        row.set_kind("file".to_owned());
        row.set_state(ArtifactState::ARTIFACT_COMMITTED);
        row.set_total_bytes(bytes.len() as u64);
        row.set_digest(whole.digest().to_vec());
        row.set_code_id(coding.code_id());
        row.set_placement(holders.to_vec());
        let fragments = fragments(&bytes, coding);
        let mut writers = Vec::new();
        for (fragment, (node, bytes)) in (0..).zip(holders.iter().zip(&fragments)) {
            let known = coding.is_copies().then(|| whole.digest());
            let mut writer = self.nodes[node].files.create().unwrap().for_fragment(known.as_ref());
            writer.write(bytes).unwrap();
            let digest = writer.finish(None, None).unwrap();
            row.mut_receipts().push(match coding.is_copies() {
                true => copy_receipt(*node, digest),
                false => fragment_receipt(*node, fragment, digest, layout.fragment_bytes()),
            });
            writers.push((node, writer));
        }
        // The fragments arrive while the artifact is committed.
        self.rows.put(&row);
        for (node, writer) in writers {
            self.nodes[node]
                .files
                .keep(writer, artifact_id, file_of(&row, *node).unwrap())
                .unwrap();
        }
        let file = |node: &u64| (*node, std::fs::read(self.path(&row, *node)).unwrap());
        StoredArtifact { files: holders.iter().map(file).collect(), row, bytes }
    }

    fn whole(&self, bytes: &[u8]) -> FragmentReader {
        let mut writer = self.nodes[&1].files.create().unwrap();
        writer.write(bytes).unwrap();
        writer.finish(None, None).unwrap();
        writer.reader().unwrap()
    }

    /// Returns the path of the file that the node stores.
    pub(crate) fn path(&self, row: &ArtifactRow, node: u64) -> PathBuf {
        let number = file_of(row, node).unwrap().to_string();
        self.folder.path().join(node.to_string()).join(row.artifact_id.to_string()).join(number)
    }

    /// Returns all files of all nodes, without the caches.
    pub(crate) fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut found = BTreeMap::new();
        files_below(self.folder.path(), &mut found);
        found
    }

    /// Deletes the artifact with all its files.
    pub(crate) fn remove(&self, stored: &StoredArtifact) {
        self.rows.remove(stored.row.artifact_id);
        self.nodes.values().for_each(|node| node.files.remove(stored.row.artifact_id).unwrap());
    }
}

fn files_below(folder: &Path, found: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for entry in std::fs::read_dir(folder).unwrap().flatten() {
        let path = entry.path();
        if entry.file_type().unwrap().is_file() {
            found.insert(path.clone(), std::fs::read(path).unwrap());
        } else if entry.file_name() != "cache" {
            files_below(&path, found);
        }
    }
}

/// Returns the number of the file that a node stores.
pub(crate) fn file_of(row: &ArtifactRow, node: u64) -> Option<u64> {
    let receipt = row.receipts.iter().find(|receipt| receipt.node_id == node)?;
    Some(ArtifactFiles::from_row(row).number(if row.code_id == 0 {
        COPY
    } else {
        receipt.fragment
    }))
}

/// Returns all fragments of these bytes.
pub(crate) fn fragments(bytes: &[u8], coding: Coding) -> Vec<Vec<u8>> {
    if coding.is_copies() {
        return vec![bytes.to_vec(); coding.fragments()];
    }
    let mut all = vec![Vec::new(); coding.fragments()];
    let mut encoder = raftgrid_fragments::coding::Encoder::new(coding).unwrap();
    let mut input = bytes;
    while let Some(stripe) = encoder.next_stripe(&mut input) {
        stripe
            .shards()
            .zip(&mut all)
            .for_each(|(shard, fragment)| fragment.extend_from_slice(shard));
    }
    if let Some(stripe) = encoder.finish() {
        stripe
            .shards()
            .zip(&mut all)
            .for_each(|(shard, fragment)| fragment.extend_from_slice(shard));
    }
    all
}

/// Returns a coding and the replicas that store its fragments.
pub(crate) fn random_coding(rng: &mut SplitMix64) -> (Coding, Vec<u64>) {
    let (coding, holders) = match rng.index(4) {
        0 => (Coding::copies(1), 2),
        1 => (Coding::copies(2), 3),
        2 => (Coding::new(2, 1).unwrap(), 3),
        _ => (Coding::new(3, 2).unwrap(), 5),
    };
    (coding, sample(rng, &[1, 2, 3, 4, 5], holders))
}

/// Returns random bytes. Their size is near that of a block or a stripe, or random.
pub(crate) fn random_bytes(rng: &mut SplitMix64) -> Vec<u8> {
    let size = match rng.index(4) {
        0 => 1 + rng.index(200),
        1 => *rng.pick(&[64, 65_536, 131_072, 196_608]) + rng.index(3) - 1,
        2 => 1 + rng.index(65_536),
        _ => 65_536 + rng.index(200_000),
    };
    rng.bytes(size)
}

/// Reads an artifact at this replica.
pub(crate) fn read_by(artifacts: &Arc<Artifacts>, row: &ArtifactRow) -> Result<Vec<u8>, CallError> {
    let mut download =
        crate::artifacts::repairing_reader::RepairingReader::new(artifacts.clone(), row.clone())?;
    let mut read = Vec::new();
    each_piece(|at, piece| download.read_at(at, piece), &mut |piece| {
        read.extend_from_slice(piece);
        Ok(())
    })?;
    Ok(read)
}

/// Returns the nodes with a receipt.
pub(crate) fn holders(row: &ArtifactRow) -> BTreeSet<u64> {
    row.receipts.iter().map(|receipt| receipt.node_id).collect()
}

/// For tests in which the replicas store all gradients.
pub(crate) struct NoWorkers;

impl SliceClient for NoWorkers {
    fn call(&self, _: &raftgrid_proto::v1::SlicePort, _: SliceCall, _: SliceCallback) {
        unreachable!("no worker holds a gradient");
    }
}
