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
        let placed = PlacedContribution::read(slicing.model(), file, limits.bytes_max)?;
        let manifest = SliceManifest {
            tensors: placed
                .places()
                .iter()
                .map(|place| empty_piece(&place.encoding, place.is_change))
                .collect(),
            norm: placed.check_data(slicing.model(), file, limits.norm_max)?,
            total_bytes: file.total_bytes(),
            ..SliceManifest::default()
        };
        let mut gradient = Self { slicing, placed, manifest };
        let checksums =
            (0..gradient.slicing.count()).map(|index| Ok(checksum(&gradient.read(index, file)?)));
        gradient.manifest.checksums = checksums.collect::<Result<_, SourceError>>()?;
        Ok(gradient)
    }

    pub fn slicing(&self) -> &Slicing {
        &self.slicing
    }

    pub fn manifest(&self) -> &SliceManifest {
        &self.manifest
    }

    /// Reads a slice from the gradient's file. Panics unless the manifest has a checksum for
    /// `index`.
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
