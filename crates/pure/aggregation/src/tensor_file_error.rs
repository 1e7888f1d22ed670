//! Why a tensor file is refused, and the limits of its names and shapes.

use raftgrid_proto::limits::{TENSOR_NAME_BYTES_MAX, TENSORS_MAX};
use safetensors::tensor::SafeTensorError;

use crate::limits::{ANY_FILE_BYTES_MAX, DIMENSIONS_MAX};
use crate::source::SourceError;

/// Additional length for the prefix that an optimizer state puts before a name.
const PREFIX_BYTES_MAX: usize = 64;

/// Why a file is not a valid tensor file. Retrying with the same bytes does not help.
#[derive(Debug, thiserror::Error)]
pub enum TensorFileError {
    /// The file exceeds the limit for tensor files.
    #[error("failed to read the tensor file: {bytes} bytes, the limit is {ANY_FILE_BYTES_MAX}")]
    TooLarge { bytes: u64 },
    /// The header length in the file is above the limit or longer than the file.
    #[error("failed to read the tensor file: a header of {announced} bytes in a file of {bytes}")]
    HeaderBounds {
        /// Header length according to the file.
        announced: u64,
        /// Size of the file.
        bytes: u64,
    },
    /// Not a valid safetensors file.
    #[error("failed to read the tensor file: {0}")]
    Malformed(SafeTensorError),
    #[error("failed to read the tensor file: {0} tensors, the limit is {TENSORS_MAX}")]
    TooManyTensors(usize),
    /// A tensor name is empty or too long.
    #[error(
        "failed to read the tensor file: a tensor name of {0} bytes; names have 1 to \
         {TENSOR_NAME_BYTES_MAX} bytes"
    )]
    Name(usize),
    #[error(
        "failed to read the tensor file: tensor `{tensor}` has {dimensions} dimensions, the \
         limit is {DIMENSIONS_MAX}"
    )]
    Dimensions {
        /// Tensor name.
        tensor: String,
        dimensions: usize,
    },
    /// The dtype is not supported.
    #[error(
        "failed to read the tensor file: tensor `{tensor}` has dtype {dtype}; this release \
         takes F32 and F64"
    )]
    Dtype {
        /// Tensor name.
        tensor: String,
        /// The dtype's name in the file.
        dtype: String,
    },
    /// The layout contains a name twice.
    #[error("failed to lay out the tensor file: tensor `{0}` occurs twice")]
    Duplicate(String),
    /// The data does not have the length that the layout requires.
    #[error(
        "failed to write the tensor file: tensor `{tensor}` needs {expected} bytes, got {given}"
    )]
    DataLength {
        /// Tensor name.
        tensor: String,
        /// Length according to shape and dtype.
        expected: usize,
        /// Length of the data.
        given: usize,
    },
    /// The bytes could not be read, so nothing is known about the file.
    #[error(transparent)]
    Source(#[from] SourceError),
}

/// Checks the limits of names and shapes. Names in optimizer states are longer because of their
/// prefix.
pub(crate) fn check_spec(name: &str, shape: &[usize]) -> Result<(), TensorFileError> {
    if name.is_empty() || name.len() > TENSOR_NAME_BYTES_MAX + PREFIX_BYTES_MAX {
        return Err(TensorFileError::Name(name.len()));
    }
    if shape.len() > DIMENSIONS_MAX {
        return Err(TensorFileError::Dimensions {
            tensor: name.to_owned(),
            dimensions: shape.len(),
        });
    }
    Ok(())
}
