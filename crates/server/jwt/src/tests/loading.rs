//! Keys that change, and providers that fail.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgrid_telemetry::{Registry, silent};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;
use slog::{Drain, Level, Logger, Never, OwnedKVList, Record};

use super::{NEVER, SOON, Signer, assert_refused, claims, config, jwks};
use crate::limits::JWKS_BYTES_MAX;
use crate::{Config, KeySource, Verifier};

const FAILING: &str = "raftgrid_jwt_keys_failing_state";
const COUNT: &str = "raftgrid_jwt_keys_count";

/// An HTTP server on loopback. While its answer is empty, it closes each connection.
#[derive(Clone)]
struct Server {
    address: SocketAddr,
    answer: Arc<Mutex<String>>,
    requests: Arc<AtomicUsize>,
}

impl Server {
    fn start(tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self {
            address: listener.local_addr().unwrap(),
            answer: Arc::default(),
            requests: Arc::default(),
        };
        let shared = server.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                match &tls {
                    Some(tls) => shared.serve(StreamOwned::new(
                        ServerConnection::new(tls.clone()).unwrap(),
                        stream,
                    )),
                    None => shared.serve(stream),
                }
            }
        });
        server
    }

    fn serve(&self, mut stream: impl Read + Write) {
        let _ = BufReader::new(&mut stream).lines().map_while(Result::ok).find(String::is_empty);
        self.requests.fetch_add(1, Ordering::SeqCst);
        let answer = self.answer.lock().clone();
        let _ = stream.write_all(answer.as_bytes()).and_then(|()| stream.flush());
    }

    fn answer_with(&self, status: &str, body: &str) {
        *self.answer.lock() =
            format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    }

    fn publish(&self, signer: &Signer) {
        self.answer_with("200 OK", &jwks(&[signer.jwk()]));
    }

    fn redirect_to(&self, other: &Self) {
        self.answer_with(&format!("302 Found\r\nLocation: http://{}/", other.address), "");
    }

    fn source(&self, scheme: &str) -> KeySource {
        KeySource::new(&format!("{scheme}://{}/", self.address)).unwrap()
    }

    fn requests(&self) -> usize {
        self.requests.load(Ordering::SeqCst)
    }
}

/// Counts the warnings in a log.
struct Warnings(Arc<AtomicUsize>);

impl Drain for Warnings {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        self.0.fetch_add(usize::from(record.level() == Level::Warning), Ordering::SeqCst);
        Ok(())
    }
}

#[track_caller]
fn wait_until(is_done: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_done() {
        assert!(start.elapsed() < Duration::from_secs(60), "timed out");
        std::thread::sleep(SOON);
    }
}

fn gauge(metrics: &Registry, name: &str) -> u64 {
    metrics.gauge(name, "", &[]).get() as u64
}

#[test]
fn a_token_with_a_new_key_causes_a_load_that_ends_the_old_key() {
    let server = Server::start(None);
    let verifier =
        Verifier::start(config(server.source("http")), &Registry::new(), &silent()).unwrap();
    let mut old_token: Option<String> = None;
    // The last key has the id of the one before.
    for signer in ["a", "b", "b"].map(Signer::new) {
        server.publish(&signer);
        let token = signer.sign(&claims());
        wait_until(|| verifier.verify(&token).is_ok());
        assert!(old_token.replace(token).is_none_or(|old| verifier.verify(&old).is_err()));
    }
}

#[test]
fn unknown_keys_cause_no_load_within_the_shortest_interval() {
    let server = Server::start(None);
    let metrics = Registry::new();
    server.publish(&Signer::new("a"));
    let slow = Config { reload_interval_min: NEVER, ..config(server.source("http")) };
    let verifier = Verifier::start(slow, &metrics, &silent()).unwrap();
    wait_until(|| gauge(&metrics, COUNT) == 1);
    let token = Signer::new("b").sign(&claims());
    for _ in 0..20 {
        assert_refused(&verifier, &token, "no key");
        std::thread::sleep(SOON);
    }
    assert_eq!(server.requests(), 1);
}

