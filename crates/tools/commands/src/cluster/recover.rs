//! `gridctl cluster recover`: lets one replica continue alone after a majority was lost for good.
//! Works on its data directory, while its controld is stopped.

use std::path::{Path, PathBuf};

use raftgrid_fragments::coding::CODE_PLAIN_COPIES;
use raftgrid_fragments::{FragmentStore, file_number};
use raftgrid_recovery::{CommittedArtifact, Recovered, Recovery, recover};
use raftgrid_store::StoreError;
use raftgrid_store_rocks::RocksDisk;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::ago;
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::context::Context;
use raftgrid_backup::now_unix_s;

/// The only fragment of a plain copy.
const COPY: u32 = 0;
/// Lost artifacts that are listed by id.
const NAMED_MAX: usize = 10;

#[derive(Debug, StructOpt)]
pub struct Recover {
    /// Data directory of the remaining replica, which must be stopped [default: this machine's]
    #[structopt(long, requires = "node-id", parse(from_os_str), value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// With --data-dir: id of the remaining replica
    #[structopt(long, requires = "data-dir", value_name = "N")]
    pub node_id: Option<u64>,
    /// Do it; without this flag, only print what would happen
    #[structopt(long)]
    pub yes: bool,
}

/// Recovers a replica that is started by hand.
pub fn run(context: &Context, data_dir: &Path, node_id: u64, is_confirmed: bool) -> Result<()> {
    let (done, json) = continue_alone(context, data_dir, node_id, is_confirmed)?;
    context.output.note("start the replica as before; it will lead alone");
    context.output.note(format!(
        "then add new replicas, with new ids and empty directories: controld --join \
         --cluster-id '{}' …, and gridctl member add",
        done.cluster_id
    ));
    context.output.done(sentence(node_id, &done), &json);
    Ok(())
}

pub(crate) fn sentence(node_id: u64, done: &Recovered) -> String {
    format!("replica {node_id} is now the only member of cluster {}", done.cluster_id)
}

/// Says what is lost, and recovers the directory if that is confirmed. Also returns the result as
/// JSON.
pub(crate) fn continue_alone(
    context: &Context,
    data_dir: &Path,
    node_id: u64,
    is_confirmed: bool,
) -> Result<(Recovered, Value)> {
    let ask = |dry_run| Recovery { node_id, unix_s: now_unix_s(), dry_run };
    let seen = recover(RocksDisk::new(), data_dir, ask(true)).map_err(refused)?;
    let lost = not_here(data_dir, &seen.artifacts)?;
    warn(context, node_id, &seen, &lost);
    if !is_confirmed {
        return Err(Failure::new(
            "nothing was changed",
            "the same command with --yes, once you have read this",
        ));
    }
    let done = recover(RocksDisk::new(), data_dir, ask(false)).map_err(refused)?;
    let json = json!({
        "node_id": node_id,
        "old_cluster_id": done.old_cluster_id,
        "cluster_id": done.cluster_id,
        "committed_index": done.committed,
        "last_index": done.last.0,
        "base_index": done.base.0,
        "base_term": done.base.1,
        "closed": done.closed, "changes_dropped": done.changes_dropped, "artifacts_lost": lost,
    });
    Ok((done, json))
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

/// Lists the first lost artifacts. Those with names come first, because users know them.
fn names(seen: &Recovered, lost: &[u64]) -> String {
    let mut lost =
        Vec::from_iter(seen.artifacts.iter().filter(|it| lost.binary_search(&it.id).is_ok()));
    lost.sort_by_key(|it| it.name.is_empty());
    let text = |it: &&CommittedArtifact| format!("{} {}", it.id, it.name).trim_end().to_owned();
    Vec::from_iter(lost.iter().take(NAMED_MAX).map(text)).join(", ")
}

/// Says what the command does and what gets lost.
fn warn(context: &Context, node_id: u64, seen: &Recovered, lost: &[u64]) {
    let note = |text: String| context.output.note(text);
    let ids = |list: &[u64]| list.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let others: Vec<u64> = seen.voters.iter().copied().filter(|node| *node != node_id).collect();
    note(format!(
        "replica {} of cluster {} will continue alone, without {}",
        node_id,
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
        "lost: whatever the others committed after index {}, which is from {}; if several \
         replicas remain, recover the one with the highest term, and among those the one with the \
         highest index",
        seen.last.0,
        ago((seen.last_ms / 1_000).cast_signed())
    ));
    if seen.changes_dropped > 0 {
        note(format!("lost: {} membership changes that were not finished", seen.changes_dropped));
    }
    if !lost.is_empty() {
        let named = names(seen, lost);
        note(format!(
            "lost: {} of {} artifacts, which this disk has no complete copy of: {named}",
            lost.len(),
            seen.artifacts.len()
        ));
    }
    note(format!(
        "the other replicas ({}) are fenced: each ends for good when it reaches this one, and \
         their ids can't be used again",
        ids(&seen.closed)
    ));
}
