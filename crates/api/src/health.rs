//! grpc.health.v1. A replica is SERVING while it knows a leader.

use std::sync::Arc;

use futures::SinkExt;
use grpcio::{RpcContext, RpcStatusCode, ServerStreamingSink, UnarySink, WriteFlags};
use grpcio_health::proto::{Health, HealthCheckRequest, HealthCheckResponse};
use grpcio_health::ServingStatus;
use raftgrid_rpc::methods::PATHS;
use raftgrid_rpc::status::status;

use crate::calls::sleep;
use crate::context::Core;
use crate::limits;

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
}

/// Whether this port has the service. "" means the replica as a whole.
fn is_known(service: &str) -> bool {
    let has = |path: &str| path.trim_start_matches('/').split('/').next() == Some(service);
    service.is_empty() || PATHS.iter().any(|(path, aliases)| has(path) || aliases.iter().any(|alias| has(alias)))
}

fn response(serving: ServingStatus) -> HealthCheckResponse {
    let mut response = HealthCheckResponse::new();
    response.set_status(serving);
    response
}

impl Health for ReplicaHealth {
    fn check(&mut self, ctx: RpcContext<'_>, request: HealthCheckRequest, sink: UnarySink<HealthCheckResponse>) {
        let serving = self.serving_status(request.get_service());
        ctx.spawn(async move {
            // This fails only if the client has ended the call.
            let _ = match serving {
                ServingStatus::ServiceUnknown => {
                    sink.fail(status(RpcStatusCode::NOT_FOUND, "the service does not exist")).await
                }
                ServingStatus::Unknown | ServingStatus::Serving | ServingStatus::NotServing => {
                    sink.success(response(serving)).await
                }
            };
        });
    }

    fn watch(
        &mut self,
        ctx: RpcContext<'_>,
        request: HealthCheckRequest,
        mut sink: ServerStreamingSink<HealthCheckResponse>,
    ) {
        let health = self.clone();
        ctx.spawn(async move {
            let _permit = match health.core.health_watches.admit() {
                Ok(permit) => permit,
                Err(failure) => {
                    let _ = sink.fail(health.core.status_of(failure)).await;
                    return;
                }
            };
            let mut last = None;
            loop {
                let serving = health.serving_status(request.get_service());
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
