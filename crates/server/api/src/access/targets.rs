//! The objects that each request names. A method compiles only if its request is listed here.
//!
//! Lists name no object. Their handlers leave out the rows of other groups. References within a
//! spec aren't listed either, because the state machine refuses those that lead to another group.

use std::fmt;

use raftgrid_proto::etcd;
use raftgrid_proto::v1::*;
use raftgrid_rpc::rule::{Need, role_name};

pub(crate) enum Target {
    Task(String),
    Job(String),
    Schedule(String),
    /// Any reference to an artifact.
    Artifact(String),
    /// The keys `from..to`. `None` is the end of all keys.
    Keys {
        from: Vec<u8>,
        to: Option<Vec<u8>>,
    },
    /// A lease of the etcd API.
    KeyLease(i64),
    /// The node that the caller claims to be.
    Node(String),
    /// The attempt that the caller claims to run.
    Attempt {
        task_id: String,
        epoch: u64,
    },
    /// (kind, name) of an object without an owner, or of a new one. Only the audit log uses it.
    Named(&'static str, String),
}

impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Task(id) | Self::Attempt { task_id: id, .. } => write!(out, "task {id}"),
            Self::Job(id) => write!(out, "job {id}"),
            Self::Schedule(id) => write!(out, "schedule {id}"),
            Self::Artifact(name) => write!(out, "artifact {name}"),
            Self::Keys { from, to: Some(to) }
                if to.strip_suffix(b"\0") == Some(from.as_slice()) =>
            {
                write!(out, "key {}", from.escape_ascii())
            }
            Self::Keys { from, to } => {
                write!(
                    out,
                    "keys {}..{}",
                    from.escape_ascii(),
                    to.as_deref().unwrap_or_default().escape_ascii()
                )
            }
            Self::KeyLease(lease) => write!(out, "lease {lease:x}"),
            Self::Node(id) => write!(out, "node {id}"),
            Self::Named(kind, name) => write!(out, "{kind} {name}"),
        }
    }
}

pub(crate) trait Targeted: Sync {
    fn targets(&self) -> Vec<Target>;

    /// Returns the need of this request, if it exceeds that of its method.
    fn stronger_need(&self) -> Option<Need> {
        None
    }
}

/// Stands for the requests of a stream. Its handler authorizes each one.
impl Targeted for () {
    fn targets(&self) -> Vec<Target> {
        Vec::new()
    }
}

/// Each line has types of requests and their targets. A target is a `Target` or an `Option` of one.
macro_rules! targets {
    ($($($request:ty),+ => |$it:pat_param| $targets:tt;)*) => {
        $($(targets!(@one $request, $it, $targets);)+)*
    };
    (@one $request:ty, $it:pat_param, [$($target:expr),*]) => {
        impl Targeted for $request {
            fn targets(&self) -> Vec<Target> {
                let $it = self;
                let targets: Vec<Option<Target>> = vec![$($target.into()),*];
                targets.into_iter().flatten().collect()
            }
        }
    };
}

