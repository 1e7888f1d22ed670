//! The network: gRPC with tonic. Appends are pipelined in a stream, as openraft recommends.

use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, stream};
use openraft::BasicNode;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult, VoteRequest,
    VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

use self::peer_client::PeerClient;
use self::peer_server::{Peer, PeerServer};
use crate::{Raft, Types};

include!(concat!(env!("OUT_DIR"), "/raft.Peer.rs"));

pub(crate) type Message = Vec<u8>;
type Appended = Result<AppendResult<Types>, RPCError<Types>>;

fn encode<T: Serialize>(value: &T) -> Message {
    postcard::to_stdvec(value).expect("postcard encodes the types of openraft")
}

fn decode<T: DeserializeOwned>(message: &Message) -> T {
    postcard::from_bytes(message).expect("this program has encoded it")
}

fn failed(status: Status) -> RPCError<Types> {
    NetworkError::new(&status).into()
}

/// Answers the calls of other replicas in the background.
pub(crate) fn serve(raft: Raft, address: &str) -> anyhow::Result<()> {
    let connections = TcpIncoming::bind(address.parse()?)?.with_nodelay(Some(true));
    let service = PeerServer::new(Service(raft));
    tokio::spawn(Server::builder().serve_with_incoming(service, connections));
    Ok(())
}

struct Service(Raft);

#[tonic::async_trait]
impl Peer for Service {
    type AppendStream = BoxStream<'static, Result<Message, Status>>;

    async fn vote(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        let reply = self.0.vote(decode(request.get_ref())).await;
        let reply = reply.map_err(|error| Status::from_error(error.into()))?;
        Ok(Response::new(encode(&reply)))
    }

    async fn append(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let messages = request.into_inner().scan((), |(), message| ready(message.ok()));
        let results = self.0.stream_append(messages.map(|message| decode(&message)));
        let replies = results.map(|result| {
            let result = result.map_err(|fatal| Status::from_error(fatal.into()))?;
            Ok(encode::<StreamAppendResult<Types>>(&result.map_err(Into::into)))
        });
        Ok(Response::new(replies.boxed()))
    }
}

pub(crate) struct Network;

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, _: u64, node: &BasicNode) -> Client {
        let endpoint = Endpoint::new(format!("http://{}", node.addr)).expect("a valid address");
        Client(PeerClient::new(endpoint.connect_lazy()))
    }
}

pub(crate) struct Client(PeerClient<Channel>);

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Appended {
        let mut replies = self.stream_append(stream::iter([request]), option).await?;
        replies.next().await.unwrap_or_else(|| Err(failed(Status::aborted("no reply"))))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let messages = requests.map(|request| encode(&request));
        Box::pin(async move {
            let replies = self.0.append(messages).await.map_err(failed)?.into_inner();
            let results = replies.map(|reply| {
                let result: StreamAppendResult<Types> = decode(&reply.map_err(failed)?);
                Ok(result.map_err(Into::into))
            });
            Ok(results.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let reply = self.0.vote(encode(&request)).await.map_err(failed)?;
        Ok(decode(reply.get_ref()))
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        unreachable!("this program takes no snapshots")
    }
}
