//! Finds out whether the registered nodes could ever run a task or a gang.

use raftgrid_proto::v1::{NodeRow, Task};

use crate::limits::EXPLAINED_NODES_MAX;
use crate::predicates::{capacity_for, could_run, may_run_after_repair};
use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// Returns why the registered nodes could never run `members` tasks like this at once, with a line
/// for each node. `None` if they could.
pub fn why_unrunnable(
    rows: &dyn Rows,
    task: &Task,
    members: u64,
) -> Result<Option<Vec<String>>, RowsError> {
    let mut room = 0_u64;
    let mut why = Vec::new();
    read::each(rows, Table::Node, &[], &[], |row: NodeRow| {
        let node = row.get_node();
        match could_run(task, node) {
            _ if may_run_after_repair(task, node) => room = members,
            Ok(()) => {
                let count = capacity_for(task, node);
                room = room.saturating_add(count);
                if count < members && why.len() < EXPLAINED_NODES_MAX {
                    why.push(format!(
                        "node {}: has room for {count} of {members} members when it is empty",
                        node.node_id
                    ));
                }
            }
            Err(unfit) if why.len() < EXPLAINED_NODES_MAX => {
                why.push(format!("node {}: {unfit}", node.node_id))
            }
            Err(_) => {}
        }
        room < members
    })?;
    Ok((room < members).then_some(why))
}
