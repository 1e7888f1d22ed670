//! The Maintenance service.

use std::sync::Arc;

use raftgrid_proto::ETCD_API_VERSION;
use raftgrid_proto::etcd::*;
use raftgrid_proto::v1::Consistency;
use raftgrid_rpc::methods;
use raftgrid_state_machine::limits::KV_BYTES_MAX;
use raftgrid_state_machine::views;

use super::answers::{BAD_TRANSFEREE, NO_LEADER, header, message_of, range_failure, refuse};
use super::calls::{local_revision, read_local};
use super::cluster::is_voter;
use crate::calls::{ask, read};
use crate::context::Context;
use crate::failure::{Answer, invalid};
use crate::serving::router::Router;
use crate::shared::Core;

pub(super) fn register(router: Router) -> Router {
    router
        .etcd(&methods::ETCD_STATUS, status)
        .etcd(&methods::ETCD_HASH, hash)
        .etcd(&methods::ETCD_HASH_KV, hash_kv)
        .etcd(&methods::ETCD_ALARM, alarm)
        .etcd(&methods::ETCD_DEFRAGMENT, defragment)
        .etcd(&methods::ETCD_MOVE_LEADER, move_leader)
}

async fn status(core: Arc<Core>, _: Context, _: StatusRequest) -> Answer<StatusResponse> {
    let view = read_local(&core).await?;
    let state = core.ports.cluster.state();
    let keys = views::kv_state(&*view.rows)?;
    let mut response = StatusResponse {
        version: ETCD_API_VERSION.to_owned(),
        storageVersion: ETCD_API_VERSION.to_owned(),
        dbSizeQuota: KV_BYTES_MAX as i64,
        dbSize: keys.bytes as i64,
        dbSizeInUse: keys.bytes as i64,
        leader: state.leader_id,
        raftIndex: state.commit_index,
        raftAppliedIndex: state.applied_index,
        raftTerm: state.term,
        isLearner: state.role == "learner",
        ..StatusResponse::default()
    };
    if state.leader_id == 0 {
        response.mut_errors().push(message_of(NO_LEADER).to_owned());
    }
    response.set_header(header(&core, keys.revision));
    Ok(response)
}

async fn hash(core: Arc<Core>, context: Context, _: HashRequest) -> Answer<HashResponse> {
    let HashKVResponse { header, hash, .. } = hash_kv(core, context, HashKVRequest::new()).await?;
    Ok(HashResponse { header, hash, ..HashResponse::default() })
}

/// All replicas have the same hash for a revision. etcd has another one.
async fn hash_kv(core: Arc<Core>, _: Context, request: HashKVRequest) -> Answer<HashKVResponse> {
    let view = read_local(&core).await?;
    let keys = views::kv_state(&*view.rows)?;
    let hashed = core.etcd.scans.run(move || views::kv_hash(&*view.rows, request.revision)).await?;
    let (revision, hash) = hashed.map_err(range_failure)?;
    let mut response = HashKVResponse {
        hash,
        compact_revision: if keys.compacted == 0 { -1 } else { keys.compacted as i64 },
        hash_revision: revision as i64,
        ..HashKVResponse::default()
    };
    response.set_header(header(&core, keys.revision));
    Ok(response)
}

/// The alarm NOSPACE is on exactly while the keys exceed their limit.
async fn alarm(core: Arc<Core>, _: Context, request: AlarmRequest) -> Answer<AlarmResponse> {
    if request.action == AlarmRequest_AlarmAction::ACTIVATE {
        return Err(invalid("action", "must not be ACTIVATE: only the cluster raises alarms"));
    }
    let keys = views::kv_state(&*read_local(&core).await?.rows)?;
    let mut response = AlarmResponse::new();
    if keys.bytes > KV_BYTES_MAX && request.action == AlarmRequest_AlarmAction::GET {
        response.alarms.push(AlarmMember {
            memberID: core.node_id,
            alarm: AlarmType::NOSPACE,
            ..Default::default()
        });
    }
    response.set_header(header(&core, keys.revision));
    Ok(response)
}

/// Does nothing, because the tables are compacted in the background.
async fn defragment(
    core: Arc<Core>,
    _: Context,
    _: DefragmentRequest,
) -> Answer<DefragmentResponse> {
    Ok(DefragmentResponse {
        header: Some(header(&core, local_revision(&core).await?)).into(),
        ..Default::default()
    })
}

async fn move_leader(
    core: Arc<Core>,
    _: Context,
    request: MoveLeaderRequest,
) -> Answer<MoveLeaderResponse> {
    read(&core, Consistency::LINEARIZABLE).await?;
    if !is_voter(&core, request.targetID) {
        return Err(refuse(BAD_TRANSFEREE));
    }
    if core.ports.cluster.leader_and_term().0 != request.targetID {
        ask(|done| core.ports.cluster.transfer(request.targetID, done)).await?;
    }
    Ok(MoveLeaderResponse { header: Some(header(&core, 0)).into(), ..Default::default() })
}
