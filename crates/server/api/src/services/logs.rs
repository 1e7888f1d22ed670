//! AppendLog and StreamLogs.
//!
//! A log is on the replicas to which its worker has sent it. So a reader looks here first, then on
//! the other members. Chunks of the newest attempt that continue at the reader's offset win.

use raftgrid_proto::limits::LOG_APPEND_BYTES_MAX;
use std::sync::Arc;

use grpcio::RpcStatusCode;
use protobuf::Message;
use raftgrid_proto::v1::*;
use raftgrid_replica::ports::ReadView;
use raftgrid_rpc::status::{failure, status};

use crate::calls::{find, read, sleep};
use crate::context::Context;
use crate::failure::{Answer, Failure, not_found};
use crate::resources::log_files::{LogPart, LogStoreError};
use crate::serving::forward;
use crate::serving::forward::Dispatch;
use crate::serving::router::Router;
use crate::serving::streams::Outgoing;
use crate::shared::Core;
use crate::validation::validate;
use crate::{limits, views};

/// The path under which members read each other's logs. Not a public method.
const LOG_PATH: &str = "raftgrid/log";

/// NodeService/AppendLog. Served by the replica that is called.
pub(crate) async fn append(
    core: Arc<Core>,
    _: Context,
    mut request: AppendLogRequest,
) -> Answer<AppendLogResponse> {
    validate::name("task_id", request.get_task_id())?;
    validate::size("data", request.get_data().len(), LOG_APPEND_BYTES_MAX)?;
    let logs = core.logs.clone();
    let task_id = request.take_task_id();
    let data = request.take_data();
    let epoch = request.get_lease_epoch();
    let offset = request.get_offset();
    let next = run_blocking(&core, move || logs.append(&task_id, epoch, offset, &data)).await?;
    let mut response = AppendLogResponse::new();
    response.set_next_offset(next.map_err(|error| match error {
        LogStoreError::Stale { .. } => failure(
            RpcStatusCode::FAILED_PRECONDITION,
            FailureReason::REASON_STALE_LEASE,
            error.to_string(),
        ),
        LogStoreError::Io(_) => status(RpcStatusCode::INTERNAL, error.to_string()),
    })?);
    Ok(response)
}

/// Lets other members read the logs of this replica.
pub(crate) fn register_peer_reads(mut router: Router) -> Router {
    let core = router.core.clone();
    let dispatch: Dispatch = Arc::new(move |_, request| {
        let core = core.clone();
        Box::pin(async move {
            let request = StreamLogsRequest::parse_from_bytes(&request).map_err(|error| {
                status(RpcStatusCode::INVALID_ARGUMENT, format!("request: {error}"))
            })?;
            let part = read_local(&core, request.get_task_id(), request.get_offset())
                .await
                .map_err(|failure| core.status_of(failure))?;
            let chunk = part.map(to_chunk).unwrap_or_default();
            chunk
                .write_to_bytes()
                .map_err(|error| status(RpcStatusCode::INTERNAL, error.to_string()))
        })
    });
    router.forwardable.insert(LOG_PATH, dispatch);
    router
}

fn to_chunk(part: LogPart) -> LogChunk {
    let mut chunk = LogChunk::new();
    chunk.set_lease_epoch(part.epoch);
    chunk.set_offset(part.offset);
    chunk.set_data(part.data);
    chunk.set_truncated(part.truncated);
    chunk
}

async fn read_local(core: &Arc<Core>, task_id: &str, offset: u64) -> Answer<Option<LogPart>> {
    let logs = core.logs.clone();
    let task_id = task_id.to_owned();
    let part = run_blocking(core, move || logs.read(&task_id, offset, limits::LOG_CHUNK_BYTES_MAX))
        .await?;
    part.map_err(|error| {
        Failure::Status(status(RpcStatusCode::INTERNAL, format!("failed to read the log: {error}")))
    })
}

async fn run_blocking<T: Send + 'static>(
    core: &Arc<Core>,
    job: impl FnOnce() -> T + Send + 'static,
) -> Answer<T> {
    let _permit = core.log_calls.admit()?;
    core.data_pool.run(job).await
}

/// A reader's position in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cursor {
    /// 0 until the reader has found a log.
    epoch: u64,
    offset: u64,
}

/// How a chunk relates to a reader's position.
#[derive(Debug, PartialEq, Eq)]
enum Relation {
    /// The reader continues with these bytes.
    Next,
    /// It belongs to a newer attempt, which the reader must read from its start.
    NewerAttempt,
    /// It has nothing new.
    Nothing,
}

