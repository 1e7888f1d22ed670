//! Reads and checks the pieces of a slice that another machine has sent.

use std::sync::Arc;

use raftgrid_proto::v1::{PieceEncoding, Slice, SlicePiece};

use crate::contribution::Contribution;
use crate::dtype::Dtype;
use crate::placed::{Encoding, Place};
use crate::quantization::{Bits, is_valid_scale};
use crate::tensor_file::{Layout, TensorSpec, f32s};

/// Why a slice is missing or can't be used. The caller knows its sender.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SliceError {
    /// The sender can't be reached, or has refused the call.
    #[error("{0}")]
    Unavailable(String),
    #[error("the worker has not answered in time")]
    Silent,
    #[error("the manifest belongs to another model, or exceeds a limit")]
    Manifest,
    #[error("the slice has another hash than its manifest")]
    Hash,
    #[error("the slice has {found} pieces instead of {expected}")]
    Pieces { found: usize, expected: usize },
    #[error("piece {0} of the slice has the wrong encoding, length or scales")]
    Piece(usize),
    #[error("the slice has a value that is not finite")]
    NotFinite,
}

/// Returns a piece without values and scales.
pub(super) fn empty_piece(encoding: &Encoding, is_change: bool) -> SlicePiece {
    let encoding = match encoding {
        Encoding::F64 => PieceEncoding::PIECE_F64,
        Encoding::F32 => PieceEncoding::PIECE_F32,
        Encoding::F16 => PieceEncoding::PIECE_F16,
        Encoding::Bf16 => PieceEncoding::PIECE_BF16,
        Encoding::Quantized { bits: Bits::Eight, .. } => PieceEncoding::PIECE_I8,
        Encoding::Quantized { bits: Bits::Four, .. } => PieceEncoding::PIECE_I4,
        Encoding::Zeros => PieceEncoding::PIECE_ZEROS,
    };
    SlicePiece { encoding, is_change, ..SlicePiece::default() }
}

/// Returns `None` if the piece can't belong to this tensor.
fn place_of(spec: &TensorSpec, piece: &SlicePiece) -> Option<Place> {
    let encoding = match (spec.dtype, piece.encoding) {
        (_, PieceEncoding::PIECE_ZEROS) if piece.is_change => Encoding::Zeros,
        (Dtype::F64, PieceEncoding::PIECE_F64) => Encoding::F64,
        (Dtype::F32, PieceEncoding::PIECE_F32) => Encoding::F32,
        (Dtype::F32, PieceEncoding::PIECE_F16) => Encoding::F16,
        (Dtype::F32, PieceEncoding::PIECE_BF16) => Encoding::Bf16,
        (Dtype::F32, PieceEncoding::PIECE_I8) => {
            Encoding::Quantized { bits: Bits::Eight, scales_start: 0 }
        }
        (Dtype::F32, PieceEncoding::PIECE_I4) => {
            Encoding::Quantized { bits: Bits::Four, scales_start: 0 }
        }
        _ => return None,
    };
    let place = Place { start: 0, encoding, is_change: piece.is_change };
    let all = 0..spec.elements();
    let lengths = (place.values_of(&all).end, place.scales_of(&all).map_or(0, |scales| scales.end));
    let fits = lengths == (piece.values.len() as u64, piece.scales.len() as u64);
    (fits && f32s(&piece.scales).all(is_valid_scale)).then_some(place)
}

/// Checks the shape of a slice, but not whether its values are finite. `layout` has its pieces.
pub(super) fn parse<'a>(
    layout: &Arc<Layout>,
    slice: &'a Slice,
) -> Result<Contribution<'a>, SliceError> {
    let found = slice.pieces.len();
    let expected = layout.tensors().len();
    if found != expected {
        return Err(SliceError::Pieces { found, expected });
    }
    let values =
        layout.tensors().iter().zip(&slice.pieces).enumerate().map(|(number, (spec, piece))| {
            Ok(place_of(spec, piece).ok_or(SliceError::Piece(number))?.values(
                0,
                &piece.values,
                &piece.scales,
            ))
        });
    let changes = slice.pieces.iter().map(|piece| piece.is_change).collect();
    Ok(Contribution::from_window(
        layout.clone(),
        values.collect::<Result<_, SliceError>>()?,
        changes,
    ))
}

/// Like `parse`, and checks that all values are finite.
pub(super) fn check<'a>(
    layout: &Arc<Layout>,
    slice: &'a Slice,
) -> Result<Contribution<'a>, SliceError> {
    let contribution = parse(layout, slice)?;
    contribution.check_finite(|_| 0).map_err(|_| SliceError::NotFinite)?;
    Ok(contribution)
}
