//! Fetches the slices of an update from their aggregators (decision 0068). The simulator runs this
//! code too.

use std::collections::BTreeMap;

use crossbeam::channel::{Receiver, bounded};
use parking_lot::Mutex;
use raftgrid_aggregation::slices::{
    SliceClient, SliceError, SliceHash, fetch_request, has_hashes, hash_at, hash_of, requests_ahead,
};
use raftgrid_proto::v1::{Slice, SlicePort, SliceResponse, UpdateSlices};

#[derive(Debug, thiserror::Error)]
#[error("slice {index} from {address}: {cause}")]
pub struct FetchError {
    index: usize,
    address: String,
    cause: SliceError,
}

/// A slice, and the hash that this machine has computed for it.
pub struct HashedSlice {
    pub slice: Slice,
    pub hash: SliceHash,
}

impl From<Slice> for HashedSlice {
    fn from(slice: Slice) -> Self {
        Self { hash: hash_of(&slice), slice }
    }
}

#[derive(Default)]
struct Requests {
    /// The first slice that wasn't requested yet.
    next: usize,
    answers: BTreeMap<usize, Receiver<Result<SliceResponse, SliceError>>>,
}

/// Requests slices ahead of those that its callers take, so that the link stays busy.
pub struct SliceFetcher<'a> {
    update: &'a UpdateSlices,
    /// The aggregator of each slice.
    ports: Vec<&'a SlicePort>,
    client: &'a dyn SliceClient,
    ahead: usize,
    requests: Mutex<Requests>,
}

impl<'a> SliceFetcher<'a> {
    /// Fails unless `update` has a hash and an aggregator for each of its slices.
    pub fn new(update: &'a UpdateSlices, client: &'a dyn SliceClient) -> Result<Self, SliceError> {
        let ports = update.places.iter().map(|at| update.aggregators.get(*at as usize));
        let ports: Option<Vec<&SlicePort>> = ports.collect();
        let ports = ports.filter(|ports| has_hashes(&update.hashes, ports.len()));
        let ports = ports.ok_or(SliceError::Manifest)?;
        let ahead = requests_ahead(update.total_bytes, ports.len(), update.aggregators.len());
        Ok(Self { update, ports, client, ahead, requests: Mutex::default() })
    }

    /// Returns a slice that has the hash which the leader has named. Each slice can be taken once.
    /// Blocks.
    pub fn take(&self, index: usize) -> Result<HashedSlice, FetchError> {
        let answer = self.request_up_to(index).and_then(|answer| answer.recv().ok());
        let missing = || Err(SliceError::Unavailable("the slice wasn't requested".to_owned()));
        let verified = answer.unwrap_or_else(missing).and_then(|mut response| {
            let found = HashedSlice::from(response.take_slice());
            let is_intact = found.hash == *hash_at(&self.update.hashes, index);
            is_intact.then_some(found).ok_or(SliceError::Hash)
        });
        verified.map_err(|cause| {
            let address = self.ports.get(index).map(|port| port.address.clone());
            FetchError { index, address: address.unwrap_or_default(), cause }
        })
    }

    /// Returns where the answer for this slice arrives.
    fn request_up_to(&self, index: usize) -> Option<Receiver<Result<SliceResponse, SliceError>>> {
        let mut requests = self.requests.lock();
        while requests.next < self.ports.len().min(index + self.ahead) {
            let later = requests.next;
            let (sender, answer) = bounded(1);
            let request = fetch_request(&self.update.inputs_hash, later as u32);
            let done = Box::new(move |response| drop(sender.send(response)));
            self.client.call(self.ports[later], request, done);
            requests.answers.insert(later, answer);
            requests.next += 1;
        }
        requests.answers.remove(&index)
    }
}
