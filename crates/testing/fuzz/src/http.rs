//! Requests to the HTTP port: their heads, and the JSON of raftgrid and of etcd. The gateway calls
//! the server of `requests`, so the same invariants must hold afterwards.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, LazyLock, OnceLock};

use prost_reflect::{DescriptorPool, DynamicMessage};
use raftgrid_http::{HttpServer, Site, Unhealthy};
use raftgrid_http_api::{EtcdSite, Gateway, GatewayConfig, WithoutToken};
use raftgrid_proto::v1::AccessRole;

use crate::choices::Choices;
use crate::messages;
use crate::requests::{self, Server, TIMEOUT};

/// Paths, each with the type of its request.
const ETCD_METHODS: [(&str, &str); 8] = [
    ("/v3/kv/range", ".etcdserverpb.RangeRequest"),
    ("/v3/kv/put", ".etcdserverpb.PutRequest"),
    ("/v3beta/kv/txn", ".etcdserverpb.TxnRequest"),
    ("/v3/watch", ".etcdserverpb.WatchRequest"),
    ("/v3/lease/grant", ".etcdserverpb.LeaseGrantRequest"),
    ("/v3/lease/keepalive", ".etcdserverpb.LeaseKeepAliveRequest"),
    ("/v3/cluster/member/list", ".etcdserverpb.MemberListRequest"),
    ("/v3/auth/authenticate", ".etcdserverpb.AuthenticateRequest"),
];
const HEADERS: [&str; 6] = [
    "Accept: text/event-stream",
    "Origin: http://localhost",
    "Origin: null",
    "Sec-Fetch-Site: same-origin",
    "Grpc-Metadata-Hasleader: true",
    "Expect: 100-continue",
];

static TYPES: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(raftgrid_proto::DESCRIPTORS).expect("built in"));

struct HealthySite;

impl Site for HealthySite {
    fn metrics(&self) -> String {
        String::new()
    }
    fn healthy(&self) -> Result<(), Unhealthy> {
        Ok(())
    }
    fn ready(&self) -> Result<(), Unhealthy> {
        Ok(())
    }
}

impl EtcdSite for HealthySite {
    fn ready(&self) -> Result<(), Unhealthy> {
        Ok(())
    }
    fn http_urls(&self) -> BTreeMap<u64, String> {
        BTreeMap::new()
    }
}

fn start(server: &Server) -> HttpServer {
    let gateway = Gateway::new(GatewayConfig {
        env: server.node.env.clone(),
        client_addr: format!("127.0.0.1:{}", server.node.port),
        client_tls: None,
        https: None,
        without_token: WithoutToken::Role(AccessRole::ROLE_ADMIN),
        site: Arc::new(HealthySite),
    });
    HttpServer::start_with(
        "127.0.0.1:0",
        Arc::new(HealthySite),
        Some(Arc::new(gateway)),
        &server.node.metrics,
    )
    .expect("a port is free")
}

/// Returns one line of JSON with a message of this type.
fn json_line(choices: &mut Choices<'_>, type_name: &str) -> Vec<u8> {
    let descriptor = TYPES.get_message_by_name(type_name).expect("the type exists");
    let message =
        DynamicMessage::decode(descriptor, messages::encode(choices, type_name, 0).as_slice());
    let mut line =
        message.ok().and_then(|message| serde_json::to_vec(&message).ok()).unwrap_or_default();
    choices.damage(&mut line);
    line.push(b'\n');
    line
}

fn request(choices: &mut Choices<'_>, server: &Server) -> Vec<u8> {
    let (path, type_name) = if choices.one_in(3) {
        let (path, type_name) = choices.pick(&ETCD_METHODS);
        (path.to_owned(), type_name)
    } else {
        let (path, type_name, _) = choices.pick(&server.methods);
        (path.replace("/raftgrid.v1.", "/v1/"), type_name)
    };
    let lines = choices.pick(&[1, 1, 1, 2, 0]);
    let body: Vec<u8> = (0..lines).flat_map(|_| json_line(choices, type_name)).collect();

    let mut head =
        format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n");
    if let Some(token) = server.tokens.get(choices.pick(&[2, 0, 1, 0])) {
        head += &format!("Authorization: {}\r\n", token.to_header());
    }
    while choices.one_in(4) {
        head += &format!("{}\r\n", choices.text(&HEADERS));
    }
    let mut head = format!("{head}Content-Length: {}\r\n\r\n", body.len()).into_bytes();
    if choices.one_in(4) {
        choices.damage(&mut head);
    }
    [head, body].concat()
}

/// Returns whether the response has the status 200.
fn call(choices: &mut Choices<'_>, server: &Server) -> bool {
    static PORT: OnceLock<HttpServer> = OnceLock::new();
    let mut stream =
        TcpStream::connect(PORT.get_or_init(|| start(server)).address()).expect("the port is open");
    stream.set_read_timeout(Some(TIMEOUT)).expect("it is not zero");
    // The port may close the connection early, and a stream may have no end.
    let _ = stream.write_all(&request(choices, server));
    let mut response = Vec::new();
    let _ = stream.take(1 << 16).read_to_end(&mut response);
    response.starts_with(b"HTTP/1.1 200 ")
}

pub(crate) fn serve(choices: &mut Choices<'_>) -> bool {
    requests::check_calls(choices, call)
}
