//! Tracks which nodes are alive. Answers heartbeats; proposes registrations, node status changes
//! and load reports.
//!
//! Heartbeats are kept in the leader's memory only. A heartbeat is answered when a read index that
//! began after its arrival succeeds and the rows show the node's registration. Without a quorum,
//! the leader answers "unavailable" after a third of the lease TTL.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use protobuf::Message as _;
use raftgrid_base::FailureDetector;
use raftgrid_proto::limits::HEARTBEAT_MAX_MS;
use raftgrid_proto::v1::{
    Command_oneof_kind, Deregister, Eligibility, LoadReport, Measurement, Node, NodeLoad, NodeRow,
    NodeStatus, NodeStatusChange, RegisterNode,
};
use raftgrid_state_machine::predicates::{is_unresponsive, overtaken};

use crate::config::Config;
use crate::gpu_health;
use crate::leases::Leases;
use crate::limits::{
    BURSTING_INTERVAL_MS_MIN, GONE_AFTER_MS, HEARTBEAT_BURST_MS, IDLE_HEARTBEAT_MS_PER_NODE,
    LEADER_CHECK_MS, LEADER_CHECK_NODES, LOAD_REPORT_BYTES_MAX, LOAD_REPORT_EVERY_MS,
    LOAD_REPORT_IDLE_MS, LOAD_STEP, LOADS_PER_REPORT_MAX, NODES_MAX, PENDING_HEARTBEATS_MAX,
    RETRY_PAUSE_MS, SMALL_FLEET,
};
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::timers::Timers;
use crate::types::{Action, Heartbeat, HeartbeatAnswer, Millis, Refusal};
use crate::view::View;

/// Adds what other controllers tell a node. It gets the node, and whether that is idle.
pub(crate) type Instruct<'a> = &'a dyn Fn(&Node, bool, &mut HeartbeatAnswer);

/// What this leader learned from a node's heartbeats.
#[derive(Clone, Debug)]
struct Contact {
    /// Of the process that has sent them.
    incarnation: u64,
    /// Whether this leader received a heartbeat from the node.
    heard: bool,
    /// Arrival of the last heartbeat. Before the first one: the time from which missed heartbeats
    /// count, or `None` until the next step.
    last: Option<Millis>,
    /// The heartbeat interval that the leader asked for.
    interval: Millis,
    /// Extends the timeout after late heartbeats. It ignores the long intervals of an idle node.
    detector: FailureDetector,
    /// When the node got a task during a long interval. It then owes a heartbeat at once.
    assigned: Option<Millis>,
    cpu_usage: f64,
    memory_usage: f64,
    measurements: Vec<Measurement>,
    /// The problem reported in the last heartbeat, or an empty string.
    problem: String,
    heard_unix_s: i64,
    /// (time, CPU, memory) of the last load report.
    reported: Option<(Millis, f64, f64)>,
}

#[derive(Debug)]
struct Pending {
    heartbeat: Heartbeat,
    arrived: Millis,
}

/// How a heartbeat relates to its node's row.
enum Registration {
    Known,
    /// From an older incarnation, or from a process that has been replaced.
    Stale,
    /// The first heartbeat of a process that is older than the registered one.
    Overtaken,
    /// From a process whose registration the rows no longer have. It can register again.
    Deregistered,
    Needed,
}

#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// Nodes that this leader has not heard from count as unresponsive from this time at the
    /// earliest.
    grace_until: Millis,
    contacts: BTreeMap<String, Contact>,
    /// When to check again whether a node is unresponsive.
    silence_timers: Timers<String>,
    /// Nodes whose status may have to change.
    to_check: BTreeSet<String>,
    pending: BTreeMap<u64, Pending>,
    confirmed: u64,
    next_load_report: Millis,
    /// The last node of the last full load report. The next one begins after it, so that all nodes
    /// get their turn.
    last_reported: String,
    /// Nodes that became reachable again, or whose load or problem changed, since the scheduler
    /// last took this set.
    pub(crate) changed_nodes: BTreeSet<String>,
}

