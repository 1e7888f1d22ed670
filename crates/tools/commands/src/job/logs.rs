//! `gridctl job logs`: the output of all tasks of a job, line by line.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raftgrid_client::Client;
use raftgrid_proto::task_types;
use raftgrid_proto::v1::{ListTasksRequest, Task};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Output, line};
use serde_json::json;

use super::rounds::is_idle;
use crate::context::Context;
use crate::task::task_table;

/// Logs that are read at the same time. A replica limits the number of its watches.
const READERS_MAX: usize = 32;
/// Time between two requests for new tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn run(
    context: &Context,
    client: &Client,
    name: &str,
    follow: bool,
    tail: Option<usize>,
) -> Result<()> {
    let mut readers: BTreeMap<String, JoinHandle<Result<()>>> = BTreeMap::new();
    loop {
        // Ask for the job before its tasks, so that no task is missing when the job has ended.
        let answer = client.get_job(name)?;
        for task in tasks_of(client, name)?.iter().filter(|task| has_run(task)) {
            let id = task.get_task_id().to_owned();
            if readers.contains_key(&id) {
                continue;
            }
            while readers.values().filter(|reader| !reader.is_finished()).count() >= READERS_MAX {
                thread::sleep(POLL_INTERVAL / 10);
            }
            readers.insert(id.clone(), start(client.clone(), context.output, id, follow, tail)?);
        }
        if !follow || answer.get_job().get_phase().is_over() || is_idle(&answer) {
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
    if readers.is_empty() {
        context
            .output
            .note(format_args!("no task of job {name} has run (gridctl job describe {name})"));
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
    task: String,
    follow: bool,
    tail: Option<usize>,
) -> Result<JoinHandle<Result<()>>> {
    let thread = thread::Builder::new()
        .name("logs".to_owned())
        .spawn(move || read(&client, output, &task, follow, tail));
    thread.map_err(|error| {
        Failure::new(format!("failed to start a thread: {error}"), "again with more memory")
    })
}

fn has_run(task: &Task) -> bool {
    task.get_attempt() > 0
}

fn read(
    client: &Client,
    output: Output,
    task: &str,
    follow: bool,
    tail: Option<usize>,
) -> Result<()> {
    let mut lines = Lines::default();
    let print = |text: &str| match output {
        Output::Json => line(json!({"task": task, "line": text})),
        Output::Table => line(format_args!("{task} | {text}")),
    };
    let last = RefCell::new(VecDeque::new());
    let take = |text: &str| {
        let (Some(count), mut last) = (tail, last.borrow_mut()) else { return print(text) };
        last.push_back(text.to_owned());
        if last.len() > count {
            last.pop_front();
        }
    };
    client.stream_logs(task, None, 0, follow, &mut |chunk| lines.add(chunk.get_data(), &take))?;
    lines.end(&take);
    last.take().iter().for_each(|text| print(text));
    Ok(())
}

/// Cuts chunks into lines.
#[derive(Default)]
struct Lines {
    /// A line without its end, which is in a later chunk.
    rest: Vec<u8>,
}

impl Lines {
    fn add(&mut self, data: &[u8], print: &dyn Fn(&str)) {
        for piece in data.split_inclusive(|byte| *byte == b'\n') {
            self.rest.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                self.end(print);
            }
        }
    }

    /// Prints the incomplete line, if there is one.
    fn end(&mut self, print: &dyn Fn(&str)) {
        if !self.rest.is_empty() {
            print(String::from_utf8_lossy(&self.rest).trim_end_matches(['\r', '\n']));
            self.rest.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_whole_however_the_log_was_cut() {
        let printed = RefCell::new(Vec::new());
        let print = |text: &str| printed.borrow_mut().push(text.to_owned());
        let mut lines = Lines::default();
        for chunk in ["on", "e\ntwo\n", "\nthr", "ee"] {
            lines.add(chunk.as_bytes(), &print);
        }
        lines.end(&print);
        assert_eq!(*printed.borrow(), ["one", "two", "", "three"]);
    }
}
