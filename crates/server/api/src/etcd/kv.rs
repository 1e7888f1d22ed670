//! The KV service without its ranges: puts, deletions, transactions and compactions.

use std::sync::Arc;

use grpcio::RpcStatusCode;
use protobuf::{Message, SingularPtrField};
use raftgrid_proto::etcd::*;
use raftgrid_proto::limits::{ETCD_VALUES_BYTES_MAX, KV_INLINE_BYTES_MAX};
use raftgrid_proto::v1::{
    Command_oneof_kind, CommandReply, KvCompact, KvRow, KvStoredValue, KvTxn, KvTxnReply,
    KvValueRef, Outcome,
};
use raftgrid_rpc::methods;
use raftgrid_rpc::status::status;
use raftgrid_state_machine::{InvalidTxn, check_kv_txn, views};

use super::answers::*;
use super::calls::{Waiting, local_revision, propose, view, when_free};
use crate::calls::read_at;
use crate::context::Context;
use crate::failure::{Answer, Failure};
use crate::limits;
use crate::serving::router::Router;
use crate::shared::Core;
use crate::transfers::values;

pub(super) fn register(router: Router) -> Router {
    router
        .etcd(&methods::ETCD_PUT, put)
        .etcd(&methods::ETCD_DELETE_RANGE, delete_range)
        .etcd(&methods::ETCD_TXN, txn)
        .etcd(&methods::ETCD_COMPACT, compact)
}

fn invalid(why: InvalidTxn) -> Failure {
    refuse(match why {
        InvalidTxn::EmptyKey => EMPTY_KEY,
        InvalidTxn::EmptyOperation => KEY_NOT_FOUND,
        InvalidTxn::ValueGiven => VALUE_PROVIDED,
        InvalidTxn::LeaseGiven => LEASE_PROVIDED,
        InvalidTxn::TooManyOperations => TOO_MANY_OPERATIONS,
        InvalidTxn::ChangedTwice => DUPLICATE_KEY,
    })
}

pub(super) async fn put(
    core: Arc<Core>,
    context: Context,
    request: PutRequest,
) -> Answer<PutResponse> {
    let returns = request.prev_kv;
    let (revision, response) =
        write(&core, &context, RequestOp_oneof_request::request_put(request)).await?;
    let mut put = match response {
        Some(ResponseOp_oneof_response::response_put(put)) if returns => put,
        _ => PutResponse::new(),
    };
    put.set_header(header(&core, revision));
    Ok(put)
}

pub(super) async fn delete_range(
    core: Arc<Core>,
    context: Context,
    request: DeleteRangeRequest,
) -> Answer<DeleteRangeResponse> {
    let (revision, response) =
        write(&core, &context, RequestOp_oneof_request::request_delete_range(request)).await?;
    let mut delete = match response {
        Some(ResponseOp_oneof_response::response_delete_range(delete)) => delete,
        _ => DeleteRangeResponse::new(),
    };
    delete.set_header(header(&core, revision));
    Ok(delete)
}

/// Runs one operation as a transaction. Returns its revision, and its response if it says more.
async fn write(
    core: &Arc<Core>,
    context: &Context,
    operation: RequestOp_oneof_request,
) -> Answer<(u64, Option<ResponseOp_oneof_response>)> {
    let operation = RequestOp { request: Some(operation), ..RequestOp::default() };
    let request = TxnRequest { success: vec![operation].into(), ..TxnRequest::default() };
    let (revision, response) = transact(core, context, request).await?;
    let only = response.and_then(|mut response| response.take_responses().pop());
    Ok((revision, only.and_then(|only| only.response)))
}

