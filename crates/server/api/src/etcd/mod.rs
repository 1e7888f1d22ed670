//! The API of etcd 3, for its clients. docs/reference/etcd-api.md says what differs.
//!
//! Its keys are those of `KvService`. A handler has the error messages of etcd, because clients
//! compare them.

mod answers;
mod auth;
mod calls;
mod cluster;
mod election;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod pacer;
mod page_counts;
mod range;
mod snapshot;
pub(crate) mod state;
mod waiting;
mod watch;

use crate::serving::router::Router;

pub(crate) fn register(router: Router) -> Router {
    let router = watch::register(lease::register(kv::register(range::register(router))));
    let router = election::register(lock::register(router));
    auth::register(maintenance::register(snapshot::register(cluster::register(router))))
}
