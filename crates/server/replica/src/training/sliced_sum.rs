//! Sums the gradients of a sealed round, slice by slice (decision 0068).
//!
//! If workers hold most gradients, the leader asks them in turn to sum one slice each, and takes
//! the results in order. If an aggregator fails, the others get its slices. Without aggregators,
//! the leader sums the slices itself. If it can't get a slice from its holder, it withdraws that
//! gradient.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::{Receiver, bounded, never};
use raftgrid_aggregation::slices::{
    CheckedManifest, SliceCall, SliceClient, SliceError, SliceHash, SliceSum, SlicedGradient,
    Slicing, SumError, Summand, UpdateFile, fetch_request, hash_at, hash_of, requests_ahead,
    update_digest,
};
use raftgrid_aggregation::{RoundRule, Sink, ValidationLimits};
use raftgrid_base::SplitMix64;
use raftgrid_os::clock::receive;
use raftgrid_proto::limits::SLICE_MESSAGE_BYTES_MAX;
use raftgrid_proto::v1::{
    Command_oneof_kind, ContributionRow, JobPhase, JobRow, RoundRow, Slice, SliceInput,
    SliceManifest, SlicePort, SliceResponse, SumSliceRequest, UpdateSlices, WithdrawGradient,
};
use raftgrid_raft_driver::Role;
use raftgrid_state_machine::views;
use slog::warn;

use crate::artifacts::sources::{ArtifactSource, call_error, read_tensors, train_error};
use crate::artifacts::store::Artifacts;
use crate::limits::{
    HOLDER_ATTEMPTS_MAX, HOLDER_PAUSE_MS, HOLDER_SILENCE_MS, SLICE_BYTES_PER_MS_MIN,
    SLICE_CHECK_EVERY_MS,
};
use crate::ports::{CallError, Caller};
use crate::training::gradient_target::guard_limits;
use crate::training::holder_probe::manifest_request;

/// The answer of a worker, once it has arrived.
type Answer = Receiver<Result<SliceResponse, SliceError>>;

fn call(workers: &dyn SliceClient, port: &SlicePort, call: SliceCall) -> Answer {
    let (sender, answer) = bounded(1);
    workers.call(port, call, Box::new(move |response| drop(sender.send(response))));
    answer
}

/// A sealed round.
#[derive(Clone, Copy)]
pub(super) struct SealedRound<'a> {
    pub job: &'a JobRow,
    pub row: &'a RoundRow,
    /// The contributions that have a weight, sorted by shard.
    pub ledger: &'a [ContributionRow],
    pub rule: RoundRule,
    pub inputs_hash: [u8; 32],
}

/// Who holds a gradient.
enum Gradient {
    /// The worker that the ledger names.
    Held(CheckedManifest),
    /// The replicas. The file stays open until the sum is done, even if the cache drops it.
    Stored(SlicedGradient, ArtifactSource),
}

impl Gradient {
    fn manifest(&self) -> &SliceManifest {
        match self {
            Self::Held(manifest) => manifest,
            Self::Stored(gradient, _) => gradient.manifest(),
        }
    }
}

/// Who sums a slice.
enum Summing {
    /// The holder at this position of the ledger.
    Worker(usize, Answer),
    /// With one call for each gradient that a worker holds.
    Leader(Vec<Option<Answer>>),
}

pub(super) struct SlicedSum<'a> {
    artifacts: &'a Arc<Artifacts>,
    workers: &'a dyn SliceClient,
    round: SealedRound<'a>,
    slicing: Arc<Slicing>,
    /// One for each row of the ledger.
    gradients: Vec<Gradient>,
    /// Positions in the ledger, one for each worker that hasn't failed.
    aggregators: Vec<usize>,
    /// The next slices, each with its second sum if it is compared.
    started: VecDeque<(Summing, Option<Summing>)>,
    /// For each finished slice: its aggregator, and its hash.
    finished: Vec<(Option<usize>, SliceHash)>,
}

