//! Gives a gang that stores checkpoints an idle node that fetches its code, packages and data.
//! Proposes NameStandby.
//!
//! The node stays free for other work. The gang then gets another one at its next checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{CheckpointsRow, Command_oneof_kind, NameStandby, NodeRow, TaskRow};
use raftgrid_state_machine::RESTART_COSTS;

use super::{is_stopping, open_members};
use crate::liveness::Liveness;
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::view::View;

#[derive(Debug, Default)]
pub(super) struct Standbys {
    /// The jobs that have stored a snapshot since the last step.
    saved: BTreeSet<u64>,
    /// The node of each open attempt that has one, by task.
    nodes: BTreeMap<u64, String>,
}

impl Standbys {
    pub(super) fn on_task(&mut self, view: &View, task: u64) {
        let row = view.tasks.get(&task).filter(|row| row.open_epoch != 0);
        match row.map(|row| &row.standby_node_id).filter(|node_id| !node_id.is_empty()) {
            Some(node_id) => self.nodes.insert(task, node_id.clone()),
            None => self.nodes.remove(&task),
        };
    }

    /// It waits for a checkpoint. By then, the gang has chosen and downloaded its own packages.
    pub(super) fn on_checkpoints(&mut self, view: &View, row: &CheckpointsRow) {
        if view.cluster_version >= RESTART_COSTS && row.progress_epoch == row.get_attempt().epoch {
            self.saved.extend(view.job_by_id(&row.get_status().owner).map(|(job, _)| job));
        }
    }

    /// Returns the first member of the node's gang, or `None` while the node has work of its own.
    pub(super) fn member_for<'a>(&self, view: &'a View, node_id: &str) -> Option<&'a TaskRow> {
        view.nodes.get(node_id).filter(|node| node.open_tasks == 0)?;
        let (task, _) = self.nodes.iter().find(|(_, standby)| *standby == node_id)?;
        view.tasks.get(task)
    }

    pub(super) fn step(
        &mut self,
        context: &StepContext<'_>,
        liveness: &Liveness,
        outbox: &mut Outbox,
    ) {
        for job in std::mem::take(&mut self.saved) {
            let Some(first) = open_members(context.view, job).into_iter().next() else { continue };
            // Such a gang uses an idle node to grow.
            if first.get_task().get_gang_place().world_size < first.get_gang().max_members {
                continue;
            }
            let subject = Subject::Task(first.sequence);
            let Some(node_id) = self.choose(context, liveness, first) else { continue };
            if node_id != first.standby_node_id && !is_stopping(first) && outbox.is_free(&subject) {
                let command = NameStandby {
                    task_id: first.get_task().task_id.clone(),
                    epoch: first.open_epoch,
                    node_id,
                    ..NameStandby::default()
                };
                outbox.put(subject, Command_oneof_kind::name_standby(command));
            }
        }
    }

    /// Keeps the member's node if that is still idle. A node serves one gang at a time.
    fn choose(
        &self,
        context: &StepContext<'_>,
        liveness: &Liveness,
        member: &TaskRow,
    ) -> Option<String> {
        let is_taken = |node_id: &String| {
            self.nodes.iter().any(|(task, other)| other == node_id && *task != member.sequence)
        };
        let spare = context.view.spare_nodes(member).filter(|node| node.open_tasks == 0);
        spare
            .map(|node: &NodeRow| &node.get_node().node_id)
            .filter(|node_id| liveness.takes_tasks(context, node_id) && !is_taken(node_id))
            .min_by_key(|node_id| **node_id != member.standby_node_id)
            .cloned()
    }
}
