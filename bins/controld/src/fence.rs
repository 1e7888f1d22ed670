//! Ends this replica after a recovery or a restore without it. Otherwise it could go on as a
//! second cluster, which accepts the same clients and workers.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use raftgrid_replica::Replica;
use raftgrid_store::{PeerStores, StoreError};
use raftgrid_store_rocks::RocksDisk;
use raftgrid_transport::{AddressBook, Dialer, Identity, is_in_successor};

use crate::Shutdown;

const LOOK_EVERY: Duration = Duration::from_secs(2);

pub(crate) struct Fence {
    pub(crate) replica: Weak<Replica>,
    pub(crate) identity: Identity,
    pub(crate) dialer: Dialer,
    pub(crate) book: Arc<AddressBook>,
    pub(crate) stores: PeerStores<RocksDisk>,
    pub(crate) data_dir: PathBuf,
}

impl Fence {
    /// Call it before the ports open. A single voter can serve clients alone, so it asks at
    /// once. After that, a thread asks the members that are missing.
    pub(crate) fn watch(self, shutdown: Shutdown) -> anyhow::Result<()> {
        let status = self.replica.upgrade().map(|replica| replica.handle().status());
        if status.is_some_and(|status| status.conf.voters == [status.node]) {
            self.check()?;
        }
        std::thread::Builder::new().name("fence".to_owned()).spawn(move || {
            while self.replica.strong_count() > 0 {
                std::thread::sleep(LOOK_EVERY);
                if let Err(error) = self.check() {
                    // If the channel is full, the process ends already.
                    let _ = shutdown.try_send(Some(error.to_string()));
                    return;
                }
            }
        })?;
        Ok(())
    }

    fn check(&self) -> Result<(), StoreError> {
        let Some(status) = self.replica.upgrade().map(|replica| replica.handle().status()) else {
            return Ok(());
        };
        // A follower leaves it to its leader.
        if status.leader != 0 && status.leader != status.node {
            return Ok(());
        }
        // For its first moments, a leader takes all members for healthy.
        let follows = |node: u64| {
            status.progress.iter().any(|(id, index, is_up)| *id == node && *index > 0 && *is_up)
        };
        let members = status.conf.voters.iter().chain(&status.conf.learners).copied();
        for member in members.filter(|node| *node != status.node && !follows(*node)) {
            let Some(address) = self.book.get(member) else { continue };
            if is_in_successor(&self.dialer, &self.identity, status.last, (member, &address)) {
                self.stores.fence(status.node)?;
                let dir = self.data_dir.display().to_string();
                return Err(StoreError::Fenced { dir, node: status.node });
            }
        }
        Ok(())
    }
}
