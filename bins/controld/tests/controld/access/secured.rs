//! A cluster with TLS and tokens, and its users, workers and tasks.

use std::path::PathBuf;
use std::sync::Arc;

use raftgrid_client::{AccessFile, Client, ClientConfig};
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{CLUSTER_STATE, START_TASK};
use raftgrid_rpc::tls::Trust;
use raftgrid_rpc::token::{Token, TokenKind};
use serde_json::Value;

use super::caller::{Caller, OK};
use crate::harness::trainer::{Heartbeats, Nodes};
use crate::harness::{Cluster, WAIT_TIMEOUT, certs, wait_for};

pub const HOUR_MS: u64 = 3_600_000;

pub struct Secured {
    pub cluster: Cluster,
    pub trust: Trust,
    /// Position of the leader.
    pub leader: usize,
    /// Calls the leader with its admin.json.
    pub admin: Client,
}

/// A task that runs on a simulated worker, as long as this value exists.
pub struct Running {
    pub task_id: String,
    pub epoch: u64,
    pub task_token: Token,
    pub worker_token: Token,
    pub nodes: Arc<Nodes>,
    _heartbeats: Heartbeats,
}

impl Secured {
    /// Starts the replicas of a prepared cluster.
    pub fn start(mut cluster: Cluster) -> Self {
        let count = cluster.replicas.len();
        let dir = cluster.dir.path().join("certs");
        let trust = certs::create_for_clients(&dir, count as u64);
        if count > 1 {
            cluster.avoid_elections();
        }
        for at in 0..count {
            let replica = &mut cluster.replicas[at];
            replica.flags.extend(certs::flags(&certs::files(&dir, replica.node)));
            replica.flags.push("--client-tls".to_owned());
            cluster.start_replica(at);
        }
        let leader_seen_by = |at: usize| {
            let caller = Caller::connect(&cluster.replicas[at].client, Some(&trust));
            wait_for("a leader", || {
                let state = caller
                    .with(&host_token(&cluster, at)?)
                    .call(&CLUSTER_STATE.method, StateRequest::new());
                state.ok()??.leader_id.checked_sub(1)
            })
        };
        let leaders: Vec<u64> = (0..count).map(leader_seen_by).collect();
        let leader = leaders[count - 1] as usize;
        let access =
            AccessFile::read(&admin_file(&cluster, leader)).expect("the replica has written it");
        let config = ClientConfig {
            timeout: WAIT_TIMEOUT,
            ..access.client_config().expect("it has a token")
        };
        Self { cluster, trust, leader, admin: Client::new(config).expect("it has an endpoint") }
    }

    pub fn single() -> Self {
        Self::start(Cluster::prepare(1, &[]))
    }

    pub fn follower(&self) -> usize {
        (self.leader + 1) % self.cluster.replicas.len()
    }

    /// Opens a new connection to a replica.
    pub fn connect(&self, at: usize) -> Caller {
        Caller::connect(&self.cluster.replicas[at].client, Some(&self.trust))
    }

    /// Opens a new connection to the leader.
    pub fn caller(&self, token: &Token) -> Caller {
        self.connect(self.leader).with(token)
    }

    pub fn client(&self, token: &Token) -> Client {
        self.admin.with_token(token.clone())
    }

    pub fn user(&self, principal: &str, role: AccessRole) -> Token {
        self.admin.add_user(principal, role, 0).expect("an admin adds users").0
    }

    pub fn submitter(&self, principal: &str) -> Token {
        self.user(principal, AccessRole::ROLE_SUBMITTER)
    }

    pub fn invitation(&self, uses: u32) -> Token {
        self.admin.invite(uses, HOUR_MS, &[]).expect("an admin invites").0
    }

    pub fn worker(&self, node: &str) -> Token {
        let token = Token::generate(TokenKind::Worker);
        self.client(&self.invitation(1)).join(node, &token).expect("the name is free");
        token
    }

    /// Submits a task as `user` and returns its id.
    pub fn submit(&self, user: &Token) -> String {
        let request =
            message!(SubmitTaskRequest { task_type: "command", task_data: r#"{"argv":["true"]}"# });
        self.client(user).submit_task(request).expect("a submitter submits").task_id
    }

    /// Runs a task of `user` on the new node `a`. The cluster must have no other node or open task.
    pub fn run_task(&self, user: &Token) -> Running {
        let worker_token = self.worker("a");
        let nodes = Arc::new(Nodes::register(self.client(&worker_token), &["a"]));
        let heartbeats = Heartbeats::start(&nodes);
        let task_id = self.submit(user);
        let epoch = nodes.trainer("a").epoch;
        let start = message!(StartTaskRequest { task_id: &task_id, lease_epoch: epoch });
        assert_eq!(self.caller(&worker_token).code(&START_TASK, start), OK);
        let task_token = worker_token.for_task(&task_id, epoch);
        Running { task_id, epoch, task_token, worker_token, nodes, _heartbeats: heartbeats }
    }

    /// Returns the complete records in a file of the leader's audit log.
    pub fn audit(&self, file: &str) -> Vec<Value> {
        let path = self.cluster.data_dir(self.leader).join("audit").join(file);
        let text = std::fs::read_to_string(path).expect("the replica has created it");
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }
}

pub fn admin_file(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.data_dir(at).join("admin.json")
}

/// Returns `None` until the replica has written admin.json.
pub fn host_token(cluster: &Cluster, at: usize) -> Option<Token> {
    AccessFile::read(&admin_file(cluster, at)).ok()?.token
}

pub fn put(key: &str) -> AddRequest {
    message!(AddRequest { key: key, val: "value" })
}

pub fn batch(calls: impl IntoIterator<Item = SessionCall_oneof_call>) -> SessionBatch {
    let calls: Vec<SessionCall> =
        calls.into_iter().map(|call| message!(SessionCall { call: call })).collect();
    message!(SessionBatch { calls: calls })
}