impl<'a> SlicedSum<'a> {
    /// Gets the manifests of all gradients. Blocks.
    pub(super) fn begin(
        artifacts: &'a Arc<Artifacts>,
        workers: &'a dyn SliceClient,
        round: SealedRound<'a>,
        slicing: Arc<Slicing>,
    ) -> Result<Self, CallError> {
        let mut sum = Self {
            artifacts,
            workers,
            round,
            slicing,
            gradients: Vec::new(),
            aggregators: Vec::new(),
            started: VecDeque::new(),
            finished: Vec::new(),
        };
        for (at, answer) in
            sum.ask_holders(|at| manifest_request(&round.ledger[at].digest)).into_iter().enumerate()
        {
            let gradient = match answer {
                Some(answer) => Gradient::Held(sum.held_manifest(at, answer)?),
                None => sum.open_stored(at)?,
            };
            sum.gradients.push(gradient);
        }
        Ok(sum)
    }

    fn held_manifest(&self, at: usize, answer: Answer) -> Result<CheckedManifest, CallError> {
        let response =
            self.wait_for_holder(at, answer, manifest_request(&self.round.ledger[at].digest))?;
        let manifest = response.map(|mut response| response.take_manifest());
        let limits = guard_limits(self.round.job);
        let checked = manifest.and_then(|it| CheckedManifest::new(it, &self.slicing, &limits));
        let checked = checked.map_err(|cause| self.withdraw(at, &cause.to_string()))?;
        if checked.norm.to_bits() != self.round.ledger[at].get_description().norm.to_bits() {
            return Err(self.withdraw(at, "it was offered with another norm"));
        }
        Ok(checked)
    }

    fn open_stored(&self, at: usize) -> Result<Gradient, CallError> {
        let file = ArtifactSource::open(self.artifacts, self.round.ledger[at].artifact_id)?;
        let gradient = read_tensors(|| {
            SlicedGradient::open(self.slicing.clone(), &file, &ValidationLimits::default())
        })?;
        let gradient = gradient.map_err(|why| CallError::Invalid(why.0))?;
        Ok(Gradient::Stored(gradient, file))
    }

    /// Makes the holders the aggregators, and returns their number.
    ///
    /// The leader must send each stored gradient to the aggregators, and fetch the update. If that
    /// is no less than the gradients of the workers, it sums all slices itself.
    pub(super) fn choose_aggregators(&mut self) -> usize {
        let ledger = self.round.ledger;
        let at_replicas = || self.gradients.iter().filter(|it| matches!(it, Gradient::Stored(..)));
        let stored = at_replicas().count();
        let stored_bytes: u64 = at_replicas().map(|it| it.manifest().total_bytes).sum();
        let fits =
            stored_bytes / (self.slicing.count() as u64) < SLICE_MESSAGE_BYTES_MAX as u64 / 4;
        if fits && ledger.len() - stored > stored + 1 {
            let holders = ledger.iter().enumerate().filter(|(_, row)| row.has_holder());
            let by_worker: BTreeMap<&str, usize> =
                holders.map(|(at, row)| (&*row.node_id, at)).collect();
            self.aggregators = by_worker.into_values().collect();
        }
        self.aggregator_count()
    }

    /// Returns the number of workers that were chosen, and haven't failed.
    pub(super) fn aggregator_count(&self) -> usize {
        self.aggregators.len()
    }

    /// Sums all slices, and writes the file of the update. Blocks.
    pub(super) fn write_to(&mut self, sink: &mut dyn Sink) -> Result<(), CallError> {
        let slicing = self.slicing.clone();
        let manifests = self.gradients.iter().map(Gradient::manifest);
        let mut file = UpdateFile::begin(&slicing, manifests, self.round.rule.update_bits, sink)
            .map_err(train_error)?;
        for index in 0..slicing.count() {
            let slice = self.next(index, &file)?;
            file.write(index, &slice).map_err(train_error)?;
        }
        Ok(())
    }

    /// Returns a slice that fits the update's file. The indices must come in order. Blocks.
    fn next(&mut self, index: usize, file: &UpdateFile<'_>) -> Result<Slice, CallError> {
        let count = self.slicing.count();
        let gradient_bytes = self.gradients.iter().map(|it| it.manifest().total_bytes);
        let ahead = match self.aggregators.len() {
            0 => requests_ahead(gradient_bytes.sum(), count, 1),
            workers => requests_ahead(gradient_bytes.max().unwrap_or(0), count, workers),
        };
        for later in index + self.started.len()..count.min(index + ahead) {
            let first = self.start(later, None)?;
            let second = match first {
                Summing::Worker(at, _) if self.is_compared(later) => {
                    Some(self.start(later, Some(at))?)
                }
                Summing::Worker(..) | Summing::Leader(_) => None,
            };
            self.started.push_back((first, second));
        }
        let (first, second) = self.started.pop_front().expect("the slice was started");
        let (slice, aggregator) = self.finish(index, first, None, file)?;
        if let (Some(second), Some(first)) = (second, aggregator) {
            self.compare(index, (&slice, first), second, file)?;
        }
        self.finished.push((aggregator, hash_of(&slice)));
        Ok(slice)
    }