targets! {
    ListTasksRequest, ListNodesRequest, ListArtifactsRequest, ListJobsRequest, ListSchedulesRequest
        => |_| [];
    ListQueuesRequest, ListTokensRequest, ListGroupsRequest, GetUsageRequest, ListRequest,
    WhoamiRequest, StatRequest => |_| [];
    StateRequest, StatsRequest, MembersRequest, LeaderRequest, SnapshotRequest, VerifyLeaderRequest
        => |_| [];
    BarrierRequest, SetTimeRequest, BackupRequest, ReadJobFileRequest => |_| [];

    SubmitTaskRequest => |it| [named("task", &it.task_id), named("request", &it.request_id)];
    GetTaskRequest, CancelTaskRequest, RetryTaskRequest, SuspendTaskRequest, ResumeTaskRequest,
    RequeueTaskRequest,
    SetTaskPriorityRequest, WatchTaskRequest, ExplainTaskRequest, StreamLogsRequest
        => |it| [Target::Task(it.task_id.clone())];

    HeartbeatRequest
        => |it| [Target::Node(it.node_id.clone()), given(&it.get_node().node_id).map(Target::Node)];
    PollTaskRequest, DeregisterRequest => |it| [Target::Node(it.node_id.clone())];
    FindOwnersRequest => |it| [Target::Node(it.node_id.clone())];
    StartTaskRequest, ReportTaskResultRequest, WriteLogRequest, NextShardsRequest, PinRequest,
    UpdateCheckpointsRequest, GetSecretsRequest
        => |it| [attempt(&it.task_id, it.lease_epoch)];
    ClearGpuFaultsRequest, DrainNodeRequest, SetMaintenanceRequest, JoinRequest =>
        |it| [named("node", &it.node_id)];

    ModelRequest => |it| [
        given(&it.job_id).map(Target::Job),
        given(&it.task_id).map(Target::Task),
        (it.part == ModelPart::PART_UPDATE_SLICES).then(|| attempt(&it.task_id, it.lease_epoch))
    ];
    GradientChunk, InitModelChunk, CompareGradientRequest, CommitStateRequest
        => |it| [attempt(&it.task_id, it.lease_epoch), given(&it.job_id).map(Target::Job)];
    OfferGradientRequest => |it| [
        attempt(&it.get_gradient().task_id, it.get_gradient().lease_epoch),
        given(&it.get_gradient().job_id).map(Target::Job)
    ];
    AwaitPaceRequest, StopTrainingRequest, ReportProblemRequest
        => |it| [attempt(&it.task_id, it.lease_epoch)];

    PutArtifactChunk => |it| [named("artifact", &it.name), holder(it.get_chunk().get_holder())];
    BeginChunkRequest => |it| [holder(it.get_chunk().get_holder())];
    // The replica compares the caller with the chunk's writer.
    FragmentPart => |_| [];
    CommitTree => |it| [named("artifact", &it.name), holder(it.get_holder())];
    LocateChunkRequest, FragmentRange => |it| [Target::Artifact(it.artifact_id.to_string())];
    MeetPeers => |it| [attempt(&it.task_id, it.lease_epoch)];
    ShareArtifact => |it| [Target::Artifact(it.name.clone())];
    GetArtifactRequest, StatArtifactRequest, DeleteArtifactRequest
        => |it| [Target::Artifact(it.artifact.clone())];
    NameArtifactRequest => |it| [Target::Artifact(it.artifact.clone()), named("name", &it.name)];

    SubmitJobRequest => |it| [named("job", &it.get_spec().name)];
    GetJobRequest, CancelJobRequest, ResumeJobRequest, RemoveJobRequest, WatchJobRequest,
    RetryElementsRequest,
    ScaleJobRequest,
    StopJobRequest, RecomputeRoundRequest, JobCurvesRequest, JobFailuresRequest, AuditJobRequest,
    JobLedgerRequest, JobReplayRequest
        => |it| [Target::Job(it.job_id.clone())];

    PutScheduleRequest => |it| [named("schedule", &it.get_schedule().schedule_id)];
    GetScheduleRequest, PauseScheduleRequest, DeleteScheduleRequest, TriggerScheduleRequest
        => |it| [Target::Schedule(it.schedule_id.clone())];
    PutQueueRequest => |it| [named("queue", &it.get_queue().name)];
    PutSecretRequest, DeleteSecretRequest => |it| [named("secret", &it.name)];
    ListSecretsRequest => |_| [];
    DeleteQueueRequest => |it| [named("queue", &it.name)];

    ChangeMemberRequest => |it| [named("replica", &it.node_id.to_string())];
    LeadershipTransferRequest => |it| [named("replica", &it.to.to_string())];
    CreateTokenRequest => |it| [named("role", role_name(it.role)), named("user", &it.principal)];
    RevokeTokenRequest => |it| [token(&it.token_id)];
    PollQuorumRequest => |it| [named("lighthouse", &it.lighthouse)];
    SetQuotaRequest => |it| [named("group", &it.group)];

    AddRequest, CompareAndSetRequest
        => |it| [key(it.key.as_bytes()), given(&it.job_id).map(Target::Job)];
    GetRequest, WatchRequest, DeleteRequest => |it| [key(it.key.as_bytes())];
    RenewLeaseRequest => |it| [Target::KeyLease(it.lease)];

    etcd::RangeRequest, etcd::DeleteRangeRequest, etcd::WatchCreateRequest
        => |it| [range(&it.key, &it.range_end)];
    etcd::PutRequest, etcd::UnlockRequest => |it| [key(&it.key)];
    etcd::LockRequest, etcd::CampaignRequest, etcd::LeaderRequest => |it| [children(&it.name)];
    etcd::ProclaimRequest, etcd::ResignRequest => |it| [key(&it.get_leader().key)];
    etcd::LeaseRevokeRequest, etcd::LeaseTimeToLiveRequest => |it| [Target::KeyLease(it.ID)];
    etcd::MemberRemoveRequest, etcd::MemberUpdateRequest, etcd::MemberPromoteRequest
        => |it| [named("replica", &it.ID.to_string())];
    etcd::CompactionRequest, etcd::LeaseGrantRequest, etcd::LeaseLeasesRequest,
    etcd::MemberListRequest => |_| [];
    etcd::MemberAddRequest, etcd::AlarmRequest, etcd::StatusRequest, etcd::DefragmentRequest
        => |_| [];
    etcd::HashRequest, etcd::HashKVRequest, etcd::SnapshotRequest, etcd::MoveLeaderRequest
        => |_| [];
    etcd::AuthStatusRequest, etcd::AuthenticateRequest, etcd::AuthUserListRequest,
    etcd::AuthRoleListRequest => |_| [];
}

