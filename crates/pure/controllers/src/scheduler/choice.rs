//! Chooses the node for a task. The search follows the load order, avoids nodes on which the task
//! failed, and scores every node if the task has preferences. Part of the planner.

use raftgrid_proto::v1::Node;
use raftgrid_state_machine::predicates;

use super::hosts::{Host, HostId, SearchResult};
use super::planner::{Gate, Planner};
use super::reservations::fits;
use super::shapes::{Shape, ShapeId};
use crate::limits::HOLD_AFTER_MS;

impl Planner {
    /// Returns the best host for one task of the shape. There is no limit on the search, because
    /// all members of a gang are chosen in one pass.
    pub(super) fn choose(&mut self, shape: ShapeId, gate: &mut dyn Gate) -> Option<HostId> {
        match self.choose_within(usize::MAX, shape, gate) {
            SearchResult::Host(host) => Some(host),
            SearchResult::NoFit | SearchResult::Unfinished => None,
        }
    }

    /// Like `choose`, but stops when this pass has made `most` probes.
    pub(super) fn choose_within(
        &mut self,
        most: usize,
        shape: ShapeId,
        gate: &mut dyn Gate,
    ) -> SearchResult {
        loop {
            let host = match self.find(most, shape) {
                SearchResult::Host(host) => host,
                other => return other,
            };
            if gate.is_reachable(&self.hosts.get(host).node.node_id) {
                return SearchResult::Host(host);
            }
            self.hosts.mark_unreachable(host);
        }
    }

    fn find(&mut self, most: usize, shape: ShapeId) -> SearchResult {
        if self.shapes.get(shape).needs_scoring {
            return self.best_by_score(shape).map_or(SearchResult::NoFit, SearchResult::Host);
        }
        let entry = self.shapes.get(shape);
        let Shape { task, avoided, .. } = entry;
        let reserved = &self.reserved;
        let requester = self.requester(shape);
        let fits = |host: HostId, node: &Node| fits(reserved, requester.as_ref(), host, task, node);
        let is_avoided =
            |node: &Node| avoided.iter().any(|avoided| avoided.node_id == node.node_id);
        let preferred = &task.get_spec().preferred_nodes;
        if !preferred.is_empty() {
            self.probes += preferred.len();
            let known = preferred.iter().filter_map(|node_id| self.hosts.find(node_id));
            let known = known.filter(|host| self.hosts.get(*host).reachable);
            let able = known.filter(|host| {
                let node = &self.hosts.get(*host).node;
                !is_avoided(node) && fits(*host, node)
            });
            let best = able.min_by(|a, b| {
                predicates::compare_load(task, &self.hosts.get(*a).node, &self.hosts.get(*b).node)
            });
            if let Some(best) = best {
                return SearchResult::Host(best);
            }
        }
        let mut search = entry.search;
        let mut probes = self.probes;
        let can_take = |host, entry: &Host| fits(host, &entry.node) && !is_avoided(&entry.node);
        let found = match self.hosts.search(&mut search, most, &mut probes, &can_take) {
            SearchResult::NoFit => {
                self.find_avoided(entry, &fits).map_or(SearchResult::NoFit, SearchResult::Host)
            }
            found => found,
        };
        self.probes = probes;
        self.shapes.get_mut(shape).search = search;
        found
    }

    /// Returns a node on which the task failed before, the oldest failure first. A node on which it
    /// failed twice qualifies only if no other node could run the task, or after `HOLD_AFTER_MS`.
    /// The other nodes may never have room, for example because their tasks wait for this one.
    fn find_avoided(&self, shape: &Shape, fits: &dyn Fn(HostId, &Node) -> bool) -> Option<HostId> {
        if shape.avoided.is_empty() {
            return None;
        }
        let other_could = || {
            let twice = |node: &Node| {
                shape
                    .avoided
                    .iter()
                    .any(|avoided| avoided.times > 1 && avoided.node_id == node.node_id)
            };
            self.hosts.ordered().any(|(_, host)| {
                !twice(&host.node) && predicates::could_run(&shape.task, &host.node).is_ok()
            })
        };
        let has_waited =
            shape.blocked_since.is_some_and(|since| self.planned_at >= since + HOLD_AFTER_MS);
        shape.avoided.iter().find_map(|avoided| {
            let host = self.hosts.find(&avoided.node_id)?;
            let entry = self.hosts.get(host);
            let may = entry.reachable
                && fits(host, &entry.node)
                && (avoided.times < 2 || (has_waited && !avoided.is_barred) || !other_could());
            may.then_some(host)
        })
    }

