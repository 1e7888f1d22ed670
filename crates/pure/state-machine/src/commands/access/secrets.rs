//! PutSecret and DeleteSecret. The state machine sees only encrypted values.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::SECRET_BYTES_MAX;
use raftgrid_proto::v1::{DeleteSecret, PutSecret, SecretInfo, SecretRow};

use crate::error::Handled;
use crate::keys;
use crate::limits::{SECRET_OVERHEAD_BYTES, SECRETS_MAX};
use crate::machine::Machine;
use crate::read;
use crate::reply::{not_found, precondition};
use crate::rows::Table;
use crate::text_limits::{check_bytes, check_variable};
use crate::views;

pub(crate) fn put(machine: &mut Machine<'_>, command: &PutSecret) -> Handled {
    check_variable("name", &command.name)?;
    check_bytes("ciphertext", command.ciphertext.len(), SECRET_BYTES_MAX + SECRET_OVERHEAD_BYTES)?;
    let group = group_of(machine.principal);
    let name = &command.name;
    let is_new = read::secret(&machine.rows, group, name)?.is_none();
    if is_new && views::list_secrets(&machine.rows, group)?.len() >= SECRETS_MAX {
        return Err(precondition(format!("group {group} has {SECRETS_MAX} secrets; delete some")));
    }
    let changed_by = machine.principal.to_owned();
    let changed_ms = machine.now_ms();
    let secret = SecretInfo { name: name.clone(), changed_by, changed_ms, ..SecretInfo::default() };
    let row = SecretRow {
        secret: Some(secret).into(),
        ciphertext: command.ciphertext.clone(),
        ..SecretRow::default()
    };
    machine.put(Table::Secret, keys::secret(group, name), &row);
    Ok(machine.ok())
}

pub(crate) fn delete(machine: &mut Machine<'_>, command: &DeleteSecret) -> Handled {
    check_variable("name", &command.name)?;
    let group = group_of(machine.principal);
    read::secret(&machine.rows, group, &command.name)?
        .ok_or_else(|| not_found("secret", &command.name))?;
    machine.delete(Table::Secret, keys::secret(group, &command.name));
    Ok(machine.ok())
}