impl Liveness {
    /// Creates the state of a new leader. `grace_until` is the end of its election grace.
    pub(crate) fn new(grace_until: Millis) -> Self {
        Self { grace_until, ..Self::default() }
    }

    pub(crate) fn on_node(&mut self, config: &Config, view: &View, node_id: &str) {
        let Some(row) = view.nodes.get(node_id) else {
            self.contacts.remove(node_id);
            self.silence_timers.clear(&node_id.to_owned());
            return;
        };
        // The silence of an earlier process must not count for a new one.
        let incarnation = row.get_node().incarnation;
        if self.contacts.get(node_id).is_none_or(|contact| contact.incarnation != incarnation) {
            self.contacts.insert(node_id.to_owned(), Contact::new(config, incarnation));
        }
        self.to_check.insert(node_id.to_owned());
    }

    /// Lets a node count as unreachable until its next heartbeat.
    pub(crate) fn note_loss(&mut self, node_id: &str) {
        if self.contacts.get_mut(node_id).is_some_and(|it| std::mem::take(&mut it.heard)) {
            self.changed_nodes.insert(node_id.to_owned());
        }
    }

    /// Returns whether this leader recently received a heartbeat from the node.
    pub(crate) fn is_reachable(&self, context: &StepContext<'_>, node_id: &str) -> bool {
        self.contacts.get(node_id).is_some_and(|contact| contact.is_reachable(context))
    }

    /// Returns whether the node may get tasks. Its row shows a reported problem only later.
    pub(crate) fn takes_tasks(&self, context: &StepContext<'_>, node_id: &str) -> bool {
        let contact = self.contacts.get(node_id);
        contact.is_some_and(|contact| contact.is_reachable(context) && contact.problem.is_empty())
    }

    /// Returns when the node's shards may go to other trainers if no further heartbeat arrives: one
    /// heartbeat window after the last heartbeat, or two windows after the election if this leader
    /// never heard from the node. Returns `None` if there is no such node. Task leases last longer
    /// than this; computing a shard twice does no harm.
    pub(crate) fn lost_at(&self, context: &StepContext<'_>, node_id: &str) -> Option<Millis> {
        let contact = self.contacts.get(node_id)?;
        let elected = self.grace_until.saturating_sub(context.config.election_grace_ms);
        let unknown_at = contact.unknown_at(context.config).filter(|_| contact.heard);
        Some(unknown_at.unwrap_or(elected + 2 * contact.unknown_after(context.config)))
    }

    /// Returns the (CPU, memory) load from the last heartbeat.
    pub(crate) fn load(&self, node_id: &str) -> (f64, f64) {
        self.contacts
            .get(node_id)
            .map_or((0.0, 0.0), |contact| (contact.cpu_usage, contact.memory_usage))
    }

    /// Returns the nodes that sent a heartbeat to this leader, with the time of the last one in
    /// Unix seconds of cluster time.
    pub(crate) fn last_heard(&self) -> impl Iterator<Item = (&str, i64)> {
        self.contacts
            .iter()
            .filter(|(_, contact)| contact.heard)
            .map(|(id, contact)| (id.as_str(), contact.heard_unix_s))
    }

    /// Whether the heartbeat is from the process that the node's row names.
    pub(crate) fn is_registered(&self, view: &View, heartbeat: &Heartbeat) -> bool {
        matches!(self.registration(view, heartbeat), Registration::Known)
    }

    /// Stores a heartbeat until it can be answered. Returns `false` if the queue is full.
    pub(crate) fn on_heartbeat(
        &mut self,
        context: &StepContext<'_>,
        ticket: u64,
        heartbeat: Heartbeat,
    ) -> bool {
        if self.pending.len() >= PENDING_HEARTBEATS_MAX {
            return false;
        }
        if self.is_registered(context.view, &heartbeat) {
            self.record(context, context.now, &heartbeat);
        }
        self.pending.insert(ticket, Pending { heartbeat, arrived: context.now });
        true
    }