impl Cursor {
    fn relation(&self, chunk: &LogChunk) -> Relation {
        match chunk.get_lease_epoch() {
            0 => Relation::Nothing,
            epoch if epoch > self.epoch && self.epoch != 0 => Relation::NewerAttempt,
            epoch
                if epoch < self.epoch
                    || chunk.get_data().is_empty()
                    || chunk.get_offset() < self.offset =>
            {
                Relation::Nothing
            }
            _ => Relation::Next,
        }
    }
}

/// TaskService/StreamLogs.
pub(crate) async fn stream(
    core: Arc<Core>,
    context: Context,
    request: StreamLogsRequest,
    mut sink: Outgoing<LogChunk>,
) -> (Outgoing<LogChunk>, Answer<()>) {
    let answer = follow(&core, &context, &request, &mut sink).await;
    (sink, answer)
}

async fn follow(
    core: &Arc<Core>,
    context: &Context,
    request: &StreamLogsRequest,
    sink: &mut Outgoing<LogChunk>,
) -> Answer<()> {
    let task_id = request.get_task_id();
    validate::name("task_id", task_id)?;
    let _permit = core.watches.admit()?;
    let mut cursor = Cursor { epoch: 0, offset: request.get_offset() };
    // Without a leader, this replica still serves the log that it has.
    let caught_up = find(core, |view| task_in(view, context, task_id)).await.map(drop);
    let missing = || caught_up.clone().err().unwrap_or_else(|| not_found("task", task_id));
    if request.get_attempt() != 0 {
        let row = visible_task(core, context, task_id).await?.ok_or_else(missing)?;
        if request.get_attempt() != row.get_task().get_attempt() {
            let saved = SavedLog::of_attempt(&row, request.get_attempt())?;
            return saved.send(core, &cursor, sink).await;
        }
        cursor.epoch = row.get_task().get_lease_epoch();
    }
    let first_epoch = cursor.epoch;
    let follows = request.get_follow();
    let mut ended = false;
    loop {
        let from = cursor.offset;
        if let Some(found) = next_visible_chunk(core, context, task_id, &mut cursor).await? {
            if request.get_attempt() != 0 && found.get_lease_epoch() != first_epoch {
                return Ok(());
            }
            if from == 0 && found.get_offset() > 0 {
                // No replica has the beginning any more, but the worker may have saved the log.
                cursor.epoch = found.get_lease_epoch();
                if let Some(saved) = saved_log(core, context, task_id, &cursor, follows).await? {
                    return saved.send(core, &cursor, sink).await;
                }
            }
            cursor = Cursor {
                epoch: found.get_lease_epoch(),
                offset: found.get_offset() + found.get_data().len() as u64,
            };
            sink.send(found).await?;
            continue;
        }
        if ended {
            return Ok(());
        }
        if let Some(saved) = saved_log(core, context, task_id, &cursor, follows).await? {
            // No reachable replica has more, and the log that the worker saved stays as long as its
            // artifact.
            return saved.send(core, &cursor, sink).await;
        }
        let row = visible_task(core, context, task_id).await?;
        if !follows && cursor.epoch != 0 {
            return Ok(());
        }
        match row {
            None if cursor.epoch == 0 => return Err(missing()),
            // The worker sends the end of the log after its report, so look once more.
            Some(row) if !views::is_task_finished(row.get_task().get_status()) => {}
            None | Some(_) => ended = true,
        }
        if !follows {
            return Ok(());
        }
        sleep(core, limits::LOG_FOLLOW_PAUSE).await;
        sink.check_open().await?;
    }
}

async fn visible_task(core: &Core, context: &Context, task_id: &str) -> Answer<Option<TaskRow>> {
    task_in(&read(core, Consistency::LOCAL).await?, context, task_id)
}

/// Returns `None` also if another group has taken the id.
fn task_in(view: &ReadView, context: &Context, task_id: &str) -> Answer<Option<TaskRow>> {
    Ok(views::task_row(&*view.rows, task_id)?.filter(|row| context.sees(&row.get_task().principal)))
}

