//! What an attempt serves at the worker's slice port: its gradients, until their round is
//! committed, and the slices that it has summed (decision 0068). It fetches the sums of other
//! workers while the round is still being summed. The simulator runs this code too.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use protobuf::Message;
use raftgrid_aggregation::limits::NORM_LIMIT_DEFAULT;
use raftgrid_aggregation::slices::{
    SliceCall, SliceCallback, SliceClient, SliceError, SlicedGradient, Slicing, fetch_request,
    sum_slice,
};
use raftgrid_aggregation::{Layout, Source, ValidationError, ValidationLimits};
use raftgrid_base::panics::contain;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::v1::{
    GetSliceRequest, Slice, SlicePort, SliceResponse, SumSliceRequest, SummedSlice, TrainSpec,
};
use tempfile::SpooledTempFile;

use crate::limits::{OFFERS_SKIPPED_MAX, PREFETCHES_MAX, SUMS_IN_MEMORY_BYTES_MAX};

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

impl Sums {
    /// A slice replaces one of the same length, so the file never outgrows the update.
    fn put(&mut self, index: u32, slice: &Slice) -> io::Result<()> {
        let bytes = slice.write_to_bytes()?;
        let offset = match self.places.get(&index) {
            Some((offset, length)) if *length == bytes.len() => {
                self.file.seek(SeekFrom::Start(*offset))?
            }
            Some(_) => return Ok(()),
            None => self.file.seek(SeekFrom::End(0))?,
        };
        self.file.write_all(&bytes)?;
        self.places.insert(index, (offset, bytes.len()));
        Ok(())
    }
}

/// Fetches the slices of an update, unless the holder has them already.
pub struct CachedSums<'a> {
    pub holder: &'a Holder,
    pub others: &'a dyn SliceClient,
}

impl SliceClient for CachedSums<'_> {
    fn call(&self, port: &SlicePort, call: SliceCall, done: SliceCallback) {
        if let SliceCall::Get(request) = &call
            && let Ok(slice) = self.holder.summed(request)
        {
            return done(Ok(response_with(slice)));
        }
        self.others.call(port, call, done);
    }
}

/// A sum that waits for its inputs.
struct Gathering {
    request: SumSliceRequest,
    slices: Vec<Result<Slice, SliceError>>,
    missing: usize,
    done: SliceCallback,
}

