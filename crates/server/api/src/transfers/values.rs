//! Out-of-line values of keys: values that are too large for the log are stored as artifacts.
//!
//! Storing one takes three round trips, one after another: the artifact is announced to the voters,
//! the fragments are sent and confirmed, and one command commits the artifact and sets the key. A
//! replica that doesn't lead sends both commands through the leader.

use raftgrid_proto::limits::{KV_INLINE_BYTES_MAX, KV_VALUE_BYTES_MAX};
use std::sync::Arc;

use grpcio::RpcStatusCode;
use raftgrid_proto::v1::{Consistency, KvRow, KvStoredValue};
use raftgrid_replica::ports::{CallError, Purpose, ReadView, Uploaded};
use raftgrid_state_machine::{KvWrite, views as rows};

use crate::calls::read;
use crate::context::Context;
use crate::failure::{Answer, Failure};
use crate::limits;
use crate::shared::Core;
use crate::validation::validate;

/// Moves the value of a write out of line if it is too large for the log. `field` names it in
/// errors.
pub(crate) async fn store(
    core: &Arc<Core>,
    context: &Context,
    field: &str,
    write: &mut KvWrite,
) -> Answer<()> {
    if let Some(value) = write.value.as_mut().filter(|value| value.len() > KV_INLINE_BYTES_MAX) {
        validate::data_size(field, value.len(), KV_VALUE_BYTES_MAX)?;
        write.stored = Some(store_out_of_line(core, context, std::mem::take(value)).await?);
    }
    Ok(())
}

/// Stores a value as an artifact, whatever its size is. It is durable when this returns.
pub(crate) async fn store_out_of_line(
    core: &Arc<Core>,
    context: &Context,
    value: Vec<u8>,
) -> Answer<KvStoredValue> {
    let _permit = core.uploads.admit()?;
    let bytes = core.ports.bytes.clone();
    let caller = context.caller.clone();
    let total = value.len() as u64;
    let (sender, stored) = futures::channel::oneshot::channel();
    core.data_pool
        .run(move || {
            let mut upload = bytes.begin_upload(&caller, Purpose::Value, Some(total), None)?;
            upload.write(&value)?;
            upload.finish(
                None,
                Box::new(move |outcome| {
                    let _ = sender.send(outcome);
                }),
            );
            Ok::<(), CallError>(())
        })
        .await??;
    match stored.await.unwrap_or(Err(CallError::Unknown))? {
        Uploaded::Value { artifact_id, receipts, digest } => Ok(KvStoredValue {
            artifact_id,
            receipts: receipts.into(),
            digest: digest.to_vec(),
            ..KvStoredValue::default()
        }),
        Uploaded::Ack(_) | Uploaded::Artifact { .. } | Uploaded::Fragment { .. } => {
            Err(Failure::from(CallError::Internal(
                "the replica stored a value as something else".to_owned(),
            )))
        }
    }
}

/// Deletes an out-of-line value that its command didn't use. If the command got no reply, the
/// artifact expires.
pub(crate) async fn discard(core: &Arc<Core>, artifact_id: u64) {
    let bytes = core.ports.bytes.clone();
    // If this fails, the artifact expires as well.
    let _ = core.data_pool.run(move || bytes.discard_upload(artifact_id)).await;
}

/// Returns the value of a row, or `None` if the key was changed or deleted in between.
pub(crate) async fn read_value(core: &Arc<Core>, row: &mut KvRow) -> Answer<Option<Vec<u8>>> {
    if row.get_artifact_id() == 0 {
        return Ok(Some(std::mem::take(&mut row.value)));
    }
    match fetch(core, row.get_artifact_id()).await {
        Ok(value) => Ok(Some(value)),
        Err(busy) if busy.code() == RpcStatusCode::RESOURCE_EXHAUSTED => Err(busy),
        Err(failure) => {
            // The artifact is deleted with the value, so check whether the history still has it.
            let view = read(core, Consistency::LOCAL).await?;
            rows::kv_version(&*view.rows, row.get_key(), row.revision)?
                .map_or(Ok(None), |_| Err(failure))
        }
    }
}

/// Reads and verifies the artifact of an out-of-line value.
pub(crate) async fn fetch(core: &Arc<Core>, artifact_id: u64) -> Answer<Vec<u8>> {
    let _permit = core.downloads.admit()?;
    let bytes = core.ports.bytes.clone();
    let read = move || {
        let mut download = bytes.open_artifact(&artifact_id.to_string())?;
        let length = usize::try_from(download.total_bytes())
            .ok()
            .filter(|length| *length <= KV_VALUE_BYTES_MAX);
        let length = length.ok_or_else(|| {
            CallError::Internal(format!("artifact {artifact_id} is too large for a value"))
        })?;
        let mut value = vec![0; length];
        match download.read_at(0, &mut value)? {
            got if got == length => Ok(value),
            got => Err(CallError::Internal(format!(
                "artifact {artifact_id} ends at {got} instead of {length}"
            ))),
        }
    };
    Ok(core.data_pool.run(read).await??)
}

/// Returns a key's row with its value, and the view that contains it. Calls `next` for a new view
/// if the value is overwritten while it is read.
pub(crate) async fn read_key<F>(
    core: &Arc<Core>,
    key: &str,
    next: impl Fn() -> F,
) -> Answer<(ReadView, Option<KvRow>)>
where
    F: std::future::Future<Output = Answer<ReadView>>,
{
    for _ in 0..limits::VALUE_READS_MAX {
        let view = next().await?;
        let Some(mut row) = rows::kv(&*view.rows, key)? else { return Ok((view, None)) };
        if let Some(value) = read_value(core, &mut row).await? {
            row.value = value;
            return Ok((view, Some(row)));
        }
    }
    Err(Failure::from(CallError::Unavailable(format!(
        "the key {key} changes faster than it can be read"
    ))))
}

/// Returns a value as text for legacy clients. Returns "" for an out-of-line value, which would
/// otherwise be in the message twice.
pub(crate) fn as_text(row: &KvRow) -> String {
    match row.get_artifact_id() {
        0 => std::str::from_utf8(row.get_value()).unwrap_or_default().to_owned(),
        _ => String::new(),
    }
}
