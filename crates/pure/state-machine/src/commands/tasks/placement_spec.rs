//! Checks what a task's spec says about its placement: queue, constraints, preferences, spread and
//! labels.
//!
//! Every new task is checked, whichever command makes it.

use raftgrid_proto::limits::JOB_NAME_BYTES_MAX;
use raftgrid_proto::v1::{Constraint, JobSpec, Operator, TaskSpec};

use crate::attributes::{number, version};
use crate::commands::jobs::job_types::TRAIN;
use crate::error::Fault;
use crate::limits::{LABELS_MAX, NOTE_BYTES_MAX, PREFERENCE_WEIGHT_MAX, TRAINERS_MAX};
use crate::machine::Machine;
use crate::read;
use crate::reply::invalid;
use crate::text_limits::{check_bytes, check_name};

/// The cluster version from which a constraint can compare versions.
const VERSIONS_SINCE: u64 = 2;

pub(crate) fn check_placement(machine: &Machine<'_>, spec: &TaskSpec) -> Result<(), Fault> {
    spec.constraints
        .iter()
        .try_for_each(|constraint| check_constraint(machine, "spec.constraints", constraint))?;
    if spec.preferences.len() > LABELS_MAX || spec.labels.len() > LABELS_MAX {
        return Err(invalid(
            "spec",
            format!("must have at most {LABELS_MAX} preferences and {LABELS_MAX} labels"),
        ));
    }
    for preference in &spec.preferences {
        check_constraint(machine, "spec.preferences", preference.get_wanted())?;
        check_weight("spec.preferences.weight", preference.weight)?;
    }
    if spec.labels.iter().any(|label| label.key.is_empty()) {
        return Err(invalid("spec.labels", "a key must not be empty"));
    }
    check_bytes("spec.spread_over", spec.spread_over.len(), NOTE_BYTES_MAX)?;
    if !spec.queue.is_empty() {
        check_name("spec.queue", &spec.queue, JOB_NAME_BYTES_MAX, b"")?;
        if read::queue(&machine.rows, &spec.queue)?.is_none() {
            return Err(invalid(
                "spec.queue",
                format!("there is no queue {}; create it first", spec.queue),
            ));
        }
    }
    Ok(())
}

fn check_constraint(
    machine: &Machine<'_>,
    field: &str,
    constraint: &Constraint,
) -> Result<(), Fault> {
    let Constraint { key, value, values, .. } = constraint;
    if key.is_empty() {
        return Err(invalid(field, "a key must not be empty"));
    }
    let check_no_list = || {
        if values.is_empty() {
            Ok(())
        } else {
            Err(invalid(field, format!("{key}: only IN takes a list of values")))
        }
    };
    match constraint.operator {
        Operator::OP_EQUAL | Operator::OP_NOT_EQUAL => check_no_list(),
        Operator::OP_AT_LEAST | Operator::OP_AT_MOST => {
            let is_version = version(value).is_some();
            if is_version && machine.meta.cluster_version < VERSIONS_SINCE {
                let why = format!("{key}: to compare versions, first upgrade all replicas");
                return Err(invalid(field, why));
            }
            if !is_version && number(value).is_none() {
                return Err(invalid(field, format!("{key}: a number is needed, is \"{value}\"")));
            }
            check_no_list()
        }
        Operator::OP_IN if values.is_empty() || values.len() > LABELS_MAX || !value.is_empty() => {
            Err(invalid(
                field,
                format!(
                    "{key}: IN needs 1 to {LABELS_MAX} entries in `values`, and an empty `value`"
                ),
            ))
        }
        Operator::OP_IN => Ok(()),
        Operator::OP_EXISTS | Operator::OP_NOT_EXISTS
            if !value.is_empty() || !values.is_empty() =>
        {
            Err(invalid(field, format!("{key}: EXISTS and NOT_EXISTS take no value")))
        }
        Operator::OP_EXISTS | Operator::OP_NOT_EXISTS => Ok(()),
    }
}

fn check_weight(field: &str, weight: u32) -> Result<(), Fault> {
    if weight == 0 || weight > PREFERENCE_WEIGHT_MAX {
        return Err(invalid(field, format!("must be 1 to {PREFERENCE_WEIGHT_MAX}, is {weight}")));
    }
    Ok(())
}

pub(crate) fn check_gang(spec: &JobSpec) -> Result<(), Fault> {
    let Some(gang) = spec.gang.as_ref() else { return Ok(()) };
    if spec.field_type == TRAIN {
        return Err(invalid(
            "spec.gang",
            "is not for a job of type train: trainers need not run together",
        ));
    }
    let min = gang.min_members;
    let max = gang.max_members;
    if max == 0 || max > TRAINERS_MAX {
        return Err(invalid(
            "spec.gang.max_members",
            format!("must be 1 to {TRAINERS_MAX}, is {max}"),
        ));
    }
    if min == 0 || min > max {
        return Err(invalid(
            "spec.gang.min_members",
            format!("must be 1 to {max} (max_members), is {min}"),
        ));
    }
    Ok(())
}
