//! `gridctl kv import`: sets the keys of a snapshot. docs/reference/etcd-api.md describes the
//! format.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use protobuf::CodedInputStream;
use raftgrid_client::Client;
use raftgrid_os::digest::Hasher;
use raftgrid_proto::KV_SNAPSHOT_MAGIC;
use raftgrid_proto::etcd::{KeyValue, PutRequest, TxnRequest};
use raftgrid_proto::limits::{ETCD_VALUES_BYTES_MAX, KV_INLINE_BYTES_MAX};
use raftgrid_rpc::methods::ETCD_TXN;
use raftgrid_state_machine::limits::KV_OPERATIONS_MAX;
use raftgrid_terminal::failure::{Failure, Result};
use serde_json::json;

use crate::context::Context;
use crate::limits::IMPORT_CALL_TIMEOUT;

/// A snapshot ends with the SHA-256 of all bytes before it.
const DIGEST_BYTES: u64 = 32;

pub(crate) fn run(context: &Context, client: &Client, path: &Path) -> Result<()> {
    let unreadable = |error: io::Error| {
        let cause = format!("failed to read {}: {error}", path.display());
        Failure::new(cause, "a file that etcdctl snapshot save has saved from raftgrid")
    };
    let mut file = BufReader::new(open_verified(path).map_err(unreadable)?);
    let mut input = CodedInputStream::from_buffered_reader(&mut file);
    let mut txn = TxnRequest::new();
    let mut txn_bytes = 0;
    let mut imported = 0_u64;
    let mut leased = 0_u64;
    loop {
        let KeyValue { key, value, lease, .. } =
            input.read_message().map_err(|error| unreadable(error.into()))?;
        let bytes = key.len() + value.len();
        if key.is_empty()
            || txn.success.len() == KV_OPERATIONS_MAX
            || txn_bytes + bytes > KV_INLINE_BYTES_MAX
        {
            client.call(&ETCD_TXN, &std::mem::take(&mut txn), IMPORT_CALL_TIMEOUT)?;
            txn_bytes = 0;
        }
        if key.is_empty() {
            break;
        }
        // Without its lease, the key of a lock would stay forever.
        if lease != 0 {
            leased += 1;
            continue;
        }
        imported += 1;
        if value.len() > ETCD_VALUES_BYTES_MAX {
            // It came through KvService, so its key is text.
            client.kv_put(&String::from_utf8_lossy(&key), &value, "")?;
        } else {
            txn.success.push_default().set_request_put(PutRequest {
                key,
                value,
                ..PutRequest::default()
            });
            txn_bytes += bytes;
        }
    }
    let sentence = format!("imported {imported} keys, and left out {leased} that had a lease");
    context.output.done(sentence, &json!({"imported": imported, "left_out": leased}));
    Ok(())
}

/// Checks the format and the SHA-256. Returns the file at its first key.
fn open_verified(path: &Path) -> io::Result<File> {
    let mut file = File::open(path)?;
    let mut magic = Vec::new();
    (&file).take(KV_SNAPSHOT_MAGIC.len() as u64).read_to_end(&mut magic)?;
    if magic != KV_SNAPSHOT_MAGIC {
        return Err(io::Error::other("it is not a snapshot of raftgrid's keys"));
    }
    file.rewind()?;
    let mut hash = Hasher::sha256();
    let mut saved = Vec::new();
    io::copy(&mut (&file).take(file.metadata()?.len().saturating_sub(DIGEST_BYTES)), &mut hash)?;
    file.read_to_end(&mut saved)?;
    if hash.digest()[..] != saved {
        return Err(io::Error::other("it is corrupt or incomplete"));
    }
    file.seek(SeekFrom::Start(magic.len() as u64))?;
    Ok(file)
}
