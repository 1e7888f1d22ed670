//! Describes, downloads and verifies an artifact that is a tree: a folder, an output or a snapshot.

use std::collections::BTreeMap;
use std::env::temp_dir;
use std::ops::ControlFlow;
use std::path::Path;

use raftgrid_client::Client;
use raftgrid_proto::checkpoints::SNAPSHOT_KIND;
use raftgrid_proto::outputs::variant_name;
use raftgrid_proto::v1::ArtifactInfo;
use raftgrid_terminal::failure::Result;
use raftgrid_terminal::output::{Output, thousands};
use raftgrid_trees::limits::PIECE_BYTES_MAX;
use raftgrid_trees::{Kind, Piece, Reader, Store, Stored, TransferError, paths};
use serde_json::{Value, json};

use super::download::Download;
use super::selection::Selection;
use super::transfer::{failure, link, open, with_progress};
use crate::context::Context;
use crate::limits::{DESCRIBED_NAMES_MAX, DESCRIBED_TAR_BYTES_MAX};

/// Whether its files are in chunks. Other trees are stored as a tar file.
pub(super) fn has_chunks(info: &ArtifactInfo) -> bool {
    info.is_tree || info.kind == SNAPSHOT_KIND
}

/// Adds the content of a tree to the description of its artifact.
pub(super) fn describe(
    client: &Client,
    info: &ArtifactInfo,
    lines: &mut Vec<(&str, String)>,
    json: &mut Value,
) -> Result<()> {
    if !has_chunks(info) && info.total_bytes > DESCRIBED_TAR_BYTES_MAX {
        return Ok(());
    }
    let tree = match open(client, info, &temp_dir()) {
        // An output may only have the name of a tar file.
        Err(_) if !has_chunks(info) => return Ok(()),
        opened => opened?.tree.with_all_variants(),
    };
    let top = tree.entries.keys().filter(|path| paths::parent(path) == Some(""));
    let mut top = Vec::from_iter(top.map(String::as_str).take(DESCRIBED_NAMES_MAX + 1));
    if let Some(further) = top.get_mut(DESCRIBED_NAMES_MAX) {
        *further = "…";
    }
    lines.push(("folder bytes", thousands(u128::from(tree.total_bytes()))));
    lines.push(("contains", top.join(", ")));
    json["folder_bytes"] = tree.total_bytes().into();
    json["paths"] = Vec::from_iter(tree.entries.keys().cloned()).into();
    if info.kind == SNAPSHOT_KIND {
        let newest = tree.newest.as_deref().map(paths::shown).unwrap_or_default();
        lines.push(("newest", newest.to_owned()));
        json["newest"] = newest.into();
    }
    Ok(())
}

/// Returns the size of all files. Snapshots from before format 4 have it only in their manifest.
pub(super) fn folder_bytes(client: &Client, info: &ArtifactInfo) -> Result<u64> {
    match info.tree_bytes {
        0 if !info.is_tree => Ok(open(client, info, &temp_dir())?.tree.total_bytes()),
        bytes => Ok(bytes),
    }
}

pub(super) fn list_files(context: &Context, client: &Client, info: &ArtifactInfo) -> Result<()> {
    let tree = open(client, info, &temp_dir())?.tree.with_all_variants();
    let mut rows = Vec::new();
    let mut items = Vec::new();
    for (path, stored) in &tree.entries {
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
    info: &ArtifactInfo,
    selection: &Selection,
    target: &Path,
) -> Result<()> {
    // The target's disk has room for a tar file more often than the temporary folder.
    let scratch = target.ancestors().find(|folder| folder.is_dir()).unwrap_or(Path::new("."));
    let opened = open(client, info, scratch)?;
    let stored = &opened.tree;
    let mut targets = vec![(target.to_owned(), selection.apply(&stored.with_all_variants())?)];
    // A checkpoint folder that is one file gets the versions of other members beside it.
    for variant in stored.entries.get("").into_iter().flat_map(Stored::conflicts) {
        let beside = variant_name(&target.display().to_string(), variant.writer);
        targets.push((beside.into(), stored.of_member(variant.writer)));
    }
    let plans = targets.iter().map(|(target, wanted)| Download::plan(wanted, target));
    let downloads = plans.collect::<Result<Vec<_>>>()?;
    let missing_bytes = downloads.iter().map(Download::missing_bytes).sum();
    let fetched = with_progress("downloading", missing_bytes, context.output, |pace| {
        let reader = Reader { link: link(client, pace) };
        let each = downloads.iter().map(|download| download.run(reader, &opened));
        each.sum::<std::result::Result<u64, TransferError>>()
    });
    let fetched = fetched.map_err(|error| failure(error).about(target.display()))?;

    let bytes: u64 = targets.iter().map(|(_, wanted)| wanted.total_bytes()).sum();
    let mut text = format!("{}: {} bytes", target.display(), thousands(u128::from(bytes)));
    if fetched < bytes {
        text = format!("{text}, of which {} were missing", thousands(u128::from(fetched)));
    }
    let id = &info.artifact_id;
    let json = json!({"artifact": id, "bytes": bytes, "fetched_bytes": fetched, "file": target});
    context.output.done(text, &json);
    Ok(())
}

/// Reads each chunk through the client's replica, and checks all pieces. Returns their bytes.
pub(super) fn verify(client: &Client, info: &ArtifactInfo, output: Output) -> Result<u64> {
    let tree = open(client, info, &temp_dir())?.tree;
    let mut chunks = BTreeMap::<u64, Vec<Piece>>::new();
    tree.pieces().for_each(|piece| chunks.entry(piece.chunk).or_default().push(*piece));
    let verified = with_progress("reading", tree.total_bytes(), output, |pace| {
        chunks.iter().try_for_each(|(chunk, pieces)| {
            verify_chunk(client, *chunk, pieces)?;
            pace.proceed(pieces.iter().map(|piece| u64::from(piece.bytes)).sum())
        })
    });
    verified.map(|()| tree.total_bytes()).map_err(failure)
}

fn verify_chunk(
    store: &dyn Store,
    chunk: u64,
    pieces: &[Piece],
) -> std::result::Result<(), TransferError> {
    let mut bytes = Vec::new();
    store.get_raw(chunk, 0, &mut |data| {
        bytes.extend_from_slice(data);
        let is_chunk = bytes.len() <= PIECE_BYTES_MAX as usize;
        Ok(if is_chunk { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    let is_right = |piece: &Piece| {
        let range = piece.range().start as usize..piece.range().end as usize;
        bytes.get(range).is_some_and(|bytes| piece.digest.matches(bytes))
    };
    let why = || format!("chunk {chunk} has other bytes than its tree names");
    if pieces.iter().all(is_right) { Ok(()) } else { Err(TransferError::Damaged(why())) }
}