async fn txn(core: Arc<Core>, context: Context, request: TxnRequest) -> Answer<TxnResponse> {
    if is_read(&request) {
        return read_txn(&core, request).await;
    }
    let (revision, response) = transact(&core, &context, request).await?;
    let mut response = response.unwrap_or_else(|| {
        // The state machine says nothing about a single put, except its revision.
        let mut put = PutResponse::new();
        put.mut_header().revision = revision as i64;
        let only = ResponseOp {
            response: Some(ResponseOp_oneof_response::response_put(put)),
            ..ResponseOp::default()
        };
        TxnResponse { succeeded: true, responses: vec![only].into(), ..TxnResponse::default() }
    });
    response.set_header(header(&core, revision));
    Ok(response)
}

/// Whether the transaction only reads.
fn is_read(request: &TxnRequest) -> bool {
    let reads = |operation: &RequestOp| {
        matches!(operation.request, Some(RequestOp_oneof_request::request_range(_)))
    };
    request.success.iter().chain(request.failure.iter()).all(reads)
}

/// Whether a transaction has ranges, and all of them accept old data.
fn is_serializable(request: &TxnRequest) -> bool {
    let mut ranges = request
        .success
        .iter()
        .chain(request.failure.iter())
        .map(RequestOp::get_request_range)
        .peekable();
    ranges.peek().is_some() && ranges.all(|range| range.serializable)
}

/// Runs a transaction without writes on this replica's rows. The state machine has the same code.
async fn read_txn(core: &Arc<Core>, request: TxnRequest) -> Answer<TxnResponse> {
    check_kv_txn(&request).map_err(invalid)?;
    let view = view(core, is_serializable(&request)).await?;
    let reply = core
        .etcd
        .scans
        .run(move || raftgrid_state_machine::read_kv_txn(&*view.rows, request))
        .await?
        .map_err(|error| Failure::Status(status(RpcStatusCode::INTERNAL, error.to_string())))?;
    let reply = applied(reply)?;
    let mut response = with_values(core, &reply).await?.unwrap_or_default();
    let revision = reply.number;
    response.set_header(header(core, revision));
    Ok(response)
}

/// Proposes a transaction. Returns its revision, and the response unless it was a plain put.
pub(super) async fn transact(
    core: &Arc<Core>,
    context: &Context,
    mut request: TxnRequest,
) -> Answer<(u64, Option<TxnResponse>)> {
    check_kv_txn(&request).map_err(invalid)?;
    let stored = store_values(core, context, &mut request).await?;
    let artifacts: Vec<u64> = stored.iter().map(|value| value.artifact_id).collect();
    let txn = KvTxn {
        request: SingularPtrField::some(request),
        values: stored.into(),
        ..KvTxn::default()
    };
    let reply = propose(core, context, Command_oneof_kind::kv_txn(txn)).await?;
    if reply.outcome != Outcome::OK {
        for artifact_id in artifacts {
            values::discard(core, artifact_id).await;
        }
    }
    let reply = applied(reply)?;
    // The transaction took effect, so an error must not say that it didn't.
    let response = with_values(core, &reply).await.map_err(|_| refuse(TIMED_OUT))?;
    Ok((reply.number, response))
}

/// Stores the largest values as artifacts, until the others fit into the log. The state machine
/// numbers the puts in the same order.
async fn store_values(
    core: &Arc<Core>,
    context: &Context,
    request: &mut TxnRequest,
) -> Answer<Vec<KvStoredValue>> {
    let mut bytes = request.compute_size() as usize;
    if bytes <= KV_INLINE_BYTES_MAX {
        return Ok(Vec::new());
    }
    let mut puts = Vec::new();
    collect_puts(request, &mut puts);
    let value_bytes: usize = puts.iter().map(|put| put.value.len()).sum();
    if value_bytes > ETCD_VALUES_BYTES_MAX || bytes - value_bytes > limits::KV_TXN_INLINE_BYTES_MAX
    {
        return Err(refuse(REQUEST_TOO_LARGE));
    }
    let mut puts: Vec<_> = puts.into_iter().zip(0..).collect();
    puts.sort_by_key(|(put, _)| std::cmp::Reverse(put.value.len()));
    let mut stored = Vec::new();
    for (put, number) in puts {
        if put.value.len() <= KV_INLINE_BYTES_MAX && bytes <= limits::KV_TXN_INLINE_BYTES_MAX {
            break;
        }
        bytes -= put.value.len();
        let value = values::store_out_of_line(core, context, put.take_value()).await?;
        stored.push(KvStoredValue { put: number, ..value });
    }
    Ok(stored)
}

