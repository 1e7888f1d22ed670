//! BeginArtifact, CommitArtifact, AddFragment and AddReceipts: how an artifact is made durable.
//!
//! An artifact is committed when enough replicas have confirmed with a receipt that they hold their
//! part of it. Its id is the position of BeginArtifact, so no two artifacts share a file.

use protobuf::RepeatedField;
use raftgrid_proto::checkpoints::{CHUNK_KIND, SNAPSHOT_KIND};
use raftgrid_proto::erasure_code::CODE_PLAIN_COPIES;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::{ARTIFACT_BYTES_MAX, ID_BYTES_MAX};
use raftgrid_proto::outputs;
use raftgrid_proto::v1::{
    AddFragment, AddReceipts, ArtifactRow, ArtifactState, BeginArtifact, CommandReply,
    CommitArtifact, Lineage, MemberRow, Outcome, Receipt,
};

use super::artifact_deletion::{CHECKPOINT_KIND, OUTPUT_KIND};
use super::{artifact_deletion, chunks, derived_artifacts, name_versions, names};
use crate::coding::{self, Code};
use crate::commands::access::groups;
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::keys;
use crate::limits::{PLACEMENT_MAX, RECEIPTS_MAX};
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition, refuse};
use crate::tables::{ArtifactTable, fragment_bytes};
use crate::text_limits::{check_bytes, check_digest};
use crate::versions::{TREES, WHOLE_RESULTS};

pub(crate) fn begin(machine: &mut Machine<'_>, command: &BeginArtifact) -> Handled {
    if !command.name.is_empty() {
        names::check(&command.name)?;
    }
    check_bytes("kind", command.kind.len(), ID_BYTES_MAX)?;
    if command.kind == SNAPSHOT_KIND {
        return Err(invalid("kind", "only a checkpoint folder makes snapshots"));
    }
    check_digests(command)?;
    let coded = command.code_id != CODE_PLAIN_COPIES;
    if !command.derived {
        check_placement(&command.placement)?;
    } else if coded
        || !command.placement.is_empty()
        || !command.name.is_empty()
        || command.job_id.is_empty()
    {
        return Err(invalid("derived", "needs a job, and no name, code or placement"));
    }
    if coded {
        coding::check(command.code_id, command.placement.len())?;
    }
    if command.has_chunk() && machine.has_version(TREES) {
        return begin_chunk(machine, command);
    }
    let (job_sequence, principal) = find_owner(machine, command)?;
    groups::check_name(machine, group_of(&principal), &command.name)?;
    if let Some(row) = find_by_name(machine, &command.name)? {
        if row.digest == command.digest && row.total_bytes == command.total_bytes {
            let id = row.artifact_id;
            return Ok(CommandReply { id: id.to_string(), number: id, ..machine.existing(id) });
        }
        if !command.versioned {
            return Err(name_taken(&command.name));
        }
    }
    names::check_not_fixed(&machine.rows, &command.name)?;
    let artifact_id = machine.position.get();
    let row = ArtifactRow {
        artifact_id,
        name: command.name.clone(),
        kind: command.kind.clone(),
        total_bytes: command.total_bytes,
        digest: command.digest.clone(),
        blake3: command.blake3.clone(),
        code_id: command.code_id,
        placement: command.placement.clone(),
        state: ArtifactState::ARTIFACT_BEGUN,
        job_id: command.job_id.clone(),
        job_sequence,
        expires_ms: command.expires_ms,
        principal,
        versioned: command.versioned,
        keep: command.keep,
        lineage: command.derived.then(Lineage::default).into(),
        ..ArtifactRow::default()
    };
    check_space(machine, &row, command.principal_bytes_max)?;
    ArtifactTable::put(machine, &row)?;
    Ok(CommandReply { id: artifact_id.to_string(), number: artifact_id, ..machine.ok() })
}

fn begin_chunk(machine: &mut Machine<'_>, command: &BeginArtifact) -> Handled {
    let (row, reply) = chunks::begin(machine, command)?;
    if let Some(row) = row {
        check_space(machine, &row, command.principal_bytes_max)?;
        ArtifactTable::put(machine, &row)?;
    }
    Ok(reply)
}

