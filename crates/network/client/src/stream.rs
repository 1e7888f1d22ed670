//! Uploads and downloads in chunks, one attempt at a time. The first chunk describes the whole, and
//! a watchdog waits for each chunk.

use std::io::{Read, Seek, SeekFrom};
use std::time::Duration;

use futures::{SinkExt, TryStreamExt};
use protobuf::Message;
use raftgrid_proto::limits::CHUNK_BYTES;
use raftgrid_rpc::answer::ask_now;
use raftgrid_rpc::grpcio::{ClientSStreamReceiver, ConnectivityState, WriteFlags};
use raftgrid_rpc::methods::Rpc;

use crate::call::Client;
use crate::error::ClientError;
use crate::limits::{FIRST_CHUNK, STALL, STORED_BYTES_PER_S_MIN, UNARY_UPLOAD_BYTES_MAX};
use crate::watchdog::Watchdog;

/// The source of an upload. It can be read again for a retry.
pub trait ReadSeek: Read + Seek {}
impl<T: Read + Seek + ?Sized> ReadSeek for T {}

impl Client {
    /// Sends `source` from byte `from` on, and waits for the response. `head` becomes the first
    /// chunk, `fill(chunk, offset, crc32c, data)` puts the data into a chunk, and `progress(bytes
    /// sent, total bytes)` is called after each one.
    #[allow(clippy::too_many_arguments, reason = "its two callers have nothing in common that could be a type")]
    pub(crate) fn send_chunks<Chunk: Message, Resp: Message + Unpin>(
        &self,
        endpoint: &str,
        rpc: &Rpc<Chunk, Resp>,
        head: Chunk,
        fill: fn(&mut Chunk, u64, u32, Vec<u8>),
        source: &mut dyn ReadSeek,
        from: u64,
        timeout: Duration,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Resp, ClientError> {
        let total_bytes = source.seek(SeekFrom::End(0))?;
        source.seek(SeekFrom::Start(from))?;
        let is_small = total_bytes <= UNARY_UPLOAD_BYTES_MAX;
        let stub = if is_small { self.stub(endpoint) } else { self.bulk_stub(endpoint) };
        // Only the stream below notices early that no connection comes up.
        let is_connected = || stub.channel().check_connectivity_state(false) == ConnectivityState::GRPC_CHANNEL_READY;
        if from == 0 && is_small && is_connected() {
            // On the wire, a stream of one message is a unary call, which needs only one packet.
            let (mut chunk, data) = (head, read_chunk(source, total_bytes as usize)?);
            fill(&mut chunk, 0, crc32c::crc32c(&data), data);
            let answer = ask_now(&stub, &rpc.method, &chunk, self.call_option(endpoint, timeout.min(STALL)));
            let response = answer.map_err(|error| ClientError::from_rpc(endpoint, error))?;
            progress(total_bytes, total_bytes);
            return Ok(response);
        }
        let (mut sender, receiver) = stub
            .client_streaming(&rpc.method, self.call_option(endpoint, timeout))
            .map_err(|error| ClientError::from_rpc(endpoint, error))?;
        let mut chunk = head;
        let (mut offset, mut watchdog) = (from, Watchdog::new(self, endpoint));
        loop {
            let data = read_chunk(source, CHUNK_BYTES)?;
            let length = data.len() as u64;
            let crc32c = crc32c::crc32c(&data);
            fill(&mut chunk, offset, crc32c, data);
            let next = (std::mem::replace(&mut chunk, Chunk::new()), WriteFlags::default());
            // If this fails, dropping `sender` and `receiver` ends the call.
            let sent = watchdog.wait_for_chunk(sender.send(next))?;
            offset += length;
            progress(offset, total_bytes);
            // If sending fails, the server has ended the call, and the response contains the
            // reason.
            if sent.is_err() || offset >= total_bytes || length == 0 {
                break;
            }
        }
        // The response also contains the reason of an error here.
        let _ = watchdog.wait(STALL, sender.close())?;
        let storing = STALL + Duration::from_secs(total_bytes / STORED_BYTES_PER_S_MIN);
        watchdog.wait(storing, receiver)?.map_err(|error| ClientError::from_rpc(endpoint, error))
    }
}

/// A stream of chunks from the server. Dropping it ends the call.
pub(crate) struct Download<'a, Chunk> {
    endpoint: &'a str,
    stream: ClientSStreamReceiver<Chunk>,
    watchdog: Watchdog<'a>,
    has_begun: bool,
}

impl<Chunk: Message + Unpin> Download<'_, Chunk> {
    /// Returns the next chunk, or `None` at the end. Fails with `Unavailable` if there is none in
    /// time.
    pub(crate) fn next(&mut self) -> Result<Option<Chunk>, ClientError> {
        let next = match std::mem::replace(&mut self.has_begun, true) {
            true => self.watchdog.wait_for_chunk(self.stream.try_next())?,
            false => self.watchdog.wait(FIRST_CHUNK, self.stream.try_next())?,
        };
        next.map_err(|error| ClientError::from_rpc(self.endpoint, error))
    }
}

impl Client {
    pub(crate) fn open_download<'a, Req: Message, Chunk: Message>(
        &'a self,
        endpoint: &'a str,
        rpc: &Rpc<Req, Chunk>,
        request: &Req,
        timeout: Duration,
    ) -> Result<Download<'a, Chunk>, ClientError> {
        let option = self.call_option(endpoint, timeout);
        let stream = self.bulk_stub(endpoint).server_streaming(&rpc.method, request, option);
        let stream = stream.map_err(|error| ClientError::from_rpc(endpoint, error))?;
        Ok(Download { endpoint, stream, watchdog: Watchdog::new(self, endpoint), has_begun: false })
    }
}

/// Reads the next chunk, which is full unless it is the last one, or empty at the end.
pub(crate) fn read_chunk(source: &mut dyn ReadSeek, chunk_bytes: usize) -> Result<Vec<u8>, ClientError> {
    let mut data = Vec::with_capacity(chunk_bytes);
    source.take(chunk_bytes as u64).read_to_end(&mut data)?;
    Ok(data)
}
