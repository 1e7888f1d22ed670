//! KvTxn: the command for all writes of keys, a transaction as in the etcd API.
//!
//! All comparisons see the state before the transaction. Then the operations run in order, and each
//! sees what the earlier ones changed. All changes share a revision.

use std::cmp::Ordering;

use raftgrid_proto::etcd::{
    Compare, Compare_CompareResult as Wanted, Compare_CompareTarget as Target,
    Compare_oneof_target_union as Operand, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    RequestOp_oneof_request as Operation, ResponseHeader, ResponseOp,
    ResponseOp_oneof_response as Response, TxnRequest, TxnResponse,
};
use raftgrid_proto::limits::KV_INLINE_BYTES_MAX;
use raftgrid_proto::v1::{
    CommandReply, KvRefusal, KvRow, KvStoredValue, KvTxn, KvTxnReply, KvValueRef, KvWriter, Outcome,
};

use super::txn_check::check_kv_txn;
use super::writes;
use crate::commands::access::groups;
use crate::error::{Fault, Handled};
use crate::limits::{
    KV_BYTES_MAX, KV_BYTES_PER_COMMAND, KV_DELETED_BYTES_MAX, KV_REPLY_BYTES_MAX,
    KV_ROWS_PER_COMMAND,
};
use crate::machine::Machine;
use crate::next_version::key_bytes_max;
use crate::read;
use crate::reply::{invalid, refuse};
use crate::rows::Rows;
use crate::tables::KvTable;
use crate::text_limits::{check_bytes, encode, sha256};
use crate::views::{KvBudget, KvRangeError, key_value, kv_each, kv_range};

/// Runs the transaction. The reply has its revision, and the response if it says more than that.
pub(crate) fn transact(machine: &mut Machine<'_>, command: &KvTxn) -> Handled {
    let request = command.get_request();
    check_kv_txn(request).map_err(|why| invalid("request", why))?;
    if let Some(writer) = command.writer.as_ref() {
        writes::check_writer(machine, writer, &written_keys(request))?;
    }
    let state = read::kv_state(&machine.rows)?;
    if state.bytes > KV_BYTES_MAX && has_puts(request) {
        return Err(refused(
            KvRefusal::KV_NO_SPACE,
            "the space for keys is used up; delete some, and compact the history",
        ));
    }
    let mut budget = KvBudget { rows: KV_ROWS_PER_COMMAND, bytes: KV_BYTES_PER_COMMAND };
    let branch = Branch::choose(&machine.rows, request, &mut budget)?;
    let mut run = Run {
        machine,
        values: &command.values,
        writer: command.get_writer(),
        refs: Vec::new(),
        next_kv: 0,
        bytes: 0,
        deleted_bytes: 0,
        budget,
        revision: state.revision,
    };
    let response = run.branch(request, &branch, 0)?;
    let revision = run.header().revision as u64;
    let Run { machine, refs, .. } = run;
    let mut reply = CommandReply { number: revision, ..machine.ok() };
    if !is_plain_put(&response) {
        let mut full = KvTxnReply { values: refs.into(), ..KvTxnReply::default() };
        full.set_response(response);
        reply.data = encode(&full);
    }
    Ok(reply)
}

pub(crate) fn refused(refusal: KvRefusal, why: impl Into<String>) -> Fault {
    let outcome = match refusal {
        KvRefusal::KV_LEASE_NOT_FOUND | KvRefusal::KV_KEY_NOT_FOUND => Outcome::NOT_FOUND,
        KvRefusal::KV_LEASE_EXISTS => Outcome::ALREADY_EXISTS,
        KvRefusal::KV_NO_SPACE => Outcome::EXHAUSTED,
        KvRefusal::KV_OTHER
        | KvRefusal::KV_COMPACTED
        | KvRefusal::KV_FUTURE_REVISION
        | KvRefusal::KV_TOO_LARGE => Outcome::PRECONDITION,
    };
    match refuse(outcome, why) {
        Fault::Refused(reply) => Fault::refused(CommandReply { kv_refusal: refusal, ..*reply }),
        stop => stop,
    }
}

