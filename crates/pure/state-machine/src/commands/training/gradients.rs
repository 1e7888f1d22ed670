//! CommitGradient and RejectGradient: the ledger of contributions.
//!
//! Each shard enters the ledger once in a round. Later results for the same shard are compared with
//! the first one and counted. If they differ, the row of the contribution records them.

use protobuf::Message;
use raftgrid_proto::limits::{
    ID_BYTES_MAX, METRICS_BYTES_MAX, PLATFORM_FINGERPRINT_BYTES_MAX, REPLAYED_ROUNDS_MAX,
    SKETCH_BYTES_MAX, SLICE_PORT_BYTES_MAX, SYNC_MESSAGE_BYTES_MAX,
};
use raftgrid_proto::trainers::Role;
use raftgrid_proto::v1::{
    ArtifactRow, ArtifactState, CommandReply, CommitGradient, Comparisons, ContributionRow,
    Finding, FindingKind, JobPhase, JobRow, LedgerHead, Outcome, RefusedResult, RejectGradient,
    RoundPhase, RoundRow, ShardAssignment, StepResult, TaskRow,
};
use raftgrid_proto::{platforms, trainers};

use super::rounds::{record_fingerprint, train_job};
use super::trainers::trainer_of;
use super::{
    archive, assignment_holder, assignments, confirmations, disputes, elastic, kept_rounds, offers,
    pinned_shards, quarantine, rounds, row_cursors, shard_states, sketches,
};
use crate::commands::artifacts::uploads;
use crate::commands::jobs::job_end::{end_job, halt};
use crate::commands::jobs::job_phase;
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::keys;
use crate::ledger::{MISMATCH, PLATFORM, REJECTED};
use crate::limits::{REFUSED_MAX, REJECTING_NODES_MAX};
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition, reply};
use crate::round_policy::RoundPolicy;
use crate::rows::Table;
use crate::tables::{JobTable, TaskTable};
use crate::text_limits::{check_bytes, check_digest, cut, short_hex};

/// The rows that a result changes.
struct Ledger {
    job_row: JobRow,
    round: Box<RoundRow>,
    task_row: TaskRow,
    contribution: Box<ContributionRow>,
    attempt: ShardAssignment,
}

impl Ledger {
    fn write(self, machine: &mut Machine<'_>) -> JobRow {
        let row = self.contribution;
        let key = keys::contribution(self.job_row.sequence, row.round, row.shard);
        machine.put(Table::Contribution, key, &*row);
        rounds::put(machine, self.job_row.sequence, &self.round);
        JobTable::put(machine, self.job_row)
    }

    fn refused(&self, outcome: &str, reason: &str, digest: &[u8]) -> RefusedResult {
        let task = self.task_row.get_task();
        RefusedResult {
            node_id: task.assigned_node_id.clone(),
            task_id: task.task_id.clone(),
            attempt: task.attempt,
            digest: digest.to_vec(),
            outcome: outcome.to_owned(),
            reason: cut(reason),
            ..RefusedResult::default()
        }
    }

    /// Returns why the attempt may not contribute to its shard, or `None` if it may.
    fn check_lease_holder(&self, machine: &Machine<'_>) -> Result<Option<String>, Fault> {
        let shard = self.attempt.shard;
        if self.task_row.has_verification() {
            let is_new = self.contribution.digest.is_empty();
            return Ok(is_new.then(|| "this attempt only verifies a step".to_owned()));
        }
        if !trainers::may_compute(self.job_row.get_job(), self.task_row.get_task(), shard) {
            return Ok(Some(format!("shard {shard} belongs to another site or trainer")));
        }
        Ok(assignment_holder::refusal(
            &machine.rows,
            &self.job_row,
            &self.contribution,
            &self.attempt,
        )?)
    }

    /// Returns whether this is the attempt's first answer for its shard.
    fn record_answer(&mut self, machine: &mut Machine<'_>) -> Result<bool, Fault> {
        assignments::record_answer(machine, self.job_row.sequence, &mut self.round, &self.attempt)
    }

