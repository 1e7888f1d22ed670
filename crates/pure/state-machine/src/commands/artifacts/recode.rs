//! RecodeArtifact: a committed artifact has new files, because the number of replicas changed, or
//! because a derived artifact becomes a checkpoint.
//!
//! Each generation of an artifact's files has its own names, and its files are written before this
//! command. So reads of the old files continue until those are deleted, and a refused command
//! leaves the artifact as it was.

use raftgrid_proto::erasure_code::CODE_PLAIN_COPIES;
use raftgrid_proto::v1::{ArtifactState, MemberRow, RecodeArtifact};

use super::derived_artifacts;
use super::uploads::{count_receipts, set_holders};
use crate::coding::{self, Code};
use crate::commands::artifacts::artifact_deletion::free_inputs;
use crate::commands::lookup;
use crate::error::Handled;
use crate::limits::GENERATION_MAX;
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition};
use crate::tables::ArtifactTable;

pub(crate) fn recode(machine: &mut Machine<'_>, command: &RecodeArtifact) -> Handled {
    let mut row = lookup::artifact(machine, command.artifact_id)?;
    let id = row.artifact_id;
    if row.state != ArtifactState::ARTIFACT_COMMITTED {
        return Err(precondition(format!("artifact {id} is not committed")));
    }
    if command.generation > GENERATION_MAX {
        return Err(invalid(
            "generation",
            format!("must be at most {GENERATION_MAX}, is {}", command.generation),
        ));
    }
    if command.generation <= row.generation {
        let newest = row.generation;
        let asked = command.generation;
        return Err(precondition(format!(
            "artifact {id} is at generation {newest}, so {asked} is too old"
        )));
    }
    let members = read::members_with_removed(&machine.rows)?;
    let lineage = row.lineage.take();
    if lineage.is_some() {
        derived_artifacts::set_file_digest(&mut row, &command.file_digest)?;
    }
    // For a first placement, the leader decides, because only it knows which members vote.
    let before = if lineage.is_some() { command.receipts.len() } else { row.receipts.len() };
    let copies = copies_needed(&members, row.code_id, before);
    row.code_id = command.code_id;
    row.generation = command.generation;
    let needed = if command.code_id == CODE_PLAIN_COPIES {
        copies
    } else {
        let fragments = Code::from_id(command.code_id).map_or(0, Code::fragments);
        coding::check(command.code_id, fragments)?;
        fragments
    };
    let (holders, _) = count_receipts(&members, &row, command.get_receipts())?;
    if holders.len() < needed {
        return Err(precondition(format!(
            "artifact {id} has {} receipts of the {needed} that it needs",
            holders.len()
        )));
    }
    set_holders(&mut row, holders);
    ArtifactTable::put(machine, &row)?;
    free_inputs(machine, id, &lineage.unwrap_or_default())?;
    Ok(machine.ok())
}

/// Returns how many plain copies are needed: F + 1 of the replicas that stay. Learners are members
/// as well, so it is never more than the old code could lose, plus one.
fn copies_needed(members: &[MemberRow], old_code: u32, old_receipts: usize) -> usize {
    let staying = members.iter().filter(|member| !member.removed && !member.leaving).count();
    let old = Code::from_id(old_code).map_or(old_receipts.max(1), |code| code.failures() + 1);
    (staying.saturating_sub(1) / 2 + 1).min(old)
}
