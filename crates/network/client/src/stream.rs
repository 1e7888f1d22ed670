//! Uploads and downloads in chunks, one attempt at a time. The first chunk describes the whole, and
//! each chunk has a timeout.

use std::io::{Read, Seek, SeekFrom};
use std::time::Duration;

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use protobuf::Message;
use raftgrid_rpc::answer::ask_now;
use raftgrid_rpc::grpcio::{ClientSStreamReceiver, ConnectivityState, WriteFlags};
use raftgrid_rpc::methods::Rpc;
use raftgrid_rpc::wait::within;

use crate::call::Client;
use crate::error::ClientError;
use crate::limits::{FIRST_CHUNK, UNARY_UPLOAD_BYTES_MAX};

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
        let link = self.config().link();
        let total_bytes = source.seek(SeekFrom::End(0))?;
        source.seek(SeekFrom::Start(from))?;
        let stub = self.bulk_stub(endpoint);
        // Only the stream below notices early that no connection comes up.
        let is_connected = || stub.channel().check_connectivity_state(false) == ConnectivityState::GRPC_CHANNEL_READY;
        if from == 0 && total_bytes <= UNARY_UPLOAD_BYTES_MAX && is_connected() {
            // On the wire, a stream of one message is a unary call, which needs only one packet.
            let (mut chunk, data) = (head, read_chunk(source, total_bytes as usize)?);
            fill(&mut chunk, 0, crc32c::crc32c(&data), data);
            let answer = ask_now(&stub, &rpc.method, &chunk, self.call_option(endpoint, timeout));
            let response = answer.map_err(|error| ClientError::from_rpc(endpoint, error))?;
            progress(total_bytes, total_bytes);
            return Ok(response);
        }
        let (mut sender, receiver) = stub
            .client_streaming(&rpc.method, self.call_option(endpoint, timeout))
            .map_err(|error| ClientError::from_rpc(endpoint, error))?;
        let mut chunk = head;
        let mut offset = from;
        loop {
            let data = read_chunk(source, link.chunk_bytes)?;
            let length = data.len() as u64;
            let crc32c = crc32c::crc32c(&data);
            fill(&mut chunk, offset, crc32c, data);
            let next = (std::mem::replace(&mut chunk, Chunk::new()), WriteFlags::default());
            // If this fails, dropping `sender` and `receiver` ends the call.
            let sent = within(link.stall, sender.send(next)).ok_or_else(|| stalled(endpoint, link.stall))?;
            offset += length;
            progress(offset, total_bytes);
            // If sending fails, the server has ended the call, and the response contains the
            // reason.
            if sent.is_err() || offset >= total_bytes || length == 0 {
                break;
            }
        }
        // The response also contains the reason of an error here. The call's deadline limits the
        // wait for it.
        let _ = within(link.stall, sender.close());
        block_on(receiver).map_err(|error| ClientError::from_rpc(endpoint, error))
    }

    /// Sends `head` without any data. The response says how much of the upload the server has.
    pub(crate) fn send_head<Chunk: Message, Resp: Message + Unpin>(
        &self,
        endpoint: &str,
        rpc: &Rpc<Chunk, Resp>,
        head: Chunk,
    ) -> Result<Resp, ClientError> {
        let timeout = self.config().link().resume_ask;
        let option = self.call_option(endpoint, timeout);
        let stub = self.bulk_stub(endpoint);
        let (mut sender, receiver) =
            stub.client_streaming(&rpc.method, option).map_err(|error| ClientError::from_rpc(endpoint, error))?;
        // The response contains the reason of any error here.
        let _ = within(timeout, sender.send((head, WriteFlags::default())));
        let _ = within(timeout, sender.close());
        block_on(receiver).map_err(|error| ClientError::from_rpc(endpoint, error))
    }
}

fn stalled(endpoint: &str, time: Duration) -> ClientError {
    ClientError::unavailable(endpoint, format!("no progress for {} s", time.as_secs()))
}

/// A stream of chunks from the server. Dropping it ends the call.
pub(crate) struct Download<'a, Chunk> {
    endpoint: &'a str,
    stream: ClientSStreamReceiver<Chunk>,
    /// Timeout of the next chunk.
    timeout: Duration,
    /// Timeout of each chunk after the first.
    stall: Duration,
}

impl<Chunk: Message + Unpin> Download<'_, Chunk> {
    /// Returns the next chunk, or `None` at the end. Fails with `Unavailable` if there is none in
    /// time.
    pub(crate) fn next(&mut self) -> Result<Option<Chunk>, ClientError> {
        let next = within(self.timeout, self.stream.try_next()).ok_or_else(|| stalled(self.endpoint, self.timeout))?;
        self.timeout = self.stall;
        next.map_err(|error| ClientError::from_rpc(self.endpoint, error))
    }
}

impl Client {
    pub(crate) fn open_download<'a, Req: Message, Chunk: Message>(
        &self,
        endpoint: &'a str,
        rpc: &Rpc<Req, Chunk>,
        request: &Req,
        timeout: Duration,
    ) -> Result<Download<'a, Chunk>, ClientError> {
        let option = self.call_option(endpoint, timeout);
        let stream = self.bulk_stub(endpoint).server_streaming(&rpc.method, request, option);
        let stream = stream.map_err(|error| ClientError::from_rpc(endpoint, error))?;
        Ok(Download { endpoint, stream, timeout: FIRST_CHUNK, stall: self.config().link().stall })
    }
}

/// Reads the next chunk, which is full unless it is the last one, or empty at the end.
pub(crate) fn read_chunk(source: &mut dyn ReadSeek, chunk_bytes: usize) -> Result<Vec<u8>, ClientError> {
    let mut data = Vec::with_capacity(chunk_bytes);
    source.take(chunk_bytes as u64).read_to_end(&mut data)?;
    Ok(data)
}
