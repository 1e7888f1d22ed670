//! One run: a queue of actions in virtual time, with the faults and the clients.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::FutureExt;
use raftgrid_embed_core::Error;
use raftgrid_raft_driver::{Fatal, Message, NodeId};
use raftgrid_store::BootMode;

use super::history::History;
use super::process::{Change, Effect, Ended, Process, Turn};
use super::{Failure, Report, Simulated, Simulation};
use crate::check::violation::Violation;
use crate::disk::{Crash, SimDisk};
use crate::network::Network;
use crate::plan::RunSpec;
use crate::ports::receive_snapshot;
use crate::rng::Rng;

const FOUNDERS: [NodeId; 3] = [1, 2, 3];
/// The faults end at this time. All times are in microseconds.
const FAULTS_US: u64 = 30_000_000;
/// Every member must have served a command by this time.
const END_US: u64 = 150_000_000;
/// Mean times between two calls of clients, and between two faults.
const CALL_US: u64 = 60_000;
const FAULT_US: u64 = 2_000_000;
/// Mean time for which a process is down, or a call waits until it notices a broken connection.
const OUTAGE_US: u64 = 1_500_000;

type Checked = Result<(), Violation>;
type Action<'a, M> = Box<dyn FnOnce(&mut World<'a, M>) -> Checked + 'a>;

/// A machine outlives its processes.
struct Machine<M: Simulated> {
    disk: SimDisk,
    /// Counts its crashes.
    generation: u64,
    process: Option<Process<M>>,
}

pub(super) struct World<'a, M: Simulated> {
    simulation: &'a Simulation<M>,
    seed: u64,
    rng: Rng,
    plan: RunSpec,
    network: Network,
    now_us: u64,
    /// The same time, for the processes.
    clock_us: Arc<AtomicU64>,
    /// By time, and in the order in which they were enqueued.
    actions: BTreeMap<(u64, u64), Action<'a, M>>,
    /// Numbers the actions and the commands.
    counter: u64,
    /// Removed replicas keep running, and clients keep calling them.
    machines: BTreeMap<NodeId, Machine<M>>,
    members: BTreeSet<NodeId>,
    /// The change that is asked for until it succeeds.
    change: Option<Change>,
    /// The replicas that have served a command since the faults ended.
    recovered: BTreeSet<NodeId>,
    history: History,
    report: Report,
}

impl<'a, M: Simulated> World<'a, M> {
    pub(super) fn new(simulation: &'a Simulation<M>, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let loss = rng.below(80);
        let duplicates = rng.below(100);
        let late = rng.below(40);
        let reorders = rng.chance(500);
        let plan =
            RunSpec { loss, duplicates, late, reorders, ..RunSpec::without_faults(&mut rng) };
        History::discard_applications();
        Self {
            simulation,
            seed,
            network: Network::new(&plan, rng.split()),
            rng,
            plan,
            now_us: 0,
            clock_us: Arc::default(),
            actions: BTreeMap::new(),
            counter: 0,
            machines: BTreeMap::new(),
            members: FOUNDERS.into(),
            change: None,
            recovered: BTreeSet::new(),
            history: History::default(),
            report: Report::default(),
        }
    }

    pub(super) fn run(mut self) -> Result<Report, Failure> {
        FOUNDERS.into_iter().for_each(|id| self.add_machine(id));
        self.after(0, Self::call);
        self.after(0, Self::ask_for_change);
        self.after(FAULT_US, Self::fault);
        while self.change.is_some() || !self.members.is_subset(&self.recovered) {
            let ((at_us, _), action) = self.actions.pop_first().expect("the clients never stop");
            self.now_us = at_us;
            self.clock_us.store(at_us, Ordering::Relaxed);
            let checked = if at_us > END_US {
                let members = &self.members;
                let change = self.change;
                let recovered = &self.recovered;
                Err(Violation(format!(
                    "of {members:?}, only {recovered:?} serve commands; open change: {change:?}"
                )))
            } else {
                action(&mut self)
            };
            checked.map_err(|Violation(cause)| Failure {
                seed: self.seed,
                at_ms: at_us / 1_000,
                cause,
            })?;
        }
        Ok(self.report)
    }

