//! Checks the spec of a submitted job. Each refusal names the field.

use std::collections::BTreeMap;

use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::ROUNDS_MAX;
use raftgrid_proto::limits::{ID_BYTES_MAX, JOB_NAME_BYTES_MAX, TASK_DATA_BYTES_MAX};
use raftgrid_proto::v1::{JobSpec, Outcome, TrainSpec};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::job_types::{COMMAND, DAG, PYTHON, TASK_TYPES, TORCHRUN, TRAIN, TRAINING};
use super::{arrays, dag, step_inputs};
use crate::commands::access::groups;
use crate::commands::lookup;
use crate::commands::tasks::dependencies;
use crate::commands::tasks::placement_spec::check_gang;
use crate::commands::training::hyperparameters::{check_combine, check_optimizer};
use crate::commands::training::origins::Origin;
use crate::commands::training::{round_settings, sites};
use crate::error::Fault;
use crate::limits::{DAG_TASKS_MAX, NOTE_BYTES_MAX, SHARDS_MAX, TRAINERS_MAX};
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, refuse};
use crate::text_limits::{check_bytes, check_spec};

/// `task_data` of a train job, as users submit it.
#[derive(Deserialize)]
struct TrainData {
    script: String,
    #[serde(default)]
    args: Vec<String>,
    config: Option<Value>,
    #[serde(default)]
    inputs: BTreeMap<String, String>,
    /// Only an element of a sweep has parameters.
    parameters: Option<Value>,
}

/// `task_data` of a trainer. The order of the fields decides the bytes.
#[derive(Serialize)]
struct TrainerData<'a> {
    job: &'a str,
    script: &'a str,
    args: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<Value>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    inputs: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parameters: Option<Value>,
}

/// Checks a spec except its name, and returns it with the digest of its bundle and the full names
/// of its inputs.
pub(crate) fn checked(machine: &Machine<'_>, spec: &JobSpec) -> Result<JobSpec, Fault> {
    check_bytes("spec.task_data", spec.task_data.len(), TASK_DATA_BYTES_MAX)?;
    check_spec("spec.task", spec.get_task())?;
    check_gang(spec)?;
    check_checkpoints(spec)?;
    let mut spec = spec.clone();
    if spec.dag.len() <= DAG_TASKS_MAX {
        step_inputs::resolve(&mut spec)?;
    }
    groups::check_job_spec(machine, &spec)?;
    fill_bundle_digest(machine, &mut spec)?;
    if spec.field_type == TRAIN {
        let train = spec
            .train
            .as_ref()
            .ok_or_else(|| invalid("spec.train", "is missing for a job of type train"))?;
        check_train(machine, train)?;
        trainer_data(&spec)?;
    } else if spec.field_type != DAG && !TASK_TYPES.contains(&spec.field_type.as_str()) {
        let known = TASK_TYPES.join(", ");
        return Err(invalid(
            "spec.type",
            format!("must be one of {known}, {DAG}, {TRAIN}, is \"{}\"", spec.field_type),
        ));
    } else if spec.train.is_some() {
        return Err(invalid(
            "spec.train",
            format!("is only for jobs of type {TRAIN}, this one is {}", spec.field_type),
        ));
    }
    check_shape(machine, &spec)?;
    check_trainings(machine, &spec)?;
    Ok(spec)
}

/// Checks at submission, because an array creates its tasks later, when no user sees an error.
fn check_checkpoints(spec: &JobSpec) -> Result<(), Fault> {
    let has_program = [COMMAND, PYTHON, TORCHRUN, DAG].contains(&spec.field_type.as_str());
    if spec.get_task().has_checkpoints() && !has_program {
        let why =
            format!("is not for a job of type {}; a training has its rounds", spec.field_type);
        return Err(invalid("spec.task.checkpoints", why));
    }
    Ok(())
}

/// Checks which tasks the job consists of.
fn check_shape(machine: &Machine<'_>, spec: &JobSpec) -> Result<(), Fault> {
    let only_for = |field: &str, kind: &str| {
        Err(invalid(
            field,
            format!("is only for jobs of type {kind}, this one is {}", spec.field_type),
        ))
    };
    let is_array = arrays::is_array(spec);
    if spec.gang.is_some() && (is_array || dag::is_graph(spec)) {
        return Err(invalid(
            "spec.gang",
            "cannot be combined with an array, a sweep or a dag: the members of a gang are \
             equal tasks",
        ));
    }
    if spec.field_type != DAG && !spec.dag.is_empty() {
        return only_for("spec.dag", DAG);
    }
    if is_array && matches!(spec.field_type.as_str(), DAG | TRAIN) {
        return Err(invalid("spec.array", format!("is not for a job of type {}", spec.field_type)));
    }
    if dag::is_graph(spec) {
        dag::check_task_defaults(spec.get_task())?;
        dag::order(&spec.dag)?;
        return check_ids_unused(
            machine,
            spec.dag.iter().map(|task| dag::task_id(spec, &task.name)),
        );
    }
    if is_array {
        dag::check_task_defaults(spec.get_task())?;
        return arrays::check(spec);
    }
    if spec.field_type == TRAIN {
        return dag::check_task_defaults(spec.get_task());
    }
    dependencies::check(machine, "spec.task.depends_on", spec.get_task())
}

