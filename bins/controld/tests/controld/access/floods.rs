//! Unauthenticated clients flood the client port from 16 connections and addresses. The replica
//! stays small, serves its users and renews leases.
//!
//! `RAFTGRID_FLOOD_SECONDS` sets the time of each flood. The test prints the latency of a user's
//! reads; the campaign `floods` measures it with optimized programs and the shortest leases.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use raftgrid_proto::etcd::AuthenticateRequest;
use raftgrid_proto::v1::*;
use raftgrid_rpc::grpcio::RpcStatusCode;
use raftgrid_rpc::methods::{
    ETCD_AUTHENTICATE, GET_TASK, HEALTH_CHECK, HEALTH_WATCH, HEARTBEAT, KV_ADD, REFLECTION,
};
use raftgrid_rpc::tls::api_name;
use raftgrid_rpc::token::{Token, TokenKind};
use rcgen::{CertificateParams, CustomExtension, DnType, Issuer, KeyPair};
use rustix::net::{self, AddressFamily, SocketType};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::caller::{Caller, OK, UNAVAILABLE};
use super::secured::{Secured, put};
use crate::harness::trainer::heartbeat_request;
use crate::harness::{Cluster, StopOnDrop, certs, wait_for};

const CONNECTIONS: u8 = 16;
const GROWTH_MIB_MAX: u64 = 100;
const PAUSE: Duration = Duration::from_millis(5);

/// Types and flags of HTTP/2 frames (RFC 9113).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload]
        .concat()
}

fn varint(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 128 {
        bytes.push(number as u8 | 128);
        number >>= 7;
    }
    [bytes, vec![number as u8]].concat()
}

/// Encodes a header with HPACK, without its tables.
fn header(name: &str, value: &str) -> Vec<u8> {
    let text = |text: &str| {
        let length = text
            .len()
            .checked_sub(127)
            .map_or(vec![text.len() as u8], |rest| [vec![127], varint(rest)].concat());
        [&length, text.as_bytes()].concat()
    };
    [vec![0], text(name), text(value)].concat()
}

fn head(path: &str) -> Vec<u8> {
    let all = [
        (":method", "POST"),
        (":scheme", "https"),
        (":path", path),
        (":authority", "a"),
        ("te", "trailers"),
    ];
    all.into_iter()
        .chain([("content-type", "application/grpc")])
        .flat_map(|(name, value)| header(name, value))
        .collect()
}

fn begin(stream: u32, path: &str, more_headers: &[u8]) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, &[&head(path), more_headers].concat())
}

fn message(stream: u32, flags: u8, announced: usize, bytes: &[u8]) -> Vec<u8> {
    frame(DATA, flags, stream, &[&[0], &(announced as u32).to_be_bytes()[..], bytes].concat())
}

fn call(stream: u32, path: &str, request: &[u8]) -> Vec<u8> {
    [begin(stream, path, &[]), message(stream, END_STREAM, request.len(), request)].concat()
}

fn reset(stream: u32) -> Vec<u8> {
    [begin(stream, GET_TASK.method.name, &[]), frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])].concat()
}

/// Makes the server reset the stream (MadeYouReset), because no message begins with this byte.
fn provoked_reset(stream: u32) -> Vec<u8> {
    let data =
        [frame(DATA, 0, stream, &[7; 5]), frame(WINDOW_UPDATE, 0, stream, &i32::MAX.to_be_bytes())];
    [begin(stream, HEALTH_CHECK, &[]), data.concat()].concat()
}

fn tiny_frames(stream: u32) -> Vec<u8> {
    [
        begin(stream, HEALTH_CHECK, &[]),
        message(stream, 0, 16_000, &[]),
        frame(DATA, 0, stream, &[0]).repeat(1_000),
    ]
    .concat()
}

fn endless_headers(stream: u32) -> Vec<u8> {
    match stream {
        1 => frame(HEADERS, 0, 1, &head(HEALTH_CHECK)),
        _ => frame(CONTINUATION, 0, 1, &header("x", &"a".repeat(100)).repeat(100)),
    }
}

fn endless_message(stream: u32) -> Vec<u8> {
    match stream {
        1 => [begin(1, HEALTH_CHECK, &[]), message(1, 0, u32::MAX as usize, &[])].concat(),
        _ => frame(DATA, 0, 1, &[0; 16_000]),
    }
}

fn unknown_fields(stream: u32) -> Vec<u8> {
    let fields: Vec<u8> =
        (1_000..5_000).flat_map(|number| [varint(number << 3), vec![0]].concat()).collect();
    call(stream, HEALTH_WATCH, &fields)
}

