//! The calls to the slice ports of workers. The crate `rpc` and the simulator implement them.

use raftgrid_proto::v1::{GetSliceRequest, SlicePort, SliceResponse, SumSliceRequest};

use super::pieces::SliceError;
use crate::limits::{SLICE_BYTES_AHEAD, SLICES_AHEAD_MAX};

#[derive(Clone, Debug)]
pub enum SliceCall {
    Get(GetSliceRequest),
    Sum(Box<SumSliceRequest>),
}

/// Returns the call that fetches a slice. `digest` is that of a gradient, or the inputs hash of a
/// sum.
pub fn fetch_request(digest: &[u8], index: u32) -> SliceCall {
    SliceCall::Get(GetSliceRequest { digest: digest.to_vec(), index, ..GetSliceRequest::default() })
}

/// Called exactly once, on any thread, and possibly before the call returns.
pub type SliceCallback = Box<dyn FnOnce(Result<SliceResponse, SliceError>) + Send>;

pub trait SliceClient: Send + Sync {
    /// Makes one attempt. Doesn't block.
    fn call(&self, port: &SlicePort, call: SliceCall, done: SliceCallback);
}

/// Returns how many slices of a file a machine requests ahead, to keep its link and all `ports`
/// busy.
pub fn requests_ahead(total_bytes: u64, slices: usize, ports: usize) -> usize {
    let by_size = SLICE_BYTES_AHEAD / (total_bytes / slices.max(1) as u64).max(1);
    (by_size.min(SLICES_AHEAD_MAX) as usize).max(2 * ports).max(2)
}
