//! KvGrantLease and KvRevokeLease: leases of the etcd API. The keys of a lease are deleted when it
//! ends. The leader decides when that is.

use raftgrid_proto::v1::{CommandReply, KvGrantLease, KvLeaseRow, KvRefusal, KvRevokeLease};

use super::txn::refused;
use crate::commands::access::groups;
use crate::error::{Fault, Handled};
use crate::keys;
use crate::limits::{
    KV_BYTES_PER_COMMAND, KV_LEASE_KEYS_PER_COMMAND, KV_LEASE_S_MAX, KV_LEASE_S_MIN, KV_LEASES_MAX,
};
use crate::machine::Machine;
use crate::read;
use crate::reply::invalid;
use crate::rows::Table;
use crate::tables::{GroupTable, KvTable};

/// Creates a lease. The reply has its id.
pub(crate) fn grant(machine: &mut Machine<'_>, command: &KvGrantLease) -> Handled {
    if command.ttl_s > KV_LEASE_S_MAX {
        return Err(invalid("ttl_s", format!("at most {KV_LEASE_S_MAX}, is {}", command.ttl_s)));
    }
    let lease = match command.lease {
        0 => free_id(machine)?,
        lease => lease,
    };
    if read::kv_lease(&machine.rows, lease)?.is_some() {
        return Err(refused(KvRefusal::KV_LEASE_EXISTS, format!("lease {lease:x} exists already")));
    }
    let mut state = read::kv_state(&machine.rows)?;
    if state.leases >= KV_LEASES_MAX {
        return Err(refused(
            KvRefusal::KV_NO_SPACE,
            format!("there are {KV_LEASES_MAX} leases; end some"),
        ));
    }
    state.leases += 1;
    KvTable::put_state(machine, &state);
    let principal = machine.principal.to_owned();
    let granted = machine.position.get();
    let row = KvLeaseRow {
        lease,
        ttl_s: command.ttl_s.max(KV_LEASE_S_MIN),
        principal,
        granted,
        ..KvLeaseRow::default()
    };
    GroupTable::count(&mut machine.rows, None, Some(&row))?;
    machine.put(Table::KvLease, keys::kv_lease(lease), &row);
    Ok(CommandReply { number: lease as u64, ..machine.ok() })
}

/// Returns the position of the command, unless a client has chosen that as the id of its lease.
fn free_id(machine: &Machine<'_>) -> Result<i64, Fault> {
    let mut lease = machine.position.get() as i64;
    // At most `KV_LEASES_MAX` steps. They are long, so that later commands don't reuse the id.
    while read::kv_lease(&machine.rows, lease)?.is_some() {
        lease += 1 << 42;
    }
    Ok(lease)
}

/// Ends a lease and deletes its keys. Very many keys are deleted in parts. Until then, the lease
/// can't get new ones.
pub(crate) fn revoke(machine: &mut Machine<'_>, command: &KvRevokeLease) -> Handled {
    let lease = command.lease;
    let Some(row) = read::kv_lease(&machine.rows, lease)? else {
        return Err(refused(
            KvRefusal::KV_LEASE_NOT_FOUND,
            format!("lease {lease:x} doesn't exist"),
        ));
    };
    groups::check_reference(machine, "lease", &format!("{lease:x}"), &row.principal)?;
    let keys = read::kv_of_lease(&machine.rows, lease, KV_LEASE_KEYS_PER_COMMAND)?;
    let mut bytes = 0;
    let mut complete = keys.len() < KV_LEASE_KEYS_PER_COMMAND;
    for key in &keys {
        if bytes > KV_BYTES_PER_COMMAND {
            complete = false;
            break;
        }
        if let Some(row) = read::kv(&machine.rows, key)? {
            bytes += row.value.len();
            KvTable::delete(machine, &row)?;
        }
    }
    if complete {
        let mut state = read::kv_state(&machine.rows)?;
        state.leases = state.leases.saturating_sub(1);
        KvTable::put_state(machine, &state);
        GroupTable::count(&mut machine.rows, Some(&row), None)?;
        machine.delete(Table::KvLease, keys::kv_lease(lease));
    } else {
        machine.put(Table::KvLease, keys::kv_lease(lease), &KvLeaseRow { ended: true, ..row });
    }
    Ok(CommandReply { number: read::kv_state(&machine.rows)?.revision, ..machine.ok() })
}
