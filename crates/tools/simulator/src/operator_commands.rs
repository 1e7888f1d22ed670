//! Operator commands that clients issue for existing tasks, queues and nodes. At the end of a run
//! the client reverts them, so that they don't keep any task from running.

use std::collections::{BTreeMap, VecDeque};

use raftgrid_proto::v1::{
    Command, Command_oneof_kind as Kind, Eligibility, PutQueue, Queue, RequeueTask, ResumeTask,
    RetryTask, SetEligibility, SetMaintenance, SetPriority, SuspendTask,
};

use crate::limits::EPOCH_MS;
use crate::rng::Rng;

/// The queue that some tasks name.
pub const QUEUE: &str = "queue";

/// The operator commands of one client.
#[derive(Debug, Default)]
pub struct Orders {
    /// Whether this client drains and cordons nodes. Only one client does. With more of them,
    /// hardly any node would accept work.
    manages_nodes: bool,
    /// Suspended tasks and blocked nodes, each with the command that reverts it.
    reverts: BTreeMap<String, Kind>,
    /// A resume for each task that it has ever suspended.
    resumes: Vec<Kind>,
    /// The node that is drained or cordoned.
    blocked_node: Option<String>,
    /// Commands that are still to be sent to revert everything.
    to_revert: VecDeque<Kind>,
}

impl Orders {
    /// Creates the commands of a client. Only the first client drains and cordons nodes.
    pub fn new(client: usize) -> Self {
        Self { manages_nodes: client == 0, ..Self::default() }
    }

    /// Returns a random command for `task`, the queue or one of the nodes.
    pub fn draw(&mut self, task: &str, workers: u64, now_us: u64, rng: &mut Rng) -> Kind {
        let task_id = task.to_owned();
        match rng.below(if self.manages_nodes { 8 } else { 6 }) {
            0 => queue(workers, rng),
            1 => {
                let priority = i32::try_from(rng.below(101)).unwrap_or(0);
                Kind::set_priority(SetPriority { task_id, priority, ..SetPriority::default() })
            }
            2 | 3 => Kind::retry_task(RetryTask { task_id, ..RetryTask::default() }),
            4 => {
                let reason = "simulated".to_owned();
                Kind::requeue_task(RequeueTask { task_id, reason, ..RequeueTask::default() })
            }
            5 => match self.reverts.remove(task) {
                Some(resume) => resume,
                None => {
                    let resume = ResumeTask { task_id: task_id.clone(), ..ResumeTask::default() };
                    self.resumes.push(Kind::resume_task(resume.clone()));
                    self.reverts.insert(task_id.clone(), Kind::resume_task(resume));
                    let reason = "simulated".to_owned();
                    Kind::suspend_task(SuspendTask { task_id, reason, ..SuspendTask::default() })
                }
            },
            6 => self.block_node(workers, rng),
            _ => {
                // The leader ends the maintenance by cluster time, so an exact time isn't needed.
                let until_ms = EPOCH_MS + now_us / 1_000 + rng.between(500, 8_000);
                let node_id = node(workers, rng);
                Kind::set_maintenance(SetMaintenance {
                    node_id,
                    until_ms,
                    ..SetMaintenance::default()
                })
            }
        }
    }

    /// Drains or cordons a node. If one is blocked already, makes it eligible again instead.
    fn block_node(&mut self, workers: u64, rng: &mut Rng) -> Kind {
        if let Some(release) =
            self.blocked_node.take().and_then(|node_id| self.reverts.remove(&node_id))
        {
            return release;
        }
        let node_id = node(workers, rng);
        self.blocked_node = Some(node_id.clone());
        self.reverts.insert(node_id.clone(), eligibility(&node_id, Eligibility::ELIGIBLE));
        eligibility(
            &node_id,
            if rng.chance(500) { Eligibility::DRAINING } else { Eligibility::CORDONED },
        )
    }

    /// Issues no more commands, and prepares to revert those in effect. All nodes become eligible,
    /// even those that other clients blocked.
    pub fn close(&mut self, workers: u64) {
        self.to_revert.extend(std::mem::take(&mut self.reverts).into_values());
        self.to_revert.extend(
            (0..workers).map(|number| eligibility(&node_of(number), Eligibility::ELIGIBLE)),
        );
    }

    /// Prepares to resume all tasks again, because a restore may have undone that.
    pub fn resume_all(&mut self) {
        self.to_revert.extend(self.resumes.iter().cloned());
    }

    /// Returns the next command that reverts something.
    pub fn next_revert(&mut self) -> Option<Kind> {
        self.to_revert.pop_front()
    }

    /// Puts back a command that got no answer, so that it is sent again.
    pub fn retry(&mut self, unanswered: Command) {
        self.to_revert.extend(unanswered.kind);
    }

    /// Returns whether everything is reverted.
    pub fn is_reverted(&self) -> bool {
        self.to_revert.is_empty()
    }
}

/// Returns the node id of a worker.
pub fn node_of(worker: u64) -> String {
    format!("worker-{worker}")
}

fn node(workers: u64, rng: &mut Rng) -> String {
    node_of(rng.below(workers))
}

fn eligibility(node_id: &str, eligibility: Eligibility) -> Kind {
    let node_id = node_id.to_owned();
    Kind::set_eligibility(SetEligibility { node_id, eligibility, ..SetEligibility::default() })
}

/// Changes the queue's limit of running tasks. At least one task can always run.
fn queue(workers: u64, rng: &mut Rng) -> Kind {
    let mut queue = Queue { name: QUEUE.to_owned(), weight: 2, ..Queue::default() };
    queue.set_max_running(u32::try_from(rng.between(1, 3 * workers)).unwrap_or(1));
    Kind::put_queue(PutQueue { queue: Some(queue).into(), ..PutQueue::default() })
}
