//! Injects the faults of the plan.

use super::World;
use super::event::{Event, Fault};
use crate::disk::{Crash, Damage};
use crate::node::THREADS;

/// Order in which `RunSpec::stall_threads` selects threads: apply, fsync, Raft, controllers, timer,
/// others.
const STALL_ORDER: [usize; THREADS] = [1, 2, 0, 3, 4, 5];

impl World {
    /// Enqueues the next fault of this kind, if the plan has any.
    pub(super) fn enqueue_fault(&mut self, fault: Fault) {
        let interval_ms = fault.interval_ms(&self.plan);
        if interval_ms > 0 {
            let delay = 200_000 + self.rng.around(interval_ms * 1_000);
            self.enqueue_after(delay, Event::Fault(fault));
        }
    }

    /// Returns the replicas whose process runs.
    fn running_replicas(&self) -> Vec<u64> {
        self.nodes
            .iter()
            .filter(|(_, machine)| machine.is_up(self.now_us))
            .map(|(node, _)| *node)
            .collect()
    }

    fn random_replica(&mut self) -> Option<u64> {
        let running_replicas = self.running_replicas();
        self.rng.pick(&running_replicas).copied()
    }

    pub(super) fn fault(&mut self, fault: Fault) {
        if self.healing {
            return;
        }
        self.enqueue_fault(fault);
        self.count(fault.name());
        self.note("fault", [fault as u64, 0, 0, 0]);
        match fault {
            Fault::Partition => self.partition(),
            Fault::Crash => {
                if let Some(node) = self.random_replica() {
                    self.crash_randomly(node);
                }
            }
            Fault::CrashAll => self.crash_all(),
            Fault::Pause => self.pause_replica(),
            Fault::Stall => self.stall(),
            Fault::ClockJump => {
                let by = i64::try_from(self.rng.below(7_200_000)).unwrap_or(0) - 3_600_000;
                if let Some(machine) = self.random_replica().and_then(|node| self.nodes.get(&node))
                {
                    machine.clock.jump(by);
                }
            }
            Fault::FullDisk => self.damage(Damage { full: true, sync_fails: false }),
            Fault::FailedSync => self.damage(Damage { full: false, sync_fails: true }),
            Fault::LowDisk => {
                if let Some(node) = self.random_replica() {
                    if let Some(machine) = self.nodes.get(&node) {
                        machine.disk.set_free_bytes(Some(1 << 20));
                    }
                    self.enqueue_repair(node);
                }
            }
            Fault::LostDisk => self.lose_disk(),
            Fault::CorruptSnapshot => {
                if let Some(machine) = self.random_replica().and_then(|node| self.nodes.get(&node))
                {
                    machine.disk.flip_snapshot_bit();
                }
            }
            Fault::Change => self.change(),
            Fault::Transfer => self.transfer(),
            Fault::Snapshot => {
                if let Some(node) = self.random_replica() {
                    self.run_on(node, |live| {
                        live.stepped.replica.handle().snapshot_now(Box::new(|_| ()));
                        Ok(())
                    });
                }
            }
            Fault::WorkerDeath | Fault::WorkerPause => {
                self.disturb_worker(fault == Fault::WorkerDeath)
            }
            Fault::WorkerLeave => self.shut_down_worker(),
            Fault::Interruption => self.interrupt_trainings(),
            Fault::Restore => self.back_up_or_restore(),
        }
    }

    fn crash_all(&mut self) {
        let power = self.rng.chance(500);
        if power {
            self.count("outage");
            self.skip_outage();
        }
        for node in self.running_replicas() {
            if power {
                self.crash(node, Crash::Power);
            } else {
                self.crash_randomly(node);
            }
        }
    }

    fn pause_replica(&mut self) {
        if let Some(node) = self.random_replica() {
            let pause = 50_000 + self.rng.around(2_000_000);
            if let Some(machine) = self.nodes.get_mut(&node) {
                machine.paused_until_us = self.now_us + pause;
            }
        }
    }

