//! `gridctl artifact`: files that the replicas store, such as models.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use raftgrid_base::hex;
use raftgrid_client::{ArtifactHead, Client, ClientError};
use raftgrid_proto::checkpoints::{CHUNK_KIND, SNAPSHOT_KIND};
use raftgrid_proto::outputs::FOLDER_SUFFIX;
use raftgrid_proto::v1::{ArtifactInfo, ArtifactUsage, Job, ListArtifactsRequest};
use raftgrid_rpc::methods::LIST_ARTIFACTS;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::{Progress, thousands};
use raftgrid_trees::is_tree;
use serde_json::{Value, json};
use structopt::StructOpt;

use super::data_set::FILE_KIND;
use super::selection::Selection;
use super::transfer::stat;
use super::{push, tree};
use crate::context::Context;

/// Artifacts of one call.
const PAGE: i32 = 1_000;
/// Kinds of artifacts that the cluster stores for itself.
const OF_THE_CLUSTER: [&str; 9] =
    ["bundle", "gradient", "ledger", "log", "model", "shard-state", "state", "update", "value"];

#[derive(Debug, StructOpt)]
pub enum Artifact {
    /// Upload a file or folder; with a name, it becomes the next version of that name
    Push {
        /// File, folder or s3://BUCKET/PREFIX; of a folder, only changed files are sent
        #[structopt(parse(from_os_str), value_name = "FILE")]
        file: PathBuf,
        /// Name; without one, the artifact has only an id
        #[structopt(value_name = "NAME")]
        name: Option<String>,
        #[structopt(flatten)]
        keep: Keep,
    },
    /// Give an artifact another name; no bytes are copied
    Tag {
        #[structopt(flatten)]
        artifact: Reference,
        /// New name
        #[structopt(value_name = "NAME")]
        name: String,
        #[structopt(flatten)]
        keep: Keep,
    },
    /// Let other groups read all versions of a name; without flags, list these groups
    Share {
        /// Name of the versions
        #[structopt(value_name = "NAME")]
        name: String,
        /// Group that may read them from now on; may be repeated
        #[structopt(long, value_name = "GROUP", number_of_values = 1)]
        with: Vec<String>,
        /// Group that may no longer read them; may be repeated
        #[structopt(long, value_name = "GROUP", number_of_values = 1)]
        without: Vec<String>,
    },
    /// Download an artifact
    Get {
        #[structopt(flatten)]
        artifact: Reference,
        /// File to write, or a folder such as out/, which gets what it lacks
        #[structopt(parse(from_os_str), value_name = "FILE")]
        file: PathBuf,
        #[structopt(flatten)]
        selection: Selection,
    },
    /// List models, outputs and named artifacts, or the versions of a name
    Ls {
        /// Name of the versions
        #[structopt(value_name = "NAME")]
        name: Option<String>,
        /// Also list gradients, logs, older models and other data of the cluster
        #[structopt(long, conflicts_with = "name")]
        all: bool,
        /// List how many bytes each user and each replica stores
        #[structopt(long, conflicts_with_all = &["name", "all"])]
        usage: bool,
        /// List the files in the folder or the checkpoints NAME or NAME@7
        #[structopt(long, requires = "name")]
        files: bool,
    },
    /// Show an artifact with all its names and the replicas that store it
    Describe(Reference),
    /// Delete artifacts; the number of a deleted version is not used again
    Rm {
        /// Ids, NAME@7, NAME@latest, or NAME
        #[structopt(required = true, value_name = "ARTIFACT")]
        artifacts: Vec<String>,
        /// Also delete all versions of a NAME, or an id that has several names
        #[structopt(long)]
        all: bool,
    },
    /// Read artifacts from each replica and check their digests
    Verify {
        /// Ids or names
        #[structopt(required = true, value_name = "ARTIFACT")]
        artifacts: Vec<String>,
    },
}

// These are flattened into commands; see `Global`.
#[derive(Clone, Debug, StructOpt)]
pub struct Reference {
    /// Id, NAME (its newest version), NAME@7, JOB/model (the newest) or JOB/model@7
    #[structopt(value_name = "ARTIFACT")]
    pub artifact: String,
}