    fn after(&mut self, delay_us: u64, action: impl FnOnce(&mut Self) -> Checked + 'a) {
        self.counter += 1;
        self.actions.insert((self.now_us + delay_us, self.counter), Box::new(action));
    }

    /// Like `after`, with an exponentially distributed delay.
    fn around(&mut self, mean_us: u64, action: impl FnOnce(&mut Self) -> Checked + 'a) {
        let delay_us = 1 + self.rng.around(mean_us);
        self.after(delay_us, action);
    }

    /// Runs `step` on the process of `to` whenever a message from `from` arrives: not, once or
    /// twice.
    fn send(&mut self, from: NodeId, to: NodeId, step: impl FnOnce(&mut Process<M>) + Clone + 'a) {
        for at_us in self.network.arrivals(self.now_us, from, to) {
            let step = step.clone();
            self.after(at_us - self.now_us, move |world| world.touch(to, step));
        }
    }

    fn any_machine(&mut self) -> NodeId {
        self.rng.between(1, self.machines.len() as u64)
    }

    fn add_machine(&mut self, id: NodeId) {
        self.machines.insert(
            id,
            Machine { disk: SimDisk::new(self.rng.split()), generation: 0, process: None },
        );
        self.around(CALL_US, move |world| world.start(id));
    }

    fn machine(&mut self, id: NodeId) -> &mut Machine<M> {
        self.machines.get_mut(&id).expect("machines are never removed")
    }

    fn start(&mut self, id: NodeId) -> Checked {
        let cluster_id = "simulated".to_owned();
        let node_id = id;
        let mode = match FOUNDERS.contains(&id) {
            true => {
                BootMode::Bootstrap { cluster_id, node_id, bootstrap_members: FOUNDERS.to_vec() }
            }
            false => BootMode::Join { cluster_id, node_id },
        };
        let disk = self.machine(id).disk.reopened();
        let process =
            Process::start(id, mode, disk, &self.plan, &mut self.rng, self.clock_us.clone());
        let process =
            process.map_err(|error| Violation(format!("replica {id} doesn't start: {error}")))?;
        self.machine(id).process = Some(process);
        self.enqueue_turn(id, 0, Turn::Tick);
        Ok(())
    }

    fn crash(&mut self, id: NodeId) {
        let crash = *self
            .rng
            .pick(&[Crash::Process, Crash::Power, Crash::WorstPower])
            .expect("there are three");
        let machine = self.machine(id);
        if machine.process.is_none() {
            return;
        }
        // The disk fails first, so that the process writes nothing while it is dropped.
        machine.disk.crash(crash);
        machine.process = None;
        machine.generation += 1;
        self.report.crashes += 1;
        self.around(OUTAGE_US, move |world| world.start(id));
    }

    fn fault(&mut self) -> Checked {
        let ids: Vec<NodeId> = self.machines.keys().copied().collect();
        if self.now_us >= FAULTS_US {
            self.network.heal();
            self.machines.values().for_each(|machine| machine.disk.set_crash_countdown(None));
            return Ok(());
        }
        let victim = self.any_machine();
        let changes = self.rng.between(1, 20);
        match self.rng.below(10) {
            0 | 1 => self.crash(victim),
            2 => ids.into_iter().for_each(|id| self.crash(id)),
            3 if self.machine(victim).process.is_some() => {
                self.machine(victim).disk.set_crash_countdown(Some(changes))
            }
            4 | 5 => {
                self.network.cut(&ids);
            }
            6 | 7 if self.change.is_none() => self.begin_change(victim),
            _ => self.network.reconnect(),
        }
        self.around(FAULT_US, Self::fault);
        Ok(())
    }

    fn begin_change(&mut self, victim: NodeId) {
        if self.members.len() > FOUNDERS.len() {
            self.change = self.members.contains(&victim).then_some(Change::Remove(victim));
        } else {
            let id = self.machines.len() as u64 + 1;
            self.add_machine(id);
            self.change = Some(Change::Add(id));
        }
    }

