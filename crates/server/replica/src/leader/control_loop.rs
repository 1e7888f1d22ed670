//! Runs the controllers while this replica leads.
//!
//! A thread collects events, passes them to `Control::step` (crate `controllers`) and executes the
//! actions that it returns. All decisions are made there. A new leader builds the state of the
//! controllers from the tables, and then follows the change feed. When it loses leadership, it
//! drops the state.
//!
//! A heartbeat is answered only after a quorum has confirmed the leader. Otherwise a deposed leader
//! could renew leases that the new leader has already closed.
//!
//! Load must never look like the death of a worker. So a heartbeat never waits behind requests of
//! clients. It does wait until the entries before it are applied: one of them may have closed the
//! lease.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use raftgrid_controllers::{Action, AggregateError, Config, Control, Input, Outage};
use raftgrid_crashpoint::{Point, reach};
use raftgrid_os::clock::Clock;
use raftgrid_proto::v1::{
    Command, Command_oneof_kind, CommandBatch, HeartbeatRequest, HeartbeatResponse, MemberRow,
    MetaRow, PutMember, SetClusterVersion,
};
use raftgrid_raft_driver::{PeerVersions, RaftHandle, Role};
use raftgrid_state_machine::{Rows, precondition, views};
use slog::{Logger, info, warn};

use crate::leader::heartbeats::{to_error, to_heartbeat, to_response};
use crate::leader::inbox::{Event, LeaderInbox};
use crate::leader::questions::{Question, Questions};
use crate::log::change_feed::{ChangeFeed, Cursor, Since};
use crate::log::proposals::Proposals;
use crate::log::version_upgrade::VersionUpgrade;
use crate::log::views::{Views, end_of_entry};
use crate::metrics::seconds;
use crate::ports::{CallError, Callback, Commands};
use crate::training::aggregate::RoundAggregator;
use crate::training::archiver::Archiver;

/// Delay until a quorum is asked again, if it did not answer, in milliseconds.
const CONFIRM_RETRY_MS: u64 = 1_000;
/// How often the leader checks whether the entries before a heartbeat are applied, in milliseconds.
const APPLIED_CHECK_MS: u64 = 5;
/// How often a new leader checks whether it can load its state, in milliseconds.
const TAKE_OVER_RETRY_MS: u64 = 20;

/// The parts of the replica that the control loop uses.
pub(crate) struct LeaderContext {
    /// Settings of the controllers.
    pub config: Config,
    /// The bootstrap members with their addresses. The first leader records them.
    pub members: Vec<MemberRow>,
    pub handle: RaftHandle,
    pub views: Arc<dyn Views>,
    pub change_feed: ChangeFeed,
    pub proposals: Arc<Proposals>,
    pub aggregator: Arc<RoundAggregator>,
    pub archiver: Archiver,
    pub clock: Arc<dyn Clock>,
    pub versions: PeerVersions,
    /// Newest cluster version that this replica may run.
    pub cluster_version_max: u64,
    pub logger: Logger,
}

/// Starts the thread `leader`.
pub(crate) fn start(mut control_loop: ControlLoop) -> JoinHandle<()> {
    std::thread::Builder::new()
        .name("leader".to_owned())
        .spawn(move || control_loop.run())
        .expect("the system can start a thread")
}

/// The state of one term as leader.
struct Leadership {
    term: u64,
    /// `None` until the state is loaded.
    control: Option<Control>,
    /// The state can be loaded once this index is applied. `None` until a quorum has confirmed this
    /// leader.
    load_at: Option<u64>,
    /// The rows that `control` still has to load.
    loading: Option<Arc<dyn Rows + Send + Sync>>,
    cursor: Cursor,
    /// When the quorum was asked, if it has not answered yet.
    confirming_since: Option<u64>,
    /// The last heartbeat that a quorum has confirmed.
    confirmed: u64,
    /// Confirmed heartbeats, each with the index that must be applied before they are answered.
    unapplied: VecDeque<(u64, u64)>,
    upgrade: VersionUpgrade,
}

/// Commands that the controllers have decided on, and that are not proposed yet.
#[derive(Clone)]
pub struct Decision {
    term: u64,
    tag: u64,
    commands: Vec<Command>,
}

