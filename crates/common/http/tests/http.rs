//! The HTTP port over real sockets: its routes, and the limits for hostile clients.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::{Request, Response};
use raftgrid_http::{
    Application, Body, Connection, HttpServer, HttpServerError, Io, Pending, Site, Unhealthy,
    limits,
};
use raftgrid_telemetry::Registry;

/// Timeout for everything that a test waits for.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

struct Shown {
    registry: Registry,
    ready: AtomicBool,
}

impl Site for Shown {
    fn metrics(&self) -> String {
        self.registry.exposition()
    }
    fn healthy(&self) -> Result<(), Unhealthy> {
        Ok(())
    }
    fn ready(&self) -> Result<(), Unhealthy> {
        if self.ready.load(Ordering::SeqCst) {
            return Ok(());
        }
        Err(Unhealthy("no leader is known".to_owned()))
    }
}

fn start() -> (HttpServer, Arc<Shown>) {
    let registry = Registry::new();
    registry.counter("raftgrid_things_total", "things", &[]).inc_by(7);
    let site = Arc::new(Shown { registry: registry.clone(), ready: AtomicBool::new(false) });
    let server = HttpServer::start("127.0.0.1:0", site.clone(), &registry).expect("a free port");
    (server, site)
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).expect("the port is open");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a time-out can be set");
    stream
}

/// Reads until the port closes the connection. A reset counts as the end.
fn read_to_end(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(got @ 1..) = stream.read(&mut buffer) {
        bytes.extend_from_slice(&buffer[..got]);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn ask(address: SocketAddr, method: &str, path: &str) -> String {
    let mut stream = connect(address);
    // A port that has closed the connection resets it, and there is no response to read.
    let _ = write!(stream, "{method} {path} HTTP/1.1\r\nHost: here\r\n\r\n");
    read_to_end(&mut stream)
}

#[test]
fn each_route_returns_its_content() {
    let (server, site) = start();
    let metrics = ask(server.address(), "GET", "/metrics");
    assert!(metrics.starts_with("HTTP/1.1 200 ") && metrics.contains("openmetrics"), "{metrics}");
    assert!(metrics.ends_with("\n# EOF\n"), "{metrics}");
    assert!(metrics.contains("\nraftgrid_things_total 7\n"), "{metrics}");
    assert!(ask(server.address(), "GET", "/healthz").starts_with("HTTP/1.1 200 "));
    let waiting = ask(server.address(), "GET", "/readyz");
    assert!(
        waiting.starts_with("HTTP/1.1 503 ") && waiting.contains("no leader is known"),
        "{waiting}"
    );
    site.ready.store(true, Ordering::SeqCst);
    assert!(ask(server.address(), "GET", "/readyz").starts_with("HTTP/1.1 200 "));
    assert!(ask(server.address(), "GET", "/").starts_with("HTTP/1.1 404 "));
    assert!(ask(server.address(), "POST", "/metrics").starts_with("HTTP/1.1 405 "));
    let head = ask(server.address(), "HEAD", "/metrics");
    assert!(head.starts_with("HTTP/1.1 200 ") && !head.contains("raftgrid_things_total"), "{head}");
    let text = site.registry.exposition();
    for counted in [
        "raftgrid_http_requests_total{route=\"readyz\",status=\"503\"} 1\n",
        "raftgrid_http_requests_total{route=\"unknown\",status=\"404\"} 1\n",
        "raftgrid_http_requests_total{route=\"metrics\",status=\"405\"} 1\n",
    ] {
        assert!(text.contains(counted), "{counted} is not in {text}");
    }
}

#[test]
fn an_endless_head_is_refused_and_other_clients_are_served() {
    let (server, _site) = start();
    let mut stream = connect(server.address());
    stream.write_all(b"GET /metrics HTTP/1.1\r\n").expect("it is sent");
    let line = format!("x: {}\r\n", "a".repeat(1_000));
    let mut sent = 0;
    // The port stops reading at its limit and closes the connection. Later writes fail.
    while sent < 64 * limits::HEAD_BYTES_MAX && stream.write_all(line.as_bytes()).is_ok() {
        sent += line.len();
    }
    let _ = stream.shutdown(Shutdown::Write);
    let answer = read_to_end(&mut stream);
    assert!(
        answer.is_empty()
            || answer.starts_with("HTTP/1.1 431 ")
            || answer.starts_with("HTTP/1.1 400 "),
        "{answer}"
    );
    assert!(ask(server.address(), "GET", "/healthz").starts_with("HTTP/1.1 200 "));
}

#[test]
fn idle_connections_are_limited_and_do_not_block_a_health_check() {
    let (server, site) = start();
    let refused =
        || site.registry.counter("raftgrid_http_connections_refused_total", "", &[]).get();
    let mut silent: Vec<TcpStream> =
        (0..limits::CONNECTIONS_MAX).map(|_| connect(server.address())).collect();
    // All slots are taken, so the next connection closes the oldest.
    assert!(ask(server.address(), "GET", "/healthz").starts_with("HTTP/1.1 200 "));
    assert_eq!(refused(), 1);
    assert_eq!(read_to_end(&mut silent[0]), "");
    // A client that sends nothing is disconnected after the head timeout, too.
    assert_eq!(read_to_end(&mut silent[limits::CONNECTIONS_MAX - 1]), "");
}

#[test]
fn a_busy_port_is_reported_and_a_dropped_server_releases_its_port() {
    let (server, site) = start();
    let address = server.address().to_string();
    let busy = match HttpServer::start(&address, site.clone(), &Registry::new()) {
        Err(error @ HttpServerError::Listen { .. }) => error.to_string(),
        Err(error) => panic!("another error: {error}"),
        Ok(_) => panic!("one port, two owners"),
    };
    assert!(busy.contains(&address) && busy.contains("choose another address"), "{busy}");
    drop(server);
    HttpServer::start(&address, site, &Registry::new()).expect("the port is free again");
}

/// Panics in each request, after it has recorded whether a replica would survive that.
struct Panicking(AtomicBool);

impl Application for Panicking {
    fn handshake(
        &self,
        stream: tokio::net::TcpStream,
        _: Arc<Connection>,
    ) -> Pending<'_, io::Result<Box<dyn Io>>> {
        Box::pin(async { Ok(Box::new(stream) as Box<dyn Io>) })
    }
    fn refuse_metrics(
        &self,
        _: Request<Incoming>,
        _: Arc<Connection>,
    ) -> Pending<'_, Option<Response<Body>>> {
        Box::pin(async { None })
    }
    fn respond(&self, _: Request<Incoming>, _: Arc<Connection>) -> Pending<'_, Response<Body>> {
        self.0.store(raftgrid_base::panics::is_contained(), Ordering::SeqCst);
        panic!("a bug in a reader")
    }
}

#[test]
fn a_panic_in_a_request_ends_only_its_connection() {
    let (_, site) = start();
    let application = Arc::new(Panicking(AtomicBool::new(false)));
    let server =
        HttpServer::start_with("127.0.0.1:0", site, Some(application.clone()), &Registry::new())
            .expect("a free port");
    assert_eq!(ask(server.address(), "POST", "/v1/any"), "");
    assert!(application.0.load(Ordering::SeqCst), "the panic hook would end the process");
    assert!(ask(server.address(), "GET", "/healthz").starts_with("HTTP/1.1 200 "));
}
