//! Implements the transport ports of a replica. They only collect what the replica sends. The
//! simulation then delivers it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_aggregation::slices::{SliceCall, SliceCallback, SliceClient, SliceError};
use raftgrid_proto::v1::{
    CommandBatch, CommandReply, ForwardRequest, ForwardResponse, SlicePort, SliceResponse,
};
use raftgrid_raft_driver::{Message, Transport};
use raftgrid_replica::Replica;
use raftgrid_replica::ports::{CallError, Callback, DataPlane, Download, FragmentSource, Peers};
use raftgrid_store::{SnapshotReader, SnapshotStore};

use crate::disk::SimDisk;
use crate::executor;
use crate::network::OUTSIDE;

/// Size of the pieces in which a snapshot is sent.
const PIECE_BYTES: usize = 8 << 10;

/// Messages that a replica's process has sent and the network hasn't collected yet, in order.
pub struct Outbox<T>(Arc<Mutex<Vec<T>>>);

impl<T> Clone for Outbox<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Default for Outbox<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Outbox<T> {
    pub fn push(&self, items: impl IntoIterator<Item = T>) {
        self.0.lock().extend(items);
    }

    /// Removes and returns all messages.
    pub fn take(&self) -> Vec<T> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Collects Raft messages.
#[derive(Clone, Default)]
pub struct SimTransport(pub Outbox<Message>);

impl Transport for SimTransport {
    fn send(&mut self, messages: Vec<Message>) {
        self.0.push(messages);
    }
}

/// Receives a snapshot as the `transport` crate does: file by file, then verifies all of it.
pub fn receive_snapshot(
    snapshot_store: &SnapshotStore<SimDisk>,
    reader: &SnapshotReader<SimDisk>,
) -> Result<raftgrid_raft_driver::Snapshot, raftgrid_store::StoreError> {
    let meta = &reader.snapshot().meta;
    let mut staging = snapshot_store.stage(meta.index, meta.term)?;
    for file in reader.files() {
        let mut offset = 0;
        while offset < file.bytes {
            let piece = reader.read(&file.name, offset, PIECE_BYTES)?;
            if piece.is_empty() {
                break;
            }
            staging.write(&file.name, offset, &piece)?;
            offset += piece.len() as u64;
        }
    }
    staging.finish()
}

/// Reads a whole download. Reading verifies the bytes.
pub fn download_all(data: &mut dyn Download) -> Result<Vec<u8>, CallError> {
    read_all(data.total_bytes(), |bytes| data.read_at(0, bytes))
}

fn read_all(
    total_bytes: u64,
    read: impl FnOnce(&mut [u8]) -> Result<usize, CallError>,
) -> Result<Vec<u8>, CallError> {
    let mut bytes = vec![0; usize::try_from(total_bytes).unwrap_or(0)];
    let got = read(&mut bytes)?;
    if got == bytes.len() {
        Ok(bytes)
    } else {
        Err(CallError::Internal(format!("{got} bytes instead of {}", bytes.len())))
    }
}

/// Stores a fragment that a peer sent, as the `peer-rpc` crate does. It is durable when this
/// returns.
pub fn store_fragment(
    replica: &Replica,
    (artifact_id, fragment): (u64, u64),
    digest: Option<[u8; 32]>,
    bytes: &[u8],
) -> Result<PeerResponse, CallError> {
    let mut sink = replica.fragment_sink(artifact_id, fragment, bytes.len() as u64, digest)?;
    sink.write(bytes)?;
    sink.finish().map(PeerResponse::PutFragment)
}

/// Reads a fragment of this replica.
pub fn read_fragment(
    replica: &Replica,
    artifact_id: u64,
    fragment: u64,
) -> Result<PeerResponse, CallError> {
    download_all(replica.open_fragment(artifact_id, fragment)?.as_mut())
        .map(PeerResponse::GetFragment)
}

/// A request to another replica, or to the slice port of a worker.
#[derive(Clone, Debug)]
pub enum PeerRequest {
    /// Asks for a read index.
    ReadIndex,
    /// Forwards a batch of commands, to be proposed there.
    Propose(CommandBatch),
    /// Stores a fragment. It is durable when the answer is sent.
    PutFragment {
        artifact_id: u64,
        fragment: u64,
        /// SHA-256 of `bytes`, if the sender knows it.
        digest: Option<[u8; 32]>,
        bytes: Vec<u8>,
    },
    /// Reads a fragment.
    GetFragment {
        artifact_id: u64,
        fragment: u64,
    },
    StartCheckpoint {
        job_id: String,
        model_artifact: u64,
    },
    Slice(Box<(SlicePort, SliceCall)>),
}

/// The answer to a [`PeerRequest`].
#[derive(Clone, Debug)]
pub enum PeerResponse {
    ReadIndex(u64),
    /// The reply to each command of a batch.
    Propose(Vec<CommandReply>),
    /// The fragment is stored, and has this SHA-256.
    PutFragment([u8; 32]),
    /// The bytes of a fragment.
    GetFragment(Vec<u8>),
    CheckpointStarted,
    Slice(Box<SliceResponse>),
}

/// A call to another replica.
pub struct PeerCall {
    /// Id of the replica that is called.
    pub node: u64,
    pub request: PeerRequest,
    /// How long the caller waits for the answer.
    pub timeout: Duration,
    /// Called with the answer.
    pub done: Callback<PeerResponse>,
}

/// Collects calls to other replicas.
#[derive(Clone, Default)]
pub struct SimPeers(pub Outbox<PeerCall>);

/// Holds the answer once it has arrived.
type Slot = Arc<Mutex<Option<Result<PeerResponse, CallError>>>>;

/// How long a caller waits for a peer to store or send a fragment.
const FRAGMENT_WAIT: Duration = Duration::from_millis(1_500);

impl SimPeers {
    /// Calls another replica and lets other jobs run until the answer arrives. Only jobs may call
    /// this.
    fn call(&self, node: u64, request: PeerRequest) -> Result<PeerResponse, CallError> {
        let answer = Slot::default();
        let writer = Arc::clone(&answer);
        let reader = Arc::clone(&answer);
        let done = Box::new(move |answer| *writer.lock() = Some(answer));
        self.0.push([PeerCall { node, request, timeout: FRAGMENT_WAIT, done }]);
        let condition = move || reader.lock().is_some();
        let waited = executor::yield_until(Box::new(condition), 2 * FRAGMENT_WAIT);
        assert!(waited, "only jobs can transfer fragments");
        let answer = answer.lock().take();
        answer.unwrap_or(Err(CallError::Unknown)).map_err(|error| match error {
            // The stream broke, or the peer didn't answer in time.
            CallError::Unknown => CallError::Unavailable("the peer did not answer".to_owned()),
            other => other,
        })
    }
}

impl SliceClient for SimPeers {
    fn call(&self, port: &SlicePort, call: SliceCall, done: SliceCallback) {
        let done: Callback<PeerResponse> = Box::new(move |answer| {
            done(match answer {
                Ok(PeerResponse::Slice(response)) => Ok(*response),
                Ok(other) => unreachable!("the answer fits the request, but is {other:?}"),
                Err(error) => Err(SliceError::Unavailable(error.to_string())),
            });
        });
        let request = PeerRequest::Slice(Box::new((port.clone(), call)));
        self.0.push([PeerCall { node: OUTSIDE, request, timeout: FRAGMENT_WAIT, done }]);
    }
}

impl Peers for SimPeers {
    fn put_fragment(
        &self,
        node: u64,
        artifact_id: u64,
        fragment: u64,
        data: &mut dyn FragmentSource,
    ) -> Result<[u8; 32], CallError> {
        let digest = data.digest();
        let bytes = read_all(data.total_bytes(), |bytes| data.read_at(0, bytes))?;
        match self.call(node, PeerRequest::PutFragment { artifact_id, fragment, digest, bytes })? {
            PeerResponse::PutFragment(digest) => Ok(digest),
            other => unreachable!("the answer fits the request, but is {other:?}"),
        }
    }

