//! Nodes that compute wrong contributions. If a contribution is refused from one node and accepted
//! from another, the node is at fault, not the job.
//!
//! Each job counts these refusals itself. So a job that diverges on all nodes fails, and doesn't
//! make the nodes look faulty.

use raftgrid_proto::v1::{ContributionRow, JobRow, NodeRefusals};

use crate::ledger::REJECTED;
use crate::limits::{QUARANTINE_REFUSALS, QUARANTINED_NODES_MAX};

/// A contribution was accepted: counts a refusal for each other node from which it was refused
/// before.
pub(crate) fn count_refusing_nodes(job_row: &mut JobRow, passed: &ContributionRow) {
    let others = passed
        .refused
        .iter()
        .filter(|one| one.outcome == REJECTED && one.node_id != passed.node_id);
    others.for_each(|one| count(job_row, &one.node_id));
}

/// A contribution of `node_id` was refused for the first time: counts it if another node's was
/// accepted before.
pub(crate) fn count_if_accepted_elsewhere(
    job_row: &mut JobRow,
    row: &ContributionRow,
    node_id: &str,
) {
    let passed = !row.digest.is_empty() && row.node_id != node_id;
    if passed {
        count(job_row, node_id);
    }
}

fn count(job_row: &mut JobRow, node_id: &str) {
    let at = job_row.refusals.iter().position(|known| known.node_id == node_id);
    let at = match at {
        Some(at) => at,
        // With so many faulty nodes, the cause is another one.
        None if job_row.refusals.len() >= QUARANTINED_NODES_MAX => return,
        None => {
            job_row
                .refusals
                .push(NodeRefusals { node_id: node_id.to_owned(), ..NodeRefusals::default() });
            job_row.refusals.len() - 1
        }
    };
    let known = &mut job_row.refusals[at];
    known.refusals = known.refusals.saturating_add(1);
    if known.refusals == QUARANTINE_REFUSALS {
        exclude(job_row, node_id);
    }
}

/// Quarantines a node for this job. It gets shards only if there is no other.
pub(crate) fn exclude(job_row: &mut JobRow, node_id: &str) {
    let nodes = &mut job_row.mut_job().quarantined_nodes;
    if nodes.len() < QUARANTINED_NODES_MAX && !nodes.iter().any(|known| known == node_id) {
        nodes.push(node_id.to_owned());
    }
}

/// Quarantines a node that a replica or two other computations have proved wrong.
pub(crate) fn blame(job_row: &mut JobRow, node_id: &str) {
    let nodes = &mut job_row.mut_job().faulty_nodes;
    if nodes.len() < QUARANTINED_NODES_MAX && !nodes.iter().any(|known| known == node_id) {
        nodes.push(node_id.to_owned());
    }
    exclude(job_row, node_id);
}

/// Undoes `blame` for all nodes.
pub(crate) fn acquit(job_row: &mut JobRow) {
    let job = job_row.mut_job();
    let acquitted = job.take_faulty_nodes();
    job.quarantined_nodes.retain(|node| !acquitted.contains(node));
}

/// Trusts all nodes again except the faulty ones, because the job has changed.
pub(crate) fn clear(job_row: &mut JobRow) {
    job_row.refusals.clear();
    job_row.dispute = None.into();
    job_row.is_nondeterministic = false;
    let job = job_row.mut_job();
    job.quarantined_nodes.clone_from(&job.faulty_nodes);
}
