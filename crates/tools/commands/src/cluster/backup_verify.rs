//! `gridctl cluster verify-backup`: proves that a backup can be restored, by restoring it.

use std::collections::BTreeSet;
use std::path::Path;

use age::Identity;
use raftgrid_backup::{Manifest, MANIFEST, STATE};
use raftgrid_base::hex;
use raftgrid_state_machine::{check_invariants, views, Rows, RowsError};
use raftgrid_store::StateRows;
use raftgrid_store_rocks::RocksDisk;
use raftgrid_terminal::failure::{Failure, Result};
use rustix::fs::Mode;
use serde_json::json;

use super::backup::{committed_artifacts, failure};
use super::backup_source::Source;
use super::restore;
use super::scratch::Scratch;
use crate::context::Context;

pub(super) fn run(context: &Context, source: &Source) -> Result<()> {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let manifest = verify(context, &source.backup, &source.identities()?, &Scratch::new()?)?;
    let artifacts = manifest.artifacts.len();
    let json = json!({
        "backup": source.backup, "cluster_id": manifest.cluster_id, "index": manifest.index, "artifacts": artifacts,
        "made_unix_s": manifest.made_unix_s, "state_digest": manifest.state_digest,
    });
    let sentence = format!(
        "{} is good: it restores cluster {} up to index {}, with {artifacts} artifacts",
        source.backup.display(),
        manifest.cluster_id,
        manifest.index
    );
    context.output.done(sentence, &json);
    Ok(())
}

pub(super) fn verify(
    context: &Context,
    backup: &Path,
    identities: &[Box<dyn Identity>],
    scratch: &Scratch,
) -> Result<Manifest> {
    let work = scratch.subfolder()?;
    let opened = raftgrid_backup::open(backup, identities, work.path()).map_err(failure)?;
    check(context, opened.folder(), work.path()).map_err(|failure| failure.about(backup.display()))
}

fn check(context: &Context, folder: &Path, work: &Path) -> Result<Manifest> {
    let manifest = restore::checked_manifest(context, folder)?;
    let corrupt = |cause: String| Failure::new(format!("its state is corrupt: {cause}"), "another backup");
    let state = RocksDisk::new().open_read_only(&folder.join(STATE)).map_err(|error| corrupt(error.to_string()))?;
    let found = problems(&StateRows::new(state), &manifest).map_err(|error| corrupt(error.to_string()))?;
    if let Some(first) = found.first() {
        return Err(corrupt(format!("{first} (problem 1 of {})", found.len())));
    }
    restore::rehearse(folder, &manifest, work)?;
    Ok(manifest)
}

/// Compares the state with its invariants and with the manifest. One invariant computes the digest
/// again from all rows.
fn problems(rows: &dyn Rows, manifest: &Manifest) -> std::result::Result<Vec<String>, RowsError> {
    let mut found: Vec<String> = check_invariants(rows)?.iter().map(|line| format!("invariant {line}")).collect();
    if hex::encode(&views::digest(rows)?) != manifest.state_digest {
        found.push(format!("its digest differs from {MANIFEST}"));
    }
    let kept: BTreeSet<(u64, String)> = manifest.artifacts.iter().map(|it| (it.artifact, it.sha256.clone())).collect();
    for row in committed_artifacts(rows)? {
        if !kept.contains(&(row.artifact_id, hex::encode(&row.digest))) {
            found.push(format!("artifact {} is missing or has another SHA-256", row.artifact_id));
        }
    }
    Ok(found)
}
