//! `gridctl job logs`: the output of all tasks of a job, line by line.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raftgrid_client::{Client, ClientError};
use raftgrid_proto::logs::gap_line;
use raftgrid_proto::task_types;
use raftgrid_proto::v1::{ListTasksRequest, LogChunk, LogTail, StreamLogsRequest, Task};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Output, raw};
use serde_json::json;
use structopt::StructOpt;

use super::rounds::is_idle;
use crate::context::Context;
use crate::task::task_table;

/// Logs that are read at the same time. A replica limits the number of its watches.
const READERS_MAX: usize = 32;
/// Time between two requests for new tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

// Which lines `logs` prints. A doc comment would replace the help of the command.
#[derive(Clone, Copy, Debug, Default, StructOpt)]
pub struct Choice {
    /// Begin with the last N lines of each task
    #[structopt(long, value_name = "N")]
    pub tail: Option<u64>,
    /// Print only the task with this rank, from 0: a machine of a gang, or a trainer
    #[structopt(long, value_name = "N")]
    pub rank: Option<u32>,
    /// Print only this attempt of each task, from 1 [default: all]
    #[structopt(long, value_name = "N")]
    pub attempt: Option<NonZeroU32>,
}

impl Choice {
    fn has(self, task: &Task) -> bool {
        task.attempt >= self.attempt.map_or(1, NonZeroU32::get)
            && self.rank.is_none_or(|rank| rank_of(task) == Some(rank))
    }

    fn request(self, task_id: String, follow: bool) -> StreamLogsRequest {
        StreamLogsRequest {
            task_id,
            follow,
            attempt: self.attempt.map_or(1, NonZeroU32::get),
            later_attempts: self.attempt.is_none(),
            tail: self.tail.map(|lines| LogTail { lines, ..LogTail::default() }).into(),
            ..StreamLogsRequest::default()
        }
    }

    fn describe(self) -> String {
        let rank = self.rank.map(|rank| format!(" with rank {rank}"));
        let attempt = self.attempt.map(|attempt| format!(" in attempt {attempt}"));
        format!("{}{}", rank.unwrap_or_default(), attempt.unwrap_or_default())
    }
}

/// Returns the newest rank of a gang's member, or else the number at the end of the task's id.
fn rank_of(task: &Task) -> Option<u32> {
    let number = || task.task_id.rsplit(['-', '/']).next()?.parse().ok();
    task.gang_place.as_ref().map(|place| place.rank).or_else(number)
}

