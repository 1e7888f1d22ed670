//! Opens ports.

use std::ffi::CString;
use std::sync::Arc;
use std::time::Duration;

use grpcio::{
    ChannelBuilder, Environment, ResourceQuota, Server, ServerBuilder, ServerCredentials,
};

use crate::channel::{is_loopback, option_name, options};
use crate::patches;
use crate::tls::{Callers, Tls};

/// Time for a new connection to finish its handshakes: TLS, and the settings of HTTP/2.
const HANDSHAKE_TIMEOUT_MS: i32 = 10_000;
/// The usual value of `Limits::ping_after`.
pub const PING_AFTER: Duration = Duration::from_secs(20);
/// Open streams of one connection.
pub const STREAMS_PER_CONNECTION_MAX: i32 = 10_000;
/// Bytes of the headers of a call. gRPC's 8 KiB are too few for a JWT with many groups.
const HEADER_BYTES_MAX: i32 = 16 << 10;

/// A port couldn't be opened.
#[derive(Debug, thiserror::Error)]
#[error("failed to listen on {address}: {cause}")]
pub struct ListenError {
    /// host:port.
    pub address: String,
    /// Why, and what to try.
    pub cause: String,
}

/// What the callers of a port may take.
pub struct Limits {
    /// Open streams of one connection. Further calls wait in the client.
    pub streams_max: i32,
    /// Above this memory for the whole port, gRPC ends calls at random.
    pub buffer_bytes_max: Option<usize>,
    /// The methods that read the request of an unauthenticated client.
    pub open_paths: Vec<&'static str>,
    /// Silence after which the port pings a caller.
    pub ping_after: Duration,
}

/// Opens a port for other replicas. They need a certificate of one of `tls`'s authorities. Without
/// `tls`, anyone can connect. Memory has no limit, because gRPC would end streams of Raft messages.
pub fn listen_mutual(
    env: &Arc<Environment>,
    address: &str,
    services: Vec<grpcio::Service>,
    tls: Option<&Arc<Tls>>,
    open_paths: Vec<&'static str>,
) -> Result<(Server, u16), ListenError> {
    let tls = tls.map(|tls| tls.server(Callers::Replicas));
    let limits = Limits {
        streams_max: STREAMS_PER_CONNECTION_MAX,
        buffer_bytes_max: None,
        open_paths,
        ping_after: PING_AFTER,
    };
    open(env, options(env), address, services, limits, tls)
}

/// Starts a server on `address` (host:port; port 0 selects a free one). Returns the server and its
/// port. Beyond loopback, it fails unless gRPC was built with the patches of `native/`.
pub fn open(
    env: &Arc<Environment>,
    options: ChannelBuilder,
    address: &str,
    services: Vec<grpcio::Service>,
    Limits { streams_max, buffer_bytes_max, open_paths, ping_after }: Limits,
    tls: Option<ServerCredentials>,
) -> Result<(Server, u16), ListenError> {
    let refused = |cause: String| ListenError { address: address.to_owned(), cause };
    let failed = |cause: String| {
        refused(format!("{cause}; choose another address, or stop the program that uses this one"))
    };
    if !is_loopback(address)
        && let Some(fault) = patches::fault()
    {
        return Err(refused(fault));
    }
    // Try to bind first, because gRPC would only log the error, over several lines.
    std::net::TcpListener::bind(address).map_err(|error| failed(error.to_string()))?;
    let open_paths = CString::new(open_paths.join(" ")).expect("paths have no zero byte");
    // Without `reuse_port(false)`, gRPC would share a busy port with the other process.
    let options = options
        .max_concurrent_stream(streams_max)
        // A connection is slow until a handler of another method reads from it
        // (native/flood_guard.h).
        .raw_cfg_string(option_name("raftgrid.open_paths"), open_paths)
        .raw_cfg_int(option_name("grpc.max_metadata_size"), HEADER_BYTES_MAX)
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
        .keepalive_time(ping_after)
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
        Some(credentials) => {
            (credentials, ", or gRPC does not support the type of the certificate's key")
        }
        None => (ServerCredentials::insecure(), ""),
    };
    let port = server
        .add_listening_port(address, credentials)
        .map_err(|_| failed(format!("the address is in use or cannot be bound{or}")))?;
    server.start();
    Ok((server, port))
}
