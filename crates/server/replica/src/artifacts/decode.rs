//! Decodes erasure-coded artifacts.
//!
//! Any k fragments are enough. Those on this disk are used first; the others are downloaded in
//! parallel. Each is verified by its digest, and so is the decoded file, which goes into the
//! cache. If this replica's own fragment is missing or corrupt, it is repaired from the decoded
//! file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_fragments::coding::{Coding, Layout};
use raftgrid_fragments::stripes::{EncodedFragment, StripesError, decode, rebuild};
use raftgrid_fragments::{FragmentReader, FragmentWriter};
use raftgrid_proto::v1::ArtifactRow;
use slog::{info, warn};

use crate::artifacts::encode::stripes_error;
use crate::artifacts::store::{ArtifactFiles, Artifacts, algorithm_of, digest_of, hedge_delay};
use crate::ports::{Attempt, CallError};

/// Fragments as files, with their numbers.
type FragmentFiles = Vec<(usize, FragmentReader)>;

/// Returns the digest of each fragment, from the receipts in the row.
fn fragment_digests(row: &ArtifactRow) -> BTreeMap<u32, [u8; 32]> {
    let known = row.receipts.iter();
    known.filter_map(|it| Some((it.fragment, it.digest.as_slice().try_into().ok()?))).collect()
}

pub(crate) fn fragment_digest(row: &ArtifactRow, fragment: u32) -> Result<[u8; 32], CallError> {
    let found = fragment_digests(row).get(&fragment).copied();
    found.ok_or_else(|| unknown_digest(row.artifact_id, fragment))
}

fn unknown_digest(artifact_id: u64, fragment: u32) -> CallError {
    CallError::Internal(format!("artifact {artifact_id} has no receipt for fragment {fragment}"))
}

impl Artifacts {
    /// Returns the whole artifact, from the cache or decoded into it. Blocks.
    pub(crate) fn open_decoded(
        &self,
        row: &ArtifactRow,
        coding: Coding,
    ) -> Result<FragmentReader, CallError> {
        let digest = digest_of(row)?;
        if let Some(reader) = self.cached(row) {
            return Ok(reader);
        }
        let _held = self.decode_locks.lock(&*self.clock, row.artifact_id);
        self.cached(row)
            .map_or_else(|| self.decode(row, Layout::new(coding, row.total_bytes), digest), Ok)
    }

    pub(super) fn cached(&self, row: &ArtifactRow) -> Option<FragmentReader> {
        let known = row.file_digest();
        let fits = |reader: &FragmentReader| known.is_empty() || known == reader.digest();
        self.files.cache().get(row.artifact_id).filter(fits)
    }

    fn decode(
        &self,
        row: &ArtifactRow,
        layout: Layout,
        digest: [u8; 32],
    ) -> Result<FragmentReader, CallError> {
        self.check_space_to_decode(row)?;
        let mut excluded: BTreeSet<usize> = BTreeSet::new();
        // After a wrong result, each of its fragments is left out in turn.
        let mut suspects: Option<Vec<usize>> = None;
        let (written, used) = loop {
            let suspect = suspects.as_ref().and_then(|suspects| suspects.last().copied());
            let sources = self.collect_fragments(
                row,
                layout,
                &excluded.iter().copied().chain(suspect).collect(),
            )?;
            let mut target = self.files.create()?.hashed_with(algorithm_of(row));
            match decode(layout, &sources, &mut target) {
                Ok(()) => {
                    let used: Vec<usize> = sources.iter().map(|(number, _)| *number).collect();
                    match target.finish(Some(row.total_bytes), Some(&digest)) {
                        Ok(_) => break (target, used),
                        // A fragment has valid checksums, but the wrong content. Most likely it is
                        // a file on this disk. But a sender may have encoded any of them wrongly.
                        Err(error) => {
                            let left =
                                suspects.get_or_insert_with(|| used.into_iter().rev().collect());
                            if suspect.is_some() {
                                left.pop();
                            }
                            if left.is_empty() {
                                return Err(CallError::Unavailable(format!(
                                    "artifact {}: {error}",
                                    row.artifact_id
                                )));
                            }
                            self.corrupt.note(row.artifact_id);
                        }
                    }
                }
                Err(StripesError::Source { source_number, cause }) => {
                    let fragment = sources[source_number].0;
                    warn!(self.logger, "fragment is corrupt; decoding without it";
                        "artifact" => row.artifact_id, "fragment" => fragment, "cause" => %cause);
                    // The fragments of other replicas were just verified, so the corrupt file is an
                    // old one on this disk.
                    self.corrupt.note(row.artifact_id);
                    excluded.insert(fragment);
                }
                Err(error) => return Err(stripes_error(error)),
            }
        };
        let whole = Arc::new(written.reader()?);
        let own = row
            .receipts
            .iter()
            .find(|receipt| receipt.node_id == self.node)
            .map(|receipt| receipt.fragment);
        if let Some(fragment) = own.filter(|fragment| !used.contains(&(*fragment as usize))) {
            self.repair_own(row, layout, fragment, &whole);
        }
        let reader = written.reader()?;
        self.files.cache().keep(written, row.artifact_id)?;
        Ok(reader)
    }

