//! Creates channels. A process uses one environment with a few completion threads, and separate
//! connections for Raft, small calls and bulk data.

use std::ffi::CString;
use std::sync::Arc;
use std::time::Duration;

use grpcio::{Channel, ChannelBuilder, Environment};

use crate::proxy;
use crate::tls::{Tls, Trust};

/// Largest message, in bytes. Clients and servers refuse larger ones.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Silence after which a quiet connection is pinged. It is longer than the time between two
/// heartbeats of a worker.
pub const QUIET_TIME: Duration = Duration::from_secs(75);

/// Maximum number of completion threads of an environment. More threads mostly wake each other,
/// because one thread reads a connection while another owns its calls.
const COMPLETION_THREADS_MAX: usize = 4;

/// Creates an environment with one completion thread for every two cores. In the smallest cluster,
/// three processes share two cores.
pub fn environment(name: &str) -> Arc<Environment> {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    environment_of(name, (cores / 2).clamp(1, COMPLETION_THREADS_MAX))
}

/// Creates an environment with this number of completion threads.
pub fn environment_of(name: &str, threads: usize) -> Arc<Environment> {
    Arc::new(grpcio::EnvBuilder::new().cq_count(threads).name_prefix(name).build())
}

pub(crate) fn option_name(name: &'static str) -> CString {
    CString::new(name).expect("the literal has no zero byte")
}

/// Options that clients and servers share.
pub fn options(env: &Arc<Environment>) -> ChannelBuilder {
    let message_bytes_max = i32::try_from(MESSAGE_BYTES_MAX).expect("the limit is below 2 GiB");
    ChannelBuilder::new(env.clone())
        .max_receive_message_len(message_bytes_max)
        .max_send_message_len(message_bytes_max)
        // Only bandwidth probes enlarge the windows of HTTP/2 (decision 0047).
        .http2_bdp_probe(true)
        // Don't treat the pings of clients as an attack.
        .http2_min_recv_ping_interval_without_data(Duration::from_secs(1))
        .http2_max_ping_strikes(0)
        // gRPC checks the size of a message before it decompresses it, and no raftgrid client
        // compresses. With this option, our build also omits the compression filter.
        .raw_cfg_int(option_name("grpc.per_message_decompression"), 0)
        // Nothing reads these statistics, and they cost time in each call.
        .raw_cfg_int(option_name("grpc.enable_channelz"), 0)
}

fn client_options(env: &Arc<Environment>) -> ChannelBuilder {
    options(env)
        .http2_bdp_probe(false)
        .enable_retry(false)
        .enable_http_proxy(false)
        .use_local_subchannel_pool(true)
        .initial_reconnect_backoff(Duration::from_millis(50))
        .max_reconnect_backoff(Duration::from_millis(500))
        // Detects a stopped or vanished server within three seconds during a call.
        .keepalive_time(Duration::from_secs(1))
        .keepalive_timeout(Duration::from_secs(2))
        .http2_max_pings_without_data(0)
}

/// Makes a connection with mutual TLS that must lead to this node.
#[derive(Clone, Copy, Debug)]
pub struct Proof<'a> {
    /// The certificate of this replica and the authorities it trusts.
    pub tls: &'a Tls,
    /// The expected node.
    pub node_id: u64,
}

fn proved(options: ChannelBuilder, proof: Option<Proof<'_>>) -> ChannelBuilder {
    match proof {
        Some(proof) => proof.tls.secured(options, proof.node_id),
        None => options,
    }
}

/// Opens a connection for small calls. `address` is host:port.
pub fn channel(env: &Arc<Environment>, address: &str) -> Channel {
    channel_to(env, address, None)
}

/// Like `channel`, but with `proof` the other end must prove its identity. Without it, the
/// connection is not encrypted.
pub fn channel_to(env: &Arc<Environment>, address: &str, proof: Option<Proof<'_>>) -> Channel {
    proved(client_options(env), proof).connect(address)
}

/// Opens a connection for models, gradients, fragments and snapshots.
pub fn bulk_channel(env: &Arc<Environment>, address: &str) -> Channel {
    bulk_channel_to(env, address, None)
}

/// Like `bulk_channel`, with `proof` as in `channel_to`.
pub fn bulk_channel_to(env: &Arc<Environment>, address: &str, proof: Option<Proof<'_>>) -> Channel {
    proved(bulk_options(env), proof).connect(address)
}

/// Like `bulk_channel_to`, but it takes a minute to notice a replica that hangs. So a short outage
/// doesn't end a long transfer.
pub fn patient_channel_to(
    env: &Arc<Environment>,
    address: &str,
    proof: Option<Proof<'_>>,
) -> Channel {
    proved(slow_link_options(env), proof).connect(address)
}

fn bulk_options(env: &Arc<Environment>) -> ChannelBuilder {
    client_options(env).http2_bdp_probe(true)
}

/// Like `channel`, to a client port. With `trust`, the other end must be a replica of that cluster.
pub fn api_channel(env: &Arc<Environment>, address: &str, trust: Option<&Trust>) -> Channel {
    trusted(proxied(client_options(env), address), trust).connect(address)
}

/// Like `api_channel`, for a caller that notices by itself when the server hangs. An open call
/// causes hardly any pings. The connection still ends if the server's kernel acknowledges no data
/// for two seconds.
pub fn quiet_api_channel(env: &Arc<Environment>, address: &str, trust: Option<&Trust>) -> Channel {
    trusted(proxied(client_options(env).keepalive_time(QUIET_TIME), address), trust)
        .connect(address)
}

/// Like `bulk_channel`, with `trust` as in `api_channel`. On a slow link, a ping waits long behind
/// the data of a transfer. So this connection takes a minute to notice a server that hangs.
pub fn bulk_api_channel(env: &Arc<Environment>, address: &str, trust: Option<&Trust>) -> Channel {
    trusted(proxied(slow_link_options(env), address), trust).connect(address)
}

pub fn slow_link_options(env: &Arc<Environment>) -> ChannelBuilder {
    bulk_options(env)
        .keepalive_time(Duration::from_secs(10))
        .keepalive_timeout(Duration::from_secs(50))
}

fn proxied(options: ChannelBuilder, address: &str) -> ChannelBuilder {
    match (!is_loopback(address)).then(|| CString::new(proxy::find(address)?).ok()).flatten() {
        Some(url) => {
            options.enable_http_proxy(true).raw_cfg_string(option_name("grpc.http_proxy"), url)
        }
        None => options,
    }
}

fn trusted(options: ChannelBuilder, trust: Option<&Trust>) -> ChannelBuilder {
    match trust {
        Some(trust) => trust.secured(options),
        None => options,
    }
}

/// Whether `address` (host:port) is on this machine's loopback interface.
pub fn is_loopback(address: &str) -> bool {
    raftgrid_base::is_loopback_host(address.rsplit_once(':').map_or(address, |(host, _)| host))
}
