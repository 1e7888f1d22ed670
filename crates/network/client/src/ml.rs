//! Downloads of models and uploads of gradients. Each call is a single attempt: the caller decides
//! about another one, because only it knows whether its lease is still valid.

use raftgrid_proto::limits::ARTIFACT_BYTES_MAX;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use protobuf::Message;
use raftgrid_proto::limits::CHUNK_BYTES;
use raftgrid_proto::v1::{
    Ack, FailureReason, GradientChunk, InitModelChunk, ModelChunk, ModelRequest,
};
use raftgrid_rpc::chunk::Sequence;
use raftgrid_rpc::methods::{GET_MODEL, INIT_MODEL, Rpc, SEND_GRADIENTS};

use crate::call::Client;
use crate::error::ClientError;
use crate::limits::{RESUME_BYTES_MIN, RESUME_PAUSE, RESUME_WAIT_MAX, RESUME_WAIT_MIN, STALL};
use crate::stream::{Outgoing, ReadSeek};

fn fill_gradient(chunk: &mut GradientChunk, offset: u64, crc32c: u32, data: Vec<u8>) {
    chunk.set_offset(offset);
    chunk.set_crc32c(crc32c);
    chunk.set_data(data);
}

fn fill_model(chunk: &mut InitModelChunk, offset: u64, crc32c: u32, data: Vec<u8>) {
    chunk.set_offset(offset);
    chunk.set_crc32c(crc32c);
    chunk.set_data(data);
}

impl Client {
    /// Sends a gradient. `head` contains everything but the data. If the stream breaks, the upload
    /// is resumed if possible.
    pub fn send_gradients_once(
        &self,
        head: &GradientChunk,
        body: &mut dyn ReadSeek,
        timeout: Duration,
    ) -> Result<Ack, ClientError> {
        self.send_once(&SEND_GRADIENTS, head, head.get_total_bytes(), fill_gradient, body, timeout)
    }

    /// Offers the SHA-256 of the initial model, and sends the model if the job needs it. `head`
    /// contains everything but the data. If the stream breaks, the upload is resumed if possible.
    pub fn init_model_once(
        &self,
        head: &InitModelChunk,
        body: &mut dyn ReadSeek,
        timeout: Duration,
    ) -> Result<Ack, ClientError> {
        if !head.digest.is_empty() {
            let mut offer = head.clone();
            offer.offered_digest = offer.take_digest();
            offer.clear_total_bytes();
            let ack = self.call_once(&INIT_MODEL, &offer, timeout.min(self.config().timeout))?;
            if ack.failure != FailureReason::REASON_UPLOAD_INCOMPLETE {
                return Ok(ack);
            }
        }
        self.send_once(&INIT_MODEL, head, head.get_total_bytes(), fill_model, body, timeout)
    }

    fn send_once<Chunk: Message + Clone>(
        &self,
        rpc: &Rpc<Chunk, Ack>,
        head: &Chunk,
        total_bytes: u64,
        fill: fn(&mut Chunk, u64, u32, Vec<u8>),
        body: &mut dyn ReadSeek,
        timeout: Duration,
    ) -> Result<Ack, ClientError> {
        self.call_preferred(|endpoint| {
            let started = Instant::now();
            let mut offset = 0;
            let mut spent = Duration::ZERO;
            loop {
                let progress = &mut |_, _| spent = started.elapsed();
                let broken = match self.send_chunks(
                    endpoint,
                    rpc,
                    Outgoing {
                        head: head.clone(),
                        fill,
                        source: &mut *body,
                        from: offset,
                        message_bytes: CHUNK_BYTES..=CHUNK_BYTES,
                    },
                    timeout,
                    progress,
                ) {
                    Err(error @ ClientError::Unavailable { .. })
                        if total_bytes >= RESUME_BYTES_MIN =>
                    {
                        error
                    }
                    other => return other,
                };
                match self.received_bytes(endpoint, rpc, head, spent) {
                    // Each retry sends more than the last, so the loop ends.
                    Some(received) if received > offset => offset = received,
                    _ => return Err(broken),
                }
            }
        })
    }

    /// Asks the replica how much of an upload it has after its stream broke. Returns `None` if that
    /// takes longer than the upload has so far, which is `spent`.
    fn received_bytes<Chunk: Message>(
        &self,
        endpoint: &str,
        rpc: &Rpc<Chunk, Ack>,
        head: &Chunk,
        spent: Duration,
    ) -> Option<u64> {
        let timeout = spent.clamp(RESUME_WAIT_MIN, STALL);
        let silence_max = spent.clamp(RESUME_WAIT_MIN, RESUME_WAIT_MAX);
        let started = Instant::now();
        let mut last_answer = started;
        loop {
            match self.call_on(endpoint, rpc, head, silence_max) {
                Ok(ack) if ack.failure != FailureReason::REASON_UPLOAD_RUNNING => {
                    return (!ack.success).then_some(ack.resume_offset);
                }
                // The replica hasn't noticed yet that the stream broke.
                Ok(_) => last_answer = Instant::now(),
                // The connection may be re-established, or the replica may be gone.
                Err(ClientError::Unavailable { .. }) => {}
                Err(_) => return None,
            }
            if started.elapsed() >= timeout || last_answer.elapsed() >= silence_max {
                return None;
            }
            std::thread::sleep(RESUME_PAUSE);
        }
    }

    /// Downloads a model or another part from `request.offset` on. Verifies each chunk and passes
    /// it to `sink`, which may end the download. `sink` must compare the digest of the whole file
    /// with that in the first chunk.
    pub fn get_model_once(
        &self,
        request: &ModelRequest,
        timeout: Duration,
        sink: &mut dyn FnMut(&ModelChunk) -> Result<ControlFlow<()>, ClientError>,
    ) -> Result<(), ClientError> {
        let version =
            if request.version_given { request.version.to_string() } else { "latest".to_owned() };
        let model = format!("{}/model@{version}", request.job_id);
        self.call_preferred(|endpoint| {
            let mut stream = self.open_download(endpoint, &GET_MODEL, request, model, timeout)?;
            let mut sequence = Sequence::rest(request.get_offset(), ARTIFACT_BYTES_MAX);
            while let Some(chunk) = stream.next()? {
                sequence.chunk(chunk.get_offset(), chunk.get_data(), Some(chunk.get_crc32c()))?;
                if sink(&chunk)?.is_break() {
                    break;
                }
            }
            Ok(())
        })
    }

    fn call_preferred<T>(
        &self,
        attempt: impl FnOnce(&str) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let endpoint = self.preferred();
        let result = attempt(&endpoint);
        if let Err(error) = &result {
            self.note_failure(&endpoint, error);
        }
        result
    }
}
