//! The identity of a replica. It is written once, before the first contact with other replicas, and
//! sent with every stream. A replica that lost its disk must join with a new node id.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use raftgrid_raft_driver::NodeId;

use crate::disk::Disk;
use crate::error::StoreError;
use crate::layout::Layout;

/// The format of a new directory. It stays until its owner stores something newer, so that an
/// older release can still open the directory.
const FIRST_FORMAT: u64 = 1;
/// The newest format that this release opens.
pub const FORMAT_MAX: u64 = 7;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Id of the cluster. Bootstrap members derive it from the cluster's name and their list.
    pub cluster_id: String,
    /// Id of the replica. It is never 0 and never reused.
    pub node_id: NodeId,
    /// Id of this directory. If a known node id comes with another one, that node has lost its
    /// disk.
    pub store_uuid: Uuid,
    /// Set after a recovery or restore: the cluster id that the usual settings derive. `cluster_id`
    /// is then a new one.
    pub bootstrap_id: Option<String>,
}

/// Returns the id of the first cluster in a line of recoveries and restores. Each of them appends
/// `+` and a random number to that id.
pub fn origin_of(cluster_id: &str) -> &str {
    cluster_id.split_once('+').map_or(cluster_id, |(origin, _)| origin)
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    format: u64,
    cluster_id: String,
    node_id: NodeId,
    store_uuid: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bootstrap_id: Option<String>,
}

/// Returns the identity of a directory, or `None` if it has none yet.
pub(crate) fn read<D: Disk>(disk: &D, layout: &Layout) -> Result<Option<Identity>, StoreError> {
    Ok(read_with_format(disk, layout)?.map(|(identity, _)| identity))
}

fn read_with_format<D: Disk>(
    disk: &D,
    layout: &Layout,
) -> Result<Option<(Identity, u64)>, StoreError> {
    let Some(bytes) = disk.read(&layout.identity())? else {
        return Ok(None);
    };
    let corrupt = |cause: String| StoreError::Corrupt {
        dir: layout.show(),
        cause: format!("the file identity cannot be read ({cause})"),
    };
    let format = serde_json::from_slice::<serde_json::Value>(&bytes)
        .map_err(|error| corrupt(error.to_string()))?;
    match format.get("format").and_then(serde_json::Value::as_u64) {
        Some(FIRST_FORMAT..=FORMAT_MAX) => {}
        Some(found) => {
            return Err(StoreError::UnknownFormat { dir: layout.show(), found, known: FORMAT_MAX });
        }
        None => return Err(corrupt("it names no format".into())),
    }
    let stored: Stored =
        serde_json::from_slice(&bytes).map_err(|error| corrupt(error.to_string()))?;
    let store_uuid =
        Uuid::parse_str(&stored.store_uuid).map_err(|error| corrupt(error.to_string()))?;
    let Stored { format, cluster_id, node_id, bootstrap_id, .. } = stored;
    Ok(Some((Identity { cluster_id, node_id, store_uuid, bootstrap_id }, format)))
}

/// Creates an identity and writes it, durably.
pub(crate) fn create<D: Disk>(
    disk: &D,
    layout: &Layout,
    cluster_id: &str,
    node_id: NodeId,
) -> Result<Identity, StoreError> {
    let store_uuid = uuid::Builder::from_random_bytes(disk.nonce().to_be_bytes()).into_uuid();
    let identity =
        Identity { cluster_id: cluster_id.to_owned(), node_id, store_uuid, bootstrap_id: None };
    write(disk, layout, &identity)?;
    Ok(identity)
}

/// Writes an identity, durably. The directory keeps its format.
pub(crate) fn write<D: Disk>(
    disk: &D,
    layout: &Layout,
    identity: &Identity,
) -> Result<(), StoreError> {
    let format = read_with_format(disk, layout)?.map_or(FIRST_FORMAT, |(_, format)| format);
    write_with_format(disk, layout, identity, format)
}

/// Raises the format of a directory, durably.
pub(crate) fn raise_format<D: Disk>(
    disk: &D,
    layout: &Layout,
    format: u64,
) -> Result<(), StoreError> {
    let format = format.min(FORMAT_MAX);
    match read_with_format(disk, layout)? {
        Some((identity, old)) if old < format => write_with_format(disk, layout, &identity, format),
        _ => Ok(()),
    }
}

/// The file gets its name only when it is complete.
fn write_with_format<D: Disk>(
    disk: &D,
    layout: &Layout,
    identity: &Identity,
    format: u64,
) -> Result<(), StoreError> {
    let stored = Stored {
        format,
        cluster_id: identity.cluster_id.clone(),
        node_id: identity.node_id,
        store_uuid: identity.store_uuid.to_string(),
        bootstrap_id: identity.bootstrap_id.clone(),
    };
    let mut text = serde_json::to_vec_pretty(&stored).map_err(|error| StoreError::Broken {
        action: "encode the identity",
        cause: error.to_string(),
    })?;
    text.push(b'\n');
    let new = layout.identity_new();
    disk.remove_file(&new)?;
    disk.write_at(&new, 0, &text)?;
    disk.sync_file(&new)?;
    disk.rename(&new, &layout.identity())?;
    disk.sync_dir(&layout.root)?;
    Ok(())
}

/// Refuses a directory of another cluster or node. After a recovery or restore, both cluster ids
/// are accepted.
pub(crate) fn check(
    identity: &Identity,
    layout: &Layout,
    cluster_id: &str,
    node_id: NodeId,
) -> Result<(), StoreError> {
    if identity.cluster_id != cluster_id && identity.bootstrap_id.as_deref() != Some(cluster_id) {
        return Err(StoreError::OtherCluster {
            dir: layout.show(),
            found: identity.cluster_id.clone(),
            wanted: cluster_id.to_owned(),
        });
    }
    if identity.node_id != node_id {
        return Err(StoreError::OtherNode {
            dir: layout.show(),
            found: identity.node_id,
            wanted: node_id,
        });
    }
    Ok(())
}
