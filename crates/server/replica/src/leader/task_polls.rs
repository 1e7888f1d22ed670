//! The long polls with which workers ask for tasks.
//!
//! A poll reads the rows. If there is nothing to return, it waits until the tasks of its node
//! change. A fleet keeps thousands of polls open for minutes, so nothing else wakes one without a
//! reason.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use protobuf::Message;
use raftgrid_os::clock::Clock;
use raftgrid_proto::v1::{PollTaskRequest, PollTaskResponse, Task, TaskStatus};
use raftgrid_raft_driver::{RaftHandle, Role};
use raftgrid_state_machine::{Rows, Table, keys, views};

use crate::leader::in_flight::InFlight;
use crate::limits::{
    POLL_BYTES_MAX, POLL_TASKS_MAX, POLL_WAIT_MS_MAX, TASK_RESEND_MS, WORKER_POLL_WAIT_MS_MAX,
};
use crate::log::change_feed::ChangeFeed;
use crate::log::views::Views;
use crate::ports::{CallError, Callback};

pub(crate) struct TaskPolls {
    views: Arc<dyn Views>,
    change_feed: ChangeFeed,
    handle: RaftHandle,
    clock: Arc<dyn Clock>,
    in_flight: Mutex<InFlight>,
    next_number: AtomicU64,
    /// The newest poll of each node. The replica doesn't notice that a worker has cancelled an
    /// older one, which would take its next task.
    newest: Mutex<BTreeMap<String, Newest>>,
}

struct Newest {
    number: u64,
    /// The id of its last wait in the change feed.
    wait: Option<u64>,
}

struct Poll {
    request: PollTaskRequest,
    number: u64,
    deadline_ms: u64,
    done: Callback<PollTaskResponse>,
}

impl Poll {
    /// Returns the node id, or `None` for a client without leases. That gets its task again in each
    /// poll.
    fn worker(&self) -> Option<String> {
        (self.request.incarnation != 0).then(|| self.request.node_id.clone())
    }
}

/// The tasks that a node hasn't started.
#[derive(Default)]
struct Assigned {
    tasks: Vec<Task>,
    /// Whether an earlier poll has lately returned others.
    has_in_flight: bool,
}

impl TaskPolls {
    pub(crate) fn new(
        views: Arc<dyn Views>,
        change_feed: ChangeFeed,
        handle: RaftHandle,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            views,
            change_feed,
            handle,
            clock,
            in_flight: Default::default(),
            next_number: Default::default(),
            newest: Default::default(),
        }
    }

    /// Call it when the replica no longer leads. A deposed leader without connections sees no
    /// changes.
    pub(crate) fn end_all(change_feed: &ChangeFeed) {
        change_feed.expire_watchers_of(Table::TaskByNode);
    }

    /// Implements `ports::Leader::poll_task`.
    pub(crate) fn poll(
        self: &Arc<Self>,
        request: PollTaskRequest,
        done: Callback<PollTaskResponse>,
    ) {
        let wait_ms_max = if request.incarnation == 0 {
            POLL_WAIT_MS_MAX.into()
        } else {
            WORKER_POLL_WAIT_MS_MAX
        };
        let deadline_ms = self.clock.monotonic_ms() + u64::from(request.wait_ms).min(wait_ms_max);
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let poll = Poll { request, number, deadline_ms, done };
        let older = poll
            .worker()
            .and_then(|worker| self.newest.lock().insert(worker, Newest { number, wait: None }));
        if let Some(wait) = older.and_then(|older| older.wait) {
            self.change_feed.expire(wait);
        }
        self.look(poll);
    }

    fn look(self: &Arc<Self>, poll: Poll) {
        let status = self.handle.status();
        if status.role != Role::Leader {
            return self.answer(poll, Err(CallError::NotLeader { leader: status.leader }));
        }
        if !self.update_newest(poll.worker().as_deref(), poll.number, None) {
            return self.answer(poll, Ok(Vec::new()));
        }
        let (rows, position) = self.views.view();
        let left_ms = poll.deadline_ms.saturating_sub(self.clock.monotonic_ms());
        match self.assigned_tasks(rows.as_ref(), &poll.request) {
            Ok(Assigned { tasks, has_in_flight }) if tasks.is_empty() && left_ms > 0 => {
                // A task that the worker doesn't start must be returned again.
                self.wait(
                    poll,
                    position,
                    if has_in_flight { left_ms.min(TASK_RESEND_MS) } else { left_ms },
                );
            }
            found => self.answer(poll, found.map(|found| found.tasks)),
        }
    }

    fn wait(self: &Arc<Self>, poll: Poll, position: u64, wait_ms: u64) {
        let polls = self.clone();
        let worker = poll.worker();
        let number = poll.number;
        let watched = vec![(Table::TaskByNode, keys::node_tasks(&poll.request.node_id))];
        let timeout = Duration::from_millis(wait_ms);
        let wake = Box::new(move |_| polls.look(poll));
        let Some(wait) = self.change_feed.wait_for_change(position, Some(watched), timeout, wake)
        else {
            return;
        };
        // Either may have changed before the wait began.
        if !self.update_newest(worker.as_deref(), number, Some(wait))
            || self.handle.status().role != Role::Leader
        {
            self.change_feed.expire(wait);
        }
    }

    /// Records the wait of a poll. Returns false if its worker has sent a newer poll.
    fn update_newest(&self, worker: Option<&str>, number: u64, wait: Option<u64>) -> bool {
        let Some(worker) = worker else { return true };
        let mut newest = self.newest.lock();
        let newest = newest.get_mut(worker).filter(|newest| newest.number == number);
        let Some(newest) = newest else { return false };
        newest.wait = newest.wait.max(wait);
        true
    }

    fn answer(&self, poll: Poll, tasks: Result<Vec<Task>, CallError>) {
        if let Some(worker) = poll.worker() {
            let mut newest = self.newest.lock();
            if newest.get(&worker).is_some_and(|newest| newest.number == poll.number) {
                newest.remove(&worker);
            }
        }
        (poll.done)(tasks.map(|tasks| PollTaskResponse {
            task: tasks.first().cloned().into(),
            has_task: !tasks.is_empty(),
            tasks: tasks.into(),
            ..PollTaskResponse::default()
        }));
    }

    fn assigned_tasks(
        &self,
        rows: &dyn Rows,
        request: &PollTaskRequest,
    ) -> Result<Assigned, CallError> {
        let now = self.clock.monotonic_ms();
        let tasks_max = usize::try_from(request.max_tasks).unwrap_or(1).clamp(1, POLL_TASKS_MAX);
        let found = views::tasks_of_node(rows, &request.node_id)?;
        let mut in_flight = self.in_flight.lock();
        in_flight.expire(now);
        let mut assigned = Assigned::default();
        let mut bytes = 0;
        for row in found {
            let task = row.get_task();
            if task.status != TaskStatus::ASSIGNED
                || row.open_epoch == 0
                || assigned.tasks.len() == tasks_max
            {
                continue;
            }
            // The tasks must fit into one message. The next poll returns the rest.
            let size = task.compute_size() as usize;
            if !assigned.tasks.is_empty() && bytes + size > POLL_BYTES_MAX {
                break;
            }
            // A client without leases polls only if it has no task, so its task is always returned.
            let attempt = (task.task_id.clone(), row.open_epoch);
            if request.incarnation != 0 && in_flight.contains(&attempt) {
                assigned.has_in_flight = true;
                continue;
            }
            in_flight.insert(attempt, now);
            bytes += size;
            assigned.tasks.push(task.clone());
        }
        Ok(assigned)
    }
}
