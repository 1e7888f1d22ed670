//! The destination: a directory or a bucket, accessed through `object_store`.
//!
//! An object becomes visible completely or not at all. In a directory, a file gets its name after
//! it is synced. In a bucket, an object appears with the end of a request or of a multipart upload.
//!
//! An unfinished multipart upload uses space in a bucket, but no listing of objects shows it. So
//! each one leaves a note with its id before its first part, and a new leader aborts all uploads
//! that have notes. In a directory, unfinished files have a `#` in their name.

use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use futures::StreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use object_store::local::LocalFileSystem;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientConfigKey, Error, MultipartId, MultipartUpload, ObjectStore, RetryConfig,
};
use object_store::{ObjectStoreExt, PutPayload};

use crate::address::{Address, AddressError, check_endpoint};
use crate::failure::{Failure, cause};
use crate::io::Io;
use crate::keys::Keys;
use crate::limits::{
    BACKOFF, CONNECT_MS, CONNECTION_IDLE_MS, NOTE_BYTES_MAX, PART_RETRY_MS, REQUEST_MS,
    REQUEST_RETRIES, REQUEST_RETRY_MS,
};

/// Connection settings of an S3-compatible store. `AWS_…` variables replace those that are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Settings {
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// The endpoint may use http://. The caller has checked it with `check_endpoint`.
    pub plain: bool,
    pub credential: Option<Arc<AwsCredential>>,
}

/// The variables that name an S3-compatible store. The first one that is set counts.
pub const ENDPOINT_VARIABLES: &[&str] =
    &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];

impl S3Settings {
    /// Returns the settings of a user's shell. `AWS_ALLOW_HTTP=true` allows http:// to other hosts
    /// than the loopback.
    pub fn from_variables(variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, AddressError> {
        let endpoint =
            ENDPOINT_VARIABLES.iter().find_map(|name| variable(name).filter(|it| !it.is_empty()));
        let is_insecure = variable("AWS_ALLOW_HTTP").is_some_and(|it| it == "true");
        endpoint.iter().try_for_each(|url| check_endpoint(url, is_insecure))?;
        let plain = endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
        Ok(Self { endpoint, plain, ..Self::default() })
    }
}

pub(crate) struct Store {
    io: Io,
    objects: Arc<dyn ObjectStore>,
    kind: Kind,
}

enum Kind {
    Directory(PathBuf),
    /// The client for multipart uploads. It retries longer, because a failure discards all parts.
    Bucket(AmazonS3),
}

/// A multipart upload.
pub(crate) enum Parts {
    /// A file without its final name.
    Directory(Box<dyn MultipartUpload>),
    /// A multipart upload to a bucket.
    Bucket {
        /// The object it will become.
        object: Path,
        id: MultipartId,
        /// Parts sent so far.
        sent: Vec<PartId>,
        /// Key of the note with its id.
        note: Path,
    },
}

impl Store {
    /// Opens the destination. A directory must exist, because a missing one may be a disk that
    /// isn't mounted. A bucket isn't contacted yet.
    pub(crate) fn open(address: &Address, reach: &S3Settings, io: Io) -> Result<Self, Failure> {
        let failed = |error: Error| Failure::Store(cause(&error));
        match address {
            Address::Directory(path) => {
                let objects =
                    LocalFileSystem::new_with_prefix(path).map_err(failed)?.with_fsync(true);
                Ok(Self { io, objects: Arc::new(objects), kind: Kind::Directory(path.clone()) })
            }
            Address::S3 { bucket, .. } => {
                let builder = bucket_builder(bucket, reach);
                let parts = builder.clone().with_retry(part_retries()).build().map_err(failed)?;
                let objects = Arc::new(builder.build().map_err(failed)?);
                Ok(Self { io, objects, kind: Kind::Bucket(parts) })
            }
        }
    }

    /// Fails if the directory is missing. It must not be created again, because its disk may
    /// return.
    fn check_directory(&self) -> Result<(), Failure> {
        match &self.kind {
            Kind::Directory(path) if !path.is_dir() => {
                Err(Failure::Store(format!("directory {} does not exist", path.display())))
            }
            Kind::Directory(_) | Kind::Bucket(_) => Ok(()),
        }
    }