    /// Returns the digest of the update. Call it after the last slice.
    pub(super) fn update_digest(&self) -> [u8; 32] {
        update_digest(&self.finished.iter().map(|(_, hash)| *hash).collect::<Vec<_>>())
    }

    /// Returns where workers find the slices, unless the leader has summed some.
    pub(super) fn places(&self, total_bytes: u64) -> Option<UpdateSlices> {
        let mut used: Vec<usize> =
            self.finished.iter().map(|(at, _)| *at).collect::<Option<_>>()?;
        let places = used.clone();
        used.sort_unstable();
        used.dedup();
        Some(UpdateSlices {
            inputs_hash: self.round.inputs_hash.to_vec(),
            aggregators: used
                .iter()
                .map(|at| self.round.ledger[*at].get_holder().clone())
                .collect(),
            places: places
                .iter()
                .map(|at| used.partition_point(|other| other < at) as u32)
                .collect(),
            hashes: self.finished.iter().flat_map(|(_, hash)| *hash).collect(),
            total_bytes,
            ..UpdateSlices::default()
        })
    }

    /// The job's `verify` is also the share of slices that are summed twice.
    fn is_compared(&self, index: usize) -> bool {
        let salt = u64::from_le_bytes(std::array::from_fn(|byte| self.round.inputs_hash[byte]));
        let draw = SplitMix64::new(salt ^ index as u64).next_u64() >> 11;
        (draw as f64)
            < self.round.job.get_job().get_spec().get_train().verify * (1_u64 << 53) as f64
    }

    /// Fails if the two sums of a slice differ. If a worker's sum differs from the leader's, its
    /// gradient is withdrawn. It is then no aggregator in the next attempt.
    fn compare(
        &mut self,
        index: usize,
        (slice, first): (&Slice, usize),
        second: Summing,
        file: &UpdateFile<'_>,
    ) -> Result<(), CallError> {
        let second = match second {
            // The first aggregator has failed, and this one has taken over its slice.
            Summing::Worker(at, _) if at == first => self.start(index, Some(first))?,
            other => other,
        };
        let (other, second) = self.finish(index, second, Some(first), file)?;
        if other == *slice || raftgrid_base::mutant::on("sums_not_compared") {
            return Ok(());
        }
        let own = self.sum_here(index, self.fetch_inputs(index))?;
        let wrong = second.filter(|_| own == *slice).unwrap_or(first);
        Err(self.withdraw(wrong, &format!("its worker sums slice {index} wrongly")))
    }

    fn start(&self, index: usize, except: Option<usize>) -> Result<Summing, CallError> {
        let candidates: Vec<usize> =
            self.aggregators.iter().copied().filter(|at| Some(*at) != except).collect();
        let Some(at) = index.checked_rem(candidates.len()).map(|turn| candidates[turn]) else {
            return Ok(Summing::Leader(self.fetch_inputs(index)));
        };
        let request = self.request(index)?;
        Ok(Summing::Worker(
            at,
            call(
                self.workers,
                self.round.ledger[at].get_holder(),
                SliceCall::Sum(Box::new(request)),
            ),
        ))
    }

    /// Returns the slice, and the worker that has summed it. Blocks.
    fn finish(
        &mut self,
        index: usize,
        mut summing: Summing,
        except: Option<usize>,
        file: &UpdateFile<'_>,
    ) -> Result<(Slice, Option<usize>), CallError> {
        // Each turn removes an aggregator, or follows a call that began before its removal.
        loop {
            let (at, answer) = match summing {
                Summing::Worker(at, answer) => (at, answer),
                Summing::Leader(answers) => {
                    let slice = self.sum_here(index, answers)?;
                    file.check(index, &slice).map_err(|cause| {
                        CallError::Invalid(format!("slice {index} of the update: {cause}"))
                    })?;
                    return Ok((slice, None));
                }
            };
            if self.aggregators.contains(&at) {
                let slice = self.wait(&answer)?.map(|mut response| response.take_slice());
                match slice.and_then(|slice| file.check(index, &slice).map(|()| slice)) {
                    Ok(slice) => return Ok((slice, Some(at))),
                    Err(cause) => self.remove_aggregator(at, index, &cause),
                }
            }
            summing = self.start(index, except)?;
        }
    }

