//! Reads contributions from files, one window at a time: locates each tensor's values and their
//! encoding. Also used for the model's own file.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use raftgrid_proto::limits::SCALE_BLOCK_ELEMENTS;
use safetensors::Dtype as FileDtype;

use crate::contribution::{CHANGE_SUFFIX, Contribution, SCALE_SUFFIX};
use crate::dtype::Dtype;
use crate::encoding::Values;
use crate::header::{FileTensor, parse_header, read_header};
use crate::limits::CHECK_WINDOW_BYTES;
use crate::norm::RunningNorm;
use crate::quantization::{Bits, blocks_of, is_valid_scale};
use crate::source::{Source, SourceError};
use crate::tensor_file::{Layout, PlacedTensorFile, TensorSpec, f32s, slice_of};
use crate::validation::{ValidationError, ValidationLimits, check_norm, check_size};
use crate::window::{Piece, Window, Windows, read_ranges};

/// How a tensor's values are stored in the file; see [`crate::encoding`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Encoding {
    F64,
    F32,
    F16,
    Bf16,
    Quantized {
        bits: Bits,
        /// Offset of the scales in the file.
        scales_start: u64,
    },
    Zeros,
}

impl Encoding {
    pub(crate) fn plain(dtype: Dtype) -> Self {
        match dtype {
            Dtype::F64 => Self::F64,
            Dtype::F32 => Self::F32,
        }
    }
}

/// Location of one tensor's values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Place {
    /// Offset of its data in the file.
    pub start: u64,
    pub encoding: Encoding,
    /// Whether it is a change, and not a gradient; see [`crate::contribution`].
    pub is_change: bool,
}

impl Place {
    /// Returns the bytes of the file that have the values of these elements.
    pub(crate) fn values_of(&self, elements: &Range<usize>) -> Range<u64> {
        let times = |width: usize| elements.start * width..elements.end * width;
        let bytes = match self.encoding {
            Encoding::F64 => times(8),
            Encoding::F32 => times(4),
            Encoding::F16 | Encoding::Bf16 => times(2),
            Encoding::Quantized { bits, .. } => bits.bytes_of(elements),
            Encoding::Zeros => 0..0,
        };
        self.start + bytes.start as u64..self.start + bytes.end as u64
    }

    /// The same for their scales, if they have any.
    pub(crate) fn scales_of(&self, elements: &Range<usize>) -> Option<Range<u64>> {
        let Encoding::Quantized { scales_start, .. } = self.encoding else { return None };
        let blocks = blocks_of(elements);
        Some(scales_start + blocks.start as u64 * 4..scales_start + blocks.end as u64 * 4)
    }

    /// Interprets the bytes at `values_of` and `scales_of`, for elements that begin with `first`.
    pub(crate) fn values<'b>(&self, first: usize, data: &'b [u8], scales: &[u8]) -> Values<'b> {
        match self.encoding {
            Encoding::F64 => Values::F64(data),
            Encoding::F32 => Values::F32(data),
            Encoding::F16 => Values::F16(data),
            Encoding::Bf16 => Values::Bf16(data),
            Encoding::Quantized { bits, .. } => Values::Quantized {
                bits,
                data,
                scales: f32s(scales).collect(),
                before: first % SCALE_BLOCK_ELEMENTS,
            },
            Encoding::Zeros => Values::Zeros,
        }
    }
}

/// A contribution of which only the header was read.
#[derive(Debug, Clone)]
pub(crate) struct PlacedContribution {
    /// One for each tensor of the model, in canonical order. Files with equal headers share them.
    places: Arc<Vec<Place>>,
}

impl PlacedContribution {
    /// Reads and checks everything that [`Contribution::parse`] checks, except the data: size,
    /// names, shapes, dtypes and scales.
    pub(crate) fn read(
        model: &Layout,
        source: &dyn Source,
        bytes_max: u64,
    ) -> Result<Self, ValidationError> {
        check_size(source, bytes_max)?;
        let tensors = parse_header(&read_header(source)?, source.total_bytes())?.tensors;
        Ok(Self { places: Arc::new(places(model, tensors, source)?) })
    }

    /// For a tensor file that has exactly the model's layout.
    pub(crate) fn from_tensor_file(tensor_file: &PlacedTensorFile) -> Self {
        let place = |(spec, start): (&TensorSpec, &u64)| Place {
            start: *start,
            encoding: Encoding::plain(spec.dtype),
            is_change: false,
        };
        let places =
            tensor_file.layout.tensors().iter().zip(&tensor_file.starts).map(place).collect();
        Self { places: Arc::new(places) }
    }

    /// Returns one location for each tensor of the model, in canonical order.
    pub(crate) fn places(&self) -> &[Place] {
        &self.places
    }