    fn record(&mut self, context: &StepContext<'_>, arrived: Millis, heartbeat: &Heartbeat) {
        let Some(contact) = self.contacts.get_mut(&heartbeat.node_id) else { return };
        let load_changed = load_changed(contact.cpu_usage, sanitize_load(heartbeat.cpu_usage))
            || load_changed(contact.memory_usage, sanitize_load(heartbeat.memory_usage));
        if load_changed || contact.problem != heartbeat.problem || !contact.is_reachable(context) {
            self.changed_nodes.insert(heartbeat.node_id.clone());
        }
        // An absence is no delay, and neither is the long interval of an idle node.
        if !contact.is_reachable(context) || contact.interval > context.config.heartbeat_ms {
            contact.detector = new_detector(context.config);
        }
        contact.detector.hear(arrived, 0);
        contact.heard = true;
        contact.last = Some(arrived);
        contact.assigned = None;
        contact.cpu_usage = sanitize_load(heartbeat.cpu_usage);
        contact.memory_usage = sanitize_load(heartbeat.memory_usage);
        contact.measurements.clone_from(&heartbeat.measurements);
        contact.problem.clone_from(&heartbeat.problem);
        contact.heard_unix_s = (context.cluster_ms() / 1_000) as i64;
        self.to_check.insert(heartbeat.node_id.clone());
    }

    /// Marks every heartbeat up to `ticket` as confirmed by a quorum.
    pub(crate) fn on_quorum(&mut self, ticket: u64) {
        self.confirmed = self.confirmed.max(ticket);
    }

    /// Answers heartbeats that are confirmed, proposes missing registrations, and gives up on
    /// heartbeats that waited too long for a quorum.
    pub(crate) fn answer_heartbeats(
        &mut self,
        context: &StepContext<'_>,
        leases: &mut Leases,
        instruct: Instruct<'_>,
        outbox: &mut Outbox,
        actions: &mut Vec<Action>,
    ) {
        let mut newcomers = 0;
        let mut gone = None;
        for (ticket, pending) in std::mem::take(&mut self.pending) {
            let confirmed = ticket <= self.confirmed;
            let answer = match self.registration(context.view, &pending.heartbeat) {
                Registration::Known if confirmed => {
                    Some(self.answer(context, leases, instruct, outbox, &pending))
                }
                Registration::Stale if confirmed => Some(revoke_all(context, &pending.heartbeat)),
                Registration::Overtaken if confirmed => Some(refuse(Refusal::Overtaken)),
                Registration::Deregistered if confirmed => Some(refuse(Refusal::Deregistered)),
                Registration::Known
                | Registration::Stale
                | Registration::Overtaken
                | Registration::Deregistered => None,
                Registration::Needed => {
                    let is_new = !context.view.nodes.contains_key(&pending.heartbeat.node_id);
                    newcomers += usize::from(is_new);
                    // A newcomer beyond the limit takes the place of a node that is gone.
                    let excess = (context.view.nodes.len() + newcomers)
                        .checked_sub(NODES_MAX + 1)
                        .filter(|_| is_new);
                    let replaced = excess
                        .map(|at| gone.get_or_insert_with(|| self.gone_nodes(context)).get(at));
                    match replaced {
                        None => register(context.view, outbox, &pending.heartbeat),
                        Some(Some(node_id)) => deregister(context.view, outbox, node_id),
                        Some(None) => {}
                    }
                    (confirmed && replaced == Some(None)).then(|| refuse(Refusal::TooManyNodes))
                }
            };
            if answer.is_some() || context.now >= pending.arrived + quorum_timeout(context.config) {
                actions.push(Action::AnswerHeartbeat { ticket, answer });
            } else {
                self.pending.insert(ticket, pending);
            }
        }
    }

