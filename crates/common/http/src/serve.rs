//! The HTTP listener: one thread with an event loop, and a few threads for responses. Each
//! connection carries one request. Slow clients, long heads and many connections use a bounded
//! amount of memory and block no thread.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use raftgrid_base::panics::contained;
use raftgrid_telemetry::Registry;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::application::{Application, Body, Io};
use crate::connection::{Connection, Permits, first_to_close};
use crate::limits;
use crate::metrics::Metrics;
use crate::site::{Route, Site, answer};

/// Why the HTTP port couldn't be opened.
#[derive(Debug, thiserror::Error)]
pub enum HttpServerError {
    /// The address can't be used.
    #[error(
        "failed to listen for HTTP on {address}: {cause}; choose another address, or stop the \
         program that uses this one"
    )]
    Listen {
        /// host:port.
        address: String,
        cause: std::io::Error,
    },
    /// The thread or its event loop couldn't be started.
    #[error("failed to start the HTTP thread: {0}")]
    Thread(std::io::Error),
}

/// A running HTTP port. Dropping it closes the port and ends the thread.
pub struct HttpServer {
    address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl HttpServer {
    /// Opens `address` (host:port; port 0 selects a free one) and serves `site`. Metrics of the
    /// port go to `registry`.
    pub fn start(
        address: &str,
        site: Arc<dyn Site>,
        registry: &Registry,
    ) -> Result<Self, HttpServerError> {
        Self::start_with(address, site, None, registry)
    }

    /// Like `start`. `application` serves all other paths.
    pub fn start_with(
        address: &str,
        site: Arc<dyn Site>,
        application: Option<Arc<dyn Application>>,
        registry: &Registry,
    ) -> Result<Self, HttpServerError> {
        let failed = |cause| HttpServerError::Listen { address: address.to_owned(), cause };
        let listener = std::net::TcpListener::bind(address).map_err(failed)?;
        let bound = listener.local_addr().map_err(failed)?;
        listener.set_nonblocking(true).map_err(failed)?;
        let runtime = Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .max_blocking_threads(limits::HANDLER_THREADS)
            .thread_name("http-answer")
            .build()
            .map_err(HttpServerError::Thread)?;
        let (stop, stopped) = oneshot::channel();
        let port = Arc::new(Port { site, application, metrics: Metrics::new(registry) });
        let body = move || run(&runtime, listener, port, stopped);
        let thread = std::thread::Builder::new()
            .name("http".to_owned())
            .spawn(body)
            .map_err(HttpServerError::Thread)?;
        Ok(Self { address: bound, stop: Some(stop), thread: Some(thread) })
    }

    /// The address it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        // Dropping the sender ends the loop.
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic has already been logged.
            let _ = thread.join();
        }
    }
}

/// What all connections share.
struct Port {
    site: Arc<dyn Site>,
    application: Option<Arc<dyn Application>>,
    metrics: Metrics,
}

fn run(
    runtime: &Runtime,
    listener: std::net::TcpListener,
    port: Arc<Port>,
    stopped: oneshot::Receiver<()>,
) {
    runtime.block_on(async move {
        // This fails only outside an event loop.
        let Ok(listener) = TcpListener::from_std(listener) else { return };
        tokio::select! {
            () = accept(listener, port) => {}
            _ = stopped => {}
        }
    });
}

async fn accept(listener: TcpListener, port: Arc<Port>) {
    let mut open: VecDeque<(AbortHandle, Arc<Connection>)> = VecDeque::new();
    let permits = Permits::default();
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(limits::ACCEPT_PAUSE).await;
            continue;
        };
        let Ok(local) = stream.local_addr() else { continue };
        open.retain(|(task, connection)| !task.is_finished() && !connection.is_kept());
        if open.len() >= limits::CONNECTIONS_MAX {
            // An honest request takes milliseconds, so the oldest connection is most likely a slow
            // one. Slow clients must not keep a supervisor from reading `/healthz`.
            let peers: Vec<_> = open.iter().map(|(_, connection)| connection.peer.ip()).collect();
            if let Some((oldest, _)) = first_to_close(&peers).and_then(|at| open.remove(at)) {
                oldest.abort();
                port.metrics.refused.inc();
            }
        }
        let connection = Arc::new(Connection::new(peer, local, permits.clone()));
        let task = tokio::spawn(serve_in_time(stream, connection.clone(), port.clone()));
        open.push_back((task.abort_handle(), connection));
    }
}

/// The deadline ends the connection, whatever the client does. A panic ends only the connection.
async fn serve_in_time(stream: TcpStream, connection: Arc<Connection>, port: Arc<Port>) {
    tokio::select! {
        _ = contained(serve(stream, connection.clone(), port)) => {}
        () = connection.expired() => {}
    }
}

async fn serve(stream: TcpStream, connection: Arc<Connection>, port: Arc<Port>) {
    // Events of a stream are small, and must not wait for each other. The option is only a hint.
    let _ = stream.set_nodelay(true);
    // An idle stream would not notice a client that has vanished.
    let _ = set_socket_keepalive(&stream, true)
        .and_then(|()| set_tcp_keepidle(&stream, limits::PROBE_AFTER));
    let mut stream: Box<dyn Io> = match &port.application {
        None => Box::new(stream),
        Some(application) => {
            match timeout(
                limits::HANDSHAKE_TIMEOUT,
                application.handshake(stream, connection.clone()),
            )
            .await
            {
                Ok(Ok(stream)) => stream,
                _ => return,
            }
        }
    };
    let service =
        service_fn(|request: Request<Incoming>| respond(request, connection.clone(), port.clone()));
    // hyper answers invalid requests; a broken connection needs no response.
    let answered = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HEAD_TIMEOUT)
        .max_buf_size(limits::HEAD_BYTES_MAX)
        .max_headers(limits::HEADERS_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(&mut stream), service)
        .await
        .is_ok();
    // The client decides how long the rest takes, and it may be an unauthenticated client.
    connection.release();
    if answered {
        // Closing a socket with unread bytes resets it, and the client could lose the response.
        let _ =
            timeout(limits::LINGER_TIMEOUT, tokio::io::copy(&mut stream, &mut tokio::io::sink()))
                .await;
    }
}

async fn respond(
    request: Request<Incoming>,
    connection: Arc<Connection>,
    port: Arc<Port>,
) -> Result<Response<Body>, Infallible> {
    let route = Route::from_path(request.uri().path());
    let method = request.method().clone();
    let (name, response) = match (route, &port.application) {
        (Route::Unknown, Some(application)) => {
            ("api", application.respond(request, connection).await)
        }
        (Route::Metrics, Some(application)) => {
            match application.refuse_metrics(request, connection).await {
                Some(refusal) => (route.name(), refusal),
                None => (route.name(), from_site(port.site.clone(), method, route).await),
            }
        }
        _ => (route.name(), from_site(port.site.clone(), method, route).await),
    };
    port.metrics.answered(name, response.status().as_u16());
    Ok(response)
}

async fn from_site(site: Arc<dyn Site>, method: Method, route: Route) -> Response<Body> {
    if route == Route::Health {
        // It must not wait for the threads, which may be busy with slower answers.
        return answer(&*site, &method, route).map(Body::new);
    }
    let made = tokio::task::spawn_blocking(move || answer(&*site, &method, route)).await;
    let response = made.unwrap_or_else(|_| {
        let mut failed = Response::new(Full::new(Bytes::from_static(b"internal error\n")));
        *failed.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        failed
    });
    response.map(Body::new)
}
