//! Reads the objects below a prefix of a bucket as the files of a folder.

use std::collections::BTreeMap;

use futures::StreamExt;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt};
use tokio::sync::watch;

use crate::address::{Address, AddressError};
use crate::failure::{Failure, cause};
use crate::io::{EventLoop, Io};
use crate::store::{S3Settings, bucket_builder, part_retries};

/// Why a bucket can't be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("a key is no path inside a folder: {0}")]
    Key(String),
    #[error("`{0}` is both an object and a folder of objects")]
    FileAndFolder(String),
    #[error("it has no objects")]
    Empty,
    #[error("it has more than {0} objects")]
    TooMany(usize),
    #[error("the object has changed since it was listed")]
    Changed,
    #[error("{0}")]
    Store(String),
}

impl From<Failure> for BucketError {
    fn from(failure: Failure) -> Self {
        Self::Store(failure.to_string())
    }
}

impl From<Error> for BucketError {
    fn from(error: Error) -> Self {
        match error {
            Error::InvalidPath { source } => Self::Key(cause(&source)),
            error => Self::Store(cause(&error)),
        }
    }
}

/// An object, as the listing has shown it.
#[derive(Clone, Debug)]
pub struct Object(ObjectMeta);

impl Object {
    pub fn bytes(&self) -> u64 {
        self.0.size
    }

    /// In Unix nanoseconds.
    pub fn modified_ns(&self) -> i64 {
        self.0.last_modified.timestamp_nanos_opt().unwrap_or_default()
    }

    /// Returns the ETag, which changes with the content. Some stores have none.
    pub fn tag(&self) -> Option<&str> {
        self.0.e_tag.as_deref()
    }
}

/// Several threads may read at once.
pub struct BucketFolder {
    bucket: AmazonS3,
    prefix: Path,
    io: Io,
    /// `io` refuses work after this is dropped.
    _running: watch::Sender<bool>,
    _event_loop: EventLoop,
}

impl BucketFolder {
    /// `address` is `s3://BUCKET/PREFIX`. The bucket isn't contacted yet.
    pub fn open(address: &str, reach: &S3Settings) -> Result<Self, BucketError> {
        let rest = address.strip_prefix("s3://").ok_or(AddressError::Form)?;
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        // A mirror allows fewer characters in its prefix than the keys of a data set have.
        format!("s3://{name}").parse::<Address>()?;
        let prefix = Path::parse(prefix).map_err(|error| BucketError::Key(cause(&error)))?;
        let bucket = bucket_builder(name, reach).with_retry(part_retries()).build()?;
        let (running, stopped) = watch::channel(false);
        let (event_loop, io) =
            EventLoop::start(stopped).map_err(|error| BucketError::Store(error.to_string()))?;
        Ok(Self { bucket, prefix, io, _running: running, _event_loop: event_loop })
    }

    /// Returns the objects by their paths below the prefix. No part of a path is empty, `.` or
    /// `..`. If the prefix is the key of an object and of no folder, its path is empty.
    pub fn list(&self, objects_max: usize) -> Result<BTreeMap<String, Object>, BucketError> {
        let mut objects = BTreeMap::new();
        let mut listing = self.bucket.list(Some(&self.prefix));
        while let Some(found) = self.wait(async { listing.next().await.transpose() })?? {
            let parts = found.location.prefix_match(&self.prefix).into_iter().flatten();
            let path = Vec::from_iter(parts.map(|part| part.as_ref().to_owned())).join("/");
            // The marker of a folder has the path of an object without the last slash.
            if !path.is_empty() && (found.size > 0 || !objects.contains_key(&path)) {
                objects.insert(path, Object(found));
            }
            if objects.len() > objects_max {
                return Err(BucketError::TooMany(objects_max));
            }
        }
        for path in self.folder_markers(&objects)? {
            objects.remove(&path);
        }
        if objects.is_empty() {
            let only = if self.prefix.is_root() { None } else { self.head(&self.prefix)? };
            objects.insert(String::new(), only.ok_or(BucketError::Empty)?);
        }
        Ok(objects)
    }

    /// Consoles show a folder for an empty object with a slash at its end. The listing drops it.
    fn folder_markers(
        &self,
        objects: &BTreeMap<String, Object>,
    ) -> Result<Vec<String>, BucketError> {
        let mut markers = Vec::new();
        for (path, object) in objects {
            let folder = format!("{path}/");
            let next = objects.range(folder.clone()..).next();
            let has_content = next.is_some_and(|(next, _)| next.starts_with(&folder));
            if has_content && object.bytes() > 0 {
                return Err(BucketError::FileAndFolder(path.clone()));
            }
            if has_content || (object.bytes() == 0 && self.head(&object.0.location)?.is_none()) {
                markers.push(path.clone());
            }
        }
        Ok(markers)
    }

    fn head(&self, key: &Path) -> Result<Option<Object>, BucketError> {
        match self.wait(self.bucket.head(key))? {
            Ok(found) => Ok(Some(Object(found))),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Fills `buffer` with the bytes from `offset` on, unless the object has changed.
    pub fn read(&self, object: &Object, offset: u64, buffer: &mut [u8]) -> Result<(), BucketError> {
        if buffer.is_empty() {
            return Ok(());
        }
        let options = GetOptions {
            if_match: object.0.e_tag.clone(),
            if_unmodified_since: object.tag().is_none().then_some(object.0.last_modified),
            range: Some((offset..offset + buffer.len() as u64).into()),
            ..GetOptions::default()
        };
        let get = async { self.bucket.get_opts(&object.0.location, options).await?.bytes().await };
        match self.wait(get)? {
            Ok(bytes) if bytes.len() == buffer.len() => buffer.copy_from_slice(&bytes),
            Ok(_) | Err(Error::Precondition { .. } | Error::NotFound { .. }) => {
                return Err(BucketError::Changed);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Unlike `Io::wait`, it keeps the kind of the store's error.
    fn wait<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        self.io.wait(async { Ok(work.await) })
    }
}
