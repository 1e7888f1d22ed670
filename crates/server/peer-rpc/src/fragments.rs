//! Serves fragments of artifacts to other replicas. Runs on its own threads, because it reads,
//! writes and fsyncs files.

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use grpcio::{DuplexSink, RequestStream, RpcStatus, RpcStatusCode, WriteFlags};
use raftgrid_proto::limits::{ARTIFACT_BYTES_MAX, CHUNK_BYTES, CHUNK_BYTES_MAX};
use raftgrid_proto::v1::{FragmentChunk, FragmentReceipt, GetFragmentRequest};
use raftgrid_replica::ports::DataPlane;
use raftgrid_rpc::chunk::{ChunkError, chunk_buffer};
use raftgrid_rpc::request::receive_error;
use raftgrid_rpc::status::status;
use raftgrid_rpc::wait::within;
use raftgrid_transport::PeerIdentity;

use crate::limits::FRAGMENT_RECEIVE_STALL;
use crate::metrics::Metrics;
use crate::wire::as_status;

/// Stores a fragment. Returns the receipt when the fragment is durable.
pub(crate) fn put(
    caller: &PeerIdentity,
    bytes: &dyn DataPlane,
    metrics: &Metrics,
    stream: &mut RequestStream<FragmentChunk>,
) -> Result<FragmentReceipt, RpcStatus> {
    let first = next_chunk(stream)?;
    let first = first.ok_or_else(|| refused("the stream is empty"))?;
    caller.check(first.hello.as_ref())?;
    let artifact_id = first.get_artifact_id();
    let fragment = first.get_fragment();
    let total = first.get_total_bytes();
    let digest = match first.get_digest() {
        [] => None,
        digest => Some(digest.try_into().map_err(|_| refused("the digest is not 32 bytes long"))?),
    };
    if total > ARTIFACT_BYTES_MAX {
        return Err(refused(&ChunkError::TooLong(ARTIFACT_BYTES_MAX).to_string()));
    }
    let mut sink = bytes.fragment_sink(artifact_id, fragment, total, digest).map_err(as_status)?;
    let mut received = 0;
    let mut next = Some(first);
    while let Some(chunk) = next {
        check(&chunk, received, total)?;
        sink.write(chunk.get_data()).map_err(as_status)?;
        received += chunk.get_data().len() as u64;
        metrics.fragment_bytes_in.inc_by(chunk.get_data().len() as u64);
        next = next_chunk(stream)?;
    }
    if received != total {
        return Err(lost(&ChunkError::Short { got: received, expected: total }));
    }
    let digest = sink.finish().map_err(as_status)?;
    let mut receipt = FragmentReceipt::new();
    receipt.set_node_id(caller.local_node());
    receipt.set_artifact_id(artifact_id);
    receipt.set_fragment(fragment);
    receipt.set_digest(digest.to_vec());
    Ok(receipt)
}

/// Returns `None` at the end of the stream.
fn next_chunk(
    stream: &mut RequestStream<FragmentChunk>,
) -> Result<Option<FragmentChunk>, RpcStatus> {
    let stalled =
        || status(RpcStatusCode::DEADLINE_EXCEEDED, "the next chunk of the fragment is missing");
    let chunk = within(FRAGMENT_RECEIVE_STALL, stream.try_next()).ok_or_else(stalled)?;
    chunk.map_err(|error| receive_error("the fragment", &error))
}

fn check(chunk: &FragmentChunk, received: u64, total: u64) -> Result<(), RpcStatus> {
    let length = chunk.get_data().len();
    if chunk.get_offset() != received {
        return Err(refused(
            &ChunkError::Offset { got: chunk.get_offset(), expected: received }.to_string(),
        ));
    }
    if crc32c::crc32c(chunk.get_data()) != chunk.get_crc32c() {
        return Err(lost(&ChunkError::Checksum(received)));
    }
    if length > CHUNK_BYTES_MAX || received + length as u64 > total {
        return Err(refused(&ChunkError::TooLong(total).to_string()));
    }
    Ok(())
}

/// Streams a fragment to the caller.
pub(crate) fn get(
    caller: &PeerIdentity,
    bytes: &dyn DataPlane,
    metrics: &Metrics,
    request: &GetFragmentRequest,
    sink: &mut DuplexSink<FragmentChunk>,
) -> Result<(), RpcStatus> {
    caller.check(request.hello.as_ref())?;
    let artifact_id = request.get_artifact_id();
    let fragment = request.get_fragment();
    let mut download = bytes.open_fragment(artifact_id, fragment).map_err(as_status)?;
    let total = download.total_bytes();
    let mut at = 0;
    let mut chunk = FragmentChunk::new();
    chunk.set_artifact_id(artifact_id);
    chunk.set_fragment(fragment);
    chunk.set_total_bytes(total);
    chunk.set_digest(download.digest().to_vec());
    loop {
        let mut data = chunk_buffer((total - at).min(CHUNK_BYTES as u64) as usize);
        let got = download.read_at(at, &mut data).map_err(as_status)?;
        data.truncate(got);
        if got == 0 && at < total {
            return Err(status(
                RpcStatusCode::DATA_LOSS,
                format!("the fragment has {at} bytes instead of {total}"),
            ));
        }
        chunk.set_offset(at);
        chunk.set_crc32c(crc32c::crc32c(&data));
        chunk.set_data(data);
        at += got as u64;
        metrics.fragment_bytes_out.inc_by(got as u64);
        let message = std::mem::take(&mut chunk);
        block_on(sink.send((message, WriteFlags::default())))
            .map_err(|error| receive_error("the fragment", &error))?;
        if at >= total {
            return Ok(());
        }
    }
}

fn refused(why: &str) -> RpcStatus {
    status(RpcStatusCode::INVALID_ARGUMENT, format!("failed to receive the fragment: {why}"))
}

fn lost(why: &ChunkError) -> RpcStatus {
    status(
        RpcStatusCode::DATA_LOSS,
        format!("failed to receive the fragment: {why}; send it again"),
    )
}
