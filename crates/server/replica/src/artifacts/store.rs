//! Stores artifacts on several replicas and opens them.
//!
//! A large artifact is erasure-coded (`encode`, `decode`). A small one is stored as plain copies
//! (`copies`). This module chooses between them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_fragments::coding::{CODE_PLAIN_COPIES, Coding};
use raftgrid_fragments::{FragmentReader, FragmentStore, file_number};
use raftgrid_os::clock::Clock;
use raftgrid_os::digest::Algorithm;
use raftgrid_proto::v1::{
    ArtifactRow, ArtifactState, BeginArtifact, ChunkUse, Command, Command_oneof_kind, CommandProof,
    DeleteArtifact, Outcome, Receipt,
};
use raftgrid_raft_driver::RaftHandle;
use raftgrid_state_machine::{Code, precondition, views};
use slog::{Logger, warn};

use crate::artifacts::corrupt::CorruptFiles;
use crate::artifacts::decode_locks::DecodeLocks;
use crate::artifacts::unresponsive::UnresponsivePeers;
use crate::limits::{
    HEDGE_AFTER_MS, HEDGE_BYTES_PER_MS, PREPARATION_WAIT_MS, UPLOAD_BYTES_PER_MS, UPLOAD_EXPIRES_MS,
};
use crate::log::proposals::Proposals;
use crate::log::quota::{self, ArtifactSettings};
use crate::log::views::Views;
use crate::ports::{CallError, Peers};

/// The files of an artifact, on all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ArtifactFiles {
    pub artifact_id: u64,
    /// Increases when the artifact is encoded again, so that new files never have the name of old
    /// ones.
    pub generation: u64,
}

impl ArtifactFiles {
    pub(crate) fn from_row(row: &ArtifactRow) -> Self {
        Self { artifact_id: row.artifact_id, generation: row.generation }
    }

    /// Returns the number in the name of the fragment's file.
    pub(crate) fn number(self, fragment: u32) -> u64 {
        file_number(self.generation, fragment)
    }
}

/// Result of the command `BeginArtifact`.
pub(crate) enum BeginOutcome {
    /// Id of a new artifact. No replica has bytes of it yet.
    New(u64),
    /// Id of the committed artifact that has the same name and content.
    Committed(u64),
}

impl BeginOutcome {
    /// The artifact that the caller commits. One that is committed already needs no new receipts.
    pub(crate) fn placed(&self, digest: [u8; 32], total_bytes: u64) -> PlacedArtifact {
        let (Self::New(artifact_id) | Self::Committed(artifact_id)) = *self;
        PlacedArtifact { artifact_id, digest, total_bytes, receipts: Vec::new() }
    }
}

/// What a replica needs to store and read artifacts.
pub(crate) struct Artifacts {
    /// Id of this replica.
    pub node: u64,
    /// Files on this disk.
    pub files: FragmentStore,
    pub peers: Arc<dyn Peers>,
    /// For the configuration, which decides the placement.
    pub handle: RaftHandle,
    pub views: Arc<dyn Views>,
    pub proposals: Arc<Proposals>,
    pub clock: Arc<dyn Clock>,
    pub unresponsive: UnresponsivePeers,
    /// Artifacts whose files on this disk were found to be corrupt.
    pub corrupt: CorruptFiles,
    pub decode_locks: DecodeLocks,
    /// Held while a committed artifact is moved or encoded again.
    pub rereplication_lock: Mutex<()>,
    pub settings: ArtifactSettings,
    pub logger: Logger,
}

/// Properties of a new artifact. See `BeginArtifact`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Description {
    /// May be empty.
    pub name: String,
    /// "bundle", "model", "state", "gradient", "update", "checkpoint", "file" or "value".
    pub kind: String,
    /// Of its digest.
    pub algorithm: Algorithm,
    /// Job that the artifact belongs to. May be empty.
    pub job_id: String,
    /// User or service that pays for the bytes.
    pub principal: String,
    /// The sender's token, if a client chose the artifact's name and kind.
    pub proof: Option<CommandProof>,
    /// As in `Caller`.
    pub confined: bool,
    /// Whether other content under the same name becomes the next version. Otherwise it is refused.
    pub versioned: bool,
    /// Number of versions to keep, or 0 for all.
    pub keep: u32,
    /// Whether the principal's limit does not apply. Results of a round are exempt, because only
    /// the commit of the round frees its inputs.
    pub unbudgeted: bool,
    /// Bytes of other artifacts that travel before this one is committed. It expires that much
    /// later.
    pub waits_for_bytes: u64,
    /// Set for a chunk of a tree.
    pub chunk: Option<ChunkUse>,
}

