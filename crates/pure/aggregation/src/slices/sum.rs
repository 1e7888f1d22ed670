//! The work of an aggregator: one slice of a round's update.

use std::sync::Arc;

use raftgrid_proto::limits::SCALE_BLOCK_ELEMENTS;
use raftgrid_proto::v1::{PieceEncoding, Slice, SlicePiece, SumSliceRequest};

use super::pieces::{SliceError, check, checksum, empty_piece};
use crate::combine::{Combine, Combiner};
use crate::contribution::clipping_factor;
use crate::dtype::Dtype;
use crate::limits::SLICE_ELEMENTS_MAX;
use crate::rule::update_bits;
use crate::tensor_file::{Layout, TensorSpec};
use crate::train_error::TrainError;
use crate::update::{self, Agreement};

/// Why a slice has no sum.
#[derive(Debug, thiserror::Error)]
pub enum SumError {
    /// The holder of this shard's gradient is at fault.
    #[error("shard {shard}: {cause}")]
    Input { shard: u32, cause: SliceError },
    #[error("the request does not describe a slice")]
    Request,
    /// Every aggregator fails in the same way.
    #[error(transparent)]
    Train(#[from] TrainError),
}

/// Returns a slice of the update. `slices` has the slice of each input, or why it is missing.
pub fn sum_slice(
    request: &SumSliceRequest,
    slices: &[Result<Slice, SliceError>],
) -> Result<Slice, SumError> {
    let layout = layout_of(request).ok_or(SumError::Request)?;
    let combine = Combine::from_proto(request.get_combine()).map_err(TrainError::from)?;
    let bits = update_bits(request.update_bits).map_err(TrainError::from)?;
    let shards: Vec<u32> = request.inputs.iter().map(|input| input.shard).collect();
    let combiner = Combiner::with_range(0..layout.elements(), &layout, &shards, combine.strategy);
    let mut combiner = combiner.map_err(TrainError::from)?;
    let mut agreements = Agreement::for_model(&layout);
    for (input, slice) in request.inputs.iter().zip(slices) {
        let refused = |cause| SumError::Input { shard: input.shard, cause };
        let slice = slice.as_ref().map_err(|cause| refused(cause.clone()))?;
        let contribution = check(&layout, slice).map_err(refused)?;
        if checksum(slice) != input.checksum && !raftgrid_base::mutant::on("slice_not_verified") {
            return Err(refused(SliceError::Checksum));
        }
        for (agreement, piece) in agreements.iter_mut().zip(&slice.pieces) {
            agreement.add(piece.is_change, piece.encoding == PieceEncoding::PIECE_ZEROS);
        }
        let factor = combine.clip_norm.and_then(|norm_max| clipping_factor(input.norm, norm_max));
        combiner
            .add(input.shard, &contribution.scaled(factor), input.weight)
            .map_err(TrainError::from)?;
    }
    let mut combined = combiner.finish().map_err(TrainError::from)?;
    let quantized = update::round(&layout, &mut combined, bits)?;
    let described = layout.tensors().iter().zip(agreements);
    let pieces = described.zip(update::pieces(&layout, &combined, &quantized)).map(
        |((spec, agreement), data)| {
            let piece = empty_piece(&agreement.encoding(spec, bits), agreement.is_change);
            let (values, scales) = if piece.encoding == PieceEncoding::PIECE_ZEROS {
                Default::default()
            } else {
                data
            };
            SlicePiece { values: values.to_vec(), scales: scales.to_vec(), ..piece }
        },
    );
    Ok(Slice { pieces: pieces.collect(), ..Slice::default() })
}

/// Returns the pieces as tensors, or `None` if they are too large for a slice.
fn layout_of(request: &SumSliceRequest) -> Option<Arc<Layout>> {
    let elements: u64 = request.elements.iter().copied().map(u64::from).sum();
    let spec = |(number, elements): (usize, &u32)| TensorSpec {
        name: format!("{number} of slice {}", request.index),
        dtype: if number < request.f64_pieces as usize { Dtype::F64 } else { Dtype::F32 },
        shape: vec![*elements as usize],
    };
    let fits = elements <= (SLICE_ELEMENTS_MAX + SCALE_BLOCK_ELEMENTS) as u64
        && !request.elements.contains(&0);
    fits.then(|| {
        Arc::new(Layout::from_parts(request.elements.iter().enumerate().map(spec).collect()))
    })
}
