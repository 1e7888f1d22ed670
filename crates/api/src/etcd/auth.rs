//! The Auth service. raftgrid has no users of etcd, so authentication is always off.

use raftgrid_proto::etcd::*;
use raftgrid_rpc::methods;

use super::answers::{header, refuse, AUTH_NOT_ENABLED};
use crate::router::Router;

pub(super) fn register(router: Router) -> Router {
    router
        .unary(&methods::ETCD_AUTH_STATUS, |core, _, _| async move {
            let mut response = AuthStatusResponse::new();
            response.set_header(header(&core, 0));
            Ok(response)
        })
        .unary(&methods::ETCD_USER_LIST, |core, _, _| async move {
            let mut response = AuthUserListResponse::new();
            response.set_header(header(&core, 0));
            Ok(response)
        })
        .unary(&methods::ETCD_ROLE_LIST, |core, _, _| async move {
            let mut response = AuthRoleListResponse::new();
            response.set_header(header(&core, 0));
            Ok(response)
        })
        .unary(&methods::ETCD_AUTHENTICATE, |_, _, _| async move { Err(refuse(AUTH_NOT_ENABLED)) })
}
