//! Runs the transfers of trees for a person who waits.

use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use raftgrid_client::Client;
use raftgrid_proto::v1::{ArtifactInfo, StatArtifactRequest};
use raftgrid_rpc::methods::STAT_ARTIFACT;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Output, Progress};
use raftgrid_trees::{Link, OpenTree, Pace, Priority, Reader, TransferError, Transfers, Unpaced};

static TRANSFERS: LazyLock<Transfers> = LazyLock::new(Transfers::default);

pub(super) fn link<'a>(client: &'a Client, pace: &'a dyn Pace) -> Link<'a> {
    Link { transfers: &TRANSFERS, store: client, priority: Priority::Restore, pace }
}

/// Shows the progress of `work`, which moves `total_bytes`.
pub(super) fn with_progress<T>(
    what: &str,
    total_bytes: u64,
    output: Output,
    work: impl FnOnce(&dyn Pace) -> T,
) -> T {
    let progress = Progress::bytes(what, output);
    let done_bytes = AtomicU64::new(0);
    let result = work(&|bytes: u64| {
        progress.set(done_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes, total_bytes);
        Ok(())
    });
    progress.finish();
    result
}

/// Returns `None` if the artifact doesn't exist.
pub(super) fn stat(client: &Client, artifact: &str) -> Result<Option<ArtifactInfo>> {
    let request = StatArtifactRequest { artifact: artifact.to_owned(), ..Default::default() };
    let mut answer = client.call(&STAT_ARTIFACT, &request, client.config().timeout)?;
    Ok(answer.get_found().then(|| answer.take_artifact()))
}

/// A folder that is stored as a tar file needs its size in `scratch`.
pub(super) fn open(client: &Client, info: &ArtifactInfo, scratch: &Path) -> Result<OpenTree> {
    Reader { link: link(client, &Unpaced) }.open(info, scratch).map_err(failure)
}

pub(super) fn failure(error: TransferError) -> Failure {
    let hint = match error {
        TransferError::Unavailable(_) => "gridctl cluster status, and the same command again",
        TransferError::Full(_) => "the same command when the cluster has room",
        TransferError::Denied(_) => "gridctl whoami, or gridctl group ls",
        TransferError::Damaged(_) => "gridctl cluster doctor",
        TransferError::File { .. } | TransferError::NotFound(_) | TransferError::Cancelled => {
            "the same command again, which continues"
        }
        TransferError::StaleLease(_) | TransferError::Invalid(_) | TransferError::Tree(_) => "",
    };
    Failure::new(error.to_string(), hint)
}