#[derive(Clone, Debug, StructOpt)]
pub struct Keep {
    /// Keep the newest N versions of the name and delete the others [default: all]
    #[structopt(long, value_name = "N", default_value = "0", hide_default_value = true)]
    pub keep: u32,
}

impl Artifact {
    /// Returns the artifact that the command is about. None if it takes none or several.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Tag { artifact, .. } | Self::Get { artifact, .. } | Self::Describe(artifact) => {
                Some(&artifact.artifact)
            }
            Self::Push { name, .. } | Self::Ls { name, .. } => name.as_deref(),
            Self::Share { name, .. } => Some(name),
            Self::Rm { .. } | Self::Verify { .. } => None,
        }
    }
}

pub fn run(context: &Context, command: Artifact) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    match command {
        Artifact::Push { file, name, keep } => push(context, &client, &file, name, keep.keep),
        Artifact::Tag { artifact, name, keep } => {
            tag(context, &client, &artifact.artifact, &name, keep.keep)
        }
        Artifact::Share { name, with, without } => share(context, &client, &name, &with, &without),
        Artifact::Get { artifact: Reference { artifact }, file, selection } => {
            match stat(&client, &artifact)?.filter(is_tree) {
                Some(info) if writes_files(&info, &file, &selection) => {
                    tree::get(context, &client, &info, &selection, &file)
                }
                None if is_folder(&file) => Err(no_folder(&artifact)),
                _ if selection.is_all() => get(context, &client, &artifact, &file),
                Some(_) => {
                    Err(Failure::usage("a tar file gets all files", "a folder such as out/"))
                }
                None => Err(no_folder(&artifact)),
            }
        }
        Artifact::Ls { files: true, name: Some(name), .. } => {
            let info = stat(&client, &name)?.filter(is_tree).ok_or_else(|| no_folder(&name))?;
            tree::list_files(context, &client, &info)
        }
        Artifact::Ls { usage: true, .. } => usage(context, &client),
        Artifact::Ls { name, all, .. } => ls(context, &client, name.as_deref(), all),
        Artifact::Describe(reference) => describe(context, &client, &reference.artifact),
        Artifact::Rm { artifacts, all } => {
            artifacts.iter().try_for_each(|artifact| delete(context, &client, artifact, all))
        }
        Artifact::Verify { artifacts } => {
            artifacts.iter().try_for_each(|artifact| verify(context, artifact))
        }
    }
}

/// Whether `get` writes the files of a tree. Otherwise it writes one stream, such as a tar file.
fn writes_files(info: &ArtifactInfo, target: &Path, selection: &Selection) -> bool {
    if is_folder(target) || info.kind == SNAPSHOT_KIND {
        return true;
    }
    let wants_some = !selection.is_all() && !ends_with(target, FOLDER_SUFFIX);
    !is_special(target) && (wants_some || info.kind == FILE_KIND)
}

fn is_folder(target: &Path) -> bool {
    target.is_dir() || ends_with(target, "/")
}

fn ends_with(path: &Path, end: &str) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(end.as_bytes())
}

/// /dev/stdout may lead to a plain file, which must not be replaced either.
fn is_special(file: &Path) -> bool {
    file.starts_with("/dev") || fs::metadata(file).is_ok_and(|metadata| !metadata.is_file())
}

fn no_folder(artifact: &str) -> Failure {
    let cause = format!("{artifact} names no folder: it is a single file, or does not exist");
    Failure::new(cause, "gridctl artifact ls")
}

fn share(
    context: &Context,
    client: &Client,
    name: &str,
    with: &[String],
    without: &[String],
) -> Result<()> {
    if let Some(group) = with.iter().find(|group| without.contains(group)) {
        return Err(Failure::usage(format!("--with and --without both name {group}"), "only one"));
    }
    let groups = client.share_artifact(name, with, without)?;
    let readers = if groups.is_empty() { "no other group".to_owned() } else { groups.join(", ") };
    let json = json!({"name": name, "groups": groups});
    context.output.done(format!("{name} is shared with {readers}"), &json);
    Ok(())
}