    /// Returns the nodes that sent no heartbeats for long and have no lease. The one that was heard
    /// from first comes first.
    fn gone_nodes(&self, context: &StepContext<'_>) -> Vec<String> {
        let is_gone = |row: &NodeRow| {
            let node = row.get_node();
            let contact = self.contacts.get(&row.get_node().node_id);
            node.status == NodeStatus::UNHEALTHY
                && contact.is_some_and(|contact| contact.unresponsive(context))
                && context.view.leases_of_node(&node.node_id).is_empty()
        };
        let rows = context.view.nodes.values().filter(|row| is_gone(row));
        let mut gone: Vec<(i64, &str)> =
            rows.map(|row| (row.get_node().last_heartbeat, row.get_node().get_node_id())).collect();
        gone.sort_unstable();
        gone.into_iter().map(|(_, node_id)| node_id.to_owned()).collect()
    }

    fn registration(&self, view: &View, heartbeat: &Heartbeat) -> Registration {
        let Some(row) = view.nodes.get(&heartbeat.node_id) else {
            // A worker's last heartbeat can still be on its way when the worker deregisters.
            return if heartbeat.incarnation == 0 {
                Registration::Needed
            } else {
                Registration::Deregistered
            };
        };
        if heartbeat.boot_nonce == 0 || heartbeat.boot_nonce == row.boot_nonce {
            return Registration::Known;
        }
        // The cluster was restored from a backup that is older than this process.
        if heartbeat.incarnation > row.get_node().incarnation {
            return Registration::Deregistered;
        }
        // This process was registered before, and the node now has another nonce: the process was
        // replaced.
        if heartbeat.incarnation != 0 {
            return Registration::Stale;
        }
        if overtaken(row, heartbeat.boot_nonce, heartbeat.generation) {
            return Registration::Overtaken;
        }
        Registration::Needed
    }

    fn answer(
        &mut self,
        context: &StepContext<'_>,
        leases: &mut Leases,
        instruct: Instruct<'_>,
        outbox: &mut Outbox,
        pending: &Pending,
    ) -> HeartbeatAnswer {
        let node_id = &pending.heartbeat.node_id;
        // The heartbeat that registered the node arrived before the node was known, so it is
        // recorded now.
        if self.contacts.get(node_id).is_some_and(|contact| !contact.heard) {
            self.record(context, pending.arrived, &pending.heartbeat);
        }
        let known_gpus = context.view.nodes.get(node_id).map_or(0, |row| row.get_node().gpus.len());
        if pending.heartbeat.node.as_ref().is_some_and(|node| node.gpus.len() > known_gpus) {
            register(context.view, outbox, &pending.heartbeat);
        }
        gpu_health::report_changes(context.view, outbox, &pending.heartbeat);
        let idle =
            pending.heartbeat.held.is_empty() && context.view.leases_of_node(node_id).is_empty();
        let config = context.config;
        let interval = if idle { idle_interval(context, pending) } else { config.heartbeat_ms };
        if let Some(contact) = self.contacts.get_mut(node_id) {
            contact.interval = interval;
        }
        let mut answer = base_answer(context, node_id, interval);
        leases.renew(context, outbox, &pending.heartbeat, pending.arrived, &mut answer);
        if let Some(row) = context.view.nodes.get(node_id) {
            instruct(row.get_node(), idle, &mut answer);
        }
        answer
    }

    /// Proposes node status changes and the load report.
    pub(crate) fn update_nodes(&mut self, context: &StepContext<'_>, outbox: &mut Outbox) {
        self.to_check.extend(self.silence_timers.pop_due(context.now));
        for node_id in std::mem::take(&mut self.to_check) {
            let Some(row) = context.view.nodes.get(&node_id) else { continue };
            let Some(contact) = self.contacts.get_mut(&node_id) else { continue };
            // An idle worker may notice an election only at its next heartbeat.
            let extra_grace = if row.open_tasks == 0 {
                idle_interval_max(context) - context.config.heartbeat_ms
            } else {
                0
            };
            contact.last.get_or_insert(self.grace_until.max(context.now) + extra_grace);
            contact.note_tasks(context, row);
            if let Some(at) = contact.next_check(context) {
                self.silence_timers.set(node_id.clone(), at);
            }
            if contact.is_gone(context, row) {
                deregister(context.view, outbox, &node_id);
                self.silence_timers.set(node_id, context.now + RETRY_PAUSE_MS);
                continue;
            }
            let Some((status, problem)) = contact.new_status(context, row.get_node()) else {
                continue;
            };
            let subject = Subject::Node(node_id.clone());
            if outbox.is_free(&subject) {
                outbox.put(
                    subject,
                    Command_oneof_kind::node_status_change(status_change(row, status, problem)),
                );
            }
            // Retry until the row shows the new status. The proposal may be refused (for example,
            // because a disk is full) or lost.
            self.silence_timers.set(node_id, context.now + RETRY_PAUSE_MS);
        }
        self.report_loads(context, outbox);
    }

