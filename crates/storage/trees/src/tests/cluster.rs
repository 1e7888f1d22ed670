//! Three replicas in memory, with the real erasure code.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, SeekFrom};

use parking_lot::Mutex;
use raftgrid_fragments::coding::{Coding, Layout};
use raftgrid_proto::v1::*;

use crate::{Body, Digest, Fragment, Sink, Store, TransferError};

#[derive(Default)]
pub(super) struct Chunk {
    blake3: Vec<u8>,
    total_bytes: u64,
    /// As far as they have arrived.
    pub(super) fragments: [Vec<u8>; 3],
    /// What a replica would decode, after any repair.
    pub(super) whole: Vec<u8>,
}

#[derive(Default)]
pub(super) struct State {
    /// The id of a chunk is its position plus one.
    pub(super) chunks: Vec<Chunk>,
    /// Clients can't reach these replicas.
    pub(super) unreachable: BTreeSet<String>,
    /// Then no replica can decode a chunk.
    pub(super) lacks_quorum: bool,
    /// The next stream to one of these replicas breaks after so many bytes.
    pub(super) breaks: BTreeMap<String, u64>,
    pub(super) received: BTreeMap<String, u64>,
    pub(super) relayed_bytes: u64,
    pub(super) sent_bytes: u64,
}

#[derive(Default)]
pub(super) struct Cluster(pub(super) Mutex<State>);

fn layout(total_bytes: u64) -> Layout {
    Layout::new(Coding::new(2, 1).unwrap(), total_bytes)
}

fn place(fragment: u32) -> FragmentPlace {
    FragmentPlace { fragment, address: fragment.to_string(), ..FragmentPlace::default() }
}

fn unreachable() -> TransferError {
    TransferError::Unavailable("no route".to_owned())
}

impl Chunk {
    fn missing(&self) -> impl Iterator<Item = u32> {
        let bytes = layout(self.total_bytes).fragment_bytes();
        (0..3).filter(move |number| (self.fragments[*number as usize].len() as u64) < bytes)
    }

    /// The data fragments have the bytes in turns.
    fn decode(&mut self) {
        let [first, second, _] = self.fragments.each_ref().map(|it| it.chunks(64 << 10));
        self.whole = first.zip(second).flat_map(|(a, b)| [a, b]).collect::<Vec<_>>().concat();
        self.whole.truncate(self.total_bytes as usize);
        assert_eq!(Digest::of(&self.whole).as_bytes()[..], self.blake3[..]);
    }
}

impl Cluster {
    /// Stores an artifact that isn't a chunk. Returns its id.
    pub(super) fn put(&self, whole: Vec<u8>) -> u64 {
        let chunks = &mut self.0.lock().chunks;
        chunks.push(Chunk { whole, ..Chunk::default() });
        chunks.len() as u64
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.0.lock().received.values().sum()
    }
}

impl Store for Cluster {
    fn begin_chunk(&self, it: &BeginChunkRequest) -> Result<BeginChunkResponse, TransferError> {
        let chunks = &mut self.0.lock().chunks;
        let known = chunks.iter().position(|chunk| chunk.blake3 == it.blake3);
        let position = known.unwrap_or_else(|| {
            let blake3 = it.blake3.clone();
            chunks.push(Chunk { blake3, total_bytes: it.total_bytes, ..Chunk::default() });
            chunks.len() - 1
        });
        Ok(BeginChunkResponse {
            artifact_id: position as u64 + 1,
            is_stored: chunks[position].missing().count() == 0,
            code_id: layout(0).coding().code_id(),
            fragments: 3,
            missing: chunks[position].missing().map(place).collect(),
            ..BeginChunkResponse::default()
        })
    }

    fn put_fragment(
        &self,
        address: &str,
        chunk: u64,
        body: &mut dyn Body,
        resumes: bool,
    ) -> Result<bool, TransferError> {
        let state = &mut *self.0.lock();
        if state.unreachable.contains(address) {
            return Err(unreachable());
        }
        let limit = state.breaks.remove(address);
        let chunk = &mut state.chunks[chunk as usize - 1];
        let fragment = &mut chunk.fragments[address.parse::<usize>().unwrap()];
        fragment.truncate(if resumes { fragment.len() } else { 0 });
        body.seek(SeekFrom::Start(fragment.len() as u64)).unwrap();
        let read = body.take(limit.unwrap_or(u64::MAX)).read_to_end(fragment);
        let bytes = read.map_err(|_| TransferError::Cancelled)?;
        *state.received.entry(address.to_owned()).or_default() += bytes as u64;
        let is_stored = chunk.missing().count() == 0;
        if is_stored {
            chunk.decode();
        }
        if limit.is_some() { Err(unreachable()) } else { Ok(is_stored) }
    }

    fn relay_chunk(
        &self,
        it: &BeginChunkRequest,
        body: &mut dyn Body,
    ) -> Result<u64, TransferError> {
        let id = self.begin_chunk(it)?.artifact_id;
        let mut state = self.0.lock();
        state.relayed_bytes += it.total_bytes;
        let chunk = &mut state.chunks[id as usize - 1];
        body.read_to_end(&mut chunk.whole).unwrap();
        for (number, fragment) in chunk.fragments.iter_mut().enumerate() {
            fragment.clear();
            let mut encoded = Fragment::new(&chunk.whole, layout(it.total_bytes), number);
            encoded.read_to_end(fragment).unwrap();
        }
        Ok(id)
    }

    fn commit_tree(&self, commit: &CommitTree) -> Result<PutArtifactResponse, TransferError> {
        Ok(PutArtifactResponse { artifact_id: commit.root.to_string(), ..Default::default() })
    }

    fn locate_chunk(&self, chunk: u64) -> Result<ChunkLocation, TransferError> {
        let total_bytes = self.0.lock().chunks[chunk as usize - 1].total_bytes;
        Ok(ChunkLocation {
            total_bytes,
            code_id: layout(0).coding().code_id(),
            fragments: 3,
            places: (0..3).filter(|_| total_bytes > 0).map(place).collect(),
            ..ChunkLocation::default()
        })
    }

    fn reach_quorum(&self, _: u64) -> Result<(), TransferError> {
        if self.0.lock().lacks_quorum { Err(unreachable()) } else { Ok(()) }
    }

    fn get_fragment(
        &self,
        address: &str,
        range: &FragmentRange,
        sink: Sink<'_>,
    ) -> Result<(), TransferError> {
        let mut state = self.0.lock();
        if state.unreachable.contains(address) {
            return Err(unreachable());
        }
        state.sent_bytes += range.end - range.start;
        let chunk = &state.chunks[range.artifact_id as usize - 1];
        let fragment = &chunk.fragments[range.fragment as usize];
        let mut messages = fragment[range.start as usize..range.end as usize].chunks(100_000);
        messages.try_for_each(|message| sink(message).map(drop))
    }

    fn get_raw(&self, artifact: u64, offset: u64, sink: Sink<'_>) -> Result<(), TransferError> {
        self.reach_quorum(artifact)?;
        sink(&self.0.lock().chunks[artifact as usize - 1].whole[offset as usize..]).map(drop)
    }
}