/// Like `next_chunk`. A log outlives its task, and another group can take the id. So a caller that
/// sees one group gets only the attempts that the row of its task names.
async fn next_visible_chunk(
    core: &Arc<Core>,
    context: &Context,
    task_id: &str,
    cursor: &mut Cursor,
) -> Answer<Option<LogChunk>> {
    let mut moved = *cursor;
    let chunk = next_chunk(core, context, task_id, &mut moved).await?;
    if context.group().is_some() {
        let row = visible_task(core, context, task_id).await?.unwrap_or_default();
        if moved.epoch == 0
            || ![row.get_task().lease_epoch, row.get_last_report().epoch].contains(&moved.epoch)
        {
            return Ok(None);
        }
    }
    *cursor = moved;
    Ok(chunk)
}

/// Returns the saved log of the attempt that the reader is at. For a reader that follows, returns
/// `None` until the task has finished.
async fn saved_log(
    core: &Arc<Core>,
    context: &Context,
    task_id: &str,
    cursor: &Cursor,
    follow: bool,
) -> Answer<Option<SavedLog>> {
    let Some(row) = visible_task(core, context, task_id).await? else { return Ok(None) };
    let finished = views::is_task_finished(row.get_task().get_status());
    let Some(saved) = SavedLog::find(&row, cursor).filter(|_| finished || !follow) else {
        return Ok(None);
    };
    let view = read(core, Consistency::LOCAL).await?;
    let Some(info) = views::artifact(&*view.rows, &saved.artifact)? else { return Ok(None) };
    // If the worker shortened the log, its offsets differ from the reader's. Then it can only be
    // read from the start.
    let complete = info.get_total_bytes() <= limits::SAVED_LOG_COMPLETE_BYTES_MAX;
    let continues = cursor.offset < info.get_total_bytes() && (complete || cursor.offset == 0);
    Ok(continues.then_some(saved))
}

/// The log of a finished attempt, which its worker saved as an artifact.
struct SavedLog {
    artifact: String,
    epoch: u64,
}

impl SavedLog {
    /// Returns `None` if no log was saved, or if the reader is at another attempt.
    fn find(row: &TaskRow, cursor: &Cursor) -> Option<Self> {
        let artifact = row.get_task().get_log_artifact();
        let epoch = row.get_last_report().get_epoch();
        let same = cursor.epoch == 0 || cursor.epoch == epoch;
        (!artifact.is_empty() && same).then(|| Self { artifact: artifact.to_owned(), epoch })
    }

    /// Returns the log of an earlier attempt, or NOT_FOUND with the reason. Its epoch is unknown.
    fn of_attempt(row: &TaskRow, attempt: u32) -> Answer<Self> {
        let task = row.get_task();
        let why = match row.get_attempts().iter().find(|record| record.attempt == attempt) {
            Some(record) if !record.log_artifact.is_empty() => {
                return Ok(Self { artifact: record.log_artifact.clone(), epoch: 0 });
            }
            Some(record) => format!("node {} stored none ({})", record.node_id, record.reason),
            None if attempt > task.attempt => format!("the newest attempt is {}", task.attempt),
            None => "it is no longer kept".to_owned(),
        };
        let text = format!("attempt {attempt} of task {} has no log: {why}", task.task_id);
        Err(Failure::Status(status(RpcStatusCode::NOT_FOUND, text)))
    }

    /// Sends the log from the reader's offset on.
    async fn send(
        self,
        core: &Arc<Core>,
        cursor: &Cursor,
        sink: &mut Outgoing<LogChunk>,
    ) -> Answer<()> {
        let _permit = core.downloads.admit()?;
        let bytes = core.ports.bytes.clone();
        let artifact = self.artifact;
        let mut download = core.data_pool.run(move || bytes.open_artifact(&artifact)).await??;
        let total = download.total_bytes();
        let mut at = cursor.offset.min(total);
        while at < total {
            let (returned, data) = core
                .data_pool
                .run(move || {
                    let mut data = vec![
                        0;
                        limits::LOG_CHUNK_BYTES_MAX
                            .min(usize::try_from(total - at).unwrap_or(usize::MAX))
                    ];
                    let read = download.read_at(at, &mut data);
                    read.map(|count| {
                        data.truncate(count);
                        (download, data)
                    })
                })
                .await??;
            download = returned;
            if data.is_empty() {
                break;
            }
            let part = LogPart { epoch: self.epoch, offset: at, data, truncated: false };
            at += part.data.len() as u64;
            sink.send(to_chunk(part)).await?;
        }
        Ok(())
    }
}

