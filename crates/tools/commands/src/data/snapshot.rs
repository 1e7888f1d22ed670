//! Describes and downloads a snapshot of a checkpoint folder. Its artifact has only the manifest.

use std::fs::File;
use std::io;
use std::path::Path;

use raftgrid_base::hex;
use raftgrid_checkpoints::core::listing::Kind;
use raftgrid_checkpoints::core::manifest::{Chunk, Manifest, Stored};
use raftgrid_checkpoints::core::paths;
use raftgrid_client::{Client, ClientError};
use raftgrid_proto::checkpoints::SNAPSHOT_KIND;
use raftgrid_proto::outputs::variant_name;
use raftgrid_proto::v1::{ArtifactInfo, StatArtifactRequest};
use raftgrid_rpc::methods::STAT_ARTIFACT;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Progress, thousands};
use serde_json::{Value, json};

use super::download::Download;
use super::selection::Selection;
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

/// Returns the size of all files. Snapshots from before format 4 have it only in their manifest.
pub(super) fn folder_bytes(client: &Client, info: &ArtifactInfo) -> Result<u64> {
    match info.tree_bytes {
        0 => Ok(manifest(client, &info.artifact_id)?.total_bytes()),
        bytes => Ok(bytes),
    }
}

pub(super) fn list_files(context: &Context, client: &Client, id: &str) -> Result<()> {
    let manifest = manifest(client, id)?.with_all_variants();
    let mut rows = Vec::new();
    let mut items = Vec::new();
    for (path, stored) in &manifest.entries {
        let path = paths::shown(path);
        let (bytes, link) = match &stored.entry.kind {
            Kind::File { bytes } => (*bytes, None),
            Kind::Link { target } => (0, Some(target.as_str())),
            Kind::Folder => continue,
        };
        let shown = link.map_or_else(|| path.to_owned(), |target| format!("{path} -> {target}"));
        rows.push(vec![thousands(u128::from(bytes)), shown]);
        items.push(json!({"path": path, "bytes": bytes, "link": link}));
    }
    context.output.show(&["bytes", "path"], rows, &Value::Array(items));
    Ok(())
}

pub(super) fn get(
    context: &Context,
    client: &Client,
    id: &str,
    selection: &Selection,
    target: &Path,
) -> Result<()> {
    let stored = manifest(client, id)?;
    let mut targets = vec![(target.to_owned(), selection.apply(&stored.with_all_variants())?)];
    // A checkpoint folder that is one file gets the versions of other members beside it.
    for variant in stored.entries.get("").into_iter().flat_map(Stored::conflicts) {
        let beside = variant_name(&target.display().to_string(), variant.writer);
        targets.push((beside.into(), stored.of_member(variant.writer)));
    }
    let plans = targets.iter().map(|(target, wanted)| Download::plan(wanted, target));
    let downloads = plans.collect::<Result<Vec<_>>>()?;
    let fetched = fetch(context, client, &downloads).map_err(|it| it.about(target.display()))?;

    let bytes: u64 = targets.iter().map(|(_, wanted)| wanted.total_bytes()).sum();
    let mut text = format!("{}: {} bytes", target.display(), thousands(u128::from(bytes)));
    if fetched < bytes {
        text = format!("{text}, of which {} were missing", thousands(u128::from(fetched)));
    }
    let json = json!({"artifact": id, "bytes": bytes, "fetched_bytes": fetched, "file": target});
    context.output.done(text, &json);
    Ok(())
}

/// Returns how many bytes it has fetched.
fn fetch(context: &Context, client: &Client, downloads: &[Download]) -> Result<u64> {
    let progress = Progress::bytes("downloading", context.output);
    let total_bytes = downloads.iter().map(Download::missing_bytes).sum();
    let mut done_bytes = 0;
    let fetched = downloads.iter().try_for_each(|download| {
        download.run(|chunk, file| {
            done_bytes += append(client, chunk, file)?;
            progress.set(done_bytes, total_bytes);
            Ok::<(), ClientError>(())
        })
    });
    progress.finish();
    fetched?;
    Ok(done_bytes)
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