    /// Whether another computation must give the accepted bytes. It needn't with secret random
    /// numbers, with another program, or from another model.
    fn is_comparable(&self, command: &CommitGradient) -> bool {
        let is_private = self.job_row.get_job().get_spec().get_train().private;
        let model = &self.contribution.get_description().model_blake3;
        !is_private
            && self.contribution.position > self.job_row.program_position
            && !confirmations::names_other_model(command.get_description(), model)
    }

    /// Counts a comparison also for the jobs that will begin at a later round.
    fn count_in_kept_rounds(
        &mut self,
        machine: &mut Machine<'_>,
        count: fn(&mut Comparisons),
    ) -> Result<(), Fault> {
        kept_rounds::count_comparison(machine, &mut self.job_row, self.round.round, count)?;
        JobTable::put_and_count(machine, self.job_row.clone())?;
        Ok(())
    }

    /// Whether this result of this attempt was refused and recorded before.
    fn has_recorded(&self, refused: &RefusedResult) -> bool {
        let key =
            |r: &RefusedResult| (r.outcome.clone(), r.task_id.clone(), r.attempt, r.digest.clone());
        self.contribution.refused.iter().any(|known| key(known) == key(refused))
    }
}

/// Where a result belongs.
enum Place {
    /// In this round, with what is known of the shard.
    Open(JobRow, Box<RoundRow>, Box<ContributionRow>),
    /// Nowhere, for this reason: the round is no longer kept.
    Closed(JobRow, String),
}

fn find_place(machine: &Machine<'_>, job_id: &str, round: u64, shard: u32) -> Result<Place, Fault> {
    let job_row = train_job(machine, job_id)?;
    let job = job_row.get_job();
    let shards = job.get_spec().get_train().shards;
    if shard >= shards {
        return Err(invalid("shard", format!("must be below {shards}, is {shard}")));
    }
    let Some(row) = read::round(&machine.rows, job_row.sequence, round)? else {
        if round < job.rounds_committed {
            return Ok(Place::Closed(
                job_row,
                format!("round {round} is closed and no longer kept"),
            ));
        }
        return Err(precondition(format!("round {round} of job {job_id} is not open yet")));
    };
    let contribution = read::contribution(&machine.rows, job_row.sequence, round, shard)?;
    let contribution = contribution.unwrap_or_else(|| ContributionRow {
        shard,
        round,
        ..ContributionRow::default()
    });
    Ok(Place::Open(job_row, Box::new(row), Box::new(contribution)))
}

/// Replies STALE. The result is counted and has no other effect.
fn stale(machine: &mut Machine<'_>, mut job_row: JobRow, why: String) -> Handled {
    job_row.mut_job().stale += 1;
    JobTable::put(machine, job_row);
    Ok(CommandReply { message: why, ..reply(Outcome::STALE, machine.position) })
}

fn check(command: &CommitGradient) -> Result<(), Fault> {
    check_digest("digest", &command.digest)?;
    let description = command.get_description();
    let weight = f64::from_bits(description.weight_bits);
    if !(weight.is_finite() && weight >= 0.0) {
        return Err(invalid("weight_bits", format!("must be finite and at least 0, is {weight}")));
    }
    check_bytes("metrics_json", description.metrics_json.len(), METRICS_BYTES_MAX)?;
    check_bytes(
        "platform_fingerprint",
        description.platform_fingerprint.len(),
        PLATFORM_FINGERPRINT_BYTES_MAX,
    )?;
    if description.replayed_rounds > REPLAYED_ROUNDS_MAX {
        return Err(invalid("replayed_rounds", format!("must be at most {REPLAYED_ROUNDS_MAX}")));
    }
    check_bytes("sync_message", description.sync_message.len(), SYNC_MESSAGE_BYTES_MAX)?;
    let holder_bytes = description.get_state_holder().compute_size() as usize;
    check_bytes("state_holder", holder_bytes, SLICE_PORT_BYTES_MAX)?;
    check_bytes("batches", description.get_batches().compute_size() as usize, ID_BYTES_MAX)?;
    check_bytes("sketch", description.sketch.len(), SKETCH_BYTES_MAX)?;
    check_bytes("state_blake3", description.state_blake3.len(), 32)?;
    check_bytes("model_blake3", description.model_blake3.len(), 32)?;
    check_bytes("shard_state_artifact", description.shard_state_artifact.len(), ID_BYTES_MAX)
}

