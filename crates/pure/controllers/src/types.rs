//! The inputs and actions of a step, and the settings of the leader's controllers.

use raftgrid_proto::v1::{Activity, Command, CommandReply, CommitModel, GpuProblem, Neighbor};
use raftgrid_state_machine::OverQuota;

/// Milliseconds on the leader's monotonic clock. Only differences are meaningful.
pub type Millis = u64;

/// A period in which no replica ran, in cluster time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outage {
    /// Cluster time before it.
    pub from_ms: u64,
    /// Cluster time after it. 0: there was none.
    pub until_ms: u64,
}

/// A heartbeat as the leader received it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Heartbeat {
    pub node_id: String,
    /// Random number of the process. 0: a legacy agent, which has none.
    pub boot_nonce: u64,
    /// Higher for each new process of the node. 0: a legacy agent.
    pub generation: u64,
    /// The incarnation that the worker knows, or 0 before its registration.
    pub incarnation: u64,
    /// The (task id, lease epoch) pairs to renew. A legacy agent sends none and renews all leases
    /// of its node.
    pub held: Vec<(String, u64)>,
    /// Fraction of the cores in use, from 0 to 1.
    pub cpu_usage: f64,
    /// Fraction of the memory in use, from 0 to 1.
    pub memory_usage: f64,
    /// What its running attempts use.
    pub measurements: Vec<raftgrid_proto::v1::Measurement>,
    /// The result of the node's own health checks. The node is UNHEALTHY while this is not empty.
    pub problem: String,
    /// The node's description, for its registration. `None`: only the id is known.
    pub node: Option<raftgrid_proto::v1::Node>,
    /// Where its neighbors probe it, or 0.
    pub probe_port: u16,
    /// Its neighbors that answer no probe.
    pub silent_nodes: Vec<String>,
    /// Of its running members of gangs.
    pub activities: Vec<Activity>,
    /// Its other GPUs have none.
    pub gpu_problems: Vec<GpuProblem>,
    /// Those of `held` that the worker stops, because it leaves.
    pub returning: Vec<(String, u64)>,
}

/// The answer to a heartbeat. The leader sends it only after a read index that began after the
/// heartbeat arrived.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HeartbeatAnswer {
    pub incarnation: u64,
    /// Delay until the next heartbeat.
    pub next_heartbeat_ms: u32,
    pub lease_ttl_ms: u32,
    /// Leases that are closed. The worker must kill these attempts.
    pub revoked: Vec<(String, u64)>,
    /// Tasks being cancelled. The worker must stop them gracefully and report.
    pub stopping: Vec<(String, u64)>,
    /// Those of `stopping` whose processes can save nothing any more.
    pub aborting: Vec<(String, u64)>,
    /// The nodes that the worker must probe.
    pub neighbors: Vec<Neighbor>,
    /// An attempt on another node. The worker must fetch its code, packages and data.
    pub standby_for: Option<(String, u64)>,
    /// How often the worker may ask for a new leader while a heartbeat is late.
    pub leader_check_ms: u32,
    /// Leases that this leader cannot renew now. The worker keeps the attempts and asks again.
    pub not_renewed: Vec<(String, u64)>,
    /// A waiting gang could use this idle node, so the worker should stay.
    pub is_awaited: bool,
    /// Why the process can't register. The other fields then have no meaning.
    pub refusal: Option<Refusal>,
}

/// Why a process can't register its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A newer process of the node has registered.
    Overtaken,
    /// The process was registered, and its node has been deleted since.
    Deregistered,
    /// There are `NODES_MAX` nodes, and each of them is alive or has a lease.
    TooManyNodes,
}

