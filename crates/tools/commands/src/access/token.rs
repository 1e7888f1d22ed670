//! `gridctl token`: the tokens of users and workers, and invitations.

use std::time::Duration;

use indicatif::HumanDuration;
use raftgrid_client::Client;
use raftgrid_proto::groups::SHARED;
use raftgrid_proto::v1::{AccessRole, TokenInfo};
use raftgrid_rpc::rule::role_name;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::ago;
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::context::Context;

#[derive(Debug, StructOpt)]
pub enum Token {
    /// List all tokens, without their secrets
    Ls,
    /// Make tokens invalid at once
    Revoke(Revoke),
}

#[derive(Debug, StructOpt)]
pub struct Revoke {
    /// Id of the token, as gridctl token ls shows it
    #[structopt(value_name = "ID", required_unless_one = &["user", "node"])]
    pub id: Option<String>,
    /// Revoke all tokens of this user
    #[structopt(long, value_name = "GROUP/NAME", conflicts_with_all = &["id", "node"])]
    pub user: Option<String>,
    /// Revoke the token of this worker
    #[structopt(long, value_name = "NODE", conflicts_with = "id")]
    pub node: Option<String>,
}

pub fn run(context: &Context, command: Token) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    match command {
        Token::Ls => {
            let mut tokens = client.list_tokens()?;
            tokens.sort_by_key(|token| token.created_ms);
            let headers =
                ["id", "role", "user", "node", "uses left", "expires", "created", "created by"];
            let json = Value::Array(tokens.iter().map(token_json).collect());
            context.output.show(&headers, tokens.iter().map(row).collect(), &json);
        }
        Token::Revoke(args) => {
            let ids = chosen(&client, args)?;
            ids.iter().try_for_each(|id| client.revoke_token(id))?;
            context.output.done(format!("revoked {}", ids.join(", ")), &json!({"revoked": ids}));
        }
    }
    Ok(())
}

/// Returns the ids of the tokens to revoke.
fn chosen(client: &Client, args: Revoke) -> Result<Vec<String>> {
    if let Some(id) = args.id {
        return Ok(vec![id]);
    }
    let user =
        args.user.map(|user| if user.contains('/') { user } else { format!("{SHARED}/{user}") });
    let is_chosen = |token: &TokenInfo| match token.role {
        AccessRole::ROLE_WORKER => args.node.as_ref() == Some(&token.node_id),
        _ => user.as_ref() == Some(&token.principal),
    };
    let mut ids: Vec<String> =
        client.list_tokens()?.into_iter().filter(is_chosen).map(|it| it.token_id).collect();
    if ids.is_empty() {
        let holder = user.or(args.node).unwrap_or_default();
        return Err(Failure::new(format!("{holder} has no token"), "gridctl token ls"));
    }
    // The caller needs its own token until the end.
    let own = client.config().token.as_ref().map(|token| token.id());
    ids.sort_by_key(|id| Some(id) == own.as_ref());
    Ok(ids)
}

fn row(token: &TokenInfo) -> Vec<String> {
    let is_invitation = token.role == AccessRole::ROLE_INVITATION;
    vec![
        token.token_id.clone(),
        role_name(token.role).to_owned(),
        token.principal.clone(),
        token.node_id.clone(),
        if is_invitation { token.uses_left.to_string() } else { String::new() },
        expiry(token.expires_ms),
        ago((token.created_ms / 1_000).cast_signed()),
        token.created_by.clone(),
    ]
}

pub(super) fn token_json(token: &TokenInfo) -> Value {
    json!({
        "token_id": token.token_id, "role": role_name(token.role), "principal": token.principal,
        "node": token.node_id, "uses_left": token.uses_left, "expires_ms": token.expires_ms,
        "created_ms": token.created_ms,
        "created_by": token.created_by,
        "groups": token.groups.to_vec(),
    })
}

/// Returns `never` for 0, and otherwise a text such as `in 3 days` or `5 min ago`.
pub(super) fn expiry(unix_ms: u64) -> String {
    let now = raftgrid_os::clock::unix_time();
    match Duration::from_millis(unix_ms).checked_sub(now) {
        _ if unix_ms == 0 => "never".to_owned(),
        Some(left) => format!("in {}", HumanDuration(left)),
        None => ago((unix_ms / 1_000).cast_signed()),
    }
}