/// Adds a header to HPACK's table, and then names it with one byte, 400 times in each call.
fn repeated_headers(stream: u32) -> Vec<u8> {
    let entry = if stream == 1 { &[0x40, 1, b'x', 1, b'y'][..] } else { &[] };
    begin(stream, HEALTH_CHECK, &[entry, &[0x80 | 62; 400]].concat())
}

fn unknown_token(stream: u32) -> Vec<u8> {
    begin(
        stream,
        GET_TASK.method.name,
        &header("authorization", &Token::generate(TokenKind::User).to_header()),
    )
}

fn descriptors(stream: u32) -> Vec<u8> {
    let symbol = b"raftgrid.v1.JobService";
    call(stream, REFLECTION, &[&[4 << 3 | 2, symbol.len() as u8], &symbol[..]].concat())
}

#[derive(Clone, Copy)]
struct Flood {
    name: &'static str,
    /// Returns the next bytes, for a new stream id.
    next: fn(u32) -> Vec<u8>,
    /// Calls of `next` after which the unauthenticated client opens another connection.
    per_connection: u32,
}

const fn flood(name: &'static str, next: fn(u32) -> Vec<u8>) -> Flood {
    Flood { name, next, per_connection: u32::MAX / 2 }
}

const FLOODS: [Flood; 13] = [
    flood("rapid reset", reset),
    flood("provoked resets", provoked_reset),
    flood("tiny frames", tiny_frames),
    flood("endless headers", endless_headers),
    flood("endless message", endless_message),
    flood("unknown fields", unknown_fields),
    flood("large headers", |stream| begin(stream, HEALTH_CHECK, &header("x", &"a".repeat(7_000)))),
    flood("repeated headers", repeated_headers),
    flood("health checks", |stream| call(stream, HEALTH_CHECK, &[])),
    flood("unknown tokens", unknown_token),
    flood("descriptors", descriptors),
    flood("pings and settings", |_| {
        [frame(PING, 0, 0, &[0; 8]), frame(SETTINGS, 0, 0, &[])].concat()
    }),
    Flood { per_connection: 200, ..flood("rapid reset, new connections", reset) },
];

/// A TLS connection that speaks HTTP/2 by hand. It never acknowledges the server's settings.
struct Raw(StreamOwned<ClientConnection, TcpStream>);

impl Raw {
    fn connect(secured: &Secured, from: Ipv4Addr) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            CertificateDer::pem_slice_iter(secured.trust.authorities().as_bytes()).flatten(),
        );
        #[expect(deprecated, reason = "ring is the only provider here")]
        let mut config =
            ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let name = api_name(secured.trust.cluster_name()).try_into().expect("a DNS name");
        let tls = ClientConnection::new(Arc::new(config), name).expect("the settings are valid");

        let socket = net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        net::bind(&socket, &SocketAddr::from((from, 0)))?;
        net::connect(
            &socket,
            &secured.cluster.replicas[0].client.parse::<SocketAddr>().expect("an address"),
        )?;
        let mut stream = StreamOwned::new(tls, TcpStream::from(socket));
        stream.write_all(
            &[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat(),
        )?;
        stream.sock.set_nonblocking(true)?;
        Ok(Self(stream))
    }

    /// Writes until all is written or `stop` is set. Discards the server's answers.
    fn send(&mut self, mut bytes: &[u8], stop: &AtomicBool) -> io::Result<()> {
        while (!bytes.is_empty() || self.0.conn.wants_write()) && !stop.load(Ordering::Relaxed) {
            bytes = &bytes[self.0.conn.writer().write(bytes)?..];
            match self.0.conn.write_tls(&mut self.0.sock) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    let _ = self.0.sock.read(&mut [0; 1 << 16]);
                    std::thread::sleep(PAUSE);
                }
                written => {
                    written?;
                }
            }
        }
        Ok(())
    }
}

/// Counts in `sent` each connection that the unauthenticated client has used.
fn attack(
    secured: &Secured,
    from: Ipv4Addr,
    flood: Flood,
    (stop, sent): (&AtomicBool, &AtomicUsize),
) {
    while !stop.load(Ordering::Relaxed) {
        let Ok(mut raw) = Raw::connect(secured, from) else { continue };
        sent.fetch_add(1, Ordering::Relaxed);
        // Small socket buffers keep the unauthenticated client from using the processors for
        // itself.
        net::sockopt::set_socket_send_buffer_size(&raw.0.sock, 64 << 10).expect("a socket");
        let mut streams = (0..flood.per_connection)
            .map(|at| 2 * at + 1)
            .take_while(|_| !stop.load(Ordering::Relaxed));
        let _ = streams.try_for_each(|stream| raw.send(&(flood.next)(stream), stop));
    }
}

