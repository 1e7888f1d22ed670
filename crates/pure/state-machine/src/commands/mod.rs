//! The handlers of the state machine's commands, one folder for each subject.
//!
//! A handler checks first and writes after. If it refuses a command, what it wrote is dropped.
//!
//! `tasks::lifecycle` changes the state of a task, and `jobs::job_end` ends a job. They call each
//! other: the end of a task may end its job, and the end of a job stops its tasks.

pub(crate) mod access;
pub(crate) mod artifacts;
pub(crate) mod cluster;
pub(crate) mod jobs;
mod kv;
pub(crate) mod lookup;
pub(crate) mod tasks;
pub(crate) mod training;

use raftgrid_proto::v1::Command_oneof_kind as Kind;

use crate::error::{Fault, Handled};
use crate::machine::Machine;
use crate::versions::{QUICK_RESTARTS, RESTART_COSTS, TREES, WHOLE_LOGS};

pub(crate) use access::tokens::check_proof;
pub use artifacts::artifact_deletion::{BUNDLE_KIND, LOG_KIND, SHARD_STATE_KIND, UPDATE_KIND};
pub use artifacts::artifact_use::{required_inputs_of_job, required_inputs_of_task};
pub use artifacts::derived_artifacts::{has_files, lineage_inputs};
pub use jobs::arrays::tasks_of_element;
pub use kv::txn::has_puts;
pub(crate) use kv::txn::transact as read_txn;
pub use kv::txn_check::{InvalidTxn, check_kv_txn};
pub use tasks::task_results::report_digest;
pub use training::hyperparameters::{InvalidTraining, check_training};
pub use training::offers::{may_hold, may_offer};

/// Returns the cluster version that a command needs. Below it, this binary neither proposes nor
/// forwards the command.
///
/// A replica that doesn't know a command, or one of its fields, would get another state than the
/// others. So a new command or field needs a new cluster version here. The leader raises the
/// version when every replica knows it.
///
/// Apply must not call this. An older leader can propose what only a newer binary recognizes as
/// new, and all replicas must then save the same reply.
#[expect(clippy::too_many_lines, reason = "one line for each command")]
pub fn minimum_version(kind: &Kind) -> u64 {
    match kind {
        #[cfg(feature = "next-version")]
        Kind::kv_txn(txn)
            if kv::txn::written_keys(txn.get_request())
                .into_iter()
                .any(crate::next_version::is_long_key) =>
        {
            crate::next_version::SINCE
        }
        Kind::write_log(_) => WHOLE_LOGS,
        Kind::report_hang(_) | Kind::report_gpus(_) | Kind::clear_gpu_faults(_) => QUICK_RESTARTS,
        Kind::name_standby(_) => RESTART_COSTS,
        Kind::update_checkpoints(it) if it.get_update().has_progress() => RESTART_COSTS,
        Kind::add_fragment(_)
        | Kind::commit_tree(_)
        | Kind::share_artifact(_)
        | Kind::meet_peers(_) => TREES,
        Kind::begin_artifact(begin) if begin.has_chunk() => TREES,
        Kind::update_checkpoints(it) if it.get_update().get_commit().is_tree => TREES,
        _ if tasks::checkpoint_folders::keeps_checkpoints(kind) => TREES,
        Kind::submit_job(it) if training::modes::is_named_in(it.get_spec()) => TREES,
        Kind::put_schedule(it) if training::modes::is_named_in(it.get_schedule().get_job()) => {
            TREES
        }
        Kind::submit_task(_)
        | Kind::assign(_)
        | Kind::start(_)
        | Kind::pin(_)
        | Kind::update_checkpoints(_)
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
        | Kind::stop_job(_)
        | Kind::scale_job(_)
        | Kind::move_shard(_)
        | Kind::report_problem(_)
        | Kind::remove_job(_)
        | Kind::delete_ended(_)
        | Kind::materialize_elements(_)
        | Kind::retry_elements(_)
        | Kind::trainer_ready(_)
        | Kind::assign_shards(_)
        | Kind::commit_gradient(_)
        | Kind::reject_gradient(_)
        | Kind::withdraw_gradient(_)
        | Kind::commit_model(_)
        | Kind::confirm_model(_)
        | Kind::seal_round(_)
        | Kind::archive_rounds(_)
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
        | Kind::put_secret(_)
        | Kind::delete_secret(_)
        | Kind::set_group_quota(_) => 1,
    }
}

