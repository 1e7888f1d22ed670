//! The simulation itself: a queue of events in virtual time, handled one after another on one
//! thread.
//!
//! All random choices come from the seed. An event may enqueue further events.
//!
//! - `turns` runs the loops of the replicas, and `decisions` the leader's controllers.
//! - `traffic` and `peer_calls` deliver messages and calls.
//! - `workers` runs the workers, `kv` the clients of keys, and `tokens` the client of tokens.
//! - `faults` injects faults, and `members` changes the membership.
//! - `restores` replaces the cluster by one from a backup.
//! - `healing` ends the faults and checks that everything converges.
//! - `owners` interrupts train jobs, and `training` checks their artifacts.
//! - `emptying` deletes everything at the end.

mod decisions;
mod emptying;
mod event;
mod faults;
mod healing;
mod kv;
mod members;
mod owners;
mod peer_calls;
mod restores;
mod tokens;
mod traffic;
mod training;
mod turns;
mod workers;

use std::collections::BTreeMap;

use raftgrid_proto::v1::{Command_oneof_kind as Kind, CommandBatch, Lease};
use raftgrid_raft_driver::{ChangeError, Index, MembershipChange, Role, Status};
use raftgrid_state_machine::command;
use raftgrid_store::BootMode;
use slog::Logger;

use crate::calls::Caller;
use crate::check::Checks;
use crate::check::kv::KvChecks;
use crate::client::{Client, ClientContext, ClientSettings};
use crate::disk::Crash;
use crate::kv::client::KvClient;
use crate::limits::{EVENTS_MAX, EVENTS_PER_TASK_MAX};
use crate::network::{Network, OUTSIDE};
use crate::node::ReplicaMachine;
use crate::outgoing_calls::OutgoingCall;
use crate::plan::RunSpec;
use crate::ports::Outbox;
use crate::rng::Rng;
use crate::slice_ports::SlicePorts;
use crate::token_client::TokenClient;
use crate::trace::{Sink, Trace};
use crate::worker::Worker;

use event::{Event, Fault};

const CLUSTER: &str = "simulated";

/// Selects the random stream of the clients of keys. It takes no numbers from the other streams.
const KV_STREAM: u64 = u64::from_be_bytes(*b"the keys");

/// How often the number of created tasks is checked, in microseconds.
const HEAL_RETRY_US: u64 = 500_000;

/// The parameters of a run.
pub struct Options {
    /// Determines everything that happens in the run.
    pub seed: u64,
    /// Number of bootstrap members.
    pub nodes: u64,
    /// Number of tasks to create. Faults continue until then. 0: the seed determines the faults and
    /// their duration.
    pub tasks: u64,
    /// Receives each event as a line of text.
    pub sink: Option<Sink>,
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub seed: u64,
    /// Hash of all events.
    pub hash: u64,
    /// Number of events.
    pub events: u64,
    /// Duration in virtual time, in microseconds.
    pub virtual_us: u64,
    /// Number of committed Raft entries.
    pub entries: u64,
    /// Descriptions of what went wrong. Empty: the run succeeded.
    pub violations: Vec<String>,
    /// The last events before a failure. Empty if there are no violations.
    pub tail: String,
    /// How often each kind of event happened, by name. Shows whether the run covered what it
    /// should.
    pub counts: BTreeMap<&'static str, u64>,
}

/// Results of membership changes.
type Changes = Outbox<(MembershipChange, Result<Index, ChangeError>)>;

/// The state of a run.
pub struct World {
    plan: RunSpec,
    rng: Rng,
    now_us: u64,
    sequence: u64,
    heap: BTreeMap<(u64, u64), Box<Event>>,
    trace: Trace,
    nodes: BTreeMap<u64, ReplicaMachine>,
    /// Number of bootstrap members.
    bootstrap_members: usize,
    /// The final reads of all artifacts, once they have started.
    reading: Option<training::Reading>,
    reading_until_us: u64,
    /// When all that ended must be deleted. 0: the other checks come first.
    emptying_until_us: u64,
    /// Ids of the replicas that clients know.
    known: Vec<u64>,
    next_node: u64,
    network: Network,
    clients: Vec<Client>,
    workers: Vec<Worker>,
    kv_clients: Vec<KvClient>,
    kv_checks: KvChecks,
    token_client: TokenClient,
    /// When each client and worker is woken next. Only the newest wake-up counts.
    wakes: BTreeMap<Caller, u64>,
    /// For each pending heartbeat, the leases in it that had already ended when it was sent.
    ended_when_sent: BTreeMap<(Caller, u64), Vec<Lease>>,
    keys: Vec<String>,
    checks: Checks,
    slice_ports: SlicePorts,
    changes: Changes,
    backup: Option<restores::Backup>,
    healing: bool,
    /// When the faults ended.
    healed_us: u64,
    /// When the cluster must have converged, unless tasks still end.
    converged_until_us: u64,
    /// Number of ended tasks when the time to converge was last extended.
    ended_tasks: u64,
    finished: bool,
    counts: BTreeMap<&'static str, u64>,
    logger: Logger,
}