fn ls(context: &Context, client: &Client, name: Option<&str>, all: bool) -> Result<()> {
    let mut artifacts = list(context, client, name)?;
    if let Some(name) = name
        && artifacts.is_empty()
    {
        return Err(Failure::new(
            format!("no artifact has the name {name}"),
            "gridctl artifact ls",
        ));
    }
    for info in artifacts.iter_mut().filter(|info| info.kind == SNAPSHOT_KIND) {
        // One damaged snapshot must not hide the list.
        info.tree_bytes = tree::folder_bytes(client, info).unwrap_or_default();
    }
    let json = Value::Array(artifacts.iter().map(info_json).collect());
    let mut hidden = 0;
    // Programs that read JSON get everything.
    if name.is_none() && !all && !context.output.is_json() {
        let models = newest_models(&client.list_jobs()?);
        let before = artifacts.len();
        artifacts.retain_mut(|info| is_for_users(info, &models));
        hidden = before - artifacts.len();
    }
    let headers = ["id", "kind", "bytes", "state", "name", "sha-256"];
    context.output.show(&headers, artifacts.iter().map(row).collect(), &json);
    if hidden > 0 {
        let hidden = thousands(hidden as u128);
        context.output.note(format_args!(
            "{hidden} more are hidden, such as gradients and logs; --all lists them"
        ));
    }
    Ok(())
}

/// The newest model of each job: its artifact's id, and `JOB/model`.
fn newest_models(jobs: &[Job]) -> BTreeMap<String, String> {
    let trained = jobs.iter().filter(|job| job.get_has_model());
    trained
        .map(|job| (job.get_model_artifact().to_owned(), format!("{}/model", job.get_job_id())))
        .collect()
}

/// Whether users look for this artifact. Also sets the name of a job's newest model.
fn is_for_users(info: &mut ArtifactInfo, models: &BTreeMap<String, String>) -> bool {
    if info.kind == CHUNK_KIND {
        return false;
    }
    if !info.get_versions().is_empty() {
        return true;
    }
    if let Some(name) = models.get(info.get_artifact_id()) {
        info.set_name(name.clone());
        return true;
    }
    !OF_THE_CLUSTER.contains(&info.get_kind())
}

fn delete(context: &Context, client: &Client, artifact: &str, all: bool) -> Result<()> {
    let deleted = client.delete_artifact(artifact, all).map_err(|error| match error {
        ClientError::Ambiguous(cause) => {
            Failure::new(cause, format!("gridctl artifact rm {artifact} --all"))
        }
        ClientError::Precondition(cause) => Failure::new(cause, ""),
        error => error.into(),
    })?;
    let id = deleted.get_artifact_id();
    let versions = deleted.get_versions();
    let sentence = match versions {
        0 | 1 => format!("artifact {id} is deleted"),
        _ => format!("{versions} versions of {artifact} are deleted"),
    };
    context.output.done(sentence, &json!({"artifact": id, "deleted": true, "versions": versions}));
    Ok(())
}

fn describe(context: &Context, client: &Client, artifact: &str) -> Result<()> {
    let missing =
        || Failure::new(format!("artifact {artifact} does not exist"), "gridctl artifact ls");
    let info = &stat(client, artifact)?.ok_or_else(missing)?;
    let mut pairs = vec![
        ("id", info.get_artifact_id().to_owned()),
        ("names", names(info).join(", ")),
        ("kind", info.get_kind().to_owned()),
        ("state", info.get_state().to_owned()),
        ("bytes", thousands(u128::from(info.get_total_bytes()))),
        ("sha-256", hex::encode(info.get_digest())),
        ("blake3", hex::encode(info.get_blake3())),
        ("replicas", holders(info)),
        ("uploaded by", info.get_principal().to_owned()),
        ("value of key", info.get_key().to_owned()),
    ];
    let mut json = info_json(info);
    if is_tree(info) {
        tree::describe(client, info, &mut pairs, &mut json)?;
    }
    context.output.show_one(pairs, &json);
    Ok(())
}

