//! Stores a state as a tree, as the worker's keeper does. The real cores of the crate `trees` make
//! all decisions. Unlike the worker, it sends one fragment after the other.

use std::io::Read;

use raftgrid_fragments::coding::{Coding, Layout};
use raftgrid_proto::checkpoints::CHUNK_KIND;
use raftgrid_proto::shard_states::SHARD_STATE_KIND;
use raftgrid_proto::v1::{
    BeginChunkRequest, ChunkUse, Command, CommandReply, CommitTree, Holder, Outcome,
};
use raftgrid_replica::ports::{ArtifactMeta, CallError, Purpose};
use raftgrid_trees::core::pages;
use raftgrid_trees::core::queue::{Direction, Queue, Ticket};
use raftgrid_trees::core::upload::{ChunkUpload, Step};
use raftgrid_trees::{Digest, Fragment, Piece, Priority, TransferError};
use raftgrid_worker::states::tree_of;

use crate::calls::{Request, Response, node_at};
use crate::digest::blake3;

/// Each state that is a tree begins with these bytes. So all writers share a chunk, as they do for
/// an output that doesn't change.
pub(super) const UNCHANGED: &[u8] = b"an output that is the same in all states";

/// One chunk on its way.
struct Chunk {
    request: BeginChunkRequest,
    bytes: Vec<u8>,
    ticket: Ticket,
    upload: ChunkUpload,
    step: Step,
    /// For the fragments of `Step::Send` that were sent.
    answers: Vec<Result<bool, TransferError>>,
}

impl Chunk {
    fn begin(bytes: Vec<u8>, chunk: ChunkUse, queue: &mut Queue, now_ms: u64) -> Self {
        let ticket = queue.add(Direction::Up, Priority::States);
        assert!(queue.start(ticket, now_ms), "each earlier chunk has left the queue");
        let request = BeginChunkRequest {
            blake3: blake3(&bytes).to_vec(),
            total_bytes: bytes.len() as u64,
            chunk: Some(chunk).into(),
            ..BeginChunkRequest::default()
        };
        let upload = ChunkUpload::default();
        Self { request, bytes, ticket, upload, step: ChunkUpload::FIRST, answers: Vec::new() }
    }

    fn request(&self) -> Request {
        match &self.step {
            Step::Begin { .. } => Request::BeginChunk(Box::new(self.request.clone())),
            Step::Send { chunk, .. } => {
                let place = &chunk.missing[self.answers.len()];
                let coding = Coding::from_code_id(chunk.code_id, chunk.fragments as usize);
                let layout = Layout::new(coding.expect("a known code"), self.request.total_bytes);
                let mut bytes = Vec::new();
                let mut fragment = Fragment::new(&self.bytes, layout, place.fragment as usize);
                fragment.read_to_end(&mut bytes).expect("the code has this fragment");
                let node = node_at(&place.address).expect("the address of a simulated replica");
                Request::Fragment { node, chunk: chunk.artifact_id, bytes }
            }
            Step::Relay => {
                let meta = ArtifactMeta {
                    kind: CHUNK_KIND.to_owned(),
                    blake3: Some(blake3(&self.bytes)),
                    chunk: Some(self.request.get_chunk().clone()),
                    ..ArtifactMeta::default()
                };
                Request::Upload(Box::new((Purpose::Artifact(meta), self.bytes.clone())))
            }
            Step::Done(_) => unreachable!("a finished chunk is dropped"),
        }
    }

    /// Returns the next step.
    fn advance(&mut self, queue: &mut Queue, now_ms: u64, response: Option<&Response>) -> Step {
        let failure = || transfer_error(response.and_then(Response::error));
        match (std::mem::replace(&mut self.step, ChunkUpload::FIRST), response) {
            (Step::Begin { .. }, Some(Response::ChunkBegun(Ok(chunk)))) => {
                match self.upload.begun(queue, now_ms, Ok(chunk.as_ref().clone())) {
                    Step::Send { chunk, .. } if chunk.missing.is_empty() => {
                        self.upload.sent(queue, now_ms, &chunk, Vec::new())
                    }
                    step => step,
                }
            }
            (Step::Begin { .. }, _) => self.upload.begun(queue, now_ms, Err(failure())),
            (Step::Send { chunk, resumes }, _) => {
                self.answers.push(match response {
                    Some(Response::FragmentStored(is_chunk_stored)) => Ok(*is_chunk_stored),
                    _ => Err(failure()),
                });
                if self.answers.len() < chunk.missing.len() {
                    return Step::Send { chunk, resumes };
                }
                self.upload.sent(queue, now_ms, &chunk, std::mem::take(&mut self.answers))
            }
            (Step::Relay, Some(Response::Stored(id))) => self.upload.relayed(now_ms, Ok(*id)),
            (Step::Relay, _) => self.upload.relayed(now_ms, Err(failure())),
            (Step::Done(_), _) => unreachable!("a finished chunk is dropped"),
        }
    }
}

