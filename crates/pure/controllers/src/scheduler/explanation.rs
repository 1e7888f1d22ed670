//! Explains why a task waits: its position, its queue's quota and share, its gang, reservations,
//! avoided nodes, and for each node the first reason against it. Read-only, for one task at a time.

use raftgrid_proto::v1::{Node, TaskRow};
use raftgrid_state_machine::limits::EXPLAINED_NODES_MAX;
use raftgrid_state_machine::predicates;

use super::hosts::HostId;
use super::planner::Planner;
use super::reservations::free_members;
use super::reserved_nodes::Requester;
use super::shapes::{Shape, rank};
use crate::limits::{EXPLAINED_POSITION_MAX, HOSTS_REINDEXED_MAX};
use crate::types::Explanation;
use crate::view::Avoided;

impl Planner {
    /// Explains why a queued task is not placed. `is_reachable` tells whether the leader hears from
    /// a node.
    pub(crate) fn explain(
        &mut self,
        row: &TaskRow,
        avoided: &[Avoided],
        is_reachable: &dyn Fn(&str) -> bool,
    ) -> Explanation {
        while !self.hosts.reindex_dirty(HOSTS_REINDEXED_MAX) {}
        let gang = row.gang.as_ref().map(|gang| (row.job_sequence, gang.min_members));
        let shape_id = self.shapes.for_task(row, avoided);
        let shape = self.shapes.get(shape_id);
        let mut answer = Explanation { queue: shape.queue.to_string(), ..Explanation::default() };
        self.explain_position(row, shape, &mut answer);
        let min = gang.map_or(1, |(_, min)| min);
        self.explain_quota(shape, min, &mut answer);
        self.explain_share(shape, &mut answer);
        let mut nodes = Vec::new();
        let mut count = 0_usize;
        let mut of_type = 0_usize;
        let mut able = 0_usize;
        let mut fit_now = 0_u64;
        let mut fit_when_empty = 0_u64;
        let mut may_run_after_repair = false;
        for (host, entry) in self.hosts.all() {
            count += 1;
            let node = &entry.node;
            of_type += usize::from(predicates::supports_type(&shape.task, node).is_ok());
            fit_when_empty += predicates::capacity_for(&shape.task, node);
            may_run_after_repair |= predicates::may_run_after_repair(&shape.task, node);
            match self.rejection_reason(shape_id, shape, host, node, is_reachable) {
                None => {
                    able += 1;
                    fit_now += free_members(&shape.task, node);
                }
                Some(why) if nodes.len() < EXPLAINED_NODES_MAX => {
                    nodes.push(format!("node {}: {why}", node.node_id))
                }
                Some(_) => {}
            }
        }
        answer.never = fit_when_empty < u64::from(min) && !may_run_after_repair;
        if let Some((job, min)) = gang {
            answer.gang = Some((min, u32::try_from(fit_now).unwrap_or(u32::MAX)));
            let (ready, busy) = self.gangs.counts(job);
            if busy > 0 {
                let why = format!(
                    "gang: {ready} members wait for {busy} others that still run, stop or back off"
                );
                answer.reasons.push(why);
            }
        }
        self.explain_reservations(shape_id, &mut answer);
        answer.reasons.extend(avoided.iter().map(why_avoided));
        answer.reasons.extend(nodes);
        answer.summary = if count > 0 && of_type == 0 {
            predicates::no_node_runs(&shape.task.task_type)
        } else {
            summary(&answer, count, able)
        };
        answer
    }

    /// Returns the first waiting tasks of each shape that would fit on the node if it were empty.
    pub(super) fn waiting_for(&self, node: &Node) -> impl Iterator<Item = u64> {
        let fits = |shape: &&Shape| predicates::capacity_for(&shape.task, node) > 0;
        let shapes = self.shapes.iter().filter(|shape| !shape.waiting.is_empty()).filter(fits);
        let ranks = shapes.flat_map(|shape| shape.waiting.iter().take(EXPLAINED_POSITION_MAX));
        ranks.map(|(_, task)| *task)
    }

