//! Proves that a backup can be restored, by restoring it.

use std::collections::BTreeSet;
use std::path::Path;

use age::Identity;
use raftgrid_backup_files::{MANIFEST, Manifest, STATE};
use raftgrid_base::hex;
use raftgrid_state_machine::{Rows, RowsError, check_invariants, migration, views};
use raftgrid_store::StateRows;
use raftgrid_store_rocks::RocksDisk;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::Output;

use crate::copy::{committed_artifacts, failure};
use crate::restore;
use crate::scratch::Scratch;

/// Checks every file and the invariants of the state, and restores the backup into `scratch`.
pub fn verify(
    backup: &Path,
    identities: &[Box<dyn Identity>],
    scratch: &Scratch,
    output: Output,
) -> Result<Manifest> {
    let work = scratch.subfolder()?;
    let opened = raftgrid_backup_files::open(backup, identities, work.path()).map_err(failure)?;
    check(output, opened.folder(), work.path()).map_err(|failure| failure.about(backup.display()))
}

fn check(output: Output, folder: &Path, work: &Path) -> Result<Manifest> {
    let manifest = restore::checked_manifest(output, folder)?;
    let corrupt =
        |cause: String| Failure::new(format!("its state is corrupt: {cause}"), "another backup");
    let state = RocksDisk::new()
        .open_read_only(&folder.join(STATE))
        .map_err(|error| corrupt(error.to_string()))?;
    let found =
        problems(&StateRows::new(state), &manifest).map_err(|error| corrupt(error.to_string()))?;
    if let Some(first) = found.first() {
        return Err(corrupt(format!("{first} (problem 1 of {})", found.len())));
    }
    restore::rehearse(folder, &manifest, work)?;
    Ok(manifest)
}

/// Compares the state with its invariants and with the manifest. One invariant computes the digest
/// again from all rows.
fn problems(rows: &dyn Rows, manifest: &Manifest) -> std::result::Result<Vec<String>, RowsError> {
    // The migration checks the invariants of its result.
    let is_old = migration::is_old_state(rows)?;
    let violations = if is_old { Vec::new() } else { check_invariants(rows)? };
    let mut found: Vec<String> =
        violations.iter().map(|line| format!("invariant {line}")).collect();
    if hex::encode(&views::digest(rows)?) != manifest.state_digest {
        found.push(format!("its digest differs from {MANIFEST}"));
    }
    let kept: BTreeSet<(u64, String)> =
        manifest.artifacts.iter().map(|it| (it.artifact, it.digest.hex().to_owned())).collect();
    for row in committed_artifacts(rows)? {
        let is_inline = is_old && row.placement.is_empty();
        if !is_inline && !kept.contains(&(row.artifact_id, hex::encode(row.file_digest()))) {
            found.push(format!("artifact {} is missing or has another digest", row.artifact_id));
        }
    }
    Ok(found)
}