/// Whether the response is that of a single put without `prev_kv`. Then the revision says
/// everything.
fn is_plain_put(response: &TxnResponse) -> bool {
    let [only] = response.get_responses() else { return false };
    response.succeeded
        && matches!(&only.response, Some(Response::response_put(put)) if put.prev_kv.is_none())
}

/// Whether the transaction has a put, so that it may need space.
pub fn has_puts(request: &TxnRequest) -> bool {
    let put = |operation: &RequestOp| match &operation.request {
        Some(Operation::request_put(_)) => true,
        Some(Operation::request_txn(inner)) => has_puts(inner),
        // Deletions make space.
        Some(Operation::request_range(_) | Operation::request_delete_range(_)) | None => false,
    };
    request.success.iter().chain(request.failure.iter()).any(put)
}

/// The keys of the puts and deletions in all branches. Of a range, it returns the first key.
pub(crate) fn written_keys(request: &TxnRequest) -> Vec<&[u8]> {
    let mut keys = Vec::new();
    for operation in request.success.iter().chain(request.failure.iter()) {
        match &operation.request {
            Some(Operation::request_put(put)) => keys.push(put.key.as_slice()),
            Some(Operation::request_delete_range(delete)) => keys.push(delete.key.as_slice()),
            Some(Operation::request_txn(inner)) => keys.extend(written_keys(inner)),
            Some(Operation::request_range(_)) | None => {}
        }
    }
    keys
}

/// The number of puts in both branches of a transaction.
fn puts_in(request: &TxnRequest) -> usize {
    puts(&request.success) + puts(&request.failure)
}

fn puts(operations: &[RequestOp]) -> usize {
    let each = operations.iter().map(|operation| match &operation.request {
        Some(Operation::request_put(_)) => 1,
        Some(Operation::request_txn(inner)) => puts_in(inner),
        Some(Operation::request_range(_) | Operation::request_delete_range(_)) | None => 0,
    });
    each.sum()
}

/// The outcome of a transaction's comparisons.
struct Branch {
    succeeded: bool,
    /// The branches of the nested transactions, in order.
    inner: Vec<Branch>,
}

impl Branch {
    fn choose(rows: &dyn Rows, request: &TxnRequest, budget: &mut KvBudget) -> Result<Self, Fault> {
        let mut succeeded = true;
        for compare in &request.compare {
            succeeded |= raftgrid_base::mutant::on("last_compare_decides");
            succeeded = succeeded && holds(rows, compare, budget)?;
        }
        let mut inner = Vec::new();
        for operation in operations(request, succeeded) {
            if let Some(Operation::request_txn(request)) = &operation.request {
                inner.push(Self::choose(rows, request, budget)?);
            }
        }
        Ok(Self { succeeded, inner })
    }
}

fn operations(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    match succeeded {
        true => &request.success,
        false => &request.failure,
    }
}

/// Whether the comparison holds for all keys of its range. A key that doesn't exist has version 0,
/// but no value.
fn holds(rows: &dyn Rows, compare: &Compare, budget: &mut KvBudget) -> Result<bool, Fault> {
    let mut verdict = None;
    kv_each::<Fault>(rows, (&compare.key, &compare.range_end), budget, |row| {
        Ok(*verdict.insert(holds_for(rows, compare, &row)?))
    })?;
    match verdict {
        Some(verdict) => Ok(verdict),
        None => Ok(compare.target != Target::VALUE && holds_for(rows, compare, &KvRow::default())?),
    }
}

fn holds_for(rows: &dyn Rows, compare: &Compare, row: &KvRow) -> Result<bool, Fault> {
    // As in etcd, an operand for another target counts as 0.
    let order = match compare.target {
        Target::VERSION => (row.version as i64).cmp(&compare.get_version()),
        Target::CREATE => (row.created as i64).cmp(&compare.get_create_revision()),
        Target::MOD => (row.revision as i64).cmp(&compare.get_mod_revision()),
        Target::LEASE => row.lease.cmp(&compare.get_lease()),
        Target::VALUE => compare_value(rows, compare, row)?,
    };
    Ok(match compare.result {
        Wanted::EQUAL => order.is_eq(),
        Wanted::NOT_EQUAL => order.is_ne(),
        Wanted::GREATER => order.is_gt(),
        Wanted::LESS => order.is_lt(),
    })
}