/// A new artifact has one digest, and a derived one has none.
fn check_digests(command: &BeginArtifact) -> Result<(), Fault> {
    if command.derived {
        check_bytes("digest", command.digest.len(), 0)?;
        return check_bytes("blake3", command.blake3.len(), 0);
    }
    if command.blake3.is_empty() {
        return check_digest("digest", &command.digest);
    }
    let needs_sha256 = !command.name.is_empty() || command.kind == "model";
    if needs_sha256 || !command.digest.is_empty() {
        return Err(invalid("blake3", "must be empty for a model, or beside a name or `digest`"));
    }
    check_digest("blake3", &command.blake3)
}

/// Returns the job sequence and the principal of a new artifact.
fn find_owner(machine: &Machine<'_>, command: &BeginArtifact) -> Result<(u64, String), Fault> {
    if !command.job_id.is_empty() {
        let mut row = lookup::job(machine, &command.job_id)?;
        groups::check_reference(machine, "job", &command.job_id, &row.get_job().principal)?;
        return Ok((row.sequence, row.take_job().principal));
    }
    // A worker without a token stores the outputs of all groups.
    if machine.is_trusted()
        && [OUTPUT_KIND, CHECKPOINT_KIND, CHUNK_KIND].contains(&command.kind.as_str())
        && let Some((_, principal)) = groups::reserved_for(machine, &command.name)?
    {
        return Ok((0, principal));
    }
    Ok((0, machine.principal.to_owned()))
}

/// Refuses an artifact that exceeds the budget of its principal, or the space of a replica that
/// gets a part of it.
fn check_space(
    machine: &Machine<'_>,
    row: &ArtifactRow,
    principal_bytes_max: u64,
) -> Result<(), Fault> {
    let bytes = row.total_bytes;
    if bytes > ARTIFACT_BYTES_MAX {
        return Err(invalid(
            "total_bytes",
            format!("must be at most {ARTIFACT_BYTES_MAX}, is {bytes}"),
        ));
    }
    let used = read::usage(&machine.rows, &keys::usage_of_principal(&row.principal))?.bytes;
    if principal_bytes_max != 0 && used.saturating_add(bytes) > principal_bytes_max {
        let owner =
            if row.principal.is_empty() { "callers without a token" } else { &*row.principal };
        let why = format!(
            "the artifacts of {owner} hold {used} of {principal_bytes_max} bytes, and this one \
             has {bytes}"
        );
        return Err(refuse(Outcome::EXHAUSTED, why));
    }
    let needed = fragment_bytes(row);
    for node in &row.placement {
        let usage = read::usage(&machine.rows, &keys::usage_of_node(*node))?;
        let used = usage.bytes;
        let most = usage.bytes_max;
        if most != 0 && used.saturating_add(needed) > most {
            let why = format!(
                "replica {node} holds {used} of {most} bytes of artifacts, and would get \
                 {needed} more"
            );
            return Err(refuse(Outcome::EXHAUSTED, why));
        }
    }
    Ok(())
}

fn check_placement(placement: &[u64]) -> Result<(), Fault> {
    if placement.is_empty() || placement.len() > PLACEMENT_MAX {
        return Err(invalid(
            "placement",
            format!("must be 1 to {PLACEMENT_MAX} replicas, is {}", placement.len()),
        ));
    }
    let mut sorted = placement.to_vec();
    sorted.sort_unstable();
    sorted.dedup();
    if sorted.len() != placement.len() || sorted[0] == 0 {
        return Err(invalid("placement", "replicas must be distinct, and none of them 0"));
    }
    Ok(())
}

fn name_taken(name: &str) -> Fault {
    refuse(
        Outcome::ALREADY_EXISTS,
        format!("the name {name} belongs to an artifact with other content; choose another name"),
    )
}

fn find_by_name(machine: &Machine<'_>, name: &str) -> Result<Option<ArtifactRow>, Fault> {
    Ok(if name.is_empty() { None } else { read::artifact_by_name(&machine.rows, name)? })
}

