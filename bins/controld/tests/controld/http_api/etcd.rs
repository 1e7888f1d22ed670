//! The JSON API of etcd. In Base64, the key `k` is `aw==`, and the value `v` is `dg==`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use raftgrid_rpc::tls::Fingerprint;
use serde_json::{Value, json};

use super::{Curl, Reply, base64, start};
use crate::harness::{Cluster, WAIT_TIMEOUT, certs, free_port, wait_for};

impl Curl {
    /// Like the examples of etcd, this names no type of content.
    fn etcd(&self, path: &str, body: &str) -> Reply {
        self.with("-d", body).get(&format!("/v3/{path}"))
    }
}

#[test]
fn calls_have_the_paths_names_and_errors_of_etcd() {
    let (_cluster, curl) = start(&[]);
    assert_eq!(curl.get("/version").ok()["etcdcluster"], "3.6.0");
    assert_eq!(curl.get("/health").ok(), json!({"health": "true", "reason": ""}));
    let lease = curl.etcd("lease/grant", r#"{"TTL": 600, "unknown": 1}"#).ok()["ID"].clone();
    let create = json!({
        "compare": [{"key": "aw==", "target": "CREATE", "create_revision": "0"}],
        "success": [{"requestPut": {"key": "aw==", "value": "dg==", "lease": lease}}],
    });
    assert_eq!(curl.etcd("kv/txn", &create.to_string()).ok()["succeeded"], true);
    let kv = json!({
        "key": "aw==",
        "value": "dg==",
        "create_revision": "2",
        "mod_revision": "2",
        "version": "1",
        "lease": lease,
    });
    assert_eq!(curl.etcd("kv/range", r#"{"key": "aw=="}"#).ok()["kvs"], json!([kv]));

    let renewed = curl.etcd("lease/keepalive", &format!(r#"{{"ID": {lease}}} {{"ID": 7}}"#)).body;
    let results = renewed
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).expect("it is JSON")["result"].take());
    assert_eq!(results.map(|result| result["TTL"].is_string()).collect::<Vec<_>>(), [true, false]);

    let missing = curl.etcd("lease/revoke", r#"{"ID": 7}"#);
    assert_eq!((missing.status, &missing.json()["code"]), (404, &json!(5)));
    assert_eq!(missing.json()["message"], "etcdserver: requested lease not found");
    for broken in ["{", "{} x", "[]", r#"{"key": 5}"#] {
        assert_eq!(curl.etcd("kv/range", broken).status, 400, "{broken}");
    }
    let of_other_site =
        curl.with("-H", "Origin: http://example.org").etcd("kv/put", r#"{"key": "aw=="}"#);
    assert_eq!(of_other_site.json()["message"], "etcdserver: user name is empty");
    let refused = curl.with_token("wrong").etcd("watch", "{}");
    assert_eq!((refused.status, &refused.json()["error"]["code"]), (401, &json!(16)));
}

#[test]
fn a_watch_sends_each_response_at_once_and_ends_with_its_client() {
    let (cluster, curl) = start(&[]);
    let mut stream = TcpStream::connect(&cluster.replicas[0].http).expect("the port is open");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("it is not zero");
    let body = r#"{"create_request": {"key": "aw=="}}"#;
    write!(
        stream,
        "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .expect("it is sent");
    let mut lines = BufReader::new(stream).lines().map(|line| line.expect("the stream is open"));
    let mut next = || {
        let line = lines.find(|line| line.starts_with('{')).expect("the stream is open");
        serde_json::from_str::<Value>(&line).expect("it is JSON")["result"].take()
    };
    assert_eq!(next()["created"], true);
    curl.etcd("kv/put", r#"{"key": "aw==", "value": "dg=="}"#).ok();
    assert_eq!(next()["events"][0]["kv"]["value"], "dg==");
    curl.etcd("kv/deleterange", r#"{"key": "aw=="}"#).ok();
    assert_eq!(next()["events"][0]["type"], "DELETE");

    drop(lines);
    let open = || cluster.metrics(0).value("raftgrid_streams_open_count{kind=\"watch\"}");
    wait_for("the end of the watch", || (open() == 0.0).then_some(()));
}

#[test]
fn members_name_their_http_ports_and_health_needs_a_leader() {
    let cluster = Cluster::start(3, &[]);
    let curl = Curl::new(&cluster);
    let wanted: Vec<_> = cluster
        .replicas
        .iter()
        .map(|replica| json!([format!("http://{}", replica.http)]))
        .collect();
    wait_for("all HTTP ports", || {
        let reply = curl.etcd("cluster/member/list", "{}");
        let mut members =
            serde_json::from_str::<Value>(&reply.body).ok()?["members"].as_array()?.clone();
        members.sort_by_key(|member| member["ID"].to_string());
        members.iter().map(|member| &member["clientURLs"]).eq(&wanted).then_some(())
    });
    cluster.kill(1);
    cluster.kill(2);
    let health = wait_for("the loss of the leader", || {
        Some(curl.get("/health")).filter(|reply| reply.status == 503)
    });
    assert_eq!(health.json()["health"], "false");
    let strict = curl.with("-H", "Grpc-Metadata-hasleader: true").etcd("maintenance/status", "{}");
    assert_eq!(strict.json()["message"], "etcdserver: no leader");
}

#[test]
fn a_certificate_logs_in_over_https_but_not_for_a_web_page() {
    let (mut cluster, dir) = certs::prepare(1);
    let [known, unknown] = certs::create_clients(&dir.join("clients"), ["a", "b"]);
    let port = free_port();
    let shown = |path: &std::path::Path| path.display().to_string();
    // controld doesn't take this spelling for loopback, so the port has TLS.
    cluster.replicas[0].http = format!("127.1:{port}");
    cluster.replicas[0]
        .flags
        .extend(["--client-tls", "--tls-client-ca", &shown(&known.authorities)].map(str::to_owned));
    cluster.start_replica(0);
    let curl = Curl { url: format!("https://node-1.test:{port}"), options: Vec::new(), uid: None }
        .with("--resolve", &format!("node-1.test:{port}:127.0.0.1"))
        .with("--cacert", &shown(&dir.join("ca.pem")));
    curl.wait_until_ready();

    let admin =
        std::fs::read(cluster.data_dir(0).join("admin.json")).expect("the replica has written it");
    let admin: Value = serde_json::from_slice(&admin).expect("it is JSON");
    let sha256 = Fingerprint::of_pem(&std::fs::read(&known.certificate).expect("it exists"))
        .expect("it is PEM")
        .0;
    let user =
        json!({"tokenSha256": base64(&sha256), "principal": "shared/a", "role": "ROLE_SUBMITTER"});
    let admin = curl.with_token(admin["token"].as_str().expect("it has a token"));
    admin.post("AuthService/CreateToken", &user.to_string()).ok();

    let [known, unknown] = [known, unknown]
        .map(|own| curl.with("--cert", &shown(&own.certificate)).with("--key", &shown(&own.key)));
    let of_page = known.with("-H", "Origin: https://example.org");
    let statuses = [known, unknown, of_page, curl]
        .map(|curl| curl.etcd("kv/put", r#"{"key": "aw=="}"#).status);
    assert_eq!(statuses, [200, 401, 400, 400]);
}
