//! Ends all faults and checks that the cluster converges in time.

use raftgrid_os::clock::Clock;
use raftgrid_proto::v1::TaskStatus;
use raftgrid_raft_driver::{Role, Status};
use raftgrid_state_machine::{Rows, RowsError, views};

use super::World;
use super::event::Event;
use crate::calls::Caller;
use crate::check::state::States;
use crate::check::tally::tally;
use crate::check::{acknowledged, cancels, ticks, violations_or_error};
use crate::disk::Damage;
use crate::limits::{HEAL_MORE_MS, HEAL_MS, HEAL_PER_TASK_MS};
use crate::linearizability::{Answer, Done, Kind, Op, Outcome, TaskEvent, Value};
use crate::node::{LiveProcess, ReplicaMachine};
use crate::tasks;

/// How often convergence is checked, in microseconds.
const CHECK_INTERVAL_US: u64 = 250_000;

impl World {
    pub(super) fn heal(&mut self) {
        self.note("heal", [0; 4]);
        self.healing = true;
        self.healed_us = self.now_us;
        self.converged_until_us =
            self.now_us + (HEAL_MS + self.plan.tasks * HEAL_PER_TASK_MS) * 1_000;
        self.network.heal();
        let now = self.now_us;
        for machine in self.nodes.values_mut() {
            machine.disk.set_damage(Damage::default());
            machine.disk.set_free_bytes(None);
            if !machine.disk.has_crashed() {
                machine.disk.set_crash_countdown(None);
            }
            machine.paused_until_us = machine.paused_until_us.min(now);
            machine.stalled_until_us = machine.stalled_until_us.map(|until| until.min(now));
        }
        let down: Vec<u64> = self
            .nodes
            .iter()
            .filter(|(_, machine)| !machine.gone && machine.live.is_none())
            .map(|it| *it.0)
            .collect();
        for node in down {
            self.enqueue_after(1_000, Event::Start { node });
        }
        for number in 0..self.clients.len() {
            self.clients[number].finish();
            self.enqueue_wake(Caller::Client(number), now);
        }
        for client in &mut self.kv_clients {
            client.finish();
        }
        for number in 0..self.workers.len() {
            self.workers[number].away_until_us = now;
            self.workers[number].finish_quickly(now);
            self.enqueue_wake(Caller::Worker(number), now);
        }
        self.enqueue_after(CHECK_INTERVAL_US, Event::CheckConvergence);
    }

    /// Returns whether the plan requires more tasks than have been created.
    pub(super) fn is_short_of_tasks(&self) -> bool {
        let made = |live: &LiveProcess| {
            views::meta(live.stepped.replica.view().rows.as_ref())
                .map_or(0, |it| it.next_task_sequence)
        };
        let up = self.nodes.values().filter_map(|machine| machine.live.as_ref());
        up.map(made).max().unwrap_or(0) < self.plan.tasks
    }

    pub(super) fn check_convergence(&mut self) {
        if self.emptying_until_us > 0 {
            self.finished = self.is_empty();
            return self.enqueue_after(CHECK_INTERVAL_US, Event::CheckConvergence);
        }
        if let Some(reading) = self.reading.take() {
            if self.has_read(&reading) {
                self.begin_emptying();
            }
            self.reading = Some(reading);
            return self.enqueue_after(CHECK_INTERVAL_US, Event::CheckConvergence);
        }
        let short =
            self.resume_trainings().map(|job| format!("job {job} has not trained all its rounds"));
        match self.unfinished().or(short) {
            None => {
                self.finish();
                self.reading = self.begin_reading();
                self.finished = false;
                if self.reading.is_none() {
                    self.begin_emptying();
                }
                self.enqueue_after(CHECK_INTERVAL_US, Event::CheckConvergence);
            }
            Some(why) if self.now_us > self.converged_until_us && !self.has_more_time() => {
                let heal_ms = (self.now_us - self.healed_us) / 1_000;
                self.checks.add_violation(format!(
                    "not converged {heal_ms} ms after the last fault: {why}"
                ));
                self.finish();
            }
            Some(_) => self.enqueue_after(CHECK_INTERVAL_US, Event::CheckConvergence),
        }
    }