/// Doubles the number of gradients that are stored after each refused offer. A refusal can take
/// seconds.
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
    limits: ValidationLimits,
    shards: usize,
    /// By SHA-256 and round.
    gradients: Mutex<BTreeMap<(Vec<u8>, u64), Held>>,
    sums: Mutex<Option<Sums>>,
    prefetches: AtomicUsize,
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
    pub fn new(token: String, folder: PathBuf, train: &TrainSpec) -> Self {
        let norm_max =
            Some(if train.norm_limit > 0.0 { train.norm_limit } else { NORM_LIMIT_DEFAULT });
        Self {
            token,
            folder,
            limits: ValidationLimits { norm_max, ..ValidationLimits::default() },
            shards: train.shards as usize,
            gradients: Mutex::default(),
            sums: Mutex::default(),
            prefetches: AtomicUsize::default(),
            refusals: Mutex::default(),
        }
    }

    /// Returns whether to offer the next gradient. Otherwise it is stored.
    pub fn takes_next(&self) -> bool {
        let mut refusals = self.refusals.lock();
        if refusals.left == 0 {
            return true;
        }
        refusals.left -= 1;
        false
    }

    /// Checks a gradient, and serves it from now on. An invalid one must go to the replicas, which
    /// record why it is rejected.
    pub fn hold(
        &self,
        round: u64,
        digest: &[u8],
        model: Layout,
        file: GradientFile,
    ) -> Result<(), ValidationError> {
        let gradient =
            SlicedGradient::new(Arc::new(Slicing::new(model)), file.as_ref(), &self.limits)?;
        if raftgrid_base::mutant::on("slice_survives_withdrawal")
            && self.gradients.lock().keys().all(|it| it.1 != round)
        {
            *self.sums.lock() = None;
        }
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
        let Some((gradient, file)) = held.as_deref() else {
            return self.summed(request).inspect(|_| reach(Point::SumRequested)).map(response_with);
        };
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
        let ((offset, length), file) =
            found.ok_or_else(|| unavailable("the worker doesn't have this slice"))?;
        let mut bytes = vec![0; length];
        file.seek(SeekFrom::Start(offset))
            .and_then(|_| file.read_exact(&mut bytes))
            .map_err(unavailable)?;
        Slice::parse_from_bytes(&bytes).map_err(unavailable)
    }

    fn gather(
        self: &Arc<Self>,
        mut request: SumSliceRequest,
        others: &dyn SliceClient,
        done: SliceCallback,
    ) {
        // So the job's model limits the memory of a call, and the size of the kept sums.
        let held = self.gradients.lock().values().next().cloned();
        let fits = |held: &Held| {
            held.0.slicing().has_slice(&request)
                && (1..=self.shards).contains(&request.inputs.len())
        };
        let Some(held) = held.filter(fits) else {
            return done(Err(unavailable("the sum doesn't fit the gradients of this worker")));
        };
        request.summed.iter().for_each(|summed| self.prefetch(&request, summed, &held, others));
        if raftgrid_base::mutant::on("slice_survives_withdrawal") {
            let digest =
                self.sums.lock().as_ref().map(|sums| sums.inputs_hash.clone()).unwrap_or_default();
            if let Ok(kept) =
                self.summed(&GetSliceRequest { digest, index: request.index, ..Default::default() })
            {
                return done(Ok(response_with(kept)));
            }
        }
        let index = request.index;
        let inputs = request.inputs.iter_mut();
        let inputs: Vec<_> =
            inputs.map(|it| (it.holder.take(), it.digest.clone(), it.take_slice())).collect();
        let slices = vec![Ok(Slice::new()); inputs.len()];
        let missing = inputs.len();
        let gathering = Arc::new(Mutex::new(Some(Gathering { request, slices, missing, done })));
        for (at, (holder, digest, stored)) in inputs.into_iter().enumerate() {
            let this = self.clone();
            let gathering = gathering.clone();
            let arrived: SliceCallback =
                Box::new(move |response| this.add(&gathering, at, response));
            match holder {
                None => arrived(Ok(response_with(stored))),
                Some(port) if port.token == self.token => {
                    self.serve(fetch_request(&digest, index), others, arrived)
                }
                Some(port) => others.call(&port, fetch_request(&digest, index), arrived),
            }
        }
    }

    /// Fetches the sum of another worker. If that fails, the worker fetches it when it needs it.
    fn prefetch(
        self: &Arc<Self>,
        request: &SumSliceRequest,
        summed: &SummedSlice,
        held: &Held,
        others: &dyn SliceClient,
    ) {
        let Some(port) =
            request.inputs.get(summed.input as usize).and_then(|input| input.holder.as_ref())
        else {
            return;
        };
        let has_room = |running: usize| (running < PREFETCHES_MAX).then_some(running + 1);
        if self.prefetches.fetch_update(Ordering::Relaxed, Ordering::Relaxed, has_room).is_err() {
            return;
        }
        let this = self.clone();
        let held = held.clone();
        let index = summed.index;
        let inputs_hash = request.inputs_hash.clone();
        let keep = move |response: Result<SliceResponse, SliceError>| {
            this.prefetches.fetch_sub(1, Ordering::Relaxed);
            if let Ok(response) = response
                && held.0.slicing().fits(index as usize, response.get_slice())
                && let Some(sums) =
                    this.sums.lock().as_mut().filter(|sums| sums.inputs_hash == inputs_hash)
            {
                let _ = sums.put(index, response.get_slice());
            }
        };
        others.call(port, fetch_request(&request.inputs_hash, index), Box::new(keep));
    }

    /// The last input makes the sum.
    fn add(
        &self,
        gathering: &Mutex<Option<Gathering>>,
        at: usize,
        response: Result<SliceResponse, SliceError>,
    ) {
        let complete = gathering.lock().take_if(|gathering| {
            gathering.slices[at] = response.map(|mut response| response.take_slice());
            gathering.missing -= 1;
            gathering.missing == 0
        });
        let Some(Gathering { request, slices, done, .. }) = complete else { return };
        let sum = contain(|| sum_slice(&request, &slices))
            .map_err(unavailable)
            .and_then(|it| it.map_err(unavailable));
        done(sum.and_then(|slice| {
            self.keep(&request, &slice)
                .map_err(|error| unavailable(format!("failed to keep the sum: {error}")))?;
            reach(Point::SliceSummed);
            Ok(response_with(slice))
        }));
    }

    /// Replaces the slices of an earlier update.
    fn keep(&self, request: &SumSliceRequest, slice: &Slice) -> io::Result<()> {
        let mut sums = self.sums.lock();
        sums.take_if(|sums| sums.inputs_hash != request.inputs_hash);
        let sums = sums.get_or_insert_with(|| Sums {
            inputs_hash: request.inputs_hash.clone(),
            file: tempfile::spooled_tempfile_in(SUMS_IN_MEMORY_BYTES_MAX, &self.folder),
            places: BTreeMap::new(),
        });
        sums.put(request.index, slice)
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_aggregation::slices::checksum;
    use raftgrid_aggregation::{Dtype, SourceError, TensorSpec};
    use raftgrid_proto::v1::SliceInput;

    use super::*;

    struct InMemory(Vec<u8>);

    impl Source for InMemory {
        fn total_bytes(&self) -> u64 {
            self.0.len() as u64
        }

        fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
            self.0.as_slice().read_at(offset, buffer)
        }
    }

    struct NoOthers;

    impl SliceClient for NoOthers {
        fn call(&self, _: &SlicePort, _: SliceCall, _: SliceCallback) {
            unreachable!("the requests have all their slices");
        }
    }

    #[test]
    fn a_holder_sums_only_slices_of_its_model_and_no_more_inputs_than_shards() {
        let layout = Layout::new(vec![TensorSpec {
            name: "w".to_owned(),
            dtype: Dtype::F32,
            shape: vec![1],
        }])
        .unwrap();
        let holder = Arc::new(Holder::new(
            String::new(),
            PathBuf::new(),
            &TrainSpec { shards: 2, ..TrainSpec::new() },
        ));
        let file = InMemory(layout.write_concatenated(&1_f32.to_le_bytes()).unwrap());
        holder.hold(0, b"digest", layout, Arc::new(file)).unwrap();
        let own = holder
            .get(&GetSliceRequest { digest: b"digest".to_vec(), ..Default::default() })
            .unwrap()
            .take_slice();
        let is_summed = |index: u32, elements: u32, shards: u32| {
            let mut slice = own.clone();
            slice.pieces[0].values = slice.pieces[0].values.repeat(elements as usize);
            let first = SliceInput {
                checksum: checksum(&slice),
                slice: Some(slice).into(),
                ..SliceInput::new()
            };
            let inputs = (0..shards)
                .map(|shard| SliceInput { shard, weight: 1.0, ..first.clone() })
                .collect();
            let request = SumSliceRequest {
                index,
                elements: vec![elements],
                inputs,
                ..SumSliceRequest::new()
            };
            let (sender, answer) = std::sync::mpsc::channel();
            holder.serve(
                SliceCall::Sum(Box::new(request)),
                &NoOthers,
                Box::new(move |sum| drop(sender.send(sum))),
            );
            answer.recv().unwrap().is_ok()
        };
        assert!(is_summed(0, 1, 2));
        assert_eq!(
            [is_summed(1, 1, 2), is_summed(0, 9, 2), is_summed(0, 1, 3), is_summed(0, 1, 0)],
            [false; 4]
        );
        holder.release(1);
        assert!(!is_summed(0, 1, 2), "it has no gradient in an open round");
    }
}