/// The control loop. `Replica::start` runs it on a thread; `SteppedReplica` runs single turns.
pub(crate) struct ControlLoop {
    context: LeaderContext,
    inbox: LeaderInbox,
    queue: Receiver<Event>,
    leadership: Option<Leadership>,
    /// Those without an answer, by ticket.
    heartbeats: BTreeMap<u64, Callback<HeartbeatResponse>>,
    questions: Questions,
    decisions: Vec<Decision>,
    next_ticket: u64,
    wake_at: Option<u64>,
}

impl ControlLoop {
    pub(crate) fn new(context: LeaderContext, inbox: LeaderInbox, queue: Receiver<Event>) -> Self {
        Self {
            context,
            inbox,
            queue,
            leadership: None,
            heartbeats: BTreeMap::new(),
            questions: Questions::default(),
            decisions: Vec::new(),
            next_ticket: 1,
            wake_at: None,
        }
    }

    fn run(&mut self) {
        loop {
            let first = match self.wait() {
                Some(wait) => match self.queue.recv_timeout(wait) {
                    Ok(event) => Some(event),
                    Err(RecvTimeoutError::Timeout) => None,
                    Err(RecvTimeoutError::Disconnected) => return,
                },
                None => match self.queue.recv() {
                    Ok(event) => Some(event),
                    Err(_) => return,
                },
            };
            if !self.turn(first) {
                return;
            }
            self.take_decisions().into_iter().for_each(|decision| self.propose(decision));
        }
    }

