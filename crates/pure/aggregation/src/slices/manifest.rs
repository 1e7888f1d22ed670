//! A manifest that fits its model. A holder may send any bytes, so the sum takes only this type.

use std::ops::Deref;

use raftgrid_proto::v1::SliceManifest;

use super::hashes::has_hashes;
use super::pieces::SliceError;
use super::slicing::Slicing;
use crate::validation::ValidationLimits;

/// Has an entry for each tensor and each slice. Its size and its norm are within their limits.
#[derive(Clone, Debug)]
pub struct CheckedManifest(SliceManifest);

impl CheckedManifest {
    /// Fails unless the manifest can belong to a valid gradient of this model.
    pub fn new(
        manifest: SliceManifest,
        slicing: &Slicing,
        limits: &ValidationLimits,
    ) -> Result<Self, SliceError> {
        // The pattern is exhaustive, so that a new field needs its check.
        let SliceManifest {
            tensors,
            hashes,
            norm,
            total_bytes: bytes,
            unknown_fields: _,
            cached_size: _,
        } = &manifest;
        let is_valid = tensors.len() == slicing.model().tensors().len()
            && has_hashes(hashes, slicing.count())
            && (0.0..=limits.norm_max.unwrap_or(f64::INFINITY)).contains(norm)
            && *bytes <= limits.bytes_max;
        if is_valid { Ok(Self(manifest)) } else { Err(SliceError::Manifest) }
    }
}

impl Deref for CheckedManifest {
    type Target = SliceManifest;

    fn deref(&self) -> &SliceManifest {
        &self.0
    }
}
