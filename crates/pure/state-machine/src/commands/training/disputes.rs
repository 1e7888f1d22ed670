//! Steps with two results that differ, although their machines have equal fingerprints. A third
//! computation decides whether a node or the script is at fault.
//!
//! A job has at most one dispute at a time, and trains on during it.

use raftgrid_proto::limits::REPLAYED_ROUNDS_MAX;
use raftgrid_proto::v1::{ContributionRow, Dispute, Finding, FindingKind, JobRow, StepResult};

use super::{archive, quarantine, sketches};
use crate::error::Fault;
use crate::limits::{DISPUTE_ROUNDS, LEDGER_ROUNDS, TRAINERS_PER_FAULTY_NODE};
use crate::machine::Machine;

/// What a third computation shows.
enum Verdict<'a> {
    Faulty {
        node_id: &'a str,
        is_in_model: bool,
    },
    Nondeterministic(&'static str),
    /// The two equal results are from one node, and a node may repeat its fault. Or the third is
    /// within the tolerance of both others.
    Undecided,
}

pub(super) fn is_disputed(job_row: &JobRow, round: u64, shard: u32) -> bool {
    job_row.dispute.as_ref().is_some_and(|it| it.round == round && it.shard == shard)
}

/// Asks for a third computation, unless the cause is known. The caller writes the job.
pub(super) fn open(job_row: &mut JobRow, accepted: &ContributionRow, second: StepResult) {
    let job = job_row.get_job();
    let is_explained = job_row.is_nondeterministic
        || [&accepted.node_id, &second.node_id].iter().any(|node| job.faulty_nodes.contains(node));
    if is_explained || job_row.has_dispute() || !has_inputs(job_row, accepted.round) {
        return;
    }
    let first = StepResult {
        node_id: accepted.node_id.clone(),
        task_id: accepted.task_id.clone(),
        digest: accepted.digest.clone(),
        sketch: accepted.get_description().sketch.clone(),
        ..StepResult::default()
    };
    let dispute = Dispute {
        round: accepted.round,
        shard: accepted.shard,
        accepted: Some(first).into(),
        second: Some(second).into(),
        end_round: job.rounds_committed + DISPUTE_ROUNDS,
        ..Dispute::default()
    };
    job_row.set_dispute(dispute);
}

/// Whether a trainer can still get the models and states for a step of this round.
fn has_inputs(job_row: &JobRow, round: u64) -> bool {
    let job = job_row.get_job();
    let oldest = round.saturating_sub(u64::from(REPLAYED_ROUNDS_MAX) + 1).max(job.first_round);
    let is_retained = job_row.retained_from_round.max(job_row.models_from_round) <= oldest
        && job.rounds_committed + DISPUTE_ROUNDS < oldest + LEDGER_ROUNDS;
    is_retained || round + 1 >= job.rounds_committed
}

/// Gives up on a third computation that hasn't come. The next mismatch opens another dispute.
pub(super) fn end_if_old(job_row: &mut JobRow) {
    if job_row.get_dispute().end_round <= job_row.get_job().rounds_committed {
        job_row.dispute = None.into();
    }
}

/// Ends the job's dispute with its third result. The caller writes the job.
pub(super) fn decide(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    third: &StepResult,
) -> Result<(), Fault> {
    let dispute = job_row.take_dispute();
    let step = format!("round {} shard {}", dispute.round, dispute.shard);
    let mut finding = Finding { round: dispute.round, ..Finding::default() };
    match judge(job_row, &dispute, third) {
        Verdict::Faulty { node_id, is_in_model } => {
            quarantine::blame(job_row, node_id);
            finding.kind = FindingKind::FINDING_FAULTY_NODE;
            finding.node_id = node_id.to_owned();
            finding.is_in_model = is_in_model;
            finding.text =
                format!("node {node_id} is faulty: two computations of {step} agree against it");
        }
        Verdict::Nondeterministic(why) => {
            job_row.is_nondeterministic = true;
            quarantine::acquit(job_row);
            archive::acquit_nodes(machine, job_row)?;
            finding.kind = FindingKind::FINDING_NONDETERMINISTIC;
            finding.text = format!("the script is not deterministic: at {step}, {why}");
        }
        Verdict::Undecided => {
            finding.kind = FindingKind::FINDING_UNDECIDED;
            finding.text = format!(
                "nodes {} and {} differ at {step}, and no third node has decided",
                dispute.get_accepted().node_id,
                dispute.get_second().node_id
            );
        }
    }
    archive::add_finding(machine, job_row, finding)
}

fn judge<'a>(job_row: &JobRow, dispute: &'a Dispute, third: &StepResult) -> Verdict<'a> {
    let job = job_row.get_job();
    let train = job.get_spec().get_train();
    let agrees = |other: &StepResult| {
        let distance = sketches::relative_distance(&other.sketch, &third.sketch);
        other.digest == third.digest || sketches::is_tolerated(distance, train.tolerance)
    };
    let (right, wrong) = match (agrees(dispute.get_accepted()), agrees(dispute.get_second())) {
        (true, false) => (dispute.get_accepted(), dispute.get_second()),
        (false, true) => (dispute.get_second(), dispute.get_accepted()),
        (false, false) => return Verdict::Nondeterministic("three computations all differ"),
        (true, true) => return Verdict::Undecided,
    };
    if right.node_id == third.node_id {
        return Verdict::Undecided;
    }
    // If a script keeps a state that it doesn't declare, any two other trainers agree against the
    // shard's own. That must not quarantine one node after another.
    let faulty_max = (train.trainers / TRAINERS_PER_FAULTY_NODE).max(1);
    if job.faulty_nodes.len() >= faulty_max as usize {
        return Verdict::Nondeterministic("yet another node was outvoted");
    }
    Verdict::Faulty { node_id: &wrong.node_id, is_in_model: wrong == dispute.get_accepted() }
}
