//! Outgoing calls of clients and workers, and the choice of the replica that they call.

use crate::calls::Request;
use crate::limits::EPOCH_MS;
use crate::rng::Rng;

/// A call that the network is to deliver.
#[derive(Debug)]
pub struct OutgoingCall {
    /// Id of the replica that is called.
    pub node: u64,
    /// Number of the call. The answer carries the same number.
    pub number: u64,
    pub request: Request,
}

/// Chooses the replica to call: the leader if it is known, otherwise a random replica.
#[derive(Clone, Copy, Debug, Default)]
pub struct Target(u64);

impl Target {
    /// Returns the replica to call next. Picks one of `nodes` if the last one isn't in the list.
    pub fn node(&mut self, nodes: &[u64], rng: &mut Rng) -> u64 {
        if !nodes.contains(&self.0) {
            self.0 = rng.pick(nodes).copied().unwrap_or(0);
        }
        self.0
    }

    /// Sets the leader that a replica named. `Some(0)` (the replica knows none) and `None` (no
    /// answer) clear it, so the next call goes to a random replica.
    pub fn set_leader(&mut self, leader: Option<u64>) {
        self.0 = leader.unwrap_or(0);
    }
}

/// Returns a UUIDv7 with the virtual time.
pub fn request_id(now_us: u64, rng: &mut Rng) -> String {
    let ms = EPOCH_MS + now_us / 1_000;
    let high = rng.next();
    let low = rng.next();
    format!(
        "{:08x}-{:04x}-7{:03x}-{:04x}-{:012x}",
        ms >> 16,
        ms & 0xFFFF,
        high & 0xFFF,
        0x8000 | (high >> 16 & 0x3FFF),
        low >> 16
    )
}
