//! Derived artifacts: a replica computes a model and its optimizer state from the last checkpoint
//! and the updates since then (decision 0067). The results are only in its cache.

use std::sync::Arc;

use raftgrid_aggregation::{Outputs, RoundRule, Source, apply_update};
use raftgrid_base::panics::contain;
use raftgrid_fragments::FragmentReader;
use raftgrid_fragments::coding::Coding;
use raftgrid_proto::v1::{ArtifactRow, Combine, Lineage};

use crate::artifacts::sources::{ArtifactSource, FinishedFile, OutputFile, call_error};
use crate::artifacts::store::{Artifacts, BeginOutcome, Description, PlacedArtifact};
use crate::ports::CallError;

/// A model and its optimizer state.
pub(crate) struct Results {
    pub model: FinishedFile,
    pub state: FinishedFile,
}

/// The updates between a model and its checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Chain {
    pub updates: u64,
    pub bytes: u64,
}

impl Artifacts {
    /// Like `place`, for a file that can be derived. Only this replica's cache gets it. Blocks.
    pub(crate) fn place_derived(
        &self,
        description: &Description,
        file: FinishedFile,
    ) -> Result<PlacedArtifact, CallError> {
        let total_bytes = file.writer.total_bytes();
        let begun = self.begin(description, total_bytes, file.digest, &[], Coding::copies(0))?;
        let placed = begun.placed(file.digest, total_bytes);
        if let BeginOutcome::New(artifact_id) = begun {
            self.cache_derived(file, artifact_id)?;
        }
        Ok(placed)
    }

    fn cache_derived(&self, file: FinishedFile, artifact_id: u64) -> Result<(), CallError> {
        Ok(self.files.cache().keep_derived(file.writer, artifact_id)?)
    }

    pub(crate) fn chain_of(&self, model_artifact: u64) -> Result<Chain, CallError> {
        let mut chain = Chain::default();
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
            chain = Chain { updates: chain.updates + 1, bytes: chain.bytes + bytes };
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
        let _held = self.decode_locks.lock(&*self.clock, row.get_lineage().next_model);
        if let Some(reader) = self.cached(row) {
            return Ok(reader);
        }
        self.check_space_to_decode(row)?;
        let lineage = row.get_lineage();
        let id = row.artifact_id;
        let Results { model, state } = self.derive(lineage).map_err(|error| match error {
            CallError::NotFound(_) if self.committed(id).is_ok() => CallError::Unavailable(
                format!("artifact {id} has got a newer checkpoint; try again"),
            ),
            other => other,
        })?;
        let reader = if id == lineage.next_model { &model } else { &state }.writer.reader()?;
        if row.digest != reader.digest() {
            return Err(CallError::Internal(format!(
                "this replica computes other bytes for artifact {id}"
            )));
        }
        for (file, artifact_id) in [(model, lineage.next_model), (state, lineage.next_state)] {
            if self.committed(artifact_id).is_ok_and(|row| row.digest == file.digest) {
                self.cache_derived(file, artifact_id)?;
            }
        }
        Ok(reader)
    }

    /// Goes back to the newest model and state that need no computation, and applies the updates
    /// since then. The results in between are not kept.
    pub(crate) fn derive(self: &Arc<Self>, last: &Lineage) -> Result<Results, CallError> {
        let mut first = last.clone();
        let mut later = Vec::new();
        while let Some(earlier) = self.lineage_of_missing_input(&first)? {
            later.push(std::mem::replace(&mut first, earlier));
        }
        let model = ArtifactSource::open(self, first.model)?;
        let state =
            (first.state != 0).then(|| ArtifactSource::open(self, first.state)).transpose()?;
        let results =
            self.apply(&first, &model, state.as_ref().map(|state| state as &dyn Source))?;
        // A replica that follows a job keeps only its newest model.
        [first.model, first.state].into_iter().for_each(|input| self.files.cache().forget(input));
        later.extend(raftgrid_base::mutant::on("update_applied_twice").then_some(first));
        later.iter().rev().try_fold(results, |before, lineage| {
            self.apply(lineage, &before.model.spooled()?, Some(&before.state.spooled()?))
        })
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

    fn apply(
        self: &Arc<Self>,
        lineage: &Lineage,
        model: &dyn Source,
        state: Option<&dyn Source>,
    ) -> Result<Results, CallError> {
        let update = ArtifactSource::joined(self, &lineage.update_parts)?;
        let mut next_model = OutputFile::new(self.files.clone());
        let mut next_state = OutputFile::new(self.files.clone());
        let outputs = Outputs { model: &mut next_model, state: &mut next_state };
        let applied = contain(|| {
            let rule =
                RoundRule::from_proto(lineage.get_optimizer(), &Combine::default(), lineage.round)?;
            apply_update(model, state, &update, &rule.optimizer, outputs)
        });
        let failed = |why: String| {
            CallError::Internal(format!("failed to derive artifact {}: {why}", lineage.next_model))
        };
        applied.map_err(|panic| failed(panic.to_string()))?.map_err(|error| {
            error.source_error().map_or_else(|| failed(error.to_string()), call_error)
        })?;
        Ok(Results { model: next_model.finish()?, state: next_state.finish()? })
    }
}
