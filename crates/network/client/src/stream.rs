//! Uploads and downloads in chunks, one attempt at a time. The first chunk describes the whole, and
//! a watchdog waits for each chunk.

use std::io::{Read, Seek, SeekFrom};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use futures::{SinkExt, TryStreamExt};
use protobuf::Message;
use raftgrid_proto::v1::StatArtifactRequest;
use raftgrid_rpc::answer::ask_now;
use raftgrid_rpc::grpcio::{self, ClientSStreamReceiver, ConnectivityState, WriteFlags};
use raftgrid_rpc::methods::{Rpc, STAT_ARTIFACT};
use raftgrid_rpc::sink::OpenStream;

use crate::call::Client;
use crate::error::ClientError;
use crate::limits::{QUICK_MESSAGE, STALL, STORED_BYTES_PER_S_MIN, UNARY_UPLOAD_BYTES_MAX};
use crate::watchdog::Watchdog;

/// The source of an upload. It can be read again for a retry.
pub trait ReadSeek: Read + Seek {}
impl<T: Read + Seek + ?Sized> ReadSeek for T {}

/// What an upload sends.
pub(crate) struct Outgoing<'a, Chunk> {
    /// Becomes the first chunk.
    pub(crate) head: Chunk,
    /// Puts (offset, crc32c, data) into a chunk.
    pub(crate) fill: fn(&mut Chunk, u64, u32, Vec<u8>),
    pub(crate) source: &'a mut dyn ReadSeek,
    /// The first byte to send.
    pub(crate) from: u64,
    /// The chunks begin with the smallest size, and follow the speed of the link.
    pub(crate) message_bytes: RangeInclusive<usize>,
}

impl Client {
    /// Sends an upload, and waits for the response. `progress(bytes sent, total bytes)` is called
    /// after each chunk.
    pub(crate) fn send_chunks<Chunk: Message, Resp: Message + Unpin>(
        &self,
        endpoint: &str,
        rpc: &Rpc<Chunk, Resp>,
        Outgoing { head, fill, source, from, message_bytes }: Outgoing<'_, Chunk>,
        timeout: Duration,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Resp, ClientError> {
        let total_bytes = source.seek(SeekFrom::End(0))?;
        source.seek(SeekFrom::Start(from))?;
        let is_small = total_bytes <= UNARY_UPLOAD_BYTES_MAX;
        let stub = if is_small { self.stub(endpoint) } else { self.bulk_stub(endpoint) };
        // Only the stream below notices early that no connection comes up.
        let is_connected = || {
            stub.channel().check_connectivity_state(false) == ConnectivityState::GRPC_CHANNEL_READY
        };
        if from == 0 && is_small && is_connected() {
            // On the wire, a stream of one message is a unary call, which needs only one packet.
            let mut chunk = head;
            let data = read_chunk(source, total_bytes as usize)?;
            fill(&mut chunk, 0, crc32c::crc32c(&data), data);
            let answer =
                ask_now(&stub, &rpc.method, &chunk, self.call_option(endpoint, timeout.min(STALL)));
            let response = answer.map_err(|error| ClientError::from_rpc(endpoint, error))?;
            progress(total_bytes, total_bytes);
            return Ok(response);
        }
        let (mut sender, receiver) = stub
            .open_upload(&rpc.method, self.call_option(endpoint, timeout))
            .map_err(|error| ClientError::from_rpc(endpoint, error))?;
        let mut chunk = head;
        let mut offset = from;
        let mut watchdog = Watchdog::new(self, endpoint);
        let mut size = *message_bytes.start();
        loop {
            let started = Instant::now();
            let data = read_chunk(source, size)?;
            let length = data.len() as u64;
            let crc32c = crc32c::crc32c(&data);
            fill(&mut chunk, offset, crc32c, data);
            let next = (std::mem::replace(&mut chunk, Chunk::new()), WriteFlags::default());
            // If this fails, dropping `sender` and `receiver` ends the call.
            let sent = watchdog.wait_for_chunk(sender.send(next))?;
            size = if started.elapsed() < QUICK_MESSAGE { 4 * size } else { size / 2 };
            size = size.clamp(*message_bytes.start(), *message_bytes.end());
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
        watchdog
            .wait(replica_time(total_bytes), receiver)?
            .map_err(|error| ClientError::from_rpc(endpoint, error))
    }
}

/// Returns how long a replica may take to store a file, or to decode or derive it.
fn replica_time(total_bytes: u64) -> Duration {
    STALL + Duration::from_secs(total_bytes / STORED_BYTES_PER_S_MIN)
}

/// A stream of chunks from the server. Dropping it ends the call.
pub(crate) struct Download<'a, Chunk> {
    client: &'a Client,
    endpoint: &'a str,
    stream: ClientSStreamReceiver<Chunk>,
    watchdog: Watchdog<'a>,
    /// The artifact, until the first chunk is awaited.
    artifact: Option<String>,
}

impl<Chunk: Message + Unpin> Download<'_, Chunk> {
    /// Returns the next chunk, or `None` at the end. Fails with `Unavailable` if there is none in
    /// time.
    pub(crate) fn next(&mut self) -> Result<Option<Chunk>, ClientError> {
        let next = match self.artifact.take() {
            None => self.watchdog.wait_for_chunk(self.stream.try_next())?,
            Some(artifact) => self.wait_for_first(artifact)?,
        };
        next.map_err(|error| ClientError::from_rpc(self.endpoint, error))
    }

