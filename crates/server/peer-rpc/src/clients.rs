//! The replica's `Peers`: transfers fragments and forwards calls to other replicas, over separate
//! connections for small calls and for bulk data. Everything except `read_index` blocks.

use std::sync::Arc;
use std::time::Duration;

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use grpcio::{CallOption, Client, WriteFlags};
use raftgrid_proto::limits::{ARTIFACT_BYTES_MAX, CHUNK_BYTES};
use raftgrid_proto::v1::{
    CommandBatch, CommandReply, ForwardRequest, ForwardResponse, FragmentChunk, GetFragmentRequest,
    ProposeRequest, ReadIndexRequest, StartCheckpointRequest,
};
use raftgrid_raft_driver::NodeId;
use raftgrid_replica::ports::{
    Attempt, AttemptOutcome, CallError, Callback, FragmentSource, Peers,
};
use raftgrid_rpc::answer::{ask, ask_now};
use raftgrid_rpc::chunk::{Sequence, chunk_buffer};
use raftgrid_rpc::methods::{
    PEER_FORWARD, PEER_GET_FRAGMENT, PEER_PROPOSE, PEER_PUT_FRAGMENT, PEER_READ_INDEX,
    PEER_START_CHECKPOINT,
};
use raftgrid_rpc::sink::{OpenStream, RequestSink};
use raftgrid_rpc::wait::within;
use raftgrid_telemetry::Registry;
use raftgrid_transport::{AddressBook, ChannelKind, ConnectError, Connections, Dialer, Identity};

use crate::hedge::Hedge;
use crate::limits;
use crate::metrics::Metrics;
use crate::wire::{from_grpc, from_message};

/// Calls other replicas.
pub struct PeerClients {
    connections: Connections,
    hedge: Hedge,
    /// Each proposal without an answer has a clone.
    open_proposals: Arc<()>,
    metrics: Metrics,
}

impl PeerClients {
    /// Creates a client without connections.
    pub fn new(dialer: impl Into<Dialer>, identity: Identity, book: Arc<AddressBook>) -> Self {
        Self {
            connections: Connections::new(dialer.into(), identity, book),
            hedge: Hedge::default(),
            open_proposals: Arc::default(),
            metrics: Metrics::default(),
        }
    }

    /// Registers the client's metrics in `registry`.
    pub fn with_metrics(mut self, registry: &Registry) -> Self {
        self.metrics = Metrics::new(registry);
        self
    }

    /// Returns a connected client. `Unavailable` means that nothing was sent.
    fn connected(&self, node: NodeId, kind: ChannelKind) -> Result<Client, CallError> {
        block_on(self.connections.connected(node, kind)).map_err(unavailable)
    }

    /// Returns the error of a transfer in which no chunk moved in time. The next one connects
    /// again, because after an outage, TCP may wait long before it sends on the old connection.
    fn stalled(&self, node: NodeId, waited: Duration) -> CallError {
        self.connections.close(node, ChannelKind::Patient);
        CallError::Unavailable(format!(
            "replica {node} transferred nothing for {} s",
            waited.as_secs()
        ))
    }
}

fn unavailable(error: ConnectError) -> CallError {
    CallError::Unavailable(error.to_string())
}

/// Time without a chunk after which the transfer of a fragment is abandoned.
fn stall_time(bytes: u64) -> Duration {
    let more = Duration::from_secs(bytes / limits::FRAGMENT_BYTES_PER_STALL_SECOND);
    (limits::FRAGMENT_STALL + more).min(limits::FRAGMENT_STALL_MAX)
}

/// How long the sender of a fragment waits for its peer.
struct Patience {
    channel: ChannelKind,
    /// For each chunk.
    stall: Duration,
    /// From the last chunk until the receipt.
    receipt: Duration,
}

impl Patience {
    fn for_fragment(data: &dyn FragmentSource) -> Self {
        let bytes = data.total_bytes();
        let disk_time = Duration::from_secs(bytes / limits::FRAGMENT_BYTES_PER_SECOND_MIN);
        if data.is_patient() {
            let stall = limits::FRAGMENT_STALL_MAX;
            return Self { channel: ChannelKind::Patient, stall, receipt: stall + disk_time };
        }
        let is_large = bytes >= limits::LARGE_FRAGMENT_BYTES;
        Self {
            channel: if is_large { ChannelKind::Patient } else { ChannelKind::Bulk },
            stall: stall_time(bytes),
            receipt: limits::FRAGMENT_TIME_MIN + disk_time,
        }
    }
}

