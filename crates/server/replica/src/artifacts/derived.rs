//! Derived artifacts: a replica computes a model and its optimizer state from the last checkpoint
//! and the updates since then (decision 0067). The results are only in its cache.

use std::sync::Arc;

use raftgrid_aggregation::slices::ApplyPlan;
use raftgrid_aggregation::{
    Inputs, Outputs, RoundRule, ServerOptimizer, Source, SourceError, TrainError,
};
use raftgrid_base::mutant;
use raftgrid_base::panics::contain;
use raftgrid_fragments::FragmentReader;
use raftgrid_os::digest::{Algorithm, Hasher};
use raftgrid_proto::v1::{
    ArtifactRow, Combine, Command_oneof_kind, ConfirmModel, Lineage, Optimizer,
};

use crate::artifacts::sources::{
    ArtifactSource, FinishedFile, HashedSink, OutputFile, call_error, train_error,
};
use crate::artifacts::store::Artifacts;
use crate::limits::UPDATES_PER_PASS_MAX;
use crate::ports::{CallError, Caller};

/// A model and its optimizer state.
pub(crate) struct Results {
    pub model: FinishedFile,
    pub model_blake3: [u8; 32],
    pub state: FinishedFile,
    pub plan: ApplyPlan,
}

/// The updates between a model and its checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Chain {
    pub updates: u64,
    pub bytes: u64,
    /// The id of the model before the first update.
    pub checkpoint: u64,
}

/// Returns the optimizer with the learning rate of a round.
pub(crate) fn optimizer_of(message: &Optimizer, round: u64) -> Result<ServerOptimizer, CallError> {
    let rule = RoundRule::from_proto(message, &Combine::default(), round);
    Ok(rule.map_err(train_error)?.optimizer)
}

impl Artifacts {
    pub(crate) fn chain_of(&self, model_artifact: u64) -> Result<Chain, CallError> {
        let mut chain = Chain { checkpoint: model_artifact, ..Chain::default() };
        let mut model = self.committed(model_artifact)?;
        while let Some(lineage) = model.lineage.take() {
            // A checkpoint that ends at this moment deletes the older artifacts.
            let parts = lineage
                .update_parts
                .iter()
                .map(|part| self.committed(*part).map(|row| row.total_bytes));
            let (Ok(bytes), Ok(before)) =
                (parts.sum::<Result<u64, _>>(), self.committed(lineage.model))
            else {
                break;
            };
            chain.updates += 1;
            chain.bytes += bytes;
            chain.checkpoint = lineage.model;
            model = before;
        }
        Ok(chain)
    }

    /// Returns a derived artifact from the cache, or computes it. Blocks.
    pub(super) fn open_derived(
        self: &Arc<Self>,
        row: &ArtifactRow,
    ) -> Result<FragmentReader, CallError> {
        if let Some(reader) = self.cached(row) {
            return Ok(reader);
        }
        let lineage = row.get_lineage();
        let _held = self.decode_locks.lock(&*self.clock, lineage.next_model);
        if let Some(reader) = self.cached(row) {
            return Ok(reader);
        }
        self.check_space_to_decode(row)?;
        let id = row.artifact_id;
        let results = self.derive(lineage).map_err(|error| self.failed_to_derive(row, error))?;
        let file = if id == lineage.next_model { &results.model } else { &results.state };
        let reader = file.writer.reader()?;
        let known_blake3 = self.committed(lineage.next_model).unwrap_or_default().blake3;
        let differs = |known: &[u8], found: [u8; 32]| !known.is_empty() && known != found;
        if differs(row.file_digest(), file.digest) || differs(&known_blake3, results.model_blake3) {
            return Err(CallError::Internal(format!(
                "this replica computes other bytes for artifact {id} than the ledger names"
            )));
        }
        for (file, id) in [(results.model, lineage.next_model), (results.state, lineage.next_state)]
        {
            if self.committed(id).is_ok() {
                self.files.cache().keep_derived(file.writer, id)?;
            }
        }
        Ok(reader)
    }

    /// If the model isn't finite, this fails the job that has made it. Blocks.
    fn failed_to_derive(&self, row: &ArtifactRow, error: TrainError) -> CallError {
        let id = row.artifact_id;
        match (&error, error.source_error().map(call_error)) {
            (_, Some(CallError::NotFound(_))) if self.committed(id).is_ok() => {
                CallError::Unavailable(format!(
                    "artifact {id} has got a newer checkpoint; try again"
                ))
            }
            (_, Some(cause)) => cause,
            (TrainError::NotFinite { .. }, None) => {
                let report = ConfirmModel {
                    job_id: row.job_id.clone(),
                    model_artifact: row.get_lineage().next_model,
                    divergence: error.to_string(),
                    ..ConfirmModel::default()
                };
                let report =
                    Caller::default().command("", Command_oneof_kind::confirm_model(report));
                let reported = self.proposals.propose_one(report);
                reported.err().unwrap_or_else(|| CallError::Precondition(error.to_string()))
            }
            (_, None) => CallError::Internal(format!("failed to derive artifact {id}: {error}")),
        }
    }

