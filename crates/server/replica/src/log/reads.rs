//! Serves reads with the requested freshness.
//!
//! For a linearizable read, the leader asks a quorum, unless its read lease is valid. A follower
//! asks the leader for a read index, waits until it has applied that index, and reads its own
//! tables.
//!
//! A follower sends one request for many reads. A request serves only reads that were waiting when
//! it was sent: its index may miss what was acknowledged before a later read began.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_os::clock::Clock;
use raftgrid_raft_driver::{Index, RaftHandle, ReadError, Role, Status};

use crate::limits::{
    READ_APPLY_WAIT_MS, READ_INDEX_REQUESTS_MAX, READ_INDEX_TIMEOUT_MS, READ_WAIT_MS,
    READS_WAITING_MAX,
};
use crate::log::change_feed::ChangeFeed;
use crate::log::read_lease::ReadLease;
use crate::log::staleness::Staleness;
use crate::log::views::{Views, end_of_entry};
use crate::metrics::Metrics;
use crate::ports::{CallError, Callback, Freshness, Peers, ReadView};

#[cfg(test)]
mod tests;

/// The part of `RaftHandle` that reads use, so that tests can replace it.
pub(crate) trait RaftGroup: Send + Sync {
    fn status(&self) -> Arc<Status>;
    fn read(&self, callback: ReadCallback);
}

impl RaftGroup for RaftHandle {
    fn status(&self) -> Arc<Status> {
        RaftHandle::status(self)
    }
    fn read(&self, callback: ReadCallback) {
        RaftHandle::read(self, callback);
    }
}

type ReadCallback = Box<dyn FnOnce(Result<Index, ReadError>) + Send>;

pub(crate) struct Reads {
    pub node: u64,
    pub handle: Arc<dyn RaftGroup>,
    pub peers: Arc<dyn Peers>,
    pub views: Arc<dyn Views>,
    pub change_feed: ChangeFeed,
    pub clock: Arc<dyn Clock>,
    pub staleness: Staleness,
    /// Duration of a read lease. 0: lease reads are off, and only `keep_lease` uses a lease.
    pub lease_ms: u64,
    pub lease: Mutex<Option<ReadLease>>,
    /// Whether `keep_lease` waits for a quorum.
    pub is_renewing: AtomicBool,
    pub follower_reads: Mutex<FollowerReads>,
    pub metrics: Metrics,
}

/// Linearizable reads on a follower.
#[derive(Default)]
pub(crate) struct FollowerReads {
    waiting: Vec<PendingRead>,
    /// The number of requests to each leader. An unresponsive leader must not delay requests to the
    /// next one.
    in_flight: BTreeMap<u64, usize>,
}

struct PendingRead {
    started_us: u64,
    deadline_ms: u64,
    done: Callback<ReadView>,
}

impl Reads {
    /// Implements `ports::Reads::read`.
    pub(crate) fn read(self: &Arc<Self>, freshness: Freshness, done: Callback<ReadView>) {
        self.change_feed.note_read();
        match freshness {
            Freshness::Local => {
                self.metrics.local_reads.inc();
                done(Ok(self.view_now(self.staleness.age_ms(self.clock.boottime_ms()))));
            }
            Freshness::Linearizable if self.handle.status().role == Role::Leader => {
                self.read_with_quorum(done)
            }
            Freshness::Linearizable => self.read_with_leader(done),
            Freshness::Lease => self.read_with_lease(done),
        }
    }

    /// Asks a quorum for a read index and waits until this replica has applied it. Fails with
    /// `NotLeader` on a follower.
    pub(crate) fn read_index(&self, done: Callback<u64>) {
        self.handle.read(Box::new(move |index| done(index.map_err(read_failed))));
    }

    /// Implements `ports::Cluster::keep_read_lease`.
    pub(crate) fn keep_lease(self: &Arc<Self>, term: u64) -> bool {
        let before = self.handle.status();
        if before.role != Role::Leader || before.term != term {
            return false;
        }
        let started_ms = self.clock.boottime_ms();
        let is_fresh = self.has_lease(&before, started_ms + self.granted_ms(&before) / 2);
        let is_valid = is_fresh || self.has_lease(&before, started_ms);
        if !is_fresh && !self.is_renewing.swap(true, Ordering::AcqRel) {
            let this = self.clone();
            self.renew_lease(
                before,
                started_ms,
                Box::new(move |_| this.is_renewing.store(false, Ordering::Release)),
            );
        }
        is_valid
    }

