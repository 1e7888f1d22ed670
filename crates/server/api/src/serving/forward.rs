//! Forwards unary calls from a follower to the leader.
//!
//! The leader's answer or status reaches the client unchanged. A forwarded call is never forwarded
//! again: if it reaches another follower, it fails with UNAVAILABLE.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use grpcio::{RpcStatus, RpcStatusCode};
use protobuf::Message;
use raftgrid_proto::v1::{AccessRole, CallerIdentity, ForwardRequest, ForwardResponse};
use raftgrid_replica::ports::CallError;
use raftgrid_rpc::methods;
use raftgrid_rpc::status::status;

use crate::access::forwarded_poll_share;
use crate::context::Context;
use crate::failure::{Answer, Failure};
use crate::limits;
use crate::shared::Core;

pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
/// A handler of encoded messages.
pub(crate) type Dispatch =
    Arc<dyn Fn(CallerIdentity, Vec<u8>) -> BoxFuture<Result<Vec<u8>, RpcStatus>> + Send + Sync>;

/// Forwards a call to `leader`.
pub(crate) async fn to_leader<Req: Message, Resp: Message>(
    core: &Arc<Core>,
    context: &Context,
    leader: u64,
    path: &'static str,
    request: &Req,
) -> Answer<Resp> {
    let encoded = request.write_to_bytes().map_err(internal)?;
    let answer = to_node(core, context, leader, path, encoded).await?;
    Resp::parse_from_bytes(&answer).map_err(internal)
}

/// Forwards an encoded call to another replica, which serves it through [`Forwarded`]. Returns the
/// encoded response.
pub(crate) async fn to_node(
    core: &Arc<Core>,
    context: &Context,
    node: u64,
    path: &'static str,
    request: Vec<u8>,
) -> Answer<Vec<u8>> {
    if node == 0 || node == core.node_id {
        return Err(Failure::Unavailable("no leader is known; try again".to_owned()));
    }
    let _share = if path == methods::POLL_TASK.method.name {
        forwarded_poll_share(core, context)?
    } else {
        None
    };
    let is_heartbeat = path == methods::HEARTBEAT.method.name;
    let _permit = if is_heartbeat { None } else { Some(core.forwarding.admit()?) };
    let (pool, timeout) = match is_heartbeat {
        true => (&core.heartbeat_pool, limits::HEARTBEAT_FORWARD_TIMEOUT),
        false => (&core.forward_pool, limits::FORWARD_TIMEOUT),
    };
    core.metrics.forwarded.inc();
    let peers = core.ports.peers.clone();
    let call = ForwardRequest {
        method: path.to_owned(),
        identity: Some((*context.identity).clone()).into(),
        request,
        ..ForwardRequest::default()
    };
    let answer = pool.run(move || peers.forward(node, call, timeout)).await?;
    let answer = answer.map_err(|error| match error {
        CallError::NotLeader { .. } => {
            Failure::Unavailable("the leader is changing; try again".to_owned())
        }
        // The other replica refuses this replica, not the client's call.
        CallError::Precondition(why) => Failure::Unavailable(why),
        other => other.into(),
    })?;
    match answer.status {
        0 => Ok(answer.response),
        code => {
            let code = RpcStatusCode::from(code);
            Err(Failure::Status(RpcStatus::with_details(code, answer.message, answer.details)))
        }
    }
}

fn internal(error: protobuf::ProtobufError) -> Failure {
    Failure::Status(status(RpcStatusCode::INTERNAL, format!("failed to forward the call: {error}")))
}

/// Serves the calls that other replicas forward to this one.
#[derive(Clone)]
pub struct Forwarded {
    handlers: Arc<BTreeMap<&'static str, Dispatch>>,
}

impl Forwarded {
    pub(crate) fn new(handlers: BTreeMap<&'static str, Dispatch>) -> Self {
        Self { handlers: Arc::new(handlers) }
    }

    /// Serves a call. The response contains either the encoded message or the status for the
    /// client. Never blocks the thread that polls it.
    pub fn call(&self, request: ForwardRequest) -> BoxFuture<ForwardResponse> {
        let answer = self.handlers.get(request.method.as_str()).map(|dispatch| {
            // A replica without access control serves every caller as an admin.
            let admin =
                || CallerIdentity { role: AccessRole::ROLE_ADMIN, ..CallerIdentity::default() };
            dispatch(request.identity.into_option().unwrap_or_else(admin), request.request)
        });
        Box::pin(async move {
            let answer = match answer {
                Some(answer) => answer.await,
                None => {
                    Err(status(RpcStatusCode::UNIMPLEMENTED, "this method cannot be forwarded"))
                }
            };
            let mut response = ForwardResponse::new();
            match answer {
                Ok(encoded) => response.set_response(encoded),
                Err(status) => {
                    response.set_status(i32::from(status.code()));
                    response.set_message(status.message().to_owned());
                    response.set_details(status.details().to_vec());
                }
            }
            response
        })
    }

    /// Returns the paths of the methods that can be forwarded.
    pub fn methods(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.handlers.keys().copied()
    }
}