    fn ask_for_change(&mut self) -> Checked {
        self.around(OUTAGE_US, Self::ask_for_change);
        let id = self.any_machine();
        let Some(change) = self.change else { return Ok(()) };
        self.touch(id, |process| {
            let service = process.service.clone();
            let task = async move {
                match change {
                    Change::Add(new) => service.add_member(new, &format!("replica-{new}:1")).await,
                    Change::Remove(old) => service.remove_member(old).await,
                }
            };
            process
                .tasks
                .push(task.map(move |result| Ended::Changed(change, result)).boxed_local());
        })
    }

    /// Starts a client's call on some replica.
    fn call(&mut self) -> Checked {
        self.around(CALL_US, Self::call);
        let id = self.any_machine();
        let number = self.counter;
        let before = self.history.acknowledged;
        self.history.note_call(number, self.now_us);
        let command = self.rng.chance(600).then(|| (self.simulation.command)(&mut self.rng));
        self.touch(id, |process| {
            let service = process.service.clone();
            let task = async move {
                let Some(command) = command else {
                    return Ended::Read { before, seen: service.read(|state| state.index()).await };
                };
                let reply =
                    service.propose((number, command)).await.map(|reply| format!("{reply:?}"));
                Ended::Proposed { number, before, reply }
            };
            process.tasks.push(task.boxed_local());
        })
    }

    /// Runs `step` after a delay, unless the process has crashed by then.
    fn later(&mut self, id: NodeId, delay_us: u64, step: impl FnOnce(&mut Self) -> Checked + 'a) {
        let generation = self.machine(id).generation;
        self.after(delay_us, move |world| {
            if world.machine(id).generation == generation { step(world) } else { Ok(()) }
        });
    }

    fn enqueue_turn(&mut self, id: NodeId, delay_us: u64, turn: Turn) {
        self.later(id, delay_us, move |world| world.turn(id, turn));
    }

    fn turn(&mut self, id: NodeId, turn: Turn) -> Checked {
        let disk = self.machine(id).disk.clone();
        let fsync_us = 1 + self.rng.around(self.plan.fsync_us);
        match turn {
            Turn::Tick => self.enqueue_turn(id, self.plan.tick_ms * 1_000, Turn::Tick),
            Turn::SyncBegin => self.enqueue_turn(id, fsync_us, Turn::SyncEnd),
            Turn::Raft | Turn::Apply | Turn::SyncEnd => {}
        }
        self.step(id, |Process { driver, pending, .. }| {
            pending.remove(&turn);
            match turn {
                Turn::Tick => {
                    disk.continue_flush();
                    if !driver.has_job() {
                        driver.report_flushed();
                    }
                    driver.tick();
                    driver.turn()
                }
                Turn::Raft => driver.turn(),
                Turn::Apply => driver.apply(),
                Turn::SyncBegin => {
                    driver.begin_sync().then(|| disk.begin_log_sync());
                    Ok(())
                }
                Turn::SyncEnd => driver.end_sync(),
            }
        })
    }

    /// Like `step`, for what can't fail.
    fn touch(&mut self, id: NodeId, step: impl FnOnce(&mut Process<M>)) -> Checked {
        self.step(id, |process| {
            step(process);
            Ok(())
        })
    }

    /// Runs a step of a process, if it is up. Then checks it, and carries out what it wants.
    fn step(
        &mut self,
        id: NodeId,
        step: impl FnOnce(&mut Process<M>) -> Result<(), Fatal>,
    ) -> Checked {
        let invariant = &self.simulation.invariant;
        let Some(Machine { disk, process: Some(process), .. }) = self.machines.get_mut(&id) else {
            return Ok(());
        };
        let outcome = catch_unwind(AssertUnwindSafe(|| -> Result<_, raftgrid_base::BoxError> {
            step(process)?;
            let state = process.service.read_local(|state| {
                (process.checked.replace(state.index()) != Some(state.index())).then(|| {
                    invariant(state);
                    (state.index(), format!("{:?}", state.range(.., usize::MAX)))
                })
            })?;
            Ok((state, process.poll()))
        }));
        if disk.has_crashed() {
            History::discard_applications();
            self.crash(id);
            return Ok(());
        }
        let (state, ended) = outcome
            .unwrap_or_else(|_| Err(crate::panics::last().into()))
            .map_err(|cause| Violation(format!("replica {id}: {cause}")))?;
        let messages = process.transport.0.take();
        let effects = process.effects.take();
        let due = process.take_due();
        self.history.check_applications(self.now_us)?;
        state.into_iter().try_for_each(|(index, state)| self.history.check_state(index, state))?;
        ended.into_iter().try_for_each(|ended| self.end_task(id, ended))?;
        messages.into_iter().for_each(|message| self.send_message(message));
        effects.into_iter().for_each(|effect| self.carry_out(id, effect));
        for turn in due {
            // Sometimes a thread stalls, so that the state lags behind the log.
            let wait_us =
                self.rng.around(self.plan.turn_us) * if self.rng.chance(10) { 1_000 } else { 1 };
            self.enqueue_turn(id, 1 + wait_us, turn);
        }
        Ok(())
    }

