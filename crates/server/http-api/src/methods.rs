//! The methods of the HTTP API.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MethodDescriptor};
use raftgrid_rpc::grpcio::MethodType;
use raftgrid_rpc::methods::RULES;
use raftgrid_rpc::rule::Need;

pub(crate) struct Method {
    pub(crate) grpc_path: &'static str,
    pub(crate) ty: MethodType,
    pub(crate) need: Need,
    pub(crate) descriptor: MethodDescriptor,
}

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(raftgrid_proto::DESCRIPTORS).expect("protoc has written the descriptors")
});

/// Those of raftgrid, by HTTP path.
pub(crate) static METHODS: LazyLock<BTreeMap<String, Method>> = LazyLock::new(|| {
    let offered = RULES
        .iter()
        .filter(|(_, ty, rule)| rule.need != Need::OtherPort && !matches!(ty, MethodType::Duplex));
    offered
        .filter_map(|(path, ..)| {
            Some((format!("/v1/{}", path.strip_prefix("/raftgrid.v1.")?), describe(path)?))
        })
        .collect()
});

/// Those of etcd, by their HTTP path after `/v3/`.
pub(crate) static ETCD_METHODS: LazyLock<BTreeMap<&str, Method>> = LazyLock::new(|| {
    ETCD_PATHS.iter().filter_map(|(http, grpc)| Some((*http, describe(grpc)?))).collect()
});

const ETCD_PATHS: &[(&str, &str)] = &[
    ("kv/range", "/etcdserverpb.KV/Range"),
    ("kv/put", "/etcdserverpb.KV/Put"),
    ("kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "/etcdserverpb.KV/Txn"),
    ("kv/compaction", "/etcdserverpb.KV/Compact"),
    ("watch", "/etcdserverpb.Watch/Watch"),
    ("lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/list", "/etcdserverpb.Cluster/MemberList"),
    ("cluster/member/add", "/etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/update", "/etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/remove", "/etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/promote", "/etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "/etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "/etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "/etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "/etcdserverpb.Maintenance/MoveLeader"),
    ("auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "/etcdserverpb.Auth/Authenticate"),
    ("auth/user/list", "/etcdserverpb.Auth/UserList"),
    ("auth/role/list", "/etcdserverpb.Auth/RoleList"),
    ("lock/lock", "/v3lockpb.Lock/Lock"),
    ("lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("election/campaign", "/v3electionpb.Election/Campaign"),
    ("election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("election/leader", "/v3electionpb.Election/Leader"),
    ("election/observe", "/v3electionpb.Election/Observe"),
    ("election/resign", "/v3electionpb.Election/Resign"),
];

fn describe(path: &str) -> Option<Method> {
    let &(grpc_path, ty, rule) = RULES.iter().find(|(known, ..)| *known == path)?;
    let (service, name) = grpc_path.strip_prefix('/')?.split_once('/')?;
    let descriptor =
        POOL.get_service_by_name(service)?.methods().find(|method| method.name() == name)?;
    Some(Method { grpc_path, ty, need: rule.need, descriptor })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_method_of_etcd_has_a_path() {
        for (path, ..) in
            RULES.iter().filter(|(path, ..)| path.starts_with("/etcd") || path.starts_with("/v3"))
        {
            assert!(ETCD_METHODS.values().any(|method| method.grpc_path == *path), "{path}");
        }
        assert_eq!(ETCD_METHODS.len(), ETCD_PATHS.len());
    }
}
