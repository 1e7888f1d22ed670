//! Access control. docs/reference/access.md has the rules for users.
//!
//! The router takes each call through these steps:
//!
//! 1. `identify` finds out who calls (`authenticate`), and compares the role with the method's
//!    need.
//! 2. `authorize` checks the caller's rate and the objects that the request names (`targets`,
//!    `permissions`).
//! 3. The handler runs. Its commands carry the caller's token id, which the state machine checks
//!    again.
//! 4. `Grant::finish` repeats the checks of a read, and writes the audit log.
//!
//! A replica checks its own rows, which may lag. That is safe for reads: rows without a revocation
//! contain no data from after it.

mod audit;
mod authenticate;
pub(crate) mod config;
pub(crate) mod etcd;
mod lag;
pub(crate) mod permissions;
mod rate_limiter;
mod refusal;
mod shares;
pub(crate) mod state;
mod targets;

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use grpcio::{MethodType, RpcStatusCode};
use raftgrid_proto::v1::{AccessRole, CallerIdentity, Consistency, ProofKind};
use raftgrid_rpc::methods::{
    ETCD_CAMPAIGN, ETCD_LOCK, GET_ARTIFACT, GET_FRAGMENT, GET_MODEL, HEARTBEAT, NEXT_SHARDS,
    POLL_TASK, PUT_FRAGMENT, QUORUM_POLL_STREAM, Rpc, STREAM_LOGS,
};
use raftgrid_rpc::rule::{Need, Rule, role_name};
use raftgrid_rpc::token::Token;

pub(crate) use authenticate::{Credentials, authenticate_token};
pub use config::{AccessConfig, Anonymous, IdentityProvider};
pub(crate) use shares::Share;
pub(crate) use targets::Targeted;

use crate::calls::{read, sleep};
use crate::context::Context;
use crate::failure::Answer;
use crate::limits;
use crate::resources::budget::Charge;
use permissions::Missing;
use refusal::Refusal;
use targets::Target;

use crate::shared::Core;

/// What access control knows about a method.
#[derive(Clone, Copy)]
pub(crate) struct Method {
    path: &'static str,
    ty: MethodType,
    rule: Rule,
}

impl<Req, Resp> From<&Rpc<Req, Resp>> for Method {
    fn from(rpc: &Rpc<Req, Resp>) -> Self {
        Self { path: rpc.method.name, ty: rpc.method.ty, rule: rpc.rule }
    }
}

impl Method {
    /// Returns the method for one request of an open stream, which takes no share of the caller's
    /// streams.
    pub(crate) fn within_stream(self) -> Self {
        Self { ty: MethodType::Unary, ..self }
    }

    pub(crate) fn needs_identity(self) -> bool {
        self.rule.need != Need::Open
    }

    /// Adjusts the rule to a request. A transaction is a change only if it writes.
    fn for_request(self, request: &dyn Targeted) -> Self {
        let need = request.stronger_need().unwrap_or(self.rule.need);
        Self { rule: Rule { need, audited: self.rule.audited && need != Need::Read }, ..self }
    }

    /// Whether the checks can be repeated before the client gets any data.
    fn is_unary_read(self) -> bool {
        self.rule.need == Need::Read && matches!(self.ty, MethodType::Unary)
    }

    /// Whether the call waits for work, and then returns its data.
    fn is_poll(self) -> bool {
        [POLL_TASK.method.name, NEXT_SHARDS.method.name].contains(&self.path)
    }
}

/// Returns `context` with the caller's identity. Fails if there is none, or its role is too weak.
pub(crate) async fn identify(
    core: &Core,
    context: Context,
    given: Credentials,
    method: Method,
) -> Answer<Context> {
    if method.rule.need == Need::Open {
        return Ok(context);
    }
    let context = match authenticate::authenticate(core, &context, given).await {
        Ok(identity) => context.with_identity(identity),
        Err(refusal) => return Err(core.access.audit.refused(&context, method, &[], refusal)),
    };
    match check_role(&context.identity, method.rule.need) {
        Ok(()) => Ok(context),
        Err(refusal) => Err(core.access.audit.refused(&context, method, &[], refusal)),
    }
}

/// Fails if the token of an identified caller has ended since.
pub(crate) async fn check_still_valid(
    core: &Core,
    context: &Context,
    method: Method,
) -> Answer<()> {
    let rows = read(core, Consistency::LOCAL).await?.rows;
    authenticate::recheck(&*rows, &context.identity)
        .map_err(|refusal| core.access.audit.refused(context, method, &[], refusal))
}

