//! Every method with every role. The table here is a second opinion on `raftgrid_rpc::methods`.

use raftgrid_proto::v1::*;
use raftgrid_rpc::grpcio::{RpcStatus, RpcStatusCode};
use raftgrid_rpc::methods::{PATHS, RULES, SESSION, at};

use super::caller::{Caller, DENIED, UNAUTHENTICATED};
use super::secured::{Secured, batch};
use crate::harness::Cluster;

const ANYBODY: &str = "none invitation worker task reader submitter operator admin";
const KNOWN: &str = "invitation worker task reader submitter operator admin";
const MEMBERS: &str = "worker task reader submitter operator admin";
const READERS: &str = "task reader submitter operator admin";
const WRITERS: &str = "task submitter operator admin";
const SUBMITTERS: &str = "submitter operator admin";
const OPERATORS: &str = "operator admin";

/// (service, roles, the methods that only these roles may call).
const ALLOWED: &[(&str, &str, &str)] = &[
    ("TaskService", KNOWN, "Session"),
    ("TaskService", READERS, "GetTask ListTasks WatchTask ExplainTask StreamLogs"),
    (
        "TaskService",
        SUBMITTERS,
        "SubmitTask CancelTask RetryTask SuspendTask ResumeTask RequeueTask SetTaskPriority",
    ),
    (
        "NodeService",
        "worker admin",
        "Heartbeat PollTask StartTask ReportTaskResult WriteLog Deregister Pin GetSecrets",
    ),
    ("NodeService", "worker admin", "UpdateCheckpoints FindOwners"),
    ("NodeService", READERS, "ListNodes"),
    ("NodeService", OPERATORS, "ClearGpuFaults DrainNode SetMaintenance"),
    ("MLWorkerService", READERS, "GetModel"),
    ("MLWorkerService", "task admin", "SendGradients InitModel NextShards RejectState AwaitPace"),
    ("MLWorkerService", "task admin", "OfferGradient CompareGradient CommitState"),
    ("MLWorkerService", "task admin", "StopTraining ReportProblem"),
    ("ArtifactService", READERS, "Get Stat List"),
    ("ArtifactService", WRITERS, "Put Delete Name"),
    ("ArtifactService", SUBMITTERS, "Share"),
    ("TreeService", READERS, "LocateChunk GetFragment"),
    ("TreeService", WRITERS, "BeginChunk PutFragment CommitTree"),
    ("TreeService", "worker admin", "MeetPeers"),
    ("JobService", READERS, "Get List Watch Curves Failures Audit Ledger Replay RecomputeRound"),
    ("JobService", SUBMITTERS, "Submit Cancel Resume Stop Scale Remove RetryElements"),
    ("JobService", SUBMITTERS, "ReadFile"),
    ("ScheduleService", READERS, "Get List"),
    ("ScheduleService", SUBMITTERS, "Put Pause Delete Trigger"),
    ("QueueService", READERS, "List"),
    ("QueueService", OPERATORS, "Put Delete"),
    ("SecretService", READERS, "List"),
    ("SecretService", SUBMITTERS, "Put Delete"),
    ("ClusterService", MEMBERS, "State Members Leader"),
    ("ClusterService", OPERATORS, "Stats VerifyLeader Barrier"),
    (
        "ClusterService",
        "admin",
        "AddLearner AddVoter DemoteVoter RemoveServer ReplaceServer LeadershipTransfer",
    ),
    ("ClusterService", "admin", "FillReplica Snapshot SetTime Backup"),
    ("AuthService", KNOWN, "Whoami"),
    ("AuthService", READERS, "ListGroups GetUsage"),
    ("AuthService", OPERATORS, "SetQuota"),
    ("AuthService", "invitation admin", "Join"),
    ("AuthService", "admin", "CreateToken ListTokens RevokeToken"),
    ("KvService", READERS, "Get Stat Watch List"),
    ("KvService", WRITERS, "Add CompareAndSet Delete RenewLease"),
    ("QuorumService", WRITERS, "Poll PollStream"),
    ("KV", READERS, "Range Txn"),
    ("KV", WRITERS, "Put DeleteRange"),
    ("KV", OPERATORS, "Compact"),
    ("Watch", READERS, "Watch"),
    ("Lease", READERS, "LeaseTimeToLive"),
    ("Lease", WRITERS, "LeaseGrant LeaseRevoke LeaseKeepAlive"),
    ("Lease", OPERATORS, "LeaseLeases"),
    ("Cluster", MEMBERS, "MemberList"),
    ("Cluster", "admin", "MemberAdd MemberUpdate MemberRemove MemberPromote"),
    ("Maintenance", MEMBERS, "Status Alarm"),
    ("Maintenance", OPERATORS, "Defragment Hash HashKV"),
    ("Maintenance", "admin", "Snapshot MoveLeader"),
    ("Auth", ANYBODY, "AuthStatus Authenticate"),
    ("Auth", "admin", "UserList RoleList"),
    ("Lock", WRITERS, "Lock Unlock"),
    ("Election", READERS, "Leader Observe"),
    ("Election", WRITERS, "Campaign Proclaim Resign"),
];

