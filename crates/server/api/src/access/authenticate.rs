//! Finds out who calls.

use grpcio::{RpcContext, RpcStatusCode};
use raftgrid_base::BoxError;
use raftgrid_os::clock::unix_ms;
use raftgrid_proto::v1::{
    AccessRole, CallerIdentity, Consistency, ProofKind, TaskRow, TokenInfo, TokenRow,
};
use raftgrid_rpc::relay::{Admission, Relayed};
use raftgrid_rpc::status::status;
use raftgrid_rpc::tls::Fingerprint;
use raftgrid_rpc::token::{METADATA_KEY, TaskClaim, Token, TokenKind, certificate_id};
use raftgrid_state_machine::{Rows, views};

use super::config::Anonymous;
use super::lag::on_fresh_rows;
use super::refusal::Refusal;
use crate::calls::read;
use crate::context::Context;
use crate::shared::Core;

/// The metadata key in which clients of etcd send their token.
const ETCD_METADATA_KEY: &str = "token";

/// What a call brings to prove its identity.
pub(crate) enum Credentials {
    Token(Token),
    Certificate(Fingerprint),
    /// The port admits the call without a token.
    Admitted(ProofKind, AccessRole),
    /// Another replica has identified the caller.
    Forwarded(CallerIdentity),
    Refused(Refusal),
}

impl Credentials {
    /// A call with a token never falls back to its certificate, or to the rule for anonymous calls.
    /// `peer` is its connection.
    pub(crate) fn from_rpc(ctx: &RpcContext<'_>, peer: &str, anonymous: &Anonymous) -> Self {
        let mut headers = ctx.request_headers().iter();
        if let Some((_, value)) =
            headers.find(|(key, _)| [METADATA_KEY, ETCD_METADATA_KEY].contains(key))
        {
            return Token::from_header(value)
                .map_or_else(|why| Self::Refused(Refusal::Token(why.to_string())), Self::Token);
        }
        let refused = |why: &str| {
            Self::Refused(Refusal::Anonymous(format!(
                "{why}; get an access file from an admin and run `gridctl login`"
            )))
        };
        // The connection of the HTTP API belongs to this process, so this port's rule must not
        // apply.
        if let Some(relayed) = Relayed::from_rpc(ctx) {
            return match relayed.admission {
                Admission::Role(proof, role) => Self::Admitted(proof, role),
                Admission::Certificate(fingerprint) => Self::Certificate(fingerprint),
                Admission::Refused(why) => refused(&why),
            };
        }
        match anonymous {
            // Only such a port has TLS.
            Anonymous::Refused => Fingerprint::of_caller(ctx)
                .map_or_else(|| refused("the call has no token"), Self::Certificate),
            Anonymous::Role(role) => Self::Admitted(ProofKind::PROOF_NONE, *role),
            Anonymous::SameUser(rule) => match rule.check_peer(peer) {
                Ok(()) => Self::Admitted(ProofKind::PROOF_LOCAL_USER, AccessRole::ROLE_ADMIN),
                Err(why) => refused(&why.to_string()),
            },
        }
    }
}

pub(super) async fn authenticate(
    core: &Core,
    context: &Context,
    given: Credentials,
) -> Result<CallerIdentity, Refusal> {
    match given {
        Credentials::Token(token) => authenticate_token(core, context, &token).await,
        Credentials::Certificate(fingerprint) => {
            verify_stored(core, context, |rows| verify_certificate(rows, &fingerprint))
                .await
                .map_err(|refusal| match refusal {
                    Refusal::UnknownToken(id) => Refusal::UnknownCertificate(id),
                    other => other,
                })
        }
        Credentials::Admitted(proof, role) => {
            Ok(CallerIdentity { proof, role, ..CallerIdentity::default() })
        }
        Credentials::Forwarded(identity) if identity.token_id.is_empty() => Ok(identity),
        // The other replica may not know yet that the token was revoked.
        Credentials::Forwarded(identity) => {
            on_fresh_rows(core, |rows| recheck(rows, &identity)).await.map(|()| identity)
        }
        Credentials::Refused(refusal) => Err(refusal),
    }
}

pub(crate) async fn authenticate_token(
    core: &Core,
    context: &Context,
    token: &Token,
) -> Result<CallerIdentity, Refusal> {
    match token.kind() {
        None => verify_jwt(core, token),
        Some(TokenKind::Host) => verify_host_token(core, token),
        Some(_) => {
            let check = |rows: &dyn Rows| match token.task_claim() {
                Some(claim) => verify_task(rows, &claim),
                None => verify_secret(rows, token),
            };
            verify_stored(core, context, check).await
        }
    }
}

fn verify_jwt(core: &Core, token: &Token) -> Result<CallerIdentity, Refusal> {
    let no_provider =
        || "the token is not one of raftgrid, and this replica has no identity provider".to_owned();
    let provider = core.access.provider.as_ref().ok_or_else(no_provider).map_err(Refusal::Token)?;
    let refusal = |why: BoxError| match provider.has_keys() {
        true => Refusal::Token(why.to_string()),
        false => Refusal::Failed(status(RpcStatusCode::UNAVAILABLE, why.to_string()).into()),
    };
    let CallerIdentity { principal, role, expires_ms, .. } =
        provider.verify(token.expose()).map_err(refusal)?;
    Ok(CallerIdentity {
        principal,
        role,
        expires_ms,
        proof: ProofKind::PROOF_JWT,
        ..CallerIdentity::default()
    })
}

