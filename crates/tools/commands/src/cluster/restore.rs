//! `gridctl cluster restore`: makes the data directories of a new cluster from a backup, without a
//! cluster. The operator copies each directory to its machine and starts it as a bootstrap member.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use raftgrid_backup::{artifact, Kept, Manifest, STATE};
use raftgrid_base::hex;
use raftgrid_config::bootstrap;
use raftgrid_fragments::{placement, FragmentStore};
use raftgrid_proto::v1::{ArtifactRow, MemberRow};
use raftgrid_state_machine::{force_new_cluster, CLUSTER_VERSION};
use raftgrid_store::{new_cluster_id, restore, Disk, Restoration, RestoreFile, Restored};
use raftgrid_store_rocks::RocksDisk;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::Progress;
use rustix::fs::Mode;
use serde_json::json;
use structopt::StructOpt;

use super::backup::{failure, now_unix_s};
use super::backup_source::Source;
use crate::context::Context;

const PIECE_BYTES: usize = 1 << 20;
/// The file number of a plain copy.
const COPY: u64 = 0;

#[derive(Debug, StructOpt)]
pub struct Restore {
    #[structopt(flatten)]
    pub source: Source,
    /// Replicas of the new cluster: ID=RAFT_HOST:PORT/CLIENT_HOST:PORT,…
    #[structopt(long, value_name = "LIST")]
    pub peers: String,
    /// Name of the new cluster
    #[structopt(long, default_value = "raftgrid", value_name = "NAME")]
    pub cluster_name: String,
    /// Where to make the directories controld-ID
    #[structopt(long, parse(from_os_str), value_name = "DIR")]
    pub into: PathBuf,
}

pub fn run(context: &Context, command: &Restore) -> Result<()> {
    let members = bootstrap_members(&command.peers)?;
    let ids: Vec<u64> = members.iter().map(|row| row.node_id).collect();
    for id in &ids {
        let dir = directory(&command.into, *id);
        if fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(Failure::new(format!("{} is not empty", dir.display()), "another --into"));
        }
    }
    // Only this user may read the models, keys and environments of tasks.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    fs::create_dir_all(&command.into).map_err(|error| failed(&command.into, &error.to_string()))?;
    let opened =
        raftgrid_backup::open(&command.source.backup, &command.source.identities()?, &command.into).map_err(failure)?;
    let folder = opened.folder();
    let manifest = checked_manifest(context, folder)?;
    let disk = RocksDisk::new();
    let bootstrap_id = bootstrap::cluster_id(&command.cluster_name, &ids);
    let plan = BootstrapMembers {
        cluster_id: new_cluster_id(&bootstrap_id, disk.nonce()),
        bootstrap_id,
        members,
        ids,
        unix_s: now_unix_s(),
        folder,
        manifest: &manifest,
    };
    let mut made: Vec<(PathBuf, Restored)> = Vec::new();
    for id in &plan.ids {
        let dir = directory(&command.into, *id);
        let restored = plan.make(&disk, *id, &dir).map_err(|cause| failed(&dir, &cause))?;
        made.push((dir, restored));
    }
    let (_, first) = &made[0];
    if made.iter().any(|(_, restored)| restored != first) {
        return Err(failed(&command.into, "the states of the replicas differ, which is a bug of raftgrid"));
    }
    say(context, command, &plan, &made);
    Ok(())
}

/// Reads the manifest of the backup in `folder`, and compares every file with it.
pub(super) fn checked_manifest(context: &Context, folder: &Path) -> Result<Manifest> {
    let manifest = Manifest::read(folder).map_err(failure)?;
    if manifest.cluster_version > CLUSTER_VERSION {
        let cause = format!(
            "the backup has cluster version {}, and this gridctl knows versions up to {CLUSTER_VERSION}",
            manifest.cluster_version
        );
        return Err(Failure::new(cause, "gridctl and controld of the release that made the backup, or newer"));
    }
    let progress = Progress::bytes("verifying", context.output);
    let (mut done, all) = (0, manifest.total_bytes());
    let verified = manifest.verify(folder, &mut |bytes| {
        done += bytes;
        progress.set(done, all);
    });
    progress.finish();
    verified.map(|()| manifest).map_err(failure)
}

/// Restores the backup in `folder` as a cluster of one replica that is never started.
pub(super) fn rehearse(folder: &Path, manifest: &Manifest, into: &Path) -> Result<()> {
    let disk = RocksDisk::new();
    let bootstrap_id = bootstrap::cluster_id("rehearsal", &[1]);
    let plan = BootstrapMembers {
        cluster_id: new_cluster_id(&bootstrap_id, disk.nonce()),
        bootstrap_id,
        members: bootstrap_members("1=localhost:1/localhost:2")?,
        ids: vec![1],
        unix_s: now_unix_s(),
        folder,
        manifest,
    };
    let failed = |cause: String| {
        Failure::new(format!("failed to restore it: {cause}"), "more space in TMPDIR, or another backup")
    };
    plan.make(&disk, 1, &directory(into, 1)).map(drop).map_err(failed)
}

fn failed(path: &Path, cause: &str) -> Failure {
    Failure::new(
        format!("failed to restore into {}: {cause}", path.display()),
        "an empty --into with enough space, or another backup",
    )
}

fn directory(into: &Path, node: u64) -> PathBuf {
    into.join(format!("controld-{node}"))
}

