//! WriteLog and StreamLogs. Logs are in the replicated state, so each replica serves all of them.

use std::sync::Arc;
use std::time::Instant;

use grpcio::RpcStatusCode;
use protobuf::Message;
use raftgrid_proto::limits::LOG_WRITE_BYTES_MAX;
use raftgrid_proto::v1::{
    Command_oneof_kind, Consistency, LogChunk, LogExtent, LogPieceRow, LogTail, StreamLogsRequest,
    TaskRow, WriteLog, WriteLogRequest,
};
use raftgrid_replica::ports::{CallError, ReadView};
use raftgrid_rpc::status::status;
use raftgrid_state_machine::keys::log_sequence;
use raftgrid_state_machine::views::{log_piece_before, log_piece_from};

use crate::calls::{propose, read, sleep};
use crate::context::Context;
use crate::failure::{Answer, Failure, not_found};
use crate::serving::streams::Outgoing;
use crate::shared::Core;
use crate::validation::validate;
use crate::{limits, views};

pub(crate) async fn write(
    core: Arc<Core>,
    context: Context,
    request: WriteLogRequest,
) -> Answer<LogExtent> {
    validate::name("task_id", &request.task_id)?;
    validate::size("write.data", request.get_write().data.len(), LOG_WRITE_BYTES_MAX)?;
    let command = WriteLog {
        task_id: request.task_id,
        epoch: request.lease_epoch,
        write: request.write,
        ..WriteLog::default()
    };
    let reply = propose(&core, &context, "", Command_oneof_kind::write_log(command)).await?;
    let corrupt = |error| CallError::Internal(format!("the reply does not decode: {error}"));
    Ok(LogExtent::parse_from_bytes(&reply.data).map_err(corrupt)?)
}

pub(crate) async fn stream(
    core: Arc<Core>,
    context: Context,
    request: StreamLogsRequest,
    mut sink: Outgoing<LogChunk>,
) -> (Outgoing<LogChunk>, Answer<()>) {
    let answer = async {
        validate::name("task_id", &request.task_id)?;
        let _permit = core.watches.admit()?;
        let mut reader = Reader::open(&core, &context, &request).await?;
        if let Some(tail) = request.tail.as_ref() {
            reader.seek_tail(tail).await?;
        }
        if request.has_tail() && request.get_tail().lines == 0 {
            // The client needs a position from which it can continue on another replica.
            sink.send(reader.chunk()).await?;
        }
        reader.send_all(request.follow, &mut sink).await
    }
    .await;
    (sink, answer)
}

/// A position in the logs of one task.
struct Reader<'a> {
    core: &'a Core,
    view: ReadView,
    /// The task's row in `view`.
    task: TaskRow,
    attempt: u32,
    offset: u64,
    /// Whether it continues with later attempts.
    goes_on: bool,
}

impl<'a> Reader<'a> {
    async fn open(core: &'a Core, context: &Context, request: &StreamLogsRequest) -> Answer<Self> {
        let view = read(core, Consistency::LINEARIZABLE).await?;
        let task = views::task_row(&*view.rows, &request.task_id)?
            .filter(|row| context.sees(&row.get_task().principal))
            .ok_or_else(|| not_found("task", &request.task_id))?;
        let newest = task.get_task().attempt;
        let goes_on = request.later_attempts || (request.attempt == 0 && request.follow);
        if request.attempt > newest && !goes_on {
            let StreamLogsRequest { attempt, task_id, .. } = request;
            let why = format!("task {task_id} has no attempt {attempt}; the newest is {newest}");
            return Err(Failure::Status(status(RpcStatusCode::NOT_FOUND, why)));
        }
        let attempt = if request.attempt == 0 { newest.max(1) } else { request.attempt };
        Ok(Self { core, view, task, attempt, offset: request.offset, goes_on })
    }

    fn chunk(&self) -> LogChunk {
        LogChunk { attempt: self.attempt, offset: self.offset, ..LogChunk::default() }
    }

    /// Moves to the first of the last lines.
    async fn seek_tail(&mut self, tail: &LogTail) -> Answer<()> {
        let first_attempt = self.attempt;
        if self.goes_on {
            self.attempt = self.task.get_task().attempt.max(first_attempt);
        }
        let mut search = TailSearch::new(tail);
        let mut before = u64::MAX;
        loop {
            match log_piece_before(&*self.view.rows, &self.task, self.attempt, before)? {
                Some(piece) => {
                    let data = self.load(&piece).await?;
                    if let Some(start) = search.find_start(&data, before == u64::MAX) {
                        self.offset = piece.offset + start as u64;
                        return Ok(());
                    }
                    before = piece.offset;
                }
                None if search.pass_start(before == u64::MAX) || self.attempt == first_attempt => {
                    self.offset = 0;
                    return Ok(());
                }
                None => {
                    self.attempt -= 1;
                    before = u64::MAX;
                }
            }
        }
    }

