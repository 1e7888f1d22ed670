//! KvService: replicated keys. Legacy clients know the service as `Example`, with Add, Get, Stat
//! and Watch. Each write becomes a transaction (`KvWrite`).
//!
//! A watch sends the key's value, and then each change in order. It skips only changes that were
//! deleted from the history before the client read them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use grpcio::RpcStatusCode;
use raftgrid_proto::limits::SESSION_VALUE_BYTES_MAX;
use raftgrid_proto::v1::*;
use raftgrid_replica::ports::{CallError, ReadView};
use raftgrid_rpc::methods;
use raftgrid_rpc::status::status;
use raftgrid_state_machine::{
    KvWrite, NEWEST_KEY_BYTES_MAX, Position, Rows, RowsError, views, watched,
};
use serde_json::json;

use crate::calls::{propose_unchecked, read, read_at, wait_for_change};
use crate::context::Context;
use crate::failure::{Answer, accepted, invalid};
use crate::limits;
use crate::serving::router::Router;
use crate::serving::streams::Outgoing;
use crate::shared::Core;
use crate::transfers::values;
use crate::validation::validate;

pub(crate) fn register(router: Router) -> Router {
    router
        .unary(&methods::KV_ADD, add)
        .unary(&methods::KV_GET, get)
        .unary(&methods::KV_STAT, stat)
        .unary(&methods::KV_COMPARE_AND_SET, compare_and_set)
        .unary(&methods::KV_DELETE, delete)
        .unary(&methods::KV_LIST, list)
        .server_streaming(&methods::KV_WATCH, watch)
}

/// Checks a key before anything is proposed. The state machine has the same rules.
pub(super) fn check_key(key: &str) -> Answer<()> {
    if key.is_empty() {
        return Err(invalid("key", "must not be empty"));
    }
    if key.chars().any(char::is_control) {
        return Err(invalid("key", "must not contain control characters"));
    }
    Ok(())
}

/// Checks the fields that all writes have, and returns the writer if they name one.
fn check_write(
    key: &str,
    request_id: &str,
    (task_id, epoch): (&str, u64),
    job_id: &str,
) -> Answer<Option<KvWriter>> {
    check_key(key)?;
    validate::size("key", key.len(), NEWEST_KEY_BYTES_MAX)?;
    validate::optional_name("request_id", request_id)?;
    validate::optional_name("task_id", task_id)?;
    validate::optional_name("job_id", job_id)?;
    let writer = KvWriter {
        task_id: task_id.to_owned(),
        epoch,
        job_id: job_id.to_owned(),
        ..KvWriter::default()
    };
    Ok((!task_id.is_empty() || !job_id.is_empty()).then_some(writer))
}

/// Proposes a write. Fails if it is refused, but not if the key has another revision.
async fn propose(
    core: &Arc<Core>,
    context: &Context,
    request_id: &str,
    write: KvWrite,
) -> Answer<CommandReply> {
    let artifact_id = write.stored.as_ref().map(|value| value.artifact_id);
    let reply = propose_unchecked(core, context, request_id, write.into_kind()).await?;
    // After a retry, the key has the artifact of the first try.
    if let Some(unused) =
        artifact_id.filter(|_| reply.outcome != Outcome::OK || !KvWrite::took_effect(&reply))
    {
        values::discard(core, unused).await;
    }
    accepted(reply)
}

async fn add(core: Arc<Core>, context: Context, request: AddRequest) -> Answer<AddResponse> {
    let (request_id, mut write) = put_command(request)?;
    values::store(&core, &context, "val", &mut write).await?;
    Ok(put_response(&propose(&core, &context, &request_id, write).await?))
}

/// Returns the request id and the write, with the value inline.
pub(crate) fn put_command(request: AddRequest) -> Answer<(String, KvWrite)> {
    let AddRequest { key, val, data, request_id, task_id, lease_epoch, job_id, .. } = request;
    let writer = check_write(&key, &request_id, (&task_id, lease_epoch), &job_id)?;
    if !val.is_empty() && !data.is_empty() {
        return Err(invalid("data", "must be empty if `val` is set"));
    }
    let value = if val.is_empty() { data } else { val.into_bytes() };
    Ok((request_id, KvWrite { writer, ..KvWrite::put(key, value) }))
}

pub(crate) fn put_response(reply: &CommandReply) -> AddResponse {
    let commit_index = Position::from(reply.position).index();
    AddResponse { commit_index, revision: reply.number, ..AddResponse::default() }
}