/// The reply has the head of the ledger. A worker keeps it as a witness of the committed rounds.
pub(crate) fn commit(machine: &mut Machine<'_>, command: &CommitGradient) -> Handled {
    check(command)?;
    let place = find_place(machine, &command.job_id, command.round, command.shard)?;
    let (Place::Open(job_row, ..) | Place::Closed(job_row, _)) = &place;
    let job = job_row.get_job();
    let head = LedgerHead {
        job_created_at_ms: job.created_at_ms,
        rounds: job.rounds_committed,
        hash: job.ledger_hash.clone(),
        ..LedgerHead::default()
    };
    Ok(CommandReply { ledger_head: Some(head).into(), ..commit_at(machine, command, place)? })
}

fn commit_at(machine: &mut Machine<'_>, command: &CommitGradient, place: Place) -> Handled {
    let (mut job_row, round, contribution) = match place {
        Place::Open(job_row, round, contribution) => (job_row, round, contribution),
        Place::Closed(job_row, why) => return stale(machine, job_row, why),
    };
    let accepted = !contribution.digest.is_empty();
    let by_winner =
        accepted && contribution.task_id == command.task_id && contribution.epoch == command.epoch;
    let is_own = by_winner || is_state_of_pinned_shard(&job_row, &contribution, command);
    let again = command.get_description();
    let has_later_state = contribution.first_state().age > 0
        && again.replayed_rounds == 0
        && !again.shard_state_artifact.is_empty();
    let adds_state = is_own
        && has_later_state
        && contribution.digest == command.digest
        && trainer_of(machine, &job_row, &command.task_id, command.epoch).is_ok();
    if adds_state {
        shard_states::add_later(machine, &mut job_row, &contribution, again)?;
        job_row = JobTable::put_and_count(machine, job_row)?;
    }
    if is_own && contribution.digest == command.digest {
        // Usually a retry after a lost reply. It is valid even if the lease has ended since.
        job_row.mut_job().duplicates += u64::from(!adds_state);
        if raftgrid_base::mutant::on("retry_skips_rows") {
            row_cursors::advance(&mut job_row, &contribution);
        }
        if raftgrid_base::mutant::on("retry_counted_twice") {
            let mut round = round;
            round.accepted += 1;
            rounds::seal_at_quorum(&job_row, &mut round, machine.now_ms());
            rounds::put(machine, job_row.sequence, &round);
        }
        JobTable::put(machine, job_row);
        return Ok(duplicate(&contribution));
    }
    let task_row = trainer_of(machine, &job_row, &command.task_id, command.epoch)?;
    if confirmations::names_other_model(command.get_description(), &round.model_blake3) {
        return confirmations::refuse_gradient(machine, task_row, &round);
    }
    let task_id = command.task_id.clone();
    let epoch = command.epoch;
    let attempt =
        ShardAssignment { shard: command.shard, task_id, epoch, ..ShardAssignment::default() };
    let ledger = Ledger { job_row, round, task_row, contribution, attempt };
    if let Some(why) = ledger.check_lease_holder(machine)? {
        return stale(machine, ledger.job_row, why);
    }
    if accepted && !ledger.is_comparable(command) {
        let why = format!("round {} has this shard already", ledger.round.round);
        return late(machine, ledger, why);
    } else if accepted {
        return compare(machine, command, ledger);
    }
    accept_if_open(machine, command, ledger)
}

/// Whether any attempt of a pinned shard's trainer adds a state to the contribution. That is no
/// further computation.
fn is_state_of_pinned_shard(
    job_row: &JobRow,
    row: &ContributionRow,
    command: &CommitGradient,
) -> bool {
    let has_state = !command.get_description().shard_state_artifact.is_empty();
    let job = job_row.get_job();
    job.pins_shards
        && trainers::role(job, &command.task_id) == Role::Trainer(row.shard)
        && has_state
}