    /// Reads the elements of a window into `buffer` and returns them, still encoded.
    pub(crate) fn window<'b>(
        &self,
        window: &Window,
        source: &dyn Source,
        buffer: &'b mut Vec<u8>,
    ) -> Result<Contribution<'b>, SourceError> {
        let mut wanted = Vec::with_capacity(window.pieces.len());
        for Piece { tensor, elements } in &window.pieces {
            let place = &self.places[*tensor];
            wanted.extend([place.values_of(elements), place.scales_of(elements).unwrap_or(0..0)]);
        }
        let found = read_ranges(source, &wanted, buffer)?;
        let mut found = found.into_iter();
        let buffer: &'b [u8] = buffer;
        let mut next = move || &buffer[found.next().expect("there is a place for each range")];
        let values = window
            .pieces
            .iter()
            .map(|piece| self.places[piece.tensor].values(piece.elements.start, next(), next()));
        let changes =
            window.pieces.iter().map(|piece| self.places[piece.tensor].is_change).collect();
        Ok(Contribution::from_window(window.layout.clone(), values.collect(), changes))
    }

    /// Checks the data as [`Contribution::parse`] does: finite after decoding, and the norm within
    /// its limit. Returns the norm. Valid data is read once.
    pub(crate) fn check_data(
        &self,
        model: &Layout,
        source: &dyn Source,
        norm_max: Option<f64>,
    ) -> Result<f64, ValidationError> {
        let norm = self.l2_norm(model, source)?;
        // If the norm is not finite, either an element is not finite, or the squares of F64
        // elements exceed the range of f64. A second pass finds out. The norm says nothing about
        // changes.
        let mut buffer = Vec::new();
        for window in Windows::new(model, CHECK_WINDOW_BYTES / 8) {
            if !norm.is_finite()
                || window.pieces.iter().any(|piece| self.places[piece.tensor].is_change)
            {
                check_window_finite(&window, &self.window(&window, source, &mut buffer)?)?;
            }
        }
        check_norm(norm, norm_max).map(|()| norm)
    }

    /// Returns the same bits as [`Contribution::l2_norm`] of the whole. Reads the whole file.
    pub(crate) fn l2_norm(&self, model: &Layout, source: &dyn Source) -> Result<f64, SourceError> {
        let mut norm = RunningNorm::default();
        let mut buffer = Vec::new();
        for window in Windows::new(model, CHECK_WINDOW_BYTES / 8) {
            let contribution = self.window(&window, source, &mut buffer)?;
            for (index, (piece, spec)) in
                window.pieces.iter().zip(window.layout.tensors()).enumerate()
            {
                if self.places[piece.tensor].is_change {
                    continue;
                }
                match spec.dtype {
                    Dtype::F32 => {
                        contribution.f32_blocks(index, |_, values| norm.add(piece.tensor, values))
                    }
                    Dtype::F64 => {
                        contribution.f64_blocks(index, |_, values| norm.add(piece.tensor, values))
                    }
                }
            }
        }
        Ok(norm.norm())
    }
}

/// Checks that every element of a window is finite. The error message has the element's index in
/// the whole tensor.
pub(crate) fn check_window_finite(
    window: &Window,
    contribution: &Contribution<'_>,
) -> Result<(), ValidationError> {
    contribution.check_finite(|index| window.pieces[index].elements.start)
}

/// Checks a contribution like [`Contribution::parse`], but reads the file one window at a time.
/// Returns its Euclidean norm.
pub fn check_contribution_source(
    model: &Layout,
    source: &dyn Source,
    limits: &ValidationLimits,
) -> Result<f64, ValidationError> {
    let placed = PlacedContribution::read(model, source, limits.bytes_max)?;
    placed.check_data(model, source, limits.norm_max)
}

/// Checks a model like [`crate::validation::check_model`], but reads the file one window at a time.
/// Returns the layout.
pub fn check_model_source(
    source: &dyn Source,
    limits: &ValidationLimits,
) -> Result<Layout, ValidationError> {
    let tensor_file = read_model(source, limits)?;
    PlacedContribution::from_tensor_file(&tensor_file).check_data(
        &tensor_file.layout,
        source,
        None,
    )?;
    Ok(tensor_file.layout)
}

/// Returns the layout of a model that was checked before. Reads only the header.
pub fn model_layout(source: &dyn Source) -> Result<Layout, ValidationError> {
    Ok(read_model(source, &ValidationLimits::default())?.layout)
}

/// Reads a model's header and checks its limits.
pub(crate) fn read_model(
    source: &dyn Source,
    limits: &ValidationLimits,
) -> Result<PlacedTensorFile, ValidationError> {
    check_size(source, limits.bytes_max)?;
    let tensor_file = PlacedTensorFile::read(source)?;
    if tensor_file.layout.tensors().is_empty() {
        return Err(ValidationError::Empty);
    }
    Ok(tensor_file)
}

