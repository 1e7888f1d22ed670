//! Settings of access control.

use std::sync::Arc;

use raftgrid_base::BoxError;
use raftgrid_proto::v1::{AccessRole, CallerIdentity};
use raftgrid_rpc::local_user::SameUser;
use raftgrid_rpc::token::Token;
use slog::Logger;

pub struct AccessConfig {
    /// Makes its holder admin at this replica, even without a quorum.
    pub host_token: Option<Token>,
    /// `None`: JWTs are refused.
    pub provider: Option<Arc<dyn IdentityProvider>>,
    /// Limit for each user, worker and task at this replica. Twice as many may come at once. 0:
    /// none.
    pub calls_per_second: u32,
    /// Gets a record for each change.
    pub changes: Logger,
    /// Gets a record for each refusal. It is separate, so that unauthenticated clients can't push
    /// changes out.
    pub refusals: Logger,
    /// Whether `changes` also gets the tasks, artifacts and keys of callers without a token.
    pub audit_all: bool,
}

impl Default for AccessConfig {
    fn default() -> Self {
        Self {
            host_token: None,
            provider: None,
            calls_per_second: 0,
            changes: raftgrid_telemetry::silent(),
            refusals: raftgrid_telemetry::silent(),
            audit_all: false,
        }
    }
}

/// What a port does with a call that has no token.
#[derive(Clone, Debug)]
pub enum Anonymous {
    Refused,
    /// Root and the user of this process are admins.
    SameUser(SameUser),
    /// Every caller has this role.
    Role(AccessRole),
}

impl Anonymous {
    /// Whether the port serves calls without a token on this connection.
    pub(crate) fn admits(&self, peer: &str) -> bool {
        match self {
            Self::Refused => false,
            Self::SameUser(rule) => rule.check_peer(peer).is_ok(),
            Self::Role(_) => true,
        }
    }
}

/// Checks the JWTs of an identity provider.
pub trait IdentityProvider: Send + Sync {
    /// Whether it has any keys. Without them, clients should try another replica.
    fn has_keys(&self) -> bool;
    /// Returns the principal, role and expiry of a valid JWT, or one line with the reason. Must not
    /// block.
    fn verify(&self, jwt: &str) -> Result<CallerIdentity, BoxError>;
}
