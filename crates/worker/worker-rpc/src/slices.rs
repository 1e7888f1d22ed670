//! The slice ports of workers, and the client for them (decision 0068).
//!
//! A port has a self-signed certificate, which its callers get from the ledger together with a
//! token. Ports and clients have their own completion threads, so that slices never delay a lease.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use grpcio::{
    CallOption, Client, Environment, MetadataBuilder, Server, ServerCredentialsBuilder, Service,
};
use parking_lot::Mutex;
use raftgrid_aggregation::slices::{SliceCall, SliceCallback, SliceClient, SliceError};
use raftgrid_base::panics::contained;
use raftgrid_grpc::port::open;
use raftgrid_proto::limits::SLICE_MESSAGE_BYTES_MAX;
use raftgrid_proto::v1::{GetStateRequest, SlicePort, StateChunk};
use raftgrid_rpc::channel::{environment_of, options, slow_link_options};
use raftgrid_rpc::methods::{GET_PEER_STATE, GET_SLICE, Rpc, SUM_SLICE};
use raftgrid_rpc::serve::{BUFFER_BYTES_MAX, ListenError, STREAMS_PER_CONNECTION_MAX, limits};
use raftgrid_rpc::tls::{Trust, api_name};

use crate::limits::STATE_CHUNK_TIMEOUT;

/// The metadata key of the token.
pub const TOKEN_KEY: &str = "raftgrid-token";
/// Takes the place of a cluster's name in the certificates.
const NAME: &str = "slices";
/// Connections that a client keeps. The least recently used one is closed.
const CONNECTIONS_MAX: usize = 512;
/// Ends a call that never gets an answer. Pings notice a silent worker much sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const MESSAGE_BYTES_MAX: i32 = SLICE_MESSAGE_BYTES_MAX as i32;

/// The completion threads also encrypt and sum the slices, so a large machine gets more of them.
const THREADS_MAX: usize = 16;

static ENVIRONMENT: LazyLock<Arc<Environment>> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    environment_of("slices", (cores / 2).clamp(1, THREADS_MAX))
});

/// Opens a port with a new certificate. Returns the server, its port, and the certificate as PEM.
pub fn listen(address: &str, service: Service) -> Result<(Server, u16, String), ListenError> {
    let made = rcgen::generate_simple_self_signed([api_name(NAME)]);
    let made = made
        .map_err(|error| ListenError { address: address.to_owned(), cause: error.to_string() })?;
    let certificate = made.cert.pem();
    let key = made.signing_key.serialize_pem();
    let tls = ServerCredentialsBuilder::new()
        .add_cert(certificate.clone().into_bytes(), key.into_bytes())
        .build();
    let options = options(&ENVIRONMENT).max_receive_message_len(MESSAGE_BYTES_MAX);
    let limits = limits(STREAMS_PER_CONNECTION_MAX, BUFFER_BYTES_MAX);
    let (server, port) = open(&ENVIRONMENT, options, address, vec![service], limits, Some(tls))?;
    Ok((server, port, certificate))
}

/// Calls its callbacks on a completion thread.
#[derive(Default)]
pub struct GrpcSliceClient {
    /// By address and certificate, the least recently used first.
    connections: Mutex<VecDeque<(String, String, Client)>>,
}

impl GrpcSliceClient {
    /// Fetches a part of a shard's state. Blocks.
    pub(crate) fn get_state(
        &self,
        port: &SlicePort,
        request: &GetStateRequest,
    ) -> Result<StateChunk, SliceError> {
        self.ask(port, &GET_PEER_STATE, request, STATE_CHUNK_TIMEOUT)
    }

    /// Makes one call. Blocks.
    pub(crate) fn ask<Req, Resp: Unpin>(
        &self,
        port: &SlicePort,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, SliceError> {
        let option = call_option(port, timeout)?;
        let client = self.connection(port)?;
        let answer = client.unary_call_async(&rpc.method, request, option);
        let answer = futures::executor::block_on(contained(answer.map_err(cause)?));
        answer.ok_or_else(|| unavailable("the answer has no message"))?.map_err(cause)
    }

    fn connection(&self, port: &SlicePort) -> Result<Client, SliceError> {
        let mut connections = self.connections.lock();
        let known = connections
            .iter()
            .position(|(address, pem, _)| *address == port.address && *pem == port.certificate);
        let client = match known.and_then(|at| connections.remove(at)) {
            Some((.., client)) => client,
            None => connect(port)?,
        };
        connections.push_back((port.address.clone(), port.certificate.clone(), client.clone()));
        if connections.len() > CONNECTIONS_MAX {
            connections.pop_front();
        }
        Ok(client)
    }
}

fn call_option(port: &SlicePort, timeout: Duration) -> Result<CallOption, SliceError> {
    let mut metadata = MetadataBuilder::with_capacity(1);
    metadata
        .add_str(TOKEN_KEY, &port.token)
        .map_err(|_| unavailable("the token is not printable"))?;
    Ok(CallOption::default().timeout(timeout).headers(metadata.build()))
}

/// A trainer names the port, so only an IP address is allowed, and none of gRPC's other targets.
fn connect(port: &SlicePort) -> Result<Client, SliceError> {
    let address: SocketAddr = port
        .address
        .parse()
        .map_err(|_| unavailable(format!("{:?} is not IP:port", port.address)))?;
    let trust = Trust::new(NAME, &port.certificate).map_err(unavailable)?;
    let options = slow_link_options(&ENVIRONMENT)
        .max_receive_message_len(MESSAGE_BYTES_MAX)
        .max_send_message_len(MESSAGE_BYTES_MAX);
    Ok(Client::new(trust.secured(options).connect(&address.to_string())))
}

impl SliceClient for GrpcSliceClient {
    fn call(&self, port: &SlicePort, call: SliceCall, done: SliceCallback) {
        let started = self.connection(port).and_then(|client| {
            let option = call_option(port, CALL_TIMEOUT)?;
            let answer = match &call {
                SliceCall::Get(request) => {
                    client.unary_call_async(&GET_SLICE.method, request, option)
                }
                SliceCall::Sum(request) => {
                    client.unary_call_async(&SUM_SLICE.method, request.as_ref(), option)
                }
            };
            Ok((answer.map_err(cause)?, client))
        });
        match started {
            Ok((answer, client)) => {
                client.spawn(async move {
                    // grpcio panics if a call succeeds without a message.
                    done(match contained(answer).await {
                        Some(answer) => answer.map_err(cause),
                        None => Err(unavailable("the answer has no message")),
                    });
                });
            }
            Err(error) => done(Err(error)),
        }
    }
}

fn unavailable(cause: impl ToString) -> SliceError {
    SliceError::Unavailable(cause.to_string())
}

fn cause(error: grpcio::Error) -> SliceError {
    match error {
        grpcio::Error::RpcFailure(status) => unavailable(status.message()),
        other => unavailable(other),
    }
}
