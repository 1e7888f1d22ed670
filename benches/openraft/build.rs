//! Generates the gRPC service. Each message is a field of bytes, which postcard encodes.

use tonic_build::manual::{Builder, Method, MethodBuilder, Service};

fn method(name: &str, route: &str) -> MethodBuilder {
    Method::builder()
        .name(name)
        .route_name(route)
        .input_type("crate::network::Message")
        .output_type("crate::network::Message")
        .codec_path("tonic_prost::ProstCodec")
}

fn main() {
    let service = Service::builder()
        .package("raft")
        .name("Peer")
        .method(method("vote", "Vote").build())
        .method(method("append", "Append").client_streaming().server_streaming().build())
        .build();
    Builder::new().compile(&[service]);
}
