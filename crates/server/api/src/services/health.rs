//! grpc.health.v1. A replica is SERVING while it knows a leader.

use std::sync::Arc;

use futures::SinkExt;
use grpcio::{
    ClientStreamingSink, DuplexSink, MethodType, RequestStream, RpcContext, RpcStatusCode,
    ServiceBuilder, WriteFlags,
};
use grpcio_health::ServingStatus;
use grpcio_health::proto::{HealthCheckRequest, HealthCheckResponse};
use raftgrid_rpc::methods::{HEALTH_CHECK, HEALTH_WATCH, PATHS, at};
use raftgrid_rpc::status::status;

use crate::calls::sleep;
use crate::context::Context;
use crate::limits;
use crate::serving::single_request::Single;
use crate::shared::Core;

type Requests = RequestStream<HealthCheckRequest>;

#[derive(Clone)]
pub(crate) struct ReplicaHealth {
    core: Arc<Core>,
}

impl ReplicaHealth {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self { core }
    }

    fn serving_status(&self, service: &str) -> ServingStatus {
        if !is_known(service) {
            ServingStatus::ServiceUnknown
        } else if self.core.ports.cluster.leader_and_term().0 == 0 {
            ServingStatus::NotServing
        } else {
            ServingStatus::Serving
        }
    }

    pub(crate) fn into_service(self) -> grpcio::Service {
        let method = at::<HealthCheckRequest, HealthCheckResponse>;
        let other = self.clone();
        ServiceBuilder::new()
            .add_client_streaming_handler(
                &method(MethodType::Unary, HEALTH_CHECK),
                move |ctx, stream, sink| self.check(&ctx, stream, sink),
            )
            .add_duplex_streaming_handler(
                &method(MethodType::ServerStreaming, HEALTH_WATCH),
                move |ctx, stream, sink| other.watch(&ctx, stream, sink),
            )
            .build()
    }

    fn check(
        &self,
        ctx: &RpcContext<'_>,
        stream: Requests,
        sink: ClientStreamingSink<HealthCheckResponse>,
    ) {
        let health = self.clone();
        let context = Context::from_rpc(&self.core.connections, ctx);
        ctx.spawn(async move {
            let mut single = Single::new(stream);
            let request = single.read_from_unauthenticated(&health.core, &context).await;
            // This fails only if the client has ended the call.
            let _ = match request.map(|request| health.serving_status(request.get_service())) {
                Err(failure) => sink.fail(health.core.status_of(failure)).await,
                Ok(ServingStatus::ServiceUnknown) => {
                    sink.fail(status(RpcStatusCode::NOT_FOUND, "the service does not exist")).await
                }
                Ok(serving) => sink.success(response(serving)).await,
            };
        });
    }

    fn watch(
        &self,
        ctx: &RpcContext<'_>,
        stream: Requests,
        mut sink: DuplexSink<HealthCheckResponse>,
    ) {
        let health = self.clone();
        let context = Context::from_rpc(&self.core.connections, ctx);
        ctx.spawn(async move {
            let mut single = Single::new(stream);
            let request = single.read_from_unauthenticated(&health.core, &context).await;
            // The rest of the request is dropped, because unknown fields grow when they are parsed.
            let service = request.map(|mut request| request.take_service());
            let admitted =
                service.and_then(|service| Ok((service, health.core.health_watches.admit()?)));
            let (service, _permit) = match admitted {
                Ok(admitted) => admitted,
                Err(failure) => {
                    let _ = sink.fail(health.core.status_of(failure)).await;
                    return;
                }
            };
            let mut last = None;
            loop {
                let serving = health.serving_status(&service);
                let sent = if last == Some(serving) {
                    sink.flush().await
                } else {
                    sink.send((response(serving), WriteFlags::default())).await
                };
                if sent.is_err() {
                    return;
                }
                last = Some(serving);
                sleep(&health.core, limits::LOG_FOLLOW_PAUSE).await;
            }
        });
    }
}

/// Whether this port has the service. "" means the replica as a whole.
fn is_known(service: &str) -> bool {
    let has = |path: &str| path.trim_start_matches('/').split('/').next() == Some(service);
    service.is_empty()
        || PATHS.iter().any(|(path, aliases)| has(path) || aliases.iter().any(|alias| has(alias)))
}

fn response(serving: ServingStatus) -> HealthCheckResponse {
    let mut response = HealthCheckResponse::new();
    response.set_status(serving);
    response
}
