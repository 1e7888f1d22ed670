//! The calls of the embedder. Each one asks the leader, and asks again until it has an answer.

use std::marker::PhantomData;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::future::{BoxFuture, Either, join, select};
use raftgrid_base::mutant;
use raftgrid_raft_driver::{Index, NodeId, Observer, RaftHandle, StartError, Status, Term};
use raftgrid_store::{Disk, StateTables};
use tokio::sync::watch;

use crate::applier::Applier;
use crate::clock::Clock;
use crate::codec::{decode, encode};
use crate::error::Error;
use crate::host::Host;
use crate::leader::Leader;
use crate::limits::{COMMAND_BYTES_MAX, RETRY_BACKOFF};
use crate::overlay::Overlay;
use crate::request::{Answer, Request};
use crate::sessions::Session;
use crate::state::State;
use crate::state_machine::StateMachine;
use crate::{registrar, timekeeper};

/// Settings of a [`Service`].
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Id of this replica.
    pub id: NodeId,
    /// A request without an answer is repeated after this time. Each further wait is twice as long.
    pub attempt_timeout: Duration,
    /// A call fails after this time.
    pub call_timeout: Duration,
}

/// Tells a [`Service`] the leader and its term.
pub struct LeaderObserver(watch::Sender<(NodeId, Term)>);

impl Observer for LeaderObserver {
    fn changed(&mut self, status: &Status) {
        let now = (status.leader, status.term);
        self.0.send_if_modified(|known| std::mem::replace(known, now) != now);
    }
}

/// One replica of a state machine. `raftgrid_embed::Replica` documents the calls.
pub struct Service<M, D: Disk> {
    settings: Settings,
    host: Arc<dyn Host>,
    local: Leader<M, D>,
    /// The first command opens it.
    session: OnceLock<Session>,
    leader: watch::Receiver<(NodeId, Term)>,
    applied: watch::Receiver<Index>,
    next_timer_ms: watch::Receiver<u64>,
}

/// Ends when a call must fail.
type Deadline = BoxFuture<'static, ()>;

fn unavailable(cause: impl Into<String>) -> Error {
    Error::Unavailable { cause: cause.into() }
}

const STOPPED: &str = "this replica has stopped";

impl<M: StateMachine, D: Disk> Service<M, D> {
    /// Starts a replica. `start` starts the Raft driver, with or without threads, and
    /// without `auto_promote`. Returns also the runner of the driver.
    pub fn start<R>(
        settings: Settings,
        tables: StateTables<D>,
        host: Arc<dyn Host>,
        start: impl FnOnce(Applier<M, D>, LeaderObserver) -> Result<(RaftHandle, R), StartError>,
    ) -> Result<(Self, R), StartError> {
        let id = settings.id;
        let reader = tables.reader();
        let clock = Arc::new(Clock::default());
        let applier = Applier::new(tables, host.clone(), clock.clone());
        let applied = applier.applied.subscribe();
        let next_timer_ms = applier.next_timer_ms.subscribe();
        let (observer, leader) = watch::channel((0, 0));
        let (raft, runner) = start(applier, LeaderObserver(observer))?;
        let local =
            Leader { id, raft, host: host.clone(), clock, tables: reader, machine: PhantomData };
        let session = OnceLock::new();
        Ok((Self { settings, host, local, session, leader, applied, next_timer_ms }, runner))
    }

    /// Does the leader's own work, such as firing timers. Poll it from the start until it ends,
    /// which it does with the driver.
    pub async fn run_duties(&self) {
        let timers = timekeeper::run(&self.local, self.leader.clone(), self.next_timer_ms.clone());
        join(timers, registrar::run(&self.local, self.leader.clone())).await;
    }

    /// Returns the driver, for the transport and for its status.
    pub fn raft(&self) -> &RaftHandle {
        &self.local.raft
    }

    /// Serves a request that replica `from` passed to [`Host::call`].
    pub async fn serve(&self, from: NodeId, request: Bytes) -> Bytes {
        match Request::decode(request) {
            Some(request) => self.local.serve(from, request).await.encode(),
            None => Answer::retry("the leader can't read the request").encode(),
        }
    }

