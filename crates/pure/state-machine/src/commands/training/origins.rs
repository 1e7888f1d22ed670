//! A train job that begins at a kept round of another job, or of its own past (decision 0073).
//!
//! It waits for a trainer like any new job, because the script names the optimizer. Then the round
//! replaces the trainer's model.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{JobPhase, JobRow, KeptRoundRow, Optimizer, TrainSpec};

use super::{curves, kept_rounds, quarantine, rounds};
use crate::commands::access::groups;
use crate::commands::lookup;
use crate::error::Fault;
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition};
use crate::tables::JobTable;
use crate::text_limits::{parse_number, short_hex};

/// A complete round of a job.
pub(crate) struct Origin {
    pub(crate) job_row: JobRow,
    pub(crate) row: KeptRoundRow,
    /// The new job also keeps the rounds before it.
    is_own_past: bool,
}

impl Origin {
    /// Finds the round that `train.origin` names, if it names one.
    pub(crate) fn of_spec(machine: &Machine<'_>, train: &TrainSpec) -> Result<Option<Self>, Fault> {
        if train.origin.is_empty() {
            return Ok(None);
        }
        let (job_id, round) = train.origin.split_once('@').unwrap_or((&train.origin, "latest"));
        if !machine.is_trusted() {
            groups::check_job(machine, group_of(machine.principal), job_id)?;
        }
        let job_row = rounds::train_job(machine, job_id)?;
        let round = match round {
            "latest" => job_row.get_job().rounds_committed,
            number => parse_number(number)
                .ok_or_else(|| invalid("spec.train.origin", "must be JOB or JOB@ROUND"))?,
        };
        Self::find(machine, job_row, round, train).map(Some)
    }

    /// Checks the origin of a training that starts later. An earlier step may still have to make
    /// it.
    pub(crate) fn check_for_later(machine: &Machine<'_>, train: &TrainSpec) -> Result<(), Fault> {
        let (job_id, round) = train.origin.split_once('@').unwrap_or((&train.origin, "latest"));
        let Some(source) = read::job_by_id(&machine.rows, job_id)? else { return Ok(()) };
        Self::of_spec(machine, train)?;
        if round == "latest" && !source.get_job().phase.is_over() {
            return Err(invalid(
                "spec.train.origin",
                format!("must name a round, because job {job_id} hasn't ended"),
            ));
        }
        Ok(())
    }

    /// Finds a round to which a job returns. The row must have the job's new spec.
    pub(crate) fn of_own_past(
        machine: &Machine<'_>,
        job_row: &JobRow,
        round: u64,
    ) -> Result<Self, Fault> {
        let found =
            Self::find(machine, job_row.clone(), round, job_row.get_job().get_spec().get_train())?;
        Ok(Self { is_own_past: true, ..found })
    }

    fn find(
        machine: &Machine<'_>,
        job_row: JobRow,
        round: u64,
        train: &TrainSpec,
    ) -> Result<Self, Fault> {
        let job = job_row.get_job();
        let id = &job.job_id;
        let old = job.get_spec().get_train();
        let is_kept = job.kept_rounds.contains(&round);
        let row = is_kept
            .then(|| kept_rounds::get(machine, &job_row, round))
            .transpose()?
            .unwrap_or_default();
        if !is_kept || !kept_rounds::has_artifacts(&machine.rows, &row)? {
            let before = job.kept_rounds.iter().rfind(|it| **it < round);
            let after = job.kept_rounds.iter().find(|it| **it > round);
            let nearest = match (before, after) {
                (Some(before), Some(after)) => {
                    format!("the nearest kept ones are {before} and {after}")
                }
                (Some(only), None) | (None, Some(only)) => {
                    format!("the nearest kept one is {only}")
                }
                (None, None) => "it keeps no other one".to_owned(),
            };
            return Err(precondition(format!("job {id} doesn't keep round {round}; {nearest}")));
        }
        for (name, own, theirs) in [
            ("shards", train.shards, old.shards),
            ("processes", train.processes.max(1), old.processes.max(1)),
        ] {
            if own != theirs {
                return Err(invalid(
                    &format!("spec.train.{name}"),
                    format!("must be {theirs}, as in job {id}"),
                ));
            }
        }
        if old.elastic != train.elastic {
            let why = format!("must be {}, as in job {id}", old.elastic);
            return Err(invalid("spec.train.elastic", why));
        }
        if train.rounds <= round {
            return Err(invalid(
                "spec.train.rounds",
                format!("must be above {round}, because it counts those of job {id}"),
            ));
        }
        Ok(Self { job_row, row, is_own_past: false })
    }

