//! Evaluates spread rules: counts the running tasks of each job and label by node.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{Node, Task};
use raftgrid_state_machine::limits::PREFERENCE_WEIGHT_MAX;
use raftgrid_state_machine::predicates::attribute;

/// What a group of tasks has in common: a job or a label.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tag {
    Job(String),
    Label(String, String),
}

pub(super) fn tags(task: &Task) -> Vec<Tag> {
    let job = (!task.job_id.is_empty()).then(|| Tag::Job(task.job_id.clone()));
    let labels = task
        .get_spec()
        .labels
        .iter()
        .map(|label| Tag::Label(label.key.clone(), label.value.clone()));
    job.into_iter().chain(labels).collect()
}

/// Number of placed tasks, by tag and node.
#[derive(Debug, Default)]
pub(super) struct SpreadIndex {
    by_tag: BTreeMap<Tag, BTreeMap<String, u32>>,
}

impl SpreadIndex {
    pub(super) fn add(&mut self, tags: &[Tag], node_id: &str) {
        for tag in tags {
            *self.by_tag.entry(tag.clone()).or_default().entry(node_id.to_owned()).or_default() +=
                1;
        }
    }

    pub(super) fn remove(&mut self, tags: &[Tag], node_id: &str) {
        for tag in tags {
            let Some(nodes) = self.by_tag.get_mut(tag) else { continue };
            if let Some(count) = nodes.get_mut(node_id) {
                *count -= 1;
                if *count == 0 {
                    nodes.remove(node_id);
                }
            }
            if nodes.is_empty() {
                self.by_tag.remove(tag);
            }
        }
    }

    fn nodes(&self, tag: &Tag) -> impl Iterator<Item = (&String, &u32)> {
        self.by_tag.get(tag).into_iter().flatten()
    }

    /// Counts where the task's peers run: the tasks of its job, or else those with its labels.
    pub(super) fn scorer<'a>(
        &self,
        task: &Task,
        node: &dyn Fn(&str) -> Option<&'a Node>,
    ) -> Scorer {
        let over = task.get_spec().spread_over.clone();
        let mut counts = BTreeMap::new();
        if over.is_empty() {
            return Scorer { over, counts };
        }
        let peers =
            if task.job_id.is_empty() { tags(task) } else { vec![Tag::Job(task.job_id.clone())] };
        for (node_id, count) in peers.iter().flat_map(|tag| self.nodes(tag)) {
            if let Some(value) = node(node_id).and_then(|node| attribute(node, &over)) {
                *counts.entry(value.into_owned()).or_default() += count;
            }
        }
        Scorer { over, counts }
    }
}

/// Scores nodes for one task.
#[derive(Debug)]
pub(super) struct Scorer {
    /// The attribute of nodes over which the task spreads; "": none.
    over: String,
    /// Number of the task's peers, by the value of that attribute.
    counts: BTreeMap<String, u32>,
}

impl Scorer {
    /// Each peer that shares the node's value costs as much as the strongest preference gains.
    pub(super) fn score(&self, node: &Node) -> i64 {
        let peers = attribute(node, &self.over).and_then(|value| self.counts.get(&*value).copied());
        -i64::from(peers.unwrap_or(0)) * i64::from(PREFERENCE_WEIGHT_MAX)
    }
}
