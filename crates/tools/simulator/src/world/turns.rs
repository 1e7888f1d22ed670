//! Runs the loops of the replicas.
//!
//! When a loop has work, its next turn is enqueued after a random wait for a processor. So any
//! order that real threads could produce is possible.

use std::panic::{AssertUnwindSafe, catch_unwind};

use raftgrid_raft_driver::limits::FLUSH_POLL_MS;
use raftgrid_raft_driver::{Fatal, Role};

use super::World;
use super::event::{Event, Turn};
use crate::check::promise::durable_term;
use crate::check::violation::Violation;
use crate::check::violations_or_error;
use crate::limits::DISK_SPACE_CHECK_MS;
use crate::node::LiveProcess;

impl World {
    /// Enqueues the loops that run periodically.
    pub(super) fn enqueue_loops(&mut self, node: u64) {
        for turn in [Turn::Tick, Turn::Flushed, Turn::DiskSpace] {
            let first = self.rng.below(self.plan.tick_ms * 1_000);
            self.enqueue_turn(node, first, turn);
        }
    }

    pub(super) fn enqueue_turn(&mut self, node: u64, delay_us: u64, turn: Turn) {
        if let Some(machine) = self.nodes.get(&node) {
            let generation = machine.generation;
            self.enqueue_after(delay_us, Event::Turn { node, generation, turn });
        }
    }

    /// Returns how long a thread waits for a processor.
    fn processor_wait(&mut self) -> u64 {
        let processor_wait = 1 + self.rng.around(self.plan.turn_us);
        if !self.healing && self.rng.chance(self.plan.stalls) {
            if self.rng.chance(250) {
                processor_wait + self.rng.around(2_000_000)
            } else {
                processor_wait * 100
            }
        } else {
            processor_wait
        }
    }

    fn fsync_duration(&mut self) -> u64 {
        let takes = 20 + self.rng.around(self.plan.fsync_us);
        if !self.healing && self.rng.chance(self.plan.slow_fsyncs) { takes * 100 } else { takes }
    }

    /// Runs a step of a replica's process. If it fails or panics, the process ends.
    pub(super) fn run_on(
        &mut self,
        node: u64,
        run: impl FnOnce(&mut LiveProcess) -> Result<(), Fatal>,
    ) {
        let Some(machine) = self.nodes.get_mut(&node) else { return };
        let Some(live) = machine.live.as_mut() else { return };
        let outcome = catch_unwind(AssertUnwindSafe(|| run(live)));
        let blown = machine.disk.has_crashed();
        match outcome {
            Ok(Ok(())) if !blown => self.finish_step(node),
            Ok(Ok(())) => self.died(node, "planned crash"),
            Ok(Err(error)) => self.died(node, &error.to_string()),
            Err(_) => self.died(node, &crate::panics::last()),
        }
    }

    pub(super) fn turn(&mut self, node: u64, turn: Turn) {
        match turn {
            Turn::Tick => {
                let Some(machine) = self.nodes.get(&node) else { return };
                let tick = machine.clock.span_us(self.plan.tick_ms * 1_000).max(1);
                self.enqueue_turn(node, tick, Turn::Tick);
                self.run_on(node, |live| {
                    live.stepped.group.tick();
                    live.stepped.group.turn()
                });
            }
            Turn::Raft => self.run_on(node, |live| {
                live.pending.raft = false;
                live.stepped.group.turn()
            }),
            Turn::Apply => self.run_on(node, |live| {
                live.pending.apply = false;
                live.tables_changed = true;
                live.stepped.group.apply()
            }),
            Turn::SyncBegin => self.begin_sync(node),
            Turn::PowerLoss => self.crash(node, crate::disk::Crash::Power),
            Turn::SyncEnd => self.run_on(node, |live| {
                live.pending.sync = false;
                live.stepped.group.end_sync()
            }),
            Turn::Leader => self.run_leader(node, |live| {
                live.pending.leader = false;
                true
            }),
            Turn::LeaderDue(at) => {
                self.run_leader(node, |live| {
                    live.pending.leader_us.take_if(|due| *due == at).is_some()
                });
            }
            Turn::Timer(at) => self.timer(node, at),
            Turn::Pool => self.run_pool_job(node),
            Turn::Job(number, waits) => self.run_on(node, |live| {
                live.jobs.step(number, waits);
                Ok(())
            }),
            Turn::Gc => self.run_on(node, |live| {
                live.pending.gc = false;
                live.stepped.run_gc();
                Ok(())
            }),
            Turn::Flushed => self.poll_flush(node),
            Turn::DiskSpace => {
                self.enqueue_turn(node, DISK_SPACE_CHECK_MS * 1_000, Turn::DiskSpace);
                self.run_on(node, |live| {
                    live.stepped.check_disk_space();
                    Ok(())
                });
            }
        }
    }

    fn begin_sync(&mut self, node: u64) {
        let takes = self.fsync_duration();
        let Some(machine) = self.nodes.get_mut(&node) else { return };
        let Some(live) = machine.live.as_mut() else { return };
        if live.stepped.group.begin_sync() {
            machine.disk.begin_log_sync();
            let doomed = std::mem::take(&mut live.doomed);
            self.enqueue_turn(node, takes, Turn::SyncEnd);
            if doomed {
                // The power fails shortly before or after the end of the fsync.
                let delay = self.rng.below(2 * takes);
                self.enqueue_turn(node, delay, Turn::PowerLoss);
            }
        } else {
            live.pending.sync = false;
        }
    }