    /// If the disk is almost full, a large artifact is not decoded here. Another replica must serve
    /// it.
    pub(super) fn check_space_to_decode(&self, row: &ArtifactRow) -> Result<(), CallError> {
        let (low, free_bytes) = self.proposals.disk_space.latest();
        if low && row.total_bytes > free_bytes / 4 {
            self.files.cache().clear();
            return self.proposals.disk_space.check();
        }
        Ok(())
    }

    /// Replaces this replica's own fragment, which is missing or corrupt.
    fn repair_own(
        &self,
        row: &ArtifactRow,
        layout: Layout,
        fragment: u32,
        whole: &Arc<FragmentReader>,
    ) {
        let repaired = self.encode_fragment(row, layout, fragment, whole).and_then(|writer| {
            self.files
                .keep(writer, row.artifact_id, ArtifactFiles::from_row(row).number(fragment))
                .map_err(CallError::from)
        });
        match repaired {
            Ok(()) => {
                info!(
                    self.logger,
                    "fragment repaired";
                    "artifact" => row.artifact_id,
                    "fragment" => fragment
                );
            }
            Err(error) => {
                warn!(self.logger, "failed to repair a fragment";
                    "artifact" => row.artifact_id, "fragment" => fragment, "cause" => %error);
            }
        }
    }

    fn encode_fragment(
        &self,
        row: &ArtifactRow,
        layout: Layout,
        fragment: u32,
        whole: &Arc<FragmentReader>,
    ) -> Result<FragmentWriter, CallError> {
        let digest = fragment_digest(row, fragment)?;
        let mut writer = self.files.create()?.for_fragment(Some(&digest));
        EncodedFragment::new(whole.clone(), layout, fragment as usize)
            .write_to(&mut writer)
            .map_err(stripes_error)?;
        writer.finish(Some(layout.fragment_bytes()), Some(&digest))?;
        Ok(writer)
    }

    /// Rebuilds a fragment from the decoded artifact in the cache, or from k other fragments.
    /// Returns a finished file that is not stored under its name yet. Blocks.
    pub(crate) fn rebuild_fragment(
        &self,
        row: &ArtifactRow,
        coding: Coding,
        fragment: u32,
    ) -> Result<FragmentWriter, CallError> {
        let layout = Layout::new(coding, row.total_bytes);
        if let Some(whole) = self.files.cache().get(row.artifact_id) {
            if let Ok(writer) = self.encode_fragment(row, layout, fragment, &Arc::new(whole)) {
                return Ok(writer);
            }
            self.files.cache().forget(row.artifact_id);
        }
        let digest = fragment_digest(row, fragment)?;
        let mut excluded = BTreeSet::from([fragment as usize]);
        loop {
            let sources = self.collect_fragments(row, layout, &excluded)?;
            let mut target = self.files.create()?.for_fragment(Some(&digest));
            match rebuild(layout, &sources, fragment as usize, &mut target) {
                Ok(()) => {
                    target.finish(Some(layout.fragment_bytes()), Some(&digest))?;
                    return Ok(target);
                }
                Err(StripesError::Source { source_number, .. }) => {
                    self.corrupt.note(row.artifact_id);
                    excluded.insert(sources[source_number].0);
                }
                Err(error) => return Err(stripes_error(error)),
            }
        }
    }