const OF_OTHER_PORTS: [&str; 4] =
    ["WorkerdService", "LighthouseService", "PeerService", "SliceService"];
/// Even an empty request would disturb the cluster, so only their refusals are tested.
const DISTURBING: [&str; 2] = ["/SetTime", "/LeadershipTransfer"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The role is good enough. The empty request may still fail.
    Admitted,
    Unidentified,
    Denied,
    NotServed,
}

fn expected(path: &str, role: &str) -> Verdict {
    let (service, method) =
        path.rsplit('.').next().and_then(|name| name.split_once('/')).expect("it is a path");
    if OF_OTHER_PORTS.contains(&service) {
        return Verdict::NotServed;
    }
    let has = |list: &str, word: &str| list.split(' ').any(|it| it == word);
    let row = ALLOWED.iter().find(|(known, _, methods)| *known == service && has(methods, method));
    let (_, roles, _) = row.unwrap_or_else(|| panic!("add {path} to ALLOWED"));
    match role {
        _ if has(roles, role) => Verdict::Admitted,
        "none" => Verdict::Unidentified,
        _ => Verdict::Denied,
    }
}

fn verdict(status: &RpcStatus) -> Verdict {
    match status.code() {
        // An empty request names another node or attempt than the token. That check follows the
        // role's.
        DENIED if status.message().starts_with("the token belongs to") => Verdict::Admitted,
        DENIED => Verdict::Denied,
        UNAUTHENTICATED => Verdict::Unidentified,
        // This is how etcd refuses a call without a token.
        _ if status.message() == "etcdserver: user name is empty" => Verdict::Unidentified,
        RpcStatusCode::UNIMPLEMENTED => Verdict::NotServed,
        _ => Verdict::Admitted,
    }
}

/// Calls each path with zero bytes, which are a request of any type. Returns the wrong answers.
fn try_methods(caller: &Caller, role: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    for (&(path, ty, _), &(_, aliases)) in RULES.iter().zip(PATHS) {
        let wanted = expected(path, role);
        let caller = match wanted {
            Verdict::Admitted if DISTURBING.iter().any(|name| path.ends_with(name)) => continue,
            Verdict::Admitted => caller.with_short_timeout(),
            _ => caller.clone(),
        };
        for &name in [path].iter().chain(aliases) {
            let answer =
                caller.call(&at::<WhoamiRequest, WhoamiRequest>(ty, name), WhoamiRequest::new());
            let status = answer.err().unwrap_or_else(RpcStatus::ok);
            if verdict(&status) != wanted {
                wrong.push(format!("{role} at {name}: expected {wanted:?}, got {status}"));
            }
        }
    }
    wrong
}

fn try_session(caller: &Caller, role: &str) {
    use SessionCall_oneof_call as Kind;
    let (calls, paths): (Vec<_>, Vec<_>) = [
        (Kind::submit(SubmitTaskRequest::new()), "TaskService/SubmitTask"),
        (Kind::put(AddRequest::new()), "KvService/Add"),
    ]
    .into_iter()
    .unzip();
    let statuses: Vec<RpcStatus> = match caller.call(&SESSION.method, batch(calls)) {
        Ok(answered) => {
            let answers = answered.expect("each batch is answered").answers.into_iter();
            answers.map(|answer| RpcStatus::with_message(answer.status, answer.message)).collect()
        }
        Err(status) => vec![status; paths.len()],
    };
    let wanted: Vec<_> = paths.iter().map(|path| expected(path, role)).collect();
    assert_eq!(statuses.iter().map(verdict).collect::<Vec<_>>(), wanted, "{role}: {statuses:?}");
}

#[test]
fn each_method_admits_only_its_roles_by_each_path_at_leader_and_follower() {
    let secured = Secured::start(Cluster::prepare(3, &[]));
    // The empty key belongs to the shared group.
    let submitter = secured.submitter("shared/sam");
    let running = secured.run_task(&submitter);
    let tokens = [
        ("none", None),
        ("invitation", Some(secured.invitation(1))),
        ("worker", Some(running.worker_token.clone())),
        ("task", Some(running.task_token.clone())),
        ("reader", Some(secured.user("shared/rita", AccessRole::ROLE_READER))),
        ("submitter", Some(submitter)),
        ("operator", Some(secured.user("shared/otto", AccessRole::ROLE_OPERATOR))),
        ("admin", Some(secured.user("shared/ada", AccessRole::ROLE_ADMIN))),
    ];
    for replica in [secured.leader, secured.follower()] {
        let anonymous = secured.connect(replica);
        let mut wrong = Vec::new();
        for (role, token) in &tokens {
            let caller =
                token.as_ref().map_or_else(|| anonymous.clone(), |token| anonymous.with(token));
            try_session(&caller, role);
            wrong.extend(try_methods(&caller, role));
        }
        assert!(wrong.is_empty(), "at replica {replica}:\n{}", wrong.join("\n"));
    }
}
