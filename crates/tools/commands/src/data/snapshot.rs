//! Describes and downloads a snapshot of a checkpoint folder. Its artifact has only the manifest.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use raftgrid_base::hex;
use raftgrid_checkpoints::core::manifest::{Chunk, Manifest, Stored};
use raftgrid_checkpoints::core::paths;
use raftgrid_checkpoints::core::restore::Storage;
use raftgrid_checkpoints::files::restore::Restore;
use raftgrid_client::{Client, ClientError};
use raftgrid_proto::checkpoints::SNAPSHOT_KIND;
use raftgrid_proto::outputs::variant_name;
use raftgrid_proto::v1::StatArtifactRequest;
use raftgrid_rpc::methods::STAT_ARTIFACT;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Progress, thousands};
use serde_json::{Value, json};

use crate::context::Context;

/// Returns the id of the artifact if it is a snapshot.
pub(super) fn find(client: &Client, artifact: &str) -> Result<Option<String>> {
    let request = StatArtifactRequest { artifact: artifact.to_owned(), ..Default::default() };
    let info = client.call(&STAT_ARTIFACT, &request, client.config().timeout)?.take_artifact();
    Ok((info.kind == SNAPSHOT_KIND).then_some(info.artifact_id))
}

/// Adds the content of a snapshot to the description of its artifact.
pub(super) fn describe(
    client: &Client,
    id: &str,
    lines: &mut Vec<(&str, String)>,
    json: &mut Value,
) -> Result<()> {
    let manifest = manifest(client, id)?.with_all_variants();
    let all_paths = manifest.entries.keys();
    let top: Vec<&str> =
        all_paths.filter(|path| paths::parent(path) == Some("")).map(String::as_str).collect();
    let newest = manifest.newest.as_deref().map(paths::shown).unwrap_or_default();
    lines.push(("folder bytes", thousands(u128::from(manifest.total_bytes()))));
    lines.push(("contains", top.join(", ")));
    lines.push(("newest", newest.to_owned()));
    json["folder_bytes"] = manifest.total_bytes().into();
    json["paths"] = Vec::from_iter(manifest.entries.keys().cloned()).into();
    json["newest"] = newest.into();
    Ok(())
}

/// Writes TARGET.part, and renames it when it is complete. Another call goes on with its files.
pub(super) fn get(context: &Context, client: &Client, id: &str, target: &Path) -> Result<()> {
    let is_empty_folder = fs::read_dir(target).is_ok_and(|mut entries| entries.next().is_none());
    if target.file_name().is_none() || (target.symlink_metadata().is_ok() && !is_empty_folder) {
        let cause = format!("{} exists, and checkpoints need a new folder", target.display());
        return Err(Failure::new(cause, "another path"));
    }
    let stored = manifest(client, id)?;
    let mut targets = vec![(target.to_owned(), stored.with_all_variants())];
    // A checkpoint folder that is one file gets the versions of other members beside it.
    for variant in stored.entries.get("").into_iter().flat_map(Stored::conflicts) {
        let beside = variant_name(&target.display().to_string(), variant.writer);
        targets.push((beside.into(), stored.of_member(variant.writer)));
    }
    let progress = Progress::bytes("downloading", context.output);
    let total_bytes = targets.iter().map(|(_, manifest)| manifest.total_bytes()).sum();
    let mut done_bytes = 0;
    let written = targets.iter().try_for_each(|(target, manifest)| -> Result<()> {
        let part = target.with_added_extension("raftgrid-part");
        Restore { root: &part, manifest, storage: Storage::Private }.run(|chunk, file| {
            done_bytes += append(client, chunk, file)?;
            progress.set(done_bytes, total_bytes);
            Ok::<(), ClientError>(())
        })?;
        let cause = |error| format!("failed to write {}: {error}", target.display());
        fs::rename(&part, target).map_err(|error| Failure::new(cause(error), ""))
    });
    progress.finish();
    written?;
    let text = format!("{}: {} bytes", target.display(), thousands(u128::from(total_bytes)));
    context.output.done(text, &json!({"artifact": id, "bytes": total_bytes, "file": target}));
    Ok(())
}

/// Returns the size of the chunk.
fn append(
    client: &Client,
    chunk: &Chunk,
    file: &mut File,
) -> std::result::Result<u64, ClientError> {
    let head = client.get_artifact(&chunk.artifact_id.to_string(), file, &mut |_, _| {})?;
    if hex::encode(&head.digest) != chunk.sha256 {
        let why =
            format!("artifact {} is not the chunk that its snapshot names", chunk.artifact_id);
        return Err(io::Error::other(why).into());
    }
    Ok(head.total_bytes)
}

fn manifest(client: &Client, id: &str) -> Result<Manifest> {
    let mut bytes = Vec::new();
    client.get_artifact(id, &mut bytes, &mut |_, _| {})?;
    Manifest::parse(&bytes).map_err(|error| Failure::new(format!("artifact {id}: {error}"), ""))
}
