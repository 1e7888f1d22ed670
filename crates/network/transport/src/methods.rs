//! The methods of `PeerService` that any Raft group needs. The table of the crate `rpc` lists them,
//! too, and the tests of `peer-rpc` call them through it.

use grpcio::Method;
use grpcio::MethodType::{ClientStreaming, Unary};
use raftgrid_grpc::method::at;
use raftgrid_transport_proto::*;

pub(crate) const PEER_RAFT: Method<RaftFrame, RaftDone> =
    at(ClientStreaming, "/raftgrid.v1.PeerService/Raft");
pub(crate) const PEER_SNAPSHOT: Method<SnapshotChunk, SnapshotDone> =
    at(ClientStreaming, "/raftgrid.v1.PeerService/Snapshot");
pub(crate) const PEER_SNAPSHOT_PROGRESS: Method<SnapshotProgressRequest, SnapshotProgressResponse> =
    at(Unary, "/raftgrid.v1.PeerService/SnapshotProgress");
pub(crate) const PEER_CHECK_BOOTSTRAP: Method<CheckBootstrapRequest, CheckBootstrapResponse> =
    at(Unary, "/raftgrid.v1.PeerService/CheckBootstrap");
/// The crate `embed` serves it.
pub const PEER_EMBEDDED: Method<EmbeddedRequest, EmbeddedResponse> =
    at(Unary, "/raftgrid.v1.PeerService/Embedded");