    fn explain_position(&self, row: &TaskRow, shape: &Shape, answer: &mut Explanation) {
        let unit = match shape.gang {
            Some((job, _)) => self.gangs.unit(job),
            None => Some(row.sequence),
        };
        let place =
            unit.and_then(|unit| self.waiting.get(&unit)).map_or(rank(row), |(rank, _)| *rank);
        let mut before = 0;
        for other in self.shapes.iter().filter(|other| other.queue == shape.queue) {
            before +=
                other.waiting.range(..place).take(EXPLAINED_POSITION_MAX + 1 - before).count();
            if before > EXPLAINED_POSITION_MAX {
                answer.reasons.push(format!(
                    "more than {EXPLAINED_POSITION_MAX} tasks in its queue are ahead of it"
                ));
                return;
            }
        }
        answer.position = before as u64 + 1;
    }

    fn explain_quota(&self, shape: &Shape, min: u32, answer: &mut Explanation) {
        if let Some(Err(over)) =
            self.queues.get(&shape.queue).map(|queue| queue.admits(&shape.demand, u64::from(min)))
        {
            answer.reasons.push(over.to_string());
            answer.quota = Some(over);
        }
    }

    /// Explains the queue's share, if other queues are served first.
    fn explain_share(&self, shape: &Shape, answer: &mut Explanation) {
        let capacity = self.hosts.capacity();
        let Some(mine) = self.queues.get(&shape.queue) else { return };
        let share = mine.share(&capacity);
        let before = self.queues.iter().filter(|(name, queue)| {
            *name != &*shape.queue && !queue.heads.is_empty() && queue.share(&capacity) < share
        });
        let before: Vec<&str> = before.map(|(name, _)| display_name(name)).collect();
        if !before.is_empty() {
            let part =
                (mine.share_with(&capacity, Default::default(), Default::default()) * 100) >> 32;
            let name = display_name(&shape.queue);
            let weight = mine.settings.weight.max(1);
            let why = format!(
                "queue {name} uses {part} % of the cluster per unit of weight (weight {weight})"
            );
            answer.reasons.push(format!(
                "{why}; queues with a smaller share go first: {}",
                before.join(", ")
            ));
        }
    }

    fn explain_reservations(&self, shape: u64, answer: &mut Explanation) {
        for hold in self.reserved.iter().filter(|hold| hold.shape == shape) {
            let nodes: Vec<&str> =
                hold.hosts.iter().map(|host| self.hosts.get(*host).node.get_node_id()).collect();
            let why = if hold.until.is_some() { "being vacated" } else { "reserved" };
            answer.reasons.push(format!("{why} for it: {}", nodes.join(", ")));
        }
    }

    fn rejection_reason(
        &self,
        shape_id: u64,
        shape: &Shape,
        host: HostId,
        node: &Node,
        is_reachable: &dyn Fn(&str) -> bool,
    ) -> Option<String> {
        let task = &shape.task;
        let unfit = predicates::eligible(task, node)
            .and_then(|()| predicates::supports_type(task, node))
            .and_then(|()| predicates::has_room(task, node));
        if let Err(unfit) = unfit {
            return Some(unfit.to_string());
        }
        if !is_reachable(&node.node_id) {
            return Some("this leader has not heard from it".to_owned());
        }
        let requester = Requester::for_task(shape_id, shape);
        let other = self.reserved.iter().find(|hold| hold.excludes(host, &requester))?;
        let holder = self
            .shapes
            .known(other.shape)
            .and_then(|shape| shape.gang)
            .map_or("another task", |_| "a gang");
        Some(format!("held for {holder} that waits longer"))
    }
}

fn why_avoided(node: &Avoided) -> String {
    let times = node.times;
    let how = if node.is_barred {
        "waits for a node on which tasks of its job keep running"
    } else if times > 1 {
        "waits up to 30 s for another node"
    } else {
        "prefers other nodes"
    };
    format!("avoids node {}: {times} attempts failed there; it {how}", node.node_id)
}

fn display_name(queue: &str) -> &str {
    if queue.is_empty() { "(default)" } else { queue }
}

fn summary(answer: &Explanation, nodes: usize, able: usize) -> String {
    if nodes == 0 {
        return "no node is registered; start a worker".to_owned();
    }
    if answer.never {
        return "no node of this cluster can ever run it".to_owned();
    }
    if let Some(over) = &answer.quota {
        return format!("its queue is full: {over}");
    }
    if let Some((min, fit)) = answer.gang {
        if fit < min {
            return format!(
                "its gang is placed whole: {fit} of at least {min} members would fit now"
            );
        }
        return format!(
            "its gang is placed whole: {fit} members would fit, {min} are needed; it is about \
             to be placed"
        );
    }
    if able == 0 {
        return format!("none of {nodes} nodes can take it");
    }
    format!("{able} of {nodes} nodes can take it; it is about to be placed")
}
