//! Compares what a heartbeat says of its GPUs with the row of its node. Proposes ReportGpus.

use raftgrid_proto::v1::{Command_oneof_kind, Gpu, GpuProblem, ReportGpus};
use raftgrid_state_machine::QUICK_RESTARTS;

use crate::outbox::{Outbox, Subject};
use crate::types::Heartbeat;
use crate::view::View;

/// Each heartbeat repeats the problems, so a lost proposal needs no retry.
pub(crate) fn report_changes(view: &View, outbox: &mut Outbox, heartbeat: &Heartbeat) {
    let Some(node) = view.nodes.get(&heartbeat.node_id).map(|row| row.get_node()) else { return };
    let has_news = node.gpus.iter().any(|gpu| has_changed(gpu, &heartbeat.gpu_problems));
    if !has_news || view.cluster_version < QUICK_RESTARTS {
        return;
    }
    let subject = Subject::Node(node.node_id.clone());
    if outbox.is_free(&subject) {
        let report = ReportGpus {
            node_id: node.node_id.clone(),
            incarnation: node.incarnation,
            problems: heartbeat.gpu_problems.clone().into(),
            ..ReportGpus::default()
        };
        outbox.put(subject, Command_oneof_kind::report_gpus(report));
    }
}

/// The row keeps the first fault of a card.
fn has_changed(known: &Gpu, problems: &[GpuProblem]) -> bool {
    let reported = problems.iter().find(|it| it.id == known.id).unwrap_or_default();
    known.obstacle != reported.obstacle || (known.fault.is_empty() && !reported.fault.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_first_fault_or_another_obstacle_needs_a_command() {
        let is_news = |[fault, obstacle]: [&str; 2], reported: [&str; 2]| {
            let known = Gpu { fault: fault.into(), obstacle: obstacle.into(), ..Gpu::default() };
            let [fault, obstacle] = reported.map(str::to_owned);
            has_changed(&known, &[GpuProblem { fault, obstacle, ..GpuProblem::default() }])
        };
        assert!(is_news(["", ""], ["lost", ""]) && is_news(["", "used"], ["", ""]));
        assert!(!is_news(["lost", ""], ["", ""]) && !is_news(["lost", "used"], ["reset", "used"]));
    }
}