fn push(
    context: &Context,
    client: &Client,
    file: &Path,
    name: Option<String>,
    keep: u32,
) -> Result<()> {
    if keep != 0 && name.is_none() {
        return Err(Failure::usage(
            "--keep needs a name",
            "gridctl artifact push FILE NAME --keep N",
        ));
    }
    let pushed =
        push::put(client, file, name.as_deref().unwrap_or_default(), keep, context.output)?;
    let stored = pushed.stored;
    let id = stored.get_artifact_id();
    let digest = if pushed.tree.is_some() { String::new() } else { hex::encode(&stored.digest) };
    let version = stored.get_version();
    let existing = stored.get_existing();
    let mut json = json!({
        "artifact": id,
        "sha256": digest,
        "existing": existing,
        "name": name,
        "version": version,
    });
    let mut content = format!("SHA-256 {digest}");
    if let Some(sizes) = pushed.tree {
        json["bytes"] = sizes.bytes.into();
        json["read_bytes"] = sizes.read_bytes.into();
        let [all, read] = [sizes.bytes, sizes.read_bytes].map(|bytes| thousands(bytes.into()));
        content = format!("{all} bytes, of which {read} were read");
    }
    let tag = name
        .filter(|_| version != 0)
        .map_or_else(String::new, |name| format!(", {name}@{version}"));
    let known = if existing { " (it exists already)" } else { "" };
    context.output.done(format!("artifact {id}, {content}{tag}{known}"), &json);
    Ok(())
}

fn tag(context: &Context, client: &Client, artifact: &str, name: &str, keep: u32) -> Result<()> {
    let named = client.name_artifact(artifact, name, keep)?;
    let id = named.get_artifact_id();
    let version = named.get_version();
    let existing = named.get_existing();
    let known = if existing { " (it has this name already)" } else { "" };
    let json = json!({"artifact": id, "name": name, "version": version, "existing": existing});
    context.output.done(format!("artifact {id} is {name}@{version}{known}"), &json);
    Ok(())
}

/// Lists the bytes of each principal and each replica.
fn usage(context: &Context, client: &Client) -> Result<()> {
    let request = ListArtifactsRequest { usage: true, ..Default::default() };
    let all = client.call(&LIST_ARTIFACTS, &request, context.global.timeout())?.take_usage();
    let owner = |it: &ArtifactUsage| match (it.get_node_id(), it.get_principal()) {
        (0, "") => "callers without a token".to_owned(),
        (0, principal) => principal.to_owned(),
        (node, _) => format!("replica {node}"),
    };
    let limit = |it: &ArtifactUsage| match it.get_bytes_max() {
        0 => "none".to_owned(),
        limit => thousands(u128::from(limit)),
    };
    let row = |it: &ArtifactUsage| {
        let bytes = u128::from(it.get_bytes());
        let artifacts = u128::from(it.get_artifacts());
        vec![owner(it), thousands(bytes), thousands(artifacts), limit(it)]
    };
    let item = |it: &ArtifactUsage| {
        let node = Some(it.get_node_id()).filter(|node| *node != 0);
        let principal = node.is_none().then_some(it.get_principal());
        let bytes = it.get_bytes();
        let artifacts = it.get_artifacts();
        let limit = it.get_bytes_max();
        json!({
            "principal": principal,
            "node_id": node,
            "bytes": bytes,
            "artifacts": artifacts,
            "bytes_max": limit,
        })
    };
    let json = Value::Array(all.iter().map(item).collect());
    context.output.show(
        &["owner", "bytes", "artifacts", "limit"],
        all.iter().map(row).collect(),
        &json,
    );
    Ok(())
}

