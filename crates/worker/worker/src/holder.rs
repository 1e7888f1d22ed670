//! What an attempt serves at the worker's slice port: its gradients, until their round is committed,
//! and the slices that it has summed (decision 0068). The simulator runs this code too.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use protobuf::Message;
use raftgrid_aggregation::limits::NORM_LIMIT_DEFAULT;
use raftgrid_aggregation::slices::{
    SliceCall, SliceCallback, SliceClient, SliceError, SlicedGradient, Slicing, fetch_request, sum_slice,
};
use raftgrid_aggregation::{GuardError, GuardLimits, Layout, Source};
use raftgrid_base::panics::contain;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::v1::{GetSliceRequest, Slice, SliceResponse, SumSliceRequest};
use tempfile::SpooledTempFile;

use crate::limits::{OFFERS_SKIPPED_MAX, SUMS_IN_MEMORY_BYTES_MAX};

/// The file of a gradient.
pub type GradientFile = Arc<dyn Source + Send + Sync>;

type Held = Arc<(SlicedGradient, GradientFile)>;

/// The slices of one update.
struct Sums {
    inputs_hash: Vec<u8>,
    file: SpooledTempFile,
    /// By index: offset and length in the file.
    places: BTreeMap<u32, (u64, usize)>,
}

/// A sum that waits for its inputs.
struct Gathering {
    request: SumSliceRequest,
    slices: Vec<Result<Slice, SliceError>>,
    missing: usize,
    done: SliceCallback,
}

/// Doubles the number of gradients that are stored after each refused offer. A refusal can take seconds.
#[derive(Default)]
struct Refusals {
    pause: u32,
    left: u32,
}

pub struct Holder {
    /// The token of its `SlicePort`.
    pub token: String,
    /// For sums that are too large for the memory.
    folder: PathBuf,
    limits: GuardLimits,
    /// By SHA-256 and round.
    gradients: Mutex<BTreeMap<(Vec<u8>, u64), Held>>,
    sums: Mutex<Option<Sums>>,
    refusals: Mutex<Refusals>,
}

impl std::fmt::Debug for Holder {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Holder").finish_non_exhaustive()
    }
}

fn unavailable(cause: impl ToString) -> SliceError {
    SliceError::Unavailable(cause.to_string())
}

fn response_with(slice: Slice) -> SliceResponse {
    SliceResponse { slice: Some(slice).into(), ..SliceResponse::default() }
}

impl Holder {
    /// `norm_limit` is that of the job's spec.
    pub fn new(token: String, folder: PathBuf, norm_limit: f64) -> Self {
        let norm_max = Some(if norm_limit > 0.0 { norm_limit } else { NORM_LIMIT_DEFAULT });
        let limits = GuardLimits { norm_max, ..GuardLimits::default() };
        Self { token, folder, limits, gradients: Mutex::default(), sums: Mutex::default(), refusals: Mutex::default() }
    }

    /// Returns whether to offer the next gradient. Otherwise it is stored.
    pub fn takes_next(&self) -> bool {
        let mut refusals = self.refusals.lock();
        refusals.left.checked_sub(1).map(|left| refusals.left = left).is_none()
    }

    /// Checks a gradient, and serves it from now on. An invalid one must go to the replicas, which
    /// record why it is rejected.
    pub fn hold(&self, round: u64, digest: &[u8], model: Layout, file: GradientFile) -> Result<(), GuardError> {
        let gradient = SlicedGradient::new(Arc::new(Slicing::new(model)), file.as_ref(), &self.limits)?;
        self.gradients.lock().insert((digest.to_vec(), round), Arc::new((gradient, file)));
        Ok(())
    }

    /// Records whether the replicas have taken an offer, or need the bytes.
    pub fn note_offer(&self, is_taken: bool) {
        let mut refusals = self.refusals.lock();
        let pause = if is_taken { 0 } else { (2 * refusals.pause + 1).min(OFFERS_SKIPPED_MAX) };
        *refusals = Refusals { left: refusals.pause.min(pause), pause };
    }

    /// Frees the gradients of the rounds that are committed.
    pub fn release(&self, rounds_committed: u64) {
        self.gradients.lock().retain(|(_, round), _| *round >= rounds_committed);
    }

    /// Serves a call of the slice port. `others` fetches the inputs of a sum. It computes and reads
    /// files, but doesn't wait for other machines.
    pub fn serve(self: &Arc<Self>, call: SliceCall, others: &dyn SliceClient, done: SliceCallback) {
        match call {
            SliceCall::Get(request) => done(self.get(&request)),
            SliceCall::Sum(request) => self.gather(*request, others, done),
        }
    }

