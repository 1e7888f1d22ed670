//! The Auth service. A user's password is a token of raftgrid, and so is the token that etcd would
//! issue.

use std::collections::BTreeSet;
use std::sync::Arc;

use grpcio::RpcStatusCode;
use raftgrid_proto::etcd::*;
use raftgrid_proto::v1::{Consistency, TokenInfo};
use raftgrid_rpc::methods;
use raftgrid_rpc::rule::role_name;
use raftgrid_rpc::token::Token;
use raftgrid_state_machine::{Rows, RowsError, views};

use super::answers::{AUTH_NOT_ENABLED, EtcdError, as_etcd, header, refuse};
use crate::access::{Anonymous, Method, check_password};
use crate::calls::read;
use crate::context::Context;
use crate::failure::Answer;
use crate::serving::router::Router;
use crate::shared::Core;

/// Begins each JWT: `{"` in Base64.
const JWT_PREFIX: &str = "eyJ";

const MANAGED_ELSEWHERE: EtcdError = (
    RpcStatusCode::UNIMPLEMENTED,
    "the etcd API can't manage the users of raftgrid; use `gridctl user add` and `gridctl token`",
);

pub(super) fn register(router: Router) -> Router {
    let for_status = router.anonymous.clone();
    let for_login = router.anonymous.clone();
    router
        .local(&methods::ETCD_AUTH_STATUS, move |core, context, _| {
            status(core, context, for_status.clone())
        })
        .local(&methods::ETCD_AUTHENTICATE, move |core, context, request| {
            authenticate(core, context, request, for_login.clone())
        })
        .unary(&methods::ETCD_USER_LIST, users)
        .unary(&methods::ETCD_ROLE_LIST, roles)
        .local(&methods::ETCD_MANAGE_USERS, |_, _, _| async { Err(refuse(MANAGED_ELSEWHERE)) })
}

/// Authentication is enabled if this client needs a token.
async fn status(
    core: Arc<Core>,
    context: Context,
    anonymous: Anonymous,
) -> Answer<AuthStatusResponse> {
    let mut response = AuthStatusResponse::new();
    response.set_enabled(!anonymous.admits(&context.connection));
    response.set_header(header(&core, 0));
    Ok(response)
}

/// Ignores the name, because the token identifies the user.
async fn authenticate(
    core: Arc<Core>,
    context: Context,
    request: AuthenticateRequest,
    anonymous: Anonymous,
) -> Answer<AuthenticateResponse> {
    let password = request.password.trim();
    let is_token = password.starts_with(JWT_PREFIX)
        || Token::parse(password).is_ok_and(|token| token.kind().is_some());
    // After this answer, a client continues without a token. So a revoked token must not get it.
    if !is_token && anonymous.admits(&context.connection) {
        return Err(refuse(AUTH_NOT_ENABLED));
    }
    let method = Method::from(&methods::ETCD_AUTHENTICATE);
    check_password(&core, &context, method, password).await.map_err(as_etcd)?;
    Ok(AuthenticateResponse {
        token: password.to_owned(),
        header: Some(header(&core, 0)).into(),
        ..Default::default()
    })
}

async fn users(
    core: Arc<Core>,
    _: Context,
    _: AuthUserListRequest,
) -> Answer<AuthUserListResponse> {
    let mut response = AuthUserListResponse::new();
    response.set_users(of_users(&core, |token| token.principal).await?.into());
    response.set_header(header(&core, 0));
    Ok(response)
}

async fn roles(
    core: Arc<Core>,
    _: Context,
    _: AuthRoleListRequest,
) -> Answer<AuthRoleListResponse> {
    let mut response = AuthRoleListResponse::new();
    response.set_roles(of_users(&core, |token| role_name(token.role).to_owned()).await?.into());
    response.set_header(header(&core, 0));
    Ok(response)
}

/// Returns a field of the valid tokens of users, sorted and without duplicates.
async fn of_users(core: &Core, field: fn(TokenInfo) -> String) -> Answer<Vec<String>> {
    let rows = read(core, Consistency::LOCAL).await?.rows;
    let tokens = core.data_pool.run(move || tokens_of_users(&*rows)).await??;
    Ok(tokens.into_iter().map(field).collect::<BTreeSet<_>>().into_iter().collect())
}

fn tokens_of_users(rows: &dyn Rows) -> Result<Vec<TokenInfo>, RowsError> {
    let now_ms = views::meta(rows)?.cluster_time_ms;
    let mut tokens = Vec::new();
    let mut from = Vec::new();
    loop {
        let (mut page, next) = views::list_tokens(rows, &from)?;
        page.retain(|token| {
            !token.principal.is_empty() && !views::has_expired(token.expires_ms, now_ms)
        });
        tokens.append(&mut page);
        if next.is_empty() {
            return Ok(tokens);
        }
        from = next;
    }
}