/// `None`: there was no answer in time.
fn transfer_error(error: Option<&CallError>) -> TransferError {
    let why = error.map(CallError::to_string).unwrap_or_default();
    match error {
        None
        | Some(
            CallError::Unavailable(_)
            | CallError::Busy(_)
            | CallError::Unknown
            | CallError::NotLeader { .. },
        ) => TransferError::Unavailable(why),
        Some(CallError::Full(_)) => TransferError::Full(why),
        Some(CallError::NotFound(_)) => TransferError::NotFound(why),
        Some(CallError::StaleLease(_)) => TransferError::StaleLease(why),
        Some(_) => TransferError::Invalid(why),
    }
}

/// What an answer has brought.
pub(super) enum Progress {
    Continues,
    /// The upload waits before its next try, and the trainer goes on.
    Pauses,
    /// The chunk with this id is durable.
    Stored(u64),
    /// With the id of the tree.
    Ended(Result<u64, TransferError>),
}

/// Stores the chunks of a state and its root page, and commits them.
pub(super) struct TreeUpload {
    holder: Holder,
    ranges: [Vec<u8>; 2],
    /// For the ranges that are stored.
    pieces: Vec<Piece>,
    root: Option<u64>,
    chunk: Option<Chunk>,
}

impl TreeUpload {
    pub(super) fn new(holder: Holder, value: u64) -> Self {
        let ranges = [UNCHANGED.to_vec(), value.to_le_bytes().to_vec()];
        Self { holder, ranges, pieces: Vec::new(), root: None, chunk: None }
    }

    pub(super) fn request(&mut self, queue: &mut Queue, now_ms: u64) -> Request {
        if let Some(root) = self.root {
            return self.commit_request(root);
        }
        let chunk = self.chunk.take().unwrap_or_else(|| self.next_chunk(queue, now_ms));
        self.chunk.insert(chunk).request()
    }

    fn next_chunk(&self, queue: &mut Queue, now_ms: u64) -> Chunk {
        let held = ChunkUse { holder: Some(self.holder.clone()).into(), ..ChunkUse::default() };
        if let Some(range) = self.ranges.get(self.pieces.len()) {
            return Chunk::begin(range.clone(), held, queue, now_ms);
        }
        let root = pages::write(&tree_of(self.pieces.clone()), |_| Err(()));
        let pages::Page { bytes, references } = root.expect("one file needs only a root page");
        Chunk::begin(bytes, ChunkUse { references, is_root: true, ..held }, queue, now_ms)
    }

    fn commit_request(&self, root: u64) -> Request {
        let tree = tree_of(self.pieces.clone());
        let mut command = Command::new();
        command.set_commit_tree(CommitTree {
            root,
            holder: Some(self.holder.clone()).into(),
            kind: SHARD_STATE_KIND.to_owned(),
            tree_bytes: tree.total_bytes(),
            tree_digest: tree.content_digest().to_vec(),
            content_blake3: blake3(&self.ranges.concat()).to_vec(),
            ..CommitTree::default()
        });
        Request::Command(Box::new(command))
    }

    /// Handles an answer, or `None` if there was none in time.
    pub(super) fn advance(
        &mut self,
        queue: &mut Queue,
        now_ms: u64,
        response: Option<&Response>,
    ) -> Progress {
        let Some(mut chunk) = self.chunk.take() else { return committed(response) };
        let result = match chunk.advance(queue, now_ms, response) {
            Step::Done(result) => result,
            step => {
                let pauses = matches!(step, Step::Begin { pause_ms: 1.. });
                self.chunk = Some(Chunk { step, ..chunk });
                return if pauses { Progress::Pauses } else { Progress::Continues };
            }
        };
        queue.finish(chunk.ticket, now_ms);
        let Ok(id) = result else { return Progress::Ended(result) };
        if chunk.request.get_chunk().is_root {
            self.root = Some(id);
        } else {
            let digest = Digest::of(&chunk.bytes);
            self.pieces.push(Piece {
                chunk: id,
                offset: 0,
                bytes: chunk.bytes.len() as u32,
                digest,
            });
        }
        Progress::Stored(id)
    }
}

fn committed(response: Option<&Response>) -> Progress {
    let Some(Response::Command(Ok(reply))) = response else {
        return match transfer_error(response.and_then(Response::error)) {
            TransferError::Unavailable(_) => Progress::Pauses,
            error => Progress::Ended(Err(error)),
        };
    };
    let CommandReply { outcome, id, message, .. } = reply.as_ref().clone();
    Progress::Ended(match outcome {
        Outcome::OK | Outcome::EXISTING => Ok(id.parse().expect("the id of an artifact")),
        Outcome::NOT_FOUND => Err(TransferError::NotFound(message)),
        Outcome::EXHAUSTED => Err(TransferError::Full(message)),
        Outcome::STALE_LEASE => Err(TransferError::StaleLease(message)),
        _ => Err(TransferError::Invalid(message)),
    })
}
