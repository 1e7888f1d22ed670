//! Remembers which store each replica uses, in one small file that is always replaced as a whole.
//!
//! A node id belongs to the first store that used it. If a replica returns with another store, it
//! has lost its disk and the entries that it acknowledged. Records are never removed, because node
//! ids are never reused.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use raftgrid_raft_driver::NodeId;

use crate::disk::Disk;
use crate::error::StoreError;
use crate::layout::Layout;
use crate::limits::MEMBERS_MAX;

/// Replaces the id of the own store in a fenced replica. It is no random UUID.
const FENCED: [u8; 16] = [0xff; 16];

/// Newest format of the file that this program knows.
const FORMAT: u64 = 1;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    format: u64,
    stores: BTreeMap<NodeId, String>,
}

/// The first store that each other node used. Clones are handles to the same file.
#[derive(Clone)]
pub struct PeerStores<D: Disk> {
    disk: D,
    layout: Layout,
    stores: Arc<Mutex<BTreeMap<NodeId, Uuid>>>,
    /// Held while the file is written.
    writing: Arc<Mutex<()>>,
}

/// Result of the lookup of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerStoreStatus {
    /// The store belongs to the node. If the node was unknown, it is now recorded, durably.
    Known,
    /// Another store belongs to the node.
    Other,
    /// The node is unknown, and there is no space to record it.
    Full,
}

impl<D: Disk> PeerStores<D> {
    /// Reads the file. Without a file, no node is known.
    pub(crate) fn open(disk: D, layout: Layout) -> Result<Self, StoreError> {
        let stores = match disk.read(&layout.peer_stores())? {
            None => BTreeMap::new(),
            Some(bytes) => {
                let corrupt = |cause: String| StoreError::Corrupt {
                    dir: layout.show(),
                    cause: format!("the file peer-stores cannot be read ({cause})"),
                };
                let stored: Stored =
                    serde_json::from_slice(&bytes).map_err(|error| corrupt(error.to_string()))?;
                if stored.format != FORMAT {
                    return Err(corrupt(format!("unknown format {}", stored.format)));
                }
                let parsed = |(node, text): (NodeId, String)| Ok((node, Uuid::parse_str(&text)?));
                let parsed: Result<_, uuid::Error> =
                    stored.stores.into_iter().map(parsed).collect();
                parsed.map_err(|error| corrupt(error.to_string()))?
            }
        };
        Ok(Self { disk, layout, stores: Arc::new(Mutex::new(stores)), writing: Arc::default() })
    }

    /// Records the store of an unknown node according to the state tables. This does not write the
    /// file, because the tables are durable and are read at every start. It waits neither for the
    /// disk nor for `meet`.
    pub fn learn(&self, node: NodeId, store_uuid: [u8; 16]) {
        let mut stores = self.stores.lock();
        if stores.len() < MEMBERS_MAX {
            stores.entry(node).or_insert(Uuid::from_bytes(store_uuid));
        }
    }

    /// Returns the store of `node`, if it is known.
    pub fn store_of(&self, node: NodeId) -> Option<[u8; 16]> {
        self.stores.lock().get(&node).map(|store| store.into_bytes())
    }

    /// Records durably to which store the id `node` belongs, and replaces an earlier record. If the
    /// replica's own id belongs to another store, this directory is superseded, and can only be
    /// recovered.
    pub fn set(&self, node: NodeId, store_uuid: [u8; 16]) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        let mut next = self.stores.lock().clone();
        next.insert(node, Uuid::from_bytes(store_uuid));
        self.write(&next)?;
        self.stores.lock().insert(node, Uuid::from_bytes(store_uuid));
        Ok(())
    }

    /// Records durably that the cluster has continued without the replica `own`. Its directory can
    /// then only be recovered.
    pub fn fence(&self, own: NodeId) -> Result<(), StoreError> {
        self.set(own, FENCED)
    }

    pub(crate) fn is_fenced(&self, own: NodeId) -> bool {
        self.store_of(own) == Some(FENCED)
    }

    /// Returns whether `store_uuid` belongs to `node`. An unknown node is recorded first. If the
    /// result is `Known`, it survives a power cut.
    pub fn meet(&self, node: NodeId, store_uuid: [u8; 16]) -> Result<PeerStoreStatus, StoreError> {
        let store = Uuid::from_bytes(store_uuid);
        // Held during the write: if a new node opens two streams at once, only one of them may be
        // its first.
        let _writing = self.writing.lock();
        let stores = self.stores.lock().clone();
        match stores.get(&node) {
            Some(known) if *known == store => return Ok(PeerStoreStatus::Known),
            Some(_) => return Ok(PeerStoreStatus::Other),
            None if stores.len() >= MEMBERS_MAX => return Ok(PeerStoreStatus::Full),
            None => {}
        }
        let mut next = stores;
        next.insert(node, store);
        self.write(&next)?;
        // `learn` may have recorded another store during the write. That one is valid.
        let mut stores = self.stores.lock();
        let known = stores.entry(node).or_insert(store);
        Ok(if *known == store { PeerStoreStatus::Known } else { PeerStoreStatus::Other })
    }

    fn write(&self, stores: &BTreeMap<NodeId, Uuid>) -> Result<(), StoreError> {
        let stores = stores.iter().map(|(node, store)| (*node, store.to_string())).collect();
        let stored = Stored { format: FORMAT, stores };
        let mut text = serde_json::to_vec_pretty(&stored).map_err(|error| StoreError::Broken {
            action: "encode the known stores",
            cause: error.to_string(),
        })?;
        text.push(b'\n');
        let new = self.layout.peer_stores_new();
        self.disk.remove_file(&new)?;
        self.disk.write_at(&new, 0, &text)?;
        self.disk.sync_file(&new)?;
        self.disk.rename(&new, &self.layout.peer_stores())?;
        self.disk.sync_dir(&self.layout.root)?;
        Ok(())
    }
}