/// Runs one command, and what follows from it.
pub(crate) fn dispatch(machine: &mut Machine<'_>, kind: &Kind) -> Handled {
    access::owners::check(machine, kind)?;
    if let Kind::begin_artifact(upload) = kind
        && upload.job_id.is_empty()
        // A log is worth less than the rounds that would make room for it.
        && !(upload.kind == LOG_KIND && machine.has_version(WHOLE_LOGS))
    {
        training::history::make_room_for_upload(machine, upload.total_bytes)?;
    }
    let reply = match access::group_quotas::finishes_work(kind) {
        true => handle(machine, kind)?,
        false => access::group_quotas::enforce(machine, |machine| handle(machine, kind))?,
    };
    settle(machine)?;
    Ok(reply)
}

/// Releases the tasks that waited for a task that has ended, and starts and ends the train jobs
/// that tasks stand for.
pub(crate) fn settle(machine: &mut Machine<'_>) -> Result<(), Fault> {
    tasks::dependents::release_waiting(machine)?;
    while !machine.training_events.is_empty() {
        let event = machine.training_events.remove(0);
        jobs::trainings::handle(machine, event)?;
        tasks::dependents::release_waiting(machine)?;
    }
    Ok(())
}

#[expect(clippy::too_many_lines, reason = "one line for each command")]
fn handle(machine: &mut Machine<'_>, kind: &Kind) -> Handled {
    match kind {
        Kind::submit_task(command) => tasks::launch::submit(machine, command),
        Kind::assign(command) => tasks::launch::assign(machine, command),
        Kind::start(command) => tasks::launch::start(machine, command),
        Kind::pin(command) => tasks::pins::pin(machine, command),
        Kind::update_checkpoints(command) => tasks::checkpoint_updates::update(machine, command),
        Kind::write_log(command) => tasks::logs::write(machine, command),
        Kind::report_result(command) => tasks::task_results::report(machine, command),
        Kind::expire_lease(command) => tasks::task_results::expire(machine, command),
        Kind::report_hang(command) => tasks::hangs::report(machine, command),
        Kind::name_standby(command) => tasks::standbys::name(machine, command),
        Kind::cancel_task(command) => tasks::task_stops::cancel(machine, command),
        Kind::retry_task(command) => tasks::task_stops::retry(machine, command),
        Kind::suspend_task(command) => tasks::task_holds::suspend(machine, command),
        Kind::resume_task(command) => tasks::task_holds::resume(machine, command),
        Kind::requeue_task(command) => tasks::task_holds::requeue(machine, command),
        Kind::set_priority(command) => tasks::task_holds::set_priority(machine, command),
        Kind::register_node(command) => cluster::nodes::register(machine, command),
        Kind::node_status_change(command) => cluster::nodes::change_status(machine, command),
        Kind::set_eligibility(command) => cluster::nodes::set_eligibility(machine, command),
        Kind::report_gpus(command) => cluster::gpu_health::report(machine, command),
        Kind::clear_gpu_faults(command) => cluster::gpu_health::clear(machine, command),
        Kind::deregister(command) => cluster::nodes::deregister(machine, command),
        Kind::load_report(command) => cluster::nodes::report_load(machine, command),
        Kind::submit_job(command) => jobs::submission::submit(machine, command),
        Kind::cancel_job(command) => jobs::submission::cancel(machine, command),
        Kind::fail_job(command) => jobs::submission::fail(machine, command),
        Kind::trainer_ready(command) => training::trainers::ready(machine, command),
        Kind::assign_shards(command) => training::trainers::assign_shards(machine, command),
        Kind::commit_gradient(command) => training::gradients::commit(machine, command),
        Kind::reject_gradient(command) => training::gradients::reject(machine, command),
        Kind::withdraw_gradient(command) => training::offers::withdraw(machine, command),
        Kind::commit_model(command) => training::models::commit(machine, command),
        Kind::confirm_model(command) => training::confirmations::confirm(machine, command),
        Kind::seal_round(command) => training::deadlines::seal(machine, command),
        Kind::extend_round(command) => training::deadlines::extend(machine, command),
        Kind::resume_job(command) => jobs::resumption::resume(machine, command),
        Kind::report_problem(command) => training::script_problems::report(machine, command),
        Kind::scale_job(command) => jobs::scaling::scale(machine, command),
        Kind::move_shard(command) => training::roles::move_shard(machine, command),
        Kind::stop_job(command) => jobs::stop::stop(machine, command),
        Kind::remove_job(command) => jobs::removal::remove_job(machine, command),
        Kind::delete_ended(command) => jobs::removal::delete_ended(machine, command),
        Kind::begin_artifact(command) => artifacts::uploads::begin(machine, command),
        Kind::commit_artifact(command) => artifacts::uploads::commit(machine, command),
        Kind::delete_artifact(command) => artifacts::artifact_deletion::delete(machine, command),
        Kind::add_fragment(command) => artifacts::uploads::add_fragment(machine, command),
        Kind::commit_tree(command) => artifacts::trees::commit(machine, command),
        Kind::share_artifact(command) => artifacts::sharing::share(machine, command),
        Kind::meet_peers(command) => tasks::peers::name_port(machine, command),
        Kind::add_receipts(command) => artifacts::uploads::add_receipts(machine, command),
        Kind::archive_rounds(command) => training::archive::add_segment(machine, command),
        Kind::recode_artifact(command) => artifacts::recode::recode(machine, command),
        Kind::remove_artifact(command) => artifacts::artifact_deletion::remove(machine, command),
        Kind::name_artifact(command) => artifacts::name_versions::name(machine, command),
        Kind::set_disk_quota(command) => artifacts::disk_quota::set(machine, command),
        Kind::set_cluster_version(command) => cluster::version::set_version(machine, command),
        Kind::put_member(command) => cluster::members::put(machine, command),
        Kind::put_queue(command) => tasks::queues::put(machine, command),
        Kind::delete_queue(command) => tasks::queues::delete(machine, command),
        Kind::preempt_task(command) => tasks::preemption::preempt(machine, command),
        Kind::set_maintenance(command) => cluster::maintenance::set(machine, command),
        Kind::kv_txn(command) => kv::txn::transact(machine, command),
        Kind::kv_compact(command) => kv::compaction::compact(machine, command),
        Kind::kv_sweep(_) => kv::compaction::sweep(machine),
        Kind::kv_grant_lease(command) => kv::leases::grant(machine, command),
        Kind::kv_revoke_lease(command) => kv::leases::revoke(machine, command),
        Kind::put_schedule(command) => jobs::schedules::put(machine, command),
        Kind::delete_schedule(command) => jobs::schedules::delete(machine, command),
        Kind::fire_schedule(command) => jobs::schedules::fire(machine, command),
        Kind::pause_schedule(command) => jobs::schedules::pause(machine, command),
        Kind::materialize_elements(command) => jobs::elements::materialize(machine, command),
        Kind::resolve_dependents(command) => tasks::dependents::resolve(machine, command),
        Kind::create_token(command) => access::tokens::create(machine, command.get_request()),
        Kind::revoke_token(command) => access::tokens::revoke(machine, command),
        Kind::join_node(command) => access::tokens::join(machine, command.get_request()),
        Kind::set_group_quota(command) => access::group_quotas::set(machine, command),
        Kind::put_secret(command) => access::secrets::put(machine, command),
        Kind::delete_secret(command) => access::secrets::delete(machine, command),
        Kind::retry_elements(command) => jobs::elements::retry(machine, command),
    }
}
