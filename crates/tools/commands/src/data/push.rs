//! Uploads a file, a folder or a prefix of a bucket as an artifact.

use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::Path;
use std::sync::Arc;

use raftgrid_base::hex;
use raftgrid_client::{Client, Upload};
use raftgrid_job_files::inputs::is_in_bucket;
use raftgrid_os::digest::Hasher;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{CommitTree, PutArtifactResponse};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Output, Progress};
use raftgrid_trees::{TransferError, Tree, TreeError, Unpaced, paths};

use super::data_set::{DataSet, FILE_KIND, writer};
use super::held_chunks::HeldChunks;
use super::transfer::{failure, open, stat};
use super::versions::{LastPush, own_tree};
use super::{bucket, local_folder};
use crate::limits::PLAIN_INPUT_BYTES_MAX;

const PATH_HINT: &str = "the path of a file or folder";

pub(super) struct Pushed {
    pub(super) stored: PutArtifactResponse,
    /// `None` for a plain file.
    pub(super) tree: Option<TreeSizes>,
}

pub(super) struct TreeSizes {
    /// Of all files.
    pub(super) bytes: u64,
    /// Of those that may have changed since the last push.
    pub(super) read_bytes: u64,
}

/// Stores the next version of `name`, or an artifact without a name if that is empty.
pub(super) fn put(
    client: &Client,
    source: &Path,
    name: &str,
    keep: u32,
    output: Output,
) -> Result<Pushed> {
    if let Some(file) = plain_file(source, u64::MAX)? {
        let versioned = !name.is_empty();
        let upload = Upload { name: name.to_owned(), versioned, keep, ..Upload::default() };
        return Ok(Pushed { stored: put_file(client, file, upload, output)?, tree: None });
    }
    let principal = client.whoami()?.principal;
    let mut push = TreePush::upload(client, &principal, source, name, output)?;
    let stored = push.commit(name, keep)?;
    let sizes = TreeSizes { bytes: push.data.tree.total_bytes(), read_bytes: push.read_bytes };
    Ok(Pushed { stored, tree: Some(sizes) })
}

/// Returns the id of the artifact `input/GROUP/HASH`. So the cluster gets equal content only once.
pub(crate) fn put_by_content(client: &Client, source: &Path, output: Output) -> Result<String> {
    let principal = client.whoami()?.principal;
    // Names are common to all groups.
    let name_of =
        |hash: [u8; 32]| format!("input/{}/{}", group_of(&principal), hex::encode(&hash[..16]));
    if let Some(mut file) = plain_file(source, PLAIN_INPUT_BYTES_MAX)? {
        let mut hash = Hasher::sha256();
        hash.update(FILE_KIND.as_ref());
        let read = io::copy(&mut file, &mut hash).and_then(|_| file.rewind());
        read.map_err(|error| unreadable(source, &error))?;
        let upload = Upload { name: name_of(hash.digest()), ..Upload::default() };
        return Ok(put_file(client, file, upload, output)?.take_artifact_id());
    }
    let mut push = TreePush::upload(client, &principal, source, "", output)?;
    let digest = push.data.tree.content_digest();
    let name = name_of(digest);
    let Some(info) = stat(client, &name)? else {
        return Ok(push.commit(&name, 0)?.take_artifact_id());
    };
    // Any user can store anything under this name.
    let is_known = info.is_tree && push.last.artifact_id().as_ref() == Some(&info.artifact_id);
    let is_right = (is_known && push.base.content_digest() == digest)
        || open(client, &info, &std::env::temp_dir())?.tree.content_digest() == digest;
    if !is_right {
        let cause = format!("the artifact {name} has other content than {}", source.display());
        return Err(Failure::new(cause, format!("gridctl artifact rm {name} --all")));
    }
    push.last.remember(&info.artifact_id);
    Ok(info.artifact_id)
}

