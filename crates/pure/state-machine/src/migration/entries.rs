//! Step 2: applies the entries that only the log has. Most commands mean what they mean today.

use protobuf::Message;
use raftgrid_proto::v1::{
    ArtifactRow, ArtifactState, BeginArtifact, Command, Command_oneof_kind as Kind, CommandBatch,
    CommitGradient, CommitModel, JobRow, Lineage, Receipt, RecodeArtifact, ReportResult,
    RoundPhase,
};

use super::wire::{self, Fields};
use super::{Migrated, Migration, ledger, specs};
use crate::apply::{Entry, with_digest};
use crate::commands::artifacts::{derived_artifacts, uploads};
use crate::commands::jobs::job_end;
use crate::commands::jobs::job_phase::require_running;
use crate::commands::tasks::task_outputs;
use crate::commands::training::models::{self, CommittedRound};
use crate::commands::training::rounds;
use crate::commands::{self, lookup};
use crate::error::{ApplyError, Fault, Handled};
use crate::machine::Machine;
use crate::position::Position;
use crate::reply::precondition;
use crate::rows::{Rows, RowsError, Table};
use crate::tables::{ArtifactTable, JobTable};
use crate::{keys, read};

/// A command with its fields that are gone.
struct OldCommand<'a> {
    migration: Migration,
    fields: Fields,
    files: &'a mut Vec<(u64, Vec<u8>)>,
}

impl Migration {
    /// Like `apply`, for an entry of commit 210795f6.
    pub fn apply(
        self,
        rows: &dyn Rows,
        index: u64,
        payloads: &[impl AsRef<[u8]>],
    ) -> Result<Migrated, ApplyError> {
        let mut entry = Entry::new(rows)?;
        let mut files = Vec::new();
        let mut ordinal = 0;
        for payload in payloads {
            let batch = CommandBatch::parse_from_bytes(payload.as_ref())
                .map_err(|error| RowsError(format!("entry {index} does not decode: {error}")))?;
            entry.begin_batch(&batch);
            let encoded = Fields::parse(payload.as_ref())?;
            for (command, bytes) in
                batch.commands.iter().zip(encoded.repeated(wire::BATCH_COMMANDS))
            {
                let fields = Fields::parse(bytes)?;
                let mut old = OldCommand { migration: self, fields, files: &mut files };
                let position = Position::new(index, ordinal);
                entry.execute(position, &with_plain_preconditions(command), |machine, kind| {
                    old.dispatch(machine, kind.clone())
                })?;
                // An inline state has the next position as its id.
                let model = old.fields.message(wire::COMMAND_COMMIT_MODEL)?;
                ordinal += if model.has(wire::MODEL_STATE_INLINE) { 2 } else { 1 };
            }
        }
        Ok(Migrated { changes: with_digest(rows, entry.into_layer())?, files })
    }
}

/// Today's commands change a job's revision at other times. A round is checked by its phase.
fn with_plain_preconditions(command: &Command) -> Command {
    let mut command = command.clone();
    if command.has_commit_model() || command.has_seal_round() || command.has_assign_shards() {
        command.preconditions.clear();
    }
    command
}

