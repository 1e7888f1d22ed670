//! Receives uploads. An upload is written to a file on this disk and verified. Then it becomes an
//! artifact, the value of a key, a gradient or the initial model of a job.
//!
//! The steps after the last byte run on the pool `uploads`, not on the caller's thread. An upload
//! that waits for a change of some rows holds a permit of the pool's queue, but no thread.

use std::sync::Arc;

use raftgrid_crashpoint::{Point, reach};
use raftgrid_fragments::{FragmentError, FragmentWriter};
use raftgrid_os::digest::{Algorithm, Hasher};
use raftgrid_proto::limits::MODEL_BYTES_MAX;
use raftgrid_proto::v1::{
    Ack, AckOutcome, Command_oneof_kind, CommandReply, CommitArtifact, FailJob, JobPhase, JobRow,
    Outcome,
};
use raftgrid_state_machine::precondition;

use crate::artifacts::sources::FinishedFile;
use crate::artifacts::store::{Artifacts, Description};
use crate::log::proposals::Proposals;
use crate::log::waits::Waits;
use crate::ports::{
    ArtifactMeta, CallError, Callback, Caller, Purpose, SliceClient, Upload, Uploaded,
};
use crate::timer::Timer;
use crate::training::acks::refusal;
use crate::training::gradients::Gradient;
use crate::training::initial_model::InitialModel;
use crate::training::models::Models;
use crate::training::space_refusals::SpaceRefusals;

#[derive(Clone)]
pub(crate) struct Uploads {
    pub artifacts: Arc<Artifacts>,
    /// Models that gradients are checked against.
    pub models: Arc<Models>,
    pub proposals: Arc<Proposals>,
    pub space_refusals: Arc<SpaceRefusals>,
    pub workers: Arc<dyn SliceClient>,
    pub waits: Waits,
    pub timer: Timer,
}

impl Uploads {
    /// Starts an upload. See `ports::DataPlane`.
    pub(crate) fn begin(
        &self,
        caller: &Caller,
        purpose: Purpose,
        total_bytes: Option<u64>,
        digest: Option<Vec<u8>>,
    ) -> Result<Box<dyn Upload>, CallError> {
        let tensors = !matches!(purpose, Purpose::Artifact(_) | Purpose::Value);
        if tensors && total_bytes.is_some_and(|total| total > MODEL_BYTES_MAX) {
            return Err(CallError::Invalid(format!("total_bytes: the limit is {MODEL_BYTES_MAX}")));
        }
        self.proposals.disk_space.check()?;
        if self.artifacts.settings.principal_bytes_max != 0 {
            let (rows, _) = self.artifacts.views.view();
            self.artifacts.settings.check_principal(
                rows.as_ref(),
                &caller.principal,
                total_bytes.unwrap_or(0),
            )?;
        }
        let algorithm = algorithm_for(&purpose);
        let writer = self.artifacts.files.create()?.hashed_with(algorithm);
        let sha256 = (algorithm == Algorithm::Blake3 && digest.is_some()).then(Hasher::sha256);
        Ok(Box::new(PendingUpload {
            uploads: self.clone(),
            caller: caller.clone(),
            purpose,
            total_bytes,
            digest,
            sha256,
            writer,
        }))
    }

    /// Proposes one command and returns its reply. Blocks.
    pub(crate) fn propose(
        &self,
        caller: &Caller,
        kind: Command_oneof_kind,
    ) -> Result<CommandReply, CallError> {
        self.proposals.propose_one(caller.command("", kind))
    }

    /// Fails a job because of its model, and returns the answer to the upload. Blocks.
    pub(crate) fn fail_job(&self, job: &JobRow, reason: String) -> Result<Ack, CallError> {
        let job_id = job.get_job().job_id.clone();
        let fail = FailJob {
            job_id,
            phase: JobPhase::JOB_FAILED,
            reason: reason.clone(),
            ..FailJob::default()
        };
        let mut command = Caller::default().command("", Command_oneof_kind::fail_job(fail));
        command.preconditions.push(precondition::job_phase(job.sequence, Some(job)));
        self.proposals.propose_one(command)?;
        Ok(refusal(AckOutcome::ACK_REJECTED, reason))
    }

    fn finish_value(&self, caller: Caller, file: FinishedFile) -> Result<Uploaded, CallError> {
        let Caller { principal, proof, .. } = caller;
        let description =
            Description { kind: "value".to_owned(), principal, proof, ..Description::default() };
        let placed = self.artifacts.place(&description, file.writer, file.digest)?;
        Ok(Uploaded::Value {
            artifact_id: placed.artifact_id,
            receipts: placed.receipts,
            digest: placed.digest,
        })
    }

