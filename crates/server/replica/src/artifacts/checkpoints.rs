//! Makes checkpoints in the background: gives a derived model and its optimizer state files, so
//! that the updates before them can be deleted.

use std::sync::Arc;

use raftgrid_fragments::coding::Coding;
use raftgrid_fragments::placement;
use raftgrid_os::pool::Pool;
use raftgrid_state_machine::limits::PLACEMENT_MAX;
use slog::warn;

use crate::artifacts::rereplicate::Rereplication;
use crate::artifacts::store::Artifacts;
use crate::limits::{CHECKPOINT_AFTER_SIZES, CHECKPOINT_AFTER_UPDATES};
use crate::log::quota;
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
                warn!(
                    artifacts.logger,
                    "failed to make a checkpoint";
                    "artifact" => model_artifact,
                    "cause" => %error
                );
            }
        }));
    }
}

/// Blocks.
fn store_if_due(artifacts: &Arc<Artifacts>, model_artifact: u64) -> Result<(), CallError> {
    let model = artifacts.committed(model_artifact)?;
    let Some(lineage) = model.lineage.as_ref() else { return Ok(()) };
    let state = artifacts.committed(lineage.next_state)?;
    let chain = artifacts.chain_of(model_artifact)?;
    let is_due = chain.updates >= CHECKPOINT_AFTER_UPDATES
        || chain.bytes >= CHECKPOINT_AFTER_SIZES * (model.total_bytes + state.total_bytes);
    if !is_due {
        return Ok(());
    }
    let staying = artifacts.staying_voters()?;
    check_space(artifacts, &staying, model.total_bytes + state.total_bytes)?;
    let rereplication =
        Rereplication { artifacts: artifacts.clone(), logger: artifacts.logger.clone() };
    // Both are opened now, because later rounds remove them from the cache. The state comes first,
    // because only the model says whether there is a checkpoint.
    for (whole, row) in [(artifacts.open(&state)?, &state), (artifacts.open(&model)?, &model)] {
        if !rereplication.recode(row, whole, &staying)? {
            artifacts.committed(row.artifact_id)?;
            return Err(CallError::Precondition(
                "its receipts were refused; the members may have changed".to_owned(),
            ));
        }
    }
    Ok(())
}

/// `RecodeArtifact` doesn't check the quotas of replicas.
fn check_space(artifacts: &Artifacts, nodes: &[u64], total_bytes: u64) -> Result<(), CallError> {
    artifacts.proposals.disk_space.check()?;
    let coding = Coding::choose(
        nodes.len().min(PLACEMENT_MAX),
        placement::failures_survived(nodes.len()),
        total_bytes,
    );
    let needed =
        if artifacts.settings.coded { total_bytes / coding.k() as u64 } else { total_bytes };
    match quota::bytes_left(artifacts.views.view().0.as_ref(), nodes)?
        .into_iter()
        .find(|(_, left)| *left < needed)
    {
        Some((node, _)) => Err(CallError::Full(format!(
            "replica {node} has no space for {needed} bytes; raise artifacts.bytes_max"
        ))),
        None => Ok(()),
    }
}
