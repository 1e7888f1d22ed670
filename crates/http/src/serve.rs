//! The HTTP listener: one thread with an event loop, and a few threads for responses. Each
//! connection carries one request. Slow clients, long heads and many connections use a bounded
//! amount of memory and block no thread.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;

use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use raftgrid_telemetry::Registry;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::limits;
use crate::metrics::Metrics;
use crate::site::{answer, Route, Site};

/// Why the HTTP port couldn't be opened.
#[derive(Debug, thiserror::Error)]
pub enum HttpServerError {
    /// The address can't be used.
    #[error(
        "failed to listen for HTTP on {address}: {cause}; choose another address, or stop the program that uses this one"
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
    pub fn start(address: &str, site: Arc<dyn Site>, registry: &Registry) -> Result<Self, HttpServerError> {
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
        let metrics = Metrics::new(registry);
        let body = move || run(&runtime, listener, site, metrics, stopped);
        let thread =
            std::thread::Builder::new().name("http".to_owned()).spawn(body).map_err(HttpServerError::Thread)?;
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

fn run(
    runtime: &Runtime,
    listener: std::net::TcpListener,
    site: Arc<dyn Site>,
    metrics: Metrics,
    stopped: oneshot::Receiver<()>,
) {
    runtime.block_on(async move {
        // This fails only outside an event loop.
        let Ok(listener) = TcpListener::from_std(listener) else { return };
        tokio::select! {
            () = accept(listener, site, metrics) => {}
            _ = stopped => {}
        }
    });
}

async fn accept(listener: TcpListener, site: Arc<dyn Site>, metrics: Metrics) {
    let mut open: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(limits::ACCEPT_PAUSE).await;
            continue;
        };
        open.retain(|connection| !connection.is_finished());
        if open.len() >= limits::CONNECTIONS_MAX {
            // An honest request takes milliseconds, so the oldest connection is most likely a slow one.
            // Slow clients must not keep a supervisor from reading `/healthz`.
            if let Some(oldest) = open.pop_front() {
                oldest.abort();
                metrics.refused.inc();
            }
        }
        // The timeout ends the connection, whatever the client does.
        let served =
            tokio::time::timeout(limits::CONNECTION_TIMEOUT, connection(stream, site.clone(), metrics.clone()));
        open.push_back(tokio::spawn(served).abort_handle());
    }
}

async fn connection(stream: TcpStream, site: Arc<dyn Site>, metrics: Metrics) {
    let service = service_fn(move |request: Request<Incoming>| respond(request, site.clone(), metrics.clone()));
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HEAD_TIMEOUT)
        .max_buf_size(limits::HEAD_BYTES_MAX)
        .max_headers(limits::HEADERS_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    // hyper has answered invalid requests; a broken connection needs no response.
    drop(served);
}

async fn respond(
    request: Request<Incoming>,
    site: Arc<dyn Site>,
    metrics: Metrics,
) -> Result<Response<Full<bytes::Bytes>>, Infallible> {
    let (route, method) = (Route::from_path(request.uri().path()), request.method().clone());
    if route == Route::Health {
        // It must not wait for the threads, which may be busy with slower answers.
        let response = answer(&*site, &method, route);
        metrics.answered(route.name(), response.status().as_u16());
        return Ok(response);
    }
    let made = tokio::task::spawn_blocking(move || answer(&*site, &method, route)).await;
    let response = made.unwrap_or_else(|_| {
        let mut failed = Response::new(Full::new(bytes::Bytes::from_static(b"internal error\n")));
        *failed.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        failed
    });
    metrics.answered(route.name(), response.status().as_u16());
    Ok(response)
}
