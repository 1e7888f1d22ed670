//! The HTTP API of a real replica, called with curl.

mod etcd;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

use raftgrid_rpc::grpcio::{CallOption, Error, MetadataBuilder, MethodType, RpcStatusCode};
use raftgrid_rpc::methods::{RULES, WHOAMI};
use raftgrid_rpc::relay;
use raftgrid_rpc::rule::Need;
use raftgrid_rpc::token::{Token, TokenKind};
use serde_json::{Value, json};

use crate::harness::{Cluster, WAIT_TIMEOUT, certs, free_port, wait_for};

const NOBODY: u32 = 65_534;

/// The HTTP port of a cluster's only replica, with the options of one client.
#[derive(Clone)]
struct Curl {
    url: String,
    options: Vec<String>,
    uid: Option<u32>,
}

#[derive(Debug)]
struct Reply {
    /// 0: no response.
    status: u16,
    head: String,
    body: String,
}

impl Reply {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        self.json()
    }

    fn assert_error(&self, status: u16, code: &str, words: &str) {
        assert_eq!((self.status, self.json()["code"].as_str()), (status, Some(code)), "{self:?}");
        assert!(self.body.contains(words), "{self:?}");
    }

    /// Returns the messages of a stream that has ended well.
    fn messages(&self) -> Vec<Value> {
        assert!(self.head.contains("text/event-stream"), "{self:?}");
        let events =
            self.body.strip_suffix("event: end\ndata: {}\n\n").expect("the last event is `end`");
        let data = events.lines().filter_map(|line| line.strip_prefix("data: "));
        data.map(|text| serde_json::from_str(text).expect("an event has JSON")).collect()
    }
}

impl Curl {
    fn new(cluster: &Cluster) -> Self {
        Self { url: format!("http://{}", cluster.replicas[0].http), options: Vec::new(), uid: None }
    }

    fn with(&self, option: &str, value: &str) -> Self {
        let mut other = self.clone();
        other.options.extend([option.to_owned(), value.to_owned()]);
        other
    }

    fn with_token(&self, token: &str) -> Self {
        self.with("-H", &format!("Authorization: Bearer {token}"))
    }

    fn get(&self, path: &str) -> Reply {
        let mut command = Command::new("curl");
        command.args([
            "-q",
            "-si",
            "--noproxy",
            "*",
            "-H",
            "Expect:",
            "-m",
            &WAIT_TIMEOUT.as_secs().to_string(),
        ]);
        if let Some(uid) = self.uid {
            command.uid(uid);
        }
        let output = command
            .args(&self.options)
            .arg(format!("{}{path}", self.url))
            .output()
            .expect("curl runs");
        let text = String::from_utf8_lossy(&output.stdout);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
        Reply { status, head: head.to_owned(), body: body.to_owned() }
    }

    /// `body` is a text, or @FILE.
    fn post(&self, method: &str, body: &str) -> Reply {
        self.with("-H", "Content-Type: application/json")
            .with("--data-binary", body)
            .get(&format!("/v1/{method}"))
    }

    fn whoami(&self) -> Reply {
        self.post("AuthService/Whoami", "{}")
    }

    fn wait_until_ready(&self) {
        wait_for("a ready replica", || (self.get("/readyz").status == 200).then_some(()));
    }

    /// Creates a user and returns its token.
    fn add_user(&self, role: &str) -> String {
        let token = Token::generate(TokenKind::User);
        let request =
            json!({"tokenSha256": base64(&token.sha256()), "principal": "lab/ada", "role": role});
        self.post("AuthService/CreateToken", &request.to_string()).ok();
        token.expose().to_owned()
    }
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for group in bytes.chunks(3) {
        let bits = (0..3).fold(0_usize, |bits, at| {
            (bits << 8) | usize::from(group.get(at).copied().unwrap_or(0))
        });
        let digit = |at: usize| {
            if at > group.len() { '=' } else { char::from(DIGITS[(bits >> (18 - 6 * at)) & 63]) }
        };
        text.extend((0..4).map(digit));
    }
    text
}

fn start(flags: &[&str]) -> (Cluster, Curl) {
    let cluster = Cluster::start(1, flags);
    let curl = Curl::new(&cluster);
    curl.wait_until_ready();
    (cluster, curl)
}

