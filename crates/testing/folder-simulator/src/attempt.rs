//! One attempt of the gang: its ranks, its members, and the messages between them.

use std::collections::{BTreeSet, VecDeque};

use raftgrid_checkpoints::core::coordinator::{Action, Coordinator};
use raftgrid_checkpoints::core::member::{Duty, Member, Moment};
use raftgrid_checkpoints::core::messages::{End, Plan, Program, Report, Start};
use raftgrid_checkpoints::core::share::Share;
use raftgrid_trees::Tree;

use crate::model::{Checked, Violation};
use crate::programs::{Rank, Scene};
use crate::script::QUIET_MS;
use crate::setting::{Fault, POLL_MS};
use crate::upload::Uploader;
use crate::world::World;

/// The other ranks notice the end of one within this time.
const NOTICE_MS_MAX: u64 = 3 * QUIET_MS;
/// After this time, the lease of a lost machine has ended.
const LEASE_MS: u64 = 3_000;

struct Worker {
    member: Member,
    upload: Option<Uploader>,
    must_copy: bool,
    /// The open files, between the two halves of a look.
    open: Option<BTreeSet<String>>,
    next_ms: u64,
    /// The revision of its last report.
    sent: u64,
    /// With the times of their arrival.
    reports: VecDeque<(u64, Report)>,
    plans: VecDeque<(u64, Plan)>,
    lost_at_ms: Option<u64>,
}

pub(crate) enum Ending {
    Complete,
    Interrupted,
    Refused(String),
}

pub(crate) struct Attempt {
    ranks: Vec<Rank>,
    workers: Vec<Worker>,
    coordinator: Coordinator,
    sent: Option<Plan>,
    /// When each rank dies of the failure of another.
    deaths_ms: Vec<u64>,
    /// The ranks begin at this step.
    step: u64,
    ending: Option<Ending>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Actor {
    Rank(usize),
    Death(usize),
    Upload(usize),
    Worker(usize),
    Fault,
}

impl Attempt {
    /// The folders are restored, and the ranks have found `step` in the checkpoint `newest`.
    pub(crate) fn new(
        world: &mut World<'_>,
        given: &Tree,
        shares: &[Share],
        newest: Option<String>,
        step: u64,
    ) -> Self {
        let rules = world.rules.clone();
        let workers = (0..world.script.members).map(|rank| {
            let start =
                Start { root: String::new(), storage: world.storage(rank), newest: newest.clone() };
            let member =
                Member::start(&mut world.view(rank), rank, &shares[rank as usize], start, &rules);
            Worker {
                member: member.expect("a disk in memory can be read"),
                upload: None,
                must_copy: false,
                open: None,
                next_ms: world.now_ms + world.random.below(POLL_MS),
                sent: 0,
                reports: VecDeque::new(),
                plans: VecDeque::new(),
                lost_at_ms: None,
            }
        });
        let workers = workers.collect();
        let coordinator = Coordinator::new(rules, given.clone(), newest.is_some(), 0);
        Self {
            ranks: vec![],
            workers,
            coordinator,
            sent: None,
            deaths_ms: vec![],
            step,
            ending: None,
        }
    }

    pub(crate) fn run(mut self, world: &mut World<'_>) -> Result<Ending, Violation> {
        loop {
            let (at_ms, actor) = self.next(world);
            world.advance(at_ms)?;
            match actor {
                Actor::Rank(index) => self.run_rank(world, index),
                Actor::Death(index) => self.kill(world, index),
                Actor::Upload(index) => {
                    let disk = &world.disks[world.disk_index(index as u32)];
                    let upload = self.workers[index].upload.as_mut().expect("it is due");
                    upload.step(disk, &mut world.store, &world.setting);
                    self.workers[index].must_copy = upload.must_copy;
                }
                Actor::Worker(index) => self.run_worker(world, index)?,
                Actor::Fault => self.inject(world),
            }
            if let Some(ending) = self.ending.take() {
                return Ok(ending);
            }
        }
    }