/// Explains why a waiting task is not placed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Explanation {
    /// One line.
    pub summary: String,
    /// One line each: quota, share, gang, reservations, avoided nodes, and for each node the first
    /// reason against it.
    pub reasons: Vec<String>,
    /// The task's queue. "" is the default queue.
    pub queue: String,
    /// Position among the waiting tasks of the queue, from 1. 0: too far back to count.
    pub position: u64,
    /// For gangs: (minimum number of members, number that would fit now).
    pub gang: Option<(u32, u32)>,
    /// The queue's limit that the task waits for.
    pub quota: Option<OverQuota>,
    /// Whether no registered node could ever run the task.
    pub never: bool,
    /// For a task with a lease: whether its node could run a waiting task, other than a new one of
    /// its own job.
    pub is_node_wanted: bool,
}

/// The time of a lease of the etcd API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvLeaseTime {
    /// Until it ends.
    pub left_ms: Millis,
    /// How long the lease lasts after a renewal.
    pub lasts_ms: Millis,
}

/// An input of a step.
#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "a heartbeat with a description is rare, and inputs live for one step"
)]
pub enum Input {
    /// A heartbeat arrived. Tickets are in order of arrival.
    Heartbeat {
        /// Identifies the heartbeat in `QuorumConfirmed` and `AnswerHeartbeat`.
        ticket: u64,
        heartbeat: Heartbeat,
    },
    /// A read index succeeded that began after every heartbeat up to `ticket` had arrived.
    QuorumConfirmed {
        /// The last heartbeat covered.
        ticket: u64,
    },
    /// The answer to `Action::Propose` with this tag.
    Proposed {
        tag: u64,
        /// One reply for each command. `None`: not accepted, or the outcome is unknown. The
        /// controllers then look at the rows again.
        replies: Option<Vec<CommandReply>>,
    },
    /// A user asks why a task waits.
    Explain {
        /// Identifies the question in `Explained`.
        ticket: u64,
        task_id: String,
    },
    /// A client renews a lease of the etcd API, or asks for its time.
    KvLease {
        /// Identifies the question in `KvLeaseTime`.
        ticket: u64,
        lease: i64,
        renew: bool,
    },
    /// The answer to `Action::Aggregate`.
    Aggregated {
        job_id: String,
        round: u64,
        /// The command to propose, with the receipts of the durable model. A failed aggregation is
        /// requested again after a delay.
        result: Result<Box<CommitModel>, AggregateError>,
    },
}

/// Why a round could not be aggregated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AggregateError {
    /// The disks are full, or a budget is used up. The round waits for space.
    #[error("{0}")]
    NoSpace(String),
    /// Something failed that may work later, for example because a replica is unreachable.
    #[error("{0}")]
    Temporary(String),
    /// The same data cause the same error again.
    #[error("{0}")]
    Data(String),
}

/// An action that the caller of a step must execute.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// Propose these commands as one batch, and answer with `Input::Proposed`.
    Propose {
        /// Returned in the answer.
        tag: u64,
        commands: Vec<Command>,
    },
    /// Aggregate a sealed round in the background, and answer with `Input::Aggregated`.
    Aggregate { job_id: String, round: u64 },
    /// This is the job's newest model. Make a checkpoint in the background if one is due, or if the
    /// job has no further round. There is no answer.
    Checkpoint { job_id: String, model_artifact: u64 },
    /// Move the new rounds of this job's archive into an artifact, in the background. There is no
    /// answer: after a failure, they go with the next ones.
    Archive { job_sequence: u64 },
    AnswerHeartbeat {
        /// The ticket of the heartbeat.
        ticket: u64,
        /// `None`: no quorum confirmed this leader. The caller answers UNAVAILABLE.
        answer: Option<HeartbeatAnswer>,
    },
    /// The answer to `Input::Explain`.
    Explained {
        /// The ticket of the question.
        ticket: u64,
        /// `None`: the task waits neither for a node nor for a round that failed to commit.
        explanation: Option<Box<Explanation>>,
    },
    /// The answer to `Input::KvLease`.
    KvLeaseTime {
        /// The ticket of the question.
        ticket: u64,
        /// `None`: the lease has ended.
        time: Option<KvLeaseTime>,
    },
    /// Call `step` again at this time or earlier.
    WakeAt(Millis),
}
