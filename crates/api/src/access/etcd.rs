//! Refusals as etcd words them. Its clients compare the texts, for example to get a new token.

use raftgrid_rpc::methods::ETCD_AUTHENTICATE;

use super::refusal::Refusal;
use super::Method;
use crate::etcd::answers::{refuse, AUTH_FAILED, INVALID_AUTH_TOKEN, PERMISSION_DENIED, USER_EMPTY};
use crate::failure::Failure;

/// Begin the paths of etcd's methods.
const PACKAGES: [&str; 3] = ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb."];

/// Returns `None` if the method isn't one of etcd, or if etcd has no such refusal.
pub(super) fn as_etcd(method: Method, refusal: &Refusal) -> Option<Failure> {
    if !PACKAGES.iter().any(|package| method.path.starts_with(*package)) {
        return None;
    }
    Some(refuse(match refusal {
        Refusal::Rate(..) | Refusal::Missing(..) | Refusal::Failed(_) | Refusal::OtherHost => return None,
        _ if method.path == ETCD_AUTHENTICATE.method.name => AUTH_FAILED,
        Refusal::Anonymous(_) => USER_EMPTY,
        Refusal::Token(_) | Refusal::UnknownToken(_) | Refusal::Lease(_) => INVALID_AUTH_TOKEN,
        Refusal::Role(_) | Refusal::Object(_) => PERMISSION_DENIED,
    }))
}
