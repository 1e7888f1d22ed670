//! Checks contributions before they are accepted and models before they are committed.
//!
//! All checks are pure functions of bytes. The caller reports a [`ValidationError`] as REJECTED,
//! with the error's text as the reason.

use raftgrid_proto::limits::MODEL_BYTES_MAX;

use crate::dtype::Dtype;
use crate::limits::BLOCK_ELEMENTS;
use crate::norm::l2_norm;
use crate::source::{Source, SourceError};
use crate::tensor_file::{Layout, TensorFile, f32s, f64s};
use crate::tensor_file_error::TensorFileError;

/// Limits for a contribution.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ValidationLimits {
    /// Maximum file size in bytes.
    pub bytes_max: u64,
    /// Maximum Euclidean norm over all elements. `None`: any finite norm is allowed.
    pub norm_max: Option<f64>,
}

impl Default for ValidationLimits {
    fn default() -> Self {
        Self { bytes_max: MODEL_BYTES_MAX, norm_max: None }
    }
}

/// Why a contribution or a model is refused. The same bytes are always refused, except if they
/// could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ValidationError {
    /// The file is not a valid tensor file.
    #[error(transparent)]
    TensorFile(#[from] TensorFileError),
    /// The file is too large.
    #[error("{bytes} bytes, the limit is {limit}")]
    TooLarge {
        /// File size in bytes.
        bytes: u64,
        limit: u64,
    },
    #[error("the model has no tensors")]
    Empty,
    #[error("tensor `{0}` is missing: the model has it")]
    Missing(String),
    #[error("tensor `{0}` is unknown: the model does not have it")]
    Unknown(String),
    #[error("tensor `{tensor}` has dtype {found}, the model's has {expected}")]
    Dtype {
        /// Tensor name.
        tensor: String,
        /// Dtype in the contribution.
        found: &'static str,
        /// Dtype in the model.
        expected: &'static str,
    },
    /// A contribution cannot use this dtype for this tensor.
    #[error(
        "tensor `{tensor}` has dtype {found}, the model's has {expected}; F32 tensors may also \
         be sent as F16 or BF16, or as I8 or U8 with scales"
    )]
    Encoding {
        /// Tensor name.
        tensor: String,
        /// Dtype in the contribution.
        found: String,
        /// Dtype in the model.
        expected: &'static str,
    },
    /// The scale of a quantized tensor is missing or invalid.
    #[error("the scale of tensor `{tensor}` {cause}")]
    Scale {
        /// Name of the quantized tensor.
        tensor: String,
        cause: &'static str,
    },
    #[error("tensor `{tensor}` has shape {found:?}, the model's has {expected:?}")]
    Shape {
        /// Tensor name.
        tensor: String,
        /// Shape in the contribution.
        found: Vec<usize>,
        /// Shape in the model.
        expected: Vec<usize>,
    },
    #[error(
        "tensor `{tensor}` has dtype U8 and shape {found:?}, but its values of 4 bits need \
         {expected:?}"
    )]
    PackedShape { tensor: String, found: Vec<usize>, expected: Vec<usize> },
    /// The tensor contains NaN or infinity.
    #[error("tensor `{tensor}` is not finite: element {element} is {value}")]
    NotFinite {
        /// Tensor name.
        tensor: String,
        /// Row-major index of the first such element.
        element: usize,
        value: f64,
    },
    /// The norm exceeds the limit.
    #[error("the norm is {norm}, the limit is {limit}")]
    Norm {
        /// Euclidean norm over all elements.
        norm: f64,
        limit: f64,
    },
    /// The weight is negative or not finite.
    #[error("the weight is {0}: it must be finite and not negative")]
    Weight(f64),
    /// The bytes could not be read, so nothing is known about the file.
    #[error(transparent)]
    Source(#[from] SourceError),
}

impl ValidationError {
    /// Returns the I/O error, if that was the cause. The file was then not checked.
    pub fn source_error(&self) -> Option<&SourceError> {
        if let Self::Source(error) | Self::TensorFile(TensorFileError::Source(error)) = self {
            return Some(error);
        }
        None
    }
}

/// Returns the weight that counts. Clients that do not use weights send 0, which counts as 1. Fails
/// if the weight is negative or not finite.
pub fn effective_weight(weight: f64) -> Result<f64, ValidationError> {
    if !weight.is_finite() || weight < 0.0 {
        return Err(ValidationError::Weight(weight));
    }
    Ok(if weight == 0.0 { 1.0 } else { weight })
}

