//! Makes checkpoints in the background: gives a derived model and its optimizer state files, so that
//! the updates before them can be deleted.

use std::sync::Arc;

use raftgrid_os::pool::Pool;
use slog::warn;

use crate::artifacts::rereplicate::Rereplication;
use crate::artifacts::store::Artifacts;
use crate::limits::{CHECKPOINT_AFTER_SIZES, CHECKPOINT_AFTER_UPDATES};
use crate::ports::CallError;

pub(crate) struct Checkpoints {
    pub artifacts: Arc<Artifacts>,
    /// Has one thread, so a model waits for the checkpoint of the one before.
    pub pool: Pool,
}

impl Checkpoints {
    /// Call it at most once for a model. A second attempt could overwrite the files of the first.
    pub(crate) fn start_if_due(&self, model_artifact: u64) {
        let Ok(slot) = self.pool.slot() else { return };
        let artifacts = self.artifacts.clone();
        slot.run(Box::new(move || match store_if_due(&artifacts, model_artifact) {
            // The round wasn't committed with this model, or the job is far ahead.
            Ok(()) | Err(CallError::NotFound(_)) => {}
            Err(error) => {
                warn!(artifacts.logger, "failed to make a checkpoint"; "artifact" => model_artifact, "cause" => %error);
            }
        }));
    }
}

/// Blocks.
pub(super) fn store_if_due(artifacts: &Arc<Artifacts>, model_artifact: u64) -> Result<(), CallError> {
    let model = artifacts.committed(model_artifact)?;
    let Some(recipe) = model.recipe.as_ref() else { return Ok(()) };
    let (state, chain) = (artifacts.committed(recipe.next_state)?, artifacts.chain_of(model_artifact)?);
    let is_due = chain.updates >= CHECKPOINT_AFTER_UPDATES
        || chain.bytes >= CHECKPOINT_AFTER_SIZES * (model.total_bytes + state.total_bytes);
    if !is_due {
        return Ok(());
    }
    artifacts.proposals.disk_space.check()?;
    let rereplication = Rereplication { artifacts: artifacts.clone(), logger: artifacts.logger.clone() };
    let staying = artifacts.staying_voters()?;
    // The state comes first, because only the model says whether there is a checkpoint.
    if rereplication.recode(&state, &staying)? {
        rereplication.recode(&model, &staying)?;
    }
    Ok(())
}
