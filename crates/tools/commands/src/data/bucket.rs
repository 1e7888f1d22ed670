//! Lists a prefix of a bucket as a data set.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use raftgrid_mirror::{BucketError, BucketFolder, Object, S3Settings};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_trees::limits::ENTRIES_MAX;
use raftgrid_trees::{Digest, Entry, Kind, Stored, Tree, paths};

use super::data_set::{CHANGED, Content, DataSet};

/// `address` is `s3://BUCKET/PREFIX`.
pub(super) fn list(address: &str) -> Result<DataSet> {
    let reach = S3Settings::from_variables(&|name| std::env::var(name).ok()).map_err(|error| {
        Failure::usage(format!("invalid AWS_ENDPOINT_URL: {error}"), "AWS_ALLOW_HTTP=true")
    })?;
    let failed = |error: BucketError| {
        let hint = match error {
            BucketError::Store(_) => "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION",
            _ => "another prefix",
        };
        Failure::new(format!("failed to list {address}: {error}"), hint)
    };
    let folder = BucketFolder::open(address, &reach).map_err(failed)?;
    let listed = folder.list(ENTRIES_MAX).map_err(failed)?.into_iter();
    let objects = BTreeMap::from_iter(listed.map(|(key, it)| (paths::of_os(Path::new(&key)), it)));
    let stored = |(path, object): (&String, _)| (path.clone(), Stored::new(entry(object), 0, 0));
    let mut tree = Tree { entries: objects.iter().map(stored).collect(), ..Tree::default() };
    if !objects.contains_key("") {
        tree.name = paths::of_os(Path::new(paths::name(address.trim_end_matches('/'))));
    }
    tree.add_missing_folders();
    Ok(DataSet { tree, content: Box::new(BucketContent { folder, objects }) })
}

/// A hash of the ETag takes the place of the ctime.
fn entry(object: &Object) -> Entry {
    let hash = |tag: &str| {
        let digest = Digest::of(tag.as_bytes());
        i64::from_le_bytes(std::array::from_fn(|at| digest.as_bytes()[at]))
    };
    Entry {
        kind: Kind::File { bytes: object.bytes() },
        mode: 0o644,
        modified_ns: object.modified_ns(),
        changed_ns: object.tag().map_or(0, hash),
    }
}

struct BucketContent {
    folder: BucketFolder,
    objects: BTreeMap<String, Object>,
}

impl Content for BucketContent {
    fn read(&self, path: &str, _: &Entry, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let object = self.objects.get(path).ok_or(io::ErrorKind::NotFound)?;
        self.folder.read(object, offset, buffer).map_err(|error| match error {
            BucketError::Changed => io::Error::other(CHANGED),
            error => io::Error::other(error),
        })
    }
}
