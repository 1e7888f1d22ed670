//! CreateToken, RevokeToken and JoinNode, and the check of the token that a command was sent with.

use raftgrid_base::{hex, mutant};
use raftgrid_proto::groups::{check_group, check_principal};
use raftgrid_proto::v1::{
    AccessRole, CommandProof, CommandReply, CreateTokenRequest, JoinRequest, NodeStatus, Outcome,
    RevokeToken, TokenInfo, TokenRow,
};

use crate::commands::cluster::nodes;
use crate::error::{Fault, Handled};
use crate::limits::{
    INVITATION_USES_MAX, JOIN_GRACE_MS, NODE_GROUPS_MAX, TOKENS_MAX, TOKENS_WITHOUT_NODE_MAX,
};
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, not_found, precondition, refuse, stale_lease};
use crate::rows::Table;
use crate::text_limits::check_id;
use crate::views::has_expired;

/// Refuses a command if its token or lease is no longer valid.
pub(crate) fn check_proof(machine: &Machine<'_>, proof: &CommandProof) -> Result<(), Fault> {
    let token = read::token(&machine.rows, &proof.token_id)?;
    let valid = token.is_some_and(|row| !has_expired(row.get_token().expires_ms, machine.now_ms()));
    if !valid && !mutant::on("revoked_tokens_write") {
        return Err(refuse(
            Outcome::TOKEN_INVALID,
            format!("token {} was revoked or has expired", proof.token_id),
        ));
    }
    let Some(lease) = proof.lease.as_ref() else { return Ok(()) };
    match read::task_by_id(&machine.rows, &lease.task_id)? {
        Some(task) if lease.epoch != 0 && task.open_epoch == lease.epoch => Ok(()),
        _ => Err(stale_lease(&lease.task_id, lease.epoch)),
    }
}

/// Adds the token of a user or an invitation, and deletes expired tokens.
pub(crate) fn create(machine: &mut Machine<'_>, request: &CreateTokenRequest) -> Handled {
    check_request(request)?;
    let token = TokenInfo {
        token_id: id_of(&request.token_sha256)?,
        principal: request.principal.clone(),
        role: request.role,
        created_by: machine.principal.to_owned(),
        created_ms: machine.now_ms(),
        expires_ms: if request.ttl_ms == 0 {
            0
        } else {
            machine.now_ms().saturating_add(request.ttl_ms)
        },
        uses_left: request.uses,
        groups: request.groups.clone(),
        ..TokenInfo::default()
    };
    if let Some(reply) = find_repeated(machine, &token, &request.token_sha256)? {
        return Ok(reply);
    }
    if delete_expired(machine)? >= TOKENS_MAX {
        return Err(precondition(format!(
            "there are {TOKENS_MAX} tokens, and no more are allowed; revoke some"
        )));
    }
    Ok(add(machine, token, &request.token_sha256))
}

fn check_request(request: &CreateTokenRequest) -> Result<(), Fault> {
    use AccessRole::*;
    match request.role {
        ROLE_INVITATION if !request.principal.is_empty() => {
            Err(invalid("principal", "an invitation has none"))
        }
        ROLE_INVITATION if request.ttl_ms == 0 => {
            Err(invalid("ttl_ms", "an invitation must expire"))
        }
        ROLE_INVITATION if !(1..=INVITATION_USES_MAX).contains(&request.uses) => {
            Err(invalid("uses", format!("must be 1 to {INVITATION_USES_MAX}")))
        }
        ROLE_INVITATION if request.groups.len() > NODE_GROUPS_MAX => Err(invalid(
            "groups",
            format!("must be at most {NODE_GROUPS_MAX}, is {}", request.groups.len()),
        )),
        ROLE_INVITATION => request
            .groups
            .iter()
            .try_for_each(|it| check_group(it).map_err(|why| invalid("groups", why))),
        ROLE_UNSPECIFIED | ROLE_WORKER | ROLE_TASK => {
            Err(invalid("role", "must be that of a user or an invitation"))
        }
        _ if request.uses != 0 => Err(invalid("uses", "only an invitation has uses")),
        _ if !request.groups.is_empty() => Err(invalid("groups", "only an invitation has groups")),
        ROLE_READER | ROLE_SUBMITTER | ROLE_OPERATOR | ROLE_ADMIN => {
            check_principal(&request.principal).map_err(|why| invalid("principal", why))
        }
    }
}

/// Returns the number of the remaining tokens of users and invitations.
///
/// Each batch job and each pod leaves the token of its worker. So only the newest tokens without a
/// node stay.
fn delete_expired(machine: &mut Machine<'_>) -> Result<usize, Fault> {
    let mut expired = Vec::new();
    let mut of_workers = Vec::new();
    let mut remaining = 0;
    read::each(&machine.rows, Table::Token, &[], &[], |mut row: TokenRow| {
        let token = row.take_token();
        if has_expired(token.expires_ms, machine.now_ms()) {
            expired.push(token);
        } else if token.role != AccessRole::ROLE_WORKER {
            remaining += 1;
        } else {
            of_workers.push(token);
        }
        true
    })?;
    let mut unused = Vec::new();
    for token in of_workers {
        if read::node(&machine.rows, &token.node_id)?.is_none() {
            unused.push(token);
        }
    }
    unused.sort_by_key(|token| std::cmp::Reverse(token.created_ms));
    expired.extend(unused.into_iter().skip(TOKENS_WITHOUT_NODE_MAX));
    expired.iter().for_each(|token| remove(machine, token));
    Ok(remaining)
}

