//! The update of one round on its way to this machine. Its slices come from the workers that have
//! summed them. If one of these fails, the remaining slices come from the replicas.

use std::sync::OnceLock;

use protobuf::Message;
use raftgrid_aggregation::slices::{ApplyPlan, SliceClient, SlicedGradient};
use raftgrid_aggregation::{RoundRule, Source, SourceError, TrainError};
use raftgrid_base::panics::contain;
use raftgrid_proto::v1::{Combine, ModelChunk, ModelPart, UpdateSlices};
use slog::{Logger, warn};

use super::model_files::{Applied, Download, ModelFiles, TensorFile};
use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::holder::CachedSums;
use crate::table::TaskContext;
use crate::update_slices::{HashedSlice, SliceFetcher};

/// The whole update, and where its slices are.
type UpdateFile = (TensorFile, SlicedGradient);

pub(super) struct ModelUpdate<'a> {
    files: &'a ModelFiles,
    task: &'a TaskContext,
    control_plane: &'a dyn ControlPlane,
    head: ModelChunk,
    origin: Origin,
    /// Set when the first slice of the file is needed.
    file: OnceLock<Result<UpdateFile, ControlPlaneError>>,
}

enum Origin {
    Aggregators(UpdateSlices),
    Downloaded(TensorFile),
}

impl<'a> ModelUpdate<'a> {
    /// Finds the aggregators of the update that makes this version, or downloads it. Blocks.
    pub(super) fn find(
        files: &'a ModelFiles,
        task: &'a TaskContext,
        version: u64,
        control_plane: &'a dyn ControlPlane,
    ) -> Result<Self, ControlPlaneError> {
        let download = |part| files.download(task, part, version, control_plane);
        let exchanges_slices = task.holder.as_ref().is_some_and(|it| it.exchanges_slices());
        let places = exchanges_slices.then(|| download(ModelPart::PART_UPDATE_SLICES).ok());
        let (head, origin) = match places.flatten().and_then(parse_places) {
            Some((head, places)) => (head, Origin::Aggregators(places)),
            None => {
                let Download { head, file } = download(ModelPart::PART_UPDATE)?;
                (head, Origin::Downloaded(file))
            }
        };
        Ok(Self { files, task, control_plane, head, origin, file: OnceLock::new() })
    }

    /// Returns what the replica has said about the update.
    pub(super) fn head(&self) -> &ModelChunk {
        &self.head
    }

    /// Returns the next model and state. Fails unless the slices are those that the ledger names.
    /// `state` is overwritten. Blocks.
    pub(super) fn apply(
        &self,
        model: &TensorFile,
        state: Option<TensorFile>,
        aggregators: &dyn SliceClient,
        logger: &Logger,
    ) -> Result<Applied, ControlPlaneError> {
        let holder = self.task.holder.as_ref();
        let sums = holder.map(|holder| CachedSums { holder, others: aggregators });
        let fetcher = match (&self.origin, &sums) {
            (Origin::Aggregators(places), Some(sums)) => SliceFetcher::new(places, sums).ok(),
            _ => None,
        };
        let slices = |plan: &ApplyPlan, index| self.slice(plan, index, fetcher.as_ref(), logger);
        let applied = contain(|| {
            let round = self.head.version - 1;
            let rule =
                RoundRule::from_proto(self.head.get_optimizer(), &Combine::default(), round)?;
            self.files.apply(model, state, &rule.optimizer, &slices)
        });
        let applied = applied.map_err(internal)?.map_err(|error| {
            let cause = error.source_error().and_then(SourceError::cause::<ControlPlaneError>);
            cause.cloned().unwrap_or_else(|| internal(&error))
        })?;
        if self.head.update_digest != applied.update_digest {
            return Err(internal(format!("update {} has another digest", self.head.version)));
        }
        Ok(applied)
    }

    fn slice(
        &self,
        plan: &ApplyPlan,
        index: usize,
        fetcher: Option<&SliceFetcher<'_>>,
        logger: &Logger,
    ) -> Result<HashedSlice, TrainError> {
        let fetched = fetcher.filter(|_| self.file.get().is_none()).map(|it| it.take(index));
        let failure = match fetched {
            Some(Ok(slice)) => return Ok(slice),
            Some(Err(error)) => Some(error),
            None => None,
        };
        let opened = self.file.get_or_init(|| {
            if let Some(error) = failure {
                warn!(logger, "failed to get an update from other workers; downloading it";
                    "job" => &self.task.job_id, "cause" => %error);
            }
            self.open_file(plan)
        });
        let (file, slices) = opened.as_ref().map_err(|error| SourceError::new(error.clone()))?;
        Ok(slices.read(index, file)?.into())
    }

    fn open_file(&self, plan: &ApplyPlan) -> Result<UpdateFile, ControlPlaneError> {
        let file = match &self.origin {
            Origin::Downloaded(file) => file.clone(),
            Origin::Aggregators(_) => {
                let part = ModelPart::PART_UPDATE;
                self.files.download(self.task, part, self.head.version, self.control_plane)?.file
            }
        };
        let slices = plan.open_update(&file).map_err(internal)?;
        Ok((file, slices))
    }
}

fn parse_places(Download { head, file }: Download) -> Option<(ModelChunk, UpdateSlices)> {
    let mut bytes = vec![0; usize::try_from(file.total_bytes).ok()?];
    file.read_at(0, &mut bytes).ok()?;
    Some((head, UpdateSlices::parse_from_bytes(&bytes).ok()?))
}

fn internal(cause: impl ToString) -> ControlPlaneError {
    ControlPlaneError::Internal(cause.to_string())
}
