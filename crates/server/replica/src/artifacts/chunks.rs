//! Lets a writer store a chunk by itself. One replica chooses the places, and each of them receives
//! its fragment and proposes its own receipt.

use std::sync::Arc;

use raftgrid_crashpoint::{Point, reach};
use raftgrid_fragments::FragmentWriter;
use raftgrid_os::digest::Algorithm;
use raftgrid_proto::checkpoints::CHUNK_KIND;
use raftgrid_proto::v1::{
    AddFragment, ArtifactRow, ArtifactState, BeginChunkRequest, BeginChunkResponse,
    Command_oneof_kind, CommandReply, FragmentPlace, Outcome, Receipt,
};
use raftgrid_state_machine::{TREES, views};

use crate::artifacts::copies::{COPY, copy_receipt};
use crate::artifacts::encode::fragment_receipt;
use crate::artifacts::store::{ArtifactFiles, Artifacts, BeginOutcome, Description, coding_of};
use crate::ports::{CallError, Callback, Caller, Commands, Upload, Uploaded};

impl Artifacts {
    /// See `DataPlane::begin_chunk`. Blocks.
    pub(crate) fn begin_chunk(
        &self,
        caller: &Caller,
        request: &BeginChunkRequest,
    ) -> Result<BeginChunkResponse, CallError> {
        self.check_has_trees()?;
        let digest = request.blake3.as_slice().try_into();
        let digest = digest.map_err(|_| CallError::Invalid("blake3: must have 32 bytes".into()))?;
        let description = Description {
            kind: CHUNK_KIND.to_owned(),
            algorithm: Algorithm::Blake3,
            principal: caller.principal.clone(),
            proof: caller.proof.clone(),
            confined: caller.confined,
            chunk: Some(request.get_chunk().clone()),
            ..Description::default()
        };
        let (coding, placement) =
            self.place_for_writer(&description, request.total_bytes, digest)?;
        let artifact_id =
            match self.begin(&description, request.total_bytes, digest, &placement, coding)? {
                BeginOutcome::New(artifact_id) => artifact_id,
                BeginOutcome::Committed(artifact_id) => {
                    let stored = BeginChunkResponse { artifact_id, ..Default::default() };
                    return Ok(BeginChunkResponse { is_stored: true, ..stored });
                }
            };
        let (rows, _) = self.views.view();
        // A follower may not have the row yet. It then names fragments that exist already.
        let receipts =
            views::artifact_row(rows.as_ref(), artifact_id)?.unwrap_or_default().receipts;
        let members = views::members(rows.as_ref())?;
        let missing = (0..).zip(placement).filter(|(_, node)| !has_receipt(&receipts, *node));
        let place = |(fragment, node)| FragmentPlace {
            fragment: if coding.is_copies() { COPY } else { fragment },
            address: views::client_address(&members, node),
            ..FragmentPlace::default()
        };
        Ok(BeginChunkResponse {
            artifact_id,
            code_id: coding.code_id(),
            fragments: coding.fragments() as u32,
            missing: missing.map(place).collect(),
            ..BeginChunkResponse::default()
        })
    }

    /// Makes a writer wait for the end of an upgrade.
    fn check_has_trees(&self) -> Result<(), CallError> {
        let (rows, _) = self.views.view();
        if views::meta(rows.as_ref())?.cluster_version < TREES {
            let why = "folders can be stored only when all replicas are upgraded";
            return Err(CallError::Unavailable(why.to_owned()));
        }
        Ok(())
    }
}

fn has_receipt(receipts: &[Receipt], node: u64) -> bool {
    receipts.iter().any(|receipt| receipt.node_id == node)
}

/// This replica's fragment of a chunk, while its writer sends it.
pub(crate) struct FragmentUpload {
    artifacts: Arc<Artifacts>,
    row: ArtifactRow,
    /// `None` for a plain copy.
    fragment: Option<u32>,
    total_bytes: u64,
    writer: FragmentWriter,
}