    /// Gives a new job the round, and the curve before it. Returns its line of the lineage. The
    /// caller writes the job.
    pub(crate) fn hand_over(
        &self,
        machine: &mut Machine<'_>,
        new: &mut JobRow,
    ) -> Result<String, Fault> {
        let old = self.job_row.get_job();
        let round = self.row.round;
        for earlier in
            old.kept_rounds.iter().filter(|earlier| self.is_own_past && **earlier < round)
        {
            let row = kept_rounds::get(machine, &self.job_row, *earlier)?;
            kept_rounds::put(machine, new, &row);
        }
        kept_rounds::put(machine, new, &self.row);
        // One command may start many trainings of a pipeline or sweep.
        if new.parent_sequence == 0 || self.is_own_past {
            curves::copy(machine, self.job_row.sequence, round, new)?;
        }
        if self.is_own_past {
            old.faulty_nodes.iter().for_each(|node_id| quarantine::blame(new, node_id));
        }
        new.mut_job().first_round = round;
        new.mut_job().lineage = old.lineage.clone();
        let ledger = short_hex(&self.row.ledger_hash);
        let start = match self.is_own_past {
            true => format!("returned from round {} to round {round}", old.rounds_committed),
            false => format!("branched from job {} at round {round}", old.job_id),
        };
        Ok(format!("{start} (ledger {ledger})"))
    }
}

/// Starts the job with its origin, and opens that round.
pub(crate) fn begin_training(
    machine: &mut Machine<'_>,
    mut row: JobRow,
    origin: &KeptRoundRow,
) -> Result<(), Fault> {
    check_state_fits(origin.get_optimizer(), row.get_job().get_optimizer())?;
    let model = lookup::committed_artifact(machine, "origin", &origin.model_artifact.to_string())?;
    let state = lookup::committed_artifact(
        machine,
        "origin",
        &origin.optimizer_state_artifact.to_string(),
    )?;
    row.retained_from_round = origin.round;
    row.models_from_round = origin.round;
    row.row_total = origin.row_total;
    row.row_cursors = origin.row_cursors.clone();
    row.pruned_rows = origin.row_cursors.clone();
    if raftgrid_base::mutant::on("origin_without_cursors") {
        row.row_cursors.fill(0);
    }
    let job = row.mut_job();
    job.phase = JobPhase::JOB_RUNNING;
    job.has_model = true;
    job.ledger_hash = origin.ledger_hash.clone();
    job.rounds_committed = origin.round;
    job.model_version = origin.round;
    job.model_artifact = model.artifact_id.to_string();
    job.model_digest = model.digest.clone();
    job.optimizer_state_artifact = state.artifact_id.to_string();
    rounds::open(machine, &row, &model, Some(&state));
    JobTable::put(machine, row);
    Ok(())
}

fn check_state_fits(old: &Optimizer, new: &Optimizer) -> Result<(), Fault> {
    if old.algorithm == new.algorithm && (old.momentum == 0.0) == (new.momentum == 0.0) {
        return Ok(());
    }
    let momentum = if old.momentum == 0.0 { "" } else { " with a momentum" };
    let why = format!(
        "must be {}{momentum}, because the job continues with its state; to begin with the \
         model alone, give it to the script as an input",
        old.algorithm
    );
    Err(invalid("optimizer", why))
}