/// Returns how many plain copies make the artifact durable: F + 1 for the number of members, but
/// not more than were placed.
fn receipts_needed(members: usize, row: &ArtifactRow) -> usize {
    if members == 0 {
        return row.placement.len();
    }
    row.placement.len().min((members - 1) / 2 + 1)
}

/// Adds the replicas that hold the bytes of `row` to `holders`, each once.
fn count_holders(
    row: &ArtifactRow,
    receipts: &[Receipt],
    holders: &mut Vec<u64>,
) -> Result<(), Fault> {
    if receipts.len() > RECEIPTS_MAX {
        return Err(invalid(
            "receipts",
            format!("must be at most {RECEIPTS_MAX}, is {}", receipts.len()),
        ));
    }
    for receipt in receipts {
        if receipt.digest != row.file_digest() {
            let node = receipt.node_id;
            let id = row.artifact_id;
            let why = format!(
                "replica {node} holds other bytes than artifact {id} was begun with; upload it \
                 again"
            );
            return Err(refuse(Outcome::MISMATCH, why));
        }
        if receipt.node_id != 0 && !holders.contains(&receipt.node_id) {
            holders.push(receipt.node_id);
        }
    }
    Ok(())
}

/// Commits the artifact if enough distinct replicas hold the bytes that it was begun with. An
/// artifact that is committed already stays as it is.
///
/// A replica that took the place of one in `placement` counts as well. One that leaves or has left
/// the cluster doesn't count.
pub(crate) fn commit_by_receipts(
    machine: &mut Machine<'_>,
    mut row: ArtifactRow,
    receipts: &[Receipt],
) -> Result<ArtifactRow, Fault> {
    let id = row.artifact_id;
    derived_artifacts::check_not_derived(&row)?;
    match row.state {
        ArtifactState::ARTIFACT_COMMITTED => return Ok(row),
        ArtifactState::ARTIFACT_DELETING => {
            return Err(precondition(format!("artifact {id} is being deleted")));
        }
        ArtifactState::ARTIFACT_BEGUN => {}
    }
    let members = read::members_with_removed(&machine.rows)?;
    let (counted, needed) = count_receipts(&members, &row, receipts)?;
    if counted.len() < needed {
        return Err(precondition(format!(
            "artifact {id} has {} receipts of the {needed} that it needs",
            counted.len()
        )));
    }
    let taken = find_by_name(machine, &row.name)?.is_some_and(|other| other.artifact_id != id);
    if taken && !row.versioned {
        return Err(name_taken(&row.name));
    }
    set_holders(&mut row, counted);
    row.state = ArtifactState::ARTIFACT_COMMITTED;
    if row.has_chunk() {
        chunks::hold_stored(machine, &mut row)?;
    } else if row.name.is_empty() {
        ArtifactTable::put(machine, &row)?;
    } else {
        let name = row.name.clone();
        let numbered = row.versioned;
        let keep = row.keep;
        name_versions::add_version(machine, &name, row, numbered, keep)?;
        return lookup::artifact(machine, id);
    }
    Ok(row)
}

/// Returns the receipts that count for `row`, and how many replicas must hold a part of it.
/// Receipts of replicas that leave or have left don't count.
pub(crate) fn count_receipts(
    members: &[MemberRow],
    row: &ArtifactRow,
    receipts: &[Receipt],
) -> Result<(CountedReceipts, usize), Fault> {
    let stays = |node| {
        !members.iter().any(|member| member.node_id == node && (member.leaving || member.removed))
    };
    if let Some(code) = Code::from_id(row.code_id) {
        let receipts = coding::countable_receipts(row, code, receipts, &stays)?;
        // Each receipt is for another fragment on another replica, so any `failures` of them may be
        // lost.
        let holders = receipts.iter().map(|receipt| receipt.node_id).collect();
        return Ok((CountedReceipts { holders, receipts }, code.fragments()));
    }
    let mut holders: Vec<u64> = Vec::new();
    count_holders(row, receipts, &mut holders)?;
    holders.retain(|node| stays(*node));
    let needed = receipts_needed(members.iter().filter(|member| !member.removed).count(), row);
    let receipts =
        receipts.iter().filter(|receipt| holders.contains(&receipt.node_id)).cloned().collect();
    Ok((CountedReceipts { holders, receipts }, needed))
}