impl FragmentUpload {
    /// The replica must have applied the beginning of the chunk.
    pub(crate) fn begin(
        artifacts: &Arc<Artifacts>,
        caller: &Caller,
        artifact_id: u64,
        total_bytes: Option<u64>,
    ) -> Result<Self, CallError> {
        artifacts.proposals.disk_space.check()?;
        let row = awaiting_row(artifacts, artifact_id)?;
        if caller.confined && caller.principal != row.principal {
            return Err(CallError::OtherGroup(format!("chunk {artifact_id} has another writer")));
        }
        let coding = coding_of(&row)?;
        let expected = coding.map_or(row.total_bytes, |it| it.fragment_bytes(row.total_bytes));
        if total_bytes != Some(expected) {
            return Err(CallError::Invalid(format!("total_bytes: must be {expected}")));
        }
        let place = row.placement.iter().position(|node| *node == artifacts.node);
        let writer = artifacts.files.create_to_keep(expected)?;
        Ok(Self {
            artifacts: artifacts.clone(),
            fragment: coding.and(place).map(|place| place as u32),
            writer: match coding {
                Some(_) => writer.for_fragment(None),
                None => writer.hashed_with(Algorithm::Blake3),
            },
            total_bytes: expected,
            row,
        })
    }

    /// Makes the fragment durable. Blocks.
    fn keep(self) -> Result<Receipt, CallError> {
        let Self { artifacts, row, fragment, total_bytes, mut writer } = self;
        let known = fragment.is_none().then_some(row.blake3.as_slice());
        let digest = writer.finish(Some(total_bytes), known)?;
        // Another stream may have brought it since, and a file with a receipt must not change.
        awaiting_row(&artifacts, row.artifact_id)?;
        let number = ArtifactFiles::from_row(&row).number(fragment.unwrap_or(COPY));
        artifacts.files.keep(writer, row.artifact_id, number)?;
        reach(Point::PeerFragmentKept);
        Ok(match fragment {
            Some(fragment) => fragment_receipt(artifacts.node, fragment, digest, total_bytes),
            None => copy_receipt(artifacts.node, digest),
        })
    }
}

/// Returns the row of a chunk that lacks the fragment of this replica.
fn awaiting_row(artifacts: &Artifacts, artifact_id: u64) -> Result<ArtifactRow, CallError> {
    let awaits = |row: &ArtifactRow| {
        row.has_chunk()
            && row.state == ArtifactState::ARTIFACT_BEGUN
            && row.placement.contains(&artifacts.node)
            && !has_receipt(&row.receipts, artifacts.node)
    };
    let row = views::artifact_row(artifacts.views.view().0.as_ref(), artifact_id)?;
    row.filter(awaits).ok_or_else(|| {
        CallError::Precondition(format!("chunk {artifact_id} needs no fragment on this replica"))
    })
}

impl Upload for FragmentUpload {
    fn write(&mut self, data: &[u8]) -> Result<(), CallError> {
        Ok(self.writer.write(data)?)
    }

    fn finish(self: Box<Self>, _: Option<Vec<u8>>, done: Callback<Uploaded>) {
        let artifact_id = self.row.artifact_id;
        let proposals = self.artifacts.proposals.clone();
        let receipt = match self.keep() {
            Ok(receipt) => Some(receipt).into(),
            Err(error) => return done(Err(error)),
        };
        let add = AddFragment { artifact_id, receipt, ..AddFragment::default() };
        let command = Caller::default().command("", Command_oneof_kind::add_fragment(add));
        let answer = move |replies: Result<Vec<_>, CallError>| {
            let reply: CommandReply = replies?.pop().ok_or(CallError::Unknown)?;
            match reply.outcome {
                Outcome::OK => Ok(Uploaded::Fragment { is_chunk_stored: reply.number != 0 }),
                _ => Err(CallError::Precondition(reply.message)),
            }
        };
        proposals.propose(vec![command], Box::new(move |replies| done(answer(replies))));
    }
}
