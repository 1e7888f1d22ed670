//! `gridctl cluster recover`: lets one replica continue alone after a majority was lost for good.
//! Works on its data directory, while its controld is stopped.

use std::path::{Path, PathBuf};

use raftgrid_fragments::coding::CODE_PLAIN_COPIES;
use raftgrid_fragments::{FragmentStore, file_number};
use raftgrid_recovery::{CommittedArtifact, Recovered, Recovery, recover};
use raftgrid_store::StoreError;
use raftgrid_store_rocks::RocksDisk;
use raftgrid_terminal::failure::{Failure, Result};
use serde_json::json;
use structopt::StructOpt;

use crate::context::Context;
use raftgrid_backup::now_unix_s;

/// The only fragment of a plain copy.
const COPY: u32 = 0;
/// Lost artifacts that are listed by id.
const NAMED_MAX: usize = 10;

#[derive(Debug, StructOpt)]
pub struct Recover {
    /// Data directory of the remaining replica; its controld must be stopped
    #[structopt(long, parse(from_os_str), value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Id of the remaining replica
    #[structopt(long, value_name = "N")]
    pub node_id: u64,
    /// Do it; without this flag, only print what would happen
    #[structopt(long)]
    pub yes: bool,
}

pub fn run(context: &Context, command: &Recover) -> Result<()> {
    let ask = |dry_run| Recovery { node_id: command.node_id, unix_s: now_unix_s(), dry_run };
    let seen = recover(RocksDisk::new(), &command.data_dir, ask(true)).map_err(refused)?;
    let lost = not_here(&command.data_dir, &seen.artifacts)?;
    warn(context, command, &seen, &lost);
    if !command.yes {
        return Err(Failure::new(
            "nothing was changed",
            "the same command with --yes, once you have read this",
        ));
    }
    let done = recover(RocksDisk::new(), &command.data_dir, ask(false)).map_err(refused)?;
    let json = json!({
        "node_id": command.node_id,
        "old_cluster_id": done.old_cluster_id,
        "cluster_id": done.cluster_id,
        "committed_index": done.committed,
        "last_index": done.last.0,
        "base_index": done.base.0,
        "base_term": done.base.1,
        "closed": done.closed, "changes_dropped": done.changes_dropped, "artifacts_lost": lost,
    });
    context.output.note("start the replica as before; it will lead alone");
    context.output.note(format!(
        "then add new replicas, with new ids and empty directories: controld --join \
         --cluster-id '{}' …, and gridctl member add",
        done.cluster_id
    ));
    let sentence = format!(
        "replica {} is now the only member of cluster {}",
        command.node_id, done.cluster_id
    );
    context.output.done(sentence, &json);
    Ok(())
}

fn refused(error: StoreError) -> Failure {
    Failure::new(
        error.to_string(),
        "stop controld, and give --data-dir and --node-id of the remaining replica",
    )
}

/// The artifacts that this replica has no copy of. Of an erasure-coded artifact it has one
/// fragment, which is not enough. A derived artifact is lost with any of its inputs.
fn not_here(data_dir: &Path, artifacts: &[CommittedArtifact]) -> Result<Vec<u64>> {
    let unreadable = |error: raftgrid_fragments::FragmentError| {
        Failure::new(error.to_string(), "the data directory of the replica")
    };
    let store = FragmentStore::open(&data_dir.join("blobs")).map_err(unreadable)?;
    let copied = |it: &CommittedArtifact| it.code_id == CODE_PLAIN_COPIES;
    let here =
        |it: &CommittedArtifact| copied(it) && store.has(it.id, file_number(it.generation, COPY));
    // Both lists are sorted by id.
    let mut lost = Vec::new();
    for it in artifacts {
        if (it.inputs.is_empty() && !here(it))
            || it.inputs.iter().any(|input| lost.binary_search(input).is_ok())
        {
            lost.push(it.id);
        }
    }
    Ok(lost)
}

/// Says what the command does and what gets lost.
fn warn(context: &Context, command: &Recover, seen: &Recovered, lost: &[u64]) {
    let note = |text: String| context.output.note(text);
    let ids = |list: &[u64]| list.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let others: Vec<u64> =
        seen.voters.iter().copied().filter(|node| *node != command.node_id).collect();
    note(format!(
        "replica {} of cluster {} will continue alone, without {}",
        command.node_id,
        seen.old_cluster_id,
        ids(&others)
    ));
    note(
        "do this only if a majority of the replicas is lost for good; if their disks still \
         exist, start them instead"
            .to_owned(),
    );
    note(format!(
        "kept: its log up to index {} of term {}; it knows that entries up to {} are committed",
        seen.last.0, seen.last.1, seen.committed
    ));
    let tail = seen.last.0.saturating_sub(seen.committed);
    note(format!(
        "kept: {tail} entries that may not be committed; clients may have no answer for them"
    ));
    note(format!(
        "lost: whatever the others committed after index {}; if several replicas remain, \
         recover the one with the highest term, and among those the one with the highest index",
        seen.last.0
    ));
    if seen.changes_dropped > 0 {
        note(format!("lost: {} membership changes that were not finished", seen.changes_dropped));
    }
    if !lost.is_empty() {
        let named = ids(&lost[..lost.len().min(NAMED_MAX)]);
        note(format!(
            "lost: {} of {} artifacts, which this disk has no complete copy of: {named}",
            lost.len(),
            seen.artifacts.len()
        ));
    }
    note(format!(
        "delete the data directories of the other replicas ({}): if a majority of them is \
         started, they continue as the old cluster. This replica refuses them from now on, and \
         their ids can't be used again",
        ids(&seen.closed)
    ));
}