    fn next(&self, world: &World<'_>) -> (u64, Actor) {
        let ranks = (0..).zip(&self.ranks).map(|(index, it)| (it.next_ms, Actor::Rank(index)));
        let deaths = (0..).zip(&self.deaths_ms).map(|(index, ms)| (*ms, Actor::Death(index)));
        let workers = (0..).zip(&self.workers).flat_map(|(index, it)| {
            let upload_ms = it.upload.as_ref().map_or(u64::MAX, |upload| upload.next_ms);
            [(it.next_ms, Actor::Worker(index)), (upload_ms, Actor::Upload(index))]
        });
        let fault = world.setting.faults.last().filter(|_| !self.ranks.is_empty());
        let fault = fault.map(|(ms, _, _)| (world.now_ms.max(*ms), Actor::Fault));
        ranks.chain(deaths).chain(workers).chain(fault).min().expect("it has a worker")
    }

    fn member_of(world: &World<'_>, rank: usize) -> u32 {
        rank as u32 / world.script.ranks_per_member
    }

    fn run_rank(&mut self, world: &mut World<'_>, index: usize) {
        let disk = world.disk_index(Self::member_of(world, index));
        let act = self.ranks[index].act(Scene {
            script: &world.script,
            attempt: world.attempt,
            rest_ms: world.rest_ms,
            disk: &mut world.disks[disk],
            model: &mut world.model,
            random: &mut world.random,
        });
        world.trace(|| format!("rank {index}: {act:?}"));
        if self.ranks.iter().all(|rank| rank.is_at_barrier && rank.state == Program::Running) {
            for rank in &mut self.ranks {
                rank.is_at_barrier = false;
                rank.next_ms = world.now_ms + world.random.below(3);
            }
        }
    }

    fn kill(&mut self, world: &mut World<'_>, index: usize) {
        self.deaths_ms[index] = u64::MAX;
        if self.ranks[index].state == Program::Running {
            let disk = world.disk_index(Self::member_of(world, index));
            self.ranks[index].kill(&mut world.disks[disk]);
        }
    }

    fn inject(&mut self, world: &mut World<'_>) {
        let Some((_, member, fault)) = world.setting.faults.pop() else { return };
        world.trace(|| format!("member {member}: {fault:?}"));
        world.note_fault();
        if let Fault::FullReplicas(ms) = fault {
            world.store.full_until_ms = world.now_ms + ms;
            return;
        }
        for index in 0..self.ranks.len() {
            let is_hit = Self::member_of(world, index) == member;
            let notice_ms = if is_hit { 0 } else { world.random.below(NOTICE_MS_MAX) };
            self.deaths_ms[index] = self.deaths_ms[index].min(world.now_ms + notice_ms);
        }
        if matches!(fault, Fault::Reboot | Fault::Loss) {
            let worker = &mut self.workers[member as usize];
            worker.lost_at_ms.get_or_insert(world.now_ms + LEASE_MS);
            worker.upload = None;
            world.emptied.extend(matches!(fault, Fault::Loss).then_some(member));
        }
    }

    fn program_of(&self, world: &World<'_>, member: usize) -> Program {
        let count = world.script.ranks_per_member as usize;
        let mut states = self.ranks.iter().skip(member * count).take(count).map(|rank| rank.state);
        match states.clone().next() {
            _ if states.clone().any(|state| state == Program::Running) => Program::Running,
            _ if states.any(|state| state == Program::Interrupted) => Program::Interrupted,
            state => state.unwrap_or_default(),
        }
    }

    fn run_worker(&mut self, world: &mut World<'_>, index: usize) -> Checked {
        let now_ms = world.now_ms;
        let program = self.program_of(world, index);
        let worker = &mut self.workers[index];
        worker.next_ms = now_ms + POLL_MS;
        if let Some(lost_at_ms) = worker.lost_at_ms {
            self.ending = (index == 0 && now_ms >= lost_at_ms).then_some(Ending::Interrupted);
            return Ok(());
        }
        let mut view = world.view(index as u32);
        let Some(open) = worker.open.take() else {
            let progress = worker.upload.as_ref().and_then(|upload| upload.progress.clone());
            let is_busy = worker.member.may_have_open_files(&mut view, now_ms, progress);
            worker.open =
                Some(if is_busy.unwrap_or(true) { view.disk.open.clone() } else { [].into() });
            worker.next_ms = now_ms + world.random.below(10);
            return Ok(());
        };
        let moment = Moment { now_ms, can_be_quiet: program != Program::Interrupted };
        worker.member.look(&mut view, moment, program, &open).expect("it can be read");
        world.note_look(index as u32, worker.member.present(), program != Program::Running);
        if index == 0 {
            self.coordinate(world)?;
        } else if worker.sent != worker.member.revision() {
            worker.sent = worker.member.revision();
            let arrival_ms = now_ms + world.random.below(world.setting.delay_ms);
            worker.reports.push_back((arrival_ms, worker.member.report().clone()));
        }
        self.obey(world, index)
    }

