//! The work of an aggregator: one slice of a round's update.

use std::sync::Arc;

use raftgrid_proto::v1::{PieceEncoding, Slice, SlicePiece, SumSliceRequest};

use super::hashes::hash_of;
use super::pieces::{SliceError, check, empty_piece};
use super::slicing::Slicing;
use crate::combine::{Combine, Combiner};
use crate::contribution::clipping_factor;
use crate::quantization::Bits;
use crate::rule::update_bits;
use crate::tensor_file::Layout;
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

/// What a sum must know about a gradient, beside its slice.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summand<'a> {
    pub shard: u32,
    pub weight: f64,
    /// Of the whole gradient. Only clipping uses it.
    pub norm: f64,
    /// The hash that the slice must have. `None` if it comes from a file of this machine.
    pub hash: Option<&'a [u8]>,
}

/// Combines one slice of all gradients. It takes them one by one, in the order of their shards.
#[derive(Debug)]
pub struct SliceSum {
    /// The pieces of the slice.
    layout: Arc<Layout>,
    combiner: Combiner,
    clip_norm: Option<f64>,
    agreements: Vec<Agreement>,
}

impl SliceSum {
    /// Fails unless the model has this slice, and `shards` increase strictly.
    pub fn new(
        slicing: &Slicing,
        index: usize,
        shards: &[u32],
        combine: Combine,
    ) -> Result<Self, SumError> {
        if index >= slicing.count() {
            return Err(SumError::Request);
        }
        let layout = slicing.window(index).layout;
        let combiner =
            Combiner::with_range(0..layout.elements(), &layout, shards, combine.strategy);
        Ok(Self {
            combiner: combiner.map_err(TrainError::from)?,
            clip_norm: combine.clip_norm,
            agreements: Agreement::for_model(&layout),
            layout,
        })
    }

    /// Checks the slice of the next shard, and adds it.
    pub fn add(&mut self, summand: Summand<'_>, slice: &Slice) -> Result<(), SumError> {
        let refused = |cause| SumError::Input { shard: summand.shard, cause };
        let contribution = check(&self.layout, slice).map_err(refused)?;
        let is_damaged = summand.hash.is_some_and(|expected| hash_of(slice) != expected);
        if is_damaged && !raftgrid_base::mutant::on("slice_not_verified") {
            return Err(refused(SliceError::Hash));
        }
        for (agreement, piece) in self.agreements.iter_mut().zip(&slice.pieces) {
            agreement.add(piece.is_change, piece.encoding == PieceEncoding::PIECE_ZEROS);
        }
        let factor = self.clip_norm.and_then(|norm_max| clipping_factor(summand.norm, norm_max));
        let added = self.combiner.add(summand.shard, &contribution.scaled(factor), summand.weight);
        Ok(added.map_err(TrainError::from)?)
    }

    /// Returns the slice of the update. With `bits`, it is quantized.
    pub fn finish(self, bits: Option<Bits>) -> Result<Slice, SumError> {
        let layout = self.layout;
        let mut combined = self.combiner.finish().map_err(TrainError::from)?;
        let quantized = update::round(&layout, &mut combined, bits)?;
        let described = layout.tensors().iter().zip(self.agreements);
        let pieces = described.zip(update::pieces(&layout, &combined, &quantized)).map(
            |((spec, agreement), (values, scales))| {
                let piece = empty_piece(&agreement.encoding(spec, bits), agreement.is_change);
                if piece.encoding == PieceEncoding::PIECE_ZEROS {
                    return piece;
                }
                SlicePiece { values: values.to_vec(), scales: scales.to_vec(), ..piece }
            },
        );
        Ok(Slice { pieces: pieces.collect(), ..Slice::default() })
    }
}

/// Returns a worker's answer to the leader: the weighted mean of one slice. `slices` has the slice
/// of each input, or why it is missing.
pub fn sum_slice(
    slicing: &Slicing,
    request: &SumSliceRequest,
    slices: &[Result<Slice, SliceError>],
) -> Result<Slice, SumError> {
    let shards: Vec<u32> = request.inputs.iter().map(|input| input.shard).collect();
    let mut sum = SliceSum::new(slicing, request.index as usize, &shards, Combine::default())?;
    for (input, slice) in request.inputs.iter().zip(slices) {
        let shard = input.shard;
        let slice =
            slice.as_ref().map_err(|cause| SumError::Input { shard, cause: cause.clone() })?;
        let hash = Some(input.get_hash());
        sum.add(Summand { shard, weight: input.weight, hash, ..Summand::default() }, slice)?;
    }
    sum.finish(update_bits(request.update_bits).map_err(TrainError::from)?)
}