    fn remove_aggregator(&mut self, at: usize, index: usize, cause: &SliceError) {
        warn!(self.artifacts.logger, "an aggregator has failed; others get its slices";
            "job" => &self.round.job.get_job().job_id,
            "node" => &self.round.ledger[at].node_id, "slice" => index, "cause" => %cause);
        match cause {
            // It may wait for a silent holder, and so would each other one. The leader finds out.
            SliceError::Silent => self.aggregators.clear(),
            _ => self.aggregators.retain(|usable| *usable != at),
        }
    }

    fn request(&self, index: usize) -> Result<SumSliceRequest, CallError> {
        let mut request = SumSliceRequest {
            inputs_hash: self.round.inputs_hash.to_vec(),
            index: index as u32,
            update_bits: self.round.job.get_job().get_optimizer().update_bits,
            ..SumSliceRequest::default()
        };
        for (row, gradient) in self.round.ledger.iter().zip(&self.gradients) {
            let mut input = SliceInput {
                shard: row.shard,
                weight: f64::from_bits(row.get_description().weight_bits),
                digest: row.digest.clone(),
                holder: row.holder.clone(),
                ..SliceInput::default()
            };
            match gradient {
                Gradient::Held(manifest) => input.hash = hash_at(&manifest.hashes, index).to_vec(),
                Gradient::Stored(stored, file) => {
                    input.set_slice(stored.read(index, file).map_err(|error| call_error(&error))?);
                    input.hash = hash_of(input.get_slice()).to_vec();
                }
            }
            request.inputs.push(input);
        }
        Ok(request)
    }

    fn ask_holders(&self, request: impl Fn(usize) -> SliceCall) -> Vec<Option<Answer>> {
        let holders = self.round.ledger.iter().map(|row| row.holder.as_ref()).enumerate();
        holders
            .map(|(at, holder)| holder.map(|holder| call(self.workers, holder, request(at))))
            .collect()
    }

    fn fetch_inputs(&self, index: usize) -> Vec<Option<Answer>> {
        self.ask_holders(|at| fetch_request(&self.round.ledger[at].digest, index as u32))
    }

    /// Sums a slice on this replica. Blocks.
    fn sum_here(&self, index: usize, answers: Vec<Option<Answer>>) -> Result<Slice, CallError> {
        let SealedRound { ledger, rule, .. } = self.round;
        let invalid = |error: SumError| CallError::Invalid(error.to_string());
        let shards: Vec<u32> = ledger.iter().map(|row| row.shard).collect();
        let mut sum =
            SliceSum::new(&self.slicing, index, &shards, rule.combine).map_err(invalid)?;
        for (at, (row, answer)) in ledger.iter().zip(answers).enumerate() {
            let (slice, hash) = self.input(at, index, answer)?;
            let weight = f64::from_bits(row.get_description().weight_bits);
            let summand =
                Summand { shard: row.shard, weight, norm: row.get_description().norm, hash };
            sum.add(summand, &slice).map_err(|error| match error {
                SumError::Input { cause, .. } if row.has_holder() => {
                    self.withdraw(at, &format!("slice {index}: {cause}"))
                }
                other => invalid(other),
            })?;
        }
        sum.finish(rule.update_bits).map_err(invalid)
    }

    /// Returns a slice of one gradient, and the hash that its holder has announced. Blocks.
    fn input(
        &self,
        at: usize,
        index: usize,
        answer: Option<Answer>,
    ) -> Result<(Slice, Option<&[u8]>), CallError> {
        match &self.gradients[at] {
            Gradient::Stored(stored, file) => {
                Ok((stored.read(index, file).map_err(|error| call_error(&error))?, None))
            }
            Gradient::Held(manifest) => {
                let request = fetch_request(&self.round.ledger[at].digest, index as u32);
                let mut response = self
                    .wait_for_holder(at, answer.expect("each holder was asked"), request)?
                    .map_err(|cause| self.withdraw(at, &format!("slice {index}: {cause}")))?;
                Ok((response.take_slice(), Some(hash_at(&manifest.hashes, index))))
            }
        }
    }