/// Runs a seed.
pub fn run(options: Options) -> Report {
    let mut rng = plan_rng(options.seed);
    let plan = match options.tasks {
        0 => RunSpec::draw(&mut rng),
        tasks => RunSpec::for_tasks(tasks, &mut rng),
    };
    run_plan(options, plan)
}

/// Returns the random stream for a seed's plan. The simulation uses other streams, so a custom plan
/// doesn't change them.
pub(crate) fn plan_rng(seed: u64) -> Rng {
    Rng::new(seed).split()
}

/// Runs a seed with a custom plan.
pub fn run_plan(options: Options, plan: RunSpec) -> Report {
    let _quiet = crate::panics::quiet();
    let seed = options.seed;
    let mut world = World::new(options, plan);
    // A replica's panic counts as a crash and is caught elsewhere. A panic that arrives here comes
    // from a checker or from the simulation.
    if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.go())).is_err() {
        world.checks.add_violation(format!("panic: {}", crate::panics::last()));
    }
    world.report(seed)
}

impl World {
    fn new(options: Options, plan: RunSpec) -> Self {
        let mut rng = Rng::new(options.seed);
        let _plan = rng.split();
        let network = Network::new(&plan, rng.split());
        let bootstrap_members: Vec<u64> = (1..=options.nodes).collect();
        let mut nodes = BTreeMap::new();
        for id in &bootstrap_members {
            let mode = BootMode::Bootstrap {
                cluster_id: CLUSTER.to_owned(),
                node_id: *id,
                bootstrap_members: bootstrap_members.clone(),
            };
            nodes.insert(*id, ReplicaMachine::new(*id, mode, &plan, &mut rng));
        }
        let clients = (0..plan.clients as usize)
            .map(|number| Client::new(number, ClientSettings::new(&plan), rng.split()))
            .collect();
        let slice_ports = SlicePorts::default();
        let workers = (0..plan.workers as usize)
            .map(|number| Worker::new(number, &plan, slice_ports.clone(), rng.split()))
            .collect();
        let mut kv_rng = Rng::new(options.seed ^ KV_STREAM);
        Self {
            rng,
            now_us: 0,
            sequence: 0,
            heap: BTreeMap::new(),
            trace: Trace::new(options.sink),
            nodes,
            bootstrap_members: bootstrap_members.len(),
            reading: None,
            emptying_until_us: 0,
            reading_until_us: 0,
            next_node: options.nodes + 1,
            known: bootstrap_members,
            network,
            clients,
            workers,
            kv_clients: (0..plan.kv_clients).map(|_| KvClient::new(kv_rng.split())).collect(),
            kv_checks: KvChecks::new(plan.drift_ppm.unsigned_abs()),
            token_client: TokenClient::new(kv_rng.split()),
            wakes: BTreeMap::new(),
            ended_when_sent: BTreeMap::new(),
            keys: Vec::new(),
            checks: Checks::default(),
            slice_ports,
            changes: Changes::default(),
            backup: None,
            healing: false,
            healed_us: 0,
            converged_until_us: 0,
            ended_tasks: 0,
            finished: false,
            counts: BTreeMap::new(),
            logger: Logger::root(slog::Discard, slog::o!()),
            plan,
        }
    }

    fn go(&mut self) {
        for id in self.known.clone() {
            let at = self.rng.below(50_000);
            self.enqueue(at, Event::Start { node: id });
        }
        for number in 0..self.clients.len() {
            self.enqueue_wake(Caller::Client(number), 100_000);
        }
        for number in 0..self.workers.len() {
            self.enqueue_wake(Caller::Worker(number), 200_000);
        }
        for number in 0..self.kv_clients.len() {
            self.enqueue_wake(Caller::Kv(number), 100_000);
        }
        if self.plan.tokens {
            self.enqueue_wake(Caller::Token, 100_000);
        }
        for fault in Fault::ALL {
            self.enqueue_fault(fault);
        }
        self.enqueue(self.plan.faults_ms * 1_000, Event::Heal);
        while let Some(((at, _), event)) = self.heap.pop_first() {
            self.now_us = at;
            self.handle_event(*event);
            if self.finished || self.checks.violations().len() >= crate::limits::VIOLATIONS_MAX {
                break;
            }
            if self.trace.events() > EVENTS_MAX + self.plan.tasks * EVENTS_PER_TASK_MAX {
                self.checks.add_violation("too many events: the run probably loops".to_owned());
                break;
            }
        }
    }

