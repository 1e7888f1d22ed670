//! Downloads of models and uploads of gradients. Each call is a single attempt: the caller decides
//! about another one, because only it knows whether its lease is still valid.

use raftgrid_proto::limits::ARTIFACT_BYTES_MAX;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use protobuf::Message;
use raftgrid_base::codec::packed::pack;
use raftgrid_proto::v1::{Ack, FailureReason, GradientChunk, InitModelChunk, ModelChunk, ModelRequest};
use raftgrid_rpc::chunk::Sequence;
use raftgrid_rpc::methods::{GET_MODEL, INIT_MODEL, Rpc, SEND_GRADIENTS};

use crate::call::Client;
use crate::error::ClientError;
use crate::limits::RESUME_PAUSE;
use crate::stream::ReadSeek;

fn fill_gradient(chunk: &mut GradientChunk, offset: u64, crc32c: u32, data: Vec<u8>) {
    chunk.set_offset(offset);
    chunk.set_crc32c(crc32c);
    chunk.set_data(data);
}

fn fill_packed_gradient(chunk: &mut GradientChunk, offset: u64, crc32c: u32, data: Vec<u8>) {
    let packed = pack(&data);
    if packed.len() < data.len() {
        chunk.set_unpacked_bytes(data.len() as u32);
        fill_gradient(chunk, offset, crc32c, packed);
    } else {
        fill_gradient(chunk, offset, crc32c, data);
    }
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
        let fill = if self.config().slow_link { fill_packed_gradient } else { fill_gradient };
        self.send_once(&SEND_GRADIENTS, head, head.get_total_bytes(), fill, body, timeout)
    }

    /// Sends the initial model. `head` contains everything but the data. If the stream breaks, the
    /// upload is resumed if possible.
    pub fn init_model_once(
        &self,
        head: &InitModelChunk,
        body: &mut dyn ReadSeek,
        timeout: Duration,
    ) -> Result<Ack, ClientError> {
        if self.config().slow_link {
            let mut offer = head.clone();
            offer.offered_digest = offer.take_digest();
            offer.clear_total_bytes();
            let ack = self.call_preferred(|endpoint| self.send_head(endpoint, &INIT_MODEL, offer))?;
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
        let is_resumed = total_bytes >= self.config().link().resume_bytes_min;
        self.call_preferred(|endpoint| {
            let mut offset = 0;
            loop {
                let sent = self.send_chunks(endpoint, rpc, head.clone(), fill, body, offset, timeout, &mut |_, _| {});
                let broken = match sent {
                    Err(error @ ClientError::Unavailable { .. }) if is_resumed => error,
                    other => return other,
                };
                match self.received_bytes(endpoint, rpc, head, total_bytes) {
                    // Each retry sends more than the last, so the loop ends.
                    Some(received) if received > offset => offset = received,
                    _ => return Err(broken),
                }
            }
        })
    }

    /// Asks the replica how much of an upload it has after its stream broke. Returns `None` if the
    /// replica doesn't answer in time.
    fn received_bytes<Chunk: Message + Clone>(
        &self,
        endpoint: &str,
        rpc: &Rpc<Chunk, Ack>,
        head: &Chunk,
        total_bytes: u64,
    ) -> Option<u64> {
        let link = self.config().link();
        let timeout =
            Duration::from_millis(total_bytes / link.resume_bytes_per_ms).clamp(link.resume_reach, link.stall);
        let started = Instant::now();
        let mut last_answer = started;
        loop {
            match self.send_head(endpoint, rpc, head.clone()) {
                Ok(ack) if ack.failure != FailureReason::REASON_UPLOAD_RUNNING => {
                    return (!ack.success).then_some(ack.resume_offset);
                }
                // The replica hasn't noticed yet that the stream broke.
                Ok(_) => last_answer = Instant::now(),
                // The connection may be re-established, or the replica may be gone.
                Err(ClientError::Unavailable { .. }) => {}
                Err(_) => return None,
            }
            if started.elapsed() >= timeout || last_answer.elapsed() >= link.resume_reach {
                return None;
            }
            std::thread::sleep(RESUME_PAUSE);
        }
    }

    /// Downloads a model from `request.offset` on. Verifies each chunk and passes it to `sink`,
    /// which may end the download. `sink` must compare the digest of the whole model with that in
    /// the first chunk, and apply patches if `request` names a base model.
    pub fn get_model_once(
        &self,
        request: &ModelRequest,
        timeout: Duration,
        sink: &mut dyn FnMut(&ModelChunk) -> Result<ControlFlow<()>, ClientError>,
    ) -> Result<(), ClientError> {
        let request = ModelRequest { slow_link: self.config().slow_link, ..request.clone() };
        self.call_preferred(|endpoint| {
            let mut stream = self.open_download(endpoint, &GET_MODEL, &request, timeout)?;
            let mut sequence = Sequence::rest(request.get_offset(), ARTIFACT_BYTES_MAX);
            while let Some(chunk) = stream.next()? {
                sequence.chunk(chunk.get_offset(), chunk.get_data(), Some(chunk.get_crc32c()))?;
                if chunk.patched_bytes > 0 {
                    // Offsets count the bytes of the model.
                    sequence = Sequence::rest(chunk.offset + u64::from(chunk.patched_bytes), ARTIFACT_BYTES_MAX);
                }
                if sink(&chunk)?.is_break() {
                    break;
                }
            }
            Ok(())
        })
    }

    fn call_preferred<T>(&self, attempt: impl FnOnce(&str) -> Result<T, ClientError>) -> Result<T, ClientError> {
        let endpoint = self.preferred();
        let result = attempt(&endpoint);
        if let Err(error) = &result {
            self.note_failure(&endpoint, error);
        }
        result
    }
}