/// Returns the bytes that continue at the cursor, from here or from another member. Moves the
/// cursor to a newer attempt if there is one.
async fn next_chunk(
    core: &Arc<Core>,
    context: &Context,
    task_id: &str,
    cursor: &mut Cursor,
) -> Answer<Option<LogChunk>> {
    // A newer attempt restarts the search, which happens at most once because attempts are far
    // apart.
    for _ in 0..2 {
        let mut best: Option<LogChunk> = None;
        let mut newest = cursor.epoch;
        let here = read_local(core, task_id, cursor.offset).await?.map(to_chunk);
        if let Some(found) = here {
            newest = newest.max(found.get_lease_epoch());
            if cursor.epoch != 0
                && cursor.relation(&found) == Relation::Next
                && !found.get_truncated()
            {
                return Ok(Some(found));
            }
            best = Some(found);
        }
        for found in read_from_members(core, context, task_id, cursor.offset).await {
            newest = newest.max(found.get_lease_epoch());
            let better = |best: &LogChunk| {
                found.get_lease_epoch() > best.get_lease_epoch()
                    || (found.get_lease_epoch() == best.get_lease_epoch()
                        && !found.get_data().is_empty()
                        && (best.get_data().is_empty() || found.get_offset() < best.get_offset()))
            };
            if best.as_ref().is_none_or(better) {
                best = Some(found);
            }
        }
        if cursor.epoch == 0 {
            cursor.epoch = newest;
        }
        match best.map(|found| (cursor.relation(&found), found)) {
            Some((Relation::Next, found)) => return Ok(Some(found)),
            Some((Relation::NewerAttempt, found)) => {
                *cursor = Cursor { epoch: found.get_lease_epoch(), offset: 0 }
            }
            Some((Relation::Nothing, _)) | None => return Ok(None),
        }
    }
    Ok(None)
}

/// Returns the chunks of the other members. Ignores members that don't answer.
async fn read_from_members(
    core: &Arc<Core>,
    context: &Context,
    task_id: &str,
    offset: u64,
) -> Vec<LogChunk> {
    let request = StreamLogsRequest { task_id: task_id.to_owned(), offset, ..Default::default() };
    let Ok(encoded) = request.write_to_bytes() else { return Vec::new() };
    let members = core.ports.cluster.members();
    let others =
        members.get_members().iter().map(Member::get_node_id).filter(|node| *node != core.node_id);
    let calls = others.map(|node| forward::to_node(core, context, node, LOG_PATH, encoded.clone()));
    let answers = futures::future::join_all(calls).await;
    answers
        .into_iter()
        .flatten()
        .filter_map(|answer| LogChunk::parse_from_bytes(&answer).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(epoch: u64, offset: u64, data: &[u8]) -> LogChunk {
        LogChunk { lease_epoch: epoch, offset, data: data.to_vec(), ..LogChunk::default() }
    }

    #[test]
    fn a_saved_log_belongs_to_the_attempt_that_reported_last() {
        let mut row = TaskRow::new();
        row.mut_last_report().set_epoch(5);
        let at = |epoch| Cursor { epoch, offset: 3 };
        assert!(SavedLog::find(&row, &at(5)).is_none(), "no log was saved");
        row.mut_task().set_log_artifact("77".to_owned());
        assert_eq!(
            SavedLog::find(&row, &at(5)).map(|saved| (saved.artifact, saved.epoch)),
            Some(("77".to_owned(), 5))
        );
        assert!(SavedLog::find(&row, &at(0)).is_some(), "the reader has found no log yet");
        assert!(SavedLog::find(&row, &at(6)).is_none() && SavedLog::find(&row, &at(4)).is_none());
    }

    #[test]
    fn a_reader_takes_the_chunks_that_continue_its_log() {
        let cursor = Cursor { epoch: 5, offset: 10 };
        assert_eq!(cursor.relation(&chunk(5, 10, b"x")), Relation::Next);
        assert_eq!(
            cursor.relation(&chunk(5, 12, b"x")),
            Relation::Next,
            "no replica has the bytes in between"
        );
        assert_eq!(
            cursor.relation(&chunk(5, 3, b"x")),
            Relation::Nothing,
            "the other replica is behind"
        );
        assert_eq!(cursor.relation(&chunk(5, 10, b"")), Relation::Nothing);
        assert_eq!(cursor.relation(&chunk(4, 10, b"x")), Relation::Nothing, "an older attempt");
        assert_eq!(cursor.relation(&chunk(6, 0, b"")), Relation::NewerAttempt);
        assert_eq!(
            cursor.relation(&chunk(0, 0, b"")),
            Relation::Nothing,
            "the other replica has no log"
        );
        assert_eq!(Cursor::default().relation(&chunk(5, 0, b"x")), Relation::Next);
    }
}
