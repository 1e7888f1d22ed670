//! The header of a safetensors file: the names, dtypes and shapes of its tensors and the positions
//! of their data.

use raftgrid_proto::limits::{TENSOR_HEADER_BYTES_MAX, TENSORS_MAX};
use safetensors::tensor::{Metadata, SafeTensorError, SafeTensors};

use crate::limits::ANY_FILE_BYTES_MAX;
use crate::source::Source;
use crate::tensor_file_error::{TensorFileError, check_spec};

const LENGTH_BYTES: usize = 8;
/// The only entry of `__metadata__` that a model passes on to the next one.
const METADATA_KEY: &str = "raftgrid";

#[derive(Debug)]
pub(crate) struct Header {
    /// Sorted by name.
    pub tensors: Vec<FileTensor>,
    /// The value of `METADATA_KEY`.
    pub metadata: Option<String>,
}

/// A tensor in a file, with any dtype.
#[derive(Debug, Clone)]
pub(crate) struct FileTensor {
    /// Has a valid length.
    pub name: String,
    /// Any dtype that safetensors supports.
    pub dtype: safetensors::Dtype,
    /// Has a valid number of dimensions. The length of the data matches shape and dtype.
    pub shape: Vec<usize>,
    /// Offset of the little-endian, row-major data in the file.
    pub start: u64,
}

/// Reads a file up to its data. Checks the header's length before reading it.
pub(crate) fn read_header(source: &dyn Source) -> Result<Vec<u8>, TensorFileError> {
    let total_bytes = source.total_bytes();
    if total_bytes > ANY_FILE_BYTES_MAX {
        return Err(TensorFileError::TooLarge { bytes: total_bytes });
    }
    if total_bytes < LENGTH_BYTES as u64 {
        return Err(TensorFileError::HeaderBounds { announced: 0, bytes: total_bytes });
    }
    let mut prefix = [0; LENGTH_BYTES];
    source.read_at(0, &mut prefix)?;
    let announced = u64::from_le_bytes(prefix);
    if announced > TENSOR_HEADER_BYTES_MAX || announced > total_bytes - LENGTH_BYTES as u64 {
        return Err(TensorFileError::HeaderBounds { announced, bytes: total_bytes });
    }
    // At most TENSOR_HEADER_BYTES_MAX, as checked above.
    let mut header = vec![0; LENGTH_BYTES + announced as usize];
    header[..LENGTH_BYTES].copy_from_slice(&prefix);
    source.read_at(LENGTH_BYTES as u64, &mut header[LENGTH_BYTES..])?;
    Ok(header)
}

/// Parses a header and checks the limits. The data of its tensors must end exactly at
/// `total_bytes`.
pub(crate) fn parse_header(header: &[u8], total_bytes: u64) -> Result<Header, TensorFileError> {
    let metadata: Metadata = match serde_json::from_slice(&header[LENGTH_BYTES..]) {
        Ok(metadata) => metadata,
        // Use the error message of the library's own reader, which finds the same fault.
        Err(error) => {
            let fault = SafeTensors::read_metadata(header).err();
            return Err(TensorFileError::Malformed(
                fault.unwrap_or(SafeTensorError::JsonError(error)),
            ));
        }
    };
    let start = header.len() as u64;
    if start.checked_add(metadata.data_len() as u64) != Some(total_bytes) {
        return Err(TensorFileError::Malformed(SafeTensorError::MetadataIncompleteBuffer));
    }
    let infos = metadata.tensors();
    if infos.len() > TENSORS_MAX {
        return Err(TensorFileError::TooManyTensors(infos.len()));
    }
    // The library returns tensors in the order of a hash map. Sorting makes the reported error
    // deterministic.
    let mut infos: Vec<_> = infos.into_iter().collect();
    infos.sort_by(|left, right| left.0.cmp(&right.0));
    let mut tensors = Vec::with_capacity(infos.len());
    for (name, info) in infos {
        check_spec(&name, &info.shape)?;
        let start = start + info.data_offsets.0 as u64;
        tensors.push(FileTensor { name, dtype: info.dtype, shape: info.shape.clone(), start });
    }
    Ok(Header {
        tensors,
        metadata: metadata.metadata().as_ref().and_then(|all| all.get(METADATA_KEY)).cloned(),
    })
}

/// Writes the same header as the safetensors library, which would also allocate the data.
pub(crate) struct HeaderWriter {
    entries: Vec<String>,
    data_bytes: u64,
}

impl HeaderWriter {
    pub(crate) fn new(metadata: Option<&str>) -> Self {
        let entry = |text: &str| {
            format!(r#""__metadata__":{{"{METADATA_KEY}":{}}}"#, serde_json::Value::from(text))
        };
        Self { entries: metadata.map(entry).into_iter().collect(), data_bytes: 0 }
    }

    /// Adds a tensor after the others. Returns the offset of its data from the end of the header.
    pub(crate) fn add(&mut self, name: &str, dtype: safetensors::Dtype, shape: &[usize]) -> u64 {
        let start = self.data_bytes;
        self.data_bytes += shape.iter().product::<usize>() as u64 * (dtype.bitsize() as u64 / 8);
        let name = serde_json::Value::from(name);
        let shape = serde_json::Value::from(shape);
        let end = self.data_bytes;
        self.entries.push(format!(
            r#"{name}:{{"dtype":"{dtype}","shape":{shape},"data_offsets":[{start},{end}]}}"#
        ));
        start
    }

    /// Returns the file up to its data, and the size of the whole file. Fails if the header is
    /// too long.
    pub(crate) fn finish(self) -> Result<(Vec<u8>, u64), TensorFileError> {
        let json = format!("{{{}}}", self.entries.join(","));
        let announced = json.len().next_multiple_of(LENGTH_BYTES) as u64;
        let bytes = LENGTH_BYTES as u64 + announced + self.data_bytes;
        if announced > TENSOR_HEADER_BYTES_MAX {
            return Err(TensorFileError::HeaderBounds { announced, bytes });
        }
        let mut header = [&announced.to_le_bytes(), json.as_bytes()].concat();
        header.resize(LENGTH_BYTES + announced as usize, b' ');
        Ok((header, bytes))
    }
}