#[test]
fn a_provider_that_is_down_keeps_its_keys_and_gets_one_warning_each_time() {
    let server = Server::start(None);
    let signer = Signer::new("a");
    let metrics = Registry::new();
    let warnings = Arc::new(AtomicUsize::new(0));
    let logger = Logger::root(Warnings(warnings.clone()), slog::o!());
    let eager = Config { reload_interval: SOON, ..config(server.source("http")) };
    let verifier = Verifier::start(eager, &metrics, &logger).unwrap();
    wait_until(|| server.requests() > 3);
    assert_refused(&verifier, &signer.sign(&claims()), "has no keys");
    assert_eq!((gauge(&metrics, FAILING), warnings.load(Ordering::SeqCst)), (1, 1));

    server.publish(&signer);
    wait_until(|| gauge(&metrics, FAILING) == 0);
    assert!(verifier.verify(&signer.sign(&claims())).is_ok());

    server.answer_with("503 Service Unavailable", &jwks(&[]));
    let before = server.requests();
    wait_until(|| server.requests() > before + 3);
    assert!(verifier.verify(&signer.sign(&claims())).is_ok());
    assert_eq!(
        (gauge(&metrics, FAILING), gauge(&metrics, COUNT), warnings.load(Ordering::SeqCst)),
        (1, 1, 2)
    );
}

#[test]
fn a_half_written_file_keeps_the_keys_and_an_empty_list_ends_them() {
    let signer = Signer::new("a");
    let metrics = Registry::new();
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let whole = jwks(&[signer.jwk()]);
    std::fs::write(path, &whole).unwrap();
    let eager = Config { reload_interval: SOON, ..config(KeySource::new(path).unwrap()) };
    let verifier = Verifier::start(eager, &metrics, &silent()).unwrap();

    std::fs::write(path, &whole[..30]).unwrap();
    wait_until(|| gauge(&metrics, FAILING) == 1);
    let token = signer.sign(&claims());
    assert!(verifier.verify(&token).is_ok());
    assert!(KeySource::new(path).unwrap_err().to_string().contains("not JSON"));

    std::fs::write(path, jwks(&[])).unwrap();
    wait_until(|| gauge(&metrics, COUNT) == 0);
    assert_refused(&verifier, &token, "has no keys");
    assert!(KeySource::new(path).unwrap_err().to_string().contains("no public key"));
}

#[test]
fn http_is_only_for_loopback_and_an_answer_is_limited() {
    for url in ["https://id.example/keys", "http://localhost:8080/keys", "http://[::1]/keys"] {
        assert!(KeySource::new(url).is_ok(), "{url}");
    }
    for url in [
        "http://id.example/",
        "http://127.0.0.1.id.example/",
        "http://localhost@id.example/",
        "ftp://[::1]/",
    ] {
        assert!(KeySource::new(url).is_err(), "{url}");
    }
    let server = Server::start(None);
    let other = Server::start(None);
    server.answer_with(
        "200 OK",
        &json!({"keys": [], "more": "x".repeat(JWKS_BYTES_MAX)}).to_string(),
    );
    assert!(server.source("http").load().is_err_and(|why| why.to_string().contains("more than")));
    server.redirect_to(&other);
    assert!(server.source("http").load().is_err());
    assert_eq!(other.requests(), 0);
}

#[test]
fn https_needs_a_trusted_certificate_and_follows_no_redirect_to_http() {
    let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    #[expect(deprecated, reason = "ring is the only provider here")]
    let tls = ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key);
    let server = Server::start(Some(Arc::new(tls.unwrap())));
    let plain = Server::start(None);
    server.publish(&Signer::new("a"));
    assert!(server.source("https").load().is_err());

    let file = tempfile::NamedTempFile::new().unwrap();
    assert!(
        server
            .source("https")
            .with_authorities(file.path())
            .unwrap_err()
            .to_string()
            .contains("no certificate")
    );
    std::fs::write(file.path(), made.cert.pem()).unwrap();
    let source = server.source("https").with_authorities(file.path()).unwrap();
    assert_eq!(source.load().map(|keys| keys.count()).ok(), Some(1));

    server.redirect_to(&plain);
    assert!(source.load().is_err());
    assert_eq!(plain.requests(), 0);
}
