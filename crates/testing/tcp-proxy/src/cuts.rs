//! Cuts connections after a number of bytes.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::proxy::{Direction, Faults, Proxy};

/// A [`Proxy`] on a free port that counts and limits the bytes of one direction.
pub struct CuttingProxy {
    proxy: Proxy,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    connections: AtomicUsize,
    bytes: AtomicU64,
}

impl CuttingProxy {
    /// Cuts the n-th connection after `cuts[n]` bytes to the server, and later ones never. With
    /// `for_ever`, the last number applies to all later connections.
    pub fn to(server: &str, cuts: &[u64], for_ever: bool) -> Self {
        Self::start(server, cuts.to_vec(), for_ever, Direction::Up)
    }

    /// Like `to`, but counts the bytes from the server.
    pub fn back_from(server: &str, cuts: &[u64]) -> Self {
        Self::start(server, cuts.to_vec(), false, Direction::Down)
    }

    fn start(server: &str, cuts: Vec<u64>, for_ever: bool, direction: Direction) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let later = cuts.last().copied().filter(|_| for_ever).unwrap_or(u64::MAX);
        let counts = Arc::new(Counts::default());
        let shared = counts.clone();
        let proxy = Proxy::start(listener, server, move |_| {
            let number = shared.connections.fetch_add(1, Ordering::SeqCst);
            let after_bytes = cuts.get(number).copied().unwrap_or(later);
            Cut { direction, after_bytes, counts: shared.clone() }
        });
        Self { proxy: proxy.expect("a thread can start"), counts }
    }

    pub fn address(&self) -> String {
        self.proxy.address()
    }

    /// Includes those that have ended.
    pub fn connections(&self) -> usize {
        self.counts.connections.load(Ordering::SeqCst)
    }

    /// Counts only the direction of the cuts.
    pub fn forwarded_bytes(&self) -> u64 {
        self.counts.bytes.load(Ordering::SeqCst)
    }
}

struct Cut {
    direction: Direction,
    after_bytes: u64,
    counts: Arc<Counts>,
}

impl Faults for Cut {
    fn bytes_max(&self, direction: Direction) -> u64 {
        if direction == self.direction { self.after_bytes } else { u64::MAX }
    }

    fn on_forwarded(&self, direction: Direction, bytes: u64) {
        if direction == self.direction {
            self.counts.bytes.fetch_add(bytes, Ordering::SeqCst);
        }
    }
}
