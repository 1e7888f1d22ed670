//! Workers of `raftgrid-bench life --serve`: Python processes that run `raftgrid.serve`. Each
//! prints how many of its reports were acknowledged.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Instant;

use futures::StreamExt;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::executor::block_on;
use raftgrid_terminal::failure::{Failure, Result};

use crate::limits::CALL_TIMEOUT;

/// Serves a function that does nothing and prints how many of its reports were acknowledged. argv:
/// endpoints, name, directory, slots.
const SCRIPT: &str = r#"
import sys, threading, time
from raftgrid import serve

class Counting(serve.Server):
    ended = 0
    def _report_answered(self, attempt, answer):
        super()._report_answered(attempt, answer)
        Counting.ended += answer.status == 0

def tell():
    while True:
        print(Counting.ended, flush=True)
        time.sleep(0.005)

threading.Thread(target=tell, daemon=True).start()
serve.Server = Counting
serve.run({"noop": lambda data: None}, endpoints=sys.argv[1], node_id=sys.argv[2], directory=sys.argv[3], slots=int(sys.argv[4]))
"#;

/// Running workers. They are killed when the value is dropped.
pub(crate) struct PythonWorkers {
    children: Vec<Child>,
    /// Calls that have ended since the last message.
    pub(crate) ended: UnboundedReceiver<u64>,
}

impl PythonWorkers {
    /// Starts `count` workers, each with `slots` slots.
    pub(crate) fn start(
        python: &Path,
        folder: &Path,
        address: &str,
        count: usize,
        slots: u64,
    ) -> Result<Self> {
        let (counts, ended) = unbounded();
        let mut workers = Self { children: Vec::new(), ended };
        for at in 0..count {
            let mut child = Command::new(python)
                .args(["-c", SCRIPT, address, &format!("calls-{at}")])
                .arg(folder.join(format!("calls-{at}")))
                .arg(slots.to_string())
                .current_dir(folder)
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .map_err(|error| failed(&error.to_string()))?;
            let output = child.stdout.take();
            workers.children.push(child);
            let Some(output) = output else { return Err(failed("no output")) };
            let mut lines = BufReader::new(output);
            let counts = counts.clone();
            // A process that can't import raftgrid prints nothing.
            let first = total(&mut lines).ok_or_else(|| failed("it ended at once"))?;
            thread::spawn(move || forward_counts(lines, first, &counts));
        }
        Ok(workers)
    }

    /// Waits until `open` more calls have ended.
    pub(crate) fn settle(&mut self, open: u64) -> Result<()> {
        let mut ended = 0;
        let until = Instant::now() + CALL_TIMEOUT;
        while ended < open && Instant::now() < until {
            ended += block_on(self.ended.next()).ok_or_else(|| failed("it ended"))?;
        }
        if ended != open {
            return Err(failed(&format!("{ended} calls ended of {open} that were open")));
        }
        Ok(())
    }
}

fn failed(cause: &str) -> Failure {
    Failure::new(format!("a Python worker does not start: {cause}"), "--serve .venv/bin/python")
}

fn total(lines: &mut impl BufRead) -> Option<u64> {
    let mut line = String::new();
    lines.read_line(&mut line).ok()?;
    line.trim().parse().ok()
}

/// Sends how many calls have ended since the previous line.
fn forward_counts(mut lines: impl BufRead, mut before: u64, counts: &UnboundedSender<u64>) {
    while let Some(now) = total(&mut lines) {
        // If the receiver is gone, the benchmark is over.
        if counts.unbounded_send(now.saturating_sub(before)).is_err() {
            return;
        }
        before = now;
    }
}

impl Drop for PythonWorkers {
    fn drop(&mut self) {
        for child in &mut self.children {
            // Fails if it has ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
