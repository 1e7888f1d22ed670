//! Finds the earlier version of a data set, so that a push reads only the changed files.

use std::fs;
use std::path::PathBuf;

use raftgrid_base::hex;
use raftgrid_client::Client;
use raftgrid_proto::outputs::FOLDER_KIND;
use raftgrid_trees::Tree;
use sha2::{Digest, Sha256};

use super::data_set::FILE_KIND;
use super::transfer::{open, stat};
use crate::access::lookup::path_variable;

/// A file in the user's cache folder, with the id of the tree that a source was last pushed as.
pub(super) struct LastPush(Option<PathBuf>);

impl LastPush {
    /// `source` is a real path, or an address in a bucket.
    pub(super) fn new(client: &Client, source: &str) -> Self {
        let config = client.config();
        let key = format!("{:?} {source}", config.endpoints.iter().min());
        let in_home = || path_variable("HOME").map(|home| home.join(".cache"));
        let folder = path_variable("XDG_CACHE_HOME").or_else(in_home);
        let name = hex::encode(&Sha256::digest(key)[..16]);
        Self(folder.map(|folder| folder.join("raftgrid/pushes").join(name)))
    }

    pub(super) fn artifact_id(&self) -> Option<String> {
        let id: u64 = fs::read_to_string(self.0.as_ref()?).ok()?.parse().ok()?;
        Some(id.to_string())
    }

    /// If this fails, the next push only reads more.
    pub(super) fn remember(&self, artifact_id: &str) {
        if let Some((file, folder)) = self.0.as_ref().and_then(|it| Some((it, it.parent()?))) {
            let _ = fs::create_dir_all(folder).and_then(|()| fs::write(file, artifact_id));
        }
    }
}

/// Returns the tree of an artifact if this user has pushed it. Another user could have given it the
/// times of our files, and other content.
pub(super) fn own_tree(client: &Client, principal: &str, artifact: &str) -> Option<Tree> {
    let info = stat(client, artifact).ok()??;
    let is_pushed = [FOLDER_KIND, FILE_KIND].contains(&info.get_kind());
    if !info.is_tree || !is_pushed || info.principal != principal {
        return None;
    }
    open(client, &info, &std::env::temp_dir()).ok().map(|open| open.tree)
}