/// Accepts the first gradient of a shard, unless it is too late for its round.
fn accept_if_open(machine: &mut Machine<'_>, command: &CommitGradient, ledger: Ledger) -> Handled {
    let phase = ledger.job_row.get_job().phase;
    if ledger.round.phase != RoundPhase::ROUND_OPEN || !phase.has_work_left() {
        let why = format!("round {} is closed without this shard", command.round);
        return late(machine, ledger, why);
    }
    // A paused job still accepts contributions, because they may complete its round.
    if !matches!(phase, JobPhase::JOB_RUNNING | JobPhase::JOB_PAUSED) {
        return Err(precondition(format!(
            "job {} is {}",
            command.job_id,
            job_phase::phase_name(phase)
        )));
    }
    if let Some(why) = row_cursors::check(&ledger.job_row, command)? {
        return late(machine, ledger, why);
    }
    accept(machine, command, ledger)
}

/// Replies STALE, and records that the attempt has answered.
fn late(machine: &mut Machine<'_>, mut ledger: Ledger, why: String) -> Handled {
    ledger.record_answer(machine)?;
    rounds::put(machine, ledger.job_row.sequence, &ledger.round);
    stale(machine, ledger.job_row, why)
}

fn duplicate(contribution: &ContributionRow) -> CommandReply {
    let is_durable = !contribution.has_holder() || raftgrid_base::mutant::on("offer_acknowledged");
    CommandReply {
        message: "the ledger has this contribution already".to_owned(),
        number: contribution.artifact_id,
        ..reply(
            if is_durable { Outcome::DUPLICATE } else { Outcome::OFFERED },
            contribution.position.into(),
        )
    }
}

/// Returns the artifact that was begun for the gradient.
fn begun_artifact(machine: &Machine<'_>, command: &CommitGradient) -> Result<ArtifactRow, Fault> {
    let artifact = lookup::artifact(machine, command.artifact_id)?;
    let id = artifact.artifact_id;
    if artifact.state != ArtifactState::ARTIFACT_BEGUN {
        return Err(precondition(format!(
            "artifact {id} is {:?}, and a gradient needs one that was only begun",
            artifact.state
        )));
    }
    if artifact.file_digest() != command.digest
        || ![0, artifact.total_bytes].contains(&command.total_bytes)
    {
        return Err(precondition(format!(
            "artifact {id} was begun for other bytes than this gradient"
        )));
    }
    if !artifact.job_id.is_empty() && artifact.job_id != command.job_id {
        return Err(precondition(format!("artifact {id} belongs to job {}", artifact.job_id)));
    }
    Ok(artifact)
}

/// Enters the first valid result of a shard into the ledger.
fn accept(machine: &mut Machine<'_>, command: &CommitGradient, mut ledger: Ledger) -> Handled {
    let description = shard_states::inherit(machine, &ledger.job_row, command)?;
    let is_offer = command.has_holder();
    if is_offer {
        offers::check(command, &ledger.job_row, &ledger.task_row, &ledger.contribution)?;
    } else {
        confirmations::check_may_acknowledge(&description, &ledger.round)?;
    }
    let begun = (!is_offer).then(|| begun_artifact(machine, command)).transpose()?;
    if is_other_platform(&ledger.job_row, &description.platform_fingerprint) {
        return refuse_platform(machine, command, ledger);
    }
    shard_states::keep(machine, &ledger.job_row, &description.shard_state_artifact)?;
    let artifact = match begun {
        Some(begun) => uploads::commit_by_receipts(machine, begun, command.get_receipts())?,
        None => ArtifactRow::default(),
    };
    let id = artifact.artifact_id;

    assert!(
        ledger.contribution.digest.is_empty(),
        "shard {} was accepted twice",
        ledger.attempt.shard
    );
    let task = ledger.task_row.get_task();
    let row = &mut ledger.contribution;
    row.node_id = task.assigned_node_id.clone();
    row.task_id = task.task_id.clone();
    row.attempt = task.attempt;
    row.epoch = command.epoch;
    row.digest = command.digest.clone();
    row.artifact_id = id;
    row.holder = command.holder.clone();
    row.accepted_at_ms = machine.now_ms();
    row.set_description(description.clone());
    row.position = machine.position.get();
    row_cursors::advance(&mut ledger.job_row, &ledger.contribution);

    let result = describe(&ledger);
    record_fingerprint(&mut ledger.job_row, &description.platform_fingerprint, &result);
    ledger.job_row.retained_bytes =
        ledger.job_row.retained_bytes.saturating_add(artifact.total_bytes);
    count_accepted(machine, ledger)?;
    let outcome = if is_offer { Outcome::OFFERED } else { Outcome::OK };
    Ok(CommandReply { number: id, ..reply(outcome, machine.position) })
}

