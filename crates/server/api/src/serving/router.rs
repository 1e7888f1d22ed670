//! Registers the handlers of a port.
//!
//! Each call passes access control before its handler runs.
//!
//! A handler returns a message or a `Failure`, which the router turns into a gRPC answer. If only
//! the leader can serve a unary call, the router forwards it once.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

use futures::TryFutureExt;
use futures::future::BoxFuture;
use grpcio::{ClientStreamingSink, DuplexSink, RequestStream, RpcContext, RpcStatusCode};
use protobuf::Message;
use raftgrid_base::panics::contained;
use raftgrid_proto::v1::CallerIdentity;
use raftgrid_rpc::methods::Rpc;
use raftgrid_rpc::serve::Handlers;
use raftgrid_rpc::status::status;
use slog::debug;

use super::forward::{self, Dispatch};
use super::largest::with_largest;
use super::single_request::Single;
use super::streams::{Incoming, Outgoing};
use crate::access::{
    Anonymous, Credentials, Grant, Method, Targeted, authorize, check_still_valid, identify,
};
use crate::context::Context;
use crate::failure::{Answer, Failure};
use crate::limits::{RECHECK_INTERVAL, RESPONSE_BYTES_PER_TIMEOUT};
use crate::resources::budget::Charge;
use crate::shared::Core;

/// Sends a response that counts against a budget. Gives up on a client that doesn't read, because
/// others wait for the bytes.
async fn send_charged(
    core: &Core,
    sending: impl Future<Output = grpcio::Result<()>> + Unpin,
    charge: &Charge,
) -> grpcio::Result<()> {
    let timeout = core.stalls.limit() * (1 + charge.bytes() / RESPONSE_BYTES_PER_TIMEOUT) as u32;
    core.stalls.run_for(timeout, sending).await.unwrap_or(Err(grpcio::Error::RemoteStopped))
}

/// A call that has arrived at a port, before access control.
struct Arrival {
    core: Arc<Core>,
    method: Method,
    context: Context,
    credentials: Credentials,
}

impl Arrival {
    fn forwarded(core: Arc<Core>, method: Method, identity: CallerIdentity) -> Self {
        Self {
            core,
            method,
            context: Context::from_follower(),
            credentials: Credentials::Forwarded(identity),
        }
    }

    async fn identify(self) -> Answer<Context> {
        identify(&self.core, self.context, self.credentials, self.method).await
    }

    /// The future is on the heap, so that it doesn't enlarge that of each handler.
    fn admit(self, request: &dyn Targeted) -> BoxFuture<'_, Answer<(Context, Grant)>> {
        Box::pin(async move {
            let core = self.core.clone();
            let method = self.method;
            let context = self.identify().await?;
            let grant = authorize(&core, &context, method, request).await?;
            Ok((context, grant))
        })
    }

    /// Identifies the caller, and only then reads its request. So an unauthenticated client is
    /// refused at once.
    async fn receive<Req>(self, single: &mut Single<Req>) -> Answer<(Context, Req)> {
        let core = self.core.clone();
        let method = self.method;
        let context = self.identify().await?;
        if !method.needs_identity() {
            let request = single.read_from_unauthenticated(&core, &context).await?;
            return Ok((context, request));
        }
        let identified = Instant::now();
        let request = single.read().await?;
        // A caller could hold its request back until its token has ended.
        if identified.elapsed() > RECHECK_INTERVAL {
            check_still_valid(&core, &context, method).await?;
        }
        Ok((context, request))
    }
}

/// Runs a unary handler if the identified caller may.
async fn serve<Req: Targeted, Resp, F: Future<Output = Answer<Resp>>>(
    core: Arc<Core>,
    context: Context,
    method: Method,
    request: Req,
    handler: impl FnOnce(Arc<Core>, Context, Req) -> F,
) -> Answer<Resp> {
    let grant = authorize(&core, &context, method, &request).await?;
    // On the heap, because each future around it would have a copy.
    let answer = Box::pin(handler(core.clone(), context.clone(), request)).await;
    let answer = with_largest(&core, &context, answer).await;
    grant.finish(&core, &context, answer).await
}