/// Counts a call that needs no identity for its IP address.
pub(crate) fn unauthenticated_share(core: &Core, context: &Context) -> Answer<Share> {
    let address = format!("address {}", context.ip_address());
    Ok(core.access.shares.take(
        "calls without an identity",
        address,
        limits::UNAUTHENTICATED_CALLS_MAX,
    )?)
}

/// Waits until the reflection service may answer a request. An answer is thousands of times as
/// long.
pub(crate) async fn wait_for_reflection(core: &Core) {
    let delay = core.access.reflections.reserve("", Duration::MAX).unwrap_or_else(|delay| delay);
    if !delay.is_zero() {
        sleep(core, delay).await;
    }
}

/// Counts a poll that this replica forwards for its worker.
pub(crate) fn forwarded_poll_share(core: &Core, context: &Context) -> Answer<Option<Share>> {
    Ok(worker_share(
        core,
        &context.identity,
        "forwarded polls",
        limits::FORWARDED_POLLS_PER_WORKER_MAX,
    )?)
}

/// Returns `None` for an admin, because it may call for many nodes.
fn worker_share(
    core: &Core,
    identity: &CallerIdentity,
    kind: &'static str,
    max: usize,
) -> Result<Option<Share>, Refusal> {
    let is_worker = identity.role == AccessRole::ROLE_WORKER;
    is_worker
        .then(|| core.access.shares.take(kind, format!("node {}", identity.node_id), max))
        .transpose()
}

/// Checks a token that a client of etcd gives as its password.
pub(crate) async fn check_password(
    core: &Core,
    context: &Context,
    method: Method,
    password: &str,
) -> Answer<()> {
    let checked = match Token::parse(password) {
        Ok(token) => authenticate_token(core, context, &token).await.map(drop),
        Err(why) => Err(Refusal::Token(why.to_string())),
    };
    checked.map_err(|refusal| core.access.audit.refused(context, method, &[], refusal))
}

fn check_role(identity: &CallerIdentity, need: Need) -> Result<(), Refusal> {
    if need.is_met_by(identity.role) {
        return Ok(());
    }
    let needed = role_name(need.weakest_role());
    let has = role_name(identity.role);
    Err(Refusal::Role(format!(
        "this call needs the role {needed}, and the caller has the role {has}"
    )))
}

/// The permission for one call.
#[must_use]
pub(crate) struct Grant {
    method: Method,
    targets: Vec<Target>,
    _share: Option<Share>,
    _group_share: Option<Charge>,
}

/// Checks a request of an identified caller. The calls within a stream need this, too.
pub(crate) async fn authorize(
    core: &Core,
    context: &Context,
    method: Method,
    request: &dyn Targeted,
) -> Answer<Grant> {
    let method = method.for_request(request);
    let mut grant = Grant { method, targets: Vec::new(), _share: None, _group_share: None };
    if method.rule.need == Need::Open {
        return Ok(grant);
    }
    if context.identity.proof == ProofKind::PROOF_NONE && !context.forwarded {
        core.access.anonymous_calls.inc();
    }
    if is_unlimited(&context.identity) && !core.access.audit.records(context, method) {
        return Ok(grant);
    }
    grant.targets = request.targets();
    match grant.check(core, context).await {
        Ok(()) => Ok(grant),
        Err(refusal) => Err(core.access.audit.refused(context, method, &grant.targets, refusal)),
    }
}

/// Whether the caller is an admin without a name, such as the owner of the replica.
fn is_unlimited(identity: &CallerIdentity) -> bool {
    identity.role == AccessRole::ROLE_ADMIN && identity.principal.is_empty()
}

impl Grant {
    async fn check(&mut self, core: &Core, context: &Context) -> Result<(), Refusal> {
        let identity = &*context.identity;
        let rule = self.method.rule;
        check_role(identity, rule.need)?;
        if is_unlimited(identity) {
            return Ok(());
        }
        if !context.forwarded {
            self.check_limits(core, context).await?;
        }
        // These calls can take effect without a command, so the state machine doesn't check their
        // token.
        if rule.audited
            && matches!(rule.need, Need::Operate | Need::Admin)
            && !identity.token_id.is_empty()
        {
            authenticate::recheck(&*read(core, Consistency::LINEARIZABLE).await?.rows, identity)?;
        }
        let missing = if self.method.is_unary_read() { Missing::Allowed } else { Missing::Refused };
        lag::on_fresh_rows(core, |rows| permissions::check(rows, identity, &self.targets, missing))
            .await
    }

