//! Refusals as etcd words them. Its clients compare the texts, for example to get a new token.

use grpcio::{MethodType, RpcStatusCode as Code};
use raftgrid_rpc::methods::ETCD_AUTHENTICATE;
use raftgrid_rpc::status::status;

use super::Method;
use super::refusal::Refusal;
use crate::failure::Failure;

const AUTH_FAILED: (Code, &str) =
    (Code::INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password");
const USER_EMPTY: (Code, &str) = (Code::INVALID_ARGUMENT, "etcdserver: user name is empty");
pub(crate) const INVALID_AUTH_TOKEN: (Code, &str) =
    (Code::UNAUTHENTICATED, "etcdserver: invalid auth token");
pub(crate) const PERMISSION_DENIED: (Code, &str) =
    (Code::PERMISSION_DENIED, "etcdserver: permission denied");

/// Begin the paths of etcd's methods.
const PACKAGES: [&str; 3] = ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb."];

pub(super) fn is_etcd(method: Method) -> bool {
    PACKAGES.iter().any(|package| method.path.starts_with(*package))
}

/// Returns `None` if the method isn't one of etcd, or if etcd has no such refusal.
pub(super) fn as_etcd(method: Method, refusal: &Refusal) -> Option<Failure> {
    if !is_etcd(method) {
        return None;
    }
    // Clients open a stream again only after UNAVAILABLE.
    let is_stream = matches!(method.ty, MethodType::Duplex);
    let (code, message) = match refusal {
        Refusal::Rate(why, _) if is_stream => (Code::UNAVAILABLE, why.as_str()),
        Refusal::Failed(_) if is_stream => {
            (Code::UNAVAILABLE, "failed to check the caller; try again")
        }
        Refusal::Rate(..) | Refusal::Missing(..) | Refusal::Failed(_) => return None,
        Refusal::OtherHost | Refusal::UnknownCertificate(_) => return None,
        _ if method.path == ETCD_AUTHENTICATE.method.name => AUTH_FAILED,
        Refusal::Anonymous(_) => USER_EMPTY,
        Refusal::Token(_) | Refusal::UnknownToken(_) | Refusal::Lease(_) => INVALID_AUTH_TOKEN,
        Refusal::Role(_) | Refusal::Object(_) => PERMISSION_DENIED,
    };
    Some(Failure::Status(status(code, message)))
}