/// `field` is VmRSS for the present memory, or VmHWM for the peak.
fn memory_mib(secured: &Secured, field: &str) -> u64 {
    let id = secured.cluster.pid(0).expect("it runs");
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).expect("it runs");
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix(field)?.split_whitespace().nth(1)?.parse::<u64>().ok());
    kib.expect("it is not a zombie") >> 10
}

#[test]
fn a_flood_of_unauthenticated_clients_costs_little_memory_and_no_lease() {
    let campaign =
        std::env::var("RAFTGRID_FLOOD_SECONDS").ok().map(|text| text.parse().expect("a number"));
    let mut cluster = Cluster::prepare(1, &[]);
    // Beside other tests, the machine itself can delay a heartbeat for longer than a lease of
    // `local`.
    cluster.preset = if campaign.is_some() { "local" } else { "wan" };
    let secured = Secured::start(cluster);
    let seconds = campaign.unwrap_or(1);
    let anna = secured.submitter("a/anna");
    let running = secured.run_task(&anna);
    let read = |caller: &Caller| {
        let request = message!(GetTaskRequest { task_id: &running.task_id });
        caller
            .call(&GET_TASK.method, request)
            .expect("a user is served")
            .expect("it answers")
            .take_task()
    };
    let caller = secured.caller(&anna);
    let before = memory_mib(&secured, "VmRSS");
    // Unlike a real client, it waits for an answer however slow the machine is.
    let worker = secured.caller(&running.worker_token);

    for flood in FLOODS {
        let stop = AtomicBool::new(false);
        let connections = AtomicUsize::new(0);
        let mut latencies = Vec::new();
        let mut growth = 0;
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&stop);
            start_attacks(scope, &secured, flood, &stop, &connections);
            let end = Instant::now() + Duration::from_secs(seconds);
            while latencies.is_empty() || Instant::now() < end {
                let asked = Instant::now();
                read(&caller);
                latencies.push(asked.elapsed());
                growth = growth.max(memory_mib(&secured, "VmRSS").saturating_sub(before));
                assert!(
                    growth <= GROWTH_MIB_MAX,
                    "{}: the replica grew by {growth} MiB",
                    flood.name
                );
                std::thread::sleep(PAUSE);
            }
            assert_eq!(
                worker.code(&HEARTBEAT, heartbeat_request("a", &running.nodes.newest("a"))),
                OK
            );
            // A new connection is an unauthenticated client's until its first call.
            let task = read(&secured.caller(&anna));
            assert_eq!(
                (task.status, task.lease_epoch),
                (TaskStatus::RUNNING, running.epoch),
                "{}",
                flood.name
            );
        });
        latencies.sort_unstable();
        let p99 = latencies[latencies.len() * 99 / 100];
        let connections = connections.into_inner();
        println!(
            "{:<30} {connections:>6} connections  +{growth:>3} MiB  p99 of reads {p99:.1?}",
            flood.name
        );
    }
}

/// Returns when all attackers have connected.
fn start_attacks<'scope>(
    scope: &'scope std::thread::Scope<'scope, '_>,
    secured: &'scope Secured,
    flood: Flood,
    stop: &'scope AtomicBool,
    connections: &'scope AtomicUsize,
) {
    for at in 0..CONNECTIONS {
        let address = Ipv4Addr::new(127, 0, 1, at + 1);
        scope.spawn(move || attack(secured, address, flood, (stop, connections)));
    }
    wait_for("the unauthenticated clients", || {
        (connections.load(Ordering::Relaxed) >= CONNECTIONS.into()).then_some(())
    });
}