/// Writes FILE.part, and renames it when it is complete. Writes into a pipe or device directly.
fn get(context: &Context, client: &Client, artifact: &str, file: &Path) -> Result<()> {
    let is_special = is_special(file);
    let mut part = file.as_os_str().to_owned();
    if !is_special {
        part.push(".part");
    }
    let failed = |error: std::io::Error| {
        Failure::new(
            format!("failed to write {}: {error}", file.display()),
            "a path that you may write",
        )
    };
    // This never creates a file at the path of a pipe.
    let mut target = File::options()
        .write(true)
        .create(!is_special)
        .truncate(!is_special)
        .open(&part)
        .map_err(failed)?;
    let progress = Progress::bytes("downloading", context.output);
    let head = client.get_artifact(artifact, &mut target, &mut |done, all| progress.set(done, all));
    progress.finish();
    let head = match head {
        Ok(head) => head,
        Err(error) => {
            // The bytes are incomplete or have a wrong SHA-256.
            if !is_special {
                let _absent = fs::remove_file(&part);
            }
            return Err(error.into());
        }
    };
    if !is_special {
        raftgrid_os::durable::persist(&target, Path::new(&part), file).map_err(failed)?;
    }
    let digest = digest_text(&head);
    let json = json!({
        "artifact": head.artifact_id,
        "sha256": hex::encode(&head.digest),
        "blake3": hex::encode(&head.blake3),
        "bytes": head.total_bytes,
        "file": file,
    });
    let bytes = thousands(u128::from(head.total_bytes));
    let text = format!("{}: {bytes} bytes{digest}", file.display());
    if is_special {
        // Standard output may be the target.
        context.output.note(text);
    } else {
        context.output.done(text, &json);
    }
    Ok(())
}

/// Reads an artifact from each replica, and checks its digest or those of its files.
fn verify(context: &Context, artifact: &str) -> Result<()> {
    for endpoint in context.endpoints()? {
        let head = read_all(context, &context.client_at(&endpoint)?, artifact)
            .map_err(|error| error.about(format!("artifact {artifact}, replica at {endpoint}")))?;
        let digest = digest_text(&head);
        let bytes = thousands(u128::from(head.total_bytes));
        let json = json!({
            "artifact": head.artifact_id,
            "endpoint": endpoint,
            "sha256": hex::encode(&head.digest),
            "blake3": hex::encode(&head.blake3),
            "bytes": head.total_bytes,
        });
        context.output.done(
            format!("artifact {} from {endpoint}: {bytes} bytes{digest}", head.artifact_id),
            &json,
        );
    }
    Ok(())
}

fn read_all(context: &Context, client: &Client, artifact: &str) -> Result<ArtifactHead> {
    if let Some(info) = stat(client, artifact)?.filter(tree::has_chunks) {
        let total_bytes = tree::verify(client, &info, context.output)?;
        let ArtifactInfo { artifact_id, digest, blake3, .. } = info;
        return Ok(ArtifactHead { artifact_id, total_bytes, digest, blake3 });
    }
    let progress = Progress::bytes("reading", context.output);
    let head = client
        .get_artifact(artifact, &mut std::io::sink(), &mut |done, all| progress.set(done, all));
    progress.finish();
    Ok(head?)
}

fn list(context: &Context, client: &Client, name: Option<&str>) -> Result<Vec<ArtifactInfo>> {
    let mut request = ListArtifactsRequest {
        name: name.unwrap_or_default().to_owned(),
        limit: PAGE,
        ..Default::default()
    };
    let mut all = Vec::new();
    loop {
        let mut page = client.call(&LIST_ARTIFACTS, &request, context.global.timeout())?;
        all.extend(page.take_artifacts());
        let token = page.take_next_page_token();
        if token.is_empty() || token == request.get_page_token() {
            return Ok(all);
        }
        request.set_page_token(token);
    }
}

/// Returns the end of a sentence. The tar form of a tree has no digest.
fn digest_text(head: &ArtifactHead) -> String {
    let algorithm = if head.blake3.is_empty() { "SHA-256" } else { "BLAKE3" };
    match head.file_digest() {
        [] => String::new(),
        digest => format!(", {algorithm} {}", hex::encode(digest)),
    }
}