/// An artifact whose bytes are durable. The command that commits it carries these fields.
#[derive(Clone, Debug)]
pub(crate) struct PlacedArtifact {
    pub artifact_id: u64,
    pub digest: [u8; 32],
    pub total_bytes: u64,
    /// One for each fragment or copy.
    pub receipts: Vec<Receipt>,
}

impl Artifacts {
    /// Checks the principal's limit. Returns how many more bytes each of `nodes` accepts.
    pub(super) fn check_budget(
        &self,
        description: &Description,
        total_bytes: u64,
        nodes: &[u64],
    ) -> Result<BTreeMap<u64, u64>, CallError> {
        let (rows, _) = self.views.view();
        if !description.unbudgeted {
            self.settings.check_principal(rows.as_ref(), &description.principal, total_bytes)?;
        }
        quota::bytes_left(rows.as_ref(), nodes)
    }

    /// Returns the voters that are not about to leave. Copies on leaving voters would not count.
    fn without_leaving(&self, voters: &[u64]) -> Result<Vec<u64>, CallError> {
        let (rows, _) = self.views.view();
        let members = views::members(rows.as_ref())?;
        let is_leaving =
            |node: &u64| members.iter().any(|member| member.node_id == *node && member.leaving);
        Ok(voters.iter().copied().filter(|node| !is_leaving(node)).collect())
    }

    pub(crate) fn staying_voters(&self) -> Result<Vec<u64>, CallError> {
        self.without_leaving(&self.handle.status().conf.voters)
    }

    /// Returns the replicas that are to store artifacts: the staying voters. A single voter is
    /// joined by a learner that is up, which so has a full copy.
    pub(crate) fn keepers(&self) -> Result<Vec<u64>, CallError> {
        let status = self.handle.status();
        let mut keepers = status.conf.voters.clone();
        if keepers.len() == 1 {
            let own = status.learner.then_some(self.node);
            keepers.extend(own.or(status.caught_up.first().copied()));
        }
        self.without_leaving(&keepers)
    }

    /// Deletes an artifact that was begun and is not needed, unless a command has committed it. If
    /// the deletion is lost, the artifact expires.
    pub(crate) fn abandon(&self, artifact_id: u64) {
        let delete = DeleteArtifact { artifact_id, ..Default::default() };
        let mut command = Command::new();
        command.preconditions.push(precondition::artifact(artifact_id, Some(artifact_id)));
        command.kind = Some(Command_oneof_kind::delete_artifact(delete));
        let _ = self.proposals.propose_one(command);
    }

    /// Begins an artifact that gets files. Blocks.
    pub(crate) fn begin(
        &self,
        description: &Description,
        total_bytes: u64,
        digest: [u8; 32],
        placement: &[u64],
        coding: Coding,
    ) -> Result<BeginOutcome, CallError> {
        let mut begin = BeginArtifact::new();
        match description.algorithm {
            Algorithm::Sha256 => begin.set_digest(digest.to_vec()),
            Algorithm::Blake3 => begin.set_blake3(digest.to_vec()),
        }
        begin.set_placement(placement.to_vec());
        begin.set_code_id(coding.code_id());
        self.propose_begin(description, total_bytes, begin)
    }

    /// Begins a model or state that has neither files nor a digest, and returns its id. Blocks.
    pub(crate) fn begin_derived(
        &self,
        description: &Description,
        total_bytes: u64,
    ) -> Result<u64, CallError> {
        let begin = BeginArtifact { derived: true, ..BeginArtifact::default() };
        let (BeginOutcome::New(artifact_id) | BeginOutcome::Committed(artifact_id)) =
            self.propose_begin(description, total_bytes, begin)?;
        Ok(artifact_id)
    }