    /// Stalls one thread of a replica while the other threads continue.
    fn stall(&mut self) {
        let Some(node) = self.random_replica() else { return };
        let threads = self.plan.stall_threads;
        let thread = usize::try_from(self.rng.below(threads as u64)).unwrap_or(0);
        let lasts = 50_000 + self.rng.around(self.plan.stall_ms * 1_000);
        self.note("stall", [node, thread as u64, lasts, 0]);
        if let Some(machine) = self.nodes.get_mut(&node) {
            machine.stalled_until_us[STALL_ORDER[thread]] = self.now_us + lasts;
        }
    }

    fn partition(&mut self) {
        let places = self.places();
        let cut = self.network.cut(&places);
        // Some links flap: they are cut only briefly.
        let mean = if self.rng.chance(300) { 200_000 } else { self.plan.cut_ms * 1_000 };
        let lasts = self.rng.around(mean);
        self.note("cut", [cut >> 32, cut & 0xFFFF_FFFF, 0, 0]);
        self.enqueue_after(10_000 + lasts, Event::EndPartition);
    }

    /// Lets the time of an outage pass on the wall clocks. No message is in flight for that long.
    fn skip_outage(&mut self) {
        self.nodes.values().for_each(|machine| machine.clock.jump(self.plan.outage_ms));
        if self.plan.outage_ms > 0 {
            self.heap
                .retain(|_, event| !matches!(**event, Event::Message { .. } | Event::Snapshot(_)));
        }
    }

    /// Crashes a replica between two steps or in the middle of one.
    fn crash_randomly(&mut self, node: u64) {
        if self.rng.chance(self.plan.crash_inside) {
            let changes = self.rng.between(1, 12);
            if let Some(machine) = self.nodes.get(&node) {
                machine.disk.set_crash_countdown(Some(changes));
            }
            return;
        }
        if self.rng.chance(400) {
            if let Some(live) = self.nodes.get_mut(&node).and_then(|machine| machine.live.as_mut())
            {
                live.doomed = true;
            }
            return;
        }
        let crash = if self.rng.chance(self.plan.power) { Crash::Power } else { Crash::Process };
        self.crash(node, crash);
    }

    fn damage(&mut self, damage: Damage) {
        let Some(node) = self.random_replica() else { return };
        if let Some(machine) = self.nodes.get(&node) {
            machine.disk.set_damage(damage);
        }
        self.enqueue_repair(node);
    }

    fn enqueue_repair(&mut self, node: u64) {
        let delay = 100_000 + self.rng.around(3_000_000);
        self.enqueue_after(delay, Event::Repair { node });
    }

    /// Ends the faults of a replica's disk.
    pub(super) fn repair(&mut self, node: u64) {
        self.note("repair", [node, 0, 0, 0]);
        if let Some(machine) = self.nodes.get(&node) {
            machine.disk.set_damage(Damage::default());
            machine.disk.set_free_bytes(None);
        }
    }

    /// Destroys a disk or damages its log. Does nothing if the cluster may not survive that: if a
    /// member is already lost, if there are fewer than three voters, or during a membership change.
    fn lose_disk(&mut self) {
        let Some(leader) = self.leader() else { return };
        let lost =
            |node: &u64| self.nodes.get(node).is_none_or(|machine| machine.gone || machine.suspect);
        let voters = &leader.conf.voters;
        if leader.conf.is_joint()
            || voters.len() < 3
            || voters.iter().chain(&leader.conf.learners).any(lost)
        {
            return;
        }
        let Some(node) = self.random_replica() else { return };
        let kind = self.rng.below(3);
        self.crash(node, Crash::Process);
        let Some(machine) = self.nodes.get_mut(&node) else { return };
        machine.suspect = true;
        let corrupt = match kind {
            0 => machine.disk.lose_log_tail(),
            1 => machine.disk.flip_log_bit(),
            _ => false,
        };
        if !corrupt {
            self.lose(node);
        }
    }
}
