//! All RPCs: who may call them, and their paths, aliases and message types. A call without a
//! handler returns UNIMPLEMENTED.

use grpcio::{Method, MethodType};
pub use raftgrid_grpc::method::at;
use raftgrid_proto::v1::*;
use raftgrid_proto::{etcd, torchft};

use crate::rule::{Need, Rule};

/// A method, with the aliases that legacy clients use.
pub struct Rpc<Req: 'static, Resp: 'static> {
    /// The method under its own path.
    pub method: Method<Req, Resp>,
    /// Other paths of the same handler.
    pub aliases: &'static [&'static str],
    /// Who may call it, under any of its paths.
    pub rule: Rule,
}

/// The paths of gRPC's standard services, which need no identity.
pub const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
pub const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";
pub const REFLECTION: &str = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";

/// Returns the paths of all methods that read the request of an unauthenticated client.
pub fn open_paths() -> impl Iterator<Item = &'static str> {
    let open = PATHS.iter().zip(RULES).filter(|(_, (.., rule))| rule.need == Need::Open);
    let open = open.flat_map(|((path, aliases), _)| std::iter::once(path).chain(*aliases)).copied();
    open.chain([HEALTH_CHECK, HEALTH_WATCH, REFLECTION])
}

macro_rules! rule {
    ($need:ident) => {
        Rule { need: Need::$need, audited: false }
    };
    ($need:ident, audited) => {
        Rule { need: Need::$need, audited: true }
    };
}

macro_rules! methods {
    ($(
        $name:ident [$($rule:tt)+] : $ty:ident $path:literal
        ($req:ty) -> $resp:ty $(, $alias:literal)*;
    )*) => {
        $(
            #[doc = concat!("`", $path, "`")]
            pub static $name: Rpc<$req, $resp> = Rpc {
                method: at(MethodType::$ty, $path),
                aliases: &[$($alias),*],
                rule: rule!($($rule)+),
            };
        )*
        /// (path, aliases) of every method in the table.
        pub const PATHS: &[(&str, &[&str])] = &[$(($path, &[$($alias),*])),*];
        /// (path, type, rule) of every method in the table.
        pub const RULES: &[(&str, MethodType, Rule)] =
            &[$(($path, MethodType::$ty, rule!($($rule)+))),*];
    };
}