    /// The replica first decodes or derives the whole artifact. If that takes long, its size says
    /// how much longer to wait.
    fn wait_for_first(
        &mut self,
        artifact: String,
    ) -> Result<grpcio::Result<Option<Chunk>>, ClientError> {
        let started = Instant::now();
        let config = self.client.config();
        let mut first = self.stream.try_next();
        match self.watchdog.wait(config.first_chunk_timeout, &mut first) {
            Err(late) if started.elapsed() >= config.first_chunk_timeout => {
                let request = StatArtifactRequest { artifact, ..StatArtifactRequest::default() };
                match self.client.call_on(
                    self.endpoint,
                    &STAT_ARTIFACT,
                    &request,
                    config.attempt_timeout,
                ) {
                    Ok(stat) if stat.found => {
                        self.watchdog.wait(replica_time(stat.get_artifact().total_bytes), first)
                    }
                    _ => Err(late),
                }
            }
            result => result,
        }
    }
}

impl Client {
    /// `artifact` is the name or id of what `request` asks for.
    pub(crate) fn open_download<'a, Req: Message, Chunk: Message>(
        &'a self,
        endpoint: &'a str,
        rpc: &Rpc<Req, Chunk>,
        request: &Req,
        artifact: String,
        timeout: Duration,
    ) -> Result<Download<'a, Chunk>, ClientError> {
        let option = self.call_option(endpoint, timeout);
        let stream = self.bulk_stub(endpoint).server_streaming(&rpc.method, request, option);
        let stream = stream.map_err(|error| ClientError::from_rpc(endpoint, error))?;
        Ok(Download {
            client: self,
            endpoint,
            stream,
            watchdog: Watchdog::new(self, endpoint),
            artifact: Some(artifact),
        })
    }
}

/// Reads the next chunk, which is full unless it is the last one, or empty at the end.
pub(crate) fn read_chunk(
    source: &mut dyn ReadSeek,
    chunk_bytes: usize,
) -> Result<Vec<u8>, ClientError> {
    // `read_to_end` would begin with small reads.
    let mut data = raftgrid_rpc::chunk::chunk_buffer(chunk_bytes);
    let mut filled = 0;
    while filled < data.len() {
        match source.read(&mut data[filled..])? {
            0 => break,
            count => filled += count,
        }
    }
    data.truncate(filled);
    Ok(data)
}
