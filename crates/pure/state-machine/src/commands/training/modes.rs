//! The mode of a training: whether its shards are pinned. Only this file writes it.
//!
//! It is in the spec as soon as it is known. It takes effect with the first model, which sets
//! `Job::pins_shards`.

use raftgrid_proto::v1::TrainMode::{TRAIN_MODE_FREE, TRAIN_MODE_PINNED, TRAIN_MODE_UNKNOWN};
use raftgrid_proto::v1::{JobRow, JobSpec, TrainMode, TrainSpec};

use crate::error::Fault;
use crate::machine::Machine;
use crate::read;
use crate::reply::invalid;
use crate::rows::Table;
use crate::tables::JobTable;
use crate::versions::TREES;

fn mode_of(pins_shards: bool) -> TrainMode {
    if pins_shards { TRAIN_MODE_PINNED } else { TRAIN_MODE_FREE }
}

/// Whether the spec names a mode, which a replica of an older version would drop.
pub(crate) fn is_named_in(spec: &JobSpec) -> bool {
    let of_steps = spec.dag.iter().map(|task| task.get_train());
    let mut trainings = of_steps.chain([spec.get_train(), spec.get_array().get_train()]);
    trainings.any(|train| train.mode != TRAIN_MODE_UNKNOWN)
}

/// Sets the mode of a new job, if its other settings allow only one.
pub(crate) fn infer(machine: &Machine<'_>, train: &mut TrainSpec) -> Result<(), Fault> {
    if !machine.has_version(TREES) {
        train.mode = TRAIN_MODE_UNKNOWN;
    } else if train.elastic || !train.initial_model.is_empty() {
        let needed = mode_of(train.elastic);
        if ![TRAIN_MODE_UNKNOWN, needed].contains(&train.mode) {
            let cause = if train.elastic { "elastic" } else { "initial_model" };
            return Err(invalid("spec.train.mode", format!("must be {needed:?} with {cause}")));
        }
        train.mode = needed;
    }
    Ok(())
}

/// A repeated submission lacks the mode that the cluster has recorded since.
pub(crate) fn inherit(asked: &mut JobSpec, recorded: &JobSpec) {
    if let Some(train) = asked.train.as_mut().filter(|train| train.mode == TRAIN_MODE_UNKNOWN) {
        train.mode = recorded.get_train().mode;
    }
}

/// Takes the mode of the script that has made the first model. Refuses it if the spec has the other
/// one. The caller writes the job.
pub(super) fn begin(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    pins_shards: bool,
) -> Result<(), Fault> {
    let needed = match job_row.get_job().get_spec().get_train().mode {
        TRAIN_MODE_FREE if pins_shards => "job.rounds()",
        TRAIN_MODE_PINNED if !pins_shards => "raftgrid.Run",
        TRAIN_MODE_FREE | TRAIN_MODE_PINNED | TRAIN_MODE_UNKNOWN => {
            job_row.mut_job().pins_shards = pins_shards;
            return if machine.has_version(TREES) { record(machine, job_row) } else { Ok(()) };
        }
    };
    let why = format!("needs a script with {needed}; use that, or submit a new job");
    Err(invalid("spec.train.mode", why))
}

/// The migration to `TREES`: records the mode of each training that has a model.
pub(crate) fn record_all(machine: &mut Machine<'_>) -> Result<(), Fault> {
    let mut sequences = Vec::new();
    read::each(&machine.rows, Table::Job, &[], &[], |row: JobRow| {
        if row.get_job().has_model && !row.deleting {
            sequences.push(row.sequence);
        }
        true
    })?;
    for sequence in sequences {
        let mut job_row = JobTable::get(machine, sequence)?;
        record(machine, &mut job_row)?;
    }
    Ok(())
}

fn record(machine: &mut Machine<'_>, job_row: &mut JobRow) -> Result<(), Fault> {
    let job = job_row.mut_job();
    job.mut_spec().mut_train().mode = mode_of(job.pins_shards);
    Ok(JobTable::rewrite(machine, job_row)?)
}