methods! {
    SUBMIT_TASK [Submit, audited]: Unary "/raftgrid.v1.TaskService/SubmitTask"
        (SubmitTaskRequest) -> SubmitTaskResponse, "/raftpb.TaskService/SubmitTask";
    GET_TASK [Read]: Unary "/raftgrid.v1.TaskService/GetTask"
        (GetTaskRequest) -> GetTaskResponse, "/raftpb.TaskService/GetTask";
    LIST_TASKS [Read]: Unary "/raftgrid.v1.TaskService/ListTasks"
        (ListTasksRequest) -> ListTasksResponse, "/raftpb.TaskService/ListTasks";
    CANCEL_TASK [Submit, audited]: Unary "/raftgrid.v1.TaskService/CancelTask"
        (CancelTaskRequest) -> CancelTaskResponse;
    RETRY_TASK [Submit, audited]: Unary "/raftgrid.v1.TaskService/RetryTask"
        (RetryTaskRequest) -> RetryTaskResponse;
    SUSPEND_TASK [Submit, audited]: Unary "/raftgrid.v1.TaskService/SuspendTask"
        (SuspendTaskRequest) -> SuspendTaskResponse;
    RESUME_TASK [Submit, audited]: Unary "/raftgrid.v1.TaskService/ResumeTask"
        (ResumeTaskRequest) -> ResumeTaskResponse;
    REQUEUE_TASK [Submit, audited]: Unary "/raftgrid.v1.TaskService/RequeueTask"
        (RequeueTaskRequest) -> RequeueTaskResponse;
    SET_TASK_PRIORITY [Submit, audited]: Unary "/raftgrid.v1.TaskService/SetTaskPriority"
        (SetTaskPriorityRequest) -> SetTaskPriorityResponse;
    WATCH_TASK [Read]: ServerStreaming "/raftgrid.v1.TaskService/WatchTask"
        (WatchTaskRequest) -> WatchTaskResponse;
    EXPLAIN_TASK [Read]: Unary "/raftgrid.v1.TaskService/ExplainTask"
        (ExplainTaskRequest) -> ExplainTaskResponse;
    SESSION [Known]: Duplex "/raftgrid.v1.TaskService/Session"
        (SessionBatch) -> SessionAnswers;
    STREAM_LOGS [Read]: ServerStreaming "/raftgrid.v1.TaskService/StreamLogs"
        (StreamLogsRequest) -> LogChunk;

    HEARTBEAT [Work]: Unary "/raftgrid.v1.NodeService/Heartbeat"
        (HeartbeatRequest) -> HeartbeatResponse, "/raftpb.NodeService/Heartbeat";
    POLL_TASK [Work]: Unary "/raftgrid.v1.NodeService/PollTask"
        (PollTaskRequest) -> PollTaskResponse, "/raftpb.NodeService/PollTask";
    REPORT_TASK_RESULT [Work, audited]: Unary "/raftgrid.v1.NodeService/ReportTaskResult"
        (ReportTaskResultRequest) -> ReportTaskResultResponse,
        "/raftpb.NodeService/ReportTaskResult";
    START_TASK [Work, audited]: Unary "/raftgrid.v1.NodeService/StartTask"
        (StartTaskRequest) -> StartTaskResponse;
    WRITE_LOG [Work]: Unary "/raftgrid.v1.NodeService/WriteLog"
        (WriteLogRequest) -> LogExtent;
    PIN [Work, audited]: Unary "/raftgrid.v1.NodeService/Pin"
        (PinRequest) -> PinResponse;
    UPDATE_CHECKPOINTS [Work, audited]: Unary "/raftgrid.v1.NodeService/UpdateCheckpoints"
        (UpdateCheckpointsRequest) -> UpdateCheckpointsResponse;
    GET_SECRETS [Work, audited]: Unary "/raftgrid.v1.NodeService/GetSecrets"
        (GetSecretsRequest) -> GetSecretsResponse;
    FIND_OWNERS [Work]: Unary "/raftgrid.v1.NodeService/FindOwners"
        (FindOwnersRequest) -> FindOwnersResponse;
    LIST_NODES [Read]: Unary "/raftgrid.v1.NodeService/ListNodes"
        (ListNodesRequest) -> ListNodesResponse;
    DRAIN_NODE [Operate, audited]: Unary "/raftgrid.v1.NodeService/DrainNode"
        (DrainNodeRequest) -> DrainNodeResponse;
    DEREGISTER [Work, audited]: Unary "/raftgrid.v1.NodeService/Deregister"
        (DeregisterRequest) -> DeregisterResponse;

    SET_MAINTENANCE [Operate, audited]: Unary "/raftgrid.v1.NodeService/SetMaintenance"
        (SetMaintenanceRequest) -> SetMaintenanceResponse;
    CLEAR_GPU_FAULTS [Operate, audited]: Unary "/raftgrid.v1.NodeService/ClearGpuFaults"
        (ClearGpuFaultsRequest) -> ClearGpuFaultsResponse;

    GET_MODEL [Read]: ServerStreaming "/raftgrid.v1.MLWorkerService/GetModel"
        (ModelRequest) -> ModelChunk, "/api.MLWorkerService/GetModel";
    SEND_GRADIENTS [Train, audited]: ClientStreaming "/raftgrid.v1.MLWorkerService/SendGradients"
        (GradientChunk) -> Ack, "/api.MLWorkerService/SendGradients";
    INIT_MODEL [Train, audited]: ClientStreaming "/raftgrid.v1.MLWorkerService/InitModel"
        (InitModelChunk) -> Ack;
    NEXT_SHARDS [Train]: Unary "/raftgrid.v1.MLWorkerService/NextShards"
        (NextShardsRequest) -> NextShardsResponse;
    REJECT_STATE [Train]: Unary "/raftgrid.v1.MLWorkerService/RejectState"
        (NextShardsRequest) -> NextShardsResponse;
    AWAIT_PACE [Train]: Unary "/raftgrid.v1.MLWorkerService/AwaitPace"
        (AwaitPaceRequest) -> AwaitPaceResponse;
    OFFER_GRADIENT [Train, audited]: Unary "/raftgrid.v1.MLWorkerService/OfferGradient"
        (OfferGradientRequest) -> Ack;
    COMPARE_GRADIENT [Train, audited]: Unary "/raftgrid.v1.MLWorkerService/CompareGradient"
        (CompareGradientRequest) -> Ack;
    COMMIT_STATE [Train, audited]: Unary "/raftgrid.v1.MLWorkerService/CommitState"
        (CommitStateRequest) -> Ack;
    STOP_TRAINING [Train, audited]: Unary "/raftgrid.v1.MLWorkerService/StopTraining"
        (StopTrainingRequest) -> StopTrainingResponse;
    REPORT_PROBLEM [Train, audited]: Unary "/raftgrid.v1.MLWorkerService/ReportProblem"
        (ReportProblemRequest) -> ReportProblemResponse;

    HELLO [OtherPort]: Unary "/raftgrid.v1.WorkerdService/Hello"
        (HelloRequest) -> HelloResponse;
    SET_RESULT [OtherPort]: Unary "/raftgrid.v1.WorkerdService/SetResult"
        (SetResultRequest) -> SetResultResponse;
    SHOULD_STOP [OtherPort]: Unary "/raftgrid.v1.WorkerdService/ShouldStop"
        (ShouldStopRequest) -> ShouldStopResponse;
    KEEP_STATE [OtherPort]: ClientStreaming "/raftgrid.v1.WorkerdService/KeepState"
        (StatePart) -> KeepStateResponse;
    AWAIT_STATE [OtherPort]: Unary "/raftgrid.v1.WorkerdService/AwaitState"
        (AwaitStateRequest) -> AwaitStateResponse;
    GET_STATE [OtherPort]: Unary "/raftgrid.v1.WorkerdService/GetState"
        (GetStateRequest) -> StateChunk;

    GET_SLICE [OtherPort]: Unary "/raftgrid.v1.SliceService/GetSlice"
        (GetSliceRequest) -> SliceResponse;
    SUM_SLICE [OtherPort]: Unary "/raftgrid.v1.SliceService/SumSlice"
        (SumSliceRequest) -> SliceResponse;
    GET_PEER_STATE [OtherPort]: Unary "/raftgrid.v1.SliceService/GetState"
        (GetStateRequest) -> StateChunk;
    GET_PIECES [OtherPort]: Unary "/raftgrid.v1.SliceService/GetPieces"
        (GetPiecesRequest) -> GetPiecesResponse;

    PUT_ARTIFACT [Write, audited]: ClientStreaming "/raftgrid.v1.ArtifactService/Put"
        (PutArtifactChunk) -> PutArtifactResponse;
    GET_ARTIFACT [Read]: ServerStreaming "/raftgrid.v1.ArtifactService/Get"
        (GetArtifactRequest) -> ArtifactChunk;
    STAT_ARTIFACT [Read]: Unary "/raftgrid.v1.ArtifactService/Stat"
        (StatArtifactRequest) -> StatArtifactResponse;
    DELETE_ARTIFACT [Write, audited]: Unary "/raftgrid.v1.ArtifactService/Delete"
        (DeleteArtifactRequest) -> DeleteArtifactResponse;
    NAME_ARTIFACT [Write, audited]: Unary "/raftgrid.v1.ArtifactService/Name"
        (NameArtifactRequest) -> NameArtifactResponse;
    LIST_ARTIFACTS [Read]: Unary "/raftgrid.v1.ArtifactService/List"
        (ListArtifactsRequest) -> ListArtifactsResponse;
    SHARE_ARTIFACT [Submit, audited]: Unary "/raftgrid.v1.ArtifactService/Share"
        (ShareArtifact) -> ShareArtifactResponse;

    BEGIN_CHUNK [Write]: Unary "/raftgrid.v1.TreeService/BeginChunk"
        (BeginChunkRequest) -> BeginChunkResponse;
    PUT_FRAGMENT [Write]: ClientStreaming "/raftgrid.v1.TreeService/PutFragment"
        (FragmentPart) -> PutFragmentResponse;
    COMMIT_TREE [Write, audited]: Unary "/raftgrid.v1.TreeService/CommitTree"
        (CommitTree) -> PutArtifactResponse;
    LOCATE_CHUNK [Read]: Unary "/raftgrid.v1.TreeService/LocateChunk"
        (LocateChunkRequest) -> ChunkLocation;
    GET_FRAGMENT [Read]: ServerStreaming "/raftgrid.v1.TreeService/GetFragment"
        (FragmentRange) -> ArtifactChunk;
    MEET_PEERS [Work]: Unary "/raftgrid.v1.TreeService/MeetPeers"
        (MeetPeers) -> MeetPeersResponse;

    SUBMIT_JOB [Submit, audited]: Unary "/raftgrid.v1.JobService/Submit"
        (SubmitJobRequest) -> SubmitJobResponse;
    READ_JOB_FILE [Submit]: Unary "/raftgrid.v1.JobService/ReadFile"
        (ReadJobFileRequest) -> ReadJobFileResponse;
    GET_JOB [Read]: Unary "/raftgrid.v1.JobService/Get"
        (GetJobRequest) -> GetJobResponse;
    LIST_JOBS [Read]: Unary "/raftgrid.v1.JobService/List"
        (ListJobsRequest) -> ListJobsResponse;
    CANCEL_JOB [Submit, audited]: Unary "/raftgrid.v1.JobService/Cancel"
        (CancelJobRequest) -> CancelJobResponse;
    RESUME_JOB [Submit, audited]: Unary "/raftgrid.v1.JobService/Resume"
        (ResumeJobRequest) -> ResumeJobResponse;
    STOP_JOB [Submit, audited]: Unary "/raftgrid.v1.JobService/Stop"
        (StopJobRequest) -> StopJobResponse;
    SCALE_JOB [Submit, audited]: Unary "/raftgrid.v1.JobService/Scale"
        (ScaleJobRequest) -> ScaleJobResponse;
    REMOVE_JOB [Submit, audited]: Unary "/raftgrid.v1.JobService/Remove"
        (RemoveJobRequest) -> RemoveJobResponse;
    WATCH_JOB [Read]: ServerStreaming "/raftgrid.v1.JobService/Watch"
        (WatchJobRequest) -> WatchJobResponse;
    RETRY_ELEMENTS [Submit, audited]: Unary "/raftgrid.v1.JobService/RetryElements"
        (RetryElementsRequest) -> RetryElementsResponse;
    RECOMPUTE_ROUND [Read]: Unary "/raftgrid.v1.JobService/RecomputeRound"
        (RecomputeRoundRequest) -> RecomputeRoundResponse;
    JOB_CURVES [Read]: Unary "/raftgrid.v1.JobService/Curves"
        (JobCurvesRequest) -> JobCurvesResponse;
    JOB_LEDGER [Read]: Unary "/raftgrid.v1.JobService/Ledger"
        (JobLedgerRequest) -> JobLedgerResponse;
    JOB_REPLAY [Read]: Unary "/raftgrid.v1.JobService/Replay"
        (JobReplayRequest) -> JobReplayResponse;
    JOB_FAILURES [Read]: Unary "/raftgrid.v1.JobService/Failures"
        (JobFailuresRequest) -> JobFailuresResponse;
    AUDIT_JOB [Read]: Unary "/raftgrid.v1.JobService/Audit"
        (AuditJobRequest) -> AuditJobResponse;

    PUT_SCHEDULE [Submit, audited]: Unary "/raftgrid.v1.ScheduleService/Put"
        (PutScheduleRequest) -> PutScheduleResponse;
    GET_SCHEDULE [Read]: Unary "/raftgrid.v1.ScheduleService/Get"
        (GetScheduleRequest) -> GetScheduleResponse;
    LIST_SCHEDULES [Read]: Unary "/raftgrid.v1.ScheduleService/List"
        (ListSchedulesRequest) -> ListSchedulesResponse;
    PAUSE_SCHEDULE [Submit, audited]: Unary "/raftgrid.v1.ScheduleService/Pause"
        (PauseScheduleRequest) -> PauseScheduleResponse;
    DELETE_SCHEDULE [Submit, audited]: Unary "/raftgrid.v1.ScheduleService/Delete"
        (DeleteScheduleRequest) -> DeleteScheduleResponse;
    TRIGGER_SCHEDULE [Submit, audited]: Unary "/raftgrid.v1.ScheduleService/Trigger"
        (TriggerScheduleRequest) -> TriggerScheduleResponse;
    QUEUE_PUT [Operate, audited]: Unary "/raftgrid.v1.QueueService/Put"
        (PutQueueRequest) -> PutQueueResponse;
    QUEUE_LIST [Read]: Unary "/raftgrid.v1.QueueService/List"
        (ListQueuesRequest) -> ListQueuesResponse;
    QUEUE_DELETE [Operate, audited]: Unary "/raftgrid.v1.QueueService/Delete"
        (DeleteQueueRequest) -> DeleteQueueResponse;
    PUT_SECRET [Submit, audited]: Unary "/raftgrid.v1.SecretService/Put"
        (PutSecretRequest) -> PutSecretResponse;
    LIST_SECRETS [Read]: Unary "/raftgrid.v1.SecretService/List"
        (ListSecretsRequest) -> ListSecretsResponse;
    DELETE_SECRET [Submit, audited]: Unary "/raftgrid.v1.SecretService/Delete"
        (DeleteSecretRequest) -> DeleteSecretResponse;

    CLUSTER_STATE [Status]: Unary "/raftgrid.v1.ClusterService/State"
        (StateRequest) -> StateResponse;
    CLUSTER_STATS [Operate]: Unary "/raftgrid.v1.ClusterService/Stats"
        (StatsRequest) -> StatsResponse;
    CLUSTER_MEMBERS [Status]: Unary "/raftgrid.v1.ClusterService/Members"
        (MembersRequest) -> MembersResponse;
    CLUSTER_LEADER [Status]: Unary "/raftgrid.v1.ClusterService/Leader"
        (LeaderRequest) -> LeaderResponse;
    CLUSTER_SNAPSHOT [Admin, audited]: Unary "/raftgrid.v1.ClusterService/Snapshot"
        (SnapshotRequest) -> SnapshotResponse;
    CLUSTER_ADD_LEARNER [Admin, audited]: Unary "/raftgrid.v1.ClusterService/AddLearner"
        (ChangeMemberRequest) -> ChangeMemberResponse;
    CLUSTER_FILL_REPLICA [Admin, audited]: Unary "/raftgrid.v1.ClusterService/FillReplica"
        (ChangeMemberRequest) -> ChangeMemberResponse;
    CLUSTER_ADD_VOTER [Admin, audited]: Unary "/raftgrid.v1.ClusterService/AddVoter"
        (ChangeMemberRequest) -> ChangeMemberResponse;
    CLUSTER_DEMOTE_VOTER [Admin, audited]: Unary "/raftgrid.v1.ClusterService/DemoteVoter"
        (ChangeMemberRequest) -> ChangeMemberResponse;
    CLUSTER_REMOVE_SERVER [Admin, audited]: Unary "/raftgrid.v1.ClusterService/RemoveServer"
        (ChangeMemberRequest) -> ChangeMemberResponse;
    CLUSTER_REPLACE_SERVER [Admin, audited]: Unary "/raftgrid.v1.ClusterService/ReplaceServer"
        (ChangeMemberRequest) -> ChangeMemberResponse;
    CLUSTER_TRANSFER [Admin, audited]: Unary "/raftgrid.v1.ClusterService/LeadershipTransfer"
        (LeadershipTransferRequest) -> LeadershipTransferResponse;
    CLUSTER_VERIFY_LEADER [Operate]: Unary "/raftgrid.v1.ClusterService/VerifyLeader"
        (VerifyLeaderRequest) -> VerifyLeaderResponse;
    CLUSTER_BARRIER [Operate]: Unary "/raftgrid.v1.ClusterService/Barrier"
        (BarrierRequest) -> BarrierResponse;
    CLUSTER_SET_TIME [Admin, audited]: Unary "/raftgrid.v1.ClusterService/SetTime"
        (SetTimeRequest) -> SetTimeResponse;
    CLUSTER_BACKUP [Admin, audited]: ServerStreaming "/raftgrid.v1.ClusterService/Backup"
        (BackupRequest) -> BackupChunk;

    WHOAMI [Known]: Unary "/raftgrid.v1.AuthService/Whoami"
        (WhoamiRequest) -> WhoamiResponse;
    CREATE_TOKEN [Admin, audited]: Unary "/raftgrid.v1.AuthService/CreateToken"
        (CreateTokenRequest) -> CreateTokenResponse;
    LIST_TOKENS [Admin]: Unary "/raftgrid.v1.AuthService/ListTokens"
        (ListTokensRequest) -> ListTokensResponse;
    REVOKE_TOKEN [Admin, audited]: Unary "/raftgrid.v1.AuthService/RevokeToken"
        (RevokeTokenRequest) -> RevokeTokenResponse;
    JOIN [Join, audited]: Unary "/raftgrid.v1.AuthService/Join"
        (JoinRequest) -> JoinResponse;
    SET_QUOTA [Operate, audited]: Unary "/raftgrid.v1.AuthService/SetQuota"
        (SetQuotaRequest) -> SetQuotaResponse;
    LIST_GROUPS [Read]: Unary "/raftgrid.v1.AuthService/ListGroups"
        (ListGroupsRequest) -> ListGroupsResponse;
    GET_USAGE [Read]: Unary "/raftgrid.v1.AuthService/GetUsage"
        (GetUsageRequest) -> GetUsageResponse;

    PEER_RAFT [OtherPort]: ClientStreaming "/raftgrid.v1.PeerService/Raft"
        (RaftFrame) -> RaftDone;
    PEER_SNAPSHOT [OtherPort]: ClientStreaming "/raftgrid.v1.PeerService/Snapshot"
        (SnapshotChunk) -> SnapshotDone;
    PEER_SNAPSHOT_PROGRESS [OtherPort]: Unary "/raftgrid.v1.PeerService/SnapshotProgress"
        (SnapshotProgressRequest) -> SnapshotProgressResponse;
    PEER_PUT_FRAGMENT [OtherPort]: ClientStreaming "/raftgrid.v1.PeerService/PutFragment"
        (FragmentChunk) -> FragmentReceipt;
    PEER_GET_FRAGMENT [OtherPort]: ServerStreaming "/raftgrid.v1.PeerService/GetFragment"
        (GetFragmentRequest) -> FragmentChunk;
    PEER_START_CHECKPOINT [OtherPort]: Unary "/raftgrid.v1.PeerService/StartCheckpoint"
        (StartCheckpointRequest) -> StartCheckpointResponse;
    PEER_CHECK_BOOTSTRAP [OtherPort]: Unary "/raftgrid.v1.PeerService/CheckBootstrap"
        (CheckBootstrapRequest) -> CheckBootstrapResponse;
    PEER_PROPOSE [OtherPort]: Unary "/raftgrid.v1.PeerService/Propose"
        (ProposeRequest) -> ProposeResponse;
    PEER_READ_INDEX [OtherPort]: Unary "/raftgrid.v1.PeerService/ReadIndex"
        (ReadIndexRequest) -> ReadIndexResponse;
    PEER_FORWARD [OtherPort]: Unary "/raftgrid.v1.PeerService/Forward"
        (ForwardRequest) -> ForwardResponse;
    PEER_EMBEDDED [OtherPort]: Unary "/raftgrid.v1.PeerService/Embedded"
        (EmbeddedRequest) -> EmbeddedResponse;

    KV_ADD [Write, audited]: Unary "/raftgrid.v1.KvService/Add"
        (AddRequest) -> AddResponse, "/Example/Add";
    KV_GET [Read]: Unary "/raftgrid.v1.KvService/Get"
        (GetRequest) -> GetResponse, "/Example/Get";
    KV_STAT [Read]: Unary "/raftgrid.v1.KvService/Stat"
        (StatRequest) -> StatResponse, "/Example/Stat";
    KV_WATCH [Read]: ServerStreaming "/raftgrid.v1.KvService/Watch"
        (WatchRequest) -> WatchResponse, "/Example/Watch";
    KV_COMPARE_AND_SET [Write, audited]: Unary "/raftgrid.v1.KvService/CompareAndSet"
        (CompareAndSetRequest) -> CompareAndSetResponse;
    KV_DELETE [Write, audited]: Unary "/raftgrid.v1.KvService/Delete"
        (DeleteRequest) -> DeleteResponse;
    KV_LIST [Read]: Unary "/raftgrid.v1.KvService/List"
        (ListRequest) -> ListResponse;
    KV_RENEW_LEASE [Write]: Unary "/raftgrid.v1.KvService/RenewLease"
        (RenewLeaseRequest) -> RenewLeaseResponse;

    QUORUM_POLL [Write]: Unary "/raftgrid.v1.QuorumService/Poll"
        (PollQuorumRequest) -> PollQuorumResponse;
    QUORUM_POLL_STREAM [Write]: Duplex "/raftgrid.v1.QuorumService/PollStream"
        (PollQuorumRequest) -> PollQuorumResponse;
    TORCHFT_QUORUM [OtherPort]: Unary "/torchft.LighthouseService/Quorum"
        (torchft::LighthouseQuorumRequest) -> torchft::LighthouseQuorumResponse;
    TORCHFT_HEARTBEAT [OtherPort]: Unary "/torchft.LighthouseService/Heartbeat"
        (torchft::LighthouseHeartbeatRequest) -> torchft::LighthouseHeartbeatResponse;

    ETCD_RANGE [Read]: Unary "/etcdserverpb.KV/Range"
        (etcd::RangeRequest) -> etcd::RangeResponse;
    ETCD_PUT [Write, audited]: Unary "/etcdserverpb.KV/Put"
        (etcd::PutRequest) -> etcd::PutResponse;
    ETCD_DELETE_RANGE [Write, audited]: Unary "/etcdserverpb.KV/DeleteRange"
        (etcd::DeleteRangeRequest) -> etcd::DeleteRangeResponse;
    ETCD_TXN [Read, audited]: Unary "/etcdserverpb.KV/Txn"
        (etcd::TxnRequest) -> etcd::TxnResponse;
    ETCD_COMPACT [Operate, audited]: Unary "/etcdserverpb.KV/Compact"
        (etcd::CompactionRequest) -> etcd::CompactionResponse;
    ETCD_WATCH [Read]: Duplex "/etcdserverpb.Watch/Watch"
        (etcd::WatchRequest) -> etcd::WatchResponse;
    ETCD_LEASE_GRANT [Write, audited]: Unary "/etcdserverpb.Lease/LeaseGrant"
        (etcd::LeaseGrantRequest) -> etcd::LeaseGrantResponse;
    ETCD_LEASE_REVOKE [Write, audited]: Unary "/etcdserverpb.Lease/LeaseRevoke"
        (etcd::LeaseRevokeRequest) -> etcd::LeaseRevokeResponse;
    ETCD_LEASE_KEEP_ALIVE [Write]: Duplex "/etcdserverpb.Lease/LeaseKeepAlive"
        (etcd::LeaseKeepAliveRequest) -> etcd::LeaseKeepAliveResponse;
    ETCD_LEASE_TIME_TO_LIVE [Read]: Unary "/etcdserverpb.Lease/LeaseTimeToLive"
        (etcd::LeaseTimeToLiveRequest) -> etcd::LeaseTimeToLiveResponse;
    ETCD_LEASE_LEASES [Operate]: Unary "/etcdserverpb.Lease/LeaseLeases"
        (etcd::LeaseLeasesRequest) -> etcd::LeaseLeasesResponse;
    ETCD_MEMBER_LIST [Status]: Unary "/etcdserverpb.Cluster/MemberList"
        (etcd::MemberListRequest) -> etcd::MemberListResponse;
    ETCD_MEMBER_ADD [Admin, audited]: Unary "/etcdserverpb.Cluster/MemberAdd"
        (etcd::MemberAddRequest) -> etcd::MemberAddResponse;
    ETCD_MEMBER_UPDATE [Admin, audited]: Unary "/etcdserverpb.Cluster/MemberUpdate"
        (etcd::MemberUpdateRequest) -> etcd::MemberUpdateResponse;
    ETCD_MEMBER_REMOVE [Admin, audited]: Unary "/etcdserverpb.Cluster/MemberRemove"
        (etcd::MemberRemoveRequest) -> etcd::MemberRemoveResponse;
    ETCD_MEMBER_PROMOTE [Admin, audited]: Unary "/etcdserverpb.Cluster/MemberPromote"
        (etcd::MemberPromoteRequest) -> etcd::MemberPromoteResponse;
    ETCD_ALARM [Status]: Unary "/etcdserverpb.Maintenance/Alarm"
        (etcd::AlarmRequest) -> etcd::AlarmResponse;
    ETCD_STATUS [Status]: Unary "/etcdserverpb.Maintenance/Status"
        (etcd::StatusRequest) -> etcd::StatusResponse;
    ETCD_DEFRAGMENT [Operate, audited]: Unary "/etcdserverpb.Maintenance/Defragment"
        (etcd::DefragmentRequest) -> etcd::DefragmentResponse;
    ETCD_HASH [Operate]: Unary "/etcdserverpb.Maintenance/Hash"
        (etcd::HashRequest) -> etcd::HashResponse;
    ETCD_HASH_KV [Operate]: Unary "/etcdserverpb.Maintenance/HashKV"
        (etcd::HashKVRequest) -> etcd::HashKVResponse;
    ETCD_SNAPSHOT [Admin, audited]: ServerStreaming "/etcdserverpb.Maintenance/Snapshot"
        (etcd::SnapshotRequest) -> etcd::SnapshotResponse;
    ETCD_MOVE_LEADER [Admin, audited]: Unary "/etcdserverpb.Maintenance/MoveLeader"
        (etcd::MoveLeaderRequest) -> etcd::MoveLeaderResponse;
    ETCD_AUTH_STATUS [Open]: Unary "/etcdserverpb.Auth/AuthStatus"
        (etcd::AuthStatusRequest) -> etcd::AuthStatusResponse;
    ETCD_AUTHENTICATE [Open]: Unary "/etcdserverpb.Auth/Authenticate"
        (etcd::AuthenticateRequest) -> etcd::AuthenticateResponse;
    ETCD_USER_LIST [Admin]: Unary "/etcdserverpb.Auth/UserList"
        (etcd::AuthUserListRequest) -> etcd::AuthUserListResponse;
    ETCD_ROLE_LIST [Admin]: Unary "/etcdserverpb.Auth/RoleList"
        (etcd::AuthRoleListRequest) -> etcd::AuthRoleListResponse;
    ETCD_LOCK [Write, audited]: Unary "/v3lockpb.Lock/Lock"
        (etcd::LockRequest) -> etcd::LockResponse;
    ETCD_UNLOCK [Write, audited]: Unary "/v3lockpb.Lock/Unlock"
        (etcd::UnlockRequest) -> etcd::UnlockResponse;
    ETCD_CAMPAIGN [Write, audited]: Unary "/v3electionpb.Election/Campaign"
        (etcd::CampaignRequest) -> etcd::CampaignResponse;
    ETCD_PROCLAIM [Write, audited]: Unary "/v3electionpb.Election/Proclaim"
        (etcd::ProclaimRequest) -> etcd::ProclaimResponse;
    ETCD_LEADER [Read]: Unary "/v3electionpb.Election/Leader"
        (etcd::LeaderRequest) -> etcd::LeaderResponse;
    ETCD_OBSERVE [Read]: ServerStreaming "/v3electionpb.Election/Observe"
        (etcd::LeaderRequest) -> etcd::LeaderResponse;
    ETCD_RESIGN [Write, audited]: Unary "/v3electionpb.Election/Resign"
        (etcd::ResignRequest) -> etcd::ResignResponse;
}

/// The methods with which etcd manages its users. They only name the commands to use instead, so
/// `proto/` and the table above don't have them.
pub static ETCD_MANAGE_USERS: Rpc<etcd::AuthStatusRequest, etcd::AuthStatusResponse> = Rpc {
    method: at(MethodType::Unary, "/etcdserverpb.Auth/AuthEnable"),
    aliases: &[
        "/etcdserverpb.Auth/AuthDisable",
        "/etcdserverpb.Auth/UserAdd",
        "/etcdserverpb.Auth/UserGet",
        "/etcdserverpb.Auth/UserDelete",
        "/etcdserverpb.Auth/UserChangePassword",
        "/etcdserverpb.Auth/UserGrantRole",
        "/etcdserverpb.Auth/UserRevokeRole",
        "/etcdserverpb.Auth/RoleAdd",
        "/etcdserverpb.Auth/RoleGet",
        "/etcdserverpb.Auth/RoleDelete",
        "/etcdserverpb.Auth/RoleGrantPermission",
        "/etcdserverpb.Auth/RoleRevokePermission",
    ],
    rule: rule!(Known),
};