    async fn send_all(&mut self, follows: bool, sink: &mut Outgoing<LogChunk>) -> Answer<()> {
        let mut confirmed = Instant::now();
        loop {
            let rows = &*self.view.rows;
            if let Some(piece) = log_piece_from(rows, &self.task, self.attempt, self.offset)? {
                self.send(&piece, sink).await?;
            } else if self.goes_on && self.attempt < self.task.get_task().attempt {
                self.attempt += 1;
                self.offset = 0;
            } else if follows && self.may_grow() {
                sleep(self.core, limits::LOG_FOLLOW_PAUSE).await;
                sink.check_open().await?;
                if !self.refresh(&mut confirmed).await? {
                    return Ok(());
                }
            } else {
                return Ok(());
            }
        }
    }

    /// Only an open lease can write to a log.
    fn may_grow(&self) -> bool {
        let task = self.task.get_task();
        let is_open = self.attempt == task.attempt && self.task.open_epoch != 0;
        is_open || (self.goes_on && !views::is_task_finished(task.get_status()))
    }

    /// Reads newer rows, and returns whether they still have the task. From time to time it asks
    /// the leader, so that the client leaves a replica that is cut off.
    async fn refresh(&mut self, confirmed: &mut Instant) -> Answer<bool> {
        let mut consistency = Consistency::LOCAL;
        if confirmed.elapsed() >= limits::LOG_CONFIRM_INTERVAL {
            consistency = Consistency::LINEARIZABLE;
            *confirmed = Instant::now();
        }
        self.view = read(self.core, consistency).await?;
        let row = views::task_row(&*self.view.rows, &self.task.get_task().task_id)?;
        // A task of another group may have taken the id.
        let Some(row) = row.filter(|row| log_sequence(row) == log_sequence(&self.task)) else {
            return Ok(false);
        };
        self.task = row;
        Ok(true)
    }

    /// Sends the part of the piece that follows the position, and moves to its end.
    async fn send(&mut self, piece: &LogPieceRow, sink: &mut Outgoing<LogChunk>) -> Answer<()> {
        let data = self.load(piece).await?;
        let known = usize::try_from(self.offset.saturating_sub(piece.offset)).unwrap_or(usize::MAX);
        for part in data.get(known..).unwrap_or_default().chunks(limits::LOG_CHUNK_BYTES_MAX) {
            let truncated = self.offset < piece.offset;
            self.offset = self.offset.max(piece.offset);
            let lease_epoch = piece.lease_epoch;
            sink.send(LogChunk { data: part.to_vec(), truncated, lease_epoch, ..self.chunk() })
                .await?;
            self.offset += part.len() as u64;
        }
        let end = piece.offset + piece.bytes;
        if self.offset < end {
            self.offset = end;
            sink.send(LogChunk { truncated: true, ..self.chunk() }).await?;
        }
        Ok(())
    }

    /// Returns the bytes of a piece, or none if its artifact was deleted.
    async fn load(&self, piece: &LogPieceRow) -> Answer<Vec<u8>> {
        if piece.artifact_id == 0 {
            return Ok(piece.data.clone());
        }
        let _permit = self.core.downloads.admit()?;
        let bytes = self.core.ports.bytes.clone();
        let artifact = piece.artifact_id.to_string();
        let length = piece.bytes.min(raftgrid_proto::limits::LOG_PIECE_BYTES_MAX) as usize;
        let download = move || {
            let mut data = vec![0; length];
            let count = bytes.open_artifact(&artifact)?.read_at(0, &mut data)?;
            data.truncate(count);
            Ok(data)
        };
        match self.core.data_pool.run(download).await? {
            Err(CallError::NotFound(_)) => Ok(Vec::new()),
            loaded => Ok(loaded?),
        }
    }
}

/// Counts lines and bytes from the end of a log, while its pieces are read backwards.
struct TailSearch {
    lines_left: u64,
    bytes_left: u64,
}

impl TailSearch {
    fn new(tail: &LogTail) -> Self {
        let bytes_left = if tail.bytes_max == 0 { u64::MAX } else { tail.bytes_max };
        Self { lines_left: tail.lines, bytes_left }
    }

    /// Returns where the tail begins, if that is in this piece.
    fn find_start(&mut self, piece: &[u8], is_end_of_attempt: bool) -> Option<usize> {
        for at in (1..=piece.len()).rev() {
            // No line begins after the last byte of an attempt.
            if piece[at - 1] == b'\n' && !(is_end_of_attempt && at == piece.len()) {
                self.lines_left = self.lines_left.saturating_sub(1);
            }
            if self.lines_left == 0 || self.bytes_left == 0 {
                return Some(at);
            }
            self.bytes_left -= 1;
        }
        None
    }

    /// Counts the first line of an attempt. Returns whether the tail begins there.
    fn pass_start(&mut self, is_empty: bool) -> bool {
        self.lines_left = self.lines_left.saturating_sub(u64::from(!is_empty));
        self.lines_left == 0
    }
}
