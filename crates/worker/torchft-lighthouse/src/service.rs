//! torchft.LighthouseService.

use std::sync::{Arc, Once};

use futures::{FutureExt, TryStreamExt};
use protobuf::Message;
use raftgrid_client::ClientError;
use raftgrid_proto::torchft::*;
use raftgrid_proto::v1::FormedQuorum;
use raftgrid_rpc::grpcio::{
    ClientStreamingSink, RequestStream, RpcContext, RpcStatus, RpcStatusCode, Service,
};
use raftgrid_rpc::methods::{TORCHFT_HEARTBEAT, TORCHFT_QUORUM};
use raftgrid_rpc::request::answer_single;
use raftgrid_rpc::serve::Handlers;
use raftgrid_rpc::status::status;
use raftgrid_torchft_quorum::{check_id, check_member};
use slog::warn;

use crate::TESTED_TORCHFT;
use crate::relay::Relay;

/// A stream of one request is the same on the wire as a unary call. But only a stream notices that
/// its caller has died or given up, and must no longer count as a member. A stream of responses
/// would notice it too, but needs a second packet for its status.
type QuorumCall = RequestStream<LighthouseQuorumRequest>;

pub(crate) fn build(relay: &Arc<Relay>) -> Service {
    let for_quorums = relay.clone();
    let for_heartbeats = relay.clone();
    let quorum = move |ctx: RpcContext<'_>, mut call: QuorumCall, sink: ClientStreamingSink<_>| {
        let relay = for_quorums.clone();
        ctx.spawn(async move {
            let _ = match wait_for_quorum(&relay, &mut call).await {
                Ok(quorum) => sink.success(response(quorum)).await,
                Err(refusal) => sink.fail(refusal).await,
            };
        });
    };
    let heartbeat = move |ctx: RpcContext<'_>, stream, sink| {
        let serve = |relay: Arc<Relay>, request: LighthouseHeartbeatRequest| async move {
            note_unknown_fields(&relay, &request);
            check_id(&request.replica_id)
                .map_err(|why| status(RpcStatusCode::INVALID_ARGUMENT, why.to_string()))?;
            relay.hear(request.replica_id);
            Ok(LighthouseHeartbeatResponse::new())
        };
        ctx.spawn(answer_single(Ok(for_heartbeats.clone()), (stream, sink), serve).map(drop));
    };
    Handlers::new()
        .client_streaming(&TORCHFT_QUORUM, quorum)
        .client_streaming(&TORCHFT_HEARTBEAT, heartbeat)
        .build()
}

/// Repeats the request until there is a quorum, the cluster refuses it for good, or the call ends.
async fn wait_for_quorum(relay: &Relay, call: &mut QuorumCall) -> Result<FormedQuorum, RpcStatus> {
    let no_request = || status(RpcStatusCode::INVALID_ARGUMENT, "the call has no valid request");
    let mut request = call.try_next().await.ok().flatten().ok_or_else(no_request)?;
    // grpcio cancels a stream that isn't read to its end, and that costs more than reading.
    call.try_next().await.map_err(|_| call_has_ended())?;
    note_unknown_fields(relay, &request);
    note_unknown_fields(relay, request.get_requester());
    let member = request.take_requester();
    check_member(&member)
        .map_err(|why| status(RpcStatusCode::INVALID_ARGUMENT, why.to_string()))?;
    let mut poll = relay.new_call(member);
    loop {
        match relay.poll(&mut poll).await {
            Ok(Some(quorum)) => return Ok(quorum),
            Ok(None) => {}
            Err(error) => match refusal(&error) {
                Some(code) => return Err(status(code, error.to_string())),
                None => relay.next_heartbeat().await,
            },
        }
        // The caller ends the call at its deadline.
        if let Some(Err(_)) = call.try_next().now_or_never() {
            return Err(call_has_ended());
        }
    }
}

fn call_has_ended() -> RpcStatus {
    status(RpcStatusCode::CANCELLED, "the call has ended")
}

/// Returns the code for an error that no further attempt can avoid.
fn refusal(error: &ClientError) -> Option<RpcStatusCode> {
    match error {
        ClientError::Denied(_) | ClientError::StaleLease(_) => {
            Some(RpcStatusCode::PERMISSION_DENIED)
        }
        ClientError::Invalid(_) => Some(RpcStatusCode::INVALID_ARGUMENT),
        ClientError::Unimplemented(_) => Some(RpcStatusCode::UNIMPLEMENTED),
        _ => None,
    }
}

fn response(formed: FormedQuorum) -> LighthouseQuorumResponse {
    let seconds = (formed.unix_ms / 1_000) as i64;
    let nanos = (formed.unix_ms % 1_000) as i32 * 1_000_000;
    let quorum = Quorum {
        quorum_id: formed.number as i64,
        participants: formed
            .requests
            .into_iter()
            .map(|mut request| request.take_member())
            .collect(),
        created: Some(Timestamp { seconds, nanos, ..Timestamp::default() }).into(),
        ..Quorum::default()
    };
    LighthouseQuorumResponse { quorum: Some(quorum).into(), ..LighthouseQuorumResponse::default() }
}

/// Unknown fields are the only sign of another version of torchft.
fn note_unknown_fields(relay: &Relay, message: &impl Message) {
    static WARNING: Once = Once::new();
    if message.get_unknown_fields().iter().next().is_some() {
        WARNING.call_once(|| {
            warn!(
                relay.logger,
                "torchft sends unknown fields; raftgrid is tested with torchft {}", TESTED_TORCHFT
            );
        });
    }
}
