//! Registers handlers under a method's path and its aliases, and opens ports.

use std::ffi::CString;
use std::sync::Arc;
use std::time::Duration;

use grpcio::{
    ChannelBuilder, ClientStreamingSink, DuplexSink, Environment, RequestStream, ResourceQuota, RpcContext, Server,
    ServerBuilder, ServerCredentials, ServerStreamingSink, ServiceBuilder, UnarySink,
};
use protobuf::Message;

use crate::channel::{option_name, options};
use crate::methods::{Rpc, at, open_paths};
use crate::tls::{Callers, Tls};

/// Time for a new connection to finish its handshakes: TLS, and the settings of HTTP/2.
const HANDSHAKE_TIMEOUT_MS: i32 = 10_000;
/// Open streams of one connection.
pub const STREAMS_PER_CONNECTION_MAX: i32 = 10_000;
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
        pub fn $name<Req: Message, Resp: Message, F>(mut self, rpc: &'static Rpc<Req, Resp>, handler: F) -> Self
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
        unary, add_unary_handler, Req, UnarySink
    );
    register!(
        /// Adds a handler for a stream of requests and one response.
        client_streaming, add_client_streaming_handler, RequestStream<Req>, ClientStreamingSink
    );
    register!(
        /// Adds a handler for one request and a stream of responses. Only for tests, like `unary`.
        server_streaming, add_server_streaming_handler, Req, ServerStreamingSink
    );
    register!(
        /// Adds a handler for streams in both directions.
        duplex, add_duplex_streaming_handler, RequestStream<Req>, DuplexSink
    );

    pub fn build(mut self) -> grpcio::Service {
        self.builder.take().unwrap_or_else(ServiceBuilder::new).build()
    }
}

/// A port couldn't be opened.
#[derive(Debug, thiserror::Error)]
#[error("failed to listen on {address}: {cause}; choose another address, or stop the program that uses this one")]
pub struct ListenError {
    /// host:port.
    pub address: String,
    pub cause: String,
}

/// Starts a server with `services` on `address` (host:port; port 0 selects a free one). Returns the
/// server and its port.
pub fn listen(
    env: &Arc<Environment>,
    address: &str,
    services: Vec<grpcio::Service>,
) -> Result<(Server, u16), ListenError> {
    open(env, options(env), address, services, STREAMS_PER_CONNECTION_MAX, Some(BUFFER_BYTES_MAX), None)
}

/// Like `listen`, for other replicas. They need a certificate of one of `tls`'s authorities. Without
/// `tls`, anyone can connect. Memory has no limit, because gRPC would end streams of Raft messages.
pub fn listen_mutual(
    env: &Arc<Environment>,
    address: &str,
    services: Vec<grpcio::Service>,
    tls: Option<&Arc<Tls>>,
) -> Result<(Server, u16), ListenError> {
    let tls = tls.map(|tls| tls.server(Callers::Replicas));
    open(env, options(env), address, services, STREAMS_PER_CONNECTION_MAX, None, tls)
}

/// Like `listen`, with another limit for the open streams of one connection. Further calls wait in
/// the client. Above `buffer_bytes_max` for the whole port, gRPC ends calls at random. With `tls`,
/// the port proves its identity to clients.
pub fn listen_with(
    env: &Arc<Environment>,
    address: &str,
    services: Vec<grpcio::Service>,
    streams_max: i32,
    buffer_bytes_max: usize,
    tls: Option<&Arc<Tls>>,
) -> Result<(Server, u16), ListenError> {
    let tls = tls.map(|tls| tls.server(Callers::Clients));
    open(env, options(env), address, services, streams_max, Some(buffer_bytes_max), tls)
}

pub(crate) fn open(
    env: &Arc<Environment>,
    options: ChannelBuilder,
    address: &str,
    services: Vec<grpcio::Service>,
    streams_max: i32,
    buffer_bytes_max: Option<usize>,
    tls: Option<ServerCredentials>,
) -> Result<(Server, u16), ListenError> {
    let failed = |cause: String| ListenError { address: address.to_owned(), cause };
    // Try to bind first, because gRPC would only log the error, over several lines.
    std::net::TcpListener::bind(address).map_err(|error| failed(error.to_string()))?;
    let open_paths = CString::new(open_paths().collect::<Vec<_>>().join(" ")).expect("paths have no zero byte");
    // Without `reuse_port(false)`, gRPC would share a busy port with the other process.
    let options = options
        .max_concurrent_stream(streams_max)
        // A connection is slow until a handler of another method reads from it (scripts/cxx/guard.h).
        .raw_cfg_string(option_name("raftgrid.open_paths"), open_paths)
        // The client decides what it accepts. Those of etcd accept any size.
        .max_send_message_len(-1)
        .reuse_port(false)
        // Otherwise a connection that sends nothing keeps its descriptor for two minutes.
        .raw_cfg_int(option_name("grpc.server_handshake_timeout_ms"), HANDSHAKE_TIMEOUT_MS)
        // The client ends a call at its deadline. If the server does so too, it resets the stream
        // several times, and clients that use tonic close the connection.
        .raw_cfg_int(option_name("grpc.enable_deadline_checking"), 0)
        // Detects a stopped or vanished client and releases its streams. On a slow link, the ping
        // waits behind the data of a download.
        .keepalive_time(Duration::from_secs(20))
        .keepalive_timeout(Duration::from_secs(30))
        .http2_max_pings_without_data(0);
    let options = match buffer_bytes_max {
        Some(bytes) => options.set_resource_quota(ResourceQuota::new(None).resize_memory(bytes)),
        None => options,
    };
    let mut builder = ServerBuilder::new(env.clone()).channel_args(options.build_args());
    for service in services {
        builder = builder.register_service(service);
    }
    let mut server = builder.build().map_err(|error| failed(error.to_string()))?;
    let (credentials, or) = match tls {
        Some(credentials) => (credentials, ", or gRPC does not support the type of the certificate's key"),
        None => (ServerCredentials::insecure(), ""),
    };
    let port = server
        .add_listening_port(address, credentials)
        .map_err(|_| failed(format!("the address is in use or cannot be bound{or}")))?;
    server.start();
    Ok((server, port))
}