pub(crate) fn revoke(machine: &mut Machine<'_>, command: &RevokeToken) -> Handled {
    check_id("token_id", &command.token_id)?;
    let row = read::token(&machine.rows, &command.token_id)?
        .ok_or_else(|| not_found("token", &command.token_id))?;
    remove(machine, row.get_token());
    Ok(CommandReply { id: command.token_id.clone(), ..machine.ok() })
}

/// Gives a node a token. It replaces the token of a node with this name that is no longer alive,
/// such as a machine that was installed again.
pub(crate) fn join(machine: &mut Machine<'_>, request: &JoinRequest) -> Handled {
    check_id("node_id", &request.node_id)?;
    let invitation = read::token(&machine.rows, machine.token_id)?;
    let invitation = invitation.filter(|row| row.get_token().role == AccessRole::ROLE_INVITATION);
    let token = TokenInfo {
        token_id: id_of(&request.token_sha256)?,
        role: AccessRole::ROLE_WORKER,
        node_id: request.node_id.clone(),
        groups: invitation.as_ref().map(|row| row.get_token().groups.clone()).unwrap_or_default(),
        created_by: if invitation.is_some() { machine.token_id } else { machine.principal }
            .to_owned(),
        created_ms: machine.now_ms(),
        ..TokenInfo::default()
    };
    if let Some(reply) = find_repeated(machine, &token, &request.token_sha256)? {
        return Ok(reply);
    }
    if let Some(mut row) = invitation {
        // The row stays until it expires, so that a worker can repeat its call.
        let used_up =
            || precondition("the invitation is used up; create another with `gridctl node invite`");
        row.mut_token().uses_left = row.get_token().uses_left.checked_sub(1).ok_or_else(used_up)?;
        machine.put(Table::Token, machine.token_id.as_bytes().to_vec(), &row);
    }
    if let Some(old) = read::token_of_node(&machine.rows, &request.node_id)? {
        check_name_is_free(machine, old.get_token())?;
        remove(machine, old.get_token());
    }
    nodes::bind(machine, &request.node_id, &token.groups)?;
    machine.put_bytes(
        Table::TokenByNode,
        request.node_id.as_bytes().to_vec(),
        token.token_id.as_bytes().to_vec(),
    );
    Ok(add(machine, token, &request.token_sha256))
}

fn check_name_is_free(machine: &Machine<'_>, old: &TokenInfo) -> Result<(), Fault> {
    // A node that reports a problem is UNHEALTHY, too, but it is alive.
    let is_alive = read::node(&machine.rows, &old.node_id)?.is_some_and(|row| {
        row.get_node().status != NodeStatus::UNHEALTHY || !row.get_node().problem.is_empty()
    });
    if is_alive || machine.now_ms() < old.created_ms.saturating_add(JOIN_GRACE_MS) {
        let why = format!(
            "another worker has the name {}; give this one another name, or run `gridctl token \
             revoke {}`",
            old.node_id, old.token_id
        );
        return Err(precondition(why));
    }
    Ok(())
}

/// Returns the reply if the token was added before.
fn find_repeated(
    machine: &Machine<'_>,
    token: &TokenInfo,
    sha256: &[u8],
) -> Result<Option<CommandReply>, Fault> {
    let Some(row) = read::token(&machine.rows, &token.token_id)? else { return Ok(None) };
    let old = row.get_token();
    if row.sha256 != sha256
        || (&old.principal, old.role, &old.node_id, &old.groups)
            != (&token.principal, token.role, &token.node_id, &token.groups)
    {
        return Err(refuse(
            Outcome::ALREADY_EXISTS,
            format!("token {} belongs to another identity", token.token_id),
        ));
    }
    Ok(Some(CommandReply {
        id: token.token_id.clone(),
        outcome: Outcome::EXISTING,
        ..machine.ok()
    }))
}

fn add(machine: &mut Machine<'_>, token: TokenInfo, sha256: &[u8]) -> CommandReply {
    let id = token.token_id.clone();
    let row =
        TokenRow { token: Some(token).into(), sha256: sha256.to_vec(), ..TokenRow::default() };
    machine.put(Table::Token, id.as_bytes().to_vec(), &row);
    CommandReply { id, ..machine.ok() }
}

fn remove(machine: &mut Machine<'_>, token: &TokenInfo) {
    machine.delete(Table::Token, token.token_id.as_bytes().to_vec());
    if token.role == AccessRole::ROLE_WORKER {
        machine.delete(Table::TokenByNode, token.node_id.as_bytes().to_vec());
    }
}

fn id_of(sha256: &[u8]) -> Result<String, Fault> {
    if sha256.len() != 32 {
        return Err(invalid("token_sha256", "a SHA-256 has 32 bytes"));
    }
    Ok(hex::encode(&sha256[..8]))
}
