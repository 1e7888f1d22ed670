//! A minimal gRPC client. The load shares its cores with the servers, and a call of gRPC's own
//! client takes as much processor time as the server needs for it.

use anyhow::{Context, Result, bail};
use bytes::{Buf, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use protobuf::Message;

/// Each message begins with a flag and its length.
const PREFIX_BYTES: usize = 5;
const WINDOW_BYTES: u32 = 16 << 20;

/// Clones share the connection.
#[derive(Clone)]
pub(crate) struct Connection {
    sender: SendRequest<Bytes>,
    address: http::uri::Authority,
}

pub(crate) struct Stream {
    requests: SendStream<Bytes>,
    responses: RecvStream,
    received: BytesMut,
}

impl Connection {
    pub(crate) async fn open(address: &str) -> Result<Self> {
        let socket = tokio::net::TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) = builder.handshake(socket).await?;
        tokio::spawn(connection);
        Ok(Self { sender, address: address.parse()? })
    }

    /// Makes a unary call, and returns the encoded response. Servers send one only if the call
    /// succeeds.
    pub(crate) async fn call(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<BytesMut> {
        let mut stream = self.start(path, request, true).await?;
        let response = stream.receive().await?;
        stream.responses.trailers().await?;
        Ok(response)
    }

    /// Opens a stream with its first request.
    pub(crate) async fn stream(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<Stream> {
        self.start(path, request, false).await
    }

    async fn start(
        &self,
        path: &'static str,
        request: &impl Message,
        is_last: bool,
    ) -> Result<Stream> {
        let uri = http::Uri::builder()
            .scheme("http")
            .authority(self.address.clone())
            .path_and_query(path)
            .build()?;
        let head = http::Request::post(uri)
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let (response, mut requests) =
            self.sender.clone().ready().await?.send_request(head.body(())?, false)?;
        requests.send_data(frame(request)?, is_last)?;
        let (head, responses) = response.await?.into_parts();
        if head.headers.contains_key("grpc-status") {
            bail!("{path} failed: {:?}", head.headers);
        }
        Ok(Stream { requests, responses, received: BytesMut::new() })
    }
}

impl Stream {
    pub(crate) fn send(&mut self, request: &impl Message) -> Result<()> {
        Ok(self.requests.send_data(frame(request)?, false)?)
    }

    /// Returns the next encoded response. Fails at the end of the stream.
    pub(crate) async fn receive(&mut self) -> Result<BytesMut> {
        loop {
            let length =
                self.received.get(1..PREFIX_BYTES).map(|mut length| length.get_u32() as usize);
            if let Some(length) =
                length.filter(|length| self.received.len() >= PREFIX_BYTES + length)
            {
                self.received.advance(PREFIX_BYTES);
                return Ok(self.received.split_to(length));
            }
            let Some(data) = self.responses.data().await.transpose()? else {
                bail!("a call failed: {:?}", self.responses.trailers().await?);
            };
            self.responses.flow_control().release_capacity(data.len())?;
            self.received.extend_from_slice(&data);
        }
    }
}

fn frame(message: &impl Message) -> Result<Bytes> {
    let encoded = message.write_to_bytes()?;
    let length = u32::try_from(encoded.len()).context("the message is too large")?;
    Ok([&[0][..], &length.to_be_bytes(), &encoded].concat().into())
}
