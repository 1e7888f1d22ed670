//! Checks train jobs against `TrainScenario::expected`, which computes a run without faults and
//! uses no cluster.
//!
//! Every acknowledged gradient must be in the ledger, and every shard must be there exactly once.
//! All models must be equal to the expected ones, bit for bit. If the trainers aren't
//! deterministic, the ledger says which attempts count. The cluster's own audit must find no error.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::outputs::artifact_of;
use raftgrid_proto::v1::{Ack, AuditJobResponse, Job, JobPhase, JobRow};
use raftgrid_state_machine::{Rows, RowsError, views};

use crate::digest::sha256;
use crate::gradient_push::Push;
use crate::train_scenario::{Attempt, Expected, OUTPUT, SITES, TrainScenario, output_of};

/// Job, round and shard.
pub type Pair = (String, u64, u32);

/// A gradient that was acknowledged.
#[derive(Clone, Debug)]
pub struct AckedGradient {
    pub pair: Pair,
    /// BLAKE3 of the gradient.
    pub digest: [u8; 32],
    /// Log position from which on the gradient is in the ledger.
    pub position: u64,
}

/// What trainers learned from their Acks.
#[derive(Debug, Default)]
pub struct Training {
    acks: BTreeMap<Pair, AckedGradient>,
    new_acks: Vec<AckedGradient>,
    /// The chunks that were acknowledged since they were checked last.
    pub new_chunks: Vec<u64>,
    /// How many states have become trees since then.
    pub new_trees: u64,
    /// Jobs for which a gradient with NaN was sent. Two refusals for a shard end a job, so there is
    /// only one per job.
    pub not_finite: BTreeSet<String>,
    /// Jobs that may have been resumed. New trainers then have the ids of the old ones.
    pub interrupted: BTreeSet<String>,
    /// Jobs that may have returned to an earlier round, which discards acknowledged gradients.
    pub rewound: BTreeSet<String>,
    /// The attempts that have computed a gradient, by the epoch of their lease.
    pub attempts: BTreeMap<u64, Attempt>,
    /// The log position at which the last restored cluster began, or 0.
    pub restored_position: u64,
}

impl Training {
    /// Records the answer to a push.
    pub fn handle_ack(&mut self, push: &Push, ack: &Ack) {
        if ack.success {
            let pair = (push.job.clone(), push.round, push.shard);
            let acked = AckedGradient { pair, digest: push.digest, position: ack.position };
            self.acks.insert(acked.pair.clone(), acked.clone());
            self.new_acks.push(acked);
        }
    }

    /// Forgets the gradients that a backup at this log position doesn't have.
    pub fn forget_after(&mut self, position: u64) {
        self.acks.retain(|_, acked| acked.position <= position);
        self.new_acks.clear();
    }

    /// Returns the gradients that were acknowledged since the last call.
    pub fn take_new_acks(&mut self) -> Vec<AckedGradient> {
        std::mem::take(&mut self.new_acks)
    }

    /// Returns the violations of all train jobs at the end of a run.
    pub fn check(&self, rows: &dyn Rows) -> Result<Vec<String>, RowsError> {
        let mut broken = Vec::new();
        for job in train_jobs(rows)? {
            let name = job.get_job().get_spec().name.clone();
            let Some(scenario) = TrainScenario::new(&name) else {
                broken.push(format!("{name} was never submitted"));
                continue;
            };
            let looked = self.check_job(rows, &job, &scenario)?;
            broken.extend(looked.into_iter().map(|what| format!("{name}: {what}")));
        }
        Ok(broken)
    }

    fn check_job(
        &self,
        rows: &dyn Rows,
        row: &JobRow,
        scenario: &TrainScenario,
    ) -> Result<Vec<String>, RowsError> {
        let job = row.get_job();
        let mut broken = self.lost(rows, job)?;
        let mut attempts = BTreeMap::new();
        for round in job.first_round..job.rounds_committed {
            let mut ledger = views::contributions(rows, &scenario.name, round)?;
            ledger.retain(|row| !row.digest.is_empty());
            attempts
                .extend(ledger.iter().map(|row| ((round, row.shard), self.attempts[&row.epoch])));
        }
        let expected = match scenario.expected(&attempts) {
            Ok(expected) => expected,
            Err(error) => return Ok(vec![format!("its scenario is invalid: {error}")]),
        };
        for round in job.first_round..job.rounds_committed {
            broken.extend(check_round(rows, row, scenario, &expected, round)?);
        }
        let may_be_refused = self.not_finite.contains(&scenario.name);
        match job.phase {
            JobPhase::JOB_COMPLETED => {
                let last = expected.models.last().map(|digest| digest.to_vec());
                if job.model_version != scenario.rounds || Some(&job.model_digest) != last.as_ref()
                {
                    broken.push(format!(
                        "its last model, {}, is not that of the undisturbed run",
                        job.model_version
                    ));
                }
                let state = views::find_artifact(rows, &job.optimizer_state_artifact)?;
                if state.unwrap_or_default().blake3 != expected.states[expected.states.len() - 1] {
                    broken.push("its last state is not that of the undisturbed run".to_owned());
                }
                if scenario.has_output {
                    broken.extend(check_output(rows, job, &expected)?);
                }
            }
            JobPhase::JOB_REJECTED if may_be_refused => {}
            phase => broken.push(format!("it ended in phase {phase:?}: {}", describe(rows, row)?)),
        }
        match views::audit(rows, &job.job_id, false)? {
            Some(audit) => broken.extend(check_audit(&audit, scenario)),
            None => broken.push("there is no audit".to_owned()),
        }
        Ok(broken)
    }

