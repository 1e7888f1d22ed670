//! Settings of a client.

use std::time::Duration;

use raftgrid_rpc::tls::Trust;
use raftgrid_rpc::token::Token;

use crate::endpoints::Endpoints;
use crate::error::ClientError;
use crate::limits::{ATTEMPT_TIMEOUT, CALL_TIMEOUT, FIRST_CHUNK, STREAM_TIMEOUT, TRANSFER_TIMEOUT};

/// The endpoints, identity and timeouts of a client.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// host:port of one or more replicas. The client learns the others from answers.
    pub endpoints: Vec<String>,
    /// Timeout of a call, including retries.
    pub timeout: Duration,
    /// Timeout of one attempt. After it, the next endpoint is tried.
    pub attempt_timeout: Duration,
    /// Timeout of a watch or a followed log.
    pub stream_timeout: Duration,
    /// Timeout of an upload or download. It also ends if its attempts make no progress for
    /// `timeout`.
    pub transfer_timeout: Duration,
    /// Timeout of the first chunk of a download. A large artifact then gets more time.
    pub first_chunk_timeout: Duration,
    /// Name of the completion threads, if the client has its own environment.
    pub name: String,
    /// Whether pings find a replica that hangs during a small call. Otherwise the caller must find
    /// it.
    pub pings: bool,
    /// `None`: connections are not encrypted.
    pub trust: Option<Trust>,
    /// Sent with each call, but without `trust` only to loopback addresses.
    pub token: Option<Token>,
}

impl ClientConfig {
    /// Fails if a client would refuse the endpoints. Connects to nothing.
    pub fn check_endpoints(&self) -> Result<(), ClientError> {
        Endpoints::new(&self.endpoints).map(drop)
    }

    /// Returns the default settings for these endpoints.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { endpoints: endpoints.into_iter().map(Into::into).collect(), ..Self::default() }
    }
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            timeout: CALL_TIMEOUT,
            attempt_timeout: ATTEMPT_TIMEOUT,
            stream_timeout: STREAM_TIMEOUT,
            transfer_timeout: TRANSFER_TIMEOUT,
            first_chunk_timeout: FIRST_CHUNK,
            name: "client".to_owned(),
            pings: true,
            trust: None,
            token: None,
        }
    }
}
