//! The audit log: who changed what, and who was refused. It contains no values and no tokens.

use grpcio::RpcStatusCode;
use raftgrid_proto::v1::ProofKind;
use raftgrid_rpc::rule::{Need, role_name};
use raftgrid_telemetry::Registry;
use slog::{Logger, info, o};

use super::Method;
use super::config::AccessConfig;
use super::etcd::as_etcd;
use super::rate_limiter::RateLimiter;
use super::refusal::{REASONS, Refusal};
use super::targets::Target;
use crate::context::Context;
use crate::failure::Failure;
use crate::limits::{
    AUDITED_TARGETS_MAX, AUDITED_TEXT_CHARS_MAX, REFUSALS_BURST, REFUSALS_PER_SECOND,
};
use crate::metrics::code_name;

pub(super) struct Audit {
    changes: Logger,
    refusals: Logger,
    all: bool,
    /// By IP address. Refusals above the rate are only counted.
    recorded_refusals: RateLimiter,
    metrics: Registry,
}

impl Audit {
    pub(super) fn new(config: &AccessConfig, metrics: &Registry) -> Self {
        let audit = Self {
            changes: config.changes.clone(),
            refusals: config.refusals.clone(),
            all: config.audit_all,
            recorded_refusals: RateLimiter::new(REFUSALS_PER_SECOND, REFUSALS_BURST),
            metrics: metrics.clone(),
        };
        REASONS.into_iter().for_each(|reason| audit.count(reason, 0));
        audit
    }

    /// Whether a call that is served gets a record. The replica that the client called writes it.
    pub(super) fn records(&self, context: &Context, method: Method) -> bool {
        let has_token =
            !matches!(context.identity.proof, ProofKind::PROOF_NONE | ProofKind::PROOF_LOCAL_USER);
        let manages = matches!(method.rule.need, Need::Operate | Need::Admin | Need::Join);
        method.rule.audited && !context.forwarded && (has_token || manages || self.all)
    }

    pub(super) fn served(
        &self,
        context: &Context,
        method: Method,
        targets: &[Target],
        code: RpcStatusCode,
    ) {
        if self.records(context, method) {
            info!(
                describe(&self.changes, context, method, targets),
                "served";
                "result" => code_name(code)
            );
        }
    }

    /// Records a refusal, and returns what the caller gets.
    pub(super) fn refused(
        &self,
        context: &Context,
        method: Method,
        targets: &[Target],
        refusal: Refusal,
    ) -> Failure {
        let for_etcd = as_etcd(method, &refusal);
        let reason = refusal.reason();
        let failure = Failure::from(refusal);
        if let (Some(reason), Failure::Status(status)) = (reason, &failure) {
            self.count(reason, 1);
            if self.recorded_refusals.take(&context.ip_address()).is_ok() {
                info!(describe(&self.refusals, context, method, targets), "refused";
                    "result" => code_name(status.code()), "reason" => reason,
                    "why" => shortened(status.message()));
            }
        }
        for_etcd.unwrap_or(failure)
    }

    fn count(&self, reason: &str, calls: u64) {
        let help = "calls that access control refused, by reason";
        self.metrics
            .counter("raftgrid_auth_refused_total", help, &[("reason", reason)])
            .inc_by(calls);
    }
}

fn describe(logger: &Logger, context: &Context, method: Method, targets: &[Target]) -> Logger {
    let identity = &context.identity;
    let mut objects: Vec<_> =
        targets.iter().take(AUDITED_TARGETS_MAX).map(|it| shortened(&it.to_string())).collect();
    if targets.len() > objects.len() {
        objects.push(format!("{} more", targets.len() - objects.len()));
    }
    logger.new(o!(
        "principal" => identity.principal.clone(),
        "role" => role_name(identity.role),
        "proof" => format!("{:?}", identity.proof).trim_start_matches("PROOF_").to_lowercase(),
        "token_id" => identity.token_id.clone(),
        "node" => identity.node_id.clone(),
        "task" => identity.task_id.clone(),
        "address" => context.ip_address(),
        "method" => method.path,
        "objects" => objects.join(", "),
    ))
}

fn shortened(text: &str) -> String {
    text.chars().take(AUDITED_TEXT_CHARS_MAX).collect()
}