async fn get(core: Arc<Core>, _: Context, request: GetRequest) -> Answer<GetResponse> {
    check_key(request.get_key())?;
    let fresh =
        if request.get_linearizable() { Consistency::LINEARIZABLE } else { Consistency::LOCAL };
    let (view, row) = values::read_key(&core, request.get_key(), || read(&core, fresh)).await?;
    let mut response =
        GetResponse { read_at_index: Position::from(view.position).index(), ..Default::default() };
    if let Some(row) = row {
        response.set_found(true);
        response.set_revision(row.get_revision());
        response.set_value(values::as_text(&row));
        response.set_data(row.value);
    }
    Ok(response)
}

/// Answers a get of a session from `view`.
pub(super) fn get_small(view: &ReadView, request: &GetRequest) -> Answer<GetResponse> {
    let response =
        GetResponse { read_at_index: Position::from(view.position).index(), ..Default::default() };
    let Some(row) = views::kv(&*view.rows, request.get_key())? else { return Ok(response) };
    if row.artifact_id != 0 || row.value.len() > SESSION_VALUE_BYTES_MAX {
        let why = format!(
            "key: its value has more than {SESSION_VALUE_BYTES_MAX} bytes; call KvService.Get"
        );
        return Err(status(RpcStatusCode::OUT_OF_RANGE, why).into());
    }
    Ok(GetResponse { found: true, revision: row.revision, data: row.value, ..response })
}

async fn stat(core: Arc<Core>, context: Context, _: StatRequest) -> Answer<StatResponse> {
    let view = read(&core, Consistency::LOCAL).await?;
    let count = views::kv_state(&*view.rows)?;
    let leader = core.ports.cluster.leader();
    // The counters cover the keys of all groups.
    let shown = |number: u64| context.group().is_none().then_some(number);
    let stats = json!({
        "keys": shown(count.get_rows()),
        "bytes": shown(count.get_bytes()),
        "applied_index": Position::from(view.position).index(),
        "node_id": core.node_id,
        "leader": leader.get_address(),
    });
    Ok(StatResponse { stats: stats.to_string(), ..Default::default() })
}

async fn compare_and_set(
    core: Arc<Core>,
    context: Context,
    request: CompareAndSetRequest,
) -> Answer<CompareAndSetResponse> {
    let CompareAndSetRequest {
        key, data, expected, request_id, task_id, lease_epoch, job_id, ..
    } = request;
    let writer = check_write(&key, &request_id, (&task_id, lease_epoch), &job_id)?;
    let mut write =
        KvWrite { expected: Some(expected), writer, ..KvWrite::put(key.as_str(), data.as_slice()) };
    values::store(&core, &context, "data", &mut write).await?;
    let reply = propose(&core, &context, &request_id, write).await?;
    let swapped = KvWrite::took_effect(&reply);
    let now = if swapped {
        Some((reply.number, data))
    } else {
        // The caller gets the current value, which may be newer than the one that didn't match.
        let (_, row) = values::read_key(&core, &key, || read_at(&core, reply.position)).await?;
        row.map(|row| (row.revision, row.value))
    };
    let found = now.is_some();
    let (revision, data) = now.unwrap_or_default();
    Ok(CompareAndSetResponse { swapped, found, data, revision, ..CompareAndSetResponse::default() })
}

async fn delete(
    core: Arc<Core>,
    context: Context,
    request: DeleteRequest,
) -> Answer<DeleteResponse> {
    let DeleteRequest { key, expected, request_id, task_id, lease_epoch, .. } = request;
    let writer = check_write(&key, &request_id, (&task_id, lease_epoch), "")?;
    let write = KvWrite {
        expected: (expected != 0).then_some(expected),
        writer,
        ..KvWrite::delete(key.as_str())
    };
    let reply = propose(&core, &context, &request_id, write).await?;
    let mut response =
        DeleteResponse { deleted: KvWrite::took_effect(&reply), ..DeleteResponse::default() };
    if !response.deleted && expected != 0 {
        // As above, the revision may be newer than the one that didn't match.
        let view = read_at(&core, reply.position).await?;
        response.revision = views::kv(&*view.rows, &key)?.map_or(0, |row| row.revision);
    }
    Ok(response)
}

async fn list(core: Arc<Core>, context: Context, request: ListRequest) -> Answer<ListResponse> {
    let limit = validate::page(request.get_limit());
    if request.wait_ms > 0 {
        wait_for_newer_key(&core, &context, &request, limit).await?;
    }
    for _ in 0..limits::VALUE_READS_MAX {
        let view = read(&core, Consistency::LINEARIZABLE).await?;
        let prefix = request.get_prefix();
        let token = request.get_page_token();
        let with_data = request.get_with_data();
        let mut page =
            views::list_kv(&*view.rows, context.group(), prefix, token, limit, with_data)?;
        if with_data && !fetch_values(&core, &mut page).await? {
            continue;
        }
        let response = ListResponse {
            keys: page.keys.into(),
            next_page_token: page.next_page_token,
            ..Default::default()
        };
        return Ok(response);
    }
    let why = format!(
        "the keys with prefix {:?} change faster than they can be read",
        request.get_prefix()
    );
    Err(CallError::Unavailable(why).into())
}