/// Receipts that count, at most one for each replica.
pub(crate) struct CountedReceipts {
    holders: Vec<u64>,
    receipts: Vec<Receipt>,
}

impl CountedReceipts {
    pub(crate) fn len(&self) -> usize {
        self.holders.len()
    }
}

/// Records in `row` which replicas hold its bytes.
pub(crate) fn set_holders(row: &mut ArtifactRow, mut counted: CountedReceipts) {
    counted.holders.sort_unstable();
    row.receipts = RepeatedField::from_vec(counted.receipts);
    row.placement = counted.holders;
}

/// Records further copies of a committed artifact, and drops the receipts of replicas that have
/// left. A replica that has a receipt already isn't counted again.
pub(crate) fn add_receipts(machine: &mut Machine<'_>, command: &AddReceipts) -> Handled {
    let mut row = lookup::artifact(machine, command.artifact_id)?;
    if row.state != ArtifactState::ARTIFACT_COMMITTED {
        return Err(precondition(format!("artifact {} is not committed", row.artifact_id)));
    }
    derived_artifacts::check_not_derived(&row)?;
    if let Some(code) = Code::from_id(row.code_id) {
        return add_fragments(machine, row, code, command.get_receipts());
    }
    let members = read::members_with_removed(&machine.rows)?;
    let has_left =
        |node: u64| members.iter().any(|member| member.node_id == node && member.removed);
    row.receipts =
        row.take_receipts().into_iter().filter(|receipt| !has_left(receipt.node_id)).collect();
    let mut holders: Vec<u64> = row.receipts.iter().map(|receipt| receipt.node_id).collect();
    let before = holders.len();
    count_holders(&row, command.get_receipts(), &mut holders)?;
    if holders.len() > RECEIPTS_MAX {
        return Err(precondition(format!(
            "artifact {} has {before} receipts, and at most {RECEIPTS_MAX} are kept",
            row.artifact_id
        )));
    }
    for node in &holders[before..] {
        let added = command.receipts.iter().find(|receipt| receipt.node_id == *node);
        row.receipts.push(added.expect("counted from this list").clone());
    }
    if holders.len() == before {
        return Ok(machine.existing(row.artifact_id));
    }
    holders.sort_unstable();
    row.placement = holders;
    ArtifactTable::put(machine, &row)?;
    Ok(machine.ok())
}

/// Records fragments of an erasure-coded artifact on further replicas, one fragment for each
/// replica. Drops the receipts of replicas that have left.
fn add_fragments(
    machine: &mut Machine<'_>,
    mut row: ArtifactRow,
    code: Code,
    receipts: &[Receipt],
) -> Handled {
    if receipts.len() > RECEIPTS_MAX {
        return Err(invalid(
            "receipts",
            format!("must be at most {RECEIPTS_MAX}, is {}", receipts.len()),
        ));
    }
    let mut kept = row.take_receipts().into_vec();
    let mut added = 0;
    for receipt in receipts {
        coding::check_receipt(&row, code, receipt)?;
        if kept
            .iter()
            .any(|known| known.fragment == receipt.fragment && known.digest != receipt.digest)
        {
            return Err(coding::fragment_mismatch(&row, receipt));
        }
        match kept.iter().find(|known| known.node_id == receipt.node_id) {
            Some(known) if known.fragment == receipt.fragment => {}
            Some(known) => {
                let node = known.node_id;
                let fragment = known.fragment;
                return Err(precondition(format!(
                    "replica {node} holds fragment {fragment} already, and a replica holds one"
                )));
            }
            None if receipt.node_id == 0 => {
                return Err(invalid("receipts.node_id", "must not be 0"));
            }
            None => {
                kept.push(receipt.clone());
                added += 1;
            }
        }
    }
    if added == 0 {
        return Ok(machine.existing(row.artifact_id));
    }
    let members = read::members_with_removed(&machine.rows)?;
    let has_left =
        |node: u64| members.iter().any(|member| member.node_id == node && member.removed);
    // The last receipt of a fragment is kept, even if its replica has left: it has the digest that
    // the fragment must have when it is restored.
    let held: Vec<u32> =
        kept.iter().filter(|it| !has_left(it.node_id)).map(|it| it.fragment).collect();
    kept.retain(|it| !has_left(it.node_id) || !held.contains(&it.fragment));
    if kept.len() > RECEIPTS_MAX {
        return Err(precondition(format!(
            "artifact {} has {} receipts, and at most {RECEIPTS_MAX} are kept",
            row.artifact_id,
            kept.len() - added
        )));
    }
    row.placement = kept.iter().map(|receipt| receipt.node_id).collect();
    row.placement.sort_unstable();
    row.receipts = RepeatedField::from_vec(kept);
    ArtifactTable::put(machine, &row)?;
    Ok(machine.ok())
}