/// Locates each tensor of the model in the file, in canonical order.
/// Reports the first error by name.
fn places(
    model: &Layout,
    tensors: Vec<FileTensor>,
    source: &dyn Source,
) -> Result<Vec<Place>, ValidationError> {
    let mut file: BTreeMap<String, FileTensor> =
        tensors.into_iter().map(|tensor| (tensor.name.clone(), tensor)).collect();
    let mut by_name: Vec<(usize, &TensorSpec)> = model.tensors().iter().enumerate().collect();
    by_name.sort_by(|left, right| left.1.name.cmp(&right.1.name));
    let mut places: Vec<Option<Place>> = vec![None; by_name.len()];
    for (index, spec) in by_name {
        let (tensor, is_change) = match file.remove(&spec.name) {
            Some(tensor) => (tensor, false),
            None => {
                let change = file.remove(&format!("{}{CHANGE_SUFFIX}", spec.name));
                (change.ok_or_else(|| ValidationError::Missing(spec.name.clone()))?, true)
            }
        };
        let is_zero = is_change && tensor.shape == [0];
        let is_packed = (spec.dtype, tensor.dtype) == (Dtype::F32, FileDtype::U8);
        let expected =
            if is_packed { Bits::Four.stored(&spec.shape).1 } else { spec.shape.clone() };
        if tensor.shape != expected && !is_zero {
            let found = tensor.shape;
            let tensor = tensor.name;
            return Err(if is_packed {
                ValidationError::PackedShape { tensor, found, expected }
            } else {
                ValidationError::Shape { tensor, found, expected }
            });
        }
        let mut scales = || file.remove(&format!("{}{SCALE_SUFFIX}", tensor.name));
        let encoding = match (spec.dtype, tensor.dtype) {
            _ if is_zero => Encoding::Zeros,
            (Dtype::F64, FileDtype::F64) => Encoding::F64,
            (Dtype::F32, FileDtype::F32) => Encoding::F32,
            (Dtype::F32, FileDtype::F16) => Encoding::F16,
            (Dtype::F32, FileDtype::BF16) => Encoding::Bf16,
            (Dtype::F32, FileDtype::I8) => quantized(spec, Bits::Eight, scales())?,
            (Dtype::F32, FileDtype::U8) => quantized(spec, Bits::Four, scales())?,
            (expected, found) => {
                let tensor = tensor.name;
                let found = found.to_string();
                return Err(ValidationError::Encoding { tensor, found, expected: expected.name() });
            }
        };
        let place = Place { start: tensor.start, encoding, is_change };
        check_scales(spec, &place, source)?;
        places[index] = Some(place);
    }
    if let Some(name) = file.into_keys().next() {
        return Err(ValidationError::Unknown(name));
    }
    Ok(places.into_iter().map(|place| place.expect("every tensor was located")).collect())
}

fn quantized(
    spec: &TensorSpec,
    bits: Bits,
    scale: Option<FileTensor>,
) -> Result<Encoding, ValidationError> {
    let refused = |cause| ValidationError::Scale { tensor: spec.name.clone(), cause };
    let scale = scale.ok_or_else(|| refused("is missing"))?;
    if scale.dtype != FileDtype::F32 {
        return Err(refused("is not F32"));
    }
    if scale.shape != [blocks_of(&(0..spec.elements())).len()] {
        return Err(refused("does not have one value for each block of 256 elements"));
    }
    Ok(Encoding::Quantized { bits, scales_start: scale.start })
}

/// Checks a tensor's scales, if it has any.
fn check_scales(
    spec: &TensorSpec,
    place: &Place,
    source: &dyn Source,
) -> Result<(), ValidationError> {
    let Some(Range { start: mut at, end }) = place.scales_of(&(0..spec.elements())) else {
        return Ok(());
    };
    let mut buffer = Vec::new();
    while at < end {
        let bytes = (end - at).min(CHECK_WINDOW_BYTES as u64);
        buffer.resize(bytes as usize, 0);
        source.read_at(at, &mut buffer)?;
        if !f32s(&buffer).all(is_valid_scale) {
            let cause = "is negative or not finite, or 128 times it is not";
            return Err(ValidationError::Scale { tensor: spec.name.clone(), cause });
        }
        at += bytes;
    }
    Ok(())
}

impl<'a> Contribution<'a> {
    /// Parses a file and checks it against the model's layout. Names and shapes must match. Each
    /// tensor has the model's dtype; for F32 tensors, F16, BF16 and quantized values are also
    /// allowed (see [`crate::encoding`]). All decoded values must be finite, and size and norm
    /// within the limits.
    pub fn parse(
        model: &Layout,
        bytes: &'a [u8],
        limits: &ValidationLimits,
    ) -> Result<Self, ValidationError> {
        let placed = PlacedContribution::read(model, &bytes, limits.bytes_max)?;
        let values = placed.places().iter().zip(model.tensors()).map(|(place, spec)| {
            let all = 0..spec.elements();
            let data = |at: Range<u64>| slice_of(bytes, at.start, (at.end - at.start) as usize);
            place.values(
                0,
                data(place.values_of(&all)),
                place.scales_of(&all).map(data).unwrap_or_default(),
            )
        });
        let values = values.collect();
        let changes = placed.places().iter().map(|place| place.is_change).collect();
        let contribution = Self::from_window(Arc::new(model.clone()), values, changes);
        let norm = contribution.l2_norm();
        if !norm.is_finite() || contribution.changes().contains(&true) {
            // Either an element is not finite, or the squares of F64 elements exceed the range of
            // f64. The norm says nothing about changes.
            contribution.check_finite(|_| 0)?;
        }
        check_norm(norm, limits.norm_max)?;
        Ok(contribution)
    }
}