    /// Goes back to the newest model and state that need no computation, and applies the updates
    /// since then. The results in between are not kept.
    fn derive(self: &Arc<Self>, last: &Lineage) -> Result<Results, TrainError> {
        let mut chain = vec![last.clone()];
        while let Some(earlier) = self.lineage_of_missing_input(&chain[0]).map_err(source_error)? {
            chain.insert(0, earlier);
        }
        if mutant::on("update_applied_twice") {
            chain.insert(0, chain[0].clone());
        }
        let (first_pass, later) = chain.split_at(chain.len().min(UPDATES_PER_PASS_MAX));
        let (model, state) =
            self.open_inputs(chain[0].model, chain[0].state).map_err(source_error)?;
        let state = state.as_ref().filter(|_| !mutant::on("state_is_forgotten"));
        let inputs = Inputs { model: &model, state: state.map(|state| state as &dyn Source) };
        let mut results = self.apply_lineages(inputs, first_pass)?;
        for pass in later.chunks(UPDATES_PER_PASS_MAX) {
            let model = results.model.spooled().map_err(source_error)?;
            let state = results.state.spooled().map_err(source_error)?;
            results = self.apply_lineages(Inputs { model: &model, state: Some(&state) }, pass)?;
        }
        // A replica that follows a job keeps only its newest model.
        let updates = chain.iter().flat_map(|lineage| lineage.update_parts.iter().copied());
        for input in updates.chain([chain[0].model, chain[0].state]) {
            self.files.cache().forget(input);
        }
        Ok(results)
    }

    fn lineage_of_missing_input(&self, lineage: &Lineage) -> Result<Option<Lineage>, CallError> {
        for input in [lineage.model, lineage.state].into_iter().filter(|input| *input != 0) {
            let mut row = self.committed(input)?;
            // A job's first model may be derived, but the state that belongs to it is no input.
            if row.has_lineage() && lineage.state != 0 && self.cached(&row).is_none() {
                return Ok(row.lineage.take());
            }
        }
        Ok(None)
    }

    /// Opens a model, and its state unless that has the id 0. Blocks.
    pub(crate) fn open_inputs(
        self: &Arc<Self>,
        model: u64,
        state: u64,
    ) -> Result<(ArtifactSource, Option<ArtifactSource>), CallError> {
        let model = ArtifactSource::open(self, model)?;
        let state = (state != 0).then(|| ArtifactSource::open(self, state)).transpose()?;
        Ok((model, state))
    }

    fn apply_lineages(
        self: &Arc<Self>,
        inputs: Inputs<'_>,
        lineages: &[Lineage],
    ) -> Result<Results, TrainError> {
        let open = |lineage: &Lineage| {
            let optimizer = optimizer_of(lineage.get_optimizer(), lineage.round)?;
            Ok((optimizer, ArtifactSource::joined(self, &lineage.update_parts)?))
        };
        let opened: Vec<_> =
            lineages.iter().map(open).collect::<Result<_, _>>().map_err(source_error)?;
        let updates = opened.iter().map(|(optimizer, file)| (*optimizer, file as &dyn Source));
        self.apply(inputs, &updates.collect::<Vec<_>>())
    }

    /// Applies one or more updates in one pass over the model. Blocks.
    pub(crate) fn apply(
        &self,
        inputs: Inputs<'_>,
        updates: &[(ServerOptimizer, &dyn Source)],
    ) -> Result<Results, TrainError> {
        let mut model = OutputFile::new(self.files.clone(), Algorithm::Sha256);
        let mut state = OutputFile::new(self.files.clone(), Algorithm::Blake3);
        let mut hashed = HashedSink { sink: &mut model, hasher: Hasher::blake3() };
        let outputs = Outputs { model: &mut hashed, state: &mut state };
        let plan = contain(|| apply_in_one_pass(inputs, updates, outputs))
            .map_err(|panic| source_error(CallError::Internal(panic.to_string())))??;
        Ok(Results {
            model_blake3: hashed.hasher.digest(),
            model: model.finish().map_err(source_error)?,
            state: state.finish().map_err(source_error)?,
            plan,
        })
    }
}

fn apply_in_one_pass(
    inputs: Inputs<'_>,
    updates: &[(ServerOptimizer, &dyn Source)],
    mut outputs: Outputs<'_>,
) -> Result<ApplyPlan, TrainError> {
    let plan = ApplyPlan::new(inputs, &updates[0].0)?;
    let sliced: Vec<_> =
        updates.iter().map(|(_, file)| plan.open_update(*file)).collect::<Result<_, _>>()?;
    plan.begin(&mut outputs)?;
    for index in 0..plan.slicing().count() {
        let read = sliced.iter().zip(updates).map(|(sliced, (_, file))| sliced.read(index, *file));
        let slices: Vec<_> = read.collect::<Result<_, _>>()?;
        let steps: Vec<_> = updates.iter().map(|(optimizer, _)| optimizer).zip(&slices).collect();
        plan.apply(index, inputs, &steps, &mut outputs)?;
    }
    Ok(plan)
}

fn source_error(error: CallError) -> TrainError {
    SourceError::new(error).into()
}
