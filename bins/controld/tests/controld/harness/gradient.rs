//! Builds and sends a trainer's gradients: the tensor file, its chunks and the outcome of the call.

use std::time::Duration;

use futures::SinkExt;
use futures::executor::block_on;
use raftgrid_proto::v1::*;
use raftgrid_rpc::grpcio::{CallOption, Client as Stub, Error, WriteFlags};
use raftgrid_rpc::methods::SEND_GRADIENTS;
use raftgrid_rpc::sink::OpenStream;
use raftgrid_rpc::status::reason;
use sha2::{Digest, Sha256};

use super::trainer::Trainer;
use raftgrid_base::SplitMix64;

const CALL: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub struct Tensor {
    pub name: String,
    pub dtype: &'static str,
    pub shape: Vec<usize>,
    pub data: Vec<u8>,
}

/// Random tensors with the model's layout: two of type f32, one of f64.
pub fn tensors(rng: &mut SplitMix64) -> Vec<Tensor> {
    let mut small = || (rng.next_u64() % 2_000) as f64 / 1_000.0 - 1.0;
    let mut f32s = |count: usize| (0..count).flat_map(|_| (small() as f32).to_le_bytes()).collect();
    let w = f32s(12);
    let b = f32s(3);
    let s = (0..2).flat_map(|_| small().to_le_bytes()).collect();
    let tensor = |name: &str, dtype, shape: &[usize], data| Tensor {
        name: name.to_owned(),
        dtype,
        shape: shape.to_vec(),
        data,
    };
    vec![tensor("b", "F32", &[3], b), tensor("s", "F64", &[2], s), tensor("w", "F32", &[4, 3], w)]
}

/// Encodes the tensors as a safetensors file.
pub fn tensor_file(tensors: &[Tensor]) -> Vec<u8> {
    let mut header = serde_json::Map::new();
    let mut data = Vec::new();
    // Like the format's own package, write the widest elements first to keep offsets aligned.
    let mut order: Vec<&Tensor> = tensors.iter().collect();
    order.sort_by_key(|tensor| (tensor.dtype != "F64", tensor.name.clone()));
    for tensor in order {
        let begin = data.len();
        data.extend_from_slice(&tensor.data);
        let entry = serde_json::json!({
            "dtype": tensor.dtype,
            "shape": tensor.shape,
            "data_offsets": [begin, data.len()],
        });
        header.insert(tensor.name.clone(), entry);
    }
    let mut text = serde_json::to_vec(&header).expect("JSON");
    text.resize(text.len().div_ceil(8) * 8, b' ');
    [(text.len() as u64).to_le_bytes().to_vec(), text, data].concat()
}

/// A gradient to be sent, before it is cut into chunks.
#[derive(Clone)]
pub struct Case {
    pub bytes: Vec<u8>,
    pub head: GradientChunk,
    /// (offset, length) of each chunk.
    pub cuts: Vec<(usize, usize)>,
    /// The chunk with a wrong checksum.
    pub wrong_checksum: Option<usize>,
}

impl Case {
    pub fn new(bytes: Vec<u8>, trainer: &Trainer, shard: u32) -> Self {
        let mut head = GradientChunk::new();
        head.set_job_id(trainer.job.clone());
        head.set_worker_id(trainer.node.clone());
        head.set_task_id(trainer.task.clone());
        head.set_lease_epoch(trainer.epoch);
        head.set_shard(shard);
        head.set_weight(1.0);
        head.set_total_bytes(bytes.len() as u64);
        head.set_digest(Sha256::digest(&bytes).to_vec());
        let cuts = vec![(0, bytes.len())];
        Self { bytes, head, cuts, wrong_checksum: None }
    }

    /// Cuts the bytes into three to six chunks.
    pub fn in_pieces(mut self, rng: &mut SplitMix64) -> Self {
        let pieces = 3 + rng.index(4);
        let at = |piece: usize| piece * self.bytes.len() / pieces;
        self.cuts = (0..pieces).map(|piece| (at(piece), at(piece + 1) - at(piece))).collect();
        self
    }

    pub fn chunks(&self) -> Vec<GradientChunk> {
        let chunk = |(number, (offset, length)): (usize, &(usize, usize))| {
            let mut chunk = if number == 0 { self.head.clone() } else { GradientChunk::new() };
            let data = &self.bytes[*offset..offset + length];
            let flip = u32::from(self.wrong_checksum == Some(number));
            chunk.set_offset(*offset as u64);
            chunk.set_crc32c(crc32c::crc32c(data) ^ flip);
            chunk.set_data(data.to_vec());
            chunk
        };
        self.cuts.iter().enumerate().map(chunk).collect()
    }
}

/// Why a call was refused.
#[derive(Clone, Debug)]
pub struct Refusal {
    pub reason: FailureReason,
    pub message: String,
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::RpcFailure(status) => {
                Self { reason: reason(&status), message: status.message().to_owned() }
            }
            other => panic!("no answer: {other}"),
        }
    }
}

/// Sends the chunks. Returns the acknowledgement or the refusal.
pub fn send(stub: &Stub, chunks: Vec<GradientChunk>) -> Result<Ack, Refusal> {
    let option = CallOption::default().timeout(CALL);
    let (mut sink, answer) =
        stub.open_upload(&SEND_GRADIENTS.method, option).expect("a call can be made");
    // The server stops reading when it refuses a chunk.
    let _refused_midway = block_on(async {
        for chunk in chunks {
            sink.send((chunk, WriteFlags::default())).await?;
        }
        sink.close().await
    });
    match block_on(answer) {
        Ok(ack) if ack.success => Ok(ack),
        Ok(ack) => Err(Refusal { reason: ack.failure, message: ack.reason }),
        Err(error) => Err(Refusal::from(error)),
    }
}
