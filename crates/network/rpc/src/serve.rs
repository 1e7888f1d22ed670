//! Registers handlers under a method's path and its aliases, and opens ports.

use std::sync::Arc;

use grpcio::{
    ClientStreamingSink, DuplexSink, Environment, RequestStream, RpcContext, Server,
    ServerStreamingSink, ServiceBuilder, UnarySink,
};
use protobuf::Message;
use raftgrid_grpc::channel::{MESSAGE_BYTES_MAX, options};
use raftgrid_grpc::port::{self, Limits, open};
pub use raftgrid_grpc::port::{ListenError, STREAMS_PER_CONNECTION_MAX};
use raftgrid_grpc::tls::{Callers, Tls};

use crate::methods::{Rpc, at, open_paths};

const _: () = assert!(MESSAGE_BYTES_MAX == raftgrid_proto::limits::MESSAGE_BYTES_MAX);

/// Memory of a client port for connections, calls, and received bytes that no handler has yet.
pub const BUFFER_BYTES_MAX: usize = 1 << 30;

/// A service under construction.
#[derive(Default)]
pub struct Handlers {
    builder: Option<ServiceBuilder>,
}

macro_rules! register {
    ($(#[$doc:meta])* $name:ident, $add:ident, $req:ty, $sink:ident) => {
        $(#[$doc])*
        pub fn $name<Req: Message, Resp: Message, F>(
            mut self,
            rpc: &'static Rpc<Req, Resp>,
            handler: F,
        ) -> Self
        where
            F: FnMut(RpcContext<'_>, $req, $sink<Resp>) + Send + Clone + 'static,
        {
            let mut builder = self.builder.take().unwrap_or_else(ServiceBuilder::new);
            for path in std::iter::once(&rpc.method.name).chain(rpc.aliases) {
                let mut method = at::<Req, Resp>(rpc.method.ty, path);
                // A replica joins the commands of many requests.
                if !path.contains(".PeerService/") {
                    method.req_mar.de = crate::request::parse;
                }
                builder = builder.$add(&method, handler.clone());
            }
            self.builder = Some(builder);
            self
        }
    };
}

impl Handlers {
    /// Returns a service without handlers.
    pub fn new() -> Self {
        Self::default()
    }

    register!(
        /// Adds a handler for one request and one response. Only for tests: see [`crate::request`].
        unary,
        add_unary_handler,
        Req,
        UnarySink
    );
    register!(
        /// Adds a handler for a stream of requests and one response.
        client_streaming,
        add_client_streaming_handler,
        RequestStream<Req>,
        ClientStreamingSink
    );
    register!(
        /// Adds a handler for one request and a stream of responses. Only for tests, like `unary`.
        server_streaming,
        add_server_streaming_handler,
        Req,
        ServerStreamingSink
    );
    register!(
        /// Adds a handler for streams in both directions.
        duplex,
        add_duplex_streaming_handler,
        RequestStream<Req>,
        DuplexSink
    );

    pub fn build(mut self) -> grpcio::Service {
        self.builder.take().unwrap_or_else(ServiceBuilder::new).build()
    }
}

/// Starts a server with `services` on `address` (host:port; port 0 selects a free one). Returns the
/// server and its port.
pub fn listen(
    env: &Arc<Environment>,
    address: &str,
    services: Vec<grpcio::Service>,
) -> Result<(Server, u16), ListenError> {
    open(
        env,
        options(env),
        address,
        services,
        limits(STREAMS_PER_CONNECTION_MAX, BUFFER_BYTES_MAX),
        None,
    )
}

/// Like `listen`, with another limit for the open streams of one connection. Further calls wait in
/// the client. Above `buffer_bytes_max` for the whole port, gRPC ends calls at random. With `tls`,
/// the port proves its identity to clients. It doesn't ping a worker between its heartbeats.
pub fn listen_with(
    env: &Arc<Environment>,
    address: &str,
    services: Vec<grpcio::Service>,
    streams_max: i32,
    buffer_bytes_max: usize,
    tls: Option<&Arc<Tls>>,
) -> Result<(Server, u16), ListenError> {
    let tls = tls.map(|tls| tls.server(Callers::Clients));
    let limits = Limits {
        ping_after: raftgrid_grpc::channel::QUIET_TIME,
        ..limits(streams_max, buffer_bytes_max)
    };
    open(env, options(env), address, services, limits, tls)
}

/// Like `listen`, for other replicas. See [`port::listen_mutual`].
pub fn listen_mutual(
    env: &Arc<Environment>,
    address: &str,
    services: Vec<grpcio::Service>,
    tls: Option<&Arc<Tls>>,
) -> Result<(Server, u16), ListenError> {
    port::listen_mutual(env, address, services, tls, open_paths().collect())
}

/// Returns the limits of a port for clients.
pub fn limits(streams_max: i32, buffer_bytes_max: usize) -> Limits {
    let buffer_bytes_max = Some(buffer_bytes_max);
    let open_paths = open_paths().collect();
    Limits { streams_max, buffer_bytes_max, open_paths, ping_after: port::PING_AFTER }
}
