//! The applied index and term, and the configuration. Each state database stores them together with
//! its rows, in the same batches.

use std::path::Path;

use raftgrid_raft_driver::{ConfState, Index, Term};

use crate::codec::{Reader, Writer};
use crate::disk::{Batch, DbRead, Disk, DiskError, DiskErrorKind, StateDb};
use crate::error::StoreError;
use crate::log::records::{decode_position, encode_position};

/// Key of the applied index and term.
const APPLIED: &[u8] = &[0, 1];
/// Key of the configuration as of the applied index.
const CONF: &[u8] = &[0, 2];

/// Position and configuration of a state database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedState {
    pub(crate) applied: (Index, Term),
    /// `None` on a joiner without a snapshot.
    pub(crate) conf: Option<ConfState>,
}

impl AppliedState {
    pub(crate) fn read(db: &impl DbRead, path: &Path) -> Result<Self, StoreError> {
        let applied = db.get(APPLIED)?;
        let conf = db.get(CONF)?;
        Self::decode(applied.as_deref(), conf.as_deref()).ok_or_else(|| Self::invalid(path))
    }

    /// Reads the applied state of a database that is not open. Returns `None` if the records are
    /// invalid.
    pub(crate) fn peek<D: Disk>(disk: &D, path: &Path) -> Result<Option<Self>, DiskError> {
        let rows = disk.peek_state(path, &[APPLIED, CONF])?;
        let [applied, conf] = rows.as_slice() else { return Ok(None) };
        Ok(Self::decode(applied.as_deref(), conf.as_deref()))
    }

    fn decode(applied: Option<&[u8]>, conf: Option<&[u8]>) -> Option<Self> {
        let applied = match applied {
            Some(value) => decode_position(value)?,
            None => (0, 0),
        };
        let conf = match conf {
            Some(value) => {
                let mut reader = Reader(value);
                let conf = reader.conf()?;
                reader.end()?;
                Some(conf)
            }
            None => None,
        };
        Some(Self { applied, conf })
    }

    /// The error for a database with invalid records.
    pub(crate) fn invalid(path: &Path) -> StoreError {
        corrupted(path, "the applied position or the configuration is invalid")
    }
}

/// Reads only the applied index and term. Returns `None` if the record is invalid.
pub(crate) fn read_applied(db: &impl DbRead) -> Result<Option<(Index, Term)>, DiskError> {
    Ok(match db.get(APPLIED)? {
        None => Some((0, 0)),
        Some(value) => decode_position(&value),
    })
}

/// Reads the applied index that would remain after a power cut now.
pub(crate) fn read_flushed(db: &impl StateDb, path: &Path) -> Result<Index, StoreError> {
    match db.get_persisted(APPLIED)? {
        None => Ok(0),
        Some(value) => match decode_position(&value) {
            Some((index, _)) => Ok(index),
            None => Err(corrupted(path, "the flushed position is invalid")),
        },
    }
}

/// Adds the position to `batch`, and the configuration if it changed.
pub(crate) fn put_applied(batch: &mut Batch, applied: (Index, Term), conf: Option<&ConfState>) {
    batch.put(APPLIED, encode_position(applied.0, applied.1));
    if let Some(conf) = conf {
        let mut out = Writer::default();
        out.conf(conf);
        batch.put(CONF, out.0);
    }
}

fn corrupted(path: &Path, cause: &str) -> StoreError {
    StoreError::Disk(DiskError {
        kind: DiskErrorKind::Corrupted,
        action: "read",
        path: path.display().to_string(),
        cause: cause.to_owned(),
    })
}
