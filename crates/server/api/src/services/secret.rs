//! SecretService, and the method of NodeService through which workers get the values.

use std::sync::Arc;

use grpcio::RpcStatusCode;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::SECRET_BYTES_MAX;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods;
use raftgrid_rpc::secrets_key::SecretsKey;
use raftgrid_rpc::status::{failure, status};
use raftgrid_state_machine::views;

use crate::calls::{propose, read};
use crate::context::Context;
use crate::failure::{Answer, Failure, busy, invalid, not_found};
use crate::serving::router::Router;
use crate::shared::Core;
use crate::validation::validate;

pub(crate) fn register(router: Router) -> Router {
    router
        .unary(&methods::PUT_SECRET, put)
        .unary(&methods::LIST_SECRETS, list)
        .unary(&methods::DELETE_SECRET, delete)
        .unary(&methods::GET_SECRETS, get_for_attempt)
}

fn refusal(why: String) -> Failure {
    Failure::Status(status(RpcStatusCode::FAILED_PRECONDITION, why))
}

fn key(core: &Core) -> Answer<&SecretsKey> {
    let why = || {
        format!(
            "replica {} has no key for secrets; give all replicas one --secrets-key-file",
            core.node_id
        )
    };
    core.secrets_key.as_ref().ok_or_else(|| refusal(why()))
}

async fn put(
    core: Arc<Core>,
    context: Context,
    request: PutSecretRequest,
) -> Answer<PutSecretResponse> {
    validate::optional_name("request_id", &request.request_id)?;
    validate::size("value", request.value.len(), SECRET_BYTES_MAX)?;
    if request.value.is_empty() || request.value.contains('\0') {
        return Err(invalid("value", "must not be empty, or have a zero byte"));
    }
    let ciphertext =
        key(&core)?.encrypt(group_of(&context.caller.principal), &request.name, &request.value);
    let ciphertext = ciphertext.ok_or_else(|| busy("the system has no random numbers"))?;
    let put = PutSecret { name: request.name, ciphertext, ..PutSecret::default() };
    propose(&core, &context, &request.request_id, Command_oneof_kind::put_secret(put)).await?;
    Ok(PutSecretResponse::new())
}

async fn list(
    core: Arc<Core>,
    context: Context,
    _: ListSecretsRequest,
) -> Answer<ListSecretsResponse> {
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let secrets = views::list_secrets(&*view.rows, group_of(&context.caller.principal))?;
    Ok(ListSecretsResponse { secrets: secrets.into(), ..ListSecretsResponse::default() })
}

async fn delete(
    core: Arc<Core>,
    context: Context,
    request: DeleteSecretRequest,
) -> Answer<DeleteSecretResponse> {
    validate::optional_name("request_id", &request.request_id)?;
    let delete = DeleteSecret { name: request.name, ..DeleteSecret::default() };
    propose(&core, &context, &request.request_id, Command_oneof_kind::delete_secret(delete))
        .await?;
    Ok(DeleteSecretResponse::new())
}

/// Access control has checked that the caller is the node of this attempt.
async fn get_for_attempt(
    core: Arc<Core>,
    _: Context,
    request: GetSecretsRequest,
) -> Answer<GetSecretsResponse> {
    let rows = read(&core, Consistency::LINEARIZABLE).await?.rows;
    let row = views::task_row(&*rows, &request.task_id)?;
    let Some(row) = row.filter(|row| row.open_epoch != 0 && row.open_epoch == request.lease_epoch)
    else {
        let why =
            format!("task {} has no lease with epoch {}", request.task_id, request.lease_epoch);
        let stale =
            failure(RpcStatusCode::FAILED_PRECONDITION, FailureReason::REASON_STALE_LEASE, why);
        return Err(Failure::Status(stale));
    };
    let group = group_of(&row.get_task().principal);
    let mut response = GetSecretsResponse::new();
    for name in &row.get_task().get_spec().secrets {
        let ciphertext = views::secret_ciphertext(&*rows, group, name)?
            .ok_or_else(|| not_found("secret", name))?;
        let other_key = || {
            refusal(format!("replica {} has another key than secret {name} needs", core.node_id))
        };
        let value = key(&core)?.decrypt(group, name, ciphertext).ok_or_else(other_key)?;
        response.secrets.push(Label { key: name.clone(), value, ..Label::default() });
    }
    Ok(response)
}

/// Refuses a submission with a secret that doesn't exist. A task that misses one later waits for
/// it.
pub(crate) async fn check_exist(
    core: &Core,
    context: &Context,
    specs: Vec<&TaskSpec>,
) -> Answer<()> {
    let names: std::collections::BTreeSet<&String> =
        specs.into_iter().flat_map(|spec| &spec.secrets).collect();
    if names.is_empty() {
        return Ok(());
    }
    let rows = read(core, Consistency::LINEARIZABLE).await?.rows;
    for name in names {
        let found = views::secret_ciphertext(&*rows, group_of(&context.caller.principal), name)?;
        found.ok_or_else(|| not_found("secret", name))?;
    }
    Ok(())
}
