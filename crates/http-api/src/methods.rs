//! The methods of the HTTP API.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MethodDescriptor};
use raftgrid_rpc::grpcio::MethodType;
use raftgrid_rpc::methods::RULES;
use raftgrid_rpc::rule::{Need, Rule};

pub(crate) struct Method {
    pub(crate) grpc_path: &'static str,
    pub(crate) ty: MethodType,
    pub(crate) need: Need,
    pub(crate) descriptor: MethodDescriptor,
}

/// By HTTP path.
pub(crate) static METHODS: LazyLock<BTreeMap<String, Method>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(raftgrid_proto::DESCRIPTORS).expect("protoc has written the descriptors");
    RULES.iter().filter_map(|&(path, ty, rule)| describe(&pool, path, ty, rule)).collect()
});

/// Returns `None` for a method that HTTP doesn't offer.
fn describe(pool: &DescriptorPool, grpc_path: &'static str, ty: MethodType, rule: Rule) -> Option<(String, Method)> {
    if rule.need == Need::OtherPort || matches!(ty, MethodType::Duplex) {
        return None;
    }
    let (service, name) = grpc_path.strip_prefix("/raftgrid.v1.")?.split_once('/')?;
    let found = pool.get_service_by_name(&format!("raftgrid.v1.{service}"))?;
    let descriptor = found.methods().find(|method| method.name() == name)?;
    Some((format!("/v1/{service}/{name}"), Method { grpc_path, ty, need: rule.need, descriptor }))
}