impl OldCommand<'_> {
    fn dispatch(&mut self, machine: &mut Machine<'_>, mut kind: Kind) -> Handled {
        let mut digest_of_derived = Vec::new();
        match &mut kind {
            Kind::submit_task(task) => {
                specs::convert_task(&mut task.task_type, &mut task.task_data)
            }
            Kind::submit_job(job) => specs::convert_job(job.mut_spec()),
            Kind::put_schedule(put) => specs::convert_schedule(put.mut_schedule()),
            Kind::report_result(report) => name_outputs(machine, report)?,
            Kind::recode_artifact(recode) => name_digest(machine, recode)?,
            Kind::commit_gradient(gradient) => self.convert_gradient(machine, gradient)?,
            Kind::begin_artifact(BeginArtifact { derived: true, digest, .. }) => {
                digest_of_derived = std::mem::take(digest);
            }
            _ => {}
        }
        let reply = match &kind {
            Kind::commit_model(model) if model.version > 0 => self.commit_round(machine, model)?,
            _ => commands::dispatch(machine, &kind)?,
        };
        if !digest_of_derived.is_empty() {
            let row = lookup::artifact(machine, reply.number)?;
            ArtifactTable::put(machine, &ArtifactRow { digest: digest_of_derived, ..row })?;
        }
        complete_without_files(machine)?;
        commands::settle(machine)?;
        Ok(reply)
    }

    /// Gives an inline gradient an upload, which expires unless the gradient is accepted.
    fn convert_gradient(
        &mut self,
        machine: &mut Machine<'_>,
        gradient: &mut CommitGradient,
    ) -> Result<(), Fault> {
        gradient.mut_description().sync_message.clear();
        let old = self.fields.message(wire::COMMAND_COMMIT_GRADIENT)?;
        if old.has(wire::GRADIENT_INLINE) {
            let job_row = rounds::train_job(machine, &gradient.job_id)?;
            let bytes = old.bytes(wire::GRADIENT_INLINE);
            let row = self.begin_inline(machine, &job_row, "gradient", bytes, &gradient.digest)?;
            gradient.artifact_id = row.artifact_id;
            gradient.receipts = row.receipts;
        }
        Ok(())
    }

    fn begin_inline(
        &mut self,
        machine: &mut Machine<'_>,
        job_row: &JobRow,
        kind: &str,
        bytes: &[u8],
        digest: &[u8],
    ) -> Result<ArtifactRow, Fault> {
        let mut row = ArtifactRow {
            artifact_id: machine.position.get() + u64::from(kind == "state"),
            kind: kind.to_owned(),
            total_bytes: bytes.len() as u64,
            digest: digest.to_vec(),
            state: ArtifactState::ARTIFACT_BEGUN,
            expires_ms: machine.now_ms(),
            job_id: job_row.get_job().job_id.clone(),
            job_sequence: job_row.sequence,
            principal: job_row.get_job().principal.clone(),
            ..ArtifactRow::default()
        };
        self.migration.place(&mut row);
        ArtifactTable::put(machine, &row)?;
        self.files.push((row.artifact_id, bytes.to_vec()));
        Ok(row)
    }

    /// Commits a round as the old CommitModel did. It named the model and its state, which were
    /// inline, uploaded or derived.
    fn commit_round(&mut self, machine: &mut Machine<'_>, command: &CommitModel) -> Handled {
        let job_row = job_with_open_round(machine, command)?;
        let sequence = job_row.sequence;
        let mut round = read::round(&machine.rows, sequence, command.version - 1)?
            .filter(|round| round.phase == RoundPhase::ROUND_SEALED)
            .ok_or_else(|| precondition("the round is not sealed".to_owned()))?;
        let lineage = match command.update_parts.is_empty() {
            true => Lineage::default(),
            false => models::commit_update(machine, command, &job_row, &round)?,
        };
        let (model, state) = self.commit_results(machine, command, &job_row, &lineage)?;
        ledger::release_update(machine, &lineage.update_parts)?;
        round.is_migrated = true;
        let contributions = read::contributions(&machine.rows, sequence, round.round)?;
        // The chain of hashes had the model where it has the update today.
        let command = CommitModel { update_digest: model.digest.clone(), ..command.clone() };
        let committed = CommittedRound { round, contributions, model, state };
        let reply = models::record_round(machine, &command, job_row, committed)?;
        let mut job_row = JobTable::get(machine, sequence)?;
        job_row.mut_job().model_digest = command.model_digest;
        JobTable::put(machine, job_row);
        Ok(reply)
    }

    /// Returns the rows of the model and of its state.
    fn commit_results(
        &mut self,
        machine: &mut Machine<'_>,
        command: &CommitModel,
        job_row: &JobRow,
        lineage: &Lineage,
    ) -> Result<(ArtifactRow, ArtifactRow), Fault> {
        let old = self.fields.message(wire::COMMAND_COMMIT_MODEL)?;
        let state_receipts = old.repeated(wire::MODEL_STATE_RECEIPTS);
        let state_receipts: Vec<Receipt> = state_receipts
            .map(|bytes| read::decode(Table::Artifact, bytes))
            .collect::<Result<_, _>>()?;
        let mut commit = |kind, id, inline: &[u8], digest: &[u8], receipts: &[Receipt]| {
            if !inline.is_empty() {
                let row = self.begin_inline(machine, job_row, kind, inline, digest)?;
                let receipts = row.receipts.clone();
                return uploads::commit_by_receipts(machine, row, &receipts);
            }
            match lookup::artifact(machine, id)? {
                row if row.has_lineage() => derived_artifacts::commit(machine, row, lineage),
                row => uploads::commit_by_receipts(machine, row, receipts),
            }
        };
        let inline = old.bytes(wire::MODEL_INLINE);
        let receipts = command.get_model_receipts();
        let model =
            commit("model", command.model_artifact, inline, &command.model_digest, receipts)?;
        let inline = old.bytes(wire::MODEL_STATE_INLINE);
        let digest = old.bytes(wire::MODEL_STATE_DIGEST);
        let id = command.optimizer_state_artifact;
        Ok((model, commit("state", id, inline, digest, &state_receipts)?))
    }
}

/// A leader commits a round only after the one before. If that one is missing here, this replay
/// has left the path of the old program, and the migration must not go on.
fn job_with_open_round(machine: &Machine<'_>, command: &CommitModel) -> Result<JobRow, Fault> {
    let job_row = read::job_by_id(&machine.rows, &command.job_id)?.unwrap_or_default();
    let job = job_row.get_job();
    if command.version > job.rounds_committed + 1 && !job.phase.is_over() {
        let id = &command.job_id;
        return Err(RowsError(format!("job {id} lacks model {}", command.version - 1)).into());
    }
    require_running(job.phase, &command.job_id)?;
    if command.version != job.rounds_committed + 1 {
        return Err(precondition("the job has this model already".to_owned()));
    }
    Ok(job_row)
}

/// A report named the outputs that were missing. Today it names those that are stored.
fn name_outputs(machine: &Machine<'_>, report: &mut ReportResult) -> Result<(), Fault> {
    let row = lookup::task(machine, &report.task_id)?;
    let stored = task_outputs::stored(&machine.rows, row.get_task())?;
    report.output_artifacts = stored.iter().map(|(_, row)| row.artifact_id.to_string()).collect();
    Ok(())
}

/// A derived artifact had its digest from the start.
fn name_digest(machine: &Machine<'_>, recode: &mut RecodeArtifact) -> Result<(), Fault> {
    recode.file_digest = lookup::artifact(machine, recode.artifact_id)?.digest;
    Ok(())
}

/// A training completed without waiting for the files of its last model, and the next commands
/// may rely on that.
fn complete_without_files(machine: &mut Machine<'_>) -> Result<(), Fault> {
    for key in machine.rows.changed_keys(Table::Job) {
        let row = read::job(&machine.rows, keys::last_number(&key).unwrap_or(0))?;
        if let Some(row) = row.filter(|row| row.awaits_model) {
            job_end::mark_completed(machine, row)?;
        }
    }
    Ok(())
}