/// Handlers of a port under construction.
pub(crate) struct Router {
    pub(crate) core: Arc<Core>,
    pub(crate) anonymous: Anonymous,
    pub(crate) handlers: Handlers,
    /// Handlers that other replicas may call through `Forwarded`, by path.
    pub(crate) forwardable: BTreeMap<&'static str, Dispatch>,
}

impl Router {
    pub(crate) fn new(core: Arc<Core>, anonymous: Anonymous) -> Self {
        Self { core, anonymous, handlers: Handlers::new(), forwardable: BTreeMap::new() }
    }

    /// Returns a function that reads the metadata of a method's calls.
    fn arrivals(
        &self,
        method: Method,
    ) -> impl Fn(&RpcContext<'_>) -> Arrival + Clone + Send + 'static {
        let core = self.core.clone();
        let anonymous = self.anonymous.clone();
        move |ctx: &RpcContext<'_>| {
            let context = Context::from_rpc(&core.connections, ctx);
            let credentials = Credentials::from_rpc(ctx, &context.connection, &anonymous);
            Arrival { core: core.clone(), method, context, credentials }
        }
    }

    /// Adds a method with one request and one response. If only the leader can serve a call, it is
    /// forwarded.
    pub(crate) fn unary<Req, Resp, H, F>(self, rpc: &'static Rpc<Req, Resp>, handler: H) -> Self
    where
        Req: Message + Clone + Targeted,
        Resp: Message,
        H: Fn(Arc<Core>, Context, Req) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Answer<Resp>> + Send + 'static,
    {
        self.unary_adjusted(rpc, |_| {}, handler)
    }

    /// Like `unary`. `adjust` changes the request before it is forwarded.
    pub(crate) fn unary_adjusted<Req, Resp, H, F>(
        self,
        rpc: &'static Rpc<Req, Resp>,
        adjust: fn(&mut Req),
        handler: H,
    ) -> Self
    where
        Req: Message + Clone + Targeted,
        Resp: Message,
        H: Fn(Arc<Core>, Context, Req) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Answer<Resp>> + Send + 'static,
    {
        self.forwardable(rpc, handler.clone()).local(rpc, move |core, context, mut request| {
            let handler = handler.clone();
            async move {
                match handler(core.clone(), context.clone(), request.clone()).await {
                    Err(Failure::NotLeader { leader }) => {
                        adjust(&mut request);
                        forward::to_leader(&core, &context, leader, rpc.method.name, &request).await
                    }
                    other => other,
                }
            }
        })
    }

    /// Adds a method with one request and one response for clients. The router doesn't forward it.
    pub(crate) fn local<Req, Resp, H, F>(self, rpc: &'static Rpc<Req, Resp>, handler: H) -> Self
    where
        Req: Message + Targeted,
        Resp: Message,
        H: Fn(Arc<Core>, Context, Req) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Answer<Resp>> + Send + 'static,
    {
        self.local_charged(rpc, move |core, context, request| {
            handler(core, context, request).map_ok(|it| (it, None))
        })
    }

    /// Like `local`. The handler may add a charge for its response, which lasts until that is sent.
    pub(crate) fn local_charged<Req, Resp, H, F>(
        mut self,
        rpc: &'static Rpc<Req, Resp>,
        handler: H,
    ) -> Self
    where
        Req: Message + Targeted,
        Resp: Message,
        H: Fn(Arc<Core>, Context, Req) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Answer<(Resp, Option<Charge>)>> + Send + 'static,
    {
        let path = rpc.method.name;
        let arrive = self.arrivals(rpc.into());
        let metrics = Arc::new(self.core.metrics.method(path));
        self.handlers = self.handlers.client_streaming(
            rpc,
            move |ctx: RpcContext<'_>,
                  stream: RequestStream<Req>,
                  sink: ClientStreamingSink<Resp>| {
                let started = Instant::now();
                let arrival = arrive(&ctx);
                let metrics = metrics.clone();
                let core = arrival.core.clone();
                let method = arrival.method;
                let handler = handler.clone();
                ctx.spawn(async move {
                    let mut single = Single::new(stream);
                    let call = Box::pin(async {
                        let (context, request) = arrival.receive(&mut single).await?;
                        serve(core.clone(), context, method, request, handler).await
                    });
                    let answer = contained(call).await.unwrap_or_else(|| Err(Failure::panicked()));
                    if !matches!(answer, Ok((_, Some(_)))) {
                        single.finish();
                    }
                    let sent = match answer {
                        Ok((message, charge)) => {
                            metrics.record(started, RpcStatusCode::OK);
                            match charge {
                                // Dropping the unfinished `single` cancels the call, which frees
                                // the response.
                                Some(charge) => {
                                    send_charged(&core, sink.success(message), &charge).await
                                }
                                None => sink.success(message).await,
                            }
                        }
                        Err(failure) => {
                            let status = core.status_of(failure);
                            metrics.record(started, status.code());
                            sink.fail(status).await
                        }
                    };
                    if let Err(error) = sent {
                        debug!(
                            core.logger,
                            "answer not delivered";
                            "method" => path,
                            "error" => %error
                        );
                    }
                });
            },
        );
        self
    }

    /// Lets other replicas forward the calls of a method to this one.
    pub(crate) fn forwardable<Req, Resp, H, F>(
        mut self,
        rpc: &'static Rpc<Req, Resp>,
        handler: H,
    ) -> Self
    where
        Req: Message + Targeted,
        Resp: Message,
        H: Fn(Arc<Core>, Context, Req) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Answer<Resp>> + Send + 'static,
    {
        let core = self.core.clone();
        let dispatch: Dispatch = Arc::new(move |identity, request| {
            let core = core.clone();
            let handler = handler.clone();
            Box::pin(async move {
                let request = Req::parse_from_bytes(&request).map_err(|error| {
                    status(RpcStatusCode::INVALID_ARGUMENT, format!("request: {error}"))
                })?;
                let method = Method::from(rpc);
                let call = async {
                    let context =
                        Arrival::forwarded(core.clone(), method, identity).identify().await?;
                    serve(core.clone(), context, method, request, handler).await
                };
                let served = contained(call).await;
                let answer = served
                    .unwrap_or_else(|| Err(Failure::panicked()))
                    .map_err(|failure| core.status_of(failure))?;
                answer
                    .write_to_bytes()
                    .map_err(|error| status(RpcStatusCode::INTERNAL, error.to_string()))
            })
        });
        self.forwardable.insert(rpc.method.name, dispatch);
        self
    }

    /// Adds a method with a stream of requests and one response. Never forwarded.
    pub(crate) fn client_streaming<Req, Resp, H, F>(
        mut self,
        rpc: &'static Rpc<Req, Resp>,
        handler: H,
    ) -> Self
    where
        Req: Message + Targeted,
        Resp: Message,
        H: Fn(Arc<Core>, Context, Incoming<Req>) -> F + Clone + Send + 'static,
        F: Future<Output = (Incoming<Req>, Answer<Resp>)> + Send + 'static,
    {
        let arrive = self.arrivals(rpc.into());
        let method = Method::from(rpc);
        let path = rpc.method.name;
        self.handlers = self.handlers.client_streaming(
            rpc,
            move |ctx: RpcContext<'_>,
                  stream: RequestStream<Req>,
                  sink: ClientStreamingSink<Resp>| {
                let arrival = arrive(&ctx);
                let handler = handler.clone();
                let core = arrival.core.clone();
                ctx.spawn(async move {
                    // Dropping the stream cancels the call, and the client would not get the
                    // answer.
                    let mut incoming = Incoming::new(stream, core.stalls.clone());
                    let admitted = async {
                        let context = arrival.identify().await?;
                        // The first message describes the upload. The handler refuses a stream
                        // without one.
                        let first =
                            incoming.peek().await?.map_or(&() as &dyn Targeted, |first| first);
                        let grant = authorize(&core, &context, method, first).await?;
                        Ok((context, grant))
                    };
                    let (_stream, answer) = match admitted.await {
                        Err(failure) => (Some(incoming), Err(failure)),
                        Ok((context, grant)) => {
                            let served =
                                contained(handler(core.clone(), context.clone(), incoming));
                            match grant.watch_over(&core, &context, served).await {
                                Some(Some((stream, answer))) => {
                                    (Some(stream), grant.finish(&core, &context, answer).await)
                                }
                                Some(None) => (None, Err(Failure::panicked())),
                                None => return,
                            }
                        }
                    };
                    let sent = match answer {
                        Ok(message) => sink.success(message).await,
                        Err(failure) => sink.fail(core.status_of(failure)).await,
                    };
                    if let Err(error) = sent {
                        debug!(
                            core.logger,
                            "answer not delivered";
                            "method" => path,
                            "error" => %error
                        );
                    }
                });
            },
        );
        self
    }

    /// Adds a method with a stream in each direction, which `handler` reads and writes as it likes.
    /// The handler must authorize each request that names an object.
    pub(crate) fn conversation<Req, Resp, H, F>(
        mut self,
        rpc: &'static Rpc<Req, Resp>,
        handler: H,
    ) -> Self
    where
        Req: Message,
        Resp: Message,
        H: Fn(Arc<Core>, Context, RequestStream<Req>, Outgoing<Resp, DuplexSink<Resp>>) -> F
            + Clone
            + Send
            + 'static,
        F: Future<Output = (RequestStream<Req>, Outgoing<Resp, DuplexSink<Resp>>, Answer<()>)>
            + Send
            + 'static,
    {
        let arrive = self.arrivals(rpc.into());
        let path = rpc.method.name;
        self.handlers = self.handlers.duplex(
            rpc,
            move |ctx: RpcContext<'_>, stream: RequestStream<Req>, sink: DuplexSink<Resp>| {
                let arrival = arrive(&ctx);
                let handler = handler.clone();
                let core = arrival.core.clone();
                ctx.spawn(async move {
                    let sink = Outgoing::new(sink, core.stalls.clone());
                    // Dropping the stream of requests cancels the call, and the client would not
                    // get the status.
                    let (_stream, sink, answer) = match arrival.admit(&()).await {
                        Err(failure) => (stream, sink, Err(failure)),
                        Ok((context, grant)) => {
                            let served =
                                contained(handler(core.clone(), context.clone(), stream, sink));
                            let Some(Some(ended)) = grant.watch_over(&core, &context, served).await
                            else {
                                return;
                            };
                            ended
                        }
                    };
                    if let Err(error) =
                        sink.end(answer.map_err(|failure| core.status_of(failure))).await
                    {
                        debug!(
                            core.logger,
                            "stream not ended";
                            "method" => path,
                            "error" => %error
                        );
                    }
                });
            },
        );
        self
    }

    /// Adds a method with one request and a stream of responses. Never forwarded.
    pub(crate) fn server_streaming<Req, Resp, H, F>(
        mut self,
        rpc: &'static Rpc<Req, Resp>,
        handler: H,
    ) -> Self
    where
        Req: Message + Targeted,
        Resp: Message,
        H: Fn(Arc<Core>, Context, Req, Outgoing<Resp>) -> F + Clone + Send + 'static,
        F: Future<Output = (Outgoing<Resp>, Answer<()>)> + Send + 'static,
    {
        let arrive = self.arrivals(rpc.into());
        let path = rpc.method.name;
        self.handlers = self.handlers.duplex(
            rpc,
            move |ctx: RpcContext<'_>, stream: RequestStream<Req>, sink: DuplexSink<Resp>| {
                let arrival = arrive(&ctx);
                let handler = handler.clone();
                let core = arrival.core.clone();
                let method = arrival.method;
                ctx.spawn(async move {
                    let mut single = Single::new(stream);
                    let sink = Outgoing::new(sink, core.stalls.clone());
                    let admitted = Box::pin(async {
                        let (context, request) = arrival.receive(&mut single).await?;
                        let grant = authorize(&core, &context, method, &request).await?;
                        Ok::<_, Failure>((context, request, grant))
                    })
                    .await;
                    let (sink, answer) = match admitted {
                        Err(failure) => (sink, Err(failure)),
                        Ok((context, request, grant)) => {
                            // The record comes first, because a client can end the stream at any
                            // time.
                            grant.record(&core, &context, RpcStatusCode::OK);
                            // If the handler panics, its sink is dropped, which ends the call.
                            let served =
                                contained(handler(core.clone(), context.clone(), request, sink));
                            let Some(Some(ended)) = grant.watch_over(&core, &context, served).await
                            else {
                                return;
                            };
                            ended
                        }
                    };
                    if let Err(error) =
                        sink.end(answer.map_err(|failure| core.status_of(failure))).await
                    {
                        debug!(
                            core.logger,
                            "stream not ended";
                            "method" => path,
                            "error" => %error
                        );
                    }
                });
            },
        );
        self
    }
}