/// Records the receipt of one replica for a chunk. When all have one, it commits the chunk, and the
/// reply's number is 1.
pub(crate) fn add_fragment(machine: &mut Machine<'_>, command: &AddFragment) -> Handled {
    let mut row = lookup::artifact(machine, command.artifact_id)?;
    let receipt = command.get_receipt();
    if !row.has_chunk() || !row.placement.contains(&receipt.node_id) {
        return Err(precondition(format!("artifact {} needs no such fragment", row.artifact_id)));
    }
    if row.state == ArtifactState::ARTIFACT_BEGUN {
        row.receipts.retain(|known| known.node_id != receipt.node_id);
        row.receipts.push(receipt.clone());
        if row.receipts.len() < row.placement.len() {
            ArtifactTable::put(machine, &row)?;
            return Ok(machine.ok());
        }
    }
    let receipts = row.receipts.to_vec();
    commit_by_receipts(machine, row, &receipts)?;
    Ok(CommandReply { number: 1, ..machine.ok() })
}

pub(crate) fn commit(machine: &mut Machine<'_>, command: &CommitArtifact) -> Handled {
    let row = lookup::artifact(machine, command.artifact_id)?;
    let id = row.artifact_id;
    groups::check_reference(machine, "artifact", &id.to_string(), &row.principal)?;
    if row.state == ArtifactState::ARTIFACT_COMMITTED {
        return commit_reply(&row, machine.existing(id));
    }
    if row.state == ArtifactState::ARTIFACT_BEGUN {
        // Another group may have taken the name since the upload began.
        groups::check_name(machine, group_of(&row.principal), &row.name)?;
        check_task_exists(machine, &row)?;
        if let Some(other) = find_by_name(machine, &row.name)?
            .filter(|it| it.artifact_id != id && it.digest == row.digest)
        {
            // Another client has committed the same bytes under this name. They are that version,
            // and this copy isn't needed.
            artifact_deletion::start_deleting(machine, row)?;
            let existing = machine.existing(other.artifact_id);
            return commit_reply(&other, existing);
        }
    }
    let row = commit_by_receipts(machine, row, command.get_receipts())?;
    commit_reply(&row, machine.ok())
}

/// Refuses the output of a task that was deleted while its process still ran, because nothing would
/// ever delete it. With tokens, that process has lost its access already.
fn check_task_exists(machine: &Machine<'_>, row: &ArtifactRow) -> Result<(), Fault> {
    let is_of_worker = row.kind == OUTPUT_KIND && machine.is_trusted();
    if is_of_worker
        && machine.has_version(WHOLE_RESULTS)
        && let Some((task_id, _)) = outputs::split(&row.name)
        && read::task_by_id(&machine.rows, task_id)?.is_none()
    {
        return Err(refuse(Outcome::NOT_FOUND, format!("task {task_id} no longer exists")));
    }
    Ok(())
}

/// Adds the artifact to the reply, and the version of the name that it was begun with.
fn commit_reply(row: &ArtifactRow, reply: CommandReply) -> Handled {
    let id = row.artifact_id;
    let number = row.names.iter().rev().find(|it| it.name == row.name).map_or(0, |it| it.version);
    Ok(CommandReply { id: id.to_string(), number, ..reply })
}
