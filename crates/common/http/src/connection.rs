//! How long a connection stays open.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::limits;

/// The address of each kept connection of a port.
pub(crate) type Permits = Arc<Mutex<Vec<IpAddr>>>;

/// A connection ends at its deadline. Unless it is kept, it also ends if too many newer ones
/// arrive.
pub struct Connection {
    pub peer: SocketAddr,
    pub local: SocketAddr,
    /// The SHA-256 of the certificate that the client has proved in the handshake.
    pub certificate: OnceLock<[u8; 32]>,
    deadline: Mutex<Instant>,
    permits: Permits,
    kept: AtomicBool,
}

impl Connection {
    pub(crate) fn new(peer: SocketAddr, local: SocketAddr, permits: Permits) -> Self {
        let canonical =
            |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        let deadline = Mutex::new(Instant::now() + limits::CONNECTION_TIMEOUT);
        Self {
            peer: canonical(peer),
            local: canonical(local),
            certificate: OnceLock::new(),
            deadline,
            permits,
            kept: AtomicBool::new(false),
        }
    }

    /// Protects the connection from newer ones. Returns false if too many are kept. An
    /// unauthenticated client must not be able to prolong a kept connection.
    pub fn keep(&self) -> bool {
        let mut permits = self.permits.lock();
        let own = permits.iter().filter(|address| **address == self.peer.ip()).count();
        if !self.is_kept()
            && permits.len() < limits::KEPT_CONNECTIONS_MAX
            && own < limits::KEPT_PER_ADDRESS_MAX
        {
            permits.push(self.peer.ip());
            self.kept.store(true, Ordering::Relaxed);
        }
        self.is_kept()
    }

    /// Undoes `keep`.
    pub(crate) fn release(&self) {
        let mut permits = self.permits.lock();
        let was_kept = self.kept.swap(false, Ordering::Relaxed);
        if let Some(at) = permits.iter().position(|address| was_kept && *address == self.peer.ip())
        {
            permits.swap_remove(at);
        }
    }

    /// Moves the deadline to `time` from now.
    pub fn allow(&self, time: Duration) {
        *self.deadline.lock() = Instant::now() + time;
    }

    pub(crate) fn is_kept(&self) -> bool {
        self.kept.load(Ordering::Relaxed)
    }

    pub(crate) async fn expired(&self) {
        while self.deadline() > Instant::now() {
            sleep_until(self.deadline()).await;
        }
    }

    fn deadline(&self) -> Instant {
        *self.deadline.lock()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.release();
    }
}

/// Returns the position of the oldest connection of the address that has the most. `peers` begins
/// with the oldest.
pub(crate) fn first_to_close(peers: &[IpAddr]) -> Option<usize> {
    let count = |at: &usize| peers.iter().filter(|peer| **peer == peers[*at]).count();
    // Of several maxima, `max_by_key` returns the last.
    (0..peers.len()).rev().max_by_key(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, number])
    }

    #[test]
    fn an_address_keeps_at_most_half_of_the_connections() {
        let permits = Permits::default();
        let connect = |number: u8| {
            let peer = SocketAddr::new(address(number), 1);
            Connection::new(peer, peer, permits.clone())
        };
        let fill = |number: u8| -> Vec<Connection> {
            (0..limits::KEPT_CONNECTIONS_MAX)
                .map(|_| connect(number))
                .filter(Connection::keep)
                .collect()
        };
        let first = fill(1);
        let second = fill(2);
        assert_eq!([first.len(), second.len()], [limits::KEPT_PER_ADDRESS_MAX; 2]);
        assert!(!connect(3).keep());
        second[0].release();
        assert!(connect(3).keep());
        drop(first);
        assert_eq!(fill(3).len(), limits::KEPT_PER_ADDRESS_MAX);
    }

    #[test]
    fn a_flood_from_one_address_closes_only_its_own_connections() {
        assert_eq!(first_to_close(&[1, 2, 3, 2].map(address)), Some(1));
        assert_eq!(first_to_close(&[1, 2, 3].map(address)), Some(0));
    }
}
