//! What a member announces about itself.

use std::net::SocketAddr;

/// What a replica claims about itself. Nothing of it is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    pub node_id: u64,
    pub cluster_id: String,
    /// host:port, as other replicas reach it.
    pub raft_address: String,
    /// host:port, as clients reach it.
    pub client_address: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    Replica(Replica),
    Worker,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Where it receives datagrams. A replica that moves becomes another member.
    pub address: SocketAddr,
    /// Starts as the Unix time in milliseconds, so it rises with each restart. It also rises when
    /// the member returns after others declared it down.
    pub generation: u64,
    pub role: Role,
}

impl Member {
    pub(crate) fn replica(&self) -> Option<&Replica> {
        match &self.role {
            Role::Replica(replica) => Some(replica),
            Role::Worker => None,
        }
    }
}

impl foca::Identity for Member {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Self> {
        Some(Self { generation: self.generation.checked_add(1)?, ..self.clone() })
    }

    fn addr(&self) -> SocketAddr {
        self.address
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        self.generation > other.generation
    }
}