/// Counts a new contribution for its round, and writes the rows.
fn count_accepted(machine: &mut Machine<'_>, mut ledger: Ledger) -> Result<(), Fault> {
    let weight = f64::from_bits(ledger.contribution.get_description().weight_bits);
    quarantine::count_refusing_nodes(&mut ledger.job_row, &ledger.contribution);
    ledger.job_row.mut_job().accepted += 1;
    ledger.record_answer(machine)?;
    ledger.round.accepted += 1;
    ledger.round.without_data += u32::from(weight == 0.0);
    elastic::note_accepted(&ledger.job_row, &mut ledger.round, &ledger.contribution);
    rounds::seal_at_quorum(&ledger.job_row, &mut ledger.round, machine.now_ms());
    clear_failures(machine, &ledger.task_row)?;
    let pause = pinned_shards::beyond_limit(&ledger.job_row, &ledger.round);
    let job_row = ledger.write(machine);
    pause.map_or(Ok(()), |why| halt(machine, job_row.sequence, &why))
}

/// Gives all retries back to a trainer that makes progress again. The leader no longer suspects it
/// of the nodes that it lost before.
fn clear_failures(machine: &mut Machine<'_>, trainer: &TaskRow) -> Result<(), Fault> {
    if trainer.user_failures > 0 || trainer.node_faults > 0 || trainer.infrastructure_failures > 0 {
        let cleared = TaskRow {
            user_failures: 0,
            node_faults: 0,
            infrastructure_failures: 0,
            ..trainer.clone()
        };
        TaskTable::put(machine, cleared)?;
    }
    Ok(())
}

/// Whether a job that promises equal bits has had another fingerprint. Legacy clients send none.
fn is_other_platform(job_row: &JobRow, fingerprint: &[u8]) -> bool {
    let train = job_row.get_job().get_spec().get_train();
    let first = &job_row.platform_fingerprint;
    let is_reproducible =
        !train.private && RoundPolicy::from_job(job_row).check_deterministic().is_ok();
    // No other machine can compute the shard of a site.
    let needs_one_platform =
        is_reproducible && train.sites.is_empty() && train.platform == platforms::SAME;
    needs_one_platform && !first.is_empty() && !fingerprint.is_empty() && first != fingerprint
}

/// Refuses a result from another kind of machine than the job's. Its node gets no more shards while
/// there are others.
fn refuse_platform(
    machine: &mut Machine<'_>,
    command: &CommitGradient,
    mut ledger: Ledger,
) -> Handled {
    let own = &command.get_description().platform_fingerprint;
    let why = format!(
        "this trainer differs from the job's first one in {}, so its bits may differ; use equal \
         machines, or --platform mixed",
        rounds::fingerprint_difference(&ledger.job_row.platform_fingerprint, own),
    );
    let refused = ledger.refused(PLATFORM, &why, &command.digest);
    quarantine::exclude(&mut ledger.job_row, &refused.node_id);
    if !ledger.has_recorded(&refused) && ledger.contribution.refused.len() < REFUSED_MAX {
        ledger.contribution.refused.push(refused);
    }
    ledger.record_answer(machine)?;
    ledger.job_row.mut_job().rejected += 1;
    ledger.write(machine);
    Ok(CommandReply { message: cut(&why), ..reply(Outcome::REJECTED, machine.position) })
}

/// Names the result for people.
fn describe(ledger: &Ledger) -> String {
    let task = ledger.task_row.get_task();
    format!(
        "round {} shard {} on node {}",
        ledger.round.round, ledger.attempt.shard, task.assigned_node_id
    )
}