fn verify_host_token(core: &Core, token: &Token) -> Result<CallerIdentity, Refusal> {
    if core.access.host_token.as_ref().is_some_and(|own| token.has_sha256(&own.sha256())) {
        let proof = ProofKind::PROOF_HOST_TOKEN;
        let role = AccessRole::ROLE_ADMIN;
        return Ok(CallerIdentity { proof, role, ..CallerIdentity::default() });
    }
    Err(Refusal::OtherHost)
}

async fn verify_stored(
    core: &Core,
    context: &Context,
    check: impl Fn(&dyn Rows) -> Result<CallerIdentity, Refusal>,
) -> Result<CallerIdentity, Refusal> {
    let rows = read(core, Consistency::LOCAL).await?.rows;
    match check(&*rows) {
        // Anybody can send such a token, and each one costs a round of Raft.
        Err(Refusal::UnknownToken(_)) => {
            let too_many =
                |wait| Refusal::Rate("too many unknown tokens from this address".to_owned(), wait);
            core.access.unknown_tokens.take(&context.ip_address()).map_err(too_many)?;
        }
        Err(refusal) if refusal.may_be_lag() => {}
        outcome => return outcome,
    }
    check(&*read(core, Consistency::LINEARIZABLE).await?.rows)
}

fn verify_secret(rows: &dyn Rows, token: &Token) -> Result<CallerIdentity, Refusal> {
    let mut row = valid_row(rows, &token.id())?;
    if !token.has_sha256(&row.sha256) {
        return Err(Refusal::UnknownToken(token.id()));
    }
    Ok(identity_of(row.take_token()))
}

/// A worker chooses the SHA-256 of its own token, so only those of users count. An admin has added
/// them.
fn verify_certificate(
    rows: &dyn Rows,
    fingerprint: &Fingerprint,
) -> Result<CallerIdentity, Refusal> {
    let mut row = valid_row(rows, &certificate_id(fingerprint))?;
    if row.get_token().principal.is_empty() || row.sha256 != fingerprint.0 {
        return Err(Refusal::UnknownToken(certificate_id(fingerprint)));
    }
    Ok(identity_of(row.take_token()))
}

fn identity_of(info: TokenInfo) -> CallerIdentity {
    CallerIdentity {
        principal: info.principal,
        role: info.role,
        proof: ProofKind::PROOF_TOKEN,
        token_id: info.token_id,
        expires_ms: info.expires_ms,
        node_id: info.node_id,
        ..CallerIdentity::default()
    }
}

fn verify_task(rows: &dyn Rows, claim: &TaskClaim<'_>) -> Result<CallerIdentity, Refusal> {
    let forged = || Refusal::Token("the task token is not valid".to_owned());
    // The refusal of an unknown id repeats it.
    if claim.worker_token_id.len() != 16
        || !claim.worker_token_id.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        return Err(forged());
    }
    let mut row = valid_row(rows, claim.worker_token_id)?;
    if row.get_token().role != AccessRole::ROLE_WORKER || !claim.is_signed_by(&row.sha256) {
        return Err(forged());
    }
    let worker = row.take_token();
    let mut task =
        leased_task(rows, claim.task_id, claim.lease_epoch, &worker.node_id)?.take_task();
    let is_standby = task.assigned_node_id != worker.node_id;
    Ok(CallerIdentity {
        principal: task.take_principal(),
        role: if is_standby { AccessRole::ROLE_READER } else { AccessRole::ROLE_TASK },
        proof: ProofKind::PROOF_TOKEN,
        token_id: worker.token_id,
        node_id: worker.node_id,
        task_id: task.take_task_id(),
        lease_epoch: claim.lease_epoch,
        ..CallerIdentity::default()
    })
}

/// Checks that an identity is still valid.
pub(super) fn recheck(rows: &dyn Rows, identity: &CallerIdentity) -> Result<(), Refusal> {
    if identity.token_id.is_empty() {
        return check_expiry(identity.expires_ms, unix_ms());
    }
    valid_row(rows, &identity.token_id)?;
    if !identity.task_id.is_empty() {
        leased_task(rows, &identity.task_id, identity.lease_epoch, &identity.node_id)?;
    }
    Ok(())
}

fn valid_row(rows: &dyn Rows, token_id: &str) -> Result<TokenRow, Refusal> {
    let row = views::token_row(rows, token_id)?
        .ok_or_else(|| Refusal::UnknownToken(token_id.to_owned()))?;
    let expires_ms = row.get_token().expires_ms;
    if expires_ms != 0 {
        // The rows have the time of the last entry, which is old in an idle cluster.
        check_expiry(expires_ms, views::meta(rows)?.cluster_time_ms.max(unix_ms()))?;
    }
    Ok(row)
}

fn check_expiry(expires_ms: u64, now_ms: u64) -> Result<(), Refusal> {
    if !views::has_expired(expires_ms, now_ms) {
        return Ok(());
    }
    let ago_s = (now_ms - expires_ms) / 1_000;
    Err(Refusal::Token(format!(
        "the token expired {ago_s} s ago, by the clock of this replica; get a new one"
    )))
}

/// The node must run the attempt, or be its standby.
fn leased_task(
    rows: &dyn Rows,
    task_id: &str,
    epoch: u64,
    node_id: &str,
) -> Result<TaskRow, Refusal> {
    let row = views::task_row(rows, task_id)?;
    row.filter(|row| {
        let nodes = [&row.get_task().assigned_node_id, &row.standby_node_id];
        let is_named = !node_id.is_empty() && nodes.iter().any(|it| *it == node_id);
        epoch != 0 && row.open_epoch == epoch && is_named
    })
    .ok_or_else(|| Refusal::Lease("the task token has ended with the lease of its task".to_owned()))
}
