//! Calls without retries, with any token.

use std::time::Duration;

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use protobuf::Message;
use raftgrid_proto::v1::WhoamiRequest;
use raftgrid_rpc::channel::bulk_api_channel;
use raftgrid_rpc::grpcio::{
    CallOption, ChannelBuilder, ChannelCredentialsBuilder, Client as Stub, ClientDuplexReceiver,
    Error, MetadataBuilder, Method, RpcStatus, RpcStatusCode, WriteFlags,
};
use raftgrid_rpc::methods::{Rpc, WHOAMI};
use raftgrid_rpc::sink::{OpenStream, RequestSink};
use raftgrid_rpc::tls::{TlsFiles, Trust, api_name};
use raftgrid_rpc::token::{METADATA_KEY, Token};

use crate::harness::WAIT_TIMEOUT;

pub const OK: RpcStatusCode = RpcStatusCode::OK;
pub const DENIED: RpcStatusCode = RpcStatusCode::PERMISSION_DENIED;
pub const UNAUTHENTICATED: RpcStatusCode = RpcStatusCode::UNAUTHENTICATED;
pub const UNAVAILABLE: RpcStatusCode = RpcStatusCode::UNAVAILABLE;
pub const PRECONDITION: RpcStatusCode = RpcStatusCode::FAILED_PRECONDITION;

/// One connection to one replica. Clones share it.
#[derive(Clone)]
pub struct Caller {
    stub: Stub,
    header: Option<String>,
    timeout: Duration,
}

impl Caller {
    /// Returns a caller without a token. Without `trust`, it has no TLS.
    pub fn connect(address: &str, trust: Option<&Trust>) -> Self {
        // The usual channel fails its calls if a ping takes two seconds, as it can on a busy
        // machine.
        let channel = bulk_api_channel(&raftgrid_rpc::environment_of("attack", 1), address, trust);
        Self { stub: Stub::new(channel), header: None, timeout: WAIT_TIMEOUT }
    }

    /// Returns a caller that has a certificate.
    pub fn with_certificate(address: &str, trust: &Trust, own: &TlsFiles) -> Self {
        let read = |path| std::fs::read(path).expect("it exists");
        let credentials = ChannelCredentialsBuilder::new().root_cert(trust.authorities().into());
        let channel = ChannelBuilder::new(raftgrid_rpc::environment_of("attack", 1))
            .set_credentials(credentials.cert(read(&own.certificate), read(&own.key)).build())
            .override_ssl_target(api_name(trust.cluster_name()))
            .enable_http_proxy(false)
            .use_local_subchannel_pool(true);
        Self { stub: Stub::new(channel.connect(address)), header: None, timeout: WAIT_TIMEOUT }
    }

    pub fn with(&self, token: &Token) -> Self {
        self.with_header(&token.to_header())
    }

    pub fn with_header(&self, header: &str) -> Self {
        Self { header: Some(header.to_owned()), ..self.clone() }
    }

    /// For calls that may wait for ever once they are admitted.
    pub fn with_short_timeout(&self) -> Self {
        Self { timeout: Duration::from_millis(200), ..self.clone() }
    }

    /// Begins a call of any type. On the wire, all are streams in both directions.
    pub fn open<Req, Resp>(&self, method: &Method<Req, Resp>) -> Call<Req, Resp> {
        let mut headers = MetadataBuilder::new();
        if let Some(header) = &self.header {
            headers.add_str(METADATA_KEY, header).expect("it is ASCII");
        }
        let option = CallOption::default().timeout(self.timeout).headers(headers.build());
        let (requests, responses) =
            self.stub.open_duplex(method, option).expect("the channel is open");
        Call { requests, responses }
    }

    /// Sends one request. Returns the first response, if there is one.
    pub fn call<Req, Resp>(
        &self,
        method: &Method<Req, Resp>,
        request: Req,
    ) -> Result<Option<Resp>, RpcStatus> {
        let mut call = self.open(method);
        call.send_last(request);
        call.receive()
    }

    pub fn code<Req: Message, Resp: Message>(
        &self,
        rpc: &Rpc<Req, Resp>,
        request: Req,
    ) -> RpcStatusCode {
        self.call(&rpc.method, request).map_or_else(|status| status.code(), |_| OK)
    }

    pub fn whoami(&self) -> RpcStatusCode {
        self.code(&WHOAMI, WhoamiRequest::new())
    }
}

/// Dropping it cancels the call.
pub struct Call<Req, Resp> {
    requests: RequestSink<Req>,
    responses: ClientDuplexReceiver<Resp>,
}

impl<Req, Resp> Call<Req, Resp> {
    /// Returns false if the call has ended. `receive` says why.
    pub fn send(&mut self, request: Req) -> bool {
        block_on(self.requests.send((request, WriteFlags::default()))).is_ok()
    }

    pub fn send_last(&mut self, request: Req) {
        if self.send(request) {
            let _ = block_on(self.requests.close());
        }
    }

    pub fn receive(&mut self) -> Result<Option<Resp>, RpcStatus> {
        block_on(self.responses.try_next()).map_err(|error| match error {
            Error::RpcFailure(status) => status,
            other => RpcStatus::with_message(RpcStatusCode::UNKNOWN, other.to_string()),
        })
    }

    /// Reads all responses, and returns the status.
    pub fn end(mut self) -> RpcStatusCode {
        loop {
            match self.receive() {
                Ok(Some(_)) => {}
                Ok(None) => return OK,
                Err(status) => return status.code(),
            }
        }
    }
}
