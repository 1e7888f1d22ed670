//! The ports at which the members of a gang serve each other.

use raftgrid_proto::v1::{Peer, TaskRow};

use crate::read;
use crate::rows::{Rows, RowsError};

/// Returns the members that were placed with this attempt, and have named their ports. There are
/// none if its lease has ended.
pub fn peers(rows: &dyn Rows, task_id: &str, epoch: u64) -> Result<Vec<Peer>, RowsError> {
    let is_member = |row: &TaskRow| epoch != 0 && row.open_epoch == epoch && row.has_gang();
    let Some(own) = read::task_by_id(rows, task_id)?.filter(is_member) else {
        return Ok(Vec::new());
    };
    let members = read::tasks_of_job(rows, own.job_sequence)?.into_iter().filter(is_member);
    let peer = |row: TaskRow| {
        let rank = row.get_task().get_gang_place().rank;
        Peer { rank, port: row.peer_port, ..Peer::default() }
    };
    Ok(members.filter(|row| row.peer_epoch == epoch).map(peer).collect())
}