    /// Extends the time to converge if tasks or steps have ended since the last extension. The
    /// plan may contain more work than the workers can finish in the usual time, but clients no
    /// longer submit any.
    fn has_more_time(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let Some(live) = self.nodes.get(&leader.node).and_then(|machine| machine.live.as_ref())
        else {
            return false;
        };
        let view = live.stepped.replica.view();
        let ended = |status| views::count_tasks(view.rows.as_ref(), status).unwrap_or(0);
        let jobs = crate::check::training::train_jobs(view.rows.as_ref()).unwrap_or_default();
        let gradients: u64 = jobs.iter().map(|job| job.get_job().accepted).sum();
        let ended = ended(TaskStatus::COMPLETED) + ended(TaskStatus::FAILED) + gradients;
        let more = ended > self.ended_tasks;
        self.ended_tasks = ended;
        self.converged_until_us = self.now_us + HEAL_MORE_MS * 1_000;
        more
    }

    /// Returns the first thing that hasn't converged, or `None` if everything has.
    fn unfinished(&self) -> Option<String> {
        let Some(leader) = self.leader() else { return Some(self.describe_missing_leader()) };
        if let Some(client) = self.clients.iter().position(|client| !client.is_done()) {
            return Some(format!("client {client} has not finished"));
        }
        if leader.conf.is_joint() || leader.applied != leader.last {
            return Some(format!(
                "the leader {} stands at {} of {}",
                leader.node, leader.applied, leader.last
            ));
        }
        let conf = &leader.conf;
        for node in conf.voters.iter().chain(&conf.learners) {
            if self.nodes.get(node).is_none_or(|machine| machine.gone) {
                continue;
            }
            let Some(status) = self.status(*node) else {
                return Some(format!("node {node} is down"));
            };
            if let Some(why) = behind(&leader, &status) {
                return Some(why);
            }
        }
        self.unfinished_kv().or_else(|| self.unfinished_work(leader.node))
    }

    fn describe_missing_leader(&self) -> String {
        let one = |(node, machine): (&u64, &ReplicaMachine)| match self.status(*node) {
            Some(it) => {
                let voters = &it.conf.voters;
                let outgoing = &it.conf.voters_outgoing;
                format!(
                    "{node} in term {} at {} of {}, voters {voters:?} {outgoing:?}",
                    it.term, it.applied, it.last
                )
            }
            None if machine.gone => format!("{node} is gone"),
            None => format!("{node} is down"),
        };
        format!("there is no leader: {}", self.nodes.iter().map(one).collect::<Vec<_>>().join("; "))
    }

    fn unfinished_work(&self, node: u64) -> Option<String> {
        let view = self.nodes.get(&node)?.live.as_ref()?.stepped.replica.view();
        for status in [TaskStatus::PENDING, TaskStatus::ASSIGNED, TaskStatus::RUNNING] {
            let mut open = None;
            let looked = views::task_rows(view.rows.as_ref(), status, |row| {
                open = Some(row.get_task().task_id.clone());
                false
            });
            if let Err(error) = looked {
                return Some(error.to_string());
            }
            if let Some(task) = open {
                let why = views::explain_task(view.rows.as_ref(), &task).ok().flatten();
                return Some(format!("{task} is {status:?}: {why:?}"));
            }
        }
        // Array elements that haven't become tasks yet appear in no list of tasks.
        let mut live = None;
        let looked = views::job_rows(view.rows.as_ref(), |row| {
            let job = row.get_job();
            live = (!job.phase.is_over())
                .then(|| format!("job {} has not ended: {:?}, {job:?}", job.job_id, job.phase));
            live.is_none()
        });
        let late =
            || ticks::behind(view.rows.as_ref()).unwrap_or_else(|error| Some(error.to_string()));
        looked.err().map(|error| error.to_string()).or(live).or_else(late)
    }