    /// Returns the number of reads that wait for the next request to the leader.
    pub(crate) fn waiting(&self) -> usize {
        self.follower_reads.lock().waiting.len()
    }

    fn view_now(&self, age_ms: u64) -> ReadView {
        let (rows, position) = self.views.view();
        ReadView { rows, position, age_ms }
    }

    fn read_with_quorum(self: &Arc<Self>, done: Callback<ReadView>) {
        let this = self.clone();
        let started_us = self.clock.monotonic_us();
        self.read_index(Box::new(move |index| {
            this.metrics.quorum_reads.record(&*this.clock, started_us, index.is_ok());
            done(index.map(|_| this.view_now(0)));
        }));
    }

    fn read_with_lease(self: &Arc<Self>, done: Callback<ReadView>) {
        let before = self.handle.status();
        if before.role != Role::Leader {
            return done(Err(CallError::NotLeader { leader: before.leader }));
        }
        if self.lease_ms == 0 {
            let why = "read leases are off; set raft.lease_reads on every replica, or ask for a \
                       linearizable or local read";
            return done(Err(CallError::Precondition(why.to_owned())));
        }
        // The status was read after this call began and before the rows. If another leader was
        // elected since then, its writes are concurrent with this read, which need not see them.
        let started_ms = self.clock.boottime_ms();
        if self.has_lease(&before, started_ms) {
            self.metrics.lease_reads.inc();
            return done(Ok(self.view_now(0)));
        }
        let this = self.clone();
        let started_us = self.clock.monotonic_us();
        let serve: Callback<u64> = Box::new(move |index| {
            this.metrics.quorum_reads.record(&*this.clock, started_us, index.is_ok());
            done(index.map(|_| this.view_now(0)));
        });
        self.renew_lease(before, started_ms, serve);
    }

    fn has_lease(&self, status: &Status, at_ms: u64) -> bool {
        self.lease.lock().as_ref().is_some_and(|lease| lease.is_valid(status, at_ms))
    }

    /// Returns the duration of a new lease. Another replica may have a shorter election timeout.
    fn granted_ms(&self, status: &Status) -> u64 {
        match self.lease_ms {
            0 => status.lease_max_ms,
            wanted => wanted.min(status.lease_max_ms),
        }
    }

    /// Like `read_index`, and keeps the lease that the quorum grants. It starts at `started_ms`.
    fn renew_lease(self: &Arc<Self>, before: Arc<Status>, started_ms: u64, done: Callback<u64>) {
        let this = self.clone();
        self.read_index(Box::new(move |index| {
            if index.is_ok() {
                let after = this.handle.status();
                let granted =
                    ReadLease::granted(&before, &after, started_ms, this.granted_ms(&after));
                let mut lease = this.lease.lock();
                let known = lease.take();
                *lease = match granted {
                    Some(granted) => Some(granted.newest(known)),
                    None => known,
                };
            }
            done(index);
        }));
    }

    fn read_with_leader(self: &Arc<Self>, done: Callback<ReadView>) {
        let started_us = self.clock.monotonic_us();
        let read =
            PendingRead { started_us, deadline_ms: self.clock.monotonic_ms() + READ_WAIT_MS, done };
        let overflow = {
            let mut follower_reads = self.follower_reads.lock();
            if follower_reads.waiting.len() < READS_WAITING_MAX {
                follower_reads.waiting.push(read);
                None
            } else {
                Some(read)
            }
        };
        match overflow {
            Some(read) => {
                (read.done)(Err(CallError::Busy("too many reads are waiting".to_owned())))
            }
            None => self.request_index(),
        }
    }

