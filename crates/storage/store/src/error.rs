//! Errors of the store. Operators read these texts, so each names the cause and the next step.

use raftgrid_raft_driver::NodeId;

use crate::disk::DiskError;

/// The text for a log that lost acknowledged entries.
pub const LOST_LOG: &str =
    "the log of this replica lost acknowledged data; remove it and join as a new replica";

/// An error of the store. Unless a variant says otherwise, a retry does not help and the process
/// must end.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The storage failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Another process uses the directory. A retry helps once it has ended.
    #[error(
        "failed to open {dir}: another process has it open; stop that process or give this one \
         its own data directory"
    )]
    Busy { dir: String },
    /// The directory belongs to another cluster.
    #[error(
        "failed to open {dir}: it belongs to cluster {found:?}, not to {wanted:?}; \
         give this replica its own data directory or correct the cluster's name and list of peers"
    )]
    OtherCluster {
        dir: String,
        /// Cluster id in the directory.
        found: String,
        /// Cluster id of this start.
        wanted: String,
    },
    /// The directory belongs to another replica.
    #[error(
        "failed to open {dir}: it belongs to replica {found}, not to replica {wanted}; \
         give this replica its own data directory or correct its id"
    )]
    OtherNode {
        dir: String,
        /// Node id in the directory.
        found: NodeId,
        /// Node id of this start.
        wanted: NodeId,
    },
    /// The log does not contain what this replica acknowledged.
    #[error("{line} ({dir}: {cause})", line = LOST_LOG)]
    LostLog {
        dir: String,
        /// How the loss was detected.
        cause: String,
    },
    /// The log, the tables and the identity do not match.
    #[error(
        "failed to open {dir}: {cause}; remove this replica's data directory and join as a new \
         replica"
    )]
    Corrupt { dir: String, cause: String },
    /// Another release wrote the directory.
    #[error(
        "failed to open {dir}: it has format {found}, and this program reads formats 1 to \
         {known}; start a newer raftgrid"
    )]
    UnknownFormat {
        dir: String,
        /// Format in the directory.
        found: u64,
        /// Newest format that this program knows.
        known: u64,
    },
    /// A replica that started as a joiner was started as a bootstrap member.
    #[error(
        "failed to create a cluster in {dir}: this replica began to join or to restore one, and \
         has no state yet; do that again, or remove the directory"
    )]
    JoinerAsBootstrapMember { dir: String },
    /// The cluster exists already, so a bootstrap member must not create it again.
    #[error("failed to create a cluster in {dir}: {cause}")]
    ClusterExists {
        dir: String,
        /// Who knows the cluster, and what to do.
        cause: String,
    },
    /// The directory was created while the cluster existed elsewhere.
    #[error(
        "failed to open {dir}: replica {node} has another data directory, and this one was \
         created later, when that one was missing; start with the first one, or join as a new \
         replica with a new --node-id, or keep this one as a new cluster with `gridctl cluster \
         recover`"
    )]
    Superseded { dir: String, node: NodeId },
    /// A recovery or a restore has continued the cluster without this replica.
    #[error(
        "replica {node} in {dir} is fenced: its cluster was recovered or restored without it; join \
         as a new replica, with a line from `gridctl member invite`"
    )]
    Fenced { dir: String, node: NodeId },
    /// The node id, the cluster id or the list of bootstrap members is invalid.
    #[error(
        "failed to create a cluster: {cause}; correct the node id and the list of bootstrap members"
    )]
    BootstrapMembers { cause: String },
    /// A received snapshot is not what the sender announced. Sending it again may help.
    #[error("failed to receive a snapshot: {cause}; it must be sent again")]
    Staged { cause: String },
    /// The snapshot does not exist any more. Requesting a newer one helps.
    #[error("failed to read snapshot {name:?}: it does not exist any more; send a newer one")]
    NoSnapshot { name: String },
    /// The directory cannot become the start of a new cluster.
    #[error("failed to {action} {dir}: {cause}")]
    NewCluster {
        /// "recover", "migrate" or "restore into".
        action: &'static str,
        dir: String,
        /// Why not, and what to do.
        cause: String,
    },
    /// A caller broke a rule that raftgrid itself must keep.
    #[error("failed to {action}: {cause}; this is a bug in raftgrid, and the process must end")]
    Broken {
        action: &'static str,
        /// The rule that was broken.
        cause: String,
    },
}

impl StoreError {
    /// Replaces the advice to remove a damaged directory, for a recovery: it may be the last copy.
    pub fn for_recovery(self) -> Self {
        let (Self::Corrupt { dir, cause } | Self::LostLog { dir, cause }) = self else {
            return self;
        };
        let cause = format!("{cause}; keep this directory, and try another replica's or a backup");
        Self::NewCluster { action: "recover", dir, cause }
    }
}
