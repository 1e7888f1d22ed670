//! Calls the replica's own client port with encoded messages.

use std::io::Read;
use std::sync::Arc;

use futures::SinkExt;
use raftgrid_http::Connection;
use raftgrid_proto::v1::{AccessRole, WhoamiRequest};
use raftgrid_rpc::channel::api_channel;
use raftgrid_rpc::grpcio::{
    self, CallOption, Client, ClientDuplexReceiver, ClientSStreamReceiver, Environment, GrpcSlice,
    Marshaller, MessageReader, WriteFlags,
};
use raftgrid_rpc::methods::WHOAMI;
use raftgrid_rpc::sink::{OpenStream, RequestSink};
use raftgrid_rpc::tls::Tls;

use crate::error::Answer;
use crate::json;
use crate::limits::{CALL_TIMEOUT, COMMIT_TIMEOUT, MESSAGE_TIMEOUT};
use crate::methods::Method;
use crate::request_body::Reader;
use crate::tls::PerCertificate;

type Encoded = Vec<u8>;

/// Dropping a call cancels it. The channel has small windows, so a slow client slows down its
/// stream.
pub(crate) enum Upstream {
    Plain(Arc<Client>),
    Secure(PerCertificate<Client>),
}

impl Upstream {
    pub(crate) fn new(env: Arc<Environment>, address: String, tls: Option<Arc<Tls>>) -> Self {
        let Some(tls) = tls else {
            return Self::Plain(Arc::new(Client::new(api_channel(&env, &address, None))));
        };
        let connect = move |tls: &Tls| Client::new(api_channel(&env, &address, Some(&tls.trust())));
        Self::Secure(PerCertificate::new(tls, connect))
    }

    /// A call that waits for its connection fails when its last client is dropped.
    fn client(&self) -> Arc<Client> {
        match self {
            Self::Plain(client) => client.clone(),
            Self::Secure(client) => client.get(),
        }
    }

    /// Fails if the client port doesn't know the caller.
    pub(crate) async fn role(&self, caller: CallOption) -> Answer<AccessRole> {
        let client = self.client();
        let request = WhoamiRequest::new();
        let call =
            client.unary_call_async(&WHOAMI.method, &request, caller.timeout(CALL_TIMEOUT))?;
        Ok(call.await?.get_identity().role)
    }

    pub(crate) async fn unary(
        &self,
        method: &Method,
        caller: CallOption,
        request: Encoded,
    ) -> Answer<Encoded> {
        let client = self.client();
        let call = client.unary_call_async(&raw(method), &request, caller.timeout(CALL_TIMEOUT))?;
        Ok(call.await?)
    }

    pub(crate) fn stream(
        &self,
        method: &Method,
        caller: CallOption,
        request: Encoded,
    ) -> Answer<ClientSStreamReceiver<Encoded>> {
        Ok(self.client().server_streaming(&raw(method), &request, caller)?)
    }

    /// Sends all requests, while the caller reads the responses. On the wire, any call is such a
    /// stream.
    pub(crate) fn converse(
        &self,
        method: &Method,
        caller: CallOption,
        requests: Vec<Encoded>,
    ) -> Answer<ClientDuplexReceiver<Encoded>> {
        let (mut sink, responses) = self.client().open_duplex(&raw(method), caller)?;
        // If the call ends, its responses have the reason.
        tokio::spawn(async move {
            for request in requests {
                if sink.send((request, WriteFlags::default())).await.is_err() {
                    return;
                }
            }
            let _ = sink.close().await;
        });
        Ok(responses)
    }

    /// An invalid line or a broken connection cancels the call, so the replica stores nothing.
    pub(crate) async fn upload(
        &self,
        method: &Method,
        caller: CallOption,
        lines: Reader,
        connection: &Connection,
    ) -> Answer<Encoded> {
        let (mut sink, mut response) = self.client().open_upload(&raw(method), caller)?;
        tokio::select! {
            early = &mut response => return Ok(early?),
            sent = send_lines(method, lines, &mut sink, connection) => sent?,
        }
        connection.allow(COMMIT_TIMEOUT);
        Ok(response.await?)
    }
}

/// Also succeeds if the replica ends the call, because its response has the reason.
async fn send_lines(
    method: &Method,
    mut lines: Reader,
    sink: &mut RequestSink<Encoded>,
    connection: &Connection,
) -> Answer<()> {
    while let Some(line) = lines.line().await? {
        connection.allow(MESSAGE_TIMEOUT);
        let message = json::to_protobuf(method.descriptor.input(), line).await?;
        if sink.send((message, WriteFlags::default())).await.is_err() {
            return Ok(());
        }
    }
    let _ = sink.close().await;
    Ok(())
}

fn raw(method: &Method) -> grpcio::Method<Encoded, Encoded> {
    let marshaller = || Marshaller::<Encoded> {
        ser: |message: &Encoded, slice: &mut GrpcSlice| {
            *slice = GrpcSlice::from(message.as_slice());
            Ok(())
        },
        de: |mut reader: MessageReader| {
            let mut message = Vec::new();
            reader
                .read_to_end(&mut message)
                .map_err(|error| grpcio::Error::Codec(Box::new(error)))?;
            Ok(message)
        },
    };
    grpcio::Method {
        ty: method.ty,
        name: method.grpc_path,
        req_mar: marshaller(),
        resp_mar: marshaller(),
    }
}
