//! Decides whether a caller may touch the objects that its request names.

use raftgrid_proto::groups::{
    KEYS_OF_GROUPS, SHARED, group_of, group_of_key, key_prefix, owns_range,
};
use raftgrid_proto::outputs::is_undeclared;
use raftgrid_proto::v1::{AccessRole, ArtifactInfo, CallerIdentity};
use raftgrid_state_machine::Rows;

use super::refusal::Refusal;
use super::targets::Target;
use crate::views;

/// What happens if an object doesn't exist. Another group could create it before the handler runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Missing {
    /// For a caller that checks again after the handler.
    Allowed,
    Refused,
}

/// Returns the only group that a caller sees, or `None` if it sees all.
pub(crate) fn confining_group(identity: &CallerIdentity) -> Option<&str> {
    let sees_all = matches!(identity.role, AccessRole::ROLE_OPERATOR | AccessRole::ROLE_ADMIN);
    (!sees_all).then(|| group_of(&identity.principal))
}

pub(super) fn check(
    rows: &dyn Rows,
    identity: &CallerIdentity,
    targets: &[Target],
    missing: Missing,
) -> Result<(), Refusal> {
    let Some(group) = confining_group(identity) else { return Ok(()) };
    let owned = |kind: &'static str, id: &str, principal: Option<String>| match principal {
        Some(principal) if group_of(&principal) == group => Ok(()),
        Some(_) => {
            Err(Refusal::Object(format!("{kind} {id:?} belongs to another group than {group}")))
        }
        None if missing == Missing::Allowed => Ok(()),
        None => Err(Refusal::Missing(kind, id.to_owned())),
    };
    targets.iter().try_for_each(|target| match target {
        Target::Named(..) => Ok(()),
        Target::Task(id) => {
            owned("task", id, views::task_row(rows, id)?.map(|mut row| row.take_task().principal))
        }
        Target::Job(id) => {
            owned("job", id, views::job_row(rows, id)?.map(|mut row| row.take_job().principal))
        }
        Target::Schedule(id) => {
            let row = raftgrid_state_machine::views::schedule_row(rows, id)?;
            owned("schedule", id, row.map(|mut row| row.take_schedule().principal))
        }
        Target::Artifact(name) => {
            let info = views::artifact(rows, name)?;
            // The state machine refuses changes to what another group shares.
            if !info.as_ref().map_or(Ok(false), |info| views::is_shared(rows, info, group))? {
                owned("artifact", name, info.as_ref().map(|info| info.principal.clone()))?;
            }
            info.map_or(Ok(()), |info| check_not_private(identity, name, &info))
        }
        Target::Keys { from, to } if owns_range(group, from, to.as_deref()) => Ok(()),
        Target::Keys { .. } => Err(other_keys(group)),
        Target::KeyLease(lease) => check_key_lease(rows, group, *lease),
        Target::Node(node_id) if *node_id == identity.node_id => Ok(()),
        Target::Node(_) => {
            Err(Refusal::Object(format!("the token belongs to node {}", identity.node_id)))
        }
        Target::Attempt { task_id, epoch } => check_attempt(rows, identity, task_id, *epoch),
    })
}

fn check_not_private(
    identity: &CallerIdentity,
    name: &str,
    info: &ArtifactInfo,
) -> Result<(), Refusal> {
    let is_private = info.is_private || is_undeclared(&info.kind, &info.name);
    if info.principal == identity.principal || !is_private {
        return Ok(());
    }
    let owner = &info.principal;
    Err(Refusal::Object(format!("only {owner} reads {name:?}, because it is no declared output")))
}

fn other_keys(group: &str) -> Refusal {
    Refusal::Object(match group {
        SHARED => format!("group {SHARED} can't use keys that begin with {KEYS_OF_GROUPS}"),
        _ => format!("group {group} can only use keys that begin with {}", key_prefix(group)),
    })
}

/// A lease belongs to the group that created it, unless an operator has added keys of other groups.
fn check_key_lease(rows: &dyn Rows, group: &str, lease: i64) -> Result<(), Refusal> {
    let row = raftgrid_state_machine::views::kv_lease(rows, lease)?;
    if row.is_some_and(|row| group_of(&row.principal) != group) {
        return Err(Refusal::Object(format!(
            "lease {lease:x} belongs to another group than {group}"
        )));
    }
    let keys = raftgrid_state_machine::views::kv_of_lease(rows, lease)?;
    match keys.iter().all(|key| group_of_key(key) == Some(group)) {
        true => Ok(()),
        false => {
            Err(Refusal::Object(format!("lease {lease:x} has keys of another group than {group}")))
        }
    }
}

fn check_attempt(
    rows: &dyn Rows,
    identity: &CallerIdentity,
    task_id: &str,
    epoch: u64,
) -> Result<(), Refusal> {
    if identity.role == AccessRole::ROLE_TASK {
        // Without an id, the handler uses that of the token.
        let is_own =
            (task_id.is_empty() || task_id == identity.task_id) && epoch == identity.lease_epoch;
        let other = || {
            Refusal::Object(format!(
                "the token belongs to one attempt of task {}",
                identity.task_id
            ))
        };
        return is_own.then_some(()).ok_or_else(other);
    }
    let task = views::task_row(rows, task_id)?
        .ok_or_else(|| Refusal::Missing("task", task_id.to_owned()))?
        .take_task();
    if epoch == 0 || task.lease_epoch != epoch || task.assigned_node_id.is_empty() {
        return Err(Refusal::Lease(format!("task {task_id} has no lease with epoch {epoch}")));
    }
    let other = || {
        Refusal::Object(format!("task {task_id} runs on another node than {}", identity.node_id))
    };
    (task.assigned_node_id == identity.node_id).then_some(()).ok_or_else(other)
}