    fn report_loads(&mut self, context: &StepContext<'_>, outbox: &mut Outbox) {
        let now = context.now;
        if now < self.next_load_report || !outbox.is_free(&Subject::Load) {
            return;
        }
        let mut report = LoadReport::default();
        let mut bytes = 0;
        let last = self.last_reported.clone();
        'full: for turn in [(Excluded(&last), Unbounded), (Unbounded, Included(&last))] {
            for (node_id, contact) in self.contacts.range_mut::<String, _>(turn) {
                if !contact.needs_report(now) || !context.view.nodes.contains_key(node_id) {
                    continue;
                }
                contact.reported = Some((now, contact.cpu_usage, contact.memory_usage));
                let load = NodeLoad {
                    node_id: node_id.clone(),
                    cpu_usage: contact.cpu_usage,
                    memory_usage: contact.memory_usage,
                    last_heartbeat: contact.heard_unix_s,
                    measurements: contact.measurements.clone().into(),
                    ..NodeLoad::default()
                };
                bytes += load.compute_size();
                report.loads.push(load);
                if report.loads.len() == LOADS_PER_REPORT_MAX || bytes >= LOAD_REPORT_BYTES_MAX {
                    self.last_reported.clone_from(node_id);
                    break 'full;
                }
            }
        }
        if !report.loads.is_empty() && context.cluster_ms() > 0 {
            self.next_load_report = now + LOAD_REPORT_EVERY_MS;
            outbox.put(Subject::Load, Command_oneof_kind::load_report(report));
        }
    }

    pub(crate) fn next_wake(&self, config: &Config) -> Option<Millis> {
        // Tickets are in order of arrival, so the first pending heartbeat is the oldest.
        let oldest =
            self.pending.values().next().map(|pending| pending.arrived + quorum_timeout(config));
        [oldest, self.silence_timers.next()].into_iter().flatten().min()
    }
}

impl Contact {
    fn new(config: &Config, incarnation: u64) -> Self {
        Self {
            incarnation,
            heard: false,
            last: None,
            interval: config.heartbeat_ms,
            detector: new_detector(config),
            assigned: None,
            cpu_usage: 0.0,
            memory_usage: 0.0,
            measurements: Vec::new(),
            problem: String::new(),
            heard_unix_s: 0,
            reported: None,
        }
    }

    fn unknown_after(&self, config: &Config) -> Millis {
        self.interval * config.unknown_after_heartbeats
    }

    /// Returns when the node counts as unresponsive, unless a heartbeat arrives.
    fn unknown_at(&self, config: &Config) -> Option<Millis> {
        let adapted = self.detector.silent_at().unwrap_or_default();
        let adapted = adapted.min(self.last? + config.lease_ttl_ms);
        let regular = adapted.max(self.last? + self.unknown_after(config));
        let window = config.heartbeat_ms * config.unknown_after_heartbeats;
        Some(self.assigned.map_or(regular, |at| regular.min(at + window)))
    }

    /// A dead node must not get one task after another until its long interval has passed.
    fn note_tasks(&mut self, context: &StepContext<'_>, row: &NodeRow) {
        if !self.unresponsive(context) {
            let owes_heartbeat = row.open_tasks > 0 && self.interval > context.config.heartbeat_ms;
            self.assigned = owes_heartbeat.then(|| self.assigned.unwrap_or(context.now));
        }
    }

    fn is_reachable(&self, context: &StepContext<'_>) -> bool {
        self.heard && !self.unresponsive(context)
    }

