//! The trainers on a worker's machine, and the pushes that its worker completes after they die.

use raftgrid_worker::executor::{Exit, LeaseId};

use super::{CALL_MS, Pending, Worker};
use crate::calls::{Request, Response};
use crate::check::Checks;
use crate::outgoing_calls::OutgoingCall;
use crate::train_scenario::TrainScenario;
use crate::trainer::Trainer;

/// How long uploads of model 0 and of gradients wait for an Ack.
const UPLOAD_MS: u64 = raftgrid_replica::limits::HOLDER_PROBE_MS + 2_000;
/// Maximum number of dead trainers' pushes that a machine keeps.
const ORPHANED_PUSHES_MAX: usize = 8;
/// Duration of a gradient's computation when all processes end quickly, in milliseconds.
const QUICK_GRADIENT_MS: u64 = 5;

impl Worker {
    /// Keeps the pending push of a dead trainer in half of the cases, so that it still arrives.
    pub(super) fn orphan_push(&mut self, trainer: &Trainer) {
        if let Some(push) = trainer
            .push()
            .filter(|_| self.orphaned_pushes.len() < ORPHANED_PUSHES_MAX && self.rng.chance(500))
        {
            self.orphaned_pushes.push((push.clone(), trainer.push_request(push)));
        }
    }

    pub(super) fn wake_trainers(
        &mut self,
        now: u64,
        nodes: &[u64],
        checks: &mut Checks,
        calls: &mut Vec<OutgoingCall>,
    ) {
        for (push, request) in std::mem::take(&mut self.orphaned_pushes) {
            self.call_any_replica(
                now + UPLOAD_MS,
                Pending::OrphanedPush(Box::new(push)),
                request,
                nodes,
                calls,
            );
        }
        let compute_ms = if self.quick { QUICK_GRADIENT_MS } else { self.process_ms / 4 };
        let due: Vec<LeaseId> = self
            .running(&self.trainers)
            .filter(|(_, it)| it.due_ms() <= now)
            .map(|(lease, _)| lease.clone())
            .collect();
        for lease in due {
            let request =
                self.trainers.get_mut(&lease).and_then(|it| it.wake(now, compute_ms, checks));
            self.note_exit(now, &lease);
            if let Some(request) = request {
                let is_upload = matches!(request, Request::Upload(_) | Request::Fragment { .. });
                let timeout_ms = if is_upload { UPLOAD_MS } else { CALL_MS };
                self.call_any_replica(
                    now + timeout_ms,
                    Pending::Trainer(lease),
                    request,
                    nodes,
                    calls,
                );
            }
        }
    }

    /// Sends a call. Half of the calls go to a random replica, because every replica serves
    /// artifacts.
    fn call_any_replica(
        &mut self,
        deadline: u64,
        pending: Pending,
        request: Request,
        nodes: &[u64],
        calls: &mut Vec<OutgoingCall>,
    ) {
        self.ask(deadline, pending, request, nodes, calls);
        let is_redirected = self.rng.chance(500);
        let random = self.rng.pick(nodes).filter(|_| is_redirected);
        if let Some(ask) = calls.last_mut() {
            ask.node = match ask.request {
                Request::Fragment { node, .. } => node,
                _ => random.copied().unwrap_or(ask.node),
            };
        }
    }

    pub(super) fn trainer_answered(
        &mut self,
        now: u64,
        lease: &LeaseId,
        response: Option<&Response>,
        checks: &mut Checks,
    ) {
        let Some(trainer) = self.trainers.get_mut(lease) else { return };
        trainer.handle_response(now, response, checks);
        self.note_exit(now, lease);
    }

    fn note_exit(&mut self, now: u64, lease: &LeaseId) {
        let exit = self.trainers.get(lease).and_then(Trainer::exit);
        if let (Some(exit), Some(process)) = (exit, self.processes.get_mut(lease)) {
            *process = (now, exit);
        }
    }

    /// Starts a trainer. It ends when its job has no more work for it.
    pub(super) fn launch_trainer(
        &mut self,
        now: u64,
        lease: LeaseId,
        scenario: TrainScenario,
        task_data: &[u8],
    ) {
        self.launched.push(lease.clone());
        self.processes.insert(lease.clone(), (u64::MAX, Exit::default()));
        let trainer = Trainer::new(
            lease.clone(),
            self.id(),
            scenario,
            task_data,
            self.slice_ports.clone(),
            now,
            self.rng.split(),
        );
        self.trainers.insert(lease, trainer);
    }
}