pub(crate) fn run(
    context: &Context,
    client: &Client,
    name: &str,
    follow: bool,
    choice: Choice,
) -> Result<()> {
    let mut readers: BTreeMap<String, JoinHandle<Result<()>>> = BTreeMap::new();
    loop {
        // Ask for the job before its tasks, so that no task is missing when the job has ended.
        let answer = client.get_job(name)?;
        for task in tasks_of(client, name)?.iter().filter(|task| choice.has(task)) {
            let id = task.get_task_id().to_owned();
            if readers.contains_key(&id) {
                continue;
            }
            while readers.values().filter(|reader| !reader.is_finished()).count() >= READERS_MAX {
                thread::sleep(POLL_INTERVAL / 10);
            }
            let request = choice.request(id.clone(), follow);
            readers.insert(id, start(client.clone(), context.output, request)?);
        }
        if !follow || answer.get_job().get_phase().is_over() || is_idle(&answer) {
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
    if readers.is_empty() {
        let chosen = choice.describe();
        context.output.note(format_args!(
            "no task of job {name} has run{chosen} (gridctl job describe {name})"
        ));
    }
    for (id, reader) in readers {
        let panicked =
            |_| Err(Failure::new("its reader panicked", "the same command again, and report it"));
        reader
            .join()
            .unwrap_or_else(panicked)
            .map_err(|failure| failure.about(format!("log of task {id}")))?;
    }
    Ok(())
}

/// Returns the tasks of a job, and the trainers of its trainings. `get_job` has only the open tasks
/// of an array.
fn tasks_of(client: &Client, name: &str) -> Result<Vec<Task>> {
    let request = ListTasksRequest { job_id: name.to_owned(), ..ListTasksRequest::default() };
    let mut tasks = Vec::new();
    for task in task_table::list(client, request, usize::MAX)?.0 {
        // A training that hasn't started is no job yet.
        if task.get_task_type() == task_types::TRAINING
            && client.get_job(task.get_task_id()).is_ok()
        {
            tasks.extend(tasks_of(client, task.get_task_id())?);
        }
        tasks.push(task);
    }
    Ok(tasks)
}

fn start(
    client: Client,
    output: Output,
    request: StreamLogsRequest,
) -> Result<JoinHandle<Result<()>>> {
    let thread = thread::Builder::new()
        .name("logs".to_owned())
        .spawn(move || read(&client, output, request));
    thread.map_err(|error| {
        Failure::new(format!("failed to start a thread: {error}"), "again with more memory")
    })
}

fn read(client: &Client, output: Output, request: StreamLogsRequest) -> Result<()> {
    let task = request.task_id.clone();
    // One write for many lines is quick, and keeps them apart from those of other tasks.
    let print = |text: Vec<u8>| {
        let mut shown = String::with_capacity(2 * text.len());
        for line in String::from_utf8_lossy(&text).split_terminator('\n') {
            let line = line.trim_end_matches('\r');
            match output {
                Output::Json => shown.push_str(&json!({"task": task, "line": line}).to_string()),
                Output::Table => shown.extend([&task, " | ", line]),
            }
            shown.push('\n');
        }
        raw(shown.as_bytes());
    };
    let mut lines = WholeLines::default();
    client.read_logs(request, &mut |chunk| print(lines.add(chunk)))?;
    print(lines.unfinished);
    Ok(())
}

/// Prints the log of one task as it is. Returns whether it had any chunk.
pub(crate) fn print_log(
    client: &Client,
    task_id: &str,
    attempt: Option<u32>,
    follow: bool,
) -> std::result::Result<bool, ClientError> {
    let mut text = LogText::default();
    let mut has_printed = false;
    client.stream_logs(task_id, attempt, 0, follow, &mut |chunk| {
        raw(text.lead_in(chunk).as_bytes());
        raw(&chunk.data);
        has_printed = true;
    })?;
    Ok(has_printed)
}

/// Joins the chunks of a task's log, and marks its gaps.
#[derive(Default)]
struct LogText {
    attempt: u32,
    end: u64,
    is_in_line: bool,
}

impl LogText {
    /// Returns what must be printed before the data of this chunk.
    fn lead_in(&mut self, chunk: &LogChunk) -> String {
        let is_new_attempt = chunk.attempt != self.attempt;
        let mut text = String::new();
        if self.is_in_line && (is_new_attempt || chunk.truncated) {
            text.push('\n');
            self.is_in_line = false;
        }
        if chunk.truncated {
            let from = if is_new_attempt { 0 } else { self.end };
            text.push_str(&gap_line(chunk.offset.saturating_sub(from)));
        }
        self.attempt = chunk.attempt;
        self.end = chunk.offset + chunk.data.len() as u64;
        self.is_in_line = chunk.data.last().map_or(self.is_in_line, |byte| *byte != b'\n');
        text
    }
}

/// Holds a line back until its end has come.
#[derive(Default)]
struct WholeLines {
    text: LogText,
    unfinished: Vec<u8>,
}

impl WholeLines {
    /// Returns the lines that this chunk finishes.
    fn add(&mut self, chunk: &LogChunk) -> Vec<u8> {
        let new = [self.text.lead_in(chunk).as_bytes(), &chunk.data].concat();
        let Some(last_end) = new.iter().rposition(|byte| *byte == b'\n') else {
            self.unfinished.extend(new);
            return Vec::new();
        };
        let (finished, rest) = new.split_at(last_end + 1);
        [&std::mem::replace(&mut self.unfinished, rest.to_vec()), finished].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_is_cut_by_a_chunk_or_joined_across_a_gap_or_an_attempt() {
        let mut lines = WholeLines::default();
        let mut add = |attempt, offset, text: &str, truncated| {
            let chunk =
                LogChunk { attempt, offset, data: text.into(), truncated, ..LogChunk::default() };
            String::from_utf8(lines.add(&chunk)).expect("text")
        };
        assert_eq!(add(1, 0, "on", false), "");
        assert_eq!(add(1, 2, "e\n\ntw", false), "one\n\n");
        assert_eq!(add(1, 17, "ree\nfo", true), format!("tw\n{}ree\n", gap_line(10)));
        assert_eq!(add(2, 0, "again\n", false), "fo\nagain\n");
    }
}
