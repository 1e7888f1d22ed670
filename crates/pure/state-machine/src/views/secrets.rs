//! Secrets.

use raftgrid_proto::v1::{SecretInfo, SecretRow};

use crate::keys;
use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// The encrypted value of a secret, or `None` if the group has none with this name.
pub fn secret_ciphertext(
    rows: &dyn Rows,
    group: &str,
    name: &str,
) -> Result<Option<Vec<u8>>, RowsError> {
    Ok(read::secret(rows, group, name)?.map(|row| row.ciphertext))
}

/// The secrets of a group, by name.
pub fn list_secrets(rows: &dyn Rows, group: &str) -> Result<Vec<SecretInfo>, RowsError> {
    let mut secrets = Vec::new();
    let prefix = keys::secret(group, "");
    read::each(
        rows,
        Table::Secret,
        &prefix,
        &keys::after_prefix(&prefix),
        |mut row: SecretRow| {
            secrets.push(row.take_secret());
            true
        },
    )?;
    Ok(secrets)
}
