//! Runs the workers, and checks that no task ever runs in two processes.

use raftgrid_worker::executor::LeaseId;

use super::World;
use crate::calls::Caller;
use crate::outgoing_calls::OutgoingCall;
use crate::rng::hash_bytes;
use crate::worker::{KILL_TAKES_MS, Worker};
use crate::workload::WATCHED_GANG;

impl World {
    pub(super) fn wake_worker(&mut self, number: usize) {
        let Some(worker) = self.workers.get_mut(number) else { return };
        let calls = if worker.away_until_us > self.now_us {
            Vec::new()
        } else {
            worker.wake(self.now_us, &self.known, &mut self.checks)
        };
        self.check_acks();
        self.after_worker(number, calls);
    }

    pub(super) fn after_worker(&mut self, number: usize, calls: Vec<OutgoingCall>) {
        self.check_processes(number);
        for ask in calls {
            self.send_call(Caller::Worker(number), ask);
        }
        if let Some(at) = self.workers.get(number).map(Worker::wake_us).filter(|at| *at < u64::MAX)
        {
            self.enqueue_wake(Caller::Worker(number), at.max(self.now_us + 1_000));
        }
    }

    /// Checks that a task's earlier process has ended when a new one starts.
    ///
    /// A worker that can't renew a lease must end the process before the lease ends. Workers that
    /// are paused, or that were paused until just now, are exempt: they can't act in time, and
    /// their processes' results are ignored. So is a gang after a wrong verdict of its neighbors.
    fn check_processes(&mut self, number: usize) {
        let Some(worker) = self.workers.get_mut(number) else { return };
        let launched: Vec<LeaseId> = std::mem::take(&mut worker.launched);
        let thawed: Vec<LeaseId> = std::mem::take(&mut worker.thawed);
        let all = launched
            .into_iter()
            .map(|it| (it, "process"))
            .chain(thawed.into_iter().map(|it| (it, "thaw")));
        for (lease, what) in all {
            self.count(what);
            self.note(what, [number as u64, lease.epoch, hash_bytes(lease.task_id.as_bytes()), 0]);
            let is_active =
                |other: &&Worker| other.away_until_us + KILL_TAKES_MS * 1_000 <= self.now_us;
            let duplicate = self
                .workers
                .iter()
                .filter(is_active)
                .find_map(|other| Some((other.number, other.other_lease_of_task(&lease)?)));
            if let Some((other, old)) = duplicate {
                if lease.task_id.starts_with(WATCHED_GANG) {
                    continue;
                }
                let task = &lease.task_id;
                let epoch = lease.epoch;
                let before = old.epoch;
                self.checks.add_violation(format!(
                    "worker {number} starts {task} under lease {epoch}, and worker {other} \
                     still runs it under {before}"
                ));
            }
        }
    }

    pub(super) fn disturb_worker(&mut self, dies: bool) {
        let number = self.some_worker();
        let away = 100_000 + self.rng.around(4_000_000);
        self.make_unavailable(number, self.now_us + away, dies);
    }

    fn some_worker(&mut self) -> usize {
        usize::try_from(self.rng.below(self.workers.len() as u64)).unwrap_or(0)
    }

    /// Shuts a random worker down gracefully, as SIGTERM does.
    pub(super) fn shut_down_worker(&mut self) {
        let number = self.some_worker();
        let Some(worker) =
            self.workers.get_mut(number).filter(|worker| worker.away_until_us <= self.now_us)
        else {
            return;
        };
        let calls = worker.leave(self.now_us, &self.known);
        self.note("leave", [number as u64, 0, 0, 0]);
        self.after_worker(number, calls);
    }

    /// Pauses a worker until `until`, or kills it and restarts it then.
    pub(super) fn make_unavailable(&mut self, number: usize, until: u64, dies: bool) {
        self.note("away", [number as u64, until, u64::from(dies), 0]);
        if let Some(worker) = self.workers.get_mut(number) {
            worker.away_until_us = until;
            if dies {
                worker.die();
            }
            self.wakes.remove(&Caller::Worker(number));
            self.enqueue_wake(Caller::Worker(number), until);
        }
    }
}