    fn propose_begin(
        &self,
        description: &Description,
        total_bytes: u64,
        mut begin: BeginArtifact,
    ) -> Result<BeginOutcome, CallError> {
        begin.set_name(description.name.clone());
        begin.set_kind(description.kind.clone());
        begin.set_job_id(description.job_id.clone());
        begin.set_total_bytes(total_bytes);
        let (rows, _) = self.views.view();
        let cluster_time = views::meta(rows.as_ref())?.cluster_time_ms;
        begin.set_expires_ms(expires_ms(
            cluster_time,
            self.clock.wall_ms(),
            total_bytes + description.waits_for_bytes,
        ));
        begin.set_versioned(description.versioned);
        begin.set_keep(description.keep);
        begin.chunk = description.chunk.clone().into();
        if !description.unbudgeted {
            begin.set_principal_bytes_max(self.settings.principal_bytes_max);
        }
        let mut command = Command::new();
        command.set_principal(description.principal.clone());
        command.proof = description.proof.clone().into();
        command.confined = description.confined;
        command.kind = Some(Command_oneof_kind::begin_artifact(begin));
        let reply = self.proposals.propose_one(command)?;
        match reply.outcome {
            Outcome::OK if reply.number != 0 => Ok(BeginOutcome::New(reply.number)),
            Outcome::EXISTING if reply.number != 0 => Ok(BeginOutcome::Committed(reply.number)),
            Outcome::EXHAUSTED => Err(CallError::Full(reply.message)),
            Outcome::ALREADY_EXISTS => Err(CallError::AlreadyExists(reply.message)),
            Outcome::OTHER_GROUP => Err(CallError::OtherGroup(reply.message)),
            Outcome::TOKEN_INVALID => Err(CallError::TokenInvalid(reply.message)),
            Outcome::STALE_LEASE => Err(CallError::StaleLease(reply.message)),
            Outcome::NOT_FOUND if description.chunk.is_some() => {
                Err(CallError::NotFound(reply.message))
            }
            Outcome::INVALID if description.chunk.is_some() => {
                Err(CallError::Invalid(reply.message))
            }
            _ => Err(CallError::Precondition(reply.message)),
        }
    }

    /// Fails with `Busy` if another thread decodes or derives the artifact, and takes long. Call it
    /// before opening one for a client: otherwise its readers would occupy all threads for
    /// transfers. Blocks.
    pub(crate) fn wait_for_preparation(&self, row: &ArtifactRow) -> Result<(), CallError> {
        let locked = if row.has_lineage() { row.get_lineage().next_model } else { row.artifact_id };
        if self.decode_locks.wait_for_release(
            &*self.clock,
            locked,
            Duration::from_millis(PREPARATION_WAIT_MS),
        ) {
            return Ok(());
        }
        Err(CallError::Busy(format!(
            "artifact {} is being prepared for another reader; try again",
            row.artifact_id
        )))
    }

    /// Opens a committed artifact. Downloads, decodes or derives it if it is not on this disk.
    /// Blocks.
    pub(crate) fn open(self: &Arc<Self>, row: &ArtifactRow) -> Result<FragmentReader, CallError> {
        self.with_current_row(row, &|row| match coding_of(row)? {
            Some(coding) => self.open_decoded(row, coding),
            None if row.has_lineage() => self.open_derived(row),
            None => self.open_copy(row),
        })
    }

    /// Downloads or decodes a committed artifact again, and replaces the file on this disk. Blocks.
    pub(crate) fn fetch(self: &Arc<Self>, row: &ArtifactRow) -> Result<FragmentReader, CallError> {
        self.with_current_row(row, &|row| match coding_of(row)? {
            Some(coding) => {
                self.files.cache().forget(row.artifact_id);
                self.open_decoded(row, coding)
            }
            None if row.has_lineage() => {
                self.files.cache().forget(row.artifact_id);
                self.open_derived(row)
            }
            None => self.download_copy(row),
        })
    }