#[test]
fn many_unauthenticated_clients_hold_little_memory_and_only_until_they_hang_up() {
    let secured = Secured::single();
    let anna = secured.submitter("a/anna");
    let folder = format!("/proc/{}/fd", secured.cluster.pid(0).expect("it runs"));
    let open_files = || std::fs::read_dir(&folder).expect("it runs").count();
    let files_before = open_files();
    let memory_before = memory_mib(&secured, "VmRSS");

    // No message follows, so each call stays open.
    let calls: Vec<u8> = (0..50).flat_map(|at| begin(2 * at + 1, HEALTH_CHECK, &[])).collect();
    let connect = |_| {
        let mut raw = Raw::connect(&secured, Ipv4Addr::LOCALHOST).expect("it listens");
        raw.send(&calls, &AtomicBool::new(false)).expect("TCP buffers it");
        raw
    };
    let unauthenticated_clients: Vec<Raw> = (0..500).map(connect).collect();
    assert_eq!(secured.caller(&anna).whoami(), OK);
    let growth = memory_mib(&secured, "VmRSS").saturating_sub(memory_before);
    assert!(growth <= GROWTH_MIB_MAX, "the replica grew by {growth} MiB");

    drop(unauthenticated_clients);
    wait_for("the end of the connections", || (open_files() < files_before + 50).then_some(()));
}

#[test]
fn endless_headers_close_the_connection() {
    let secured = Secured::single();
    let mut raw = Raw::connect(&secured, Ipv4Addr::LOCALHOST).expect("it listens");
    // 100 MB, which is more than the buffers of TCP hold.
    let sent = (0..10_000)
        .try_for_each(|at| raw.send(&endless_headers(2 * at + 1), &AtomicBool::new(false)));
    sent.expect_err("the replica has read all headers");
}

#[test]
fn a_message_that_is_too_long_is_refused_at_its_prefix() {
    let secured = Secured::single();
    let token = header("authorization", &secured.submitter("a/anna").to_header());
    let mut raw = Raw::connect(&secured, Ipv4Addr::LOCALHOST).expect("it listens");
    let call = [begin(1, KV_ADD.method.name, &token), message(1, 0, 1 << 30, &[])].concat();
    raw.send(&call, &AtomicBool::new(false)).expect("it is short");
    let mut answer = Vec::new();
    wait_for("the refusal", || {
        let _ = raw.0.read_to_end(&mut answer);
        String::from_utf8_lossy(&answer)
            .contains("Received message larger than max (1073741824 vs. ")
            .then_some(())
    });

    let login = message!(AuthenticateRequest { password: "a".repeat(17 << 10) });
    assert_eq!(
        secured.connect(0).code(&ETCD_AUTHENTICATE, login),
        RpcStatusCode::RESOURCE_EXHAUSTED
    );
}

#[test]
fn a_user_may_begin_a_connection_with_many_calls() {
    let secured = Secured::single();
    let anna = secured.caller(&secured.submitter("a/anna"));
    // At an unauthenticated client's rate, they would take longer than their timeout.
    let large = AddRequest { val: "a".repeat(200_000), ..put("groups/a/k") };
    let mut calls: Vec<_> = (0..50).map(|_| anna.open(&KV_ADD.method)).collect();
    for call in &mut calls {
        call.send_last(large.clone());
    }
    assert!(calls.into_iter().all(|call| call.end() == OK));
}

/// CVE-2026-35189.
#[test]
fn a_certificate_with_many_distribution_points_costs_little_memory() {
    const COUNT: u16 = 1_500;
    let secured = Secured::single();
    let new_key = || KeyPair::generate().expect("the kernel has random numbers");
    let mut issuer = CertificateParams::default();
    (0..COUNT).for_each(|at| {
        issuer.distinguished_name.push(DnType::CustomDnType(vec![2, 5, at.into()]), "a")
    });
    // DER of a point with the relative name CN=a, and of a list of them.
    let points = [0x30, 14, 0xa0, 12, 0xa1, 10, 0x30, 8, 6, 3, 0x55, 4, 3, 0x0c, 1, b'a']
        .repeat(COUNT.into());
    let points = [&[0x30, 0x82], &(points.len() as u16).to_be_bytes(), &points[..]].concat();
    let mut params = CertificateParams::default();
    let key = new_key();
    params.custom_extensions.push(CustomExtension::from_oid_content(&[2, 5, 29, 31], points));
    let certificate = params.signed_by(&key, &Issuer::new(issuer, new_key())).expect("it signs");
    let own = certs::files(secured.cluster.dir.path(), 9);
    std::fs::write(&own.certificate, certificate.pem()).expect("writable");
    std::fs::write(&own.key, key.serialize_pem()).expect("writable");

    let before = memory_mib(&secured, "VmHWM");
    let unauthenticated =
        Caller::with_certificate(&secured.cluster.replicas[0].raft, &secured.trust, &own);
    assert_eq!(unauthenticated.whoami(), UNAVAILABLE);
    let growth = memory_mib(&secured, "VmHWM") - before;
    assert!(growth <= GROWTH_MIB_MAX, "the replica grew by {growth} MiB");
}
