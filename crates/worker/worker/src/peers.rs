//! Lets the members of a gang fetch trees from each other, at their slice ports.
//!
//! The cluster gives the token of a member's port only to the workers of the same gang.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::v1::{GetPiecesRequest, GetPiecesResponse, SlicePort, Stock, Task};
use raftgrid_trees::{Peers, Shelf, Team, TransferError, Tree};
use sha2::{Digest, Sha256};

use crate::control_plane::ControlPlane;
use crate::executor::LeaseId;
use crate::limits::PEER_LOOKUP_MS;
use crate::random::random_token;

/// This worker's port, and the client for those of others. The crate `worker-rpc` has them.
pub trait PeerNetwork: Send + Sync {
    /// Opens the port if necessary. Returns `None` if it can't.
    fn port(&self, token: &str) -> Option<SlicePort>;

    /// Makes one call.
    fn get_pieces(
        &self,
        port: &SlicePort,
        request: &GetPiecesRequest,
    ) -> Result<GetPiecesResponse, TransferError>;
}

/// What the running attempts of a worker offer to their gangs.
#[derive(Default)]
pub struct Shelves {
    network: OnceLock<Weak<dyn PeerNetwork>>,
    /// Each with its token.
    all: Mutex<Vec<(LeaseId, String, Arc<Shelf>)>>,
}

impl Shelves {
    /// Without this call, each member fetches from the replicas.
    pub fn connect(&self, network: Weak<dyn PeerNetwork>) {
        let _ = self.network.set(network);
    }

    pub fn by_token(&self, token: &[u8]) -> Option<Arc<Shelf>> {
        // Digests are compared, so that the time says nothing about a token.
        let wanted = Sha256::digest(token);
        let all = self.all.lock();
        all.iter().find(|(_, token, _)| Sha256::digest(token) == wanted).map(|it| it.2.clone())
    }

    fn of_attempt(&self, lease: &LeaseId) -> (String, Arc<Shelf>) {
        let mut all = self.all.lock();
        if let Some((_, token, shelf)) = all.iter().find(|(known, ..)| known == lease) {
            return (token.clone(), shelf.clone());
        }
        let token = random_token();
        let shelf = Arc::<Shelf>::default();
        all.push((lease.clone(), token.clone(), shelf.clone()));
        (token, shelf)
    }

    /// Call it when an attempt has ended.
    pub(crate) fn remove(&self, lease: &LeaseId) {
        self.all.lock().retain(|(known, ..)| known != lease);
    }
}

/// One member's view of its gang. Its offers last until its attempt ends.
pub(crate) struct Gang {
    /// That of the worker.
    control_plane: Arc<dyn ControlPlane>,
    network: Arc<dyn PeerNetwork>,
    lease: LeaseId,
    rank: u32,
    members: u32,
    shelf: Arc<Shelf>,
    ports: Mutex<Ports>,
}

#[derive(Default)]
struct Ports {
    by_rank: BTreeMap<u32, SlicePort>,
    /// The cluster isn't asked again before this time.
    next_lookup_ms: u64,
}

impl Gang {
    /// Returns `None` for a task without other members, and if the cluster or the port fails.
    pub(crate) fn meet(
        shelves: &Shelves,
        control_plane: &Arc<dyn ControlPlane>,
        lease: &LeaseId,
        task: &Task,
    ) -> Option<Self> {
        let place = task.gang_place.as_ref().filter(|place| place.world_size > 1)?;
        let network = shelves.network.get()?.upgrade()?;
        let (token, shelf) = shelves.of_attempt(lease);
        let gang = Self {
            control_plane: control_plane.clone(),
            lease: lease.clone(),
            rank: place.rank,
            members: place.world_size,
            shelf,
            ports: Mutex::default(),
            network,
        };
        gang.look_up(&mut gang.ports.lock(), Some(gang.network.port(&token)?))?;
        Some(gang)
    }

    /// `common` has the files that all members want.
    pub(crate) fn team<'a>(&'a self, common: &'a Tree) -> Team<'a> {
        Team { rank: self.rank, members: self.members, common, peers: self, shelf: &self.shelf }
    }

    /// Serves no more of this tree.
    pub(crate) fn close(&self, tree: u64) {
        self.shelf.withdraw(tree);
    }

    fn look_up(&self, ports: &mut Ports, own: Option<SlicePort>) -> Option<()> {
        let peers = self.control_plane.meet_peers(&self.lease, own);
        ports.next_lookup_ms = boottime_ms() + PEER_LOOKUP_MS;
        ports.by_rank.extend(peers.ok()?.into_iter().map(|mut it| (it.rank, it.take_port())));
        Some(())
    }

    fn port_of(&self, rank: u32) -> Option<SlicePort> {
        let mut ports = self.ports.lock();
        if !ports.by_rank.contains_key(&rank) && boottime_ms() >= ports.next_lookup_ms {
            self.look_up(&mut ports, None)?;
        }
        ports.by_rank.get(&rank).cloned()
    }
}

impl Peers for Gang {
    fn get_pieces(
        &self,
        rank: u32,
        request: &GetPiecesRequest,
    ) -> Result<GetPiecesResponse, TransferError> {
        match self.port_of(rank) {
            Some(port) => self.network.get_pieces(&port, request),
            None => Ok(GetPiecesResponse { stock: Stock::STOCK_UNPLANNED, ..Default::default() }),
        }
    }
}
