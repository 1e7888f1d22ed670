//! The update of a round: its combined contribution, quantized if the job has `update_bits`. The
//! next model depends only on the model, the optimizer's state and the update.
//!
//! The file of an update has the format of a [contribution](crate::contribution). Changes and F64
//! tensors are never quantized.

use std::collections::BTreeSet;

use safetensors::Dtype as FileDtype;

use crate::contribution::{CHANGE_SUFFIX, SCALE_SUFFIX};
use crate::dtype::Dtype;
use crate::header::{HeaderWriter, parse_header};
use crate::mean::Mean;
use crate::placed::{Encoding, Place};
use crate::quantization::{Bits, Quantized, blocks_of, quantize};
use crate::source::Sink;
use crate::tensor_file::{Layout, TensorSpec};
use crate::train_error::TrainError;
use crate::window::Window;

/// Fails if a tensor has the name of another one's scale.
pub(crate) fn check_names(model: &Layout, bits: Option<Bits>) -> Result<(), TrainError> {
    let names: BTreeSet<&str> =
        model.tensors().iter().filter(|_| bits.is_some()).map(|spec| &*spec.name).collect();
    match names
        .iter()
        .find(|name| name.strip_suffix(SCALE_SUFFIX).is_some_and(|owner| names.contains(owner)))
    {
        Some(name) => Err(TrainError::NameOfScale((*name).to_owned())),
        None => Ok(()),
    }
}

fn bits_of(spec: &TensorSpec, is_change: bool, bits: Option<Bits>) -> Option<Bits> {
    bits.filter(|_| spec.dtype == Dtype::F32 && !is_change)
}

/// Turns a combined contribution into the update. Each tensor of `layout` must begin with a block.
/// Returns the quantized form of each tensor that has one.
pub(crate) fn round(
    layout: &Layout,
    combined: &mut Mean,
    bits: Option<Bits>,
) -> Result<Vec<Option<Quantized>>, TrainError> {
    let mut rest = combined.data.as_mut_slice();
    let round_tensor = |(spec, is_change): (&TensorSpec, &bool)| {
        let (data, tail) = std::mem::take(&mut rest).split_at_mut(spec.bytes());
        rest = tail;
        let Some(bits) = bits_of(spec, *is_change, bits) else { return Ok(None) };
        quantize(bits, data).map(Some).ok_or_else(|| TrainError::UpdateTooLarge(spec.name.clone()))
    };
    layout.tensors().iter().zip(&combined.changes).map(round_tensor).collect()
}

/// Returns (values, scales) of each tensor, from the results of [`round`].
pub(crate) fn pieces<'a>(
    layout: &'a Layout,
    update: &'a Mean,
    quantized: &'a [Option<Quantized>],
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    layout.split(&update.data).zip(quantized).map(|((_, plain), quantized)| match quantized {
        Some(Quantized { integers, scales }) => (integers.as_slice(), scales.as_slice()),
        None => (plain, &[][..]),
    })
}

/// What all contributions of a round have in common for one tensor.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Agreement {
    pub is_change: bool,
    is_unchanged: bool,
}

impl Agreement {
    /// Returns one for each tensor, before the first contribution.
    pub(crate) fn for_model(model: &Layout) -> Vec<Self> {
        vec![Self { is_change: true, is_unchanged: true }; model.tensors().len()]
    }

    pub(crate) fn add(&mut self, is_change: bool, is_unchanged: bool) {
        self.is_change &= is_change;
        self.is_unchanged &= is_unchanged;
    }

    /// Returns how the update stores the tensor. Scales have no offset yet.
    pub(crate) fn encoding(self, spec: &TensorSpec, bits: Option<Bits>) -> Encoding {
        match bits_of(spec, self.is_change, bits) {
            Some(bits) => Encoding::Quantized { bits, scales_start: 0 },
            None if self.is_unchanged => Encoding::Zeros,
            None => Encoding::plain(spec.dtype),
        }
    }
}

/// Writes the file of an update, one window at a time.
pub(crate) struct UpdateWriter<'s> {
    sink: &'s mut dyn Sink,
    data_start: u64,
    /// For each tensor of the model, with offsets from `data_start`.
    places: Vec<Place>,
}

impl<'s> UpdateWriter<'s> {
    /// Writes the header.
    pub(crate) fn begin(
        model: &Layout,
        agreements: &[Agreement],
        bits: Option<Bits>,
        sink: &'s mut dyn Sink,
    ) -> Result<Self, TrainError> {
        let mut header = HeaderWriter::new(None);
        let mut places = Vec::new();
        for (spec, agreement) in model.tensors().iter().zip(agreements) {
            let encoding = agreement.encoding(spec, bits);
            let is_change = agreement.is_change;
            let (dtype, shape) = match encoding {
                Encoding::Quantized { bits, .. } => bits.stored(&spec.shape),
                Encoding::Zeros => (FileDtype::F32, vec![0]),
                Encoding::F64 | Encoding::F32 | Encoding::F16 | Encoding::Bf16 => {
                    (spec.dtype.library(), spec.shape.clone())
                }
            };
            let name = format!("{}{}", spec.name, if is_change { CHANGE_SUFFIX } else { "" });
            places.push(Place { start: header.add(&name, dtype, &shape), encoding, is_change });
        }
        // The scales come last, so that almost all bytes are written in order.
        for (spec, place) in model.tensors().iter().zip(&mut places) {
            if let Encoding::Quantized { scales_start, .. } = &mut place.encoding {
                let name = format!("{}{SCALE_SUFFIX}", spec.name);
                let blocks = blocks_of(&(0..spec.elements()));
                *scales_start = header.add(&name, FileDtype::F32, &[blocks.len()]);
            }
        }
        let (header, total_bytes) = header.finish().map_err(TrainError::UpdateHeader)?;
        // With their scales, the tensors may be too many for a reader.
        parse_header(&header, total_bytes).map_err(TrainError::UpdateHeader)?;
        sink.begin(total_bytes)?;
        sink.write_at(0, &header)?;
        Ok(Self { sink, data_start: header.len() as u64, places })
    }

    /// `pieces` has (values, scales) for each piece of the window.
    pub(crate) fn write<'a>(
        &mut self,
        window: &Window,
        pieces: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Result<(), TrainError> {
        for (piece, (values, scales)) in window.pieces.iter().zip(pieces) {
            let place = &self.places[piece.tensor];
            let at = place.values_of(&piece.elements);
            if !at.is_empty() {
                self.sink.write_at(self.data_start + at.start, values)?;
            }
            if let Some(at) = place.scales_of(&piece.elements) {
                self.sink.write_at(self.data_start + at.start, scales)?;
            }
        }
        Ok(())
    }
}