/// Compares the result with the accepted one of its shard. It is another attempt's, or other bytes
/// of the same attempt. The round may be sealed.
fn compare(machine: &mut Machine<'_>, command: &CommitGradient, mut ledger: Ledger) -> Handled {
    let result = describe(&ledger);
    let is_first = ledger.record_answer(machine)?;
    let description = command.get_description();
    let accepted = ledger.contribution.get_description();
    let distance = sketches::relative_distance(&accepted.sketch, &description.sketch);
    let tolerance = ledger.job_row.get_job().get_spec().get_train().tolerance;
    let is_equal = ledger.contribution.digest == command.digest;
    let agrees = is_equal || sketches::is_tolerated(distance, tolerance);
    let is_same_platform = accepted.platform_fingerprint == description.platform_fingerprint;
    // A pinned shard has no other trainer for a third computation.
    if is_first && is_same_platform && !ledger.job_row.get_job().pins_shards {
        vote(machine, command, &mut ledger, agrees)?;
    }
    let first_round = ledger.job_row.get_job().first_round;
    // The state before the first round is that of a new script, which has nothing to forget.
    let has_tested_a_state =
        first_round + u64::from(ledger.contribution.first_state().age) <= command.round;
    if agrees && has_tested_a_state {
        ledger.job_row.restore_position = machine.position.get();
    }
    if is_equal {
        return confirm(machine, ledger, is_first);
    }
    record_fingerprint(&mut ledger.job_row, &description.platform_fingerprint, &result);
    let job = ledger.job_row.mut_job();
    job.largest_distance = job.largest_distance.max(distance.unwrap_or(0.0));
    let message = if agrees {
        job.within_tolerance += 1;
        ledger.count_in_kept_rounds(machine, |all| all.within_tolerance += 1)?;
        format!("{result}: the bytes differ within the tolerance")
    } else {
        record_mismatch(machine, command, &mut ledger, is_first)?;
        let row = &ledger.contribution;
        let by = distance.map_or(String::new(), |distance| format!(" by {distance:.1e}"));
        format!(
            "{result}: bytes {} differ{by} from {}, accepted from attempt {} of {} on node {}",
            short_hex(&command.digest),
            short_hex(&row.digest),
            row.attempt,
            row.task_id,
            row.node_id,
        )
    };
    let position = ledger.contribution.position;
    // Another kind of GPU draws other random numbers, so any distance is possible.
    let pause = distance.filter(|_| !agrees && is_same_platform).and_then(|distance| {
        pinned_shards::divergence(&ledger.job_row, &ledger.contribution, distance)
    });
    if pause.is_some() {
        ledger.job_row.divergence_position = machine.position.get();
    }
    let job_row = ledger.write(machine);
    pause.map_or(Ok(()), |why| halt(machine, job_row.sequence, &why))?;
    Ok(CommandReply { message, ..reply(Outcome::MISMATCH, position.into()) })
}

/// Lets the result decide the dispute about its step, or open one.
fn vote(
    machine: &mut Machine<'_>,
    command: &CommitGradient,
    ledger: &mut Ledger,
    agrees: bool,
) -> Result<(), Fault> {
    let result = StepResult {
        node_id: ledger.task_row.get_task().assigned_node_id.clone(),
        task_id: command.task_id.clone(),
        digest: command.digest.clone(),
        sketch: command.get_description().sketch.clone(),
        ..StepResult::default()
    };
    if disputes::is_disputed(&ledger.job_row, command.round, command.shard) {
        disputes::decide(machine, &mut ledger.job_row, &result)?;
    } else if !agrees {
        disputes::open(&mut ledger.job_row, &ledger.contribution, result);
    }
    Ok(())
}

/// Counts a result with the accepted bytes. A retry is no further computation.
fn confirm(machine: &mut Machine<'_>, mut ledger: Ledger, is_first: bool) -> Handled {
    if is_first {
        ledger.contribution.compared += 1;
        ledger.job_row.mut_job().compared += 1;
        ledger.count_in_kept_rounds(machine, |all| all.equal += 1)?;
    }
    ledger.job_row.mut_job().duplicates += 1;
    let reply = CommandReply { is_repetition: true, ..duplicate(&ledger.contribution) };
    ledger.write(machine);
    Ok(reply)
}