    async fn check_limits(&mut self, core: &Core, context: &Context) -> Result<(), Refusal> {
        let identity = &*context.identity;
        // Heartbeats have no rate, so that a worker's other calls can't cost it its leases.
        if self.method.path == HEARTBEAT.method.name {
            self._share =
                worker_share(core, identity, "heartbeats", limits::HEARTBEATS_PER_WORKER_MAX)?;
            return Ok(());
        }
        let owner = match identity.role {
            AccessRole::ROLE_WORKER => format!("node {}", identity.node_id),
            AccessRole::ROLE_INVITATION => format!("invitation {}", identity.token_id),
            _ if identity.principal.is_empty() => "callers without a principal".to_owned(),
            _ => identity.principal.clone(),
        };
        let caller = if identity.task_id.is_empty() {
            owner.clone()
        } else {
            format!("task {}", identity.task_id)
        };
        // Clients of etcd don't try again, and a watch that is refused has ended for good.
        let delay_max =
            if etcd::is_etcd(self.method) { limits::RATE_DELAY_MAX } else { Duration::ZERO };
        let delay = core.access.calls.reserve(&caller, delay_max);
        let delay =
            delay.map_err(|wait| Refusal::Rate(format!("too many calls of {caller}"), wait))?;
        if !delay.is_zero() {
            sleep(core, delay).await;
        }
        let is_download = [
            GET_MODEL.method.name,
            GET_ARTIFACT.method.name,
            GET_FRAGMENT.method.name,
            STREAM_LOGS.method.name,
        ]
        .contains(&self.method.path);
        let waits_for_turn =
            [ETCD_LOCK.method.name, ETCD_CAMPAIGN.method.name].contains(&self.method.path);
        let is_lighthouse = self.method.path == QUORUM_POLL_STREAM.method.name;
        let (kind, total) = match self.method.ty {
            MethodType::Unary if waits_for_turn => ("watches", limits::WATCHES_MAX),
            MethodType::Unary => return Ok(()),
            MethodType::ClientStreaming if self.method.path == PUT_FRAGMENT.method.name => {
                ("uploads of fragments", limits::FRAGMENT_UPLOADS_MAX)
            }
            MethodType::ClientStreaming => ("uploads", limits::UPLOADS_MAX),
            MethodType::ServerStreaming if is_download => ("downloads", limits::DOWNLOADS_MAX),
            MethodType::ServerStreaming => ("watches", limits::WATCHES_MAX),
            MethodType::Duplex if is_lighthouse => {
                ("streams of lighthouses", limits::QUORUM_STREAMS_MAX)
            }
            MethodType::Duplex => ("streams", limits::SESSIONS_MAX),
        };
        self._share = Some(core.access.shares.take(kind, owner, total / 2)?);
        let of_group = context
            .limited_group()
            .map(|group| core.access.shares.take_for_group(kind, group, total));
        self._group_share = of_group.transpose()?;
        Ok(())
    }

    /// Returns the answer of the handler. A read or a poll fails instead if the caller has lost its
    /// permission.
    pub(crate) async fn finish<T>(
        self,
        core: &Core,
        context: &Context,
        answer: Answer<T>,
    ) -> Answer<T> {
        if self.method.is_unary_read() || self.method.is_poll() {
            self.recheck(core, context).await?;
        }
        self.record(
            core,
            context,
            answer.as_ref().map_or_else(|failure| failure.code(), |_| RpcStatusCode::OK),
        );
        answer
    }

    /// Writes the call to the audit log, if it belongs there.
    pub(crate) fn record(&self, core: &Core, context: &Context, code: RpcStatusCode) {
        core.access.audit.served(context, self.method, &self.targets, code);
    }

    async fn recheck(&self, core: &Core, context: &Context) -> Answer<()> {
        let identity = &*context.identity;
        if is_unlimited(identity) {
            return Ok(());
        }
        let rows = read(core, Consistency::LOCAL).await?.rows;
        authenticate::recheck(&*rows, identity)
            .and_then(|()| permissions::check(&*rows, identity, &self.targets, Missing::Allowed))
            .map_err(|refusal| {
                core.access.audit.refused(context, self.method, &self.targets, refusal)
            })
    }

    /// Runs the handler of a stream. Returns `None` if the caller loses its permission first. The
    /// handler is then dropped, which cancels the call.
    pub(crate) async fn watch_over<T>(
        &self,
        core: &Core,
        context: &Context,
        handler: impl Future<Output = T>,
    ) -> Option<T> {
        if is_unlimited(&context.identity) {
            return Some(handler.await);
        }
        let revoked = async {
            loop {
                sleep(core, limits::RECHECK_INTERVAL).await;
                if self.recheck(core, context).await.is_err() {
                    return;
                }
            }
        };
        match select(pin!(handler), pin!(revoked)).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }
}