    fn unresponsive(&self, context: &StepContext<'_>) -> bool {
        self.unknown_at(context.config).is_some_and(|at| context.now >= at)
    }

    fn unhealthy_after(&self, config: &Config) -> Millis {
        self.unknown_after(config).max(config.lease_ttl_ms)
    }

    /// Returns whether the node's row can be removed. A cordoned or drained node stays, because its
    /// row has that setting.
    fn is_gone(&self, context: &StepContext<'_>, row: &NodeRow) -> bool {
        let node = row.get_node();
        let is_kept = node.eligibility != Eligibility::ELIGIBLE || row.open_tasks > 0;
        !is_kept
            && is_unresponsive(row)
            && self.last.is_some_and(|last| context.now >= last + GONE_AFTER_MS)
    }

    /// Returns the status and problem that the row should show, or `None` if the row is up to date.
    /// Missing heartbeats never improve a status.
    fn new_status(&self, context: &StepContext<'_>, node: &Node) -> Option<(NodeStatus, String)> {
        let unresponsive = self.unresponsive(context);
        let gone = self
            .last
            .is_some_and(|last| context.now >= last + self.unhealthy_after(context.config));
        let status = match node.status {
            NodeStatus::HEALTHY | NodeStatus::UNKNOWN if gone => NodeStatus::UNHEALTHY,
            NodeStatus::HEALTHY if unresponsive => NodeStatus::UNKNOWN,
            // The node no longer reports its problem, so the problem is cleared.
            NodeStatus::UNHEALTHY if gone && !node.problem.is_empty() => NodeStatus::UNHEALTHY,
            _ if !self.heard || unresponsive => return None,
            _ if !self.problem.is_empty() => return self.problem_status(node),
            NodeStatus::UNKNOWN | NodeStatus::UNHEALTHY => NodeStatus::HEALTHY,
            NodeStatus::HEALTHY => return None,
        };
        Some((status, String::new()))
    }

    /// Returns the status of a node that reports a problem, unless its row already shows both.
    fn problem_status(&self, node: &Node) -> Option<(NodeStatus, String)> {
        let known = node.status == NodeStatus::UNHEALTHY && node.problem == self.problem;
        (!known).then(|| (NodeStatus::UNHEALTHY, self.problem.clone()))
    }

    /// Returns when missing heartbeats next change the node's status.
    fn next_check(&self, context: &StepContext<'_>) -> Option<Millis> {
        let last = self.last?;
        let checks = [
            self.unknown_at(context.config)?,
            last + self.unhealthy_after(context.config),
            last + GONE_AFTER_MS,
        ];
        checks.into_iter().filter(|at| *at > context.now).min()
    }

    fn needs_report(&self, now: Millis) -> bool {
        if !self.heard {
            return false;
        }
        match self.reported {
            None => true,
            Some((at, cpu, memory)) => {
                let load_changed =
                    load_changed(cpu, self.cpu_usage) || load_changed(memory, self.memory_usage);
                self.last.is_some_and(|last| last > at)
                    && (load_changed || now >= at + LOAD_REPORT_IDLE_MS)
            }
        }
    }
}

fn new_detector(config: &Config) -> FailureDetector {
    FailureDetector::new(config.heartbeat_ms, config.heartbeat_ms * config.unknown_after_heartbeats)
}

/// Proposes to register the node. A heartbeat without a description keeps the registered one.
fn register(view: &View, outbox: &mut Outbox, heartbeat: &Heartbeat) {
    let subject = Subject::Node(heartbeat.node_id.clone());
    if !outbox.is_free(&subject) {
        return;
    }
    let known = || view.nodes.get(&heartbeat.node_id).map(|row| row.get_node().clone());
    let mut node: Node = heartbeat.node.clone().or_else(known).unwrap_or_default();
    node.node_id = heartbeat.node_id.clone();
    let mut register = RegisterNode {
        boot_nonce: heartbeat.boot_nonce,
        generation: heartbeat.generation,
        gpu_problems: heartbeat.gpu_problems.clone().into(),
        ..RegisterNode::default()
    };
    register.set_node(node);
    outbox.put(subject, Command_oneof_kind::register_node(register));
}