/// Checks a contribution against the model's layout. Returns the parsed tensor file, so that it
/// need not be parsed again.
pub fn check_contribution<'a>(
    model: &Layout,
    bytes: &'a [u8],
    limits: &ValidationLimits,
) -> Result<TensorFile<'a>, ValidationError> {
    check_size(&bytes, limits.bytes_max)?;
    let tensor_file = TensorFile::parse(bytes)?;
    check_layout(model, tensor_file.layout())?;
    check_finite(&tensor_file)?;
    if let Some(limit) = limits.norm_max {
        let norm = l2_norm(tensor_file.tensors());
        if norm > limit {
            return Err(ValidationError::Norm { norm, limit });
        }
    }
    Ok(tensor_file)
}

/// Checks a model: version 0 from a trainer, or the next version before its commit.
pub fn check_model<'a>(
    bytes: &'a [u8],
    limits: &ValidationLimits,
) -> Result<TensorFile<'a>, ValidationError> {
    check_size(&bytes, limits.bytes_max)?;
    let tensor_file = TensorFile::parse(bytes)?;
    if tensor_file.layout().tensors().is_empty() {
        return Err(ValidationError::Empty);
    }
    check_finite(&tensor_file)?;
    Ok(tensor_file)
}

/// Checks that names, dtypes and shapes are equal. Reports the first difference by name.
pub fn check_layout(model: &Layout, found: &Layout) -> Result<(), ValidationError> {
    if model == found {
        return Ok(());
    }
    let by_name = |layout: &'_ Layout| -> std::collections::BTreeMap<String, (Dtype, Vec<usize>)> {
        layout
            .tensors()
            .iter()
            .map(|spec| (spec.name.clone(), (spec.dtype, spec.shape.clone())))
            .collect()
    };
    let expected = by_name(model);
    let given = by_name(found);
    for (name, (dtype, shape)) in &expected {
        let Some((found_dtype, found_shape)) = given.get(name) else {
            return Err(ValidationError::Missing(name.clone()));
        };
        if found_shape != shape {
            return Err(ValidationError::Shape {
                tensor: name.clone(),
                found: found_shape.clone(),
                expected: shape.clone(),
            });
        }
        if found_dtype != dtype {
            return Err(ValidationError::Dtype {
                tensor: name.clone(),
                found: found_dtype.name(),
                expected: dtype.name(),
            });
        }
    }
    match given.keys().find(|name| !expected.contains_key(*name)) {
        Some(name) => Err(ValidationError::Unknown(name.clone())),
        None => unreachable!(
            "layouts with equal names, dtypes and shapes are equal because their order is canonical"
        ),
    }
}

/// Checks that every element of every tensor is finite.
pub fn check_finite(tensor_file: &TensorFile<'_>) -> Result<(), ValidationError> {
    for (spec, data) in tensor_file.tensors() {
        let bad = match spec.dtype {
            Dtype::F32 => first_not_finite(data, 4, |block| {
                f32s(block).fold(true, |finite, it| finite & it.is_finite())
            })
            .map(|at| (at, f32s(&data[at * 4..]).next().map_or(f64::NAN, f64::from))),
            Dtype::F64 => first_not_finite(data, 8, |block| {
                f64s(block).fold(true, |finite, it| finite & it.is_finite())
            })
            .map(|at| (at, f64s(&data[at * 8..]).next().unwrap_or(f64::NAN))),
        };
        if let Some((element, value)) = bad {
            return Err(ValidationError::NotFinite { tensor: spec.name.clone(), element, value });
        }
    }
    Ok(())
}

/// Returns the index of the first element that is not finite. `width` is the size of an element in
/// bytes. Almost all blocks are fine, and `are_finite` has no branches within a block.
fn first_not_finite(
    data: &[u8],
    width: usize,
    are_finite: impl Fn(&[u8]) -> bool,
) -> Option<usize> {
    let block = data.chunks(BLOCK_ELEMENTS * width).position(|block| !are_finite(block))?;
    let first = block * BLOCK_ELEMENTS;
    let within = data[first * width..].chunks(width).position(|element| !are_finite(element))?;
    Some(first + within)
}

pub(crate) fn check_norm(norm: f64, norm_max: Option<f64>) -> Result<(), ValidationError> {
    match norm_max {
        Some(limit) if norm > limit => Err(ValidationError::Norm { norm, limit }),
        Some(_) | None => Ok(()),
    }
}

/// Checks the size of a file before it is read.
pub(crate) fn check_size(source: &dyn Source, bytes_max: u64) -> Result<(), ValidationError> {
    let bytes = source.total_bytes();
    if bytes > bytes_max {
        return Err(ValidationError::TooLarge { bytes, limit: bytes_max });
    }
    Ok(())
}