fn record_mismatch(
    machine: &mut Machine<'_>,
    command: &CommitGradient,
    ledger: &mut Ledger,
    is_first: bool,
) -> Result<(), Fault> {
    let refused = ledger.refused(MISMATCH, "", &command.digest);
    if ledger.has_recorded(&refused) {
        return Ok(());
    }
    archive::add_finding(machine, &ledger.job_row, mismatch(&ledger.contribution, &refused))?;
    let has_space = ledger.contribution.refused.len() < REFUSED_MAX;
    if has_space {
        ledger.contribution.refused.push(refused);
    }
    if has_space || is_first {
        ledger.job_row.mut_job().mismatches += 1;
        ledger.count_in_kept_rounds(machine, |all| all.different += 1)?;
    }
    Ok(())
}

fn mismatch(row: &ContributionRow, other: &RefusedResult) -> Finding {
    let gave = |attempt: u32, task_id: &str, node_id: &str, digest: &[u8]| {
        format!("attempt {attempt} of {task_id} on node {node_id} gave {}", short_hex(digest))
    };
    let first = gave(row.attempt, &row.task_id, &row.node_id, &row.digest);
    let second = gave(other.attempt, &other.task_id, &other.node_id, &other.digest);
    Finding {
        kind: FindingKind::FINDING_MISMATCH,
        round: row.round,
        text: format!("round {} shard {}: {first}, {second}", row.round, row.shard),
        ..Finding::default()
    }
}

/// Records that the leader refused the bytes: a value isn't finite, the shape is wrong, or the norm
/// is too large. If a shard is rejected from several nodes, the job stops.
pub(crate) fn reject(machine: &mut Machine<'_>, command: &RejectGradient) -> Handled {
    check_bytes("digest", command.digest.len(), 32)?;
    let (job_row, round, contribution) =
        match find_place(machine, &command.job_id, command.round, command.shard)? {
            Place::Open(job_row, round, contribution) => (job_row, round, contribution),
            Place::Closed(job_row, why) => return stale(machine, job_row, why),
        };
    let task_row = trainer_of(machine, &job_row, &command.task_id, command.epoch)?;
    let task_id = command.task_id.clone();
    let epoch = command.epoch;
    let attempt =
        ShardAssignment { shard: command.shard, task_id, epoch, ..ShardAssignment::default() };
    let mut ledger = Ledger { job_row, round, task_row, contribution, attempt };
    if let Some(why) = ledger.check_lease_holder(machine)? {
        return stale(machine, ledger.job_row, why);
    }
    let refused = ledger.refused(REJECTED, &command.reason, &command.digest);
    if ledger.has_recorded(&refused) {
        return Ok(machine.existing(ledger.job_row.get_job().revision));
    }
    // Keep the newest rejection of each node, so that one node cannot use up the list.
    let recorded = ledger.contribution.refused.iter().filter(|r| r.outcome == REJECTED).count();
    let node_id = refused.node_id.clone();
    let mut known = ledger.contribution.refused.iter_mut().filter(|r| r.outcome == REJECTED);
    match known.find(|r| r.node_id == refused.node_id) {
        Some(entry) => *entry = refused,
        None if recorded < REFUSED_MAX => {
            ledger.contribution.refused.push(refused);
            quarantine::count_if_accepted_elsewhere(
                &mut ledger.job_row,
                &ledger.contribution,
                &node_id,
            );
        }
        None => {}
    }
    ledger.record_answer(machine)?;
    ledger.job_row.mut_job().rejected += 1;

    let waiting =
        ledger.contribution.digest.is_empty() && ledger.round.phase == RoundPhase::ROUND_OPEN;
    let rejections: Vec<RefusedResult> =
        ledger.contribution.refused.iter().filter(|r| r.outcome == REJECTED).cloned().collect();
    let job_row = ledger.write(machine);
    if waiting && rejections.len() >= REJECTING_NODES_MAX && job_row.get_job().phase.has_work_left()
    {
        let each: Vec<String> =
            rejections.iter().map(|r| format!("on node {} ({})", r.node_id, r.reason)).collect();
        let reason = format!(
            "round {} shard {} was rejected {}",
            command.round + 1,
            command.shard,
            each.join(" and ")
        );
        end_job(machine, job_row.sequence, JobPhase::JOB_REJECTED, &reason)?;
    }
    Ok(machine.ok())
}
