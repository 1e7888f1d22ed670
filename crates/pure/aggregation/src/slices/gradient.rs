//! A gradient as its holder sees it.

use std::ops::Range;
use std::sync::Arc;

use raftgrid_proto::v1::{Slice, SliceManifest, SlicePiece};

use super::pieces::{checksum, empty_piece};
use super::slicing::Slicing;
use crate::placed::PlacedContribution;
use crate::source::{Source, SourceError};
use crate::validation::{ValidationError, ValidationLimits};

/// Knows where the slices of a valid gradient are in its file.
#[derive(Debug)]
pub struct SlicedGradient {
    slicing: Arc<Slicing>,
    placed: PlacedContribution,
    manifest: SliceManifest,
}

impl SlicedGradient {
    /// Checks the file like [`crate::check_contribution_source`], and makes its manifest.
    pub fn new(
        slicing: Arc<Slicing>,
        file: &dyn Source,
        limits: &ValidationLimits,
    ) -> Result<Self, ValidationError> {
        let mut gradient = Self::open(slicing, file, limits)?;
        gradient.manifest.norm =
            gradient.placed.check_data(gradient.slicing.model(), file, limits.norm_max)?;
        let checksums =
            (0..gradient.slicing.count()).map(|index| Ok(checksum(&gradient.read(index, file)?)));
        gradient.manifest.checksums = checksums.collect::<Result<_, SourceError>>()?;
        Ok(gradient)
    }

    /// Opens a file that was checked before, and reads none of its values. The manifest has no
    /// norm and no checksums.
    pub fn open(
        slicing: Arc<Slicing>,
        file: &dyn Source,
        limits: &ValidationLimits,
    ) -> Result<Self, ValidationError> {
        let placed = PlacedContribution::read(slicing.model(), file, limits.bytes_max)?;
        let places = placed.places().iter();
        let manifest = SliceManifest {
            tensors: places.map(|place| empty_piece(&place.encoding, place.is_change)).collect(),
            total_bytes: file.total_bytes(),
            ..SliceManifest::default()
        };
        Ok(Self { slicing, placed, manifest })
    }

    pub fn slicing(&self) -> &Arc<Slicing> {
        &self.slicing
    }

    pub fn manifest(&self) -> &SliceManifest {
        &self.manifest
    }

    /// Reads a slice from the gradient's file. Panics unless the model has this slice.
    pub fn read(&self, index: usize, file: &dyn Source) -> Result<Slice, SourceError> {
        let read = |at: Range<u64>| {
            let mut data = vec![0; (at.end - at.start) as usize];
            if data.is_empty() {
                Ok(data)
            } else {
                file.read_at(at.start, &mut data).map(|()| data)
            }
        };
        let pieces = self.slicing.window(index).pieces.into_iter().map(|piece| {
            let place = &self.placed.places()[piece.tensor];
            Ok(SlicePiece {
                values: read(place.values_of(&piece.elements))?,
                scales: read(place.scales_of(&piece.elements).unwrap_or(0..0))?,
                ..empty_piece(&place.encoding, place.is_change)
            })
        });
        Ok(Slice {
            pieces: pieces.collect::<Result<Vec<_>, SourceError>>()?.into(),
            ..Slice::default()
        })
    }
}
