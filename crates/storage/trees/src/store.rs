//! The calls that trees need from a cluster. The crate `client` makes them over gRPC.

use std::io::{Read, Seek};
use std::ops::ControlFlow;

use raftgrid_proto::v1::{
    BeginChunkRequest, BeginChunkResponse, ChunkLocation, CommitTree, FragmentRange,
    PutArtifactResponse,
};

use crate::error::TransferError;

/// Gets the bytes of a stream, in order.
pub type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<ControlFlow<()>, TransferError>;

/// Bytes that can be sent again. If a read fails, the call ends with `Cancelled`.
pub trait Body: Read + Seek {}
impl<T: Read + Seek> Body for T {}

/// A call with an address makes one attempt there. The others try all replicas for some time.
pub trait Store: Sync {
    fn begin_chunk(&self, request: &BeginChunkRequest)
    -> Result<BeginChunkResponse, TransferError>;

    /// Returns whether the chunk has all its fragments now. If it `resumes`, it sends only what a
    /// broken call has left.
    fn put_fragment(
        &self,
        address: &str,
        chunk: u64,
        body: &mut dyn Body,
        resumes: bool,
    ) -> Result<bool, TransferError>;

    /// Lets a replica encode and store a chunk. Returns the chunk's id.
    fn relay_chunk(
        &self,
        request: &BeginChunkRequest,
        body: &mut dyn Body,
    ) -> Result<u64, TransferError>;

    fn commit_tree(&self, commit: &CommitTree) -> Result<PutArtifactResponse, TransferError>;

    /// The answer has no places if the replica serves no fragments to clients.
    fn locate_chunk(&self, chunk: u64) -> Result<ChunkLocation, TransferError>;

    /// Fails unless a quorum answers. One replica alone can locate a chunk, but not decode it.
    fn reach_quorum(&self, artifact: u64) -> Result<(), TransferError>;

    fn get_fragment(
        &self,
        address: &str,
        range: &FragmentRange,
        sink: Sink<'_>,
    ) -> Result<(), TransferError>;

    /// Lets a replica decode an artifact, and streams its stored bytes from `offset` on.
    fn get_raw(&self, artifact: u64, offset: u64, sink: Sink<'_>) -> Result<(), TransferError>;
}

/// For a control plane without artifacts.
pub struct NoStore;

fn no_trees<T>() -> Result<T, TransferError> {
    Err(TransferError::Invalid("this control plane stores no trees".to_owned()))
}

impl Store for NoStore {
    fn begin_chunk(&self, _: &BeginChunkRequest) -> Result<BeginChunkResponse, TransferError> {
        no_trees()
    }

    fn put_fragment(
        &self,
        _: &str,
        _: u64,
        _: &mut dyn Body,
        _: bool,
    ) -> Result<bool, TransferError> {
        no_trees()
    }

    fn relay_chunk(&self, _: &BeginChunkRequest, _: &mut dyn Body) -> Result<u64, TransferError> {
        no_trees()
    }

    fn commit_tree(&self, _: &CommitTree) -> Result<PutArtifactResponse, TransferError> {
        no_trees()
    }

    fn locate_chunk(&self, _: u64) -> Result<ChunkLocation, TransferError> {
        no_trees()
    }

    fn reach_quorum(&self, _: u64) -> Result<(), TransferError> {
        no_trees()
    }

    fn get_fragment(&self, _: &str, _: &FragmentRange, _: Sink<'_>) -> Result<(), TransferError> {
        no_trees()
    }

    fn get_raw(&self, _: u64, _: u64, _: Sink<'_>) -> Result<(), TransferError> {
        no_trees()
    }
}