    /// Returns the fragments on this disk whose footers match the row.
    fn own_fragments(
        &self,
        row: &ArtifactRow,
        layout: Layout,
        excluded: &BTreeSet<usize>,
    ) -> FragmentFiles {
        let mut own = Vec::new();
        for (fragment, digest) in fragment_digests(row) {
            if excluded.contains(&(fragment as usize)) {
                continue;
            }
            if let Ok(reader) = self
                .files
                .open_fragment(row.artifact_id, ArtifactFiles::from_row(row).number(fragment))
                && reader.digest() == digest
                && reader.total_bytes() == layout.fragment_bytes()
            {
                own.push((fragment as usize, reader));
            }
        }
        own
    }

    /// Returns k different fragments that are not in `excluded`. Downloads those that are not on
    /// this disk.
    fn collect_fragments(
        &self,
        row: &ArtifactRow,
        layout: Layout,
        excluded: &BTreeSet<usize>,
    ) -> Result<FragmentFiles, CallError> {
        let k = layout.coding().k();
        let mut have = self.own_fragments(row, layout, excluded);
        let mut left: Vec<(u64, u32)> = row
            .receipts
            .iter()
            .map(|receipt| (receipt.node_id, receipt.fragment))
            .filter(|(node, fragment)| {
                *node != self.node && !excluded.contains(&(*fragment as usize))
            })
            .collect();
        // Unresponsive peers are last. Data fragments come before parity, because they need no
        // computation.
        let unresponsive = self.unresponsive.list(self.clock.monotonic_ms());
        left.sort_by_key(|(node, fragment)| (unresponsive.contains(node), *fragment));
        while have.len() < k {
            let mut asked = BTreeMap::new();
            let mut nodes = Vec::new();
            for (node, fragment) in &left {
                let has = |(number, _): &(usize, FragmentReader)| *number == *fragment as usize;
                if !have.iter().any(has) && !asked.values().any(|other| other == fragment) {
                    asked.insert(*node, *fragment);
                    nodes.push(*node);
                }
            }
            if nodes.len() + have.len() < k {
                let id = row.artifact_id;
                let there = nodes.len() + have.len();
                return Err(CallError::Unavailable(format!(
                    "only {there} of the {k} fragments that artifact {id} needs can be read"
                )));
            }
            left.retain(|(node, _)| !asked.contains_key(node));
            have.extend(self.download_fragments(row, layout, &nodes, asked, k - have.len()));
        }
        have.truncate(k);
        Ok(have)
    }

    /// Downloads up to `wanted` fragments from `nodes`. `asked` contains the fragment of each node.
    fn download_fragments(
        &self,
        row: &ArtifactRow,
        layout: Layout,
        nodes: &[u64],
        asked: BTreeMap<u64, u32>,
        wanted: usize,
    ) -> FragmentFiles {
        let got: Arc<Mutex<FragmentFiles>> = Arc::default();
        let files = self.files.clone();
        let peers = self.peers.clone();
        let from = ArtifactFiles::from_row(row);
        let taken = got.clone();
        let digests = fragment_digests(row);
        let bytes = layout.fragment_bytes();
        let attempt: Attempt = Arc::new(move |node, steps| {
            let fragment = asked[&node];
            let digest =
                digests.get(&fragment).ok_or_else(|| unknown_digest(from.artifact_id, fragment))?;
            let mut writer = files.create()?.for_fragment(Some(digest));
            peers.get_fragment(node, from.artifact_id, from.number(fragment), &mut |data| {
                steps.advance()?;
                writer.write(data).map_err(CallError::from)
            })?;
            writer.finish(Some(bytes), Some(digest))?;
            let reader = writer.reader()?;
            taken.lock().push((fragment as usize, reader));
            Ok(())
        });
        for (node, outcome) in self.peers.run_hedged(nodes, wanted, hedge_delay(bytes), attempt) {
            // The caller checks whether enough fragments arrived. A peer that answers without a
            // fragment is not unresponsive.
            match outcome {
                Err(error @ (CallError::NotFound(_) | CallError::Internal(_))) => {
                    warn!(
                        self.logger,
                        "peer does not have its fragment";
                        "peer" => node,
                        "artifact" => row.artifact_id,
                        "cause" => %error
                    );
                }
                outcome => {
                    let _ = self.note_outcome(node, row.artifact_id, outcome);
                }
            }
        }
        let mut got = got.lock();
        got.drain(..).collect()
    }
}
