//! Chooses the replicas and the code of a new artifact, and stores it there.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftgrid_fragments::coding::{Coding, Layout};
use raftgrid_fragments::{FragmentWriter, placement};
use raftgrid_state_machine::SHARD_STATE_KIND;
use raftgrid_state_machine::limits::PLACEMENT_MAX;

use crate::artifacts::encode::EncodeOutcome;
use crate::artifacts::priority::Priority;
use crate::artifacts::store::{
    ArtifactFiles, Artifacts, BeginOutcome, Description, PlacedArtifact,
};
use crate::ports::CallError;

/// Where a new artifact can go.
struct Choice {
    /// `None` for plain copies.
    coding: Option<Coding>,
    /// The replicas with space. The first `live` of them have answered lately.
    candidates: Vec<u64>,
    live: usize,
    /// How many plain copies make it durable.
    copy_count: usize,
}

impl Artifacts {
    /// Begins an artifact and makes it durable on as many replicas as the cluster needs to survive
    /// its number of failures. Encodes it over the live voters, or stores plain copies if the
    /// artifact is small or too few voters are live. `written` must be finished. Blocks.
    pub(crate) fn place(
        &self,
        description: &Description,
        written: FragmentWriter,
        digest: [u8; 32],
    ) -> Result<PlacedArtifact, CallError> {
        let total_bytes = written.total_bytes();
        let nodes = placement::candidates(self.node, &self.keepers()?, placement_salt(&digest));
        let mut failed: BTreeSet<u64> = BTreeSet::new();
        loop {
            let Choice { coding, candidates, live, copy_count } =
                self.choose(description, total_bytes, &nodes, &failed)?;
            let Some(coding) = coding else {
                return self.place_copies(description, written, digest, &candidates, copy_count);
            };
            let layout = Layout::new(coding, total_bytes);
            let placement = &candidates[..coding.fragments()];
            let begun = self.begin(description, total_bytes, digest, placement, coding)?;
            let BeginOutcome::New(artifact_id) = begun else {
                return Ok(begun.placed(digest, total_bytes));
            };
            let whole = Arc::new(written.reader()?);
            let files = ArtifactFiles { artifact_id, generation: 0 };
            let priority = Priority::of(self, description, total_bytes);
            match self.encode(&whole, layout, files, &candidates[..live], priority)? {
                EncodeOutcome::Complete(receipts) => {
                    // A reader on this replica then needs no fragments of other replicas. The state
                    // of a shard is read only if its trainer is lost, and a chunk as fragments.
                    if description.kind != SHARD_STATE_KIND && description.chunk.is_none() {
                        self.files.cache().keep(written, artifact_id)?;
                    }
                    return Ok(PlacedArtifact { artifact_id, digest, total_bytes, receipts });
                }
                EncodeOutcome::Incomplete(refused) => {
                    // The next attempt uses fewer replicas, and plain copies in the end. If the
                    // deletion is lost, the artifact expires.
                    failed.extend(refused);
                    self.abandon(artifact_id);
                }
            }
        }
    }

    /// Returns the code of a chunk, and the replica of each fragment. It prefers none, and the same
    /// chunk gets the same ones again, so a repeated upload finds its fragments.
    pub(super) fn place_for_writer(
        &self,
        description: &Description,
        total_bytes: u64,
        digest: [u8; 32],
    ) -> Result<(Coding, Vec<u64>), CallError> {
        let nodes = placement::candidates(0, &self.keepers()?, placement_salt(&digest));
        let Choice { coding, mut candidates, live, copy_count } =
            self.choose(description, total_bytes, &nodes, &BTreeSet::new())?;
        let copies = copy_count.max(placement::copies_wanted(live));
        let coding = coding.unwrap_or(Coding::copies(copies - 1));
        if candidates.len() < coding.fragments() {
            return Err(CallError::Unavailable("too few replicas can store a chunk".to_owned()));
        }
        candidates.truncate(coding.fragments());
        Ok((coding, candidates))
    }

    /// Chooses among `nodes`, and avoids those that have `failed`.
    fn choose(
        &self,
        description: &Description,
        total_bytes: u64,
        nodes: &[u64],
        failed: &BTreeSet<u64>,
    ) -> Result<Choice, CallError> {
        let status = self.handle.status();
        let failures = placement::failures_survived(status.conf.voters.len());
        // The copy of a learner is no substitute for that of a voter.
        let is_learner = status.learner && nodes.contains(&self.node);
        let copy_count = placement::copies(status.conf.voters.len()) + usize::from(is_learner);
        let budgets = self.check_budget(description, total_bytes, nodes)?;
        let mut full: BTreeSet<u64> = BTreeSet::new();
        loop {
            let (candidates, live) = self.rank_candidates(nodes, &full, failed);
            let coding = Some(Coding::choose(live, failures, total_bytes))
                .filter(|coding| !coding.is_copies() && self.settings.coded);
            let bytes_each = coding.map_or(total_bytes, |it| it.fragment_bytes(total_bytes));
            let before = full.len();
            let lacks_space =
                |node: &&u64| budgets.get(*node).is_some_and(|budget| *budget < bytes_each);
            full.extend(candidates.iter().filter(lacks_space));
            if full.len() == before {
                return Ok(Choice { coding, candidates, live, copy_count });
            }
            let others = nodes.len() - full.len();
            if others < copy_count {
                return Err(too_few_with_space(&full, others, bytes_each));
            }
        }
    }

    /// Returns the replicas that have space, live ones first, and how many of these to use.
    fn rank_candidates(
        &self,
        nodes: &[u64],
        full: &BTreeSet<u64>,
        failed: &BTreeSet<u64>,
    ) -> (Vec<u64>, usize) {
        let mut avoided = self.unresponsive.list(self.clock.monotonic_ms());
        avoided.extend(failed);
        let mut candidates: Vec<u64> =
            nodes.iter().copied().filter(|node| !full.contains(node)).collect();
        candidates.sort_by_key(|node| avoided.contains(node));
        let live =
            candidates.iter().filter(|node| !avoided.contains(node)).count().min(PLACEMENT_MAX);
        (candidates, live)
    }
}

fn too_few_with_space(full: &BTreeSet<u64>, others: usize, bytes_each: u64) -> CallError {
    CallError::Full(format!(
        "replicas {full:?} have no space for {bytes_each} bytes, and {others} others are too few; \
         delete some artifacts, or raise artifacts.bytes_max"
    ))
}

/// Returns a number that differs between artifacts, so that they are spread over the replicas.
fn placement_salt(digest: &[u8; 32]) -> u64 {
    u64::from_le_bytes([digest[0], digest[1], digest[2], digest[3], 0, 0, 0, 0])
}