    fn get_fragment(
        &self,
        node: u64,
        artifact_id: u64,
        fragment: u64,
        sink: &mut dyn FnMut(&[u8]) -> Result<(), CallError>,
    ) -> Result<(), CallError> {
        match self.call(node, PeerRequest::GetFragment { artifact_id, fragment })? {
            PeerResponse::GetFragment(bytes) => sink(&bytes),
            other => unreachable!("the answer fits the request, but is {other:?}"),
        }
    }

    fn start_checkpoint(
        &self,
        node: u64,
        job_id: &str,
        model_artifact: u64,
    ) -> Result<(), CallError> {
        let job_id = job_id.to_owned();
        self.call(node, PeerRequest::StartCheckpoint { job_id, model_artifact }).map(drop)
    }

    fn propose(
        &self,
        node: u64,
        batch: CommandBatch,
        timeout: Duration,
        done: Callback<Vec<CommandReply>>,
    ) {
        let done: Callback<PeerResponse> = Box::new(move |answer| {
            done(answer.map(|answer| match answer {
                PeerResponse::Propose(replies) => replies,
                other => unreachable!("the answer fits the request, but is {other:?}"),
            }));
        });
        self.0.push([PeerCall { node, request: PeerRequest::Propose(batch), timeout, done }]);
    }

    fn read_index(&self, node: u64, timeout: Duration, done: Callback<u64>) {
        let done: Callback<PeerResponse> = Box::new(move |answer| {
            done(answer.map(|answer| match answer {
                PeerResponse::ReadIndex(index) => index,
                other => unreachable!("the answer fits the request, but is {other:?}"),
            }));
        });
        self.0.push([PeerCall { node, request: PeerRequest::ReadIndex, timeout, done }]);
    }

    fn forward(
        &self,
        _node: u64,
        _request: ForwardRequest,
        _timeout: Duration,
    ) -> Result<ForwardResponse, CallError> {
        Err(CallError::Unavailable("the simulator has no public calls".to_owned()))
    }
}
