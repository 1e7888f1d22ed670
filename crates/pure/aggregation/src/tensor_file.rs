//! A tensor file: named tensors in a safetensors file. Models, gradients and optimizer states are
//! tensor files.
//!
//! In **canonical order**, F64 tensors come before F32 tensors, and names are sorted by their UTF-8
//! bytes. The safetensors library writes tensors in this order to keep them aligned. [`TensorFile`]
//! lists tensors in canonical order whatever their order in the file, and elements are numbered in
//! it.
//!
//! A **canonical file** has its data in canonical order. [`Layout::write`] writes the same bytes
//! for the same tensors, and so does `tensor_file.py` in Python. Parsing accepts any valid file.
//!
//! Of its `__metadata__`, a model passes only the entry `raftgrid` on to the next model. That entry
//! describes the frozen tensors.

use std::borrow::Cow;
use std::ops::Range;

use raftgrid_proto::limits::TENSORS_MAX;
use safetensors::tensor::View;

use crate::dtype::Dtype;
use crate::header::{FileTensor, Header, HeaderWriter, parse_header, read_header};
use crate::limits::ANY_FILE_BYTES_MAX;
use crate::source::Source;
use crate::tensor_file_error::{TensorFileError, check_spec};

/// Name, dtype and shape of one tensor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TensorSpec {
    /// Unique within the tensor file.
    pub name: String,
    pub dtype: Dtype,
    /// Dimensions in row-major order; empty for a scalar.
    pub shape: Vec<usize>,
}

impl TensorSpec {
    /// Returns the number of elements: 1 for a scalar, 0 if any dimension is 0.
    pub fn elements(&self) -> usize {
        self.shape.iter().product()
    }

    /// Returns the size of the data in bytes.
    pub fn bytes(&self) -> usize {
        self.elements() * self.dtype.bytes()
    }

    fn canonical_order(&self, other: &Self) -> std::cmp::Ordering {
        self.dtype.rank().cmp(&other.dtype.rank()).then_with(|| self.name.cmp(&other.name))
    }
}

/// Names, dtypes and shapes of a tensor file in canonical order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Layout {
    tensors: Vec<TensorSpec>,
}

impl Layout {
    /// Sorts the tensors into canonical order. Fails if a name is empty, too long or not unique, if
    /// there are too many tensors or dimensions, or if the data exceeds [`ANY_FILE_BYTES_MAX`].
    pub fn new(mut tensors: Vec<TensorSpec>) -> Result<Self, TensorFileError> {
        if tensors.len() > TENSORS_MAX {
            return Err(TensorFileError::TooManyTensors(tensors.len()));
        }
        let mut bytes_total = 0_u64;
        for spec in &tensors {
            check_spec(&spec.name, &spec.shape)?;
            bytes_total = bytes_total.saturating_add(checked_bytes(spec));
        }
        if bytes_total > ANY_FILE_BYTES_MAX {
            return Err(TensorFileError::TooLarge { bytes: bytes_total });
        }
        tensors.sort_by(TensorSpec::canonical_order);
        let mut names: Vec<&str> = tensors.iter().map(|spec| spec.name.as_str()).collect();
        names.sort_unstable();
        if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(TensorFileError::Duplicate(pair[0].to_owned()));
        }
        Ok(Self { tensors })
    }

    /// Creates the layout of some tensors, or parts of tensors, that are already in canonical
    /// order.
    pub(crate) fn from_parts(tensors: Vec<TensorSpec>) -> Self {
        Self { tensors }
    }

    /// Returns the tensors in canonical order.
    pub fn tensors(&self) -> &[TensorSpec] {
        &self.tensors
    }

    /// Returns the number of elements in all tensors.
    pub fn elements(&self) -> usize {
        self.tensors.iter().map(TensorSpec::elements).sum()
    }

    /// Returns the size of all data in bytes, without the header.
    pub fn data_bytes(&self) -> usize {
        self.tensors.iter().map(TensorSpec::bytes).sum()
    }

    /// Returns each tensor with its part of `data`, which contains all tensors concatenated in
    /// canonical order. Panics unless `data` has [`Layout::data_bytes`] bytes.
    pub fn split<'a>(&'a self, data: &'a [u8]) -> impl Iterator<Item = (&'a TensorSpec, &'a [u8])> {
        assert_eq!(data.len(), self.data_bytes(), "the data has the length of the layout");
        let mut rest = data;
        self.tensors.iter().map(move |spec| {
            let (part, tail) = rest.split_at(spec.bytes());
            rest = tail;
            (spec, part)
        })
    }

    /// Returns the canonical file. `parts[i]` is the little-endian, row-major data of tensor i in
    /// canonical order. Fails if a part has the wrong length.
    pub fn write(&self, parts: &[&[u8]]) -> Result<Vec<u8>, TensorFileError> {
        assert_eq!(parts.len(), self.tensors.len(), "one part for each tensor");
        for (spec, part) in self.tensors.iter().zip(parts) {
            if spec.bytes() != part.len() {
                return Err(TensorFileError::DataLength {
                    tensor: spec.name.clone(),
                    expected: spec.bytes(),
                    given: part.len(),
                });
            }
        }
        let views = self
            .tensors
            .iter()
            .zip(parts)
            .map(|(spec, part)| (spec.name.as_str(), Part { spec, data: part }));
        safetensors::serialize(views, None).map_err(TensorFileError::Malformed)
    }

    /// Returns the canonical file with zeros as data, and the offset of the data. Callers compute
    /// the data in place, so that it is in memory only once. All tensors follow each other in
    /// canonical order.
    pub(crate) fn blank(
        &self,
        metadata: Option<&str>,
    ) -> Result<(Vec<u8>, usize), TensorFileError> {
        let mut file = self.header(metadata)?;
        let start = file.len();
        file.resize(start + self.data_bytes(), 0);
        Ok((file, start))
    }

    /// Returns the canonical file up to its data.
    pub(crate) fn header(&self, metadata: Option<&str>) -> Result<Vec<u8>, TensorFileError> {
        let mut header = HeaderWriter::new(metadata);
        for spec in &self.tensors {
            header.add(&spec.name, spec.dtype.library(), &spec.shape);
        }
        Ok(header.finish()?.0)
    }

    /// Returns the canonical file. `data` contains all tensors concatenated in canonical order.
    pub fn write_concatenated(&self, data: &[u8]) -> Result<Vec<u8>, TensorFileError> {
        let parts: Vec<&[u8]> = self.split(data).map(|(_, part)| part).collect();
        self.write(&parts)
    }
}