fn submit(curl: &Curl, task_id: &str) -> Reply {
    let request = json!({
        "task_type": "command",
        "taskId": task_id,
        "taskData": base64(br#"{"argv":["true"]}"#),
    });
    curl.post("TaskService/SubmitTask", &request.to_string())
}

/// Opens a watch of a task and reads its first message.
fn watch(cluster: &Cluster, task_id: &str) -> TcpStream {
    let mut stream = TcpStream::connect(&cluster.replicas[0].http).expect("the port is open");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout can be set");
    let body = json!({"taskId": task_id}).to_string();
    let head = "POST /v1/TaskService/WatchTask HTTP/1.1\r\nHost: localhost\r\nContent-Type: \
                application/json";
    write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).expect("it is sent");
    read_until(&mut stream, "data: {");
    stream
}

fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap_or_else(|error| panic!("{error} after {text}"));
        text.push(char::from(byte[0]));
    }
    text
}

#[test]
fn a_task_is_submitted_read_and_watched() {
    let (cluster, curl) = start(&[]);
    let submitted = submit(&curl, "one").ok();
    assert!(
        submitted["position"].is_string() && submitted.get("existing").is_none(),
        "{submitted}"
    );
    assert_eq!(
        curl.post("TaskService/GetTask", r#"{"taskId": "one"}"#).ok()["task"]["taskType"],
        "command"
    );

    // Streams and idle connections displace neither each other nor a health check.
    let many = raftgrid_http::limits::CONNECTIONS_MAX + 1;
    let mut watches: Vec<TcpStream> = (0..many).map(|_| watch(&cluster, "one")).collect();
    let connect = |_| TcpStream::connect(&cluster.replicas[0].http).expect("the port is open");
    let _idle: Vec<TcpStream> = (0..many).map(connect).collect();
    assert_eq!(curl.get("/healthz").status, 200);

    watches.truncate(1);
    let open = || cluster.metrics(0).value("raftgrid_streams_open_count{kind=\"watch\"}");
    wait_for("the end of the calls without a client", || (open() == 1.0).then_some(()));
    read_until(&mut watches[0], ": keep-alive");
    curl.post("TaskService/CancelTask", r#"{"taskId": "one"}"#).ok();
    assert!(read_until(&mut watches[0], "event: end").contains(r#""status":"FAILED""#));
}

#[test]
fn an_artifact_is_uploaded_and_downloaded() {
    let (cluster, curl) = start(&[]);
    let bytes: Vec<u8> = (0..900_000_u32).map(|at| (at % 251) as u8).collect();
    let file = cluster.dir.path().join("lines");
    let upload = |name: &str, total_bytes: usize, end: &str| {
        let line = |(at, data): (usize, &[u8])| {
            let offset = at * 300_000;
            let crc32c = crc32c::crc32c(data);
            json!({
                "name": name,
                "totalBytes": total_bytes,
                "data": base64(data),
                "offset": offset,
                "crc32c": crc32c,
            })
            .to_string()
        };
        let lines: Vec<String> = bytes.chunks(300_000).enumerate().map(line).collect();
        std::fs::write(&file, lines.join("\n") + end).expect("the directory is writable");
        curl.post("ArtifactService/Put", &format!("@{}", file.display()))
    };
    upload("broken", bytes.len() + 1, "\n{").assert_error(
        400,
        "INVALID_ARGUMENT",
        "PutArtifactChunk",
    );
    upload("long", bytes.len(), &" ".repeat(raftgrid_http_api::limits::JSON_BYTES_MAX))
        .assert_error(413, "INVALID_ARGUMENT", "");
    let without_size =
        json!({"name": "broken", "data": base64(b"a"), "crc32c": crc32c::crc32c(b"a")});
    curl.post("ArtifactService/Put", &without_size.to_string()).assert_error(
        400,
        "INVALID_ARGUMENT",
        "total_bytes",
    );
    upload("whole", bytes.len(), "").ok();
    assert_eq!(curl.post("ArtifactService/Stat", r#"{"artifact": "broken"}"#).ok(), json!({}));
    let chunks = curl.post("ArtifactService/Get", r#"{"artifact": "whole"}"#).messages();
    assert!(!chunks.is_empty());
    let mut end = bytes.len();
    for chunk in chunks.iter().rev() {
        let start: usize =
            chunk["offset"].as_str().map_or(0, |offset| offset.parse().expect("it is a number"));
        assert!(chunk["data"] == base64(&bytes[start..end]), "the chunk at {start} differs");
        end = start;
    }
    assert_eq!(end, 0);
}

#[test]
fn errors_have_a_status_and_a_code() {
    let (_cluster, curl) = start(&[]);
    curl.post("JobService/List", r#"{"colour": 1}"#).assert_error(
        400,
        "INVALID_ARGUMENT",
        "colour",
    );
    curl.post("JobService/List", "{} {}").assert_error(400, "INVALID_ARGUMENT", "trailing");
    curl.post("TaskService/CancelTask", r#"{"taskId": "none"}"#).assert_error(404, "NOT_FOUND", "");
    for hidden in ["PeerService/Propose", "TaskService/Session", "WorkerdService/Hello"] {
        curl.post(hidden, "{}").assert_error(404, "NOT_FOUND", "openapi.json");
    }
    curl.with("-d", "{}").get("/v1/JobService/List").assert_error(
        415,
        "INVALID_ARGUMENT",
        "Content-Type",
    );
    let preflight = curl
        .with("-X", "OPTIONS")
        .with("-H", "Origin: http://a.example")
        .get("/v1/JobService/List");
    preflight.assert_error(405, "INVALID_ARGUMENT", "POST");
    assert!(
        !preflight.head.contains("access-control")
            && preflight.head.contains("frame-ancestors 'none'")
    );
    // On a slow machine, the error comes as an event.
    assert!(
        curl.post("TaskService/WatchTask", r#"{"taskId": "none"}"#)
            .body
            .contains(r#""code":"NOT_FOUND""#)
    );
}

#[test]
fn a_token_has_its_role_and_its_rate() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.env.push(("RAFTGRID_ACCESS_CALLS_PER_SECOND".to_owned(), "1".to_owned()));
    cluster.start_all();
    let curl = Curl::new(&cluster);
    curl.wait_until_ready();
    let reader = curl.with_token(&curl.add_user("ROLE_READER"));
    assert_eq!(reader.whoami().ok()["identity"]["principal"], "lab/ada");
    submit(&reader, "one").assert_error(403, "PERMISSION_DENIED", "submitter");
    for wrong in [Token::generate(TokenKind::User).expose(), "two words"] {
        curl.with_token(wrong).whoami().assert_error(401, "UNAUTHENTICATED", "token");
    }
    let limited =
        wait_for("the limit", || (0..5).map(|_| reader.whoami()).find(|reply| reply.status != 200));
    limited.assert_error(429, "RESOURCE_EXHAUSTED", r#""reason":"RATE_LIMITED""#);
    assert!(limited.head.contains("retry-after: "), "{limited:?}");
}

#[test]
fn other_sites_are_refused_and_audited_with_their_address() {
    let (cluster, curl) = start(&[]);
    let own = curl.with("-H", &format!("Origin: {}", curl.url));
    assert_eq!(own.whoami().ok()["identity"]["proof"], "PROOF_LOCAL_USER");
    let visitor = curl.with("--interface", "127.0.0.9");
    for header in [
        "Host: evil.example",
        "Origin: http://evil.example",
        "Origin: http://127.0.0.1:1",
        "Origin: null",
    ] {
        submit(&visitor.with("-H", header), "one").assert_error(401, "UNAUTHENTICATED", "header");
    }
    assert_eq!(cluster.metrics(0).value("raftgrid_auth_refused_total{reason=\"anonymous\"}"), 4.0);
    let log = cluster.data_dir(0).join("audit/refusals.jsonl");
    let is_recorded = |text: &String| text.contains("127.0.0.9") && text.contains("SubmitTask");
    wait_for("the audit log", || std::fs::read_to_string(&log).ok().filter(is_recorded));

    let mut metadata = MetadataBuilder::new();
    metadata
        .add_bytes(relay::METADATA_KEY, b"guess ipv4:10.0.0.1:1 1 4")
        .expect("the key is valid");
    let option = CallOption::default().headers(metadata.build()).timeout(WAIT_TIMEOUT);
    let forged = cluster.stub(0).unary_call(&WHOAMI.method, &Default::default(), option);
    assert!(matches!(
        forged,
        Err(Error::RpcFailure(status)) if status.code() == RpcStatusCode::UNAUTHENTICATED
    ));
}

#[test]
fn another_user_needs_a_token() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: only root can run curl as another user");
        return;
    }
    let (_cluster, curl) = start(&[]);
    let other = Curl { uid: Some(NOBODY), ..curl.clone() };
    submit(&other, "one").assert_error(401, "UNAUTHENTICATED", "user 65534");
    other.post("ArtifactService/Put", "{}").assert_error(401, "UNAUTHENTICATED", "user 65534");
    submit(&other.with_token(&curl.add_user("ROLE_SUBMITTER")), "one").ok();
}

#[test]
fn an_open_http_port_does_not_open_a_client_port_on_the_loopback() {
    let mut cluster = Cluster::prepare(1, &["--insecure"]);
    let curl = Curl::new(&cluster);
    cluster.replicas[0].http = cluster.replicas[0].http.replace("127.0.0.1", "0.0.0.0");
    cluster.start_all();
    curl.wait_until_ready();
    curl.whoami().assert_error(401, "UNAUTHENTICATED", "no token");
}

#[test]
fn https_needs_tokens_and_follows_the_certificate() {
    let (mut cluster, dir) = certs::prepare(1);
    let port = free_port();
    cluster.replicas[0].http = format!("0.0.0.0:{port}");
    cluster.replicas[0].flags.push("--client-tls".to_owned());
    cluster.start_replica(0);
    let curl = Curl { url: format!("https://node-1.test:{port}"), options: Vec::new(), uid: None }
        .with("--resolve", &format!("node-1.test:{port}:127.0.0.1"))
        .with("--cacert", &dir.join("ca.pem").display().to_string());
    curl.wait_until_ready();
    curl.whoami().assert_error(401, "UNAUTHENTICATED", "no token");
    curl.get("/metrics").assert_error(401, "UNAUTHENTICATED", "no token");

    let file =
        std::fs::read(cluster.data_dir(0).join("admin.json")).expect("the replica has written it");
    let file: Value = serde_json::from_slice(&file).expect("it is JSON");
    let admin = curl.with_token(file["token"].as_str().expect("it has a token"));
    curl.with_token(&admin.add_user("ROLE_READER")).get("/metrics").assert_error(
        403,
        "PERMISSION_DENIED",
        "operator",
    );
    assert_eq!(curl.with_token(&admin.add_user("ROLE_OPERATOR")).get("/metrics").status, 200);

    let renewed = cluster.dir.path().join("renewed");
    certs::create(&renewed, "1");
    for name in ["ca.pem", "node-1.pem", "node-1-key.pem"] {
        std::fs::rename(renewed.join(name), dir.join(name)).expect("gridctl created it");
    }
    wait_for("the new certificate", || (admin.whoami().status == 200).then_some(()));
}

#[test]
fn openapi_has_every_method_and_every_schema() {
    let (_cluster, curl) = start(&[]);
    let reply = curl.get("/v1/openapi.json");
    let document = reply.ok();
    let served = RULES
        .iter()
        .filter(|(_, ty, rule)| rule.need != Need::OtherPort && !matches!(ty, MethodType::Duplex));
    for name in served.filter_map(|(path, _, _)| path.strip_prefix("/raftgrid.v1.")) {
        assert!(document["paths"][format!("/v1/{name}")]["post"]["x-role"].is_string(), "{name}");
    }
    for rest in reply.body.split(r##""$ref":"#"##).skip(1) {
        let pointer = rest.split('"').next().unwrap_or_default();
        assert!(document.pointer(pointer).is_some_and(Value::is_object), "{pointer}");
    }
    let offset = &document["components"]["schemas"]["GetArtifactRequest"]["properties"]["offset"];
    assert_eq!(
        *offset,
        json!({"type": "string", "format": "uint64", "description": "first byte to send"})
    );
}
