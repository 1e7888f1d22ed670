//! Commands of users, workers and tasks.

use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{KvWrite, command_for, views};

use super::{World, begin, commit_artifact, sha};

pub const ANNA: &str = "a/anna";
pub const BEN: &str = "b/ben";

impl World {
    /// Runs a command of a user without a stored token, and checks its outcome.
    #[track_caller]
    pub fn must_as(&mut self, principal: &str, kind: Kind, outcome: Outcome) -> CommandReply {
        self.must_send(command_for(principal, "", kind), outcome)
    }

    #[track_caller]
    pub fn ok_as(&mut self, principal: &str, kind: Kind) -> CommandReply {
        self.must_as(principal, kind, Outcome::OK)
    }

    #[track_caller]
    pub fn must_send(&mut self, command: Command, outcome: Outcome) -> CommandReply {
        let said = format!("{command:?}");
        let reply = self.run_command(command);
        assert_eq!(reply.outcome, outcome, "{} for {said}", reply.message);
        reply
    }

    /// Stores an artifact with the content `text`. Returns its id.
    #[track_caller]
    pub fn store_as(&mut self, principal: &str, kind: &str, name: &str, text: &str) -> u64 {
        let id = self.ok_as(principal, begin("", kind, name, text)).number;
        self.ok_as(principal, commit_artifact(id, text));
        id
    }

    pub fn usage(&self, group: &str) -> GroupResources {
        views::get_group(&self.rows, group).expect("memory does not fail").take_usage()
    }
}

/// Returns a command with a token. `lease` is the task id and the epoch of a task token.
pub fn with_token(
    principal: &str,
    token_id: &str,
    lease: Option<(&str, u64)>,
    kind: Kind,
) -> Command {
    let mut command = command_for(principal, "", kind);
    let proof = command.mut_proof();
    proof.token_id = token_id.into();
    proof.lease = lease
        .map(|(task_id, epoch)| Lease { task_id: task_id.into(), epoch, ..Lease::default() })
        .into();
    command
}

/// Creates the token of a submitter, unless `change` makes it another one.
pub fn create_token(secret: &str, change: impl FnOnce(&mut CreateTokenRequest)) -> Kind {
    let mut create = CreateToken::new();
    let request = create.mut_request();
    request.token_sha256 = sha(secret);
    request.principal = ANNA.into();
    request.role = AccessRole::ROLE_SUBMITTER;
    change(request);
    Kind::create_token(create)
}

pub fn revoke_token(token_id: &str) -> Kind {
    Kind::revoke_token(RevokeToken { token_id: token_id.into(), ..RevokeToken::default() })
}

pub fn join_node(node_id: &str, secret: &str) -> Kind {
    let request = JoinRequest {
        node_id: node_id.into(),
        token_sha256: sha(secret),
        ..JoinRequest::default()
    };
    Kind::join_node(JoinNode { request: Some(request).into(), ..JoinNode::default() })
}

pub fn set_quota(group: &str, change: impl FnOnce(&mut GroupResources)) -> Kind {
    let mut set = SetGroupQuota { group: group.into(), ..SetGroupQuota::default() };
    change(set.mut_quota());
    Kind::set_group_quota(set)
}

pub fn put_key(key: &str, value: &str) -> Kind {
    KvWrite::put(key, value).into_kind()
}

pub fn delete_key(key: &str) -> Kind {
    KvWrite::delete(key).into_kind()
}

pub fn array_job(name: &str, count: u32) -> Kind {
    let mut spec =
        JobSpec { name: name.into(), field_type: "command".into(), ..JobSpec::default() };
    spec.task_data = b"{}".to_vec();
    spec.mut_array().count = count;
    super::submit_job(spec)
}

pub fn next_elements(job_id: &str, from: u32, count: u32) -> Kind {
    let next = MaterializeElements {
        job_id: job_id.into(),
        from,
        count,
        ..MaterializeElements::default()
    };
    Kind::materialize_elements(next)
}