/// Proposes to delete the node.
fn deregister(view: &View, outbox: &mut Outbox, node_id: &str) {
    let subject = Subject::Node(node_id.to_owned());
    let Some(row) = view.nodes.get(node_id).filter(|_| outbox.is_free(&subject)) else { return };
    let node_id = node_id.to_owned();
    let incarnation = row.get_node().incarnation;
    let command = Deregister { node_id, incarnation, ..Deregister::default() };
    outbox.put(subject, Command_oneof_kind::deregister(command));
}

fn refuse(refusal: Refusal) -> HeartbeatAnswer {
    HeartbeatAnswer { refusal: Some(refusal), ..HeartbeatAnswer::default() }
}

fn status_change(row: &NodeRow, status: NodeStatus, problem: String) -> NodeStatusChange {
    NodeStatusChange {
        node_id: row.get_node().node_id.clone(),
        incarnation: row.get_node().incarnation,
        status,
        problem,
        ..NodeStatusChange::default()
    }
}

/// The answer to a replaced process: all its leases are revoked.
fn revoke_all(context: &StepContext<'_>, heartbeat: &Heartbeat) -> HeartbeatAnswer {
    HeartbeatAnswer {
        revoked: heartbeat.held.clone(),
        ..base_answer(context, &heartbeat.node_id, context.config.heartbeat_ms)
    }
}

fn base_answer(context: &StepContext<'_>, node_id: &str, interval: Millis) -> HeartbeatAnswer {
    let shares = context.view.nodes.len().div_ceil(LEADER_CHECK_NODES).max(1) as u64;
    HeartbeatAnswer {
        leader_check_ms: u32::try_from(shares * LEADER_CHECK_MS).unwrap_or(u32::MAX),
        incarnation: context.view.nodes.get(node_id).map_or(0, |row| row.get_node().incarnation),
        next_heartbeat_ms: u32::try_from(interval).unwrap_or(u32::MAX),
        lease_ttl_ms: u32::try_from(context.config.lease_ttl_ms).unwrap_or(u32::MAX),
        ..HeartbeatAnswer::default()
    }
}

/// How long a heartbeat waits for its quorum.
fn quorum_timeout(config: &Config) -> Millis {
    config.lease_ttl_ms / 3
}

/// Returns the longest heartbeat interval of idle workers. It grows with the number of nodes, to
/// limit the leader's load.
fn idle_interval_max(context: &StepContext<'_>) -> Millis {
    let nodes = context.view.nodes.len();
    let grown = if nodes <= SMALL_FLEET { 0 } else { nodes as u64 * IDLE_HEARTBEAT_MS_PER_NODE };
    grown.min(HEARTBEAT_MAX_MS).max(context.config.heartbeat_ms)
}

/// Returns the time from an idle worker's heartbeat to its next one. The name of the node decides
/// its burst, because all workers send a heartbeat at once after an election.
fn idle_interval(context: &StepContext<'_>, pending: &Pending) -> Millis {
    let longest = idle_interval_max(context);
    if longest < BURSTING_INTERVAL_MS_MIN {
        return longest;
    }
    let bursts = longest / HEARTBEAT_BURST_MS - 1;
    let burst = pending
        .heartbeat
        .node_id
        .bytes()
        .fold(0, |hash, byte| (hash * 257 + u64::from(byte)) % bursts);
    let period = bursts * HEARTBEAT_BURST_MS;
    // A heartbeat that comes just before its burst waits for the next one.
    HEARTBEAT_BURST_MS + period - (pending.arrived + burst * HEARTBEAT_BURST_MS) % period
}

/// Replaces invalid load values by 0. Some agents send percentages; that is harmless, because only
/// the order of nodes matters.
fn sanitize_load(value: f64) -> f64 {
    if value.is_finite() { value.max(0.0) } else { 0.0 }
}

/// Returns whether a load changed enough to be reported.
fn load_changed(old: f64, new: f64) -> bool {
    (old - new).abs() >= LOAD_STEP * old.max(1.0)
}