    fn run_pool_job(&mut self, node: u64) {
        let first = usize::try_from(self.rng.below(8)).unwrap_or(0);
        self.run_on(node, |live| {
            live.pending.pool = false;
            match live.stepped.take_pool_job(first) {
                Some(job) if job.blocks => live.jobs.begin_job(job.work),
                Some(job) => (job.work)(),
                None => {}
            }
            Ok(())
        });
    }

    fn poll_flush(&mut self, node: u64) {
        self.enqueue_turn(node, FLUSH_POLL_MS * 1_000, Turn::Flushed);
        if let Some(machine) = self.nodes.get(&node) {
            machine.disk.continue_flush();
        }
        self.run_on(node, |live| {
            // A busy apply thread doesn't check, either.
            if !live.stepped.group.has_job() {
                live.stepped.group.report_flushed();
            }
            Ok(())
        });
    }

    fn timer(&mut self, node: u64, at: u64) {
        self.run_on(node, |live| {
            if live.pending.timer_us == Some(at) {
                live.pending.timer_us = None;
                live.stepped.run_timer();
            }
            Ok(())
        });
    }

    /// Finishes a step of a replica: checks its state, delivers what it sent and enqueues its next
    /// turns.
    pub(super) fn finish_step(&mut self, node: u64) {
        self.check_replica(node);
        self.collect_output(node);
        let mut due: Vec<Turn> = Vec::new();
        let now = self.now_us;
        let Some(machine) = self.nodes.get_mut(&node) else { return };
        let Some(live) = machine.live.as_mut() else { return };
        let pending = &mut live.pending;
        let mut want = |flag: &mut bool, wanted: bool, turn: Turn| {
            if wanted && !*flag {
                *flag = true;
                due.push(turn);
            }
        };
        want(&mut pending.raft, live.stepped.group.has_input(), Turn::Raft);
        want(&mut pending.apply, live.stepped.group.has_job(), Turn::Apply);
        want(&mut pending.sync, live.stepped.group.wants_sync(), Turn::SyncBegin);
        want(&mut pending.leader, live.stepped.leader_has_event(), Turn::Leader);
        want(&mut pending.pool, live.stepped.pool_jobs() > 0, Turn::Pool);
        want(&mut pending.gc, live.stepped.gc_is_due(), Turn::Gc);
        let mut at = Vec::new();
        let sooner = |pending: &Option<u64>, at: u64| pending.is_none_or(|pending| at < pending);
        if let Some(local) = live.stepped.timer_due_ms() {
            let due_us = machine.clock.world_us(local).max(now + 1);
            if sooner(&pending.timer_us, due_us) {
                pending.timer_us = Some(due_us);
                at.push((due_us, Turn::Timer(due_us)));
            }
        }
        if let Some(local) = live.stepped.leader_due_ms() {
            let due_us = machine.clock.world_us(local).max(now + 500);
            if sooner(&pending.leader_us, due_us) {
                pending.leader_us = Some(due_us);
                at.push((due_us, Turn::LeaderDue(due_us)));
            }
        }
        due.extend(
            live.jobs.take_due().into_iter().map(|(number, waits)| Turn::Job(number, waits)),
        );
        for (number, waits, most) in live.jobs.take_waits() {
            let most_us = u64::try_from(most.as_micros()).unwrap_or(u64::MAX / 4);
            at.push((now + machine.clock.span_us(most_us), Turn::Job(number, waits)));
        }
        for turn in due {
            let processor_wait = self.processor_wait();
            self.enqueue_turn(node, processor_wait, turn);
        }
        for (due_us, turn) in at {
            self.enqueue_turn(node, due_us - now, turn);
        }
    }

    /// Checks a replica's status, log and tables, if they changed.
    fn check_replica(&mut self, node: u64) {
        let Some(machine) = self.nodes.get_mut(&node) else { return };
        let Some(live) = machine.live.as_mut() else { return };
        let status = live.stepped.replica.handle().status();
        let mut found = Vec::new();
        let last_term = raftgrid_raft_driver::LogReader::term(&live.log, status.last).unwrap_or(0);
        let mark = [
            status.term,
            status.role as u64,
            status.leader,
            status.commit,
            status.first,
            status.last,
            last_term,
        ];
        if live.last_status != mark {
            live.last_status = mark;
            self.checks.check_status(&status);
            let mut volatile = u64::MAX;
            if status.role == Role::Leader && durable_term(&machine.disk) < status.term {
                volatile = status.term;
                // Check the log again after the next turn, when the term may be durable.
                live.last_status[0] = 0;
            }
            found.extend(
                self.checks.logs.check_log(node, &mut live.observed_log, &live.log, volatile).err(),
            );
            self.trace.note(
                self.now_us,
                "status",
                [node << 8 | status.role as u64, status.term, status.commit, status.last],
            );
        }
        if std::mem::take(&mut live.tables_changed) {
            let view = live.stepped.replica.view();
            let applied = view.position >> 16;
            found.extend(
                self.checks.logs.check_applied(node, &mut live.observed_log, applied).err(),
            );
            found.extend(self.checks.states.check_tables(node, applied, view.rows.as_ref()).err());
            if !self.kv_clients.is_empty() {
                let observed =
                    self.kv_checks.observe(self.now_us, view.position, view.rows.as_ref());
                found.extend(violations_or_error(observed).into_iter().map(Violation));
            }
            self.trace.note(self.now_us, "applied", [node, applied, 0, 0]);
        }
        found.into_iter().for_each(|violation| self.checks.add_violation(violation));
    }
}
