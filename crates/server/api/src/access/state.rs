//! The state of access control on one replica.

use std::sync::Arc;

use raftgrid_rpc::token::Token;
use raftgrid_telemetry::{Counter, Registry};

use super::audit::Audit;
use super::config::{AccessConfig, IdentityProvider};
use super::rate_limiter::RateLimiter;
use super::shares::Shares;
use crate::limits;

pub(crate) struct Access {
    pub(super) host_token: Option<Token>,
    pub(super) provider: Option<Arc<dyn IdentityProvider>>,
    /// By caller.
    pub(super) calls: RateLimiter,
    /// By IP address.
    pub(super) unknown_tokens: RateLimiter,
    /// One rate for all callers.
    pub(super) reflections: RateLimiter,
    pub(super) shares: Shares,
    pub(super) audit: Audit,
    pub(super) anonymous_calls: Counter,
}

impl Access {
    pub(crate) fn new(config: AccessConfig, metrics: &Registry) -> Self {
        let help = "calls that were served without any proof of identity";
        Self {
            calls: RateLimiter::new(
                config.calls_per_second,
                config.calls_per_second.saturating_mul(2),
            ),
            unknown_tokens: RateLimiter::new(limits::REFUSALS_PER_SECOND, limits::REFUSALS_BURST),
            reflections: RateLimiter::new(
                limits::REFLECTIONS_PER_SECOND,
                limits::REFLECTIONS_PER_SECOND,
            ),
            shares: Shares::default(),
            audit: Audit::new(&config, metrics),
            anonymous_calls: metrics.counter("raftgrid_calls_anonymous_total", help, &[]),
            host_token: config.host_token,
            provider: config.provider,
        }
    }
}
