//! The Lock service. A lock that isn't released is free when its lease ends.

use std::sync::Arc;

use raftgrid_proto::etcd::*;
use raftgrid_rpc::methods;

use super::answers::header;
use super::kv::delete_range;
use super::waiting::wait_for_turn;
use crate::context::Context;
use crate::failure::Answer;
use crate::serving::router::Router;
use crate::serving::streams::Outgoing;
use crate::shared::Core;

pub(super) fn register(router: Router) -> Router {
    router.etcd(&methods::ETCD_UNLOCK, unlock).server_streaming(
        &methods::ETCD_LOCK,
        |core, context, request, mut sink| async move {
            let answer = lock(&core, &context, request, &mut sink).await;
            (sink, answer)
        },
    )
}

async fn lock(
    core: &Arc<Core>,
    context: &Context,
    request: LockRequest,
    sink: &mut Outgoing<LockResponse>,
) -> Answer<()> {
    let request =
        CampaignRequest { name: request.name, lease: request.lease, ..CampaignRequest::default() };
    let (owner, revision) = wait_for_turn(core, context, request, sink).await?;
    let mut response = LockResponse { key: owner.key, ..LockResponse::default() };
    response.set_header(header(core, revision));
    sink.send(response).await
}

async fn unlock(
    core: Arc<Core>,
    context: Context,
    request: UnlockRequest,
) -> Answer<UnlockResponse> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    Ok(UnlockResponse {
        header: delete_range(core, context, delete).await?.header,
        ..UnlockResponse::default()
    })
}
