//! The update of a round: its combined contribution, quantized if the job has `update_bits`. The
//! next model depends only on the model, the optimizer's state and the update.
//!
//! The file of an update has the format of a [contribution](crate::contribution). Changes and F64
//! tensors are never quantized.

use std::collections::BTreeSet;

use safetensors::Dtype as FileDtype;

use crate::aggregate::TrainError;
use crate::contribution::{CHANGE_SUFFIX, SCALE_SUFFIX};
use crate::frame::{Dtype, Layout, TensorSpec};
use crate::header::{HeaderWriter, parse_header};
use crate::mean::Mean;
use crate::placed::{Encoding, Place, PlacedContribution};
use crate::quantization::{Bits, Quantized, blocks_of, quantize};
use crate::source::Sink;
use crate::window::Window;

/// Fails if a tensor has the name of another one's scale.
pub(crate) fn check_names(model: &Layout, bits: Option<Bits>) -> Result<(), TrainError> {
    let names: BTreeSet<&str> = model.tensors().iter().filter(|_| bits.is_some()).map(|spec| &*spec.name).collect();
    match names.iter().find(|name| name.strip_suffix(SCALE_SUFFIX).is_some_and(|owner| names.contains(owner))) {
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

/// What all contributions of a round have in common for one tensor.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Agreement {
    is_change: bool,
    is_unchanged: bool,
}

impl Agreement {
    /// Returns one for each tensor, before the first contribution.
    pub(crate) fn for_model(model: &Layout) -> Vec<Self> {
        vec![Self { is_change: true, is_unchanged: true }; model.tensors().len()]
    }

    pub(crate) fn add(all: &mut [Self], contribution: &PlacedContribution) {
        for (agreement, place) in all.iter_mut().zip(contribution.places()) {
            agreement.is_change &= place.is_change;
            agreement.is_unchanged &= place.encoding == Encoding::Zeros;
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
        let (mut header, mut places) = (HeaderWriter::new(None), Vec::new());
        for (spec, Agreement { is_change, is_unchanged }) in model.tensors().iter().zip(agreements.iter().copied()) {
            let (encoding, (dtype, shape)) = match bits_of(spec, is_change, bits) {
                Some(bits) => (Encoding::Quantized { bits, scales_start: 0 }, bits.stored(&spec.shape)),
                None if is_unchanged => (Encoding::Zeros, (FileDtype::F32, vec![0])),
                None => (Encoding::plain(spec.dtype), (spec.dtype.library(), spec.shape.clone())),
            };
            let name = format!("{}{}", spec.name, if is_change { CHANGE_SUFFIX } else { "" });
            places.push(Place { start: header.add(&name, dtype, &shape), encoding, is_change });
        }
        // The scales come last, so that almost all bytes are written in order.
        for (spec, place) in model.tensors().iter().zip(&mut places) {
            if let Encoding::Quantized { scales_start, .. } = &mut place.encoding {
                let (name, blocks) = (format!("{}{SCALE_SUFFIX}", spec.name), blocks_of(&(0..spec.elements())));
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

    /// `update` and `quantized` are the results of [`round`] for this window.
    pub(crate) fn write(
        &mut self,
        window: &Window,
        update: &Mean,
        quantized: &[Option<Quantized>],
    ) -> Result<(), TrainError> {
        for ((piece, (_, plain)), quantized) in
            window.pieces.iter().zip(window.layout.split(&update.data)).zip(quantized)
        {
            let place = &self.places[piece.tensor];
            let values = place.values_of(&piece.elements);
            if !values.is_empty() {
                let data = quantized.as_ref().map_or(plain, |quantized| quantized.integers.as_slice());
                self.sink.write_at(self.data_start + values.start, data)?;
            }
            if let Some((scales, quantized)) = place.scales_of(&piece.elements).zip(quantized.as_ref()) {
                self.sink.write_at(self.data_start + scales.start, &quantized.scales)?;
            }
        }
        Ok(())
    }
}