/// Compares a value. Of an out-of-line value, only the digest is known here.
fn compare_value(rows: &dyn Rows, compare: &Compare, row: &KvRow) -> Result<Ordering, Fault> {
    let wanted: &[u8] = match &compare.target_union {
        Some(Operand::value(value)) => value,
        _ => &[],
    };
    if row.artifact_id == 0 {
        return Ok(row.value.as_slice().cmp(wanted));
    }
    if !matches!(compare.result, Wanted::EQUAL | Wanted::NOT_EQUAL) {
        let why = format!(
            "values of more than {KV_INLINE_BYTES_MAX} bytes can only be compared for equality"
        );
        return Err(refused(KvRefusal::KV_TOO_LARGE, why));
    }
    let digest =
        read::artifact(rows, row.artifact_id)?.map(|artifact| artifact.digest).unwrap_or_default();
    Ok(match digest == sha256(wanted) {
        true => Ordering::Equal,
        false => Ordering::Less,
    })
}

impl From<KvRangeError> for Fault {
    fn from(error: KvRangeError) -> Self {
        let refusal = match &error {
            KvRangeError::Compacted(_) => KvRefusal::KV_COMPACTED,
            KvRangeError::Future(_) => KvRefusal::KV_FUTURE_REVISION,
            KvRangeError::TooLarge => KvRefusal::KV_TOO_LARGE,
            KvRangeError::Rows(error) => return error.clone().into(),
        };
        refused(refusal, error.to_string())
    }
}

/// A running transaction.
struct Run<'a, 'm, 'r> {
    machine: &'a mut Machine<'m>,
    values: &'r [KvStoredValue],
    writer: &'r KvWriter,
    /// Out-of-line values in the response.
    refs: Vec<KvValueRef>,
    /// Number of the next key in the response.
    next_kv: u32,
    /// Bytes of the keys in the response.
    bytes: usize,
    deleted_bytes: usize,
    budget: KvBudget,
    /// Revision of the store before the transaction.
    revision: u64,
}