/// Opens the source if it is a file with at most so many bytes.
fn plain_file(source: &Path, bytes_max: u64) -> Result<Option<File>> {
    if bucket_address(source).is_some() {
        return Ok(None);
    }
    let found = fs::metadata(source).map_err(|error| unreadable(source, &error))?;
    if !found.is_dir() && !found.is_file() {
        return Err(Failure::new(format!("{} is not a file", source.display()), PATH_HINT));
    }
    let file = (found.is_file() && found.len() <= bytes_max).then(|| File::open(source));
    file.transpose().map_err(|error| unreadable(source, &error))
}

fn bucket_address(source: &Path) -> Option<&str> {
    source.to_str().filter(|text| is_in_bucket(text))
}

fn unreadable(source: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("failed to read {}: {error}", source.display()), PATH_HINT)
}

fn put_file(
    client: &Client,
    mut file: File,
    upload: Upload,
    output: Output,
) -> Result<PutArtifactResponse> {
    let upload = Upload { kind: FILE_KIND.to_owned(), ..upload };
    let progress = Progress::bytes("uploading", output);
    let stored = client.put_artifact(&upload, &mut file, &mut |done, all| progress.set(done, all));
    progress.finish();
    Ok(stored?)
}

/// A data set with all its files in the cluster.
struct TreePush<'a> {
    client: &'a Client,
    source: &'a Path,
    output: Output,
    data: DataSet,
    /// The earlier version, or an empty tree.
    base: Tree,
    last: LastPush,
    held: Arc<HeldChunks>,
    read_bytes: u64,
}

impl<'a> TreePush<'a> {
    /// The base is the newest version of `name`, or else what this source was last pushed as.
    fn upload(
        client: &'a Client,
        principal: &str,
        source: &'a Path,
        name: &str,
        output: Output,
    ) -> Result<Self> {
        let address = bucket_address(source);
        let real = match address {
            Some(_) => source.to_owned(),
            None => source.canonicalize().map_err(|error| unreadable(source, &error))?,
        };
        let last = LastPush::new(client, &paths::of_os(&real));
        let earlier = (!name.is_empty()).then(|| name.to_owned()).into_iter();
        let mut earlier = earlier.chain(last.artifact_id());
        let base = earlier.find_map(|it| own_tree(client, principal, &it)).unwrap_or_default();
        let warn = |line: String| output.note(format_args!("warning: {line}"));
        let data = match address {
            Some(address) => bucket::list(address)?,
            None => local_folder::list(&real, &base, &warn)
                .map_err(|error| unreadable(source, &error))?,
        };
        let held = Arc::default();
        let mut push = Self { client, source, output, data, base, last, held, read_bytes: 0 };
        push.check().and_then(|()| push.send()).map_err(|error| push.failure(error))?;
        Ok(push)
    }

    /// Checks the limits and the paths. The files have no pieces yet.
    fn check(&self) -> std::result::Result<(), TransferError> {
        match self.data.tree.check() {
            Ok(()) | Err(TreeError::Size(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn send(&mut self) -> std::result::Result<(), TransferError> {
        self.read_bytes = self.data.upload(self.client, &self.base, &self.held, self.output)?;
        Ok(())
    }

    fn commit(&mut self, name: &str, keep: u32) -> Result<PutArtifactResponse> {
        let kind = self.data.kind().to_owned();
        let commit = CommitTree { kind, name: name.to_owned(), keep, ..CommitTree::default() };
        let held = self.held.clone();
        let pace = held.following(&Unpaced);
        let writer = writer(self.client, &pace);
        let stored = match writer.commit(&self.data.tree, commit.clone()) {
            // The base was deleted during the upload, with its chunks.
            Err(TransferError::NotFound(_)) => {
                self.base = Tree::default();
                self.send().and_then(|()| writer.commit(&self.data.tree, commit))
            }
            stored => stored,
        };
        let stored = stored.map_err(|error| self.failure(error))?;
        self.last.remember(&stored.artifact_id);
        Ok(stored)
    }

    fn failure(&self, error: TransferError) -> Failure {
        // A quota refuses with `Denied`.
        if matches!(error, TransferError::Full(_) | TransferError::Denied(_)) {
            self.held.delete(self.client);
        }
        failure(error).about(self.source.display())
    }
}
