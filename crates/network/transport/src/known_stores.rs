//! Connects the handshake to the durable list of peer stores.

use raftgrid_raft_driver::NodeId;
use raftgrid_store::{Disk, PeerStoreStatus, PeerStores};

use crate::handshake::{KnownStores, StoreRefused};

/// The list of peer stores in a replica's data directory.
pub struct DurableStores<D: Disk> {
    stores: PeerStores<D>,
}

impl<D: Disk> DurableStores<D> {
    pub fn new(stores: PeerStores<D>) -> Self {
        Self { stores }
    }
}

impl<D: Disk> KnownStores for DurableStores<D> {
    fn learn(&self, node: NodeId, store_uuid: &[u8]) {
        // A row without a valid store id carries no information.
        if let Ok(store) = <[u8; 16]>::try_from(store_uuid) {
            self.stores.learn(node, store);
        }
    }

    fn store_of(&self, node: NodeId) -> Vec<u8> {
        self.stores.store_of(node).map_or_else(Vec::new, |store| store.to_vec())
    }

    fn check_store(&self, node: NodeId, store_uuid: &[u8]) -> Result<(), StoreRefused> {
        let store = <[u8; 16]>::try_from(store_uuid).map_err(|_| StoreRefused::InvalidId(node))?;
        match self.stores.meet(node, store)? {
            PeerStoreStatus::Known => Ok(()),
            PeerStoreStatus::Other => Err(StoreRefused::OtherStore(node)),
            PeerStoreStatus::Full => Err(StoreRefused::Full(node)),
        }
    }
}
