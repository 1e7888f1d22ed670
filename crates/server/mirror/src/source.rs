//! The interface through which the mirror reads artifacts.

use raftgrid_base::BoxError;

/// A committed artifact, as described by its row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Artifact {
    /// Id of the artifact. Later artifacts have higher ids.
    pub artifact_id: u64,
    /// Name; may be empty.
    pub name: String,
    /// bundle, checkpoint, file, gradient, model, state, or a kind that a user chose.
    pub kind: String,
    /// Job that it belongs to; may be empty.
    pub job_id: String,
    /// Version of the job's model, if it is one.
    pub model_version: Option<u64>,
    /// Without a digest, it may differ from the size of the body.
    pub total_bytes: u64,
    /// SHA-256 of the content. `None`: its row has none, so the mirror computes it.
    pub digest: Option<[u8; 32]>,
}

/// State of an artifact, according to its row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArtifactStatus {
    /// Available until it is deleted.
    Committed(Artifact),
    /// Its upload hasn't finished.
    Begun,
    /// Deleted or being deleted.
    Gone,
}

/// The artifacts of one replica. The methods may block; the mirror calls them on its own thread.
pub trait Source: Send + 'static {
    /// Whether this replica leads. Only the leader mirrors.
    fn leads(&self) -> bool;
    /// Returns at most `most` rows with ids from `from` on, in the order of their ids.
    /// `model_version` may be missing. Fails if they can't be read.
    fn rows(&self, from: u64, most: usize) -> Result<Vec<(u64, ArtifactStatus)>, BoxError>;
    /// Returns one row, with its `model_version`.
    fn row(&self, artifact_id: u64) -> Result<ArtifactStatus, BoxError>;
    /// Opens a committed artifact. Fails if it can't be read now.
    fn open(&self, artifact_id: u64) -> Result<Box<dyn Body>, BoxError>;
}

/// The content of an artifact.
pub trait Body {
    fn total_bytes(&self) -> u64;

    /// Fills `buffer` with verified bytes from `offset` on. Returns fewer bytes only at the end or
    /// after a part of the buffer.
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, BoxError>;
}
