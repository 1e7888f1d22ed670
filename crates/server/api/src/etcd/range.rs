//! Ranges of keys. A response is in memory as a whole, so it counts against a budget until it is
//! sent.

use std::sync::Arc;

use futures::future::try_join_all;
use grpcio::RpcStatusCode;
use raftgrid_proto::etcd::{KeyValue, RangeRequest, RangeResponse};
use raftgrid_proto::v1::KvRow;
use raftgrid_replica::ports::ReadView;
use raftgrid_rpc::methods;
use raftgrid_rpc::status::status;
use raftgrid_state_machine::views::{self, KvBudget, KvRange, KvRangeError};

use super::answers::{EMPTY_KEY, TIMED_OUT, header, range_failure, refuse};
use super::calls::{Waiting, check_leader, view, when_free, with_leader};
use crate::context::Context;
use crate::failure::Answer;
use crate::limits;
use crate::resources::budget::Charge;
use crate::serving::router::Router;
use crate::shared::Core;
use crate::transfers::values;

/// A range is never forwarded, because a message between replicas is too small for its response.
pub(super) fn register(router: Router) -> Router {
    router.local_charged(&methods::ETCD_RANGE, range)
}

async fn range(
    core: Arc<Core>,
    context: Context,
    request: RangeRequest,
) -> Answer<(RangeResponse, Option<Charge>)> {
    check_leader(&core, &context)?;
    if request.key.is_empty() {
        return Err(refuse(EMPTY_KEY));
    }
    let waiting = Waiting::of(&context, &request);
    with_leader(&core, &context, || when_free(&core, waiting, || read(&core, waiting, &request)))
        .await
}

async fn read(
    core: &Arc<Core>,
    waiting: Waiting<'_>,
    request: &RangeRequest,
) -> Answer<(RangeResponse, Option<Charge>)> {
    for _ in 0..limits::VALUE_READS_MAX {
        let (found, charge) =
            find(core, waiting, &view(core, request.serializable).await?, request).await?;
        let mut response = RangeResponse {
            more: found.more,
            count: found.count as i64,
            ..RangeResponse::default()
        };
        response.set_header(header(core, found.revision));
        if let Some(kvs) = with_values(core, waiting, found.rows, request.keys_only).await? {
            response.set_kvs(kvs.into());
            return Ok((response, charge));
        }
    }
    Err(refuse(TIMED_OUT))
}

/// Returns `None` if an out-of-line value was deleted while it was read.
async fn with_values(
    core: &Arc<Core>,
    waiting: Waiting<'_>,
    mut rows: Vec<KvRow>,
    keys_only: bool,
) -> Answer<Option<Vec<KeyValue>>> {
    if keys_only {
        rows.iter_mut().for_each(|row| {
            row.value = Vec::new();
            row.artifact_id = 0;
        });
    }
    let missing: Vec<usize> = (0..rows.len()).filter(|at| rows[*at].artifact_id != 0).collect();
    for part in missing.chunks(limits::RANGE_FETCHES_MAX) {
        let fetches: Vec<_> = part.iter().map(|at| fetch(core, waiting, &rows[*at])).collect();
        for (at, value) in part.iter().zip(try_join_all(fetches).await?) {
            let Some(value) = value else { return Ok(None) };
            rows[*at].value = value;
        }
    }
    Ok(Some(rows.into_iter().map(views::key_value).collect()))
}

async fn fetch(core: &Arc<Core>, waiting: Waiting<'_>, row: &KvRow) -> Answer<Option<Vec<u8>>> {
    when_free(core, waiting, || async { values::read_value(core, &mut row.clone()).await }).await
}

/// Returns the only row of a range with the limit 1, and the store's revision.
pub(super) async fn find_first(
    core: &Core,
    view: &ReadView,
    request: &RangeRequest,
) -> Answer<(Option<KvRow>, u64)> {
    let (mut found, _) =
        when_free(core, Waiting::SMALL, || find(core, Waiting::SMALL, view, request)).await?;
    Ok((found.rows.pop(), found.revision))
}

/// Reads a short range on this thread, and a long one on a thread for scans. Each thread charges
/// what it has read before it reads more.
async fn find(
    core: &Core,
    waiting: Waiting<'_>,
    view: &ReadView,
    request: &RangeRequest,
) -> Answer<(KvRange, Option<Charge>)> {
    let reading = |rows, bytes, reserved: Option<Charge>| {
        let tables = view.rows.clone();
        let request = request.clone();
        let counts = core.etcd.counts.clone();
        let budget = core.etcd.range_bytes.of(waiting.group);
        move || -> Answer<Option<(KvRange, Option<Charge>)>> {
            let found = match counts.read(&*tables, &request, KvBudget { rows, bytes }) {
                Err(KvRangeError::TooLarge) => return Ok(None),
                found => found.map_err(range_failure)?,
            };
            let charge = match (reserved, found.bytes()) {
                (Some(reserved), bytes) => Some(reserved.reduced_to(bytes)),
                (None, 0..=limits::SMALL_RANGE_BYTES_MAX) => None,
                (None, bytes) => Some(budget.charge(bytes, false)?),
            };
            Ok(Some((found, charge)))
        }
    };
    if let Some(short) = reading(limits::SHORT_RANGE_ROWS, limits::RANGE_BYTES_MAX, None)()? {
        return Ok(short);
    }
    if let Some(long) =
        core.etcd.scans.run(reading(usize::MAX, limits::RANGE_BYTES_MAX, None)).await??
    {
        return Ok(long);
    }
    let most = limits::HUGE_RANGE_BYTES_MAX;
    let reserved =
        when_free(core, waiting, || async { core.etcd.huge_range_bytes.charge(most, false) })
            .await?;
    core.etcd.scans.run(reading(usize::MAX, most, Some(reserved))).await??.ok_or_else(|| {
        let why = format!("the range has more than {most} bytes; read it in pages, with a limit");
        status(RpcStatusCode::RESOURCE_EXHAUSTED, why).into()
    })
}