    /// Returns the acknowledged gradients that aren't in the ledger.
    fn lost(&self, rows: &dyn Rows, job: &Job) -> Result<Vec<String>, RowsError> {
        let mut broken = Vec::new();
        let first = (job.job_id.clone(), job.first_round, 0);
        let of_job = self.acks.range(first..).take_while(|((id, ..), _)| *id == job.job_id);
        for ((job, round, shard), AckedGradient { digest, .. }) in of_job {
            let there = views::contributions(rows, job, *round)?;
            if !there.iter().any(|row| row.shard == *shard && row.digest == digest) {
                broken.push(format!(
                    "round {round} shard {shard} was acknowledged but is not in the ledger"
                ));
            }
        }
        Ok(broken)
    }
}

/// Checks what the user takes away: both the output and the result come from the final model.
fn check_output(rows: &dyn Rows, job: &Job, expected: &Expected) -> Result<Vec<String>, RowsError> {
    let right = expected.models.last().map(output_of).unwrap_or_default();
    let output = views::find_artifact(rows, &artifact_of(&job.job_id, OUTPUT))?;
    let mut broken = Vec::new();
    if output.is_none_or(|row| row.digest != sha256(right.as_bytes())) {
        broken.push("its output is not that of the undisturbed run".to_owned());
    }
    if job.result_json != right {
        broken.push(format!("its result is {}, and not {right}", job.result_json));
    }
    Ok(broken)
}

/// Returns the rows that explain why a job hasn't completed.
fn describe(rows: &dyn Rows, row: &JobRow) -> Result<String, RowsError> {
    let job = row.get_job();
    let mut text = format!("{}\n{row:?}", job.reason);
    for contribution in views::contributions(rows, &job.job_id, job.rounds_committed)? {
        text += &format!("\n{contribution:?}");
    }
    for assignment in views::assignments(rows, row.sequence, job.rounds_committed)? {
        text += &format!("\n{assignment:?}");
    }
    for trainer in 0..job.get_spec().get_train().tasks() {
        let task_id = format!("{}/trainer-{trainer}", job.job_id);
        let summary = views::explain_task(rows, &task_id)?.unwrap_or_default().summary;
        text += &format!("\n{task_id}: {summary}");
    }
    Ok(text)
}

/// Returns the train jobs, except those that a rewind has replaced.
pub fn train_jobs(rows: &dyn Rows) -> Result<Vec<JobRow>, RowsError> {
    let mut jobs = Vec::new();
    views::job_rows(rows, |row| {
        if row.get_job().get_spec().field_type == "train" && !row.deleting {
            jobs.push(row);
        }
        true
    })?;
    Ok(jobs)
}

/// Compares a committed round with the run without faults: each shard contributed exactly once, and
/// the inputs hash matches the ledger.
fn check_round(
    rows: &dyn Rows,
    job: &JobRow,
    scenario: &TrainScenario,
    expected: &Expected,
    number: u64,
) -> Result<Vec<String>, RowsError> {
    let at = usize::try_from(number).unwrap_or(usize::MAX);
    let (Some(gradients), Some(round)) =
        (expected.gradients.get(at), views::round_of(rows, job.sequence, number)?)
    else {
        return Ok(vec![format!("it has no round {number}")]);
    };
    let mut broken = Vec::new();
    let mut require = |holds: bool, what: &str| {
        if !holds {
            broken.push(format!("round {number}: {what}"));
        }
    };
    let mut given = views::contributions(rows, &scenario.name, number)?;
    given.retain(|row| !row.digest.is_empty());
    require(given.len() == gradients.len(), "its ledger does not have each shard exactly once");
    require(!scenario.needs_main(number) || given[0].shard == 0, "it lacks the main shard");
    for (row, digest) in given.iter().zip(gradients) {
        let worker: Option<usize> =
            row.node_id.rsplit('-').next().and_then(|number| number.parse().ok());
        let site = (row.shard as usize).checked_rem(scenario.sites().len());
        require(
            site.is_none() || site == worker.map(|number| number % SITES.len()),
            "a shard has left its site",
        );
        let weight = scenario.weight(number, row.shard).to_bits();
        require(
            row.digest == digest && row.get_description().weight_bits == weight,
            "a contribution differs from the computed gradient",
        );
    }
    require(round.model_blake3 == expected.blake3s[at], "it began with another model");
    let inputs = views::expected_inputs_hash(rows, &scenario.name, number)?;
    require(
        inputs.is_some_and(|hash| round.inputs_hash == hash),
        "its inputs hash does not match its ledger",
    );
    Ok(broken)
}

fn check_audit(audit: &AuditJobResponse, scenario: &TrainScenario) -> Vec<String> {
    let counts = (audit.lost, audit.duplicated, audit.accepted);
    let mut broken = Vec::new();
    if counts != (0, 0, audit.expected) || !audit.ledger_hash_verified {
        broken.push(format!(
            "the audit says (lost, duplicated, accepted) {counts:?} of {}",
            audit.expected
        ));
    }
    if !scenario.is_unruly
        && (audit.rejected != 0 || (audit.mismatches != 0 && scenario.is_deterministic))
    {
        broken
            .push(format!("{} results differ, {} were rejected", audit.mismatches, audit.rejected));
    }
    broken
}
