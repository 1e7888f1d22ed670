//! Applies an update slice by slice.

use raftgrid_proto::v1::{PieceEncoding, Slice, SliceManifest};

use super::pieces::{SliceError, check, empty_piece, parse};
use super::slicing::Slicing;
use crate::placed::read_model;
use crate::rule::RoundRule;
use crate::source::{Sink, Source, SourceError};
use crate::streamed::{Outputs, Pass};
use crate::train_error::TrainError;
use crate::update::{self, Agreement, UpdateWriter};
use crate::validation::ValidationLimits;
use crate::window::Window;

/// Says whether a slice can be the one that was asked for.
pub type Check<'a> = &'a dyn Fn(&Slice) -> Result<(), SliceError>;
/// Returns the slice with this index, after it has passed the check. The indices come in order.
pub type NextSlice<'a> = &'a mut dyn FnMut(usize, Check<'_>) -> Result<Slice, SourceError>;

/// Receives the update as a file, which [`crate::apply_update`] takes.
pub struct UpdateFile<'a> {
    /// One for each summed gradient. Those of workers must pass [`super::CheckedManifest::new`].
    pub manifests: &'a [SliceManifest],
    pub sink: &'a mut dyn Sink,
}

/// Computes the next model and state. `slicing` must be that of `source`, the model. `state` is
/// `None` before the first step. After an error, all outputs must be discarded.
pub fn apply_slices(
    (source, state): (&dyn Source, Option<&dyn Source>),
    rule: &RoundRule,
    slicing: &Slicing,
    next: NextSlice<'_>,
    outputs: Outputs<'_>,
    update_file: Option<UpdateFile<'_>>,
) -> Result<(), TrainError> {
    let model = read_model(source, &ValidationLimits::default()).map_err(TrainError::Model)?;
    let layout = &model.layout;
    let bits = rule.update_bits;
    assert_eq!(layout, slicing.model(), "all models of a job have the same layout");
    update::check_names(layout, bits)?;
    let agreements = update_file.as_ref().map(|file| agreements(slicing, file.manifests));
    let writer = update_file
        .zip(agreements.as_ref())
        .map(|(file, all)| UpdateWriter::begin(layout, all, bits, file.sink));
    let mut writer = writer.transpose()?;
    let mut index = 0;
    let mut update_of = |window: &Window| {
        let fits_the_file = |slice: &Slice| {
            let Some(agreements) = &agreements else { return Ok(()) };
            let wrong = window.pieces.iter().zip(&slice.pieces).position(|(wanted, piece)| {
                let agreement = agreements[wanted.tensor];
                let spec = &layout.tensors()[wanted.tensor];
                let expected = empty_piece(&agreement.encoding(spec, bits), agreement.is_change);
                (piece.encoding, piece.is_change) != (expected.encoding, expected.is_change)
            });
            wrong.map_or(Ok(()), |number| Err(SliceError::Piece(number)))
        };
        let slice =
            next(index, &|slice| check(&window.layout, slice).and_then(|_| fits_the_file(slice)))?;
        index += 1;
        let part = parse(&window.layout, &slice).map_err(SourceError::new)?;
        if let Some(writer) = &mut writer {
            writer.write(
                window,
                slice.pieces.iter().map(|piece| (&piece.values[..], &piece.scales[..])),
            )?;
        }
        Ok(update::decode(&part))
    };
    let windows = &mut (0..slicing.count()).map(|index| slicing.window(index));
    rule.optimizer.visit(Pass {
        source,
        model: &model,
        state,
        windows,
        update_of: &mut update_of,
        outputs,
    })
}

fn agreements(slicing: &Slicing, manifests: &[SliceManifest]) -> Vec<Agreement> {
    let mut agreements = Agreement::for_model(slicing.model());
    for manifest in manifests {
        for (agreement, tensor) in agreements.iter_mut().zip(&manifest.tensors) {
            agreement.add(tensor.is_change, tensor.encoding == PieceEncoding::PIECE_ZEROS);
        }
    }
    agreements
}