    fn get(&self, request: &GetSliceRequest) -> Result<SliceResponse, SliceError> {
        let rounds = (request.digest.clone(), 0)..=(request.digest.clone(), u64::MAX);
        let held = self.gradients.lock().range(rounds).next().map(|(_, held)| held.clone());
        let Some((gradient, file)) = held.as_deref() else { return self.summed(request).map(response_with) };
        if request.manifest {
            return Ok(SliceResponse {
                manifest: Some(gradient.manifest().clone()).into(),
                ..SliceResponse::default()
            });
        }
        if request.index as usize >= gradient.manifest().checksums.len() {
            return Err(unavailable(format!("the gradient has no slice {}", request.index)));
        }
        reach(Point::SliceRequested);
        gradient.read(request.index as usize, file.as_ref()).map(response_with).map_err(unavailable)
    }

    fn summed(&self, request: &GetSliceRequest) -> Result<Slice, SliceError> {
        let mut sums = self.sums.lock();
        let sums = sums.as_mut().filter(|sums| sums.inputs_hash == request.digest);
        let found = sums.and_then(|sums| Some((*sums.places.get(&request.index)?, &mut sums.file)));
        let ((offset, length), file) = found.ok_or_else(|| unavailable("the worker doesn't have this slice"))?;
        let mut bytes = vec![0; length];
        file.seek(SeekFrom::Start(offset)).and_then(|_| file.read_exact(&mut bytes)).map_err(unavailable)?;
        reach(Point::SumRequested);
        Slice::parse_from_bytes(&bytes).map_err(unavailable)
    }

    fn gather(self: &Arc<Self>, mut request: SumSliceRequest, others: &dyn SliceClient, done: SliceCallback) {
        let (index, inputs) = (request.index, request.inputs.iter_mut());
        let inputs: Vec<_> = inputs.map(|it| (it.holder.take(), it.digest.clone(), it.take_slice())).collect();
        if inputs.is_empty() {
            return done(Err(unavailable("the sum has no inputs")));
        }
        let (slices, missing) = (vec![Ok(Slice::new()); inputs.len()], inputs.len());
        let gathering = Arc::new(Mutex::new(Some(Gathering { request, slices, missing, done })));
        for (at, (holder, digest, stored)) in inputs.into_iter().enumerate() {
            let (this, gathering) = (self.clone(), gathering.clone());
            let arrived: SliceCallback = Box::new(move |response| this.add(&gathering, at, response));
            match holder {
                None => arrived(Ok(response_with(stored))),
                Some(port) if port.token == self.token => self.serve(fetch_request(&digest, index), others, arrived),
                Some(port) => others.call(&port, fetch_request(&digest, index), arrived),
            }
        }
    }

    /// The last input makes the sum.
    fn add(&self, gathering: &Mutex<Option<Gathering>>, at: usize, response: Result<SliceResponse, SliceError>) {
        let complete = gathering.lock().take_if(|gathering| {
            gathering.slices[at] = response.map(|mut response| response.take_slice());
            gathering.missing -= 1;
            gathering.missing == 0
        });
        let Some(Gathering { request, slices, done, .. }) = complete else { return };
        let sum = contain(|| sum_slice(&request, &slices)).map_err(unavailable).and_then(|it| it.map_err(unavailable));
        done(sum.and_then(|slice| {
            self.keep(&request, &slice).map_err(|error| unavailable(format!("failed to keep the sum: {error}")))?;
            reach(Point::SliceSummed);
            Ok(response_with(slice))
        }));
    }

    /// Replaces the slices of an earlier update.
    fn keep(&self, request: &SumSliceRequest, slice: &Slice) -> io::Result<()> {
        let (bytes, mut sums) = (slice.write_to_bytes()?, self.sums.lock());
        sums.take_if(|sums| sums.inputs_hash != request.inputs_hash);
        let sums = sums.get_or_insert_with(|| Sums {
            inputs_hash: request.inputs_hash.clone(),
            file: tempfile::spooled_tempfile_in(SUMS_IN_MEMORY_BYTES_MAX, &self.folder),
            places: BTreeMap::new(),
        });
        if !sums.places.contains_key(&request.index) {
            let offset = sums.file.seek(SeekFrom::End(0))?;
            sums.file.write_all(&bytes)?;
            sums.places.insert(request.index, (offset, bytes.len()));
        }
        Ok(())
    }
}