impl Peers for PeerClients {
    fn put_fragment(
        &self,
        node: u64,
        artifact_id: u64,
        fragment: u64,
        data: &mut dyn FragmentSource,
    ) -> Result<[u8; 32], CallError> {
        let patience = Patience::for_fragment(data);
        let client = self.connected(node, patience.channel)?;
        let (mut sender, receiver) = client
            .open_upload(&PEER_PUT_FRAGMENT.method, CallOption::default())
            .map_err(|error| from_grpc(error, false))?;
        let mut first = FragmentChunk::new();
        first.set_hello(self.connections.hello(node));
        first.set_artifact_id(artifact_id);
        first.set_fragment(fragment);
        first.set_total_bytes(data.total_bytes());
        first.set_digest(data.digest().map(Vec::from).unwrap_or_default());
        if let Err(error) = send_fragment(&mut sender, data, first, patience.stall, &|| {
            self.stalled(node, patience.stall)
        }) {
            sender.cancel();
            return Err(error);
        }
        // If the peer ended the call early, its status says why.
        let _ = within(patience.stall, sender.close());
        let wait = patience.receipt;
        let receipt = within(wait, receiver).ok_or_else(|| self.stalled(node, wait))?;
        let receipt = receipt.map_err(|error| from_grpc(error, false))?;
        let is_for_this = (receipt.node_id, receipt.artifact_id, receipt.fragment)
            == (node, artifact_id, fragment);
        match <[u8; 32]>::try_from(receipt.get_digest()) {
            Ok(digest) if is_for_this && data.digest().is_none_or(|known| known == digest) => {
                self.metrics.fragment_bytes_out.inc_by(data.total_bytes());
                Ok(digest)
            }
            _ => Err(CallError::Internal(format!(
                "replica {node} returned a wrong receipt: {receipt:?}"
            ))),
        }
    }

    fn get_fragment(
        &self,
        node: u64,
        artifact_id: u64,
        fragment: u64,
        sink: &mut dyn FnMut(&[u8]) -> Result<(), CallError>,
    ) -> Result<(), CallError> {
        let client = self.connected(node, ChannelKind::Patient)?;
        let mut request = GetFragmentRequest::new();
        request.set_hello(self.connections.hello(node));
        request.set_artifact_id(artifact_id);
        request.set_fragment(fragment);
        // The size is unknown before the first chunk, so each chunk has a deadline instead of the
        // call. Dropping the stream ends the call.
        let mut stream = client
            .server_streaming(&PEER_GET_FRAGMENT.method, &request, CallOption::default())
            .map_err(|error| from_grpc(error, false))?;
        let corrupt = |error| {
            CallError::Unavailable(format!(
                "fragment {artifact_id}/{fragment} of replica {node}: {error}"
            ))
        };
        // The caller checks the digest of the whole fragment.
        let mut sequence = Sequence::new(ARTIFACT_BYTES_MAX);
        let mut total = None;
        let mut wait = limits::FRAGMENT_STALL;
        while let Some(chunk) = within(wait, stream.try_next())
            .ok_or_else(|| self.stalled(node, wait))?
            .map_err(|error| from_grpc(error, false))?
        {
            sequence
                .chunk(chunk.get_offset(), chunk.get_data(), Some(chunk.get_crc32c()))
                .map_err(corrupt)?;
            wait = stall_time(*total.get_or_insert(chunk.get_total_bytes()));
            self.metrics.fragment_bytes_in.inc_by(chunk.get_data().len() as u64);
            sink(chunk.get_data())?;
        }
        let total = total.ok_or_else(|| {
            CallError::Unavailable(format!("replica {node} sent an empty stream"))
        })?;
        sequence.finish(Some(total)).map_err(corrupt)
    }

    fn start_checkpoint(
        &self,
        node: u64,
        job_id: &str,
        model_artifact: u64,
    ) -> Result<(), CallError> {
        let client = self.connected(node, ChannelKind::Control)?;
        let mut request = StartCheckpointRequest::new();
        request.set_hello(self.connections.hello(node));
        request.set_job_id(job_id.to_owned());
        request.set_model_artifact(model_artifact);
        let option = CallOption::default().timeout(limits::FRAGMENT_TIME_MIN);
        let answer = ask_now(&client, &PEER_START_CHECKPOINT.method, &request, option);
        answer.map(drop).map_err(|error| from_grpc(error, false))
    }

