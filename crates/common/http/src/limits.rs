//! Limits of the HTTP port.

use std::time::Duration;

/// Open connections. A further one closes the oldest of the IP address that has the most. That one
/// gets no response, which is counted.
pub const CONNECTIONS_MAX: usize = 64;
/// Connections that an application keeps open for its calls. They don't count as open connections.
pub const KEPT_CONNECTIONS_MAX: usize = 256;
/// Those of them that one IP address may have.
pub const KEPT_PER_ADDRESS_MAX: usize = KEPT_CONNECTIONS_MAX / 2;
/// How long a TLS handshake may take.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the port discards the rest of a request after its response.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Threads that produce responses.
pub const HANDLER_THREADS: usize = 2;
/// Bytes of a request's head.
pub const HEAD_BYTES_MAX: usize = 16 * 1024;
/// Header lines of a request.
pub const HEADERS_MAX: usize = 64;
/// How long a client may take to send its head.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection may last, however slowly the client reads. Each connection serves one
/// request. An application can allow more.
pub const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// Silence after which TCP checks that the client still exists.
pub const PROBE_AFTER: Duration = Duration::from_secs(30);
/// Pause after a failed accept, for example without free file descriptors, so that the loop doesn't
/// spin.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const _: () = assert!(HEAD_BYTES_MAX >= 8 * 1024, "hyper needs a buffer of at least 8 KiB");