    /// Runs the final checks.
    fn finish(&mut self) {
        self.finished = true;
        self.note("finish", [0; 4]);
        let nodes: Vec<u64> = self.nodes.keys().copied().collect();
        for node in nodes {
            let Some(live) = self.nodes.get(&node).and_then(|machine| machine.live.as_ref()) else {
                continue;
            };
            let view = live.stepped.replica.view();
            let broken = States::invariants(node, view.rows.as_ref());
            broken.into_iter().for_each(|line| self.checks.add_violation(line));
        }
        self.read_everything();
        self.checks.check_history();
        if let (None, Err(violation)) = (self.unfinished_kv(), self.kv_checks.check_all_explained())
        {
            self.checks.add_violation(violation);
        }
    }

    /// Returns a violation if cluster time has missed an outage of the whole cluster.
    fn lag(&self, leader: u64, rows: &dyn Rows) -> Result<Vec<String>, RowsError> {
        let wall_ms = self.nodes.get(&leader).map_or(0, |machine| machine.clock.wall_ms());
        let lag_ms = wall_ms.saturating_sub(views::meta(rows)?.cluster_time_ms);
        let missed = self.plan.outage_ms > 0 && lag_ms > self.plan.outage_ms.unsigned_abs() / 2;
        Ok(missed
            .then(|| format!("cluster time is {lag_ms} ms behind the leader's clock"))
            .into_iter()
            .collect())
    }

    /// Adds a final read of every submitted task to the history, with the leader's state.
    fn read_everything(&mut self) {
        let Some(leader) = self.leader() else { return };
        let Some(live) = self.nodes.get(&leader.node).and_then(|machine| machine.live.as_ref())
        else {
            return;
        };
        let view = live.stepped.replica.view();
        let rows = view.rows.as_ref();
        let judged = [
            violations_or_error(acknowledged::missing(&self.checks.taken, rows)),
            violations_or_error(cancels::unrequested(&self.checks.cancel_requests, rows)),
            ticks::check(rows),
            violations_or_error(self.checks.training.check(rows)),
            violations_or_error(self.lag(leader.node, rows)),
        ];
        judged.into_iter().flatten().for_each(|line| self.checks.add_violation(line));
        match tally(rows) {
            Ok(counts) => counts
                .into_iter()
                .for_each(|(what, count)| *self.counts.entry(what).or_default() += count),
            Err(error) => return self.checks.add_violation(error.to_string()),
        }
        let mut keys = self.keys.clone();
        keys.sort_unstable();
        keys.dedup();
        let invoked = self.now_us + 1;
        let at = self.now_us + 2;
        for key in keys {
            let row = match views::task_row(view.rows.as_ref(), &key) {
                Ok(row) => row,
                Err(error) => return self.checks.add_violation(error.to_string()),
            };
            let value = row
                .as_ref()
                .and_then(|row| tasks::tag(row.get_task().get_task_data()))
                .map(Value::new);
            let done = Done {
                at,
                answer: Answer::Found(value),
                position: Some(view.position),
                version: None,
            };
            let outcome = Outcome::Done(done);
            let op = Op { client: u32::MAX, key: key.clone(), kind: Kind::Read, invoked, outcome };
            self.checks.history.ops.push(op);
            self.checks.task_events.push(TaskEvent::Read {
                task: key,
                invoked,
                at,
                snapshot: row.as_ref().map(tasks::snapshot),
            });
        }
    }
}

fn behind(leader: &Status, status: &Status) -> Option<String> {
    let same = status.term == leader.term
        && status.leader == leader.node
        && status.last == leader.last
        && status.applied == leader.applied
        && status.conf == leader.conf
        && (status.role == Role::Leader) == (status.node == leader.node);
    (!same).then(|| {
        format!(
            "node {} is at {} of {} in term {}, the leader {} at {} in term {}",
            status.node,
            status.applied,
            status.last,
            status.term,
            leader.node,
            leader.applied,
            leader.term
        )
    })
}
