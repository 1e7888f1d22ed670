//! What an attempt serves at the worker's slice port: its gradients, until their round is
//! committed, and the slices that it has summed (decision 0068). The simulator runs this code too.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_aggregation::limits::NORM_LIMIT_DEFAULT;
use raftgrid_aggregation::slices::{
    RoundBackoff, SliceCall, SliceCallback, SliceClient, SliceError, SlicedGradient, Slicing,
    fetch_request, sum_slice,
};
use raftgrid_aggregation::{Layout, ValidationError, ValidationLimits};
use raftgrid_base::panics::contain;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_os::parallel::try_map;
use raftgrid_proto::v1::{
    GetSliceRequest, NextShardsResponse, Slice, SlicePort, SliceResponse, SumSliceRequest,
};

use crate::limits::HELD_PER_SHARD_MAX;
use crate::parallel::{SharedFile, threads_for};

type Held = Arc<(SlicedGradient, SharedFile)>;

/// The slices of one update that this worker has summed.
#[derive(Default)]
struct Sums {
    inputs_hash: Vec<u8>,
    by_index: BTreeMap<u32, Slice>,
}

/// Fetches the slices of an update, unless the holder has summed them itself.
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
    slicing: Arc<Slicing>,
    request: SumSliceRequest,
    slices: Vec<Result<Slice, SliceError>>,
    missing: usize,
    done: SliceCallback,
}

/// Decides whether the attempt offers a gradient, or lets the replicas store it.
#[derive(Default)]
struct Offers {
    /// The cluster says this with each step.
    are_allowed: bool,
    was_last_taken: bool,
    refusals: RoundBackoff,
}

pub struct Holder {
    /// The token of its `SlicePort`.
    pub token: String,
    shards: usize,
    /// By BLAKE3 and round.
    gradients: Mutex<BTreeMap<(Vec<u8>, u64), Held>>,
    sums: Mutex<Sums>,
    offers: Mutex<Offers>,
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
    /// `shards` is their number in the job.
    pub fn new(token: String, shards: u32) -> Self {
        Self {
            token,
            shards: shards as usize,
            gradients: Mutex::default(),
            sums: Mutex::default(),
            offers: Mutex::default(),
        }
    }

    /// Returns whether to offer a gradient of this round. Otherwise the replicas store it.
    pub fn should_offer(&self, round: u64) -> bool {
        let has_room = self.gradients.lock().len() < self.shards * HELD_PER_SHARD_MAX;
        let offers = self.offers.lock();
        has_room && offers.are_allowed && offers.refusals.allows(round)
    }

    /// Returns whether to fetch updates from the other workers. A worker that the replicas can't
    /// reach may not reach those either.
    pub fn exchanges_slices(&self) -> bool {
        let offers = self.offers.lock();
        offers.are_allowed && offers.was_last_taken
    }

    /// Checks a gradient, and serves it from now on. An invalid one must go to the replicas, which
    /// record why it is rejected.
    pub fn hold(
        &self,
        round: u64,
        digest: &[u8],
        model: Layout,
        file: SharedFile,
    ) -> Result<(), ValidationError> {
        let limits =
            ValidationLimits { norm_max: Some(NORM_LIMIT_DEFAULT), ..ValidationLimits::default() };
        let gradient = SlicedGradient::open(Arc::new(Slicing::new(model)), file.as_ref(), &limits)?;
        let indices = 0..gradient.slicing().count();
        let summarize = |index| gradient.summarize(index, file.as_ref());
        let summaries = try_map(indices, threads_for(file.total_bytes()), summarize)?;
        let gradient = gradient.with_summaries(&summaries, &limits)?;
        if raftgrid_base::mutant::on("slice_survives_withdrawal")
            && self.gradients.lock().keys().all(|it| it.1 != round)
        {
            *self.sums.lock() = Sums::default();
        }
        self.gradients.lock().insert((digest.to_vec(), round), Arc::new((gradient, file)));
        Ok(())
    }

    /// Records whether the replicas have taken an offer, or need the bytes.
    pub fn note_offer(&self, round: u64, is_taken: bool) {
        let mut offers = self.offers.lock();
        offers.was_last_taken = is_taken;
        offers.refusals.record(round, is_taken);
    }

    /// Frees the gradients of committed rounds, and notes whether the cluster takes offers.
    pub fn note_steps(&self, steps: &NextShardsResponse) {
        self.gradients.lock().retain(|(_, round), _| *round >= steps.rounds_committed);
        self.offers.lock().are_allowed = steps.may_offer;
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
        if request.index as usize >= gradient.slicing().count() {
            return Err(unavailable(format!("the gradient has no slice {}", request.index)));
        }
        reach(Point::SliceRequested);
        gradient.read(request.index as usize, file.as_ref()).map(response_with).map_err(unavailable)
    }

    fn summed(&self, request: &GetSliceRequest) -> Result<Slice, SliceError> {
        let sums = self.sums.lock();
        let found =
            sums.by_index.get(&request.index).filter(|_| sums.inputs_hash == request.digest);
        found.cloned().ok_or_else(|| unavailable("the worker doesn't have this slice"))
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
            (request.index as usize) < held.0.slicing().count()
                && (1..=self.shards).contains(&request.inputs.len())
        };
        let Some(held) = held.filter(fits) else {
            return done(Err(unavailable("the sum doesn't fit the gradients of this worker")));
        };
        if raftgrid_base::mutant::on("slice_survives_withdrawal") {
            let digest = self.sums.lock().inputs_hash.clone();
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
        let slicing = held.0.slicing().clone();
        let gathering =
            Arc::new(Mutex::new(Some(Gathering { slicing, request, slices, missing, done })));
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
        let Some(Gathering { slicing, request, slices, done, .. }) = complete else { return };
        let sum = contain(|| sum_slice(&slicing, &request, &slices))
            .map_err(unavailable)
            .and_then(|it| it.map_err(unavailable));
        done(sum.map(|slice| {
            self.keep(request, &slice);
            reach(Point::SliceSummed);
            response_with(slice)
        }));
    }

    /// Replaces the slices of an earlier update.
    fn keep(&self, request: SumSliceRequest, slice: &Slice) {
        let mut sums = self.sums.lock();
        if sums.inputs_hash != request.inputs_hash {
            *sums = Sums { inputs_hash: request.inputs_hash, by_index: BTreeMap::new() };
        }
        sums.by_index.insert(request.index, slice.clone());
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_aggregation::slices::hash_of;
    use raftgrid_aggregation::{Dtype, Source, SourceError, TensorSpec};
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
        let holder = Arc::new(Holder::new(String::new(), 2));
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
                hash: hash_of(&slice).to_vec(),
                slice: Some(slice).into(),
                ..SliceInput::new()
            };
            let inputs = (0..shards)
                .map(|shard| SliceInput { shard, weight: 1.0, ..first.clone() })
                .collect();
            let request = SumSliceRequest { index, inputs, ..SumSliceRequest::new() };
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
        holder.note_steps(&NextShardsResponse { rounds_committed: 1, ..Default::default() });
        assert!(!is_summed(0, 1, 2), "it has no gradient in an open round");
    }
}