impl Targeted for etcd::TxnRequest {
    fn targets(&self) -> Vec<Target> {
        use etcd::RequestOp_oneof_request as Operation;
        let compared = self.compare.iter().map(|compare| range(&compare.key, &compare.range_end));
        let operations = self
            .success
            .iter()
            .chain(&self.failure)
            .filter_map(|operation| operation.request.as_ref());
        let touched = operations.flat_map(|operation| match operation {
            Operation::request_range(request) => request.targets(),
            Operation::request_put(request) => request.targets(),
            Operation::request_delete_range(request) => request.targets(),
            Operation::request_txn(request) => request.targets(),
        });
        touched.chain(compared).collect()
    }

    fn stronger_need(&self) -> Option<Need> {
        let writes = self.success.iter().chain(&self.failure).any(|operation| {
            match operation.has_request_txn() {
                true => operation.get_request_txn().stronger_need().is_some(),
                false => !operation.has_request_range(),
            }
        });
        writes.then_some(Need::Write)
    }
}

fn given(id: &str) -> Option<String> {
    (!id.is_empty()).then(|| id.to_owned())
}

fn named(kind: &'static str, name: &str) -> Option<Target> {
    given(name).map(|name| Target::Named(kind, name))
}

/// Leaves out a token that was given instead of its id.
fn token(id: &str) -> Option<Target> {
    named("token", id).filter(|_| id.len() <= 16)
}

fn attempt(task_id: &str, epoch: u64) -> Target {
    Target::Attempt { task_id: task_id.to_owned(), epoch }
}

fn holder(holder: &Holder) -> Option<Target> {
    given(&holder.task_id).map(|task_id| attempt(&task_id, holder.lease_epoch))
}

fn key(key: &[u8]) -> Target {
    Target::Keys { from: key.to_vec(), to: Some([key, b"\0"].concat()) }
}

/// Returns the keys of a range of the etcd API.
fn range(from: &[u8], range_end: &[u8]) -> Target {
    match range_end {
        [] => key(from),
        [0] => Target::Keys { from: from.to_vec(), to: None },
        _ => Target::Keys { from: from.to_vec(), to: Some(range_end.to_vec()) },
    }
}

/// Returns the keys of a lock or an election, which begin with `NAME/`.
fn children(name: &[u8]) -> Target {
    Target::Keys { from: [name, b"/"].concat(), to: Some([name, b"0"].concat()) }
}