    fn end_task(&mut self, id: NodeId, ended: Ended) -> Checked {
        match ended {
            Ended::Proposed { number, before, reply: Ok(reply) } => {
                self.report.commands += 1;
                self.recovered.extend((self.now_us > FAULTS_US).then_some(id));
                return self.history.check_reply(number, before, &reply);
            }
            Ended::Read { before, seen: Ok(seen) } => {
                self.report.reads += 1;
                return self.history.check_read(before, seen);
            }
            Ended::Served { from, caller, response } => self.send(id, from, move |_| {
                let _ = caller.unbounded_send(response);
            }),
            Ended::Changed(change, _) if self.change != Some(change) => {}
            Ended::Changed(change, Ok(())) => {
                match change {
                    Change::Add(new) => self.members.insert(new),
                    Change::Remove(old) => self.members.remove(&old),
                };
                self.change = None;
                self.report.membership_changes += 1;
            }
            Ended::Proposed { reply: Err(error), .. }
            | Ended::Read { seen: Err(error), .. }
            | Ended::Changed(_, Err(error)) => {
                if !matches!(error, Error::Unavailable { .. }) {
                    return Err(Violation(format!("a call of replica {id} failed: {error}")));
                }
            }
        }
        Ok(())
    }

    fn carry_out(&mut self, id: NodeId, effect: Effect) {
        let random_us = self.rng.around(OUTAGE_US);
        match effect {
            Effect::Sleep(duration, sleeper) => {
                self.later(id, duration.as_micros() as u64, move |world| {
                    if sleeper.send(()).is_ok() { world.touch(id, |_| ()) } else { Ok(()) }
                })
            }
            Effect::Job(job) => {
                self.later(id, random_us / 100, move |world| world.touch(id, |_| job()))
            }
            Effect::Call(to, request, caller) => {
                // The call breaks some time after its messages are lost.
                let open = caller.clone();
                self.later(id, random_us, move |world| world.touch(id, |_| drop(open)));
                self.send(id, to, move |process| {
                    let service = process.service.clone();
                    let task = async move {
                        Ended::Served {
                            from: id,
                            caller,
                            response: service.serve(id, request).await,
                        }
                    };
                    process.tasks.push(task.boxed_local());
                });
            }
        }
    }

    fn send_message(&mut self, message: Message) {
        let from = message.from;
        let to = message.to;
        let Some(snapshot) = &message.snapshot else {
            return self.send(from, to, move |process| {
                process.service.raft().step(message);
            });
        };
        let files = self
            .machine(from)
            .process
            .as_ref()
            .and_then(|process| process.snapshots.open(&snapshot.name).ok());
        let transfer_us = self.rng.around(OUTAGE_US / 10);
        self.later(from, transfer_us, move |world| {
            let mut received = false;
            if let Some(files) = files.filter(|_| !world.network.is_blocked(from, to)) {
                world.touch(to, |process| {
                    let Ok(staged) = receive_snapshot(&process.snapshots, &files) else { return };
                    received =
                        process.service.raft().step(Message { snapshot: Some(staged), ..message });
                })?;
            }
            world.report.snapshots += u64::from(received);
            world.touch(from, |process| process.service.raft().snapshot_sent(to, received))
        });
    }
}
