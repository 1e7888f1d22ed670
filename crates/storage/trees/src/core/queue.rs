//! Decides which chunk travels next between this process and the replicas.
//!
//! Each direction has a window of chunks, which adapts to the link. So memory is bounded, a fast
//! link stays full, and no stream on a slow link is silent for long.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::{AVOIDED_MS, QUICK_CHUNK_MS, SLOW_CHUNK_MS, WINDOW_FIRST, WINDOW_MAX};

/// The most urgent comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// A round waits for it, and it hardly uses the link. So it needs no place in the window.
    SmallState,
    /// A program or a person waits for it.
    Restore,
    Outputs,
    Checkpoints,
    States,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Up,
    Down,
}

/// A chunk's place in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    priority: Priority,
    number: u64,
    direction: Direction,
}

#[derive(Debug)]
struct Lane {
    window: usize,
    waiting: BTreeSet<Ticket>,
    /// With the time of their start.
    running: BTreeMap<Ticket, u64>,
}

impl Default for Lane {
    fn default() -> Self {
        Self { window: WINDOW_FIRST, waiting: BTreeSet::new(), running: BTreeMap::new() }
    }
}

/// All times are monotonic milliseconds.
#[derive(Debug, Default)]
pub struct Queue {
    lanes: [Lane; 2],
    tickets: u64,
    /// Until when each address is avoided.
    avoided: BTreeMap<String, u64>,
    /// The addresses of the replicas that the leader doesn't hear.
    pub silent: Vec<String>,
}

impl Queue {
    pub fn add(&mut self, direction: Direction, priority: Priority) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket { priority, number: self.tickets, direction };
        self.lanes[direction as usize].waiting.insert(ticket);
        ticket
    }

    /// Starts the chunk if it is its turn. Returns whether it runs.
    pub fn start(&mut self, ticket: Ticket, now_ms: u64) -> bool {
        let lane = &mut self.lanes[ticket.direction as usize];
        // A state stands still during a sync, and must not keep the others waiting.
        let is_in_the_way = |other: &&Ticket| {
            other.priority != Priority::States || ticket.priority == other.priority
        };
        let busy = lane.running.keys().filter(is_in_the_way).count();
        let has_turn = lane.waiting.first() == Some(&ticket) && busy < lane.window;
        if (has_turn || ticket.priority == Priority::SmallState) && lane.waiting.remove(&ticket) {
            lane.running.insert(ticket, now_ms);
        }
        lane.running.contains_key(&ticket)
    }

    /// Removes a chunk, whether it has started or not.
    pub fn finish(&mut self, ticket: Ticket, now_ms: u64) {
        let lane = &mut self.lanes[ticket.direction as usize];
        lane.waiting.remove(&ticket);
        let Some(started_ms) = lane.running.remove(&ticket) else { return };
        match now_ms.saturating_sub(started_ms) {
            _ if ticket.priority == Priority::SmallState => {}
            ..QUICK_CHUNK_MS => lane.window = WINDOW_MAX.min(lane.window + 1),
            SLOW_CHUNK_MS.. => lane.window = lane.window.div_ceil(2),
            _ => {}
        }
    }

    /// Notes that a replica took or gave no fragment.
    pub fn avoid(&mut self, address: &str, now_ms: u64) {
        self.avoided.retain(|_, until_ms| *until_ms > now_ms);
        self.avoided.insert(address.to_owned(), now_ms + AVOIDED_MS);
    }

    /// Call it when no replica answers. The fault then isn't that of single ones.
    pub fn avoid_none(&mut self) {
        self.avoided.clear();
    }

    pub fn is_reachable(&self, address: &str, now_ms: u64) -> bool {
        !address.is_empty() && self.avoided.get(address).is_none_or(|until_ms| *until_ms <= now_ms)
    }
}