struct Part<'a> {
    spec: &'a TensorSpec,
    data: &'a [u8],
}

impl View for Part<'_> {
    fn dtype(&self) -> safetensors::Dtype {
        self.spec.dtype.library()
    }
    fn shape(&self) -> &[usize] {
        &self.spec.shape
    }
    fn data(&self) -> Cow<'_, [u8]> {
        Cow::Borrowed(self.data)
    }
    fn data_len(&self) -> usize {
        self.data.len()
    }
}

/// A parsed file: its layout and the data of each tensor as slices of the file. Nothing is copied.
#[derive(Debug, Clone)]
pub struct TensorFile<'a> {
    layout: Layout,
    data: Vec<&'a [u8]>,
    pub(crate) metadata: Option<String>,
}

impl<'a> TensorFile<'a> {
    /// Parses a file. The header's length is checked before it is decoded, and shapes are checked
    /// against the file's size before anything is allocated.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, TensorFileError> {
        let PlacedTensorFile { layout, starts, metadata } = PlacedTensorFile::read(&bytes)?;
        let data = layout
            .tensors
            .iter()
            .zip(starts)
            .map(|(spec, start)| slice_of(bytes, start, spec.bytes()))
            .collect();
        Ok(Self { layout, data, metadata })
    }

    /// Returns the layout, in canonical order.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns each tensor with its little-endian, row-major data, in canonical order.
    pub fn tensors(&self) -> impl Iterator<Item = (&TensorSpec, &'a [u8])> {
        self.layout.tensors.iter().zip(self.data.iter().copied())
    }

    /// Returns the canonical file with these tensors, without metadata.
    pub fn to_bytes(&self) -> Result<Vec<u8>, TensorFileError> {
        self.layout.write(&self.data)
    }
}

/// A tensor file whose data is not in memory: the layout and the position of each tensor's data in
/// the file.
#[derive(Debug, Clone)]
pub(crate) struct PlacedTensorFile {
    pub layout: Layout,
    /// Offset of each tensor's data from the beginning of the file, in the layout's order.
    pub starts: Vec<u64>,
    pub metadata: Option<String>,
}

impl PlacedTensorFile {
    /// Reads only the header, with the same checks as [`TensorFile::parse`].
    pub(crate) fn read(source: &dyn Source) -> Result<Self, TensorFileError> {
        let Header { tensors: file, metadata } =
            parse_header(&read_header(source)?, source.total_bytes())?;
        let mut tensors = Vec::with_capacity(file.len());
        for FileTensor { name, dtype, shape, start } in file {
            let dtype = match dtype {
                safetensors::Dtype::F64 => Dtype::F64,
                safetensors::Dtype::F32 => Dtype::F32,
                other => {
                    return Err(TensorFileError::Dtype { tensor: name, dtype: other.to_string() });
                }
            };
            tensors.push((TensorSpec { name, dtype, shape }, start));
        }
        tensors.sort_by(|left, right| left.0.canonical_order(&right.0));
        let (tensors, starts) = tensors.into_iter().unzip();
        Ok(Self { layout: Layout { tensors }, starts, metadata })
    }
}

/// Returns the data of a tensor. The header's offsets were already checked against the file's
/// length.
pub(crate) fn slice_of(file: &[u8], start: u64, bytes: usize) -> &[u8] {
    let start = usize::try_from(start).unwrap_or(usize::MAX);
    &file[start..start + bytes]
}

/// Returns the tensors that have elements in the range: each tensor's index and the range of its
/// elements.
pub(crate) fn slices_of(
    range: Range<usize>,
    model: &Layout,
) -> impl Iterator<Item = (usize, Range<usize>)> + '_ {
    let mut first = 0;
    model.tensors().iter().enumerate().filter_map(move |(tensor, spec)| {
        let start = first;
        let end = first + spec.elements();
        first = end;
        let from = range.start.max(start);
        let to = range.end.min(end);
        (from < to).then(|| (tensor, from - start..to - start))
    })
}

/// Returns the elements of F32 data.
pub fn f32s(data: &[u8]) -> impl ExactSizeIterator<Item = f32> + '_ {
    data.as_chunks().0.iter().copied().map(f32::from_le_bytes)
}

/// Returns the elements of F64 data.
pub fn f64s(data: &[u8]) -> impl ExactSizeIterator<Item = f64> + '_ {
    data.as_chunks().0.iter().copied().map(f64::from_le_bytes)
}

fn checked_bytes(spec: &TensorSpec) -> u64 {
    let elements =
        spec.shape.iter().try_fold(1_u64, |product, side| product.checked_mul(*side as u64));
    elements.and_then(|count| count.checked_mul(spec.dtype.bytes() as u64)).unwrap_or(u64::MAX)
}
