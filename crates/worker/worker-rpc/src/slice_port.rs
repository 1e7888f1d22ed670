//! The port at which other workers and the leader fetch slices and ask for sums (decision 0068). It
//! opens when a trainer first offers a gradient, or when the member of a gang fetches a tree.
//!
//! The token of a call names an attempt. The handlers read no request without one.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt;
use futures::channel::oneshot;
use grpcio::{ClientStreamingSink, RequestStream, RpcContext, RpcStatus, RpcStatusCode, Server};
use parking_lot::Mutex;
use raftgrid_aggregation::slices::{SliceCall, SliceClient};
use raftgrid_proto::v1::{
    GetPiecesRequest, GetPiecesResponse, GetStateRequest, SlicePort, SliceResponse, StateChunk,
};
use raftgrid_rpc::methods::{GET_PEER_STATE, GET_PIECES, GET_SLICE, SUM_SLICE};
use raftgrid_rpc::request::answer_single;
use raftgrid_rpc::route::local_ip_for_any;
use raftgrid_rpc::serve::{Handlers, ListenError};
use raftgrid_rpc::status::status;
use raftgrid_trees::{Shelf, TransferError};
use raftgrid_worker::TaskTable;
use raftgrid_worker::holder::Holder;
use raftgrid_worker::peers::PeerNetwork;
use raftgrid_worker::states::{Keeper, Keepers};

use crate::limits::PIECES_TIMEOUT;
use crate::slices::{GrpcSliceClient, TOKEN_KEY, listen};

#[derive(Clone)]
struct SliceService {
    table: Arc<TaskTable>,
    others: Arc<dyn SliceClient>,
    keepers: Arc<Keepers>,
}

impl SliceService {
    fn serve<Req: Send + 'static>(
        &self,
        ctx: RpcContext<'_>,
        call: (RequestStream<Req>, ClientStreamingSink<SliceResponse>),
        to_call: fn(Req) -> SliceCall,
    ) {
        let holder = token_of(&ctx).and_then(|token| self.table.holder(token));
        let holder = holder.inspect(|it| self.keepers.note_slice(it)).ok_or_else(unknown_token);
        let others = self.others.clone();
        let serve = move |holder: Arc<Holder>, request| {
            let (sender, answer) = oneshot::channel();
            holder.serve(
                to_call(request),
                others.as_ref(),
                Box::new(move |response| {
                    let _ = sender.send(response);
                }),
            );
            answer.map(|answer| match answer {
                Ok(response) => {
                    response.map_err(|cause| status(RpcStatusCode::UNAVAILABLE, cause.to_string()))
                }
                Err(_) => Err(status(RpcStatusCode::UNAVAILABLE, "the worker stops")),
            })
        };
        ctx.spawn(answer_single(holder, call, serve).map(drop));
    }

    fn serve_state(
        &self,
        ctx: RpcContext<'_>,
        call: (RequestStream<GetStateRequest>, ClientStreamingSink<StateChunk>),
    ) {
        let keeper = token_of(&ctx).and_then(|token| self.keepers.by_token(token));
        let serve = |keeper: Arc<Keeper>, request| async move {
            let chunk = keeper.read(&request);
            chunk.map_err(|error| status(RpcStatusCode::UNAVAILABLE, error.to_string()))
        };
        ctx.spawn(answer_single(keeper.ok_or_else(unknown_token), call, serve).map(drop));
    }

    fn serve_pieces(
        &self,
        ctx: RpcContext<'_>,
        call: (RequestStream<GetPiecesRequest>, ClientStreamingSink<GetPiecesResponse>),
    ) {
        let shelf = token_of(&ctx).and_then(|token| self.table.shelves.by_token(token));
        let serve = |shelf: Arc<Shelf>, request| async move { Ok(shelf.serve(&request)) };
        ctx.spawn(answer_single(shelf.ok_or_else(unknown_token), call, serve).map(drop));
    }
}

fn token_of<'a>(ctx: &'a RpcContext<'_>) -> Option<&'a [u8]> {
    ctx.request_headers().iter().find(|(key, _)| *key == TOKEN_KEY).map(|(_, token)| token)
}

fn unknown_token() -> RpcStatus {
    status(RpcStatusCode::UNAUTHENTICATED, "no running attempt has this token")
}

pub struct SliceServer {
    service: SliceService,
    address: SocketAddr,
    /// The addresses of the replicas.
    endpoints: Vec<String>,
    /// The server, and its port without a token.
    open: Mutex<Option<(Server, SlicePort)>>,
    /// Calls the other members of gangs.
    peers: GrpcSliceClient,
}

impl PeerNetwork for SliceServer {
    fn port(&self, token: &str) -> Option<SlicePort> {
        self.port_with(token).ok()
    }

    fn get_pieces(
        &self,
        port: &SlicePort,
        request: &GetPiecesRequest,
    ) -> Result<GetPiecesResponse, TransferError> {
        let answer = self.peers.ask(port, &GET_PIECES, request, PIECES_TIMEOUT);
        answer.map_err(|error| TransferError::Unavailable(error.to_string()))
    }
}

