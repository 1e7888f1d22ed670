//! AuthService: identities, tokens and the quotas of groups.

use std::sync::Arc;

use raftgrid_proto::limits::USAGE_DAYS_MAX;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods;
use raftgrid_state_machine::views;

use crate::calls::{propose, read, read_at};
use crate::context::Context;
use crate::failure::{Answer, invalid, not_found};
use crate::serving::router::Router;
use crate::shared::Core;
use crate::validation::validate;

const USAGE_DAYS_DEFAULT: u32 = 30;

pub(crate) fn register(router: Router) -> Router {
    router
        .unary(&methods::WHOAMI, whoami)
        .unary(&methods::CREATE_TOKEN, create)
        .unary(&methods::LIST_TOKENS, list)
        .unary(&methods::REVOKE_TOKEN, revoke)
        .unary(&methods::JOIN, join)
        .unary(&methods::SET_QUOTA, set_quota)
        .unary(&methods::LIST_GROUPS, list_groups)
        .unary(&methods::GET_USAGE, usage)
}

async fn whoami(_: Arc<Core>, context: Context, _: WhoamiRequest) -> Answer<WhoamiResponse> {
    Ok(WhoamiResponse {
        identity: Some((*context.identity).clone()).into(),
        ..WhoamiResponse::default()
    })
}

async fn create(
    core: Arc<Core>,
    context: Context,
    mut request: CreateTokenRequest,
) -> Answer<CreateTokenResponse> {
    let request_id = request.take_request_id();
    let kind = Command_oneof_kind::create_token(CreateToken {
        request: Some(request).into(),
        ..CreateToken::default()
    });
    Ok(CreateTokenResponse {
        token: Some(add(&core, &context, &request_id, kind).await?).into(),
        ..CreateTokenResponse::default()
    })
}

async fn join(core: Arc<Core>, context: Context, mut request: JoinRequest) -> Answer<JoinResponse> {
    let request_id = request.take_request_id();
    let kind = Command_oneof_kind::join_node(JoinNode {
        request: Some(request).into(),
        ..JoinNode::default()
    });
    Ok(JoinResponse {
        token: Some(add(&core, &context, &request_id, kind).await?).into(),
        ..JoinResponse::default()
    })
}

/// Proposes a command that adds a token, and returns the token.
async fn add(
    core: &Core,
    context: &Context,
    request_id: &str,
    kind: Command_oneof_kind,
) -> Answer<TokenInfo> {
    validate::optional_name("request_id", request_id)?;
    let reply = propose(core, context, request_id, kind).await?;
    let row = views::token_row(&*read_at(core, reply.position).await?.rows, &reply.id)?;
    Ok(row.ok_or_else(|| not_found("token", &reply.id))?.take_token())
}

async fn list(
    core: Arc<Core>,
    _: Context,
    request: ListTokensRequest,
) -> Answer<ListTokensResponse> {
    let rows = read(&core, Consistency::LINEARIZABLE).await?.rows;
    let (tokens, next_page_token) =
        core.data_pool.run(move || views::list_tokens(&*rows, &request.page_token)).await??;
    Ok(ListTokensResponse {
        tokens: tokens.into(),
        next_page_token,
        ..ListTokensResponse::default()
    })
}

async fn revoke(
    core: Arc<Core>,
    context: Context,
    request: RevokeTokenRequest,
) -> Answer<RevokeTokenResponse> {
    // A token that is given instead of its id must not reach the log.
    validate::size("token_id", request.token_id.len(), 16)?;
    validate::optional_name("request_id", &request.request_id)?;
    let kind = Command_oneof_kind::revoke_token(RevokeToken {
        token_id: request.token_id,
        ..RevokeToken::default()
    });
    propose(&core, &context, &request.request_id, kind).await?;
    Ok(RevokeTokenResponse::new())
}

async fn set_quota(
    core: Arc<Core>,
    context: Context,
    request: SetQuotaRequest,
) -> Answer<SetQuotaResponse> {
    let set =
        SetGroupQuota { group: request.group, quota: request.quota, ..SetGroupQuota::default() };
    let reply = propose(&core, &context, "", Command_oneof_kind::set_group_quota(set)).await?;
    let view = read_at(&core, reply.position).await?;
    let group = views::get_group(&*view.rows, &reply.id)?;
    Ok(SetQuotaResponse { group: Some(group).into(), ..SetQuotaResponse::default() })
}

async fn list_groups(
    core: Arc<Core>,
    context: Context,
    _: ListGroupsRequest,
) -> Answer<ListGroupsResponse> {
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let groups = views::list_groups(&*view.rows, context.group())?;
    Ok(ListGroupsResponse { groups: groups.into(), ..ListGroupsResponse::default() })
}

async fn usage(
    core: Arc<Core>,
    context: Context,
    request: GetUsageRequest,
) -> Answer<GetUsageResponse> {
    let days = match request.days {
        0 => USAGE_DAYS_DEFAULT,
        days @ 1..=USAGE_DAYS_MAX => days,
        _ => return Err(invalid("days", format!("must be at most {USAGE_DAYS_MAX}"))),
    };
    let rows = read(&core, Consistency::LINEARIZABLE).await?.rows;
    let group = context.group().map(str::to_owned);
    Ok(core.data_pool.run(move || views::group_usage(&*rows, group.as_deref(), days)).await??)
}
