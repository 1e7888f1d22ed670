//! Simulated workers. They hold leases and report results: on time, late, twice, with different
//! results or not at all. They run no processes, because only the control plane's handling of
//! reports is tested.

use std::collections::BTreeMap;
use std::time::Duration;

use raftgrid_client::ClientError;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{HEARTBEAT, POLL_TASK, REPORT_TASK_RESULT};
use raftgrid_simulator::linearizability::{ReportAnswer, TaskEvent};

use crate::calls::{Caller, WriteOutcome};
use crate::limits::READ_TIMEOUT;
use crate::load_state::{Shared, read_task, sleep_until_stop};

const SLOTS: u32 = 8;
/// Longer than a lease of the preset `local`, so that the tasks are assigned to other workers.
const STALL_MS: u64 = 7_000;

struct Worker<'a> {
    shared: &'a Shared,
    caller: Caller,
    name: String,
    nonce: u64,
    incarnation: u64,
    /// The lease epoch of each task that the worker holds.
    held: BTreeMap<String, u64>,
    /// Earlier leases, for which the worker may send another report later.
    old_leases: Vec<(String, u64)>,
}

/// Runs a worker until the load ends.
pub fn run(shared: &Shared, caller: Caller, number: u64) {
    let name = format!("chaos-worker-{number}");
    let mut worker = Worker {
        shared,
        caller,
        name,
        nonce: number + 1,
        incarnation: 0,
        held: BTreeMap::new(),
        old_leases: Vec::new(),
    };
    while !shared.stopping() {
        worker.heartbeat();
        worker.poll();
        worker.report_some();
        match worker.caller.rng.below(200) {
            // The worker stops sending heartbeats. Its leases expire, and its reports arrive too
            // late.
            0 => sleep_until_stop(shared, STALL_MS),
            // The worker restarts. The new nonce ends all leases of the old incarnation.
            1 => {
                worker.nonce += 1_000;
                worker.incarnation = 0;
                worker.old_leases.extend(std::mem::take(&mut worker.held));
            }
            _ => sleep_until_stop(shared, 40),
        }
    }
}

impl Worker<'_> {
    fn heartbeat(&mut self) {
        let mut request = HeartbeatRequest::new();
        request.set_node_id(self.name.clone());
        request.set_boot_nonce(self.nonce);
        request.set_generation(self.nonce);
        request.set_incarnation(self.incarnation);
        for (task, epoch) in &self.held {
            let lease = Lease { task_id: task.clone(), epoch: *epoch, ..Default::default() };
            request.mut_held().push(lease);
        }
        if self.incarnation == 0 {
            let mut node = Node::new();
            node.set_node_id(self.name.clone());
            node.mut_capacity().set_slots(SLOTS);
            request.set_node(node);
        }
        let Ok(response) = self.caller.once(&HEARTBEAT, &request, READ_TIMEOUT) else { return };
        if response.incarnation != 0 {
            self.incarnation = response.incarnation;
        }
        for lease in response.get_revoked() {
            self.held.remove(&lease.task_id);
            // Sometimes report the result of a revoked lease. It must be ignored.
            if self.caller.rng.one_in(2) {
                self.old_leases.push((lease.task_id.clone(), lease.epoch));
            }
        }
    }

    fn poll(&mut self) {
        if self.incarnation == 0 {
            return;
        }
        let mut request = PollTaskRequest::new();
        request.set_node_id(self.name.clone());
        request.set_incarnation(self.incarnation);
        request.set_max_tasks(SLOTS);
        request.set_wait_ms(20);
        let Ok(response) = self.caller.once(&POLL_TASK, &request, READ_TIMEOUT) else { return };
        for task in response.get_tasks() {
            self.held.insert(task.task_id.clone(), task.lease_epoch);
        }
    }

    fn report_some(&mut self) {
        let ready: Vec<(String, u64)> =
            self.held.iter().map(|(task, epoch)| (task.clone(), *epoch)).collect();
        for (task, epoch) in ready {
            if self.shared.stopping() {
                return;
            }
            match self.caller.rng.below(8) {
                0 => {}
                1 => self.report(&task, epoch, false),
                _ => self.report(&task, epoch, true),
            }
        }
        if self.old_leases.len() > 64 {
            self.old_leases.drain(..32);
        }
        if !self.old_leases.is_empty() && self.caller.rng.one_in(3) {
            let (task, epoch) = self.caller.rng.pick(&self.old_leases).clone();
            let completed = self.caller.rng.one_in(2);
            self.report(&task, epoch, completed);
            read_task(self.shared, &mut self.caller, &task);
        }
    }

    fn report(&mut self, task: &str, epoch: u64, completed: bool) {
        // Repeated reports may have different results. Only one report per lease may count.
        let result = format!(r#"{{"draw":{}}}"#, self.caller.rng.below(2));
        let mut request = ReportTaskResultRequest::new();
        request.set_task_id(task.to_owned());
        request.set_lease_epoch(epoch);
        request.set_final_status(if completed {
            TaskStatus::COMPLETED
        } else {
            TaskStatus::FAILED
        });
        request.set_exit_code(i32::from(!completed));
        request.set_result_data(result.clone());
        let invoked = self.shared.record.now();
        let answer = match self.caller.write(&REPORT_TASK_RESULT, &request) {
            WriteOutcome::Done(response) => match response.outcome {
                ReportOutcome::REPORT_ACCEPTED => ReportAnswer::Accepted,
                ReportOutcome::REPORT_DUPLICATE => ReportAnswer::Repeated,
            },
            WriteOutcome::Refused(ClientError::StaleLease(_)) => ReportAnswer::Stale,
            WriteOutcome::Refused(error) => {
                self.shared
                    .record
                    .add_violation(format!("a report of {task} was refused: {error}"));
                return;
            }
            WriteOutcome::Unknown => return,
        };
        let at = self.shared.record.now();
        if answer == ReportAnswer::Accepted {
            self.shared.record.ack(invoked);
        }
        self.held.remove(task);
        self.old_leases.push((task.to_owned(), epoch));
        let task = task.to_owned();
        self.shared.record.task_event(TaskEvent::Reported {
            task,
            epoch,
            completed,
            result,
            at,
            answer,
        });
        std::thread::sleep(Duration::from_millis(1));
    }
}