    /// Applies the command once, and returns its reply.
    pub async fn propose(&self, command: M::Command) -> Result<M::Reply, Error> {
        let refused = |cause| Error::Refused { cause };
        let encoded = encode(&command)
            .map_err(|error| refused(format!("the command can't be encoded: {error}")))?;
        if encoded.len() > COMMAND_BYTES_MAX {
            return Err(refused(format!(
                "the command has {} bytes, more than {COMMAND_BYTES_MAX}",
                encoded.len()
            )));
        }
        decode::<M::Command>(&encoded)
            .map_err(|error| refused(format!("the command can't be decoded: {error}")))?;
        let mut deadline = self.deadline();
        let waiting = self.session(&mut deadline).await?.begin();
        let reply =
            self.ask(Request::Propose(waiting.header.with(&encoded)), &mut deadline).await?;
        decode(&reply).map_err(|_| Error::Reply)
    }

    /// Calls `read` with a state that has all commands that were acknowledged before.
    pub async fn read<T>(&self, read: impl FnOnce(&State<'_, M::Value>) -> T) -> Result<T, Error> {
        let mut deadline = self.deadline();
        let index = self.ask_for_number(Request::ReadIndex, &mut deadline).await?;
        let mut applied = self.applied.clone();
        let caught_up = async {
            applied.wait_for(|at| *at >= index || mutant::on("embed_read_too_early")).await.is_ok()
        };
        match select(pin!(caught_up), deadline).await {
            Either::Left((true, _)) => self.read_local(read),
            Either::Left((false, _)) => Err(unavailable(STOPPED)),
            Either::Right(_) => Err(unavailable("this replica lags behind the leader")),
        }
    }

    /// Calls `read` with the state of this replica, however old it is.
    pub fn read_local<T>(&self, read: impl FnOnce(&State<'_, M::Value>) -> T) -> Result<T, Error> {
        let view = self.local.tables.view();
        let state = State::new(Overlay::new(&view), view.applied()?.0);
        let result = read(&state);
        state.rows.finish()?;
        Ok(result)
    }

    /// Calls `check` with the state of this replica now and after changes, until it finds a value.
    pub async fn wait_for<T>(
        &self,
        mut check: impl FnMut(&State<'_, M::Value>) -> Option<T>,
    ) -> Result<T, Error> {
        let mut applied = self.applied.clone();
        loop {
            applied.mark_unchanged();
            if let Some(found) = self.read_local(&mut check)? {
                return Ok(found);
            }
            applied.changed().await.map_err(|_| unavailable(STOPPED))?;
        }
    }

    /// Waits until this replica knows a leader other than `known`, and returns it.
    pub async fn next_leader(&self, known: NodeId) -> Result<NodeId, Error> {
        self.leader_that(|leader| leader != 0 && leader != known).await
    }

    /// Waits until this replica doesn't lead.
    pub async fn leadership_lost(&self) -> Result<(), Error> {
        self.leader_that(|leader| leader != self.settings.id).await.map(drop)
    }

    async fn leader_that(&self, is_wanted: impl Fn(NodeId) -> bool) -> Result<NodeId, Error> {
        let mut leaders = self.leader.clone();
        let found = leaders.wait_for(|(leader, _)| is_wanted(*leader)).await;
        found.map(|found| found.0).map_err(|_| unavailable(STOPPED))
    }

    /// Adds a replica, and waits until it votes.
    pub async fn add_member(&self, id: NodeId, address: &str) -> Result<(), Error> {
        self.ask_while_it_catches_up(id, Request::AddVoter(id, address.to_owned())).await
    }

    /// Adds a replica without a vote, and waits until it has caught up.
    pub async fn add_learner(&self, id: NodeId, address: &str) -> Result<(), Error> {
        self.ask_while_it_catches_up(id, Request::AddLearner(id, address.to_owned())).await
    }

    /// Fails only after a whole `call_timeout` in which the replica has received nothing.
    async fn ask_while_it_catches_up(&self, id: NodeId, request: Request) -> Result<(), Error> {
        let mut before = self.progress(id).await?;
        loop {
            let error = match self.ask(request.clone(), &mut self.deadline()).await {
                Err(error @ Error::Unavailable { .. }) => error,
                ended => return ended.map(drop),
            };
            let now = self.progress(id).await?;
            if std::mem::replace(&mut before, now) == now {
                return Err(error);
            }
        }
    }

    async fn progress(&self, id: NodeId) -> Result<u64, Error> {
        self.ask_for_number(Request::Progress(id), &mut self.deadline()).await
    }

    /// Removes a replica for good.
    pub async fn remove_member(&self, id: NodeId) -> Result<(), Error> {
        self.ask(Request::Remove(id), &mut self.deadline()).await.map(drop)
    }

    fn deadline(&self) -> Deadline {
        self.host.sleep(self.settings.call_timeout)
    }

    async fn session(&self, deadline: &mut Deadline) -> Result<&Session, Error> {
        if let Some(session) = self.session.get() {
            return Ok(session);
        }
        let incarnation = self.ask_for_number(Request::OpenSession, deadline).await?;
        let incarnation = if mutant::on("embed_incarnation_reused") { 1 } else { incarnation };
        Ok(self.session.get_or_init(|| Session::new(self.settings.id, incarnation)))
    }

    async fn ask_for_number(
        &self,
        request: Request,
        deadline: &mut Deadline,
    ) -> Result<u64, Error> {
        self.ask(request, deadline)
            .await?
            .try_get_u64()
            .map_err(|_| unavailable("the answer of the leader is too short"))
    }

    async fn ask(&self, request: Request, deadline: &mut Deadline) -> Result<Bytes, Error> {
        let mut cause = "the leader has not answered".to_owned();
        if let Either::Left((result, _)) =
            select(pin!(self.ask_until_answered(request, &mut cause)), deadline).await
        {
            return result;
        }
        Err(unavailable(cause))
    }

    /// Writes the reason of each retry to `cause`.
    async fn ask_until_answered(
        &self,
        request: Request,
        cause: &mut String,
    ) -> Result<Bytes, Error> {
        let mut leaders = self.leader.clone();
        let mut timeout = self.settings.attempt_timeout;
        let mut failures = 0;
        loop {
            let (leader, _) = *leaders.borrow_and_update();
            let pause = RETRY_BACKOFF.delay(failures);
            let attempt = async {
                match self.ask_once(leader, &request).await {
                    Answer::Done(result) => return Some(Ok(result)),
                    Answer::Refused(cause) => return Some(Err(Error::Refused { cause })),
                    Answer::Forgotten => {
                        return Some(Err(unavailable("the cluster no longer has the reply")));
                    }
                    Answer::Retry(why) => *cause = why,
                }
                self.host.sleep(pause).await;
                None
            };
            let attempt = pin!(attempt);
            let changed = pin!(leaders.changed());
            match select(attempt, select(changed, self.host.sleep(timeout))).await {
                Either::Left((Some(result), _)) => return result,
                Either::Left((None, _)) | Either::Right((Either::Left((Ok(()), _)), _)) => {}
                Either::Right((Either::Left((Err(_), _)), _)) => return Err(unavailable(STOPPED)),
                Either::Right((Either::Right(_), _)) => timeout = timeout.saturating_mul(2),
            }
            failures = failures.saturating_add(1);
        }
    }

    async fn ask_once(&self, leader: NodeId, request: &Request) -> Answer {
        match leader {
            0 if !self.raft().status().conf.contains(self.settings.id) => {
                Answer::retry("this replica is not a member; call add_member on one that is")
            }
            0 => Answer::retry(
                "this replica knows no leader; check that a majority runs, and that this one \
                 wasn't removed",
            ),
            _ if leader == self.settings.id => self.local.serve(leader, request.clone()).await,
            _ => self
                .host
                .call(leader, request.encode())
                .await
                .map_or_else(Answer::retry, Answer::decode),
        }
    }
}