/// Returns at once if the page has a key after the request's revision, and else at the next change.
async fn wait_for_newer_key(
    core: &Arc<Core>,
    context: &Context,
    request: &ListRequest,
    limit: usize,
) -> Answer<()> {
    let _permit = core.watches.admit()?;
    let ListRequest { prefix, page_token, after_revision, wait_ms, .. } = request;
    let view = read(core, Consistency::LOCAL).await?;
    let page = views::list_kv(&*view.rows, context.group(), prefix, page_token, limit, false)?;
    if page.keys.iter().all(|key| key.revision <= *after_revision) {
        let time = Duration::from_millis((*wait_ms).into()).min(limits::KV_LIST_WAIT_MAX);
        wait_for_change(core, view.position, Some(watched::kv(prefix)), time).await;
    }
    Ok(())
}

/// Fetches the out-of-line values of a page. Returns false if one of them was overwritten in
/// between.
async fn fetch_values(core: &Arc<Core>, page: &mut views::KvPage) -> Answer<bool> {
    for (key, artifact_id) in
        page.keys.iter_mut().zip(&page.out_of_line).filter(|(_, artifact_id)| **artifact_id != 0)
    {
        let mut row =
            KvRow { key: key.get_key().into(), artifact_id: *artifact_id, ..KvRow::default() };
        match values::read_value(core, &mut row).await? {
            Some(value) => key.set_data(value),
            None => return Ok(false),
        }
    }
    Ok(true)
}

async fn watch(
    core: Arc<Core>,
    _: Context,
    request: WatchRequest,
    mut sink: Outgoing<WatchResponse>,
) -> (Outgoing<WatchResponse>, Answer<()>) {
    let answer = watch_key(&core, &request, &mut sink).await;
    (sink, answer)
}

/// What the client of a watch knows: the changes up to a revision and up to a log position, and
/// whether the key existed then. Legacy clients name only the position, others only the revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Known {
    revision: u64,
    position: u64,
    exists: bool,
}

impl Known {
    fn from_request(request: &WatchRequest) -> Self {
        // A client that resumes may have missed that the key was deleted.
        match (request.get_from_revision(), request.get_min_index()) {
            (0, 0) => Self::default(),
            // Assume that the client has seen all commands of the entry.
            (0, index) => {
                let position = Position::new(index.min((1 << 48) - 1), 0xffff).get();
                Self { revision: 0, position, exists: true }
            }
            (revision, _) => Self { revision, position: 0, exists: true },
        }
    }

    /// Advances to the next change that the client doesn't know, and returns the key's new version
    /// (`None`: it was deleted). `rows` are those at `position`.
    fn advance(
        &mut self,
        rows: &dyn Rows,
        position: u64,
        key: &[u8],
    ) -> Result<Option<Option<KvRow>>, RowsError> {
        let state = views::kv_state(rows)?;
        if position < self.position || state.revision < self.revision {
            // This replica is behind the client.
            return Ok(None);
        }
        let newest = views::kv_bytes(rows, key)?;
        let exists = newest.is_some();
        let change = match newest {
            _ if self.revision >= state.swept.max(1) => {
                views::kv_change_after(rows, key, self.revision)?
            }
            Some(row) if row.revision > self.revision && row.position > self.position => {
                Some((row.revision, Some(row)))
            }
            None if self.exists => Some((state.revision, None)),
            Some(_) | None => None,
        };
        let Some((revision, row)) = change else {
            self.revision = state.revision;
            self.exists = exists;
            return Ok(None);
        };
        let position = match &row {
            Some(row) => row.position,
            // A deletion has no position. It must not get one after the key's next version.
            None if views::kv_change_after(rows, key, revision)?.is_some() => self.position,
            None => position,
        };
        *self = Self { revision, position, exists: row.is_some() };
        Ok(Some(row))
    }
}

/// Returns the message for the change that led to `known`. `None`: its value is gone.
async fn change_message(
    core: &Arc<Core>,
    known: Known,
    row: Option<KvRow>,
) -> Answer<Option<WatchResponse>> {
    let mut message = WatchResponse {
        revision: known.revision,
        deleted: row.is_none(),
        ..WatchResponse::default()
    };
    message.set_current_index(Position::from(known.position).index());
    if let Some(mut row) = row {
        message.set_value(values::as_text(&row));
        let Some(value) = values::read_value(core, &mut row).await? else { return Ok(None) };
        message.set_data(value);
    }
    Ok(Some(message))
}

