//! Runs the migration of commit 210795f6's data (`raftgrid_state_machine::migration`).
//!
//! It changes only a draft, and adds files that no old row names. One batch of the log installs
//! the draft. So after a kill, the directory is either as before or migrated.

use std::fmt::Display;
use std::path::Path;

use raftgrid_crashpoint::{Point, reach};
use raftgrid_fragments::coding::CODE_PLAIN_COPIES;
use raftgrid_fragments::{FragmentStore, file_number};
use raftgrid_proto::v1::ArtifactRow;
use raftgrid_raft_driver::{EntryKind, Index, LogReader, LogStore, SnapshotMeta};
use raftgrid_state_machine::migration::{Migrated, Migration, is_old_payload, is_old_state};
use raftgrid_state_machine::{check_invariants, views};
use raftgrid_store::{Booted, Disk, Draft, StoreError};

use crate::base::conf_with_voters;
use crate::replay::{each_payloads, end_all_leases};

const SEVERAL_REPLICAS: &str = "its format is 1 as commit 210795f6 wrote it, and the replicas of \
    such a cluster can't migrate one by one; make a backup with the programs of that commit, and \
    restore it with these";

/// Migrates the directory if commit 210795f6 has written it. Returns whether it did; open the
/// directory again then.
pub fn migrate<D: Disk>(disk: &D, dir: &Path, booted: &mut Booted<D>) -> Result<bool, StoreError> {
    if !is_old(booted, dir)? {
        return Ok(false);
    }
    let conf = conf_with_voters(&[booted.identity.node_id]);
    let last = booted.log.reader().last_index();
    let mut is_alone = booted.tables.conf() == Some(&conf);
    booted.each_entry(booted.tables.applied().0, last, |entry| {
        is_alone &= entry.kind == EntryKind::Normal;
        Ok(())
    })?;
    if !is_alone {
        return Err(failed(dir, SEVERAL_REPLICAS));
    }
    let mut draft = Draft::from_tables(booted, disk, dir)?;
    let index = migrate_log(booted, &mut draft)?;
    let index = end_all_leases(&mut draft, index, "the data were migrated")?;
    let term = booted.log.hard_state().term;
    draft.install(booted, SnapshotMeta { index, term, conf })?;
    reach(Point::MigrationInstalled);
    let version = views::meta(&booted.tables).map_err(|error| failed(dir, error))?.cluster_version;
    booted.tables.raise_format(version)?;
    Ok(true)
}

pub(crate) fn is_old<D: Disk>(booted: &Booted<D>, dir: &Path) -> Result<bool, StoreError> {
    let meta = views::meta(&booted.tables).map_err(|error| failed(dir, error))?;
    if meta.cluster_version > 1 {
        return Ok(false);
    }
    let mut is_old = is_old_state(&booted.tables).map_err(|error| failed(dir, error))?;
    each_payloads(booted, |_, payloads| {
        is_old |= payloads.iter().any(|payload| is_old_payload(payload));
        Ok(())
    })?;
    Ok(is_old)
}

/// Migrates a copy of the tables, with the rest of the log. Returns the last index that it used.
pub(crate) fn migrate_log<D: Disk>(
    booted: &Booted<D>,
    draft: &mut Draft<D>,
) -> Result<Index, StoreError> {
    let replica = booted.identity.node_id;
    let mut run = Run::begin(draft, replica)?;
    reach(Point::MigrationConverted);
    each_payloads(booted, |index, payloads| {
        run.write(Migration { replica }.apply(run.draft, index, payloads))
    })?;
    let index = booted.log.reader().last_index() + 1;
    let files = run.files.clone();
    run.finish(index, &|row| {
        let is_here = row.code_id == CODE_PLAIN_COPIES && row.placement == [replica];
        !is_here || files.has(row.artifact_id, file_number(row.generation, 0))
    })?;
    Ok(index)
}

/// Migrates the tables of a backup if they need it. Returns the last index that it used.
pub(crate) fn migrate_backup<D: Disk>(draft: &mut Draft<D>) -> Result<Index, StoreError> {
    let applied = draft.applied().0;
    if !is_old_state(draft).map_err(|error| failed(draft.dir(), error))? {
        return Ok(applied);
    }
    // The restore places all artifacts again.
    Run::begin(draft, 1)?.finish(applied + 1, &|_| true)?;
    Ok(applied + 1)
}

struct Run<'a, D: Disk> {
    draft: &'a mut Draft<D>,
    files: std::sync::Arc<FragmentStore>,
}

impl<'a, D: Disk> Run<'a, D> {
    fn begin(draft: &'a mut Draft<D>, replica: u64) -> Result<Self, StoreError> {
        let dir = draft.dir();
        let files = FragmentStore::open(&dir.join("blobs")).map_err(|error| failed(dir, error))?;
        let mut run = Self { draft, files: files.into() };
        run.write(Migration { replica }.convert_rows(run.draft, run.draft.applied().0))?;
        Ok(run)
    }

    fn write(&mut self, step: Result<Migrated, impl Display>) -> Result<(), StoreError> {
        let dir = self.draft.dir();
        let step = step.map_err(|error| failed(dir, error))?;
        for (artifact_id, bytes) in &step.files {
            self.files.put_copy(*artifact_id, bytes).map_err(|error| failed(dir, error))?;
        }
        self.draft.write(&step.changes)
    }

    fn finish(
        mut self,
        index: Index,
        has_files: &dyn Fn(&ArtifactRow) -> bool,
    ) -> Result<(), StoreError> {
        let changes = Migration::finish(self.draft, index, has_files);
        self.write(changes.map(|changes| Migrated { changes, files: Vec::new() }))?;
        let dir = self.draft.dir();
        match check_invariants(self.draft).map_err(|error| failed(dir, error))?.first() {
            Some(violation) => Err(failed(dir, format_args!("invariant {violation}"))),
            None => Ok(()),
        }
    }
}

fn failed(dir: &Path, cause: impl Display) -> StoreError {
    let cause = format!("{cause}; the old data are unchanged");
    StoreError::NewCluster { action: "migrate", dir: dir.display().to_string(), cause }
}
