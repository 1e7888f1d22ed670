//! The handlers of the state machine's commands, one file for each family.
//!
//! A handler checks first and writes after. If it refuses a command, what it wrote is dropped.
//!
//! The files build on each other in this order:
//!
//! * `lookup`, `job_phase`, `job_types`, `names`, `groups` and `group_quotas` read rows and check
//!   what many commands need.
//! * `job_spec` checks a submitted job, with `arrays`, `dag`, `placement_spec` and others for its
//!   parts.
//! * `lifecycle` changes the state of a task, and `job_end` ends a job. They call each other: the
//!   end of a task may end its job, and the end of a job stops its tasks.
//! * All other files handle commands.

pub(crate) mod arrays;
mod artifact_deletion;
mod artifact_use;
mod artifacts;
mod assignments;
mod cluster;
mod dag;
mod deadlines;
pub(crate) mod dependencies;
mod dependents;
mod disk_quota;
mod elements;
mod gangs;
mod gradients;
pub(crate) mod group_quotas;
mod groups;
mod history;
mod hyperparameters;
pub(crate) mod init_role;
mod inline_artifacts;
mod job_end;
pub(crate) mod job_phase;
mod job_spec;
pub(crate) mod job_types;
mod jobs;
mod kv;
mod kv_check;
mod kv_history;
mod kv_leases;
mod kv_txn;
pub(crate) mod lease_holder;
mod lifecycle;
mod lookup;
mod maintenance;
mod matmul;
mod members;
mod models;
mod name_versions;
mod names;
mod nodes;
mod placement_spec;
mod preemption;
mod quarantine;
mod queues;
mod recode;
mod removal;
mod retention;
mod round_settings;
mod rounds;
pub(crate) mod row_cursors;
mod schedules;
mod shard_states;
mod task_holds;
mod task_results;
mod task_stops;
mod tasks;
mod tokens;
mod trainers;

use raftgrid_proto::v1::Command_oneof_kind as Kind;

use crate::error::Handled;
use crate::machine::Machine;

pub use artifact_deletion::LOG_KIND;
pub use artifact_use::{required_inputs_of_job, required_inputs_of_task, BUNDLE_KIND};
pub use hyperparameters::check_training;
pub use kv_check::{check_kv_txn, InvalidTxn};
pub use kv_txn::has_puts;
pub(crate) use kv_txn::transact as read_txn;
pub use shard_states::STATE_KIND;
pub use task_results::report_digest;
pub(crate) use tokens::check_proof;

/// The newest cluster version that this binary knows. So far there is only one.
///
/// The feature `next-version` adds an artificial second one, so that tests can upgrade a cluster.
pub const CLUSTER_VERSION: u64 = if cfg!(feature = "next-version") { 2 } else { 1 };

/// Returns the cluster version that a command needs. Below it, this binary neither proposes nor
/// forwards the command.
///
/// A replica that doesn't know a command, or one of its fields, would get another state than the
/// others. So a new command or field needs a new cluster version here. The leader raises the
/// version when every replica knows it.
///
/// Apply must not call this. An older leader can propose what only a newer binary recognizes as new,
/// and all replicas must then save the same reply.
pub fn minimum_version(kind: &Kind) -> u64 {
    match kind {
        #[cfg(feature = "next-version")]
        Kind::kv_put(command) if crate::next_version::is_long_key(&command.key) => crate::next_version::SINCE,
        Kind::submit_task(_)
        | Kind::assign(_)
        | Kind::start(_)
        | Kind::report_result(_)
        | Kind::expire_lease(_)
        | Kind::cancel_task(_)
        | Kind::retry_task(_)
        | Kind::suspend_task(_)
        | Kind::resume_task(_)
        | Kind::requeue_task(_)
        | Kind::set_priority(_)
        | Kind::preempt_task(_)
        | Kind::resolve_dependents(_)
        | Kind::register_node(_)
        | Kind::node_status_change(_)
        | Kind::set_eligibility(_)
        | Kind::set_maintenance(_)
        | Kind::deregister(_)
        | Kind::load_report(_)
        | Kind::submit_job(_)
        | Kind::cancel_job(_)
        | Kind::fail_job(_)
        | Kind::resume_job(_)
        | Kind::remove_job(_)
        | Kind::delete_ended(_)
        | Kind::materialize_elements(_)
        | Kind::retry_elements(_)
        | Kind::trainer_ready(_)
        | Kind::assign_shards(_)
        | Kind::commit_gradient(_)
        | Kind::reject_gradient(_)
        | Kind::commit_model(_)
        | Kind::seal_round(_)
        | Kind::extend_round(_)
        | Kind::begin_artifact(_)
        | Kind::commit_artifact(_)
        | Kind::delete_artifact(_)
        | Kind::add_receipts(_)
        | Kind::recode_artifact(_)
        | Kind::remove_artifact(_)
        | Kind::name_artifact(_)
        | Kind::set_disk_quota(_)
        | Kind::set_cluster_version(_)
        | Kind::put_member(_)
        | Kind::put_queue(_)
        | Kind::delete_queue(_)
        | Kind::kv_put(_)
        | Kind::kv_delete(_)
        | Kind::kv_compare_and_set(_)
        | Kind::kv_txn(_)
        | Kind::kv_compact(_)
        | Kind::kv_sweep(_)
        | Kind::kv_grant_lease(_)
        | Kind::kv_revoke_lease(_)
        | Kind::put_schedule(_)
        | Kind::delete_schedule(_)
        | Kind::fire_schedule(_)
        | Kind::pause_schedule(_)
        | Kind::create_token(_)
        | Kind::revoke_token(_)
        | Kind::join_node(_)
        | Kind::set_group_quota(_) => 1,
    }
}