fn row(info: &ArtifactInfo) -> Vec<String> {
    vec![
        info.get_artifact_id().to_owned(),
        info.get_kind().to_owned(),
        thousands(u128::from(folder_bytes(info).unwrap_or(info.total_bytes))),
        info.get_state().to_owned(),
        names(info).join(" "),
        hex::encode(info.get_digest()).chars().take(16).collect(),
    ]
}

fn folder_bytes(info: &ArtifactInfo) -> Option<u64> {
    tree::has_chunks(info).then_some(info.tree_bytes)
}

/// Each name with its version, such as NAME@7. While the upload runs, the name without a version.
fn names(info: &ArtifactInfo) -> Vec<String> {
    let all: Vec<String> = info
        .get_versions()
        .iter()
        .map(|it| format!("{}@{}", it.get_name(), it.get_version()))
        .collect();
    if all.is_empty() && !info.get_name().is_empty() {
        return vec![info.get_name().to_owned()];
    }
    all
}

fn info_json(info: &ArtifactInfo) -> Value {
    let mut json = json!({
        "artifact": info.get_artifact_id(), "name": info.get_name(), "kind": info.get_kind(),
        "bytes": info.get_total_bytes(),
        "sha256": hex::encode(info.get_digest()),
        "blake3": hex::encode(info.get_blake3()),
        "holders": info.get_holders(),
        "derived": info.derived,
        "state": info.get_state(),
        "names": names(info),
        "principal": info.get_principal(),
    });
    if let Some(bytes) = folder_bytes(info) {
        json["folder_bytes"] = bytes.into();
    }
    json
}

/// Names the replicas that store the artifact. A derived one has no holders.
fn holders(info: &ArtifactInfo) -> String {
    match info.get_holders() {
        [] if info.derived => "derived".to_owned(),
        holders => holders.iter().map(u64::to_string).collect::<Vec<_>>().join(", "),
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::ArtifactVersion;

    use super::*;

    #[test]
    fn a_folder_is_a_tar_file_unless_the_target_or_patterns_ask_for_files() {
        let existing = tempfile::tempdir().expect("a folder");
        let existing = existing.path().to_str().expect("text");
        for (kind, target, include, expected) in [
            ("output", "out.tar", None, false),
            ("folder", "any-name", None, false),
            ("folder", "/dev/stdout", None, false),
            ("folder", "out.tar", Some("*"), false),
            ("folder", "out", Some("*"), true),
            ("output", "out/", None, true),
            ("folder", existing, None, true),
            ("snapshot", "out", None, true),
            ("file", "rows", None, true),
            ("file", "/dev/stdout", None, false),
        ] {
            let info = ArtifactInfo { kind: kind.to_owned(), ..Default::default() };
            let include = Vec::from_iter(include.map(str::to_owned));
            let selection = Selection { include, exclude: Vec::new() };
            assert_eq!(writes_files(&info, Path::new(target), &selection), expected, "{target}");
        }
    }

    #[test]
    fn users_see_newest_models_outputs_and_named_artifacts() {
        let job = Job {
            job_id: "digits".to_owned(),
            has_model: true,
            model_artifact: "7".to_owned(),
            ..Default::default()
        };
        let models = newest_models(&[job, Job::new()]);
        let shown = |id: &str, kind: &str, name: &str| {
            let mut info = ArtifactInfo {
                artifact_id: id.to_owned(),
                kind: kind.to_owned(),
                ..Default::default()
            };
            if !name.is_empty() {
                info.mut_versions().push(ArtifactVersion {
                    name: name.to_owned(),
                    version: 1,
                    ..Default::default()
                });
            }
            is_for_users(&mut info, &models).then(|| names(&info).join(" "))
        };
        assert_eq!(shown("7", "model", "").as_deref(), Some("digits/model"));
        assert_eq!(shown("6", "model", ""), None, "an older model");
        assert_eq!(shown("5", "model", "best").as_deref(), Some("best@1"));
        assert_eq!(shown("4", "output", "").as_deref(), Some(""));
        assert_eq!(shown("3", "gradient", ""), None);
    }
}
