//! The Lease service. Only the leader knows how long a lease lasts.

use std::sync::Arc;

use futures::TryStreamExt;
use grpcio::{DuplexSink, RequestStream};
use raftgrid_proto::etcd::*;
use raftgrid_proto::v1::{
    Command_oneof_kind, Consistency, KvGrantLease, KvRevokeLease, RenewLeaseRequest,
    RenewLeaseResponse,
};
use raftgrid_replica::ports::KvLeaseTime;
use raftgrid_rpc::methods;
use raftgrid_state_machine::limits::{KV_LEASE_S_MAX, KV_LEASE_S_MIN};
use raftgrid_state_machine::views;

use super::answers::*;
use super::calls::{local_revision, propose, serve, serve_stream};
use crate::access::{Method, authorize};
use crate::calls::{ask, read};
use crate::context::Context;
use crate::failure::{Answer, Failure};
use crate::serving::router::Router;
use crate::serving::streams::Outgoing;
use crate::shared::Core;

pub(super) fn register(router: Router) -> Router {
    router
        .etcd(&methods::ETCD_LEASE_GRANT, grant)
        .etcd(&methods::ETCD_LEASE_REVOKE, revoke)
        .etcd(&methods::ETCD_LEASE_TIME_TO_LIVE, time_to_live)
        .etcd(&methods::ETCD_LEASE_LEASES, leases)
        .unary(&methods::KV_RENEW_LEASE, renew)
        .conversation(&methods::ETCD_LEASE_KEEP_ALIVE, keep_alive)
}

async fn grant(
    core: Arc<Core>,
    context: Context,
    request: LeaseGrantRequest,
) -> Answer<LeaseGrantResponse> {
    if request.TTL > KV_LEASE_S_MAX as i64 {
        return Err(refuse(LEASE_TOO_LONG));
    }
    let ttl_s = u64::try_from(request.TTL).unwrap_or_default().max(KV_LEASE_S_MIN);
    let grant = KvGrantLease { lease: request.ID, ttl_s, ..KvGrantLease::default() };
    let reply =
        applied(propose(&core, &context, Command_oneof_kind::kv_grant_lease(grant)).await?)?;
    let mut response = LeaseGrantResponse {
        ID: reply.number as i64,
        TTL: ttl_s as i64,
        ..LeaseGrantResponse::default()
    };
    response.set_header(header(&core, local_revision(&core).await?));
    Ok(response)
}

async fn revoke(
    core: Arc<Core>,
    context: Context,
    request: LeaseRevokeRequest,
) -> Answer<LeaseRevokeResponse> {
    let revoke = KvRevokeLease { lease: request.ID, ..KvRevokeLease::default() };
    let reply =
        applied(propose(&core, &context, Command_oneof_kind::kv_revoke_lease(revoke)).await?)?;
    Ok(LeaseRevokeResponse {
        header: Some(header(&core, reply.number)).into(),
        ..Default::default()
    })
}

/// Asks the controllers of this replica, which must lead.
async fn time(core: &Arc<Core>, lease: i64, renew: bool) -> Answer<Option<KvLeaseTime>> {
    let leader = || core.ports.cluster.leader_and_term();
    let before = leader();
    let time = ask(|done| core.ports.leader.kv_lease(lease, renew, done)).await?;
    read(core, Consistency::LINEARIZABLE).await?;
    // If this replica led all the time, no other one has ended the lease.
    match leader() {
        after if after == before && after.0 == core.node_id => Ok(time),
        (leader, _) => Err(Failure::NotLeader { leader }),
    }
}

/// Rounded up, so that a client never sees 0 for a lease that lasts.
fn seconds(ms: u64) -> i64 {
    ms.div_ceil(1_000) as i64
}

async fn renew(
    core: Arc<Core>,
    _: Context,
    request: RenewLeaseRequest,
) -> Answer<RenewLeaseResponse> {
    let time = time(&core, request.get_lease(), true).await?;
    Ok(RenewLeaseResponse {
        left_s: time.map_or(0, |time| seconds(time.left_ms) as u64),
        ..Default::default()
    })
}

type Sink = Outgoing<LeaseKeepAliveResponse, DuplexSink<LeaseKeepAliveResponse>>;

async fn keep_alive(
    core: Arc<Core>,
    context: Context,
    mut requests: RequestStream<LeaseKeepAliveRequest>,
    mut sink: Sink,
) -> (RequestStream<LeaseKeepAliveRequest>, Sink, Answer<()>) {
    let answer = async {
        let _permit = core.keep_alives.admit()?;
        while let Ok(Some(request)) = requests.try_next().await {
            let renew_request = RenewLeaseRequest { lease: request.ID, ..Default::default() };
            let method = Method::from(&methods::ETCD_LEASE_KEEP_ALIVE).within_stream();
            let _grant = authorize(&core, &context, method, &renew_request).await?;
            let renewed =
                serve(&core, &context, methods::KV_RENEW_LEASE.method.name, renew, &renew_request)
                    .await?;
            let id = request.ID;
            let ttl = renewed.get_left_s() as i64;
            let mut response =
                LeaseKeepAliveResponse { ID: id, TTL: ttl, ..LeaseKeepAliveResponse::default() };
            response.set_header(header(&core, local_revision(&core).await?));
            sink.feed(response).await?;
            sink.flush().await?;
        }
        Ok(())
    };
    let answer = serve_stream(&core, &context, answer).await;
    (requests, sink, answer)
}

async fn time_to_live(
    core: Arc<Core>,
    _: Context,
    request: LeaseTimeToLiveRequest,
) -> Answer<LeaseTimeToLiveResponse> {
    let mut response =
        LeaseTimeToLiveResponse { ID: request.ID, TTL: -1, ..LeaseTimeToLiveResponse::default() };
    if let Some(time) = time(&core, request.ID, false).await? {
        response.TTL = seconds(time.left_ms);
        response.grantedTTL = seconds(time.lasts_ms);
        if request.keys {
            let view = read(&core, Consistency::LOCAL).await?;
            response.set_keys(views::kv_of_lease(&*view.rows, request.ID)?.into());
        }
    }
    response.set_header(header(&core, local_revision(&core).await?));
    Ok(response)
}

async fn leases(core: Arc<Core>, _: Context, _: LeaseLeasesRequest) -> Answer<LeaseLeasesResponse> {
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let leases = views::kv_leases(&*view.rows)?.into_iter();
    let leases = leases.map(|lease| LeaseStatus { ID: lease, ..LeaseStatus::default() });
    let mut response =
        LeaseLeasesResponse { leases: leases.collect(), ..LeaseLeasesResponse::default() };
    response.set_header(header(&core, views::kv_state(&*view.rows)?.revision));
    Ok(response)
}