    fn run_hedged(
        &self,
        nodes: &[u64],
        wanted: usize,
        hedge_delay: Duration,
        attempt: Attempt,
    ) -> Vec<AttemptOutcome> {
        self.hedge.run(nodes, wanted, hedge_delay, &attempt)
    }

    fn propose(
        &self,
        node: u64,
        batch: CommandBatch,
        timeout: Duration,
        done: Callback<Vec<CommandReply>>,
    ) {
        let open = Arc::clone(&self.open_proposals);
        if Arc::strong_count(&open) > limits::PROPOSALS_OPEN_MAX {
            return done(Err(CallError::Busy("too many calls are being forwarded".to_owned())));
        }
        let client = match self.connected(node, ChannelKind::Control) {
            Ok(client) => client,
            Err(error) => return done(Err(error)),
        };
        let mut request = ProposeRequest::new();
        request.set_hello(self.connections.hello(node));
        request.set_batch(batch);
        let option = CallOption::default().timeout(timeout);
        let answer = match ask(&client, &PEER_PROPOSE.method, &request, option) {
            Ok(answer) => answer,
            Err(error) => return done(Err(from_grpc(error, false))),
        };
        client.spawn(async move {
            // The leader may have recorded the commands, even if this call fails.
            let answer = answer.await.map_err(|error| from_grpc(error, true));
            drop(open);
            done(answer.and_then(|mut answer| match answer.error.take() {
                Some(error) => Err(from_message(error)),
                None => Ok(answer.take_replies().into_vec()),
            }));
        });
    }

    fn read_index(&self, node: u64, timeout: Duration, done: Callback<u64>) {
        let client = match self.connections.client(node, ChannelKind::Control) {
            Ok(client) => client,
            Err(error) => return done(Err(unavailable(error))),
        };
        let mut request = ReadIndexRequest::new();
        request.set_hello(self.connections.hello(node));
        let option = CallOption::default().timeout(timeout);
        let answer = match ask(&client, &PEER_READ_INDEX.method, &request, option) {
            Ok(answer) => answer,
            Err(error) => return done(Err(from_grpc(error, false))),
        };
        client.spawn(async move {
            let answer = answer.await.map_err(|error| from_grpc(error, false));
            done(answer.and_then(|mut answer| match answer.error.take() {
                Some(error) => Err(from_message(error)),
                None => Ok(answer.index),
            }));
        });
    }

    fn forward(
        &self,
        node: u64,
        mut request: ForwardRequest,
        timeout: Duration,
    ) -> Result<ForwardResponse, CallError> {
        let client = self.connected(node, ChannelKind::Control)?;
        request.set_hello(self.connections.hello(node));
        let option = CallOption::default().timeout(timeout);
        // From here on the peer may have served the call, even if this call fails.
        ask_now(&client, &PEER_FORWARD.method, &request, option)
            .map_err(|error| from_grpc(error, true))
    }
}

/// Sends the fragment in chunks. Returns `Ok` early if the peer ends the call; the receipt or the
/// status then says why.
fn send_fragment(
    sender: &mut RequestSink<FragmentChunk>,
    data: &mut dyn FragmentSource,
    first: FragmentChunk,
    stall: Duration,
    stalled: &dyn Fn() -> CallError,
) -> Result<(), CallError> {
    let total = data.total_bytes();
    let mut chunk = first;
    let mut at = 0;
    loop {
        let mut buffer = chunk_buffer((total - at).min(CHUNK_BYTES as u64) as usize);
        let got = data.read_at(at, &mut buffer)?;
        if got == 0 && at < total {
            return Err(CallError::Internal(format!(
                "the fragment ends at {at} instead of {total}"
            )));
        }
        buffer.truncate(got);
        chunk.set_offset(at);
        chunk.set_crc32c(crc32c::crc32c(&buffer));
        chunk.set_data(buffer);
        at += got as u64;
        let message = std::mem::take(&mut chunk);
        let sent = within(stall, sender.send((message, WriteFlags::default())));
        let sent = sent.ok_or_else(stalled)?;
        if sent.is_err() || at >= total {
            return Ok(());
        }
    }
}