    /// Calls `read`. If that fails because the artifact was encoded again since `row` was read,
    /// calls it again with the current row.
    fn with_current_row<T>(
        &self,
        row: &ArtifactRow,
        read: &dyn Fn(&ArtifactRow) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        read(row).or_else(|error| match self.committed(row.artifact_id) {
            Ok(newer) if newer.generation != row.generation => read(&newer),
            _ => Err(error),
        })
    }

    /// Remembers whether the peer is responsive. Returns `outcome`.
    pub(crate) fn note_outcome(
        &self,
        node: u64,
        artifact_id: u64,
        outcome: Result<(), CallError>,
    ) -> Result<(), CallError> {
        match &outcome {
            Ok(()) => self.unresponsive.forget(node),
            Err(error) => {
                self.unresponsive.note(node, self.clock.monotonic_ms());
                warn!(
                    self.logger,
                    "failed to send or receive a fragment";
                    "peer" => node,
                    "artifact" => artifact_id,
                    "cause" => %error
                );
            }
        }
        outcome
    }

    /// Returns the row of a committed artifact.
    pub(crate) fn committed(&self, artifact_id: u64) -> Result<ArtifactRow, CallError> {
        let (rows, _) = self.views.view();
        match views::artifact_row(rows.as_ref(), artifact_id)? {
            Some(row) if row.state == ArtifactState::ARTIFACT_COMMITTED => Ok(row),
            _ => Err(CallError::NotFound(format!("artifact {artifact_id} does not exist"))),
        }
    }
}

pub(crate) fn digest_of(row: &ArtifactRow) -> Result<[u8; 32], CallError> {
    let digest = row.file_digest().try_into();
    digest.map_err(|_| {
        CallError::Internal(format!("artifact {} has no digest in its row", row.artifact_id))
    })
}

/// Returns which hash the files of the artifact have.
pub(crate) fn algorithm_of(row: &ArtifactRow) -> Algorithm {
    if row.is_hashed_with_blake3() { Algorithm::Blake3 } else { Algorithm::Sha256 }
}

/// Returns the erasure code of the artifact, or `None` for plain copies.
pub(crate) fn coding_of(row: &ArtifactRow) -> Result<Option<Coding>, CallError> {
    if row.code_id == CODE_PLAIN_COPIES {
        return Ok(None);
    }
    let fragments = Code::from_id(row.code_id).map_or(0, Code::fragments);
    let coding = Coding::from_code_id(row.code_id, fragments);
    coding
        .map(Some)
        .map_err(|error| CallError::Internal(format!("artifact {}: {error}", row.artifact_id)))
}

/// Returns when an unfinished upload expires, in cluster time. Uses the wall clock if it is ahead:
/// the rows of this replica may be old, or have no cluster time yet in a new cluster. An upload
/// that expires too late only keeps its files longer. One that expires too early fails.
fn expires_ms(cluster_time_ms: u64, wall_ms: u64, total_bytes: u64) -> u64 {
    cluster_time_ms
        .max(wall_ms)
        .saturating_add(UPLOAD_EXPIRES_MS + total_bytes / UPLOAD_BYTES_PER_MS)
}

/// Returns how long a peer may make no progress before the next peer is tried as well. Grows with
/// the size, because the peer syncs the bytes before it answers.
pub(crate) fn hedge_delay(total_bytes: u64) -> Duration {
    Duration::from_millis(HEDGE_AFTER_MS + total_bytes / HEDGE_BYTES_PER_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_does_not_expire_at_once_on_a_replica_without_cluster_time() {
        let wall = 1_700_000_000_000;
        assert_eq!(expires_ms(0, wall, 100), wall + UPLOAD_EXPIRES_MS);
        assert!(
            expires_ms(0, wall, 4 << 30) >= wall + UPLOAD_EXPIRES_MS + 16_384_000,
            "at 256 KiB/s"
        );
        assert_eq!(
            expires_ms(wall + 5, wall, 100),
            wall + 5 + UPLOAD_EXPIRES_MS,
            "cluster time is used if it is ahead"
        );
    }
}