async fn watch_key(
    core: &Arc<Core>,
    request: &WatchRequest,
    sink: &mut Outgoing<WatchResponse>,
) -> Answer<()> {
    check_key(request.get_key())?;
    let _permit = core.watches.admit()?;
    let deadline = match u64::try_from(request.get_timeout_seconds()) {
        Err(_) => return Err(invalid("timeout_seconds", "must not be negative")),
        Ok(0) => None,
        Ok(seconds) => {
            Some(Instant::now() + Duration::from_secs(seconds.min(limits::KV_WATCH_SECONDS_MAX)))
        }
    };
    let mut known = Known::from_request(request);
    loop {
        let view = read(core, Consistency::LOCAL).await?;
        while let Some(row) =
            known.advance(&*view.rows, view.position, request.get_key().as_bytes())?
        {
            if let Some(message) = change_message(core, known, row).await? {
                sink.send(message).await?;
            }
        }
        let left = deadline.map_or(limits::WATCH_IDLE, |deadline| {
            deadline.saturating_duration_since(Instant::now())
        });
        if left.is_zero() {
            return Ok(());
        }
        let watched = Some(watched::kv(request.get_key()));
        wait_for_change(core, view.position, watched, left.min(limits::WATCH_IDLE)).await;
        sink.check_open().await?;
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_state_machine::{MemRows, apply, command, encode_batch};

    use self::KeyChange::{Delete, Put};
    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum KeyChange {
        Put(u8),
        Delete,
    }

    #[derive(Clone, Default)]
    struct Store {
        rows: MemRows,
        index: u64,
    }

    impl Store {
        fn run(&mut self, kinds: impl IntoIterator<Item = Command_oneof_kind>) {
            self.index += 1;
            let payload = encode_batch(1, kinds.into_iter().map(command).collect());
            let applied = apply(&self.rows, self.index, &[payload]).expect("it applies");
            self.rows.write(&applied.changes);
        }

        /// Applies the changes to the key in one entry.
        fn entry(&mut self, changes: &[KeyChange]) {
            self.run(changes.iter().map(|change| match change {
                Put(value) => KvWrite::put("k", [*value]).into_kind(),
                Delete => KvWrite::delete("k").into_kind(),
            }));
        }

        /// Returns what a watch sends.
        fn changes(&self, known: &mut Known) -> Vec<KeyChange> {
            let next = || {
                known
                    .advance(&self.rows, Position::new(self.index, 0xffff).get(), b"k")
                    .expect("memory")
            };
            std::iter::from_fn(next)
                .map(|row| row.map_or(Delete, |row| Put(row.value[0])))
                .collect()
        }
    }

    #[test]
    fn a_watch_sends_the_value_and_then_each_change_once() {
        let mut store = Store::default();
        let mut first = Known::default();
        assert_eq!(store.changes(&mut first), [], "it never existed");
        store.entry(&[Put(1), Delete]);
        store.entry(&[Put(2), Put(3)]);
        let mut second = Known::default();
        assert_eq!(store.changes(&mut first), [Put(1), Delete, Put(2), Put(3)]);
        assert_eq!(store.changes(&mut second), [Put(3)], "a new watch begins with the value");
        let later = [Delete, Put(4), Delete];
        store.entry(&later);
        assert_eq!(store.changes(&mut first), later);
        assert_eq!(store.changes(&mut second), later);
        assert_eq!(store.changes(&mut first), []);
    }

    #[test]
    fn a_resumed_watch_gets_newer_changes_and_ignores_a_replica_that_is_behind() {
        let behind = Store::default();
        let mut store = Store::default();
        store.entry(&[Put(1)]);
        for request in [
            WatchRequest { min_index: 1, ..WatchRequest::default() },
            WatchRequest { from_revision: 2, ..WatchRequest::default() },
        ] {
            let mut known = Known::from_request(&request);
            let mut store = store.clone();
            assert_eq!(behind.changes(&mut known), [], "this replica has not applied the key yet");
            assert_eq!(store.changes(&mut known), [], "the client has it");
            store.entry(&[Put(2), Delete]);
            assert_eq!(store.changes(&mut known), [Put(2), Delete]);
        }
    }

    #[test]
    fn a_watch_that_needs_deleted_history_gets_the_newest_state() {
        for newest in [Put(3), Delete] {
            let mut store = Store::default();
            let mut known = Known::default();
            store.entry(&[Put(1)]);
            assert_eq!(store.changes(&mut known), [Put(1)]);
            store.entry(&[Put(2), newest]);
            let compact = KvCompact { revision: 4, ..KvCompact::default() };
            store.run([
                Command_oneof_kind::kv_compact(compact),
                Command_oneof_kind::kv_sweep(KvSweep::new()),
            ]);
            assert_eq!(store.changes(&mut known), [newest]);
        }
    }
}
