//! What a replica needs from its process.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use raftgrid_base::BoxError;
use raftgrid_raft_driver::NodeId;

/// The id of a data directory.
pub type StoreId = [u8; 16];

/// The clock, the threads, and the calls to other replicas. Only `set_store` may block.
pub trait Host: Send + Sync + 'static {
    /// Returns the time since any fixed moment. It never falls, and doesn't follow the wall clock.
    fn now(&self) -> Duration;
    /// Returns a future that ends `duration` after this call.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
    /// Runs a job that blocks on the disk.
    fn run_in_background(&self, job: Box<dyn FnOnce() + Send>);
    /// Passes `request` to [`Service::serve`](crate::Service::serve) on replica `to`, and returns
    /// the response. The request may be lost or delivered twice.
    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, BoxError>>;
    /// Returns a number that rises while this replica sends a snapshot.
    fn snapshot_progress(&self) -> u64;
    /// Reports the host:port with which a replica was added.
    fn set_address(&self, id: NodeId, address: String);
    /// Returns the data directory with which a replica has called this one, or its own.
    fn store_of(&self, id: NodeId) -> Option<StoreId>;
    /// Makes this replica refuse `id` with any other data directory.
    fn set_store(&self, id: NodeId, store: StoreId) -> Result<(), BoxError>;
}
