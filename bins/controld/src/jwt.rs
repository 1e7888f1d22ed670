//! Connects an identity provider to this replica.

use std::sync::Arc;

use anyhow::{Context, Result};
use raftgrid_api::IdentityProvider;
use raftgrid_jwt::{Config, Verifier};
use raftgrid_proto::v1::CallerIdentity;
use raftgrid_telemetry::Registry;
use slog::Logger;

/// Doesn't wait for the provider.
pub(crate) fn start(
    config: &Config,
    metrics: &Registry,
    logger: &Logger,
) -> Result<Arc<dyn IdentityProvider>> {
    let verifier =
        Verifier::start(config.clone(), metrics, logger).context("failed to start a thread")?;
    Ok(Arc::new(Provider(verifier)))
}

struct Provider(Verifier);

impl IdentityProvider for Provider {
    fn has_keys(&self) -> bool {
        self.0.has_keys()
    }

    fn verify(&self, jwt: &str) -> Result<CallerIdentity, raftgrid_base::BoxError> {
        Ok(self.0.verify(jwt)?)
    }
}
