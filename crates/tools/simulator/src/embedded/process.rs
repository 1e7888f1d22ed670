//! The process of a simulated replica. It only collects what it wants from the world.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use futures::future::{BoxFuture, LocalBoxFuture, pending};
use futures::{FutureExt, StreamExt};
use raftgrid_base::BoxError;
use raftgrid_embed_core::{Applier, Error, Host, LeaderObserver, Service, Settings, StoreId};
use raftgrid_raft_driver::{Config, Index, NodeId, SteppedRunner};
use raftgrid_store::{BootMode, RaftLog, SnapshotStore, Store};
use slog::Logger;

use super::Simulated;
use super::history::Numbered;
use crate::disk::SimDisk;
use crate::plan::RunSpec;
use crate::ports::{Outbox, SimTransport};
use crate::rng::Rng;

const DATA: &str = "/data";
const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// Takes the responses to a call. The call fails when all clones are dropped.
pub(super) type Caller = mpsc::UnboundedSender<Bytes>;

/// What a process wants from the world.
pub(super) enum Effect {
    Sleep(Duration, oneshot::Sender<()>),
    Job(Box<dyn FnOnce() + Send>),
    Call(NodeId, Bytes, Caller),
}

/// The world, as a process sees it.
struct SimHost {
    effects: Outbox<Effect>,
    /// Virtual time in microseconds.
    now_us: Arc<AtomicU64>,
}

impl Host for SimHost {
    fn now(&self) -> Duration {
        Duration::from_micros(self.now_us.load(Ordering::Relaxed))
    }

    fn snapshot_progress(&self) -> u64 {
        0
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let (sender, woken) = oneshot::channel();
        self.effects.push([Effect::Sleep(duration, sender)]);
        woken.map(drop).boxed()
    }

    fn run_in_background(&self, job: Box<dyn FnOnce() + Send>) {
        self.effects.push([Effect::Job(job)]);
    }

    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, BoxError>> {
        let (caller, mut responses) = mpsc::unbounded();
        self.effects.push([Effect::Call(to, request, caller)]);
        async move { responses.next().await.ok_or_else(|| "the connection broke".into()) }.boxed()
    }

    // No machine moves here, and none loses its disk.
    fn set_address(&self, _id: NodeId, _address: String) {}

    fn store_of(&self, _id: NodeId) -> Option<StoreId> {
        Some(StoreId::default())
    }

    fn set_store(&self, _id: NodeId, _store: StoreId) -> Result<(), BoxError> {
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Add(NodeId),
    Remove(NodeId),
}

/// How a task of a process ends. `before` is the highest index that was acknowledged when it began.
pub(super) enum Ended {
    Proposed { number: u64, before: Index, reply: Result<String, Error> },
    Read { before: Index, seen: Result<Index, Error> },
    Changed(Change, Result<(), Error>),
    Served { from: NodeId, caller: Caller, response: Bytes },
}

/// The work of a process's threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Turn {
    Tick,
    Raft,
    Apply,
    SyncBegin,
    SyncEnd,
}

pub(super) type SimService<M> = Arc<Service<Numbered<M>, SimDisk>>;

pub(super) struct Process<M: Simulated> {
    pub(super) tasks: Vec<LocalBoxFuture<'static, Ended>>,
    pub(super) driver: SteppedRunner<
        RaftLog<SimDisk>,
        Applier<Numbered<M>, SimDisk>,
        SimTransport,
        LeaderObserver,
    >,
    pub(super) service: SimService<M>,
    pub(super) snapshots: SnapshotStore<SimDisk>,
    pub(super) transport: SimTransport,
    pub(super) effects: Outbox<Effect>,
    /// The turns that are enqueued.
    pub(super) pending: BTreeSet<Turn>,
    /// The index at which its state was checked last.
    pub(super) checked: Option<Index>,
}

impl<M: Simulated> Process<M> {
    pub(super) fn start(
        id: NodeId,
        mode: BootMode,
        disk: SimDisk,
        plan: &RunSpec,
        rng: &mut Rng,
        now_us: Arc<AtomicU64>,
    ) -> Result<Self, BoxError> {
        let booted = Store::open(disk, Path::new(DATA), mode)?;
        let config = Config {
            tick_ms: plan.tick_ms,
            election_timeout_ms: plan.tick_ms * plan.election_ticks,
            timeout_seed: rng.next(),
            log_tail_entries: plan.log_tail_entries,
            // So followers need snapshots even after short cuts.
            away_election_timeouts: 1,
            flush_after_entries: plan.flush_after_entries,
            snapshot_report_ms: 10_000,
            auto_promote: false,
            boot_nonce: Some(rng.next()),
            ..Config::new(id)
        };
        let attempt_timeout = Duration::from_millis(config.election_timeout_ms);
        let settings = Settings { id, attempt_timeout, call_timeout: CALL_TIMEOUT };
        let transport = SimTransport::default();
        let effects = Outbox::default();
        let host = Arc::new(SimHost { effects: effects.clone(), now_us });
        let logger = Logger::root(slog::Discard, slog::o!());
        let (service, driver) =
            Service::start(settings, booted.tables, host, |applier, observer| {
                SteppedRunner::start(
                    &config,
                    booted.log,
                    applier,
                    transport.clone(),
                    observer,
                    &logger,
                )
            })?;
        let service = Arc::new(service);
        let leader = service.clone();
        let duties = async move {
            leader.run_duties().await;
            pending().await
        };
        let snapshots = booted.snapshots;
        Ok(Self {
            tasks: vec![duties.boxed_local()],
            driver,
            service,
            snapshots,
            transport,
            effects,
            pending: BTreeSet::new(),
            checked: None,
        })
    }

    /// Lets every task go on as far as it can.
    pub(super) fn poll(&mut self) -> Vec<Ended> {
        let mut context = Context::from_waker(Waker::noop());
        let mut ended = Vec::new();
        self.tasks.retain_mut(|task| match task.poll_unpin(&mut context) {
            Poll::Ready(end) => {
                ended.push(end);
                false
            }
            Poll::Pending => true,
        });
        ended
    }

    /// Returns the turns that have work and are not enqueued, and counts them as enqueued.
    pub(super) fn take_due(&mut self) -> Vec<Turn> {
        let driver = &self.driver;
        let wanted = [
            (Turn::Raft, driver.has_input()),
            (Turn::Apply, driver.has_job()),
            (Turn::SyncBegin, driver.wants_sync()),
        ];
        wanted
            .into_iter()
            .filter(|(turn, wanted)| *wanted && self.pending.insert(*turn))
            .map(|(turn, _)| turn)
            .collect()
    }
}