    fn obey(&mut self, world: &mut World<'_>, index: usize) -> Checked {
        let now_ms = world.now_ms;
        let worker = &mut self.workers[index];
        if let Some(plan) = arrived(&mut worker.plans, now_ms) {
            match worker.member.obey(&mut world.view(index as u32), &plan, now_ms) {
                Duty::Continue => {}
                Duty::Cancel => worker.upload = None,
                Duty::Start(wanted) => {
                    world.trace(|| format!("member {index} uploads {wanted:?}"));
                    worker.next_ms = now_ms + 6 * wanted.len() as u64 + 1;
                    worker.upload = Some(Uploader::start(wanted, now_ms, worker.must_copy));
                }
            }
            // It obeys the newest plan again after each look.
            worker.plans.push_front((0, plan));
        }
        let copies = worker.upload.as_ref().map_or(0, |upload| upload.bytes(&world.setting));
        world.check_disk(index as u32, copies)
    }

    fn coordinate(&mut self, world: &mut World<'_>) -> Checked {
        let now_ms = world.now_ms;
        for (rank, worker) in (0..).zip(&mut self.workers).skip(1) {
            arrived(&mut worker.reports, now_ms).inspect(|it| self.coordinator.receive(rank, it));
        }
        self.coordinator.receive(0, self.workers[0].member.report());
        let is_lost = |worker: &Worker| worker.lost_at_ms.is_some_and(|ms| ms <= now_ms);
        let lost = (0..).zip(&self.workers).filter(|(_, it)| is_lost(it)).map(|(rank, _)| rank);
        for action in self.coordinator.step(now_ms, &lost.collect()) {
            self.act(world, action)?;
        }
        let Some(plan) = self.coordinator.plan().filter(|it| self.sent.as_ref() != Some(it)) else {
            return Ok(());
        };
        for (rank, worker) in self.workers.iter_mut().enumerate() {
            let delay_ms = if rank == 0 { 0 } else { world.random.below(world.setting.delay_ms) };
            worker.plans.push_back((now_ms + delay_ms, plan.clone()));
        }
        let end = plan
            .end
            .map(|end| if end == End::Complete { Ending::Complete } else { Ending::Interrupted });
        self.ending = self.ending.take().or(end);
        if self.sent.replace(plan.clone()).is_none() {
            self.start_ranks(world);
        }
        Ok(())
    }

    fn start_ranks(&mut self, world: &mut World<'_>) {
        world.read_checkpoint(self.workers[0].member.report().start.newest.as_deref());
        let start = |number| Rank::new(number, self.step, world.now_ms + world.setting.delay_ms);
        self.ranks = (0..world.script.ranks()).map(start).collect();
        self.deaths_ms = vec![u64::MAX; self.ranks.len()];
    }

    fn act(&mut self, world: &mut World<'_>, action: Action) -> Checked {
        match action {
            Action::Commit(commit) => {
                let tree = &commit.tree;
                world.trace(|| format!("commit {:?}: {:?}", tree.newest, tree.entries.keys()));
                if world.commit(&commit)? {
                    self.coordinator.committed(commit);
                } else {
                    let warning =
                        self.coordinator.not_committed(world.now_ms, "a chunk is missing");
                    return self.act(world, warning);
                }
            }
            Action::Discard => world.store.discard(),
            Action::Warn(text) => world.warn(text),
            Action::Note(_) => world.has_note = true,
            Action::Refuse(reason) => self.ending = Some(Ending::Refused(reason)),
        }
        Ok(())
    }
}

/// Returns the newest message that has arrived. None overtakes another.
fn arrived<T>(messages: &mut VecDeque<(u64, T)>, now_ms: u64) -> Option<T> {
    let count = messages.iter().take_while(|(at_ms, _)| *at_ms <= now_ms).count();
    messages.drain(..count).next_back().map(|(_, message)| message)
}
