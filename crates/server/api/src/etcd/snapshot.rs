//! Maintenance.Snapshot: all keys at one revision, for `gridctl kv import`.
//! docs/reference/etcd-api.md describes the format.

use std::sync::Arc;

use protobuf::Message;
use raftgrid_proto::KV_SNAPSHOT_MAGIC;
use raftgrid_proto::etcd::SnapshotResponse;
use raftgrid_rpc::methods;
use raftgrid_state_machine::views;
use sha2::{Digest, Sha256};

use super::answers::{as_etcd, header};
use super::calls::read_local;
use super::kv::complete;
use crate::failure::Answer;
use crate::serving::router::Router;
use crate::serving::streams::Outgoing;
use crate::shared::Core;

/// Clients accept only a size that a database of etcd could have: a multiple of this, then the
/// hash.
const PAGE_BYTES: usize = 512;

pub(super) fn register(router: Router) -> Router {
    router.server_streaming(&methods::ETCD_SNAPSHOT, |core, _, _, mut sink| async move {
        let answer = send(&core, &mut sink).await;
        (sink, answer.map_err(as_etcd))
    })
}

async fn send(core: &Arc<Core>, sink: &mut Outgoing<SnapshotResponse>) -> Answer<()> {
    let _permit = core.downloads.admit()?;
    let view = read_local(core).await?;
    let state = views::kv_state(&*view.rows)?;
    let response = |blob, remaining_bytes| {
        let header = Some(header(core, state.revision)).into();
        SnapshotResponse { header, blob, remaining_bytes, ..SnapshotResponse::default() }
    };
    let mut blob = KV_SNAPSHOT_MAGIC.to_vec();
    let mut from = Vec::new();
    let mut sent = 0;
    let mut hash = Sha256::new();
    loop {
        let rows = view.rows.clone();
        let page = core.etcd.scans.run(move || views::kv_rows(&*rows, &from)).await??;
        let Some(last) = page.last() else { break };
        from = [last.get_key(), &[0]].concat();
        for row in page {
            complete(core, row)
                .await?
                .write_length_delimited_to_vec(&mut blob)
                .expect("memory takes it");
        }
        hash.update(&blob);
        sent += blob.len();
        // An estimate. Some clients stop at 0.
        let remaining_bytes = state.bytes.saturating_sub(sent as u64).max(1);
        sink.feed(response(std::mem::take(&mut blob), remaining_bytes)).await?;
    }
    blob.resize((sent + blob.len() + 1).next_multiple_of(PAGE_BYTES) - sent, 0);
    hash.update(&blob);
    blob.extend(hash.finalize());
    sink.feed(response(blob, 0)).await
}