    /// Repeats a call that fails, because a withdrawal costs a whole step. Blocks.
    fn wait_for_holder(
        &self,
        at: usize,
        answer: Answer,
        request: SliceCall,
    ) -> Result<Result<SliceResponse, SliceError>, CallError> {
        let mut response = self.wait(&answer)?;
        for _ in 1..HOLDER_ATTEMPTS_MAX {
            if matches!(response, Ok(_) | Err(SliceError::Silent)) {
                break;
            }
            self.check_wanted()?;
            receive::<()>(&*self.artifacts.clock, &never(), Duration::from_millis(HOLDER_PAUSE_MS));
            response = self.wait(&call(
                self.workers,
                self.round.ledger[at].get_holder(),
                request.clone(),
            ))?;
        }
        Ok(response)
    }

    /// Blocks as long as the sum is wanted, and the answer may still be on its way.
    fn wait(&self, answer: &Answer) -> Result<Result<SliceResponse, SliceError>, CallError> {
        let pause = Duration::from_millis(SLICE_CHECK_EVERY_MS);
        for _ in 0..self.timeout_ms() / SLICE_CHECK_EVERY_MS {
            match receive(&*self.artifacts.clock, answer, pause) {
                Some(response) => return Ok(response),
                None => self.check_wanted()?,
            }
        }
        Ok(Err(SliceError::Silent))
    }

    /// Returns the time in which the slowest link carries all slices that may precede an answer.
    fn timeout_ms(&self) -> u64 {
        let slice_bytes = size_of::<f32>() * self.slicing.model().elements() / self.slicing.count();
        let sums_ahead = (self.started.len() + 1).div_ceil(self.aggregators.len().max(1));
        let in_transit = slice_bytes * self.round.ledger.len() * sums_ahead;
        HOLDER_SILENCE_MS + in_transit as u64 / SLICE_BYTES_PER_MS_MIN
    }

    /// Fails if this sum can no longer be committed, or if the lease of a holder has ended.
    fn check_wanted(&self) -> Result<(), CallError> {
        let (rows, _) = self.artifacts.views.view();
        let job =
            views::job_row_by_sequence(rows.as_ref(), self.round.job.sequence)?.unwrap_or_default();
        let round =
            views::round_of(rows.as_ref(), job.sequence, self.round.row.round)?.unwrap_or_default();
        let is_same = (round.phase, round.sealed_at_ms)
            == (self.round.row.phase, self.round.row.sealed_at_ms);
        if !is_same
            || job.get_job().phase != JobPhase::JOB_RUNNING
            || self.artifacts.handle.status().role != Role::Leader
        {
            return Err(CallError::Unavailable(
                "the round or the leader has changed during the sum".to_owned(),
            ));
        }
        for (at, row) in self.round.ledger.iter().enumerate().filter(|(_, row)| row.has_holder()) {
            if views::task_row(rows.as_ref(), &row.task_id)?
                .is_none_or(|task| task.open_epoch != row.epoch)
            {
                return Err(self.withdraw(at, "the attempt has ended"));
            }
        }
        Ok(())
    }

    /// Takes a gradient out of the round, with all others of its holder. Returns the error that
    /// ends this sum. Blocks.
    fn withdraw(&self, at: usize, reason: &str) -> CallError {
        let ContributionRow { shard, node_id, epoch, .. } = &self.round.ledger[at];
        for row in self.round.ledger.iter().filter(|row| row.has_holder() && row.epoch == *epoch) {
            let command = WithdrawGradient {
                job_id: self.round.job.get_job().job_id.clone(),
                round: row.round,
                shard: row.shard,
                position: row.position,
                reason: reason.to_owned(),
                ..Default::default()
            };
            // If the command is lost, the next sum fails in the same way.
            let _ = self.artifacts.proposals.propose_one(
                Caller::default().command("", Command_oneof_kind::withdraw_gradient(command)),
            );
        }
        CallError::Unavailable(format!(
            "the gradient of shard {shard} on node {node_id} is withdrawn: {reason}"
        ))
    }
}
