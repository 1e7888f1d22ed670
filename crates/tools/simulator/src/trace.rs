//! The trace of a run: one line per event, and a hash of all events. Both depend only on the seed.

use std::collections::VecDeque;
use std::fmt::Write as _;

use crate::limits::TRACE_TAIL_LINES;
use crate::rng::mix;

/// Receives the lines of the trace.
pub type Sink = Box<dyn FnMut(&str)>;

pub struct Trace {
    hash: u64,
    events: u64,
    sink: Option<Sink>,
    tail: VecDeque<(u64, &'static str, [u64; 4])>,
}

impl Trace {
    /// Creates an empty trace. If there is a `sink`, it gets each event as a line.
    pub fn new(sink: Option<Sink>) -> Self {
        Self { hash: 0, events: 0, sink, tail: VecDeque::new() }
    }

    /// Records an event: its virtual time in microseconds, its name and its numbers.
    pub fn note(&mut self, at_us: u64, what: &'static str, figures: [u64; 4]) {
        self.events += 1;
        let mut hash = mix(self.hash ^ at_us);
        for byte in what.bytes() {
            hash = hash.wrapping_mul(0x0100_0000_01B3) ^ u64::from(byte);
        }
        for figure in figures {
            hash = mix(hash.wrapping_add(figure).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        }
        self.hash = hash;
        if self.tail.len() == TRACE_TAIL_LINES {
            self.tail.pop_front();
        }
        self.tail.push_back((at_us, what, figures));
        if let Some(sink) = &mut self.sink {
            sink(&line(at_us, what, figures));
        }
    }

    /// Returns a hash of all events so far.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the number of events so far.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// Returns the last lines.
    pub fn tail(&self) -> String {
        self.tail.iter().map(|(at, what, figures)| line(*at, what, *figures) + "\n").collect()
    }
}

fn line(at_us: u64, what: &str, figures: [u64; 4]) -> String {
    let mut line = format!("{:>5}.{:06} {what:<10}", at_us / 1_000_000, at_us % 1_000_000);
    for figure in figures {
        // Writing to a string can't fail.
        let _ = if figure > 1 << 40 {
            write!(line, " {figure:016x}")
        } else {
            write!(line, " {figure}")
        };
    }
    line
}
