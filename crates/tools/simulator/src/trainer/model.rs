//! How a simulated trainer gets the model of a step, as its worker would.

use protobuf::Message;
use raftgrid_aggregation::slices::ApplyPlan;
use raftgrid_aggregation::{
    Inputs, Outputs, RoundRule, Source, SourceError, TrainError, apply_update,
};
use raftgrid_proto::v1::{Combine, ModelPart, UpdateSlices};
use raftgrid_replica::ports::ModelQuery;
use raftgrid_worker::holder::CachedSums;
use raftgrid_worker::update_slices::SliceFetcher;

use super::Trainer;
use crate::calls::Request;
use crate::check::Checks;
use crate::digest::blake3;

/// Share of the updates that a worker applies wrongly, per mille.
const WRONG_MODEL_SHARE: u64 = 40;

impl Trainer {
    /// Asks for the next file that it needs to get model `wanted`.
    pub(super) fn model_request(&mut self, wanted: u64) -> Request {
        let (part, version) = match &self.model {
            Some((version, _))
                if version + 1 == wanted && (*version == 0 || self.state.is_some()) =>
            {
                let is_sliced = self.holder.as_ref().is_some_and(|(it, _)| it.exchanges_slices())
                    && self.unsliced_version != wanted;
                self.unsliced_version = wanted;
                (
                    if is_sliced { ModelPart::PART_UPDATE_SLICES } else { ModelPart::PART_UPDATE },
                    wanted,
                )
            }
            Some((version, _)) if version + 1 == wanted => {
                (ModelPart::PART_OPTIMIZER_STATE, *version)
            }
            Some(_) | None => (ModelPart::PART_MODEL, wanted),
        };
        self.part = part;
        Request::Model(Box::new(ModelQuery {
            job_id: self.scenario.name.clone(),
            task_id: self.lease.task_id.clone(),
            node_id: self.node_id.clone(),
            lease_epoch: self.lease.epoch,
            version: Some(version),
            part,
            group: None,
            may_train: true,
        }))
    }

    pub(super) fn receive_part(&mut self, version: u64, bytes: &[u8], checks: &mut Checks) {
        let (model, state) = match self.part {
            ModelPart::PART_OPTIMIZER_STATE => return self.state = Some(bytes.to_vec()),
            ModelPart::PART_MODEL => (bytes.to_vec(), None),
            ModelPart::PART_UPDATE | ModelPart::PART_UPDATE_SLICES => match self.apply(bytes) {
                Ok((model, state)) => (model, Some(state)),
                Err(_) if self.part == ModelPart::PART_UPDATE_SLICES => return,
                Err(error) => return self.got_wrong_bytes(version, &error.to_string(), checks),
            },
        };
        let step = self.steps.front().filter(|step| step.round == version);
        let known = step.map(|step| &step.model_blake3).filter(|known| !known.is_empty());
        if known.is_some_and(|known| *known != blake3(&model)) {
            return self.got_wrong_bytes(version, "its step names others", checks);
        }
        if state.is_some() && self.rng.chance(WRONG_MODEL_SHARE) {
            self.wrong_version = Some(version);
        }
        self.model = Some((version, model));
        self.state = state;
    }

    fn got_wrong_bytes(&mut self, version: u64, why: &str, checks: &mut Checks) {
        let job = &self.scenario.name;
        let part = self.part;
        checks.add_violation(format!(
            "model {version} of {job} was served with wrong bytes, as {part:?}: {why}"
        ));
        self.fail();
    }

    /// Returns the model from which it computes gradients. No two attempts make the same mistake.
    pub(super) fn model_of_process(&self) -> Option<Vec<u8>> {
        let (version, mut model) = self.model.clone()?;
        if self.wrong_version == Some(version) {
            let mistake = 1 + (self.lease.epoch % u64::from(u16::MAX)) as u16;
            // These are the lowest bits of the last value.
            let last = model.len() - size_of::<f32>();
            model[last] ^= mistake.to_le_bytes()[0];
            model[last + 1] ^= mistake.to_le_bytes()[1];
        }
        Some(model)
    }

    /// Returns the next model and state.
    fn apply(&self, update: &[u8]) -> Result<(Vec<u8>, Vec<u8>), TrainError> {
        let (round, model) = self.model.clone().unwrap_or_default();
        let rule = RoundRule::from_proto(&self.scenario.optimizer, &Combine::default(), round)?;
        let state = self.state.as_deref();
        let inputs =
            Inputs { model: &model.as_slice(), state: state.as_ref().map(|it| it as &dyn Source) };
        let mut next = (Vec::new(), Vec::new());
        let mut outputs = Outputs { model: &mut next.0, state: &mut next.1 };
        let holder = self.holder.as_ref().filter(|_| self.part == ModelPart::PART_UPDATE_SLICES);
        let Some((holder, _)) = holder else {
            apply_update(inputs, &update, &rule.optimizer, outputs)?;
            return Ok(next);
        };
        let places = UpdateSlices::parse_from_bytes(update).map_err(SourceError::new)?;
        let aggregators = CachedSums { holder, others: &self.ports };
        let fetcher = SliceFetcher::new(&places, &aggregators).map_err(SourceError::new)?;
        let plan = ApplyPlan::new(inputs, &rule.optimizer)?;
        plan.begin(&mut outputs)?;
        for index in 0..plan.slicing().count() {
            let slice = fetcher.take(index).map_err(SourceError::new)?.slice;
            plan.apply(index, inputs, &[(&rule.optimizer, &slice)], &mut outputs)?;
        }
        Ok(next)
    }
}