    fn finish_artifact(
        &self,
        caller: &Caller,
        meta: ArtifactMeta,
        file: FinishedFile,
    ) -> Result<Uploaded, CallError> {
        let digest = file.digest;
        let description = Description {
            name: meta.name,
            kind: meta.kind,
            algorithm: if meta.blake3.is_some() { Algorithm::Blake3 } else { Algorithm::Sha256 },
            job_id: meta.job_id,
            principal: caller.principal.clone(),
            proof: caller.proof.clone(),
            confined: caller.confined,
            versioned: meta.versioned,
            keep: meta.keep,
            chunk: meta.chunk,
            ..Description::default()
        };
        let placed = self.artifacts.place(&description, file.writer, digest)?;
        let begun = placed.artifact_id;
        let is_new = !placed.receipts.is_empty();
        let mut commit = CommitArtifact {
            artifact_id: begun,
            receipts: placed.receipts.into(),
            ..Default::default()
        };
        if meta.versioned {
            commit.set_name(description.name.clone());
            commit.set_digest(digest.to_vec());
        }
        let request_id = if meta.versioned { meta.request_id.as_str() } else { "" };
        let command = caller.command(request_id, Command_oneof_kind::commit_artifact(commit));
        let reply = self.proposals.propose_one(command)?;
        match reply.outcome {
            Outcome::OK | Outcome::EXISTING => {
                let artifact_id = reply.id.parse().unwrap_or(begun);
                if artifact_id != begun && is_new {
                    // An earlier attempt or another client has stored the same content. The new
                    // copies are not needed.
                    self.artifacts.abandon(begun);
                }
                let existing = reply.outcome == Outcome::EXISTING;
                Ok(Uploaded::Artifact { artifact_id, digest, version: reply.number, existing })
            }
            Outcome::EXHAUSTED => Err(CallError::Full(reply.message)),
            Outcome::INVALID => Err(CallError::Invalid(reply.message)),
            Outcome::ALREADY_EXISTS => Err(CallError::AlreadyExists(reply.message)),
            Outcome::OTHER_GROUP => Err(CallError::OtherGroup(reply.message)),
            Outcome::TOKEN_INVALID => Err(CallError::TokenInvalid(reply.message)),
            Outcome::STALE_LEASE => Err(CallError::StaleLease(reply.message)),
            // The upload has expired, or one of its replicas has left. Another one can succeed.
            Outcome::PRECONDITION | Outcome::NOT_FOUND => {
                Err(CallError::Unavailable(reply.message))
            }
            _ => Err(CallError::Precondition(reply.message)),
        }
    }
}

fn algorithm_for(purpose: &Purpose) -> Algorithm {
    match purpose {
        Purpose::Gradient(_) | Purpose::Artifact(ArtifactMeta { blake3: Some(_), .. }) => {
            Algorithm::Blake3
        }
        _ => Algorithm::Sha256,
    }
}

struct PendingUpload {
    uploads: Uploads,
    caller: Caller,
    purpose: Purpose,
    total_bytes: Option<u64>,
    /// The SHA-256 that the client has announced.
    digest: Option<Vec<u8>>,
    /// Checks `digest` if the file itself has a BLAKE3.
    sha256: Option<Hasher>,
    writer: FragmentWriter,
}

impl Upload for PendingUpload {
    fn write(&mut self, data: &[u8]) -> Result<(), CallError> {
        let tensors = !matches!(self.purpose, Purpose::Artifact(_) | Purpose::Value);
        if tensors && self.writer.total_bytes() + data.len() as u64 > MODEL_BYTES_MAX {
            return Err(CallError::Invalid(format!(
                "the stream is longer than {MODEL_BYTES_MAX} bytes"
            )));
        }
        self.sha256.iter_mut().for_each(|hash| hash.update(data));
        self.writer.write(data).map_err(CallError::from)
    }

    fn finish(mut self: Box<Self>, digest: Option<Vec<u8>>, done: Callback<Uploaded>) {
        let announced = digest.or(self.digest.take());
        let digest = match self.verify(announced) {
            Ok(digest) => digest,
            Err(error) => return done(Err(CallError::from(error))),
        };
        reach(Point::UploadReceived);
        match self.uploads.waits.slot() {
            Ok(permit) => permit.run(Box::new(move || self.commit(digest, done))),
            Err(full) => done(Err(full)),
        }
    }
}

impl PendingUpload {
    /// Ends the file, and returns its digest. Fails unless it has all that was announced.
    fn verify(&mut self, sha256: Option<Vec<u8>>) -> Result<[u8; 32], FragmentError> {
        let blake3 = match &self.purpose {
            Purpose::Gradient(meta) => meta.blake3,
            Purpose::Artifact(meta) => meta.blake3,
            Purpose::InitModel(_) | Purpose::Value | Purpose::Fragment { .. } => None,
        };
        if algorithm_for(&self.purpose) == Algorithm::Sha256 {
            return self.writer.finish(self.total_bytes, sha256.as_deref());
        }
        if self.sha256.as_ref().map(|hash| hash.digest().to_vec()) != sha256 {
            let why = "its SHA-256 differs from the one announced";
            return Err(FragmentError::Refused(why.to_owned()));
        }
        self.writer.finish(self.total_bytes, blake3.as_ref().map(|digest| &digest[..]))
    }

    fn commit(self, digest: [u8; 32], done: Callback<Uploaded>) {
        let uploads = self.uploads;
        let caller = self.caller;
        let file = FinishedFile { writer: self.writer, digest };
        match self.purpose {
            Purpose::Artifact(meta) => done(uploads.finish_artifact(&caller, meta, file)),
            Purpose::Value => done(uploads.finish_value(caller, file)),
            Purpose::Fragment { .. } => {
                done(Err(CallError::Internal("a fragment is no file".into())))
            }
            Purpose::Gradient(meta) => Gradient::new(uploads, caller, *meta, file, done).finish(),
            Purpose::InitModel(meta) => {
                InitialModel::new(uploads, caller, meta, file, done).finish()
            }
        }
    }
}
