//! A gradient as its holder sees it.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use raftgrid_proto::v1::{Slice, SliceManifest, SlicePiece};

use super::hashes::{SliceHash, hash_of};
use super::pieces::{empty_piece, parse};
use super::slicing::Slicing;
use crate::placed::{PlacedContribution, check_window_finite};
use crate::source::{Source, SourceError};
use crate::validation::{ValidationError, ValidationLimits, check_norm};

/// Knows where the slices of a gradient or an update are in its file.
#[derive(Debug)]
pub struct SlicedGradient {
    slicing: Arc<Slicing>,
    placed: PlacedContribution,
    manifest: SliceManifest,
}

/// What the manifest must know about one valid slice.
#[derive(Clone, Copy, Debug)]
pub struct SliceSummary {
    hash: SliceHash,
    norm: f64,
}

impl SlicedGradient {
    /// Checks the file, and makes its manifest. To use several threads, call [`Self::open`],
    /// [`Self::summarize`] for each slice, and [`Self::with_summaries`].
    pub fn new(
        slicing: Arc<Slicing>,
        file: &dyn Source,
        limits: &ValidationLimits,
    ) -> Result<Self, ValidationError> {
        let gradient = Self::open(slicing, file, limits)?;
        let summaries = (0..gradient.slicing.count()).map(|index| gradient.summarize(index, file));
        let summaries: Vec<SliceSummary> = summaries.collect::<Result<_, _>>()?;
        gradient.with_summaries(&summaries, limits)
    }

    /// Reads a slice once to hash and measure it. Fails if one of its values isn't finite.
    pub fn summarize(
        &self,
        index: usize,
        file: &dyn Source,
    ) -> Result<SliceSummary, ValidationError> {
        let window = self.slicing.window(index);
        let slice = self.read(index, file)?;
        // It fails only if the file has changed since its scales were checked.
        let values = parse(&window.layout, &slice).map_err(SourceError::new)?;
        let norm = values.l2_norm();
        // The norm leaves out changes.
        if !norm.is_finite() || values.changes().contains(&true) {
            check_window_finite(&window, &values)?;
        }
        Ok(SliceSummary { hash: hash_of(&slice), norm })
    }

    /// Completes the manifest from the summaries of all slices, in their order. Fails if the norm
    /// exceeds its limit. The norm can differ in its last bits from that of the whole file.
    pub fn with_summaries(
        mut self,
        summaries: &[SliceSummary],
        limits: &ValidationLimits,
    ) -> Result<Self, ValidationError> {
        let squares: f64 = summaries.iter().map(|slice| slice.norm * slice.norm).sum();
        self.manifest.norm = squares.sqrt();
        self.manifest.hashes = summaries.iter().flat_map(|slice| slice.hash).collect();
        check_norm(self.manifest.norm, limits.norm_max)?;
        Ok(self)
    }

    /// Checks the header and the scales, and reads none of the values. The manifest has no norm and
    /// no hashes.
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
            if at.is_empty() { Ok(Vec::new()) } else { file.read_range(at).map(Cow::into_owned) }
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