/// Reads `ID=RAFT/CLIENT,…`, the same list that the replicas are later started with.
fn bootstrap_members(list: &str) -> Result<Vec<MemberRow>> {
    let mut members: Vec<MemberRow> = Vec::new();
    for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let bad = || {
            Failure::usage(
                format!("invalid replica `{item}` for --peers"),
                "--peers ID=RAFT_HOST:PORT/CLIENT_HOST:PORT,…",
            )
        };
        let (id, addresses) = item.split_once('=').ok_or_else(bad)?;
        let (raft, client) = addresses.split_once('/').ok_or_else(bad)?;
        let mut row = MemberRow::new();
        row.set_node_id(id.parse().ok().filter(|id| *id > 0).ok_or_else(bad)?);
        row.set_raft_address(raft.to_owned());
        row.set_client_address(client.to_owned());
        if members.iter().any(|other| other.node_id == row.node_id) {
            return Err(Failure::usage(format!("replica {id} is listed twice"), "another id for each replica"));
        }
        members.push(row);
    }
    members.sort_by_key(|row| row.node_id);
    match members.is_empty() {
        true => Err(Failure::usage("--peers lists no replica", "--peers ID=RAFT_HOST:PORT/CLIENT_HOST:PORT,…")),
        false => Ok(members),
    }
}

/// What all replicas of the new cluster share.
struct BootstrapMembers<'a> {
    cluster_id: String,
    bootstrap_id: String,
    members: Vec<MemberRow>,
    ids: Vec<u64>,
    unix_s: u64,
    folder: &'a Path,
    manifest: &'a Manifest,
}

impl BootstrapMembers<'_> {
    /// The replicas that get a copy of the artifact.
    fn holders(&self, artifact: u64) -> Vec<u64> {
        let mut holders = placement::candidates(0, &self.ids, artifact >> 16);
        holders.truncate(placement::copies(self.ids.len()));
        holders
    }

    fn make(&self, disk: &RocksDisk, node_id: u64, dir: &Path) -> std::result::Result<Restored, String> {
        let plan = Restoration {
            cluster_id: self.cluster_id.clone(),
            bootstrap_id: self.bootstrap_id.clone(),
            node_id,
            bootstrap_members: &self.ids,
            applied: (self.manifest.index, self.manifest.term),
            unix_s: self.unix_s,
            settle: &|rows| {
                force_new_cluster::replace_members(rows, &self.members, &|row: &ArtifactRow| {
                    self.holders(row.artifact_id)
                })
            },
        };
        let state = self.folder.join(STATE);
        let files = self.manifest.state.iter().map(|file| {
            let path = state.join(&file.name);
            let content = File::open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            Ok(RestoreFile { name: file.name.clone(), content: Box::new(content) })
        });
        let bytes = || {
            let store = FragmentStore::open(&dir.join("blobs")).map_err(|error| error.to_string())?;
            let own = self.manifest.artifacts.iter().filter(|kept| self.holders(kept.artifact).contains(&node_id));
            own.into_iter().try_for_each(|kept| put(&store, self.folder, kept))
        };
        restore(disk.clone(), dir, &plan, files, bytes).map_err(|error| error.to_string())
    }
}

/// Stores a copy of an artifact and checks its SHA-256.
fn put(store: &FragmentStore, folder: &Path, kept: &Kept) -> std::result::Result<(), String> {
    let path = artifact(folder, kept.artifact);
    let unreadable = |error: std::io::Error| format!("{}: {error}", path.display());
    let mut file = File::open(&path).map_err(unreadable)?;
    let mut writer = store.create().map_err(|error| error.to_string())?;
    let mut buffer = vec![0; PIECE_BYTES];
    loop {
        match file.read(&mut buffer).map_err(unreadable)? {
            0 => break,
            read => writer.write(&buffer[..read]).map_err(|error| error.to_string())?,
        }
    }
    let digest = writer.finish(Some(kept.bytes), None).map_err(|error| error.to_string())?;
    if hex::encode(&digest) != kept.sha256 {
        return Err(format!("{} changed while it was read", path.display()));
    }
    store.keep(writer, kept.artifact, COPY).map_err(|error| error.to_string())
}

fn say(context: &Context, command: &Restore, plan: &BootstrapMembers<'_>, made: &[(PathBuf, Restored)]) {
    let (_, first) = &made[0];
    let output = context.output;
    for (id, (dir, _)) in plan.ids.iter().zip(made) {
        output.note(format!("replica {id}: {}", dir.display()));
    }
    output.note(format!(
        "start each with: controld --node-id N --cluster-name {} --data-dir DIR --peers '{}' …",
        command.cluster_name, command.peers
    ));
    output.note(format!("replicas that join later also need --cluster-id '{}'", plan.cluster_id));
    output.note(
        "tokens that were revoked after the backup are valid again; before others can reach the cluster, \
         look at `gridctl token list` and use `gridctl token revoke ID`",
    );
    let json = json!({
        "cluster_id": plan.cluster_id, "from_cluster_id": plan.manifest.cluster_id, "from_index": plan.manifest.index,
        "base_index": first.base.0, "base_term": first.base.1, "artifacts": plan.manifest.artifacts.len(),
        "leases_ended": first.leases_ended, "state_digest": hex::encode(&first.digest),
        "directories": made.iter().map(|(dir, _)| dir).collect::<Vec<_>>(),
    });
    let sentence = format!(
        "restored cluster {} up to index {}, with {} artifacts; {} tasks that ran at that time will run again",
        plan.manifest.cluster_id,
        plan.manifest.index,
        plan.manifest.artifacts.len(),
        first.leases_ended
    );
    output.done(sentence, &json);
}