/// Runs one command, then releases the tasks that waited for a task that it ended.
pub(crate) fn dispatch(machine: &mut Machine<'_>, kind: &Kind) -> Handled {
    groups::check_target(machine, kind)?;
    let reply = match group_quotas::finishes_work(kind) {
        true => handle(machine, kind)?,
        false => group_quotas::enforce(machine, |machine| handle(machine, kind))?,
    };
    dependents::release_waiting(machine)?;
    Ok(reply)
}

fn handle(machine: &mut Machine<'_>, kind: &Kind) -> Handled {
    match kind {
        Kind::submit_task(command) => tasks::submit(machine, command),
        Kind::assign(command) => tasks::assign(machine, command),
        Kind::start(command) => tasks::start(machine, command),
        Kind::report_result(command) => task_results::report(machine, command),
        Kind::expire_lease(command) => task_results::expire(machine, command),
        Kind::cancel_task(command) => task_stops::cancel(machine, command),
        Kind::retry_task(command) => task_stops::retry(machine, command),
        Kind::suspend_task(command) => task_holds::suspend(machine, command),
        Kind::resume_task(command) => task_holds::resume(machine, command),
        Kind::requeue_task(command) => task_holds::requeue(machine, command),
        Kind::set_priority(command) => task_holds::set_priority(machine, command),
        Kind::register_node(command) => nodes::register(machine, command),
        Kind::node_status_change(command) => nodes::change_status(machine, command),
        Kind::set_eligibility(command) => nodes::set_eligibility(machine, command),
        Kind::deregister(command) => nodes::deregister(machine, command),
        Kind::load_report(command) => nodes::report_load(machine, command),
        Kind::submit_job(command) => jobs::submit(machine, command),
        Kind::cancel_job(command) => jobs::cancel(machine, command),
        Kind::fail_job(command) => jobs::fail(machine, command),
        Kind::trainer_ready(command) => trainers::ready(machine, command),
        Kind::assign_shards(command) => trainers::assign_shards(machine, command),
        Kind::commit_gradient(command) => gradients::commit(machine, command),
        Kind::reject_gradient(command) => gradients::reject(machine, command),
        Kind::commit_model(command) => models::commit(machine, command),
        Kind::seal_round(command) => deadlines::seal(machine, command),
        Kind::extend_round(command) => deadlines::extend(machine, command),
        Kind::resume_job(command) => jobs::resume(machine, command),
        Kind::remove_job(command) => removal::remove_job(machine, command),
        Kind::delete_ended(command) => removal::delete_ended(machine, command),
        Kind::begin_artifact(command) => artifacts::begin(machine, command),
        Kind::commit_artifact(command) => artifacts::commit(machine, command),
        Kind::delete_artifact(command) => artifact_deletion::delete(machine, command),
        Kind::add_receipts(command) => artifacts::add_receipts(machine, command),
        Kind::recode_artifact(command) => recode::recode(machine, command),
        Kind::remove_artifact(command) => artifact_deletion::remove(machine, command),
        Kind::name_artifact(command) => name_versions::name(machine, command),
        Kind::set_disk_quota(command) => disk_quota::set(machine, command),
        Kind::set_cluster_version(command) => cluster::set_version(machine, command),
        Kind::put_member(command) => members::put(machine, command),
        Kind::put_queue(command) => queues::put(machine, command),
        Kind::delete_queue(command) => queues::delete(machine, command),
        Kind::preempt_task(command) => preemption::preempt(machine, command),
        Kind::set_maintenance(command) => maintenance::set(machine, command),
        Kind::kv_put(command) => kv::put(machine, command),
        Kind::kv_delete(command) => kv::delete(machine, command),
        Kind::kv_compare_and_set(command) => kv::compare_and_set(machine, command),
        Kind::kv_txn(command) => kv_txn::transact(machine, command),
        Kind::kv_compact(command) => kv_history::compact(machine, command),
        Kind::kv_sweep(_) => kv_history::sweep(machine),
        Kind::kv_grant_lease(command) => kv_leases::grant(machine, command),
        Kind::kv_revoke_lease(command) => kv_leases::revoke(machine, command),
        Kind::put_schedule(command) => schedules::put(machine, command),
        Kind::delete_schedule(command) => schedules::delete(machine, command),
        Kind::fire_schedule(command) => schedules::fire(machine, command),
        Kind::pause_schedule(command) => schedules::pause(machine, command),
        Kind::materialize_elements(command) => elements::materialize(machine, command),
        Kind::resolve_dependents(command) => dependents::resolve(machine, command),
        Kind::create_token(command) => tokens::create(machine, command.get_request()),
        Kind::revoke_token(command) => tokens::revoke(machine, command),
        Kind::join_node(command) => tokens::join(machine, command.get_request()),
        Kind::set_group_quota(command) => group_quotas::set(machine, command),
        Kind::retry_elements(command) => elements::retry(machine, command),
    }
}
