//! How long a connection stays open.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep_until, Instant};

use crate::limits;

/// A connection ends at its deadline. Unless it is kept, it also ends if too many newer ones arrive.
pub struct Connection {
    pub peer: SocketAddr,
    pub local: SocketAddr,
    deadline: Mutex<Instant>,
    places: Arc<Semaphore>,
    place: OnceLock<OwnedSemaphorePermit>,
}

impl Connection {
    pub(crate) fn new(peer: SocketAddr, local: SocketAddr, places: Arc<Semaphore>) -> Self {
        let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        let deadline = Mutex::new(Instant::now() + limits::CONNECTION_TIMEOUT);
        Self { peer: canonical(peer), local: canonical(local), deadline, places, place: OnceLock::new() }
    }

    /// Protects the connection from newer ones. Returns false if too many are kept. A stranger must
    /// not be able to prolong a kept connection.
    pub fn keep(&self) -> bool {
        self.is_kept() || self.places.clone().try_acquire_owned().is_ok_and(|place| self.place.set(place).is_ok())
    }

    /// Moves the deadline to `time` from now.
    pub fn allow(&self, time: Duration) {
        *self.deadline.lock() = Instant::now() + time;
    }

    pub(crate) fn is_kept(&self) -> bool {
        self.place.get().is_some()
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