    /// Sends a request for all waiting reads, unless too many are in flight.
    fn request_index(self: &Arc<Self>) {
        let leader = self.handle.status().leader;
        let batch = {
            let mut follower_reads = self.follower_reads.lock();
            let in_flight = follower_reads.in_flight.get(&leader).copied().unwrap_or(0);
            if follower_reads.waiting.is_empty() || in_flight >= READ_INDEX_REQUESTS_MAX {
                return;
            }
            follower_reads.in_flight.insert(leader, in_flight + 1);
            std::mem::take(&mut follower_reads.waiting)
        };
        self.metrics.reads_per_index_request.observe(batch.len() as f64);
        let this = self.clone();
        let on_index: Callback<u64> = Box::new(move |index| this.on_index(leader, batch, index));
        match leader {
            0 => on_index(Err(CallError::NotLeader { leader: 0 })),
            leader if leader == self.node => self.read_index(on_index),
            leader => self.peers.read_index(
                leader,
                Duration::from_millis(READ_INDEX_TIMEOUT_MS),
                on_index,
            ),
        }
    }

    fn on_index(
        self: &Arc<Self>,
        asked: u64,
        batch: Vec<PendingRead>,
        index: Result<u64, CallError>,
    ) {
        self.request_ended(asked);
        match index {
            Ok(index) => {
                self.metrics.index_requests_ok.inc();
                let deadline_ms = self.clock.monotonic_ms() + READ_APPLY_WAIT_MS;
                self.serve_when_applied(end_of_entry(index), deadline_ms, batch);
            }
            Err(error) => {
                self.metrics.index_requests_failed.inc();
                self.retry_or_fail(asked, batch, error);
            }
        }
        self.request_index();
    }

    fn request_ended(&self, asked: u64) {
        let mut follower_reads = self.follower_reads.lock();
        match follower_reads.in_flight.get_mut(&asked) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                follower_reads.in_flight.remove(&asked);
            }
        }
    }

    /// Retries the reads if another replica leads now. Otherwise fails them.
    fn retry_or_fail(&self, asked: u64, batch: Vec<PendingRead>, error: CallError) {
        let leader = self.handle.status().leader;
        let now = self.clock.monotonic_ms();
        let error = match error {
            CallError::NotLeader { .. } => CallError::NotLeader { leader },
            // A request for a read index changes nothing, so its outcome is not unknown.
            CallError::Unknown => {
                CallError::Unavailable("the leader did not answer in time".to_owned())
            }
            // The leader refuses this replica, for example because its data was lost. Another
            // replica can serve the caller.
            CallError::Precondition(why) => CallError::Unavailable(why),
            other => other,
        };
        for read in batch {
            if leader != 0 && leader != asked && now < read.deadline_ms {
                self.follower_reads.lock().waiting.push(read);
            } else {
                self.metrics.follower_reads.record(&*self.clock, read.started_us, false);
                (read.done)(Err(error.clone()));
            }
        }
    }

    /// Serves the batch once everything up to `position` is applied here. If that takes too long,
    /// sends the callers to the leader.
    fn serve_when_applied(
        self: &Arc<Self>,
        position: u64,
        deadline_ms: u64,
        batch: Vec<PendingRead>,
    ) {
        let view = self.view_now(0);
        if view.position >= position {
            for read in batch {
                self.metrics.follower_reads.record(&*self.clock, read.started_us, true);
                (read.done)(Ok(view.clone()));
            }
            return;
        }
        let now = self.clock.monotonic_ms();
        if now >= deadline_ms {
            let leader = self.handle.status().leader;
            for read in batch {
                self.metrics.follower_reads.record(&*self.clock, read.started_us, false);
                (read.done)(Err(CallError::NotLeader { leader }));
            }
            return;
        }
        let this = self.clone();
        let again = Box::new(move |_| this.serve_when_applied(position, deadline_ms, batch));
        self.change_feed.wait_for_change(
            view.position,
            None,
            Duration::from_millis(deadline_ms - now),
            again,
        );
    }
}

pub(crate) fn read_failed(error: ReadError) -> CallError {
    match error {
        ReadError::NotLeader { leader } => CallError::NotLeader { leader },
        ReadError::Busy => CallError::Busy("too many reads are waiting".to_owned()),
        ReadError::Stopped => CallError::Unavailable("this replica is shutting down".to_owned()),
    }
}