fn collect_puts<'a>(request: &'a mut TxnRequest, puts: &mut Vec<&'a mut PutRequest>) {
    for operation in request.success.iter_mut().chain(request.failure.iter_mut()) {
        match &mut operation.request {
            Some(RequestOp_oneof_request::request_put(put)) => puts.push(put),
            Some(RequestOp_oneof_request::request_txn(inner)) => collect_puts(inner, puts),
            Some(
                RequestOp_oneof_request::request_range(_)
                | RequestOp_oneof_request::request_delete_range(_),
            )
            | None => {}
        }
    }
}

/// Decodes the response of a transaction and reads its out-of-line values. Returns `None` for a
/// plain put.
async fn with_values(core: &Arc<Core>, reply: &CommandReply) -> Answer<Option<TxnResponse>> {
    if reply.data.is_empty() {
        return Ok(None);
    }
    let mut decoded = KvTxnReply::parse_from_bytes(&reply.data)
        .map_err(|error| Failure::Status(status(RpcStatusCode::INTERNAL, error.to_string())))?;
    let mut response = decoded.take_response();
    if !decoded.values.is_empty() {
        // This replica may not know the values yet.
        read_at(core, reply.position).await?;
        let mut kvs = Vec::new();
        collect_kvs(&mut response, &mut kvs);
        for KvValueRef { kv, artifact_id, .. } in decoded.take_values().into_vec() {
            if let Some(kv) = kvs.get_mut(kv as usize) {
                kv.value = fetch(core, artifact_id).await?;
            }
        }
    }
    Ok(Some(response))
}

/// All keys of a response, in the order in which the state machine numbers them.
fn collect_kvs<'a>(response: &'a mut TxnResponse, kvs: &mut Vec<&'a mut KeyValue>) {
    for answer in response.responses.iter_mut() {
        match &mut answer.response {
            Some(ResponseOp_oneof_response::response_range(range)) => {
                kvs.extend(range.kvs.iter_mut())
            }
            Some(ResponseOp_oneof_response::response_put(put)) => kvs.extend(put.prev_kv.as_mut()),
            Some(ResponseOp_oneof_response::response_delete_range(delete)) => {
                kvs.extend(delete.prev_kvs.iter_mut())
            }
            Some(ResponseOp_oneof_response::response_txn(inner)) => collect_kvs(inner, kvs),
            None => {}
        }
    }
}

async fn compact(
    core: Arc<Core>,
    context: Context,
    request: CompactionRequest,
) -> Answer<CompactionResponse> {
    let revision = u64::try_from(request.revision).unwrap_or_default();
    let kind = Command_oneof_kind::kv_compact(KvCompact { revision, ..KvCompact::default() });
    applied(propose(&core, &context, kind).await?)?;
    Ok(CompactionResponse {
        header: Some(header(&core, local_revision(&core).await?)).into(),
        ..Default::default()
    })
}

/// Returns a version as etcd's clients know it, with its out-of-line value.
pub(super) async fn complete(core: &Arc<Core>, mut row: KvRow) -> Answer<KeyValue> {
    if row.artifact_id != 0 {
        row.value = fetch(core, row.artifact_id).await?;
    }
    Ok(views::key_value(row))
}

async fn fetch(core: &Arc<Core>, artifact_id: u64) -> Answer<Vec<u8>> {
    when_free(core, Waiting::SMALL, || values::fetch(core, artifact_id)).await
}