/// Checks the tasks that stand for train jobs.
fn check_trainings(machine: &Machine<'_>, spec: &JobSpec) -> Result<(), Fault> {
    let last_element = arrays::element_count(spec).saturating_sub(1).to_string();
    let own = (&last_element, &spec.field_type, spec.get_array().train.as_ref(), &spec.task_data);
    let steps =
        spec.dag.iter().map(|it| (&it.name, &it.field_type, it.train.as_ref(), &it.task_data));
    let mut trainers = 0;
    for (name, task_type, train, task_data) in steps.chain([own]) {
        let field = if spec.dag.is_empty() {
            "spec.array.train".to_owned()
        } else {
            format!("spec.dag.{name}.train")
        };
        if train.is_some() != (task_type == TRAINING) {
            return Err(invalid(
                &field,
                format!("must be set if the type is {TRAINING}, and only then"),
            ));
        }
        let Some(train) = train else { continue };
        check_bytes(
            "the name of a training, JOB/TASK",
            dag::task_id(spec, name).len(),
            JOB_NAME_BYTES_MAX,
        )?;
        check_train(machine, train)?;
        trainer_data(&JobSpec { task_data: task_data.clone(), ..JobSpec::default() })?;
        Origin::check_for_later(machine, train)?;
        groups::check_artifact(machine, group_of(machine.principal), &train.initial_model)?;
        // The states of an origin cost about as much as trainers.
        trainers +=
            train.tasks().max(if train.origin.is_empty() { 0 } else { train.shards }) as usize;
    }
    if trainers > DAG_TASKS_MAX {
        return Err(invalid(
            "spec.dag",
            format!("has {trainers} trainers or shards, at most {DAG_TASKS_MAX} are allowed"),
        ));
    }
    Ok(())
}

pub(crate) fn check_ids_unused(
    machine: &Machine<'_>,
    ids: impl Iterator<Item = String>,
) -> Result<(), Fault> {
    for id in ids {
        if read::task_by_id(&machine.rows, &id)?.is_some() {
            return Err(refuse(
                Outcome::ALREADY_EXISTS,
                format!("task {id} exists already; choose another name for the job"),
            ));
        }
    }
    Ok(())
}

pub(super) fn fill_bundle_digest(machine: &Machine<'_>, spec: &mut JobSpec) -> Result<(), Fault> {
    let bundle = spec.get_task().bundle_artifact.clone();
    if bundle.is_empty() {
        return check_bytes("spec.bundle_digest", spec.bundle_digest.len(), 32);
    }
    let row = lookup::committed_artifact(machine, "spec.task.bundle_artifact", &bundle)?;
    if spec.bundle_digest.is_empty() {
        spec.bundle_digest = row.digest;
    } else if spec.bundle_digest != row.digest {
        return Err(invalid(
            "spec.bundle_digest",
            format!("does not match artifact {bundle}; leave it out"),
        ));
    }
    Ok(())
}

pub(super) fn check_rounds(rounds: u64) -> Result<(), Fault> {
    if (1..=ROUNDS_MAX).contains(&rounds) {
        return Ok(());
    }
    Err(invalid("spec.train.rounds", format!("must be 1 to {ROUNDS_MAX}, is {rounds}")))
}

fn check_train(machine: &Machine<'_>, train: &TrainSpec) -> Result<(), Fault> {
    let numbers = [
        ("shards", u64::from(train.shards), u64::from(SHARDS_MAX)),
        ("trainers", u64::from(train.trainers), u64::from(TRAINERS_MAX)),
    ];
    for (name, value, most) in numbers {
        if value == 0 || value > most {
            return Err(invalid(
                &format!("spec.train.{name}"),
                format!("must be 1 to {most}, is {value}"),
            ));
        }
    }
    check_rounds(train.rounds)?;
    if train.quorum > train.shards {
        let why =
            format!("must be 0 (all shards) or at most {}, is {}", train.shards, train.quorum);
        return Err(invalid("spec.train.quorum", why));
    }
    if !(0.0..=1.0).contains(&train.verify) {
        return Err(invalid("spec.train.verify", format!("must be 0 to 1, is {}", train.verify)));
    }
    if !(0.0..1.0).contains(&train.tolerance) {
        return Err(invalid(
            "spec.train.tolerance",
            format!("must be 0 to below 1, is {}", train.tolerance),
        ));
    }
    check_bytes("spec.train.origin", train.origin.len(), ID_BYTES_MAX)?;
    if !train.origin.is_empty() && !train.initial_model.is_empty() {
        return Err(invalid("spec.train.origin", "excludes spec.train.initial_model"));
    }
    if !(train.norm_limit.is_finite() && train.norm_limit >= 0.0) {
        return Err(invalid(
            "spec.train.norm_limit",
            format!("must be finite, and 0 (no limit) or above, is {}", train.norm_limit),
        ));
    }
    check_bytes("spec.train.openblas_coretype", train.openblas_coretype.len(), NOTE_BYTES_MAX)?;
    if !train.initial_model.is_empty() {
        let field = "spec.train.initial_model";
        if lookup::committed_artifact(machine, field, &train.initial_model)?.is_tree {
            return Err(invalid(field, "must be a file from `gridctl artifact push FILE`"));
        }
        check_optimizer("spec.train.optimizer", train.get_optimizer())?;
    }
    check_combine("spec.train.combine", train.get_combine())?;
    sites::check(train)?;
    round_settings::check_trainers(train)?;
    round_settings::check(train)
}

/// Returns the task data of the job's trainers.
pub(crate) fn trainer_data(spec: &JobSpec) -> Result<Vec<u8>, Fault> {
    let data: TrainData = serde_json::from_slice(&spec.task_data).map_err(|cause| {
        invalid(
            "spec.task_data",
            format!("must be JSON like {{\"script\":\"a.py\",\"args\":[]}}: {cause}"),
        )
    })?;
    if data.script.is_empty() {
        return Err(invalid("spec.task_data", "script must not be empty"));
    }
    let trainer = TrainerData {
        job: &spec.name,
        script: &data.script,
        args: &data.args,
        config: data.config,
        inputs: data.inputs,
        parameters: data.parameters,
    };
    serde_json::to_vec(&trainer).map_err(|cause| invalid("spec.task_data", cause))
}
