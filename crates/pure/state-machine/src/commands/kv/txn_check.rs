//! Checks what a transaction of the etcd API asks for, without the state.

use std::collections::BTreeSet;

use raftgrid_proto::etcd::{RequestOp, RequestOp_oneof_request as Operation, TxnRequest};

use crate::limits::{KV_DEPTH_MAX, KV_OPERATIONS_MAX, KV_TREE_MAX};
use crate::views::bounds;

/// Why a transaction is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTxn {
    #[error("a key is empty")]
    EmptyKey,
    #[error("an operation is empty")]
    EmptyOperation,
    #[error("a put has a value, but must keep the old one")]
    ValueGiven,
    #[error("a put has a lease, but must keep the old one")]
    LeaseGiven,
    #[error("there are too many comparisons or operations, or transactions inside each other")]
    TooManyOperations,
    #[error("a key would be changed twice")]
    ChangedTwice,
}

/// Checks the transaction. The state machine runs only valid ones.
pub fn check_kv_txn(request: &TxnRequest) -> Result<(), InvalidTxn> {
    check(request, KV_OPERATIONS_MAX, KV_DEPTH_MAX, &mut 0)?;
    for branch in [&request.success, &request.failure] {
        // Most transactions are one put, which can't change a key twice.
        if branch.len() > 1 || branch.iter().any(RequestOp::has_request_txn) {
            changes(branch)?;
        }
    }
    Ok(())
}

/// `most` and `depth` limit this transaction. `all` counts what is in the whole one.
fn check(
    request: &TxnRequest,
    most: usize,
    depth: usize,
    all: &mut usize,
) -> Result<(), InvalidTxn> {
    let operations = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = most.checked_sub(operations).ok_or(InvalidTxn::TooManyOperations)?;
    *all += request.compare.len() + request.success.len() + request.failure.len();
    if depth == 0 || *all > KV_TREE_MAX {
        return Err(InvalidTxn::TooManyOperations);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(InvalidTxn::EmptyKey);
    }
    for operation in request.success.iter().chain(request.failure.iter()) {
        let key = match &operation.request {
            Some(Operation::request_range(range)) => &range.key,
            Some(Operation::request_delete_range(delete)) => &delete.key,
            Some(Operation::request_put(put)) if put.key.is_empty() => {
                return Err(InvalidTxn::EmptyKey);
            }
            Some(Operation::request_put(put)) => {
                if put.ignore_value && !put.value.is_empty() {
                    return Err(InvalidTxn::ValueGiven);
                }
                if put.ignore_lease && put.lease != 0 {
                    return Err(InvalidTxn::LeaseGiven);
                }
                &put.key
            }
            Some(Operation::request_txn(inner)) => {
                check(inner, left, depth - 1, all)?;
                continue;
            }
            None => return Err(InvalidTxn::EmptyOperation),
        };
        if key.is_empty() {
            return Err(InvalidTxn::EmptyKey);
        }
    }
    Ok(())
}

/// The first key of a range, and the first key after it. An empty end is the end of all keys.
type Range = (Vec<u8>, Vec<u8>);

fn covers((from, to): &Range, key: &[u8]) -> bool {
    from.as_slice() <= key && (to.is_empty() || key < to.as_slice())
}

/// What a list of operations may change.
#[derive(Default)]
struct Changes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deleted: Vec<Range>,
}

impl<'a> Changes<'a> {
    /// Adds what one operation may change. Fails if an earlier one may change the same key, unless
    /// both delete it.
    fn add(
        &mut self,
        puts: impl IntoIterator<Item = &'a [u8]>,
        deleted: Vec<Range>,
    ) -> Result<(), InvalidTxn> {
        if deleted.iter().any(|range| self.puts.iter().any(|key| covers(range, key))) {
            return Err(InvalidTxn::ChangedTwice);
        }
        for key in puts {
            if self.deleted.iter().any(|range| covers(range, key)) || !self.puts.insert(key) {
                return Err(InvalidTxn::ChangedTwice);
            }
        }
        self.deleted.extend(deleted);
        Ok(())
    }
}

/// Returns what the operations may change. Fails if one key could be changed twice.
fn changes(operations: &[RequestOp]) -> Result<Changes<'_>, InvalidTxn> {
    let mut all = Changes::default();
    for operation in operations {
        match &operation.request {
            Some(Operation::request_put(put)) => all.add([put.key.as_slice()], Vec::new())?,
            Some(Operation::request_delete_range(delete)) => {
                all.add([], vec![bounds(&delete.key, &delete.range_end)])?
            }
            Some(Operation::request_txn(request)) => {
                // Only one of the branches runs, so both may change the same key.
                let one = changes(&request.success)?;
                let other = changes(&request.failure)?;
                all.add(
                    one.puts.union(&other.puts).copied(),
                    [one.deleted, other.deleted].concat(),
                )?;
            }
            Some(Operation::request_range(_)) | None => {}
        }
    }
    Ok(all)
}
