//! The optimizer's settings for one round, which a contribution may bring along (decision 0072).
//!
//! They are an F64 tensor [`HYPERPARAMETERS_NAME`], with one row for each tensor of the model in
//! canonical order. Its columns are the fields of `TensorSettings`. Those of the round's first
//! contribution replace the job's settings and its schedule. The algorithm stays that of the job.
//!
//! Clipping is that of PyTorch's `clip_grad_norm_`. N is the Euclidean norm of the update, over all
//! gradients whose `clip_norm` C is above 0:
//!
//! ```text
//! scale := scale · min(1, C / (N + 1e-6))      in f64
//! g := round_T(scale) · g                       before the optimizer takes g
//! ```
//!
//! The file of the update has the resulting scales. So it can be applied in one pass.

use crate::tensor_file::{Layout, f64s};

/// Name of the tensor in a contribution or an update.
pub const HYPERPARAMETERS_NAME: &str = "raftgrid/hyperparameters";
pub(crate) const COLUMNS: usize = 8;
const ROW_BYTES: usize = COLUMNS * size_of::<f64>();
/// Keeps the factor finite if the norm is 0.
const NORM_OFFSET: f64 = 1e-6;

#[derive(Debug, thiserror::Error)]
pub enum HyperparametersError {
    #[error("the hyperparameters must be F64, with a row of 8 values for each tensor of the model")]
    Shape,
    #[error(
        "the hyperparameters of tensor `{0}` must be finite and at least 0, and its betas below 1"
    )]
    Value(String),
}

/// All are at least 0, and finite in f32. An algorithm ignores those that it doesn't have.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct TensorSettings {
    pub learning_rate: f64,
    pub weight_decay: f64,
    /// The momentum of SGD. Below 1, like `beta2`.
    pub beta1: f64,
    pub beta2: f64,
    pub epsilon: f64,
    /// Any value but 0 in the file.
    pub nesterov: bool,
    /// 0: the tensor is not clipped.
    pub clip_norm: f64,
    pub scale: f64,
}

/// One row for each tensor of a model. The default has none: the job's settings apply.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Hyperparameters(Vec<TensorSettings>);

impl Hyperparameters {
    /// Reads the data of the tensor, which may be empty. Fails for a wrong length or value.
    pub fn from_bytes(model: &Layout, bytes: &[u8]) -> Result<Self, HyperparametersError> {
        if !bytes.is_empty() && bytes.len() != model.tensors().len() * ROW_BYTES {
            return Err(HyperparametersError::Shape);
        }
        let rows = bytes.chunks(ROW_BYTES).zip(model.tensors()).map(|(row, spec)| {
            let mut values = f64s(row);
            let row: [f64; COLUMNS] =
                std::array::from_fn(|_| values.next().expect("the row is whole"));
            let [learning_rate, weight_decay, beta1, beta2, epsilon, nesterov, clip_norm, scale] =
                row;
            if !row.iter().all(|value| *value >= 0.0 && (*value as f32).is_finite())
                || beta1.max(beta2) >= 1.0
            {
                return Err(HyperparametersError::Value(spec.name.clone()));
            }
            let nesterov = nesterov != 0.0;
            Ok(TensorSettings {
                learning_rate,
                weight_decay,
                beta1,
                beta2,
                epsilon,
                nesterov,
                clip_norm,
                scale,
            })
        });
        rows.collect::<Result<_, _>>().map(Self)
    }

    /// Undoes `from_bytes`.
    pub fn to_bytes(&self) -> Vec<u8> {
        let values = self.0.iter().flat_map(|row| {
            let TensorSettings {
                learning_rate,
                weight_decay,
                beta1,
                beta2,
                epsilon,
                nesterov,
                clip_norm,
                scale,
            } = *row;
            [
                learning_rate,
                weight_decay,
                beta1,
                beta2,
                epsilon,
                f64::from(nesterov),
                clip_norm,
                scale,
            ]
        });
        values.flat_map(f64::to_le_bytes).collect()
    }

    pub(crate) fn of_tensor(&self, tensor: usize) -> Option<&TensorSettings> {
        self.0.get(tensor)
    }

    pub(crate) fn clips(&self, tensor: usize) -> bool {
        self.0[tensor].clip_norm > 0.0
    }

    pub(crate) fn needs_norm(&self) -> bool {
        (0..self.0.len()).any(|tensor| self.clips(tensor))
    }

    /// Turns the limits into scales, for an update whose clipped tensors have this norm.
    pub(crate) fn with_norm(self, norm: f64) -> Self {
        let divisor = norm + NORM_OFFSET;
        let clip = |row: TensorSettings| match row.clip_norm {
            0.0 => row,
            limit => TensorSettings {
                clip_norm: 0.0,
                scale: row.scale * (limit / divisor).min(1.0),
                ..row
            },
        };
        Self(self.0.into_iter().map(clip).collect())
    }
}
