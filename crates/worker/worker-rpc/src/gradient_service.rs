//! The way of a gradient from its trainer into the ledger. The worker encodes and hashes it. Then
//! it keeps the gradient and offers its digest, or sends it to the replicas. All calls block.

use std::sync::Arc;

use grpcio::{RpcStatus, RpcStatusCode};
use raftgrid_aggregation::encoder::EncodeError;
use raftgrid_aggregation::model_layout;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::v1::{
    Ack, AckOutcome, FailureReason, GradientChunk, OfferGradientRequest, RawGradient,
};
use raftgrid_rpc::status::status;
use raftgrid_worker::encoding::EncodedGradient;
use raftgrid_worker::parallel::{SharedFile, blake3_of};
use slog::warn;

use crate::acks::Acks;
use crate::limits::OFFERED_BYTES_MIN;
use crate::parts::Parts;
use crate::retry::{Caller, retry_until_fenced};
use crate::source_reader::SourceReader;
use crate::state_service::StateService;
use crate::trainer_calls::outdated_package;
use crate::upload::{Body, Received, compare, sha256_of};

pub(crate) struct GradientService {
    pub(crate) parts: Parts,
    pub(crate) acks: Acks,
    pub(crate) states: Arc<StateService>,
}

/// The inner error is the answer to the trainer: its values give no gradient.
type FileOrAck = Result<SharedFile, Box<Ack>>;

impl GradientService {
    pub(crate) fn send(
        &self,
        caller: &Caller,
        received: Received<GradientChunk>,
    ) -> Result<Ack, RpcStatus> {
        let Received { mut head, body } = received;
        if head.moved.is_some() {
            return Err(outdated_package());
        }
        let raw = head.raw.take();
        let file: SharedFile = match &raw {
            None => Arc::new(body),
            Some(raw) => match self.encode(caller, head.round, raw, body)? {
                Ok(file) => file,
                Err(refusal) => return Ok(*refusal),
            },
        };
        describe(&mut head, &file)?;
        if raw.is_some_and(|raw| raw.is_replay) {
            return Ok(Ack { digest: head.blake3, ..Ack::default() });
        }
        self.enter(caller, head, &file)
    }

    fn encode(
        &self,
        caller: &Caller,
        round: u64,
        raw: &RawGradient,
        values: Body,
    ) -> Result<FileOrAck, RpcStatus> {
        let refusal = |outcome, reason| Ok(Err(Box::new(Ack { outcome, reason, ..Ack::new() })));
        let model = match self.model(caller, round) {
            Err(gone) if gone.code() == RpcStatusCode::NOT_FOUND => {
                return refusal(AckOutcome::ACK_STALE, gone.message().to_owned());
            }
            other => other?,
        };
        match EncodedGradient::new(raw, &values, model.as_ref()) {
            Ok(gradient) => Ok(Ok(Arc::new(gradient))),
            // The replicas find the same fault, and record it.
            Err(error) if error.has_other_tensors() => Ok(Ok(Arc::new(values))),
            Err(EncodeError::Source(error)) => {
                let message = format!("failed to encode the gradient: {error}");
                Err(status(RpcStatusCode::RESOURCE_EXHAUSTED, message))
            }
            Err(error) => refusal(AckOutcome::ACK_REJECTED, error.to_string()),
        }
    }

    fn model(&self, caller: &Caller, round: u64) -> Result<SharedFile, RpcStatus> {
        match caller.task.last_model(round) {
            Some(model) => Ok(model),
            None => Ok(Arc::new(self.parts.model(caller, Some(round))?)),
        }
    }

    /// Enters a gradient into the ledger, and writes the answer to a file.
    fn enter(
        &self,
        caller: &Caller,
        mut head: GradientChunk,
        file: &SharedFile,
    ) -> Result<Ack, RpcStatus> {
        head.model_blake3 = caller.task.served_model(head.round).map(Vec::from).unwrap_or_default();
        self.states.note_gradient(&caller.task, &mut head);
        let mut ack = match self.offer(caller, &head, file)? {
            Some(ack) => ack,
            None => self.send_to_replicas(caller, &head, file)?,
        };
        reach(Point::GradientAcked);
        self.acks.append(&head, &ack).map_err(|error| {
            warn!(self.parts.logger, "acknowledgement not written"; "error" => %error);
            let message = format!("failed to write the acknowledgement to a file: {error}");
            status(RpcStatusCode::UNAVAILABLE, message)
        })?;
        reach(Point::GradientNoted);
        ack.digest = head.take_blake3();
        Ok(ack)
    }

    fn send_to_replicas(
        &self,
        caller: &Caller,
        head: &GradientChunk,
        file: &SharedFile,
    ) -> Result<Ack, RpcStatus> {
        let control_plane = self.parts.control_plane_of(&caller.task);
        retry_until_fenced(caller, &self.parts.table, || {
            control_plane.send_gradients(head, &mut SourceReader::new(file.as_ref()))
        })
    }

    /// Keeps a gradient at the slice port, and enters it into the ledger. Returns `None` if the
    /// replicas must get its bytes.
    fn offer(
        &self,
        caller: &Caller,
        head: &GradientChunk,
        file: &SharedFile,
    ) -> Result<Option<Ack>, RpcStatus> {
        let parts = &self.parts;
        let is_large = head.total_bytes >= OFFERED_BYTES_MIN;
        let holder = caller.task.holder.as_ref();
        let Some(holder) = holder.filter(|holder| is_large && holder.should_offer(head.round))
        else {
            return Ok(None);
        };
        let model = self.model(caller, head.round).ok();
        let layout = model.and_then(|model| model_layout(model.as_ref()).ok());
        let hold = |layout| holder.hold(head.round, &head.blake3, layout, file.clone());
        if layout.is_none_or(|layout| hold(layout).is_err()) {
            return Ok(None);
        }
        reach(Point::GradientHeld);
        let cause = match parts.slices.port_with(&holder.token) {
            Ok(port) => {
                let offer = OfferGradientRequest {
                    gradient: Some(head.clone()).into(),
                    holder: Some(port).into(),
                    ..OfferGradientRequest::default()
                };
                let control_plane = parts.control_plane_of(&caller.task);
                let send = || control_plane.offer_gradient(&offer);
                let ack = retry_until_fenced(caller, &parts.table, send)?;
                if ack.failure != FailureReason::REASON_UPLOAD_INCOMPLETE {
                    holder.note_offer(head.round, true);
                    return Ok(Some(ack));
                }
                ack.reason
            }
            Err(error) => error.to_string(),
        };
        holder.note_offer(head.round, false);
        warn!(parts.logger, "the replicas store this gradient, which is slower; see --slice-addr";
            "job" => &caller.task.job_id, "cause" => cause);
        Ok(None)
    }
}

/// Sets the size and the BLAKE3. Fails if the process has announced other digests.
fn describe(head: &mut GradientChunk, file: &SharedFile) -> Result<(), RpcStatus> {
    // A gradient gets a SHA-256 only to compare it with an announced one.
    if !head.digest.is_empty() {
        compare(&head.take_digest(), sha256_of(file.as_ref()))?;
    }
    head.blake3 = compare(&head.blake3, blake3_of(file.as_ref()).map_err(std::io::Error::other))?;
    head.total_bytes = file.total_bytes();
    Ok(())
}
