//! Asks a worker that offers a gradient for its manifest, without a thread.
//!
//! A trainer may name any address. So each failure looks the same and takes the same time.
//! Otherwise the trainer could scan the network of the replicas.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_aggregation::slices::{SliceCall, SliceClient};
use raftgrid_proto::v1::{GetSliceRequest, SliceManifest, SlicePort};

use crate::limits::HOLDER_PROBE_MS;
use crate::timer::Timer;

pub(super) fn manifest_request(digest: &[u8]) -> SliceCall {
    SliceCall::Get(GetSliceRequest {
        digest: digest.to_vec(),
        manifest: true,
        ..GetSliceRequest::default()
    })
}

/// Calls `done` with the manifest, or with `None` after `HOLDER_PROBE_MS`. It must not block.
pub(super) fn probe(
    workers: &dyn SliceClient,
    timer: &Timer,
    holder: &SlicePort,
    digest: &[u8],
    done: impl FnOnce(Option<SliceManifest>) + Send + 'static,
) {
    let done = Arc::new(Mutex::new(Some(done)));
    let finish = move |manifest| {
        let done = done.lock().take();
        if let Some(done) = done {
            done(manifest);
        }
    };
    let give_up = finish.clone();
    timer.after(Duration::from_millis(HOLDER_PROBE_MS), Box::new(move || give_up(None)));
    workers.call(
        holder,
        manifest_request(digest),
        Box::new(move |answer| {
            if let Ok(mut response) = answer {
                finish(Some(response.take_manifest()));
            }
        }),
    );
}