    fn report(self, seed: u64) -> Report {
        let violations = self.checks.violations().to_vec();
        Report {
            seed,
            hash: self.trace.hash(),
            events: self.trace.events(),
            virtual_us: self.now_us,
            entries: self.checks.logs.last_committed(),
            tail: if violations.is_empty() { String::new() } else { self.trace.tail() },
            violations,
            counts: self.counts,
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn note(&mut self, what: &'static str, figures: [u64; 4]) {
        self.trace.note(self.now_us, what, figures);
    }

    fn enqueue(&mut self, at_us: u64, event: Event) {
        self.sequence += 1;
        self.heap.insert((at_us.max(self.now_us), self.sequence), Box::new(event));
    }

    fn enqueue_after(&mut self, delay_us: u64, event: Event) {
        self.enqueue(self.now_us + delay_us, event);
    }

    fn handle_event(&mut self, event: Event) {
        if let Some((node, generation)) = event.node() {
            let Some(machine) = self.nodes.get_mut(&node) else { return };
            if generation.is_some_and(|generation| {
                generation != machine.generation || machine.live.is_none()
            }) {
                return;
            }
            if machine.paused_until_us > self.now_us {
                let at = machine.paused_until_us;
                return self.enqueue(at, event);
            }
            let thread = if let Event::Turn { turn, .. } = &event { turn.thread() } else { None };
            let stalled = thread.map_or(0, |thread| machine.stalled_until_us[thread]);
            if stalled > self.now_us {
                return self.enqueue(stalled, event);
            }
            machine.clock.set(self.now_us);
        }
        match event {
            Event::Start { node } => self.start(node),
            Event::Turn { node, turn, .. } => self.turn(node, turn),
            Event::Decision { node, decision, .. } => self.propose_late(node, decision),
            Event::Message { to, from, store, message } => self.deliver(to, from, store, message),
            Event::Snapshot(transfer) => self.deliver_snapshot(*transfer),
            Event::SnapshotReport { node, to, ok, .. } => self.report_snapshot(node, to, ok),
            Event::PeerCall { to, from, generation, number, request } => {
                self.deliver_peer_call(to, (from, generation, number), request)
            }
            Event::PeerReply { to, number, answer, .. } => {
                self.deliver_peer_reply(to, number, answer)
            }
            Event::Call { node, caller, number, request } => {
                self.deliver_call(node, caller, number, request)
            }
            Event::Answer { caller, number, response } => {
                self.deliver_answer(caller, number, response)
            }
            Event::Wake(caller) => self.wake(caller),
            Event::WorkerAway { worker, until_us } => self.make_unavailable(worker, until_us, true),
            Event::Fault(fault) => self.fault(fault),
            Event::EndPartition => {
                self.note("heal", [0; 4]);
                self.network.reconnect();
            }
            Event::Repair { node } => self.repair(node),
            Event::Retire { node } => self.retire(node),
            Event::Heal if self.is_short_of_tasks() => {
                self.enqueue_after(HEAL_RETRY_US, Event::Heal)
            }
            Event::Heal => self.heal(),
            Event::CheckConvergence => self.check_convergence(),
        }
    }

    /// Starts a replica's process, unless it runs already or the replica is gone.
    fn start(&mut self, node: u64) {
        let Some(machine) = self.nodes.get_mut(&node) else { return };
        machine.starting = false;
        if machine.gone || machine.live.is_some() {
            return;
        }
        if self.plan.crash_inside > 0
            && !self.healing
            && self.rng.chance(self.plan.crash_inside / 2)
        {
            machine.disk.set_crash_countdown(Some(self.rng.between(1, 30)));
        }
        let started = machine.start(&self.plan, &self.logger);
        let generation = machine.generation;
        let may_fail = machine.may_fail();
        let suspect = machine.suspect;
        match started {
            Ok(()) => {
                self.note("start", [node, generation, 0, 0]);
                if !machine_has_crashed(self.nodes.get(&node)) {
                    self.enqueue_loops(node);
                    self.finish_step(node);
                } else {
                    self.crash(node, Crash::Power);
                }
            }
            Err(cause) => {
                self.note("no-start", [node, generation, 0, 0]);
                self.count("start refused");
                if machine_has_crashed(self.nodes.get(&node)) {
                    self.crash(node, Crash::Power);
                } else if suspect {
                    self.lose(node);
                } else if may_fail {
                    self.crash(node, Crash::Process);
                } else {
                    self.checks
                        .add_violation(format!("node {node} does not start again: {}", cause.0));
                    self.lose(node);
                }
            }
        }
    }

    /// Ends a replica's process abruptly and enqueues its restart.
    fn crash(&mut self, node: u64, crash: Crash) {
        // Half of the restarts happen so fast that other replicas may not notice the crash.
        let pause = if self.rng.chance(500) {
            1_000 + self.rng.below(60_000)
        } else {
            100_000 + self.rng.around(1_500_000)
        };
        let Some(machine) = self.nodes.get_mut(&node) else { return };
        // Crash the disk first, so that the process can't write while it is dropped.
        machine.disk.crash(crash);
        let live = machine.live.take();
        let dropped = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(live)));
        let gone = machine.gone;
        let starting = machine.starting;
        machine.starting = !gone;
        self.note("crash", [node, crash as u64, 0, 0]);
        if dropped.is_err() {
            let cause = crate::panics::last();
            self.checks.add_violation(format!(
                "node {node} panicked while its process was dropped: {cause}"
            ));
        }
        if !gone && !starting {
            self.enqueue_after(pause, Event::Start { node });
        }
    }

