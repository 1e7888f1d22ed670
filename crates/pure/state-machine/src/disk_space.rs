//! Decides which commands a leader still proposes when disks are almost full.

use raftgrid_proto::v1::{Command, Command_oneof_kind as Kind};

use crate::commands::has_puts;

/// Returns whether the command frees space, replaces a full replica, or tells a job's user that
/// space is needed.
pub fn is_allowed_when_full(command: &Command) -> bool {
    let frees_keys = command.has_kv_txn() && !has_puts(command.get_kv_txn().get_request());
    let is_warning = command.get_update_checkpoints().get_update().has_warning();
    frees_keys
        || is_warning
        || matches!(
            command.kind,
            Some(
                Kind::delete_artifact(_)
                    | Kind::remove_artifact(_)
                    | Kind::set_disk_quota(_)
                    | Kind::cancel_task(_)
                    | Kind::cancel_job(_)
                    | Kind::remove_job(_)
                    | Kind::delete_ended(_)
                    | Kind::put_member(_)
                    | Kind::revoke_token(_)
                    | Kind::kv_compact(_)
                    | Kind::kv_sweep(_)
                    | Kind::kv_revoke_lease(_)
            )
        )
}