    /// Returns the size of an object in bytes, or `None` if it doesn't exist.
    pub(crate) fn size(&self, object: &Path) -> Result<Option<u64>, Failure> {
        self.check_directory()?;
        self.io.wait(async {
            match self.objects.head(object).await {
                Ok(found) => Ok(Some(found.size)),
                Err(Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    /// Writes a whole object in one request.
    pub(crate) fn put(&self, object: &Path, bytes: Vec<u8>) -> Result<(), Failure> {
        self.check_directory()?;
        self.io.wait(self.objects.put(object, PutPayload::from(bytes))).map(|_| ())
    }

    /// Starts a multipart upload. Writes its `note` before any part is sent.
    pub(crate) fn begin(&self, object: &Path, note: &Path) -> Result<Parts, Failure> {
        self.check_directory()?;
        match &self.kind {
            Kind::Directory(_) => {
                self.io.wait(self.objects.put_multipart(object)).map(Parts::Directory)
            }
            Kind::Bucket(bucket) => {
                let id = self.io.wait(bucket.create_multipart(object))?;
                self.put(note, id.clone().into_bytes())?;
                Ok(Parts::Bucket {
                    object: object.clone(),
                    id,
                    sent: Vec::new(),
                    note: note.clone(),
                })
            }
        }
    }

    /// Sends the next part.
    pub(crate) fn part(&self, parts: &mut Parts, bytes: Vec<u8>) -> Result<(), Failure> {
        let payload = PutPayload::from(bytes);
        match (parts, &self.kind) {
            (Parts::Bucket { object, id, sent, .. }, Kind::Bucket(bucket)) => {
                let part = self.io.wait(bucket.put_part(object, id, sent.len(), payload))?;
                sent.push(part);
                Ok(())
            }
            (Parts::Directory(upload), _) => {
                self.check_directory()?;
                let part = upload.put_part(payload);
                self.io.wait(part)
            }
            (Parts::Bucket { .. }, Kind::Directory(_)) => unreachable!("this store began it"),
        }
    }

    /// Turns the parts into the object.
    pub(crate) fn complete(&self, parts: &mut Parts) -> Result<(), Failure> {
        match (parts, &self.kind) {
            (Parts::Bucket { object, id, sent, note }, Kind::Bucket(bucket)) => {
                self.io.wait(bucket.complete_multipart(object, id, sent.clone()))?;
                // If this fails, the next leader removes the note.
                let _ = self.io.wait(self.objects.delete(note));
                Ok(())
            }
            (Parts::Directory(upload), _) => {
                self.check_directory()?;
                self.io.wait(upload.complete()).map(|_| ())
            }
            (Parts::Bucket { .. }, Kind::Directory(_)) => unreachable!("this store began it"),
        }
    }

    /// Aborts the upload. If the destination can't be reached, a later leader does it.
    pub(crate) fn abort(&self, mut parts: Parts) {
        let _ = match (&mut parts, &self.kind) {
            (Parts::Bucket { object, id, note, .. }, Kind::Bucket(bucket)) => {
                self.abort_upload(bucket, object, id, note)
            }
            (Parts::Directory(upload), _) => self.io.wait(upload.abort()),
            (Parts::Bucket { .. }, Kind::Directory(_)) => unreachable!("this store began it"),
        };
    }

    fn abort_upload(
        &self,
        bucket: &AmazonS3,
        object: &Path,
        id: &MultipartId,
        note: &Path,
    ) -> Result<(), Failure> {
        self.io.wait(ignore_not_found(bucket.abort_multipart(object, id)))?;
        self.io.wait(ignore_not_found(self.objects.delete(note)))
    }

    /// Aborts the unfinished uploads of earlier leaders and returns their number. If an earlier
    /// leader is still sending, its upload fails, and it notices that it no longer leads.
    pub(crate) fn clear_leftovers(&self, keys: &Keys) -> Result<u64, Failure> {
        self.check_directory()?;
        match &self.kind {
            Kind::Directory(path) => Ok(clear_directory(path, &keys.blobs())),
            Kind::Bucket(bucket) => {
                let folder = keys.uploads();
                let mut notes = self.objects.list(Some(&folder));
                let mut cleared = 0;
                while let Some(note) = self.io.wait(async { notes.next().await.transpose() })? {
                    let Some(object) =
                        keys.noted_object(&note.location).filter(|_| note.size <= NOTE_BYTES_MAX)
                    else {
                        continue;
                    };
                    let read = async { self.objects.get(&note.location).await?.bytes().await };
                    let id = String::from_utf8_lossy(&self.io.wait(read)?).into_owned();
                    self.abort_upload(bucket, &object, &id, &note.location)?;
                    cleared += 1;
                }
                Ok(cleared)
            }
        }
    }
}

async fn ignore_not_found(
    work: impl std::future::Future<Output = object_store::Result<()>>,
) -> object_store::Result<()> {
    match work.await {
        Err(Error::NotFound { .. }) => Ok(()),
        other => other,
    }
}

/// Removes unfinished files, which `object_store` calls `NAME#N`. A file that can't be removed does
/// no harm.
fn clear_directory(root: &std::path::Path, blobs: &Path) -> u64 {
    let folder = blobs.parts().fold(root.to_owned(), |folder, part| folder.join(part.as_ref()));
    let Ok(entries) = std::fs::read_dir(folder) else { return 0 };
    let half = |name: &str| {
        let number = name.split_once('#').map(|(_, number)| number);
        number.is_some_and(|it| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let leftovers = entries.flatten().filter(|entry| entry.file_name().to_str().is_some_and(half));
    leftovers.filter(|entry| std::fs::remove_file(entry.path()).is_ok()).count() as u64
}

pub(crate) fn part_retries() -> RetryConfig {
    let backoff = BackoffConfig {
        init_backoff: Duration::from_millis(BACKOFF.first_ms),
        ..BackoffConfig::default()
    };
    // The time ends the retries.
    let max_retries = (PART_RETRY_MS / BACKOFF.first_ms) as usize;
    RetryConfig { backoff, max_retries, retry_timeout: Duration::from_millis(PART_RETRY_MS) }
}

pub(crate) fn bucket_builder(bucket: &str, reach: &S3Settings) -> AmazonS3Builder {
    static PROVIDER: Once = Once::new();
    PROVIDER.call_once(|| {
        // Fails if a provider is already installed.
        #[expect(deprecated, reason = "Cargo.toml says why we use ring")]
        let _ = rustls::crypto::ring::default_provider().install_default();
    });
    let ms = |ms: u64| format!("{ms}ms");
    let client = |key| AmazonS3ConfigKey::Client(key);
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        // Some stores lack DeleteObjects, and the mirror deletes one object at a time.
        .with_disable_bulk_delete(true)
        .with_config(client(ClientConfigKey::Timeout), ms(REQUEST_MS))
        .with_config(client(ClientConfigKey::ConnectTimeout), ms(CONNECT_MS))
        .with_config(client(ClientConfigKey::PoolIdleTimeout), ms(CONNECTION_IDLE_MS))
        .with_retry(RetryConfig {
            backoff: BackoffConfig::default(),
            max_retries: REQUEST_RETRIES,
            retry_timeout: Duration::from_millis(REQUEST_RETRY_MS),
        });
    if let Some(endpoint) = &reach.endpoint {
        // `S3Endpoint` takes precedence over `Endpoint`.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    if let Some(credential) = &reach.credential {
        builder = builder
            .with_access_key_id(&credential.key_id)
            .with_secret_access_key(&credential.secret_key);
    }
    if let Some(region) = &reach.region {
        builder = builder.with_region(region);
    }
    builder = builder.with_config(client(ClientConfigKey::AllowHttp), reach.plain.to_string());
    if reach.plain {
        // Without TLS no certificate is checked, so the machine needs no certificate authorities.
        builder = builder.with_config(client(ClientConfigKey::NoSystemCertificates), "true");
    }
    builder
}