    /// Handles a process that ended by itself. That is a violation unless a fault explains it.
    fn died(&mut self, node: u64, cause: &str) {
        let may = self.nodes.get(&node).is_some_and(ReplicaMachine::may_fail);
        self.note("died", [node, u64::from(may), 0, 0]);
        self.count("died");
        if !may {
            self.checks.add_violation(format!("node {node} ended itself: {cause}"));
        }
        let crash = if self.rng.chance(500) { Crash::Power } else { Crash::Process };
        self.crash(node, crash);
    }

    /// Removes a replica for good, with its disk.
    fn lose(&mut self, node: u64) {
        if let Some(machine) = self.nodes.get_mut(&node) {
            machine.gone = true;
            let live = machine.live.take();
            machine.disk.crash(Crash::Power);
            // A panic while the process is dropped doesn't matter.
            let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(live)));
        }
        self.known.retain(|known| *known != node);
        self.note("lost", [node, 0, 0, 0]);
        self.count("lost disk");
    }

    fn status(&self, node: u64) -> Option<std::sync::Arc<Status>> {
        self.nodes.get(&node)?.live.as_ref().map(|live| live.stepped.replica.handle().status())
    }

    /// Returns the status of the running leader with the highest term.
    fn leader(&self) -> Option<std::sync::Arc<Status>> {
        let up = self.nodes.keys().filter_map(|node| self.status(*node));
        up.filter(|status| status.role == Role::Leader).max_by_key(|status| status.term)
    }

    /// Lets a replica propose commands, and ignores their replies.
    fn propose(&mut self, node: u64, commands: Vec<Kind>) {
        if commands.is_empty() {
            return;
        }
        self.run_on(node, |live| {
            let batch = CommandBatch {
                commands: commands.into_iter().map(command).collect(),
                ..CommandBatch::default()
            };
            live.stepped.replica.proposals().propose_local(batch, Box::new(|_| ()));
            Ok(())
        });
    }

    /// Wakes a client or worker at `at_us`, unless an earlier wake-up is already enqueued.
    fn enqueue_wake(&mut self, caller: Caller, at_us: u64) {
        let at = at_us.max(self.now_us);
        if self.wakes.get(&caller).is_none_or(|pending| at < *pending) {
            self.wakes.insert(caller, at);
            self.enqueue(at, Event::Wake(caller));
        }
    }

    fn wake(&mut self, caller: Caller) {
        if self.wakes.get(&caller) != Some(&self.now_us) {
            return;
        }
        self.wakes.remove(&caller);
        match caller {
            Caller::Client(number) => self.wake_client(number),
            Caller::Worker(number) => self.wake_worker(number),
            Caller::Kv(number) => self.wake_kv_client(number),
            Caller::Token => self.wake_token_client(),
        }
    }

    fn wake_client(&mut self, number: usize) {
        let Some(client) = self.clients.get_mut(number) else { return };
        let mut context = ClientContext {
            now_us: self.now_us,
            nodes: &self.known,
            keys: &mut self.keys,
            checks: &mut self.checks,
        };
        let ask = client.wake(&mut context);
        self.after_client(number, ask);
    }

    fn after_client(&mut self, number: usize, ask: Option<OutgoingCall>) {
        if let Some(ask) = ask {
            self.send_call(Caller::Client(number), ask);
        }
        if let Some(at) = self.clients.get(number).and_then(Client::wake_us) {
            self.enqueue_wake(Caller::Client(number), at.max(self.now_us + 1));
        }
    }

    fn places(&self) -> Vec<u64> {
        let mut places: Vec<u64> = self.nodes.keys().copied().collect();
        places.push(OUTSIDE);
        places
    }
}

fn machine_has_crashed(machine: Option<&ReplicaMachine>) -> bool {
    machine.is_some_and(|machine| machine.disk.has_crashed())
}