impl SliceServer {
    /// With an unspecified IP in `address`, it listens on the one that leads to the `endpoints`.
    pub fn new(
        address: SocketAddr,
        endpoints: Vec<String>,
        table: Arc<TaskTable>,
        others: Arc<dyn SliceClient>,
    ) -> Self {
        let service = SliceService { table, others, keepers: Arc::default() };
        Self {
            service,
            address,
            endpoints,
            open: Mutex::default(),
            peers: GrpcSliceClient::default(),
        }
    }

    /// The port serves the states of these keepers.
    pub(crate) fn keepers(&self) -> &Arc<Keepers> {
        &self.service.keepers
    }

    /// Returns how others reach the holder or keeper with this token. Opens the port if necessary.
    pub(crate) fn port_with(&self, token: &str) -> Result<SlicePort, ListenError> {
        let mut open = self.open.lock();
        let (_, port) = match &*open {
            Some(open) => open,
            None => open.insert(self.listen()?),
        };
        Ok(SlicePort { token: token.to_owned(), ..port.clone() })
    }

    fn listen(&self) -> Result<(Server, SlicePort), ListenError> {
        let mut address = self.address;
        if address.ip().is_unspecified() {
            let found = local_ip_for_any(&self.endpoints);
            let cause = "no interface leads to a replica".to_owned();
            address
                .set_ip(found.ok_or_else(|| ListenError { address: address.to_string(), cause })?);
        }
        let get = self.service.clone();
        let sum = self.service.clone();
        let states = self.service.clone();
        let pieces = self.service.clone();
        let handlers = Handlers::new()
            .client_streaming(&GET_PIECES, move |ctx, stream, sink| {
                pieces.serve_pieces(ctx, (stream, sink))
            })
            .client_streaming(&GET_PEER_STATE, move |ctx, stream, sink| {
                states.serve_state(ctx, (stream, sink))
            })
            .client_streaming(&GET_SLICE, move |ctx, stream, sink| {
                get.serve(ctx, (stream, sink), SliceCall::Get)
            })
            .client_streaming(&SUM_SLICE, move |ctx, stream, sink| {
                sum.serve(ctx, (stream, sink), |request| SliceCall::Sum(Box::new(request)))
            });
        let (server, port, certificate) = listen(&address.to_string(), handlers.build())?;
        address.set_port(port);
        Ok((
            server,
            SlicePort { address: address.to_string(), certificate, ..SlicePort::default() },
        ))
    }
}

#[cfg(test)]
mod tests {
    use crate::slices::GrpcSliceClient;
    use raftgrid_aggregation::slices::{SliceError, fetch_request};
    use raftgrid_aggregation::{Dtype, Layout, TensorSpec};
    use raftgrid_worker::{TaskContext, TaskFacts};

    use super::*;
    use crate::spool::Spools;
    use crate::upload::Body;

    #[test]
    fn only_a_caller_with_the_certificate_and_the_token_of_a_running_attempt_gets_slices() {
        let folder = tempfile::tempdir().expect("a folder");
        let table = TaskTable::new();
        let holder = Arc::new(Holder::new("secret".to_owned(), 1));
        let task = Arc::new(TaskContext::from(TaskFacts {
            holder: Some(holder.clone()),
            ..TaskFacts::default()
        }));
        table.insert("of the process".to_owned(), task.clone());
        let layout = Layout::new(vec![TensorSpec {
            name: "w".to_owned(),
            dtype: Dtype::F32,
            shape: vec![1],
        }])
        .unwrap();
        let bytes = layout.write_concatenated(&[0, 0, 128, 63]).unwrap();
        let mut spool = Spools::new(folder.path().to_owned()).unwrap().begin(bytes.len() as u64);
        std::io::Write::write_all(&mut spool, &bytes).unwrap();
        let file = Body::from_spool(spool, bytes.len() as u64);
        holder.hold(0, b"digest", layout, Arc::new(file)).expect("it is valid");

        let client = Arc::new(GrpcSliceClient::default());
        let server = || {
            SliceServer::new(
                ([0, 0, 0, 0], 0).into(),
                vec!["127.0.0.1:9".to_owned()],
                table.clone(),
                client.clone(),
            )
        };
        let other = server();
        let server = server();
        let port = server.port_with(&holder.token).expect("a port is free");
        assert!(port.address.starts_with("127.0.0.1:"), "{}", port.address);
        let fetch = |port: SlicePort| -> Result<Vec<u8>, SliceError> {
            let (sender, answer) = std::sync::mpsc::channel();
            client.call(
                &port,
                fetch_request(b"digest", 0),
                Box::new(move |response| {
                    let _ = sender.send(response);
                }),
            );
            Ok(answer.recv().expect("each call ends")?.get_slice().pieces[0].values.clone())
        };
        assert_eq!(fetch(port.clone()), Ok(vec![0, 0, 128, 63]));
        let refused = Err(SliceError::Unavailable("no running attempt has this token".to_owned()));
        for token in ["", "secre", "of the process"] {
            assert_eq!(fetch(SlicePort { token: token.to_owned(), ..port.clone() }), refused);
        }
        let certificate = other.port_with(&holder.token).expect("a port is free").certificate;
        assert!(fetch(SlicePort { certificate, ..port.clone() }).is_err());
        assert!(fetch(SlicePort { address: "unix:/run/x".to_owned(), ..port.clone() }).is_err());
        table.remove(&task.lease());
        assert_eq!(fetch(port), refused);
    }
}