impl Run<'_, '_, '_> {
    /// Runs the chosen branch. `put` is the number of its transaction's first put.
    fn branch(
        &mut self,
        request: &TxnRequest,
        branch: &Branch,
        mut put: usize,
    ) -> Result<TxnResponse, Fault> {
        if !branch.succeeded {
            put += puts(&request.success);
        }
        let mut inner = branch.inner.iter();
        let mut responses = Vec::new();
        for operation in operations(request, branch.succeeded) {
            let response = match &operation.request {
                Some(Operation::request_range(range)) => {
                    Response::response_range(self.range(range)?)
                }
                Some(Operation::request_put(request)) => {
                    put += 1;
                    Response::response_put(self.put(request, put - 1)?)
                }
                Some(Operation::request_delete_range(delete)) => {
                    Response::response_delete_range(self.delete(delete)?)
                }
                Some(Operation::request_txn(request)) => {
                    let branch = inner.next().expect("each transaction in the branch was compared");
                    let response = self.branch(request, branch, put)?;
                    put += puts_in(request);
                    Response::response_txn(response)
                }
                None => continue,
            };
            responses.push(ResponseOp { response: Some(response), ..ResponseOp::default() });
        }
        let mut response = TxnResponse { succeeded: branch.succeeded, ..TxnResponse::default() };
        response.set_header(self.header());
        response.set_responses(responses.into());
        Ok(response)
    }

    fn header(&self) -> ResponseHeader {
        let revision = self.revision + u64::from(self.machine.kv_events > 0);
        ResponseHeader { revision: revision as i64, ..ResponseHeader::default() }
    }

    /// Adds a version to the response.
    fn returned(&mut self, row: KvRow) -> Result<KeyValue, Fault> {
        self.bytes += row.key.len() + row.value.len() + row.value_bytes as usize;
        if self.bytes > KV_REPLY_BYTES_MAX {
            let why = format!(
                "the transaction returns more than {KV_REPLY_BYTES_MAX} bytes; return less"
            );
            return Err(refused(KvRefusal::KV_TOO_LARGE, why));
        }
        if row.artifact_id != 0 {
            let kv = self.next_kv;
            let artifact_id = row.artifact_id;
            self.refs.push(KvValueRef { kv, artifact_id, ..KvValueRef::default() });
        }
        self.next_kv += 1;
        Ok(key_value(row))
    }

    fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, Fault> {
        // The revision of this transaction doesn't exist until it ends.
        if request.revision > self.revision as i64 {
            return Err(KvRangeError::Future(self.revision).into());
        }
        let found = kv_range(&self.machine.rows, request, &mut self.budget)?;
        let mut response = RangeResponse {
            more: found.more,
            count: found.count as i64,
            ..RangeResponse::default()
        };
        for mut row in found.rows {
            if request.keys_only {
                row.value = Vec::new();
                row.artifact_id = 0;
                row.value_bytes = 0;
            }
            let kv = self.returned(row)?;
            response.mut_kvs().push(kv);
        }
        response.set_header(self.header());
        Ok(response)
    }

    fn put(&mut self, request: &PutRequest, number: usize) -> Result<PutResponse, Fault> {
        check_bytes("key", request.key.len(), key_bytes_max(self.machine.meta.cluster_version))?;
        let old = read::kv(&self.machine.rows, &request.key)?;
        if (request.ignore_value || request.ignore_lease) && old.is_none() {
            return Err(refused(
                KvRefusal::KV_KEY_NOT_FOUND,
                "the key doesn't exist, so nothing can be kept of it",
            ));
        }
        let mut row = KvRow { key: request.key.clone(), lease: request.lease, ..KvRow::default() };
        row.job_sequence = writes::owning_job(self.machine, old.as_ref(), self.writer)?;
        if let Some(old) = old.as_ref().filter(|_| request.ignore_lease) {
            row.lease = old.lease;
        }
        if row.lease != 0 && !request.ignore_lease {
            check_lease(self.machine, row.lease)?;
        }
        match old.as_ref().filter(|_| request.ignore_value) {
            Some(old) => {
                row.value = old.value.clone();
                row.artifact_id = old.artifact_id;
                row.value_bytes = old.value_bytes;
            }
            None => {
                check_bytes("value", request.value.len(), KV_INLINE_BYTES_MAX)?;
                row.value.clone_from(&request.value);
                if let Some(stored) = self.values.iter().find(|value| value.put as usize == number)
                {
                    if !request.value.is_empty() {
                        return Err(invalid(
                            "value",
                            "must be empty, because the value is an artifact",
                        ));
                    }
                    row.value_bytes = writes::commit_value(self.machine, &request.key, stored)?;
                    row.artifact_id = stored.artifact_id;
                }
            }
        }
        KvTable::put(self.machine, old.as_ref(), row)?;
        let mut response = PutResponse::new();
        if let Some(old) = old.filter(|_| request.prev_kv) {
            response.set_prev_kv(self.returned(old)?);
        }
        response.set_header(self.header());
        Ok(response)
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, Fault> {
        let mut found = Vec::new();
        kv_each::<Fault>(
            &self.machine.rows,
            (&request.key, &request.range_end),
            &mut self.budget,
            |row| {
                self.deleted_bytes += row.key.len() + row.value.len();
                if self.deleted_bytes > KV_DELETED_BYTES_MAX {
                    let why = format!(
                        "the request deletes more than {KV_DELETED_BYTES_MAX} bytes; delete the \
                         keys in parts"
                    );
                    return Err(refused(KvRefusal::KV_TOO_LARGE, why));
                }
                found.push(row);
                Ok(true)
            },
        )?;
        let mut response =
            DeleteRangeResponse { deleted: found.len() as i64, ..DeleteRangeResponse::default() };
        for row in found {
            KvTable::delete(self.machine, &row)?;
            if request.prev_kv {
                let kv = self.returned(row)?;
                response.mut_prev_kvs().push(kv);
            }
        }
        response.set_header(self.header());
        Ok(response)
    }
}

fn check_lease(machine: &Machine<'_>, lease: i64) -> Result<(), Fault> {
    match read::kv_lease(&machine.rows, lease)?.filter(|row| !row.ended) {
        Some(row) => {
            groups::check_reference(machine, "lease", &format!("{lease:x}"), &row.principal)
        }
        None => {
            Err(refused(KvRefusal::KV_LEASE_NOT_FOUND, format!("lease {lease:x} doesn't exist")))
        }
    }
}
