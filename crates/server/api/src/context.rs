//! The caller of one call. Every handler gets it.

use std::sync::Arc;

use grpcio::{Deadline, RpcContext};
use raftgrid_proto::limits::ID_BYTES_MAX;
use raftgrid_proto::v1::{AccessRole, CallerIdentity, CommandProof, Lease};
use raftgrid_replica::ports::Caller;
use raftgrid_rpc::local_user::peer_address;
use raftgrid_rpc::relay::Relayed;

use crate::access::permissions::confining_group;
use crate::resources::connections::Connections;

/// The metadata key in which a legacy client, or workerd's task API, sends the caller's task id.
const TASK_KEY: &str = "raftgrid-task";
/// The metadata key in which a worker without leases sends its node id.
const NODE_KEY: &str = "raftgrid-node";

/// The metadata key with which clients of etcd ask for an error if there is no leader.
const REQUIRE_LEADER_KEY: &str = "hasleader";

/// Begins the paths under which legacy clients and agents call the services of tasks and nodes.
const LEGACY_TASKS: &[u8] = b"/raftpb.";

/// The principal in the commands of a submitter without a token.
const ANONYMOUS_SUBMITTER: &str = "shared/anonymous";

/// The caller of one call.
#[derive(Clone, Default)]
pub(crate) struct Context {
    /// Has no role until access control has identified the caller.
    pub(crate) identity: Arc<CallerIdentity>,
    /// What the commands of this call say about `identity`.
    pub(crate) caller: Caller,
    /// Whether the client called another replica.
    pub(crate) forwarded: bool,
    /// From the metadata, or "".
    pub(crate) task_id: String,
    /// From the metadata, or the node that used this connection before, or "".
    pub(crate) node_id: String,
    /// The client's address, or "" for a forwarded call.
    pub(crate) connection: String,
    /// Whether the client called a method of the package `raftpb`.
    pub(crate) legacy: bool,
    /// Whether the call should fail if this replica knows no leader.
    pub(crate) requires_leader: bool,
    /// When the client gives up. `None`: a forwarded call.
    pub(crate) deadline: Option<Deadline>,
}

impl Context {
    pub(crate) fn from_rpc(connections: &Connections, ctx: &RpcContext<'_>) -> Self {
        let legacy = ctx.method().starts_with(LEGACY_TASKS);
        let deadline = Some(ctx.deadline());
        let connection = Relayed::from_rpc(ctx).map_or_else(|| ctx.peer(), |relayed| relayed.peer);
        let mut context = Self { connection, legacy, deadline, ..Self::default() };
        for (key, value) in ctx.request_headers().iter() {
            let field = match key {
                TASK_KEY => &mut context.task_id,
                NODE_KEY => &mut context.node_id,
                REQUIRE_LEADER_KEY => {
                    context.requires_leader = true;
                    continue;
                }
                _ => continue,
            };
            if value.len() <= ID_BYTES_MAX {
                *field = String::from_utf8_lossy(value).into_owned();
            }
        }
        if context.node_id.is_empty() {
            context.node_id = connections.node_id(&context.connection);
        }
        context
    }

    pub(crate) fn from_follower() -> Self {
        Self { forwarded: true, ..Self::default() }
    }

    pub(crate) fn with_identity(mut self, identity: CallerIdentity) -> Self {
        // Only an admin may claim to be any task or node.
        if identity.role != AccessRole::ROLE_ADMIN {
            self.task_id = identity.task_id.clone();
            self.node_id = identity.node_id.clone();
        }
        let proof = (!identity.token_id.is_empty()).then(|| {
            let lease = Lease {
                task_id: identity.task_id.clone(),
                epoch: identity.lease_epoch,
                ..Lease::default()
            };
            let lease = (identity.role == AccessRole::ROLE_TASK).then_some(lease).into();
            CommandProof { token_id: identity.token_id.clone(), lease, ..CommandProof::default() }
        });
        // The state machine trusts a command that has neither a principal nor a token.
        let is_anonymous =
            identity.principal.is_empty() && identity.role == AccessRole::ROLE_SUBMITTER;
        let principal =
            if is_anonymous { ANONYMOUS_SUBMITTER.to_owned() } else { identity.principal.clone() };
        let confined = confining_group(&identity).is_some();
        Self { caller: Caller { principal, proof, confined }, identity: Arc::new(identity), ..self }
    }

    /// Returns the only group that the caller sees, or `None` if it sees all.
    pub(crate) fn group(&self) -> Option<&str> {
        confining_group(&self.identity)
    }

    /// Returns the caller's group if that has only a share of each budget.
    pub(crate) fn limited_group(&self) -> Option<&str> {
        self.group().filter(|group| *group != raftgrid_proto::groups::SHARED)
    }

    /// Whether the caller sees the objects of this principal.
    pub(crate) fn sees(&self, principal: &str) -> bool {
        raftgrid_state_machine::views::is_in_group(principal, self.group())
    }

    /// Returns the client's IP address, or "" for a forwarded call.
    pub(crate) fn ip_address(&self) -> String {
        peer_address(&self.connection)
            .map(|address| address.ip().to_canonical().to_string())
            .unwrap_or_default()
    }
}