    /// Scores all hosts by preferences and spread. Load decides between equal scores.
    fn best_by_score(&mut self, shape: ShapeId) -> Option<HostId> {
        let entry = self.shapes.get(shape);
        let task = &entry.task;
        let scorer = self.spread.scorer(task, &|node_id| {
            self.hosts.find(node_id).map(|host| &self.hosts.get(host).node)
        });
        let avoided =
            |node: &Node| entry.avoided.iter().any(|avoided| avoided.node_id == node.node_id);
        let mut best: Option<((bool, i64), HostId)> = None;
        let requester = self.requester(shape);
        let mut probes = 0;
        for (host, candidate) in self.hosts.ordered() {
            probes += 1;
            let node = &candidate.node;
            if !fits(&self.reserved, requester.as_ref(), host, task, node) {
                continue;
            }
            let preferred =
                i64::from(task.get_spec().preferred_nodes.contains(&node.node_id)) << 32;
            let score = (
                !avoided(node),
                preferred + predicates::preference(task, node) + scorer.score(node),
            );
            if best.is_none_or(|(most, _)| score > most) {
                best = Some((score, host));
            }
        }
        self.probes += probes;
        best.map(|(_, host)| host)
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::{Constraint, Label, Task, TaskRow, TaskSpec};

    use super::*;
    use crate::limits::PASS_PROBES_MAX;

    const NODES: usize = 3 * PASS_PROBES_MAX;

    struct Open;

    impl Gate for Open {
        fn is_reachable(&mut self, _: &str) -> bool {
            true
        }
        fn admits(&mut self, _: u64) -> bool {
            true
        }
    }

    fn node(n: usize, slots: u32, rare: bool) -> Node {
        let mut node = Node { node_id: format!("node-{n:06}"), ..Node::default() };
        node.mut_capacity().slots = slots;
        if rare {
            node.labels.push(Label { key: "rare".into(), value: "yes".into(), ..Label::default() });
        }
        node
    }

    /// Plans until a task is placed. Returns the number of passes and the node.
    fn passes_until_placed(planner: &mut Planner) -> (usize, String) {
        for pass in 1..=20 {
            let plan = planner.plan(0, 256, &mut Open);
            assert!(planner.probes <= PASS_PROBES_MAX + 1, "{} probes in one pass", planner.probes);
            if let Some(placement) = plan.placements.first() {
                return (pass, placement.tasks[0].1.clone());
            }
            assert!(plan.more, "the search continues in the next pass");
        }
        panic!("no task was placed");
    }

    #[test]
    fn a_long_search_takes_several_passes() {
        let mut planner = Planner::default();
        (0..NODES).for_each(|n| planner.put_node(&node(n, 4, n + 1 == NODES), true));
        let mut spec = TaskSpec::default();
        spec.constraints.push(Constraint {
            key: "rare".into(),
            value: "yes".into(),
            ..Constraint::default()
        });
        let task = Task { task_id: "t".into(), spec: Some(spec).into(), ..Task::default() };
        let mut row = TaskRow { sequence: 1, task: Some(task).into(), ..TaskRow::default() };
        planner.add_task(&row);
        // The planner indexes new nodes a few at a time. That is not part of the measured search.
        while !planner.hosts.reindex_dirty(NODES) {}
        let (first, place) = passes_until_placed(&mut planner);
        assert_eq!((first, place.as_str()), (3, format!("node-{:06}", NODES - 1).as_str()));
        // Every node improves, so the search starts over and finds a node that it had passed.
        row.sequence = 2;
        row.mut_task().task_id = "u".into();
        planner.add_task(&row);
        (0..NODES).for_each(|n| planner.put_node(&node(n, 8, n == 5), true));
        while !planner.hosts.reindex_dirty(NODES) {}
        let (second, place) = passes_until_placed(&mut planner);
        assert!(second >= 3, "{second}");
        assert_eq!(place, "node-000005");
    }
}
