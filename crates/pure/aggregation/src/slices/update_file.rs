//! Checks the slices of an update, and writes them to its file.

use raftgrid_proto::v1::{PieceEncoding, Slice, SliceManifest};

use super::pieces::{SliceError, check, empty_piece};
use super::slicing::Slicing;
use crate::quantization::Bits;
use crate::source::Sink;
use crate::train_error::TrainError;
use crate::update::{self, Agreement, UpdateWriter};

/// The file of an update while it is written. [`super::SlicedGradient::open`] reads it.
pub struct UpdateFile<'a> {
    slicing: &'a Slicing,
    /// For each tensor of the model.
    agreements: Vec<Agreement>,
    bits: Option<Bits>,
    writer: UpdateWriter<'a>,
}

impl<'a> UpdateFile<'a> {
    /// Writes the header. `manifests` has one for each summed gradient. Those of workers must pass
    /// [`super::CheckedManifest::new`].
    pub fn begin<'m>(
        slicing: &'a Slicing,
        manifests: impl IntoIterator<Item = &'m SliceManifest>,
        bits: Option<Bits>,
        sink: &'a mut dyn Sink,
    ) -> Result<Self, TrainError> {
        update::check_names(slicing.model(), bits)?;
        let mut agreements = Agreement::for_model(slicing.model());
        for manifest in manifests {
            for (agreement, tensor) in agreements.iter_mut().zip(&manifest.tensors) {
                agreement.add(tensor.is_change, tensor.encoding == PieceEncoding::PIECE_ZEROS);
            }
        }
        let writer = UpdateWriter::begin(slicing.model(), &agreements, bits, sink)?;
        Ok(Self { slicing, agreements, bits, writer })
    }

    /// Fails unless the slice is finite, and has the shape and the encodings of this part of the
    /// file.
    pub fn check(&self, index: usize, slice: &Slice) -> Result<(), SliceError> {
        let window = self.slicing.window(index);
        check(&window.layout, slice)?;
        let wrong = window.pieces.iter().zip(&slice.pieces).position(|(wanted, piece)| {
            let agreement = self.agreements[wanted.tensor];
            let spec = &self.slicing.model().tensors()[wanted.tensor];
            let expected = empty_piece(&agreement.encoding(spec, self.bits), agreement.is_change);
            (piece.encoding, piece.is_change) != (expected.encoding, expected.is_change)
        });
        wrong.map_or(Ok(()), |number| Err(SliceError::Piece(number)))
    }

    /// Writes a slice that has passed `check`.
    pub fn write(&mut self, index: usize, slice: &Slice) -> Result<(), TrainError> {
        let pieces = slice.pieces.iter().map(|piece| (&piece.values[..], &piece.scales[..]));
        self.writer.write(&self.slicing.window(index), pieces)
    }
}