    pub(crate) fn has_event(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns when the next turn is due even without an event, in monotonic milliseconds.
    pub(crate) fn wake_at_ms(&self) -> Option<u64> {
        self.wake_at
    }

    /// Handles `first` and all queued events, then runs one step of the controllers. Returns false
    /// after `stop`.
    pub(crate) fn turn(&mut self, first: Option<Event>) -> bool {
        let mut inputs = Vec::new();
        let mut next = first.or_else(|| self.queue.try_recv().ok());
        while let Some(event) = next {
            match event {
                Event::Stop => {
                    self.refuse_heartbeats();
                    return false;
                }
                Event::Wake => {}
                Event::Heartbeat(request, done) => {
                    self.receive_heartbeat(*request, done, &mut inputs)
                }
                Event::Ask(question) => self.receive_question(*question, &mut inputs),
                Event::Confirmed { term, ticket, index } => self.confirmed(term, ticket, index),
                Event::Input(input) => inputs.push(*input),
            }
            next = self.queue.try_recv().ok();
        }
        self.inbox.rearm();
        let started_us = self.context.clock.monotonic_us();
        self.follow_role();
        self.step(inputs);
        self.questions.refuse();
        let metrics = &self.context.proposals.metrics;
        metrics
            .leader_step_seconds
            .observe(seconds(self.context.clock.monotonic_us().saturating_sub(started_us)));
        true
    }

    fn wait(&self) -> Option<Duration> {
        let at = self.wake_at?;
        Some(Duration::from_millis(at.saturating_sub(self.context.clock.monotonic_ms())))
    }

    fn receive_heartbeat(
        &mut self,
        request: HeartbeatRequest,
        done: Callback<HeartbeatResponse>,
        inputs: &mut Vec<Input>,
    ) {
        let status = self.context.handle.status();
        if status.role != Role::Leader {
            return done(Err(CallError::NotLeader { leader: status.leader }));
        }
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.heartbeats.insert(ticket, done);
        inputs.push(Input::Heartbeat { ticket, heartbeat: to_heartbeat(request) });
        if raftgrid_base::mutant::on("renewal_without_quorum") {
            inputs.push(Input::QuorumConfirmed { ticket });
        }
    }

    fn receive_question(&mut self, question: Question, inputs: &mut Vec<Input>) {
        let status = self.context.handle.status();
        if status.role != Role::Leader {
            return question.fail(CallError::NotLeader { leader: status.leader });
        }
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        inputs.push(self.questions.ask(ticket, question));
    }

    fn confirmed(&mut self, for_term: u64, ticket: u64, index: Option<u64>) {
        let Some(leadership) =
            self.leadership.as_mut().filter(|leadership| leadership.term == for_term)
        else {
            return;
        };
        leadership.confirming_since = None;
        let Some(index) = index else { return };
        leadership.load_at.get_or_insert(index);
        leadership.confirmed = leadership.confirmed.max(ticket);
        leadership.unapplied.push_back((index, ticket));
    }

    /// Begins or ends a term as leader when the role changes.
    fn follow_role(&mut self) {
        let status = self.context.handle.status();
        let leads = status.role == Role::Leader;
        if self
            .leadership
            .as_ref()
            .is_some_and(|leadership| !leads || leadership.term != status.term)
        {
            info!(
                self.context.logger,
                "leadership lost";
                "term" => status.term,
                "leader" => status.leader
            );
            self.leadership = None;
            self.wake_at = None;
            self.refuse_heartbeats();
        }
        if !leads && status.leader != 0 {
            self.context.proposals.cluster_time.lock().see_leader();
        }
        if !leads && !self.heartbeats.is_empty() {
            self.refuse_heartbeats();
        }
        if leads && self.leadership.is_none() {
            info!(self.context.logger, "leadership gained"; "term" => status.term);
            let upgrade = VersionUpgrade::new(
                self.context.cluster_version_max,
                self.context.versions.clone(),
            );
            self.leadership = Some(Leadership {
                term: status.term,
                control: None,
                load_at: None,
                loading: None,
                cursor: self.context.change_feed.cursor(),
                confirming_since: None,
                confirmed: 0,
                unapplied: VecDeque::new(),
                upgrade,
            });
            self.confirm_leadership();
        }
    }

    /// Builds the state of the controllers from the tables, if they contain everything committed
    /// before this term.
    fn load_state(&mut self) {
        let Some(load_at) = self.leadership.as_ref().and_then(|leadership| leadership.load_at)
        else {
            return;
        };
        let now = self.context.clock.monotonic_ms();
        let (rows, position) = self.context.views.view();
        if position < end_of_entry(load_at) {
            return;
        }
        let outage = views::meta(rows.as_ref())
            .map_or_else(|_| Outage::default(), |meta| self.set_time(&meta, now));
        self.record_members(rows.as_ref());
        let mut control = Control::new(self.context.config.clone(), now);
        control.set_outage(outage);
        match control.load(rows.as_ref()) {
            Ok(()) => {
                if let Some(leadership) = self.leadership.as_mut() {
                    leadership.control = Some(control);
                    leadership.loading = Some(rows);
                    leadership.cursor.seek(position);
                }
            }
            Err(error) => {
                slog::error!(
                    self.context.logger,
                    "failed to load the state of the controllers";
                    "cause" => %error
                )
            }
        }
    }

    /// Continues the cluster time from `meta`, the newest row. Returns the last outage of the whole
    /// cluster, if this replica ended it.
    fn set_time(&self, meta: &MetaRow, now: u64) -> Outage {
        let wall_ms = self.context.clock.wall_ms();
        let (outage, differs) = {
            let mut time = self.context.proposals.cluster_time.lock();
            time.observe(meta.cluster_time_ms, now);
            time.stamp(now, wall_ms);
            (time.outage(), time.differs_too_much(wall_ms))
        };
        if differs {
            warn!(self.context.logger, "wall clock and cluster time differ by more than a minute");
        }
        if meta.cluster_time_ms < outage.until_ms {
            info!(
                self.context.logger,
                "the cluster was down";
                "ms" => outage.until_ms - outage.from_ms
            );
            // Every batch carries the time. If this one is lost, the next one does.
            self.context.proposals.propose_local(CommandBatch::new(), Box::new(|_| ()));
        }
        outage
    }

    /// Loads a part of what `load_state` left out. Returns whether there was something, so that
    /// another step is needed.
    fn load_more(&mut self) -> bool {
        let Some(Leadership { control: Some(control), loading, .. }) = self.leadership.as_mut()
        else {
            return false;
        };
        let Some(rows) = loading.as_ref() else { return false };
        match control.load_more(rows.as_ref()) {
            Ok(true) => {}
            Ok(false) => *loading = None,
            Err(error) => panic!(
                "failed to load a row: {error}; this replica stops, nothing acknowledged is lost"
            ),
        }
        true
    }

    /// Proposes the addresses of bootstrap members that are not recorded yet. Recorded ones may be
    /// newer than this replica's settings, and each replica reports its own.
    fn record_members(&self, rows: &dyn Rows) {
        let Ok(known) = views::members_with_removed(rows) else { return };
        let missing: Vec<Command> = self
            .context
            .members
            .iter()
            .filter(|member| !known.iter().any(|row| row.node_id == member.node_id))
            .map(|member| {
                let mut put = PutMember::new();
                put.set_node_id(member.node_id);
                put.set_raft_address(member.raft_address.clone());
                put.set_client_address(member.client_address.clone());
                let mut command = Command::new();
                command.preconditions.push(precondition::member(member.node_id, false));
                command.kind = Some(Command_oneof_kind::put_member(put));
                command
            })
            .collect();
        if !missing.is_empty() {
            // If the proposal is lost, the next leader repeats it.
            self.context.proposals.propose(missing, Box::new(|_| ()));
        }
    }

    /// Asks a quorum to confirm the heartbeats that wait for it.
    fn confirm_heartbeats(&mut self) {
        let Some(leadership) = self.leadership.as_ref() else { return };
        if self.heartbeats.range(leadership.confirmed + 1..).next().is_some() {
            self.confirm_leadership();
        }
    }

    fn confirm_leadership(&mut self) {
        let now = self.context.clock.monotonic_ms();
        let is_due = |leadership: &&mut Leadership| {
            leadership.confirming_since.is_none_or(|at| now.saturating_sub(at) > CONFIRM_RETRY_MS)
        };
        let Some(leadership) = self.leadership.as_mut().filter(is_due) else { return };
        leadership.confirming_since = Some(now);
        let for_term = leadership.term;
        let ticket = self.next_ticket - 1;
        let inbox = self.inbox.clone();
        self.context.handle.confirm_leadership(Box::new(move |index| {
            inbox.try_send(Event::Confirmed { term: for_term, ticket, index: index.ok() });
        }));
    }

    /// Lets the controllers answer the confirmed heartbeats before which everything is applied.
    /// Returns whether others still wait.
    fn take_applied(&mut self, inputs: &mut Vec<Input>) -> bool {
        let applied = self.context.handle.status().applied;
        let Some(leadership) = self.leadership.as_mut() else { return false };
        while let Some((_, ticket)) =
            leadership.unapplied.pop_front_if(|(index, _)| *index <= applied)
        {
            inputs.push(Input::QuorumConfirmed { ticket });
        }
        !leadership.unapplied.is_empty()
    }

    fn step(&mut self, mut inputs: Vec<Input>) {
        let now = self.context.clock.monotonic_ms();
        // Before the changes are read, so that they contain everything up to the applied index.
        let waits = self.take_applied(&mut inputs);
        if self.leadership.as_ref().is_some_and(|leadership| leadership.control.is_none()) {
            self.load_state();
        }
        let Some(Leadership { control: Some(control), cursor, .. }) = self.leadership.as_mut()
        else {
            if self.leadership.as_ref().is_some_and(|leadership| leadership.load_at.is_none()) {
                self.confirm_leadership();
            }
            if self.leadership.is_some() {
                self.refuse_early(inputs);
                self.wake_at = Some(now + TAKE_OVER_RETRY_MS);
            }
            return;
        };
        match self.context.change_feed.since(cursor) {
            Since::Events(events) => {
                for event in events {
                    for change in event.changes.iter() {
                        if let Err(error) = control.fold(change) {
                            // The row is corrupt. Ending the process is safer than leading with a
                            // wrong state.
                            panic!(
                                "failed to read a changed row: {error}; this replica stops, \
                                 nothing acknowledged is lost"
                            );
                        }
                    }
                }
            }
            Since::Compacted => {
                warn!(
                    self.context.logger,
                    "control loop lagged behind the change feed, loading its state again"
                );
                // The new state knows neither the waiting heartbeats nor the running proposals.
                // Workers and controllers repeat them.
                self.refuse_heartbeats();
                self.load_state();
                self.inbox.wake();
                return;
            }
        }
        let actions = control.step(now, inputs);
        self.wake_at = waits.then_some(now + APPLIED_CHECK_MS);
        if self.load_more() {
            self.wake_at = Some(now);
        }
        for action in actions {
            self.execute(action);
        }
        self.confirm_heartbeats();
        self.propose_upgrade(now);
    }

    /// Proposes a newer cluster version once all members support it.
    fn propose_upgrade(&mut self, now: u64) {
        let Some(upgrade) = self
            .leadership
            .as_mut()
            .map(|leadership| &mut leadership.upgrade)
            .filter(|upgrade| upgrade.is_possible())
        else {
            return;
        };
        // This value is in memory. While a member is missing, this runs in every step.
        let current = self.context.versions.current();
        let status = self.context.handle.status();
        if let Some(version) = upgrade.next_proposal(now, current, status.node, &status.conf) {
            info!(self.context.logger,
                "every replica supports a newer cluster version, proposing it";
                "version" => version, "from" => current);
            let set = SetClusterVersion { version, ..Default::default() };
            let mut command = Command::new();
            command.kind = Some(Command_oneof_kind::set_cluster_version(set));
            // If the proposal is lost, it is repeated.
            self.context.proposals.propose(vec![command], Box::new(|_| ()));
        }
        if let Some(retry_at) = upgrade.retry_at_ms() {
            self.wake_at = Some(self.wake_at.map_or(retry_at, |other| other.min(retry_at)));
        }
    }

    /// Fails heartbeats that arrive before the state is loaded. The workers retry.
    fn refuse_early(&mut self, inputs: Vec<Input>) {
        for input in inputs {
            if let Input::Heartbeat { ticket, .. } = input
                && let Some(done) = self.heartbeats.remove(&ticket)
            {
                done(Err(CallError::Unavailable("a new leader is taking over".to_owned())));
            }
        }
    }

    /// Returns what the controllers have decided since the last call. Each needs a call of
    /// `propose`.
    pub(crate) fn take_decisions(&mut self) -> Vec<Decision> {
        std::mem::take(&mut self.decisions)
    }

    /// Proposes a decision in its own term only, and never forwards it: a deposed leader could end
    /// a lease that the new one has renewed.
    pub(crate) fn propose(&self, decision: Decision) {
        let Decision { term, tag, commands } = decision;
        if term != self.context.handle.status().term {
            return;
        }
        let inbox = self.inbox.clone();
        let ends_round = commands.iter().any(|command| command.has_commit_model());
        self.context.proposals.propose_local(
            CommandBatch { commands: commands.into(), ..CommandBatch::default() },
            Box::new(move |replies| {
                if ends_round && replies.is_ok() {
                    reach(Point::RoundCommitted);
                }
                inbox.try_input(Input::Proposed { tag, replies: replies.ok() });
            }),
        );
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::Propose { tag, commands } => {
                let term = self.leadership.as_ref().map_or(0, |leadership| leadership.term);
                self.decisions.push(Decision { term, tag, commands });
            }
            Action::Aggregate { job_id, round } => {
                let inbox = self.inbox.clone();
                let job = job_id.clone();
                let done = Box::new(move |result| {
                    inbox.input(Input::Aggregated { job_id: job, round, result })
                });
                if !self.context.aggregator.start(job_id.clone(), round, done) {
                    let why = "too many rounds are waiting to be aggregated".to_owned();
                    let result = Err(AggregateError::Temporary(why));
                    self.inbox.try_input(Input::Aggregated { job_id, round, result });
                }
            }
            Action::Archive { job_sequence } => self.context.archiver.start(job_sequence),
            Action::Checkpoint { job_id, model_artifact } => {
                self.context.aggregator.checkpoints.start_if_due(job_id, model_artifact)
            }
            Action::AnswerHeartbeat { ticket, answer } => {
                if let Some(done) = self.heartbeats.remove(&ticket) {
                    done(answer.map_or_else(
                        || Err(CallError::Unavailable("the leader has no quorum".to_owned())),
                        |answer| match answer.refusal {
                            None => Ok(to_response(answer)),
                            Some(refusal) => Err(to_error(refusal)),
                        },
                    ));
                }
            }
            Action::Explained { ticket, explanation } => {
                self.questions.explained(ticket, explanation)
            }
            Action::KvLeaseTime { ticket, time } => self.questions.lease_time(ticket, time),
            Action::WakeAt(at) => {
                self.wake_at = Some(self.wake_at.map_or(at, |other| other.min(at)))
            }
        }
    }

    fn refuse_heartbeats(&mut self) {
        let leader = self.context.handle.status().leader;
        for done in std::mem::take(&mut self.heartbeats).into_values() {
            done(Err(CallError::NotLeader { leader }));
        }
    }
}
